//! PostgreSQL's SQL that DataFusion does not plan, rewritten in the AST into SQL that it does.
//!
//! Clients' catalog queries use such SQL most, and users' own queries too. A rewrite never changes what a query means:
//! where DataFusion has no word for it, a function of [`crate::functions::pg`] stands in (`pg_any`, `pg_only`, `pg_regclass`).
//! Start reading at [`rewrite`]; [`exprs`] has the expressions, [`rows`] comparisons of rows, [`subqueries`] the subqueries, [`blank`] what has no rows, [`tables`] what stands in FROM, [`series`] `generate_series`,
//! [`windows`] named windows, and [`arrays`], [`json`] and [`aggregates`] what their names say.

mod aggregates;
mod arrays;
mod blank;
mod casts;
mod exprs;
mod json;
mod rows;
mod series;
mod subqueries;
mod tables;
#[cfg(test)]
mod tests;
mod times;
mod windows;

use std::ops::ControlFlow;

pub(crate) use exprs::is_word;
pub(crate) use json::populated_table;
use sqlparser::ast::{self, Expr, Query, Select, TableFactor};

use syntax::visit::{VisitMut as _, VisitorMut};
pub(crate) use tables::gives_rows;

/// Rewrites a query in place.
///
/// # Errors
///
/// 42601 for rows that are compared and have not as many fields. What is not understood is left for DataFusion to refuse.
pub fn rewrite(query: &mut Query) -> model::Result<()> {
    let mut rewriter = Rewriter { has_arrays: false };
    if let ControlFlow::Break(error) = query.visit(&mut rewriter) {
        return Err(error);
    }
    if rewriter.has_arrays {
        arrays::call_constructors(query);
    }
    Ok(())
}

struct Rewriter {
    has_arrays: bool,
}

impl VisitorMut for Rewriter {
    type Break = model::Error;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<model::Error> {
        blank::end_recursion(query);
        stop_on_error(windows::spell_out(query))
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<model::Error> {
        blank::blank_if_empty(select);
        series::alone(select);
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<model::Error> {
        tables::detach_outer_sides(select);
        exprs::tell_apart(&mut select.projection);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<model::Error> {
        if let ast::SetExpr::Values(values) = query.body.as_mut() {
            exprs::mark_values(values);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<model::Error> {
        stop_on_error(tables::rewrite(table))
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<model::Error> {
        subqueries::rewrite(expr);
        stop_on_error(json::check(expr).and_then(|()| arrays::rewrite(expr)))
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<model::Error> {
        self.has_arrays |= matches!(expr, Expr::Array(_));
        match windows::check(expr).and_then(|()| times::order_named_arguments(expr)).and_then(|()| rows::rewrite(expr))
        {
            Ok(Some(fields)) => *expr = fields,
            Ok(None) => {
                exprs::rewrite(expr);
                rows::among(expr);
            }
            Err(error) => return ControlFlow::Break(error),
        }
        ControlFlow::Continue(())
    }
}

fn stop_on_error(result: model::Result<()>) -> ControlFlow<model::Error> {
    result.map_or_else(ControlFlow::Break, ControlFlow::Continue)
}

/// The last part of a name, lower case, if the parts before it are one of PostgreSQL's own schemas or nothing.
fn system_name(name: &ast::ObjectName) -> Option<String> {
    let mut parts = name.0.iter().map(|part| part.as_ident());
    let last = parts.next_back()??;
    let of_system = |part: Option<&ast::Ident>| {
        part.is_some_and(|part| matches!(part.value.to_ascii_lowercase().as_str(), "pg_catalog" | "information_schema"))
    };
    let folded = if last.quote_style.is_some() { last.value.clone() } else { last.value.to_ascii_lowercase() };
    parts.all(of_system).then_some(folded)
}
