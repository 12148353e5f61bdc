//! The episodes in which an operator tests a recovery beside production, or all clocks jump.

use model::recovery::schedule::{Retention, Schedule, ScheduleChange};

use super::*;

const JUMP_MS: i64 = CLOCK_JUMP_DAYS * 86_400_000;

impl ArchiveHistory<'_> {
    /// Runs a copy of the data directory. If it starts first, it owns the store until production claims it.
    pub(super) fn run_copy(&mut self) -> SimResult {
        if self.owner.size > 1 {
            self.orderly_stop()?;
        }
        let copy = self.sites.copy_site(self.owner)?;
        if self.sites.rng.random_ratio(1, 3) {
            self.sites.start(copy.dnodes())?;
            self.experiment(copy)?;
            self.sites.start(self.owner.dnodes())?;
            self.run_backup_command(BackupCommand::Claim(None))?;
            self.enable_archive()?;
        } else {
            self.sites.start(self.owner.dnodes())?;
            self.sites.start(copy.dnodes())?;
        }
        self.check_experiment(copy)
    }

    pub(super) fn rehearse_promotion(&mut self) -> SimResult {
        self.sites.stop_clients()?;
        let standby = self.sites.create_cluster(1, "")?;
        let options = RestoreOptions { url: URL.to_owned(), replica: Some(1), ..RestoreOptions::default() };
        for command in [
            BackupCommand::Restore(RestoreCommand { options, follow: true, ..RestoreCommand::default() }),
            BackupCommand::ArchiveCluster { url: Some(URL.to_owned()), interval_s: Some(1) },
            BackupCommand::Promote { force: false },
        ] {
            self.sites.run_command(standby, &Command::Recovery(command))?;
        }
        self.check_experiment(standby)
    }

    /// Writes rows that production never has, and tries to back them up.
    fn experiment(&mut self, site: Site) -> SimResult {
        self.sites.run_on(site.first, "a tester writes", |node| async move {
            let _ = Edit::Write { from: 9_000, count: 3 }.apply(node.clone(), CHILDREN[1]).await;
            let options = BackupOptions { url: URL.to_owned(), ..Default::default() };
            let _ =
                node.plane().admin(Command::Recovery(BackupCommand::BackUp { databases: Vec::new(), options })).await;
        })
    }

    fn check_experiment(&mut self, site: Site) -> SimResult {
        self.experiment(site)?;
        self.sites.stop(site)?;
        self.run_clients()?;
        let edited = self.finish_edits()?;
        self.sites.stop_clients()?;
        let production = self.owner;
        let database = self.sites.database(self.owner, DATABASE)?;
        self.sites.retry(production, "all is archived", |node| async move {
            node.jobs.archiver.await_segment(database).await
        })?;
        self.owner = self.sites.create_cluster(1, "")?;
        self.restore(DATABASE, None)?;
        self.compare("the default restore", DATABASE, &edited)?;
        self.sites.crash(std::mem::replace(&mut self.owner, production).dnodes());
        Ok(())
    }

    /// Runs a schedule with KEEP_DAYS while all clocks are far ahead.
    pub(super) fn jump_clocks(&mut self) -> SimResult {
        let owner = self.owner;
        let name = "daily".to_owned();
        self.sites.stop_clients()?;
        let older = self.backups()?;
        self.back_up()?;
        self.back_up()?;
        let mut before = self.backups()?;
        before.retain(|backup| !older.contains(backup));
        let schedule = Schedule {
            options: BackupOptions { url: URL.to_owned(), ..Default::default() },
            databases: vec![DATABASE.to_owned()],
            every_s: 86_400,
            retention: Some(Retention { backups: 1, days: 10 }),
            ..Schedule::default()
        };
        owner.dnodes().for_each(|at| self.sites.set_clock(at, JUMP_MS));
        self.sites.counts.wrong_clocks += 1;
        self.run_backup_command(BackupCommand::Schedule(ScheduleChange::Create {
            name: name.clone(),
            schedule,
            if_not_exists: true,
        }))?;
        self.sites.run_for(4_000)?;
        self.run_backup_command(BackupCommand::Schedule(ScheduleChange::Drop { name, if_exists: true }))?;
        owner.dnodes().for_each(|at| self.sites.set_clock(at, 0));
        let after = self.backups()?;
        if let Some(lost) = before.iter().find(|old| after.iter().all(|kept| kept.id != old.id)) {
            return Err(format!("a wrong clock has deleted backup {}", lost.id));
        }
        self.run_clients()?;
        self.check_newest_backup()
    }
}
