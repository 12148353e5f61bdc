//! The queries of the standard benchmarks, in the SQL of each engine.
//!
//! A [`SuiteQuery`] has a text for each dialect. The same random seed gives equivalent queries in all of them.

pub(crate) mod dashboards;
mod devops;
mod iot;
pub(crate) mod tpch;

use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::data::{Dialect, HOUR_MS, START_MS, format_time};
use crate::shapes::Shape;

/// A named query of a suite, which can generate instances for each dialect that can express it.
pub(crate) struct SuiteQuery {
    pub(crate) name: &'static str,
    definition: QueryDefinition,
}

/// The suite that a query belongs to, with its definition there.
enum QueryDefinition {
    Devops(devops::Query),
    Iot(iot::Query),
}

/// The amount of data that queries can select from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DataExtent {
    /// The number of hosts or trucks.
    pub(crate) series: usize,
    pub(crate) hours: i64,
}

/// Returns the queries of a shape, which may be none.
pub(crate) fn suite_queries(shape: Shape) -> Vec<SuiteQuery> {
    match shape {
        Shape::Cpu | Shape::Devops => devops::QUERIES
            .iter()
            .map(|(name, query)| SuiteQuery { name, definition: QueryDefinition::Devops(*query) })
            .collect(),
        Shape::Iot => iot::QUERIES
            .iter()
            .map(|(name, query)| SuiteQuery { name, definition: QueryDefinition::Iot(*query) })
            .collect(),
        Shape::Meters => Vec::new(),
    }
}

impl SuiteQuery {
    /// Returns the texts of `many` instances, each with different hosts and times, or `None` if the dialect cannot
    /// express the query.
    pub(crate) fn instances(&self, many: usize, extent: DataExtent, dialect: Dialect) -> Option<Vec<String>> {
        let mut random = StdRng::seed_from_u64(7);
        (0..many)
            .map(|_| match self.definition {
                QueryDefinition::Devops(query) => Some(query.sql(&mut random, extent, dialect)),
                QueryDefinition::Iot(query) => query.sql(&mut random, extent, dialect),
            })
            .collect()
    }
}

/// Formats a time as a literal in `dialect`. Peers without time zones get UTC.
fn time_literal(ms: i64, dialect: Dialect) -> String {
    let text = format_time(ms);
    match dialect {
        Dialect::Marigraph | Dialect::Postgres => text,
        Dialect::DuckDb | Dialect::ClickHouse => text.trim_end_matches("+00").to_owned(),
        Dialect::Influx => format!("{}Z", text.trim_end_matches("+00").replace(' ', "T")),
    }
}

/// Picks a random time range of at most `wanted` milliseconds within the data, as (from, to).
fn pick_time_range(random: &mut StdRng, wanted: i64, hours: i64) -> (i64, i64) {
    use rand::RngExt;
    let length = wanted.min(hours * HOUR_MS);
    let latest = START_MS + hours * HOUR_MS - length;
    let from = if latest > START_MS { random.random_range(START_MS..latest) / 1000 * 1000 } else { START_MS };
    (from, from + length)
}

/// Formats a time range as a condition.
fn time_condition((from, to): (i64, i64), dialect: Dialect) -> String {
    let column = if dialect == Dialect::Influx { "time" } else { "ts" };
    format!("{column} >= '{}' AND {column} < '{}'", time_literal(from, dialect), time_literal(to, dialect))
}

/// Picks `wanted` distinct numbers below `all`, or all of them if there are fewer.
fn pick_distinct(random: &mut StdRng, all: usize, wanted: usize) -> Vec<usize> {
    use rand::RngExt;
    let mut picked: Vec<usize> = Vec::new();
    while picked.len() < wanted.min(all) {
        let one = random.random_range(0..all);
        if !picked.contains(&one) {
            picked.push(one);
        }
    }
    picked
}
