//! Handles values that are equal in SQL but that DataFusion distinguishes: 24 hours and one day, `1` and `1.0` in
//! `jsonb`, and a CHAR(n) with and without padding.
//!
//! Sorting, grouping and selecting by such values uses a derived key that is identical for equal values.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::utils::list_ndims;
use datafusion::common::{Column, Result, ScalarValue};
use datafusion::functions_aggregate::first_last::{first_value_udaf, last_value_udaf};
use datafusion::logical_expr::expr::{AggregateFunction, ScalarFunction, Sort};
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{
    Aggregate, AggregateUDF, Case, Distinct, Expr, LogicalPlan, Operator, Projection, ScalarUDF,
};

use super::Coercer;
use super::elements::{needs_normal_form, to_normal_form};
use super::json::{build_ordering_key, read_label};
use super::operators::call;
use super::ordered_text::TextOrder;
use super::padding::{find_char_label, is_padded, unpad};
use crate::plan::types::ExprType;
use crate::tree::{PlanTree, Tree};
use sql_functions::aggregate::{distinct_intervals, irreversible};
use sql_functions::pg::casts::type_label::{TypeLabel, attach_label, is_label};
use sql_functions::pg::time::interval_compare::{extreme_function, length_function};
use sql_functions::pg::{conversion, jsonb_extreme, keyed_values};
use syntax::pgtype::PgType;

fn is_interval(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Interval(_))
}

impl Coercer<'_> {
    fn returns_interval(&self, expr: &Expr) -> bool {
        self.arrow_type(expr).as_ref().is_some_and(is_interval)
    }

    /// Returns a normalized form of `expr` for sorting or grouping, in which values that SQL considers equal, such as
    /// 24 hours and one day, are identical.
    pub(super) fn sort_key(&self, expr: Expr) -> Expr {
        match read_label(&expr, self.schema).filter(TypeLabel::needs_key) {
            Some(label) if self.needs_normal_form(&expr) => to_normal_form(build_ordering_key(expr.unalias(), &label)),
            Some(label) => build_ordering_key(expr.unalias(), &label),
            None if let Some(order) = self.text_order(&expr) => order.encode_key(expr.unalias()),
            None if self.returns_interval(&expr) => call(length_function(), vec![expr]),
            None if self.needs_normal_form(&expr) => to_normal_form(expr),
            None => self.without_padding(expr),
        }
    }

    /// Normalizes the keys of a sort, DISTINCT ON or join, so that values that SQL considers equal, such as 24 hours
    /// and one day, have the same key.
    pub(super) fn replace_keys(&self, node: &mut LogicalPlan) {
        let keys: Vec<&mut Expr> = match node {
            LogicalPlan::Sort(sort) => sort.expr.iter_mut().map(|key| &mut key.expr).collect(),
            LogicalPlan::Distinct(Distinct::On(distinct)) => {
                distinct.sort_expr.iter_mut().flatten().map(|key| &mut key.expr).chain(&mut distinct.on_expr).collect()
            }
            LogicalPlan::Join(join) => {
                let pairs = join.on.iter_mut().filter(|(left, right)| {
                    self.expr_type(left) == self.expr_type(right)
                        && self.text_order(left).or(self.text_order(right)).is_none()
                });
                pairs.flat_map(|(left, right)| [left, right]).collect()
            }
            _ => Vec::new(),
        };
        for key in keys {
            *key = self.sort_key(std::mem::take(key));
        }
    }

    /// Replaces each sort expression with a key that is identical for values that SQL considers equal. Also corrects
    /// the NULL order of arrays and rows.
    pub(super) fn sort_keys(&self, order: Vec<Sort>) -> Vec<Sort> {
        self.separate_null_order(
            order.into_iter().map(|sort| Sort { expr: self.sort_key(sort.expr), ..sort }).collect(),
        )
    }

    /// Implements NULLS FIRST and NULLS LAST for arrays and rows by adding an `IS NULL` sort key. Arrow's own option
    /// would also move the NULLs inside an array or row. In SQL, those always count as the largest value.
    pub(super) fn separate_null_order(&self, order: Vec<Sort>) -> Vec<Sort> {
        let mut keys = Vec::with_capacity(order.len());
        for mut key in order {
            if key.nulls_first == key.asc && self.arrow_type(&key.expr).is_some_and(|data_type| data_type.is_nested()) {
                keys.push(key.expr.clone().unalias().is_null().sort(!key.nulls_first, false));
                key.nulls_first = !key.asc;
            }
            keys.push(key);
        }
        keys
    }

    /// Makes `min`, `max`, DISTINCT and the ORDER BY of an aggregate compare by normalized keys, so that values
    /// such as 24 hours and one day are equal.
    pub(super) fn coerce_aggregate_keys(&self, mut call: AggregateFunction) -> AggregateFunction {
        let params = &mut call.params;
        if !params.distinct {
            params.order_by = self.sort_keys(std::mem::take(&mut params.order_by));
        }
        match (call.func.name(), params.args.as_mut_slice()) {
            ("__at_max" | "__at_min", [_, value, _]) => *value = self.sort_key(std::mem::take(value)),
            ("mode", [value]) if let Some(TextOrder::Enum(enum_type)) = self.text_order(value) => {
                *value = attach_label(std::mem::take(value), TypeLabel::Enum(enum_type));
            }
            ("mode", [value]) if let Some(label) = read_label(value, self.schema).filter(TypeLabel::needs_key) => {
                *value = attach_label(std::mem::take(value), label);
            }
            // These two need no sorted input, so several calls can have different orders.
            ("nth_value", [_, position]) if super::as_integer_literal(position) == Some(1) => {
                params.args.pop();
                call.func = first_value_udaf();
            }
            (name @ "string_agg", _) if !params.order_by.is_empty() => {
                call.func = irreversible::find_function(name).unwrap_or(call.func);
            }
            _ => {}
        }
        let [arg] = params.args.as_slice() else { return call };
        let holds_char = |value| read_label(value, self.schema).is_some_and(|label| label.contains_char());
        match call.func.name() {
            // Among intervals of equal length, the last one is returned.
            "min" | "max" if self.returns_interval(arg) || self.text_order(arg).is_some() || holds_char(arg) => {
                let asc = call.func.name() == "max";
                params.order_by = vec![Sort { expr: self.sort_key(arg.clone()), asc, nulls_first: true }];
                params.distinct = false;
                call.func = last_value_udaf();
            }
            name if params.distinct
                && let Some(function) = self.coerce_distinct_keys(name, &mut params.args) =>
            {
                call.func = function;
                params.distinct = false;
            }
            _ => {}
        }
        call
    }

    /// Makes DISTINCT in a call of `name` treat equal values as one. Returns a function if that must replace both the
    /// aggregate and its DISTINCT.
    pub(super) fn coerce_distinct_keys(&self, name: &str, args: &mut [Expr]) -> Option<Arc<AggregateUDF>> {
        match (name, args) {
            ("sum" | "avg", [arg]) if self.returns_interval(arg) => {
                Some(Arc::new(distinct_intervals::function(name == "avg")))
            }
            ("count", [arg]) => {
                *arg = self.sort_key(std::mem::take(arg));
                None
            }
            _ => None,
        }
    }

    /// Makes `greatest`, `least` and `nullif` compare intervals and `jsonb` by value, so that 24 hours equal one day.
    /// Returns `None` for other functions or types.
    pub(super) fn coerce_selection_call(&self, selection: &ScalarFunction) -> Result<Option<Expr>> {
        if !matches!(selection.name(), "greatest" | "least" | "nullif") {
            return Ok(None);
        }
        let is_jsonb =
            selection.args.iter().any(|arg| self.expr_type(arg).is_some_and(|arg_type| arg_type.pg == PgType::JSONB));
        let compares_arrays =
            selection.name() == "nullif" && selection.args.iter().any(|arg| self.needs_normal_form(arg));
        if !is_jsonb && !compares_arrays && !selection.args.iter().any(|arg| self.returns_interval(arg)) {
            return Ok(None);
        }
        let args = self.unify_exprs("", selection.args.clone())?;
        if selection.name() != "nullif" {
            let greatest = selection.name() == "greatest";
            return Ok(Some(if is_jsonb {
                jsonb_extreme(greatest).call(args)
            } else {
                call(&extreme_function(greatest), args)
            }));
        }
        let [value, other] = args.as_slice() else { return Ok(None) };
        let same = self.compare_elements(self.coerce_binary(value.clone(), Operator::Eq, other.clone())?)?;
        let null = Expr::Literal(ScalarValue::try_from(self.arrow_type(value).unwrap_or(DataType::Null))?, None);
        let when = vec![(Box::new(same), Box::new(null))];
        Ok(Some(Expr::Case(Case { expr: None, when_then_expr: when, else_expr: Some(Box::new(value.clone())) })))
    }
}

/// Makes `array_min` or `array_max` use the order of the type `label`, and returns other values unchanged. DataFusion
/// evaluates `x < ALL(array)` with these functions.
pub(super) fn order_elements(value: Expr, label: &TypeLabel) -> Expr {
    let unlabelled = match &value {
        Expr::ScalarFunction(wrapper) if is_label(&wrapper.func) => &wrapper.args[0],
        other => other,
    };
    if let Expr::ScalarFunction(extreme) = unlabelled
        && let ("array_min" | "array_max", [array]) = (extreme.name(), extreme.args.as_slice())
        && let Some(replacement) = keyed_values::find_replacement(extreme.name())
    {
        return replacement.call(vec![attach_label(array.clone(), label.clone())]);
    }
    value
}

/// Returns the form in which a unique index compares a `jsonb` or a CHAR(n). Returns other values unchanged.
pub(super) fn build_unique_key(coercer: &Coercer<'_>, value: Expr) -> Expr {
    match read_label(&value, coercer.schema).filter(TypeLabel::needs_key) {
        Some(label) => build_ordering_key(value, &label),
        None => value,
    }
}

/// Coerces `array_remove` or `array_replace`, so that it finds all elements that are equal in SQL.
pub(super) fn coerce_replacement(coercer: &Coercer<'_>, general: &ScalarUDF, args: Vec<Expr>) -> Result<Expr> {
    let mut args = coercer.unify_elements(args)?;
    let label = args.first().and_then(|array| coercer.jsonb_label(array));
    if let Some(label) = &label {
        for argument in &mut args {
            let value = match coercer.expr_type(argument).filter(ExprType::is_unknown) {
                Some(_) if label.is_json() => conversion(std::mem::take(argument), PgType::JSONB, DataType::Utf8),
                _ => std::mem::take(argument),
            };
            *argument = attach_label(value, label.clone());
        }
    }
    let needs_keys = label.is_some() || args.first().is_some_and(|array| coercer.needs_normal_form(array));
    let is_flat = args.first().and_then(|array| coercer.arrow_type(array)).is_some_and(|array| list_ndims(&array) == 1);
    let replacement = keyed_values::find_replacement(general.name()).filter(|_| needs_keys && is_flat);
    Ok(replacement.as_ref().unwrap_or(general).call(args))
}

/// Returns a grouping key that is identical for all equal values of `group`, whose type is `field`. Returns `None` if
/// the expression needs no such normalization.
fn group_key(group: &Expr, field: &Field) -> Option<Expr> {
    let value = || group.clone().unalias();
    match TypeLabel::from_field(field).filter(TypeLabel::needs_key) {
        Some(label) if needs_normal_form(field.data_type()) => {
            Some(to_normal_form(build_ordering_key(value(), &label)))
        }
        Some(label) => Some(build_ordering_key(value(), &label)),
        None if needs_normal_form(field.data_type()) => Some(to_normal_form(value())).filter(|key| *key != value()),
        None if is_padded(field) => Some(unpad(value())),
        None => is_interval(field.data_type()).then(|| call(length_function(), vec![value()])),
    }
}

fn is_grouping_call(expr: &Expr) -> bool {
    matches!(expr, Expr::AggregateFunction(call) if call.func.name() == "grouping")
}

/// Rewrites GROUP BY and DISTINCT to group by normalized keys, so that values such as 24 hours and one day form one
/// group. Each group returns one of its original values. The arguments of `grouping` become the keys as they are now.
pub(super) fn group_by_derived_keys(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = Arc::clone(node.schema());
    let (input, groups, aggregates): (_, Vec<Expr>, _) = match &node {
        LogicalPlan::Distinct(Distinct::All(input)) => {
            (input, input.schema().columns().into_iter().map(Expr::Column).collect(), Vec::new())
        }
        LogicalPlan::Aggregate(aggregate) => {
            // A repeated key appears only once in the schema.
            (
                &aggregate.input,
                grouping_set_to_exprlist(&aggregate.group_expr)?.into_iter().cloned().collect(),
                aggregate.aggr_expr.clone(),
            )
        }
        _ => return Ok(node),
    };

    let keys: Vec<_> = groups.iter().zip(schema.fields()).map(|(group, field)| group_key(group, field)).collect();
    let normalized_positions: Vec<usize> = (0..keys.len()).filter(|at| keys[*at].is_some()).collect();
    let grouping_set = match &node {
        LogicalPlan::Aggregate(aggregate) if let [set @ Expr::GroupingSet(_)] = &aggregate.group_expr[..] => Some(set),
        _ => None,
    };
    let has_renamed_key = groups.iter().any(|group| matches!(group, Expr::Alias(_)));
    if normalized_positions.is_empty() && !(has_renamed_key && node.any_expr(is_grouping_call)) {
        return Ok(node);
    }

    // For each normalized key, an extra aggregate keeps the first of its original values.
    let first_value = |at: &usize| {
        let function = AggregateFunction::new_udf(
            first_value_udaf(),
            vec![groups[*at].clone().unalias()],
            false,
            None,
            vec![],
            None,
        );
        Expr::AggregateFunction(function).alias(format!("__shown_{at}"))
    };
    let shown = normalized_positions.iter().map(first_value);
    let aggregates: Vec<Expr> = aggregates.into_iter().chain(shown).collect();
    let to_group_expr = |(at, key): (usize, Option<Expr>)| {
        key.map_or_else(|| groups[at].clone(), |key| key.alias(format!("__key_{at}")))
    };
    let keys: Vec<Expr> = keys.into_iter().enumerate().map(to_group_expr).collect();

    let aggregate = build_aggregate(input, &groups, &keys, grouping_set, aggregates)?;

    // Restore the original columns. The extra aggregates follow all of them.
    let read_column = |at: usize| Expr::Column(Column::from(aggregate.schema.qualified_field(at)));
    let visible = schema.iter().enumerate().filter(|(_, (_, field))| field.name() != Aggregate::INTERNAL_GROUPING_ID);
    let columns = visible.map(|(at, (qualifier, field))| {
        let column = match normalized_positions.iter().position(|place| *place == at) {
            // A key is NULL in the sets that leave it out.
            Some(nth) if grouping_set.is_some() => {
                let branch =
                    (Box::new(read_column(at).is_not_null()), Box::new(read_column(schema.fields().len() + nth)));
                Expr::Case(Case::new(None, vec![branch], None))
            }
            Some(nth) => read_column(schema.fields().len() + nth),
            None => read_column(at),
        };
        let label = TypeLabel::from_field(field).or_else(|| find_char_label(field).filter(|_| is_padded(field)));
        super::labels::with_label(column, label).alias_qualified(qualifier.cloned(), field.name())
    });
    let columns = columns.collect();
    Ok(LogicalPlan::Projection(Projection::try_new(columns, Arc::new(LogicalPlan::Aggregate(aggregate)))?))
}

/// Builds an aggregate in which each of `keys` replaces the group at its position, also in a grouping set and in calls
/// of `grouping`.
fn build_aggregate(
    input: &Arc<LogicalPlan>,
    groups: &[Expr],
    keys: &[Expr],
    grouping_set: Option<&Expr>,
    calls: Vec<Expr>,
) -> Result<Aggregate> {
    let replace_key = |expr: Expr| {
        let find_renamed = || groups.iter().position(|group| group.clone().unalias() == expr);
        let position = groups.iter().position(|group| *group == expr).or_else(find_renamed);
        Ok(Transformed::yes(position.map_or(expr, |at| keys[at].clone())))
    };
    let replace_arguments =
        |expr: Expr| if is_grouping_call(&expr) { expr.map_children(replace_key) } else { Ok(Transformed::no(expr)) };

    let calls = calls.into_iter().map(|call| call.transform_down(replace_arguments).data()).collect::<Result<_>>()?;
    let group_by = match grouping_set {
        Some(set) => vec![set.clone().map_children(replace_key).data()?],
        None => keys.to_vec(),
    };
    Aggregate::try_new(Arc::clone(input), group_by, calls)
}
