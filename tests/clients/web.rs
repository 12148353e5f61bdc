//! Runs the tests of the HTTP port and of the containers, which are in `web/` and start their own servers.

use tests::clients::{client_file, with_bytecode_cache};
use tests::{binary, root};

macro_rules! python_tests {
    ($($name:ident)+) => { $(
        #[test]
        fn $name() {
            run_module(concat!("test_", stringify!($name)));
        }
    )+ };
}

python_tests!(containers influx limits lines logins certificates metrics promql rest statistics);

fn run_module(module: &str) {
    let mut python = with_bytecode_cache(root().join("target/clients-venv/bin/python3"));
    python.args(["-m", "unittest", module]).current_dir(client_file("web"));
    python.env("SERVER_BINARY", binary());
    let output = python.output().expect("Python can be started");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
