//! Runs the statements of the command line on a server. One connection runs the statement, and a second one polls its
//! progress.

use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use clap::Args;
use model::{Result, error};
use tokio_postgres::{Client, SimpleQueryMessage};

use super::{CommandOutput, progress_bar};
use crate::client::{self, server_error_or};

/// The interval at which the server is polled for the progress of a backup or restore.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

const PROGRESS_QUERY: &str = "SELECT coalesce(sum(bytes_done), 0)::int8, coalesce(sum(bytes), 0)::int8, \
    coalesce(max(last_action_info), '')::text FROM information_schema.ins_transactions WHERE oper = $1";

/// The server that a command connects to.
#[derive(Debug, Args)]
pub(crate) struct ServerArgs {
    /// The connection URL of the server, with a superuser. The password may come from PGPASSWORD. sslmode and
    /// sslrootcert work as in libpq.
    #[arg(long, value_name = "URL", env = crate::config::URL_VARIABLE, hide_env_values = true)]
    #[arg(default_value = "postgresql://root@127.0.0.1:5433/postgres")]
    server: String,
}

/// Formats rows as a table with borders. The first row holds the column names.
fn format_table(rows: &[Vec<&str>]) -> Vec<String> {
    let Some(names) = rows.first() else { return Vec::new() };
    let width = |at: usize| rows.iter().map(|row| row[at].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..names.len()).map(width).collect();
    let rule = widths.iter().fold("+".to_owned(), |rule, width| format!("{rule}{}+", "-".repeat(width + 2)));
    let line = |row: &Vec<&str>| {
        row.iter().zip(&widths).fold("|".to_owned(), |line, (cell, width)| format!("{line} {cell:width$} |"))
    };
    [rule.clone(), line(names), rule.clone()].into_iter().chain(rows[1..].iter().map(line)).chain([rule]).collect()
}

/// Formats the result rows in a server's response as the lines of a text table.
pub(super) fn format_results(messages: &[SimpleQueryMessage]) -> Vec<String> {
    let rows = messages.iter().filter_map(|message| match message {
        SimpleQueryMessage::RowDescription(columns) => Some(columns.iter().map(|column| column.name()).collect()),
        SimpleQueryMessage::Row(row) => Some((0..row.len()).map(|at| row.get(at).unwrap_or_default()).collect()),
        _ => None,
    });
    format_table(&rows.collect::<Vec<_>>())
}

impl ServerArgs {
    pub(super) fn new(server: &str) -> Self {
        Self { server: server.to_owned() }
    }

    async fn connect(&self, notices: Sender<String>) -> Result<Client> {
        let away = |why| {
            error!(CannotConnectNow, "{why}")
                .with_hint("Specify the server as host:port or postgresql://user@host:port/database")
        };
        client::connect(&client::parse_config(&self.server)?, notices)
            .await
            .map_err(|fault| server_error_or(&fault, away))
    }

    /// Runs statements, and returns their notices followed by their rows as a table.
    pub(super) async fn execute(&self, statements: &str) -> Result<CommandOutput> {
        let (notices, messages) = self.query(statements).await?;
        Ok(CommandOutput { lines: [notices, format_results(&messages)].concat(), damaged: false })
    }

    /// Runs statements, and returns their notices and their results.
    pub(super) async fn query(&self, statements: &str) -> Result<(Vec<String>, Vec<SimpleQueryMessage>)> {
        let lost = |why| {
            error!(StatementCompletionUnknown, "{why}")
                .with_hint("The operation may still be running in the cluster. Check SHOW TRANSACTIONS")
        };
        let (notices, heard) = channel();
        let messages = self
            .connect(notices)
            .await?
            .simple_query(statements)
            .await
            .map_err(|fault| server_error_or(&fault, lost))?;
        Ok((heard.try_iter().collect(), messages))
    }

    /// Runs a query, and returns its rows.
    pub(super) async fn query_rows(&self, query: &str) -> Result<Vec<tokio_postgres::Row>> {
        let lost = |why| error!(CannotConnectNow, "{why}");
        self.connect(channel().0).await?.query_typed(query, &[]).await.map_err(|fault| server_error_or(&fault, lost))
    }

    /// Runs a statement like [`Self::execute`], and shows a progress bar meanwhile. `operation`, such as `backup`,
    /// selects the entries of SHOW TRANSACTIONS whose progress is shown.
    pub(super) async fn execute_with_progress(&self, statement: &str, operation: &str) -> Result<CommandOutput> {
        tokio::select! {
            answer = self.execute(statement) => answer,
            never = self.show_progress(operation) => never,
        }
    }

    /// Updates the progress bar until the future is dropped. If polling fails, the statement continues without a bar.
    async fn show_progress(&self, operation: &str) -> ! {
        let bar = progress_bar();
        if !bar.is_hidden()
            && let Ok(client) = self.connect(channel().0).await
        {
            while let Ok(row) = client.query_one(PROGRESS_QUERY, &[&operation]).await {
                let [done_bytes, total_bytes] = [0, 1].map(|at| row.get::<_, i64>(at).unsigned_abs());
                bar.set_length(total_bytes.max(1));
                bar.set_position(done_bytes);
                bar.set_message(row.get::<_, String>(2));
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        std::future::pending().await
    }
}
