//! `marigraph replica verify`: has the sink compare its contents with the source's, and turns the result into an exit code.

use clap::Args;
use model::verification::FindingStatus;
use model::{Result, error};
use tokio_postgres::SimpleQueryMessage;

use super::remote::{Server, message_table};
use super::{Answer, name, subject};

pub(super) const EXIT_CODES: &str = "Exit codes: 0 equal or repaired, 1 differences remain, 2 refused or failed, \
    3 not everything could be compared (the source is unreachable, or a link is behind).";

#[derive(Debug, Args)]
pub(crate) struct VerifyOptions {
    /// This replica. Left out: all.
    pub(super) id: Option<String>,
    /// These of its databases. Left out: all.
    database: Vec<String>,
    /// Make both sides equal. The source wins where they disagree; with only one direction, what only the sink has is deleted.
    #[arg(long)]
    repair: bool,
}

impl VerifyOptions {
    fn statement(&self) -> String {
        let replica = self.id.as_deref().map_or_else(|| "ALL".to_owned(), name);
        let databases = if self.database.is_empty() { String::new() } else { format!(" {}", subject(&self.database)) };
        format!("VERIFY REPLICA {replica}{databases}{}", if self.repair { " REPAIR" } else { "" })
    }

    pub(super) async fn answer(&self, sink: &Server) -> Result<Answer> {
        let (_, messages) = sink.query(&self.statement()).await?;
        let found = |status: FindingStatus| {
            let has_status = |message: &SimpleQueryMessage| matches!(message, SimpleQueryMessage::Row(row) if row.get("status") == Some(status.name()));
            messages.iter().any(has_status)
        };
        let (lines, damaged) = (message_table(&messages), found(FindingStatus::Different));
        if !damaged && found(FindingStatus::Unknown) {
            return Err(error!(StatementCompletionUnknown, "not everything could be compared")
                .with_detail(lines.join("\n"))
                .with_hint("Run it again when marigraph replica status says that the links are running"));
        }
        Ok(Answer { lines, damaged })
    }
}
