//! The leader of a sink's vgroup takes the changes of its tables: from each vgroup of the source that has some of them, page by page.
//!
//! A page is one entry of its log, and the last of a round has the new mark. So no crash parts rows from their position, and a round that
//! is begun again brings nothing twice that counts. Start reading at [`Taking::keep_taking`].

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use model::command::{Chunk, Operation, Target};
use model::pair::{Direction, Hashes, Mark, Page, Pair};
use model::replication::Mode;
use model::write::Keys;
use model::{DatabaseId, Error, Name, Result, VgroupId};
use parking_lot::Mutex;
use storage::entry::{Item, Rows};
use storage::vnode::{Cursor, Vnode, Wish};

use super::talk::{Head, Question, Talk};
use super::translate::{Stranger, Translation, unpacked};
use super::{AGAIN, pairing};
use crate::catalog::split::gone;
use crate::node::Node;
use crate::node::recovery::on_disk;
use crate::node::recovery::tasks::not_leading;
use crate::peers::recovery::{Pull, Pulled};
use crate::vgroup::{Replica, failed};

/// Between two rounds that no writer waits for: each costs both clusters a sync of their logs.
const REST: Duration = Duration::from_millis(100);

/// One vgroup at work.
struct Taking<'a> {
    node: &'a Arc<Node>,
    vgroup: VgroupId,
    database: DatabaseId,
    link: u64,
    /// The rounds under way, each with the mark that it began at: one goes on after a failure.
    rounds: Mutex<BTreeMap<Hashes, (Option<Mark>, Cursor)>>,
    /// The tables of which no page was taken since the last failure.
    doubtful: Mutex<BTreeSet<Hashes>>,
    /// Whether there was one, and not all has gone well since.
    failing: AtomicBool,
    /// What rows name, and the source's schema no longer has.
    dropped: Mutex<BTreeSet<Stranger>>,
}

impl Node {
    pub(super) async fn keep_taking(self: &Arc<Self>, vgroup: VgroupId, link: u64) {
        let Some(database) = self.catalog().vgroups.get(&vgroup).map(|own| own.database) else { return };
        let (rounds, doubtful, failing, dropped) = Default::default();
        let taking = Taking { node: self, vgroup, database, link, rounds, doubtful, failing, dropped };
        loop {
            let Err(error) = taking.take_all().await;
            // A change of leaders or a split fails one try, and is nobody's concern.
            if taking.failing.swap(true, Ordering::Relaxed) {
                self.note(database, link, vgroup, Some(&error)).await;
            }
            tokio::time::sleep(AGAIN).await;
        }
    }
}

impl Taking<'_> {
    async fn take_all(&self) -> Result<Infallible> {
        let replica = self.node.aligned(self.vgroup).await?;
        let own = self.node.catalog().vgroups.get(&self.vgroup).ok_or_else(|| gone(self.vgroup))?.hashes();
        let heads: Vec<Head> = self.node.talk_about(self.database).await?.ask(Question::Heads(self.link)).await?;
        let parts: Vec<Hashes> = heads.iter().filter_map(|head| head.hashes.intersect(own)).collect();
        self.node.recovery.pairs.taken_ms.lock().retain(|(of, part), _| *of != self.vgroup || parts.contains(part));
        *self.doubtful.lock() = parts.iter().copied().collect();
        try_join_all(parts.iter().map(|hashes| self.keep_taking(&replica, *hashes))).await?;
        Err(Error::internal("the source has no vgroup for these tables"))
    }

    /// Takes the changes of the tables with these hashes until something fails.
    async fn keep_taking(&self, replica: &Arc<Replica>, hashes: Hashes) -> Result<Infallible> {
        let (node, talk) = (self.node, self.node.talk_about(self.database).await?);
        let (mut durable, mut began_ms) = (None, None);
        loop {
            let (pairing, flow) = pairing(replica, Direction::In, self.link)?;
            let after = flow.mark(hashes);
            // Whatever the WAL level: the source forgets what it hears is here.
            if durable.replace(after) != Some(after) {
                replica.group.store.sync().await.map_err(not_leading)?;
            }
            let cursor = self.rounds.lock().get(&hashes).filter(|(from, _)| *from == after).map(|(_, at)| at.clone());
            began_ms = if cursor.is_none() { Some(node.time_ms()) } else { began_ms };
            let is_long = after.is_none() || cursor.is_some();
            let slot = if is_long { Some(node.recovery.pairs.taking.acquire().await) } else { None };
            let wish =
                Wish { link: self.link, hashes, after, floor: flow.floor, cursor, described: false, eager: false };
            let cursor = self.take_page(replica, &talk, Pull { wish, above: pairing.latest }).await?;
            drop(slot);
            self.succeeded(hashes).await;
            if let Some(cursor) = cursor {
                self.rounds.lock().insert(hashes, (after, cursor));
                continue;
            }
            self.rounds.lock().remove(&hashes);
            node.recovery.pairs.taken_ms.lock().extend(began_ms.map(|began_ms| ((self.vgroup, hashes), began_ms)));
            if !is_long && node.replica_of(self.database)?.mode == Mode::Async {
                tokio::time::sleep(REST).await;
            }
        }
    }

    async fn succeeded(&self, hashes: Hashes) {
        self.doubtful.lock().remove(&hashes);
        if self.doubtful.lock().is_empty() {
            self.failing.store(false, Ordering::Relaxed);
            self.node.note(self.database, self.link, self.vgroup, None).await;
        }
    }

    /// Gives where the round goes on, unless it has ended.
    async fn take_page(&self, replica: &Arc<Replica>, talk: &Talk, mut pull: Pull) -> Result<Option<Cursor>> {
        let (node, vnode) = (self.node, replica.shard.vnode().map_err(failed)?);
        let (page, rows, cursor, bytes) = loop {
            let Pulled { entry, cursor, latest } = talk.ask(Question::Pull(pull.clone())).await?;
            if entry.is_empty() {
                return Ok(None);
            }
            node.check_clock(latest, "source")?;
            let bytes = entry.len() as u64;
            let (page, rows) = self.translated(talk, unpacked(entry)?).await?;
            if pull.wish.described || !lacks_tables(&vnode, &page, &rows) {
                break (page, rows, cursor, bytes);
            }
            pull.wish.described = true;
        };
        if !rows.is_empty() {
            node.has_space_for_vnodes(0)?;
        }
        let _room = node.room(bytes, node.deadline()).await?;
        let sifted =
            on_disk(move || rows.into_iter().map(|chunk| sifted(&vnode, chunk)).collect::<Result<Vec<_>, _>>());
        let (rows, take) = (sifted.await?, Operation::Pair(Pair::Take(page.into())));
        let rows = rows
            .iter()
            .map(|(chunk, picked)| Item::Rows(Rows { chunk, targets: &chunk.targets, picked: picked.as_deref() }));
        node.write_pair(replica, &[Item::Other(&take)].into_iter().chain(rows).collect::<Vec<_>>()).await?;
        Ok(cursor)
    }

    /// A page with the ids of this cluster. What the schema lacks that was taken after the page, the source has dropped.
    async fn translated(&self, talk: &Talk, (page, rows): (Page, Vec<Chunk>)) -> Result<(Page, Vec<Chunk>)> {
        let strangers =
            || Ok::<_, Error>(Translation::new(&self.node.catalog(), self.database)?.strangers(&page, &rows));
        if !strangers()?.is_subset(&self.dropped.lock()) {
            self.node.join_schema(talk, self.database, self.link, 0).await?;
            let dropped = strangers()?;
            self.dropped.lock().extend(dropped);
        }
        let (catalog, uids) = (self.node.catalog(), Arc::clone(&self.node.uids.read()));
        let translation = Translation::new(&catalog, self.database)?;
        let rows: Vec<Option<Chunk>> = rows.into_iter().map(|chunk| translation.rows(chunk)).collect::<Result<_>>()?;
        let rows: Vec<Chunk> = rows.into_iter().flatten().collect();
        Ok((translation.page(page, &rows, &uids)?, rows))
    }
}

/// Whether rows go to tables that are neither here nor in their page.
fn lacks_tables(vnode: &Vnode, page: &Page, rows: &[Chunk]) -> bool {
    let told: BTreeSet<&str> = page.tables.iter().filter(|of| of.living.is_some()).map(|of| of.name.as_str()).collect();
    rows.iter().any(|chunk| {
        let name = |target: &Target| match target {
            Target::Create(table) if !told.contains(table.name.as_str()) => Some(Name::from(&table.name)),
            _ => None,
        };
        let names: Vec<Name> = chunk.targets.iter().filter_map(name).collect();
        vnode.find(&names).iter().any(|found| found.is_none_or(|found| found.suid != chunk.suid))
    })
}

/// Without the rows of a first copy that lose against rows here; and where the others stand in the columns, if there were any.
fn sifted(vnode: &Vnode, mut chunk: Chunk) -> Result<(Chunk, Option<Vec<u32>>), storage::Halt> {
    let picked = vnode.sift(&chunk)?;
    if let (Some(picked), Keys::Given(keys)) = (&picked, &mut chunk.keys) {
        *keys = picked.iter().map(|row| keys[*row as usize]).collect();
        chunk.ordinals = picked.iter().filter_map(|row| chunk.ordinals.get(*row as usize).copied()).collect();
    }
    Ok((chunk, picked))
}
