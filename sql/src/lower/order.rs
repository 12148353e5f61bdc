//! ORDER BY and DISTINCT ON of what stands in no place where DataFusion finds it: a subquery, which it knows only in the list of
//! a SELECT, and a column of FROM whose name an output has as well. Such a key becomes a column of the SELECT, and one around
//! it sorts. Start reading at [`Lowering::sorted`].

use std::ops::ControlFlow;

use sqlparser::ast::{Distinct, Expr, Ident, Query, SelectItem};

use super::group::contains_aggregate;
use super::scope::Scope;
use super::select::{Listed, Parts};
use super::window::replace;
use super::{Lowering, Out};
use crate::error::shown;
use syntax::build;
use syntax::build::folded;
use syntax::visit::{Visit, Visitor};

pub(super) fn has_subquery(expr: &Expr) -> bool {
    struct Subquery;
    impl Visitor for Subquery {
        type Break = ();
        fn pre_visit_query(&mut self, _: &Query) -> ControlFlow<()> {
            ControlFlow::Break(())
        }
    }
    expr.visit(&mut Subquery).is_break()
}

/// The name at the end of a column's.
fn column_of(expr: &Expr) -> Option<&Ident> {
    match expr {
        Expr::Identifier(ident) => Some(ident),
        Expr::CompoundIdentifier(parts) => parts.last(),
        _ => None,
    }
}

/// An output and its name.
fn output(item: &SelectItem) -> Option<(&Expr, &Ident)> {
    match item {
        SelectItem::ExprWithAlias { expr, alias } => Some((expr, alias)),
        _ => None,
    }
}

/// Whether `key` names a column of FROM that an output of another value is called like.
fn is_hidden(key: &Expr, items: &[SelectItem], scope: &Scope, grouped: bool) -> bool {
    struct Hidden<'a> {
        items: &'a [SelectItem],
        scope: &'a Scope,
        /// Beside aggregates a bare name is the output's, though PostgreSQL refuses it.
        grouped: bool,
    }
    impl Visitor for Hidden<'_> {
        type Break = ();
        fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
            let bare = matches!(expr, Expr::Identifier(_));
            let Some(name) = column_of(expr).map(folded) else { return ControlFlow::Continue(()) };
            if self.scope.resolve(expr).is_none() || bare && self.grouped {
                return ControlFlow::Continue(());
            }
            let other = |(value, alias): (&Expr, &Ident)| {
                shown(&alias.value) == name && column_of(value).is_none_or(|own| folded(own) != name)
            };
            if self.items.iter().filter_map(output).any(other) {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        }
    }
    key.visit(&mut Hidden { items, scope, grouped }).is_break()
}

/// Whether a key is an output, by its name or position.
fn is_output(key: &Expr, outs: &[Out]) -> bool {
    match key {
        Expr::Value(_) => true,
        Expr::Identifier(ident) => outs.iter().any(|out| shown(&out.name) == folded(ident)),
        _ => false,
    }
}

/// Makes a key the name of a column among `items`, which may get one more.
fn place(key: &mut Expr, outs: &[Out], items: &mut Vec<SelectItem>) {
    if is_output(key, outs) {
        return;
    }
    let known = items.iter().filter_map(output).find(|(value, _)| *value == key).map(|(_, alias)| alias.clone());
    let alias = known.unwrap_or_else(|| {
        let name = format!("_k{}", items.len());
        items.push(build::named(key.clone(), &name));
        build::ident(&name)
    });
    *key = Expr::Identifier(alias);
}

/// Replaces each sort key of SELECT DISTINCT by the position of the output that it equals, whichever of the two names the table.
pub(super) fn match_distinct_outputs(list: &[Listed], parts: &mut Parts<'_>, scope: &Scope) {
    if !matches!(parts.select.distinct, Some(Distinct::Distinct)) {
        return;
    }
    let qualify = |mut expr: Expr| {
        replace(&mut expr, &|part| {
            scope.resolve(part).map(|(item, column)| build::qualified(&item.qualifier, &column.name))
        });
        expr
    };
    let outputs: Vec<Expr> = list.iter().map(|listed| qualify(listed.expr.clone())).collect();
    let names: Vec<String> = list.iter().map(|listed| listed.name.clone()).collect();
    for key in parts.order_exprs().into_iter().filter(|key| !super::window::is_output(key, &names)) {
        let qualified = qualify(key.clone());
        if let Some(at) = outputs.iter().position(|output| *output == qualified) {
            *key = build::number(at as i64 + 1);
        }
    }
}

impl Lowering<'_> {
    /// Puts the SELECT, whose outputs are `outs`, into another one if it must be sorted there.
    pub(super) fn sorted(&mut self, outs: &[Out], parts: &mut Parts<'_>, scope: &Scope) {
        let by_keys = match &parts.select.distinct {
            None => false,
            Some(Distinct::On(_)) => true,
            // What the others are sorted by stands in the list.
            Some(_) => return,
        };
        let items = std::mem::take(&mut parts.select.projection);
        let listed = |key: &Expr| items.iter().filter_map(output).find(|(value, _)| *value == key);
        let mut apart = by_keys && items.iter().filter_map(output).any(|(value, _)| has_subquery(value));
        let grouped = items.iter().filter_map(output).any(|(value, _)| contains_aggregate(value));
        for key in parts.order_exprs().into_iter().filter(|key| !is_output(key, outs)) {
            match listed(key).filter(|_| !by_keys && is_hidden(key, &items, scope, false)) {
                Some((_, alias)) => *key = Expr::Identifier(alias.clone()),
                None => apart |= has_subquery(key) || is_hidden(key, &items, scope, grouped),
            }
        }
        parts.select.projection = items;
        if !apart {
            return;
        }
        let mut rows = std::mem::replace(parts.select, build::empty_select());
        parts.order_exprs().into_iter().for_each(|key| place(key, outs, &mut rows.projection));
        if let Some(Distinct::On(mut keys)) = rows.distinct.take() {
            keys.iter_mut().for_each(|key| place(key, outs, &mut rows.projection));
            parts.select.distinct = Some(Distinct::On(keys));
        }
        parts.select.projection = outs.iter().map(|out| build::named(build::column(&out.name), &out.name)).collect();
        parts.select.from = build::from(build::derived(build::query(rows), &self.unique("sorted")));
    }
}
