//! The RETURNING clause of INSERT, UPDATE and DELETE, which is a query over the rows that the statement changes.
//!
//! It is evaluated completely before the write. An error in it therefore changes nothing, and its subqueries see the
//! tables as they were before the statement. The client receives the rows only after the write has succeeded.

use std::borrow::Cow;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, Int64Array, RecordBatch};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::logical_expr::LogicalPlan;
use futures::{StreamExt, TryStreamExt};
use model::scan::cell_bytes;
use model::schema::{Relation, Table};
use model::{Result, error, fail};
use sqlparser::ast::{Expr, SelectItem};

use super::returned_sources::{ALL_TABLES, ReturnedSources, select_all_of};
use crate::statement::StatementContext;
use crate::statement::plan_cache::select_lists::{COMPILED_ROWS_MAX, SelectList, read_parameters};
use crate::statement::resolve::{ResolvedObject, TableOrView};
use crate::statement::row_query::{RowQuery, empty_table_like};
use crate::values::{BoundParameters, Description, Rows, typed_field};
use sql_query::plan::PlannedQuery;
use sql_query::plan::compiled::CompiledSelect;
use sql_query::tables::changed_rows::ChangedRowsTable;
use syntax::build;
use syntax::pgtype::{OutputColumn, PgType};
use syntax::visit::{any_own_expr, for_each_expr_mut};

/// The name prefix of a separator column. The query of an UPDATE or DELETE returns one separator before the columns of
/// each table in FROM or USING. For table `t`, it is called `#columns of t`.
pub(super) const SEPARATOR: &str = "#columns of ";

/// The system column that tells whether an upsert has inserted a row, and the name of the table that holds it.
const XMAX: &str = "xmax";
const SYSTEM_COLUMNS: &str = "#system columns";

/// A RETURNING clause, with the changed rows collected so far.
pub(super) struct Returning<'a> {
    items: Cow<'a, [SelectItem]>,
    /// The written table, followed by those of FROM or USING. Each has one row for each changed row.
    query: RowQuery,
    reserved: MemoryReservation,
    compiled: Option<Arc<CompiledSelect>>,
}

impl<'a> Returning<'a> {
    /// Creates the RETURNING state for a statement that writes to `table`. `qualifier` is the table's name or alias in
    /// that statement.
    pub(super) fn new(
        context: &StatementContext,
        items: &'a [SelectItem],
        qualifier: &str,
        table: &ResolvedObject,
    ) -> Result<Self> {
        let relation = table.relation()?;
        let precision = table.database.options.precision;
        let rows = empty_table_like(context, &table.database, relation, qualifier);
        let reserved = context.planner.memory().query_reservation("the rows of RETURNING");
        let mut returning =
            Self { items: items.into(), query: RowQuery { tables: vec![rows], precision }, reserved, compiled: None };
        if matches!(table.object, TableOrView::Table(Table::Child(_))) {
            returning.hide_tags(relation);
        }
        Ok(returning)
    }

    /// Leaves the tags out of `*`, as a query on a child table does.
    pub(super) fn hide_tags(&mut self, relation: &Relation) {
        self.query.tables[0].star_columns = relation.columns.len();
    }

    /// Lets the RETURNING of an INSERT into a plain table read `xmax`, which is 0 unless a row was updated.
    pub(super) fn expose_xmax(&mut self) {
        let target = &self.query.tables[0];
        let is_xmax = |expr: &Expr| match expr {
            Expr::Identifier(name) => build::fold_ident(name) == XMAX,
            Expr::CompoundIdentifier(parts) => parts.iter().map(build::fold_ident).eq([&target.qualifier, XMAX]),
            _ => false,
        };
        if target.schema.index_of(XMAX).is_ok() || !self.items.iter().any(|item| any_own_expr(item, is_xmax)) {
            return;
        }

        for item in self.items.to_mut() {
            for_each_expr_mut(item, |expr| {
                if matches!(expr, Expr::CompoundIdentifier(_)) && is_xmax(expr) {
                    *expr = build::qualified(SYSTEM_COLUMNS, XMAX);
                }
            });
        }
        let table = ChangedRowsTable::new(SYSTEM_COLUMNS, [Field::new(XMAX, DataType::Int64, true)].into_iter());
        self.query.tables.push(ChangedRowsTable { star_columns: 0, ..table });
    }

    /// Lets RETURNING read the tables of `UPDATE … FROM` or `DELETE … USING`. Their columns are taken from the output
    /// of `planned`, where a [`SEPARATOR`] column marks the start of each table.
    pub(super) fn add_sources(&mut self, sources: &ReturnedSources, planned: &PlannedQuery) -> Result<()> {
        self.items.to_mut().iter_mut().try_for_each(|item| sources.redirect_references(item))?;
        let outputs: Vec<_> = planned.columns.iter().zip(planned.plan.schema().fields()).collect();
        let field = |(column, field): &(&OutputColumn, &FieldRef)| typed_field(column, field);
        for group in outputs.chunk_by(|_, (next, _)| !next.name.starts_with(SEPARATOR)) {
            let fields = group[1..].iter().map(field);
            match group[0].0.name.strip_prefix(SEPARATOR) {
                Some(ALL_TABLES) => self.expand_star(fields.collect()),
                Some(qualifier) => self.query.tables.push(ChangedRowsTable::new(qualifier, fields)),
                None => {}
            }
        }
        Ok(())
    }

    /// Makes `*` read the table [`ALL_TABLES`], except for its first `fields`, which are the old values of the row.
    fn expand_star(&mut self, fields: Vec<Field>) {
        let target = &self.query.tables[0];
        let hidden_name = |index: usize| format!("#{index}");
        let mut star = vec![select_all_of(std::slice::from_ref(&target.qualifier))];
        // In a join, `*` has no tags.
        let old_values = target.target.as_ref().map_or(0, |(_, relation)| relation.columns.len());
        for (index, field) in fields.iter().enumerate().skip(old_values) {
            star.push(build::aliased_item(build::qualified(ALL_TABLES, &hidden_name(index)), field.name()));
        }
        let expand =
            |item: &SelectItem| if let SelectItem::Wildcard(_) = item { star.clone() } else { vec![item.clone()] };
        self.items = self.items.iter().flat_map(expand).collect();
        let fields = fields.into_iter().enumerate().map(|(index, field)| field.with_name(hidden_name(index)));
        self.query.tables.push(ChangedRowsTable::new(ALL_TABLES, fields));
    }

    /// Adds changed rows, given as one array per column. The columns of the written table come first, in the order of
    /// [`stored_column_names`]. Each table of FROM or USING follows, preceded by a [`SEPARATOR`] column.
    pub(super) fn push(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.push_upserted(values, |_| false)
    }

    /// Adds rows like [`Self::push`]. `was_updated` tells which of them have existed before.
    pub(super) fn push_upserted(&mut self, values: &[ArrayRef], was_updated: impl Fn(usize) -> bool) -> Result<()> {
        let rows = values.first().map_or(0, |first| first.len());
        let mut start = 0;
        for table in &mut self.query.tables {
            if table.qualifier == SYSTEM_COLUMNS {
                let xmax: Int64Array = (0..rows).map(|row| i64::from(was_updated(row))).collect();
                return reserve(&self.reserved, table.push(&[Arc::new(xmax)], rows)?);
            }
            let end = start + table.width();
            reserve(&self.reserved, table.push(&values[start..end], rows)?)?;
            start = end + 1;
        }
        Ok(())
    }

    /// Validates the RETURNING clause, and returns the statement's parameter types and result columns. `parameters` are
    /// the types already inferred from the rest of the statement.
    pub(super) async fn describe(&self, context: &StatementContext, parameters: &[PgType]) -> Result<Description> {
        let planned = self.plan(context, parameters).await?;
        check_one_result_per_row(&planned.plan)?;
        Ok((planned.parameters, Some(planned.columns)))
    }

    /// Returns the compiled clause, if the session has repeated it.
    pub(super) async fn compile(
        &mut self,
        context: &StatementContext,
        types: &[PgType],
    ) -> Option<Arc<CompiledSelect>> {
        if let ([_], None) = (&self.query.tables[..], &self.compiled) {
            self.compiled = context
                .plans
                .compile_list(
                    context,
                    SelectList {
                        items: &self.items,
                        types,
                        rows: Some(&self.query),
                        defined_in: None,
                        is_assigned: false,
                    },
                )
                .await;
        }
        self.compiled.clone()
    }

    /// Computes the whole result, in the order of the rows, because ORMs match returned ids to objects by position.
    pub(super) async fn evaluate(
        mut self,
        context: &StatementContext,
        bound: &BoundParameters<'_>,
        tag: &'static str,
    ) -> Result<Rows> {
        if let Some(compiled) = self.compile(context, bound.types).await
            && let [changed] = &self.query.tables[0].batches[..]
            && changed.num_rows() <= COMPILED_ROWS_MAX
            && let Some(batch) = compiled
                .expressions
                .evaluate(changed.columns(), changed.num_rows(), &read_parameters(context, &compiled, bound))
                .and_then(|columns| RecordBatch::try_new(Arc::clone(&compiled.schema), columns).ok())
        {
            return Ok(batch_to_rows(&compiled, batch, tag));
        }

        let planned = self.plan(context, bound.types).await?;
        let rows = context.run_planned(&planned, context.parameter_values(bound)?).await?;
        buffer_rows(Rows { tag, ..rows }, self.reserved.new_empty()).await
    }

    async fn plan(&self, context: &StatementContext, parameters: &[PgType]) -> Result<PlannedQuery> {
        let types: Vec<_> = parameters.iter().copied().map(Some).collect();
        self.query.plan(context, self.items.to_vec(), None, context.plan_context(), &types).await
    }
}

/// Returns the result of a compiled clause.
pub(super) fn batch_to_rows(select: &CompiledSelect, batch: RecordBatch, tag: &'static str) -> Rows {
    let columns = Arc::clone(&select.columns);
    let schema = batch.schema();
    Rows { columns, schema, stream: futures::stream::iter([Ok(batch)]).boxed(), tag, binary: false }
}

/// Reserves memory for rows that a statement must keep until it writes. Fails with 53200 if there is not enough.
pub(crate) fn reserve(reserved: &MemoryReservation, bytes: usize) -> Result<()> {
    reserved.try_grow(bytes).map_err(|cause| {
        error!(OutOfMemory, "not enough memory for {}, so nothing was written", reserved.consumer().name())
            .with_detail(cause.strip_backtrace())
            .with_hint("Change fewer rows in each statement.")
    })
}

/// Rejects functions that combine several rows or produce several. Subqueries may use them.
fn check_one_result_per_row(plan: &LogicalPlan) -> Result<()> {
    match plan {
        LogicalPlan::Aggregate(_) => fail!(GroupingError, "aggregate functions are not allowed in RETURNING"),
        LogicalPlan::Window(_) => fail!(WindowingError, "window functions are not allowed in RETURNING"),
        LogicalPlan::Unnest(_) => fail!(FeatureNotSupported, "set-returning functions are not allowed in RETURNING"),
        _ => plan.inputs().into_iter().try_for_each(check_one_result_per_row),
    }
}

/// Computes a whole result now. Its memory stays reserved until the client has read it.
pub(crate) async fn buffer_rows(mut rows: Rows, reserved: MemoryReservation) -> Result<Rows> {
    let mut batches = Vec::new();
    while let Some(batch) = rows.stream.try_next().await? {
        reserve(&reserved, cell_bytes(&batch))?;
        batches.push(batch);
    }
    let stream = futures::stream::iter(batches).inspect(move |batch| reserved.shrink(cell_bytes(batch)));
    Ok(Rows { stream: stream.map(Ok).boxed(), ..rows })
}
