//! Injects random faults, one after another, while sessions write.

use model::catalog::{CatalogChange, CatalogOutcome};
use model::options::FsyncPolicy;
use model::{DnodeId, VgroupId};
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::{DNODES, Driver, SimResult, Simulation, TIMEOUT_MS, VGROUPS_MAX};
use crate::Node;
use crate::tests::simulation::counts::{POWER_LOSSES_MIN, WRITES_MIN};
use crate::tests::simulation::dnode::Dnode;
use crate::tests::simulation::ledger::DATABASE;
use crate::tests::simulation::system;

/// The duration of the fault phase, and the interval between replica comparisons during it. Creating the cluster takes
/// two more seconds.
const FAULT_PHASE_MS: u64 = 28_500;
const COMPARE_INTERVAL_MS: u64 = 3_000;

/// The time, in addition to its sync period, for which a periodically synced log may lose writes in a power loss.
const SYNC_MARGIN_MS: u64 = 100;

impl Simulation {
    /// Runs the fault phase of a history.
    pub(super) fn inject_faults(&mut self) -> SimResult {
        let end = system::now_ms() + FAULT_PHASE_MS;
        let mut compared = system::now_ms();
        self.run_scenario()?;
        // Catching up over a narrow link can take longer than the whole phase, and has its own timeout.
        let deadline = end.max(system::now_ms()) + TIMEOUT_MS;
        let written = |run: &Self| run.ledger.acknowledged().values().sum::<u64>();
        while system::now_ms() < end || self.counts.power_losses < POWER_LOSSES_MIN || written(self) < WRITES_MIN {
            if system::now_ms() < end {
                self.inject_fault()
            } else {
                self.ensure_minimum_events()
            }
            self.inject_recovery_fault();
            let pause = self.rng.random_range(50..2_000);
            self.run_for(pause)?;
            if system::now_ms() > compared + COMPARE_INTERVAL_MS {
                compared = system::now_ms();
                self.compare_replicas()?;
                self.trim();
            }
            if system::now_ms() > deadline {
                return Err("replicas stay unsynced, or hardly a write is acknowledged".to_owned());
            }
        }
        Ok(())
    }

    /// Injects one random fault or operation.
    pub(super) fn inject_fault(&mut self) {
        let at = self.rng.random_range(0..DNODES);
        let other = (at + self.rng.random_range(1..DNODES)) % DNODES;
        match self.rng.random_range(0..100) {
            0..35 if self.may_lose_power(at) => self.crash(at, true),
            0..45 => self.crash(at, false),
            45..52 => self.partition_one_way(at, other),
            52..54 => self.refuse(at, &[other]),
            54 => {
                self.note(at, format!("refuses d{}, but can call it", other + 1));
                self.network.refuse(other + 1, at + 1);
            }
            55..65 => {
                let others: Vec<usize> = (0..DNODES).filter(|other| *other != at).collect();
                if self.rng.random() { self.partition(at, &others) } else { self.refuse(at, &others) }
            }
            // With a periodic sync, a hung disk would put more than one period of writes at risk.
            65..68 if !matches!(self.policy, FsyncPolicy::Every { .. }) => {
                let duration_ms = self.rng.random_range(500..6_000);
                self.note(at, format!("has a disk that hangs for {duration_ms} ms"));
                self.dnodes[at].hang_disk(duration_ms);
            }
            65..72 => {
                let most_ms = self.rng.random_range(50..600);
                self.note(at, format!("sends slowly to d{}: up to {most_ms} ms", other + 1));
                self.counts.slow_links += 1;
                self.network.set_latency(at + 1, other + 1, most_ms);
            }
            72..77 => self.skew_clock(at),
            77..84 => self.begin_move(at),
            84..88 => self.begin_split(at),
            88..91 if (0..DNODES).all(|at| self.may_lose_power(at)) => self.black_out(),
            91..95 if self.can_corrupt(at) => self.corrupt_vnode(at),
            95..97 => {
                self.note(at, "has a full disk");
                self.dnodes[at].set_disk_full(true);
            }
            _ => {
                self.trace.note("network", "is healed");
                self.heal();
            }
        }
    }

    /// Heals the network and forces power losses, if chance has not produced the minimum of writes and power losses.
    fn ensure_minimum_events(&mut self) {
        self.heal();
        let at = self.rng.random_range(0..DNODES);
        if self.counts.power_losses < POWER_LOSSES_MIN && self.may_lose_power(at) {
            self.crash(at, true);
        }
    }

    /// Partitions dnode `at` from `others` in both directions.
    pub(super) fn partition(&mut self, at: usize, others: &[usize]) {
        let names: Vec<String> = others.iter().map(|other| format!("d{}", other + 1)).collect();
        self.note(at, format!("is cut off from {}", names.join(", ")));
        self.counts.partitions += 1;
        for other in others {
            self.network.partition(at + 1, other + 1);
            self.network.partition(other + 1, at + 1);
        }
    }

    /// Partitions dnode `at` from all others, so that no relay reaches it.
    pub(super) fn isolate(&mut self, at: usize) {
        self.partition(at, &(0..DNODES).filter(|other| *other != at).collect::<Vec<_>>());
    }

    /// Drops the messages from dnode `at` to `other`, in that direction only.
    pub(super) fn partition_one_way(&mut self, at: usize, other: usize) {
        self.note(at, format!("cannot reach d{}", other + 1));
        self.counts.partitions += 1;
        self.network.partition(at + 1, other + 1);
    }

    /// Returns whether a dnode may lose power now. With delayed syncs, only one machine may fail at a time, until it
    /// has caught up.
    fn may_lose_power(&self, at: usize) -> bool {
        let whole = |dnode: &Dnode| {
            let lacks = |role: &str| role == "unsynced" || role == "offline";
            let unsynced = |node: &Node| node.status.local_status().vnodes.iter().any(|vnode| lacks(&vnode.role));
            dnode.node().is_some_and(|node| !unsynced(&node))
        };
        let others = self.dnodes.iter().enumerate().filter(|(other, _)| *other != at);
        self.dnodes[at].is_alive()
            && (self.policy == FsyncPolicy::Always || others.clone().all(|(_, dnode)| whole(dnode)))
    }

    /// Kills a dnode or cuts its power, and schedules its restart after a random delay.
    pub(super) fn crash(&mut self, at: usize, power: bool) {
        if !self.dnodes[at].is_alive() {
            return;
        }
        let most_ms = *[30, 200, 1_000, 4_000].choose(&mut self.rng).expect("some");
        let after_ms = self.rng.random_range(0..most_ms);
        self.crash_for(at, power, after_ms);
    }

    /// Cuts the power of all machines at once. Unsynced writes may be lost from every log.
    fn black_out(&mut self) {
        let since = match self.policy {
            FsyncPolicy::Always => None,
            FsyncPolicy::Every { period_ms } => {
                Some(system::now_ms().saturating_sub(u64::from(period_ms) + SYNC_MARGIN_MS))
            }
            FsyncPolicy::Never => Some(0),
        };
        self.counts.blackouts += 1;
        for at in 0..DNODES {
            let after_ms = self.rng.random_range(0..4_000);
            self.take_down(at, true, after_ms);
        }
        since.into_iter().for_each(|since| self.ledger.mark_unknown_since(since));
    }

    /// Kills a dnode or cuts its power, and schedules its restart after `after_ms`.
    pub(super) fn crash_for(&mut self, at: usize, power: bool, after_ms: u64) {
        self.counts.power_losses += u64::from(power);
        self.counts.kills += u64::from(!power);
        self.take_down(at, power, after_ms);
    }

    fn take_down(&mut self, at: usize, power: bool, after_ms: u64) {
        self.note(at, format!("{}, for {after_ms} ms", if power { "loses its power" } else { "is killed" }));
        let seed = power.then(|| self.rng.random());
        self.dnodes[at].crash(seed);
        self.ledger.abandon_write(at + 1);
        self.restarts.insert(at, system::now_ms() + after_ms);
    }

    /// Asks a dnode to move a replica to a dnode that has none. The request may fail.
    pub(super) fn begin_move(&mut self, at: usize) {
        let Some(node) = self.dnodes[at].node() else { return };
        let catalog = node.catalog();
        let Some(database) = catalog.database(DATABASE) else { return };
        let vgroup = *database.vgroups.choose(&mut self.rng).expect("a database has vgroups");
        let mut dnodes: Vec<DnodeId> = catalog.vgroups[&vgroup].vnodes().map(|replica| replica.dnode).collect();
        let absent = (1..=DNODES as u32).map(DnodeId).find(|dnode| !dnodes.contains(dnode));
        let gone = self.rng.random_range(0..dnodes.len());
        dnodes[gone] = absent.expect("there are more dnodes than replicas");
        let change = CatalogChange::Redistribute { vgroup, dnodes: dnodes.clone() };
        let trace = self.trace.clone();
        let ledger = self.ledger.clone();
        self.dnodes[at].spawn(async move {
            let who = format!("d{}", at + 1);
            match node.plane().change_catalog(change).await {
                Ok(CatalogOutcome::Done) => {
                    ledger.record_move();
                    trace.note(who, format!("has vgroup {} moved to {dnodes:?}", vgroup.0));
                }
                Ok(_) => {}
                Err(error) => trace.note(who, format!("has nothing moved: {error}")),
            }
        });
    }

    /// Asks a dnode to split a vgroup. The request may fail.
    pub(super) fn begin_split(&mut self, at: usize) {
        let Some(node) = self.dnodes[at].node() else { return };
        let vgroups: Vec<VgroupId> = self.vgroups().into_keys().collect();
        let vgroup = *vgroups.choose(&mut self.rng).expect("a database has vgroups");
        if vgroups.len() >= VGROUPS_MAX {
            return;
        }
        let trace = self.trace.clone();
        self.dnodes[at].spawn(async move {
            let split = node.plane().change_catalog(CatalogChange::Split(vgroup)).await;
            let what = split.map_or_else(|error| format!("is not: {error}"), |_| "begins".to_owned());
            trace.note(format!("d{}", at + 1), format!("the split of vgroup {} {what}", vgroup.0));
        });
    }
}
