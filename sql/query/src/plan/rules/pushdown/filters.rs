//! Turns the FILTER of an aggregate, and a CASE in its argument, into conditions for the vgroups.

use std::sync::Arc;

use datafusion::common::ScalarValue;
use datafusion::logical_expr::{Expr, binary_expr, cast, ident, lit};
use datafusion::physical_expr::expressions::{
    BinaryExpr, CaseExpr, CastExpr, Column, InListExpr, IsNotNullExpr, IsNullExpr, Literal, NotExpr,
};
use datafusion::physical_expr::{PhysicalExprRef, split_conjunction};
use model::scan::{ColumnFilter, Output, RowsRequest};

use crate::exec::scan::VgroupScanExec;
use crate::tables::conditions::ConditionBuilder;

/// An argument that is a CASE with one branch.
pub(super) enum ConditionalArgument {
    /// `CASE WHEN … THEN value END`.
    Value(PhysicalExprRef),
    /// `CASE WHEN … THEN 1 ELSE 0 END`.
    Indicator,
}

impl ConditionalArgument {
    /// Returns the condition and the form of `argument`.
    pub(super) fn find(argument: &PhysicalExprRef) -> Option<(&PhysicalExprRef, Self)> {
        let case = argument.downcast_ref::<CaseExpr>().filter(|case| case.expr().is_none())?;
        let [(condition, value)] = case.when_then_expr() else { return None };
        let equals = |expr: &PhysicalExprRef, number: i32| {
            expr.downcast_ref::<Literal>()
                .is_some_and(|literal| [ScalarValue::from(number), i64::from(number).into()].contains(literal.value()))
        };
        match case.else_expr() {
            None => Some((condition, Self::Value(Arc::clone(value)))),
            Some(other) => (equals(value, 1) && equals(other, 0)).then_some((condition, Self::Indicator)),
        }
    }
}

/// Translates a predicate on the output of `scan`, which sends the request `rows`.
pub(super) fn translate_filter(
    predicate: &PhysicalExprRef,
    scan: &VgroupScanExec,
    rows: &RowsRequest,
) -> Option<Vec<ColumnFilter>> {
    let builder = ConditionBuilder { relation: &rows.relation, precision: rows.precision, allows_all_tests: true };
    split_conjunction(predicate).into_iter().map(|part| builder.translate(&to_logical(part, scan, rows)?)).collect()
}

fn to_logical(expr: &PhysicalExprRef, scan: &VgroupScanExec, rows: &RowsRequest) -> Option<Expr> {
    let mut operands = expr.children().into_iter().map(|operand| to_logical(operand, scan, rows));
    Some(if let Some(column) = expr.downcast_ref::<Column>() {
        let Output::Column(id) = scan.output(column.index())? else { return None };
        ident(&rows.relation.column_by_id(id)?.name)
    } else if let Some(literal) = expr.downcast_ref::<Literal>() {
        lit(literal.value().clone())
    } else if let Some(binary) = expr.downcast_ref::<BinaryExpr>() {
        binary_expr(operands.next()??, *binary.op(), operands.next()??)
    } else if let Some(list) = expr.downcast_ref::<InListExpr>() {
        operands.next()??.in_list(operands.collect::<Option<_>>()?, list.negated())
    } else if expr.is::<IsNullExpr>() {
        operands.next()??.is_null()
    } else if expr.is::<IsNotNullExpr>() {
        operands.next()??.is_not_null()
    } else if expr.is::<NotExpr>() {
        !operands.next()??
    } else {
        cast(operands.next()??, expr.downcast_ref::<CastExpr>()?.cast_type().clone())
    })
}
