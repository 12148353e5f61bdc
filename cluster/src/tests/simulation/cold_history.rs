//! Histories with cold storage. Rows are written and deleted during uploads, garbage is deleted without delay, and
//! dnodes fail. Every object that any replica needs must exist, and every replica must have exactly the expected rows.

use std::collections::BTreeSet;

use futures::FutureExt;
use model::catalog::CatalogChange;
use model::cold::ColdCommand;
use model::options::DatabaseOptions;
use model::plane::Command;
use model::write::Tables;
use model::{DatabaseId, TimeRange};
use rand::RngExt;

use super::driver::{Driver, SimResult};
use super::editor::{CHILDREN, Edit, SUPER};
use super::ledger::{DATABASE, Ledger};
use super::sites::{Site, Sites};
use super::transactions;
use crate::peers::recovery::ColdTask;

const URL: &str = "s3://cold";

#[derive(Clone, Copy, Debug)]
enum Episode {
    Nothing,
    Crash,
    Partition,
    Outage,
    Split,
    Recall,
}

struct ColdHistory<'a> {
    sites: &'a mut Sites,
    site: Site,
    database: DatabaseId,
    /// The table and key of each row that should exist.
    rows: BTreeSet<(&'static str, i64)>,
}

pub(super) fn run_history(sites: &mut Sites) -> SimResult {
    use Episode::{Crash, Nothing, Outage, Partition, Recall, Split};
    let site = sites.create_cluster(3, "")?;
    sites.create_database(
        site,
        DatabaseOptions { vgroups: 1, replica: 3, wal_level: 2, wal_fsync_period_ms: 0, ..Default::default() },
    )?;
    let mut history = ColdHistory { database: sites.database(site, DATABASE)?, sites, site, rows: BTreeSet::new() };
    history.sites.store.set_latency(100);
    history.configure(URL)?;
    let database = history.database;
    let variant = history.sites.rng.random_range(1..3);
    history.sites.retry(site, "a hypertable is created", |node| async move {
        transactions::create_table(&*node.plane(), database, variant).await
    })?;
    for episode in history.sites.shuffle(&[Nothing, Nothing, Crash, Crash, Partition, Outage, Split, Recall]) {
        history.sites.trace.note("episode", format!("{episode:?}"));
        history.run_episode(episode).map_err(|violation| format!("{episode:?}: {violation}"))?;
        history.sites.counts.episodes += 1;
    }
    Ok(())
}

impl ColdHistory<'_> {
    fn configure(&mut self, url: &str) -> SimResult {
        self.sites.run_command(
            self.site,
            &Command::Cold(ColdCommand::Configure(self.database, Some(url.to_owned()), Some(0))),
        )
    }

    fn edit(&mut self, table: &'static str, edit: Edit) -> SimResult {
        self.sites.retry(self.site, "a table is edited", |node| edit.apply(node, table))?;
        self.sites.trace.note(self.site, format!("{table} {edit:?}"));
        self.sites.counts.acknowledged += 1;
        match edit {
            Edit::Write { from, count } => self.rows.extend((from..from + count).map(|key| (table, key))),
            Edit::Delete { from, count } => {
                self.rows.retain(|row| !((table, from)..=(table, from + count)).contains(row))
            }
            other => unreachable!("{other:?}"),
        }
        Ok(())
    }

    /// Runs `work` on each open vnode of the database, and returns the results by dnode.
    fn visit_vnodes<T: Send + 'static>(
        &mut self,
        work: impl Fn(&storage::vnode::Vnode) -> T + Copy + Send + Sync + 'static,
    ) -> SimResult<Vec<Vec<T>>> {
        let visit = |at| {
            self.sites.run_on(at, "the vnodes are visited", move |node| async move {
                let vgroups = node.catalog().databases[DATABASE].vgroups.clone();
                vgroups
                    .into_iter()
                    .filter_map(|id| node.vnodes.replica(id)?.shard.vnode().ok())
                    .map(|vnode| work(&vnode))
                    .collect()
            })
        };
        self.site.dnodes().map(visit).collect()
    }

    /// Writes new rows, starts to offload them, and deletes some as soon as they are in the store.
    fn edit_during_upload(&mut self) -> SimResult {
        let table = CHILDREN[self.sites.rng.random_range(0..CHILDREN.len())];
        let from = self.sites.rng.random_range(0..200);
        self.edit(table, Edit::Write { from, count: 6 })?;
        let dnode = self.sites.dnode(self.site.first);
        let command = Command::Cold(ColdCommand::Offload(self.database));
        let plane = dnode.node().expect("it runs").plane();
        let before = self.sites.store.count_cold_writes();
        let offload = dnode.spawn(async move { drop(plane.admin(command).await) }).expect("it runs");
        self.sites
            .run_until("the upload ends", |sites| offload.is_finished() || sites.store.count_cold_writes() > before)?;
        self.edit(table, Edit::Delete { from, count: 1 })?;
        self.visit_vnodes(|vnode| vnode.compact().is_ok()).map(drop)
    }

    fn run_episode(&mut self, episode: Episode) -> SimResult {
        let site = self.site;
        self.edit_during_upload()?;
        match episode {
            Episode::Nothing => {}
            Episode::Crash => {
                let one = self.sites.rng.random_range(site.dnodes());
                let dnodes = if self.sites.rng.random_bool(0.5) { one..one + 1 } else { site.dnodes() };
                self.sites.crash(dnodes.clone());
                self.sites.start(dnodes)?;
            }
            Episode::Partition => {
                self.sites.partition(Site { size: 2, ..site }, Site { first: site.first + 2, size: 1 })
            }
            Episode::Outage => self.sites.store.start_outage(1500),
            Episode::Split => {
                let split = CatalogChange::Split(self.sites.catalog(site).databases[DATABASE].vgroups[0]);
                self.sites.run_on(site.first, "a split starts", |node| async move {
                    node.plane().change_catalog(split).await.is_ok()
                })?;
                self.sites.run_until("the split ends", |sites| sites.catalog(site).work.transactions.is_empty())?;
                self.sites.counts.splits += 1;
            }
            Episode::Recall => self.configure("").and_then(|()| self.configure(URL))?,
        }
        self.edit_during_upload()?;
        let database = self.database;
        let compacted = (matches!(episode, Episode::Partition) || self.sites.rng.random()).then_some(TimeRange::ALL);
        self.sites.retry(site, "the runs are offloaded", |node| async move {
            node.jobs.cold.offload(database, compacted).await
        })?;
        for at in site.dnodes() {
            self.sites.run_on(at, "garbage is collected", |node| async move {
                node.jobs.cold.perform(ColdTask::Collect(database)).await.is_ok()
            })?;
        }
        self.check_objects()?;
        self.sites.heal();
        self.check_rows()?;
        self.edit_hypertable()
    }

    /// Reads, updates and extends chunks that may be cold.
    fn edit_hypertable(&mut self) -> SimResult {
        let ledger = Ledger::default();
        for _ in 0..2 {
            self.sites.retry(self.site, "a counter is incremented", |node| {
                transactions::increment_once(node, ledger.clone())
            })?;
        }
        ledger.violation().map_or(Ok(()), Err)
    }

    fn check_objects(&mut self) -> SimResult {
        let usages = self.visit_vnodes(|vnode| vnode.cold_usage(None))?;
        let store = self.sites.store.open_without_faults(URL);
        let listing = store.list_cold_runs().now_or_never().expect("it does not wait").expect("it does not fail");
        let mut runs = usages.iter().flatten().flat_map(|usage| usage.runs.values().flatten());
        runs.try_for_each(|run| store.check_listed(&listing, run))
            .map_err(|error| format!("a replica needs it, but {error}"))
    }

    fn check_rows(&mut self) -> SimResult {
        let suid = self.sites.catalog(self.site).databases[DATABASE].relations[SUPER].suid;
        let mut counts: Vec<Option<u64>> = Vec::new();
        // Followers need some time to catch up.
        for _ in 0..60 {
            self.sites.run_for(500)?;
            let found = self.visit_vnodes(move |vnode| {
                vnode.resolve_range(suid, &Tables::All, TimeRange::ALL).ok().map(|all| all.counted)
            })?;
            counts = found.into_iter().map(|vnodes| vnodes.into_iter().sum()).collect();
            if counts.iter().all(|count| *count == Some(self.rows.len() as u64)) {
                self.sites.counts.compared_rows += self.rows.len() as u64;
                return Ok(());
            }
        }
        Err(format!("the dnodes have {counts:?} rows instead of {}", self.rows.len()))
    }
}
