//! `levenshtein`, which replaces DataFusion's because it takes quadratic time and must notice a cancellation.

use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use sql_context::memory::query_context::check_cancelled;
use syntax::pgtype::PgType;

use super::scalar::{Cell, RowFunction, text};

pub(super) fn function() -> ScalarUDF {
    RowFunction::new("levenshtein", "tt", PgType::INT4, |_, args| {
        count_edits(text(&args[0])?, text(&args[1])?).map(Cell::Int)
    })
    .udf()
}

fn count_edits(source: &str, target: &str) -> Result<i64> {
    // The edits from the part of `source` read so far to each prefix of `target`.
    let mut edits: Vec<i64> = (0..=target.chars().count() as i64).collect();
    for from in source.chars() {
        check_cancelled()?;
        let mut diagonal = edits[0];
        edits[0] += 1;
        for (at, to) in target.chars().enumerate() {
            let least = (diagonal + i64::from(from != to)).min(edits[at] + 1).min(edits[at + 1] + 1);
            diagonal = std::mem::replace(&mut edits[at + 1], least);
        }
    }
    Ok(edits[edits.len() - 1])
}
