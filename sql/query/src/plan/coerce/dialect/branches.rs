//! TDengine's implicit conversions outside of operators: in CASE branches, GREATEST, IN lists and the operands of
//! casts.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::{Expr, Operator, lit, when};

use super::{Coercer, TypeFamily, from_ticks};
use sql_functions::cast_markers::{self, AS_INEXACT, AS_NCHAR, AS_TIME, AS_VARCHAR};
use sql_functions::pg::text_function;

impl Coercer<'_> {
    /// Applies TDengine's implicit conversions to the operands of one expression, if the session's dialect enables
    /// them.
    pub(in crate::plan::coerce) fn apply_dialect(&self, mut expr: Expr) -> Result<Expr> {
        let is_value = |member: &Expr| !member.as_literal().is_some_and(ScalarValue::is_null);
        if self.context.tdengine_results
            && let Expr::InList(list) = &mut expr
            && !list.negated
            && list.list.iter().any(is_value)
        {
            list.list.retain(is_value);
        }
        match &mut expr {
            Expr::ScalarFunction(call) if cast_markers::ALL.contains(&call.name()) && call.args.len() == 1 => {
                let operand = call.args.remove(0);
                return match (call.name(), self.family(&operand)) {
                    (AS_TIME, TypeFamily::Number | TypeFamily::Boolean) => {
                        Ok(from_ticks(operand, &model::DataType::Timestamp.arrow(self.context.precision())))
                    }
                    (AS_INEXACT, _) => Ok(self.decimals_to_doubles("", vec![operand]).remove(0)),
                    (AS_VARCHAR | AS_NCHAR, TypeFamily::Time) => Ok(self.to_number(operand)),
                    _ => Ok(operand),
                };
            }
            _ if !self.context.tdengine_functions => {}

            Expr::ScalarFunction(call) if matches!(call.name(), "greatest" | "least" | "coalesce") => {
                self.unify_results(call.args.iter_mut().collect())?;
            }
            // The result is the original first argument, not the number to which it is converted for the comparison.
            Expr::ScalarFunction(call)
                if call.name() == "nullif"
                    && call.args.len() == 2
                    && self.family(&call.args[0]) == TypeFamily::Text
                    && self.family(&call.args[1]) == TypeFamily::Number =>
            {
                let is_equal = self.coerce_binary(call.args[0].clone(), Operator::Eq, call.args[1].clone())?;
                return when(is_equal, lit(ScalarValue::Null)).otherwise(call.args.remove(0));
            }
            Expr::InList(list) if self.family(&list.expr) != TypeFamily::Time => {
                let members: Vec<&mut Expr> = std::iter::once(list.expr.as_mut()).chain(&mut list.list).collect();
                if self.is_mixed(&members) {
                    return self.split_list(list.clone());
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
                            *when = self.coerce_binary(operand.clone(), Operator::Eq, std::mem::take(when))?;
                        }
                        case.expr = None;
                    }
                }
            }
            _ => {}
        }
        Ok(expr)
    }

    /// Splits an IN list with mixed types so that each member is compared as `=` would: text with text, and everything
    /// else as numbers.
    fn split_list(&self, InList { expr, list, negated }: InList) -> Result<Expr> {
        let is_text = |expr: &Expr| matches!(self.family(expr), TypeFamily::Text | TypeFamily::Literal);
        let (texts, others): (Vec<_>, Vec<_>) = list.into_iter().partition(|member| is_text(&expr) && is_text(member));
        let operand_type = self.arrow_type(&expr).unwrap_or(DataType::Null);
        let are_integers = others.iter().all(|member| {
            self.arrow_type(member).is_some_and(|data_type| data_type.is_integer() || data_type.is_null())
        });
        let number =
            self.to_comparable(*expr.clone(), if are_integers { &DataType::Int64 } else { &DataType::Float64 });
        let of_numbers = InList::new(
            Box::new(number),
            others.into_iter().map(|member| self.to_comparable(member, &operand_type)).collect(),
            negated,
        );
        if texts.is_empty() {
            return Ok(Expr::InList(of_numbers));
        }
        let of_texts = self.coerce_in_list(InList::new(expr, texts, negated))?;
        let of_numbers = self.coerce_in_list(of_numbers)?;
        Ok(if negated { of_texts.and(of_numbers) } else { of_texts.or(of_numbers) })
    }

    /// Returns whether `values` need TDengine's implicit conversions: they mix kinds of types, such as text and
    /// numbers, for which PostgreSQL finds no common type.
    fn is_mixed(&self, values: &[&mut Expr]) -> bool {
        let mut families = values.iter().map(|value| self.family(value)).filter(|family| *family != TypeFamily::Other);
        let differ = families.next().is_some_and(|first| families.any(|family| family != first));
        differ && self.unify_exprs("", values.iter().map(|value| (**value).clone()).collect()).is_err()
    }

    /// Converts values of mixed types to one type: text if any is text, otherwise timestamp if any is a timestamp, and
    /// otherwise a number. A quoted number does not count as text.
    fn unify_results(&self, values: Vec<&mut Expr>) -> Result<()> {
        if !self.is_mixed(&values) {
            return Ok(());
        }
        let is_number = |value: &Expr| {
            value
                .as_literal()
                .and_then(|literal| literal.try_as_str()?)
                .is_some_and(|text| text.parse().is_ok_and(f64::is_finite))
        };
        let has_text = values
            .iter()
            .any(|value| matches!(self.family(value), TypeFamily::Text | TypeFamily::Literal) && !is_number(value));
        let time: Option<DataType> =
            values.iter().find(|value| self.family(value) == TypeFamily::Time).map(|time| self.time_type(time));
        for value in values {
            let family = self.family(value);
            let branch = std::mem::take(value);
            *value = match (family, &time) {
                (TypeFamily::Other, _) => branch,
                (TypeFamily::Text | TypeFamily::Literal, _) if has_text => branch,
                (TypeFamily::Boolean, _) if has_text => text_function().call(vec![branch]),
                _ if has_text => text_function().call(vec![self.to_number(branch)]),
                (TypeFamily::Time, _) => branch,
                (_, Some(time)) => from_ticks(self.to_number(branch), time),
                (_, None) => self.to_number(branch),
            };
        }
        Ok(())
    }
}
