//! Changes the catalog and reads its latest state through the leader of the mnode group.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use model::catalog::{Catalog, CatalogChange, CatalogOutcome};
use model::recovery::RecoveryChange;
use model::{DnodeId, Error, Result, SqlState, VgroupId, error};
use supervisor::{ChangeOutcome, PendingChange, record_change};
use tokio::time::Instant;

use super::{RETRY_DELAY, Router};
use crate::peer_status::joined_peers;
use crate::peers::{Request, Response};
use crate::raft::group::ProposeError;

/// The longest that DDL waits for the other dnodes to apply it.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest that a dnode delays its answer to an announcement, so that the answer arrives in time.
const APPLY_TIMEOUT: Duration = Duration::from_millis(1500);

impl Router {
    /// Commits one catalog change through the mnode leader, and waits until the local catalog has it.
    pub(crate) async fn commit_change(&self, change: CatalogChange) -> Result<CatalogOutcome> {
        crate::catalog::relation_edit::check_feature_level(&self.context.catalog(), &change)?;
        let deadline = self.context.deadline();
        loop {
            if let Some(outcome) = self.attempt_change(&change, deadline).await {
                match &outcome {
                    Ok(_) => record_change(ChangeOutcome::Applied(0)),
                    Err(error) if error.state() == SqlState::StatementCompletionUnknown => {
                        record_change(ChangeOutcome::Unknown);
                    }
                    Err(_) => {}
                }
                return outcome;
            }
            self.context.check_running()?;
            if Instant::now() > deadline {
                return Err(self.no_leader_error(VgroupId::MNODE).await);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Makes one attempt to commit a catalog change. Returns `None` if it has reached no leader.
    async fn attempt_change(&self, change: &CatalogChange, deadline: Instant) -> Option<Result<CatalogOutcome>> {
        let _change = PendingChange::begin();
        let leader = match self.context.propose_change(change.clone()).await {
            Ok((defined, _)) => return Some(defined),
            Err(ProposeError::NotLeader(leader)) => leader.filter(|leader| leader.dnode != self.context.dnode())?,
            Err(ProposeError::Unknown(why)) => return Some(Err(outcome_unknown(&why))),
            Err(ProposeError::Stopped(why)) => {
                self.context.check_running().ok()?;
                return Some(Err(self.no_leader_error(VgroupId::MNODE).await.with_detail(why)));
            }
        };

        let error = match self.context.world.network.call(&leader.endpoint, Request::Define(change.clone())).await {
            Ok(Response::Defined(Ok((defined, index)))) => {
                let left = deadline.saturating_duration_since(Instant::now());
                if self.context.mnode().wait_applied(index, left).await {
                    return Some(Ok(defined));
                }
                outcome_unknown("This dnode timed out waiting for the updated catalog")
            }
            Ok(Response::Failed(refusal)) if refusal.can_retry_elsewhere() || refusal.is_caller_removed() => {
                return None;
            }
            Ok(Response::Defined(Err(refusal)) | Response::Failed(refusal)) => refusal.into(),
            Ok(Response::NotLeader(_)) => return None,
            Ok(other) => outcome_unknown(&format!("unexpected response from {}: {other:?}", leader.endpoint)),
            Err(unreachable) if unreachable.sent => outcome_unknown(&unreachable.to_string()),
            Err(_) => return None,
        };
        Some(Err(error))
    }

    /// Returns an up-to-date catalog, after a read barrier in the mnode group.
    pub(crate) async fn sync_catalog(&self) -> Result<Arc<Catalog>> {
        let deadline = self.context.deadline();
        loop {
            match self.context.mnode().read_barrier().await {
                Ok(_) => return Ok(self.context.catalog()),
                Err(ProposeError::NotLeader(Some(leader))) if leader.dnode != self.context.dnode() => {
                    let request = Request::Barrier(VgroupId::MNODE);
                    let call = self.context.world.network.call(&leader.endpoint, request);
                    if let Ok(Response::Index(index)) = self.await_while_leader(VgroupId::MNODE, &leader, call).await {
                        let time_left = deadline.saturating_duration_since(Instant::now());
                        if self.context.mnode().wait_applied(index, time_left).await {
                            return Ok(self.context.catalog());
                        }
                    }
                }
                Err(ProposeError::Stopped(why)) => {
                    self.context.check_running()?;
                    return Err(self.no_leader_error(VgroupId::MNODE).await.with_detail(why));
                }
                Err(_) => {}
            }
            self.context.check_running()?;
            if Instant::now() > deadline {
                return Err(self.no_leader_error(VgroupId::MNODE).await);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Commits a catalog change that concerns backups, restores, WAL archives or the standby. Fails if the dnode is
    /// shutting down.
    pub(crate) async fn apply_recovery_change(&self, change: RecoveryChange) -> Result<CatalogOutcome> {
        self.context.check_running()?;
        self.commit_change(change.into()).await
    }

    /// Commits a catalog change that starts a backup or restore, and returns the job's id as SHOW TRANSACTIONS lists
    /// it.
    pub(crate) async fn begin_transaction(&self, change: RecoveryChange) -> Result<u64> {
        match self.apply_recovery_change(change).await? {
            CatalogOutcome::Transaction(id) => Ok(id),
            other => Err(Error::internal(format!("unexpected response from the mnode group: {other:?}"))),
        }
    }

    /// Returns a catalog that includes every change acknowledged so far. Fails if the dnode is shutting down.
    pub(crate) async fn refresh(&self) -> Result<Arc<Catalog>> {
        self.context.check_running()?;
        let announced = self.context.definitions.announced_index();
        self.sync_catalog().await.inspect(|_| self.context.definitions.settle(announced))
    }

    /// Tells the other dnodes about DDL that the local catalog has, and waits until they have applied it too. Those
    /// that are `offline` or do not answer hear of it with the next report that they fetch.
    pub(crate) async fn announce_definitions(&self, offline: &BTreeSet<DnodeId>) {
        #[cfg(test)]
        if crate::tests::simulation::rules::SafetyRule::DefinitionsAreAnnounced.is_broken() {
            return;
        }
        let catalog = self.context.catalog();
        self.context.definitions.announce(catalog.index);
        let peers = joined_peers(&catalog, self.context.dnode()).filter(|peer| !offline.contains(&peer.id));
        let calls: Vec<_> = peers
            .map(|peer| self.context.world.network.call(&peer.endpoint, Request::Announce(catalog.index)))
            .collect();
        let _ = tokio::time::timeout(ANNOUNCEMENT_TIMEOUT, join_all(calls)).await;
    }

    /// Handles [`Request::Announce`]. From now on, statements wait until the catalog has reached `index`.
    pub(crate) async fn receive_announcement(&self, index: u64) -> Response {
        self.context.definitions.announce(index);
        self.context.mnode().wait_applied(index, APPLY_TIMEOUT).await;
        Response::Maintained
    }
}

/// Returns the 40003 error for a catalog change that may or may not have been applied. `why` becomes its detail.
pub(crate) fn outcome_unknown(why: &str) -> Error {
    error!(StatementCompletionUnknown, "it is not known whether the catalog change was applied")
        .with_detail(why.to_owned())
        .with_hint("Check whether the statement took effect before retrying it")
}
