//! Decodes the messages of a PostgreSQL client.
#![no_main]

#[allow(dead_code)]
#[path = "../../server/src/wire/frame.rs"]
mod frame;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let open = || frame::Input::new(tokio::io::empty()).with_prefix(data);
    let _ = open().startup_packet();
    let mut input = open();
    while let Ok(Some(_)) = input.next_message() {}
});
