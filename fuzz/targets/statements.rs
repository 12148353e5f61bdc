//! Splits and parses SQL in both dialects.
#![no_main]

use syntax::parser::{parse_statement, split::split};
use syntax::statement::ParserOptions;

libfuzzer_sys::fuzz_target!(|text: &str| {
    let is_tdengine = text.len().is_multiple_of(2);
    let options = ParserOptions {
        double_quotes_are_strings: is_tdengine,
        backslash_escapes: is_tdengine,
        written_names: is_tdengine,
    };
    split(text, options).iter().for_each(|statement| _ = parse_statement(statement.text, &options));
});
