//! Generates random queries. A seed always gives the same query.
//!
//! Every query has exactly one correct result: LIMIT and window frames use a unique order, quotients have few digits,
//! and the documented differences from PostgreSQL are avoided. Start reading at [`generate`].

mod aggregates;
pub mod chars;
mod conditions;
pub mod dashboards;
mod edges;
mod expressions;
pub mod hypertables;
mod json;
mod parameters;
mod queries;
pub mod schema;
pub mod scripts;
pub mod selective;
mod series;
mod sources;
pub mod stored;
pub mod subqueries;
mod types;

pub use edges::{generate_edge_case, generate_large_sort};
pub use parameters::{Statement, generate_with_parameters};

/// A query with this many tables gets no more subqueries in expressions, because their planning time grows quickly.
const TABLES_MAX: usize = 3;

/// A generated query.
pub struct Query {
    /// The query text.
    pub sql: String,
    /// Whether its ORDER BY determines the order of all rows.
    pub is_ordered: bool,
    /// Whether it has TDengine's clauses or functions, which PostgreSQL cannot answer.
    pub is_tdengine: bool,
}

/// Returns the query of a seed, over the tables of [`schema`].
#[must_use]
pub fn generate(seed: u64) -> Query {
    let mut grammar = Grammar::new(seed);
    let is_tdengine = grammar.below(4) == 0;
    let sql = if is_tdengine { grammar.series_query() } else { grammar.query() };
    Query { sql, is_ordered: grammar.is_ordered, is_tdengine }
}

/// Returns a query that groups by tags and times.
#[must_use]
pub fn generate_tag_groups(seed: u64) -> Query {
    let mut grammar = Grammar::new(seed);
    Query { sql: grammar.tag_groups(), is_ordered: grammar.is_ordered, is_tdengine: false }
}

/// Returns a random number below `bound`, and advances the state of a splitmix64 generator.
pub const fn random_below(state: &mut u64, bound: usize) -> usize {
    *state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let mut mixed = *state;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    ((mixed ^ (mixed >> 31)) % bound as u64) as usize
}

/// The state of the query that is being generated. Each production is a method, named after what it produces.
struct Grammar {
    state: u64,
    /// The number of table aliases in the query.
    alias_count: usize,
    is_ordered: bool,
    /// The type and the value of each parameter, if parameters replace literals.
    parameters: Option<Vec<(&'static str, &'static str)>>,
}

impl Grammar {
    const fn new(seed: u64) -> Self {
        Self { state: seed, alias_count: 0, is_ordered: false, parameters: None }
    }

    /// Returns a random number below `bound`.
    fn below(&mut self, bound: usize) -> usize {
        random_below(&mut self.state, bound)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn several<T>(&mut self, least: usize, most: usize, mut make: impl FnMut(&mut Self) -> T) -> Vec<T> {
        let count = least + self.below(most - least + 1);
        (0..count).map(|_| make(self)).collect()
    }

    /// Expands a rule. In `rules`, each name is followed by its alternatives on indented lines, and `{name}` is a rule.
    fn expand_rule(&mut self, rules: &str, name: &str) -> String {
        let lines = rules.lines().skip_while(|line| *line != name).skip(1);
        let alternatives: Vec<_> = lines.map_while(|line| line.strip_prefix(' ')).collect();
        let parts = self.pick(&alternatives).split(['{', '}']).enumerate();
        parts.map(|(at, part)| if at % 2 == 1 { self.expand_rule(rules, part) } else { part.to_owned() }).collect()
    }

    /// Returns what `make` produces once in `odds` times, and otherwise nothing.
    fn sometimes(&mut self, odds: usize, make: impl FnOnce(&mut Self) -> String) -> String {
        if self.below(odds) == 0 { make(self) } else { String::new() }
    }
}
