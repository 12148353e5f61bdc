//! The `marigraph` binary. Its code is in the library, which Cargo can compile while `sql` and `cluster` are still
//! being optimized. A binary would have to wait for them.

fn main() -> std::process::ExitCode {
    marigraph::run()
}
