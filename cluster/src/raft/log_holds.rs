//! Decides how much of its flushed log a vgroup keeps for replicas that are behind.
//!
//! The leader knows what each member has, or will have from a snapshot in transit. It announces the first entry that
//! any of them needs, and the followers keep the same log, because one of them may lead next. The dnode can overrule
//! this when the log grows too large. Start reading at [`Group::purge_log`].

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use model::catalog::is_witness;
use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::group::Group;
use super::types::{LogId, Types};

/// The time without progress after which a member counts as absent.
const ABSENT_AFTER: Duration = Duration::from_secs(30);

/// The members for which a replica keeps its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeepFor {
    AllMembers,
    /// The members that are receiving a snapshot or entries. Only the leader knows them.
    AdvancingMembers,
    Nobody,
}

/// The entries that the members of one group still need.
#[derive(Debug)]
pub(super) struct LogHolds(Mutex<HoldState>);

#[derive(Debug)]
struct HoldState {
    /// The first entry that is neither purged nor about to be.
    first_kept: u64,
    /// The first entry that any member needs, as the leader has last announced it.
    first_needed: u64,
    /// The term in which this replica, as the leader, has filled `members`.
    term: u64,
    members: BTreeMap<u64, MemberNeed>,
}

/// The first entry that one member needs.
#[derive(Debug)]
struct MemberNeed {
    after_log: u64,
    after_snapshot: u64,
    advanced_at: Option<Instant>,
}

/// Returns the index of the entry that follows `last`.
pub(super) fn next_index(last: Option<&LogId>) -> u64 {
    last.map_or(0, |last| last.index + 1)
}

impl HoldState {
    /// Returns the record of a member. Until it responds, it needs what the previous leader has announced.
    fn member_mut(&mut self, term: u64, replica: u64) -> &mut MemberNeed {
        if std::mem::replace(&mut self.term, term) != term {
            self.members.clear();
        }
        let unknown = MemberNeed { after_log: self.first_needed, after_snapshot: 0, advanced_at: None };
        self.members.entry(replica).or_insert(unknown)
    }

    /// Takes the progress of the members from openraft.
    fn update(&mut self, metrics: &RaftMetrics<Types>) {
        self.first_kept = self.first_kept.max(next_index(metrics.purged.as_ref()));
        let Some(replication) = metrics.replication.as_ref().filter(|_| metrics.state.is_leader()) else {
            return self.members.clear();
        };

        // The snapshot for a witness has no files, so a witness needs no log.
        let followers = replication.iter().filter(|(replica, _)| **replica != metrics.id && !is_witness(**replica));
        for (replica, matched) in followers {
            let member = self.member_mut(metrics.current_term, *replica);
            let Some(matched) = matched else { continue };
            if std::mem::replace(&mut member.after_log, matched.index + 1) <= matched.index {
                member.advanced_at = Some(Instant::now());
            }
        }
        self.members.retain(|replica, _| replication.contains_key(replica));

        let log_end = metrics.last_log_index.map_or(0, |last| last + 1);
        self.first_needed = self.find_first_needed(|_| true).unwrap_or(log_end);
    }

    /// Returns the first entry that the selected members need. Those that the log can no longer serve do not count.
    fn find_first_needed(&self, is_selected: impl Fn(&MemberNeed) -> bool) -> Option<u64> {
        let members = self.members.values().filter(|member| is_selected(member));
        members.map(|member| member.after_log.max(member.after_snapshot)).filter(|next| *next >= self.first_kept).min()
    }

    /// Returns the first entry that stays if the log is kept for `members`.
    fn plan_purge(&mut self, metrics: &RaftMetrics<Types>, members: KeepFor) -> u64 {
        self.update(metrics);
        #[cfg(test)]
        let members = match crate::tests::simulation::rules::SafetyRule::LogIsKeptForMembers.is_broken() {
            true => KeepFor::Nobody,
            false => members,
        };
        let is_advancing = |member: &MemberNeed| member.advanced_at.is_some_and(|time| time.elapsed() < ABSENT_AFTER);
        let needed = match members {
            KeepFor::AllMembers => Some(self.first_needed).filter(|next| *next >= self.first_kept),
            KeepFor::AdvancingMembers => self.find_first_needed(is_advancing),
            KeepFor::Nobody => None,
        };
        let unflushed = next_index(metrics.snapshot.as_ref());
        needed.unwrap_or(u64::MAX).min(unflushed).max(self.first_kept)
    }
}

impl LogHolds {
    /// Holds the whole log, which begins at `first_index`, until a leader says otherwise.
    pub(super) fn new(first_index: u64) -> Self {
        let members = BTreeMap::new();
        Self(Mutex::new(HoldState { first_kept: first_index, first_needed: first_index, term: 0, members }))
    }

    /// Returns the index that a leader announces to its followers.
    pub(super) fn first_needed(&self) -> u64 {
        self.0.lock().first_needed
    }

    /// Records the leader's announcement on a follower.
    pub(super) fn set_first_needed(&self, index: u64) {
        self.0.lock().first_needed = index;
    }

    /// Keeps the entries from `next` on for a member that is receiving the snapshot before them, and notes that it
    /// advances. Returns `false` if they are gone, which makes that snapshot useless.
    pub(super) fn hold_after_snapshot(&self, term: u64, replica: u64, next: u64) -> bool {
        let mut state = self.0.lock();
        let member = state.member_mut(term, replica);
        // The log position that was assumed for a member that had not responded is now known to be wrong.
        member.after_log = member.after_log.min(next);
        member.after_snapshot = next;
        member.advanced_at = Some(Instant::now());
        next >= state.first_kept
    }
}

impl Group {
    /// Returns the first entry that [`Group::purge_log`] would keep.
    pub(crate) fn first_index_kept_for(&self, members: KeepFor) -> u64 {
        self.holds.0.lock().plan_purge(&self.raft.metrics().borrow_watched(), members)
    }

    /// Purges the flushed entries that `members` do not need.
    pub(crate) async fn purge_log(&self, members: KeepFor) -> io::Result<()> {
        let first_kept = {
            let mut state = self.holds.0.lock();
            let first_kept = state.plan_purge(&self.raft.metrics().borrow_watched(), members);
            if std::mem::replace(&mut state.first_kept, first_kept) == first_kept {
                return Ok(());
            }
            first_kept
        };
        self.raft.trigger().purge_log(first_kept - 1).await.map_err(io::Error::other)
    }

    /// Tells openraft that the vnode has flushed the entries up to `index`, and purges those that no member needs.
    pub(crate) async fn purge_after_flush(&self, index: u64) -> io::Result<()> {
        self.notify_flushed().await?;
        // If this takes long, the periodic purge makes up for it.
        let has_snapshot = |metrics: &RaftMetrics<Types>| next_index(metrics.snapshot.as_ref()) > index;
        let _ = self.raft.wait(Some(self.lease)).metrics(has_snapshot, "flush").await;
        self.purge_log(KeepFor::AllMembers).await
    }
}
