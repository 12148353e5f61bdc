//! The sink side of a replication link. The leader of each vgroup pulls changes from every source vgroup that has some
//! of its tables, and the mnode leader pulls the schema. A *round* fetches all changes since the last replication
//! position, in batches called *pages*.
//!
//! A page becomes one log entry unless it is too large, and the last page of a round carries the new replication
//! position. A crash therefore never separates rows from their position, and repeating a round is harmless. Start
//! reading at [`ChangePuller::pull_range`].

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use model::command::{Chunk, Operation, Target};
use model::replication::Mode;
use model::replication::pair::{Direction, HashRange, Page, ReplicationOp, ReplicationPosition};
use model::replication::partner::PartnerChange;
use model::write::Keys;
use model::{DatabaseId, Error, Name, Result, SqlState, Suid, VgroupId};
use parking_lot::Mutex;
use storage::entry::{Item, Rows};
use storage::vnode::{Cursor, PullRequest, ReplicationState, Vnode};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::erasures::extract_erasures;
use super::link_requests::{ClusterHandle, DatabaseRequest, LinkState};
use super::links::{LinkManager, read_link_state};
use super::page_split::split_page;
use super::protocol::{LogHead, PartnerClient, SourceClient, SourceRequest};
use super::refill::TableResync;
use super::schema::SchemaSync;
use super::takeover::PlainTableOwnership;
use super::translate::{IdTranslator, UnmappedId, decode_page};
use super::{CONCURRENT_PAGES_MAX, LINK_RETRY_DELAY};
use crate::catalog::replication::abandoned;
use crate::catalog::split::vgroup_gone_error;
use crate::changes::ChangeExecutor;
use crate::context::DnodeContext;
use crate::local_storage::LocalStorage;
use crate::peers::recovery::{ChangePage, PageRequest};
use crate::tasks::{TaskClient, not_leader_error};
use crate::vgroup::{Replica, halt_to_error};
use crate::vnodes::files::run_disk_io;

/// The pause after an asynchronous link has pulled all available changes. It batches changes, because each pull costs
/// both clusters an fsync of their logs.
const ASYNC_PULL_DELAY: Duration = Duration::from_millis(100);

/// Limits the cost of rechecking plain tables that differ between the clusters: the next comparison waits this many
/// times as long as the last one took.
const RECHECK_DELAY_FACTOR: u32 = 10;

/// The task that pulls changes from the source for one sink vgroup.
struct ChangePuller<'a> {
    sink: &'a ReplicationSink,
    vgroup: VgroupId,
    database: DatabaseId,
    link: u64,
    /// The unfinished transfers of changes, by hash range, so that they can resume after a failure. Each value is the
    /// transfer's starting position and the cursor for its next page.
    rounds: Mutex<BTreeMap<HashRange, (Option<ReplicationPosition>, Cursor)>>,
    /// The ranges of table name hashes that have had no successful pull since the last failure. The link's error is
    /// cleared when none is left.
    unrecovered: Mutex<BTreeSet<HashRange>>,
    /// Set when a pull fails, and cleared once pulls from all source vgroups succeed again. The first failure only sets
    /// this flag. Further failures are reported.
    failing: AtomicBool,
    /// The relations and columns that pulled rows refer to, but that are no longer in the source's schema.
    dropped: Mutex<BTreeSet<UnmappedId>>,
}

/// Pulls a source cluster's changes into the vgroups that this dnode leads.
pub(crate) struct ReplicationSink {
    pull_slots: Semaphore,
    /// For each local vgroup and range of table name hashes, the time up to which all of the source's writes have
    /// arrived. Replication lag is measured from it.
    pub(super) replicated_until_ms: Mutex<BTreeMap<(VgroupId, HashRange), i64>>,
    pub(super) links: Arc<LinkManager>,
    pub(super) schemas: Arc<SchemaSync>,
    pub(super) partner: Arc<PartnerClient>,
    changes: Arc<ChangeExecutor>,
    pub(super) tasks: Arc<TaskClient>,
    pub(super) storage: Arc<LocalStorage>,
    pub(super) context: Arc<DnodeContext>,
}

impl ReplicationSink {
    pub(crate) fn new(
        context: &Arc<DnodeContext>,
        storage: &Arc<LocalStorage>,
        tasks: &Arc<TaskClient>,
        changes: &Arc<ChangeExecutor>,
        partner: &Arc<PartnerClient>,
        schemas: &Arc<SchemaSync>,
        links: &Arc<LinkManager>,
    ) -> Arc<Self> {
        Arc::new(Self {
            pull_slots: Semaphore::new(CONCURRENT_PAGES_MAX),
            replicated_until_ms: Mutex::default(),
            links: Arc::clone(links),
            schemas: Arc::clone(schemas),
            partner: Arc::clone(partner),
            changes: Arc::clone(changes),
            tasks: Arc::clone(tasks),
            storage: Arc::clone(storage),
            context: Arc::clone(context),
        })
    }

    /// Pulls the changes for a vgroup over `link` until the job is cancelled. Records repeated failures in the catalog.
    pub(super) async fn run_change_puller(&self, vgroup: VgroupId, link: u64) {
        let Some(database) = self.context.catalog().vgroups.get(&vgroup).map(|vgroup| vgroup.database) else { return };
        let (rounds, unrecovered, failing, dropped) = Default::default();
        let puller = ChangePuller { sink: self, vgroup, database, link, rounds, unrecovered, failing, dropped };
        loop {
            let Err(error) = puller.pull_all_ranges().await;
            if error.state() == SqlState::SnapshotTooOld {
                // Record the loss, because the source can detect it only briefly. If this fails, it is recorded after
                // the next attempt.
                let _ = self.changes.define(PartnerChange::LostRows(link).into()).await;
            }
            // Report only the second failure in a row. A single one is normal after a leader change or a split.
            if puller.failing.swap(true, Ordering::Relaxed) {
                self.links.record_link_error(database, link, vgroup, Some(&error)).await;
            }
            tokio::time::sleep(LINK_RETRY_DELAY).await;
        }
    }

    /// Pulls the schema of a database continuously, until the job is cancelled. Records repeated failures in the
    /// catalog.
    pub(super) async fn run_schema_sync(&self, database: DatabaseId, link: u64) {
        let mut has_failed = false;
        loop {
            let Err(error) = self.pull_schema_until_error(database, link, &mut has_failed).await;
            if std::mem::replace(&mut has_failed, true) {
                self.links.record_link_error(database, link, VgroupId::MNODE, Some(&error)).await;
            }
            tokio::time::sleep(LINK_RETRY_DELAY).await;
        }
    }

    async fn pull_schema_until_error(
        &self,
        database: DatabaseId,
        link: u64,
        has_failed: &mut bool,
    ) -> Result<Infallible> {
        let client = self.partner.connect_source_of(database).await?;
        let mut known = 0;
        let mut recheck_at = Instant::now();
        loop {
            known = self.schemas.pull_schema(&client, database, link, known).await?;
            let began = Instant::now();
            PlainTableOwnership::new(&self.links, database).reconcile(&client, began >= recheck_at).await?;
            if began >= recheck_at {
                recheck_at = Instant::now() + began.elapsed() * RECHECK_DELAY_FACTOR;
            }
            *has_failed = false;
            self.links.record_link_error(database, link, VgroupId::MNODE, None).await;
        }
    }
}

impl ChangePuller<'_> {
    async fn pull_all_ranges(&self) -> Result<Infallible> {
        abandoned::check(&self.sink.context.catalog(), self.link)?;
        let replica = self.sink.links.reconcile_links(self.vgroup).await?;
        let local_hashes = self
            .sink
            .context
            .catalog()
            .vgroups
            .get(&self.vgroup)
            .ok_or_else(|| vgroup_gone_error(self.vgroup))?
            .hashes();
        let client = self.sink.schemas.connect_and_check_lineage(self.database, self.link).await?;
        let heads: Vec<LogHead> = client.request(SourceRequest::Heads(self.link)).await?;
        self.raise_floor(&replica, client).await?;

        // The two clusters may be sharded differently. Pull once from each source vgroup whose hash range overlaps.
        let parts: Vec<HashRange> = heads.iter().filter_map(|head| head.hashes.intersect(local_hashes)).collect();
        self.sink.replicated_until_ms.lock().retain(|(vgroup, part), _| *vgroup != self.vgroup || parts.contains(part));
        *self.unrecovered.lock() = parts.iter().copied().collect();
        try_join_all(parts.iter().map(|hashes| self.pull_range(&replica, *hashes))).await?;
        Err(Error::internal("the source has no vgroup for these tables"))
    }

    /// Gives a new link the same floor in all vgroups. The floor is a logical timestamp: older rows belong to the
    /// initial copy, and newer ones are replicated as changes. The common floor is the time at which the last vgroup of
    /// either cluster started replicating.
    ///
    /// With different floors, a delete could have a timestamp between two of them. That delete would not be sent, but
    /// would still hide the other cluster's copy of the row.
    ///
    /// A common floor also marks all rows of the initial copy as copied, so that they are not sent back.
    async fn raise_floor(&self, replica: &Replica, client: SourceClient) -> Result<()> {
        let (pairing, flow) = read_link_state(replica, Direction::In, self.link)?;
        if !pairing.may_raise_floor() {
            return Ok(());
        }
        let source: LinkState = client.inquire(self.link, DatabaseRequest::Links).await?;

        let sink: LinkState =
            ClusterHandle::local(&self.sink.links, self.database).request(DatabaseRequest::Links).await?;
        let source_start = source.latest_start(Direction::Out, self.link)?;
        let floor = source_start.max(sink.latest_start(Direction::In, self.link)?);
        if floor <= flow.floor {
            return Ok(());
        }

        self.sink.links.check_clock_lead(floor, &pairing, if floor == source_start { "source" } else { "sink" })?;
        let raise = Operation::Replication(ReplicationOp::RaiseFloor { link: self.link, floor });
        self.sink.links.write_link_entry(replica, &[Item::Other(&raise)], floor).await
    }

    /// Pulls the changes of the tables in one hash range until an error occurs.
    async fn pull_range(&self, replica: &Arc<Replica>, hashes: HashRange) -> Result<Infallible> {
        let sink = self.sink;
        let client = self.sink.partner.connect_source_of(self.database).await?;
        let mut synced_position = None;
        let mut began_ms = None;
        let mut refill = TableResync::new(sink, replica, self.database, self.link, hashes);
        loop {
            refill.claim_stale_tables().await?;
            let (pairing, flow) = read_link_state(replica, Direction::In, self.link)?;
            let after = flow.position(hashes);

            // Sync regardless of WAL_LEVEL, because the source discards the changes that the sink confirms.
            if synced_position.replace(after) != Some(after) {
                replica.group.store.sync().await.map_err(not_leader_error)?;
            }

            // Continue an unfinished round, unless the position has changed since it began.
            let cursor =
                self.rounds.lock().get(&hashes).filter(|(from, _)| *from == after).map(|(_, cursor)| cursor.clone());
            began_ms = if cursor.is_none() { Some(sink.context.wall_clock_ms()) } else { began_ms };
            let is_long = after.is_none() || cursor.is_some();
            let slot = if is_long { Some(sink.pull_slots.acquire().await) } else { None };

            let request = PullRequest {
                link: self.link,
                hashes,
                after,
                floor: flow.floor,
                cursor,
                include_tables: false,
                eager: false,
            };
            let has_moved = || {
                self::read_link_state(replica, Direction::In, self.link)
                    .is_ok_and(|now| now.0.horizon > pairing.horizon)
            };
            let cursor = match self.pull_page(replica, &client, &pairing, request).await {
                // The vnode rejects a page if its horizon has advanced far since the page was read. Pull it again.
                Err(error) if error.state() == SqlState::SerializationFailure && has_moved() => continue,
                result => result?,
            };

            drop(slot);
            if cursor.is_none() {
                refill.run(&client).await?;
            }
            self.record_success(hashes).await;
            if let Some(cursor) = cursor {
                self.rounds.lock().insert(hashes, (after, cursor));
                continue;
            }

            // The round is complete, so everything that the source had at its start has arrived.
            self.rounds.lock().remove(&hashes);
            sink.replicated_until_ms.lock().extend(began_ms.map(|began_ms| ((self.vgroup, hashes), began_ms)));
            if !is_long && sink.partner.replica_definition(self.database)?.mode == Mode::Async {
                tokio::time::sleep(ASYNC_PULL_DELAY).await;
            }
        }
    }

    async fn record_success(&self, hashes: HashRange) {
        self.unrecovered.lock().remove(&hashes);
        if self.unrecovered.lock().is_empty() {
            self.failing.store(false, Ordering::Relaxed);
            self.sink.links.record_link_error(self.database, self.link, self.vgroup, None).await;
        }
    }

    /// Pulls one page (batch) of changes from the source and applies it. Returns the cursor for the next page, or
    /// `None` if this was the last. `state` is the vnode's replication state from before the call.
    async fn pull_page(
        &self,
        replica: &Arc<Replica>,
        client: &SourceClient,
        state: &ReplicationState,
        request: PullRequest,
    ) -> Result<Option<Cursor>> {
        let mut pull = PageRequest { request, known_version: state.latest };
        let sink = self.sink;
        let vnode = replica.shard.vnode().map_err(halt_to_error)?;

        // Ask for the definitions of the tables only if the rows turn out to need them.
        let (mut page, rows, cursor, bytes, latest) = loop {
            let ChangePage { entry, cursor, latest } = client.request(SourceRequest::Pull(pull.clone())).await?;
            if entry.is_empty() {
                return Ok(None);
            }
            sink.links.check_clock_lead(latest, state, "source")?;
            let bytes = entry.len() as u64;
            let (page, rows) = self.translate_page(client, decode_page(entry)?).await?;
            if pull.request.include_tables || !has_unknown_tables(&vnode, &page, &rows) {
                break (page, rows, cursor, bytes, latest);
            }
            pull.request.include_tables = true;
        };

        if !rows.is_empty() {
            sink.storage.check_not_full()?;
        }
        for (change, origin_ms) in extract_erasures(&vnode, &page, state) {
            Box::pin(sink.changes.record_replicated_change(self.database, &change, origin_ms)).await;
        }
        let _room = sink.storage.reserve_memtable(bytes, sink.context.deadline()).await?;

        // The source already has everything below the horizon and the floor, or will never receive it.
        page.seen = page.seen.max(state.horizon).max(pull.request.floor);
        for (page, rows) in split_page(page, rows) {
            let apply = Operation::Replication(self.page_operation(&vnode, page, &rows)?);
            let vnode = Arc::clone(&vnode);
            let filtering = run_disk_io(move || {
                rows.into_iter().map(|chunk| filter_initial_rows(&vnode, chunk)).collect::<Result<Vec<_>, _>>()
            });
            let rows = filtering.await?;
            let rows = rows
                .iter()
                .map(|(chunk, picked)| Item::Rows(Rows { chunk, targets: &chunk.targets, picked: picked.as_deref() }));
            sink.links
                .write_link_entry(replica, &[Item::Other(&apply)].into_iter().chain(rows).collect::<Vec<_>>(), latest)
                .await?;
        }
        Ok(cursor)
    }

    /// Builds the log operation that applies a page of replicated changes, whose ids must already be local. Ensures
    /// that a replicated DROP of a child table does not remove a local normal or plain table of the same name.
    fn page_operation(&self, vnode: &Vnode, page: Page, rows: &[Chunk]) -> Result<ReplicationOp> {
        let catalog = self.sink.context.catalog();
        let translation = IdTranslator::new(&catalog, self.database)?;
        let holder = |name: &str| vnode.find_ids(&[Name::from(name)])[0].map(|table| table.suid);
        let holders = page.tables.iter().filter(|table| table.dropped > 0).filter_map(|table| holder(&table.name));
        let live = page.tables.iter().flat_map(|table| &table.live).map(|table| table.suid);
        let changed = rows.iter().map(|chunk| chunk.suid).chain(page.deletes.iter().map(|delete| delete.suid));
        let suids: BTreeSet<Suid> = holders.chain(live).chain(changed).collect();
        let standalone = suids.into_iter().filter(|suid| translation.is_standalone(*suid)).collect();
        Ok(ReplicationOp::ApplyChecked { page: page.into(), standalone })
    }

    /// Returns whether a page may delete rows that a stream reads.
    fn may_erase_results(&self, page: &Page) -> bool {
        let catalog = self.sink.context.catalog();
        let drops_tables = page.tables.iter().any(|table| table.dropped > 0);
        let Some(inbound) = catalog.inbound(self.database).filter(|_| drops_tables || !page.deletes.is_empty()) else {
            return false;
        };
        let deleted: BTreeSet<Suid> =
            page.deletes.iter().filter_map(|delete| Some(inbound.mappings.get(&delete.suid)?.local)).collect();
        catalog.streams().iter().any(|stream| drops_tables || deleted.contains(&stream.definition.source))
    }

    /// Replaces the source's relation and column ids in a page of changes with local ids. If an id is unknown, fetches
    /// the source's schema first. Data whose id is still unknown was dropped at the source, and is left out.
    async fn translate_page(
        &self,
        client: &SourceClient,
        (page, rows): (Page, Vec<Chunk>),
    ) -> Result<(Page, Vec<Chunk>)> {
        let unmapped_ids = || {
            Ok::<_, Error>(IdTranslator::new(&self.sink.context.catalog(), self.database)?.unmapped_ids(&page, &rows))
        };
        if !unmapped_ids()?.is_subset(&self.dropped.lock()) {
            self.sink.schemas.pull_schema(client, self.database, self.link, 0).await?;
            let dropped = unmapped_ids()?;
            self.dropped.lock().extend(dropped);
        }

        if self.may_erase_results(&page) {
            // The source may have made the windows final before it deleted their rows. A conflict is about another
            // relation.
            match self.sink.schemas.pull_schema(client, self.database, self.link, 0).await {
                Err(error) if error.state() != SqlState::DatatypeMismatch => return Err(error),
                _ => {}
            }
        }

        let catalog = self.sink.context.catalog();
        let uids = Arc::clone(&self.sink.context.uids.read());
        let translation = IdTranslator::new(&catalog, self.database)?.with_recopied_shards(&catalog, &page);
        let rows: Vec<Option<Chunk>> =
            rows.into_iter().map(|chunk| translation.translate_rows(chunk)).collect::<Result<_>>()?;
        let rows: Vec<Chunk> = rows.into_iter().flatten().collect();
        Ok((translation.translate_page(page, &rows, &uids)?, rows))
    }
}

/// Returns whether any replicated rows belong to a table that does not exist locally and that `page` does not define.
/// The page must then be requested again with its table definitions.
fn has_unknown_tables(vnode: &Vnode, page: &Page, rows: &[Chunk]) -> bool {
    let defined: BTreeSet<&str> =
        page.tables.iter().filter(|table| table.live.is_some()).map(|table| table.name.as_str()).collect();
    rows.iter().any(|chunk| {
        let name = |target: &Target| match target {
            Target::Create(table) if !defined.contains(table.name.as_str()) => Some(table.name.clone()),
            _ => None,
        };
        let names: Vec<Name> = chunk.targets.iter().filter_map(name).collect();
        vnode.find_ids(&names).iter().any(|found| found.is_none_or(|found| found.suid != chunk.suid))
    })
}

/// Filters a chunk of a link's initial copy: leaves out the rows that lose a conflict with a local row.
///
/// The chunk's keys and table ordinals are filtered, but its column arrays stay unchanged. The second result lists the
/// indexes of the kept rows in those arrays. It is `None` if all rows are kept.
fn filter_initial_rows(vnode: &Vnode, mut chunk: Chunk) -> Result<(Chunk, Option<Vec<u32>>), storage::Halt> {
    let picked = vnode.select_winning_rows(&chunk)?;
    if let (Some(picked), Keys::Given(keys)) = (&picked, &mut chunk.keys) {
        *keys = picked.iter().map(|row| keys[*row as usize]).collect();
        chunk.ordinals = picked.iter().filter_map(|row| chunk.ordinals.get(*row as usize).copied()).collect();
    }
    Ok((chunk, picked))
}
