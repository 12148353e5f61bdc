//! Runs the retention and refresh policies of hypertables, on the leader of each table's vgroup.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use model::schema::definition::Policy;
use model::{Result, Suid};
use parking_lot::Mutex;
use sql_context::plain_table::PlainTable;
use tokio::time::Instant;

use crate::commands::streams::now_ms;
use crate::commands::streams::source::open_owner_session;
use crate::commands::timescale::jobs;
use crate::statement::Engine;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// A refresh runs first, while its rows still exist.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum JobKind {
    Refresh,
    Retention,
}

struct LastRun {
    policy: Policy,
    ended_at: Instant,
    problem: Option<String>,
}

/// The state of the policies that this dnode runs.
#[derive(Default)]
pub(super) struct PolicyScheduler(Mutex<BTreeMap<(JobKind, Suid), LastRun>>);

impl PolicyScheduler {
    /// Returns an alert for each policy whose last run failed.
    pub(super) fn list_problems(&self) -> Vec<String> {
        self.0.lock().values().filter_map(|run| run.problem.clone()).collect()
    }

    pub(super) async fn run(&self, engine: &Arc<Engine>) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let jobs = list_own_jobs(engine);
            self.0.lock().retain(|job, last| jobs.get(job).is_some_and(|(_, policy)| *policy == last.policy));
            for (job, (table, policy)) in jobs {
                let pause = |last: &LastRun| {
                    if last.problem.is_some() { RETRY_DELAY } else { Duration::from_millis(policy.schedule_ms) }
                };
                if self.0.lock().get(&job).is_some_and(|last| last.ended_at.elapsed() < pause(last)) {
                    continue;
                }
                // An error can quote values, so the alert leaves it out.
                let problem = Box::pin(run_job(engine, job.0, &table, &policy)).await.err().map(|error| {
                    format!(
                        "a policy of {}.{} fails with SQLSTATE {}",
                        table.database.name,
                        table.relation.name,
                        error.state().code()
                    )
                });
                self.0.lock().insert(job, LastRun { policy, ended_at: Instant::now(), problem });
            }
        }
    }
}

fn list_own_jobs(engine: &Engine) -> BTreeMap<(JobKind, Suid), (PlainTable, Policy)> {
    let (catalog, mut jobs) = (engine.plane.catalog(), BTreeMap::new());
    if catalog.is_standby() {
        return jobs;
    }
    for database in catalog.databases.values() {
        let may_delete = !catalog.presets.in_restore_grace_period(database.id, now_ms());
        for (relation, hypertable) in database.tables().filter_map(|table| Some((table, table.hypertable()?))) {
            let is_own = engine.plane.is_leader(catalog.vgroup_of(database, relation.series()).id)
                && catalog.check_writable(database.id, relation.suid).is_ok();
            for (kind, policy) in [(JobKind::Refresh, &hypertable.refresh), (JobKind::Retention, &hypertable.retention)]
            {
                jobs.extend(
                    PlainTable::new(database, relation)
                        .zip(policy.clone())
                        .filter(|_| is_own && (may_delete || kind == JobKind::Refresh))
                        .map(|job| ((kind, relation.suid), job)),
                );
            }
        }
    }
    jobs
}

async fn run_job(engine: &Arc<Engine>, kind: JobKind, table: &PlainTable, policy: &Policy) -> Result<()> {
    let PlainTable { database, relation } = table;
    let settings = vec![("lock_timeout".to_owned(), "10s".to_owned())];
    let mut context =
        open_owner_session(engine, database, relation, &model::stream::SourceQuery { settings, ..Default::default() })
            .await?;
    // A clock that has jumped ahead must not delete rows.
    context.now_us = Some((now_ms() - engine.plane.clock_lead_ms()) * 1000);
    let range = policy
        .offsets
        .each_ref()
        .map(|offset| Some(format!("now() - {}::interval", syntax::parser::quote_with(offset.as_ref()?, "'"))));
    let outcome = match (kind, relation.hypertable()) {
        (JobKind::Retention, Some(hypertable)) => {
            jobs::delete_rows(&mut context, database, relation, hypertable.time, range).await.map(drop)
        }
        _ => jobs::refresh_buckets(&mut context, database, relation, range).await,
    };
    context.release_transaction_locks();
    outcome
}
