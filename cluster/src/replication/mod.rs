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
mod discovery;
mod erasures;
mod lifetimes;
mod link_requests;
mod link_setup;
pub(crate) mod links;
mod page_split;
mod partner;
mod plain_rows;
pub(crate) mod protocol;
mod refill;
pub(crate) mod schema;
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

use crate::catalog::pairs::join::Schema;
use crate::catalog::pairs::{ended, linked, users};
use crate::changes::ChangeExecutor;
use crate::codec::encode;
use crate::context::DnodeContext;
use crate::peers::recovery::{Report, Task};
use crate::routing::Router;
use crate::tasks::{TaskClient, unexpected};
use crate::vnodes::VnodeManager;
use links::{LinkManager, alignment};
use protocol::{Hello, PartnerClient, Question};
use schema::SchemaSync;
use sink::ReplicationSink;
use source::{ReplicationSource, subscribed};
use verify::restart_check;

/// The delay before a failed replication step is retried.
const AGAIN: Duration = Duration::from_millis(500);

/// The number of pages that a dnode exports concurrently. The same limit applies to the pages that it pulls in rounds
/// of several pages.
const PAGES_MAX: usize = 4;

/// A replication job that this dnode runs. Its task may be cancelled at any point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ReplicationJob {
    /// Starts and ends the links of a vgroup so that they match the catalog.
    Align(VgroupId),
    /// Pulls the changes for a vgroup over the given link.
    Take(VgroupId, u64),
    /// Abandons the links of a vgroup that retains too many deletes for them, if they make no progress.
    LimitBacklog(VgroupId),
    /// Pulls the schema of a database over the given link.
    Schema(DatabaseId, u64),
    /// Compares a database with its source over the given link.
    Check(DatabaseId, u64),
    /// Pulls users and new databases from the cluster with this id.
    Replicas(u64),
}

/// Formats an error with its detail and hint on one line.
fn note_of(error: &Error) -> String {
    let more = error.fields().detail.iter().chain(&error.fields().hint);
    more.fold(error.to_string(), |note, more| format!("{}. {more}", note.trim_end_matches('.')))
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
    pub(crate) fn pair_jobs(&self, catalog: &Catalog) -> Vec<ReplicationJob> {
        let mut jobs = Vec::new();
        let running = |id: DatabaseId| catalog.inbound(id).filter(|inbound| !inbound.stopped).map(|of| of.link);
        for vgroup in catalog.vgroups.values().filter(|_| catalog.level >= model::level::PAIRS) {
            let Some(replica) = self.vnodes.replica(vgroup.id).filter(|own| own.group.is_leader()) else { continue };
            jobs.extend((!alignment(catalog, &replica).is_empty()).then_some(ReplicationJob::Align(vgroup.id)));
            jobs.extend(
                self.source.is_backlogged(catalog, &replica).then_some(ReplicationJob::LimitBacklog(vgroup.id)),
            );
            jobs.extend(running(vgroup.database).map(|link| ReplicationJob::Take(vgroup.id, link)));
        }
        if self.context.mnode.is_leader() {
            let replication = &catalog.replication;
            jobs.extend(replication.pairs.keys().filter_map(|id| Some(ReplicationJob::Schema(*id, running(*id)?))));
            let unchecked = replication.pairs.keys().filter(|id| restart_check::is_check_pending(catalog, **id));
            jobs.extend(unchecked.filter_map(|id| Some(ReplicationJob::Check(*id, running(*id)?))));
            jobs.extend(replication.replicas.values().map(|replica| ReplicationJob::Replicas(replica.cluster)));
        }
        jobs
    }

    /// Runs one replication job until it finishes or is cancelled.
    pub(crate) async fn work_on_pair(&self, job: ReplicationJob) {
        match job {
            ReplicationJob::Align(vgroup) => {
                if self.links.aligned(vgroup).await.is_err() {
                    tokio::time::sleep(AGAIN).await;
                }
            }
            ReplicationJob::LimitBacklog(vgroup) => {
                if let Err(error) = self.source.limit_backlog(vgroup).await {
                    tracing::warn!(%vgroup, %error, "could not limit the deletes retained for a replication link");
                }
            }
            ReplicationJob::Take(vgroup, link) => self.sink.keep_taking(vgroup, link).await,
            ReplicationJob::Schema(database, link) => self.sink.keep_joining(database, link).await,
            ReplicationJob::Check(database, _) => Box::pin(self.run_restart_check(database)).await,
            ReplicationJob::Replicas(cluster) => self.keep_looking(cluster).await,
        }
    }

    /// Handles SUBSCRIBE: decodes a request from a sink and returns the encoded response.
    pub(crate) async fn answer_sink(&self, question: &[u8]) -> Result<Vec<u8>> {
        let question = Question::decode(question)?;
        self.may_pair()?;
        let catalog = match &question {
            Question::Pull(pull) if linked(&self.context.catalog(), pull.wish.link).is_some() => self.context.catalog(),
            _ => self.router.refresh().await?,
        };
        let answer = match question {
            Question::Hello { users: with_users } => {
                let users = if with_users { users::states(&catalog) } else { Vec::new() };
                encode(&Hello {
                    cluster: catalog.cluster_id,
                    databases: catalog.databases.keys().cloned().collect(),
                    users,
                })
            }
            Question::Describe(name, sink) => {
                let database = catalog.database(&name);
                let database =
                    database.ok_or_else(|| error!(InvalidCatalogName, "the source has no database \"{name}\""))?;
                encode(&Schema::of(&catalog, database, sink))
            }
            Question::Subscribe { source, .. } if source.cluster != catalog.cluster_id => return Err(ended()),
            Question::Subscribe { source, sink, outbound } => encode(
                &self
                    .changes
                    .change_pairs(ReplicationChange::Subscribe(source.database, sink, outbound))
                    .await
                    .map(drop)?,
            ),
            Question::Unsubscribe(link) => {
                encode(&self.changes.change_pairs(ReplicationChange::Unlink(link)).await.map(drop)?)
            }
            Question::Schema { link, known, mode } => encode(&self.source.tell_schema(link, known, mode).await?),
            Question::Inquire(link, inquiry) => {
                Box::pin(self.links.answer_inquiry(subscribed(&catalog, link)?.id, inquiry)).await?
            }
            Question::Partner(question) => Box::pin(self.answer_partner(&catalog, *question)).await?,
            Question::Heads(link) => {
                let vgroups = subscribed(&catalog, link)?.vgroups.iter().map(|id| &catalog.vgroups[id]);
                encode(&try_join_all(vgroups.map(|vgroup| self.links.ask_head(vgroup))).await?)
            }
            Question::Pull(pull) => {
                let mut vgroups = subscribed(&catalog, pull.wish.link)?.vgroups.iter();
                let vgroup = vgroups.find(|id| catalog.vgroups[id].hashes().covers(pull.wish.hashes));
                let vgroup = *vgroup.ok_or_else(|| error!(SerializationFailure, "a vgroup of the source was split"))?;
                match self.tasks.assign_to_leader(vgroup, Task::Give(vgroup, Box::new(pull))).await? {
                    Report::Given(pulled) => encode(&pulled),
                    other => return Err(unexpected(&other)),
                }
            }
        };
        Ok(answer.into())
    }
}
