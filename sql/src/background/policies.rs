//! Runs the retention and refresh policies of hypertables, on the leader of each table's vgroup.
//!
//! Policies that use the same table run in the order in which they became due. The others run concurrently.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::catalog::Database;
use model::quote::quote_standard_literal;
use model::schema::Relation;
use model::schema::definition::Policy;
use model::{Result, Suid};
use parking_lot::Mutex;
use sql_context::plain_table::PlainTable;
use supervisor::TaskSet;
use tokio::time::Instant;

use super::policy_clock::PolicyClock;
use crate::commands::objects::dependents::may_contain_name;
use crate::commands::streams::now_ms;
use crate::commands::streams::source::open_owner_session;
use crate::commands::timescale::jobs;
use crate::statement::Engine;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The most jobs of each kind that run at a time on one dnode.
const RUNNING_JOBS_MAX: usize = 2;

/// A refresh runs first, while its rows still exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum JobKind {
    Refresh,
    Retention,
}

type JobId = (JobKind, Suid);

/// A job that is due or running.
struct QueuedJob {
    id: JobId,
    /// The tables that it may read or write.
    tables: BTreeSet<Suid>,
    has_started: bool,
}

struct LastRun {
    policy: Policy,
    ended_at: Instant,
    problem: Option<String>,
}

/// The clocks of all policies, including those that another dnode runs now.
#[derive(Default)]
struct JobClocks {
    clocks: BTreeMap<JobId, (Policy, PolicyClock)>,
    /// The databases at the last update.
    databases: Option<BTreeSet<model::DatabaseId>>,
}

impl JobClocks {
    fn update(&mut self, engine: &Engine) {
        let (catalog, mut before) = (engine.plane.catalog(), std::mem::take(&mut self.clocks));
        let proven = engine.plane.proven_time_ms().map(|time_ms| PolicyClock::new(time_ms, true));
        for database in catalog.databases.values() {
            // Nobody has just added the policies that a start or a restore brings.
            let is_restored = catalog.presets.restored_ms.contains_key(&database.id);
            let is_added = !catalog.is_standby()
                && self.databases.as_ref().is_some_and(|known| known.contains(&database.id) || !is_restored);
            for (kind, relation, policy) in list_policies(database) {
                let kept =
                    before.remove(&(kind, relation.suid)).filter(|(known, _)| known == policy).map(|(_, clock)| clock);
                let clock = proven
                    .or(kept)
                    .unwrap_or_else(|| PolicyClock::new(now_ms() - engine.plane.clock_lead_ms(), is_added));
                self.clocks.insert((kind, relation.suid), (policy.clone(), clock));
            }
        }
        self.databases = Some(catalog.databases.values().map(|database| database.id).collect());
    }

    fn find_time(&self, engine: &Engine, id: JobId) -> Option<i64> {
        let ((_, clock), now_ms) = (self.clocks.get(&id)?, now_ms() - engine.plane.clock_lead_ms());
        match id.0 {
            JobKind::Refresh => Some(clock.time_for_refresh(now_ms)),
            JobKind::Retention => clock.time_for_retention(now_ms),
        }
    }
}

fn list_policies(database: &Database) -> impl Iterator<Item = (JobKind, &Arc<Relation>, &Policy)> {
    let hypertables = database.tables().filter_map(|table| Some((table, table.hypertable()?)));
    hypertables.flat_map(|(table, hypertable)| {
        let policies = [(JobKind::Refresh, &hypertable.refresh), (JobKind::Retention, &hypertable.retention)];
        policies.into_iter().filter_map(move |(kind, policy)| Some((kind, table, policy.as_ref()?)))
    })
}

/// The state of the policies that this dnode runs.
#[derive(Default)]
pub(super) struct PolicyScheduler(Mutex<BTreeMap<JobId, LastRun>>);

impl PolicyScheduler {
    /// Returns an alert for each policy whose last run failed.
    pub(super) fn list_problems(&self) -> Vec<String> {
        self.0.lock().values().filter_map(|run| run.problem.clone()).collect()
    }

    pub(super) async fn run(self: &Arc<Self>, engine: &Arc<Engine>) {
        let mut tasks = TaskSet::new("policy");
        let mut queue: Vec<QueuedJob> = Vec::new();
        let mut clocks = JobClocks::default();
        clocks.update(engine);
        loop {
            tasks.wait_for_any(POLL_INTERVAL).await;
            clocks.update(engine);
            let mut jobs = list_own_jobs(engine);
            jobs.retain(|id, _| clocks.find_time(engine, *id).is_some());
            self.0.lock().retain(|id, last| jobs.get(id).is_some_and(|(_, policy)| *policy == last.policy));
            queue.retain(|job| if job.has_started { tasks.is_running(&job.id) } else { jobs.contains_key(&job.id) });
            let queued: BTreeSet<JobId> = queue.iter().map(|job| job.id).collect();
            for (&id, (table, _)) in jobs.iter().filter(|(id, _)| !queued.contains(id) && self.is_due(id)) {
                queue.push(QueuedJob { id, tables: list_used_tables(id.0, table), has_started: false });
            }
            for id in admit_jobs(&mut queue) {
                let (table, policy) = jobs[&id].clone();
                let Some(time_ms) = clocks.find_time(engine, id) else { continue };
                tasks.start(id, || Arc::clone(self).run_and_record(Arc::clone(engine), id, table, policy, time_ms));
            }
        }
    }

    fn is_due(&self, id: &JobId) -> bool {
        self.0.lock().get(id).is_none_or(|last| {
            let schedule = Duration::from_millis(last.policy.schedule_ms).max(POLL_INTERVAL);
            last.ended_at.elapsed() >= if last.problem.is_some() { RETRY_DELAY } else { schedule }
        })
    }

    async fn run_and_record(
        self: Arc<Self>,
        engine: Arc<Engine>,
        id: JobId,
        table: PlainTable,
        policy: Policy,
        time_ms: i64,
    ) {
        // An error can quote values, so the alert leaves it out.
        let problem = Box::pin(run_job(&engine, id.0, &table, &policy, time_ms)).await.err().map(|error| {
            let PlainTable { database, relation } = &table;
            format!("a policy of {}.{} fails with SQLSTATE {}", database.name, relation.name, error.state().code())
        });
        self.0.lock().insert(id, LastRun { policy, ended_at: Instant::now(), problem });
    }
}

/// Marks and returns the jobs that may start now, because no earlier job uses their tables.
fn admit_jobs(queue: &mut [QueuedJob]) -> Vec<JobId> {
    let mut running: Vec<JobKind> = queue.iter().filter(|job| job.has_started).map(|job| job.id.0).collect();
    let mut used_tables = BTreeSet::new();
    let mut admitted = Vec::new();
    for job in queue {
        let has_room = running.iter().filter(|kind| **kind == job.id.0).count() < RUNNING_JOBS_MAX;
        if !job.has_started && has_room && job.tables.is_disjoint(&used_tables) {
            job.has_started = true;
            running.push(job.id.0);
            admitted.push(job.id);
        }
        used_tables.extend(&job.tables);
    }
    admitted
}

/// Returns the table of a job, and all hypertables that a refresh may read. Through a view, it may read any.
fn list_used_tables(kind: JobKind, table: &PlainTable) -> BTreeSet<Suid> {
    let mut used = BTreeSet::from([table.relation.suid]);
    if let (JobKind::Refresh, Some(query)) = (kind, table.relation.as_view()) {
        let reads_view = table.database.views.values().any(|view| may_contain_name(&query, &view.name));
        let hypertables = table.database.tables().filter(|source| source.hypertable().is_some());
        let sources = hypertables.filter(|source| reads_view || may_contain_name(&query, &source.name));
        used.extend(sources.map(|source| source.suid));
    }
    used
}

fn list_own_jobs(engine: &Engine) -> BTreeMap<JobId, (PlainTable, Policy)> {
    let (catalog, mut jobs) = (engine.plane.catalog(), BTreeMap::new());
    if catalog.is_standby() {
        return jobs;
    }
    for database in catalog.databases.values() {
        let may_delete = !catalog.presets.in_restore_grace_period(database.id, now_ms());
        for (kind, relation, policy) in list_policies(database) {
            let is_own = engine.plane.is_leader(catalog.vgroup_of(database, relation.series()).id)
                && catalog.check_writable(database.id, relation.suid).is_ok();
            if is_own && (may_delete || kind == JobKind::Refresh) {
                jobs.extend(
                    PlainTable::new(database, relation).map(|table| ((kind, relation.suid), (table, policy.clone()))),
                );
            }
        }
    }
    jobs
}

async fn run_job(engine: &Arc<Engine>, kind: JobKind, table: &PlainTable, policy: &Policy, time_ms: i64) -> Result<()> {
    let PlainTable { database, relation } = table;
    let settings = vec![("lock_timeout".to_owned(), "10s".to_owned())];
    let mut context =
        open_owner_session(engine, database, relation, &model::stream::SourceQuery { settings, ..Default::default() })
            .await?;
    context.now_us = Some(time_ms * 1000);
    let range = policy
        .offsets
        .each_ref()
        .map(|offset| Some(format!("now() - {}::interval", quote_standard_literal(offset.as_ref()?))));
    let outcome = match (kind, relation.hypertable()) {
        (JobKind::Retention, Some(hypertable)) => {
            jobs::delete_rows(&mut context, database, relation, hypertable.time, range).await.map(drop)
        }
        _ => jobs::refresh_buckets(&mut context, database, relation, range).await,
    };
    context.release_transaction_locks();
    outcome
}

#[cfg(test)]
mod tests {
    use super::JobKind::{Refresh, Retention};
    use super::*;

    #[test]
    fn retention_waits_only_for_refreshes_of_its_table() {
        let jobs = [
            (Refresh, 11, 1),
            (Refresh, 12, 2),
            (Refresh, 13, 3),
            (Retention, 1, 1),
            (Retention, 3, 3),
            (Retention, 4, 4),
        ];
        let mut queue = Vec::from(jobs.map(|(kind, table, source)| QueuedJob {
            id: (kind, Suid(table)),
            tables: [Suid(table), Suid(source)].into(),
            has_started: false,
        }));
        assert_eq!(admit_jobs(&mut queue), [(Refresh, Suid(11)), (Refresh, Suid(12)), (Retention, Suid(4))]);
        assert_eq!(admit_jobs(&mut queue), []);
        queue.remove(0);
        assert_eq!(admit_jobs(&mut queue), [(Refresh, Suid(13)), (Retention, Suid(1))]);
    }
}
