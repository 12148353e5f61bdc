//! Replaces the values that are compared with keys, where SQL and DataFusion differ on their equality or order.
//!
//! | Type | The difference |
//! |---|---|
//! | `jsonb` | `1` equals `1.0`, and numbers sort by value. |
//! | `interval` | 24 hours equal one day. |
//! | CHAR(n) | Padding does not count. |
//! | Floats | 0 equals -0. DataFusion agrees in operators, groups and joins, but not in sorts and sets. |
//! | Enums, `inet` and `ctid` | They are equal as text, but have an order of their own. |
//! | Arrays and records | They follow their elements, among which NULL is the greatest. |
//!
//! Start reading at [`Coercer::comparison_key`]. [`Coercer::replace_node_keys`] and [`super::operands`] find the places
//! that compare.

use std::mem::take;
use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::utils::{list_ndims, normalize_float_zero_scalar};
use datafusion::common::{Column, Result, ScalarValue};
use datafusion::functions_aggregate::first_last::{first_value_udaf, last_value_udaf};
use datafusion::logical_expr::expr::{AggregateFunction, ScalarFunction, Sort};
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{
    Aggregate, AggregateUDF, Case, Distinct, Expr, LogicalPlan, Operator, Projection, ScalarUDF,
};

use super::Coercer;
use super::elements::needs_normal_form;
use super::json::{build_ordering_key, read_label};
use super::operators::call;
use super::padding::{find_char_label, is_padded};
use crate::tree::{PlanTree, Tree};
use sql_functions::aggregate::{distinct_intervals, irreversible};
use sql_functions::pg::casts::type_label::{TypeLabel, attach_label, is_label};
use sql_functions::pg::time::interval_compare::length_function;
use sql_functions::pg::{NORMALIZE_FLOAT, float_normalizer, keyed_values};
use syntax::pgtype::PgType;

/// The reason for which a value is compared.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The equality of groups and joins.
    Match,
    /// The equality of the members of a set.
    Set,
    /// An order in which equal values must tie.
    Order,
    /// An order whose ties may come in any sequence. A float stays a plain column, so that a scan can provide it.
    FinalOrder,
}

/// Replaces the values of an ORDER BY with their keys.
fn replace_sort_keys(coercer: &Coercer<'_>, order: &mut [Sort]) {
    let Some((last, earlier)) = order.split_last_mut() else { return };
    earlier.iter_mut().for_each(|sort| coercer.replace_key(&mut sort.expr, Purpose::Order));
    coercer.replace_key(&mut last.expr, Purpose::FinalOrder);
}

/// Makes equal floats, intervals, or arrays and records of them identical, and keeps their type.
pub(super) fn to_normal_form(value: Expr) -> Expr {
    match value {
        Expr::Literal(number, metadata) if number.data_type().is_floating() => {
            Expr::Literal(normalize_float_zero_scalar(number), metadata)
        }
        Expr::ScalarFunction(ref normalized) if normalized.name() == NORMALIZE_FLOAT => value,
        _ => call(float_normalizer(), vec![value.unalias()]),
    }
}

/// Returns the key of a value whose type has an order of its own.
pub(super) fn build_sort_key(value: Expr, label: &TypeLabel) -> Expr {
    let value = attach_label(order_elements(value.unalias(), label), label.clone());
    keyed_values::sort_key_function().call(vec![value])
}

impl Coercer<'_> {
    /// Returns a key that DataFusion compares as SQL compares `value`. For most types that is the value itself.
    pub(super) fn comparison_key(&self, value: Expr, purpose: Purpose) -> Expr {
        if matches!(purpose, Purpose::Order | Purpose::FinalOrder)
            && let Some(label) = self.find_ordered_label(&value)
        {
            return build_sort_key(value, &label);
        }
        let data_type = self.arrow_type(&value).unwrap_or(DataType::Null);
        let key = match read_label(&value, self.schema).filter(TypeLabel::needs_key) {
            Some(label) => build_ordering_key(value.unalias(), &label),
            None if matches!(data_type, DataType::Interval(_)) => call(length_function(), vec![value.unalias()]),
            None => self.without_padding(value),
        };
        let splits_zeros = data_type.is_floating() && matches!(purpose, Purpose::Set | Purpose::Order);
        if splits_zeros || needs_normal_form(&data_type) { to_normal_form(key) } else { key }
    }

    /// Replaces a value with its key.
    pub(super) fn replace_key(&self, value: &mut Expr, purpose: Purpose) {
        *value = self.comparison_key(take(value), purpose);
    }

    /// Replaces the keys of a sort, DISTINCT ON or join.
    pub(super) fn replace_node_keys(&self, node: &mut LogicalPlan) -> Result<()> {
        match node {
            LogicalPlan::Sort(sort) => {
                replace_sort_keys(self, &mut sort.expr);
                self.separate_null_order(&mut sort.expr);
            }
            // Its own keys must remain equal to the first sort keys.
            LogicalPlan::Distinct(Distinct::On(distinct)) => {
                let order = distinct.sort_expr.as_deref_mut().unwrap_or_default();
                let (first, further) = order.split_at_mut(order.len().min(distinct.on_expr.len()));
                let keys = distinct.on_expr.iter_mut().chain(first.iter_mut().map(|sort| &mut sort.expr));
                keys.for_each(|key| self.replace_key(key, Purpose::Order));
                replace_sort_keys(self, further);
            }
            LogicalPlan::Join(join) => {
                let pairs = join.on.iter_mut().filter(|(left, right)| self.expr_type(left) == self.expr_type(right));
                pairs.flat_map(|(left, right)| [left, right]).for_each(|key| self.replace_key(key, Purpose::Match));
                self.unify_join_keys(&mut join.on)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Implements NULLS FIRST and NULLS LAST for arrays and rows by adding an `IS NULL` sort key. Arrow's own option
    /// would also move the NULLs inside an array or row. In SQL, those always count as the largest value.
    pub(super) fn separate_null_order(&self, order: &mut Vec<Sort>) {
        for mut key in take(order) {
            if key.nulls_first == key.asc && self.arrow_type(&key.expr).is_some_and(|data_type| data_type.is_nested()) {
                order.push(key.expr.clone().unalias().is_null().sort(!key.nulls_first, false));
                key.nulls_first = !key.asc;
            }
            order.push(key);
        }
    }

    fn returns_interval(&self, expr: &Expr) -> bool {
        matches!(self.arrow_type(expr), Some(DataType::Interval(_)))
    }

    /// Makes `min`, `max`, DISTINCT and the ORDER BY of an aggregate compare by keys.
    pub(super) fn coerce_aggregate_keys(&self, mut call: AggregateFunction) -> AggregateFunction {
        let params = &mut call.params;
        if !params.distinct {
            replace_sort_keys(self, &mut params.order_by);
            self.separate_null_order(&mut params.order_by);
        } else if call.func.name() != "array_agg" {
            // These values are aggregated, so they keep their type. An array shows them even in their own form, and
            // `pg_distinct_elements` removes the equal ones.
            let has_forms = |given: DataType| given.is_floating() || needs_normal_form(&given);
            let values = params.args.iter_mut().chain(params.order_by.iter_mut().map(|sort| &mut sort.expr));
            let varying = values.filter(|value| self.arrow_type(value).is_some_and(has_forms));
            varying.for_each(|value| *value = to_normal_form(take(value)));
        }

        match (call.func.name(), params.args.as_mut_slice()) {
            ("__at_max" | "__at_min", [_, value, _]) => self.replace_key(value, Purpose::FinalOrder),
            ("mode", [value]) if let Some(label) = self.find_key_label(value) => {
                *value = attach_label(take(value), label);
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
        let has_key = || {
            self.returns_interval(arg)
                || self.find_key_label(arg).is_some()
                || self.arrow_type(arg).as_ref().is_some_and(needs_normal_form)
        };
        match call.func.name() {
            // Among equal values, the last one is returned.
            "min" | "max" if has_key() => {
                let key = self.comparison_key(arg.clone(), Purpose::FinalOrder);
                params.order_by = vec![Sort { expr: key, asc: call.func.name() == "max", nulls_first: true }];
                self.separate_null_order(&mut params.order_by);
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

    /// Returns the label of a value, if a function needs it to compute the value's key.
    pub(super) fn find_key_label(&self, value: &Expr) -> Option<TypeLabel> {
        self.find_ordered_label(value).or_else(|| read_label(value, self.schema).filter(TypeLabel::needs_key))
    }

    /// Makes DISTINCT in a call of `name` treat equal values as one. Returns a function if that must replace both the
    /// aggregate and its DISTINCT.
    pub(super) fn coerce_distinct_keys(&self, name: &str, args: &mut [Expr]) -> Option<Arc<AggregateUDF>> {
        match (name, args) {
            ("sum" | "avg", [arg]) if self.returns_interval(arg) => {
                Some(Arc::new(distinct_intervals::function(name == "avg")))
            }
            ("count", [arg]) => {
                self.replace_key(arg, Purpose::Set);
                None
            }
            _ => None,
        }
    }

    /// Makes `greatest` or `least` compare by keys. Returns `None` for other functions, and for types that need none.
    pub(super) fn coerce_extreme_call(&self, extreme: &ScalarFunction) -> Result<Option<Expr>> {
        if !matches!(extreme.name(), "greatest" | "least") {
            return Ok(None);
        }
        let label = extreme.args.iter().find_map(|arg| self.find_key_label(arg));
        let has_forms = |given: DataType| given.is_nested() || matches!(given, DataType::Interval(_));
        if label.is_none() && !extreme.args.iter().filter_map(|arg| self.arrow_type(arg)).any(has_forms) {
            return Ok(None);
        }
        let args = self.unify_exprs(&extreme.name().to_uppercase(), extreme.args.clone())?;
        let args = args.into_iter().map(|arg| super::labels::with_label(arg, label.clone())).collect();
        Ok(keyed_values::find_replacement(extreme.name()).map(|function| function.call(args)))
    }

    /// Makes `nullif` compare intervals, `jsonb` and arrays by their keys. Returns `None` for other functions or types.
    pub(super) fn coerce_keyed_nullif(&self, nullif: &ScalarFunction) -> Result<Option<Expr>> {
        let needs_key = |arg: &Expr| {
            self.expr_type(arg).is_some_and(|given| {
                given.pg == PgType::JSONB
                    || matches!(given.arrow, DataType::Interval(_))
                    || needs_normal_form(&given.arrow)
            })
        };
        if nullif.name() != "nullif" || !nullif.args.iter().any(needs_key) {
            return Ok(None);
        }
        let args = self.unify_exprs("", nullif.args.clone())?;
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
    let args = coercer.unify_elements(args)?;
    let label = args.first().and_then(|array| coercer.jsonb_label(array));
    let args: Vec<Expr> = args.into_iter().map(|argument| super::labels::with_label(argument, label.clone())).collect();
    let array = args.first().and_then(|array| coercer.arrow_type(array)).unwrap_or(DataType::Null);
    let needs_keys = label.is_some() || needs_normal_form(&array);
    let replacement = keyed_values::find_replacement(general.name()).filter(|_| needs_keys && list_ndims(&array) == 1);
    Ok(replacement.as_ref().unwrap_or(general).call(args))
}

fn is_grouping_call(expr: &Expr) -> bool {
    matches!(expr, Expr::AggregateFunction(call) if call.func.name() == "grouping")
}

/// Rewrites GROUP BY and DISTINCT to group by normalized keys, so that values such as 24 hours and one day form one
/// group. Each group returns one of its original values. The arguments of `grouping` become the keys as they are now.
pub(super) fn group_by_derived_keys(coercer: &Coercer<'_>, node: LogicalPlan) -> Result<LogicalPlan> {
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

    let find_key = |group: &Expr| {
        let value = group.clone().unalias();
        Some(coercer.comparison_key(value.clone(), Purpose::Match)).filter(|key| *key != value)
    };
    let keys: Vec<_> = groups.iter().map(find_key).collect();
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
