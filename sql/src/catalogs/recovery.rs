//! SHOW ARCHIVED DDL and SHOW BACKUP SCHEDULES.

use datafusion::arrow::array::RecordBatch;
use model::backup::Order;
use model::ddl_log::{ArchivedDdl, DdlFilter};
use model::plane::{Command, Reply};
use model::schedule::Schedule;
use model::{Catalog, DataPlane, Error, Result};

use super::backups::{batch, numbers, texts, times};

/// Returns the result of SHOW ARCHIVED DDL, which is read from the object stores.
pub(crate) async fn archived_ddl(plane: &dyn DataPlane, filter: DdlFilter) -> Result<RecordBatch> {
    match plane.admin(Command::Recovery(Order::ListDdl(filter))).await? {
        Reply::ArchivedDdl(rows) => ddl_batch(&rows),
        other => Err(Error::internal(format!("unexpected reply to SHOW ARCHIVED DDL: {other:?}"))),
    }
}

/// Builds a batch with one row for each archived DDL statement.
pub(crate) fn ddl_batch(rows: &[ArchivedDdl]) -> Result<RecordBatch> {
    batch([
        ("time", times(rows, |of| Some(of.time_ms))),
        ("restore_to", times(rows, |of| of.restore_to_ms)),
        ("db_name", texts(rows, |of| of.database.clone())),
        ("statement", texts(rows, |of| of.statement.clone())),
        ("cluster", texts(rows, |of| format!("{:016x}", of.cluster))),
    ])
}

/// Returns the result of SHOW BACKUP SCHEDULES: one row for each schedule.
pub(crate) fn schedules(catalog: &Catalog, now_ms: i64) -> Result<RecordBatch> {
    let (names, all): (Vec<&String>, Vec<&Schedule>) = catalog.backup_schedules.iter().unzip();
    let state = |schedule: &Schedule| match (&schedule.status.failure, schedule.status.transaction) {
        (Some(_), _) => "failing",
        (None, Some(_)) => "running",
        (None, None) => "waiting",
    };
    batch([
        ("name", texts(&names, |name| (*name).clone())),
        ("databases", texts(&all, |of| of.databases.join(", "))),
        ("url", texts(&all, |of| of.options.url.clone())),
        ("every_seconds", numbers(&all, |of| Some(of.every_s.into()))),
        ("keep_backups", numbers(&all, |of| Some(of.retention?.backups.into()))),
        ("keep_days", numbers(&all, |of| Some(of.retention?.days.into()))),
        ("state", texts(&all, |of| state(of).to_owned())),
        ("last_backup", times(&all, |of| of.status.succeeded_ms)),
        ("next_run", times(&all, |of| Some(of.next_run_ms(now_ms)))),
        ("reason", texts(&all, |of| of.status.failure.clone().unwrap_or_default())),
    ])
}
