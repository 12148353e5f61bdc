//! Months of TSBS' cpu rows, cheap enough to generate while a billion of them are sent.
//!
//! One day of random walks is generated once. On each later day a host takes the values of another host, so no series
//! repeats itself.

use std::ops::Range;
use std::path::Path;

use super::{GAUGES, Hosts};
use crate::data::{Cell, Dialect, HOUR_MS, RowSource, Rows, START_MS, Table, encode_csv};

/// A host reports every two minutes, so 4,000 hosts send 1,051 million rows in a year.
pub(crate) const TICKS_PER_DAY: usize = 720;
const TICK_MS: i64 = 24 * HOUR_MS / TICKS_PER_DAY as i64;
/// The values shift by this many hosts each day. It is a prime, so that they visit every host.
const DAILY_SHIFT: usize = 997;

/// A generator of cpu rows for any range of days. It reuses one day of values, rotated among the hosts.
pub(crate) struct RotatingDay {
    pub(crate) hosts: Hosts,
    day: Rows,
}

impl RotatingDay {
    /// Generates one day of values for this many hosts.
    pub(crate) fn new(hosts: usize) -> Self {
        let mut hosts = Hosts::cpu_only(hosts);
        let day = hosts.next(TICKS_PER_DAY).remove(0);
        Self { hosts, day }
    }

    /// Returns the definition of the cpu table.
    pub(crate) fn table(&self) -> &Table {
        &self.hosts.tables()[0]
    }

    /// Returns (host name, time, values) in time order.
    pub(crate) fn generate_rows(&self, ticks: Range<usize>) -> impl Iterator<Item = (&str, i64, &[Cell])> {
        let series = &self.table().series;
        let hosts = series.len();
        ticks.flat_map(move |tick| {
            let shift = tick / TICKS_PER_DAY * DAILY_SHIFT % hosts;
            let first_row = tick % TICKS_PER_DAY * hosts;
            let time = START_MS + tick as i64 * TICK_MS;
            let origins = (hosts - shift..hosts).chain(0..hosts - shift);
            series
                .iter()
                .zip(origins)
                .map(move |(host, origin)| (&*host.name, time, self.day.row(first_row + origin).2))
        })
    }

    /// Writes the first day to `file`, and returns statements with which DuckDB generates the rows of all days from it.
    pub(crate) fn export_to_duckdb(&self, days: usize, file: &Path) -> std::io::Result<Vec<String>> {
        std::fs::write(file, encode_csv(self.generate_rows(0..TICKS_PER_DAY)))?;
        let table = self.table();
        let hosts = table.series.len();
        let gauges = GAUGES.join(", ");
        let columns = table.column_list(Dialect::DuckDb);
        let path = crate::embedded::quote_path(file);
        let mut statements = table.schema(Dialect::DuckDb);
        statements.push(format!("COPY cpu ({columns}) FROM {path} (HEADER false)"));
        statements.push(format!("CREATE TEMP TABLE day AS SELECT hostname[6:]::INT AS host, ts, {gauges} FROM cpu"));
        for day in 1..days {
            let host = format!("'host_' || (host + {}) % {hosts}", day * DAILY_SHIFT);
            statements.push(format!("INSERT INTO cpu SELECT ts + INTERVAL {day} DAY, {host}, {gauges} FROM day"));
        }
        statements.push("CHECKPOINT".to_owned());
        Ok(statements)
    }
}
