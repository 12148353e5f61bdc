//! Recognizes the grouping keys that round the time of a stream's source down.

use model::schema::Relation;
use model::time::DAY_MS;
use sqlparser::ast::{DataType, Expr, Function};
use syntax::build::{self, fold_name_parts};
use syntax::parser::markers::as_duration;

use super::grid::list_arguments;
use super::source::column_name;

/// Returns whether an expression is the source's first column.
pub(super) fn is_time(expr: &Expr, source: &Relation) -> bool {
    column_name(expr).is_some_and(|name| [source.columns[0].name.as_str(), "_rowts", "_c0"].contains(&name.as_str()))
}

/// Returns the call if `key` is `time_bucket`, `date_bin` or `date_trunc` of the time.
pub(super) fn as_bucket(key: &Expr, source: &Relation) -> Option<Function> {
    let mut call = match key {
        Expr::Nested(inner) => return as_bucket(inner, source),
        Expr::Function(call) => call.clone(),
        _ => return None,
    };
    let is_bucket = ["time_bucket", "date_bin", "date_trunc"].contains(&fold_name_parts(&call.name).pop()?.as_str());
    (is_bucket && is_time(list_arguments(&mut call).get(1)?, source)).then_some(call)
}

/// Returns such a call that forms the same groups as `key`, which is spelled in another way.
pub(super) fn derive_bucket(key: &Expr, source: &Relation) -> Option<Function> {
    let time = || build::column(&source.columns[0].name);
    let truncate = |unit: Expr, local: &Expr| {
        let mut local = local;
        while let Expr::Nested(inner) = local {
            local = inner;
        }
        match local {
            Expr::AtTimeZone { timestamp, time_zone } if is_time(timestamp, source) => {
                Some(build::function("date_trunc", vec![unit, time(), Expr::clone(time_zone)]))
            }
            _ => is_time(local, source).then(|| build::function("date_trunc", vec![unit, time()])),
        }
    };
    match key {
        Expr::Nested(inner) => derive_bucket(inner, source),
        Expr::Cast { expr, data_type: DataType::Date, .. } => truncate(build::text("day"), expr).or_else(|| {
            let mut call = as_bucket(expr, source).or_else(|| derive_bucket(expr, source))?;
            has_whole_days(list_arguments(&mut call)[0]).then_some(call)
        }),
        Expr::Function(call) => match (fold_name_parts(&call.name).pop()?.as_str(), &build::arguments(call)?[..]) {
            // A local hour occurs twice when the clocks go back.
            ("date_trunc", [unit, local]) if has_whole_days(unit) => truncate(Expr::clone(unit), local),
            ("timetruncate", [value, unit]) if is_time(value, source) => {
                match as_duration(unit)?.ticks(model::Precision::Milli)? {
                    DAY_MS => truncate(build::text("day"), value),
                    ms @ 1..DAY_MS => {
                        Some(build::function("time_bucket", vec![build::text(&format!("{ms} milliseconds")), time()]))
                    }
                    _ => None,
                }
            }
            _ => None,
        },
        _ => None,
    }
}

/// Returns whether a unit or a width is a literal such as `'week'` or `INTERVAL '2 days'`.
fn has_whole_days(width: &Expr) -> bool {
    let width = match width {
        Expr::Interval(interval) => &interval.value,
        Expr::Cast { expr, .. } => expr,
        other => other,
    };
    let text = build::as_string_literal(width).unwrap_or_default().to_ascii_lowercase();
    let unit = text.trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == ' ').trim_end_matches('s');
    ["d", "day", "week", "month", "quarter", "year"].contains(&unit)
}
