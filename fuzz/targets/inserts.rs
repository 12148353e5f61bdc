//! Checks that the full parser finds the same rows in each INSERT that the fast one accepts.
#![no_main]

#[path = "../../sql/syntax/src/insert/fixtures.rs"]
mod fixtures;

use fixtures::{Tables, describe, print, reading};
use syntax::insert::{FastInsertParser, from_ast};

libfuzzer_sys::fuzz_target!(|text: &str| {
    let (text, tables) = (format!("INSERT INTO {text}"), Tables::new(model::Precision::Milli));
    let Some(parser) = FastInsertParser::begin(&text, &reading()) else { return };
    let Ok(Some(fast)) = parser.finish(&tables) else { return };
    let full = syntax::parser::parse_insert(&text, &Default::default()).and_then(|insert| {
        from_ast(&insert, &tables, &reading(), &mut |expr, _| {
            Err(model::Error::internal(format!("{expr} is not a literal")))
        })
    });
    assert_eq!(print(&fast), full.map_or_else(|error| describe(&error), |batches| print(&batches)), "{text:?}");
});
