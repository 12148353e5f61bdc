//! A client's session: its settings, its transaction and the execution of its statements.
//!
//! The server drives a session: it calls [`Session::prepare`] and [`Session::execute`] for each parsed
//! statement. This module does not deal with sockets or protocol messages. Start reading at [`Session::execute`].

mod batch;
mod block;
mod block_variables;
mod compound;
mod control;
mod cursor;
mod execute;
mod named_statements;
mod prepare;
pub mod summary;
mod tick_parameters;
mod unsupported;

use std::sync::Arc;

use futures::future::BoxFuture;
use model::Result;

use crate::commands::dml::copy::finish_copy;
use crate::copy::CopyIn;
use crate::statement::{Engine, Login, StatementContext};
use sql_context::settings::Settings;
use syntax::statement::ParsedStatement;

pub use cursor::Cursors;
pub use named_statements::{NamedStatement, NamedStatements};

/// One client's session. It dispatches statements, and starts and ends their transactions.
pub struct Session {
    /// The user, settings and transaction under which statements run.
    pub context: StatementContext,
    /// The open cursors.
    pub cursors: Cursors,
    /// The named prepared statements.
    pub statements: NamedStatements,
    /// The settings as they were last reported to the client.
    reported_settings: Arc<Settings>,
    /// The settings at the start of the transaction, which ROLLBACK restores.
    rollback_settings: Arc<Settings>,
    /// The value of `now()` for a transaction that starts with the client's last message.
    message_start_us: Option<i64>,
}

impl Session {
    /// Starts a session for an authenticated user.
    ///
    /// # Errors
    ///
    /// If the database or a startup parameter is invalid, or if the cluster cannot accept the user now.
    pub fn open(engine: &Arc<Engine>, login: Login) -> BoxFuture<'_, Result<Self>> {
        Box::pin(async move {
            let context = StatementContext::open(engine, login).await?;
            Ok(Self {
                cursors: Cursors::new(&context),
                statements: NamedStatements::new(&context),
                reported_settings: context.settings(),
                rollback_settings: context.settings(),
                message_start_us: None,
                context,
            })
        })
    }

    /// Returns a statement that needs no parsing, if the message is a query that has a cached plan.
    pub fn find_cached_query(&mut self, text: &str) -> Option<ParsedStatement> {
        self.context.plans.find_cached_query(&self.context, text)
    }

    /// Caches the plan of the last query if it is worth it. Call it between messages, so that no result waits for it.
    pub fn cache_last_plan(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.context.plans.cache_last_plan(&self.context))
    }

    /// Writes the rows of a COPY FROM whose data has ended, and returns the command tag.
    ///
    /// # Errors
    ///
    /// An invalid last line, or an error from the write.
    pub fn finish_copy(&mut self, copy: CopyIn) -> BoxFuture<'_, Result<String>> {
        Box::pin(finish_copy(&mut self.context, copy))
    }

    /// Returns the changes since the last call to the settings that clients receive in ParameterStatus messages.
    pub fn take_parameter_changes(&mut self) -> Vec<(String, String)> {
        self.end_statement();
        self.context.refresh_read_only();
        let now = self.context.settings.snapshot();
        if Arc::ptr_eq(&now, &self.reported_settings) {
            return Vec::new();
        }
        // Each transaction copies the settings, to record its progress in them.
        let before = std::mem::replace(&mut self.reported_settings, now.clone());
        if before.has_same_values(&now) {
            return Vec::new();
        }
        let before = before.reported();
        now.reported().into_iter().filter(|setting| !before.contains(setting)).collect()
    }
}

/// The maximum number of cursors in one session, and also of prepared statements.
const NAMES_MAX: usize = 10_000;
