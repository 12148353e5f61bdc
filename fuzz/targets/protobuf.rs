//! Reads Protocol Buffers as native and exponential histograms.
#![no_main]

#[allow(dead_code)]
#[path = "../../server/src/http/ingest/histograms.rs"]
mod histograms;
#[allow(dead_code)]
#[path = "../../server/src/http/ingest/protobuf.rs"]
mod protobuf;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let message = protobuf::Message(data);
    let _ = (histograms::read_native(message), histograms::read_exponential(message), message.text(1));
});
