//! Handles values that are equal in SQL but that DataFusion distinguishes: 24 hours and one day, `1` and `1.0` in
//! `jsonb`, and a CHAR(n) with and without padding.
//!
//! Sorting, grouping and selecting by such values uses a derived key that is identical for equal values.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::{Column, Result, ScalarValue};
use datafusion::functions_aggregate::first_last::{first_value_udaf, last_value_udaf};
use datafusion::logical_expr::expr::{AggregateFunction, ScalarFunction, Sort};
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{Aggregate, Case, Distinct, Expr, LogicalPlan, Operator, Projection};

use super::Coercer;
use super::elements::{needs_normal_form, to_normal_form};
use super::json::build_ordering_key;
use super::operators::call;
use super::ordered_text::TextOrder;
use super::padding::{is_padded, unpad};
use sql_functions::aggregate::irreversible;
use sql_functions::pg::casts::type_label::{TypeLabel, attach_label};
use sql_functions::pg::jsonb_extreme;
use sql_functions::pg::time::interval_compare::{extreme_function, length_function};
use syntax::pgtype::PgType;

fn is_interval(of: &DataType) -> bool {
    matches!(of, DataType::Interval(_))
}

impl Coercer<'_> {
    fn returns_interval(&self, expr: &Expr) -> bool {
        self.arrow_type(expr).as_ref().is_some_and(is_interval)
    }

    /// Returns a normalized form of `expr` for sorting or grouping, in which values that SQL considers equal, such as
    /// 24 hours and one day, are identical.
    pub(super) fn sort_key(&self, expr: Expr) -> Expr {
        match self.jsonb_label(&expr) {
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
            if key.nulls_first == key.asc && self.arrow_type(&key.expr).is_some_and(|of| of.is_nested()) {
                keys.push(key.expr.clone().unalias().is_null().sort(!key.nulls_first, false));
                key.nulls_first = !key.asc;
            }
            keys.push(key);
        }
        keys
    }

    /// Makes `min`, `max`, `count(DISTINCT …)` and the ORDER BY of an aggregate compare by normalized keys, so that
    /// values such as 24 hours and one day are equal.
    pub(super) fn coerce_aggregate_keys(&self, mut of: AggregateFunction) -> AggregateFunction {
        let params = &mut of.params;
        if !params.distinct {
            params.order_by = self.sort_keys(std::mem::take(&mut params.order_by));
        }
        match (of.func.name(), params.args.as_mut_slice()) {
            ("__at_max" | "__at_min", [_, value, _]) => *value = self.sort_key(std::mem::take(value)),
            ("mode", [value]) if let Some(TextOrder::Enum(enum_type)) = self.text_order(value) => {
                *value = attach_label(std::mem::take(value), TypeLabel::Enum(enum_type));
            }
            // These two need no sorted input, so several calls can have different orders.
            ("nth_value", [_, position]) if super::as_integer_literal(position) == Some(1) => {
                params.args.pop();
                of.func = first_value_udaf();
            }
            (name @ "string_agg", _) if !params.order_by.is_empty() => {
                of.func = irreversible::find_function(name).unwrap_or(of.func);
            }
            _ => {}
        }
        let [arg] = params.args.as_slice() else { return of };
        match of.func.name() {
            // Among intervals of equal length, the last one is returned.
            "min" | "max" if self.returns_interval(arg) || self.text_order(arg).is_some() => {
                let asc = of.func.name() == "max";
                params.order_by = vec![Sort { expr: self.sort_key(arg.clone()), asc, nulls_first: true }];
                params.distinct = false;
                of.func = last_value_udaf();
            }
            "count" if params.distinct => params.args = vec![self.sort_key(arg.clone())],
            _ => {}
        }
        of
    }

    /// Makes `greatest`, `least` and `nullif` compare intervals and `jsonb` by value, so that 24 hours equal one day.
    /// Returns `None` for other functions or types.
    pub(super) fn coerce_selection_call(&self, of: &ScalarFunction) -> Result<Option<Expr>> {
        if !matches!(of.name(), "greatest" | "least" | "nullif") {
            return Ok(None);
        }
        let is_jsonb = of.args.iter().any(|arg| self.expr_type(arg).is_some_and(|of| of.pg == PgType::JSONB));
        let compares_arrays = of.name() == "nullif" && of.args.iter().any(|arg| self.needs_normal_form(arg));
        if !is_jsonb && !compares_arrays && !of.args.iter().any(|arg| self.returns_interval(arg)) {
            return Ok(None);
        }
        let args = self.unify_exprs("", of.args.clone())?;
        if of.name() != "nullif" {
            let greatest = of.name() == "greatest";
            return Ok(Some(if is_jsonb {
                jsonb_extreme(greatest).call(args)
            } else {
                call(&extreme_function(greatest), args)
            }));
        }
        let [one, other] = args.as_slice() else { return Ok(None) };
        let same = self.compare_elements(self.coerce_binary(one.clone(), Operator::Eq, other.clone())?)?;
        let null = Expr::Literal(ScalarValue::try_from(self.arrow_type(one).unwrap_or(DataType::Null))?, None);
        let when = vec![(Box::new(same), Box::new(null))];
        Ok(Some(Expr::Case(Case { expr: None, when_then_expr: when, else_expr: Some(Box::new(one.clone())) })))
    }
}

/// Returns a grouping key that is identical for all equal values of `group`, whose type is `field`. Returns `None` if
/// the expression needs no such normalization.
fn group_key(group: &Expr, field: &Field) -> Option<Expr> {
    let value = || group.clone().unalias();
    match TypeLabel::from_field(field).filter(TypeLabel::contains_jsonb) {
        Some(label) => Some(build_ordering_key(value(), &label)),
        None if needs_normal_form(field.data_type()) => Some(to_normal_form(value())).filter(|key| *key != value()),
        None if is_padded(field) => Some(unpad(value())),
        None => is_interval(field.data_type()).then(|| call(length_function(), vec![value()])),
    }
}

/// Rewrites GROUP BY and DISTINCT to group by normalized keys, so that values such as 24 hours and one day form one
/// group. Each group returns one of its original values.
pub(super) fn group_by_derived_keys(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = Arc::clone(node.schema());
    let (input, groups, aggregates): (_, Vec<Expr>, _) = match &node {
        LogicalPlan::Distinct(Distinct::All(input)) => {
            (input, input.schema().columns().into_iter().map(Expr::Column).collect(), Vec::new())
        }
        LogicalPlan::Aggregate(of) if !matches!(of.group_expr.as_slice(), [Expr::GroupingSet(_)]) => {
            // A repeated key appears only once in the schema.
            (&of.input, grouping_set_to_exprlist(&of.group_expr)?.into_iter().cloned().collect(), of.aggr_expr.clone())
        }
        _ => return Ok(node),
    };
    let keys: Vec<_> = groups.iter().zip(schema.fields()).map(|(group, field)| group_key(group, field)).collect();
    let keyed: Vec<usize> = (0..keys.len()).filter(|at| keys[*at].is_some()).collect();
    if keyed.is_empty() {
        return Ok(node);
    }
    let first = |at: &usize| {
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
    let shown = keyed.iter().map(first);
    let aggregates: Vec<Expr> = aggregates.into_iter().chain(shown).collect();
    let by = |(at, key): (usize, Option<Expr>)| {
        key.map_or_else(|| groups[at].clone(), |key| key.alias(format!("__key_{at}")))
    };
    let keys = keys.into_iter().enumerate().map(by).collect();
    let aggregate = Aggregate::try_new(Arc::clone(input), keys, aggregates)?;
    let columns = schema.iter().enumerate().map(|(at, (qualifier, field))| {
        let from = match keyed.iter().position(|place| *place == at) {
            Some(nth) => schema.fields().len() + nth,
            None => at,
        };
        let column = Expr::Column(Column::from(aggregate.schema.qualified_field(from)));
        let label =
            TypeLabel::from_field(field).or_else(|| is_padded(field).then_some(TypeLabel::Scalar(PgType::BPCHAR)));
        super::labels::with_label(column, label).alias_qualified(qualifier.cloned(), field.name())
    });
    let columns = columns.collect();
    Ok(LogicalPlan::Projection(Projection::try_new(columns, Arc::new(LogicalPlan::Aggregate(aggregate)))?))
}
