//! Tells whether a follower keeps up with the commit index that its leader announces.
//!
//! The lag is measured in time, because a few entries can stand for a large snapshot.

use std::time::Duration;

use tokio::time::Instant;

/// The longest time that a follower may take to apply what its leader has committed.
const LAG_MAX: Duration = Duration::from_secs(3);

/// The leader's commit index at one moment.
#[derive(Clone, Copy)]
struct Commit {
    index: u64,
    heard_at: Instant,
}

/// Compares a follower's applied index with the commit indexes that it has heard.
#[derive(Default)]
pub(super) struct CatchUp {
    /// The newest commit that is known to be applied, the one that is awaited next, and the newest of all.
    commits: [Option<Commit>; 3],
}

impl CatchUp {
    /// Records the commit index in a message of the leader.
    pub(super) fn record(&mut self, index: u64, applied: u64, now: Instant) {
        let [reached, awaited, newest] = &mut self.commits;
        *newest = Some(Commit { index, heard_at: now });
        if awaited.is_none_or(|awaited| awaited.index <= applied || index < awaited.index) {
            *reached = std::mem::replace(awaited, *newest);
        }
    }

    /// Returns whether `applied` covers a commit index that was heard recently.
    pub(super) fn is_current(&self, applied: u64, now: Instant) -> bool {
        self.commits.iter().flatten().any(|commit| commit.index <= applied && now - commit.heard_at < LAG_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follower_is_current_while_it_applies_recent_commits() {
        let mut progress = CatchUp::default();
        let start = Instant::now();
        assert!(!progress.is_current(5, start), "no leader was heard");
        for (second, committed, applied, expected) in [
            (0, 9, 5, false),
            (60, 500, 9, false),
            (61, 510, 500, true),
            (62, 520, 510, true),
            (66, 530, 510, false),
            (90, 530, 530, true),
        ] {
            let now = start + Duration::from_secs(second);
            progress.record(committed, applied, now);
            assert_eq!(progress.is_current(applied, now), expected, "second {second}");
        }
        assert!(!progress.is_current(530, start + Duration::from_secs(99)), "the leader is silent");
    }
}
