//! Injects faults that leave a connected majority, and requires progress while they last.

use rand::seq::IndexedRandom;

use super::{DNODES, Driver, SimResult, Simulation};
use crate::tests::simulation::system;

/// The time within which writes must succeed again. It includes one write to each table.
const RECOVERY_MS: u64 = 5_500;

/// The duration of a slow copy, which spans two flushes, and the time within which its move must end.
const SLOW_COPY_MS: u64 = 9_000;
const SLOW_MOVE_MS: u64 = 2 * SLOW_COPY_MS;

/// A fault of the dnode that leads a vgroup.
#[derive(Clone, Copy, Debug)]
enum LastingFault {
    /// It refuses connections, but can open its own.
    ClosedPort,
    /// Its links lose all but the smallest messages.
    LargePacketsLost,
    /// The link to one other dnode loses all messages.
    CutLink,
    /// It refuses the connections of one other dnode.
    OneWayRefusal,
    FullDisk,
}

impl Simulation {
    /// Injects one fault, and requires that all dnodes with a working network serve writes before it is repaired.
    pub(super) fn test_lasting_fault(&mut self) -> SimResult {
        use LastingFault::{ClosedPort, CutLink, FullDisk, LargePacketsLost, OneWayRefusal};
        self.await_known_leaders()?;
        let (vgroup, places) = self.vgroups().pop_first().expect("a database has vgroups");
        let leader = places.into_iter().find(|at| self.is_leader(*at, vgroup)).ok_or("a new vgroup has no leader")?;
        let others: Vec<usize> = (0..DNODES).filter(|at| *at != leader).collect();
        let other = *others.choose(&mut self.rng).expect("there are other dnodes");

        let fault =
            *[ClosedPort, LargePacketsLost, CutLink, OneWayRefusal, FullDisk].choose(&mut self.rng).expect("some");
        self.note(leader, format!("has the lasting fault {fault:?}"));
        match fault {
            ClosedPort => others.iter().for_each(|other| self.network.refuse(other + 1, leader + 1)),
            LargePacketsLost => self.network.lose_large_messages(leader + 1),
            CutLink => self.partition(leader, &[other]),
            OneWayRefusal => self.network.refuse(other + 1, leader + 1),
            FullDisk => self.dnodes[leader].set_disk_full(true),
        }

        let serving = if matches!(fault, ClosedPort | LargePacketsLost) { others } else { (0..DNODES).collect() };
        let started = system::now_ms();
        self.await_writes(&serving)?;
        let took = system::now_ms() - started;
        self.trace.note("cluster", format!("serves again after {took} ms"));
        if took > RECOVERY_MS {
            return Err(format!("writes have failed for {took} ms under {fault:?}"));
        }

        self.heal();
        self.await_writes(&(0..DNODES).collect::<Vec<_>>())?;
        self.run_until("all links are sound", |run| {
            run.dnodes
                .iter()
                .filter_map(|dnode| dnode.node())
                .all(|node| node.context.world.network.link_faults().is_empty())
        })?;
        self.await_caught_up_replicas()
    }

    /// Runs until every replica could take over from its leader.
    fn await_caught_up_replicas(&mut self) -> SimResult {
        self.run_until("all replicas have caught up", |run| {
            let leaders = run.groups().into_iter().flatten().filter(|group| group.is_leader());
            leaders.filter(|group| group.caught_up_replicas(0) == group.membership().all).count() >= run.vgroups().len()
        })?;
        // One more write lets the leader of two replicas notice that.
        self.await_writes(&(0..DNODES).collect::<Vec<_>>())
    }

    /// Runs until each of these dnodes has written to all its tables in a row.
    fn await_writes(&mut self, dnodes: &[usize]) -> SimResult {
        self.ledger.reset_streaks();
        self.run_until("writes succeed", |run| dnodes.iter().all(|at| run.ledger.has_written_all_tables(at + 1)))
    }

    /// Moves a replica with a copy that outlasts several flushes.
    pub(super) fn test_slow_copy(&mut self) -> SimResult {
        self.run_until("the logs are purged", |run| {
            let replicas = run.dnodes.iter().filter_map(|dnode| dnode.node()).flat_map(|node| node.vnodes.replicas());
            let vgroups = run.vgroups();
            replicas
                .filter(|replica| vgroups.contains_key(&replica.id()))
                .all(|replica| replica.group.last_purged().is_some())
        })?;
        self.network.delay_snapshots(SLOW_COPY_MS);
        self.begin_move(0);
        self.run_until("the move has begun", |run| run.ledger.moves() > 0)?;

        let started = system::now_ms();
        self.await_writes(&(0..DNODES).collect::<Vec<_>>())?;
        self.run_until("the move has ended", |run| run.newest_catalog().work.transactions.is_empty())?;
        let took = system::now_ms() - started;
        self.heal();
        self.await_caught_up_replicas()?;
        if took > SLOW_MOVE_MS {
            Err(format!("a copy of {SLOW_COPY_MS} ms has made a move take {took} ms"))
        } else {
            Ok(())
        }
    }

    /// Repairs the network, and frees all disks.
    pub(super) fn heal(&mut self) {
        self.network.heal();
        self.dnodes.iter().for_each(|dnode| dnode.set_disk_full(false));
    }
}
