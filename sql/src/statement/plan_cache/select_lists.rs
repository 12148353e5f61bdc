//! Compiles the select lists that the writes of a session repeat: VALUES, defaults, checks, ON CONFLICT and RETURNING.

use std::sync::Arc;

use arrow::array::ArrayRef;
use datafusion::common::ScalarValue;
use sql_query::plan::compiled::CompiledSelect;
use sql_query::tables::PlanContext;
use sql_query::tables::changed_rows::ChangedRowsTable;
use sqlparser::ast::{self, SelectItem};
use syntax::build;
use syntax::pgtype::PgType;

use crate::statement::StatementContext;
use crate::statement::row_query::RowQuery;
use crate::values::BoundParameters;
use sql_context::plain_table::PlainTable;

/// The most rows for which a list is evaluated on the connection's task.
pub(crate) const COMPILED_ROWS_MAX: usize = 1024;
const LISTS_MAX: usize = 32;
/// The lists of longer statements are not kept.
const TEXT_BYTES_MAX: usize = 32 << 10;
/// The number of lookups after which a list is compiled. One statement can look twice.
const COMPILE_AT_USE: usize = 3;

/// A select list, with all that decides its meaning in one session.
#[derive(Clone, Copy)]
pub(crate) struct SelectList<'a> {
    pub(crate) items: &'a [SelectItem],
    pub(crate) types: &'a [PgType],
    /// The tables that it reads.
    pub(crate) rows: Option<&'a RowQuery>,
    /// The table, if the list is a part of its definition.
    pub(crate) defined_in: Option<&'a PlainTable>,
    /// Whether its values are written to columns.
    pub(crate) is_assigned: bool,
}

impl<'a> SelectList<'a> {
    /// Returns the list of a VALUES clause or a default.
    pub(crate) const fn of_values(items: &'a [SelectItem], types: &'a [PgType]) -> Self {
        Self { items, types, rows: None, defined_in: None, is_assigned: true }
    }

    pub(crate) fn build_context(&self, context: &StatementContext) -> PlanContext {
        let mut planning = context.committed_context();
        if let Some(table) = self.defined_in {
            planning.enter_table_definition(&table.database.name, &table.relation);
        }
        if self.is_assigned {
            planning.set_assigned_outputs(self.items.len());
        }
        planning
    }

    fn copy_empty_tables(&self) -> Vec<ChangedRowsTable> {
        self.rows
            .iter()
            .flat_map(|rows| &rows.tables)
            .map(|table| ChangedRowsTable { batches: Vec::new(), rows: 0, ..table.clone() })
            .collect()
    }
}

pub(super) struct ListEntry {
    items: Vec<SelectItem>,
    types: Vec<PgType>,
    tables: Vec<ChangedRowsTable>,
    is_assigned: bool,
    uses: usize,
    compiled: Option<Arc<CompiledSelect>>,
}

impl ListEntry {
    fn matches(&self, list: SelectList<'_>) -> bool {
        let identify = |table: &ChangedRowsTable| {
            (
                table.target.as_ref().map(|(_, relation)| Arc::as_ptr(relation)),
                table.star_columns,
                table.qualifier.clone(),
            )
        };
        self.types == list.types
            && self.is_assigned == list.is_assigned
            && self.items == list.items
            && self.tables.iter().map(identify).eq(list.rows.iter().flat_map(|rows| &rows.tables).map(identify))
    }
}

impl super::PlanCache {
    /// Returns a list for which [`Self::compile_list`] has succeeded since the settings or the catalog last changed.
    pub(crate) fn find_list(&self, list: SelectList<'_>) -> Option<Arc<CompiledSelect>> {
        self.lists.lock().iter().find(|entry| entry.matches(list))?.compiled.clone()
    }

    /// Returns `None` if the list is new or cannot be compiled. The caller then runs it as a query.
    pub(crate) async fn compile_list(
        &self,
        context: &StatementContext,
        list: SelectList<'_>,
    ) -> Option<Arc<CompiledSelect>> {
        if !context.settings.snapshot().caches_plans() || context.text.len() > TEXT_BYTES_MAX {
            return None;
        }
        let mut entry = self.take_list(list);
        if entry.compiled.take_if(|compiled| !compiled.is_valid_for(&list.build_context(context))).is_some() {
            entry.uses = 0;
        }
        entry.uses += 1;
        if entry.uses == COMPILE_AT_USE {
            entry.compiled = Box::pin(compile(context, list)).await.map(Arc::new);
        }
        let compiled = entry.compiled.clone();
        let mut entries = self.lists.lock();
        entries.push_front(entry);
        entries.truncate(LISTS_MAX);
        compiled
    }

    fn take_list(&self, list: SelectList<'_>) -> ListEntry {
        let mut entries = self.lists.lock();
        entries.iter().position(|entry| entry.matches(list)).and_then(|at| entries.remove(at)).unwrap_or_else(|| {
            ListEntry {
                items: list.items.to_vec(),
                types: list.types.to_vec(),
                tables: list.copy_empty_tables(),
                is_assigned: list.is_assigned,
                uses: 0,
                compiled: None,
            }
        })
    }
}

async fn compile(context: &StatementContext, list: SelectList<'_>) -> Option<CompiledSelect> {
    let planner = &context.planner;
    let mut planning = list.build_context(context);
    planning.defers_now = true;
    let planning = Arc::new(planning);
    let items = list.items.to_vec();
    let types: Vec<_> = list.types.iter().copied().map(Some).collect();
    let planned = match list.rows {
        Some(rows) => {
            RowQuery { tables: list.copy_empty_tables(), precision: rows.precision }
                .plan(context, items, None, planning, &types)
                .await
        }
        None => {
            planner
                .plan_query(&build::query(ast::Select { projection: items, ..build::empty_select() }), planning, &types)
                .await
        }
    };
    planner.compile_select(&planned.ok()?)
}

/// Returns the values of the parameters of a compiled list, by their index.
pub(crate) fn read_parameters(
    context: &StatementContext,
    list: &CompiledSelect,
    bound: &BoundParameters<'_>,
) -> impl Fn(usize) -> Option<ScalarValue> {
    let settings = std::cell::LazyCell::new(|| context.shared_value_settings());
    let session_values = list.session_values.evaluate(context.now_us(), || Arc::new(context.catalog_context()));
    move |index| match index.checked_sub(bound.types.len()) {
        None => bound.value(index, &settings)?.1.ok(),
        Some(at) => session_values.as_ref()?.get(at).cloned(),
    }
}

/// Evaluates a list that reads no table. Returns `None` if the caller must run it as a query.
pub(crate) async fn evaluate_list(
    context: &StatementContext,
    items: &[SelectItem],
    bound: &BoundParameters<'_>,
) -> Option<Vec<ScalarValue>> {
    if items.is_empty() {
        return Some(Vec::new());
    }
    let compiled = context.plans.compile_list(context, SelectList::of_values(items, bound.types)).await?;
    compiled.expressions.evaluate_values(&read_parameters(context, &compiled, bound))
}

/// Evaluates a list without tables and parameters `rows` times. Returns `None` if the caller must run it as a query.
pub(crate) async fn repeat_list(
    context: &StatementContext,
    items: &[SelectItem],
    rows: usize,
) -> Option<Vec<ArrayRef>> {
    if rows > COMPILED_ROWS_MAX {
        return None;
    }
    let compiled = context.plans.compile_list(context, SelectList::of_values(items, &[])).await?;
    compiled.expressions.evaluate(&[], rows, &read_parameters(context, &compiled, &BoundParameters::NONE))
}

/// Evaluates a list for its rows. Returns `None` if the caller must run it as a query.
pub(crate) async fn evaluate_rows(
    context: &StatementContext,
    list: SelectList<'_>,
    bound: &BoundParameters<'_>,
) -> Option<Vec<ArrayRef>> {
    let tables =
        &list.rows.filter(|rows| rows.tables[0].rows <= COMPILED_ROWS_MAX && rows.tables[0].batches.len() == 1)?.tables;
    let compiled = context.plans.compile_list(context, list).await?;
    let columns: Vec<_> = tables.iter().flat_map(|table| table.batches[0].columns()).cloned().collect();
    let rows = tables[0].batches[0].num_rows();
    compiled.expressions.evaluate(&columns, rows, &read_parameters(context, &compiled, bound))
}
