//! Describes the differences found in one database as result rows of VERIFY REPLICA.

use std::collections::BTreeMap;

use model::TimeRange;
use model::replication::verification::{Finding, FindingStatus};

use super::checksum::Checksum;
use super::compare::BucketDifferences;

/// The maximum number of findings listed per database and status. Further ones are only counted.
const LISTED_MAX: u64 = 1_000;

/// The descriptions of the ways in which two clusters can differ, indexed by [`difference_kind`].
const DIFFERENCE_KINDS: [&str; 3] = ["only here", "only at the source", "with other values"];

/// The kind of object that was compared.
#[derive(Clone, Copy)]
pub(super) enum FindingSubject {
    Definitions,
    Children,
    /// The rows of a table. The value is the unit of its timestamps in nanoseconds, or `None` for a plain table, whose
    /// keys are row ids.
    Rows(Option<i64>),
}

/// Collects the VERIFY REPLICA findings of one database.
pub(super) struct Findings {
    database: String,
    listed: Vec<Finding>,
    counts: BTreeMap<FindingStatus, u64>,
    /// The number of tables compared.
    pub(super) tables: u64,
    /// The total number of rows that the compared tables have in this cluster.
    pub(super) rows: u64,
}

fn difference_kind(checksums: &[Option<Checksum>; 2]) -> usize {
    match checksums {
        [_, None] => 0,
        [None, _] => 1,
        _ => 2,
    }
}

fn key_text(key: i64, tick_ns: Option<i64>) -> String {
    let Some(tick_ns) = tick_ns else { return format!("row id {key}") };
    let time = match tick_ns {
        1 => arrow::temporal_conversions::timestamp_ns_to_datetime(key),
        _ => arrow::temporal_conversions::timestamp_us_to_datetime(key.saturating_mul(tick_ns / 1_000)),
    };
    time.map_or_else(|| key.to_string(), |time| format!("{time}+00"))
}

impl Findings {
    /// Creates an empty list of findings for a database.
    pub(super) fn new(database: &str) -> Self {
        Self { database: database.to_owned(), listed: Vec::new(), counts: BTreeMap::new(), tables: 0, rows: 0 }
    }

    fn finding(&self, table: Option<&str>, status: FindingStatus, detail: String) -> Finding {
        Finding { database: self.database.clone(), table: table.map(str::to_owned), status, detail }
    }

    /// Adds a result row for VERIFY REPLICA. Once [`LISTED_MAX`] rows have the same status, further ones are only
    /// counted.
    pub(super) fn add(&mut self, table: Option<&str>, status: FindingStatus, detail: String) {
        let count = self.counts.entry(status).or_default();
        *count += 1;
        if *count <= LISTED_MAX {
            self.listed.push(self.finding(table, status, detail));
        }
    }

    /// Adds one finding for each table that appears in `differences`.
    pub(super) fn add_all(&mut self, subject: FindingSubject, status: FindingStatus, differences: &BucketDifferences) {
        let entries: Vec<(&str, i64, usize)> =
            differences.iter().map(|((table, key), both)| (table.as_str(), *key, difference_kind(both))).collect();
        for table_entries in entries.chunk_by(|a, b| a.0 == b.0) {
            let (table, _, kind) = table_entries[0];
            let detail = match (subject, kind) {
                (FindingSubject::Rows(tick_ns), _) => {
                    let count = |kind| table_entries.iter().filter(|row| row.2 == kind).count();
                    let counts = (0..DIFFERENCE_KINDS.len())
                        .map(|kind| (count(kind), DIFFERENCE_KINDS[kind]))
                        .filter(|(count, _)| *count > 0);
                    let counts: Vec<String> = counts.map(|(count, kind)| format!("{count} {kind}")).collect();
                    let TimeRange { min, max } = TimeRange::covering(table_entries.iter().map(|row| row.1));
                    format!("rows from {} to {}: {}", key_text(min, tick_ns), key_text(max, tick_ns), counts.join(", "))
                }
                (FindingSubject::Definitions, 2) => "its definition differs".to_owned(),
                (FindingSubject::Children, 2) => "its comment, its tags or its TTL differ".to_owned(),
                (_, kind) => format!("it exists {}", DIFFERENCE_KINDS[kind]),
            };
            self.add(Some(table), status, detail);
        }
    }

    /// Replaces the series name of `relation` with its name in the findings about its rows, which were added last.
    pub(super) fn name_table(&mut self, relation: &model::schema::Relation) {
        let series = relation.list_series();
        let findings = self
            .listed
            .iter_mut()
            .rev()
            .take_while(|finding| finding.table.as_ref().is_some_and(|name| series.contains(name)));
        findings.for_each(|finding| finding.table = Some(relation.name.clone()));
    }

    /// Returns the result rows. The last one summarizes the database.
    pub(super) fn finish(mut self) -> Vec<Finding> {
        for (status, count) in self.counts.iter().filter(|(_, count)| **count > LISTED_MAX) {
            self.listed.push(self.finding(None, *status, format!("{} more are not listed", count - LISTED_MAX)));
        }
        let status = self.counts.keys().copied().max().unwrap_or(FindingStatus::Equal);
        let summary = self.finding(None, status, format!("compared {} tables with {} rows", self.tables, self.rows));
        self.listed.push(summary);
        self.listed
    }
}
