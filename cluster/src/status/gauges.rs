//! Collects the values that `/health` and `/metrics` report for this dnode, without contacting other dnodes.

use std::collections::BTreeMap;

use model::redundancy::Redundancy;

use super::StatusReporter;
use crate::backup::schedule;
use crate::vgroup::Replica;
use crate::vnodes::witnesses::vgroup_of_log;

/// A snapshot of a dnode's health and metrics, taken from local state only.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gauges {
    /// The id of the dnode.
    pub dnode: u32,
    /// The number of dnodes in the cluster.
    pub dnodes: usize,
    /// The reason why the mnode group has no leader, if that has lasted several seconds.
    pub leaderless: Option<String>,
    /// A message if this dnode cannot serve a vgroup that other dnodes can.
    pub partition: Option<String>,
    /// The state of all dnodes and Raft groups, a few seconds ago.
    pub redundancy: Redundancy,
    /// The names of the active alerts, with the dnodes that they concern.
    pub alerts: Vec<(String, u32)>,
    /// The same for the alerts of all dnodes, a few seconds ago.
    pub cluster_alerts: Vec<(String, u32)>,
    /// The number of scans by this dnode's sessions that were served as follower reads (`max_staleness`).
    pub follower_scans: u64,
    /// The open vnodes of this dnode, ordered by vgroup.
    pub vnodes: Vec<VnodeGauges>,
    /// The unhealthy vnodes with the reason: they cannot be opened, have halted, or are being rebuilt from their peers.
    pub broken: BTreeMap<u32, String>,
    /// For each other dnode, its id and how many milliseconds its clock is ahead of the local one (negative if behind).
    pub clock_offsets: Vec<(u32, i64)>,
    /// The number of restores that this dnode sees making no progress.
    pub restores_stalled: usize,
    /// The number of backup schedules whose last run failed.
    pub schedules_failing: usize,
    /// Milliseconds since the last backup of each database.
    pub backup_ages: Vec<(String, i64)>,
    /// The lag of each database's WAL archive, in milliseconds.
    pub archive_lags: Vec<(String, i64)>,
    /// For each database, whether its WAL archive or remote WAL is failing, lagging or without a base backup.
    pub failing_archives: Vec<(String, bool)>,
    /// The number of databases without a WAL archive. It is 0 if the cluster does not use WAL archiving at all.
    pub unarchived_databases: usize,
    /// On a standby, the lag of each database relative to its source, in milliseconds.
    pub standby_lags: Vec<(String, i64)>,
    /// Whether the cluster is a standby that is stuck or lagging badly.
    pub standby_stuck: bool,
    /// The replication lag of each sink database in milliseconds, over the vgroups that this dnode leads.
    pub replica_lags: Vec<(String, i64)>,
    /// The fatal error that requires a restart of this dnode, if one has occurred.
    pub failure: Option<String>,
    /// The free bytes and the size of the disk of the data.
    pub disk_bytes: Option<(u64, u64)>,
    /// The bytes of log that are kept only for replicas that are behind.
    pub retained_log_bytes: u64,
}

/// The metrics of one vnode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VnodeGauges {
    /// The id of the vgroup.
    pub vgroup: u32,
    /// The name of the database that the vgroup belongs to.
    pub database: String,
    /// The Raft role: `leader`, `follower`, `candidate`, `learner`, `unsynced` or `offline`.
    pub role: &'static str,
    /// The current Raft term.
    pub term: u64,
    /// The index of the last applied log entry.
    pub applied: u64,
    /// The number of log entries that are not applied yet.
    pub queue: u64,
    /// On a leader, the number of entries that the slowest other replica lacks. Otherwise 0.
    pub lag: u64,
    /// The number of tables.
    pub tables: u64,
    /// The number of rows in memtables.
    pub memtable_rows: u64,
    /// The size on disk in bytes.
    pub disk_bytes: u64,
}

impl StatusReporter {
    /// Returns the current health and metrics of this dnode, from local state only.
    pub(crate) fn gauges(&self) -> Gauges {
        Gauges {
            dnode: self.context.dnode().0,
            dnodes: self.context.catalog().dnodes.len(),
            leaderless: self.router.mnode_leader_error().map(|why| why.to_string()),
            partition: self.describe_partition(),
            redundancy: self.health.redundancy(),
            alerts: self.alerts().into_iter().map(|alert| (alert.name, alert.dnode.0)).collect(),
            cluster_alerts: self.health.cluster_alerts().into_iter().map(|alert| (alert.name, alert.dnode.0)).collect(),
            follower_scans: self.read_indexes.follower_scans(),
            vnodes: self.vnodes.replicas().iter().map(|replica| self.vnode_gauges(replica)).collect(),
            broken: self
                .vnodes
                .vnode_faults()
                .into_iter()
                .map(|(vgroup, why)| (vgroup_of_log(vgroup).0, why))
                .collect(),
            clock_offsets: self.clock.peer_clock_offsets().into_iter().map(|(dnode, ms)| (dnode.0, ms)).collect(),
            restores_stalled: self.restores.stalled_restores(&self.context.catalog()).len(),
            schedules_failing: schedule::schedule_failures(&self.context.catalog()).len(),
            backup_ages: self.backup_ages(),
            archive_lags: self.archive_lags(),
            failing_archives: self.failing_archives(),
            unarchived_databases: self.unarchived_databases().len(),
            standby_lags: self.standby_lags(),
            standby_stuck: self.standby_problem().is_some(),
            replica_lags: self.sink.replica_lags(),
            failure: self.context.failure.borrow().clone(),
            disk_bytes: self.storage.space.free_and_total_bytes(),
            retained_log_bytes: self.log_retention.retained_bytes(),
        }
    }

    fn vnode_gauges(&self, replica: &Replica) -> VnodeGauges {
        let status = self.vnode_status(replica);
        let catalog = self.context.catalog();
        let database = catalog.vgroups.get(&status.vgroup).and_then(|vgroup| catalog.database_by_id(vgroup.database));
        let group = &replica.group;
        VnodeGauges {
            vgroup: status.vgroup.0,
            database: database.map(|database| database.name.clone()).unwrap_or_default(),
            role: match group.role() {
                _ if status.role == "offline" => "offline",
                "leader" if !group.reaches_quorum() => "candidate",
                role => role,
            },
            term: group.term(),
            applied: status.applied,
            queue: group.last_position().map_or(0, |last| last.index).saturating_sub(status.applied),
            lag: if group.is_leader() { group.lags().into_values().max().unwrap_or(0) } else { 0 },
            tables: status.tables,
            memtable_rows: status.memtable_rows,
            disk_bytes: status.disk_bytes,
        }
    }
}
