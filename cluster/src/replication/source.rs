//! The source side of a replication link. It serves the sink's pull requests and tracks what the sink has confirmed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::catalog::Database;
use model::command::{COUNTER_BITS, Entry, Operation, Stamp};
use model::pair::{Direction, Pair, SITE_BITS};
use model::replication::{Mode, ReplicationChange};
use model::{Catalog, DatabaseId, Result, VgroupId, error, fail};
use parking_lot::Mutex;
use storage::entry::Item;
use storage::vnode::{Cursor, Given, Wish};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::links::{LinkManager, pairing};
use super::{PAGES_MAX, backlog};
use crate::catalog::pairs::join::Schema;
use crate::catalog::pairs::{abandoned, ended, linked};
use crate::catalog::split::gone;
use crate::changes::ChangeExecutor;
use crate::context::DnodeContext;
use crate::peers::recovery::{Pull, Pulled, Report};
use crate::routing::Router;
use crate::tasks::not_leading;
use crate::vgroup::{Replica, failed};
use crate::vnodes::VnodeManager;
use crate::vnodes::files::on_disk;

/// The maximum time that a request waits for new changes before it gets an empty response.
const NEWS_WAIT: Duration = Duration::from_secs(1);

/// The largest lag, in versions, at which a subscriber counts as caught up, so that writers wait for it again. This
/// equals one second.
const CAUGHT_UP: u64 = 1_000 << COUNTER_BITS;

/// The time for which a subscriber may go without pulling before an alert is raised.
const SILENT_MAX: Duration = Duration::from_secs(60);

/// Returns the database of an outbound link. Fails if the link is unknown or was abandoned.
pub(super) fn subscribed(catalog: &Catalog, link: u64) -> Result<&Arc<Database>> {
    abandoned::check(catalog, link)?;
    linked(catalog, link).and_then(|id| catalog.database_by_id(id)).ok_or_else(|| {
        error!(
            UndefinedObject,
            "the source does not know this subscriber: it was dropped there, or the source is a different cluster"
        )
        .with_hint("Remove the database from the replica and add it again")
    })
}

/// Waits until `holds` is true, checking after each entry that the replica applies. Returns `false` if the deadline
/// passes first.
async fn until(replica: &Replica, deadline: Instant, holds: impl Fn() -> Result<bool>) -> Result<bool> {
    loop {
        let applied = replica.shard.vnode().map_err(failed)?.applied().map_or(0, |applied| applied.index);
        if holds()? {
            return Ok(true);
        }
        if !replica.group.applied(applied + 1, deadline.saturating_duration_since(Instant::now())).await {
            return Ok(false);
        }
    }
}

/// Exports the changes of the vgroups that this dnode leads, and tracks how far the sink has read them.
pub(crate) struct ReplicationSource {
    giving: Semaphore,
    /// The time of the last pull request for each vgroup that this dnode leads.
    asked: Mutex<BTreeMap<VgroupId, Instant>>,
    /// For each vgroup that this dnode leads, the cursor that its sink last requested in a round of several pages.
    pub(super) cursors: Mutex<BTreeMap<VgroupId, Cursor>>,
    /// The vgroups whose writers do not wait for the sink until it has caught up.
    unawaited: Mutex<BTreeSet<VgroupId>>,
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
            giving: Semaphore::new(PAGES_MAX),
            asked: Mutex::default(),
            cursors: Mutex::default(),
            unawaited: Mutex::default(),
            links: Arc::clone(links),
            changes: Arc::clone(changes),
            router: Arc::clone(router),
            vnodes: Arc::clone(vnodes),
            context: Arc::clone(context),
        })
    }

    /// Returns the schema of a link's database once the catalog is past the `known` index, or `None` after a short
    /// wait. Also records the sink's `mode`.
    pub(super) async fn tell_schema(&self, link: u64, known: u64, mode: Mode) -> Result<Option<Schema>> {
        let catalog = self.context.catalog();
        if catalog.outbound(subscribed(&catalog, link)?.id).is_some_and(|outbound| outbound.mode != mode) {
            self.changes.change_pairs(ReplicationChange::Mode(link, mode)).await?;
        }
        self.links.resume_sync(subscribed(&catalog, link)?).await?;
        let Ok(catalog) = tokio::time::timeout(NEWS_WAIT, self.context.catalog_when(|now| now.index > known)).await
        else {
            return Ok(None);
        };
        let database = subscribed(&catalog, link)?;
        Ok(Some(Schema::of(&catalog, database, catalog.replication.pairs[&database.id].other)))
    }

    /// Reports the last log index and the version of the last client write of a vgroup that this dnode leads.
    pub(crate) async fn head(&self, vgroup: VgroupId) -> Result<Report> {
        let vnode = self.links.aligned(vgroup).await?.shard.vnode().map_err(failed)?;
        let written = vnode.pairing().map_or(0, |pairing| pairing.written);
        Ok(Report::Head { index: vnode.applied().map_or(0, |applied| applied.index), written })
    }

    /// Exports the next page of changes to the sink from a vgroup that this dnode leads.
    pub(crate) async fn give(&self, vgroup: VgroupId, pull: Pull) -> Result<Pulled> {
        let (Pull { wish, above }, link) = (&pull, pull.wish.link);
        if linked(&self.context.catalog(), link).is_none() {
            self.router.refresh().await?;
        }
        let (replica, catalog) = (self.links.aligned(vgroup).await?, self.context.catalog());
        let database = Arc::clone(subscribed(&catalog, link)?);
        self.asked.lock().insert(vgroup, Instant::now());
        if let Some(cursor) = &wish.cursor {
            self.cursors.lock().insert(vgroup, cursor.clone());
        } else {
            self.confirm(&replica, wish, *above).await?;
            let has_news = || {
                let latest = pairing(&replica, Direction::Out, link)?.0.latest;
                Ok(wish.after.is_none_or(|mark| latest | SITE_BITS > mark.version))
            };
            if !until(&replica, Instant::now() + NEWS_WAIT, has_news).await? {
                return Ok(Pulled::default());
            }
        }
        let eager = catalog.outbound(database.id).is_some_and(|outbound| outbound.mode != Mode::Async);
        let (wish, vnode) = (Wish { eager, ..pull.wish }, replica.shard.vnode().map_err(failed)?);
        let slot = self.giving.acquire().await;
        let given = on_disk(move || Ok(vnode.give(&wish, &database)?.map(packed))).await?.ok_or_else(ended)?;
        drop(slot);
        // Sync regardless of WAL_LEVEL. Otherwise the sink could permanently keep changes that a power loss undoes
        // here.
        replica.group.store.sync().await.map_err(not_leading)?;
        Ok(Pulled { latest: pairing(&replica, Direction::Out, link)?.0.latest, ..given })
    }

    /// Logs the sink's confirmed position so that all replicas know it, and advances the vgroup's versions past
    /// `above`.
    async fn confirm(&self, replica: &Replica, wish: &Wish, above: u64) -> Result<()> {
        let Wish { link, hashes, after: mark, .. } = *wish;
        let (pairing, flow) = pairing(replica, Direction::Out, link)?;
        if mark < flow.mark(hashes) || mark.is_some_and(|mark| mark.version < flow.floor) {
            return Err(error!(
                ObjectNotInPrerequisiteState,
                "one of the clusters has lost changes that were already replicated"
            )
            .with_hint("Remove the database from the replica and add it again"));
        }
        let vnode = replica.shard.vnode().map_err(failed)?;
        if mark != flow.mark(hashes) && mark.is_some_and(|mark| vnode.has_never_given(mark)) {
            return Err(error!(SnapshotTooOld, "the source has lost changes: an older copy of its data was put back")
                .with_hint("Remove the database from the replica and add it again"));
        }
        self.links.check_clock(above, &pairing, "sink")?;
        if mark != flow.mark(hashes) || above > pairing.latest | SITE_BITS {
            let confirm = Operation::Pair(Pair::Confirm { link, hashes, mark, above });
            self.links.write_pair(replica, &[Item::Other(&confirm)], above).await?;
        }
        if mark.is_some_and(|mark| mark.version + CAUGHT_UP >= pairing.written) {
            self.unawaited.lock().remove(&replica.id());
        }
        Ok(())
    }

    /// Waits until the sink has every write that a vgroup led by this dnode has acknowledged.
    pub(crate) async fn await_mark(&self, id: VgroupId) -> Result<()> {
        let (replica, mut catalog) = (self.links.aligned(id).await?, self.context.catalog());
        if catalog.vgroups.get(&id).is_none_or(|vgroup| catalog.outbound(vgroup.database).is_none()) {
            catalog = self.router.refresh().await?;
            self.links.aligned(id).await?;
        }
        let vgroup = catalog.vgroups.get(&id).ok_or_else(|| gone(id))?;
        let outbound = catalog.outbound(vgroup.database).ok_or_else(ended)?;
        let unawaited = &self.unawaited;
        if outbound.mode == Mode::SyncOrAsync && unawaited.lock().contains(&id) {
            return Ok(());
        }
        let standing = || pairing(&replica, Direction::Out, outbound.link);
        let written = standing()?.0.written;
        let has_it = || Ok(standing()?.1.mark(vgroup.hashes()).is_some_and(|mark| mark.version >= written));
        if until(&replica, self.context.deadline(), has_it).await? {
            return Ok(());
        }
        if outbound.mode == Mode::SyncOrAsync {
            unawaited.lock().insert(id);
        }
        fail!(
            StatementCompletionUnknown,
            "the sink did not confirm the write within {} ms",
            self.context.settings.leader_wait_ms
        )
    }

    pub(super) fn missed_subscribers(&self, catalog: &Catalog) -> Vec<String> {
        let led = self.links.led_pairs(catalog);
        let is_led = |id: &VgroupId| led.iter().any(|(_, vgroup, _)| vgroup.id == *id);
        let (mut asked, mut unawaited, mut said) = (self.asked.lock(), self.unawaited.lock(), BTreeMap::new());
        let gives = |id: &VgroupId| {
            is_led(id)
                && catalog
                    .outbound(catalog.vgroups[id].database)
                    .is_some_and(|own| !catalog.abandoned_links.contains(&own.link))
        };
        asked.retain(|id, _| gives(id));
        self.cursors.lock().retain(|id, _| gives(id));
        unawaited.retain(gives);
        for (name, vgroup, _) in led.iter().filter(|(_, vgroup, _)| gives(&vgroup.id)) {
            let is_silent = asked.entry(vgroup.id).or_insert_with(Instant::now).elapsed() > SILENT_MAX;
            let what = match (unawaited.contains(&vgroup.id), is_silent) {
                (true, _) => "is behind, and writers do not wait for it",
                (_, true) => "is not pulling changes, so deletes are retained for it",
                _ => continue,
            };
            said.insert(
                name,
                format!(
                    "the subscriber of \"{name}\" {what}. If it is permanently lost, run DROP SUBSCRIBER OF \
                     DATABASE {name}"
                ),
            );
        }
        said.into_values().chain(backlog::abandoned_subscribers(catalog)).collect()
    }
}

/// Encodes a page for transfer to the sink, in the format of a log entry.
fn packed(Given { page, rows, cursor }: Given) -> Pulled {
    let operations =
        [Operation::Pair(Pair::Take(page.into()))].into_iter().chain(rows.into_iter().map(Operation::Write));
    let entry =
        Entry { stamp: Stamp::default(), database: DatabaseId::default(), epoch: 0, operations: operations.collect() };
    Pulled { entry: storage::entry::encode(&entry).into(), cursor, latest: 0 }
}
