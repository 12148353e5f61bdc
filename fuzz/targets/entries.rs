//! Decodes the log entry in a WAL record. Its header is made valid.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let [format, head_bytes, rest @ ..] = data else { return };
    let _ = storage::entry::decode([&[format % 12, 0, 0, 0, *head_bytes, 0, 0, 0], rest].concat().into());
});
