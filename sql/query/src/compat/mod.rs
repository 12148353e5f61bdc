//! Rewrites PostgreSQL syntax that DataFusion cannot plan into equivalent SQL that it can. The rewrites work on the
//! AST.
//!
//! Such syntax is most common in the catalog queries of client tools, but users' queries have it too. A rewrite never
//! changes the meaning of a query. Where DataFusion has no equivalent, the rewrite calls a function of
//! [`sql_functions::pg`], such as `pg_any`, `pg_only` or `pg_regclass`.
//!
//! Start reading at [`rewrite`].

pub(crate) mod aggregates;
mod arrays;
mod casts;
mod datetime;
pub(crate) mod deep_nesting;
mod empty_catalogs;
mod exprs;
mod json;
mod numbers;
mod patterns;
pub(crate) mod periods;
mod role_recursion;
pub(crate) mod rows;
mod series;
pub mod signatures;
mod subqueries;
pub(crate) mod subtotals;
pub(crate) mod tables;
mod ties;
pub(crate) mod timescale;
pub(crate) mod windows;

use std::ops::ControlFlow;

pub(crate) use casts::name_type;
pub use casts::text_cast_function;
pub(crate) use datetime::order_named_arguments;
pub(crate) use json::populated_table;
use sqlparser::ast::{self, Expr, Query, Select, TableFactor};

use syntax::visit::{VisitMut as _, VisitorMut};
pub use tables::contains_set_returning;
pub use ties::tied_count;

/// Applies all PostgreSQL compatibility rewrites to a query, in place. Syntax that is not recognized is left for
/// DataFusion to reject. `counter` numbers the generated names of the statement.
///
/// # Errors
///
/// Fails if a construct is invalid, for example with 42601 if two compared rows have different numbers of fields.
pub fn rewrite(query: &mut Query, postgres_chars: bool, counter: &mut usize) -> model::Result<()> {
    empty_catalogs::replace_unset_arrays(query);
    let mut rewriter = CompatRewriter { has_arrays: false, postgres_chars, counter, nesting: Default::default() };
    if let ControlFlow::Break(error) = query.visit(&mut rewriter) {
        return Err(error);
    }
    if rewriter.has_arrays {
        arrays::rewrite_constructors(query);
    }
    Ok(())
}

/// The AST visitor that applies the rewrites of this module to each node.
struct CompatRewriter<'a> {
    has_arrays: bool,
    postgres_chars: bool,
    counter: &'a mut usize,
    nesting: deep_nesting::NestingTracker,
}

impl VisitorMut for CompatRewriter<'_> {
    type Break = model::Error;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<model::Error> {
        empty_catalogs::remove_empty_recursion(query);
        if let Some(rewritten) = role_recursion::decorrelate(query) {
            *query = rewritten;
        }
        if let ast::SetExpr::Select(select) = query.body.as_mut() {
            remove_default_quantifier(select);
            stop_on_error(windows::expand_named_windows(select, query.order_by.as_mut()))?;
        }
        stop_on_error(ties::rewrite(query))
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<model::Error> {
        remove_default_quantifier(select);
        empty_catalogs::simplify_if_empty(select);
        // The lists in GROUP BY must not be taken for rows.
        stop_on_error(subtotals::flatten_keys(&mut select.group_by))?;
        stop_on_error(windows::expand_named_windows(select, None))
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<model::Error> {
        tables::remove_outer_lateral(select);
        exprs::deduplicate_names(&mut select.projection);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<model::Error> {
        exprs::wrap_recursive_subqueries(query);
        let mut bodies = vec![query.body.as_mut()];
        while let Some(body) = bodies.pop() {
            match body {
                ast::SetExpr::Values(values) => exprs::mark_values(values),
                ast::SetExpr::SetOperation { left, right, .. } => bodies.extend([left.as_mut(), right.as_mut()]),
                _ => {}
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<model::Error> {
        if let TableFactor::Table { name, args: Some(_), .. } | TableFactor::Function { name, .. } = table {
            timescale::unqualify_function(name);
        }
        stop_on_error(tables::rewrite(table))
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<model::Error> {
        self.nesting.enter();
        if let Expr::Function(call) = expr {
            timescale::unqualify_function(&mut call.name);
            exprs::mark_searched_array(call);
            if let ast::FunctionArguments::List(list) = &mut call.args {
                list.duplicate_treatment.take_if(|quantifier| *quantifier == ast::DuplicateTreatment::All);
            }
        }
        casts::spell_out_char_cast(expr);
        casts::spell_out_array_cast(expr);
        if !self.postgres_chars {
            casts::read_bpchar_as_text(expr);
        }
        signatures::type_literals(expr);
        patterns::rewrite(expr);
        stop_on_error(periods::rewrite(expr))?;
        subqueries::rewrite(expr);
        windows::mark_exclusion(expr);
        stop_on_error(json::reject_unsupported(expr).and_then(|()| arrays::rewrite(expr)))
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<model::Error> {
        self.has_arrays |= matches!(expr, Expr::Array(_));
        let operands = self.nesting.leave(expr, self.counter);
        match windows::reject_undefined_window(expr)
            .and_then(|()| order_named_arguments(expr))
            .and_then(|()| rows::rewrite(expr, self.counter))
        {
            Ok(Some(fields)) => *expr = fields,
            Ok(None) => {
                exprs::rewrite(expr);
                rows::rewrite_in_subquery(expr);
            }
            Err(error) => return ControlFlow::Break(error),
        }
        deep_nesting::bind(operands, expr);
        ControlFlow::Continue(())
    }
}

/// Removes the ALL of `SELECT ALL`, which later passes would take for a kind of DISTINCT.
fn remove_default_quantifier(select: &mut Select) {
    select.distinct.take_if(|quantifier| *quantifier == ast::Distinct::All);
}

fn stop_on_error(result: model::Result<()>) -> ControlFlow<model::Error> {
    result.map_or_else(ControlFlow::Break, ControlFlow::Continue)
}

/// Returns the last part of a name, in lower case unless it is quoted. Returns `None` if the name is qualified by
/// anything other than `pg_catalog` or `information_schema`.
fn system_name(name: &ast::ObjectName) -> Option<String> {
    let mut parts = name.0.iter().map(|part| part.as_ident());
    let last = parts.next_back()??;
    let of_system = |part: Option<&ast::Ident>| {
        part.is_some_and(|part| matches!(part.value.to_ascii_lowercase().as_str(), "pg_catalog" | "information_schema"))
    };
    let folded = if last.quote_style.is_some() { last.value.clone() } else { last.value.to_ascii_lowercase() };
    parts.all(of_system).then_some(folded)
}
