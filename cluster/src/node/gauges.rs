//! What `/health` and `/metrics` say of this dnode, without asking another one.

use std::collections::BTreeMap;

use super::Node;
use super::witnesses::named;
use crate::vgroup::Replica;

/// What a dnode knows of itself at once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gauges {
    /// Its number.
    pub dnode: u32,
    /// Dnodes of the cluster.
    pub dnodes: usize,
    /// Why the metadata have had no leader for some seconds, if they have none.
    pub leaderless: Option<String>,
    /// Scans of its sessions that a near replica has answered (`max_staleness`).
    pub near_scans: u64,
    /// Its vnodes, by vgroup; those that are not open are missing.
    pub vnodes: Vec<VnodeGauges>,
    /// Vnodes that do not serve as they should, and why: they cannot be opened, have stopped, or are made anew from their peers.
    pub broken: BTreeMap<u32, String>,
    /// By how many milliseconds the clocks of other dnodes are ahead of its own.
    pub clocks_ahead: Vec<(u32, i64)>,
    /// Restores that make no progress, as far as this dnode sees.
    pub restores_stalled: usize,
    /// Backup schedules whose last run has failed.
    pub schedules_failing: usize,
    /// Milliseconds since the last backup of each database.
    pub backup_ages: Vec<(String, i64)>,
    /// Milliseconds that the archive of a database's log is behind.
    pub archive_lags: Vec<(String, i64)>,
    /// Whether the archive or remote log of a database fails, lags or lacks a base.
    pub failing_archives: Vec<(String, bool)>,
    /// The number of databases without an archive, in a cluster that archives others.
    pub unarchived_databases: usize,
    /// Milliseconds that each database of a standby is behind its source.
    pub standby_lags: Vec<(String, i64)>,
    /// Whether the cluster is a standby that is stuck or far behind.
    pub standby_stuck: bool,
    /// Milliseconds that the vgroups of a database which are led here are behind the cluster that they take changes of.
    pub replica_lags: Vec<(String, i64)>,
    /// Why this dnode cannot go on until it is started again, as [`Node::failed`] tells.
    pub failure: Option<String>,
}

/// One vnode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VnodeGauges {
    /// Its vgroup.
    pub vgroup: u32,
    /// The database of the vgroup.
    pub database: String,
    /// leader, follower, candidate, learner, unsynced, offline.
    pub role: &'static str,
    /// Raft's term.
    pub term: u64,
    /// Last log index that is applied.
    pub applied: u64,
    /// Entries of the log that are not applied yet.
    pub queue: u64,
    /// Of a leader: entries that the slowest other replica lacks.
    pub lag: u64,
    /// Tables.
    pub tables: u64,
    /// Rows in memtables.
    pub memtable_rows: u64,
    /// Bytes on disk.
    pub disk_bytes: u64,
}

impl Node {
    /// What this dnode knows of itself at once.
    #[must_use]
    pub fn gauges(&self) -> Gauges {
        Gauges {
            dnode: self.dnode().0,
            dnodes: self.catalog().dnodes.len(),
            leaderless: self.leaderless().map(|why| why.to_string()),
            near_scans: self.read_marks.scans(),
            vnodes: self.replicas.read().values().map(|replica| self.vnode_gauges(replica)).collect(),
            broken: self.faults().into_iter().map(|(vgroup, why)| (named(vgroup).0, why)).collect(),
            clocks_ahead: self.clocks_ahead().into_iter().map(|(dnode, ms)| (dnode.0, ms)).collect(),
            restores_stalled: super::recovery::stalled::stalled_restores(self, &self.catalog()).len(),
            schedules_failing: super::recovery::schedule::failures(&self.catalog()).len(),
            backup_ages: self.backup_ages(),
            archive_lags: self.archive_lags(),
            failing_archives: self.failing_archives(),
            unarchived_databases: self.unarchived_databases().len(),
            standby_lags: self.standby_lags(),
            standby_stuck: self.standby_trouble().is_some(),
            replica_lags: self.replica_lags(),
            failure: self.failure.borrow().clone(),
        }
    }

    fn vnode_gauges(&self, replica: &Replica) -> VnodeGauges {
        let status = self.vnode_status(replica);
        let catalog = self.catalog();
        let database = catalog.vgroups.get(&status.vgroup).and_then(|own| catalog.database_by_id(own.database));
        let group = &replica.group;
        VnodeGauges {
            vgroup: status.vgroup.0,
            database: database.map(|database| database.name.clone()).unwrap_or_default(),
            role: if status.role == "offline" { "offline" } else { group.role() },
            term: group.term(),
            applied: status.applied,
            queue: group.last().map_or(0, |last| last.index).saturating_sub(status.applied),
            lag: if group.is_leader() { group.lags().into_values().max().unwrap_or(0) } else { 0 },
            tables: status.tables,
            memtable_rows: status.memtable_rows,
            disk_bytes: status.disk_bytes,
        }
    }
}
