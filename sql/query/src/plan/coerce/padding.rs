//! Makes comparisons ignore the spaces that pad a CHAR(n). Table columns are stored without padding, but casts add it,
//! so a union can contain both forms. A computed CHAR(n) is recognized by its [label](super::labels).

use std::sync::Arc;

use arrow::datatypes::{Field, FieldRef};
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Result, ScalarValue};
use datafusion::functions::string::expr_fn::rtrim;
use datafusion::functions::unicode::expr_fn::rpad;
use datafusion::logical_expr::Operator::{RegexIMatch, RegexMatch, RegexNotIMatch, RegexNotMatch};
use datafusion::logical_expr::expr::{ScalarFunction, Sort};
use datafusion::logical_expr::{BinaryExpr, Case, Expr, Like, LogicalPlan, Projection, lit};

use super::Coercer;
use super::bytea::{any_operand, compares_operands};
use super::fields::field_of;
use super::operators::is_comparison;
use crate::compat::signatures::Signature;
use crate::plan::types::ExprType;
use crate::tables::PlanContext;
use crate::tables::layout::ATTNUM;
use crate::tree::Tree;
use sql_functions::pg::casts::type_label::{TypeLabel, attach_label, is_label};
use sql_functions::pg::{regexp_like_function, text_function, values_marker};
use syntax::pgtype::{PG_TYPMOD, PgType};

/// Returns whether a CHAR(n) keeps its type in expressions. It does not in the definitions of tables, whose stored
/// results must not change.
pub(super) fn follows_postgres(context: &PlanContext) -> bool {
    context.postgres_values && !context.tdengine_functions
}

/// Returns whether `expr` is a cast to CHAR(n).
pub(super) fn is_char_cast(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.name() == "pg_bpchar")
}

/// Returns the label of a cast to CHAR(n).
pub(super) fn find_cast_label(expr: &Expr) -> Option<TypeLabel> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let length = match call.args.get(1).and_then(Expr::as_literal) {
        Some(ScalarValue::Int64(Some(length))) => u32::try_from(*length).ok(),
        _ => None,
    };
    is_char_cast(expr).then_some(TypeLabel::Char(length))
}

/// Returns the label of a field that is a CHAR(n).
pub(super) fn find_char_label(field: &Field) -> Option<TypeLabel> {
    is_char(field).then(|| TypeLabel::Char(find_length(field)))
}

fn is_char(field: &Field) -> bool {
    field.data_type().is_string() && PgType::from_field(field) == PgType::BPCHAR
}

fn find_length(field: &Field) -> Option<u32> {
    // A type modifier exceeds the length by four.
    field.metadata().get(PG_TYPMOD)?.parse::<u32>().ok()?.checked_sub(4).filter(|length| *length > 0)
}

/// Returns whether a field is a CHAR(n) that may have padding.
pub(super) fn is_padded(field: &Field) -> bool {
    is_char(field) && !field.metadata().contains_key(ATTNUM)
}

/// Converts a CHAR(n) to text by removing its padding.
pub(super) fn unpad(value: Expr) -> Expr {
    attach_label(rtrim(vec![value]), TypeLabel::TEXT)
}

/// Gives each CHAR(n) argument of a function the form that it takes there: padded, passed on as it is, or
/// converted to text.
pub(super) fn convert_arguments(coercer: &Coercer<'_>, mut call: ScalarFunction) -> ScalarFunction {
    if is_constructor(call.name()) {
        call.args.iter_mut().for_each(|element| trim_element(coercer, element));
    }
    if !follows_postgres(coercer.context) || takes_chars(&call) {
        return call;
    }

    let padded_positions = match call.name() {
        "concat" => 0..call.args.len(),
        "concat_ws" | "format" => 1..call.args.len(),
        "pg_like_any" | "pg_similar" => 0..1,
        // This instance stands for the operator `~`. A call by name takes text.
        "regexp_like" if Arc::ptr_eq(&call.func, regexp_like_function()) => 0..1,
        _ => 0..0,
    };
    for (at, argument) in call.args.iter_mut().enumerate() {
        let value = std::mem::take(argument);
        *argument =
            if padded_positions.contains(&at) { coercer.with_padding(value) } else { trim_deeply(coercer, value) };
    }
    call
}

/// Returns whether a function passes its arguments on, or reads their padding.
fn takes_chars(call: &ScalarFunction) -> bool {
    let name = call.name();
    if name.contains("json") {
        return name.contains("to_json") || name.contains("_build_");
    }
    let passes_type = |signature: &Signature| signature.select_result_arguments(&call.args).next().is_some();
    is_label(&call.func)
        || name.starts_with("__")
        || is_constructor(name)
        || matches!(name, "array_to_string" | "octet_length" | "pg_column_size" | "pg_text" | values_marker::NAME)
        || Signature::find(name, call.args.len()).is_some_and(passes_type)
}

fn is_constructor(function: &str) -> bool {
    matches!(function, "make_array" | "named_struct" | "struct")
}

/// Removes the padding from a CHAR(n), or from those that `value` puts into an array or a row.
fn trim_deeply(coercer: &Coercer<'_>, value: Expr) -> Expr {
    let is_labelled = TypeLabel::from_expr(&value).is_some() && coercer.char_field(&value).is_none();
    match value {
        Expr::ScalarFunction(mut call) if is_labelled || is_constructor(call.name()) => {
            call.args = call.args.into_iter().map(|part| trim_deeply(coercer, part)).collect();
            Expr::ScalarFunction(call)
        }
        other => coercer.without_padding(other),
    }
}

/// Undoes [`pad_operands`] for a value that goes into an array or a row, which is searched without regard to its type.
fn trim_element(coercer: &Coercer<'_>, element: &mut Expr) {
    let has_no_length = |field: FieldRef| TypeLabel::from_field(&field) == Some(TypeLabel::Char(None));
    if coercer.char_field(element).is_some_and(has_no_length) {
        *element = unpad(std::mem::take(element));
    }
}

/// Removes the padding from the arguments of `string_agg` and `array_agg`, and from their sort keys, which DISTINCT
/// requires to be equal.
pub(super) fn trim_collected(coercer: &Coercer<'_>, aggregate: &str, arguments: &mut [Expr], order: &mut [Sort]) {
    for value in arguments.iter_mut().chain(order.iter_mut().map(|key| &mut key.expr)) {
        match aggregate {
            "string_agg" if follows_postgres(coercer.context) => {
                *value = coercer.without_padding(std::mem::take(value))
            }
            "array_agg" => trim_element(coercer, value),
            _ => {}
        }
    }
}

/// Builds `value = ANY(array)` for a CHAR(n) and an array that is not constant. Returns `None` for other types.
pub(super) fn search_array(coercer: &Coercer<'_>, search: &ScalarFunction) -> Option<Expr> {
    let [value, array] = search.args.as_slice() else { return None };
    coercer.char_field(value).filter(|_| follows_postgres(coercer.context))?;
    let find = |value: Expr| search.func.call(vec![value, trim_deeply(coercer, array.clone())]);
    let found = find(coercer.without_padding(value.clone()));

    // The elements are padded if they come from casts.
    let has_chars = coercer.expr_type(array).is_some_and(|array| array.pg.oid == PgType::BPCHAR.array);
    Some(if has_chars { found.or(find(coercer.with_padding(value.clone()))) } else { found })
}

/// Pads the CHAR(n) operands of `expr`, whose result has no length to which it could be padded later.
pub(super) fn pad_operands(expr: &mut Expr, find_label: impl Fn(&Expr) -> Option<TypeLabel>) {
    let operands: Vec<&mut Expr> = match expr {
        Expr::ScalarFunction(call) => call.args.iter_mut().collect(),
        Expr::WindowFunction(call) => call.params.args.iter_mut().collect(),
        Expr::Case(case) => {
            let branches = case.when_then_expr.iter_mut().map(|(_, then)| &mut **then);
            branches.chain(case.else_expr.as_deref_mut()).collect()
        }
        _ => Vec::new(),
    };
    for operand in operands {
        if let Some(TypeLabel::Char(Some(length))) = find_label(operand) {
            *operand = attach_label(pad(std::mem::take(operand), length), TypeLabel::Char(None));
        }
    }
}

fn pad(value: Expr, length: u32) -> Expr {
    rpad(vec![value, lit(i64::from(length))])
}

impl Coercer<'_> {
    fn char_field(&self, expr: &Expr) -> Option<FieldRef> {
        let may_be_char = matches!(expr, Expr::Column(_) | Expr::OuterReferenceColumn(..))
            || matches!(TypeLabel::from_expr(expr), Some(TypeLabel::Char(_)))
            || matches!(expr, Expr::Placeholder(_)) && follows_postgres(self.context)
            || is_char_cast(expr);
        may_be_char.then(|| field_of(expr, self.schema))?.ok().filter(|field| is_char(field))
    }

    /// Removes the trailing spaces of `value` if it is a CHAR(n) that may be padded. Returns other expressions
    /// unchanged.
    pub(super) fn without_padding(&self, value: Expr) -> Expr {
        if self.char_field(&value).is_some_and(|field| is_padded(&field)) { unpad(value) } else { value }
    }

    /// Pads a stored CHAR(n) to its length, because patterns match the padding. Returns other expressions unchanged.
    pub(super) fn with_padding(&self, value: Expr) -> Expr {
        match self.char_field(&value).and_then(|field| find_length(&field)) {
            Some(length) => pad(value, length),
            None => value,
        }
    }

    /// Removes CHAR(n) padding from the operands of a comparison, a length function or a cast to text.
    pub(super) fn ignore_padding(&self, mut expr: Expr) -> Result<Expr> {
        match &mut expr {
            Expr::BinaryExpr(binary) if is_comparison(binary.op) => {}
            Expr::ScalarFunction(call) if matches!(call.name(), "pg_text" | "length" | "character_length") => {}
            // Unlike the other lengths, this one counts the padding.
            Expr::ScalarFunction(call) if call.name() == "octet_length" && follows_postgres(self.context) => {
                call.args = call.args.drain(..).map(|text| self.with_padding(text)).collect();
                return Ok(expr);
            }
            Expr::Case(Case { expr: Some(subject), when_then_expr, .. }) if follows_postgres(self.context) => {
                let mut compared: Vec<_> = when_then_expr.iter_mut().map(|(when, _)| when).chain([subject]).collect();
                if compared.iter().any(|operand| self.char_field(operand).is_some()) {
                    compared.iter_mut().for_each(|operand| ***operand = self.trim_operand(std::mem::take(operand)));
                }
                return Ok(expr);
            }
            // A pattern is text.
            Expr::Like(Like { pattern, .. })
            | Expr::BinaryExpr(BinaryExpr {
                op: RegexMatch | RegexIMatch | RegexNotMatch | RegexNotIMatch,
                right: pattern,
                ..
            }) if follows_postgres(self.context) => {
                **pattern = self.without_padding(std::mem::take(pattern));
                return Ok(expr);
            }
            Expr::Between(_) | Expr::InList(_) => {}
            Expr::InSubquery(test) => {
                let rows = Arc::clone(&test.subquery.subquery);
                let [field] = &rows.schema().fields()[..] else { return Ok(expr) };
                let row_type = Some(PgType::from_field(field)).filter(|_| field.data_type().is_string());
                let meets_char = self.context.postgres_values && self.char_field(&test.expr).is_some();
                if row_type == Some(PgType::BPCHAR) {
                    *test.expr = self.trim_operand(std::mem::take(&mut *test.expr));
                }
                if is_padded(field) || meets_char && row_type == Some(PgType::VARCHAR) {
                    let texts = rows.schema().columns().into_iter().map(Expr::Column).map(unpad).collect();
                    test.subquery.subquery = Arc::new(LogicalPlan::Projection(Projection::try_new(texts, rows)?));
                }
            }
            _ => return Ok(expr),
        }
        if any_operand(&expr, |operand| self.char_field(operand).is_some())? {
            return expr.map_children(|operand| Ok(Transformed::yes(self.trim_operand(operand)))).data();
        }
        if compares_operands(&expr) && follows_postgres(self.context) {
            return expr.map_children(|operand| Ok(Transformed::yes(trim_deeply(self, operand)))).data();
        }
        Ok(expr)
    }

    /// Converts an operand for a comparison in which one side is a CHAR(n).
    pub(super) fn char_operand(&self, operand: Expr, operand_type: &ExprType) -> Expr {
        let is_char = operand_type.pg == PgType::BPCHAR && !matches!(operand, Expr::Placeholder(_));
        if is_char { text_function().call(vec![operand]) } else { self.trim_operand(operand) }
    }

    /// Removes the trailing spaces of a literal, parameter or CHAR(n) that is compared with a CHAR(n).
    fn trim_operand(&self, operand: Expr) -> Expr {
        match operand {
            Expr::Literal(ScalarValue::Utf8(Some(text)), None) => lit(text.trim_end_matches(' ')),
            Expr::Placeholder(_) if self.arrow_type(&operand).is_some_and(|data_type| data_type.is_string()) => {
                unpad(operand)
            }
            _ if self.context.postgres_values
                && self.expr_type(&operand).is_some_and(|operand_type| operand_type.pg == PgType::VARCHAR) =>
            {
                unpad(operand)
            }
            other => self.without_padding(other),
        }
    }
}
