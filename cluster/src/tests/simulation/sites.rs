//! Simulates several clusters (*sites*) that share a network and an object store, and the operator actions and failures
//! that affect a whole cluster.
//!
//! The histories of `pair_history` and `archive_history` are sequences of episodes on these sites. Clients work
//! while an episode disturbs the sites; then they pause, and the episode checks its invariants.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use model::options::DatabaseOptions;
use model::plane::Command;
use model::time::DAY_MS;
use model::{Catalog, DatabaseId};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;

use super::Outcome;
use super::counts::EventCounts;
use super::dnode::{DirectoryCopy, Dnode};
use super::driver::{Driver, STEP_MS, SimResult, TIMEOUT_MS};
use super::editor::{Contents, keep_editing};
use super::ledger::{DATABASE, Ledger, METERS, Row, create_meters};
use super::link::{Dialer, Listeners};
use super::network::{SimulatedNetwork, endpoint};
use super::store::SimulatedStore;
use super::system;
use super::trace::Trace;
use crate::node::StartError;
use crate::tests::dnode::{create_database, try_read};
use crate::{Node, Settings};

/// The largest clock error, in days.
pub(super) const CLOCK_JUMP_DAYS: i64 = 30;

/// The errors that a wrong clock can have. Positive values are ahead.
const CLOCK_ERRORS_MS: [i64; 4] =
    [CLOCK_JUMP_DAYS * DAY_MS, CLOCK_JUMP_DAYS * DAY_MS, -CLOCK_JUMP_DAYS * DAY_MS, 20_000];

/// The time for which a clock must run without a jump before a dnode trusts it. Injected clock faults are shorter.
const CLOCK_PROVEN_S: u64 = 8;

/// The timeout for a clean shutdown, as in the server.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(25);

/// The maximum latency of a slow link, in milliseconds.
const SLOW_MS: u64 = 500;

/// The interval between retries, in milliseconds.
const RETRY_MS: u64 = 250;

/// One cluster, identified by the indexes of its dnodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Site {
    pub(super) first: usize,
    pub(super) size: usize,
}

impl Site {
    pub(super) fn dnodes(self) -> Range<usize> {
        self.first..self.first + self.size
    }

    /// Returns the numbers of sender and receiver for each link between two sites, in both directions.
    fn links(self, other: Self) -> impl Iterator<Item = (usize, usize)> {
        self.dnodes().flat_map(move |one| other.dnodes().flat_map(move |two| [(one + 1, two + 1), (two + 1, one + 1)]))
    }

    /// Returns the URL at which other clusters reach this site.
    pub(super) fn url(self) -> String {
        self.dnodes().map(|at| endpoint(at + 1)).collect::<Vec<_>>().join(",")
    }
}

impl Display for Site {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "site {}", self.first + 1)
    }
}

/// The two clients of one dnode.
struct Clients {
    writer: JoinHandle<()>,
    editor: JoinHandle<()>,
}

/// All clusters of one history.
pub(super) struct Sites {
    pub(super) rng: StdRng,
    pub(super) network: SimulatedNetwork,
    pub(super) store: Arc<SimulatedStore>,
    pub(super) trace: Trace,
    pub(super) ledger: Ledger,
    pub(super) counts: EventCounts,
    seed: u64,
    directory: PathBuf,
    dnodes: Vec<Dnode>,
    listeners: Listeners,
    clients: BTreeMap<usize, Clients>,
    editing: Arc<AtomicBool>,
    /// The time that [`Sites::skip_days`] has added to all clocks.
    skipped_ms: i64,
}

impl Driver for Sites {
    fn step(&mut self) -> SimResult {
        system::advance(STEP_MS);
        self.network.deliver(&self.dnodes);
        self.dnodes.iter().for_each(Dnode::run_ready_tasks);
        self.ledger.violation().or_else(super::task_panic).map_or(Ok(()), Err)
    }

    fn dnode(&self, at: usize) -> &Dnode {
        &self.dnodes[at]
    }
}

/// Runs the history of a seed. The process must have run nothing else, and this thread must be new.
pub(super) fn run(seed: u64, directory: &Path, history: fn(&mut Sites) -> SimResult) -> Outcome {
    system::enter(seed);
    let mut chance = StdRng::seed_from_u64(seed);
    let mut sites = Sites {
        network: SimulatedNetwork::new(chance.random()),
        rng: chance,
        store: Arc::default(),
        trace: Trace::default(),
        ledger: Ledger::default(),
        counts: EventCounts { histories: 1, ..EventCounts::default() },
        seed,
        directory: directory.to_owned(),
        dnodes: Vec::new(),
        listeners: Listeners::default(),
        clients: BTreeMap::new(),
        editing: Arc::default(),
        skipped_ms: 0,
    };
    let violation = history(&mut sites).err();
    sites.counts.simulated_ms = system::now_ms();
    sites.counts.acknowledged += sites.acknowledged();
    Outcome { counts: sites.counts, trace: sites.trace.clone(), violation }
}

/// Processes, disks and clocks.
impl Sites {
    /// Returns the size of a new cluster: mostly one dnode, since three take much longer to simulate.
    pub(super) fn random_size(&mut self) -> usize {
        if self.rng.random_ratio(1, 5) { 3 } else { 1 }
    }

    /// Returns the episodes of a history in random order, or only the one that `EPISODE=name` selects.
    pub(super) fn shuffle<E: Copy + Debug>(&mut self, episodes: &[E]) -> Vec<E> {
        let asked = std::env::var("EPISODE").ok();
        let is_asked = |episode: &E| asked.as_ref().is_none_or(|name| *name == format!("{episode:?}"));
        let mut chosen: Vec<E> = episodes.iter().copied().filter(is_asked).collect();
        assert!(!chosen.is_empty(), "EPISODE must be one of {episodes:?}");
        chosen.shuffle(&mut self.rng);
        chosen
    }

    /// Creates a cluster. Its first dnode takes over the remote WALs in `recover_from`, unless that is empty.
    pub(super) fn create_cluster(&mut self, size: usize, recover_from: &str) -> SimResult<Site> {
        let site = Site { first: self.dnodes.len(), size };
        self.trace.note(site, format!("is founded with {size} dnodes"));
        for at in site.dnodes() {
            self.add_dnode(site, if at == site.first { recover_from } else { "" });
            self.start(at..at + 1)?;
        }
        let has_voters =
            |sites: &Self| sites.dnodes[site.first].node().is_some_and(|node| node.mnode().voters().len() == size);
        self.run_until("every dnode carries an mnode", has_voters).map(|()| site)
    }

    fn add_dnode(&mut self, site: Site, recover_from: &str) {
        let number = self.dnodes.len() + 1;
        let settings = Settings {
            first_ep: endpoint(site.first + 1),
            recover_from: recover_from.to_owned(),
            clock_proven_s: CLOCK_PROVEN_S,
            leader_wait_ms: 4_000,
            cold_delete_delay_s: 0,
            // The promotions of these histories are rehearsals.
            promotion_fences: false,
            ..super::run::settings(&self.directory, number)
        };
        // Different clusters use the same log ids, so the history's ledger must not compare their entries.
        let network = self.network.interface(number, &self.trace, &Ledger::default());
        let dialer = Dialer { own: number, network: self.network.clone(), listeners: self.listeners.clone() };
        self.dnodes.push(Dnode::new(number, settings, network, self.store.clone()).with_sources(Arc::new(dialer)));
        self.set_clock(number - 1, 0);
    }

    /// Stops a site of one dnode, and returns another site with a copy of its directory. Starts neither.
    pub(super) fn copy_site(&mut self, original: Site) -> SimResult<Site> {
        self.stop(original)?;
        let copy = Site { first: self.dnodes.len(), size: 1 };
        self.trace.note(copy, format!("is a copy of {original}"));
        self.add_dnode(copy, "");
        let directory = self.dnodes[original.first].copy_directory(&self.dnodes[copy.first]);
        self.dnodes[copy.first].restore_directory(directory);
        Ok(copy)
    }

    /// Starts dnodes that are down, and waits until they accept clients.
    pub(super) fn start(&mut self, dnodes: Range<usize>) -> SimResult {
        let end = system::now_ms() + TIMEOUT_MS;
        while let Some(late) = dnodes.clone().find(|at| self.dnodes[*at].node().is_none()) {
            for dnode in &mut self.dnodes[dnodes.clone()] {
                match dnode.take_start_error() {
                    Some(StartError::NoLeader(_)) => dnode.crash(None),
                    Some(failure) => return Err(format!("d{} does not start: {failure}", dnode.number)),
                    None if !dnode.is_alive() => dnode.start(),
                    None => {}
                }
            }
            self.step()?;
            if system::now_ms() > end {
                return Err(format!("{TIMEOUT_MS} ms are not enough until d{} is ready", late + 1));
            }
        }
        for at in dnodes {
            self.trace.note(format!("d{}", at + 1), "is ready");
            self.listeners.lock().extend(self.dnodes[at].node().map(|node| (at + 1, Arc::downgrade(&node))));
        }
        Ok(())
    }

    /// Kills the processes of some dnodes, or cuts their power.
    pub(super) fn crash(&mut self, dnodes: Range<usize>) {
        let power = self.rng.random_bool(0.5);
        for at in dnodes {
            self.trace.note(format!("d{}", at + 1), if power { "loses its power" } else { "is killed" });
            self.counts.power_losses += u64::from(power);
            self.counts.kills += u64::from(!power);
            self.disconnect(at);
            self.dnodes[at].crash(power.then(|| self.rng.random()));
        }
    }

    /// Stops all dnodes of a site as the server does on SIGTERM: each closes its connections, then shuts down.
    pub(super) fn stop(&mut self, site: Site) -> SimResult {
        self.trace.note(site, "is stopped in order");
        self.counts.stops += 1;
        let mut stops = BTreeMap::new();
        for at in site.dnodes() {
            self.disconnect(at);
            let Some(node) = self.dnodes[at].node() else { continue };
            stops.extend(
                self.dnodes[at].spawn(async move { node.shutdown(SHUTDOWN_TIMEOUT).await }).map(|stop| (at, stop)),
            );
        }
        while !stops.is_empty() {
            self.run_until("a dnode has stopped", |_| stops.values().any(JoinHandle::is_finished))?;
            let stopped: Vec<usize> = stops.iter().filter(|(_, stop)| stop.is_finished()).map(|(at, _)| *at).collect();
            for at in stopped {
                match stops.remove(&at).and_then(FutureExt::now_or_never) {
                    Some(Ok(Ok(()))) => self.dnodes[at].crash(None),
                    other => return Err(format!("d{} does not stop in order: {other:?}", at + 1)),
                }
            }
        }
        Ok(())
    }

    /// Closes the client port of a dnode. The outcome of a write in progress stays unknown.
    fn disconnect(&mut self, at: usize) {
        self.listeners.lock().remove(&(at + 1));
        if let Some(Clients { writer, editor }) = self.clients.remove(&at) {
            writer.abort();
            editor.abort();
        }
        self.ledger.abandon_write(at + 1);
    }

    /// Stops a site, copies its data directories, and starts it again.
    pub(super) fn copy_directories(&mut self, site: Site) -> SimResult<Vec<DirectoryCopy>> {
        self.stop(site)?;
        self.trace.note(site, "has its data directories copied");
        let copies = site.dnodes().map(|at| self.dnodes[at].copy_directory(&self.dnodes[at])).collect();
        self.start(site.dnodes()).map(|()| copies)
    }

    /// Stops a site, and starts it on older copies of its data directories.
    pub(super) fn restore_directories(&mut self, site: Site, copies: Vec<DirectoryCopy>) -> SimResult {
        self.stop(site)?;
        self.trace.note(site, "gets its older data directories back");
        self.counts.rollbacks += 1;
        site.dnodes().zip(copies).for_each(|(at, copy)| self.dnodes[at].restore_directory(copy));
        self.start(site.dnodes())
    }

    /// Sets the clock of a dnode `ahead_ms` ahead. 0 corrects it.
    pub(super) fn set_clock(&self, at: usize, ahead_ms: i64) {
        self.dnodes[at].set_clock_skew(self.skipped_ms + ahead_ms);
    }

    /// Makes the clock of one dnode of a site wrong, either while it runs or across a restart. Returns the dnode's
    /// index.
    pub(super) fn skew_clock(&mut self, site: Site) -> SimResult<usize> {
        let at = self.rng.random_range(site.dnodes());
        let ahead_ms = *CLOCK_ERRORS_MS.choose(&mut self.rng).expect("there are some");
        self.trace.note(format!("d{}", at + 1), format!("has a clock that is {ahead_ms} ms ahead"));
        self.counts.wrong_clocks += 1;
        self.set_clock(at, ahead_ms);
        if self.rng.random_bool(0.5) {
            self.crash(at..at + 1);
            self.start(at..at + 1)?;
        }
        Ok(at)
    }

    /// Advances all clocks by some days and an hour, and waits until the dnodes trust them.
    pub(super) fn skip_days(&mut self, days: i64) -> SimResult {
        self.trace.note("clocks", format!("skip {days} days"));
        self.skipped_ms += days * DAY_MS + DAY_MS / 24;
        (0..self.dnodes.len()).for_each(|at| self.set_clock(at, 0));
        self.run_for(CLOCK_PROVEN_S * 1000 + 3_000)
    }

    /// Returns the true time, in milliseconds since the epoch.
    pub(super) fn time_ms(&self) -> i64 {
        system::epoch_ms() + self.skipped_ms
    }

    /// Partitions two sites from each other.
    pub(super) fn partition(&mut self, one: Site, other: Site) {
        self.trace.note(one, format!("is cut off from {other}"));
        self.counts.partitions += 1;
        one.links(other).for_each(|(from, to)| self.network.partition(from, to));
    }

    /// Makes messages between two sites take up to [`SLOW_MS`].
    pub(super) fn slow_down(&mut self, one: Site, other: Site) {
        self.trace.note(one, format!("has a slow link to {other}"));
        self.counts.slow_links += 1;
        one.links(other).for_each(|(from, to)| self.network.set_latency(from, to, SLOW_MS));
    }

    pub(super) fn heal(&self) {
        self.trace.note("network", "is healed");
        self.network.heal();
    }
}

/// Clients and statements.
impl Sites {
    /// Creates the database, with the super table that the ledger tracks.
    pub(super) fn create_database(&mut self, site: Site, options: DatabaseOptions) -> SimResult {
        self.trace.note(
            site,
            format!("creates a database with {} vgroups, WAL_LEVEL {}", options.vgroups, options.wal_level),
        );
        let seed = self.seed;
        self.run_on(site.first, "a database is created", move |node| async move {
            let database = create_database(&*node.plane(), DATABASE, options).await;
            create_meters(&*node.plane(), database, seed).await;
        })
    }

    /// Connects a writer and an editor to each dnode of a site that has none.
    pub(super) fn start_clients(&mut self, site: Site) {
        self.editing.store(true, Ordering::Relaxed);
        self.connect(site);
    }

    /// Connects only writers. The editors exit immediately.
    pub(super) fn start_writers(&mut self, site: Site) {
        self.editing.store(false, Ordering::Relaxed);
        self.connect(site);
    }

    fn connect(&mut self, site: Site) {
        self.ledger.open();
        for at in site.dnodes() {
            let dnode = &self.dnodes[at];
            let Some(node) = dnode.node().filter(|_| !self.clients.contains_key(&at)) else { continue };
            let writer = dnode.spawn(self.ledger.clone().keep_writing(at + 1, node.clone(), self.trace.clone()));
            let editor =
                dnode.spawn(keep_editing(node, format!("d{}", at + 1), self.editing.clone(), self.trace.clone()));
            self.clients.extend(writer.zip(editor).map(|(writer, editor)| (at, Clients { writer, editor })));
        }
    }

    /// Lets the clients work for a random time up to `most_ms`.
    pub(super) fn run_clients(&mut self, most_ms: u64) -> SimResult {
        let ms = self.rng.random_range(most_ms / 3..most_ms);
        self.run_for(ms)
    }

    /// Stops the editors and waits for them. The writers continue.
    pub(super) fn stop_editors(&mut self) -> SimResult {
        self.editing.store(false, Ordering::Relaxed);
        self.run_until("the editors have ended", |sites| {
            sites.clients.values().all(|clients| clients.editor.is_finished())
        })
    }

    /// Waits until all clients have received their last response, and disconnects them.
    pub(super) fn stop_clients(&mut self) -> SimResult {
        self.ledger.close();
        self.stop_editors()?;
        self.run_until("every write has ended", |sites| sites.ledger.close())?;
        std::mem::take(&mut self.clients).into_values().for_each(|clients| clients.writer.abort());
        Ok(())
    }

    /// Returns how many writes of the ledger were acknowledged.
    pub(super) fn acknowledged(&self) -> u64 {
        self.ledger.acknowledged().values().sum()
    }

    /// Waits until a write that started after this call is acknowledged.
    pub(super) fn await_write(&mut self) -> SimResult {
        let enough = self.acknowledged() + self.clients.len() as u64 + 1;
        self.run_until("writes are acknowledged", |sites| sites.acknowledged() >= enough)
    }

    /// Returns the newest catalog of a site.
    pub(super) fn catalog(&self, site: Site) -> Arc<Catalog> {
        let catalogs = site.dnodes().filter_map(|at| self.dnodes[at].node()).map(|node| node.catalog());
        catalogs.max_by_key(|catalog| catalog.index).unwrap_or_default()
    }

    /// Returns the id of a database at a site.
    pub(super) fn database(&self, site: Site, name: &str) -> SimResult<DatabaseId> {
        self.catalog(site)
            .database(name)
            .map(|database| database.id)
            .ok_or_else(|| format!("{site} has no database {name}"))
    }

    /// Retries a statement at a site until it succeeds. Fails after [`TIMEOUT_MS`].
    pub(super) fn retry<T, F>(&mut self, site: Site, what: &str, statement: impl Fn(Arc<Node>) -> F) -> SimResult<T>
    where
        T: Send + 'static,
        F: Future<Output = model::Result<T>> + Send + 'static,
    {
        let end = system::now_ms() + TIMEOUT_MS;
        loop {
            match self.run_on(site.first, what, &statement)? {
                Ok(value) => return Ok(value),
                Err(error) if system::now_ms() > end => return Err(format!("{site} keeps failing: {what}: {error:?}")),
                Err(error) => self.trace.note(site, format!("{what}: {error}")),
            }
            self.run_for(RETRY_MS)?;
        }
    }

    /// Retries a command until it succeeds.
    pub(super) fn run_command(&mut self, site: Site, command: &Command) -> SimResult {
        let what = format!("{command:?}");
        self.trace.note(site, &what);
        let admin = |node: Arc<Node>| {
            let command = command.clone();
            async move { node.plane().admin(command).await.map(drop) }
        };
        self.retry(site, &what, admin)
    }

    /// Reads the edited tables of a database.
    pub(super) fn contents(&mut self, site: Site, database: &'static str) -> SimResult<Contents> {
        self.retry(site, "the edited tables are read", |node| Contents::read(node, database))
    }

    /// Reads the rows of the table that the ledger tracks.
    pub(super) fn rows(&mut self, site: Site, database: &'static str) -> SimResult<Vec<Row>> {
        let rows = self.retry(site, "all rows are read", |node| async move {
            let catalog = node.plane().refresh().await?;
            let meters = catalog.database(database).and_then(|database| database.relations.get(METERS));
            try_read(&*node.plane(), meters.ok_or_else(|| model::error!(UndefinedTable, "{METERS} is missing"))?).await
        })?;
        self.counts.compared_rows += rows.len() as u64;
        Ok(rows)
    }
}
