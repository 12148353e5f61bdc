//! Changes the catalog and reads its latest state through the leader of the mnode group.

use std::sync::Arc;

use model::catalog::{Catalog, CatalogChange, Defined};
use model::recovery::RecoveryChange;
use model::{Error, Result, VgroupId, error};
use tokio::time::Instant;

use super::{LOOK_AGAIN, Router};
use crate::peers::{Request, Response};
use crate::raft::group::Lost;

impl Router {
    /// Commits one catalog change through the mnode leader, and waits until the local catalog has it.
    pub(crate) async fn define_one(&self, change: CatalogChange) -> Result<Defined> {
        crate::catalog::presets::check_level(&self.context.catalog(), &change)?;
        let deadline = self.context.deadline();
        loop {
            let lost = match self.context.propose_change(change.clone()).await {
                Ok((defined, _)) => return defined,
                Err(lost) => lost,
            };
            match lost {
                Lost::Unknown(why) => return Err(unknown(&why)),
                Lost::Stopped(why) => {
                    self.context.running()?;
                    return Err(self.no_leader(VgroupId::MNODE).await.with_detail(why));
                }
                Lost::NotLeader(Some(leader)) if leader.dnode != self.context.dnode() => {
                    let request = Request::Define(change.clone());
                    match self.context.world.network.call(&leader.endpoint, request).await {
                        Ok(Response::Defined(Ok((defined, index)))) => {
                            let left = deadline.saturating_duration_since(Instant::now());
                            if !self.context.mnode().applied(index, left).await {
                                return Err(unknown("This dnode timed out waiting for the updated catalog"));
                            }
                            return Ok(defined);
                        }
                        Ok(Response::Defined(Err(refusal))) => return Err(refusal.into()),
                        Ok(Response::Failed(refusal)) if refusal.moves_on() || refusal.disowns() => {}
                        Ok(Response::Failed(refusal)) => return Err(refusal.into()),
                        Ok(Response::NotLeader(_)) => {}
                        Ok(other) => {
                            return Err(unknown(&format!("unexpected response from {}: {other:?}", leader.endpoint)));
                        }
                        Err(unreachable) if unreachable.sent => return Err(unknown(&unreachable.to_string())),
                        Err(_) => {}
                    }
                }
                Lost::NotLeader(_) => {}
            }
            self.context.running()?;
            if Instant::now() > deadline {
                return Err(self.no_leader(VgroupId::MNODE).await);
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// Returns an up-to-date catalog, after a read barrier in the mnode group.
    pub(crate) async fn sync_catalog(&self) -> Result<Arc<Catalog>> {
        let deadline = self.context.deadline();
        loop {
            match self.context.mnode().barrier().await {
                Ok(_) => return Ok(self.context.catalog()),
                Err(Lost::NotLeader(Some(leader))) if leader.dnode != self.context.dnode() => {
                    let request = Request::Barrier(VgroupId::MNODE);
                    let asked = self.context.world.network.call(&leader.endpoint, request);
                    if let Ok(Response::Index(index)) = self.while_leading(VgroupId::MNODE, &leader, asked).await {
                        let left = deadline.saturating_duration_since(Instant::now());
                        if self.context.mnode().applied(index, left).await {
                            return Ok(self.context.catalog());
                        }
                    }
                }
                Err(Lost::Stopped(why)) => {
                    self.context.running()?;
                    return Err(self.no_leader(VgroupId::MNODE).await.with_detail(why));
                }
                Err(_) => {}
            }
            self.context.running()?;
            if Instant::now() > deadline {
                return Err(self.no_leader(VgroupId::MNODE).await);
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// Applies a recovery change to the catalog.
    pub(crate) async fn record(&self, change: RecoveryChange) -> Result<Defined> {
        self.context.running()?;
        self.define_one(change.into()).await
    }

    /// Applies a recovery change that starts a transaction, and returns the transaction id.
    pub(crate) async fn begin_transaction(&self, change: RecoveryChange) -> Result<u64> {
        match self.record(change).await? {
            Defined::Transaction(id) => Ok(id),
            other => Err(Error::internal(format!("unexpected response from the mnode group: {other:?}"))),
        }
    }

    /// Returns a catalog that includes every change acknowledged so far. Fails if the dnode is shutting down.
    pub(crate) async fn refresh(&self) -> Result<Arc<Catalog>> {
        self.context.running()?;
        self.sync_catalog().await
    }
}

pub(crate) fn unknown(why: &str) -> Error {
    error!(StatementCompletionUnknown, "it is not known whether the catalog change was applied")
        .with_detail(why.to_owned())
        .with_hint("Check whether the statement took effect before retrying it")
}
