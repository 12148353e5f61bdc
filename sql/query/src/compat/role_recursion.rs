//! Decorrelates the recursive subquery with which clients such as pgAdmin list the roles of a user.

use std::ops::ControlFlow;

use sqlparser::ast::{
    BinaryOperator, Expr, GroupByExpr, Query, Select, SelectItem, SetExpr, SetOperator, TableFactor, TableWithJoins,
};
use syntax::build::{self, fold_ident};
use syntax::visit::visit_relations;

use super::system_name;

/// The column that carries the key of the row at which a recursion started.
const START: &str = "_recursion_start";

/// Rewrites a recursion over `pg_auth_members` that starts `WHERE inner.key = outer.key`, because a CTE cannot refer to
/// an outer query. The result starts at every row, and applies the condition afterwards. Returns `None` for other
/// queries.
pub(super) fn decorrelate(query: &Query) -> Option<Query> {
    let mut with = query.with.as_ref().filter(|with| with.recursive)?.clone();
    let [cte] = with.cte_tables.as_mut_slice() else { return None };
    let reads_members = visit_relations(cte.query.as_ref(), |name| match system_name(name).as_deref() {
        Some("pg_auth_members") => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    });
    let SetExpr::SetOperation { op: SetOperator::Union, left, right, .. } = cte.query.body.as_mut() else {
        return None;
    };

    let mut result = Query { with: None, ..query.clone() };
    let first = as_column_select(left)?;
    let step = as_column_select(right)?;
    let reader = as_column_select(&mut result.body)?;
    let name = fold_ident(&cte.alias.name);
    if reads_members.is_continue() || !cte.alias.columns.is_empty() || find_only_table(reader)? != name {
        return None;
    }

    let Expr::BinaryOp { left, op: BinaryOperator::Eq, right } = first.selection.take()? else { return None };
    let table = find_only_table(first)?;
    let is_outer = |expr: &Expr| {
        matches!(expr, Expr::CompoundIdentifier(parts)
            if parts.len() == 2 && fold_ident(&parts[0]) != table)
    };
    let (inner, outer) = match (is_outer(&left), is_outer(&right)) {
        (false, true) => (left, right),
        (true, false) => (right, left),
        _ => return None,
    };

    // Each row carries the key at which its recursion started, so that the condition can be applied to the result.
    first.projection.push(build::aliased_item(*inner, START));
    step.projection.push(SelectItem::UnnamedExpr(build::column(START)));
    let all_rows = Query { with: Some(with), ..build::query(build::select_star(vec![build::ident(&name)])) };
    reader.from = build::from(build::derived(all_rows, &name));
    build::add_condition(&mut reader.selection, build::binary(build::column(START), BinaryOperator::Eq, *outer));
    Some(result)
}

/// Returns the SELECT if it lists only columns, without grouping, so that one more column does not change its rows.
fn as_column_select(body: &mut SetExpr) -> Option<&mut Select> {
    let SetExpr::Select(select) = body else { return None };
    let is_column = |item: &SelectItem| match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
            matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_))
        }
        _ => false,
    };
    let is_grouped = select.distinct.is_some() || select.group_by != GroupByExpr::Expressions(Vec::new(), Vec::new());
    (!is_grouped && select.projection.iter().all(is_column)).then_some(select.as_mut())
}

/// Returns the alias or name of the table, if the SELECT reads exactly one.
fn find_only_table(select: &Select) -> Option<String> {
    match select.from.as_slice() {
        [TableWithJoins { relation: TableFactor::Table { name, alias, .. }, joins }] if joins.is_empty() => {
            alias.as_ref().map(|alias| fold_ident(&alias.name)).or_else(|| build::fold_name_parts(name).pop())
        }
        _ => None,
    }
}
