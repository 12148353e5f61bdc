//! Refuses the clauses that sqlparser accepts, but that the rewrites or DataFusion would drop without a word. An
//! example is the FILTER in `round(avg(v)) FILTER (WHERE ok)`. It also refuses calls of internal functions.
//!
//! Start reading at [`reject_ignored_clauses`].

use std::ops::ControlFlow;

use model::{Error, Result, error, fail};
use sqlparser::ast::{
    DuplicateTreatment, Expr, Function, FunctionArgumentClause, FunctionArguments, Ident, Query, Select, SetExpr,
    SetOperator, SetQuantifier, TableFactor,
};
use syntax::functions::{self, FunctionKind};
use syntax::statement::Statement;
use syntax::visit::{VisitorMut, break_on};

use super::expressions::{at_expr, called_name, function_name};
use crate::compat::aggregates::is_written_aggregate;

/// The window functions that are no aggregates, at least if they have OVER.
const WINDOW_FUNCTIONS: &str =
    "row_number rank dense_rank percent_rank cume_dist ntile lag lead first_value last_value nth_value";
/// The functions that obey IGNORE NULLS.
const NULL_SKIPPING_FUNCTIONS: &str = "lag lead first_value last_value nth_value array_agg";
/// The aggregates that order their rows by time, whatever ORDER BY says.
const TIME_ORDERED_AGGREGATES: &str = "first last __first_row last_row twa irate leastsquares rate increase";
/// The functions without a value of their own, which only tell gap filling what to do.
const GAPFILL_FUNCTIONS: &str = "locf interpolate time_bucket_gapfill";

/// The internal functions that do not check their arguments, besides those whose names start with `__`.
const INTERNAL_FUNCTIONS: [&str; 6] =
    ["pg_given", "pg_keyed_array_remove", "pg_keyed_array_replace", "pg_like_any", "pg_names", "pg_precision"];
/// The internal functions whose names the parser also gives to the calls that stand for clauses.
const PARSER_MARKERS: &str = "__session __state_window __event_window __count_window";

const MARKED_NAME: &str = "the character U+0001 in a name in FROM";

/// Checks a statement as its client wrote it. Stored SQL must not come here, because earlier releases have accepted
/// these clauses. `is_built_in` tells whether a function with some name exists.
///
/// # Errors
///
/// 42809 for a clause of aggregates or windows in the call of another function, and 0A000 for other clauses.
pub(crate) fn reject_ignored_clauses(statement: &mut Statement, is_built_in: &dyn Fn(&str) -> bool) -> Result<()> {
    if let Statement::Explain { statement, .. } = statement {
        return reject_ignored_clauses(statement, is_built_in);
    }
    let mut checker = ClauseChecker { is_built_in, error: None };
    let _ = statement.visit_trees(&mut checker);
    checker.error.map_or(Ok(()), Err)
}

struct ClauseChecker<'a> {
    is_built_in: &'a dyn Fn(&str) -> bool,
    error: Option<Error>,
}

impl VisitorMut for ClauseChecker<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        self.refuse(query.for_clause.as_ref().map(|_| "FOR XML, FOR JSON or FOR BROWSE"))?;
        let mut bodies = vec![&*query.body];
        while let Some(body) = bodies.pop() {
            let SetExpr::SetOperation { op, set_quantifier, left, right } = body else { continue };
            let is_by_name =
                !matches!(set_quantifier, SetQuantifier::None | SetQuantifier::All | SetQuantifier::Distinct);
            self.refuse((is_by_name && *op != SetOperator::Union).then_some("INTERSECT or EXCEPT with BY NAME"))?;
            bodies.extend([&**left, &**right]);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        self.refuse(select.into.as_ref().map(|_| "SELECT INTO in this place"))?;
        self.refuse(select.connect_by.first().map(|_| "START WITH or CONNECT BY"))
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        // The planner would take two tables with the same mark for one.
        let is_marked = |name: &Ident| crate::copies::CopyMark::from_name(&name.value).is_some();
        self.refuse(match &*table {
            TableFactor::Table { alias: Some(alias), .. }
            | TableFactor::Derived { alias: Some(alias), .. }
            | TableFactor::Function { alias: Some(alias), .. }
            | TableFactor::UNNEST { alias: Some(alias), .. }
            | TableFactor::NestedJoin { alias: Some(alias), .. }
                if is_marked(&alias.name) =>
            {
                Some(MARKED_NAME)
            }
            TableFactor::Table { name, alias: None, .. }
                if name.0.iter().filter_map(|part| part.as_ident()).any(is_marked) =>
            {
                Some(MARKED_NAME)
            }
            TableFactor::Table { with_hints, .. } if !with_hints.is_empty() => Some("WITH (…) after a table"),
            TableFactor::Table { args: None, with_ordinality: true, .. } => Some("WITH ORDINALITY after a table"),
            TableFactor::Table { args: Some(_), sample: Some(_), .. } => Some("TABLESAMPLE after a function"),
            _ => None,
        })
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        match &*expr {
            Expr::Function(call) => self.stop_at(self.check_call(call).err().map(|error| at_expr(error, expr))),
            Expr::Cast { format: Some(_), .. } => self.refuse(Some("CAST with FORMAT")),
            Expr::Like { any, pattern, escape_char: Some(_), .. }
            | Expr::ILike { any, pattern, escape_char: Some(_), .. }
                if *any || called_name(pattern).as_deref() == Some("all") =>
            {
                self.refuse(Some("ESCAPE after LIKE ANY or LIKE ALL"))
            }
            _ => ControlFlow::Continue(()),
        }
    }
}

impl ClauseChecker<'_> {
    fn refuse(&mut self, clause: Option<&str>) -> ControlFlow<()> {
        self.stop_at(clause.map(|clause| error!(FeatureNotSupported, "{clause} is not supported")))
    }

    fn stop_at(&mut self, error: Option<Error>) -> ControlFlow<()> {
        break_on(error).map_break(|error| self.error = Some(error))
    }

    fn check_call(&self, call: &Function) -> Result<()> {
        // The internal functions rely on the rewrites for valid arguments. Only a written name has a position.
        if let Some(written) = call.name.0.last().and_then(|part| part.as_ident())
            && (written.value.starts_with("__") || INTERNAL_FUNCTIONS.contains(&written.value.as_str()))
            && written.span.start.column != 0
            && let name = syntax::build::fold_ident(written)
            && (call.over.is_some() || !PARSER_MARKERS.split(' ').any(|marker| marker == name))
            && (self.is_built_in)(&name)
        {
            fail!(UndefinedFunction, "function {name} is internal, and cannot be called");
        }
        let (is_distinct, inner_clauses) = match &call.args {
            FunctionArguments::List(list) => {
                (list.duplicate_treatment == Some(DuplicateTreatment::Distinct), &list.clauses[..])
            }
            _ => (false, &[][..]),
        };
        if let Some(clause) = inner_clauses.iter().find(|clause| !matches!(clause, FunctionArgumentClause::OrderBy(_)))
        {
            fail!(FeatureNotSupported, "{clause} in the arguments of a function is not supported");
        }

        let clauses = [
            ("DISTINCT", is_distinct),
            ("ORDER BY", !inner_clauses.is_empty()),
            ("WITHIN GROUP", !call.within_group.is_empty()),
            ("FILTER", call.filter.is_some()),
            ("IGNORE NULLS or RESPECT NULLS", call.null_treatment.is_some()),
            ("OVER", call.over.is_some()),
        ];
        for (clause, _) in clauses.into_iter().filter(|(_, is_written)| *is_written) {
            if let Some(name) = function_name(call) {
                self.check_clause(&name, clause, call.over.is_some())?;
            }
        }
        Ok(())
    }

    fn check_clause(&self, name: &str, clause: &str, has_over: bool) -> Result<()> {
        let is_among = |names: &str| names.split(' ').any(|known| known == name);
        let kind = functions::Function::lookup(name).map(|known| known.kind);
        let is_aggregate = is_written_aggregate(name);
        let is_window_function = is_among(WINDOW_FUNCTIONS) && (has_over || !is_aggregate);

        let is_obeyed = match clause {
            _ if name == "cols"
                || matches!(
                    kind,
                    Some(FunctionKind::Selection | FunctionKind::Streaming | FunctionKind::Interpolation)
                ) =>
            {
                false
            }
            _ if !is_aggregate && !is_window_function => {
                // An unknown function gets its own error later.
                if (self.is_built_in)(name) || is_among(GAPFILL_FUNCTIONS) {
                    fail!(WrongObjectType, "{clause} specified, but {name} is not an aggregate or window function");
                }
                true
            }
            "OVER" => true,
            "DISTINCT" | "FILTER" => !is_window_function,
            "ORDER BY" => !is_window_function && !is_among(TIME_ORDERED_AGGREGATES),
            "WITHIN GROUP" => name == "mode" || kind != Some(FunctionKind::Aggregate) && !is_among("lag lead"),
            _ => is_among(NULL_SKIPPING_FUNCTIONS) && (has_over || is_aggregate),
        };
        if !is_obeyed {
            fail!(FeatureNotSupported, "function {name} does not support {clause}");
        }
        Ok(())
    }
}
