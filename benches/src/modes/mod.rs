//! The benchmark modes, one module for each mode of the command line.

pub(crate) mod answers;
pub(crate) mod archive;
pub(crate) mod cardinality;
pub(crate) mod composite;
pub(crate) mod dashboards;
pub(crate) mod disorder;
pub(crate) mod dnodes;
pub(crate) mod functions;
pub(crate) mod history;
pub(crate) mod hypertables;
pub(crate) mod idle;
pub(crate) mod ingest;
pub(crate) mod keys;
pub(crate) mod large;
pub(crate) mod latency;
pub(crate) mod latest;
pub(crate) mod live;
pub(crate) mod memory;
mod metrics;
pub(crate) mod plain;
pub(crate) mod points;
pub(crate) mod recovery;
pub(crate) mod scan;
pub(crate) mod selective;
pub(crate) mod size;
pub(crate) mod small;
pub(crate) mod split;
mod stages;
pub(crate) mod streams;
pub(crate) mod suite;
pub(crate) mod tpch;
pub(crate) mod walks;
pub(crate) mod year;

use crate::load::LoadStats;
use crate::report::format_count;

/// Formats rows per second and rows per CPU second as table cells.
fn format_rates(load: &LoadStats) -> [String; 2] {
    [format_count(load.rate()), format_count(load.cpu_rate())]
}

/// Formats one rate as a percentage of another.
fn format_percent(part: f64, whole: f64) -> String {
    format!("{:.0} %", 100.0 * part / whole)
}
