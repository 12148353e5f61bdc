//! SHOW ARCHIVED DDL and SHOW BACKUP SCHEDULES.

use datafusion::arrow::array::RecordBatch;
use model::plane::{Command, Reply};
use model::recovery::backup::BackupCommand;
use model::recovery::ddl_log::{ArchivedDdl, DdlFilter};
use model::recovery::schedule::Schedule;
use model::{Catalog, DataPlane, Error, Result};

use super::backups::{bigint_column, build_batch, text_column, timestamp_column};

/// Returns the result of SHOW ARCHIVED DDL, which is read from the object stores.
pub async fn show_archived_ddl(plane: &dyn DataPlane, filter: DdlFilter) -> Result<RecordBatch> {
    match plane.admin(Command::Recovery(BackupCommand::ListDdl(filter))).await? {
        Reply::ArchivedDdl(rows) => ddl_batch(&rows),
        other => Err(Error::internal(format!("unexpected reply to SHOW ARCHIVED DDL: {other:?}"))),
    }
}

/// Builds a batch with one row for each archived DDL statement.
pub fn ddl_batch(rows: &[ArchivedDdl]) -> Result<RecordBatch> {
    build_batch([
        ("time", timestamp_column(rows, |ddl| Some(ddl.time_ms))),
        ("restore_to", timestamp_column(rows, |ddl| ddl.restore_to_ms)),
        ("db_name", text_column(rows, |ddl| ddl.database.clone())),
        ("statement", text_column(rows, |ddl| ddl.statement.clone())),
        ("cluster", text_column(rows, |ddl| format!("{:016x}", ddl.cluster))),
    ])
}

/// Returns the result of SHOW BACKUP SCHEDULES: one row for each schedule.
pub fn show_schedules(catalog: &Catalog, now_ms: i64) -> Result<RecordBatch> {
    let (names, schedules): (Vec<&String>, Vec<&Schedule>) = catalog.backup_schedules.iter().unzip();
    let state = |schedule: &Schedule| match (&schedule.status.failure, schedule.status.transaction) {
        (Some(_), _) => "failing",
        (None, Some(_)) => "running",
        (None, None) => "waiting",
    };
    build_batch([
        ("name", text_column(&names, |name| (*name).clone())),
        ("databases", text_column(&schedules, |schedule| schedule.databases.join(", "))),
        ("url", text_column(&schedules, |schedule| schedule.options.url.clone())),
        ("every_seconds", bigint_column(&schedules, |schedule| Some(schedule.every_s.into()))),
        ("keep_backups", bigint_column(&schedules, |schedule| Some(schedule.retention?.backups.into()))),
        ("keep_days", bigint_column(&schedules, |schedule| Some(schedule.retention?.days.into()))),
        ("state", text_column(&schedules, |schedule| state(schedule).to_owned())),
        ("last_backup", timestamp_column(&schedules, |schedule| schedule.status.succeeded_ms)),
        ("next_run", timestamp_column(&schedules, |schedule| Some(schedule.next_run_ms(now_ms)))),
        ("reason", text_column(&schedules, |schedule| schedule.status.failure.clone().unwrap_or_default())),
    ])
}
