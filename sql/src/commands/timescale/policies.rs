//! Adds and removes policies, and manages their jobs.

use model::policy::{JobKind, JobOptions, PolicyJob};
use model::schema::definition::Policy;
use model::schema::property::Property;
use model::{Result, error, fail};
use syntax::pgtype::PgType;
use syntax::statement::procedures::ProcedureKind;

use super::arguments::Arguments;
use super::{ProcedureCall, jobs, widths};
use crate::commands::streams::now_ms;
use crate::statement::internal_queries::parse_internal_query;
use crate::statement::literal_rows::{LiteralRows, TextRow};

const DAY_MS: u64 = 86_400_000;

/// The result of `alter_job`.
pub(super) const ALTERED_JOB_COLUMNS: [(&str, PgType); 13] = [
    ("job_id", PgType::INT4),
    ("schedule_interval", PgType::INTERVAL),
    ("max_runtime", PgType::INTERVAL),
    ("max_retries", PgType::INT4),
    ("retry_period", PgType::INTERVAL),
    ("scheduled", PgType::BOOL),
    ("config", PgType::JSONB),
    ("next_start", PgType::TIMESTAMPTZ),
    ("check_config", PgType::TEXT),
    ("fixed_schedule", PgType::BOOL),
    ("initial_start", PgType::TIMESTAMPTZ),
    ("timezone", PgType::TEXT),
    ("application_name", PgType::TEXT),
];

impl ProcedureCall<'_> {
    pub(super) async fn change_tiering(&mut self, is_added: bool) -> Result<bool> {
        let name = self.table.name.clone();
        if self.table.hypertable().is_none() || self.table.materialized_query().is_some() {
            fail!(WrongObjectType, "\"{name}\" is not a hypertable");
        }
        let age = self.arguments.milliseconds(self.context, "move_after").await?;
        match (is_added, self.table.hypertable_options().cold_after_ms) {
            (true, Some(_)) => {
                return self.skip(error!(DuplicateObject, "tiering policy already exists for \"{name}\"")).await;
            }
            (false, None) => {
                return self.skip(error!(UndefinedObject, "tiering policy not found for \"{name}\"")).await;
            }
            (true, None) if age.is_none() => fail!(InvalidParameterValue, "add_tiering_policy needs move_after"),
            (true, None) if !self.context.plane().catalog().cold.databases.contains_key(&self.database.id) => {
                return Err(error!(
                    ObjectNotInPrerequisiteState,
                    "database \"{}\" has no cold storage", self.database.name
                )
                .with_hint("Set COLD_STORAGE in ALTER DATABASE."));
            }
            (true, None) => drop(self.find_hypertable()?),
            (false, Some(_)) => {}
        }
        let mut table = self.edit();
        table.edit_hypertable_options(|options| options.cold_after_ms = age);
        self.store(table, &[]).await.map(|()| true)
    }

    pub(super) async fn change_job(&mut self, name: &str, kind: JobKind, is_added: bool) -> Result<bool> {
        let noun = kind.noun();
        let table = self.table.name.clone();
        if self.table.is_time_series() {
            let hint = format!("Use KEEP in ALTER DATABASE, or in ALTER STABLE {table}.");
            return Err(error!(FeatureNotSupported, "{name} is not supported for a time series").with_hint(hint));
        } else if self.find_hypertable()?.bucket_width.is_none() && kind == JobKind::Refresh {
            fail!(WrongObjectType, "\"{table}\" is not a continuous aggregate");
        }
        let exists = self.table.jobs().any(|job| job.kind == kind);
        let job = match (is_added, exists) {
            (true, true) => {
                return self.skip(error!(DuplicateObject, "{noun} policy already exists for \"{table}\"")).await;
            }
            (false, false) => {
                return self.skip(error!(UndefinedObject, "{noun} policy not found for \"{table}\"")).await;
            }
            (false, true) => None,
            (true, false) => {
                let policy = Policy { offsets: self.read_offsets(&self.arguments, kind).await?, schedule_ms: DAY_MS };
                Some(
                    self.read_options(PolicyJob {
                        id: kind.job_id(self.table.suid),
                        kind,
                        policy,
                        options: JobOptions::default(),
                    })
                    .await?,
                )
            }
        };
        self.store_job(kind, job).await.map(|()| true)
    }

    /// Runs `alter_job`, `run_job` or `delete_job`.
    pub(super) async fn manage_job(&mut self, name: &str, kind: ProcedureKind) -> Result<()> {
        let id = self.arguments.integer(self.context, "job_id").await?;
        let Some(mut job) = self.table.jobs().find(|job| Some(job.id) == id) else {
            self.context.warn("01000", &format!("{name} has no effect, because compression and tiering have no jobs"));
            return Ok(());
        };
        match kind {
            ProcedureKind::RunJob => jobs::run_policy(self.context, &self.database, &self.table, &job).await,
            ProcedureKind::DeleteJob => self.store_job(job.kind, None).await,
            _ => {
                if let Some(config) = self.arguments.text(self.context, "config").await? {
                    let keys = job.kind.offset_names().into_iter().flatten();
                    // A forgotten offset would open that side of the range.
                    if let Some(missing) = keys.clone().find(|key| !config.contains(&format!("\"{key}\""))) {
                        fail!(InvalidParameterValue, "config needs the key {missing}");
                    }
                    job.policy.offsets = self.read_offsets(&self.arguments.unpack_config(keys), job.kind).await?;
                }
                let job = self.read_options(job).await?;
                self.store_job(job.kind, Some(job)).await
            }
        }
    }

    /// Applies the arguments that are not NULL.
    async fn read_options(&self, mut job: PolicyJob) -> Result<PolicyJob> {
        let context = &*self.context;
        let given = &self.arguments;
        let options = &mut job.options;
        if let Some(schedule_ms) = given.milliseconds(context, "schedule_interval").await? {
            (job.policy.schedule_ms, options.months) = (schedule_ms, given.months(context, "schedule_interval").await?);
        }
        let initial_start = given.time(context, "initial_start").await?;
        options.initial_start_ms = match given.optional_flag(context, "fixed_schedule").await? {
            Some(false) => None,
            is_fixed => initial_start.or(options.initial_start_ms).or(is_fixed.map(|_| now_ms())),
        };
        if options.initial_start_ms.is_none() {
            options.months = 0;
        }
        if let Some(start) = given.time(context, "next_start").await?.or(initial_start) {
            options.next_start_ms = Some(start.max(now_ms()));
        }
        if let Some(name) = given.text(context, "timezone").await? {
            options.timezone = Some(syntax::pgvalue::TimeZone::parse(&name).map(|_| name)?);
        }
        if let Some(count) = given.integer(context, "max_retries").await? {
            options.max_retries = count.try_into().ok();
        }
        options.is_paused = given.optional_flag(context, "scheduled").await?.map_or(options.is_paused, |runs| !runs);
        options.max_runtime_ms =
            given.milliseconds(context, "max_runtime").await?.or(options.max_runtime_ms).filter(|limit| *limit > 0);
        options.retry_period_ms = given.milliseconds(context, "retry_period").await?.or(options.retry_period_ms);
        options.name = given.text(context, "job_name").await?.or(options.name.take());
        Ok(job)
    }

    async fn store_job(&mut self, kind: JobKind, job: Option<PolicyJob>) -> Result<()> {
        let mut table = self.edit();
        let mut hypertable = self.find_hypertable()?;
        let (policy, options) = job.map(|job| (job.policy, job.options)).unzip();
        *hypertable.policy_mut(kind) = policy;
        table.replace_property(Property::Hypertable(hypertable));
        table.edit_hypertable_options(|stored| stored.jobs[kind as usize] = options.unwrap_or_default());
        self.store(table, &[]).await
    }

    /// Returns the one row of `alter_job`.
    pub(super) async fn describe_job(&self) -> Result<Vec<TextRow>> {
        let id = self.arguments.required_text(self.context, "job_id").await?;
        let columns = ALTERED_JOB_COLUMNS.map(|(name, _)| name).join(", ");
        let query = parse_internal_query(&format!(
            "SELECT {columns} FROM (SELECT NULL::text AS check_config) AS one LEFT \
             JOIN timescaledb_information.jobs ON job_id = {id}"
        ))?;
        Ok(LiteralRows::read(self.context, self.context.run_query(&query, Vec::new()).await?).await?.rows)
    }

    async fn read_offsets(&self, arguments: &Arguments, kind: JobKind) -> Result<[Option<String>; 2]> {
        let [start, end] = kind.offset_names().map(Option::unwrap_or_default);
        let offsets = [arguments.interval(self.context, start).await?, arguments.interval(self.context, end).await?];
        if kind == JobKind::Retention && offsets[1].is_none() {
            fail!(InvalidParameterValue, "a retention policy needs drop_after");
        }
        widths::check_policy_window(self.context, &self.table, &offsets).await.map(|()| offsets)
    }
}
