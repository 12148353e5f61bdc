//! Tells `text`, VARCHAR, CHAR(n) and untyped strings apart, which are all one type to Arrow, and finds the type that
//! several values have in common.

use datafusion::common::utils::{base_type, list_ndims};
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::expr::{Cast, Placeholder};

use crate::plan::declare_field;
use sql_functions::pg::casts::type_label::TypeLabel;
use sql_functions::pg::values_marker;
use syntax::pgtype::PgType;

/// Returns the string type that the user has named in a cast. The planner records it in the name of the cast's field.
pub(super) fn find_named_type(cast: &Cast) -> Option<TypeLabel> {
    match cast.field.name().as_str() {
        "text" => Some(TypeLabel::TEXT),
        "varchar" => Some(TypeLabel::VARCHAR),
        "name" => Some(TypeLabel::NAME),
        name => name.strip_prefix(PgType::BPCHAR.name).map(|length| TypeLabel::Char(length.parse().ok())),
    }
}

/// Returns whether a label only tells CHAR(n), VARCHAR or `name` from text.
pub(super) fn is_string_type(label: &TypeLabel) -> bool {
    matches!(label, TypeLabel::Char(_)) || [TypeLabel::VARCHAR, TypeLabel::NAME].contains(label)
}

/// One of the values that a result can have.
#[derive(PartialEq)]
pub(super) enum Choice {
    /// A literal or a parameter that takes the type of the others.
    Untyped {
        is_null: bool,
    },
    Typed(Option<TypeLabel>),
}

/// Returns the label of a value that is one of `choices`. Among strings the first type wins, and a CHAR(n) keeps its
/// length only if all have it. Otherwise the first label wins.
pub(super) fn merge_labels(choices: impl Iterator<Item = Choice>) -> Option<TypeLabel> {
    let choices: Vec<Choice> = choices.filter(|choice| *choice != Choice::Untyped { is_null: true }).collect();
    let mut labels = choices.iter().filter_map(|choice| match choice {
        Choice::Typed(label) => Some(label),
        Choice::Untyped { .. } => None,
    });
    if let Some(label) = labels.clone().flatten().find(|label| !is_string_type(label)) {
        return Some(label.clone());
    }
    let first = labels.next()?.clone()?;
    // A CHAR(n) or a VARCHAR converts to a name, but a name does not convert back.
    if labels.any(|label| *label == Some(TypeLabel::NAME)) {
        return Some(TypeLabel::NAME);
    }
    Some(if choices.iter().all(|choice| *choice == choices[0]) { first } else { forget_length(first) })
}

/// Returns the label of a value that has been padded.
pub(super) fn forget_length(label: TypeLabel) -> TypeLabel {
    if matches!(label, TypeLabel::Char(_)) { TypeLabel::Char(None) } else { label }
}

/// Returns whether a value takes the type of its neighbour.
pub(super) fn is_unknown(value: &Expr) -> bool {
    match value {
        Expr::Alias(alias) => is_unknown(&alias.expr),
        Expr::Placeholder(parameter) => is_undeclared(parameter),
        Expr::ScalarFunction(call) if call.name() == values_marker::NAME => call.args.first().is_some_and(is_unknown),
        Expr::Literal(value, None) => value.is_null() || base_type(&value.data_type()).is_string(),
        _ => false,
    }
}

/// Returns whether the type of a parameter is yet to be inferred. DataFusion may have given it the field of a
/// neighbour, which has another name.
pub(super) fn is_undeclared(parameter: &Placeholder) -> bool {
    parameter.field.as_ref().is_none_or(|field| *field.name() != parameter.id)
}

/// Gives an undeclared parameter the type `bpchar` or `text`, or an array of it. The plan only serves to infer that.
pub(super) fn declare_parameter(value: &mut Expr, is_char: bool) {
    if let Expr::Placeholder(parameter) = value
        && is_undeclared(parameter)
    {
        let element = if is_char { PgType::BPCHAR } else { PgType::TEXT };
        let is_array = parameter.field.as_ref().is_some_and(|field| list_ndims(field.data_type()) > 0);
        let pg_type = element.array_type().filter(|_| is_array).unwrap_or(element);
        parameter.field = Some(declare_field(&parameter.id, pg_type));
    }
}
