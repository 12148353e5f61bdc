//! What the wire asks of the rest of the process: who may log in, and a session that runs statements.
//!
//! The protocol is written against these two traits so that its tests need no cluster. [`super::engine`] implements
//! them with `sql` and the catalog. They box their futures themselves: `sql/src/asynchronous.rs` says what `#[async_trait]` would cost.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use model::catalog::User;
use model::{Result, fail};
use sql::catalogs::session_objects::CursorInfo;
use sql::copy::CopyIn;
use sql::session::{Kept, Login, Notice, Outcome, Parameter, Rows, TransactionStatus};
use syntax::pgtype::{OutputColumn, PgType};
use syntax::pgvalue::ValueSettings;

use super::charset::Charset;

/// Where sessions come from.
pub(crate) trait Backend: Send + Sync + 'static {
    /// What a connection talks to.
    type Session: WireSession;

    /// The user of this name.
    fn user(&self, name: &str) -> Option<User>;

    /// Sets memory aside for a message, until what is given is dropped.
    fn room(&self, _bytes: usize) -> Result<Box<dyn Send>> {
        Ok(Box::new(()))
    }

    /// A session for an authenticated user.
    fn open(&self, login: Login) -> BoxFuture<'_, Result<Self::Session>>;
}

/// What a prepared statement takes and gives.
#[derive(Clone, Debug)]
pub(crate) struct Shape {
    /// Types of its parameters.
    pub(crate) parameters: Vec<PgType>,
    /// Columns of its result; None if it gives none.
    pub(crate) columns: Option<Arc<[OutputColumn]>>,
}

/// One client's session. Every future may be dropped at any await: the statement is then cancelled.
pub(crate) trait WireSession: Send {
    /// One statement of a query text.
    type Parsed: Send;
    /// A statement with its parameters' types settled.
    type Prepared: Send + Sync + 'static;

    /// The statements of a query text; none if it holds only spaces and comments.
    fn parse(&mut self, text: &str) -> Result<Vec<Self::Parsed>>;
    /// The statements of a query text that run now, without parameters. The text may be taken if it is one statement.
    fn parse_to_run<'a>(&'a mut self, text: &'a mut String) -> BoxFuture<'a, Result<Vec<Self::Parsed>>> {
        Box::pin(async move { self.parse(text) })
    }
    /// The only statement of a query text that was planned before with other literals; None if it is to be parsed.
    fn recall(&mut self, _text: &str) -> Option<Self::Parsed> {
        None
    }
    /// What it has left to do once the client has its answer.
    fn rest(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {})
    }
    /// Settles types; `types` are the oids that the client gave, 0 for unknown.
    fn prepare<'a>(&'a mut self, parsed: Self::Parsed, types: &'a [u32]) -> BoxFuture<'a, Result<Self::Prepared>>;
    /// Takes a text of one statement apart and settles its types; None if it holds only spaces and comments.
    fn prepare_text<'a>(
        &'a mut self,
        text: &'a str,
        types: &'a [u32],
    ) -> BoxFuture<'a, Result<Option<Self::Prepared>>> {
        Box::pin(async move {
            let mut parsed = self.parse(text)?;
            if parsed.len() > 1 {
                fail!(SyntaxError, "cannot insert multiple commands into a prepared statement");
            }
            match parsed.pop() {
                Some(parsed) => self.prepare(parsed, types).await.map(Some),
                None => Ok(None),
            }
        })
    }
    /// What a prepared statement takes and gives.
    fn shape(&self, prepared: &Self::Prepared) -> Shape;
    /// Runs it.
    fn execute<'a>(
        &'a mut self,
        prepared: &'a Self::Prepared,
        parameters: Vec<Parameter>,
    ) -> BoxFuture<'a, Result<Outcome>>;
    /// Runs it if that takes no time and nothing has to be waited for; None if it did not run.
    fn execute_at_once(&mut self, _prepared: &Self::Prepared, _parameters: &[Parameter]) -> Option<Result<Outcome>> {
        None
    }
    /// Prepares a statement without parameters and runs it.
    fn run_once(&mut self, parsed: Self::Parsed) -> BoxFuture<'_, Result<Outcome>> {
        Box::pin(async move {
            let prepared = self.prepare(parsed, &[]).await?;
            self.execute(&prepared, Vec::new()).await
        })
    }
    /// Ends a COPY FROM whose data is complete; gives its command tag.
    fn finish_copy(&mut self, copy: CopyIn) -> BoxFuture<'_, Result<String>>;

    /// The next statement is in one transaction with those around it, unless they say otherwise: told before each.
    fn begin_implicit(&mut self);
    /// Ends what [`WireSession::begin_implicit`] began: commits if `ok`.
    fn end_implicit(&mut self, ok: bool) -> BoxFuture<'_, Result<()>>;
    /// A statement failed or was cancelled: an open transaction block has failed.
    fn fail(&mut self);

    /// Where the session stands.
    fn status(&self) -> TransactionStatus;
    /// The current database.
    fn database(&self) -> &str;
    /// How values are printed.
    fn settings(&self) -> Arc<ValueSettings>;
    /// How the client encodes text.
    fn charset(&self) -> Charset {
        Charset::Utf8
    }
    /// `statement_timeout`; none if zero.
    fn statement_timeout(&self) -> Option<Duration>;
    /// How long the client may now be idle.
    fn idle_timeout(&self) -> Option<Duration>;
    /// All parameters that are reported to the client, after the start of the session.
    fn reported(&self) -> Vec<(String, String)>;
    /// The reported parameters that changed since the last call.
    fn take_parameter_changes(&mut self) -> Vec<(String, String)>;
    /// Messages beside the result since the last call.
    fn take_notices(&mut self) -> Vec<Notice>;

    /// Keeps a named statement, in one space of names with those of PREPARE; gives its number.
    fn keep(&mut self, name: &str, text: &str, types: &[u32], parameters: &[PgType]) -> Result<u64>;
    /// A named statement, if DEALLOCATE or [`WireSession::forget`] did not take it away.
    fn kept(&self, name: &str) -> Option<&Kept>;
    /// Forgets a named statement.
    fn forget(&mut self, name: &str);

    /// Columns of the SQL cursor of this name, which is a portal too, and whether it is BINARY.
    fn cursor(&self, name: &str) -> Option<(Arc<[OutputColumn]>, bool)>;
    /// Its next rows, `limit` at most.
    fn fetch_portal<'a>(&'a mut self, name: &'a str, limit: Option<u64>) -> BoxFuture<'a, Result<Rows>>;
    /// Closes it, if it is there.
    fn close_portal(&mut self, name: &str);
    /// The cursor that a FETCH, MOVE or CLOSE names.
    fn names_cursor(_parsed: &Self::Parsed) -> Option<&str> {
        None
    }
    /// Makes a cursor of this name of the rows of a portal.
    fn open_cursor(&mut self, _name: &str, _rows: Rows, _info: Option<Arc<CursorInfo>>) {}
    /// Lists a portal in `pg_cursors` until the result is dropped.
    fn list_portal(&self, _name: &str, _statement: &str) -> Option<Arc<CursorInfo>> {
        None
    }
}
