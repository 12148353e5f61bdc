//! The SQL contract as scripts: `cases/**.slt`, run over the wire protocol by [`Connection`].
//!
//! Values are compared as text, exactly as the server prints them. NULL is `NULL`, and an empty string is `(empty)`.
//! Each file has its own database. `statement error (42P01)` asserts an SQLSTATE.

use std::time::Duration;

use async_trait::async_trait;
use sqllogictest::{AsyncDB, DBOutput, DefaultColumnType};
use tokio_postgres::{Client, SimpleQueryMessage};

/// A client connection that runs the statements of a script.
pub struct Connection {
    client: Option<Client>,
}

impl Connection {
    /// Wraps an open connection.
    #[must_use]
    pub fn new(client: Client) -> Self {
        Self { client: Some(client) }
    }
}

/// A server error, formatted so that a script can match it.
#[derive(Debug)]
pub struct ServerError {
    sqlstate: Option<String>,
    text: String,
}

impl std::fmt::Display for ServerError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for ServerError {}

impl From<tokio_postgres::Error> for ServerError {
    fn from(error: tokio_postgres::Error) -> Self {
        let Some(db) = error.as_db_error() else {
            return Self { sqlstate: None, text: format!("{error:?}") };
        };
        let mut text = format!("{}: {}", db.code().code(), db.message());
        if let Some(tokio_postgres::error::ErrorPosition::Original(position)) = db.position() {
            text.push_str(&format!(" at {position}"));
        }
        for more in [db.detail(), db.hint(), db.where_()].into_iter().flatten() {
            text.push_str(&format!("; {more}"));
        }
        Self { sqlstate: Some(db.code().code().to_owned()), text }
    }
}

#[async_trait]
impl AsyncDB for Connection {
    type Error = ServerError;
    type ColumnType = DefaultColumnType;

    async fn run(&mut self, sql: &str) -> Result<DBOutput<Self::ColumnType>, ServerError> {
        let client = self.client.as_ref().expect("the connection is open");
        let mut rows = Vec::new();
        let mut width = None;
        let mut complete = 0;
        for message in client.simple_query(sql).await? {
            match message {
                SimpleQueryMessage::RowDescription(columns) => width = Some(columns.len()),
                SimpleQueryMessage::Row(row) => {
                    let shown = |i| match row.get(i) {
                        None => "NULL".to_owned(),
                        Some("") => "(empty)".to_owned(),
                        Some(text) => text.to_owned(),
                    };
                    rows.push((0..row.len()).map(shown).collect());
                }
                SimpleQueryMessage::CommandComplete(count) => complete = count,
                _ => {}
            }
        }
        Ok(match width {
            Some(width) => DBOutput::Rows { types: vec![DefaultColumnType::Any; width], rows },
            None => DBOutput::StatementComplete(complete),
        })
    }

    async fn shutdown(&mut self) {
        self.client.take();
    }

    fn engine_name(&self) -> &str {
        "marigraph"
    }

    async fn sleep(duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    fn error_sql_state(error: &ServerError) -> Option<String> {
        error.sqlstate.clone()
    }
}
