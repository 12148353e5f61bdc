//! Adds a WAL archive, backups and a standby to a history, on an object store that also fails. At the end, each kind of
//! restore is checked against the ledger.

use std::path::Path;
use std::sync::Arc;

use archive::ListedBackup;
use model::SqlState;
use model::catalog::CatalogChange;
use model::plane::Command;
use model::recovery::backup::{BackupCommand, BackupOptions, RestoreCommand, RestoreOptions};
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::{DNODES, Driver, SimResult, Simulation};
use crate::Settings;
use crate::peers::local::LocalNetwork;
use crate::tests::dnode::{read, try_read};
use crate::tests::simulation::dnode::Dnode;
use crate::tests::simulation::ledger::{DATABASE, METERS, Row};
use crate::tests::simulation::store::SimulatedStore;
use crate::tests::simulation::system;

const URL: &str = "store";
const RESTORED: &str = "restored";

/// The dnode index of the standby.
const STANDBY: usize = DNODES;

/// The object store and the standby of a history that has them.
pub(super) struct RecoverySetup {
    store: Arc<SimulatedStore>,
    /// The standby, which is a single-dnode cluster.
    pub(super) standby: Dnode,
    /// Whether all clocks stay correct, so that point-in-time restores can be checked.
    pub(super) correct_clocks: bool,
}

impl RecoverySetup {
    pub(super) fn new(directory: &Path, store: Arc<SimulatedStore>, true_clocks: bool) -> Self {
        let settings = Settings { first_ep: String::new(), ..super::settings(directory, STANDBY + 1) };
        let network = LocalNetwork::new().world(&settings).network;
        Self { standby: Dnode::new(STANDBY + 1, settings, network, store.clone()), store, correct_clocks: true_clocks }
    }
}

fn restore_command(replica: Option<u8>) -> RestoreCommand {
    let options = RestoreOptions { url: URL.to_owned(), replica, ..RestoreOptions::default() };
    RestoreCommand { options, ..RestoreCommand::default() }
}

/// Converts milliseconds since the epoch to milliseconds since the start of the history.
fn to_simulated_ms(epoch_ms: i64) -> u64 {
    system::now_ms().saturating_add_signed(epoch_ms - system::epoch_ms())
}

impl Simulation {
    fn run_backup_command(&mut self, at: usize, order: BackupCommand) -> SimResult {
        let what = format!("{order:?}");
        self.run_on(at, &what, |node| async move { node.jobs.execute_backup_command(order).await })?
            .map(drop)
            .map_err(|why| format!("{what}: {why:?}"))
    }

    /// Enables the WAL archive and starts the standby. A flush while the object store is down must not leave a gap.
    pub(super) fn start_archive_and_standby(&mut self) -> SimResult {
        let Some(recovery) = &mut self.recovery else { return Ok(()) };
        let store = recovery.store.clone();
        recovery.standby.start();
        let database = self.newest_catalog().databases[DATABASE].id;
        self.run_backup_command(
            0,
            BackupCommand::Archive { database, url: Some(URL.to_owned()), interval_s: Some(1) },
        )?;
        store.start_outage(500);
        self.run_for(250)?;
        let flushed =
            self.run_on(0, "all is flushed", |node| async move { node.plane().admin(Command::Flush(database)).await })?;
        flushed.map_err(|why| why.to_string())?;
        self.run_for(1_500)?;
        if let Some(gap) = self.newest_catalog().recovery.archives[&database].gaps.first() {
            return Err(format!("the archive has a gap in peace: {}", gap.reason));
        }
        self.run_backup_command(
            STANDBY,
            BackupCommand::Restore(RestoreCommand { follow: true, ..restore_command(Some(1)) }),
        )?;
        store.set_flaky(true);
        Ok(())
    }

    /// Randomly takes down the object store or the standby, or starts a backup.
    pub(super) fn inject_recovery_fault(&mut self) {
        let Some(recovery) = &mut self.recovery else { return };
        match self.rng.random_range(0..20) {
            0 => {
                self.trace.note("store", "goes away");
                recovery.store.start_outage(self.rng.random_range(0..6_000));
            }
            1..4 => {
                self.trace.note("standby", "loses its power");
                recovery.standby.crash(Some(self.rng.random()));
                recovery.standby.start();
            }
            4 => {
                let dnode = &self.dnodes[self.rng.random_range(0..DNODES)];
                let Some(node) = dnode.node() else { return };
                self.trace.note(format!("d{}", dnode.number), "is asked for a backup");
                let options = BackupOptions { url: URL.to_owned(), ..BackupOptions::default() };
                dnode.spawn(async move {
                    node.jobs.execute_backup_command(BackupCommand::BackUp { databases: Vec::new(), options }).await
                });
            }
            _ => {}
        }
    }

    /// Restores the latest state, a backup and a point in time, and promotes the standby. Checks each against the
    /// ledger.
    pub(super) fn check_restores(&mut self) -> SimResult {
        let Some(recovery) = &self.recovery else { return Ok(()) };
        let true_clocks = recovery.correct_clocks;
        let database = self.newest_catalog().databases[DATABASE].id;
        recovery.store.set_flaky(false);
        recovery.store.start_outage(0);
        self.run_backup_command(0, BackupCommand::Archive { database, url: Some(URL.to_owned()), interval_s: None })?;
        self.run_until("the archive has a base", |run| {
            run.newest_catalog().recovery.archives[&database].bases_ms.is_some()
        })?;
        let gaps = self.newest_catalog().recovery.archives[&database].gaps.clone();
        gaps.iter().for_each(|gap| self.trace.note("archive", format!("has a gap: {}", gap.reason)));
        self.counts.gaps = gaps.len() as u64;
        self.restore(restore_command(None), (u64::MAX, u64::MAX))?;
        self.run_until("the standby is back", |run| run.dnode(STANDBY).node().is_some())?;
        self.run_backup_command(STANDBY, BackupCommand::Promote { force: false })?;
        let found = self.read_all(STANDBY, DATABASE)?;
        self.ledger.compare("the promoted standby", &found)?;
        if !true_clocks {
            return Ok(());
        }
        let found = self.run_on(0, "backups are listed", |node| async move {
            node.jobs.stores.open_store(URL)?.list_backups(Vec::new()).await
        })?;
        let complete: Vec<_> = found.iter().flatten().filter_map(ListedBackup::complete).collect();
        let backup = complete.choose(&mut self.rng).ok_or("the store has no backup")?;
        let moment = (to_simulated_ms(backup.moment.began_ms), to_simulated_ms(backup.moment.ended_ms));
        self.restore(RestoreCommand { backup: Some(backup.id.clone()), ..restore_command(Some(1)) }, moment)?;
        let time_ms = self.rng.random_range(complete[0].moment.ended_ms..system::epoch_ms());
        let restored = self.restore(
            RestoreCommand { time_ms: Some(time_ms), ..restore_command(Some(1)) },
            (to_simulated_ms(time_ms), to_simulated_ms(time_ms)),
        );
        let in_gap = gaps.iter().any(|gap| gap.from_ms < time_ms && Some(time_ms) < gap.to_ms);
        restored.or_else(|why| {
            if in_gap && why.contains(&format!("{:?}", SqlState::InvalidParameterValue)) { Ok(()) } else { Err(why) }
        })
    }

    /// Restores the database under another name, and checks it against the ledger as of some time.
    fn restore(&mut self, order: RestoreCommand, as_of: (u64, u64)) -> SimResult {
        let who = format!("what was restored as of {as_of:?}");
        self.run_backup_command(
            0,
            BackupCommand::Restore(RestoreCommand {
                database: Some((DATABASE.to_owned(), RESTORED.to_owned())),
                ..order
            }),
        )?;
        let found = self.read_all(0, RESTORED)?;
        self.ledger.compare_as_of(&who, &found, as_of)?;
        self.counts.restores += 1;
        let change = CatalogChange::DropDatabase { database: self.newest_catalog().databases[RESTORED].id };
        self.run_on(0, "it is dropped", |node| async move { node.plane().change_catalog(change).await })?
            .map(drop)
            .map_err(|why| why.to_string())
    }

    /// Reads all rows of a database through one dnode.
    pub(super) fn read_all(&mut self, at: usize, database: &'static str) -> SimResult<Vec<Row>> {
        self.run_on(at, "everything is read", |node| async move {
            let plane = node.plane();
            let catalog = node.catalog();
            let relation = &catalog.databases[database].relations[METERS];
            match try_read(&*plane, relation).await {
                // The dnode learned of a split only during the read. A SQL query starts again in this case too.
                Err(error) if error.state() == SqlState::SerializationFailure => read(&*plane, relation).await,
                rows => rows.expect("reads"),
            }
        })
    }
}
