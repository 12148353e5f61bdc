//! Runs RESTORE VGROUP … ACCEPT DATA LOSS, which lets a vgroup continue without replicas that are lost for good.
//!
//! If a quorum remains, its replicas are only waiting for the others in a recovery election, and may now stop waiting.
//! Otherwise the replica with the most recent log becomes the only voter, which is a forced quorum recovery.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use model::catalog::{Catalog, CatalogChange, CatalogOutcome, Replica, Vgroup};
use model::{DnodeId, Result, VgroupId, error};

use super::ChangeExecutor;
use super::archive_replay::ArchiveReplay;
use crate::catalog::quorum_recovery::{all_replicas, format_dnode, format_dnodes, missing_quorum_dnodes};
use crate::context::raft_member;
use crate::peers::{RaftCall, Request, Response};
use crate::raft::decode_log_end;
use crate::raft::types::{LogId, Member};

/// The timeout for a dnode to report the state of its replica.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the 55000 error that explains why a vgroup cannot be restored.
pub(super) fn cannot_restore(id: VgroupId, why: &str, hint: String) -> model::Error {
    error!(ObjectNotInPrerequisiteState, "cannot restore vgroup {}: {why}", id.0).with_hint(hint)
}

impl ChangeExecutor {
    /// Runs RESTORE VGROUP … ACCEPT DATA LOSS. Fails if the vgroup has a working leader, or if a missing dnode is not
    /// yet recorded as unreachable.
    pub(super) async fn restore_vgroup(&self, id: VgroupId) -> Result<CatalogOutcome> {
        let catalog = self.router.sync_catalog().await?;
        let Some(vgroup) = catalog.vgroups.get(&id) else {
            return self.router.commit_change(CatalogChange::AcceptLoss(id)).await;
        };
        let replicas = all_replicas(&catalog, vgroup);
        if let Some(leader) = self.confirmed_leader(&catalog, id, &replicas).await {
            let why = format!("it has a quorum and a leader, {}", format_dnode(&catalog, leader));
            return Err(cannot_restore(id, &why, "The vgroup is available and needs no recovery".to_owned()));
        }

        let dnodes: Vec<Member> =
            replicas.iter().filter_map(|place| raft_member(&catalog, place)).map(|(_, member)| member).collect();
        let absent: BTreeSet<DnodeId> =
            self.router.find_unreachable(&dnodes, id).await.0.into_iter().map(|member| member.dnode).collect();
        let Some(absent) = missing_quorum_dnodes(&catalog, vgroup, |dnode| absent.contains(&dnode)) else {
            return self.router.commit_change(CatalogChange::AcceptLoss(id)).await;
        };
        // Waiting a few seconds costs nothing here, and a dnode that is only hanging may be back by then.
        if let Some(early) = absent.iter().find(|dnode| !catalog.work.unreachable.contains_key(dnode)) {
            let why = format!("{} is unreachable, but not yet considered offline", format_dnode(&catalog, *early));
            return Err(cannot_restore(id, &why, "Retry when SHOW ALERTS reports the dnode as offline".to_owned()));
        }

        let replica = self.most_recent_replica(&catalog, vgroup, &replicas, &absent).await?;
        if let Some(&survivor) = replicas.iter().find(|place| place.id == replica) {
            Box::pin(ArchiveReplay { changes: self, catalog: &catalog, vgroup, survivor }.run()).await?;
        }
        self.router.commit_change(CatalogChange::Outlive { vgroup: id, replica }).await
    }

    /// Returns the reachable replica with the most recent log. It has every committed entry that survives on any
    /// replica.
    async fn most_recent_replica(
        &self,
        catalog: &Catalog,
        vgroup: &Vgroup,
        replicas: &[Replica],
        absent: &BTreeSet<DnodeId>,
    ) -> Result<u64> {
        let survivors = replicas.iter().filter(|replica| !replica.is_witness() && !absent.contains(&replica.dnode));
        let survivors: Vec<Replica> = survivors.copied().collect();
        let ends = join_all(survivors.iter().map(|replica| self.fetch_last_log_id(catalog, vgroup.id, replica))).await;
        let mut best: Option<(LogId, u64)> = None;
        for (replica, end) in survivors.iter().zip(ends) {
            let Some(end) = end else {
                let dnode = format_dnode(catalog, replica.dnode);
                let hint = "Check SHOW VNODES and that dnode's log. To continue without its replica, stop the dnode";
                return Err(cannot_restore(
                    vgroup.id,
                    &format!("{dnode} did not report its log position"),
                    hint.to_owned(),
                ));
            };
            // A replica that was still being created has an empty log.
            best = best.max(end.map(|end| (end, replica.id)));
        }
        best.map(|(_, replica)| replica).ok_or_else(|| {
            let database = catalog.database_by_id(vgroup.database).map_or("", |database| database.name.as_str());
            let why =
                format!("no replica is reachable: all were on {}", format_dnodes(catalog, absent.iter().copied()));
            let hint =
                format!("If those dnodes are permanently lost, remove the vgroup with DROP DATABASE \"{database}\"");
            cannot_restore(vgroup.id, &why, hint)
        })
    }

    /// Returns the id of the last entry in a replica's log: `Some(None)` if the log is empty, and `None` if the replica
    /// did not respond.
    async fn fetch_last_log_id(&self, catalog: &Catalog, group: VgroupId, replica: &Replica) -> Option<Option<LogId>> {
        let standing =
            tokio::time::timeout(RESPONSE_TIMEOUT, self.call_replica(catalog, group, replica, RaftCall::Standing))
                .await;
        decode_log_end(&standing.ok()?.ok()?).ok()
    }

    /// Sends a Raft request to a replica on this or another dnode.
    pub(super) async fn call_replica(
        &self,
        catalog: &Catalog,
        group: VgroupId,
        replica: &Replica,
        call: RaftCall,
    ) -> std::io::Result<Vec<u8>> {
        let no_answer_error = || {
            std::io::Error::other(format!("the replica on {} does not answer", format_dnode(catalog, replica.dnode)))
        };
        if replica.dnode == self.context.dnode() {
            let local = self
                .vnodes
                .replica(group)
                .filter(|local| local.group.replica == replica.id)
                .ok_or_else(no_answer_error)?;
            return local.group.handle_call(call).await;
        }
        let endpoint = &catalog.dnodes.get(&replica.dnode).ok_or_else(no_answer_error)?.endpoint;
        match self.context.world.network.call(endpoint, Request::Raft { group, replica: replica.id, call }).await {
            Ok(Response::Raft(bytes)) => Ok(bytes),
            _ => Err(no_answer_error()),
        }
    }

    /// Returns the dnode that leads a vgroup, if a quorum confirms its leadership. The confirmation is needed because a
    /// leader that is cut off from the others still believes that it leads.
    async fn confirmed_leader(&self, catalog: &Catalog, vgroup: VgroupId, replicas: &[Replica]) -> Option<DnodeId> {
        let probes = replicas.iter().filter(|replica| !replica.is_witness()).map(|replica| async move {
            if replica.dnode == self.context.dnode() {
                return self.vnodes.replica(vgroup)?.group.read_barrier().await.ok().map(|_| replica.dnode);
            }
            let endpoint = &catalog.dnodes.get(&replica.dnode)?.endpoint;
            let call = self.context.world.network.call(endpoint, Request::Barrier(vgroup));
            let answer = tokio::time::timeout(RESPONSE_TIMEOUT, call).await;
            matches!(answer, Ok(Ok(Response::Index(_)))).then_some(replica.dnode)
        });
        join_all(probes.collect::<Vec<_>>()).await.into_iter().flatten().next()
    }
}
