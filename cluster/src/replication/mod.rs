//! Replicates databases between two active clusters. Each cluster pulls the changes made by the other's clients through
//! that cluster's PostgreSQL port ([design](../../../docs/decisions/0009-pairs-compare-versions.md)).
//!
//! A replication link runs in one direction, from a source to a sink. Two opposite links form an active-active pair.
//!
//! | work | on the sink | on the source |
//! |---|---|---|
//! | statements | the dnode that received the statement | the dnode that is contacted |
//! | schema, users, new databases | the leader of the mnode group | the dnode that is contacted |
//! | tables and rows | the leader of each vgroup | the leader of each vgroup |
//! | ownership of plain tables | checked on every write | the dnode that is contacted |
//!
//! This module also bounds the deletes that are retained for the partner cluster, guards against its clock running
//! ahead, and compares the contents of both clusters. Start reading at [`ReplicationJob`].

mod backlog;
mod clock_lead;
mod commands;
pub(crate) mod definition_acks;
mod discovery;
mod erasures;
mod lifetimes;
pub(crate) mod link_owners;
mod link_requests;
mod link_setup;
pub(crate) mod links;
mod page_split;
mod partner;
mod plain_rows;
pub(crate) mod protocol;
mod refill;
pub(crate) mod schema;
mod schema_access;
pub(crate) mod sink;
pub(crate) mod source;
mod status;
mod takeover;
mod translate;
mod user_sync;
mod verify;
mod write_guard;

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use model::replication::ReplicationChange;
use model::{Catalog, DatabaseId, Error, Result, VgroupId, error};

use crate::catalog::replication::{copy_note, database_of_link, inbound_links};
use crate::changes::ChangeExecutor;
use crate::codec::encode;
use crate::context::DnodeContext;
use crate::peers::recovery::{RecoveryTask, TaskResponse};
use crate::routing::Router;
use crate::tasks::{TaskClient, unexpected_report};
use crate::vnodes::VnodeManager;
use links::{LinkManager, pending_link_changes};
pub(crate) use protocol::check_role_request;
use protocol::{PartnerClient, SourceRequest};
use schema::SchemaSync;
use sink::ReplicationSink;
use source::{ReplicationSource, subscribed_database};
use verify::restart_check;

/// The delay before a failed replication step is retried.
const LINK_RETRY_DELAY: Duration = Duration::from_millis(500);

/// The maximum number of pages (batches of changes) that a dnode handles at once. Exported and pulled pages are counted
/// separately. Pulled pages count only during long transfers, such as the initial copy.
const CONCURRENT_PAGES_MAX: usize = 4;

/// A replication job that this dnode runs. Its task may be cancelled at any point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ReplicationJob {
    /// Starts and ends the links of a vgroup so that they match the catalog.
    ReconcileLinks(VgroupId),
    /// Pulls the changes for a vgroup over the given link.
    PullChanges(VgroupId, u64),
    /// Abandons a vgroup's stalled replication links when too many deletes are held in memory waiting to be replicated.
    LimitBacklog(VgroupId),
    /// Pulls the schema of a database over the given link.
    PullSchema(DatabaseId, u64),
    /// Compares a database with its source over the given link.
    CheckContents(DatabaseId, u64),
    /// Tells the source that this cluster still uses the given link of a database.
    ClaimLink(DatabaseId, u64),
    /// Pulls users and new databases from the cluster with this id.
    PollSource(u64),
}

/// Formats an error with its detail and hint on one line.
fn format_error_line(error: &Error) -> String {
    let details = error.fields().detail.iter().chain(&error.fields().hint);
    details.fold(error.to_string(), |note, detail| format!("{}. {detail}", note.trim_end_matches('.')))
}

/// Runs the replication statements and jobs, and handles the partner cluster's requests.
pub(crate) struct ReplicationService {
    pub(crate) sink: Arc<ReplicationSink>,
    pub(crate) source: Arc<ReplicationSource>,
    pub(crate) links: Arc<LinkManager>,
    pub(crate) schemas: Arc<SchemaSync>,
    pub(crate) partner: Arc<PartnerClient>,
    pub(crate) changes: Arc<ChangeExecutor>,
    pub(crate) tasks: Arc<TaskClient>,
    pub(crate) router: Arc<Router>,
    pub(crate) vnodes: Arc<VnodeManager>,
    pub(crate) context: Arc<DnodeContext>,
}

impl ReplicationService {
    /// Returns the replication jobs that the catalog assigns to this dnode.
    pub(crate) fn replication_jobs(&self, catalog: &Catalog) -> Vec<ReplicationJob> {
        let mut jobs = Vec::new();
        let running_link =
            |id: DatabaseId| catalog.inbound(id).filter(|inbound| !inbound.stopped).map(|inbound| inbound.link);
        for vgroup in catalog.vgroups.values() {
            let Some(replica) = self.vnodes.replica(vgroup.id).filter(|replica| replica.group.is_leader()) else {
                continue;
            };
            jobs.extend(
                (!pending_link_changes(catalog, &replica).is_empty())
                    .then_some(ReplicationJob::ReconcileLinks(vgroup.id)),
            );
            jobs.extend(self.source.is_backlogged(&replica).then_some(ReplicationJob::LimitBacklog(vgroup.id)));
            jobs.extend(running_link(vgroup.database).map(|link| ReplicationJob::PullChanges(vgroup.id, link)));
        }

        if self.context.runs_cluster_jobs() {
            let replication = &catalog.replication;
            jobs.extend(
                replication.pairs.keys().filter_map(|id| Some(ReplicationJob::PullSchema(*id, running_link(*id)?))),
            );
            let unchecked = replication.pairs.keys().filter(|id| restart_check::is_check_pending(catalog, **id));
            jobs.extend(unchecked.filter_map(|id| Some(ReplicationJob::CheckContents(*id, running_link(*id)?))));
            for (name, _) in replication.replicas.iter().filter(|(_, replica)| copy_note(replica).is_none()) {
                jobs.extend(
                    inbound_links(catalog, name).map(|(id, inbound)| ReplicationJob::ClaimLink(id, inbound.link)),
                );
            }
            jobs.extend(replication.replicas.values().map(|replica| ReplicationJob::PollSource(replica.cluster)));
        }
        jobs
    }

    /// Runs one replication job until it finishes or is cancelled.
    pub(crate) async fn run_replication_job(&self, job: ReplicationJob) {
        match job {
            ReplicationJob::ReconcileLinks(vgroup) => {
                if self.links.reconcile_links(vgroup).await.is_err() {
                    tokio::time::sleep(LINK_RETRY_DELAY).await;
                }
            }
            ReplicationJob::LimitBacklog(vgroup) => {
                if let Err(error) = self.source.limit_backlog(vgroup).await {
                    tracing::warn!(%vgroup, %error, "could not check or abandon a backlogged replication link");
                }
            }
            ReplicationJob::PullChanges(vgroup, link) => self.sink.run_change_puller(vgroup, link).await,
            ReplicationJob::PullSchema(database, link) => self.sink.run_schema_sync(database, link).await,
            ReplicationJob::CheckContents(database, _) => Box::pin(self.run_restart_check(database)).await,
            ReplicationJob::ClaimLink(database, _) => self.run_link_claims(database).await,
            ReplicationJob::PollSource(cluster) => self.run_source_poller(cluster).await,
        }
    }

    /// Handles SUBSCRIBE: decodes a request from a sink and returns the encoded response.
    pub(crate) async fn handle_sink_request(&self, request: &[u8]) -> Result<Vec<u8>> {
        let request = SourceRequest::decode(request)?;
        self.check_can_replicate()?;

        // Pulls are frequent, so one for a known link uses the local catalog. All other requests refresh it.
        let catalog = match &request {
            SourceRequest::Pull(pull) if database_of_link(&self.context.catalog(), pull.request.link).is_some() => {
                self.context.catalog()
            }
            _ => self.router.refresh().await?,
        };

        let response = match request {
            SourceRequest::RetiredHello | SourceRequest::RetiredDescribe | SourceRequest::RetiredSubscribe => {
                return Err(partner::too_old_error("sink"));
            }
            SourceRequest::Unsubscribe(link) => {
                encode(&self.changes.change_replication(ReplicationChange::Unlink(link)).await.map(drop)?)
            }
            SourceRequest::Schema { link, known, mode } => {
                partner::check_link_level(&catalog, link)?;
                encode(&self.source.await_schema_change(link, known, mode).await?)
            }
            SourceRequest::Inquire(link, database_request) => {
                Box::pin(self.links.handle_database_request(subscribed_database(&catalog, link)?.id, database_request))
                    .await?
            }
            SourceRequest::Partner(request) => Box::pin(self.handle_partner_request(&catalog, *request)).await?,
            SourceRequest::Heads(link) => {
                let vgroups = subscribed_database(&catalog, link)?.vgroups.iter().map(|id| &catalog.vgroups[id]);
                encode(&try_join_all(vgroups.map(|vgroup| self.links.fetch_log_head(vgroup))).await?)
            }
            SourceRequest::Pull(pull) => {
                partner::check_link_level(&catalog, pull.request.link)?;
                let mut vgroups = subscribed_database(&catalog, pull.request.link)?.vgroups.iter();
                let vgroup = vgroups.find(|id| catalog.vgroups[id].hashes().covers(pull.request.hashes));
                let vgroup = *vgroup.ok_or_else(|| error!(SerializationFailure, "a vgroup of the source was split"))?;
                match self.tasks.run_on_leader(vgroup, RecoveryTask::ExportChanges(vgroup, Box::new(pull))).await? {
                    TaskResponse::Given(pulled) => encode(&pulled),
                    other => return Err(unexpected_report(&other)),
                }
            }
        };
        Ok(response.into())
    }
}
