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
        ("time", timestamp_column(rows, |of| Some(of.time_ms))),
        ("restore_to", timestamp_column(rows, |of| of.restore_to_ms)),
        ("db_name", text_column(rows, |of| of.database.clone())),
        ("statement", text_column(rows, |of| of.statement.clone())),
        ("cluster", text_column(rows, |of| format!("{:016x}", of.cluster))),
    ])
}

/// Returns the result of SHOW BACKUP SCHEDULES: one row for each schedule.
pub fn show_schedules(catalog: &Catalog, now_ms: i64) -> Result<RecordBatch> {
    let (names, all): (Vec<&String>, Vec<&Schedule>) = catalog.backup_schedules.iter().unzip();
    let state = |schedule: &Schedule| match (&schedule.status.failure, schedule.status.transaction) {
        (Some(_), _) => "failing",
        (None, Some(_)) => "running",
        (None, None) => "waiting",
    };
    build_batch([
        ("name", text_column(&names, |name| (*name).clone())),
        ("databases", text_column(&all, |of| of.databases.join(", "))),
        ("url", text_column(&all, |of| of.options.url.clone())),
        ("every_seconds", bigint_column(&all, |of| Some(of.every_s.into()))),
        ("keep_backups", bigint_column(&all, |of| Some(of.retention?.backups.into()))),
        ("keep_days", bigint_column(&all, |of| Some(of.retention?.days.into()))),
        ("state", text_column(&all, |of| state(of).to_owned())),
        ("last_backup", timestamp_column(&all, |of| of.status.succeeded_ms)),
        ("next_run", timestamp_column(&all, |of| Some(of.next_run_ms(now_ms)))),
        ("reason", text_column(&all, |of| of.status.failure.clone().unwrap_or_default())),
    ])
}
