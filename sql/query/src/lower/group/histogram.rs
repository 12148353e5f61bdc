//! Lowers `histogram(x, kind, bins, normalized)`, an aggregate that returns one row for each bin.
//!
//! The underlying aggregate returns a list. Three SELECTs around it number its rows, unnest the lists and restore the
//! order.

use model::{Result, error, fail};
use sqlparser::ast::{Expr, OrderBy, OrderByKind, Query, Select, SelectItem};

use crate::lower::calls::integer_in_range;
use crate::lower::expressions::{at_expr, called_name, plain_args, with_args};
use sql_functions::aggregate::histogram::{HISTOGRAM, parse_edges};
use syntax::build;
use syntax::parser::markers::Markers;

const ROW_COLUMN: &str = "_row";
const BIN_COLUMN: &str = "_bin";

/// Wraps a SELECT that calls `histogram` in subqueries that return one row for each bin. Must run before the SELECT is
/// lowered.
pub(crate) fn unnest_bins(select: &mut Select, order_by: &mut Option<OrderBy>, has_limit: bool) -> Result<()> {
    let found = select.projection.iter_mut().enumerate().find_map(|(at, item)| match item {
        SelectItem::ExprWithAlias { expr, .. } if called_name(expr).as_deref() == Some("histogram") => Some((at, expr)),
        _ => None,
    });
    let Some((at, call)) = found else { return Ok(()) };
    let bins = lower_call(call).map_err(|error| at_expr(error, call))?;

    let output_name = |item: &SelectItem| match item {
        SelectItem::ExprWithAlias { expr, alias } if called_name(expr).as_deref() != Some("histogram") => {
            Ok(alias.value.clone())
        }
        _ => Err(error!(FeatureNotSupported, "histogram cannot be used together with {item}")),
    };
    let names = select.projection.iter().map(output_name).collect::<Result<Vec<_>>>()?;
    if has_limit
        && order_by.is_none()
        && Markers::take(&mut select.clone()).is_some_and(|clauses| !clauses.partition.is_empty())
    {
        fail!(FeatureNotSupported, "histogram with PARTITION BY and LIMIT requires an ORDER BY clause");
    }

    // Number the aggregated rows in the order of the query, which the outermost SELECT restores.
    let select_from = |query: Query| {
        let projection = names.iter().map(|name| build::aliased_item(build::column(name), name)).collect();
        Select { projection, from: build::from(build::derived(query, "histogram")), ..build::empty_select() }
    };
    let mut numbered = select_from(Query { order_by: order_by.take(), ..build::query(select.clone()) });
    numbered
        .projection
        .push(build::aliased_item(build::over("row_number", Vec::new(), Vec::new(), Vec::new()), ROW_COLUMN));

    // Unnest the values together with the numbers of their bins.
    let unnest = |list| build::call("unnest", vec![list]);
    let numbers = build::call("make_array", (0..).take(bins).map(build::number).collect());
    let mut unnested = select_from(build::query(numbered));
    unnested.projection[at] = build::aliased_item(unnest(build::column(&names[at])), &names[at]);
    unnested.projection.extend([
        build::aliased_item(build::column(ROW_COLUMN), ROW_COLUMN),
        build::aliased_item(unnest(numbers), BIN_COLUMN),
    ]);

    *select = select_from(build::query(unnested));
    let keys = [ROW_COLUMN, BIN_COLUMN].map(|key| build::ordered(build::column(key), true));
    *order_by = Some(OrderBy { kind: OrderByKind::Expressions(keys.into()), interpolate: None });
    Ok(())
}

/// Checks the arguments of a `histogram` call and replaces it with an internal aggregate that returns all bins as one
/// list. Returns the number of bins.
fn lower_call(call: &mut Expr) -> Result<usize> {
    let usage = || {
        error!(InvalidParameterValue, "histogram requires a numeric argument followed by three literals")
            .with_hint("For example: histogram(v, 'user_input', '[0, 5, 15]', 0).")
    };
    let Expr::Function(function) = &*call else { return Err(usage()) };
    let arguments = plain_args(function).unwrap_or_default();
    let [_, kind, bins, normalized] = arguments[..] else { return Err(usage()) };
    integer_in_range(normalized, 0..=1, "the fourth argument of histogram")?;
    let (kind, bins) = build::as_string_literal(kind).zip(build::as_string_literal(bins)).ok_or_else(usage)?;
    let count = parse_edges(kind, bins)?.len() - 1;
    *call = with_args(function, HISTOGRAM, arguments.into_iter().cloned().collect());
    Ok(count)
}
