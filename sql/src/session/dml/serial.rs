//! SERIAL columns: increasing numbers that are unique across all statements on all dnodes.
//!
//! The mnode group allocates them in ranges ([`CatalogChange::TakeSerials`]), so that most statements find one in
//! memory. The first range that a process gets starts above the largest number in the table. This also holds after
//! ownership of the table has returned from the partner cluster. As with PostgreSQL's sequences, numbers that are
//! allocated but not used leave gaps.

use std::collections::HashMap;
use std::ops::Range;

use datafusion::arrow::array::AsArray;
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Int64Type};
use model::catalog::{CatalogChange, CatalogOutcome};
use model::partner::TableRole;
use model::schema::{Column, Relation, Table};
use model::{ColumnId, Result, SqlState, Suid, error};
use sqlparser::ast::{self, Expr};
use tokio::sync::Mutex;

use super::insert::InsertTables;
use crate::session::Session;
use crate::session::internal_queries::quote_table_name;
use syntax::insert::TableResolver;
use syntax::statement::{Insert, InsertSource};

/// The minimum number of SERIAL values that are allocated at once. PostgreSQL also preallocates 32 sequence values in
/// its WAL.
const RANGE_SIZE_MIN: u32 = 32;

/// The maximum number of attempts to allocate a range of SERIAL values. A request is retried if its outcome is unknown,
/// which at worst leaves a gap in the sequence.
const ATTEMPTS_MAX: usize = 3;

/// The numbers of each SERIAL column that this process has allocated but not used yet.
#[derive(Default)]
pub(in crate::session) struct SerialCache(Mutex<HashMap<(Suid, ColumnId), UnusedRange>>);

/// An ownership term, and a range of unused SERIAL values that was allocated during that term.
///
/// In an active-active pair, the cluster that owns a table may write to it. The term changes when the owner does. A
/// range from an older term is discarded, because the other cluster may have used its values.
type UnusedRange = (Option<u64>, Range<i64>);

/// Returns whether a column's default is `nextval(…)`.
pub(super) fn is_serial(column: &Column) -> bool {
    column.default.as_deref().is_some_and(|default| default.trim_start().to_ascii_lowercase().starts_with("nextval("))
}

impl Session {
    /// Replaces each `nextval(…)` that an INSERT gives for a SERIAL column by the next number.
    pub(super) async fn resolve_nextval(&self, insert: &mut Insert, tables: &InsertTables) -> Result<()> {
        let catalog = self.plane().catalog();
        for target in &mut insert.targets {
            let Some(resolved) = tables.resolve(&target.table) else { continue };
            let Table::Relation(relation) = &resolved.table else { continue };
            let Some(database) = catalog.database_by_id(resolved.database) else { continue };
            let InsertSource::Values(rows) = &mut target.source else { continue };
            for (i, column) in relation.columns.iter().enumerate().filter(|(_, column)| is_serial(column)) {
                let place = match &target.columns {
                    Some(named) => named.iter().position(|name| name.name == column.name),
                    None => Some(i),
                };
                let Some(place) = place else { continue };
                let mut wanted: Vec<&mut Expr> = rows
                    .iter_mut()
                    .filter_map(|row| row.values.get_mut(place))
                    .filter(|expr| is_nextval(expr))
                    .collect();
                if wanted.is_empty() {
                    continue;
                }
                let first = self.allocate_serials(&database.name, relation, column, wanted.len()).await?;
                for (number, expr) in (first..).zip(&mut wanted) {
                    **expr = Expr::Value(ast::Value::Number(number.to_string(), false).with_empty_span());
                }
            }
        }
        Ok(())
    }

    /// Allocates `count` consecutive numbers for this statement and returns the first.
    pub(super) async fn allocate_serials(
        &self,
        database: &str,
        relation: &Relation,
        column: &Column,
        count: usize,
    ) -> Result<i64> {
        let catalog = self.plane().catalog();
        let id = catalog.database(database).map(|database| database.id).unwrap_or_default();
        catalog.check_writable(id, relation.suid)?;
        let ownership = catalog.ownership(id, relation.suid);
        let term = (ownership.role == TableRole::Original).then_some(ownership.term);
        let mut serials = self.engine.serials.0.lock().await;
        let key = (relation.suid, column.id);
        let wanted = i64::try_from(count).unwrap_or(i64::MAX);
        let mut left = match serials.get(&key).filter(|(taken_in, _)| term.is_some() && *taken_in == term) {
            Some((_, left)) => left.clone(),
            None => {
                let floor = self.max_column_value(database, relation, column).await?.checked_add(1);
                let floor = floor.ok_or_else(|| sequence_exhausted(column))?;
                floor..floor
            }
        };
        if left.end - left.start < wanted {
            let least = if term.is_some() { RANGE_SIZE_MIN } else { 1 };
            let ahead = u32::try_from(count).map_err(|_| sequence_exhausted(column))?.max(least);
            let first = self.request_serials(key, left.end, ahead).await?;
            left = first..first + i64::from(ahead);
        }
        serials.insert(key, (term, left.start + wanted..left.end));
        Ok(left.start)
    }

    /// Requests a range of `count` numbers from the mnode group, starting at `floor` or above. Returns the first.
    async fn request_serials(&self, (suid, column): (Suid, ColumnId), floor: i64, count: u32) -> Result<i64> {
        let mut asked = 0;
        loop {
            asked += 1;
            match self.engine.plane.change_catalog(CatalogChange::TakeSerials { suid, column, floor, count }).await {
                Ok(CatalogOutcome::Serial(first)) => return Ok(first),
                Ok(other) => {
                    return Err(error!(InternalError, "unexpected reply to a request for SERIAL values: {other:?}"));
                }
                Err(error) if error.state() == SqlState::StatementCompletionUnknown && asked < ATTEMPTS_MAX => {}
                // Numbers may have been lost, but no row was written, so the statement's outcome is known.
                Err(error) if error.state() == SqlState::StatementCompletionUnknown => {
                    return Err(error!(CannotConnectNow, "could not allocate a value for a SERIAL column: {error}"));
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the largest value of `column` in the table, or 0 if there is none.
    async fn max_column_value(&self, database: &str, relation: &Relation, column: &Column) -> Result<i64> {
        let table = quote_table_name(database, &relation.name);
        let name = column.name.replace('"', "\"\"");
        let select = self.internal_select(&format!("SELECT coalesce(max(\"{name}\"), 0) FROM {table}"))?;
        let batches = self.run_internal(select, Vec::new()).await?;
        let Some(batch) = batches.iter().find(|batch| batch.num_rows() > 0) else { return Ok(0) };
        let largest = cast(batch.column(0), &DataType::Int64).map_err(model::Error::internal)?;
        Ok(largest.as_primitive::<Int64Type>().value(0).max(0))
    }
}

fn sequence_exhausted(column: &Column) -> model::Error {
    error!(NumericValueOutOfRange, "nextval: reached maximum value of sequence of column \"{}\"", column.name)
}

fn is_nextval(expr: &Expr) -> bool {
    matches!(expr, Expr::Function(function) if function.name.to_string().eq_ignore_ascii_case("nextval"))
}
