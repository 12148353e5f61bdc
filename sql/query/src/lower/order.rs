//! Lowers ORDER BY and DISTINCT ON keys that DataFusion cannot resolve.
//!
//! DataFusion supports subqueries only in the select list, and it cannot refer to a FROM column that has the same name
//! as an output column. Such a key becomes an extra column of the SELECT, and an enclosing SELECT sorts by it.
//!
//! Start reading at [`Lowering::lower_sort_keys`].

use sqlparser::ast::{Distinct, Expr, Ident, OrderBy, OrderByKind, Select, SelectItem};

use super::group::{aggregates_in, contains_aggregate};
use super::scope::Scope;
use super::select::{Clauses, SelectColumn};
use super::{Lowering, QueryColumn};
use crate::compat::contains_set_returning;
use sql_context::error::strip_name_suffix;
use syntax::build;
use syntax::build::fold_ident;
use syntax::visit::any_expr;
pub(super) use syntax::visit::has_subquery;

/// Returns the unqualified name of a column reference.
fn column_ident(expr: &Expr) -> Option<&Ident> {
    match expr {
        Expr::Identifier(ident) => Some(ident),
        Expr::CompoundIdentifier(parts) => parts.last(),
        _ => None,
    }
}

/// Returns the expression and alias of a select list item.
fn as_aliased_expr(item: &SelectItem) -> Option<(&Expr, &Ident)> {
    match item {
        SelectItem::ExprWithAlias { expr, alias } => Some((expr, alias)),
        _ => None,
    }
}

/// Returns whether the sort `key` reads an input column whose name is also the alias of a different output, as in
/// `SELECT -x AS x FROM t ORDER BY t.x`.
fn is_shadowed(key: &Expr, items: &[SelectItem], scope: &Scope, grouped: bool) -> bool {
    let is_hidden = |expr: &Expr| {
        let Some(name) = column_ident(expr).map(fold_ident) else { return false };
        let is_other = |(value, alias): (&Expr, &Ident)| {
            strip_name_suffix(&alias.value) == name && column_ident(value).is_none_or(|ident| fold_ident(ident) != name)
        };
        // Beside aggregates, `x` in `ORDER BY x + 1` means the output column. PostgreSQL would reject such a query.
        let means_output = grouped && matches!(expr, Expr::Identifier(_));
        scope.resolve(expr).is_some() && !means_output && items.iter().filter_map(as_aliased_expr).any(is_other)
    };
    // The argument of an aggregate always reads input columns.
    any_expr(key, is_hidden) || grouped && aggregates_in(key).iter().any(|call| is_shadowed(call, items, scope, false))
}

/// Returns the positions of the outputs that are named like an input column which a set's expansion carries along, as
/// in `SELECT unnest(a), upper(g) AS g`. DataFusion cannot tell the two apart.
fn list_hidden_outputs(items: &[SelectItem], scope: &Scope) -> Vec<usize> {
    let outputs = || items.iter().enumerate().filter_map(|(at, item)| Some((at, as_aliased_expr(item)?)));
    if !outputs().any(|(_, (value, _))| contains_set_returning(value)) {
        return Vec::new();
    }
    let hides_input = |value: &Expr, alias: &Ident| {
        let is_that_input = column_ident(value).is_some_and(|name| fold_ident(name) == alias.value);
        !is_that_input
            && !contains_set_returning(value)
            && scope.items.iter().any(|table| table.column(&alias.value).is_some())
    };
    outputs().filter(|(_, (value, alias))| hides_input(value, alias)).map(|(at, _)| at).collect()
}

/// Returns whether a key refers to an output column, by name or position.
fn is_output(key: &Expr, outs: &[QueryColumn]) -> bool {
    match key {
        Expr::Value(_) => true,
        Expr::Identifier(ident) => outs.iter().any(|out| strip_name_suffix(&out.name) == fold_ident(ident)),
        _ => false,
    }
}

/// Makes a sort key refer to a column of the select list `items` by name. If the list does not compute the key yet,
/// appends a column that does.
fn project_sort_key(key: &mut Expr, outs: &[QueryColumn], items: &mut Vec<SelectItem>) {
    if is_output(key, outs) {
        return;
    }
    let known =
        items.iter().filter_map(as_aliased_expr).find(|(value, _)| *value == key).map(|(_, alias)| alias.clone());
    let alias = known.unwrap_or_else(|| {
        let name = format!("_k{}", items.len());
        items.push(build::aliased_item(key.clone(), &name));
        build::ident(&name)
    });
    *key = Expr::Identifier(alias);
}

/// Removes the parentheses around ORDER BY keys, so that `(x)` can name an output column.
pub(super) fn strip_parentheses(parts: &mut Clauses<'_>) {
    for key in parts.order_exprs() {
        while let Expr::Nested(inner) = key
            && matches!(**inner, Expr::Nested(_) | Expr::Identifier(_))
        {
            *key = build::take(inner);
        }
    }
}

/// Returns whether a sort key is, or refers to, a set-returning function.
fn reads_set(key: &Expr, items: &[SelectItem]) -> bool {
    let mut sets =
        (1..).zip(items.iter().filter_map(as_aliased_expr)).filter(|(_, (value, _))| contains_set_returning(value));
    contains_set_returning(key)
        || sets.any(|(position, (_, alias))| {
            *key == build::number(position) || matches!(key, Expr::Identifier(name) if fold_ident(name) == alias.value)
        })
}

/// Replaces each ORDER BY key of SELECT DISTINCT with the number of the matching output column, treating `x` and `t.x`
/// as equal: `SELECT DISTINCT x FROM t ORDER BY t.x` gets `ORDER BY 1`.
pub(super) fn match_distinct_outputs(list: &[SelectColumn], parts: &mut Clauses<'_>, scope: &Scope) {
    if !matches!(parts.select.distinct, Some(Distinct::Distinct)) {
        return;
    }

    let outputs: Vec<Expr> = list.iter().map(|listed| scope.normalize(&listed.expr)).collect();
    let names: Vec<String> = list.iter().map(|listed| listed.name.clone()).collect();
    for key in parts.order_exprs().into_iter().filter(|key| !super::window::is_output(key, &names)) {
        let qualified = scope.normalize(key);
        if let Some(at) = outputs.iter().position(|output| *output == qualified) {
            *key = build::number(at as i64 + 1);
        }
    }
}

impl Lowering<'_> {
    /// Moves the sort into a new outer SELECT if DataFusion cannot resolve a sort key. Such a key contains a subquery,
    /// or reads an input column that has the same name as an output, or that a set-returning function hides.
    ///
    /// The keys become extra columns of the inner SELECT. The outer one returns only the original columns, `outs`.
    pub(super) fn lower_sort_keys(&mut self, outs: &[QueryColumn], parts: &mut Clauses<'_>, scope: &Scope) {
        let hidden_outputs = list_hidden_outputs(&parts.select.projection, scope);
        let has_distinct_on = match &parts.select.distinct {
            None => false,
            Some(Distinct::On(_)) => true,
            // With plain DISTINCT, all sort keys are already in the select list.
            Some(_) if hidden_outputs.is_empty() => return,
            Some(_) => false,
        };

        // Decide whether the sort must move. A shadowed key that is also in the select list can use its alias instead.
        let items = std::mem::take(&mut parts.select.projection);
        let find_listed = |key: &Expr| items.iter().filter_map(as_aliased_expr).find(|(value, _)| *value == key);
        let mut needs_outer_sort =
            has_distinct_on && items.iter().filter_map(as_aliased_expr).any(|(value, _)| has_subquery(value));
        let is_grouped = items.iter().filter_map(as_aliased_expr).any(|(value, _)| contains_aggregate(value));
        let has_set_function = items.iter().filter_map(as_aliased_expr).any(|(value, _)| contains_set_returning(value));
        for key in parts.order_exprs().into_iter().filter(|key| !is_output(key, outs)) {
            match find_listed(key).filter(|_| !has_distinct_on && is_shadowed(key, &items, scope, false)) {
                Some((_, alias)) => *key = Expr::Identifier(alias.clone()),
                None => {
                    needs_outer_sort |=
                        has_set_function || has_subquery(key) || is_shadowed(key, &items, scope, is_grouped)
                }
            }
        }
        // PostgreSQL expands such a set after sorting, so its elements keep their order.
        let keeps_sets = has_set_function
            && !has_distinct_on
            && parts.order_by.is_some()
            && !parts.order_exprs().iter().any(|key| reads_set(key, &items));
        parts.select.projection = items;
        if !needs_outer_sort && !keeps_sets && hidden_outputs.is_empty() {
            return;
        }

        // The inner SELECT also returns the keys of ORDER BY and DISTINCT ON.
        let mut rows = std::mem::replace(parts.select, build::empty_select());
        parts.order_exprs().into_iter().for_each(|key| project_sort_key(key, outs, &mut rows.projection));
        if let Some(Distinct::On(mut keys)) = rows.distinct.take_if(|_| has_distinct_on) {
            keys.iter_mut().for_each(|key| project_sort_key(key, outs, &mut rows.projection));
            parts.select.distinct = Some(Distinct::On(keys));
        }

        let mut inner_names: Vec<String> = outs.iter().map(|out| out.name.clone()).collect();
        for at in hidden_outputs {
            inner_names[at] = self.unique_name("output");
            if let SelectItem::ExprWithAlias { alias, .. } = &mut rows.projection[at] {
                *alias = Ident::with_quote('"', &inner_names[at]);
            }
        }

        // Number the expanded rows, and sort by that number last, so that the elements of each set stay in order.
        if keeps_sets && let Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) = parts.order_by {
            let position = self.unique_name("position");
            let number = build::over("row_number", vec![], vec![], vec![]);
            keys.push(build::ordered(build::column(&position), true));
            rows = Select {
                projection: vec![SelectItem::Wildcard(Default::default()), build::aliased_item(number, position)],
                from: build::from(build::derived(build::query(rows), &self.unique_name("expanded"))),
                ..build::empty_select()
            };
        }

        parts.select.projection = inner_names
            .iter()
            .zip(outs)
            .map(|(name, out)| build::aliased_item(build::column(name), &out.name))
            .collect();
        parts.select.from = build::from(build::derived(build::query(rows), &self.unique_name("sorted")));
    }
}
