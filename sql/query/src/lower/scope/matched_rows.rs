//! Tells a row of a subquery whose fields are all NULL from the missing row of an outer join.
//!
//! A table has a hidden column that is never NULL. A subquery, view or CTE gets one if the query reads its whole rows.

use sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, FunctionArguments, OrderBy, OrderByKind, Select, SelectItem, TableFactor,
    TableWithJoins, WildcardAdditionalOptions,
};
use syntax::build::{self, fold_ident, fold_name_parts};
use syntax::visit::any_expr;

use super::{ColumnRole, FromItem, Scope, ScopeColumn};
use crate::lower::window::time_origin::TimeOrigin;

/// The name of the column, which is true in every row.
pub(super) const MATCH_COLUMN: &str = "\u{1}matched";

/// Adds [`MATCH_COLUMN`] to the items of FROM that need it.
pub(in crate::lower) fn add_match_columns(select: &mut Select, order_by: Option<&OrderBy>, scope: &mut Scope) {
    let sort_keys = match order_by {
        Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) => keys.as_slice(),
        _ => &[],
    };
    for item in scope.items.iter_mut().filter(|item| item.nullable && item.relation.is_none()) {
        let reads_row = |expr: &Expr| reads_whole_row(expr, &item.qualifier);
        let is_read = any_expr(select, reads_row) || sort_keys.iter().any(|key| any_expr(&key.expr, reads_row));
        // The columns of a SEMI or ANTI join are not visible.
        if is_read && !item.columns.is_empty() {
            select.from.iter_mut().for_each(|tables| add_column(tables, item));
        }
    }
}

fn reads_whole_row(expr: &Expr, table: &str) -> bool {
    let is_table = |name| fold_name_parts(name).last().is_some_and(|last| last == table);
    match expr {
        Expr::Identifier(name) => fold_ident(name) == table,
        Expr::QualifiedWildcard(name, _) => is_table(name),
        Expr::Function(call) if let FunctionArguments::List(list) = &call.args => list.args.iter().any(|argument| {
            matches!(argument, FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(name)) if is_table(name))
        }),
        _ => false,
    }
}

/// Finds `item` among `tables`, and wraps it in a subquery that adds the column.
fn add_column(tables: &mut TableWithJoins, item: &mut FromItem) {
    for factor in tables.joins.iter_mut().map(|join| &mut join.relation).chain([&mut tables.relation]) {
        let (name, is_lateral) = match factor {
            TableFactor::NestedJoin { table_with_joins, .. } => {
                add_column(table_with_joins, item);
                continue;
            }
            TableFactor::Derived { alias: Some(alias), lateral, .. } => (Some(fold_ident(&alias.name)), Some(lateral)),
            TableFactor::Table { alias: Some(alias), args: None, .. } => (Some(fold_ident(&alias.name)), None),
            TableFactor::Table { name, args: None, .. } => (fold_name_parts(name).pop(), None),
            _ => continue,
        };
        if name.as_ref() != Some(&item.qualifier) {
            continue;
        }

        let lateral = is_lateral.is_some_and(std::mem::take);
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
        });
    }
}
