//! TDengine's conversions outside of operators: the branches of CASE, GREATEST, IN lists, and the operands of casts.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::{Expr, Operator};

use super::{Family, Rewriter, from_ticks};
use crate::functions::cast_markers::{AS_NCHAR, AS_TIME, AS_VARCHAR};
use crate::functions::pg::text_function;

impl Rewriter<'_> {
    /// Converts the operands of one expression, if the session's dialect asks for it.
    pub(in crate::plan::coerce) fn apply_dialect(&self, mut expr: Expr) -> Result<Expr> {
        match &mut expr {
            Expr::ScalarFunction(call)
                if [AS_VARCHAR, AS_NCHAR, AS_TIME].contains(&call.name()) && call.args.len() == 1 =>
            {
                let operand = call.args.remove(0);
                return match (call.name() == AS_TIME, self.family(&operand)) {
                    (true, Family::Number | Family::Boolean) => {
                        Ok(from_ticks(operand, &model::DataType::Timestamp.arrow(self.precision())))
                    }
                    (false, Family::Time) => Ok(self.to_number(operand)),
                    _ => Ok(operand),
                };
            }
            _ if !self.context.tdengine_functions => {}

            Expr::ScalarFunction(call) if matches!(call.name(), "greatest" | "least" | "coalesce") => {
                self.unify_results(call.args.iter_mut().collect())?;
            }
            Expr::InList(list) if self.family(&list.expr) != Family::Time => {
                let members: Vec<&mut Expr> = std::iter::once(list.expr.as_mut()).chain(&mut list.list).collect();
                if self.is_mixed(&members) {
                    // Beside text, the other members of a list are text: `name IN ('a', 1)` must not match 'b'.
                    let has_words = self.family(members[0]) == Family::Text
                        && members[1..].iter().any(|member| self.family(member) == Family::Literal);
                    if has_words {
                        self.unify_results(members)?;
                    } else {
                        members.into_iter().for_each(|member| *member = self.to_number(std::mem::take(member)));
                    }
                }
            }
            Expr::Case(case) => {
                let (whens, mut results): (Vec<_>, Vec<_>) =
                    case.when_then_expr.iter_mut().map(|(when, then)| (when.as_mut(), then.as_mut())).unzip();
                results.extend(case.else_expr.as_deref_mut());
                self.unify_results(results)?;
                if let Some(operand) = &mut case.expr {
                    let mut compared: Vec<&mut Expr> = std::iter::once(operand.as_mut()).chain(whens).collect();
                    if self.is_mixed(&compared) {
                        let operand = compared.remove(0);
                        for when in compared {
                            *when = self.operate(operand.clone(), Operator::Eq, std::mem::take(when))?;
                        }
                        case.expr = None;
                    }
                }
            }
            _ => {}
        }
        Ok(expr)
    }

    /// Returns whether the values are of several families, and have no common type in PostgreSQL.
    fn is_mixed(&self, values: &[&mut Expr]) -> bool {
        let mut families = values.iter().map(|value| self.family(value)).filter(|family| *family != Family::Other);
        let differ = families.next().is_some_and(|first| families.any(|family| family != first));
        differ && self.as_common("", values.iter().map(|value| (**value).clone()).collect()).is_err()
    }

    /// Makes mixed values text if one is text, else times if one is a time, and else numbers.
    fn unify_results(&self, values: Vec<&mut Expr>) -> Result<()> {
        if !self.is_mixed(&values) {
            return Ok(());
        }
        let has_text = values.iter().any(|value| matches!(self.family(value), Family::Text | Family::Literal));
        let time: Option<DataType> =
            values.iter().find(|value| self.family(value) == Family::Time).map(|time| self.time_type(time));
        for value in values {
            let (family, own) = (self.family(value), std::mem::take(value));
            *value = match (family, &time) {
                (Family::Text | Family::Literal | Family::Other, _) => own,
                (Family::Boolean, _) if has_text => text_function().call(vec![own]),
                _ if has_text => text_function().call(vec![self.to_number(own)]),
                (Family::Time, _) => own,
                (_, Some(time)) => from_ticks(own, time),
                (_, None) => self.to_number(own),
            };
        }
        Ok(())
    }
}
