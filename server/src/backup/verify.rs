//! `marigraph replica verify`: makes the sink compare its data with the source's, and turns the result into an exit
//! code.

use clap::Args;
use model::quote::double_quote;
use model::replication::verification::FindingStatus;
use model::{Result, error};
use tokio_postgres::SimpleQueryMessage;

use super::remote::{ServerArgs, format_results};
use super::{CommandOutput, scope_clause};

pub(super) const EXIT_CODES: &str = "Exit codes: 0 equal or repaired, 1 differences remain, 2 rejected or failed, 3 \
    comparison incomplete (the source is unreachable, or replication is lagging).";

/// The arguments of `marigraph replica verify`.
#[derive(Debug, Args)]
pub(crate) struct VerifyOptions {
    /// The name of the replica. Defaults to all replicas.
    pub(super) id: Option<String>,
    /// The databases to compare. Defaults to all databases of the replica.
    database: Vec<String>,
    /// Repair the differences. The source wins conflicts. With one-way replication, rows that only the sink has are
    /// deleted.
    #[arg(long)]
    repair: bool,
}

impl VerifyOptions {
    fn statement(&self) -> String {
        let replica = self.id.as_deref().map_or_else(|| "ALL".to_owned(), double_quote);
        let databases =
            if self.database.is_empty() { String::new() } else { format!(" {}", scope_clause(&self.database)) };
        format!("VERIFY REPLICA {replica}{databases}{}", if self.repair { " REPAIR" } else { "" })
    }

    /// Runs VERIFY REPLICA at the sink, and returns its findings. Fails if no difference was found but the comparison
    /// is incomplete.
    pub(super) async fn execute(&self, sink: &ServerArgs) -> Result<CommandOutput> {
        let (_, messages) = sink.query(&self.statement()).await?;
        let found = |status: FindingStatus| {
            let has_status = |message: &SimpleQueryMessage| {
                matches!(message, SimpleQueryMessage::Row(row)
                    if row.get("status") == Some(status.name()))
            };
            messages.iter().any(has_status)
        };
        let lines = format_results(&messages);
        let damaged = found(FindingStatus::Different);
        if !damaged && found(FindingStatus::Unknown) {
            return Err(error!(StatementCompletionUnknown, "could not compare all data of the sink and the source")
                .with_detail(lines.join("\n"))
                .with_hint("Retry when marigraph replica status shows that replication is running"));
        }
        Ok(CommandOutput { lines, damaged })
    }
}
