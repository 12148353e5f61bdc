//! Rules that a simulation may break, to show that it would notice if somebody did: each was once broken, or nearly.

use std::cell::Cell;

use super::Kind;

thread_local! {
    static BROKEN: Cell<Option<Rule>> = const { Cell::new(None) };
}

/// What keeps acknowledged writes, and the cluster at work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rule {
    /// A leader that starts again is a follower first: it may have lost entries, and would give their ids to others.
    LeadersStartAsFollowers,
    /// A replica that may have lost what it acknowledged grants no vote (`suspect.rs`).
    SuspectsDoNotVote,
    /// A witness hears of no entry that one of two replicas lacks while both are there (`raft/gate.rs`).
    WitnessesAreKeptBehind,
    /// A new name in a directory is there after a power loss because the directory was synced.
    NamesAreSynced,
    /// Rows expire when a majority of the dnodes says that their time has come (`node/clocks.rs`).
    ClocksAreCompared,
    /// A message that a slow link is busy with is not lost (`peers/lanes.rs`).
    SlowIsNotLost,
    /// What is short does not wait behind what is long (`peers/lanes.rs`).
    CallsTravelAlone,
    /// A leader goes on if the one that is to lead instead does not (`raft/heir.rs`).
    HandOversEnd,
    /// A replica whose disk has lost something begins anew (`node/renewal.rs`).
    LostReplicasBeginAnew,
    /// A follower that accepts quiet heartbeats is not taken for dead when its leader wakes (`raft/quiet.rs`).
    QuietFollowersCountAsHeard,
    /// What an archive has not got is not purged (`raft/log_store.rs`).
    LogIsKeptForReaders,
    /// Who finds the number of a cut taken goes on from the cut that has it (`node/recovery/archiver.rs`).
    TheFirstCutCounts,
    /// A backup has the log between its files and its moment (`node/recovery/upload.rs`).
    BackupsReachTheirMoment,
    /// A restore leaves out what was stamped after its time (`node/recovery/rebuild.rs`).
    RestoresEndInTime,
    /// A standby restores a database again whose vgroups have become others (`node/recovery/standby.rs`).
    StandbysOutliveSplits,
    /// In `sync` mode a write is acknowledged only when the sink has it (`node/recovery/pair/source.rs`).
    SyncWritesAwaitTheSink,
    /// With a remote log a write is acknowledged only when the store has it (`node/recovery/remote/gate.rs`).
    RemoteWritesAwaitTheStore,
}

impl Rule {
    /// Every rule, with a history that notices when it is broken. A change of the product may change what a seed does; the test then
    /// searches for another seed and prints it, to be recorded here.
    pub(super) const ALL: [(Self, Kind, u64); 17] = [
        (Self::LeadersStartAsFollowers, Kind::Cluster, 0),
        (Self::SuspectsDoNotVote, Kind::Cluster, 0),
        (Self::WitnessesAreKeptBehind, Kind::Cluster, 2),
        (Self::NamesAreSynced, Kind::Cluster, 2),
        (Self::ClocksAreCompared, Kind::Cluster, 2),
        (Self::SlowIsNotLost, Kind::Cluster, 16),
        (Self::CallsTravelAlone, Kind::Cluster, 13),
        (Self::HandOversEnd, Kind::Cluster, 26),
        (Self::LostReplicasBeginAnew, Kind::Cluster, 3),
        (Self::QuietFollowersCountAsHeard, Kind::Cluster, 5),
        (Self::LogIsKeptForReaders, Kind::Cluster, 1),
        (Self::TheFirstCutCounts, Kind::Cluster, 7),
        (Self::BackupsReachTheirMoment, Kind::Cluster, 7),
        (Self::RestoresEndInTime, Kind::Cluster, 13),
        (Self::StandbysOutliveSplits, Kind::Cluster, 10),
        (Self::SyncWritesAwaitTheSink, Kind::Pair, 0),
        (Self::RemoteWritesAwaitTheStore, Kind::Store, 0),
    ];

    /// Returns whether the history of a seed has what it takes to notice the broken rule.
    pub(super) fn suits(self, kind: Kind, seed: u64) -> bool {
        kind != Kind::Cluster || super::run::has_store(seed) == (self >= Self::LogIsKeptForReaders)
    }

    /// Whether the simulation of this thread breaks it.
    pub(crate) fn is_broken(self) -> bool {
        BROKEN.get() == Some(self)
    }
}

/// From now on the simulation of this thread breaks this one.
pub(super) fn break_rule(rule: Option<Rule>) {
    BROKEN.set(rule);
}
