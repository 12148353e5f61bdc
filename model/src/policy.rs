//! The jobs that run the policies of hypertables: their ids, their options and the records of their runs.

use serde::{Deserialize, Serialize};

use crate::Suid;
use crate::schema::Relation;
use crate::schema::definition::{Hypertable, Policy};

/// The kinds of policies. Jobs that are due together run in this order, so a refresh still finds its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum JobKind {
    /// Refreshes a continuous aggregate.
    Refresh,
    /// Deletes old rows.
    Retention,
}

impl JobKind {
    /// Returns the word for messages.
    #[must_use]
    pub const fn noun(self) -> &'static str {
        match self {
            Self::Refresh => "refresh",
            Self::Retention => "retention",
        }
    }

    /// Returns TimescaleDB's names for [`Policy::offsets`].
    #[must_use]
    pub const fn offset_names(self) -> [Option<&'static str>; 2] {
        match self {
            Self::Refresh => [Some("start_offset"), Some("end_offset")],
            Self::Retention => [None, Some("drop_after")],
        }
    }

    /// Returns the id of a table's job. TimescaleDB's users expect their own jobs to start at 1000.
    #[must_use]
    pub const fn job_id(self, table: Suid) -> i64 {
        1000 + 3 * table.0 as i64 + self as i64
    }
}

/// Returns the id of a table's other policies, which the storage engine applies without a job.
#[must_use]
pub const fn storage_policy_id(table: Suid) -> i64 {
    JobKind::Retention.job_id(table) + 1
}

/// The options of a job besides its [`Policy`]. Times are in milliseconds since the epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobOptions {
    /// `scheduled => false`.
    pub is_paused: bool,
    /// The origin of a fixed schedule. Without it, the interval counts from the end of the last run.
    pub initial_start_ms: Option<i64>,
    /// The interval of a fixed schedule, if that consists of months.
    pub months: u32,
    /// The time zone of the days and months of a fixed schedule.
    pub timezone: Option<String>,
    /// Overrides the schedule until a run has started at or after this time.
    pub next_start_ms: Option<i64>,
    /// The time after which a run is cancelled.
    pub max_runtime_ms: Option<u64>,
    /// The number of retries after which a failing job returns to its schedule.
    pub max_retries: Option<u32>,
    /// The pause before a retry.
    pub retry_period_ms: Option<u64>,
    /// The name that the views show.
    pub name: Option<String>,
}

/// A policy of a table, with its options.
#[derive(Clone, Debug)]
pub struct PolicyJob {
    /// The id that users see.
    pub id: i64,
    /// The kind of policy that the job runs.
    pub kind: JobKind,
    /// Its range and interval.
    pub policy: Policy,
    /// Its other options.
    pub options: JobOptions,
}

/// The runs of a job since a dnode has become responsible for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobHistory {
    /// The job.
    pub id: i64,
    /// Whether the job waits for a proven clock, or for the end of the grace period after a restore.
    pub is_held: bool,
    /// Whether it is running now.
    pub is_running: bool,
    /// The newest finished runs, oldest first.
    pub runs: Vec<JobRun>,
    /// The end of the last successful run.
    pub succeeded_ms: Option<i64>,
    /// The number of successful runs.
    pub successes: i64,
    /// The number of failed runs.
    pub failures: i64,
    /// The number of failures since the last success.
    pub recent_failures: u32,
}

/// One finished run of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRun {
    /// Its start.
    pub started_ms: i64,
    /// Its end.
    pub finished_ms: i64,
    /// The SQLSTATE and the message, if it failed.
    pub error: Option<(String, String)>,
}

impl JobHistory {
    const RUNS_MAX: usize = 16;

    /// Adds a run.
    pub fn record(&mut self, run: JobRun) {
        if run.error.is_some() {
            self.failures += 1;
            self.recent_failures += 1;
        } else {
            self.successes += 1;
            (self.succeeded_ms, self.recent_failures) = (Some(run.finished_ms), 0);
        }
        self.runs.push(run);
        self.runs.drain(..self.runs.len().saturating_sub(Self::RUNS_MAX));
    }
}

impl Hypertable {
    /// Returns the policy of a kind.
    pub const fn policy_mut(&mut self, kind: JobKind) -> &mut Option<Policy> {
        match kind {
            JobKind::Refresh => &mut self.refresh,
            JobKind::Retention => &mut self.retention,
        }
    }
}

impl Relation {
    /// Lists the jobs of a hypertable or continuous aggregate.
    pub fn jobs(&self) -> impl Iterator<Item = PolicyJob> {
        let policies = self
            .hypertable()
            .into_iter()
            .flat_map(|policies| [(JobKind::Refresh, &policies.refresh), (JobKind::Retention, &policies.retention)]);
        policies.filter_map(|(kind, policy)| {
            Some(PolicyJob {
                id: kind.job_id(self.suid),
                kind,
                policy: policy.clone()?,
                options: self.hypertable_options().jobs[kind as usize].clone(),
            })
        })
    }
}
