//! Finds the differences between two clusters while clients write to both.
//!
//! Checksums of whole days are refined down to single rows. A row or table that differs is at first only a *candidate*,
//! because its change may still be in flight. It counts as different once it has stayed unchanged on both sides while
//! the links caught up, twice in a row.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::try_join;
use model::{Result, TimeRange};

use super::checksum::{Checksum, ChecksumBucket, ChecksumPage, ChecksumProbe, Checksums, RowProbe};
use crate::replication::link_requests::{ClusterHandle, DatabaseRequest};

/// The approximate maximum number of rows whose individual checksums are compared at once.
const ROWS_MAX: u64 = 50_000;

/// The number of parts into which a differing key range is divided if it has too many rows to compare one by one.
const FAN_OUT: i64 = 64;

/// The number of consecutive rechecks that must find a candidate difference unchanged before it is reported.
const CONFIRMATIONS: usize = 2;

/// The maximum number of rechecks of a candidate difference.
const RECHECKS_MAX: usize = 5;

/// The wait before definitions that differ between the clusters are compared again, so that a recent schema change can
/// replicate.
const SCHEMA_WAIT: Duration = Duration::from_millis(2_500);

/// The tables or key ranges that differ between the clusters, each with its local checksum and then the source's.
/// `None` means that the cluster has no data there.
pub(super) type BucketDifferences = BTreeMap<ChecksumBucket, [Option<Checksum>; 2]>;

/// The differences between two clusters that remain after waiting for replication to catch up.
#[derive(Default)]
pub(super) struct ConfirmedDifferences {
    pub(super) different: BucketDifferences,
    /// The rows or tables that differed but kept changing between checks, so that the difference may be only
    /// replication lag.
    pub(super) changing: BucketDifferences,
}

/// Compares a database in two clusters. Holds the handle of this cluster at index 0 and that of its replication source
/// at index 1.
pub(super) struct ClusterComparison<'a>(pub(super) [ClusterHandle<'a>; 2]);

impl ClusterComparison<'_> {
    /// Sends the same checksum request to this cluster and to the source, and returns their results in that order.
    pub(super) async fn read_checksums(&self, probe: &ChecksumProbe) -> Result<[Checksums; 2]> {
        Ok(try_join(read_all_checksums(&self.0[0], probe), read_all_checksums(&self.0[1], probe)).await?.into())
    }

    /// Waits for replication to catch up in both directions, and returns those `suspects` that still differ between the
    /// clusters.
    pub(super) async fn recheck(
        &self,
        probe: &ChecksumProbe,
        suspects: &BucketDifferences,
    ) -> Result<BucketDifferences> {
        let [here, source] = &self.0;
        let is_schema = matches!(probe, ChecksumProbe::Definitions);
        here.catch_up(source, is_schema).await?;
        source.catch_up(here, is_schema).await?;
        if is_schema {
            tokio::time::sleep(SCHEMA_WAIT).await;
        }
        let mut remaining = diff_checksums(&self.read_checksums(&narrow_probe(probe, suspects)).await?);
        remaining.retain(|bucket, _| suspects.contains_key(bucket));
        Ok(remaining)
    }

    /// Rechecks candidate differences repeatedly to separate real differences from replication lag.
    pub(super) async fn confirm(
        &self,
        probe: &ChecksumProbe,
        mut suspects: BucketDifferences,
    ) -> Result<ConfirmedDifferences> {
        let mut unchanged: BTreeMap<ChecksumBucket, usize> =
            suspects.keys().map(|bucket| (bucket.clone(), 0)).collect();
        for _ in 0..RECHECKS_MAX {
            if unchanged.values().all(|times| *times >= CONFIRMATIONS) {
                break;
            }
            let remaining = self.recheck(probe, &suspects).await?;
            unchanged.retain(|bucket, times| {
                *times = if remaining.get(bucket) == suspects.get(bucket) { *times + 1 } else { 0 };
                remaining.contains_key(bucket)
            });
            suspects = remaining;
        }
        let (different, changing) = suspects.into_iter().partition(|(bucket, _)| unchanged[bucket] >= CONFIRMATIONS);
        Ok(ConfirmedDifferences { different, changing })
    }
}

/// Collects all checksums of a probe from one cluster, with further requests whenever a scan stops early.
async fn read_all_checksums(cluster: &ClusterHandle<'_>, probe: &ChecksumProbe) -> Result<Checksums> {
    let mut totals = Checksums::new();
    let mut pending = vec![probe.clone()];
    while let Some(probe) = pending.pop() {
        let ChecksumPage { checksums, stopped_at } = cluster.request(DatabaseRequest::Checksums(probe.clone())).await?;
        // After a partial scan, ask for the tables that it has not reached, and for the rest of its last table.
        if let (ChecksumProbe::Rows(probe), Some((table, key))) = (probe, stopped_at) {
            let started_tables: BTreeSet<&String> = checksums.keys().map(|(table, _)| table).collect();
            let tables = probe.tables.iter().filter(|table| !started_tables.contains(table)).cloned().collect();
            pending.push(ChecksumProbe::Rows(RowProbe { tables, ..probe.clone() }));
            if key < probe.range.max {
                let range = TimeRange { min: key + 1, ..probe.range };
                pending.push(ChecksumProbe::Rows(RowProbe { tables: vec![table], range, ..probe }));
            }
        }
        checksums.into_iter().for_each(|(bucket, checksum)| totals.entry(bucket).or_default().add(checksum));
    }
    Ok(totals)
}

/// Returns the buckets whose checksums differ.
pub(super) fn diff_checksums([here, source]: &[Checksums; 2]) -> BucketDifferences {
    let both = |bucket: &ChecksumBucket| [here.get(bucket).copied(), source.get(bucket).copied()];
    let buckets = here.keys().chain(source.keys()).filter(|bucket| here.get(*bucket) != source.get(*bucket));
    buckets.map(|bucket| (bucket.clone(), both(bucket))).collect()
}

fn tables_of(differences: &BucketDifferences) -> Vec<String> {
    let mut tables: Vec<&String> = differences.keys().map(|(table, _)| table).collect();
    tables.dedup();
    tables.into_iter().cloned().collect()
}

/// Narrows a request for row checksums to the tables and the key range of `suspects`, the rows that appear to differ.
/// Each entry of `suspects` must stand for a single row. Requests for other checksums are returned unchanged.
fn narrow_probe(probe: &ChecksumProbe, suspects: &BucketDifferences) -> ChecksumProbe {
    let ChecksumProbe::Rows(rows) = probe else { return probe.clone() };
    let range = TimeRange::covering(suspects.keys().map(|(_, key)| *key));
    ChecksumProbe::Rows(RowProbe { relation: rows.relation.clone(), tables: tables_of(suspects), range, width: 1 })
}

/// Returns the next checksum requests in the search for differing rows, in key order. They divide each key range that
/// differs between the clusters into smaller ranges. Neighboring ranges with few rows share one request, which asks for
/// a checksum of each row.
pub(super) fn refine_probe(probe: &RowProbe, checksums: &[Checksums; 2]) -> Vec<RowProbe> {
    let differing = diff_checksums(checksums);
    let tables = tables_of(&differing);
    let numbers: BTreeSet<i64> = differing.keys().map(|(_, number)| *number).collect();

    // Count the rows of each key range, over the differing tables and both clusters.
    let mut rows: BTreeMap<i64, u64> = BTreeMap::new();
    for ((_, number), checksum) in
        checksums.iter().flatten().filter(|(bucket, _)| tables.binary_search(&bucket.0).is_ok())
    {
        *rows.entry(*number).or_default() += checksum.rows;
    }

    // `room` is the number of rows that the last probe can still take. Equal ranges use it up too, because a probe that
    // is extended past them reads their rows.
    let mut probes: Vec<RowProbe> = Vec::new();
    let mut room = 0_u64;
    for (number, rows) in rows {
        let fits = rows <= room;
        room = room.saturating_sub(rows);
        if !numbers.contains(&number) {
            continue;
        }
        let max = (number + 1).saturating_mul(probe.width).saturating_sub(1);
        let range = probe.range.intersect(TimeRange { min: number.saturating_mul(probe.width), max });
        match probes.last_mut().filter(|_| fits) {
            Some(last) => last.range.max = range.max,
            None => {
                let width = if rows <= ROWS_MAX { 1 } else { (probe.width / FAN_OUT).max(1) };
                probes.push(RowProbe { relation: probe.relation.clone(), tables: tables.clone(), range, width });
                room = ROWS_MAX.saturating_sub(rows);
            }
        }
    }
    probes
}
