//! The source side of a replication link. It handles the sink's requests, and makes local writers wait for the sink in
//! the synchronous modes.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use model::catalog::Database;
use model::command::{COUNTER_BITS, Entry, Operation, Stamp};
use model::pair::{Direction, Pair, SITE_BITS};
use model::replication::{Mode, ReplicationChange};
use model::write::Outcome;
use model::{Catalog, DatabaseId, Error, Result, VgroupId, error, fail};
use storage::entry::Item;
use storage::vnode::{Given, Wish};
use tokio::time::Instant;

use super::talk::{Head, Hello, Question};
use super::{note_of, pairing};
use crate::catalog::pairs::join::Schema;
use crate::catalog::pairs::{abandoned, ended, linked, users};
use crate::catalog::split::gone;
use crate::node::Node;
use crate::node::recovery::on_disk;
use crate::node::recovery::tasks::{not_leading, unexpected};
use crate::peers::recovery::{Pull, Pulled, Report, Task};
use crate::raft::types::encode;
use crate::vgroup::{Replica, failed};

/// The maximum time that a request waits for new changes before it gets an empty response.
const NEWS_WAIT: Duration = Duration::from_secs(1);

/// The largest lag, in versions, at which a subscriber counts as caught up, so that writers wait for it again. This
/// equals one second.
const CAUGHT_UP: u64 = 1_000 << COUNTER_BITS;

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

impl Node {
    /// Handles SUBSCRIBE: decodes a request from a sink and returns the encoded response.
    pub(crate) async fn answer_sink(self: &Arc<Self>, question: &[u8]) -> Result<Vec<u8>> {
        let question = Question::decode(question)?;
        self.may_pair()?;
        let catalog = match &question {
            Question::Pull(pull) if linked(&self.catalog(), pull.wish.link).is_some() => self.catalog(),
            _ => self.plane().refresh().await?,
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
                &self.change_pairs(ReplicationChange::Subscribe(source.database, sink, outbound)).await.map(drop)?,
            ),
            Question::Unsubscribe(link) => encode(&self.change_pairs(ReplicationChange::Unlink(link)).await.map(drop)?),
            Question::Schema { link, known, mode } => encode(&self.tell_schema(link, known, mode).await?),
            Question::Inquire(link, inquiry) => {
                Box::pin(self.answer_inquiry(subscribed(&catalog, link)?.id, inquiry)).await?
            }
            Question::Partner(question) => Box::pin(self.answer_partner(&catalog, *question)).await?,
            Question::Heads(link) => {
                let vgroups = subscribed(&catalog, link)?.vgroups.iter().map(|id| &catalog.vgroups[id]);
                encode(&try_join_all(vgroups.map(|vgroup| self.ask_head(vgroup))).await?)
            }
            Question::Pull(pull) => {
                let mut vgroups = subscribed(&catalog, pull.wish.link)?.vgroups.iter();
                let vgroup = vgroups.find(|id| catalog.vgroups[id].hashes().covers(pull.wish.hashes));
                let vgroup = *vgroup.ok_or_else(|| error!(SerializationFailure, "a vgroup of the source was split"))?;
                match self.assign_to_leader(vgroup, Task::Give(vgroup, Box::new(pull))).await? {
                    Report::Given(pulled) => encode(&pulled),
                    other => return Err(unexpected(&other)),
                }
            }
        };
        Ok(answer.into())
    }

    /// Returns the schema of a link's database once the catalog is past the `known` index, or `None` after a short
    /// wait. Also records the sink's `mode`.
    pub(super) async fn tell_schema(self: &Arc<Self>, link: u64, known: u64, mode: Mode) -> Result<Option<Schema>> {
        let catalog = self.catalog();
        if catalog.outbound(subscribed(&catalog, link)?.id).is_some_and(|outbound| outbound.mode != mode) {
            self.change_pairs(ReplicationChange::Mode(link, mode)).await?;
        }
        self.resume_sync(subscribed(&catalog, link)?).await?;
        let Ok(catalog) = tokio::time::timeout(NEWS_WAIT, self.catalog_when(|now| now.index > known)).await else {
            return Ok(None);
        };
        let database = subscribed(&catalog, link)?;
        Ok(Some(Schema::of(&catalog, database, catalog.replication.pairs[&database.id].other)))
    }

    /// Asks the leader of a vgroup for its last log index and the version of its last client write.
    pub(super) async fn ask_head(self: &Arc<Self>, vgroup: &model::catalog::Vgroup) -> Result<Head> {
        match self.assign_to_leader(vgroup.id, Task::Head(vgroup.id)).await? {
            Report::Head { index, written } => Ok(Head { vgroup: vgroup.id, hashes: vgroup.hashes(), index, written }),
            other => Err(unexpected(&other)),
        }
    }

    /// Reports the last log index and the version of the last client write of a vgroup that this dnode leads.
    pub(in crate::node::recovery) async fn head(self: &Arc<Self>, vgroup: VgroupId) -> Result<Report> {
        let vnode = self.aligned(vgroup).await?.shard.vnode().map_err(failed)?;
        let written = vnode.pairing().map_or(0, |pairing| pairing.written);
        Ok(Report::Head { index: vnode.applied().map_or(0, |applied| applied.index), written })
    }

    /// Exports the next page of changes to the sink from a vgroup that this dnode leads.
    pub(in crate::node::recovery) async fn give(self: &Arc<Self>, vgroup: VgroupId, pull: Pull) -> Result<Pulled> {
        let (Pull { wish, above }, link) = (&pull, pull.wish.link);
        if linked(&self.catalog(), link).is_none() {
            self.plane().refresh().await?;
        }
        let (replica, catalog) = (self.aligned(vgroup).await?, self.catalog());
        let database = Arc::clone(subscribed(&catalog, link)?);
        self.recovery.pairs.asked.lock().insert(vgroup, Instant::now());
        if let Some(cursor) = &wish.cursor {
            self.recovery.pairs.cursors.lock().insert(vgroup, cursor.clone());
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
        let slot = self.recovery.pairs.giving.acquire().await;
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
        self.check_clock(above, &pairing, "sink")?;
        if mark != flow.mark(hashes) || above > pairing.latest | SITE_BITS {
            let confirm = Operation::Pair(Pair::Confirm { link, hashes, mark, above });
            self.write_pair(replica, &[Item::Other(&confirm)], above).await?;
        }
        if mark.is_some_and(|mark| mark.version + CAUGHT_UP >= pairing.written) {
            self.recovery.pairs.unawaited.lock().remove(&replica.id());
        }
        Ok(())
    }

    /// Waits until the sink has a write, if the link is in a synchronous mode. In `sync` mode, unconfirmed parts of
    /// `outcome` become errors. `before` is the catalog by which the write was routed.
    pub(crate) async fn await_sink(self: &Arc<Self>, before: &Catalog, database: DatabaseId, outcome: &mut Outcome) {
        #[cfg(test)]
        if crate::tests::simulation::rules::Rule::SyncWritesAwaitTheSink.is_broken() {
            return;
        }
        let catalog = self.catalog();
        let outbound = catalog.outbound(database).filter(|_| !catalog.is_sync_suspended(database));
        let Some(outbound) = outbound.filter(|outbound| outbound.mode != Mode::Async) else { return };
        let applied = outcome.shares.iter_mut().filter(|share| share.result.is_ok());
        let awaited = applied.map(|share| async {
            // The vgroup may have been split in the meantime.
            let hashes = before.vgroups.get(&share.vgroup).map(model::catalog::Vgroup::hashes);
            let heirs = catalog.vgroups.values().filter(|vgroup| {
                vgroup.database == database && hashes.is_none_or(|hashes| hashes.covers(vgroup.hashes()))
            });
            let waits = heirs.map(|vgroup| self.assign_to_leader(vgroup.id, Task::Await(vgroup.id)));
            if let Err(error) = try_join_all(waits).await
                && outbound.mode == Mode::Sync
            {
                share.result = Err(unconfirmed(&outbound.sink, &error));
            }
        });
        tokio::select! {
            biased;
            _ = join_all(awaited) => {}
            _ = self.catalog_when(|now| now.is_sync_suspended(database)) => {}
        }
    }

    /// Waits until the sink has every write that a vgroup led by this dnode has acknowledged.
    pub(in crate::node::recovery) async fn await_mark(self: &Arc<Self>, id: VgroupId) -> Result<()> {
        let (replica, mut catalog) = (self.aligned(id).await?, self.catalog());
        if catalog.vgroups.get(&id).is_none_or(|vgroup| catalog.outbound(vgroup.database).is_none()) {
            catalog = self.plane().refresh().await?;
            self.aligned(id).await?;
        }
        let vgroup = catalog.vgroups.get(&id).ok_or_else(|| gone(id))?;
        let outbound = catalog.outbound(vgroup.database).ok_or_else(ended)?;
        let unawaited = &self.recovery.pairs.unawaited;
        if outbound.mode == Mode::SyncOrAsync && unawaited.lock().contains(&id) {
            return Ok(());
        }
        let standing = || pairing(&replica, Direction::Out, outbound.link);
        let written = standing()?.0.written;
        let has_it = || Ok(standing()?.1.mark(vgroup.hashes()).is_some_and(|mark| mark.version >= written));
        if until(&replica, self.deadline(), has_it).await? {
            return Ok(());
        }
        if outbound.mode == Mode::SyncOrAsync {
            unawaited.lock().insert(id);
        }
        fail!(
            StatementCompletionUnknown,
            "the sink did not confirm the write within {} ms",
            self.settings.leader_wait_ms
        )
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

/// Returns the 40003 error for a write that was applied locally but may not have reached the sink.
fn unconfirmed(sink: &str, why: &Error) -> Error {
    error!(StatementCompletionUnknown, "the write was applied in this cluster, but may not have reached {sink}")
        .with_detail(note_of(why))
        .with_hint("It is replicated when the link recovers. If the sink is lost, run TAKE OVER FORCE to stop waiting")
}
