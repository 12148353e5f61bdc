//! Tells a row of a subquery whose fields are all NULL from the missing row of an outer join.
//!
//! A table has a hidden column that is never NULL. A subquery, view or CTE gets one if the query reads its whole rows.

use std::collections::HashSet;

use sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Join, OrderBy, OrderByKind, Select, SelectItem, TableFactor,
    TableWithJoins, WildcardAdditionalOptions,
};
use syntax::build::{self, fold_ident, fold_name_parts};
use syntax::visit::for_each_expr;

use super::{ColumnRole, Scope, ScopeColumn};
use crate::lower::join::nullable_sides;
use crate::lower::window::time_origin::TimeOrigin;

/// The name of the column, which is true in every row.
pub(super) const MATCH_COLUMN: &str = "\u{1}matched";

/// Returns the names that may stand for a whole row, if the query has an outer join.
pub(in crate::lower) fn list_row_names(select: &Select, order_by: Option<&OrderBy>) -> HashSet<String> {
    let mut names = HashSet::new();
    if !select.from.iter().any(has_outer_join) {
        return names;
    }
    for_each_expr(select, |expr| add_row_names(expr, &mut names));
    if let Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) = order_by {
        keys.iter().for_each(|key| for_each_expr(&key.expr, |expr| add_row_names(expr, &mut names)));
    }
    names
}

fn has_outer_join(tables: &TableWithJoins) -> bool {
    let is_outer = |join: &Join| nullable_sides(&join.join_operator) != (false, false);
    let mut factors = tables.joins.iter().map(|join| &join.relation).chain([&tables.relation]);
    tables.joins.iter().any(is_outer)
        || factors.any(|factor| match factor {
            TableFactor::NestedJoin { table_with_joins, .. } => has_outer_join(table_with_joins),
            _ => false,
        })
}

fn add_row_names(expr: &Expr, names: &mut HashSet<String>) {
    match expr {
        Expr::Identifier(name) => names.extend([fold_ident(name)]),
        Expr::QualifiedWildcard(name, _) => names.extend(fold_name_parts(name).pop()),
        Expr::Function(call) if let FunctionArguments::List(list) = &call.args => {
            for argument in &list.args {
                if let FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(name)) = argument {
                    names.extend(fold_name_parts(name).pop());
                }
            }
        }
        _ => {}
    }
}

/// Wraps `factor`, which is the last item of `scope`, in a subquery that adds [`MATCH_COLUMN`], if it needs that.
pub(super) fn add_match_column(factor: &mut TableFactor, scope: &mut Scope) {
    let Some(item) = scope.items.last_mut() else { return };
    if item.relation.is_some() || !scope.row_names.contains(&item.qualifier) {
        return;
    }
    let lateral = match factor {
        TableFactor::Derived { lateral, .. } => std::mem::take(lateral),
        TableFactor::Table { args: None, .. } => false,
        _ => return,
    };

    let all_columns = SelectItem::Wildcard(WildcardAdditionalOptions::default());
    let projection = vec![all_columns, build::aliased_item(build::boolean(true), MATCH_COLUMN)];
    let rows = build::query(Select { projection, from: build::from(factor.clone()), ..build::empty_select() });
    let alias = Some(build::alias(&item.qualifier));
    *factor = TableFactor::Derived { lateral, subquery: Box::new(rows), alias, sample: None };
    item.columns.push(ScopeColumn {
        name: MATCH_COLUMN.to_owned(),
        role: ColumnRole::Data,
        is_time: false,
        is_nchar: false,
        in_star: false,
        sort_key: None,
        time_origin: TimeOrigin::Unrelated,
        source: None,
    });
}
