//! Resolves the expressions that have a CHAR(n) operand as PostgreSQL does, by the types that [`super::labels`] infers.
//!
//! A CHAR(n) with a known length may be held with or without its padding. Without a known length, as in rows and
//! computed arrays, it has the spaces that PostgreSQL would print. Each use of one therefore gets one of three forms:
//!
//! - Comparisons, casts to text and most functions get text without trailing spaces.
//! - Patterns and functions that print their arguments get padded text.
//! - CASE, `coalesce`, arrays and rows keep the type, and pad the value if they lose its length.
//!
//! Start reading at [`CharResolver::resolve`].

mod comparisons;

use std::mem::take;
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::utils::base_type;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{BinaryExpr, Expr, Like, LogicalPlan, Operator, Projection, lit, when};

use super::fields::{field_of, type_of};
use super::json::build_ordering_key;
use super::labels::with_label;
use super::operators::is_comparison;
use super::padding::{is_char, is_padded, pad, resize_elements, unpad};
use super::sets::remove_marker;
use super::string_types::{declare_parameter, find_named_type, is_undeclared, is_unknown};
use crate::compat::signatures::{Parameter, Signature};
use crate::plan::declare_field;
pub(super) use comparisons::list_compared_pairs;
use sql_functions::pg::casts::type_label::{TypeLabel, attach_label};
use sql_functions::pg::{BPCHAR_CAST, COMPARED_ARRAY, is_conversion, keyed_values, text_function, values_marker};
use syntax::pgtype::PgType;

/// The type of a string, or of the elements of an array.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StringType {
    /// A literal or a parameter that takes the type of its neighbour.
    Unknown,
    Char,
    Varchar,
    /// Also stands for every type that is not a string.
    Text,
}

/// Rewrites one expression whose operands are labelled already.
pub(super) struct CharResolver<'a> {
    pub(super) schema: &'a DFSchema,
    pub(super) find_label: &'a dyn Fn(&Expr) -> Option<TypeLabel>,
}

impl CharResolver<'_> {
    /// Gives each CHAR(n) operand of `expr` the form that it takes there. `label` is that of the result.
    pub(super) fn resolve(&self, mut expr: Expr, label: Option<&TypeLabel>) -> Result<Expr> {
        match &mut expr {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_comparison(*op) => self.compare_pair(left, right),
            Expr::Between(_) | Expr::InList(_) => return Ok(self.resolve_comparisons(expr)),
            Expr::Case(case) => {
                let results = case.when_then_expr.iter_mut().map(|(_, then)| then).chain(&mut case.else_expr);
                self.convert_choices(results.map(AsMut::as_mut), label);
                return Ok(self.resolve_comparisons(expr));
            }
            Expr::Like(Like { expr: value, pattern, .. }) => self.match_pattern(value, pattern),
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if takes_pattern(*op) => self.match_pattern(left, right),
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::StringConcat, right }) => {
                self.cast_to_text(left);
                self.cast_to_text(right);
            }
            Expr::Cast(cast) => match (label, base_type(cast.field.data_type()).is_string()) {
                (Some(TypeLabel::Char(Some(length))), _) if cast.field.name().starts_with(PgType::BPCHAR.name) => {
                    let texts = super::cast_to(take(&mut *cast.expr), cast.field.data_type().clone());
                    return Ok(resize_elements(texts, *length));
                }
                (Some(TypeLabel::Char(_)), _) => self.convert_choice(&mut cast.expr, label),
                _ if cast.field.data_type().is_string() && self.is_nested(&cast.expr) => self.print(&mut cast.expr),
                (_, true) if !cast.field.name().is_empty() => self.cast_to_text(&mut cast.expr),
                (_, true) => {}
                (_, false) => self.print(&mut cast.expr),
            },
            Expr::ScalarFunction(call) => {
                let call = ScalarFunction::new_udf(Arc::clone(&call.func), take(&mut call.args));
                return self.resolve_call(call, label);
            }
            Expr::AggregateFunction(call) => {
                // DISTINCT requires the sort keys to equal the arguments.
                let keys = call.params.order_by.iter_mut().map(|key| &mut key.expr);
                let name = call.func.name();
                call.params.args.iter_mut().chain(keys).for_each(|value| self.convert_collected(name, value));
            }
            Expr::WindowFunction(call) if let Some(signature) = Signature::find(call.fun.name(), 1) => {
                self.convert_choices(signature.select_result_arguments(&mut call.params.args), label);
            }
            Expr::WindowFunction(call) => {
                let name = call.fun.name();
                call.params.args.iter_mut().for_each(|value| self.convert_collected(name, value));
            }
            _ => {}
        }
        Ok(expr)
    }

    fn match_pattern(&self, value: &mut Expr, pattern: &mut Expr) {
        if self.holds_char(value) || self.holds_char(pattern) {
            self.print(value);
            self.cast_to_text(pattern);
        }
    }

    fn convert_collected(&self, aggregate: &str, value: &mut Expr) {
        match aggregate {
            "array_agg" => self.convert_choice(value, Some(&TypeLabel::Char(None))),
            "string_agg" if self.holds_char(value) => self.cast_to_text(value),
            _ => {}
        }
    }

    fn resolve_call(&self, mut call: ScalarFunction, label: Option<&TypeLabel>) -> Result<Expr> {
        if !call.args.iter().any(|argument| self.holds_char(argument)) {
            return Ok(Expr::ScalarFunction(call));
        }
        let function = Arc::clone(&call.func);
        let name = function.name();

        // The result of these calls differs from what they compare.
        match (name, call.args.as_mut_slice()) {
            ("nullif", [value, other]) if label.is_some_and(|label| !matches!(label, TypeLabel::Char(Some(_)))) => {
                declare_parameter(value, matches!(label, Some(TypeLabel::Char(_))));
                let result = value.clone();
                self.compare_pair(value, other);
                return when(take(value).eq(take(other)).is_not_true(), result).end();
            }
            ("nullif" | "pg_any" | "array_has_all" | "array_has_any" | "array_has", [left, right]) => {
                self.compare_with_array(name, left, right);
                return Ok(Expr::ScalarFunction(call));
            }
            ("array_position" | "array_positions", [array, element, ..]) => {
                let array_type = self.find_common_type([&*array, &*element]);
                self.convert_compared(array, array_type == StringType::Char);
                self.convert_compared(element, array_type == StringType::Char);
                return Ok(Expr::ScalarFunction(call));
            }
            _ => {}
        }

        if let Some(signature) = Signature::find(name, call.args.len())
            && signature.select_result_arguments(&call.args).next().is_some()
        {
            self.convert_choices(signature.select_result_arguments(&mut call.args), label);
            let compares_chars = label.is_some_and(TypeLabel::contains_char);
            let replacement = keyed_values::find_replacement(name).filter(|_| compares_chars);
            if let Some((replacement, label)) = replacement.zip(label) {
                let label_value = |value| attach_label(remove_marker(value), label.clone());
                return Ok(replacement.call(call.args.into_iter().map(label_value).collect()));
            }
            if !name.contains("json") {
                return Ok(Expr::ScalarFunction(call));
            }
        }

        let count = call.args.len();
        for (at, argument) in call.args.iter_mut().enumerate() {
            let usage =
                if is_conversion(&function) { ArgumentUse::Printed } else { find_argument_use(name, at, count) };
            match usage {
                ArgumentUse::Unchanged => {}
                ArgumentUse::Field => self.convert_choice(argument, Some(&TypeLabel::Char(None))),
                ArgumentUse::Printed => self.print(argument),
                ArgumentUse::Texts => self.cast_to_text(argument),
                ArgumentUse::Text if self.is_nested(argument) => self.print(argument),
                // Coercion removes the padding here.
                ArgumentUse::Text if name == "pg_text" => {}
                ArgumentUse::Text => self.cast_to_text(argument),
            }
        }
        Ok(Expr::ScalarFunction(call))
    }

    /// Resolves a comparison by the function `name`, whose untyped argument may stand for an array.
    fn compare_with_array(&self, name: &str, left: &mut Expr, right: &mut Expr) {
        if name == "pg_any" && self.find_type(left) == StringType::Char && !self.is_nested(right) {
            let array_type = DataType::new_list(DataType::Utf8, true);
            match right {
                Expr::Placeholder(parameter) if is_undeclared(parameter) => {
                    parameter.field = PgType::BPCHAR.array_type().map(|array| declare_field(&parameter.id, array));
                }
                _ => *right = super::cast_to(take(right), array_type),
            }
            self.convert_compared(left, true);
            return self.convert_compared(right, true);
        }
        self.compare_pair(left, right);
    }

    fn holds_char(&self, value: &Expr) -> bool {
        (self.find_label)(value).is_some_and(|label| label.contains_char())
    }

    fn is_nested(&self, value: &Expr) -> bool {
        type_of(value, self.schema).is_ok_and(|data_type| data_type.is_nested())
    }

    fn find_type(&self, value: &Expr) -> StringType {
        match (self.find_label)(value) {
            _ if is_unknown(value) => StringType::Unknown,
            Some(TypeLabel::Char(_)) => StringType::Char,
            Some(label) if label == TypeLabel::VARCHAR => StringType::Varchar,
            _ => StringType::Text,
        }
    }

    /// Returns the type to which PostgreSQL converts several strings: the first that is known, unless one is a name.
    fn find_common_type<'e>(&self, values: impl IntoIterator<Item = &'e Expr> + Clone) -> StringType {
        if values.clone().into_iter().any(|value| (self.find_label)(value) == Some(TypeLabel::NAME)) {
            return StringType::Text;
        }
        let mut types = values.into_iter().map(|value| self.find_type(value));
        types.find(|known| *known != StringType::Unknown).unwrap_or(StringType::Unknown)
    }

    /// Converts all values that a result with this label can have.
    fn convert_choices<'e>(&self, choices: impl Iterator<Item = &'e mut Expr>, label: Option<&TypeLabel>) {
        let choices: Vec<_> = choices.collect();
        let are_chars = matches!(label, Some(TypeLabel::Char(_))) && !choices.iter().any(|value| self.is_nested(value));
        for choice in choices {
            if are_chars && is_unknown(choice) {
                *choice = remove_marker(take(choice));
                declare_parameter(choice, true);
            }
            self.convert_choice(choice, label);
        }
    }

    /// Converts one of the values that a result with this label can have.
    pub(super) fn convert_choice(&self, value: &mut Expr, label: Option<&TypeLabel>) {
        let own_label = (self.find_label)(value);
        match (&own_label, label) {
            (Some(TypeLabel::Char(Some(length))), Some(TypeLabel::Char(None))) => {
                let given = remove_marker(take(value));
                let padded = if self.is_nested(&given) { resize_elements(given, *length) } else { pad(given, *length) };
                *value = attach_label(padded, TypeLabel::Char(None));
            }
            (_, Some(TypeLabel::Char(_))) => {}
            (Some(TypeLabel::Char(_)), _) => self.cast_to_text(value),
            _ => {}
        }
    }

    /// Converts a CHAR(n) to text with its padding. An array only has its elements padded.
    fn print(&self, value: &mut Expr) {
        if self.find_type(value) != StringType::Char {
            return;
        }
        self.convert_choice(value, Some(&TypeLabel::Char(None)));
        if !self.is_nested(value) {
            *value = attach_label(take(value), TypeLabel::TEXT);
        }
    }

    fn cast_to_text(&self, value: &mut Expr) {
        self.convert_compared(value, false);
    }

    /// Converts a CHAR(n), or those in an array or a row, to text. With `as_char`, any other string loses its trailing
    /// spaces too.
    fn convert_compared(&self, value: &mut Expr, as_char: bool) {
        let label = (self.find_label)(value).filter(TypeLabel::contains_char);
        declare_parameter(value, as_char);
        let is_char_value = label.is_some();
        let Some(label) = label.or(as_char.then_some(TypeLabel::Char(None))) else { return };

        let operand = remove_marker(take(value));
        let is_stored = is_char_value
            && matches!(operand, Expr::Column(_) | Expr::OuterReferenceColumn(..))
            && field_of(&operand, self.schema).is_ok_and(|field| is_char(&field) && !is_padded(&field));
        *value = match operand {
            Expr::Literal(ScalarValue::Utf8(Some(text)), None) => lit(text.trim_end_matches(' ')),
            // The optimizer removes this cast, so the column can still serve as the key of a lookup.
            column if is_stored => text_function().call(vec![column]),
            nested if self.is_nested(&nested) => build_ordering_key(nested, &label),
            other if type_of(&other, self.schema).is_ok_and(|data_type| data_type.is_string()) => unpad(other),
            other => other,
        };
    }
}

/// Returns whether the right operand of `op` is a pattern, as for `~` and `~~`.
const fn takes_pattern(op: Operator) -> bool {
    use Operator::{
        ILikeMatch, LikeMatch, NotILikeMatch, NotLikeMatch, RegexIMatch, RegexMatch, RegexNotIMatch, RegexNotMatch,
    };
    matches!(op, LikeMatch | ILikeMatch | NotLikeMatch | NotILikeMatch)
        || matches!(op, RegexMatch | RegexIMatch | RegexNotMatch | RegexNotIMatch)
}

/// The form in which a function receives a CHAR(n) argument.
enum ArgumentUse {
    Unchanged,
    /// It becomes the field of a row.
    Field,
    /// It is read with its padding.
    Printed,
    /// It is cast to text, but an array or a row is read with its padding.
    Text,
    /// It is cast to text, also inside an array or a row.
    Texts,
}

fn find_argument_use(function: &str, at: usize, count: usize) -> ArgumentUse {
    let parameter = || Some(Signature::find(function, count)?.bind(0..count).nth(at)?.0);
    match (function, at) {
        ("struct" | "named_struct", _) => ArgumentUse::Field,
        ("concat" | "octet_length" | "pg_column_size" | "pg_json" | "pg_jsonb" | "to_json" | "to_jsonb", _)
        | ("concat_ws" | "format", 1..)
        | ("pg_like_any" | "pg_similar", 0) => ArgumentUse::Printed,
        _ if function.contains("json") && function.contains("_build_") => ArgumentUse::Printed,
        (
            "pg_typeof"
            | "pg_bpchar_array"
            | "pg_jsonb_key"
            | "array_min"
            | "array_max"
            | COMPARED_ARRAY
            | values_marker::NAME,
            _,
        ) => ArgumentUse::Unchanged,
        ("pg_bpchar", _) => ArgumentUse::Printed,
        // These two give the same result with and without padding.
        ("rtrim", _) if count == 1 => ArgumentUse::Unchanged,
        ("rpad", _) if count == 2 => ArgumentUse::Unchanged,
        _ if function.starts_with("__") && !function.contains("json") => ArgumentUse::Unchanged,
        _ if function.starts_with(keyed_values::PREFIX) => ArgumentUse::Unchanged,
        ("pg_text_array" | "pg_varchar_array" | "pg_join_pairs", _) => ArgumentUse::Texts,
        _ if matches!(parameter(), Some(Parameter::Fixed(_))) => ArgumentUse::Texts,
        _ => ArgumentUse::Text,
    }
}

/// Casts each string in `ARRAY[a, b]::type[]` by itself, as PostgreSQL does, so that the elements do not take each
/// other's types. Returns other expressions unchanged.
pub(super) fn cast_elements(mut expr: Expr, schema: &DFSchema) -> Expr {
    let (array, is_char) = match &mut expr {
        Expr::ScalarFunction(cast) if matches!(cast.name(), "pg_text_array" | "pg_varchar_array") => {
            (cast.args.first_mut(), false)
        }
        Expr::Cast(cast) if let Some(label) = find_named_type(cast) => (Some(&mut *cast.expr), label.contains_char()),
        _ => (None, false),
    };
    if let Some(Expr::ScalarFunction(array)) = array
        && array.name() == "make_array"
    {
        let has_strings = type_of(&Expr::ScalarFunction(array.clone()), schema)
            .is_ok_and(|array| matches!(array, DataType::List(item) if item.data_type().is_string()));
        let cast = if is_char { &*BPCHAR_CAST } else { text_function() };
        for element in array.args.iter_mut().filter(|element| has_strings && !is_unknown(element)) {
            *element = cast.call(vec![remove_marker(take(element))]);
        }
    }
    expr
}

/// Converts the outputs of an input of a set operation from the types `given` to the `common` ones.
pub(super) fn convert_outputs(
    input: &mut Arc<LogicalPlan>,
    given: &[Option<TypeLabel>],
    common: &[Option<TypeLabel>],
    union: &DFSchema,
) -> Result<()> {
    let differs = |(given, common): (&Option<TypeLabel>, &Option<TypeLabel>)| {
        given != common && [given, common].into_iter().any(|label| matches!(label, Some(TypeLabel::Char(_))))
    };
    if !given.iter().zip(common).any(differs) {
        return Ok(());
    }

    // The literals of other columns must stay in the top select list, where they take the types of the other inputs.
    let schema = Arc::clone(input.schema());
    let (outputs, rows) = match input.as_ref() {
        LogicalPlan::Projection(list) => (list.expr.clone(), Arc::clone(&list.input)),
        _ => (schema.columns().into_iter().map(Expr::Column).collect(), Arc::clone(input)),
    };
    let convert = |(at, output): (usize, Expr)| {
        let is_array_literal = is_unknown(&output) && union.field(at).data_type().is_nested();
        if !differs((&given[at], &common[at])) || is_array_literal {
            return output;
        }
        let mut value = output.unalias();
        declare_parameter(&mut value, true);
        let resolver = CharResolver { schema: rows.schema(), find_label: &|_| given[at].clone() };
        resolver.convert_choice(&mut value, common[at].as_ref());
        let (relation, field) = schema.qualified_field(at);
        with_label(value, common[at].clone()).alias_qualified(relation.cloned(), field.name())
    };
    let outputs = outputs.into_iter().enumerate().map(convert).collect();
    *input = Arc::new(LogicalPlan::Projection(Projection::try_new(outputs, rows)?));
    Ok(())
}
