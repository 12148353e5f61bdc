//! VERIFY REPLICA. The cluster does the work.

use std::sync::Arc;

use model::plane::{Command, Reply};
use model::replication::verification::{Finding, Verification};
use model::{Result, fail};

use crate::statement::StatementContext;
use crate::values::{Rows, text_columns, text_rows};
use syntax::pgtype::OutputColumn;

const COLUMNS: [&str; 4] = ["db_name", "table_name", "status", "detail"];

/// Returns the result columns of VERIFY REPLICA.
pub(crate) fn columns() -> Arc<[OutputColumn]> {
    COLUMNS.iter().flat_map(|name| text_columns(name).to_vec()).collect()
}

/// Runs VERIFY REPLICA and returns one row for each finding.
pub(crate) async fn verify_replica(context: &StatementContext, request: Verification) -> Result<Rows> {
    let findings = match context.plane().admin(Command::VerifyReplica(request)).await? {
        Reply::Findings(findings) => findings,
        other => fail!(InternalError, "unexpected reply to VERIFY REPLICA: {other:?}"),
    };
    let row = |Finding { database, table, status, detail }| {
        vec![Some(database), table, Some(status.name().to_owned()), Some(detail)]
    };
    text_rows(&COLUMNS, findings.into_iter().map(row).collect(), "SELECT")
}
