//! Adds a WAL archive, backups and a standby to a history, on an object store that also fails. At the end, each kind of
//! restore is checked against the ledger.

use std::path::Path;
use std::sync::Arc;

use archive::Found;
use model::SqlState;
use model::backup::{BackupOptions, Order, RestoreOptions, RestoreOrder};
use model::catalog::CatalogChange;
use model::plane::Command;
use rand::Rng;
use rand::seq::IndexedRandom;

use super::{Checked, DNODES, Driver, Simulation};
use crate::Settings;
use crate::peers::local::LocalNetwork;
use crate::tests::dnode::read;
use crate::tests::simulation::dnode::Dnode;
use crate::tests::simulation::ledger::{DATABASE, METERS, Row};
use crate::tests::simulation::store::Store;
use crate::tests::simulation::system;

const URL: &str = "store";
const RESTORED: &str = "restored";

/// The dnode index of the standby.
const STANDBY: usize = DNODES;

/// The object store and the standby of a history that has them.
pub(super) struct Protection {
    store: Arc<Store>,
    /// The standby, which is a single-dnode cluster.
    pub(super) standby: Dnode,
    /// Whether all clocks stay correct, so that point-in-time restores can be checked.
    pub(super) true_clocks: bool,
}

impl Protection {
    pub(super) fn new(directory: &Path, store: Arc<Store>, true_clocks: bool) -> Self {
        let settings = Settings { first_ep: String::new(), ..super::settings(directory, STANDBY + 1) };
        let network = LocalNetwork::new().world(&settings).network;
        Self { standby: Dnode::new(STANDBY + 1, settings, network, store.clone()), store, true_clocks }
    }
}

fn from_store(replica: Option<u8>) -> RestoreOrder {
    let options = RestoreOptions { url: URL.to_owned(), replica, ..RestoreOptions::default() };
    RestoreOrder { options, ..RestoreOrder::default() }
}

/// Converts milliseconds since the epoch to milliseconds since the start of the history.
fn simulated(epoch_ms: i64) -> u64 {
    system::now_ms().saturating_add_signed(epoch_ms - system::epoch_ms())
}

impl Simulation {
    fn order(&mut self, at: usize, order: Order) -> Checked {
        let what = format!("{order:?}");
        self.ask(at, &what, |node| async move { node.jobs.carry_out(order).await })?
            .map(drop)
            .map_err(|why| format!("{what}: {why:?}"))
    }

    /// Enables the WAL archive and starts the standby. A flush while the object store is down must not leave a gap.
    pub(super) fn protect(&mut self) -> Checked {
        let Some(own) = &mut self.protection else { return Ok(()) };
        let store = own.store.clone();
        own.standby.start();
        let database = self.newest().databases[DATABASE].id;
        self.order(0, Order::Archive { database, url: Some(URL.to_owned()), interval_s: Some(1) })?;
        store.go_away(500);
        self.go_on(250)?;
        let flushed =
            self.ask(0, "all is flushed", |node| async move { node.plane().admin(Command::Flush(database)).await })?;
        flushed.map_err(|why| why.to_string())?;
        self.go_on(1_500)?;
        if let Some(gap) = self.newest().recovery.archives[&database].gaps.first() {
            return Err(format!("the archive has a gap in peace: {}", gap.reason));
        }
        self.order(STANDBY, Order::Restore(RestoreOrder { follow: true, ..from_store(Some(1)) }))?;
        store.set_moody(true);
        Ok(())
    }

    /// Randomly takes down the object store or the standby, or starts a backup.
    pub(super) fn disturb_protection(&mut self) {
        let Some(own) = &mut self.protection else { return };
        match self.chance.random_range(0..20) {
            0 => {
                self.trace.note("store", "goes away");
                own.store.go_away(self.chance.random_range(0..6_000));
            }
            1..4 => {
                self.trace.note("standby", "loses its power");
                own.standby.crash(Some(self.chance.random()));
                own.standby.start();
            }
            4 => {
                let dnode = &self.dnodes[self.chance.random_range(0..DNODES)];
                let Some(node) = dnode.node() else { return };
                self.trace.note(format!("d{}", dnode.number), "is asked for a backup");
                let options = BackupOptions { url: URL.to_owned(), ..BackupOptions::default() };
                dnode.spawn(async move { node.jobs.carry_out(Order::BackUp { databases: Vec::new(), options }).await });
            }
            _ => {}
        }
    }

    /// Restores the latest state, a backup and a point in time, and promotes the standby. Checks each against the
    /// ledger.
    pub(super) fn recover(&mut self) -> Checked {
        let Some(own) = &self.protection else { return Ok(()) };
        let (true_clocks, database) = (own.true_clocks, self.newest().databases[DATABASE].id);
        own.store.set_moody(false);
        own.store.go_away(0);
        self.order(0, Order::Archive { database, url: Some(URL.to_owned()), interval_s: None })?;
        self.until("the archive has a base", |own| own.newest().recovery.archives[&database].bases_ms.is_some())?;
        let gaps = self.newest().recovery.archives[&database].gaps.clone();
        gaps.iter().for_each(|gap| self.trace.note("archive", format!("has a gap: {}", gap.reason)));
        self.counts.gaps = gaps.len() as u64;
        self.restore(from_store(None), (u64::MAX, u64::MAX))?;
        self.until("the standby is back", |own| own.dnode(STANDBY).node().is_some())?;
        self.order(STANDBY, Order::Promote { force: false })?;
        let found = self.read_all(STANDBY, DATABASE)?;
        self.ledger.compare("the promoted standby", &found)?;
        if !true_clocks {
            return Ok(());
        }
        let found = self.ask(0, "backups are listed", |node| async move {
            node.jobs.stores.archive(URL)?.backups(Vec::new()).await
        })?;
        let complete: Vec<_> = found.iter().flatten().filter_map(Found::complete).collect();
        let backup = complete.choose(&mut self.chance).ok_or("the store has no backup")?;
        let moment = (simulated(backup.moment.began_ms), simulated(backup.moment.ended_ms));
        self.restore(RestoreOrder { backup: Some(backup.id.clone()), ..from_store(Some(1)) }, moment)?;
        let time_ms = self.chance.random_range(complete[0].moment.ended_ms..system::epoch_ms());
        let restored = self.restore(
            RestoreOrder { time_ms: Some(time_ms), ..from_store(Some(1)) },
            (simulated(time_ms), simulated(time_ms)),
        );
        let in_gap = gaps.iter().any(|gap| gap.from_ms < time_ms && Some(time_ms) < gap.to_ms);
        restored.or_else(|why| {
            if in_gap && why.contains(&format!("{:?}", SqlState::InvalidParameterValue)) { Ok(()) } else { Err(why) }
        })
    }

    /// Restores the database under another name, and checks it against the ledger as of some time.
    fn restore(&mut self, order: RestoreOrder, as_of: (u64, u64)) -> Checked {
        let who = format!("what was restored as of {as_of:?}");
        self.order(
            0,
            Order::Restore(RestoreOrder { database: Some((DATABASE.to_owned(), RESTORED.to_owned())), ..order }),
        )?;
        let found = self.read_all(0, RESTORED)?;
        self.ledger.compare_as_of(&who, &found, as_of)?;
        self.counts.restores += 1;
        let change = CatalogChange::DropDatabase { database: self.newest().databases[RESTORED].id };
        self.ask(0, "it is dropped", |node| async move { node.plane().define(change).await })?
            .map(drop)
            .map_err(|why| why.to_string())
    }

    /// Reads all rows of a database through one dnode.
    pub(super) fn read_all(&mut self, at: usize, database: &'static str) -> Checked<Vec<Row>> {
        self.ask(at, "everything is read", |node| async move {
            read(&*node.plane(), &node.catalog().databases[database].relations[METERS]).await
        })
    }
}
