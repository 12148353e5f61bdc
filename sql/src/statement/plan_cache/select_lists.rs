//! Compiles the select lists that the writes of a session repeat: the expressions of VALUES, defaults and RETURNING.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::common::ScalarValue;
use sql_query::plan::compiled::CompiledSelect;
use sql_query::tables::changed_rows::ChangedRowsTable;
use sqlparser::ast::{self, Expr, SelectItem};
use syntax::build;
use syntax::pgtype::PgType;

use crate::statement::StatementContext;
use crate::statement::row_query::RowQuery;
use crate::values::BoundParameters;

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
    /// The table that it reads, without rows.
    pub(crate) rows: Option<&'a RowQuery>,
}

pub(super) struct ListEntry {
    items: Vec<SelectItem>,
    types: Vec<PgType>,
    table: Option<ChangedRowsTable>,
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
            && self.items == list.items
            && self.table.as_ref().map(identify) == list.rows.map(|rows| identify(&rows.tables[0]))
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
        if entry.compiled.take_if(|compiled| !compiled.is_valid_for(&context.committed_context())).is_some() {
            entry.uses = 0;
        }
        entry.uses += 1;
        if entry.uses == COMPILE_AT_USE {
            entry.compiled = Box::pin(compile(context, list)).await.map(Arc::new);
        }
        let (compiled, mut entries) = (entry.compiled.clone(), self.lists.lock());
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
                table: list.rows.map(|rows| rows.tables[0].clone()),
                uses: 0,
                compiled: None,
            }
        })
    }
}

async fn compile(context: &StatementContext, list: SelectList<'_>) -> Option<CompiledSelect> {
    let (planner, planning, mut items) = (&context.planner, Arc::new(context.committed_context()), list.items.to_vec());
    let types: Vec<_> = list.types.iter().copied().chain([PgType::TIMESTAMPTZ]).map(Some).collect();
    let planned = match list.rows {
        Some(rows) => rows.plan(context, items, None, planning, &types).await,
        None => {
            // The time is the parameter after the client's.
            let _ = syntax::visit::visit_expressions_mut(&mut items, |expr| {
                if matches!(expr, Expr::Function(_))
                    && matches!(expr.to_string().to_ascii_lowercase().as_str(), "now()" | "current_timestamp")
                {
                    *expr = Expr::value(ast::Value::Placeholder(format!("${}", types.len())));
                }
                ControlFlow::<()>::Continue(())
            });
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
    bound: &BoundParameters<'_>,
) -> impl Fn(usize) -> Option<ScalarValue> {
    let settings = std::cell::LazyCell::new(|| context.shared_value_settings());
    move |index| match bound.value(index, &settings) {
        Some((_, value)) => value.ok(),
        None => Some(ScalarValue::TimestampMicrosecond(Some(context.now_us()), Some("UTC".into()))),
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
    let compiled = context.plans.compile_list(context, SelectList { items, types: bound.types, rows: None }).await?;
    compiled.expressions.evaluate_values(&read_parameters(context, bound))
}
