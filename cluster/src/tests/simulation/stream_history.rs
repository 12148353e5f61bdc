//! Histories of a stream. Rival runners fence each other while a few rows and tags change back and forth, and dnodes
//! crash. After each episode the target must equal the sums of the source.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use model::catalog::CatalogChange;
use model::catalog::relations::RelationEdit;
use model::options::DatabaseOptions;
use model::replication::Mode;
use model::schema::{Relation, RelationKind};
use model::stream::{StreamDefinition, WindowExtent};
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::driver::{Driver, SimResult};
use super::editor::{CHILDREN, Edit, SUPER};
use super::ledger::DATABASE;
use super::pair_history::link_both_ways;
use super::sites::{Site, Sites};
use super::stream_runner::{DELAY_MS_MAX, WINDOW_MS, keep_running, read_sums};
use super::system;
use crate::tests::dnode::create;

const CONVERGENCE_MS: u64 = 40_000;

/// An event between edits, in addition to the competing runners.
#[derive(Clone, Copy, Debug)]
enum Episode {
    Nothing,
    /// One dnode or a whole site is killed, or loses its power.
    Crash,
    /// The link of the pair is cut, or one dnode is isolated.
    Partition,
    Split,
}

struct StreamHistory<'a> {
    sites: &'a mut Sites,
    /// One cluster, or the two of a pair.
    clusters: Vec<Site>,
    is_unreliable: Arc<AtomicBool>,
}

pub(super) fn run_history(sites: &mut Sites) -> SimResult {
    use Episode::{Crash, Nothing, Partition, Split};
    let mut history = StreamHistory::create(sites)?;
    for episode in history.sites.shuffle(&[Nothing, Nothing, Nothing, Nothing, Crash, Crash, Partition, Split]) {
        history.sites.trace.note("episode", format!("{episode:?}"));
        history.is_unreliable.store(true, Ordering::Relaxed);
        history.edit()?;
        history.inject(episode)?;
        history.edit()?;
        history.converge().map_err(|violation| format!("{episode:?}: {violation}"))?;
        history.sites.counts.episodes += 1;
    }
    Ok(())
}

impl<'a> StreamHistory<'a> {
    fn create(sites: &'a mut Sites) -> SimResult<Self> {
        let sizes = *[&[1][..], &[3], &[1, 1]].choose(&mut sites.rng).expect("there are some");
        let mut history = Self { sites, clusters: Vec::new(), is_unreliable: Arc::default() };
        for size in sizes {
            let site = history.sites.create_cluster(*size, "")?;
            // A single cluster may lose unsynced writes of the source and of the target.
            let wal_level = if sizes.len() == 1 { history.sites.rng.random_range(1..=2) } else { 2 };
            let options = DatabaseOptions {
                vgroups: 2,
                replica: *size as u8,
                wal_level,
                wal_fsync_period_ms: 0,
                ..Default::default()
            };
            history.sites.create_database(site, options)?;
            history.create_stream(site)?;
            history.clusters.push(site);
        }
        if let [first, second] = history.clusters[..] {
            link_both_ways(history.sites, first, second, Mode::Async)?;
        }
        history.clusters.iter().for_each(|site| history.start_runners(*site, site.dnodes()));
        Ok(history)
    }

    fn create_stream(&mut self, site: Site) -> SimResult {
        let database = self.sites.database(site, DATABASE)?;
        self.sites.run_on(site.first, "the stream is created", |node| async move {
            let plane = node.plane();
            let source = create(&*plane, database, SUPER, RelationKind::Super).await.suid;
            let mut target = Relation::clone(&*create(&*plane, database, "sums", RelationKind::Super).await);
            let window = WindowExtent { length: WINDOW_MS, step: 1, overlap: 0 };
            target.set_stream(Some(StreamDefinition {
                name: "s".into(),
                source,
                window,
                fills_history: true,
                ..Default::default()
            }));
            let edit = RelationEdit { relations: vec![target], ..Default::default() };
            plane.change_catalog(CatalogChange::PutRelations { database, edit }).await.expect("created");
        })?;
        let knows_stream =
            |sites: &Sites, at| sites.dnode(at).node().is_some_and(|node| !node.catalog().streams().is_empty());
        self.sites.run_until("every dnode knows the stream", |sites| site.dnodes().all(|at| knows_stream(sites, at)))
    }

    fn start_runners(&self, site: Site, dnodes: std::ops::Range<usize>) {
        for dnode in dnodes.map(|at| self.sites.dnode(at)) {
            for _ in 0..2_usize.div_ceil(site.size) {
                dnode.spawn(keep_running(dnode.node().expect("it runs").plane(), Arc::clone(&self.is_unreliable)));
            }
        }
    }

    fn pick_site(&mut self) -> Site {
        *self.clusters.choose(&mut self.sites.rng).expect("there is one")
    }

    /// Makes a few edits. Many undo the one before, which a late write of a runner must not undo in turn.
    fn edit(&mut self) -> SimResult {
        for _ in 0..2 {
            let site = self.pick_site();
            let rng = &mut self.sites.rng;
            let table = CHILDREN[rng.random_range(0..CHILDREN.len())];
            let from = rng.random_range(1..8);
            let second = match rng.random_range(0..10) {
                0 => Edit::Drop,
                1 => Edit::DeleteEverywhere { from, count: 1 },
                2..4 => Edit::SetTag(rng.random_range(0..2)),
                4..6 => Edit::Write { from, count: 3 },
                _ => Edit::Delete { from, count: 0 },
            };
            for edit in [Edit::Write { from, count: 1 }, second] {
                let outcome = self.sites.run_on(site.first, "a table is edited", |node| edit.apply(node, table))?;
                self.sites.counts.acknowledged += u64::from(outcome.is_ok());
                self.sites.trace.note(site, format!("{table} {edit:?}: {outcome:?}"));
                self.sites.run_clients(300)?;
            }
        }
        Ok(())
    }

    fn inject(&mut self, episode: Episode) -> SimResult {
        let site = self.pick_site();
        match (episode, &self.clusters[..]) {
            (Episode::Crash, _) => {
                let one = self.sites.rng.random_range(site.dnodes());
                let dnodes = if self.sites.rng.random_bool(0.5) { one..one + 1 } else { site.dnodes() };
                self.sites.crash(dnodes.clone());
                self.sites.start(dnodes.clone())?;
                self.start_runners(site, dnodes);
            }
            (Episode::Partition, &[first, second]) => {
                self.sites.partition(first, second);
                // Each site gets half of a window, so neither can compute it before the link is back.
                for (site, from) in [(first, 20), (second, 21)] {
                    self.sites.retry(site, "half a window is written", |node| {
                        Edit::Write { from, count: 1 }.apply(node, CHILDREN[0])
                    })?;
                }
            }
            (Episode::Partition, _) if site.size == 3 => {
                self.sites.partition(Site { size: 2, ..site }, Site { first: site.first + 2, size: 1 })
            }
            (Episode::Split, _) => {
                let vgroup = self.sites.catalog(site).databases[DATABASE].vgroups[self.sites.rng.random_range(0..2)];
                let split = self.sites.run_on(site.first, "a split starts", |node| async move {
                    node.plane().change_catalog(CatalogChange::Split(vgroup)).await
                })?;
                self.sites.counts.splits += u64::from(split.is_ok());
            }
            (Episode::Nothing | Episode::Partition, _) => {}
        }
        Ok(())
    }

    /// Lets the delayed writes arrive, and waits until all sites have the same sums in source and target.
    fn converge(&mut self) -> SimResult {
        self.sites.heal();
        self.is_unreliable.store(false, Ordering::Relaxed);
        let end = system::now_ms() + CONVERGENCE_MS;
        loop {
            self.sites.run_for(DELAY_MS_MAX + 100)?;
            let mut sums = Vec::new();
            for site in &self.clusters {
                sums.extend(self.sites.retry(*site, "the sums are read", |node| async move {
                    let plane = node.plane();
                    let catalog = node.catalog();
                    let stream = catalog.streams().remove(0);
                    Ok([
                        read_sums(&*plane, stream.source(&catalog)?.1).await?,
                        read_sums(&*plane, &stream.target).await?,
                    ])
                })?);
            }
            let Some(other) = sums.iter().find(|other| **other != sums[0]) else {
                self.sites.counts.compared_rows += sums[0].len() as u64;
                return Ok(());
            };
            if system::now_ms() > end {
                return Err(format!("the source has the sums {:?}, but another table has {other:?}", sums[0]));
            }
        }
    }
}
