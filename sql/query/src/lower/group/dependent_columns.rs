//! Lets a query that groups by a primary key read the other columns of that table, as Django's annotations do.

use sqlparser::ast::{Expr, GroupByExpr};
use syntax::build;
use syntax::visit::for_each_expr;

use super::is_aggregate;
use crate::lower::scope::{FromItem, Scope};
use crate::lower::select::{Clauses, SelectColumn};
use crate::lower::window::replace_exprs;

/// Adds the ungrouped columns that a grouped primary key determines to GROUP BY, which does not change the groups.
pub(crate) fn add_to_group_by(list: &[SelectColumn], parts: &mut Clauses<'_>, scope: &Scope) {
    let (keys, keys_in_sets) = parts.split_group_keys(list, scope);
    let qualify = |key: &Expr| scope.resolve(key).map(|(item, column)| build::qualified(&item.qualifier, &column.name));
    let mut grouped: Vec<Expr> = keys.iter().filter_map(qualify).collect();
    let is_determined = |item: &&FromItem| {
        let key = item.relation.as_ref().map_or(&[][..], |relation| &relation.primary_key);
        !key.is_empty() && key.iter().all(|name| grouped.contains(&build::qualified(&item.qualifier, name)))
    };
    let determined: Vec<&String> = scope.items.iter().filter(is_determined).map(|item| &item.qualifier).collect();
    if determined.is_empty() {
        return;
    }
    grouped.extend(keys_in_sets.iter().filter_map(qualify));
    let written = grouped.len();
    let clauses = parts.output_exprs().into_iter().map(|expr| expr.clone());
    for mut output in list.iter().map(|listed| listed.expr.clone()).chain(clauses) {
        replace_exprs(&mut output, &|part| (is_aggregate(part) || keys_in_sets.contains(part)).then(build::null));
        for_each_expr(&output, |part| {
            if scope.resolve(part).is_some_and(|(item, _)| determined.contains(&&item.qualifier)) {
                let column = qualify(part).filter(|column| !grouped.contains(column));
                grouped.extend(column);
            }
        });
    }
    if let GroupByExpr::Expressions(keys, _) = &mut parts.select.group_by {
        keys.extend(grouped.drain(written..));
    }
}
