//! Runs the retention and refresh policies of hypertables, on the leader of each table's vgroup.
//!
//! Policies that use the same table run in the order in which they became due. The others run concurrently.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::catalog::Database;
use model::catalog::relations::RelationGroup;
use model::plane::Command;
use model::policy::{JobHistory, JobKind, JobRun, PolicyJob};
use model::schema::Relation;
use model::schema::definition::Policy;
use model::{Result, Suid, error};
use parking_lot::Mutex;
use sql_context::catalogs::jobs::find_next_start;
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

/// The most jobs of each kind that run at a time on one dnode.
const RUNNING_JOBS_MAX: usize = 2;

type JobId = (JobKind, Suid);

/// A job that is due or running.
struct QueuedJob {
    id: JobId,
    /// The tables that it may read or write.
    tables: BTreeSet<Suid>,
    has_started: bool,
}

/// A job for which this dnode is responsible.
#[derive(Clone)]
struct OwnJob {
    table: PlainTable,
    job: PolicyJob,
    history: JobHistory,
    /// The end of the last run.
    ended_at: Instant,
}

impl OwnJob {
    fn may_run(&self) -> bool {
        !self.history.is_held && !self.job.options.is_paused
    }

    fn is_due(&self) -> bool {
        let next_start = find_next_start(&self.job, &self.history);
        let now = match self.history.runs.last() {
            // A jump of the clock must not prolong a pause.
            Some(last) if next_start != self.job.options.next_start_ms => {
                last.finished_ms + self.ended_at.elapsed().as_millis() as i64
            }
            _ => now_ms(),
        };
        self.may_run() && next_start <= Some(now)
    }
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
        let catalog = engine.plane.catalog();
        let mut before = std::mem::take(&mut self.clocks);
        let proven = engine.plane.proven_time_ms().map(|time_ms| PolicyClock::new(time_ms, true));
        for database in catalog.databases.values() {
            // Nobody has just added the policies that a start or a restore brings.
            let is_restored = catalog.presets.restored_ms.contains_key(&database.id);
            let is_added = !catalog.is_standby()
                && self.databases.as_ref().is_some_and(|known| known.contains(&database.id) || !is_restored);
            for (relation, PolicyJob { kind, policy, .. }) in list_jobs(database) {
                let kept =
                    before.remove(&(kind, relation.suid)).filter(|(known, _)| *known == policy).map(|(_, clock)| clock);
                let clock = proven
                    .or(kept)
                    .unwrap_or_else(|| PolicyClock::new(now_ms() - engine.plane.clock_lead_ms(), is_added));
                self.clocks.insert((kind, relation.suid), (policy, clock));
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

fn list_jobs(database: &Database) -> impl Iterator<Item = (&Arc<Relation>, PolicyJob)> {
    database.tables_of(RelationGroup::Hypertables).flat_map(|table| table.jobs().map(move |job| (table, job)))
}

/// The state of the policies that this dnode runs.
#[derive(Default)]
pub(super) struct PolicyScheduler(Mutex<BTreeMap<JobId, OwnJob>>);

impl PolicyScheduler {
    /// Returns an alert for each policy whose last run failed. A message can quote values, so it is left out.
    pub(super) fn list_problems(&self) -> Vec<String> {
        let describe = |OwnJob { table, history, .. }: &OwnJob| {
            let (code, _) = history.runs.last()?.error.as_ref()?;
            Some(format!("a policy of {}.{} fails with SQLSTATE {code}", table.database.name, table.relation.name))
        };
        self.0.lock().values().filter(|job| job.may_run()).filter_map(describe).collect()
    }

    pub(super) async fn run(self: &Arc<Self>, engine: &Arc<Engine>) {
        let mut tasks = TaskSet::new("policy");
        let mut queue: Vec<QueuedJob> = Vec::new();
        let mut clocks = JobClocks::default();
        clocks.update(engine);
        loop {
            tasks.wait_for_any(POLL_INTERVAL).await;
            clocks.update(engine);
            queue.retain(|job| !job.has_started || tasks.is_running(&job.id));
            let jobs = self.update_jobs(engine, &clocks);
            queue.retain(|job| job.has_started || jobs.get(&job.id).is_some_and(OwnJob::is_due));
            let queued: BTreeSet<JobId> = queue.iter().map(|job| job.id).collect();
            for (&id, own_job) in jobs.iter().filter(|(id, own_job)| !queued.contains(id) && own_job.is_due()) {
                queue.push(QueuedJob { id, tables: list_used_tables(id.0, &own_job.table), has_started: false });
            }
            for id in admit_jobs(&mut queue) {
                let Some(time_ms) = clocks.find_time(engine, id) else { continue };
                tasks.start(id, || Arc::clone(self).run_and_record(Arc::clone(engine), id, jobs[&id].clone(), time_ms));
            }
            let histories = jobs
                .into_iter()
                .map(|(id, own_job)| JobHistory { is_running: tasks.is_running(&id), ..own_job.history })
                .collect();
            let _ = engine.plane.admin(Command::PublishPolicyRuns(histories)).await;
        }
    }

    /// Follows the catalog and the leaders, and returns the jobs. One with a new range starts a new history.
    fn update_jobs(&self, engine: &Engine, clocks: &JobClocks) -> BTreeMap<JobId, OwnJob> {
        let catalog = engine.plane.catalog();
        let mut jobs = self.0.lock();
        let mut before = std::mem::take(&mut *jobs);
        for database in catalog.databases.values().filter(|_| !catalog.is_standby()) {
            let keeps_rows = catalog.presets.in_restore_grace_period(database.id, now_ms());
            for (relation, job) in list_jobs(database) {
                let is_own = engine.plane.is_leader(catalog.vgroup_of(database, relation.series()).id)
                    && catalog.check_writable(database.id, relation.suid).is_ok();
                let Some(table) = PlainTable::new(database, relation).filter(|_| is_own) else { continue };
                let id = (job.kind, relation.suid);
                let known = before.remove(&id).filter(|known| known.job.policy.offsets == job.policy.offsets);
                let (history, ended_at) = known
                    .map_or_else(|| (JobHistory::default(), Instant::now()), |known| (known.history, known.ended_at));
                let is_held = keeps_rows && job.kind == JobKind::Retention || clocks.find_time(engine, id).is_none();
                jobs.insert(
                    id,
                    OwnJob { table, history: JobHistory { id: job.id, is_held, ..history }, job, ended_at },
                );
            }
        }
        jobs.clone()
    }

    async fn run_and_record(
        self: Arc<Self>,
        engine: Arc<Engine>,
        id: JobId,
        OwnJob { table, job, .. }: OwnJob,
        time_ms: i64,
    ) {
        let started_ms = now_ms();
        let outcome = Box::pin(run_job(&engine, &table, &job, time_ms)).await;
        if let Some(own_job) =
            self.0.lock().get_mut(&id).filter(|own_job| own_job.job.policy.offsets == job.policy.offsets)
        {
            let error = outcome.err().map(|error| (error.state().code().to_owned(), error.to_string()));
            own_job.history.record(JobRun { started_ms, finished_ms: now_ms(), error });
            own_job.ended_at = Instant::now();
        }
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
        let hypertables = table.database.tables_of(RelationGroup::Hypertables);
        let sources = hypertables.filter(|source| reads_view || may_contain_name(&query, &source.name));
        used.extend(sources.map(|source| source.suid));
    }
    used
}

async fn run_job(engine: &Arc<Engine>, table: &PlainTable, job: &PolicyJob, time_ms: i64) -> Result<()> {
    let PlainTable { database, relation } = table;
    if job.kind == JobKind::Retention {
        // The policy may have been removed or extended through another dnode, or while the job was queued.
        let catalog = engine.plane.refresh().await?;
        let is_same = |newest: PolicyJob| newest.kind == job.kind && newest.policy.offsets == job.policy.offsets;
        if !catalog.relation(relation.suid).is_some_and(|(_, newest)| newest.jobs().any(is_same)) {
            return Ok(());
        }
    }
    let mut settings = vec![("lock_timeout".to_owned(), "10s".to_owned())];
    settings.extend(relation.time_zone().map(|zone| ("timezone".to_owned(), zone.clone())));
    let mut context =
        open_owner_session(engine, database, relation, &model::stream::SourceQuery { settings, ..Default::default() })
            .await?;
    context.now_us = Some(time_ms * 1000);
    let limit = job.options.max_runtime_ms.map_or(Duration::MAX, Duration::from_millis);
    let outcome = tokio::time::timeout(limit, jobs::run_policy(&mut context, database, relation, job)).await;
    context.release_transaction_locks();
    outcome.map_err(|_| error!(QueryCanceled, "the job has exceeded its max_runtime"))?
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
