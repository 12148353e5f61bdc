//! Statements that manage replication links, and SUBSCRIBE, which the partner cluster uses to send requests to this
//! one. The cluster does the work.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, BinaryArray, RecordBatch};
use model::plane::{Command, Reply};
use model::replication::ReplicationCommand;
use model::{Error, Result, fail};

use super::backup::send_admin_command;
use crate::statement::StatementContext;
use crate::statement::txn::read_only::replication_tag;
use crate::values::{Parameter, Rows, text_columns};
use syntax::pgtype::{OutputColumn, PgType};

/// Returns the result columns of SUBSCRIBE.
pub(crate) fn subscribe_columns() -> Arc<[OutputColumn]> {
    text_columns("answer").iter().map(|column| OutputColumn { pg_type: PgType::BYTEA, ..column.clone() }).collect()
}

/// Runs a statement that manages a replication link, and returns its command tag.
pub(crate) async fn manage_replication(context: &mut StatementContext, order: ReplicationCommand) -> Result<String> {
    let tag = replication_tag(&order);
    send_admin_command(context, Command::Replication(order), tag).await
}

/// Runs SUBSCRIBE, by which another cluster sends replication requests to this one. The encoded request is the only
/// parameter, and the response is returned as one bytea value.
pub(crate) async fn subscribe(context: &StatementContext, parameters: &[Parameter]) -> Result<Rows> {
    let [Parameter { value: Some(question), binary: true }] = parameters else {
        fail!(InvalidParameterValue, "SUBSCRIBE requires one bytea parameter in binary format");
    };
    let is_superuser = context.plane().catalog().principal(&context.current_user()).is_superuser();
    let command = Command::Subscribe { request: question.to_vec(), is_superuser };
    let answer: ArrayRef = match context.plane().admin(command).await? {
        Reply::Subscribed(answer) => Arc::new(BinaryArray::from_vec(vec![&answer])),
        other => fail!(InternalError, "unexpected reply to SUBSCRIBE: {other:?}"),
    };
    let batch = RecordBatch::try_from_iter([("answer", answer)]).map_err(Error::internal)?;
    let schema = batch.schema();
    let stream = Box::pin(futures::stream::iter([Ok(batch)]));
    Ok(Rows { columns: subscribe_columns(), schema, stream, tag: "SELECT", binary: false })
}
