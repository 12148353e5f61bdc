//! Tracks how columns depend on the time of their rows, through subqueries, views and joins. `rate` needs the bounds of
//! each group, so it must recognize a time bucket wherever that was computed.

use std::sync::Arc;

use sqlparser::ast::{BinaryOperator, DataType, Expr};
use syntax::build;
use syntax::visit::any_expr;

use super::{columns_in, replace_exprs};
use crate::lower::calls::cast_to_timestamptz;
use crate::lower::expressions::{function_name, plain_args};
use crate::lower::scope::{ColumnRole, Scope};

/// The column that stands for a bucket's value in its bounds.
const VALUE: &str = "#bucket";

/// The relation of a value to the timestamp key of its row.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::lower) enum TimeOrigin {
    Unrelated,
    /// The value names a range of times, with this start and end.
    Bucket(Arc<[Expr; 2]>),
    /// It depends on the time in another way.
    Derived,
}

impl TimeOrigin {
    pub(in crate::lower) fn trace(expr: &Expr, scope: &Scope) -> Self {
        if let Some((_, column)) = scope.resolve(expr) {
            return if column.role == ColumnRole::Key { Self::Derived } else { column.time_origin.clone() };
        }
        if !any_expr(expr, |part| scope.resolve(part).is_some() && Self::trace(part, scope) != Self::Unrelated) {
            return Self::Unrelated;
        }
        find_bucket(expr, build::column(VALUE), scope).map_or(Self::Derived, |bounds| Self::Bucket(Arc::new(bounds)))
    }

    /// Returns the start and the end of the bucket that has this `value`.
    pub(super) fn bounds(&self, value: &Expr) -> Option<[Expr; 2]> {
        let Self::Bucket(bounds) = self else { return None };
        Some(bounds.each_ref().map(|bound| substitute(bound, &build::column(VALUE), value)))
    }
}

fn substitute(expr: &Expr, old: &Expr, new: &Expr) -> Expr {
    let mut expr = expr.clone();
    replace_exprs(&mut expr, &|part| (part == old).then(|| new.clone()));
    expr
}

fn is_time(expr: &Expr, scope: &Scope) -> bool {
    scope.resolve(expr).is_some_and(|(_, column)| column.role == ColumnRole::Key)
}

pub(super) fn as_call(expr: &Expr) -> Option<(String, Vec<&Expr>)> {
    match expr {
        Expr::Function(call) => function_name(call).zip(plain_args(call)),
        _ => None,
    }
}

/// Returns the start and the end of the bucket for which `key` has this `value`.
fn find_bucket(key: &Expr, value: Expr, scope: &Scope) -> Option<[Expr; 2]> {
    let add = |value: &Expr, length| build::binary(value.clone(), BinaryOperator::Plus, length);
    match key {
        Expr::Nested(inner) => return find_bucket(inner, value, scope),
        Expr::Cast { expr, data_type: DataType::Date, .. } if is_time(expr, scope) => {
            return Some([value.clone(), add(&value, build::number(1))].map(cast_to_timestamptz));
        }
        // Grafana writes `floor(extract(epoch FROM time) / width) * width`.
        Expr::BinaryOp { left, op: BinaryOperator::Multiply, right: width } if let [time] = &columns_in(key)[..] => {
            let normalize = |text: String| text.to_lowercase().replace([' ', '(', ')'], "");
            let is_bucket = [format!("extract epoch from {time}"), format!("pg_extract 'epoch', {time}")]
                .iter()
                .any(|epoch| normalize(format!("floor {epoch} / {width}")) == normalize(left.to_string()));
            let bounds = [value.clone(), add(&value, Expr::clone(width))];
            return (is_bucket && is_time(time, scope))
                .then(|| bounds.map(|seconds| build::call("to_timestamp", vec![seconds])));
        }
        _ => {}
    }

    let (name, args) = as_call(key)?;
    let (width, zone) = match (name.as_str(), &args[..]) {
        ("to_timestamp", [seconds]) => {
            return find_bucket(seconds, build::call("pg_extract", vec![build::text("epoch"), value]), scope);
        }
        (_, [_, time, ..]) if !is_time(time, scope) => return None,
        ("date_trunc", [unit, _]) => (build::text(&format!("1 {}", build::as_string_literal(unit)?)), None),
        ("time_bucket", [width, _]) | ("date_bin", [width, ..]) => (Expr::clone(width), Some("UTC")),
        // A change of the clock can split a shorter bucket.
        ("time_bucket", [width, _, zone])
            if ["day", "week", "mon", "year"].iter().any(|unit| width.to_string().contains(unit)) =>
        {
            (
                Expr::clone(width),
                Some(build::as_string_literal(zone).filter(|zone| zone.starts_with(char::is_alphabetic))?),
            )
        }
        _ => return None,
    };

    // The width is added in the bucket's time zone. The first `at_zone` converts to local time, and the second back.
    let at_zone =
        |time| zone.into_iter().fold(time, |time, zone| build::call("timezone", vec![build::text(zone), time]));
    let width = build::cast(width, DataType::Interval { fields: None, precision: None });
    let end = at_zone(add(&at_zone(value.clone()), width));
    Some([value, end])
}

/// Records that the rows which a join matches by time depend on the time.
pub(in crate::lower) fn follow_join(condition: &Expr, scope: &mut Scope) {
    let mut terms = build::conjuncts(condition);
    terms.retain(|term| TimeOrigin::trace(term, scope) != TimeOrigin::Unrelated);
    let locate =
        |column: &Expr| scope.resolve(column).map(|(item, resolved)| (item.qualifier.clone(), resolved.name.clone()));
    let compared: Vec<_> =
        terms.iter().flat_map(|term| columns_in(term)).filter_map(|column| locate(&column)).collect();
    let bucket = find_joined_bucket(&terms, scope).and_then(|(column, origin)| Some((locate(column)?, origin)));
    for item in &mut scope.items {
        if item.key().is_some() || compared.iter().all(|(table, _)| *table != item.qualifier) {
            continue;
        }
        for column in &mut item.columns {
            let column_bucket =
                bucket.as_ref().filter(|((table, name), _)| *table == item.qualifier && *name == column.name);
            column.time_origin = column_bucket.map_or(TimeOrigin::Derived, |(_, origin)| origin.clone());
        }
    }
}

/// Finds `b` in the join conditions `b = bucket` and `time >= b AND time < b + width`.
fn find_joined_bucket<'a>(terms: &[&'a Expr], scope: &Scope) -> Option<(&'a Expr, TimeOrigin)> {
    use BinaryOperator::{Eq, GtEq, Lt};
    match terms {
        [Expr::BinaryOp { left, op: Eq, right }] => match [left, right].map(|side| TimeOrigin::trace(side, scope)) {
            [TimeOrigin::Unrelated, origin] => Some((left, origin)),
            [origin, _] => Some((right, origin)),
        },
        [Expr::BinaryOp { left: time, op: GtEq, right: start }, Expr::BinaryOp { left: again, op: Lt, right: end }]
            if time == again && is_time(time, scope) && columns_in(end) == [Expr::clone(start)] =>
        {
            let bounds = [start, end].map(|bound| substitute(bound, start, &build::column(VALUE)));
            Some((start, TimeOrigin::Bucket(Arc::new(bounds))))
        }
        _ => None,
    }
}
