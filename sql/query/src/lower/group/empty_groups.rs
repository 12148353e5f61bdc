//! Handles empty groups under `results = 'tdengine'`. A query with a counting aggregate returns a row for each empty
//! group. Any other query returns none.
//!
//! Start reading at [`Lowering::adjust_empty_groups`].

use model::schema::RelationKind;
use sqlparser::ast::{BinaryOperator, Expr, GroupByExpr, Join, JoinConstraint, JoinOperator, TableFactor};
use syntax::function_class::has_volatile_call;

use super::aggregates_in;
use crate::lower::expressions::called_name;
use crate::lower::scope::{ColumnRole, FromItem, Scope, named_table};
use crate::lower::select::{Clauses, SelectColumn};
use crate::lower::window::{columns_in, replace_exprs};
use crate::lower::{Lowering, has_group_by};
use syntax::build::{self, ROWS_ALIAS};
use syntax::visit::any_expr;

impl Lowering<'_> {
    /// Makes a SELECT without windows treat groups that have no input rows as TDengine does: they yield a result row
    /// only if the query has a counting aggregate such as `count`.
    pub(crate) fn adjust_empty_groups(&mut self, list: &mut [SelectColumn], parts: &mut Clauses<'_>, scope: &Scope) {
        // ARRAY(…) and ALL (…) are rewritten to aggregates, which must always return a row.
        if !scope.reads_time_series || scope.item(ROWS_ALIAS).is_some() {
            return;
        }
        let mut calls = Vec::new();
        for expr in list.iter_mut().map(|listed| &mut listed.expr).chain(parts.output_exprs()) {
            for call in aggregates_in(expr) {
                if !calls.contains(&call) {
                    calls.push(call);
                }
            }
        }
        if calls.iter().any(is_count) {
            self.join_all_tables(&calls, list, parts, scope);
        } else if !calls.is_empty() && !has_group_by(parts.select) {
            build::add_condition(&mut parts.select.having, require_rows(&calls, scope));
        }
    }

    /// If the query groups only by tags, aggregates the rows in a subquery and joins it to the list of child tables, so
    /// that empty groups appear too.
    fn join_all_tables(&mut self, calls: &[Expr], list: &mut [SelectColumn], parts: &mut Clauses<'_>, scope: &Scope) {
        let mut keys = parts.group_keys(list, scope);
        if keys.is_empty() || keys.iter().any(|key| reads_rows(key, scope)) {
            return;
        }
        let Some(tables) = scope.single_source().and_then(|(item, _)| self.list_tables(item, parts)) else { return };
        let name = self.unique_name("groups");
        let mut groups = build::empty_select();
        groups.from = std::mem::replace(&mut parts.select.from, build::from(tables));
        groups.selection = parts.select.selection.take();
        groups.group_by = GroupByExpr::Expressions(keys.clone(), Vec::new());
        let conditions = groups.selection.iter().flat_map(build::conjuncts);
        parts.select.selection =
            build::all_of(conditions.filter(|condition| !reads_rows(condition, scope)).cloned().collect());

        let mut select = |expr: &Expr| {
            let column = format!("_e{}", groups.projection.len());
            groups.projection.push(build::aliased_item(expr.clone(), &column));
            build::qualified(&name, &column)
        };
        let same_keys = keys.iter().map(|key| Expr::IsNotDistinctFrom(Box::new(key.clone()), Box::new(select(key))));
        let on = build::all_of(same_keys.collect()).map_or(JoinConstraint::None, JoinConstraint::On);
        let results: Vec<Expr> = calls.iter().map(select).collect();
        let relation = build::derived(build::query(groups), &name);
        parts.select.from[0].joins.push(Join { relation, global: false, join_operator: JoinOperator::Left(on) });

        for expr in list.iter_mut().map(|listed| &mut listed.expr).chain(parts.output_exprs()) {
            replace_exprs(expr, &|candidate| {
                let result = results[calls.iter().position(|call| call == candidate)?].clone();
                Some(if is_count(candidate) { build::call("coalesce", vec![result, build::number(0)]) } else { result })
            });
        }
        // All tables of a group have the same results, so grouping by the results changes nothing.
        keys.extend(results);
        parts.select.group_by = GroupByExpr::Expressions(keys, Vec::new());
    }

    /// Builds a subquery that returns the tags of each child table of the super table `item`, under the same alias as
    /// `item`. Returns `None` if `item` is not a super table.
    fn list_tables(&mut self, item: &FromItem, parts: &Clauses<'_>) -> Option<TableFactor> {
        let source = item.relation.as_ref().filter(|source| source.kind == RelationKind::Super)?;
        let TableFactor::Table { alias: Some(alias), .. } = &parts.select.from.first()?.relation else { return None };
        let table = self.stored_tables.get(&source.table)?.clone();
        let name = self.unique_name("tables");
        self.stored_tables.insert(name.clone(), table.with_tags_only());
        let tags = item.columns.iter().filter(|column| matches!(column.role, ColumnRole::Tag | ColumnRole::Hidden));
        let mut select = build::empty_select();
        select.projection = tags.map(|tag| build::aliased_item(build::column(&tag.name), &tag.name)).collect();
        select.from = build::from(named_table(&name, alias.clone()));
        Some(build::derived(build::query(select), &item.qualifier))
    }
}

fn calls_any(call: &Expr, names: &[&str]) -> bool {
    called_name(call).is_some_and(|name| names.contains(&name.as_str()))
}

fn is_count(call: &Expr) -> bool {
    calls_any(call, &["count", "approx_distinct"])
}

/// Returns whether `expr` can differ between the rows of one table, because it reads a non-tag column or is
/// volatile. In subqueries of `expr`, only references of the form `table.column` are detected.
pub(crate) fn reads_rows(expr: &Expr, scope: &Scope) -> bool {
    let is_of_row = |expr: &Expr| {
        scope.resolve(expr).is_some_and(|(_, column)| {
            matches!(column.role, ColumnRole::Key | ColumnRole::SecondKey | ColumnRole::Data)
        })
    };
    let elsewhere = any_expr(expr, |part| matches!(part, Expr::CompoundIdentifier(_)) && is_of_row(part));
    elsewhere || has_volatile_call(expr) || columns_in(expr).iter().any(is_of_row)
}

/// Returns a HAVING condition that drops groups without input rows. TDengine omits them unless the query has an
/// aggregate such as `count`.
fn require_rows(calls: &[Expr], scope: &Scope) -> Expr {
    let are_all = |names: &[&str]| calls.iter().all(|call| calls_any(call, names));
    let values = calls.iter().filter(|call| calls_any(call, &["first", "last"])).cloned();
    match (build::any_of(values.map(build::not_null).collect()), scope.key()) {
        // FIRST and LAST also have no row if all values are NULL.
        (Some(has_value), _) if are_all(&["first", "last", "__at_first", "__at_last"]) => has_value,
        // Avoid a count here. It would force a full scan, while last values can be found without one.
        (_, Some(key)) if are_all(&["last", "last_row", "__at_last", "__at_last_row"]) => {
            build::not_null(build::call("last_row", vec![key.clone(), key]))
        }
        _ => build::binary(build::call("count", vec![build::number(1)]), BinaryOperator::Gt, build::number(0)),
    }
}
