//! Statements that manage replication links, and SUBSCRIBE, which the partner cluster uses to send requests to this
//! one. The cluster does the work.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, BinaryArray, RecordBatch};
use model::plane::{Command, Reply};
use model::replication::{Action, ReplicationCommand};
use model::{Error, Result, fail};

use crate::session::execute::text_columns;
use crate::session::{Parameter, Rows, Session};
use syntax::pgtype::{OutputColumn, PgType};

/// Returns the command tag of a replication statement.
pub(crate) const fn command_tag(order: &ReplicationCommand) -> &'static str {
    match order {
        ReplicationCommand::Create { .. } => "CREATE REPLICA",
        ReplicationCommand::Change(_, Action::Drop { .. }) => "DROP REPLICA",
        ReplicationCommand::Change(..) => "ALTER REPLICA",
        ReplicationCommand::DropSubscriber(_) => "DROP SUBSCRIBER",
        ReplicationCommand::TakeOver { .. } => "TAKE OVER",
    }
}

/// Returns the result columns of SUBSCRIBE.
pub(crate) fn subscribe_columns() -> Arc<[OutputColumn]> {
    text_columns("answer").iter().map(|column| OutputColumn { pg_type: PgType::BYTEA, ..column.clone() }).collect()
}

impl Session {
    /// Runs a statement that manages a replication link, and returns its command tag.
    pub(crate) async fn manage_replication(&mut self, order: ReplicationCommand) -> Result<String> {
        let tag = command_tag(&order);
        self.send_admin_command(Command::Replication(order), tag).await
    }

    /// Runs SUBSCRIBE, by which another cluster sends replication requests to this one. The encoded request is the only
    /// parameter, and the response is returned as one bytea value.
    pub(crate) async fn subscribe(&self, parameters: &[Parameter]) -> Result<Rows> {
        let [Parameter { value: Some(question), binary: true }] = parameters else {
            fail!(InvalidParameterValue, "SUBSCRIBE requires one bytea parameter in binary format");
        };
        let is_superuser = self.plane().catalog().principal(&self.current_user()).is_superuser();
        let command = Command::Subscribe { request: question.to_vec(), is_superuser };
        let answer: ArrayRef = match self.plane().admin(command).await? {
            Reply::Subscribed(answer) => Arc::new(BinaryArray::from_vec(vec![&answer])),
            other => fail!(InternalError, "unexpected reply to SUBSCRIBE: {other:?}"),
        };
        let batch = RecordBatch::try_from_iter([("answer", answer)]).map_err(Error::internal)?;
        let (schema, stream) = (batch.schema(), Box::pin(futures::stream::iter([Ok(batch)])));
        Ok(Rows { columns: subscribe_columns(), schema, stream, tag: "SELECT", binary: false })
    }
}
