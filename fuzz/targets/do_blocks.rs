//! Parses the body of a DO block.
#![no_main]

libfuzzer_sys::fuzz_target!(|body: &str| {
    let _ = syntax::parser::parse_statement(&format!("DO $body${body}$body$"), &Default::default());
});
