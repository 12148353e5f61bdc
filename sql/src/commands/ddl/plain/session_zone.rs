//! Finds out whether the value of an expression depends on the session's time zone.

use sqlparser::ast::{BinaryOperator, DateTimeField, Expr};

use super::TableEditor;
use syntax::build::{arguments, as_string_literal, fold_name_parts};
use syntax::pgvalue::TimeZone;
use syntax::visit::for_each_expr;

/// The functions that take an instant and do not read the session's zone.
const ZONELESS_FUNCTIONS: [&str; 9] =
    ["coalesce", "date_bin", "greatest", "isfinite", "least", "nullif", "time_bucket", "timediff", "to_unixtimestamp"];

/// The part of a type that matters for time zones.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TimeKind {
    Instant,
    /// A timestamp without a zone.
    Local,
    Date,
    Text,
    /// An interval that may have days or months, whose length varies with the zone.
    Interval,
    Integer,
    Other,
}

impl TableEditor<'_> {
    /// Returns whether some part of `expr` converts between an instant and a local time, without naming a zone.
    pub(super) async fn reads_session_zone(&self, expr: &Expr) -> bool {
        let mut parts = Vec::new();
        for_each_expr(expr, |part| parts.extend((!list_operands(part).is_empty()).then(|| part.clone())));
        for part in &parts {
            let mut operands = Vec::new();
            for operand in list_operands(part) {
                operands.push(self.find_time_kind(operand).await);
            }
            if converts_zone(part, &operands, self.find_time_kind(part).await) {
                return true;
            }
        }
        false
    }

    async fn find_time_kind(&self, expr: &Expr) -> TimeKind {
        // An operand that is no expression on its own, such as a keyword, is no time either.
        let query = format!("SELECT ({expr}) FROM {}", self.table_source());
        let Ok(planned) = self.plan_over(&query, &[&self.table]).await else { return TimeKind::Other };
        let is_literal = matches!(expr, Expr::Value(_));
        match planned.columns[0].pg_type.name {
            "timestamptz" | "_timestamptz" => TimeKind::Instant,
            "timestamp" => TimeKind::Local,
            "date" => TimeKind::Date,
            "interval" if !is_clock_interval(expr) => TimeKind::Interval,
            "int2" | "int4" | "int8" => TimeKind::Integer,
            "text" | "varchar" | "bpchar" if !is_literal => TimeKind::Text,
            _ => TimeKind::Other,
        }
    }
}

/// Returns the operands of an expression that may convert them.
fn list_operands(expr: &Expr) -> Vec<&Expr> {
    match expr {
        Expr::Cast { expr, .. } | Expr::Extract { expr, .. } | Expr::AtTimeZone { timestamp: expr, .. } => vec![expr],
        Expr::BinaryOp { op: BinaryOperator::And | BinaryOperator::Or, .. } => Vec::new(),
        Expr::BinaryOp { left, right, .. }
        | Expr::IsDistinctFrom(left, right)
        | Expr::IsNotDistinctFrom(left, right) => {
            vec![left, right]
        }
        Expr::Between { expr, low, high, .. } => vec![expr, low, high],
        Expr::InList { expr, list, .. } => {
            list.iter().filter(|item| !matches!(item, Expr::Value(_))).chain([&**expr]).collect()
        }
        Expr::Case { conditions, else_result, .. } => {
            conditions.iter().map(|when| &when.result).chain(else_result.as_deref()).collect()
        }
        Expr::Function(call) => arguments(call).unwrap_or_default(),
        _ => Vec::new(),
    }
}

/// Returns whether an interval is a literal of hours or smaller units.
fn is_clock_interval(expr: &Expr) -> bool {
    let text = expr.to_string().to_lowercase();
    let mut words = text.split(|c: char| !c.is_alphabetic()).map(|word| word.trim_end_matches('s'));
    text.contains('\'')
        && words
            .all(|word| ["", "interval", "hour", "h", "minute", "min", "second", "sec", "millisecond"].contains(&word))
}

fn is_zone_literal(expr: &Expr) -> bool {
    as_string_literal(expr).is_some_and(|text| TimeZone::parse_at_time_zone(text).is_ok())
}

fn converts_zone(expr: &Expr, operands: &[TimeKind], result: TimeKind) -> bool {
    use TimeKind::{Date, Instant, Integer, Interval, Local, Text};
    let has = |kind| operands.contains(&kind);
    let has_local = has(Local) || has(Date);
    match expr {
        Expr::Cast { .. } if result == Instant => has_local || has(Text),
        Expr::Cast { .. } => (has(Instant) && result != Integer) || (has(Integer) && result == Local),
        Expr::Extract { field, .. } => has(Instant) && *field != DateTimeField::Epoch,
        Expr::AtTimeZone { .. } => has(Date),
        Expr::BinaryOp { .. } if has(Interval) => has(Instant),
        Expr::Function(call) => match (fold_name_parts(&call.name).pop().unwrap_or_default().as_str(), operands) {
            ("date_part", [_, Instant]) => list_operands(expr)[0].to_string() != "'epoch'",
            ("date_trunc", [_, Date]) | ("to_timestamp", [_, _]) | ("make_timestamptz", [_, _, _, _, _, _]) => true,
            ("date_trunc", [_, _, _]) => has_local,
            ("timezone", _) => has(Date),
            ("time_bucket", [_, Local, _, _, ..] | [_, Local, Text]) => true,
            ("time_bucket", [_, Local, _]) if is_zone_literal(list_operands(expr)[2]) => true,
            // PostgreSQL counts this as immutable.
            ("age", [Instant, Instant]) => false,
            (name, _) if ZONELESS_FUNCTIONS.contains(&name) => has(Instant) && (has_local || has(Text)),
            _ => has(Instant),
        },
        _ => has(Instant) && (has_local || result == Text),
    }
}
