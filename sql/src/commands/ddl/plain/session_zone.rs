//! Finds out whether the value of an expression depends on the session's time zone.

use std::ops::ControlFlow;

use sqlparser::ast::{BinaryOperator, DataType, DateTimeField, Expr};

use super::TableEditor;
use syntax::build::{arguments, fold_name_parts};
use syntax::visit::visit_expressions;

/// The part of a type that matters for time zones.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TimeKind {
    Instant,
    /// A date, or a timestamp without a zone.
    Local,
    Text,
    /// An interval. The length of its days and months varies with the zone.
    Interval,
    Other,
}

impl TableEditor<'_> {
    /// Returns whether some part of `expr` converts between an instant and a local time, without naming a zone.
    pub(super) async fn reads_session_zone(&self, expr: &Expr) -> bool {
        let mut parts = Vec::new();
        let _ = visit_expressions(expr, |part| {
            parts.extend((!list_operands(part).is_empty()).then(|| part.clone()));
            ControlFlow::<()>::Continue(())
        });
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
        let Ok(planned) = self.plan_over(&query, &[&self.table], None).await else { return TimeKind::Other };
        let is_literal = matches!(expr, Expr::Value(_));
        match planned.columns[0].pg_type.name {
            "timestamptz" => TimeKind::Instant,
            "timestamp" | "date" => TimeKind::Local,
            "interval" => TimeKind::Interval,
            "text" | "varchar" | "bpchar" if !is_literal => TimeKind::Text,
            _ => TimeKind::Other,
        }
    }
}

/// Returns the operands of an expression that may convert them.
fn list_operands(expr: &Expr) -> Vec<&Expr> {
    match expr {
        Expr::Cast { expr, .. } | Expr::Extract { expr, .. } => vec![expr],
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

fn converts_zone(expr: &Expr, operands: &[TimeKind], result: TimeKind) -> bool {
    use TimeKind::{Instant, Interval, Local, Text};
    let has = |kind| operands.contains(&kind);
    match expr {
        Expr::Cast { .. } if result == Instant => has(Local) || has(Text),
        Expr::Cast { data_type: DataType::BigInt(_) | DataType::Int8(_), .. }
        | Expr::Extract { field: DateTimeField::Epoch, .. } => false,
        Expr::Cast { .. } | Expr::Extract { .. } => has(Instant),
        Expr::BinaryOp { .. } if has(Interval) => has(Instant),
        Expr::Function(call) => match (fold_name_parts(&call.name).pop().as_deref(), operands) {
            (Some("date_part" | "date_trunc"), [_, Instant]) => list_operands(expr)[0].to_string() != "'epoch'",
            (Some("to_timestamp"), [_, _]) | (Some("make_timestamptz"), [_, _, _, _, _, _]) => true,
            (Some("timezone"), _) => false,
            _ => has(Instant) && (has(Local) || matches!(result, Local | Text)),
        },
        _ => has(Instant) && (has(Local) || result == Text),
    }
}
