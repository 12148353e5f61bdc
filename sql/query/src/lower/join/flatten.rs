//! Wraps a join in a single derived table. SESSION and the other row-based windows need this, because they number the
//! rows of one table.

use sqlparser::ast::Expr;

use crate::lower::scope::{ColumnRole, FromItem, Scope, ScopeColumn};
use crate::lower::select::{Clauses, SelectColumn};
use crate::lower::window::time_origin::TimeOrigin;
use crate::lower::window::{is_output, replace_exprs};
use crate::lower::{Lowering, derived_item};
use syntax::build;
use syntax::parser::markers::WindowClauses;

const TIME_COLUMN: &str = "_t";

impl Lowering<'_> {
    /// Moves FROM and WHERE into a subquery, rewrites the other clauses to use its columns, and returns its scope.
    pub(crate) fn flatten_join(
        &mut self,
        list: &mut [SelectColumn],
        parts: &mut Clauses<'_>,
        windowing: &mut WindowClauses,
        scope: &Scope,
    ) -> Scope {
        let flat_name = |item: &FromItem, column: &ScopeColumn| format!("{}.{}", item.qualifier, column.name);
        let mut rows = build::empty_select();
        let mut flat = derived_item(self.unique_name("join"), &[]);

        // The subquery returns the join's time as its key, and every column under a name that includes its table.
        if let Some(key) = scope.key() {
            rows.projection.push(build::aliased_item(key, TIME_COLUMN));
            flat.columns.push(ScopeColumn {
                name: TIME_COLUMN.to_owned(),
                role: ColumnRole::Key,
                is_time: true,
                is_nchar: false,
                in_star: false,
                sort_key: None,
                time_origin: TimeOrigin::Unrelated,
                source: None,
            });
        }

        let second_key = scope.key().and_then(|key| scope.second_key(&key));
        for item in &scope.items {
            for column in &item.columns {
                let name = flat_name(item, column);
                rows.projection.push(build::aliased_item(scope.reference(item, &column.name), &name));
                let role = if second_key == Some(scope.reference(item, &column.name)) {
                    ColumnRole::SecondKey
                } else {
                    ColumnRole::Data
                };
                flat.columns.push(ScopeColumn { name, role, sort_key: None, ..column.clone() });
            }
        }

        rows.from = std::mem::take(&mut parts.select.from);
        rows.selection = parts.select.selection.take();
        parts.select.from = build::from(build::derived(build::query(rows), &flat.qualifier));

        let names: Vec<String> = list.iter().map(|listed| listed.name.clone()).collect();
        let clauses = parts.output_exprs().into_iter().filter(|expr| !is_output(expr, &names));
        let redirect = |expr: &Expr| scope.resolve(expr).map(|(item, column)| build::column(&flat_name(item, column)));
        for expr in list.iter_mut().map(|listed| &mut listed.expr).chain(clauses).chain(windowing.expressions_mut()) {
            replace_exprs(expr, &redirect);
        }
        Scope::from_item(flat)
    }
}
