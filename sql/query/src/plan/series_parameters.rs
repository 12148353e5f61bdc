//! Makes the declared types of the parameters of `generate_series` visible in the query.
//!
//! The call is rewritten before its arguments have types, and that rewrite takes a bare parameter for an integer.

use std::ops::ControlFlow;

use sqlparser::ast::{
    DataType, ExactNumberInfo, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, ObjectName, Query, TableFactor,
    TimezoneInfo,
};

use super::parameters::parameter_index;
use syntax::build::{cast, fold_ident, take};
use syntax::pgtype::PgType;
use syntax::visit::{VisitMut, VisitorMut, any_expr, any_table};

/// Returns the query with a cast around each parameter of `generate_series` that is a time, fraction or bigint.
/// Returns `None` if no cast can be needed.
pub(super) fn cast_to_declared_types(query: &Query, types: &[Option<PgType>]) -> Option<Query> {
    let is_series_table = |table: &TableFactor| match table {
        TableFactor::Table { name, .. } | TableFactor::Function { name, .. } => is_series(name),
        _ => false,
    };
    let is_series_call = |expr: &Expr| matches!(expr, Expr::Function(function) if is_series(&function.name));
    let needs_casts = types.iter().flatten().any(|declared| to_cast_type(*declared).is_some())
        && (any_table(query, is_series_table) || any_expr(query, is_series_call));
    let mut query = needs_casts.then(|| query.clone())?;
    let _ = query.visit(&mut ParameterCasts { types });
    Some(query)
}

fn is_series(name: &ObjectName) -> bool {
    name.0.last().and_then(|part| part.as_ident()).is_some_and(|name| fold_ident(name) == "generate_series")
}

fn to_cast_type(declared: PgType) -> Option<DataType> {
    Some(match declared {
        PgType::TIMESTAMPTZ => DataType::Timestamp(None, TimezoneInfo::WithTimeZone),
        PgType::TIMESTAMP => DataType::Timestamp(None, TimezoneInfo::WithoutTimeZone),
        PgType::DATE => DataType::Date,
        PgType::INTERVAL => DataType::Interval { fields: None, precision: None },
        PgType::INT8 => DataType::BigInt(None),
        PgType::NUMERIC => DataType::Numeric(ExactNumberInfo::None),
        PgType::FLOAT4 | PgType::FLOAT8 => DataType::DoublePrecision,
        _ => return None,
    })
}

/// A visitor that adds the casts.
struct ParameterCasts<'t> {
    types: &'t [Option<PgType>],
}

impl ParameterCasts<'_> {
    fn cast_arguments(&self, function: &ObjectName, args: &mut [FunctionArg]) {
        for arg in args.iter_mut().filter(|_| is_series(function)) {
            if let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = arg
                && let Some(data_type) = parameter_index(expr).and_then(|at| to_cast_type((*self.types.get(at)?)?))
            {
                *expr = cast(take(expr), data_type);
            }
        }
    }
}

impl VisitorMut for ParameterCasts<'_> {
    type Break = ();

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        match table {
            TableFactor::Table { name, args: Some(call), .. } => self.cast_arguments(name, &mut call.args),
            TableFactor::Function { name, args, .. } => self.cast_arguments(name, args),
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::Function(function) = expr
            && let FunctionArguments::List(list) = &mut function.args
        {
            self.cast_arguments(&function.name, &mut list.args);
        }
        ControlFlow::Continue(())
    }
}
