//! Lowers TimescaleDB's `time_bucket_gapfill`, `locf` and `interpolate`.
//!
//! The query has the same structure as one with INTERVAL: an inner SELECT groups the rows, FILL adds the missing
//! buckets, and an outer SELECT computes the select list. Each filled column has its own fill method.
//!
//! Start reading at [`Lowering::lower_gapfill`].

use std::cell::RefCell;

use model::{Result, error, fail};
use sqlparser::ast::{DataType, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr};

use super::range::as_time;
use super::{
    AggregateColumns, WINDOW_START, apply_default_order, grouped_select, is_constant, is_output, partition_columns,
    passthrough_select, replace_exprs,
};
use crate::exec::fill::FillSpec;
use crate::exec::gapfill::GapFill;
use crate::lower::expressions::{at_expr, called_name};
use crate::lower::group::{Aggregation, is_aggregate};
use crate::lower::scope::Scope;
use crate::lower::select::{Clauses, SelectColumn, finish_select_list};
use crate::lower::{Lowering, QueryColumn};
use sql_functions::cast_markers::AS_INEXACT;
use syntax::build::{self, fold_ident};
use syntax::parser::markers::{FillMode, WindowClauses};
use syntax::visit::visit_expressions;

const GAPFILL: &str = "time_bucket_gapfill";

/// Returns the `time_bucket_gapfill` call among the GROUP BY keys, if there is one.
pub(crate) fn find_gapfill_call(list: &[SelectColumn], parts: &Clauses<'_>, scope: &Scope) -> Result<Option<Expr>> {
    let mut calls =
        parts.group_keys(list, scope).into_iter().filter(|key| called_name(key).as_deref() == Some(GAPFILL));
    let Some(call) = calls.next() else {
        return list.iter().try_for_each(|listed| reject_gapfill_calls(&listed.expr)).map(|()| None);
    };
    match calls.find(|other| *other != call) {
        Some(other) => Err(at_expr(error!(FeatureNotSupported, "multiple {GAPFILL} calls are not allowed"), &other)),
        None => Ok(Some(call)),
    }
}

fn reject_gapfill_calls(expr: &Expr) -> Result<()> {
    let found = visit_expressions(expr, |part| match called_name(part).as_deref() {
        Some(name @ (GAPFILL | "locf" | "interpolate")) => {
            let error = error!(FeatureNotSupported, "{name} is not allowed here");
            let hint = format!("{GAPFILL} must be a GROUP BY key, and calls of locf and interpolate cannot be nested.");
            std::ops::ControlFlow::Break(at_expr(error.with_hint(hint), part))
        }
        _ => std::ops::ControlFlow::Continue(()),
    });
    found.break_value().map_or(Ok(()), Err)
}

/// Returns the arguments of a call, each with its name if it has one.
fn list_arguments(call: &Expr) -> Vec<(Option<String>, &FunctionArgExpr)> {
    let Expr::Function(sqlparser::ast::Function { args: FunctionArguments::List(list), .. }) = call else {
        return Vec::new();
    };
    let arguments = list.args.iter().map(|argument| match argument {
        FunctionArg::Unnamed(arg) => (None, arg),
        FunctionArg::Named { name, arg, .. } => (Some(fold_ident(name)), arg),
        FunctionArg::ExprNamed { name, arg, .. } => (Some(crate::lower::naming::default_column_name(name)), arg),
    });
    arguments.collect()
}

/// Returns the positional and named arguments of a call in the order of the names in `parameters`. The first `required`
/// parameters must be given, and the others default to NULL.
fn bind_arguments<const N: usize>(call: &Expr, parameters: [&str; N], required: usize) -> Result<[Expr; N]> {
    let usage = || {
        let name = called_name(call).unwrap_or_default();
        at_expr(
            error!(
                UndefinedFunction,
                "invalid arguments for function {name}, whose parameters are {}",
                parameters.join(", ")
            ),
            call,
        )
    };
    let mut bound = [const { None }; N];
    for (at, (name, argument)) in list_arguments(call).into_iter().enumerate() {
        let at = name.map_or(Some(at), |name| parameters.iter().position(|parameter| *parameter == name));
        match (at.and_then(|at| bound.get_mut(at)), argument) {
            (Some(slot @ None), FunctionArgExpr::Expr(value)) => *slot = Some(value.clone()),
            _ => return Err(usage()),
        }
    }
    if bound[..required].iter().any(Option::is_none) {
        return Err(usage());
    }
    Ok(bound.map(|value| value.unwrap_or_else(build::null)))
}

/// Splits a `time_bucket_gapfill` call into the `time_bucket` call to group by, and the constants needed to generate
/// missing buckets: width, time zone, start and finish.
fn read_buckets(call: &Expr) -> Result<(Expr, [Expr; 4])> {
    let arguments = list_arguments(call);
    // The third argument is a time zone, unless it is the first of two bounds or starts with a digit.
    let is_bound = |third: &Expr| {
        arguments.len() == 4 && arguments[3].0.is_none()
            || build::as_string_literal(third)
                .is_some_and(|text| text.starts_with(|first: char| first.is_ascii_digit()))
    };
    let [width, time, zone, start, finish] = match arguments.get(2) {
        Some((None, FunctionArgExpr::Expr(third))) if is_bound(third) => {
            let [width, time, start, finish] = bind_arguments(call, ["bucket_width", "ts", "start", "finish"], 2)?;
            [width, time, build::null(), start, finish]
        }
        _ => bind_arguments(call, ["bucket_width", "ts", "timezone", "start", "finish"], 2)?,
    };
    let counts_integers = width.to_string().parse::<i64>().is_ok();
    let bound = |bound: Expr| {
        if counts_integers {
            build::cast(bound, DataType::BigInt(None))
        } else if build::is_placeholder(&bound) {
            crate::lower::calls::cast_to_timestamptz(bound)
        } else {
            as_time(&bound)
        }
    };
    let width =
        if counts_integers { width } else { build::cast(width, DataType::Interval { fields: None, precision: None }) };
    let zoned = (zone != build::null()).then(|| zone.clone());
    let bucket = build::call("time_bucket", [width.clone(), time].into_iter().chain(zoned).collect());
    let constants = [width, zone, bound(start), bound(finish)];
    if !constants.iter().all(is_constant) {
        return Err(at_expr(
            error!(InvalidParameterValue, "bucket width, time zone, start and finish of {GAPFILL} must be constants"),
            call,
        ));
    }
    Ok((bucket, constants))
}

/// The aggregates that a `time_bucket_gapfill` query computes per bucket, each with the method that supplies its value
/// in empty buckets.
#[derive(Default)]
struct FilledColumns {
    columns: AggregateColumns,
    methods: Vec<GapFill>,
}

impl FilledColumns {
    fn add(&mut self, value: Expr, method: GapFill) -> Result<Expr> {
        reject_gapfill_calls(&value)?;
        self.methods.push(method);
        Ok(self.columns.add(value))
    }

    /// Adds `call` to the columns that are computed per bucket, and returns an expression for its gap-filled value.
    /// Returns `None` unless it calls an aggregate, `locf` or `interpolate`.
    fn lower_call(&mut self, call: &Expr) -> Option<Result<Expr>> {
        match called_name(call)?.as_str() {
            "locf" => Some(self.carry_forward(call)),
            "interpolate" => Some(self.interpolate(call)),
            _ => is_aggregate(call).then(|| self.add(call.clone(), GapFill::Null)),
        }
    }

    fn carry_forward(&mut self, call: &Expr) -> Result<Expr> {
        let [value, earlier, flag] = bind_arguments(call, ["value", "prev", "treat_null_as_missing"], 1)?;
        let skips_nulls = flag == build::boolean(true);
        if !skips_nulls && flag != build::boolean(false) && flag != build::null() {
            fail!(InvalidParameterValue, "argument treat_null_as_missing of locf must be the literal true or false");
        }
        let value = self.add(value, GapFill::Previous { skips_nulls })?;
        if earlier == build::null() {
            return Ok(value);
        }
        let has_begun = if skips_nulls {
            value.clone()
        } else {
            self.add(build::call("count", vec![build::number(1)]), GapFill::Previous { skips_nulls })?
        };
        Ok(build::case(build::not_null(has_begun), value, earlier))
    }

    fn interpolate(&mut self, call: &Expr) -> Result<Expr> {
        let [value, earlier, later] = bind_arguments(call, ["value", "prev", "next"], 1)?;
        if earlier != build::null() || later != build::null() {
            let error = error!(FeatureNotSupported, "arguments prev and next of interpolate are not supported");
            return Err(at_expr(
                error.with_hint("Interpolate over a wider time range in a subquery, then select the range you need."),
                call,
            ));
        }
        self.add(build::call(AS_INEXACT, vec![value]), GapFill::Linear)
    }
}

impl Lowering<'_> {
    /// Rewrites a SELECT that groups by `call`, a call of `time_bucket_gapfill`. Grouping and gap filling move into a
    /// subquery, and the clauses in `parts` are changed to read from it.
    pub(crate) fn lower_gapfill(
        &mut self,
        call: &Expr,
        mut list: Vec<SelectColumn>,
        mut parts: Clauses<'_>,
        windowing: &WindowClauses,
        scope: &Scope,
    ) -> Result<Vec<QueryColumn>> {
        if windowing.slimit.or(windowing.soffset).is_some() {
            fail!(FeatureNotSupported, "SLIMIT and SOFFSET are not supported with {GAPFILL}");
        }
        let (bucket, constants) = read_buckets(call)?;
        let keys = parts.group_keys(&list, scope).into_iter().filter(|key| key != call).collect();
        let mut aggregation = Aggregation::new(scope, keys, &[])?;
        parts.select.group_by = GroupByExpr::Expressions(Vec::new(), Vec::new());
        let mut having = parts.select.having.take();
        if let Some(having) = &mut having {
            replace_exprs(having, &|candidate| (candidate == call).then(|| bucket.clone()));
            reject_gapfill_calls(having)?;
        }

        let filled = RefCell::new(FilledColumns::default());
        let failure = RefCell::new(None);
        let names: Vec<String> = list.iter().map(|listed| listed.name.clone()).collect();
        let clauses = parts.output_exprs().into_iter().filter(|expr| !is_output(expr, &names));
        for expr in list.iter_mut().map(|listed| &mut listed.expr).chain(clauses) {
            replace_exprs(expr, &|candidate| match candidate == call {
                true => Some(build::column(WINDOW_START)),
                false => filled.borrow_mut().lower_call(candidate)?.map_err(|error| failure.replace(Some(error))).ok(),
            });
            failure.take().map_or_else(|| reject_gapfill_calls(expr), Err)?;
            aggregation.rewrite_references(expr, &mut |column| column)?;
        }

        let FilledColumns { columns, methods } = filled.into_inner();
        let groups = aggregation.groups;
        let columns = Vec::from_iter(columns.into_named());
        let partition = partition_columns(groups.len());
        let mut buckets = passthrough_select(groups.len());
        buckets.projection.extend(columns.iter().map(|(_, name)| build::aliased_item(build::column(name), name)));
        // Subqueries such as the `prev` of locf refer to the keys by their original names.
        let item =
            scope.items.first().ok_or_else(|| error!(FeatureNotSupported, "{GAPFILL} requires a FROM clause"))?;
        for column in &item.columns {
            let is_column = |key| scope.resolve(key).is_some_and(|(_, found)| std::ptr::eq(found, column));
            buckets.projection.extend(
                groups.iter().position(is_column).map(|at| build::aliased_item(partition[at].clone(), &column.name)),
            );
        }
        let spec = FillSpec {
            mode: FillMode::NullForced,
            constants: constants.len(),
            gap_fills: Some(methods),
            ..self.resolve_fill(windowing, groups.len(), 0)?
        };
        let inner = grouped_select(&mut parts, bucket, &groups, columns, having);
        buckets.from = build::from(self.wrap_in_fill(inner, spec, constants.iter()));
        parts.select.from = build::from(build::derived(build::query(buckets), &item.qualifier));
        apply_default_order(&mut parts, &partition, &[build::column(WINDOW_START)]);
        Ok(finish_select_list(list, parts.select))
    }
}
