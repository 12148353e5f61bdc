//! DELETE. The rows to delete are determined first, and then written as time ranges or as keys.
//!
//! If the condition refers only to the timestamp and to tags, the DELETE becomes time ranges. Otherwise it reads the
//! keys of the matching rows.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::execution::memory_pool::MemoryReservation;
use futures::TryStreamExt;
use model::scan::RowStream;
use model::schema::Relation;
use model::write::{Change, Tables, WriteBatch};
use model::{Result, error};
use sqlparser::ast::{self, Expr};

use crate::error::from_datafusion;
use crate::plan::PlannedQuery;
use crate::session::{Session, resolve};
use crate::tables::PlanContext;
use syntax::statement::TargetTable;

/// The most rows that one DELETE may remove if it must list each row's key. A DELETE that selects only by time range
/// and tags has no limit.
const KEYS_MAX: usize = 10_000_000;
/// The bytes that a DELETE reserves for each row that it lists individually. They cover the row's key and table index,
/// with copies for the log entry and the row locks.
const DELETE_BYTES: usize = 32;

impl Session {
    /// Runs DELETE and returns its command tag.
    pub(in crate::session) async fn delete(&mut self, table: &TargetTable, condition: Option<Expr>) -> Result<String> {
        let found = resolve::table(self.plane(), &self.database, &table.name).await?;
        let relation = found.relation()?.clone();
        let engine = Arc::clone(&self.engine);
        // Reserves memory for the keys until they are written.
        let reserved = engine.memory().query_reservation("the rows to delete");
        let mut turn = engine.row_locks.optimistic_lock(relation.suid);
        let by_time = condition.is_none() || relation.is_time_series();
        let mut planned = self.plan_matching_rows(table, &relation, condition.clone()).await?;
        let covered = if by_time { engine.planner.plan_range_delete(&planned).await? } else { None };
        let change = match covered {
            Some((tables, range)) => Change::DeleteRange { suid: relation.suid, tables, range },
            None => loop {
                turn.begin_read();
                reserved.free();
                let (change, rows) = self.keys_to_delete(&relation, &planned, &reserved).await?;
                if self.transaction.is_open() || relation.is_time_series() || turn.lock_and_validate(rows).await {
                    break change;
                }
                // Plan again, because the parts that a plan computes only once would be based on the old rows.
                planned = self.plan_matching_rows(table, &relation, condition.clone()).await?;
            },
        };
        if let Change::DeleteKeys { keys, .. } = &change
            && keys.is_empty()
        {
            self.await_remote_wal(&table.name).await?;
            return Ok("DELETE 0".to_owned());
        }
        // A buffered DELETE cannot know how many rows it will delete at COMMIT, so it reports how many match now.
        let counted = match &change {
            Change::DeleteKeys { keys, .. } => Some(keys.len() as u64),
            _ if self.transaction.is_open() => Some(self.count_rows(table, &relation, &change).await?),
            _ => None,
        };
        let batch = WriteBatch { database: found.database.id, changes: vec![change] };
        let effect = self.write(batch).await?;
        Ok(format!("DELETE {}", counted.unwrap_or(effect.deleted)))
    }

    /// Plans a query that identifies the rows that satisfy `condition`: by table and timestamp, or by row id.
    async fn plan_matching_rows(
        &self,
        table: &TargetTable,
        relation: &Relation,
        condition: Option<Expr>,
    ) -> Result<PlannedQuery> {
        let what = if relation.is_time_series() { "tbname, _c0" } else { "_rowid" };
        let mut select = self.internal_select(&format!("SELECT {what} FROM {}", self.format_target_table(table)))?;
        select.selection = condition;
        self.engine.planner.plan_query(&syntax::build::query(select), self.plan_context(), &[]).await
    }

    /// Runs `planned`, which selects the rows that a DELETE matches, and returns a change that deletes them by key. For
    /// a plain table, also returns their sorted row ids for locking. The keys' memory is charged to `reserved`.
    async fn keys_to_delete(
        &self,
        relation: &Relation,
        planned: &PlannedQuery,
        reserved: &MemoryReservation,
    ) -> Result<(Change, Arc<Vec<i64>>)> {
        let mut names: Vec<String> = Vec::new();
        let (mut ordinals, mut keys) = (Vec::new(), Vec::new());
        if !relation.is_time_series() {
            names.push(relation.name.clone());
        }
        let mut index = std::collections::HashMap::new();
        let mut found = self.engine.planner.execute(planned, Vec::new()).await?.1;
        while let Some(batch) = found.try_next().await? {
            reserved.try_grow(batch.num_rows() * DELETE_BYTES).map_err(from_datafusion)?;
            keys.extend_from_slice(to_ticks(batch.column(batch.num_columns() - 1))?.values());
            if relation.is_time_series() {
                for name in to_strings(batch.column(0))? {
                    let next = names.len() as u32;
                    let ordinal = *index.entry(name).or_insert_with_key(|name| {
                        names.push(name.clone());
                        next
                    });
                    ordinals.push(ordinal);
                }
            } else {
                ordinals.resize(keys.len(), 0);
            }
            check_count(keys.len())?;
        }
        let mut rows = if relation.is_time_series() { Vec::new() } else { keys.clone() };
        rows.sort_unstable();
        Ok((Change::DeleteKeys { suid: relation.suid, ordinals, names, keys }, Arc::new(rows)))
    }

    /// Counts the rows that the range delete `change` covers now. A DELETE in a transaction reports this count, because
    /// it is not applied until COMMIT.
    async fn count_rows(&self, table: &TargetTable, relation: &Relation, change: &Change) -> Result<u64> {
        let Change::DeleteRange { tables, range, .. } = change else { return Ok(0) };
        if *tables == Tables::Named(Vec::new()) {
            return Ok(0);
        }
        let key = if relation.is_time_series() { "_c0" } else { "_rowid" };
        let mut select = self.internal_select(&format!("SELECT {key} FROM {}", self.format_target_table(table)))?;
        if let (true, Tables::Named(names)) = (relation.is_time_series(), tables) {
            let list = names.iter().map(|name| text_literal(name)).collect();
            let tbname = Box::new(Expr::Identifier(ast::Ident::new("tbname")));
            select.selection = Some(Expr::InList { expr: tbname, list, negated: false });
        }
        let mut rows = 0;
        let mut found = self.stream_internal(select, Vec::new()).await?;
        while let Some(batch) = found.try_next().await? {
            rows += to_ticks(batch.column(0))?.values().iter().filter(|key| range.contains(**key)).count();
        }
        Ok(rows as u64)
    }

    /// Runs an internal query with a small result and returns all its rows.
    pub(in crate::session) async fn run_internal(
        &self,
        select: ast::Select,
        parameters: Vec<datafusion::common::ScalarValue>,
    ) -> Result<Vec<RecordBatch>> {
        self.stream_internal(select, parameters).await?.try_collect().await
    }

    /// Runs an internal query and streams its rows.
    pub(super) async fn stream_internal(
        &self,
        select: ast::Select,
        parameters: Vec<datafusion::common::ScalarValue>,
    ) -> Result<RowStream> {
        self.stream_in_context(select, parameters, self.plan_context()).await
    }

    /// Runs an internal query in the given planning context and streams its rows.
    pub(super) async fn stream_in_context(
        &self,
        select: ast::Select,
        parameters: Vec<datafusion::common::ScalarValue>,
        context: Arc<PlanContext>,
    ) -> Result<RowStream> {
        let query = syntax::build::query(select);
        let planned = self.engine.planner.plan_query(&query, context, &[]).await?;
        Ok(self.engine.planner.execute(&planned, parameters).await?.1)
    }
}

fn check_count(rows: usize) -> Result<()> {
    if rows > KEYS_MAX {
        return Err(error!(OutOfMemory, "a DELETE with this condition can remove at most {KEYS_MAX} rows").with_hint(
            "Split the statement by time. A DELETE whose condition uses only a time range and tags has no \
                 such limit.",
        ));
    }
    Ok(())
}

fn text_literal(text: &str) -> Expr {
    Expr::Value(ast::Value::SingleQuotedString(text.to_owned()).with_empty_span())
}

/// Formats a quoted, qualified table name: `"db"."table"`.
pub(super) fn quote_table_name(database: &str, table: &str) -> String {
    format!("\"{}\".\"{}\"", database.replace('"', "\"\""), table.replace('"', "\"\""))
}

/// Casts an array of timestamps or row ids to 64-bit integers.
pub(super) fn to_ticks(array: &ArrayRef) -> Result<Int64Array> {
    let ticks = cast(array, &DataType::Int64).map_err(model::Error::internal)?;
    Ok(ticks.as_primitive::<Int64Type>().clone())
}

/// Casts an array to strings. NULL becomes an empty string.
pub(super) fn to_strings(array: &ArrayRef) -> Result<Vec<String>> {
    let texts = cast(array, &DataType::Utf8).map_err(model::Error::internal)?;
    Ok(texts.as_string::<i32>().iter().map(|text| text.unwrap_or_default().to_owned()).collect())
}
