//! Wraps a join in a single derived table. SESSION and the other row-based windows need this, because they number the
//! rows of one table.

use sqlparser::ast::Expr;

use super::scope::{Class, Column, Item, Scope};
use super::select::{Listed, Parts};
use super::window::{is_output, replace};
use super::{Lowering, item_of};
use syntax::build;
use syntax::parser::markers::Windowing;

const TIME: &str = "_t";

impl Lowering<'_> {
    /// Moves FROM and WHERE into a subquery, rewrites the other clauses to use its columns, and returns its scope.
    pub(super) fn flatten_join(
        &mut self,
        list: &mut [Listed],
        parts: &mut Parts<'_>,
        windowing: &mut Windowing,
        scope: &Scope,
    ) -> Scope {
        let flat_name = |item: &Item, column: &Column| format!("{}.{}", item.qualifier, column.name);
        let (mut rows, mut flat) = (build::empty_select(), item_of(self.unique("join"), &[]));
        if let Some(key) = scope.key() {
            rows.projection.push(build::named(key, TIME));
            flat.columns.push(Column {
                name: TIME.to_owned(),
                class: Class::Key,
                time: true,
                nchar: false,
                starred: false,
                sorted: None,
            });
        }
        for item in &scope.items {
            for column in &item.columns {
                let name = flat_name(item, column);
                rows.projection.push(build::named(scope.reference(item, &column.name), &name));
                flat.columns.push(Column { name, class: Class::Data, sorted: None, ..column.clone() });
            }
        }
        rows.from = std::mem::take(&mut parts.select.from);
        rows.selection = parts.select.selection.take();
        parts.select.from = build::from(build::derived(build::query(rows), &flat.qualifier));

        let names: Vec<String> = list.iter().map(|listed| listed.name.clone()).collect();
        let clauses = parts.output_exprs().into_iter().filter(|expr| !is_output(expr, &names));
        let redirect = |expr: &Expr| scope.resolve(expr).map(|(item, column)| build::column(&flat_name(item, column)));
        for expr in list.iter_mut().map(|listed| &mut listed.expr).chain(clauses).chain(windowing.expressions()) {
            replace(expr, &redirect);
        }
        Scope::of(flat)
    }
}
