//! The roots of cold storage, and the rule by which cold runs are deleted.
//!
//! A run is garbage if no manifest lists it, no root needs it, and its own root has released it or is closed. So an
//! open root protects the uploads that it does not know yet. If that root is absent, as in a store of backups, another
//! root or an expiring manifest must give the run up. The store alone decides, so any process can delete.
//!
//! A name passes from a root to a manifest only during a backup, which the `deleting` lease excludes. It passes from a
//! manifest to a root during a restore, so manifests are read before roots.

use std::collections::{BTreeMap, BTreeSet};

use model::cold::ColdRunId;
use model::{DnodeId, Result, error};
use serde::{Deserialize, Serialize};

use super::ColdListing;
use crate::DeletionTime;
use crate::{Archive, Manifest};

const ROOTS: &str = "cold/root";
/// The number of a root's records that are kept, so that a concurrent listing finds at least one.
const RECORDS_KEPT: u64 = 3;

/// The end of a delay that starts once the clock is proven.
const UNDATED: i64 = i64::MAX;

/// One version of a root.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootRecord {
    /// The id of the root.
    pub id: u64,
    /// The version, which is created exclusively.
    pub number: u64,
    /// A random number by which its writer recognizes it.
    pub token: u64,
    /// The cluster and the database, for operators.
    pub owner: String,
    /// The time of this version.
    pub time_ms: i64,
    /// The fingerprints of the cluster's data directories, which differ in a copy.
    pub directories: BTreeSet<(DnodeId, [u8; 4])>,
    /// The runs that the database needs.
    pub needed: BTreeSet<ColdRunId>,
    /// The runs that it no longer needs, each with the time from which it may be deleted.
    pub released: Vec<(ColdRunId, i64)>,
    /// Whether no more runs are written under this root.
    pub is_closed: bool,
    /// Whether the root was created by a cluster that does not own the store.
    #[serde(default)]
    pub is_guest: bool,
}

impl RootRecord {
    /// Returns the next version, which releases all runs but `needed`. `listing` must be older than `needed`.
    #[must_use]
    pub fn successor(
        &self,
        needed: BTreeSet<ColdRunId>,
        listing: &ColdListing,
        time: DeletionTime,
        delay_ms: i64,
    ) -> Self {
        let known: BTreeMap<ColdRunId, i64> = self.released.iter().copied().collect();
        let own_runs =
            listing.0.keys().filter(|run| run.root == self.id || self.needed.contains(run) || known.contains_key(run));
        let due_ms =
            if delay_ms == 0 { 0 } else { time.proven_ms.map_or(UNDATED, |now_ms| now_ms.saturating_add(delay_ms)) };
        let release = |run: &ColdRunId| (*run, known.get(run).copied().filter(|ms| *ms != UNDATED).unwrap_or(due_ms));
        let released = own_runs.filter(|run| !needed.contains(run)).map(release).collect();
        Self { number: self.number + 1, time_ms: time.now_ms, needed, released, ..self.clone() }
    }

    /// Returns the released runs whose delay has not passed.
    pub fn delayed(&self, time: DeletionTime) -> impl Iterator<Item = ColdRunId> {
        self.released.iter().filter(move |(_, from_ms)| time.proven_ms.unwrap_or(0) < *from_ms).map(|(run, _)| *run)
    }

    /// Returns the size of the released runs that are still listed.
    #[must_use]
    pub fn garbage_bytes(&self, listing: &ColdListing) -> u64 {
        self.released.iter().filter_map(|(run, _)| listing.0.get(run)).flat_map(BTreeMap::values).sum()
    }
}

fn record_name(id: u64, number: u64) -> String {
    format!("{ROOTS}/{id:016x}/{number:08x}")
}

impl Archive {
    /// Returns the newest version of every root, or of the given one.
    pub async fn read_roots(&self, only: Option<u64>) -> Result<Vec<RootRecord>> {
        let mut newest = BTreeMap::new();
        for (name, _) in self.list(&only.map_or(ROOTS.to_owned(), |id| format!("{ROOTS}/{id:016x}")), "").await? {
            let mut numbers = name.split('/').skip(2).map(|part| u64::from_str_radix(part, 16).ok());
            newest.extend(numbers.next().flatten().zip(numbers.next().flatten()));
        }
        let mut roots = Vec::new();
        for (id, number) in newest {
            let name = record_name(id, number);
            roots.push(
                self.read(&name).await?.ok_or_else(|| error!(IoError, "{}/{name} was replaced meanwhile", self.url))?,
            );
        }
        Ok(roots)
    }

    /// Stores a version of a root. Fails with 55006 if one with that number and another token exists.
    pub async fn write_root(&self, record: &RootRecord) -> Result<()> {
        if self.write_once(&record_name(record.id, record.number), record.clone()).await?.token != record.token {
            return Err(error!(
                ObjectInUse,
                "another process has just updated root {:016x} in {}", record.id, self.url
            ));
        }
        if let Some(old) = record.number.checked_sub(RECORDS_KEPT) {
            // An old version that remains does no harm.
            let _ = self.remove(&record_name(record.id, old)).await;
        }
        Ok(())
    }

    /// Removes a closed root that delays no run any more.
    pub async fn remove_root(&self, id: u64) -> Result<()> {
        for (name, _) in self.list(&format!("{ROOTS}/{id:016x}"), "").await? {
            self.remove(&name).await?;
        }
        Ok(())
    }

    /// Closes the root of a cluster that is gone. Its runs may be deleted after the delay, unless others need them.
    pub async fn close_root(&self, id: u64, now_ms: i64, delay_ms: i64) -> Result<()> {
        let missing = || error!(UndefinedObject, "{} has no root {id:016x}", self.url);
        let listing = self.list_cold_runs().await?;
        let lost = || listing.list_roots().contains(&id).then(|| RootRecord { id, ..RootRecord::default() });
        let last = self.read_roots(Some(id)).await?.pop().or_else(lost).ok_or_else(missing)?;
        let next = last.successor(BTreeSet::new(), &listing, DeletionTime::trusted(now_ms.max(last.time_ms)), delay_ms);
        self.write_root(&RootRecord { token: 0, is_closed: true, ..next }).await
    }

    /// Returns the objects of the cold runs that neither a root nor one of `backups` needs. `expired` are being
    /// deleted.
    pub(crate) async fn find_cold_garbage(
        &self,
        backups: &[Manifest],
        expired: &[Manifest],
        time: DeletionTime,
    ) -> Result<Vec<(String, u64)>> {
        let ColdListing(mut runs) = self.list_cold_runs().await?;
        for run in backups.iter().flat_map(Manifest::cold_runs) {
            runs.remove(&run.id);
        }
        if runs.is_empty() {
            return Ok(Vec::new());
        }
        let mut given_up: BTreeSet<ColdRunId> =
            expired.iter().flat_map(Manifest::cold_runs).map(|run| run.id).collect();
        // A listing that misses the roots, as that of a briefly unmounted share does, must not release their runs.
        for root in [self.read_roots(None).await?, self.read_roots(None).await?].concat() {
            let released: BTreeSet<ColdRunId> = root.released.iter().map(|(run, _)| *run).collect();
            runs.retain(|run, _| run.root != root.id || root.is_closed || released.contains(run));
            given_up.extend(runs.keys().filter(|run| run.root == root.id || released.contains(run)));
            root.delayed(time).chain(root.needed.iter().copied()).for_each(|run| drop(runs.remove(&run)));
        }
        runs.retain(|run, _| given_up.contains(run));
        Ok(runs.into_values().flatten().collect())
    }

    /// Returns the runs that a root keeps from deletion. Fails during a deletion, which may have started without it.
    pub async fn list_protected_runs(&self, root: u64, now_ms: i64) -> Result<BTreeSet<ColdRunId>> {
        let needed = self.read_roots(Some(root)).await?.pop().map(|root| root.needed).unwrap_or_default();
        if !needed.is_empty() && self.is_lease_held(crate::delete::DELETE_LEASE, now_ms).await? {
            return Err(error!(ObjectInUse, "objects are being deleted in {}", self.url));
        }
        Ok(needed)
    }
}
