//! Finds out how many stored rows an import has replaced, by counting the rows before and after it.

use super::format_count;
use super::table::{QueryRunner, TablePath};
use model::{Precision, TimeRange};

/// The number of rows in some time series before an import.
pub(crate) struct StoredRows {
    queries: Vec<String>,
    before: u64,
}

impl StoredRows {
    /// Counts the rows within `times`, given as ticks of a precision. A table that is missing or cannot be read counts
    /// as empty.
    pub(crate) async fn count(
        runner: &mut impl QueryRunner,
        tables: &[TablePath],
        times: Option<(TimeRange, Precision)>,
    ) -> Self {
        let condition = times
            .map(|(times, precision)| {
                [times.min, times.max].map(|ticks| ticks.div_euclid(precision.ticks_per_number()))
            })
            .map(|[min, max]| {
                format!(
                    " WHERE _rowts >= CAST({min} AS timestamptz) AND _rowts < CAST({} AS timestamptz)",
                    max.saturating_add(1)
                )
            })
            .unwrap_or_default();
        let mut stored = Self {
            queries: tables.iter().map(|table| format!("SELECT count(*) FROM {table}{condition}")).collect(),
            before: 0,
        };
        for query in &stored.queries {
            stored.before += fetch_count(runner, query).await.unwrap_or(0);
        }
        stored
    }

    /// Returns a warning if the tables have grown by less than the number of `distinct` rows that were written.
    pub(crate) async fn describe_replaced(&self, runner: &mut impl QueryRunner, distinct: u64) -> Option<String> {
        let mut replaced = (self.before > 0).then_some(self.before + distinct)?;
        for query in &self.queries {
            replaced = replaced.saturating_sub(fetch_count(runner, query).await?);
        }
        (replaced > 0).then(|| {
            format!(
                "the import replaced {} with the same time and tags; to keep both, a tag must tell them apart",
                format_count(replaced.min(self.before), "stored row")
            )
        })
    }
}

async fn fetch_count(runner: &mut impl QueryRunner, query: &str) -> Option<u64> {
    runner.query_row(query).await.ok()??.first()?.parse().ok()
}
