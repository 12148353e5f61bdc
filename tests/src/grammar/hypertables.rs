//! Generates writes, maintenance and queries of a hypertable, from the rules in `hypertables.txt`.

use super::Grammar;

/// Returns some statements, their equivalent in PostgreSQL, and a query to run afterwards.
#[must_use]
pub fn generate(seed: u64) -> [String; 3] {
    let mut grammar = Grammar::new(seed);
    let [step, early, late, width, query] = ["step", "early", "late", "width", "query"]
        .map(|rule| grammar.expand_rule(include_str!("hypertables.txt"), rule));
    let step = step.replace("$early", &early).replace("$late", &late).replace("$width", &width);
    let (ours, theirs) = step.rsplit_once(" => ").unwrap_or((&step, &step));
    [ours.to_owned(), theirs.to_owned(), query]
}
