//! Simulates an active-active pair whose clients change the same tables. Start reading at [`run_history`].
//!
//! Invariants:
//! - After the link heals, both sides become equal and both have every acknowledged row.
//! - The link resumes by itself. It may stay interrupted only after a data directory was rolled back. It then reports
//!   the reason, and the sides become equal when the database is added to a replica again.
//! - In `sync` mode, the other side has a row as soon as it is acknowledged.
//! - A table whose TTL has expired is dropped on both sides.

use model::SqlState;
use model::options::DatabaseOptions;
use model::plane::Command;
use model::replication::{Action, Alteration, Mode, ReplicationCommand, Url};
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::driver::{Driver, SimResult};
use super::editor::{CHILDREN, Edit, NORMAL};
use super::ledger::DATABASE;
use super::sites::{Site, Sites};
use super::system;

/// The name of the replica on both sides.
const REPLICA: &str = "r";

/// The timeout for both sides to become equal, and the interval between comparisons.
const CONVERGENCE_MS: u64 = 30_000;
const COMPARE_MS: u64 = 500;

/// The number of bursts of client work in an episode with a slow link.
const BURSTS: usize = 3;

/// Every history runs each of these episodes once, in random order.
const EPISODES: [Episode; 8] = [
    Episode::SlowLink,
    Episode::CutLink,
    Episode::Crash,
    Episode::OrderlyStop,
    Episode::WrongClock,
    Episode::TtlEnds,
    Episode::AddedAgain,
    Episode::OlderDirectory,
];

/// One failure scenario within a history. `EPISODE=name` selects a variant by its name.
#[derive(Clone, Copy, Debug)]
enum Episode {
    SlowLink,
    CutLink,
    Crash,
    OrderlyStop,
    WrongClock,
    TtlEnds,
    AddedAgain,
    OlderDirectory,
}

/// The state of a history with an active-active pair.
struct PairHistory<'a> {
    sites: &'a mut Sites,
    /// The site that an episode affects. The two sites swap roles at random between episodes.
    victim: Site,
    partner: Site,
    mode: Mode,
}

/// Pairs two clusters, and runs all episodes on them.
pub(super) fn run_history(sites: &mut Sites) -> SimResult {
    let mut pair = PairHistory::create(sites)?;
    for episode in pair.sites.shuffle(&EPISODES) {
        if pair.sites.rng.random_bool(0.5) {
            std::mem::swap(&mut pair.victim, &mut pair.partner);
        }
        pair.sites.trace.note("episode", format!("{episode:?} at {}", pair.victim));
        pair.run_episode(episode).map_err(|violation| format!("{episode:?}: {violation}"))?;
        pair.sites.counts.episodes += 1;
    }
    Ok(())
}

/// Returns ALTER REPLICA with ADD DATABASE or DROP DATABASE.
fn alter_replica(action: fn(Vec<String>) -> Action) -> Command {
    Command::Replication(ReplicationCommand::Change(Some(REPLICA.to_owned()), action(vec![DATABASE.to_owned()])))
}

impl<'a> PairHistory<'a> {
    fn create(sites: &'a mut Sites) -> SimResult<Self> {
        let size = sites.random_size();
        let mode = if sites.rng.random_bool(0.5) { Mode::Sync } else { Mode::Async };
        let victim = sites.create_cluster(size, "")?;
        let partner = sites.create_cluster(1, "")?;
        for site in [victim, partner] {
            // In `sync` mode a row survives a power loss whatever the WAL level.
            let wal_level = if mode == Mode::Sync && site.size == 1 { sites.rng.random_range(1..=2) } else { 2 };
            let vgroups = sites.rng.random_range(1..=2);
            let replica = site.size as u8;
            let options = DatabaseOptions { vgroups, replica, wal_level, wal_fsync_period_ms: 0, ..Default::default() };
            sites.create_database(site, options)?;
        }
        link_both_ways(sites, victim, partner, mode)?;
        Ok(Self { sites, victim, partner, mode })
    }

    fn run_episode(&mut self, episode: Episode) -> SimResult {
        self.start_clients();
        self.sites.run_clients(900)?;
        match episode {
            Episode::SlowLink => self.slow_link(),
            Episode::CutLink => self.cut_link(),
            Episode::Crash => self.crash(),
            Episode::OrderlyStop => self.orderly_stop(),
            Episode::WrongClock => self.wrong_clock(),
            Episode::TtlEnds => self.ttl_ends(),
            Episode::AddedAgain => self.added_again(),
            Episode::OlderDirectory => self.older_directory(),
        }?;
        self.converge()
    }

    fn start_clients(&mut self) {
        self.sites.start_clients(self.victim);
        self.sites.start_clients(self.partner);
    }

    /// Slows the link, so that each side changes tables that the other has already dropped. Later edits would hide a
    /// difference, so the sides are compared after each of several short bursts.
    fn slow_link(&mut self) -> SimResult {
        for _ in 0..BURSTS {
            self.converge()?;
            self.sites.slow_down(self.victim, self.partner);
            self.start_clients();
            self.sites.run_clients(1_500)?;
            self.sites.stop_clients()?;
            self.sites.run_clients(1_500)?;
        }
        Ok(())
    }

    /// Partitions the two sides while both keep writing.
    fn cut_link(&mut self) -> SimResult {
        self.sites.partition(self.victim, self.partner);
        self.sites.run_clients(3_000)?;
        self.check_sync_writes(self.partner)
    }

    /// Crashes a whole site, or one of its dnodes.
    fn crash(&mut self) -> SimResult {
        let one = self.sites.rng.random_range(self.victim.dnodes());
        let dnodes = if self.sites.rng.random_bool(0.5) { one..one + 1 } else { self.victim.dnodes() };
        self.sites.crash(dnodes.clone());
        self.check_sync_writes(self.partner)?;
        self.sites.run_clients(1_500)?;
        self.sites.start(dnodes)?;
        self.start_clients();
        self.sites.run_clients(900)
    }

    fn orderly_stop(&mut self) -> SimResult {
        self.sites.stop(self.victim)?;
        self.check_sync_writes(self.partner)?;
        self.sites.run_clients(1_500)?;
        self.sites.start(self.victim.dnodes())?;
        self.start_clients();
        self.sites.run_clients(900)
    }

    /// Makes one clock wrong for a few seconds. In some histories, only the partner has clients during that time.
    fn wrong_clock(&mut self) -> SimResult {
        self.sites.stop_clients()?;
        let at = self.sites.skew_clock(self.victim)?;
        self.sites.start_clients(self.partner);
        if self.sites.rng.random_bool(0.5) {
            self.sites.start_clients(self.victim);
        }
        self.sites.run_clients(2_500)?;
        self.sites.trace.note(format!("d{}", at + 1), "has the right time");
        self.sites.set_clock(at, 0);
        self.start_clients();
        self.sites.run_clients(900)
    }

    /// Gives three tables a TTL. During a partition, one side removes it from two of them, and then the TTL passes on
    /// both sides.
    fn ttl_ends(&mut self) -> SimResult {
        let [doomed, spared, _] = CHILDREN;
        self.converge()?;
        for table in [doomed, spared, NORMAL] {
            self.edit(self.victim, table, Edit::Write { from: 0, count: 3 })?;
            self.edit(self.victim, table, Edit::SetTtl(1))?;
        }
        self.converge()?;
        self.sites.partition(self.victim, self.partner);
        for table in [spared, NORMAL] {
            let site = if self.sites.rng.random_bool(0.5) { self.victim } else { self.partner };
            self.edit(site, table, Edit::SetTtl(0))?;
        }
        self.sites.skip_days(1)?;
        self.trim()?;
        self.sites.heal();
        let end = system::now_ms() + CONVERGENCE_MS;
        loop {
            self.converge()?;
            if !self.sites.contents(self.victim, DATABASE)?.has_table(doomed) {
                return Ok(());
            }
            if system::now_ms() > end {
                return Err(format!("{doomed} is not dropped, though its TTL has ended on both sides"));
            }
            self.trim()?;
            self.sites.run_for(COMPARE_MS)?;
        }
    }

    /// Removes the database from one side's replica for a while, so that this side receives no changes.
    fn added_again(&mut self) -> SimResult {
        self.sites.stop_clients()?;
        self.remove_database(self.victim)?;
        self.start_clients();
        self.sites.run_clients(1_500)?;
        self.add_database(self.victim)?;
        self.sites.run_clients(900)
    }

    /// Rolls one side back to an older data directory. The other side has all later writes, so no row may be lost.
    fn older_directory(&mut self) -> SimResult {
        let copies = self.sites.copy_directories(self.victim)?;
        self.start_clients();
        self.sites.run_clients(1_500)?;
        self.converge()?;
        self.sites.restore_directories(self.victim, copies)?;
        if self.sites.rng.random_bool(0.5) {
            self.start_clients();
        }
        self.sites.run_for(3_000)?;
        self.sites.stop_clients()?;
        self.await_agreement(|difference, reason| difference.is_none() || reason.is_some())?;
        if let Some(reason) = self.interruption() {
            self.sites.trace.note("link", reason);
            // The manual says that one side is enough.
            let victim = self.victim;
            let partner = self.partner;
            let choices = [vec![victim], vec![partner], vec![victim, partner]];
            let sinks = choices.choose(&mut self.sites.rng).expect("there are some");
            sinks.iter().try_for_each(|sink| self.remove_database(*sink))?;
            sinks.iter().try_for_each(|sink| self.add_database(*sink))?;
        }
        Ok(())
    }

    fn remove_database(&mut self, sink: Site) -> SimResult {
        self.sites.run_command(sink, &alter_replica(Action::Remove))
    }

    /// Adds the database to a replica. That is rejected if the source has dropped a table that came from the sink. The
    /// database is then added again on the other side too, as the hint advises.
    fn add_database(&mut self, sink: Site) -> SimResult {
        self.sites.trace.note(sink, "adds the database to its replica");
        let refusal = self.sites.retry(sink, "ADD DATABASE", |node| async move {
            match node.plane().admin(alter_replica(Action::Add)).await {
                Err(error) if error.state() == SqlState::ObjectNotInPrerequisiteState => Ok(Some(error)),
                other => other.map(|_| None),
            }
        })?;
        let Some(refusal) = refusal else { return Ok(()) };
        self.sites.trace.note(sink, refusal);
        let source = if sink == self.victim { self.partner } else { self.victim };
        self.remove_database(source)?;
        self.sites.run_command(sink, &alter_replica(Action::Add))?;
        // Clients keep dropping tables, so this can be rejected too.
        self.add_database(source)
    }

    /// Makes one edit. In `sync` mode during a partition, it is applied but not acknowledged.
    fn edit(&mut self, site: Site, table: &'static str, edit: Edit) -> SimResult {
        self.sites.trace.note(site, format!("{table} {edit:?}"));
        self.sites.retry(site, "a table is edited", |node| async move {
            match edit.apply(node, table).await {
                Err(error) if error.state() == SqlState::StatementCompletionUnknown => Ok(()),
                other => other,
            }
        })
    }

    /// Makes both sides drop the tables whose TTL has expired.
    fn trim(&mut self) -> SimResult {
        for site in [self.victim, self.partner] {
            let database = self.sites.database(site, DATABASE)?;
            self.sites.run_command(site, &Command::Trim(database))?;
        }
        Ok(())
    }

    /// In `sync` mode, checks that a site has every row that either side has acknowledged so far.
    fn check_sync_writes(&mut self, site: Site) -> SimResult {
        if self.mode != Mode::Sync {
            return Ok(());
        }
        let now_ms = system::now_ms();
        let rows = self.sites.rows(site, DATABASE)?;
        self.sites.ledger.compare_as_of(&format!("in sync mode {site}"), &rows, (now_ms, u64::MAX))
    }

    /// Stops the clients and heals the network. Both sides must become equal and have all acknowledged rows, and the
    /// link must be running.
    fn converge(&mut self) -> SimResult {
        self.sites.heal();
        self.sites.stop_clients()?;
        self.await_agreement(|difference, reason| difference.is_none() && reason.is_none())?;
        let rows = self.sites.rows(self.victim, DATABASE)?;
        self.sites.ledger.compare("the pair", &rows)
    }

    /// Waits until `is_settled` returns true. It receives the difference between the two sides, if any, and the reason
    /// why the link is interrupted, if it is.
    fn await_agreement(&mut self, is_settled: fn(Option<&str>, Option<&str>) -> bool) -> SimResult {
        let end = system::now_ms() + CONVERGENCE_MS;
        loop {
            self.sites.run_for(COMPARE_MS)?;
            let difference = self.difference()?;
            let reason = self.interruption();
            if is_settled(difference.as_deref(), reason.as_deref()) {
                return Ok(());
            }
            if system::now_ms() > end {
                return Err(match reason {
                    Some(reason) => format!("the link does not resume: {reason}"),
                    None => {
                        format!("the sides differ, and the link gives no reason: {}", difference.unwrap_or_default())
                    }
                });
            }
        }
    }

    /// Describes how the victim differs from its partner, if it does.
    fn difference(&mut self) -> SimResult<Option<String>> {
        let first = self.sites.contents(self.victim, DATABASE)?;
        let second = self.sites.contents(self.partner, DATABASE)?;
        if let Some(difference) = first.difference(&second) {
            return Ok(Some(difference));
        }
        let first = self.sites.rows(self.victim, DATABASE)?;
        let second = self.sites.rows(self.partner, DATABASE)?;
        Ok((first != second)
            .then(|| format!("the first has {} rows of the writers, the second {}", first.len(), second.len())))
    }

    /// Returns the reason that SHOW REPLICAS gives on either side, if the link is interrupted.
    fn interruption(&self) -> Option<String> {
        [self.victim, self.partner].into_iter().find_map(|site| {
            let catalog = self.sites.catalog(site);
            let reason = catalog.inbound(catalog.database(DATABASE)?.id)?.notes.values().next()?;
            Some(format!("{site}: {reason}"))
        })
    }
}

/// Makes two sites replicate the database to each other.
pub(super) fn link_both_ways(sites: &mut Sites, first: Site, second: Site, mode: Mode) -> SimResult {
    for (sink, source) in [(second, first), (first, second)] {
        let create = ReplicationCommand::Create {
            name: Some(REPLICA.to_owned()),
            url: Url(source.url()),
            databases: vec![DATABASE.to_owned()],
            options: vec![Alteration::Mode(mode)],
        };
        sites.run_command(sink, &Command::Replication(create))?;
    }
    Ok(())
}
