//! Simulates a database with a remote WAL or a WAL archive, which moves from cluster to cluster through its object
//! store. Start reading at [`run_history`].
//!
//! Invariants:
//! - A takeover of a remote WAL recovers every acknowledged row, however the owner has ended, and also while it still
//!   runs.
//! - A restore recovers every acknowledged row after a clean shutdown and after DROP DATABASE.
//! - Both also recover deletes, drops, tags and TTLs as they were.
//! - The newest backup is the one made last, even with wrong clocks or rolled-back data directories. RESTORE uses it,
//!   and `delete` keeps it.
//! - `delete` keeps a dropped database, even if its name is reused.
//! - Whatever a copy or a rehearsed standby does, a new cluster restores production's rows and no others.
//! - A clock that jumps ahead makes no schedule delete a backup.

mod rehearsals;

use std::collections::BTreeSet;

use archive::{ListedBackup, Manifest, RetentionPolicy};
use model::catalog::CatalogChange;
use model::options::DatabaseOptions;
use model::plane::Command;
use model::recovery::backup::{BackupCommand, BackupOptions, RestoreCommand, RestoreOptions};
use model::{DatabaseId, SqlState};
use rand::RngExt;

use super::driver::{Driver, SimResult};
use super::editor::{CHILDREN, Contents, Edit};
use super::ledger::DATABASE;
use super::sites::{CLOCK_JUMP_DAYS, Site, Sites};
use super::system;

const URL: &str = "store";

/// The name of a database that is restored only to be compared.
const RESTORED: &str = "restored";

/// The delay before backups are deleted, long enough that backups interrupted by a crash no longer count as in
/// progress.
const DELETE_AFTER_MS: i64 = 3_600_000;

/// Every history runs each of these episodes once, in random order.
const EPISODES: [Episode; 10] = [
    Episode::Crash,
    Episode::OrderlyStop,
    Episode::DropDatabase,
    Episode::NameUsedAgain,
    Episode::WrongClock,
    Episode::TtlEnds,
    Episode::OlderDirectory,
    Episode::Copy,
    Episode::RehearsedPromotion,
    Episode::ClockJump,
];

/// One failure scenario within a history.
#[derive(Clone, Copy, Debug)]
enum Episode {
    Crash,
    OrderlyStop,
    DropDatabase,
    NameUsedAgain,
    WrongClock,
    TtlEnds,
    OlderDirectory,
    Copy,
    RehearsedPromotion,
    ClockJump,
}

/// The state of a history with a remote WAL or a WAL archive.
struct ArchiveHistory<'a> {
    sites: &'a mut Sites,
    /// The cluster that has the database now.
    owner: Site,
    /// Whether the database has a remote WAL rather than a WAL archive.
    has_remote_wal: bool,
}

/// Creates a database that is protected by an object store, and runs all episodes on it.
pub(super) fn run_history(sites: &mut Sites) -> SimResult {
    let size = sites.random_size();
    let remote = sites.rng.random_bool(0.5);
    sites.store.set_latency(5);
    let owner = sites.create_cluster(size, "")?;
    let mut archived = ArchiveHistory { sites, owner, has_remote_wal: remote };
    archived.create_database()?;
    for episode in archived.sites.shuffle(&EPISODES) {
        archived.sites.trace.note("episode", format!("{episode:?} at {}", archived.owner));
        let log = if remote { "a remote log" } else { "an archive" };
        archived.run_episode(episode).map_err(|violation| format!("{episode:?} with {log}: {violation}"))?;
        archived.sites.counts.episodes += 1;
    }
    Ok(())
}

impl ArchiveHistory<'_> {
    fn run_episode(&mut self, episode: Episode) -> SimResult {
        self.run_clients()?;
        match episode {
            Episode::Crash => self.crash(),
            Episode::OrderlyStop => self.orderly_stop(),
            Episode::DropDatabase => self.drop_and_restore(),
            Episode::NameUsedAgain => self.name_used_again(),
            Episode::WrongClock => self.wrong_clock(),
            Episode::TtlEnds => self.ttl_ends(),
            Episode::OlderDirectory => self.older_directory(),
            Episode::Copy => self.run_copy(),
            Episode::RehearsedPromotion => self.rehearse_promotion(),
            Episode::ClockJump => self.jump_clocks(),
        }?;
        self.sites.stop_clients()
    }

    /// Runs clients while individual requests to the object store fail. The clients are still connected when this
    /// returns.
    fn run_clients(&mut self) -> SimResult {
        self.sites.start_clients(self.owner);
        self.sites.store.set_flaky(true);
        self.sites.run_clients(1_500)?;
        self.sites.store.set_flaky(false);
        self.sites.await_write()
    }

    /// Stops the editors and returns the edited contents. The writers continue, and a remote WAL has all edits when
    /// this returns.
    fn finish_edits(&mut self) -> SimResult<Contents> {
        self.sites.stop_editors()?;
        let contents = self.sites.contents(self.owner, DATABASE)?;
        self.sites.await_write().map(|()| contents)
    }

    /// Crashes the owner. An archive continues after a restart. A remote WAL is taken over, sometimes while the
    /// restarted owner is running.
    fn crash(&mut self) -> SimResult {
        let old = self.owner;
        let edited = self.finish_edits()?;
        self.sites.crash(old.dnodes());
        if !self.has_remote_wal || self.sites.rng.random_bool(0.5) {
            self.sites.start(old.dnodes())?;
            self.sites.start_writers(old);
            self.sites.await_write()?;
        }
        if self.has_remote_wal {
            self.owner = self.sites.create_cluster(1, URL)?;
            self.sites.run_clients(600)?;
            self.sites.crash(old.dnodes());
            return self.compare("the takeover after a crash", DATABASE, &edited);
        }
        self.sites.stop_clients()?;
        self.restore_and_compare("the restore after a crash", &edited)
    }

    /// Shuts the owner down cleanly during writes, and never restarts it.
    fn orderly_stop(&mut self) -> SimResult {
        let edited = self.finish_edits()?;
        self.sites.stop(self.owner)?;
        self.move_to_new_cluster()?;
        self.compare("the recovery after an orderly stop", DATABASE, &edited)
    }

    /// Drops the database during writes, and restores it under the same name.
    fn drop_and_restore(&mut self) -> SimResult {
        let edited = self.finish_edits()?;
        self.drop_database(DATABASE)?;
        self.sites.stop_clients()?;
        self.restore(DATABASE, None)?;
        self.compare("the restore after DROP DATABASE", DATABASE, &edited)?;
        self.enable_archive()
    }

    /// Drops the database, then creates and backs up another with the same name. The old one must stay in the object
    /// store.
    fn name_used_again(&mut self) -> SimResult {
        let edited = self.finish_edits()?;
        self.sites.stop_clients()?;
        self.back_up()?;
        let old = (self.sites.catalog(self.owner).cluster_id, self.sites.database(self.owner, DATABASE)?);
        self.drop_database(DATABASE)?;
        self.sites.counts.acknowledged += self.sites.acknowledged();
        let old_ledger = std::mem::take(&mut self.sites.ledger);
        self.create_database()?;
        self.run_clients()?;
        self.check_newest_backup()?;
        let is_of_old =
            |backup: &&Manifest| backup.databases.iter().any(|saved| (backup.cluster, saved.slice.database.id) == old);
        let backups = self.backups()?;
        let backup = backups
            .iter()
            .filter(is_of_old)
            .max_by_key(|backup| backup.index)
            .ok_or("delete has removed all backups of a dropped database")?;
        self.restore(RESTORED, Some(backup.id.clone()))?;
        let ledger = std::mem::replace(&mut self.sites.ledger, old_ledger);
        self.compare("the last backup of a dropped database", RESTORED, &edited)?;
        self.sites.ledger = ledger;
        self.drop_database(RESTORED)
    }

    /// Makes one backup with a wrong clock, and the next with the correct one.
    fn wrong_clock(&mut self) -> SimResult {
        let at = self.sites.skew_clock(self.owner)?;
        self.sites.start_clients(self.owner);
        self.sites.run_clients(900)?;
        self.back_up()?;
        self.sites.set_clock(at, 0);
        self.run_clients()?;
        self.check_newest_backup()
    }

    /// Lets a table's TTL expire. A restore must not bring the table back.
    fn ttl_ends(&mut self) -> SimResult {
        let doomed = CHILDREN[0];
        self.sites.stop_clients()?;
        for edit in [Edit::Write { from: 0, count: 3 }, Edit::SetTtl(1)] {
            self.sites.retry(self.owner, "a table gets a TTL", |node| edit.apply(node, doomed))?;
        }
        // Timestamps in an archived database may still be ahead from a wrong clock, and a TTL counts from the timestamp
        // of the table's creation.
        self.sites.skip_days(CLOCK_JUMP_DAYS + 1)?;
        self.sites.run_command(self.owner, &Command::Trim(self.sites.database(self.owner, DATABASE)?))?;
        self.sites.start_writers(self.owner);
        let edited = self.finish_edits()?;
        if edited.has_table(doomed) {
            return Err(format!("{doomed} is not dropped, though its TTL has ended"));
        }
        self.sites.stop_clients()?;
        self.restore_and_compare("the restore after a TTL has ended", &edited)
    }

    /// Rolls the owner back to an older data directory, which does not know the newer backups in the object store.
    fn older_directory(&mut self) -> SimResult {
        let copies = self.sites.copy_directories(self.owner)?;
        let copied_ms = system::now_ms();
        self.run_clients()?;
        (0..self.sites.rng.random_range(2..12_u32)).try_for_each(|_| self.back_up())?;
        let edited = self.finish_edits()?;
        self.sites.restore_directories(self.owner, copies)?;
        self.sites.start_writers(self.owner);
        self.sites.run_clients(1_500)?;
        if self.has_remote_wal {
            // The object store has more data than the old directory, and the takeover must not lose any of it.
            self.sites.crash(self.owner.dnodes());
            self.move_to_new_cluster()?;
            return self.compare("the takeover from an older data directory", DATABASE, &edited);
        }
        // With an archive, the operator accepts the loss of writes made after the copy, and claims the store.
        self.sites.stop_clients()?;
        self.sites.ledger.mark_unknown_since(copied_ms);
        self.run_backup_command(BackupCommand::Claim(None))?;
        self.enable_archive()?;
        self.run_clients()?;
        self.check_newest_backup()
    }
}

/// Operator statements and comparisons.
impl ArchiveHistory<'_> {
    fn run_backup_command(&mut self, order: BackupCommand) -> SimResult {
        self.sites.run_command(self.owner, &Command::Recovery(order))
    }

    fn create_database(&mut self) -> SimResult {
        // A remote WAL survives a power loss at any WAL level.
        let (wal_level, replica) = if self.has_remote_wal { (1, 1) } else { (2, self.owner.size as u8) };
        let vgroups = self.sites.rng.random_range(1..=2);
        let options = DatabaseOptions { vgroups, replica, wal_level, wal_fsync_period_ms: 0, ..Default::default() };
        self.sites.create_database(self.owner, options)?;
        self.enable_archive()
    }

    /// Sets WAL_REMOTE or WAL_ARCHIVE, and waits for the first base backup.
    fn enable_archive(&mut self) -> SimResult {
        let owner = self.owner;
        let database = self.sites.database(self.owner, DATABASE)?;
        let url = Some(URL.to_owned());
        let linger_ms = Some(self.sites.rng.random_range(0..150));
        self.run_backup_command(match self.has_remote_wal {
            true => BackupCommand::Remote { database, url, topic: None, linger_ms },
            false => BackupCommand::Archive { database, url, interval_s: Some(2) },
        })?;
        self.sites.run_until("the archive has a base", |sites| has_base_backup(sites, owner, database))
    }

    fn back_up(&mut self) -> SimResult {
        let databases = vec![self.sites.database(self.owner, DATABASE)?];
        self.run_backup_command(BackupCommand::BackUp {
            databases,
            options: BackupOptions { url: URL.to_owned(), ..Default::default() },
        })
    }

    fn drop_database(&mut self, name: &str) -> SimResult {
        let database = self.sites.database(self.owner, name)?;
        self.sites.trace.note(self.owner, format!("drops database {name}"));
        self.sites.retry(self.owner, "DROP DATABASE", |node| async move {
            match node.plane().change_catalog(CatalogChange::DropDatabase { database }).await {
                // An earlier attempt with an unknown outcome has succeeded.
                Err(error) if error.state() == SqlState::InvalidCatalogName => Ok(()),
                other => other.map(drop),
            }
        })
    }

    /// Restores the database as `name`, either from one `backup` or to the latest state in the object store.
    fn restore(&mut self, name: &str, backup: Option<String>) -> SimResult {
        let options = RestoreOptions { url: URL.to_owned(), replica: Some(1), ..RestoreOptions::default() };
        let database = Some((DATABASE.to_owned(), name.to_owned()));
        self.sites.counts.restores += 1;
        self.run_backup_command(BackupCommand::Restore(RestoreCommand {
            options,
            database,
            backup,
            ..RestoreCommand::default()
        }))
    }

    /// Creates the successor of an owner that is down. It takes over the remote WAL, or restores from the archive.
    fn move_to_new_cluster(&mut self) -> SimResult {
        self.owner = self.sites.create_cluster(1, if self.has_remote_wal { URL } else { "" })?;
        if self.has_remote_wal {
            return Ok(());
        }
        self.restore(DATABASE, None)?;
        self.enable_archive()
    }

    /// Returns the complete backups in the store.
    fn backups(&mut self) -> SimResult<Vec<Manifest>> {
        let list = |node: std::sync::Arc<crate::Node>| async move {
            node.jobs.stores.open_store(URL)?.list_backups(Vec::new()).await
        };
        Ok(self
            .sites
            .retry(self.owner, "backups are listed", list)?
            .iter()
            .filter_map(ListedBackup::complete)
            .cloned()
            .collect())
    }

    /// Makes a backup, and deletes all but the newest. It must stay, and a restore must have every acknowledged row.
    fn check_newest_backup(&mut self) -> SimResult {
        let owner = self.owner;
        let edited = self.finish_edits()?;
        self.sites.stop_clients()?;
        self.sites.run_until("all backups have ended", |sites| sites.catalog(owner).work.transactions.is_empty())?;
        let older: BTreeSet<String> = self.backups()?.into_iter().map(|backup| backup.id).collect();
        self.back_up()?;
        let later_ms = self.sites.time_ms() + DELETE_AFTER_MS;
        self.sites.retry(owner, "old backups are deleted", |node| async move {
            node.jobs.stores.open_store(URL)?.delete(RetentionPolicy { newest: 1, days: 0 }, move || later_ms).await
        })?;
        if self.backups()?.iter().all(|backup| older.contains(&backup.id)) {
            return Err("delete has removed the backup that was made last".to_owned());
        }
        self.restore_and_compare("the restore of the newest backup", &edited)
    }

    /// Restores the latest state under another name, and compares it with the original.
    fn restore_and_compare(&mut self, who: &str, edited: &Contents) -> SimResult {
        self.restore(RESTORED, None)?;
        self.compare(who, RESTORED, edited)?;
        self.drop_database(RESTORED)
    }

    /// Checks that a database of the owner has every acknowledged row, and the edited tables as they were.
    fn compare(&mut self, who: &str, database: &'static str, edited: &Contents) -> SimResult {
        let rows = self.sites.rows(self.owner, database)?;
        self.sites.ledger.compare(who, &rows)?;
        let difference = edited.difference(&self.sites.contents(self.owner, database)?);
        difference.map_or(Ok(()), |difference| Err(format!("the original and {who} differ: {difference}")))
    }
}

fn has_base_backup(sites: &Sites, owner: Site, database: DatabaseId) -> bool {
    sites.catalog(owner).recovery.archives.get(&database).is_some_and(|archive| archive.bases_ms.is_some())
}
