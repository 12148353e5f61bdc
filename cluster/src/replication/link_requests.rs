//! Requests about one replicated database that both clusters answer in the same way. A [`ClusterHandle`] hides whether
//! the local or the partner cluster is asked.

use std::time::Duration;

use futures::future::try_join_all;
use model::replication::pair::{Direction, HashRange};
use model::{DatabaseId, Error, Result, VgroupId, error};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use storage::vnode::{ReplicationState, VnodeLink};
use tokio::time::Instant;

use super::links::LinkManager;
use super::protocol::{SourceClient, SourceRequest};
use super::verify::checksum::{ChecksumProbe, ChecksumReader, RelationShape};
use super::verify::repair::RepairWrite;
use crate::catalog::replication::{lifetimes, link_ended_error};
use crate::codec::{decode, encode};
use crate::peers::recovery::{RecoveryTask, TaskResponse};
use crate::tasks::{TaskClient, unexpected_report};
use crate::vgroup::halt_to_error;

/// The interval between checks of whether a link has caught up.
pub(super) const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// An idempotent request about one replicated database. Each variant documents the type of its response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum DatabaseRequest {
    /// Requests the state of the database's replication links. The response is a [`LinkState`].
    Links,
    /// Advances the logical clocks of the database's vgroups to this timestamp, so that they accept changes that were
    /// written while a clock ran ahead. The response is empty.
    AcceptLead(u64),
    /// Requests the TTL and KEEP of each relation. The response is a `Vec<DatedLifetime>`.
    Lifetimes,
    /// Asks whether each of these names is a child table with a TTL. The response is a `Vec<bool>`.
    HasTtl(Vec<String>),
    /// Requests the oldest row timestamp that a relation's KEEP still retains. The response is an `i64`.
    KeepFloor(RelationShape),
    /// Requests checksums of definitions, tags or rows, for VERIFY REPLICA. The response is a
    /// [`ChecksumPage`](super::verify::checksum::ChecksumPage).
    Checksums(ChecksumProbe),
    /// Applies a write that repairs a difference found by VERIFY REPLICA. The response is empty.
    Repair(RelationShape, RepairWrite),
}

/// The state of a database's replication links in one cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct LinkState {
    pub(super) vgroups: Vec<VgroupLinkState>,
    /// Whether the database pulls changes from the partner cluster.
    pub(super) is_sink: bool,
    /// Whether an operator has stopped the inbound link.
    stopped: bool,
    /// The reason why the inbound link is failing, if it is.
    note: Option<String>,
}

/// The replication state of one vgroup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct VgroupLinkState {
    pub(super) hashes: HashRange,
    pub(super) pairing: Option<ReplicationState>,
    /// The vgroup's logical clock: the timestamp (version) of its last log entry.
    pub(super) clock: u64,
}

impl VgroupLinkState {
    /// Returns the state of the vgroup's link in the given direction, if it has one.
    pub(super) fn flow(&self, direction: Direction) -> Option<&VnodeLink> {
        self.pairing.as_ref()?.link(direction)
    }
}

impl LinkState {
    /// Returns the logical timestamp at which the last of the database's vgroups started replicating. Fails if a vgroup
    /// has not started `link` yet.
    pub(super) fn latest_start(&self, direction: Direction, link: u64) -> Result<u64> {
        self.vgroups.iter().try_fold(0, |latest, vgroup| match (&vgroup.pairing, vgroup.flow(direction)) {
            (Some(pairing), Some(flow)) if flow.link == link => Ok(pairing.paired_at.max(latest)),
            _ => Err(error!(ObjectNotInPrerequisiteState, "not all vgroups have started the replication link yet")),
        })
    }

    /// Returns whether the sink, whose state is `self`, has received every client write that the source cluster had
    /// when it reported the state `source`.
    fn has_caught_up_with(&self, source: &Self) -> bool {
        let has_all = |sink: &VgroupLinkState, source: &VgroupLinkState| {
            let Some(hashes) = sink.hashes.intersect(source.hashes) else { return true };
            let mark = sink.flow(Direction::In).and_then(|flow| flow.position(hashes));
            mark.zip(source.pairing.as_ref()).is_some_and(|(mark, pairing)| mark.version >= pairing.written)
        };
        self.vgroups.iter().all(|sink| source.vgroups.iter().all(|source| has_all(sink, source)))
    }

    /// Returns the inbound link state of each vgroup. Comparing two results shows whether replication advanced in
    /// between.
    fn progress(&self) -> Vec<Option<&VnodeLink>> {
        self.vgroups.iter().map(|vgroup| vgroup.flow(Direction::In)).collect()
    }

    fn lagging_error(&self) -> Error {
        let why = if self.stopped { "it is stopped" } else { self.note.as_deref().unwrap_or("it makes no progress") };
        error!(ObjectNotInPrerequisiteState, "a replication link has not caught up: {why}")
    }
}

/// A handle for sending requests to one of the two clusters of a replicated database.
pub(super) struct ClusterHandle<'a> {
    manager: &'a LinkManager,
    database: DatabaseId,
    /// The connection to the source and the id of the link. `None` for the local cluster.
    source: Option<(SourceClient, u64)>,
}

impl<'a> ClusterHandle<'a> {
    /// Returns the handle for the local cluster.
    pub(super) const fn local(manager: &'a LinkManager, database: DatabaseId) -> Self {
        Self { manager, database, source: None }
    }

    /// Connects to the source of the database, and returns the handles for the local cluster and the source.
    pub(super) async fn local_and_source(manager: &'a LinkManager, database: DatabaseId) -> Result<[Self; 2]> {
        let link = manager.context.catalog().inbound(database).ok_or_else(link_ended_error)?.link;
        let source = Some((manager.partner.connect_source_of(database).await?, link));
        Ok([Self::local(manager, database), Self { manager, database, source }])
    }

    /// Sends a request to the cluster that this handle represents, and decodes its response.
    pub(super) async fn request<T: DeserializeOwned>(&self, request: DatabaseRequest) -> Result<T> {
        match &self.source {
            Some((client, link)) => client.inquire(*link, request).await,
            None => {
                decode(&self.manager.handle_database_request(self.database, request).await?).map_err(Error::internal)
            }
        }
    }

    /// Waits until this handle's cluster has received every write that the cluster `other` accepted before the call.
    /// Returns at once if nothing is replicated in that direction. Fails if the link makes no progress for
    /// `leader_wait_ms`.
    ///
    /// Set `with_schema` to wait for schema changes too. Their progress is not tracked, so they count as received once
    /// the link runs without errors.
    pub(super) async fn catch_up(&self, other: &Self, with_schema: bool) -> Result<()> {
        let target: LinkState = other.request(DatabaseRequest::Links).await?;
        let mut state: LinkState = self.request(DatabaseRequest::Links).await?;
        let mut deadline = self.manager.context.deadline();
        loop {
            let is_healthy = !state.stopped && state.note.is_none();
            if !state.is_sink || (state.has_caught_up_with(&target) && (is_healthy || !with_schema)) {
                return Ok(());
            }
            if state.stopped || Instant::now() > deadline {
                return Err(state.lagging_error());
            }

            tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
            let next: LinkState = self.request(DatabaseRequest::Links).await?;
            if is_healthy && next.progress() != state.progress() {
                deadline = self.manager.context.deadline();
            }
            state = next;
        }
    }
}

impl SourceClient {
    /// Sends a database request to the source of a link.
    pub(super) async fn inquire<T: DeserializeOwned>(&self, link: u64, request: DatabaseRequest) -> Result<T> {
        self.request(SourceRequest::Inquire(link, request)).await
    }
}

impl LinkManager {
    /// Handles a request about a local replicated database, and returns the encoded response.
    pub(super) async fn handle_database_request(
        &self,
        id: DatabaseId,
        request: DatabaseRequest,
    ) -> Result<bytes::Bytes> {
        let reader = ChecksumReader::new(self, id)?;
        let ChecksumReader { catalog, database, .. } = &reader;
        Ok(match request {
            DatabaseRequest::Links => {
                let vgroups =
                    try_join_all(database.vgroups.iter().map(|id| fetch_link_state(&self.tasks, &catalog.vgroups[id])));
                let inbound = catalog.inbound(id);
                encode(&LinkState {
                    vgroups: vgroups.await?,
                    is_sink: inbound.is_some(),
                    stopped: inbound.is_some_and(|inbound| inbound.stopped),
                    note: catalog.link_failure(id),
                })
            }
            DatabaseRequest::AcceptLead(version) => {
                for vgroup in &database.vgroups {
                    self.tasks.run_on_leader(*vgroup, RecoveryTask::AdvanceClock(*vgroup, version)).await?;
                }
                encode(&())
            }
            DatabaseRequest::Lifetimes => encode(&lifetimes::list(catalog, database)),
            DatabaseRequest::HasTtl(names) => {
                let has_ttl = |table| matches!(table, Some(model::schema::Table::Child(child)) if child.ttl.is_some());
                encode(&self.router.lookup(id, &names).await?.into_iter().map(has_ttl).collect::<Vec<bool>>())
            }
            DatabaseRequest::KeepFloor(shape) => {
                encode(&reader.keep_floor(&shape, self.context.wall_clock_ms() - self.clock.ahead_ms())?)
            }
            DatabaseRequest::Checksums(probe) => encode(&reader.scan(&probe).await?),
            DatabaseRequest::Repair(shape, repair) => encode(&repair.apply(&reader, &shape).await?),
        })
    }

    /// Reports the replication state of a vgroup that this dnode leads.
    pub(crate) async fn report_link_state(&self, vgroup: VgroupId) -> Result<TaskResponse> {
        let vnode = self.reconcile_links(vgroup).await?.shard.vnode().map_err(halt_to_error)?;
        Ok(TaskResponse::Pairing { pairing: vnode.pairing().map(Box::new), clock: vnode.clock() })
    }
}

/// Asks the leader of a local vgroup for its replication state.
pub(super) async fn fetch_link_state(tasks: &TaskClient, vgroup: &model::catalog::Vgroup) -> Result<VgroupLinkState> {
    match tasks.run_on_leader(vgroup.id, RecoveryTask::Pairing(vgroup.id)).await? {
        TaskResponse::Pairing { pairing, clock } => {
            Ok(VgroupLinkState { hashes: vgroup.hashes(), pairing: pairing.map(|pairing| *pairing), clock })
        }
        other => Err(unexpected_report(&other)),
    }
}
