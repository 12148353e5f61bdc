//! UPDATE. A query finds the keys of the matching rows and computes their new values, which are then written over the
//! old ones.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::execution::memory_pool::MemoryReservation;
use futures::TryStreamExt;
use model::schema::{Column, Relation};
use model::write::{Keys, RowBatch, TableRef, WriteColumn};
use model::{ColumnId, Precision, Result, error, fail};
use sqlparser::ast::{self, Expr};

use super::delete::{to_strings, to_ticks};
use crate::error::from_datafusion;
use crate::session::Session;
use crate::session::resolve::{self, ResolvedObject};
use crate::staging::StagedRows;
use syntax::insert::InsertBatch;
use syntax::statement::TargetTable;
use syntax::visit::visit_expressions;

impl Session {
    /// Runs UPDATE and returns its command tag.
    pub(in crate::session) async fn update(
        &mut self,
        table: &TargetTable,
        assignments: Vec<(String, Expr)>,
        condition: Option<Expr>,
    ) -> Result<String> {
        let found = resolve::table(self.plane(), &self.database, &table.name).await?;
        let relation = found.relation()?.clone();
        let mut columns = Vec::new();
        for (name, _) in &assignments {
            let column = resolve_set_column(&relation, name)?;
            if columns.iter().any(|known: &&Column| known.id == column.id) {
                fail!(SyntaxError, "multiple assignments to same column \"{name}\"");
            }
            columns.push(column);
        }
        let key = if relation.is_time_series() { "_c0, tbname" } else { "_rowid" };
        let mut select = self.internal_select(&format!("SELECT {key} FROM {}", self.format_target_table(table)))?;
        for (i, (_, expr)) in assignments.into_iter().enumerate() {
            let expr = super::constraints::expand_default_keyword(expr, columns[i])?;
            if relation.is_time_series() {
                self.reject_multi_row_value(&select, &expr).await?;
            }
            select
                .projection
                .push(ast::SelectItem::ExprWithAlias { expr, alias: ast::Ident::new(format!("__set{i}")) });
        }
        select.selection = condition;
        let engine = Arc::clone(&self.engine);
        let reserved = engine.memory().query_reservation("the rows to update");
        let mut turn = engine.row_locks.optimistic_lock(relation.suid);
        let whole = loop {
            turn.begin_read();
            reserved.free();
            let (whole, rows) = self.stage_update(&found, &columns, select.clone(), &reserved).await?;
            if self.transaction.is_open() || turn.lock_and_validate(rows).await {
                break whole;
            }
        };
        let rows = self.write_staged(whole, true).await?;
        if rows == 0 {
            self.await_remote_wal(&table.name).await?;
        }
        Ok(format!("UPDATE {rows}"))
    }

    /// Runs `select`, which computes the new values of an UPDATE, and buffers them without writing. Also returns the
    /// sorted keys of the affected rows for locking, whose memory is charged to `reserved`.
    async fn stage_update(
        &self,
        found: &ResolvedObject,
        columns: &[&Column],
        select: ast::Select,
        reserved: &MemoryReservation,
    ) -> Result<(StagedRows, Arc<Vec<i64>>)> {
        let (database, precision, relation) = (found.database.id, found.database.options.precision, found.relation()?);
        let mut staged = self.staging_buffer("UPDATE");
        let mut rows = Vec::new();
        let keys = std::iter::repeat_n(None, select.projection.len() - columns.len());
        let context = self.plan_context().with_target_columns(keys.chain(columns.iter().copied().map(Some)));
        let mut found = self.stream_in_context(select, Vec::new(), context).await?;
        while let Some(batch) = found.try_next().await? {
            if batch.num_rows() > 0 {
                reserved.try_grow(batch.num_rows() * size_of::<i64>()).map_err(from_datafusion)?;
                rows.extend_from_slice(to_ticks(batch.column(0))?.values());
                let rows = self.build_updated_rows(relation, columns, &batch, precision)?;
                staged.push(InsertBatch { database, rows }).await?;
            }
        }
        rows.sort_unstable();
        // Child tables may have rows with equal timestamps, and the row locks use only the timestamp.
        rows.dedup();
        Ok((staged.finish().await?, Arc::new(rows)))
    }

    fn build_updated_rows(
        &self,
        relation: &Relation,
        columns: &[&Column],
        batch: &RecordBatch,
        precision: Precision,
    ) -> Result<RowBatch> {
        let keys = Keys::Given(to_ticks(batch.column(0))?.values().to_vec());
        let names = if relation.is_time_series() { to_strings(batch.column(1))? } else { vec![relation.name.clone()] };
        let (tables, ordinals) = distinct_tables(&names);
        let written = columns.iter().zip(batch.columns().iter().skip(batch.num_columns() - columns.len())).map(
            |(column, values)| {
                let values = self.coerce_to_column(values, column, precision)?;
                Ok(WriteColumn { id: column.id, data_type: column.data_type, values, absent: None })
            },
        );
        Ok(RowBatch {
            suid: relation.suid,
            version: relation.version,
            tables,
            ordinals,
            keys,
            columns: written.collect::<Result<_>>()?,
        })
    }

    /// Rejects aggregate and window functions in an UPDATE, as in `SET v = max(v)`. The SELECT that computes the new
    /// values would not catch this, because `SELECT ts, max(v)` is valid on a time series. So `value` is planned in a
    /// WHERE clause, which forbids such functions.
    async fn reject_multi_row_value(&self, select: &ast::Select, value: &Expr) -> Result<()> {
        let call = |expr: &Expr| {
            if matches!(expr, Expr::Function(_)) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        if visit_expressions(value, call).is_continue() {
            return Ok(());
        }
        let selection = Some(Expr::IsNull(Box::new(Expr::Nested(Box::new(value.clone())))));
        match self.plan(&syntax::build::query(ast::Select { selection, ..select.clone() }), &[]).await {
            Err(error) if error.fields().message.contains("WHERE") => {
                Err(error!(GroupingError, "aggregate and window functions are not allowed in UPDATE")
                    .with_hint("Move the function into a subquery, or write the rows with INSERT … SELECT"))
            }
            planned => planned.map(drop),
        }
    }
}

/// Returns the column that SET refers to. Fails for the timestamp and for tags.
fn resolve_set_column<'a>(relation: &'a Relation, name: &str) -> Result<&'a Column> {
    let (what, way) = match relation.column(name) {
        Some(column) if column.id != ColumnId::KEY => return Ok(column),
        Some(_) => ("the timestamp", "INSERT … SELECT the rows with their new timestamps, then DELETE the old ones"),
        None if relation.tag(name).is_some() => ("a tag", "Use ALTER TABLE child SET TAG name = value"),
        None => fail!(UndefinedColumn, "column \"{name}\" of relation \"{}\" does not exist", relation.name),
    };
    Err(error!(FeatureNotSupported, "cannot update \"{name}\" because it is {what} of \"{}\"", relation.name)
        .with_hint(way))
}

/// Returns the distinct tables among `names`, and the index of each row's table. The indexes are empty if there is only
/// one table.
fn distinct_tables(names: &[String]) -> (Vec<TableRef>, Vec<u32>) {
    let (mut tables, mut known) = (Vec::new(), HashMap::new());
    let mut add = |name: &str| {
        tables.push(TableRef { name: name.into(), create: None });
        tables.len() as u32 - 1
    };
    let ordinals = names.iter().map(|name| *known.entry(name).or_insert_with(|| add(name))).collect();
    (tables, if known.len() > 1 { ordinals } else { Vec::new() })
}
