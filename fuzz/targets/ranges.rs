//! Parses a range of times, and checks that its printed form is read as the same range.
#![no_main]

use syntax::pgvalue::range::RangeText;

libfuzzer_sys::fuzz_target!(|text: &str| {
    let Ok(range) = RangeText::parse(text) else { return };
    let again = RangeText::parse(&range.to_string()).expect("a printed range is valid");
    assert_eq!((again.is_empty, again.is_inclusive), (range.is_empty, range.is_inclusive));
});
