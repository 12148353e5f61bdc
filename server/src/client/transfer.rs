//! The connection of `marigraph import` and `marigraph export`.

use std::pin::Pin;
use std::sync::mpsc::{Receiver, channel};

use bytes::Bytes;
use clap::Args;
use futures::{SinkExt, Stream, TryStreamExt};
use model::quote::quote_literal;
use model::{Error, Result, error};
use syntax::pgvalue::TimeZone;
use tokio_postgres::{Client, CopyInSink, SimpleQueryMessage};

use super::server_error_or;
use crate::import::QueryRunner;

/// The server of an import, an export or a shell.
#[derive(Args, Debug)]
pub(crate) struct TransferServer {
    /// The connection URL of the server. The password may come from PGPASSWORD.
    #[arg(long, value_name = "URL", env = crate::config::URL_VARIABLE, hide_env_values = true)]
    #[arg(default_value = "postgresql://root@127.0.0.1:5433/postgres")]
    pub(crate) server: String,
}

/// A session whose syntax and output do not depend on the user's stored settings.
pub(crate) struct TransferSession {
    client: Client,
    notices: Receiver<String>,
}

/// A COPY FROM in progress. Dropping it cancels the statement.
pub(crate) struct CopyWriter(Pin<Box<CopyInSink<Bytes>>>);

fn convert_error(fault: tokio_postgres::Error) -> Error {
    server_error_or(&fault, |reason| error!(CannotConnectNow, "lost the connection to the server: {reason}"))
}

impl TransferServer {
    pub(crate) fn format_hosts(&self) -> Result<String> {
        Ok(super::format_hosts(&super::parse_config(&self.server)?))
    }

    pub(crate) async fn connect(&self, zone: TimeZone) -> Result<TransferSession> {
        let (sender, notices) = channel();
        let connected = super::connect(&super::parse_config(&self.server)?, sender).await;
        let client = connected.map_err(super::explain_login_failure)?;
        let settings = format!(
            "SET dialect = 'postgresql'; SET DateStyle = 'ISO'; SET IntervalStyle = 'postgres'; \
             SET extra_float_digits = 1; SET client_min_messages = 'notice'; SET TimeZone = {}",
            quote_literal(&zone.name())
        );
        client.batch_execute(&settings).await.map_err(convert_error)?;
        Ok(TransferSession { client, notices })
    }
}

impl TransferSession {
    /// Prepares a query, to learn the names and types of its columns.
    pub(crate) async fn describe(&self, query: &str) -> Result<tokio_postgres::Statement> {
        self.client.prepare(query).await.map_err(convert_error)
    }

    pub(crate) async fn begin_copy(&self, statement: &str) -> Result<CopyWriter> {
        Ok(CopyWriter(Box::pin(self.client.copy_in(statement).await.map_err(convert_error)?)))
    }

    /// Runs a COPY TO, and returns its data.
    pub(crate) async fn copy_out(&self, statement: &str) -> Result<impl Stream<Item = Result<Bytes>> + use<>> {
        Ok(self.client.copy_out(statement).await.map_err(convert_error)?.map_err(convert_error))
    }

    /// Returns the notices that have arrived since the last call.
    pub(crate) fn take_notices(&mut self) -> Vec<String> {
        self.notices.try_iter().collect()
    }
}

impl QueryRunner for TransferSession {
    async fn query_row(&mut self, statement: &str) -> Result<Option<Vec<String>>> {
        let messages = self.client.simple_query(statement).await.map_err(convert_error)?;
        Ok(messages.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => {
                Some((0..row.len()).map(|at| row.get(at).unwrap_or_default().to_owned()).collect())
            }
            _ => None,
        }))
    }
}

impl CopyWriter {
    pub(crate) async fn send(&mut self, data: Vec<u8>) -> Result<()> {
        self.0.send(data.into()).await.map_err(convert_error)?;
        // The task that writes to the socket runs on this thread.
        tokio::task::yield_now().await;
        Ok(())
    }

    /// Completes the statement, and returns the number of rows.
    pub(crate) async fn finish(mut self) -> Result<u64> {
        let unknown =
            |reason| error!(StatementCompletionUnknown, "the last rows may or may not have been written: {reason}");
        self.0.as_mut().finish().await.map_err(|fault| server_error_or(&fault, unknown))
    }
}
