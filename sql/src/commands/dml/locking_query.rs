//! SELECT … FOR UPDATE and FOR SHARE.
//!
//! The query also returns the row id of each plain table in its FROM clause, and these rows are locked before anybody
//! sees the result. Where result rows cannot be traced to stored ones, as in a view, whole tables are locked instead.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::arrow::array::{Array, RecordBatch};
use datafusion::execution::memory_pool::MemoryReservation;
use futures::StreamExt;
use model::access::Privileges;
use model::lock::{LockMode, WaitPolicy};
use model::write::UNCOMMITTED_ROW_ID;
use model::{Error, Result, fail};
use sqlparser::ast::{self, Expr, LimitClause, LockType, NonBlock, Query, SetExpr, TableFactor, TableWithJoins};
use syntax::parser::NO_KEY_MARKER;

use super::returning::buffer_rows;
use super::row_locker::RowLocker;
use super::target_query::qualifiers;
use super::upsert::take_rows;
use crate::statement::StatementContext;
use crate::statement::constraints::keys::KeyConstraint;
use crate::statement::internal_queries::{inline_parameters, to_ticks};
use crate::statement::plan_cache::generated::{GeneratedQuery, GeneratedSelect};
use crate::statement::plan_cache::reuse::PlanCell;
use crate::statement::row_query::{collect_batch, numbered_items};
use crate::values::{BoundParameters, Rows};
use sql_context::plain_table::PlainTable;
use sql_query::tables::names::{self, ResolvedTable};
use syntax::build;

/// The number of rows beyond its LIMIT that SKIP LOCKED reads at first.
const SPARE_ROWS: usize = 64;
/// The number of reads after which SKIP LOCKED accepts a short result although rows were skipped for having changed.
const STALE_READS_MAX: usize = 3;

/// The locking clause that applies to an item of FROM.
#[derive(Clone, Copy)]
struct LockOptions {
    mode: LockMode,
    nonblock: Option<NonBlock>,
    /// Whether this is FOR UPDATE, which also blocks new references to the rows.
    locks_keys: bool,
}

/// A plain table in FROM whose rows are locked.
struct LockedTable {
    table: PlainTable,
    qualifier: String,
    options: LockOptions,
}

/// Runs a query and locks its rows. Returns `None` if there are no single rows to lock. Whole tables are then locked,
/// and the caller runs the query as an ordinary one.
pub(crate) async fn run(
    context: &StatementContext,
    query: &Query,
    bound: &BoundParameters<'_>,
) -> Result<Option<Rows>> {
    if has_ties(query) && query.locks.iter().any(|clause| clause.nonblock == Some(NonBlock::SkipLocked)) {
        fail!(SyntaxError, "SKIP LOCKED cannot be combined with WITH TIES");
    }

    let first_lock = context.locks.next_number();
    let mut extended = Box::new(Query { locks: Vec::new(), ..query.clone() });
    let (tables, select) = match &mut *extended.body {
        SetExpr::Select(select) if select.distinct.is_none() && query.with.is_none() => {
            (Box::pin(lock_from_items(context, &select.from, &query.locks)).await?, select)
        }
        _ => return lock_whole_tables(context, query, options_of(&query.locks[0])).await.map(|()| None),
    };
    if tables.is_empty() {
        return Ok(None);
    }

    // The row ids follow the client's columns, and are removed again before the result is returned.
    let row_ids = tables.iter().map(|locked| build::qualified(&locked.qualifier, "_rowid")).collect();
    select.projection.extend(numbered_items(row_ids));
    let reserved = context.planner.memory().query_reservation("the rows of FOR UPDATE");
    let mut locking = LockingQuery { context, bound, query: extended, tables, reserved, cell: PlanCell::default() };

    // The query has been planned before, so it fails here only if it aggregates or depends on an outer query.
    let Ok(planned) = locking.plan().await else {
        // Two sessions that kept their intent locks would deadlock.
        context.locks.release_since(first_lock).await;
        return lock_whole_tables(context, query, locking.tables[0].options).await.map(|()| None);
    };

    let columns = &planned.describe().columns;
    let columns: Arc<[_]> = columns[..columns.len() - locking.tables.len()].into();
    let batch = match locking.tables.iter().any(|locked| locked.options.nonblock == Some(NonBlock::SkipLocked)) {
        true => locking.read_unlocked_rows().await?,
        false => locking.read_and_lock(planned).await?,
    };
    for (locked, ids) in locking.tables.iter().zip(&batch.columns()[columns.len()..]) {
        if locked.options.locks_keys {
            let ids = to_ticks(ids)?.iter().flatten().collect();
            Box::pin(KeyConstraint::lock_referenced_keys(context, &locked.table, &ids)).await?;
        }
    }

    let batch = batch.project(&Vec::from_iter(0..columns.len())).map_err(Error::internal)?;
    let schema = batch.schema();
    let stream = futures::stream::iter([Ok(batch)]).boxed();
    locking.reserved.free();
    buffer_rows(Rows { columns, schema, stream, tag: "SELECT", binary: false }, locking.reserved).await.map(Some)
}

fn has_ties(query: &Query) -> bool {
    match &query.limit_clause {
        Some(LimitClause::LimitOffset { limit: Some(limit), .. }) => sql_query::compat::tied_count(limit).is_some(),
        _ => query.fetch.as_ref().is_some_and(|fetch| fetch.with_ties),
    }
}

fn options_of(clause: &ast::LockClause) -> LockOptions {
    let mode = if clause.lock_type == LockType::Update { LockMode::Exclusive } else { LockMode::Shared };
    let spares_keys = clause.of.iter().flat_map(build::fold_name_parts).any(|name| name == NO_KEY_MARKER);
    LockOptions { mode, nonblock: clause.nonblock, locks_keys: mode == LockMode::Exclusive && !spares_keys }
}

/// Takes the table locks for a FROM clause, and returns the tables whose rows can be locked one by one.
async fn lock_from_items(
    context: &StatementContext,
    from: &[TableWithJoins],
    clauses: &[ast::LockClause],
) -> Result<Vec<LockedTable>> {
    let all_qualifiers: Vec<String> = from.iter().flat_map(qualifiers).collect();
    let list_tables = |clause: &ast::LockClause| {
        let names: Vec<_> =
            clause.of.iter().flat_map(build::fold_name_parts).filter(|name| name != NO_KEY_MARKER).collect();
        (!names.is_empty()).then_some(names)
    };
    // A clause without OF, which is `None` here, applies to all tables.
    let tables_by_clause: Vec<_> = clauses.iter().map(list_tables).collect();
    if let Some(name) = tables_by_clause.iter().flatten().flatten().find(|name| !all_qualifiers.contains(name)) {
        fail!(UndefinedTable, "relation \"{name}\" in FOR UPDATE clause not found in FROM clause");
    }

    let factors: Vec<_> = from.iter().flat_map(list_factors).collect();
    let mut tables = Vec::new();
    for factor in factors {
        let from = build::from(factor.clone());
        let qualifier = qualifiers(&from[0]).concat();
        // If several clauses apply, the strongest wins.
        let applying = clauses
            .iter()
            .zip(&tables_by_clause)
            .filter(|(_, names)| names.as_ref().is_none_or(|names| names.contains(&qualifier)));
        let Some(options) =
            applying.map(|(clause, _)| options_of(clause)).max_by_key(|options| (options.mode, options.locks_keys))
        else {
            continue;
        };

        let factor_query = Box::new(build::query(ast::Select { from, ..build::empty_select() }));
        let mut found = find_plain_table(context, factor, &factor_query).await?;
        while let Some(table) = &found
            && context.locks.lock_table(table, LockMode::Intent, options.nonblock != Some(NonBlock::Nowait)).await?
        {
            found = find_plain_table(context, factor, &factor_query).await?;
        }
        match found {
            Some(table) => tables.push(LockedTable { table, qualifier, options }),
            None => lock_whole_tables(context, &factor_query, options).await?,
        }
    }
    Ok(tables)
}

/// Returns the table that `factor` names, if that is a plain one. `query` reads only this factor.
async fn find_plain_table(
    context: &StatementContext,
    factor: &TableFactor,
    query: &Query,
) -> Result<Option<PlainTable>> {
    let TableFactor::Table { name, args: None, .. } = factor else { return Ok(None) };
    let names = names::resolve(context.plane(), query, &context.plan_context()).await?;
    let table = match names.get(names::SESSION_SCOPE, &build::fold_name_parts(name)) {
        Some(ResolvedTable::Relation(database, relation)) => PlainTable::new(database, relation),
        _ => None,
    };
    if let Some(table) = &table {
        context.authorizer().require_on_table(Privileges::UPDATE, table).await?;
    }
    Ok(table)
}

/// Returns the tables in one item of a FROM list.
pub(super) fn list_factors(item: &TableWithJoins) -> Vec<&TableFactor> {
    let factors = std::iter::once(&item.relation).chain(item.joins.iter().map(|join| &join.relation));
    let nested = factors.flat_map(|factor| match factor {
        TableFactor::NestedJoin { table_with_joins, alias: None } => list_factors(table_with_joins),
        _ => vec![factor],
    });
    nested.collect()
}

async fn lock_whole_tables(context: &StatementContext, query: &Query, options: LockOptions) -> Result<()> {
    context.lock_tables_of(query, Privileges::UPDATE, options.mode, options.nonblock != Some(NonBlock::Nowait)).await
}

/// A query whose last columns are the row ids of `tables`.
struct LockingQuery<'a> {
    context: &'a StatementContext,
    bound: &'a BoundParameters<'a>,
    cell: PlanCell,
    query: Box<Query>,
    tables: Vec<LockedTable>,
    reserved: MemoryReservation,
}

impl LockingQuery<'_> {
    async fn plan(&self) -> Result<GeneratedQuery<'_>> {
        let select = Arc::new(GeneratedSelect::new(Query::clone(&self.query), Vec::new()));
        GeneratedQuery::prepare(self.context, select, self.context.plan_context(), self.bound.types, &self.cell).await
    }

    async fn read(&self, planned: GeneratedQuery<'_>) -> Result<RecordBatch> {
        self.reserved.free();
        let rows = planned.run(self.context, self.bound).await?;
        collect_batch(rows, Some(&self.reserved)).await
    }

    async fn create_lockers(&self) -> Result<Vec<RowLocker>> {
        let mut lockers = Vec::new();
        for LockedTable { table, options, .. } in &self.tables {
            let mut locker = RowLocker::new(self.context, table.clone()).await?;
            (locker.mode, locker.policy) = (options.mode, self.context.locks.policy(options.nonblock.is_none()));
            lockers.push(locker);
        }
        Ok(lockers)
    }

    /// Repeats the query until all its rows are locked and current.
    async fn read_and_lock<'s>(&'s self, mut planned: GeneratedQuery<'s>) -> Result<RecordBatch> {
        let mut lockers = self.create_lockers().await?;
        loop {
            let mut batch = self.read(planned).await?;
            let mut is_current = true;
            for (column, locker) in (batch.num_columns() - lockers.len()..).zip(&mut lockers) {
                match self.query.limit_clause {
                    Some(_) => locker.add(&batch, column)?,
                    None => batch = locker.admit(&batch, column)?,
                }
                is_current &= locker.confirm(self.context).await?;
            }
            if is_current {
                return Ok(batch);
            }
            planned = self.plan().await?;
        }
    }

    /// Runs the query with SKIP LOCKED. It reads more rows than its LIMIT, and more again if too many are locked.
    async fn read_unlocked_rows(&mut self) -> Result<RecordBatch> {
        let (offset, limit) = self.take_limits().await?;
        let needed = offset.saturating_add(limit);
        let first_lock = self.context.locks.next_number();
        let mut window = needed.saturating_add(SPARE_ROWS);
        let mut reads = 1;
        loop {
            let limit = i64::try_from(window).ok().map(build::number);
            self.query.limit_clause = Some(LimitClause::LimitOffset { limit, offset: None, limit_by: Vec::new() });
            self.cell = PlanCell::default();
            let lockers = self.create_lockers().await?;
            let batch = self.read(self.plan().await?).await?;
            let (chosen, is_stale) = self.lock_first_rows(&lockers, &batch, needed).await?;
            if chosen.len() >= needed || (batch.num_rows() < window && (!is_stale || reads >= STALE_READS_MAX)) {
                return take_rows(&batch, chosen.into_iter().take(needed).skip(offset).collect());
            }
            self.context.locks.release_since(first_lock).await;
            (window, reads) = (window.saturating_mul(4), reads + 1);
        }
    }

    /// Locks the first `needed` available rows of `batch`. Returns their positions, and whether any row had changed.
    async fn lock_first_rows(
        &self,
        lockers: &[RowLocker],
        batch: &RecordBatch,
        needed: usize,
    ) -> Result<(Vec<usize>, bool)> {
        let mut chosen = Vec::new();
        let mut pending = Vec::from_iter(0..batch.num_rows());
        let mut is_stale = false;
        while chosen.len() < needed && !pending.is_empty() {
            let mut rows = pending.clone();
            for (index, locker) in lockers.iter().enumerate() {
                let column = to_ticks(batch.column(batch.num_columns() - lockers.len() + index))?;
                let id =
                    |row: usize| Some(column.value(row)).filter(|id| column.is_valid(row) && *id < UNCOMMITTED_ROW_ID);
                let mut listed = HashSet::new();
                let ids = rows.iter().filter_map(|row| id(*row)).filter(|id| listed.insert(*id)).collect();
                // The first table determines how many rows are tried.
                let count = if index == 0 { needed - chosen.len() } else { usize::MAX };
                let grant = locker.lock(self.context, ids, WaitPolicy::Skip(count)).await?;
                let is_ours = |row: &usize| id(*row).is_none_or(|id| grant.ids.binary_search(&id).is_ok());
                rows.retain(is_ours);
                if index == 0 {
                    pending.retain(|row| grant.ids.len() == count && !is_ours(row));
                }
                is_stale |= grant.is_stale;
            }
            chosen.extend(rows);
        }
        chosen.sort_unstable();
        Ok((chosen, is_stale))
    }

    /// Removes OFFSET and LIMIT from the query, and returns their values.
    async fn take_limits(&mut self) -> Result<(usize, usize)> {
        let (offset, mut limit) = match self.query.limit_clause.take() {
            Some(LimitClause::LimitOffset { limit, offset, .. }) => (offset.map(|offset| offset.value), limit),
            Some(LimitClause::OffsetCommaLimit { offset, limit }) => (Some(offset), Some(limit)),
            None => (None, None),
        };
        if let Some(fetch) = self.query.fetch.take() {
            limit = fetch.quantity.or_else(|| Some(build::number(1)));
        }
        Ok((self.evaluate_count(offset).await?.unwrap_or(0), self.evaluate_count(limit).await?.unwrap_or(usize::MAX)))
    }

    async fn evaluate_count(&self, count: Option<Expr>) -> Result<Option<usize>> {
        let Some(count) = count else { return Ok(None) };
        let count = inline_parameters(self.context, count, self.bound)?;
        if let Ok(number) = count.to_string().parse() {
            return Ok(Some(number));
        }
        let projection = numbered_items(vec![build::cast(count, ast::DataType::BigInt(None))]);
        let query = Box::new(build::query(ast::Select { projection, ..build::empty_select() }));
        let batch = collect_batch(Box::pin(self.context.run_query(&query, Vec::new())).await?, None).await?;
        match to_ticks(batch.column(0))?.iter().flatten().next().map(usize::try_from) {
            Some(Err(_)) => fail!(InvalidParameterValue, "LIMIT and OFFSET must not be negative"),
            count => Ok(count.and_then(std::result::Result::ok)),
        }
    }
}
