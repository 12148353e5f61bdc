//! Computes when the jobs of policies run next, and generates their views in `timescaledb_information`.

use chrono::{DateTime, Months};
use model::Result;
use model::access::{Object, Permission};
use model::catalog::Database;
use model::plane::{Command, Reply};
use model::policy::{JobHistory, JobKind, PolicyJob};
use model::schema::Relation;
use model::time::DAY_MS;
use syntax::pgvalue::TimeZone;

use super::rows::{Cell, RowsBuilder};
use super::{CatalogContext, visibility};

const DEFAULT_RETRY_PERIOD_MS: u64 = 10_000;
/// No job runs more often than this.
const PAUSE_MS_MIN: u64 = 1000;

/// Returns the time of a job's next run, or `None` if it is due because it has not run yet.
#[must_use]
pub fn find_next_start(job: &PolicyJob, history: &JobHistory) -> Option<i64> {
    let options = &job.options;
    let Some(last) = history.runs.last().filter(|last| Some(last.started_ms) >= options.next_start_ms) else {
        return options.next_start_ms;
    };
    let add_pause = |pause_ms: u64| last.finished_ms.saturating_add_unsigned(pause_ms.max(PAUSE_MS_MIN));
    if (1..=options.max_retries.unwrap_or(u32::MAX)).contains(&history.recent_failures) {
        return Some(add_pause(options.retry_period_ms.unwrap_or(DEFAULT_RETRY_PERIOD_MS)));
    }
    Some(find_fixed_start(job, last.finished_ms).unwrap_or_else(|| add_pause(job.policy.schedule_ms)))
}

/// Returns the first time of a fixed schedule after `after_ms`.
fn find_fixed_start(PolicyJob { policy, options, .. }: &PolicyJob, after_ms: i64) -> Option<i64> {
    let origin = options.initial_start_ms?;
    let period = i64::try_from(policy.schedule_ms.max(PAUSE_MS_MIN)).ok()?;
    let zone = options.timezone.as_deref().filter(|_| period % DAY_MS == 0).and_then(|name| TimeZone::parse(name).ok());
    let local_origin =
        origin.checked_add(zone.map_or(0, |zone| i64::from(zone.offset_at(origin.div_euclid(1000))) * 1000))?;
    let find_nth = |count: i64| {
        let local = match options.months {
            0 => local_origin.checked_add(count.checked_mul(period)?)?,
            months => {
                let months = Months::new(months.checked_mul(count.try_into().ok()?)?);
                DateTime::from_timestamp_millis(local_origin)?.checked_add_months(months)?.timestamp_millis()
            }
        };
        Some(zone.map_or(local, |zone| zone.local_to_epoch(local.div_euclid(1000)) * 1000 + local.rem_euclid(1000)))
    };
    let longest_period = period + i64::from(options.months) * DAY_MS;
    ((after_ms.checked_sub(origin)? / longest_period).max(0)..).map_while(find_nth).find(|start| *start > after_ms)
}

fn list_offsets(job: &PolicyJob) -> impl Iterator<Item = (&'static str, Option<&str>)> {
    job.kind
        .offset_names()
        .into_iter()
        .zip(&job.policy.offsets)
        .filter_map(|(name, offset)| Some((name?, offset.as_deref())))
}

/// Describes the policies of a table as options, for `\d+` and SHOW CREATE TABLE.
pub(super) fn describe_policies(table: &Relation) -> Vec<String> {
    let mut options = Vec::new();
    for job in table.jobs() {
        options.extend(list_offsets(&job).map(|(name, offset)| format!("{name}={}", offset.unwrap_or("none"))));
        options.extend(job.options.is_paused.then(|| format!("{}=paused", job.kind.noun())));
    }
    options.extend(
        table.hypertable_options().cold_after_ms.map(|age| format!("move_after={} days", age as f64 / DAY_MS as f64)),
    );
    options
}

pub(super) async fn add_rows(
    context: &CatalogContext,
    database: &Database,
    view: &str,
    rows: &mut RowsBuilder,
) -> Result<()> {
    let Reply::PolicyRuns(histories) = context.plane.admin(Command::PolicyRuns).await? else { return Ok(()) };
    let catalog = &context.catalog;
    for table in database.tables().filter(|table| visibility::is_listed(context, &Object::Relation(table.suid))) {
        for job in table.jobs() {
            let mut history = histories.iter().find(|history| history.id == job.id).cloned().unwrap_or_default();
            history.is_held |= catalog.is_standby() || catalog.check_writable(database.id, table.suid).is_err();
            let next_start = find_next_start(&job, &history).filter(|_| !job.options.is_paused && !history.is_held);

            let common = [
                ("job_id", job.id.into()),
                ("hypertable_schema", table.schema_name().into()),
                ("hypertable_name", table.local_name().into()),
                ("next_start", to_micros(next_start)),
            ];
            let owner = catalog.access.owner(database.id, &Object::Relation(table.suid));

            match view {
                "jobs" => rows.add(
                    describe_job(table, &job)
                        .into_iter()
                        .chain(common)
                        .chain(name_procedure(job.kind))
                        .chain([("owner", owner.into())]),
                ),
                "job_stats" => rows.add(summarize_runs(&job, &history).into_iter().chain(common)),
                // An error can quote values.
                _ => add_runs(
                    &job,
                    &history,
                    matches!(visibility::read_permission(context, database, table), Permission::Full),
                    rows,
                ),
            }
        }
    }
    Ok(())
}

fn to_micros(milliseconds: Option<impl TryInto<i64>>) -> Cell {
    milliseconds.and_then(|value| value.try_into().ok()).map(|value| value.saturating_mul(1000)).into()
}

fn name_procedure(kind: JobKind) -> [(&'static str, Cell); 2] {
    let name = if kind == JobKind::Refresh { "policy_refresh_continuous_aggregate" } else { "policy_retention" };
    [("proc_schema", "_timescaledb_functions".into()), ("proc_name", name.into())]
}

fn describe_job(
    table: &Relation,
    job @ PolicyJob { id, kind, policy, options }: &PolicyJob,
) -> Vec<(&'static str, Cell)> {
    let (title, key) = match kind {
        JobKind::Refresh => ("Refresh Continuous Aggregate", "mat_hypertable_id"),
        JobKind::Retention => ("Retention", "hypertable_id"),
    };
    let mut config = format!("\"{key}\": {}", table.suid.0);
    // Shorter keys come first in jsonb.
    for (name, offset) in list_offsets(job) {
        config = format!("\"{name}\": {}, {config}", offset.map_or("null".to_owned(), |offset| format!("{offset:?}")));
    }
    vec![
        ("application_name", options.name.clone().unwrap_or_else(|| format!("{title} Policy [{id}]")).into()),
        ("schedule_interval", to_micros(Some(policy.schedule_ms))),
        ("max_runtime", to_micros(options.max_runtime_ms.or(Some(0)))),
        ("max_retries", options.max_retries.map_or(-1, i64::from).into()),
        ("retry_period", to_micros(options.retry_period_ms.or(Some(DEFAULT_RETRY_PERIOD_MS)))),
        ("scheduled", (!options.is_paused).into()),
        ("fixed_schedule", options.initial_start_ms.is_some().into()),
        ("config", format!("{{{config}}}").into()),
        ("initial_start", to_micros(options.initial_start_ms)),
        ("timezone", options.timezone.clone().into()),
    ]
}

fn summarize_runs(job: &PolicyJob, history: &JobHistory) -> Vec<(&'static str, Cell)> {
    let states = [(history.is_running, "Running"), (job.options.is_paused, "Paused"), (history.is_held, "Waiting")];
    let last = history.runs.last();
    vec![
        ("job_status", states.into_iter().find(|(applies, _)| *applies).map_or("Scheduled", |(_, state)| state).into()),
        ("last_run_started_at", to_micros(last.map(|run| run.started_ms))),
        ("last_run_duration", to_micros(last.map(|run| run.finished_ms - run.started_ms))),
        ("last_run_status", last.map(|run| if run.error.is_some() { "Failed" } else { "Success" }).into()),
        ("last_successful_finish", to_micros(history.succeeded_ms)),
        ("total_runs", (history.successes + history.failures).into()),
        ("total_successes", history.successes.into()),
        ("total_failures", history.failures.into()),
    ]
}

fn add_runs(job: &PolicyJob, history: &JobHistory, shows_messages: bool, rows: &mut RowsBuilder) {
    let has_successes = rows.relation().name == "job_history";
    for run in history.runs.iter().filter(|run| has_successes || run.error.is_some()) {
        let (code, message) = run.error.clone().unzip();
        let cells = [
            ("job_id", job.id.into()),
            ("start_time", to_micros(Some(run.started_ms))),
            ("finish_time", to_micros(Some(run.finished_ms))),
            ("sqlerrcode", code.into()),
            ("err_message", message.filter(|_| shows_messages).into()),
        ];
        rows.add(
            cells
                .into_iter()
                .chain(name_procedure(job.kind))
                .chain(has_successes.then(|| ("succeeded", run.error.is_none().into()))),
        );
    }
}

#[cfg(test)]
mod tests {
    use model::policy::JobOptions;
    use model::schema::definition::Policy;

    use super::*;

    #[test]
    fn fixed_schedules_keep_the_local_time_and_the_day_of_the_month() {
        let parse =
            |text: &str| DateTime::parse_from_rfc3339(&format!("2026-{text}:00:00Z")).unwrap().timestamp_millis();
        for (hours, months, after, next) in [
            (24, 0, "03-28T04", "03-29T03"),
            (24, 0, "10-25T03", "10-25T04"),
            (12, 0, "03-29T03", "03-29T04"),
            (720, 1, "01-31T04", "02-28T04"),
            (720, 1, "07-30T00", "07-31T03"),
        ] {
            let options = JobOptions {
                initial_start_ms: Some(parse("01-31T04")),
                months,
                timezone: Some("Europe/Berlin".to_owned()),
                ..Default::default()
            };
            let job = PolicyJob {
                id: 1,
                kind: JobKind::Refresh,
                policy: Policy { offsets: [None, None], schedule_ms: hours * 3_600_000 },
                options,
            };
            assert_eq!(find_fixed_start(&job, parse(after)), Some(parse(next)), "after {after}");
        }
    }
}
