//! Rules that a simulation may break, to show that it would notice if somebody did: each was once broken, or nearly.

use std::cell::Cell;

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
}

impl Rule {
    /// Every one.
    pub(super) const ALL: [Self; 14] = [
        Self::LeadersStartAsFollowers,
        Self::SuspectsDoNotVote,
        Self::WitnessesAreKeptBehind,
        Self::NamesAreSynced,
        Self::ClocksAreCompared,
        Self::SlowIsNotLost,
        Self::CallsTravelAlone,
        Self::HandOversEnd,
        Self::LostReplicasBeginAnew,
        Self::LogIsKeptForReaders,
        Self::TheFirstCutCounts,
        Self::BackupsReachTheirMoment,
        Self::RestoresEndInTime,
        Self::StandbysOutliveSplits,
    ];

    /// Whether only histories with a store can notice it: the rules from the first such one on.
    pub(super) fn needs_store(self) -> bool {
        self >= Self::LogIsKeptForReaders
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
