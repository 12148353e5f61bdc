//! Type coercion for `x IN (…)`, and for `x = ANY(array)` with a constant array.
//!
//! A short list keeps one expression per value, which scans and the optimizer can inspect. A long list becomes a single
//! set, whose cost does not depend on its length. This matters because clients look up thousands of ids at once.
//!
//! Start reading at [`Coercer::coerce_any`].

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, Int64Array, StringArray, new_empty_array};
use arrow::compute::concat;
use arrow::datatypes::DataType;
use datafusion::common::utils::{base_type, list_ndims};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::expr::{InList, ScalarFunction};
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::{Expr, Operator};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;

use super::keys::Purpose;
use super::operators::{binary, call, is_oid_name, undefined_operator};
use super::{Coercer, times};
use crate::plan::coerce::cast_to;
use crate::plan::types::{ExprType, category, common_type};
use crate::tree::Tree;
use sql_functions::pg::arrays::any::in_set_expr;
use sql_functions::pg::casts::type_label::TypeLabel;
use sql_functions::pg::{as_nullable, flatten_function, ordering_key, parse_array};
use syntax::pgtype::PgType;

/// The maximum length of an IN list that is planned as one literal per value. Longer lists become a lookup in a set.
const SHORT_LIST_MAX: usize = 32;
/// The number of elements of a long `= ANY(array)` that are coerced at a time. It limits how many temporary literal
/// expressions exist at once.
const CHUNK_VALUES: usize = 1024;

impl Coercer<'_> {
    /// Coerces `x IN (…)`, and converts a long list to a set.
    pub(super) fn coerce_in_list(&self, list: InList) -> Result<Expr> {
        let mut list = match self.compare_elements(self.unify_list(list)?)? {
            Expr::InList(list) => list,
            other => return Ok(other),
        };
        // A list that certainly has no zero or NaN is left unchanged, so that scans can still evaluate it.
        let is_float = self.arrow_type(&list.expr).is_some_and(|given| given.is_floating());
        if is_float && !list.list.iter().all(is_ordinary_float) {
            list.list.iter_mut().chain([&mut *list.expr]).for_each(|value| self.replace_key(value, Purpose::Set));
        }
        let looked_up = if list.list.len() > SHORT_LIST_MAX { self.list_to_set(list)? } else { Expr::InList(list) };
        match looked_up {
            Expr::InList(list) if list.list.iter().any(is_null_or_variable) => Ok(prevent_list_merge(list)),
            other => Ok(other),
        }
    }

    /// Coerces `x = ANY(array)`. It becomes `x IN (…)` if the array is constant and PostgreSQL can compare the types.
    pub(super) fn coerce_any(&self, call: ScalarFunction) -> Result<Expr> {
        let [expr, array] = call.args.as_slice() else { return self.coerce_arguments(call) };
        if self.arrow_type(array).is_some_and(|data_type| list_ndims(&data_type) > 1) {
            return Ok(call.func.call(vec![expr.clone(), flatten_function().call(vec![array.clone()])]));
        }
        let types = self.arrow_type(expr).zip(self.arrow_type(array));
        if types.is_some_and(|(member, array)| self.compares_as_doubles(&member, &base_type(&array))) {
            return self.coerce_any(ScalarFunction {
                args: vec![cast_to(expr.clone(), DataType::Float64), array.clone()],
                ..call
            });
        }
        if let Expr::ScalarFunction(elements) = array
            && elements.name() == "make_array"
            && !elements.args.is_empty()
            && self.arrow_type(array).is_some_and(|array| base_type(&array).is_numeric())
        {
            return Ok(self.rewrite(expr.clone().in_list(elements.args.clone(), false))?.data);
        }

        // The rest applies only to a constant array.
        let (Some(array), Some(operand_type)) = (literal_value(array), self.expr_type(expr)) else {
            return self.coerce_computed_any(call);
        };
        let (values, item_type): (ArrayRef, _) = match &array {
            _ if array.is_null() => return Ok(Expr::Literal(ScalarValue::Boolean(None), None)),
            ScalarValue::Utf8(Some(text)) => (Arc::new(StringArray::from(parse_array(text)?)), ExprType::unknown()),
            ScalarValue::List(list) => (list.value(0), ExprType::from_arrow(list.value_type())),
            _ => return self.coerce_arguments(call),
        };

        // Numbers that are compared with a timestamp are ticks.
        let is_time = matches!(operand_type.arrow, DataType::Timestamp(_, Some(_)));
        if is_oid_name(&operand_type)
            || !is_time && common_type("", &[operand_type.clone(), item_type.clone()]).is_err()
        {
            return match (category(operand_type.pg), category(item_type.pg)) {
                ('S', 'N') | ('N', 'S') if !is_oid_name(&operand_type) => {
                    Err(undefined_operator(&operand_type, "=", &item_type))
                }
                _ => self.coerce_arguments(call),
            };
        }

        // A short array becomes an IN list, and a long one a set.
        if values.is_empty() {
            return Ok(Expr::Literal(ScalarValue::from(false), None));
        }
        let is_hex = operand_type.pg == PgType::BYTEA && item_type.is_unknown();
        if values.len() <= SHORT_LIST_MAX || matches!(operand_type.pg, PgType::JSONB | PgType::BPCHAR) || is_hex {
            let list = self.decode_hex_operands(expr.clone().in_list(array_to_literals(&values)?, false))?;
            return match self.ignore_padding(self.compare_jsonb(list)?)? {
                Expr::InList(list) => self.coerce_in_list(list),
                other => Ok(other),
            };
        }
        let operand_type = self.arrow_type(expr).unwrap_or(DataType::Null);
        match in_set_expr(expr, &operand_type, &values)? {
            Some(set) => Ok(set),
            None => self.convert_long_list(expr, &values),
        }
    }

    /// Gives the value and the elements of `x = ANY(array)` one type, if equal values could differ between their types.
    fn coerce_computed_any(&self, call: ScalarFunction) -> Result<Expr> {
        let has_forms = |operand: &Expr| {
            let element = self.arrow_type(operand).map(|given| base_type(&given));
            element.is_some_and(|element| element.is_decimal() || element.is_floating() || element.is_temporal())
        };
        // A parameter becomes a constant, whose values a scan can look up if the column is not converted.
        let is_constant_later = call.args[1].exists(|part| Ok(matches!(part, Expr::Placeholder(_))))?;
        if is_constant_later || !call.args.iter().any(has_forms) {
            return self.coerce_arguments(call);
        }
        Ok(call.func.call(self.unify_elements(call.args)?))
    }

    /// Returns whether one type is real and the other exact. `=` then compares doubles, not reals, their common type.
    pub(super) fn compares_as_doubles(&self, left: &DataType, right: &DataType) -> bool {
        let is_exact = |number: &DataType| number.is_decimal() || number.is_integer();
        !self.context.tdengine_functions
            && matches!((left, right), (DataType::Float32, other) | (other, DataType::Float32) if is_exact(other))
    }

    /// Builds the membership test for a long list whose values must first be converted to the type of `expr`.
    fn convert_long_list(&self, expr: &Expr, values: &ArrayRef) -> Result<Expr> {
        let mut operand = None;
        let mut pieces = Vec::new();
        for start in (0..values.len()).step_by(CHUNK_VALUES) {
            let piece = array_to_literals(&values.slice(start, CHUNK_VALUES.min(values.len() - start)))?;
            let Expr::InList(list) = self.unify_list(InList::new(Box::new(expr.clone()), piece, false))? else { break };
            let operand_type = self.arrow_type(&list.expr).unwrap_or(DataType::Null);
            let Some(read) = literals_to_array(&list.list, &operand_type)? else { break };
            if operand.get_or_insert_with(|| list.expr.clone()) != &list.expr {
                break;
            }
            pieces.push(read);
        }
        let read: Vec<&dyn Array> = pieces.iter().map(AsRef::as_ref).collect();
        let whole = read.iter().map(|piece| piece.len()).sum::<usize>() == values.len();
        if let (Some(operand), true) = (operand, whole) {
            let operand_type = self.arrow_type(&operand).unwrap_or(DataType::Null);
            if let Some(set) = in_set_expr(&operand, &operand_type, &concat(&read)?)? {
                return Ok(set);
            }
        }
        self.coerce_in_list(InList::new(Box::new(expr.clone()), array_to_literals(values)?, false))
    }

    /// Converts a long list to a set, if its values are literals of one type.
    fn list_to_set(&self, list: InList) -> Result<Expr> {
        let operand_type = self.arrow_type(&list.expr).unwrap_or(DataType::Null);
        let set = match literals_to_array(&list.list, &operand_type)? {
            Some(values) => in_set_expr(&list.expr, &operand_type, &values)?,
            None => None,
        };
        Ok(match set {
            Some(set) if list.negated => Expr::Not(Box::new(set)),
            Some(set) => set,
            None => Expr::InList(list),
        })
    }

    /// Converts the operand and the members of `x IN (…)` to the type in which PostgreSQL compares them.
    fn unify_list(&self, list: InList) -> Result<Expr> {
        let InList { expr, list, negated } = list;
        let to_in_list = |expr, list| Ok(Expr::InList(InList { expr, list, negated }));
        let Some(expr_type) = self.expr_type(&expr) else { return to_in_list(expr, list) };

        // A member that is more precise than the timestamp needs a comparison of its own. In a long list of literals,
        // the members are reduced to exact ticks instead.
        if matches!(expr_type.arrow, DataType::Timestamp(_, Some(_))) {
            let list: Vec<Expr> =
                list.into_iter().map(|item| self.coerce_time_operand(&expr, item)).collect::<Result<_>>()?;
            if list.iter().any(|item| times::is_finer(item, &expr_type.arrow)) {
                if list.len() > SHORT_LIST_MAX && list.iter().all(|item| matches!(item, Expr::Literal(..))) {
                    let list =
                        list.into_iter().filter_map(|item| times::to_exact_ticks(item, &expr_type.arrow)).collect();
                    return self.list_to_set(InList { expr, list, negated });
                }
                let (op, join) = if negated { (Operator::NotEq, Operator::And) } else { (Operator::Eq, Operator::Or) };
                let comparisons = list.into_iter().map(|item| self.compare_timestamps((*expr).clone(), op, item));
                return Ok(comparisons.reduce(|a, b| binary(a, join, b)).unwrap_or(*expr));
            }
            return to_in_list(expr, list);
        }

        let Some(types) = list.iter().map(|item| self.expr_type(item)).collect::<Option<Vec<_>>>() else {
            return to_in_list(expr, list);
        };
        // PostgreSQL looks for a common type only if there are several constants, and otherwise uses `=`.
        if types.iter().all(|item_type| self.compares_as_doubles(&expr_type.arrow, &item_type.arrow))
            && !types.is_empty()
            && list.iter().filter(|item| !varies_by_row(item)).count() < 2
        {
            return self.unify_list(InList::new(Box::new(cast_to(*expr, DataType::Float64)), list, negated));
        }

        let operand_types: Vec<ExprType> = std::iter::once(expr_type.clone()).chain(types.iter().cloned()).collect();
        let is_special = |expr_type: &ExprType| is_oid_name(expr_type) || category(expr_type.pg) == 'U';
        if operand_types.iter().any(is_special)
            || operand_types
                .iter()
                .all(|expr_type| expr_type.arrow.is_integer() || expr_type.arrow.is_null() && !expr_type.is_unknown())
        {
            return to_in_list(expr, list);
        }
        let to = match common_type("", &operand_types) {
            Ok(to) => to,
            Err(_) => {
                let wrong = types
                    .iter()
                    .find(|item_type| !item_type.is_unknown() && category(item_type.pg) != category(expr_type.pg));
                let wrong = wrong.unwrap_or(&expr_type);
                return Err(undefined_operator(&expr_type, if negated { "<>" } else { "=" }, wrong));
            }
        };

        // Intervals are compared by their length, which only the comparison operators do.
        if matches!(to.arrow, DataType::Interval(_)) {
            let op = if negated { Operator::NotEq } else { Operator::Eq };
            let join = if negated { Operator::And } else { Operator::Or };
            let comparisons = list.into_iter().map(|item| self.coerce_binary((*expr).clone(), op, item));
            let comparisons = comparisons.collect::<Result<Vec<_>>>()?;
            return Ok(comparisons.into_iter().reduce(|a, b| binary(a, join, b)).unwrap_or(*expr));
        }

        let items = list.into_iter().zip(&types).map(|(item, item_type)| self.convert(item, item_type, &to));
        to_in_list(Box::new(self.convert(*expr, &expr_type, &to)?), items.collect::<Result<_>>()?)
    }
}

/// Returns whether a list member is a float literal other than zero or NaN.
fn is_ordinary_float(item: &Expr) -> bool {
    match item.as_literal() {
        Some(ScalarValue::Float64(value)) => value.is_none_or(|value| value.abs() > 0.0),
        Some(ScalarValue::Float32(value)) => value.is_none_or(|value| value.abs() > 0.0),
        _ => false,
    }
}

/// Returns whether a list member is NULL or can differ between rows.
fn is_null_or_variable(item: &Expr) -> bool {
    literal_value(item).is_some_and(|value| value.is_null()) || varies_by_row(item)
}

/// Returns whether an expression reads a column or a subquery.
pub(super) fn varies_by_row(expr: &Expr) -> bool {
    let is_read =
        |part: &Expr| Ok(matches!(part, Expr::Column(_) | Expr::OuterReferenceColumn(..) | Expr::ScalarSubquery(_)));
    expr.exists(is_read).unwrap_or(true)
}

/// Rewrites an IN list so that the optimizer cannot merge it with another, as in `x IN (…) AND x IN (…)`. Merging would
/// assume that different expressions have different values, and would treat NULL as an ordinary value.
fn prevent_list_merge(mut list: InList) -> Expr {
    match list.list.as_mut_slice() {
        [only] => binary(*list.expr, if list.negated { Operator::NotEq } else { Operator::Eq }, std::mem::take(only)),
        _ => call(as_nullable(), vec![Expr::InList(list)]),
    }
}

/// Returns the value of a literal, looking through casts and aliases.
fn literal_value(expr: &Expr) -> Option<ScalarValue> {
    match expr {
        Expr::Literal(value, _) => Some(value.clone()),
        Expr::Alias(alias) => literal_value(&alias.expr),
        Expr::Cast(cast) => literal_value(&cast.expr)?.cast_to(cast.field.data_type()).ok(),
        // This is an array that is compared with a CHAR(n).
        Expr::ScalarFunction(key)
            if key.func == *ordering_key()
                && TypeLabel::from_expr(&key.args[0]).is_some_and(TypeLabel::contains_char) =>
        {
            let folded = ExprSimplifier::new(SimplifyContext::default()).simplify(expr.clone());
            folded.ok()?.as_literal().cloned()
        }
        _ => None,
    }
}

fn array_to_literals(values: &ArrayRef) -> Result<Vec<Expr>> {
    (0..values.len()).map(|at| Ok(Expr::Literal(ScalarValue::try_from_array(values, at)?, None))).collect()
}

/// Converts literals to an array of `data_type`, or of bigint if that is an integer type. Returns `None` if a member is
/// not such a literal.
fn literals_to_array(list: &[Expr], data_type: &DataType) -> Result<Option<ArrayRef>> {
    let value = |item: &Expr| match item {
        Expr::Literal(value, _) => Some(value.clone()),
        _ => None,
    };
    if data_type.is_integer() {
        let number = |item: &Expr| match value(item)? {
            ScalarValue::Null => Some(None),
            ScalarValue::Int64(number) => Some(number),
            ScalarValue::Int32(number) => Some(number.map(i64::from)),
            ScalarValue::Int16(number) => Some(number.map(i64::from)),
            ScalarValue::Int8(number) => Some(number.map(i64::from)),
            _ => None,
        };
        let numbers: Option<Int64Array> = list.iter().map(number).collect();
        return Ok(numbers.map(|numbers| Arc::new(numbers) as ArrayRef));
    }
    let typed = |item: &Expr| match value(item)? {
        ScalarValue::Null => ScalarValue::try_from(data_type).ok(),
        value => (value.data_type() == *data_type).then_some(value),
    };
    match list.iter().map(typed).collect::<Option<Vec<_>>>() {
        Some(values) if values.is_empty() => Ok(Some(new_empty_array(data_type))),
        Some(values) => ScalarValue::iter_to_array(values).map(Some),
        None => Ok(None),
    }
}
