//! Cursors (DECLARE, FETCH, MOVE, CLOSE).
//!
//! A cursor is a query whose rows are fetched incrementally. It reads a consistent snapshot, so WITH HOLD needs no copy
//! at COMMIT. Cursors share a namespace with the protocol's portals.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::execution::memory_pool::MemoryReservation;
use futures::StreamExt;
use futures::future::BoxFuture;
use model::scan::{RowStream, cell_bytes};
use model::{Result, error, fail};
use parking_lot::Mutex;
use sqlparser::ast;

use super::NAMES_MAX;
use crate::statement::{StatementContext, wall_clock_us};
use crate::values::{BoundParameters, Outcome, Rows};
use sql_context::catalogs::session_objects::{CursorInfo, SessionObjects};
use sql_context::error::from_datafusion;
use syntax::pgtype::OutputColumn;

/// An open query whose rows are fetched incrementally.
struct Cursor {
    columns: Arc<[OutputColumn]>,
    schema: SchemaRef,
    /// The query's remaining rows. The mutex is never contended: it only makes the session `Sync`, which a stream is
    /// not.
    stream: Mutex<RowStream>,
    /// The unfetched remainder of the last batch.
    rest: Option<RecordBatch>,
    /// WITH HOLD: the cursor stays open after its transaction commits.
    hold: bool,
    /// BINARY: FETCH returns rows in binary format unless the client requests another.
    binary: bool,
    /// The cursor's sequence number, in order of declaration.
    number: u64,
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

impl Cursor {
    /// Fetches up to `count` rows, or all rows if `count` is `None`, and returns the batches and the row count. Their
    /// memory is charged to `reservation`. Without one, the rows are counted and discarded, as for MOVE.
    async fn fetch_rows(
        &mut self,
        count: Option<u64>,
        reservation: Option<&MemoryReservation>,
    ) -> Result<(Vec<RecordBatch>, u64)> {
        // A fetch that fails or is cancelled loses rows, so the cursor must not continue after it.
        let failure = || Err(error!(ObjectNotInPrerequisiteState, "the cursor cannot be used after a failed FETCH"));
        let mut stream = std::mem::replace(self.stream.get_mut(), futures::stream::repeat_with(failure).boxed());
        let mut rest = self.rest.take();
        let mut remaining = count.unwrap_or(u64::MAX);
        let mut batches = Vec::new();
        let mut rows = 0;
        while remaining > 0 {
            let batch = match rest.take() {
                Some(batch) => batch,
                None => match stream.next().await {
                    Some(batch) => batch?,
                    None => break,
                },
            };

            let used = (batch.num_rows() as u64).min(remaining) as usize;
            if used < batch.num_rows() {
                rest = Some(batch.slice(used, batch.num_rows() - used));
            }
            rows += used as u64;
            remaining -= used as u64;
            if let (Some(reserved), true) = (reservation, used > 0) {
                let batch = batch.slice(0, used);
                reserved.try_grow(cell_bytes(&batch)).map_err(from_datafusion)?;
                batches.push(batch);
            }
        }
        (*self.stream.get_mut(), self.rest) = (stream, rest);
        Ok((batches, rows))
    }
}

/// The open cursors of a session.
pub struct Cursors {
    cursors: HashMap<String, Cursor>,
    /// The sequence number of the first cursor that the current transaction declares. Older cursors have lower numbers.
    first_cursor: u64,
    /// The count of cursors declared in this session, which is also the sequence number for the next one.
    cursors_declared: u64,
    objects: Arc<SessionObjects>,
}

impl Cursors {
    pub(super) fn new(context: &StatementContext) -> Self {
        Self { cursors: HashMap::new(), first_cursor: 0, cursors_declared: 0, objects: Arc::clone(&context.objects) }
    }

    /// Returns the sequence number of the next cursor.
    pub(super) fn next_number(&self) -> u64 {
        self.cursors_declared
    }

    /// Records that all open cursors belong to earlier transactions.
    pub(super) fn start_transaction(&mut self) {
        self.first_cursor = self.cursors_declared;
    }

    /// Closes the cursors without HOLD, and all that the transaction has declared unless it has committed.
    pub(super) fn end_transaction(&mut self, has_committed: bool) {
        self.cursors.retain(|_, cursor| cursor.hold && (has_committed || cursor.number < self.first_cursor));
    }

    /// Closes the cursors from the sequence number `first` on.
    pub(super) fn roll_back_to(&mut self, first: u64) {
        self.cursors.retain(|_, cursor| cursor.number < first);
    }

    /// Runs DECLARE, which starts `query` and opens a cursor on it.
    pub(super) async fn declare(
        &mut self,
        context: &StatementContext,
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
        if !hold && !context.transaction.is_open() {
            fail!(NoActiveSqlTransaction, "DECLARE CURSOR can only be used in transaction blocks");
        }
        if self.cursors.contains_key(&name) {
            fail!(DuplicateCursor, "cursor \"{name}\" already exists");
        }

        if self.cursors.len() >= NAMES_MAX {
            fail!(ConfigurationLimitExceeded, "a session can have at most {NAMES_MAX} open cursors");
        }

        let rows = context.run_client_query(query, context.parameter_values(bound)?, bound.types).await?;
        let info = self.register(&name, Arc::clone(&context.text), hold, binary);
        self.insert(name, Rows { binary, ..rows }, hold, Some(info));
        Ok("DECLARE CURSOR".to_owned())
    }

    /// Adds a cursor or a portal to `pg_cursors`. It stays listed until the returned handle is dropped.
    #[must_use]
    pub fn register(&self, name: &str, statement: Arc<str>, is_holdable: bool, is_binary: bool) -> Arc<CursorInfo> {
        let name = name.to_owned();
        let created_us = wall_clock_us();
        self.objects.cursors.add(CursorInfo { name, statement, is_holdable, is_binary, created_us })
    }

    pub(super) fn insert(&mut self, name: String, rows: Rows, hold: bool, info: Option<Arc<CursorInfo>>) {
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
    pub fn open(&mut self, name: &str, rows: Rows, info: Option<Arc<CursorInfo>>) {
        self.insert(name.to_owned(), rows, false, info);
    }

    /// Runs FETCH, or MOVE if `only_move` is true. A `count` of `None` means all remaining rows.
    pub(super) async fn fetch(
        &mut self,
        context: &StatementContext,
        name: &str,
        count: Option<i64>,
        only_move: bool,
    ) -> Result<Outcome> {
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

        let reserved = context.planner.memory().query_reservation("FETCH");
        let (batches, _) = cursor.fetch_rows(count, Some(&reserved)).await?;
        let batches = batches.into_iter().map(move |batch| {
            // The reservation is released when the stream is dropped.
            let _ = &reserved;
            Ok(batch)
        });

        Ok(Outcome::Rows(Rows {
            columns: cursor.columns.clone(),
            schema: cursor.schema.clone(),
            stream: futures::stream::iter(batches).boxed(),
            tag: "FETCH",
            binary: cursor.binary,
        }))
    }

    /// Runs CLOSE for the named cursor, or for all cursors if `name` is `None`.
    pub(super) fn close(&mut self, name: Option<&str>) -> Result<String> {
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
    pub fn describe(&self, name: &str) -> Option<(Arc<[OutputColumn]>, bool)> {
        self.cursors.get(name).map(|cursor| (cursor.columns.clone(), cursor.binary))
    }

    /// Fetches up to `count` rows from a cursor. Used when Execute refers to the cursor as a portal.
    ///
    /// # Errors
    ///
    /// `InvalidCursorName` if there is no such cursor, or the query's error.
    pub fn fetch_portal<'a>(
        &'a mut self,
        context: &'a StatementContext,
        name: &'a str,
        count: Option<u64>,
    ) -> BoxFuture<'a, Result<Rows>> {
        Box::pin(async move {
            let count = count.map(|count| i64::try_from(count).unwrap_or(i64::MAX));
            match self.fetch(context, name, count, false).await? {
                Outcome::Rows(rows) => Ok(Rows { tag: "SELECT", ..rows }),
                _ => fail!(InternalError, "FETCH did not return a result set"),
            }
        })
    }

    /// Closes the cursor of this name, if there is one, for the protocol's Close message.
    pub fn close_portal(&mut self, name: &str) {
        self.cursors.remove(name);
    }
}

fn undefined_cursor(name: &str) -> model::Error {
    error!(InvalidCursorName, "cursor \"{name}\" does not exist")
}
