//! Runs one history of a single cluster. It creates the cluster, injects faults while sessions write through every
//! dnode, lets the cluster recover, and checks its contents against the ledger. Start reading at [`run`].

mod clocks;
mod corruption;
mod failover;
mod faults;
mod half_broken;
mod idle;
mod invariants;
mod low_bandwidth;
mod recovery;
mod scenarios;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use model::options::{DatabaseOptions, FsyncPolicy};
use model::{Catalog, VgroupId};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::Outcome;
use super::counts::EventCounts;
use super::definitions::DefinitionLedger;
use super::dnode::Dnode;
use super::driver::{Driver, STEP_MS, SimResult, TIMEOUT_MS};
use super::ledger::{DATABASE, Ledger, create_meters};
use super::network::{SimulatedNetwork, endpoint};
use super::store::SimulatedStore;
use super::system;
use super::trace::Trace;
use super::transactions;
use crate::Settings;

/// The number of dnodes: one more than a vgroup has voters, so that replicas can move.
const DNODES: usize = 4;

/// The `REPLICA` values to choose from. Two replicas also have a witness.
const REPLICAS: [u8; 3] = [2, 3, 3];

/// The initial number of vgroups, and the number at which splitting stops.
const VGROUPS: u32 = 2;
const VGROUPS_MAX: usize = 5;

/// The database's KEEP. All rows are younger than this, so none may expire even if one clock is wrong.
const KEEP_DAYS: u32 = 10;

/// The state of one history of a single cluster.
struct Simulation {
    rng: StdRng,
    replicas: u8,
    policy: FsyncPolicy,
    network: SimulatedNetwork,
    trace: Trace,
    ledger: Ledger,
    definitions: DefinitionLedger,
    reads: failover::ReadChecker,
    dnodes: Vec<Dnode>,
    /// The restart time of each dnode that is down.
    restarts: BTreeMap<usize, u64>,
    counts: EventCounts,
    recovery: Option<recovery::RecoverySetup>,
}

/// Runs the simulation of this seed. The process must have run nothing else, and this thread must be new.
pub(super) fn run(seed: u64, directory: &Path) -> Outcome {
    system::enter(seed);
    let mut simulation = Simulation::new(seed, directory);
    let violation = simulation.run_phases(seed).err();
    simulation.counts.histories = 1;
    simulation.counts.simulated_ms = system::now_ms();
    simulation.counts.acknowledged = simulation.ledger.acknowledged().values().sum();
    simulation.counts.moves = simulation.ledger.moves();
    simulation.counts.splits = simulation.vgroups().len().saturating_sub(VGROUPS as usize) as u64;
    Outcome { counts: simulation.counts, trace: simulation.trace.clone(), violation }
}

/// Returns whether the history of a seed has backups, an archive and a standby.
pub(super) fn has_store(seed: u64) -> bool {
    seed % 3 == 1
}

/// Returns the settings of the simulated dnode with this number.
pub(super) fn settings(directory: &Path, number: usize) -> Settings {
    Settings {
        data_dir: directory.join(number.to_string()),
        endpoint: endpoint(number),
        first_ep: endpoint(1),
        balance: false,
        flush_interval_ms: 4_000,
        disk_stall_ms: 2_000,
        // A history is too short to wait the default hour.
        clock_proven_s: 0,
        ..Settings::default()
    }
}

impl Driver for Simulation {
    fn step(&mut self) -> SimResult {
        system::advance(STEP_MS);
        self.network.deliver(&self.dnodes);
        self.dnodes
            .iter()
            .chain(self.recovery.as_ref().map(|recovery| &recovery.standby))
            .for_each(Dnode::run_ready_tasks);
        self.restart_due_dnodes()?;
        self.ledger.violation().or_else(super::task_panic).map_or(Ok(()), Err)
    }

    /// Returns the dnode with this index. The standby's index follows those of the cluster's dnodes.
    fn dnode(&self, at: usize) -> &Dnode {
        self.dnodes.get(at).or(self.recovery.as_ref().map(|recovery| &recovery.standby)).expect("there is one")
    }
}

impl Simulation {
    fn new(seed: u64, directory: &Path) -> Self {
        let mut chance = StdRng::seed_from_u64(seed);
        let replicas = *REPLICAS.choose(&mut chance).expect("some");
        // While one of two replicas is down, only the other has the new rows, so it must sync every write.
        let policies = [FsyncPolicy::Always, FsyncPolicy::Every { period_ms: 500 }, FsyncPolicy::Never];
        let policies = if replicas == 2 { &policies[..1] } else { &policies };
        let policy = *policies.choose(&mut chance).expect("some");
        let post = SimulatedNetwork::new(chance.random());
        let trace = Trace::default();
        let ledger = Ledger::default();
        let store = Arc::new(SimulatedStore::default());
        let dnode = |number| {
            Dnode::new(number, settings(directory, number), post.interface(number, &trace, &ledger), store.clone())
        };
        let dnodes = (1..=DNODES).map(dnode).collect();
        trace.note("seed", format!("{seed}, {replicas} replicas, {policy:?}"));
        Self {
            rng: chance,
            replicas,
            policy,
            network: post,
            trace,
            ledger,
            dnodes,
            definitions: DefinitionLedger::default(),
            reads: failover::ReadChecker::default(),
            restarts: BTreeMap::new(),
            counts: EventCounts::default(),
            recovery: has_store(seed).then(|| recovery::RecoverySetup::new(directory, store, seed % 2 == 1)),
        }
    }

    fn run_phases(&mut self, seed: u64) -> SimResult {
        self.create_cluster(seed)?;
        self.test_lasting_fault()?;
        self.test_fast_failover()?;
        if seed % 4 == 2 {
            self.test_slow_copy()?;
        }
        self.test_quiescent_vgroup()?;
        self.start_archive_and_standby()?;
        self.inject_faults()?;
        self.inject_idle_faults()?;
        self.heal_and_wait(seed % 12 == 4)?;
        self.check_invariants()?;
        self.check_restores()
    }

    /// Creates the cluster, with a database and a super table.
    fn create_cluster(&mut self, seed: u64) -> SimResult {
        for at in 0..DNODES {
            self.dnodes[at].start();
            self.run_until("a dnode is ready", |run| run.dnodes[at].node().is_some())?;
        }
        let voters = |run: &Self| run.dnodes[0].node().is_some_and(|node| node.mnode().voters().len() == 3);
        self.run_until("three dnodes carry three mnodes", voters)?;
        let (wal_level, wal_fsync_period_ms) = match self.policy {
            FsyncPolicy::Always => (2, 0),
            FsyncPolicy::Every { period_ms } => (2, period_ms),
            FsyncPolicy::Never => (1, 0),
        };
        let options = DatabaseOptions {
            vgroups: VGROUPS,
            replica: self.replicas,
            wal_level,
            wal_fsync_period_ms,
            duration_minutes: 24 * 60,
            keep_minutes: [KEEP_DAYS * 24 * 60; 3],
            ..DatabaseOptions::default()
        };
        self.run_on(0, "a database is made", move |node| async move {
            let plane = node.plane();
            let database = crate::tests::dnode::create_database(&*plane, DATABASE, options).await;
            create_meters(&*plane, database, seed).await;
            transactions::create_table(&*plane, database, seed).await.expect("the table is created");
        })?;
        self.check_ddl_holds_everywhere()?;
        (0..DNODES).for_each(|at| self.start_writer(at));
        self.run_for(1_000)
    }

    /// Starts a writing session on a dnode that is ready.
    fn start_writer(&self, at: usize) {
        let dnode = &self.dnodes[at];
        let Some(node) = dnode.node() else { return };
        let ledger = self.ledger.clone();
        let trace = self.trace.clone();
        let number = dnode.number;
        let failing = (node.clone(), ledger.clone());
        dnode.spawn(transactions::keep_running(node.clone(), ledger.clone()));
        dnode.spawn(self.reads.clone().keep_reading(node.clone(), ledger.clone()));
        dnode.spawn(self.definitions.clone().keep_defining(number, node.clone(), ledger.clone()));
        dnode.spawn(ledger.keep_writing(number, node, trace));
        dnode.spawn(async move {
            let why = failing.0.wait_until_failed().await;
            failing.1.record_violation(format!("dnode {number} cannot go on: {why}"));
        });
    }

    /// Restarts the dnodes that are due, and starts a session on those that have become ready.
    fn restart_due_dnodes(&mut self) -> SimResult {
        let now = system::now_ms();
        for at in 0..DNODES {
            let Some(due) = self.restarts.get(&at).copied() else { continue };
            if !self.dnodes[at].is_alive() {
                if due <= now {
                    self.dnodes[at].start();
                }
            } else if self.dnodes[at].node().is_some() {
                self.restarts.remove(&at);
                self.note(at, "is ready");
                self.start_writer(at);
            } else if let Some(failure) = self.dnodes[at].take_start_error() {
                if !matches!(failure, crate::node::StartError::NoLeader(_)) {
                    return Err(format!("dnode {} does not start: {failure}", at + 1));
                }
                self.note(at, failure);
                self.dnodes[at].crash(None);
                self.restarts.insert(at, now + 1_000);
            }
        }
        Ok(())
    }

    fn note(&self, at: usize, what: impl Display) {
        self.trace.note(format!("d{}", at + 1), what);
    }

    /// Ends all faults, and waits until all dnodes are back, moves have ended and writes succeed.
    fn heal_and_wait(&mut self, splits: bool) -> SimResult {
        self.trace.note("network", "is left in peace");
        self.heal();
        self.dnodes.iter().for_each(|dnode| dnode.set_clock_skew(0));
        self.run_until("all dnodes are back", |run| run.restarts.is_empty())?;
        let before = self.ledger.acknowledged();
        let gets_on = |run: &Self| {
            let now = run.ledger.acknowledged();
            (1..=DNODES).all(|number| now.get(&number) > before.get(&number))
        };
        self.run_until("writes are acknowledged through every dnode again", gets_on)?;
        if self.ledger.moves() == 0 {
            // The dnode that receives the request must know about a split that has just ended.
            let can_begin = |run: &Self| {
                let newest = run.newest_catalog();
                let first = run.dnodes[0].node();
                newest.work.transactions.is_empty() && first.is_some_and(|node| node.catalog().index == newest.index)
            };
            self.run_until("moves can begin", can_begin)?;
            self.begin_move(0);
            self.run_until("one has begun", |run| run.ledger.moves() > 0)?;
        }
        self.run_until("moves have ended", |run| run.newest_catalog().work.transactions.is_empty())?;
        // A split amid faults often leaves a gap in the archive. This one tests the standby without a gap.
        if splits {
            self.run_for(2_000)?;
            self.begin_split(0);
            self.run_for(3_000)?;
            self.run_until("the split has ended", |run| run.newest_catalog().work.transactions.is_empty())?;
        }
        self.run_until("every write has ended", |run| run.ledger.close())?;
        self.run_until("all replicas have applied the same", Self::has_converged)
    }

    /// Returns the newest catalog that any dnode has.
    fn newest_catalog(&self) -> Arc<Catalog> {
        let catalogs = self.dnodes.iter().filter_map(|dnode| dnode.node()).map(|node| node.catalog());
        catalogs.max_by_key(|catalog| catalog.index).unwrap_or_default()
    }

    /// Returns the vgroups of the database, each with the indexes of the dnodes that hold its data. Witnesses are
    /// excluded.
    fn vgroups(&self) -> BTreeMap<VgroupId, Vec<usize>> {
        let catalog = self.newest_catalog();
        let Some(database) = catalog.database(DATABASE) else { return BTreeMap::new() };
        let places = |vgroup: &VgroupId| {
            let vnodes = catalog.vgroups[vgroup].vnodes();
            (*vgroup, vnodes.map(|replica| replica.dnode.0 as usize - 1).collect())
        };
        database.vgroups.iter().map(places).collect()
    }
}
