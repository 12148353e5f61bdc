//! Detects the encoding, layout and times of a file, and reads its records.
#![no_main]

// The crate `sql` would bring DataFusion along, only for time formats.
extern crate self as sql;

mod copy {
    pub(crate) struct TimeFormat;

    impl TimeFormat {
        pub(crate) fn parse(_format: &str) -> model::Result<Self> {
            Ok(Self)
        }

        pub(crate) fn read(&self, _text: &str) -> model::Result<syntax::pgvalue::DateTimeFields> {
            model::fail!(FeatureNotSupported, "this target has no time formats")
        }
    }
}

#[allow(dead_code)]
#[path = "../../server/src/import"]
mod import {
    mod encoding;
    mod json_lines;
    pub(crate) mod layout;
    mod numbers;
    mod options;
    mod records;
    mod row_edits;
    mod times;
    mod zones;

    use layout::SAMPLE_BYTES;

    fn format_count(count: u64, noun: &str) -> String {
        format!("{count} {noun}")
    }
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    if let Ok(layout) = import::layout::Layout::detect(data, &Default::default()) {
        let _ = layout.read_rows().feed(data, true, |_| Ok(()));
    }
});
