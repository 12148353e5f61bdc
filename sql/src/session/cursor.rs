//! Cursors (DECLARE, FETCH, MOVE, CLOSE) and prepared statements (PREPARE, EXECUTE, DEALLOCATE).
//!
//! A cursor is a query whose rows are fetched incrementally. It reads a consistent snapshot, so WITH HOLD needs no copy
//! at COMMIT. Cursors share a namespace with the protocol's portals, and SQL prepared statements share one with the
//! protocol's.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::execution::memory_pool::MemoryReservation;
use futures::StreamExt;
use model::scan::{RowStream, cell_bytes};
use model::{Result, error, fail};
use parking_lot::Mutex;
use sqlparser::ast;

use super::{Outcome, Rows, Session};
use crate::commands::dml::insert::BoundParameters;
use sql_context::catalogs::session_objects::{CursorInfo, StatementInfo};
use sql_context::error::from_datafusion;
use syntax::pgtype::{OutputColumn, PgType};

/// The maximum number of cursors in one session, and also of prepared statements.
const NAMES_MAX: usize = 10_000;

/// An open query whose rows are fetched incrementally.
pub(super) struct Cursor {
    pub(super) columns: Arc<[OutputColumn]>,
    schema: SchemaRef,
    /// The query's remaining rows. The mutex is never contended: it only makes the session `Sync`, which a stream is
    /// not.
    stream: Mutex<RowStream>,
    /// The unfetched remainder of the last batch.
    rest: Option<RecordBatch>,
    /// WITH HOLD: the cursor stays open after its transaction commits.
    pub(super) hold: bool,
    /// BINARY: FETCH returns rows in binary format unless the client requests another.
    binary: bool,
    /// The cursor's sequence number, in order of declaration.
    pub(super) number: u64,
    /// Keeps the cursor listed in `pg_cursors`.
    _info: Option<Arc<CursorInfo>>,
}

/// The name and options of a DECLARE statement.
pub(super) struct CursorOptions {
    pub(super) name: String,
    pub(super) hold: bool,
    pub(super) scroll: bool,
    pub(super) binary: bool,
}

/// A named prepared statement, created by PREPARE or by a Parse message.
#[derive(Clone, Debug)]
pub struct NamedStatement {
    /// The text of the statement.
    pub text: String,
    /// The declared oids of the parameter types, with 0 for an unspecified type.
    pub types: Vec<u32>,
    /// A number that is unique within the session, unlike the name, which can be reused.
    pub number: u64,
    /// The statement's row in `pg_prepared_statements`.
    pub info: Arc<StatementInfo>,
}

impl Cursor {
    /// Fetches up to `count` rows, or all rows if `count` is `None`, and returns the batches and the row count. Their
    /// memory is reserved in `keep`. If `keep` is `None`, the rows are counted and discarded, as for MOVE.
    async fn fetch_rows(
        &mut self,
        count: Option<u64>,
        keep: Option<&MemoryReservation>,
    ) -> Result<(Vec<RecordBatch>, u64)> {
        // A fetch that fails or is cancelled loses rows, so the cursor must not continue after it.
        let failure = || Err(error!(ObjectNotInPrerequisiteState, "the cursor cannot be used after a failed FETCH"));
        let mut stream = std::mem::replace(self.stream.get_mut(), futures::stream::repeat_with(failure).boxed());
        let mut rest = self.rest.take();
        let mut left = count.unwrap_or(u64::MAX);
        let (mut taken, mut rows) = (Vec::new(), 0);
        while left > 0 {
            let batch = match rest.take() {
                Some(batch) => batch,
                None => match stream.next().await {
                    Some(batch) => batch?,
                    None => break,
                },
            };
            let here = (batch.num_rows() as u64).min(left) as usize;
            if here < batch.num_rows() {
                rest = Some(batch.slice(here, batch.num_rows() - here));
            }
            rows += here as u64;
            left -= here as u64;
            if let (Some(reserved), true) = (keep, here > 0) {
                let batch = batch.slice(0, here);
                reserved.try_grow(cell_bytes(&batch)).map_err(from_datafusion)?;
                taken.push(batch);
            }
        }
        (*self.stream.get_mut(), self.rest) = (stream, rest);
        Ok((taken, rows))
    }
}

impl Session {
    /// Runs DECLARE, which starts `query` and opens a cursor on it.
    pub(super) async fn declare(
        &mut self,
        declare: CursorOptions,
        query: &ast::Query,
        bound: &BoundParameters<'_>,
    ) -> Result<String> {
        let CursorOptions { name, hold, scroll, binary } = declare;
        if scroll {
            return Err(
                error!(FeatureNotSupported, "SCROLL cursors are not supported").with_hint("Cursors move forward only.")
            );
        }
        if !hold && !self.transaction.is_open() {
            fail!(NoActiveSqlTransaction, "DECLARE CURSOR can only be used in transaction blocks");
        }
        if self.cursors.contains_key(&name) {
            fail!(DuplicateCursor, "cursor \"{name}\" already exists");
        }
        if self.cursors.len() >= NAMES_MAX {
            fail!(ConfigurationLimitExceeded, "a session can have at most {NAMES_MAX} open cursors");
        }
        let rows = self.run_client_query(query, self.parameter_values(bound)?, bound.types).await?;
        let info = self.register_cursor(&name, Arc::clone(&self.text), hold, binary);
        self.add_cursor(name, Rows { binary, ..rows }, hold, Some(info));
        Ok("DECLARE CURSOR".to_owned())
    }

    /// Adds a cursor or a portal to `pg_cursors`. It stays listed until the returned handle is dropped.
    #[must_use]
    pub fn register_cursor(
        &self,
        name: &str,
        statement: Arc<str>,
        is_holdable: bool,
        is_binary: bool,
    ) -> Arc<CursorInfo> {
        let (name, created_us) = (name.to_owned(), super::wall_clock_us());
        self.objects.cursors.add(CursorInfo { name, statement, is_holdable, is_binary, created_us })
    }

    fn add_cursor(&mut self, name: String, rows: Rows, hold: bool, info: Option<Arc<CursorInfo>>) {
        let number = self.cursors_declared;
        self.cursors_declared += 1;
        let Rows { columns, schema, stream, binary, .. } = rows;
        self.cursors.insert(
            name,
            Cursor { columns, schema, stream: Mutex::new(stream), rest: None, hold, binary, number, _info: info },
        );
    }

    /// Turns the rows of a portal into a cursor, so that SQL statements can refer to it by name. The cursor closes at
    /// the end of the transaction.
    pub fn open_cursor(&mut self, name: &str, rows: Rows, info: Option<Arc<CursorInfo>>) {
        self.add_cursor(name.to_owned(), rows, false, info);
    }

    /// Runs FETCH, or MOVE if `only_move` is true. A `count` of `None` means all remaining rows.
    pub(super) async fn fetch(&mut self, name: &str, count: Option<i64>, only_move: bool) -> Result<Outcome> {
        let cursor = self.cursors.get_mut(name).ok_or_else(|| undefined_cursor(name))?;
        let count = match count {
            Some(backward) if backward < 0 => {
                return Err(error!(InvalidCursorState, "cursor can only scan forward"));
            }
            Some(count) => Some(count as u64),
            None => None,
        };
        if !only_move && count.is_none() {
            // The remainder may be large, so stream it and leave the cursor at its end.
            let empty = futures::stream::empty().boxed();
            let stream = std::mem::replace(cursor.stream.get_mut(), empty);
            let first = cursor.rest.take().map(Ok);
            let stream = futures::stream::iter(first).chain(stream).boxed();
            return Ok(Outcome::Rows(Rows {
                columns: cursor.columns.clone(),
                schema: cursor.schema.clone(),
                stream,
                tag: "FETCH",
                binary: cursor.binary,
            }));
        }
        if only_move {
            let (_, rows) = cursor.fetch_rows(count, None).await?;
            return Ok(Outcome::Command(format!("MOVE {rows}")));
        }
        let reserved = self.engine.memory().query_reservation("FETCH");
        let (taken, _) = cursor.fetch_rows(count, Some(&reserved)).await?;
        let taken = taken.into_iter().map(move |batch| {
            // The reservation is released when the stream is dropped.
            let _ = &reserved;
            Ok(batch)
        });
        Ok(Outcome::Rows(Rows {
            columns: cursor.columns.clone(),
            schema: cursor.schema.clone(),
            stream: futures::stream::iter(taken).boxed(),
            tag: "FETCH",
            binary: cursor.binary,
        }))
    }

    /// Runs CLOSE for the named cursor, or for all cursors if `name` is `None`.
    pub(super) fn close_cursor(&mut self, name: Option<&str>) -> Result<String> {
        match name {
            None => {
                self.cursors.clear();
                Ok("CLOSE CURSOR ALL".to_owned())
            }
            Some(name) => {
                self.cursors.remove(name).ok_or_else(|| undefined_cursor(name))?;
                Ok("CLOSE CURSOR".to_owned())
            }
        }
    }

    /// Returns the columns of a cursor and whether it is BINARY. Used when Describe refers to the cursor as a portal.
    #[must_use]
    pub fn describe_cursor(&self, name: &str) -> Option<(Arc<[OutputColumn]>, bool)> {
        self.cursors.get(name).map(|cursor| (cursor.columns.clone(), cursor.binary))
    }

    /// Fetches up to `count` rows from a cursor. Used when Execute refers to the cursor as a portal.
    ///
    /// # Errors
    ///
    /// `InvalidCursorName` if there is no such cursor, or the query's error.
    pub async fn fetch_portal(&mut self, name: &str, count: Option<u64>) -> Result<Rows> {
        let count = count.map(|count| i64::try_from(count).unwrap_or(i64::MAX));
        match self.fetch(name, count, false).await? {
            Outcome::Rows(rows) => Ok(Rows { tag: "SELECT", ..rows }),
            _ => fail!(InternalError, "FETCH did not return a result set"),
        }
    }

    /// Closes the cursor of this name, if there is one, for the protocol's Close message.
    pub fn close_portal(&mut self, name: &str) {
        self.cursors.remove(name);
    }

    /// Stores a named statement from a Parse message, and returns an id that is unique in the session. `types` are the
    /// type oids that the client declared. `parameters` are the final types of all parameters, including inferred ones.
    ///
    /// # Errors
    ///
    /// `DuplicatePreparedStatement`, or `ConfigurationLimitExceeded` beyond [`NAMES_MAX`].
    pub fn add_named_statement(&mut self, name: &str, text: &str, types: &[u32], parameters: &[PgType]) -> Result<u64> {
        self.keep_statement(name, text, types, parameters, None)
    }

    /// Stores a prepared statement. `command` is the full text of the PREPARE statement, if it was created by one.
    fn keep_statement(
        &mut self,
        name: &str,
        text: &str,
        types: &[u32],
        parameters: &[PgType],
        command: Option<Arc<str>>,
    ) -> Result<u64> {
        if self.prepared.contains_key(name) {
            fail!(DuplicatePreparedStatement, "prepared statement \"{name}\" already exists");
        }
        if self.prepared.len() >= NAMES_MAX {
            return Err(error!(
                ConfigurationLimitExceeded,
                "a session can have at most {NAMES_MAX} prepared statements"
            )
            .with_hint("DEALLOCATE the statements that are no longer needed."));
        }
        self.statements_prepared += 1;
        let number = self.statements_prepared;
        let info = self.objects.statements.add(StatementInfo {
            name: name.to_owned(),
            from_sql: command.is_some(),
            statement: command.unwrap_or_else(|| Arc::from(text)),
            parameter_types: parameters.iter().map(|pg_type| i64::from(pg_type.oid)).collect(),
            created_us: super::wall_clock_us(),
            executions: 0.into(),
        });
        self.prepared
            .insert(name.to_owned(), NamedStatement { text: text.to_owned(), types: types.to_vec(), number, info });
        Ok(number)
    }

    /// Returns the prepared statement of this name, whether PREPARE or Parse created it.
    #[must_use]
    pub fn named_statement(&self, name: &str) -> Option<&NamedStatement> {
        self.prepared.get(name)
    }

    /// Removes a prepared statement, if it exists.
    pub fn remove_named_statement(&mut self, name: &str) {
        self.prepared.remove(name);
    }

    /// Runs PREPARE.
    pub(super) async fn prepare_sql(&mut self, name: String, types: &[String], text: String) -> Result<String> {
        let types: Vec<u32> = types.iter().map(|name| type_oid(name)).collect::<Result<_>>()?;
        let command = Arc::clone(&self.text);
        let mut parameters: Vec<_> =
            types.iter().map(|oid| PgType::from_oid(*oid).unwrap_or(PgType::UNKNOWN)).collect();
        // Errors in the statement are reported by EXECUTE, because its tables need not exist until then.
        if text.contains('$')
            && let Ok(parsed) = self.parse_one(&text)
            && let Ok(prepared) = Box::pin(self.prepare(parsed, &types)).await
        {
            parameters = prepared.parameters;
        }
        self.keep_statement(&name, &text, &types, &parameters, Some(command))?;
        Ok("PREPARE".to_owned())
    }

    /// Runs DEALLOCATE for the named statement, or for all statements if `name` is `None`.
    pub(super) fn deallocate(&mut self, name: Option<&str>) -> Result<String> {
        match name {
            None => {
                self.prepared.clear();
                Ok("DEALLOCATE ALL".to_owned())
            }
            Some(name) => {
                self.prepared.remove(name).ok_or_else(|| undefined_statement(name))?;
                Ok("DEALLOCATE".to_owned())
            }
        }
    }
}

fn undefined_cursor(name: &str) -> model::Error {
    error!(InvalidCursorName, "cursor \"{name}\" does not exist")
}

/// Returns the error for a prepared statement that does not exist.
pub(super) fn undefined_statement(name: &str) -> model::Error {
    error!(InvalidSqlStatementName, "prepared statement \"{name}\" does not exist")
}

/// Returns the oid of a type by one of its common names, or 0 for `unknown`.
fn type_oid(name: &str) -> Result<u32> {
    match PgType::from_name(name) {
        Some(PgType::UNKNOWN) => Ok(0),
        Some(of) => Ok(of.oid),
        None => Err(error!(UndefinedObject, "type \"{name}\" does not exist")),
    }
}
