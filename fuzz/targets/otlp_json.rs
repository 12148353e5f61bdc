//! Translates OTLP's JSON, and checks the estimate by which the server reserves memory for the result.
#![no_main]

#[allow(dead_code)]
#[path = "../../server/src/http/ingest/otlp_json.rs"]
mod otlp_json;
#[allow(dead_code)]
#[path = "../../server/src/http/ingest/protobuf.rs"]
mod protobuf;

libfuzzer_sys::fuzz_target!(|body: &[u8]| {
    if let Ok(message) = otlp_json::translate(body) {
        assert!(message.len() <= otlp_json::estimate_memory(body));
    }
});
