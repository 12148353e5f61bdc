//! Safety rules that a simulation can disable, to show that it would detect a violation. Each of them was once broken,
//! or nearly so.

use std::cell::Cell;

use super::Kind;

thread_local! {
    static BROKEN: Cell<Option<SafetyRule>> = const { Cell::new(None) };
}

/// A rule that protects acknowledged writes or the availability of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SafetyRule {
    /// A replica that may have lost acknowledged entries does not vote (`unsynced_marker.rs`).
    UnsyncedReplicasDoNotVote,
    /// While both replicas are up, the witness receives no entry that one of them lacks (`raft/witness_gate.rs`).
    WitnessesAreGated,
    /// A directory is synced, so that a new file name survives a power loss.
    DirectoriesAreSynced,
    /// Rows expire only when a majority of the dnodes' clocks agree (`clock/mod.rs`).
    ClocksAreCompared,
    /// A message that is delayed by a slow link is not treated as lost (`peers/lanes.rs`).
    SlowIsNotLost,
    /// Short requests do not queue after large transfers (`peers/lanes.rs`).
    CallsHaveOwnLane,
    /// A leader serves reads only within the lease that it has announced (`raft/failover.rs`).
    ReadsEndWithTheLease,
    /// A replica whose disk has lost data is rebuilt (`vnodes/replica_rebuild.rs`).
    LostReplicasAreRebuilt,
    /// A follower that accepts quiescent heartbeats is not considered dead when its leader wakes
    /// (`raft/quiescence.rs`).
    QuiescentFollowersAreAlive,
    /// Requests are relayed around a broken link, and a leader that nobody reaches is replaced (`peers/links.rs`).
    BrokenLinksAreAvoided,
    /// The log that follows a snapshot in transit is kept (`raft/log_holds.rs`).
    LogIsKeptForMembers,
    /// DDL is acknowledged only when the other dnodes have applied it (`routing/catalog.rs`).
    DefinitionsAreAnnounced,
    /// Entries are not purged before they are archived (`raft/log_store.rs`).
    LogIsKeptForReaders,
    /// An archiver that finds its segment number taken continues from the existing segment
    /// (`wal_archive/archiver.rs`).
    FirstSegmentWins,
    /// A backup includes the log from its files up to its consistent point (`backup/upload.rs`).
    BackupsIncludeLog,
    /// A restore omits entries with a timestamp after its target time (`restore/vnode_builder.rs`).
    RestoresStopAtTarget,
    /// A standby restores a database again after its vgroups were split (`standby/mod.rs`).
    StandbysSurviveSplits,
    /// In `sync` mode a write is acknowledged only when the sink has it (`replication/source.rs`).
    SyncWritesAwaitTheSink,
    /// With a remote WAL, a write is acknowledged only when the object store has it
    /// (`wal_archive/remote/commit_wait.rs`).
    RemoteWritesAwaitTheStore,
    /// `Begin` precedes an upload to cold storage, so that replicas keep the tombstones of concurrent deletes.
    UploadsAreAnnounced,
    /// Cold runs are deleted only if every replica has said that it does not need them.
    CollectorAsksEveryReplica,
    /// Copies and rehearsals do not write to the store (`object_stores/ownership.rs`). In 1.0.0 they did.
    OnlyOwnersWrite,
}

impl SafetyRule {
    /// Every rule, with a kind and seed whose history detects its violation. A change to the product may change what a
    /// seed does. The test then searches for another seed and prints it, to be recorded here.
    pub(super) const ALL: [(Self, Kind, u64); 22] = [
        (Self::UnsyncedReplicasDoNotVote, Kind::Cluster, 0),
        (Self::WitnessesAreGated, Kind::Cluster, 2),
        (Self::DirectoriesAreSynced, Kind::Cluster, 2),
        (Self::ClocksAreCompared, Kind::Cluster, 8),
        (Self::SlowIsNotLost, Kind::Cluster, 12),
        (Self::CallsHaveOwnLane, Kind::Cluster, 1),
        (Self::ReadsEndWithTheLease, Kind::Cluster, 0),
        (Self::LostReplicasAreRebuilt, Kind::Cluster, 3),
        (Self::QuiescentFollowersAreAlive, Kind::Cluster, 5),
        (Self::BrokenLinksAreAvoided, Kind::Cluster, 0),
        (Self::LogIsKeptForMembers, Kind::Cluster, 2),
        (Self::DefinitionsAreAnnounced, Kind::Cluster, 0),
        (Self::LogIsKeptForReaders, Kind::Cluster, 1),
        (Self::FirstSegmentWins, Kind::Cluster, 7),
        (Self::BackupsIncludeLog, Kind::Cluster, 7),
        (Self::RestoresStopAtTarget, Kind::Cluster, 13),
        (Self::StandbysSurviveSplits, Kind::Cluster, 4),
        (Self::SyncWritesAwaitTheSink, Kind::Pair, 0),
        (Self::RemoteWritesAwaitTheStore, Kind::Store, 0),
        (Self::UploadsAreAnnounced, Kind::Cold, 0),
        (Self::CollectorAsksEveryReplica, Kind::Cold, 0),
        (Self::OnlyOwnersWrite, Kind::Store, 0),
    ];

    /// Returns whether the history of a seed has the features needed to detect a violation of this rule.
    pub(super) fn is_detectable_by(self, kind: Kind, seed: u64) -> bool {
        kind != Kind::Cluster || super::run::has_store(seed) == (self >= Self::LogIsKeptForReaders)
    }

    /// Returns whether this thread's simulation has disabled the rule.
    pub(crate) fn is_broken(self) -> bool {
        BROKEN.get() == Some(self)
    }
}

/// Disables a rule in this thread's simulation.
pub(super) fn break_rule(rule: Option<SafetyRule>) {
    BROKEN.set(rule);
}
