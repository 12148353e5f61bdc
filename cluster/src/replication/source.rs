//! The source side of a replication link. It serves the sink's pull requests and tracks what the sink has confirmed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::catalog::Database;
use model::command::{COUNTER_BITS, Entry, Operation, Stamp};
use model::replication::pair::{Direction, ReplicationOp, SITE_BITS};
use model::replication::{Mode, ReplicationChange};
use model::{Catalog, DatabaseId, Result, VgroupId, error, fail};
use parking_lot::Mutex;
use storage::entry::Item;
use storage::vnode::{Cursor, ExportedPage, PullRequest};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::links::{LinkManager, read_link_state};
use super::{CONCURRENT_PAGES_MAX, backlog};
use crate::catalog::replication::schema_mapping::SourceSchema;
use crate::catalog::replication::{abandoned, database_of_link, link_ended_error};
use crate::catalog::split::vgroup_gone_error;
use crate::changes::ChangeExecutor;
use crate::context::DnodeContext;
use crate::peers::recovery::{ChangePage, PageRequest, TaskResponse};
use crate::routing::Router;
use crate::tasks::not_leader_error;
use crate::vgroup::{Replica, halt_to_error};
use crate::vnodes::VnodeManager;
use crate::vnodes::files::run_disk_io;

/// The maximum time that a request waits for new changes before it gets an empty response.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// After a synchronous link has fallen back to asynchronous, writes wait for the sink again once its lag is at most
/// this. The value is one second in hybrid logical clock units.
const CAUGHT_UP_LAG_MAX: u64 = 1_000 << COUNTER_BITS;

/// The time for which a subscriber may go without pulling before an alert is raised.
const SUBSCRIBER_IDLE_MAX: Duration = Duration::from_secs(60);

/// Returns the database of an outbound link. Fails if the link is unknown or was abandoned.
pub(super) fn subscribed_database(catalog: &Catalog, link: u64) -> Result<&Arc<Database>> {
    abandoned::check(catalog, link)?;
    database_of_link(catalog, link).and_then(|id| catalog.database_by_id(id)).ok_or_else(|| {
        error!(
            UndefinedObject,
            "the source does not know this subscriber: it was dropped there, or the source is a different cluster"
        )
        .with_hint("Remove the database from the replica and add it again")
    })
}

/// Waits until `holds` is true, checking after each entry that the replica applies. Returns `false` if the deadline
/// passes first.
async fn await_condition(replica: &Replica, deadline: Instant, holds: impl Fn() -> Result<bool>) -> Result<bool> {
    loop {
        let applied = replica.shard.vnode().map_err(halt_to_error)?.applied().map_or(0, |applied| applied.index);
        if holds()? {
            return Ok(true);
        }
        if !replica.group.wait_applied(applied + 1, deadline.saturating_duration_since(Instant::now())).await {
            return Ok(false);
        }
    }
}

/// Exports the changes of the vgroups that this dnode leads, and tracks how far the sink has read them.
pub(crate) struct ReplicationSource {
    export_slots: Semaphore,
    /// The time of the last pull request for each vgroup that this dnode leads.
    last_pulls: Mutex<BTreeMap<VgroupId, Instant>>,
    /// For each vgroup that this dnode leads, the point from which the sink last asked to continue a transfer of
    /// several pages. It tells a slow link from a stalled one.
    pub(super) cursors: Mutex<BTreeMap<VgroupId, Cursor>>,
    /// The vgroups that have fallen back to asynchronous replication because the sink did not confirm a write in time.
    /// A vgroup is removed once the sink has caught up.
    async_fallbacks: Mutex<BTreeSet<VgroupId>>,
    links: Arc<LinkManager>,
    pub(super) changes: Arc<ChangeExecutor>,
    router: Arc<Router>,
    pub(super) vnodes: Arc<VnodeManager>,
    pub(super) context: Arc<DnodeContext>,
}

impl ReplicationSource {
    pub(crate) fn new(
        context: &Arc<DnodeContext>,
        vnodes: &Arc<VnodeManager>,
        router: &Arc<Router>,
        changes: &Arc<ChangeExecutor>,
        links: &Arc<LinkManager>,
    ) -> Arc<Self> {
        Arc::new(Self {
            export_slots: Semaphore::new(CONCURRENT_PAGES_MAX),
            last_pulls: Mutex::default(),
            cursors: Mutex::default(),
            async_fallbacks: Mutex::default(),
            links: Arc::clone(links),
            changes: Arc::clone(changes),
            router: Arc::clone(router),
            vnodes: Arc::clone(vnodes),
            context: Arc::clone(context),
        })
    }

    /// Serves a sink's long poll for schema changes. Returns the replicated database's schema once the catalog's log
    /// index exceeds `known`, or `None` after [`LONG_POLL_TIMEOUT`]. Also records the replication `mode` that the sink
    /// requests.
    pub(super) async fn await_schema_change(&self, link: u64, known: u64, mode: Mode) -> Result<Option<SourceSchema>> {
        let catalog = self.context.catalog();
        if catalog.outbound(subscribed_database(&catalog, link)?.id).is_some_and(|outbound| outbound.mode != mode) {
            self.changes.change_replication(ReplicationChange::Mode(link, mode)).await?;
        }
        self.links.definition_acks.record(link, known);
        self.links.resume_sync(subscribed_database(&catalog, link)?).await?;

        let Ok(catalog) =
            tokio::time::timeout(LONG_POLL_TIMEOUT, self.context.await_catalog(|catalog| catalog.index > known)).await
        else {
            return Ok(None);
        };
        let database = subscribed_database(&catalog, link)?;
        Ok(Some(SourceSchema::for_sink(&catalog, database, catalog.replication.pairs[&database.id].other)))
    }

    /// Reports the last log index and the version of the last client write of a vgroup that this dnode leads.
    pub(crate) async fn report_log_head(&self, vgroup: VgroupId) -> Result<TaskResponse> {
        let vnode = self.links.reconcile_links(vgroup).await?.shard.vnode().map_err(halt_to_error)?;
        let written = vnode.pairing().map_or(0, |pairing| pairing.written);
        Ok(TaskResponse::Head { index: vnode.applied().map_or(0, |applied| applied.index), written })
    }

    /// Exports the next page of changes to the sink from a vgroup that this dnode leads.
    pub(crate) async fn export_page(&self, vgroup: VgroupId, pull: PageRequest) -> Result<ChangePage> {
        let PageRequest { request, known_version: sink_version } = &pull;
        let link = pull.request.link;
        if database_of_link(&self.context.catalog(), link).is_none() {
            self.router.refresh().await?;
        }

        let replica = self.links.reconcile_links(vgroup).await?;
        let catalog = self.context.catalog();
        let database = Arc::clone(subscribed_database(&catalog, link)?);
        self.last_pulls.lock().insert(vgroup, Instant::now());

        // A request without a cursor starts a round. It confirms the previous round, and waits for new changes.
        if let Some(cursor) = &request.cursor {
            self.cursors.lock().insert(vgroup, cursor.clone());
        } else {
            self.record_sink_position(&replica, request, *sink_version).await?;
            let has_changes = || {
                let latest = read_link_state(&replica, Direction::Out, link)?.0.latest;
                Ok(request.after.is_none_or(|mark| latest | SITE_BITS > mark.version))
            };
            if !await_condition(&replica, Instant::now() + LONG_POLL_TIMEOUT, has_changes).await? {
                return Ok(ChangePage::default());
            }
        }

        let eager = catalog.outbound(database.id).is_some_and(|outbound| outbound.mode != Mode::Async);
        let request = PullRequest { eager, ..pull.request };
        let vnode = replica.shard.vnode().map_err(halt_to_error)?;
        let slot = self.export_slots.acquire().await;
        let page = run_disk_io(move || Ok(vnode.export_changes(&request, &database)?.map(encode_page)))
            .await?
            .ok_or_else(link_ended_error)?;
        drop(slot);

        // Sync regardless of WAL_LEVEL. Otherwise the sink could permanently keep changes that a power loss undoes
        // here.
        replica.group.store.sync().await.map_err(not_leader_error)?;
        Ok(ChangePage { latest: read_link_state(&replica, Direction::Out, link)?.0.latest, ..page })
    }

    /// Records in the vgroup's Raft log how far the sink cluster has replicated. Fails if that position shows that
    /// either cluster has lost changes.
    ///
    /// `sink_version` is the sink's latest logical timestamp. The vgroup's logical clock is advanced past it.
    async fn record_sink_position(&self, replica: &Replica, request: &PullRequest, sink_version: u64) -> Result<()> {
        let PullRequest { link, hashes, after: mark, .. } = *request;
        let (pairing, flow) = read_link_state(replica, Direction::Out, link)?;
        if mark < flow.position(hashes) || mark.is_some_and(|mark| mark.version < flow.floor) {
            return Err(error!(
                ObjectNotInPrerequisiteState,
                "one of the clusters has lost changes that were already replicated"
            )
            .with_hint("Remove the database from the replica and add it again"));
        }
        let vnode = replica.shard.vnode().map_err(halt_to_error)?;
        if mark != flow.position(hashes) && mark.is_some_and(|mark| vnode.never_exported(mark)) {
            return Err(error!(SnapshotTooOld, "the source has lost changes: its data was replaced by an older copy")
                .with_hint("Remove the database from the replica and add it again"));
        }

        self.links.check_clock_lead(sink_version, &pairing, "sink")?;
        if mark != flow.position(hashes) || sink_version > pairing.latest | SITE_BITS {
            let confirm = Operation::Replication(ReplicationOp::Confirm { link, hashes, mark, above: sink_version });
            self.links.write_link_entry(replica, &[Item::Other(&confirm)], sink_version).await?;
        }
        if mark.is_some_and(|mark| mark.version + CAUGHT_UP_LAG_MAX >= pairing.written) {
            self.async_fallbacks.lock().remove(&replica.id());
        }
        Ok(())
    }

    /// Waits until the sink has every write that a vgroup led by this dnode has acknowledged.
    pub(crate) async fn await_sink_position(&self, id: VgroupId) -> Result<()> {
        let replica = self.links.reconcile_links(id).await?;
        let mut catalog = self.context.catalog();
        // The write may have been routed with a newer catalog than this dnode has.
        if catalog.vgroups.get(&id).is_none_or(|vgroup| catalog.outbound(vgroup.database).is_none()) {
            catalog = self.router.refresh().await?;
            self.links.reconcile_links(id).await?;
        }
        let vgroup = catalog.vgroups.get(&id).ok_or_else(|| vgroup_gone_error(id))?;
        let outbound = catalog.outbound(vgroup.database).ok_or_else(link_ended_error)?;

        let fallbacks = &self.async_fallbacks;
        if outbound.mode == Mode::SyncOrAsync && fallbacks.lock().contains(&id) {
            return Ok(());
        }

        let link_state = || read_link_state(&replica, Direction::Out, outbound.link);
        let written = link_state()?.0.written;
        let is_confirmed = || Ok(link_state()?.1.position(vgroup.hashes()).is_some_and(|mark| mark.version >= written));
        if await_condition(&replica, self.context.deadline(), is_confirmed).await? {
            return Ok(());
        }

        if outbound.mode == Mode::SyncOrAsync {
            fallbacks.lock().insert(id);
        }
        fail!(
            StatementCompletionUnknown,
            "the sink did not confirm the write within {} ms",
            self.context.settings.leader_wait_ms
        )
    }

    /// Returns an alert message for each database whose sink is lagging, has stopped pulling or was abandoned. Also
    /// discards the state of vgroups that this dnode no longer exports.
    pub(super) fn subscriber_alerts(&self, catalog: &Catalog) -> Vec<String> {
        let led = self.links.led_replicated_vgroups(catalog);
        let is_led = |id: &VgroupId| led.iter().any(|(_, vgroup, _)| vgroup.id == *id);
        let mut last_pulls = self.last_pulls.lock();
        let mut fallbacks = self.async_fallbacks.lock();
        let mut messages = BTreeMap::new();
        let is_exported = |id: &VgroupId| {
            is_led(id)
                && catalog
                    .outbound(catalog.vgroups[id].database)
                    .is_some_and(|outbound| !catalog.abandoned_links.contains(&outbound.link))
        };

        last_pulls.retain(|id, _| is_exported(id));
        self.cursors.lock().retain(|id, _| is_exported(id));
        fallbacks.retain(is_exported);

        for (name, vgroup, _) in led.iter().filter(|(_, vgroup, _)| is_exported(&vgroup.id)) {
            let is_silent = last_pulls.entry(vgroup.id).or_insert_with(Instant::now).elapsed() > SUBSCRIBER_IDLE_MAX;
            let problem = match (fallbacks.contains(&vgroup.id), is_silent) {
                (true, _) => "is behind, so replication is asynchronous and writers do not wait for it",
                (_, true) => "is not pulling changes, so unreplicated deletes accumulate in memory",
                _ => continue,
            };
            messages.insert(
                name,
                format!(
                    "the subscriber of \"{name}\" {problem}. If it is permanently lost, run DROP SUBSCRIBER OF \
                     DATABASE {name}"
                ),
            );
        }
        messages.into_values().chain(backlog::abandoned_subscribers(catalog)).collect()
    }
}

/// Encodes a page for transfer to the sink, in the format of a log entry.
fn encode_page(ExportedPage { page, rows, cursor }: ExportedPage) -> ChangePage {
    let operations = [Operation::Replication(ReplicationOp::Apply(page.into()))]
        .into_iter()
        .chain(rows.into_iter().map(Operation::Write));
    let entry =
        Entry { stamp: Stamp::default(), database: DatabaseId::default(), epoch: 0, operations: operations.collect() };
    ChangePage { entry: storage::entry::encode(&entry).into(), cursor, latest: 0 }
}
