//! Replaces a crashed leader without waiting for the election timeout (`docs/decisions/0028-fast-failover.md`).
//!
//! A leader announces in each append for how long it relies on the response. That *read lease* is much shorter than
//! the lease during which openraft refuses votes. When it has expired and the leader's dnode refuses a request, a
//! follower waives openraft's lease, and an ordinary election follows. Start reading at [`watch_leader`].
//!
//! A refusal is no proof of a crash, so safety rests on the read lease alone. openraft never restores a waived lease.
//! If the same leader is heard again, [`ReadLease::lock_if_expired`] guards the votes and campaigns instead, and
//! openraft's election timeout is longer than any read lease that is recorded here.

use std::sync::{Arc, Weak};
use std::time::Duration;

use model::catalog::is_witness;
use openraft::raft::TransferLeaderRequest;
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::group::Group;
use super::recovery_election::LogStatus;
use super::types::{NO_REPLICA, Vote};
use crate::Settings;
use crate::codec::decode;
use crate::peers::{Network, RaftCall, Request, Response};

/// The pauses between a follower's probes of a silent leader, and between its campaigns, in milliseconds. After the
/// last, the election timeout takes over.
const RETRY_PAUSES_MS: [u64; 5] = [10, 20, 40, 80, 160];

/// The head start of each candidate over the next.
const CANDIDATE_STAGGER: Duration = Duration::from_millis(60);

/// Returns the read lease that the leaders on this dnode announce. It outlasts one late heartbeat.
pub(super) fn announced_lease(settings: &Settings) -> Duration {
    Duration::from_millis(2 * settings.heartbeat_ms)
}

/// The read lease of one leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Grant {
    leader: Vote,
    since: Instant,
    duration: Duration,
}

/// The read lease that a follower has granted.
pub(super) struct ReadLease {
    duration_max: Duration,
    granted: watch::Sender<Option<Grant>>,
    /// The leader for which openraft's lease was waived. A renewal waits for this lock, so whatever its holder sends to
    /// openraft precedes the next response to the leader.
    waived: Mutex<Option<Vote>>,
}

impl ReadLease {
    pub(super) fn new(settings: &Settings) -> Self {
        let duration_max = Duration::from_millis(settings.election_min_ms);
        Self { duration_max, granted: watch::Sender::new(None), waived: Mutex::default() }
    }

    /// Renews the lease for a message of `leader`, before openraft sees it.
    pub(super) async fn renew(&self, leader: Vote, announced: Option<Duration>) {
        let _order = self.waived.lock().await;
        self.granted.send_if_modified(|granted| {
            let duration = match granted {
                Some(grant) if grant.leader > leader => return false,
                Some(grant) if grant.leader == leader => Some(grant.duration),
                _ => announced.filter(|duration| *duration <= self.duration_max),
            };
            *granted = duration.map(|duration| Grant { leader, since: Instant::now(), duration });
            true
        });
    }

    /// Notes that a quiescent leader is alive.
    pub(super) fn extend(&self) {
        self.granted.send_modify(|granted| granted.iter_mut().for_each(|grant| grant.since = Instant::now()));
    }

    /// Returns a guard under which this replica may vote or campaign, or `None` while a leader relies on a lease that
    /// openraft no longer enforces.
    pub(super) async fn lock_if_expired(&self) -> Option<MutexGuard<'_, Option<Vote>>> {
        let waived = self.waived.lock().await;
        let is_binding = |grant: Grant| Some(grant.leader) == *waived && grant.since.elapsed() < grant.duration;
        (!self.granted.borrow().is_some_and(is_binding)).then_some(waived)
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Option<Grant>> {
        self.granted.subscribe()
    }
}

/// Starts a failover whenever a read lease expires and its leader is gone. Runs until the group is dropped.
pub(super) async fn watch_leader(
    group: Weak<Group>,
    network: Arc<dyn Network>,
    mut granted: watch::Receiver<Option<Grant>>,
) {
    while granted.changed().await.is_ok() {
        let Some(grant) = *granted.borrow_and_update() else { continue };
        sleep_until(grant.since + grant.duration).await;
        let failover = Failover { group: &group, network: network.as_ref(), grant };
        tokio::select! {
            biased;
            _ = granted.changed() => granted.mark_changed(),
            _ = failover.run() => {}
        }
        if group.strong_count() == 0 {
            return;
        }
    }
}

/// One follower's attempt to replace the leader whose lease has expired. Each step returns `None` to give up.
struct Failover<'a> {
    group: &'a Weak<Group>,
    network: &'a dyn Network,
    grant: Grant,
}

impl Failover<'_> {
    async fn run(&self) -> Option<()> {
        self.confirm_leader_is_gone().await?;
        self.waive_lease().await?;
        sleep(CANDIDATE_STAGGER * self.find_turn()?).await;
        // The other voters refuse until their own leases have expired.
        for pause_ms in RETRY_PAUSES_MS {
            self.follower()?.campaign().await.ok()?;
            sleep(Duration::from_millis(pause_ms)).await;
        }
        Some(())
    }

    /// Returns the replica, as long as it follows the same leader.
    fn follower(&self) -> Option<Arc<Group>> {
        self.group.upgrade().filter(|group| group.follows(self.grant.leader))
    }

    /// Asks the leader whether it still leads. A slow response proves nothing, so a busy leader is not replaced.
    async fn confirm_leader_is_gone(&self) -> Option<()> {
        for pause_ms in RETRY_PAUSES_MS {
            let (group, (replica, member)) = self.follower().and_then(|group| Some((group.id, group.leader_id()?)))?;
            let probe = Request::Raft { group, replica, call: RaftCall::Standing };
            let is_gone = match self.network.call(&member.endpoint, probe).await {
                Ok(Response::Raft(status)) => matches!(decode::<LogStatus>(&status), Ok((false, _))),
                Ok(_) => true,
                Err(unreachable) => !unreachable.sent,
            };
            if is_gone {
                return Some(());
            }
            sleep(Duration::from_millis(pause_ms)).await;
        }
        None
    }

    /// Ends openraft's lease on this replica, by telling it that the leader hands over to some other replica.
    async fn waive_lease(&self) -> Option<()> {
        let group = self.follower()?;
        let mut waived = group.read_lease.waived.lock().await;
        if *group.read_lease.granted.borrow() != Some(self.grant) {
            return None;
        }
        tracing::info!(group = %group.id, "the leader is gone: starting a failover");
        *waived = Some(self.grant.leader);
        let request = TransferLeaderRequest::new(self.grant.leader, NO_REPLICA, None);
        group.raft.handle_transfer_leader(request).await.ok()?.ok()?;
        group.quiescence.wake_follower();
        Some(())
    }

    /// Returns the number of candidates ahead of this replica. The order differs between groups, which spreads the new
    /// leaders over the dnodes.
    fn find_turn(&self) -> Option<u32> {
        let group = self.follower().filter(|group| !group.is_unsynced() && !group.is_cut_off())?;
        let mut candidates = group.voters();
        candidates.retain(|voter| *voter != self.grant.leader.leader_id.node_id && !is_witness(*voter));
        let place = candidates.iter().position(|voter| *voter == group.replica)?;
        u32::try_from((place + group.id.0 as usize) % candidates.len()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn create_lease() -> ReadLease {
        ReadLease { duration_max: HOUR, ..ReadLease::new(&Settings::default()) }
    }

    #[tokio::test]
    async fn only_a_short_announced_lease_can_be_waived() {
        let lease = create_lease();
        for (term, announced, expected) in [(1, Some(HOUR), true), (2, None, false), (3, Some(2 * HOUR), false)] {
            lease.renew(Vote::new_committed(term, 1), announced).await;
            assert_eq!(lease.granted.borrow().is_some(), expected, "term {term}");
        }
    }

    #[tokio::test]
    async fn leader_that_returns_after_a_waiver_is_protected_again() {
        let lease = create_lease();
        let leader = Vote::new_committed(2, 1);
        *lease.lock_if_expired().await.unwrap() = Some(leader);
        lease.renew(leader, Some(HOUR)).await;
        lease.renew(Vote::new_committed(1, 3), None).await;
        assert!(lease.lock_if_expired().await.is_none());
        lease.renew(Vote::new_committed(3, 2), Some(HOUR)).await;
        assert!(lease.lock_if_expired().await.is_some(), "openraft enforces the lease of the next leader");
    }
}
