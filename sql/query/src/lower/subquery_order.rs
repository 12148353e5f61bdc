//! Preserves the order of a subquery in FROM, a view or a CTE in the query that reads it, as PostgreSQL does.
//!
//! DataFusion guarantees an order only where one is requested. A query that is read as a table therefore reports the
//! columns by which it is sorted ([`Lowering::lower_derived_table`]). A SELECT that reads only that table requests the
//! same order ([`inherit_order`]).

use std::ops::ControlFlow;

use model::Result;
use sqlparser::ast::{
    Expr, Function, FunctionArgumentClause, FunctionArguments, OrderBy, OrderByExpr, OrderByKind, OrderByOptions,
    Query, SelectItem, SetExpr, WindowFrame, WindowFrameBound, WindowFrameUnits, WindowSpec, WindowType,
};

use super::expressions::function_name;
use super::group::contains_aggregate;
use super::scope::Scope;
use super::select::{Clauses, SelectColumn};
use super::window::WINDOW_START;
use super::window::row_windows::FIRST_TIME;
use super::{Env, Lowering, QueryColumn, has_group_by};
use crate::compat::windows::EXCLUSION_KEY;
use crate::lower::window::time_origin::TimeOrigin;
use syntax::build;
use syntax::build::fold_ident;
use syntax::parser::markers::WindowClauses;
use syntax::visit::visit_own_expressions_mut;

/// Records that a subquery is sorted by one of its output columns: where in ORDER BY, and in which direction.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct SortKey {
    /// The column's position in ORDER BY.
    position: usize,
    options: OrderByOptions,
    /// Whether the column was added to the subquery's select list only so that the outer query can sort by it. `*`
    /// omits it.
    pub(super) hidden: bool,
}

impl SortKey {
    /// Returns whether the rows are sorted by this column first, in descending order.
    pub(super) fn leads_descending(self) -> bool {
        self.position == 0 && self.options.asc == Some(false)
    }
}

/// The `SortKey::position` of a column whose place in ORDER BY has not been assigned. The outer query does not sort by
/// such a column. Places are assigned only if the subquery can return all its ORDER BY keys as columns.
const NO_POSITION: usize = usize::MAX;

impl Lowering<'_> {
    /// Lowers a subquery in FROM, a view or a CTE. Marks the output columns that it is sorted by, so that the outer
    /// query can keep that order.
    pub(super) fn lower_derived_table(&mut self, query: &mut Query, env: &Env) -> Result<Vec<QueryColumn>> {
        remove_parentheses(query);
        let mut outs = self.lower_query(query, env)?;
        let Some(OrderBy { kind: OrderByKind::Expressions(order), .. }) = &query.order_by else { return Ok(outs) };
        let places: Option<Vec<usize>> =
            order.iter().map(|by| self.ensure_sort_column(&by.expr, &mut query.body, &mut outs)).collect();
        for (at, (by, place)) in order.iter().zip(places.unwrap_or_default()).enumerate() {
            let out = &mut outs[place];
            let hidden = out.sort_key.is_some_and(|sorted| sorted.hidden);
            // A column that appears twice in ORDER BY keeps its first position.
            if out.sort_key.is_none_or(|sorted| sorted.position == NO_POSITION) {
                out.sort_key = Some(SortKey { position: at, options: by.options, hidden });
            }
        }
        Ok(outs)
    }

    /// Returns the index in `outs` of the column that an ORDER BY key refers to, appending a hidden column if the key
    /// is not selected. Returns `None` if none can be appended, as with DISTINCT or UNION.
    fn ensure_sort_column(&mut self, key: &Expr, body: &mut SetExpr, outs: &mut Vec<QueryColumn>) -> Option<usize> {
        match key {
            Expr::Value(value) => return value.value.to_string().parse::<usize>().ok()?.checked_sub(1),
            Expr::Identifier(ident) => {
                let name = fold_ident(ident);
                if let Some(at) = outs.iter().position(|out| out.name == name) {
                    return Some(at);
                }
            }
            _ => {}
        }

        let SetExpr::Select(select) = body else { return None };
        let is_same = |item: &SelectItem| matches!(item, SelectItem::ExprWithAlias { expr, .. } if expr == key );
        if select.projection.len() != outs.len() {
            return None;
        }
        if let Some(at) = select.projection.iter().position(is_same) {
            return Some(at);
        }
        if select.distinct.is_some() {
            return None;
        }

        let name = self.unique_name("order");
        select.projection.push(build::aliased_item(key.clone(), &name));
        let sort_key = Some(SortKey { position: NO_POSITION, options: OrderByOptions::default(), hidden: true });
        // A window query has a time column even if its select list omits it.
        let is_time = !outs.iter().any(|out| out.is_time)
            && [WINDOW_START, FIRST_TIME].iter().any(|start| *key == build::column(start));
        outs.push(QueryColumn {
            name,
            is_key: false,
            is_second_key: false,
            is_time,
            is_nchar: false,
            sort_key,
            time_origin: TimeOrigin::Unrelated,
            source: None,
        });
        Some(outs.len() - 1)
    }
}

/// Replaces a query that is only another one in parentheses with that query.
fn remove_parentheses(query: &mut Query) {
    while let Query { with: None, order_by: None, limit_clause: None, fetch: None, body, locks, .. } = query
        && locks.is_empty()
        && let SetExpr::Query(inner) = body.as_mut()
    {
        *query = std::mem::replace(inner, build::empty_query());
    }
}

/// Makes a SELECT over a single sorted subquery process and return rows in the order of that subquery.
pub(super) fn inherit_order(
    list: &mut [SelectColumn],
    parts: &mut Clauses<'_>,
    windowing: &WindowClauses,
    scope: &Scope,
) {
    let [item] = scope.items.as_slice() else { return };
    let mut sorted_columns: Vec<_> = item
        .columns
        .iter()
        .filter_map(|column| Some((column.sort_key?, column)))
        .filter(|(sorted, _)| sorted.position != NO_POSITION)
        .collect();
    if sorted_columns.is_empty() || !windowing.partition.is_empty() {
        return;
    }

    sorted_columns.sort_by_key(|(sorted, _)| sorted.position);
    let keys = sorted_columns.into_iter().map(|(sorted, column)| OrderByExpr {
        expr: scope.reference(item, &column.name),
        options: sorted.options,
        with_fill: None,
    });
    let order: Vec<OrderByExpr> = keys.collect();

    // Calls whose result depends on the order of their input get an ORDER BY of their own.
    let injector = OrderInjector { order };
    for listed in list.iter_mut() {
        let _: ControlFlow<()> = visit_own_expressions_mut(&mut listed.expr, |expr| {
            if let Expr::Function(function) = expr {
                injector.add_order_by(function);
            }
            ControlFlow::Continue(())
        });
    }

    // The result keeps the order, unless the SELECT sorts, groups or removes duplicates, or only feeds a comparison.
    let is_grouped = has_group_by(parts.select) || parts.select.having.is_some();
    if parts.order_by.is_none()
        && item.qualifier != build::ROWS_ALIAS
        && parts.select.distinct.is_none()
        && !is_grouped
        && !list.iter().any(|listed| contains_aggregate(&listed.expr))
    {
        *parts.order_by = Some(OrderBy { kind: OrderByKind::Expressions(injector.order), interpolate: None });
    }
}

/// A visitor that adds an ORDER BY to order-sensitive function calls that have none.
struct OrderInjector {
    order: Vec<OrderByExpr>,
}

impl OrderInjector {
    /// Makes a window function see peers in the inherited order, if that matters and the frame can stay the same.
    fn order_window(&self, function: &str, window: &mut WindowSpec) {
        let is_marker = |key: &Expr| build::as_string_literal(key).is_some_and(|key| key.starts_with(EXCLUSION_KEY));
        let counts_rows = window.window_frame.as_ref().is_some_and(|frame| frame.units == WindowFrameUnits::Rows);
        match function {
            // These depend on which rows are peers.
            "rank" | "dense_rank" | "percent_rank" | "cume_dist" => return,
            _ if window.partition_by.iter().any(is_marker) => return,
            "row_number" | "ntile" | "lag" | "lead" => window.window_frame = None,
            _ if counts_rows => {}
            "first_value" | "last_value" | "nth_value" | "array_agg" | "string_agg" if window.order_by.is_empty() => {
                let start_bound = WindowFrameBound::Preceding(None);
                let end_bound = Some(WindowFrameBound::Following(None));
                window.window_frame = Some(WindowFrame { units: WindowFrameUnits::Rows, start_bound, end_bound });
            }
            _ => return,
        }
        window.order_by.extend_from_slice(&self.order);
    }

    fn add_order_by(&self, function: &mut Function) {
        let name = function_name(function).unwrap_or_default();
        match (&mut function.over, &mut function.args) {
            (Some(WindowType::WindowSpec(window)), _) => self.order_window(&name, window),
            (None, FunctionArguments::List(list)) => {
                let gathers = matches!(name.as_str(), "string_agg" | "array_agg" | "json_agg" | "jsonb_agg");
                if gathers && list.clauses.is_empty() && list.duplicate_treatment.is_none() {
                    list.clauses.push(FunctionArgumentClause::OrderBy(self.order.clone()));
                }
            }
            _ => {}
        }
    }
}
