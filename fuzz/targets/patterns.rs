//! Translates a regular expression of remote read from Go's syntax, and runs it.
#![no_main]

#[path = "../../server/src/http/ingest/go_regex.rs"]
mod go_regex;

libfuzzer_sys::fuzz_target!(|pattern: &str| {
    let _ = go_regex::compile(pattern).map(|regex| regex.is_match(pattern));
});
