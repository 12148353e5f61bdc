//! Refuses the mistakes that the syntax of a query shows, and hides stored SQL from the search for mistakes.

use std::sync::Arc;

use datafusion::arrow::datatypes::Schema;
use datafusion::datasource::empty::EmptyTable;
use model::{Error, Result, Suid};
use sqlparser::ast::{Expr, Query};
use syntax::build;
use syntax::visit::{any_expr, find_expr, for_each_expr_mut};

use super::{Lowering, QueryColumn};
use crate::tables::PlanContext;

/// The name of the call that encloses a stored expression within a statement.
const STORED_MARKER: &str = "__stored";

/// Marks a stored expression that becomes part of a statement, so that its mistakes are not refused.
#[must_use]
pub fn mark_as_stored(expr: Expr) -> Expr {
    let may_have_mistakes = any_expr(&expr, |part| matches!(part, Expr::BinaryOp { .. } | Expr::Collate { .. }));
    if may_have_mistakes { build::call(STORED_MARKER, vec![expr]) } else { expr }
}

/// Removes the marks of stored expressions from a statement, and refuses its collations.
pub(super) fn check_statement(query: &mut Query, context: &PlanContext) -> Result<()> {
    for_each_expr_mut(query, |expr| {
        if let Expr::Function(call) = expr
            && call.name.0.last().and_then(|name| name.as_ident()).is_some_and(|name| name.value == STORED_MARKER)
            && let Some([stored]) = build::arguments(call).as_deref()
        {
            *expr = if context.opaque_views.is_some() { build::null() } else { Expr::clone(stored) };
        }
    });
    let refusal = find_expr(query, |expr| match expr {
        Expr::Collate { collation, .. } => {
            syntax::parser::check_collation(&build::fold_name_parts(collation).pop()?).err()
        }
        _ => None,
    });
    refusal.map_or(Ok(()), |error| context.refuse_mistake(error))
}

impl Lowering<'_> {
    /// Fails with `error` if mistakes are refused, unless this one is in a view.
    pub(super) fn refuse_mistake(&self, error: Error) -> Result<()> {
        if self.view_owners.is_empty() { self.context.refuse_mistake(error) } else { Ok(()) }
    }

    /// Returns a query of an empty table to stand for a view, if the plan must leave out stored SQL.
    pub(super) fn hide_view(&mut self, view: Suid, columns: &[QueryColumn]) -> Option<Query> {
        let planned = self.context.opaque_views.as_ref()?.get(&view)?;
        let fields = planned.fields().iter().zip(columns);
        let fields: Vec<_> = fields.map(|(field, column)| field.as_ref().clone().with_name(&column.name)).collect();
        let name = self.unique_name("view");
        self.tables.insert(name.clone(), Arc::new(EmptyTable::new(Arc::new(Schema::new(fields)))));
        Some(build::query(build::select_star(vec![build::ident(&name)])))
    }
}
