//! Intervals beside one another: 24 hours are a day, however they are written. DataFusion tells them apart, so whatever sorts,
//! groups or chooses by an interval does it by its length.

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Column, Result, ScalarValue};
use datafusion::functions_aggregate::first_last::{first_value_udaf, last_value_udaf};
use datafusion::logical_expr::expr::{AggregateFunction, ScalarFunction, Sort};
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{Aggregate, Case, Distinct, Expr, LogicalPlan, Operator, Projection};

use super::Rewriter;
use super::operators::call;
use crate::functions::pg::lengths::{extreme, length};

fn is_interval(of: &DataType) -> bool {
    matches!(of, DataType::Interval(_))
}

impl Rewriter<'_> {
    fn gives_interval(&self, expr: &Expr) -> bool {
        self.type_of(expr).as_ref().is_some_and(is_interval)
    }

    /// What to sort or group by in the place of an expression.
    pub(super) fn sort_key(&self, expr: Expr) -> Expr {
        if self.gives_interval(&expr) { call(length(), vec![expr]) } else { expr }
    }

    /// The same of those that are sorted by.
    pub(super) fn sort_keys(&self, order: Vec<Sort>) -> Vec<Sort> {
        order.into_iter().map(|sort| Sort { expr: self.sort_key(sort.expr), ..sort }).collect()
    }

    /// `min`, `max` and DISTINCT of intervals.
    pub(super) fn aggregated(&self, mut of: AggregateFunction) -> AggregateFunction {
        let params = &mut of.params;
        if !params.distinct {
            params.order_by = self.sort_keys(std::mem::take(&mut params.order_by));
        }
        let [arg] = params.args.as_slice() else { return of };
        if !self.gives_interval(arg) {
            return of;
        }
        match of.func.name() {
            // Of those that are as long it is the last one.
            "min" | "max" => {
                let asc = of.func.name() == "max";
                params.order_by = vec![Sort { expr: call(length(), vec![arg.clone()]), asc, nulls_first: true }];
                params.distinct = false;
                of.func = last_value_udaf();
            }
            "count" if params.distinct => params.args = vec![call(length(), vec![arg.clone()])],
            _ => {}
        }
        of
    }

    /// `greatest`, `least` and `nullif` of intervals; None for all other calls.
    pub(super) fn chosen(&self, of: &ScalarFunction) -> Result<Option<Expr>> {
        if !matches!(of.name(), "greatest" | "least" | "nullif") || !of.args.iter().any(|arg| self.gives_interval(arg))
        {
            return Ok(None);
        }
        let args = self.as_common("", of.args.clone())?;
        if of.name() != "nullif" {
            return Ok(Some(call(&extreme(of.name() == "greatest"), args)));
        }
        let [one, other] = args.as_slice() else { return Ok(None) };
        let same = self.operate(one.clone(), Operator::Eq, other.clone())?;
        let null = Expr::Literal(ScalarValue::IntervalMonthDayNano(None), None);
        let when = vec![(Box::new(same), Box::new(null))];
        Ok(Some(Expr::Case(Case { expr: None, when_then_expr: when, else_expr: Some(Box::new(one.clone())) })))
    }
}

/// GROUP BY and DISTINCT of intervals: those that are as long are one group, which shows one of them.
pub(super) fn grouped(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = Arc::clone(node.schema());
    let (input, groups, aggregates): (_, Vec<Expr>, _) = match &node {
        LogicalPlan::Distinct(Distinct::All(input)) => {
            (input, input.schema().columns().into_iter().map(Expr::Column).collect(), Vec::new())
        }
        LogicalPlan::Aggregate(of) if !matches!(of.group_expr.as_slice(), [Expr::GroupingSet(_)]) => {
            // The schema has a repeated key once.
            (&of.input, grouping_set_to_exprlist(&of.group_expr)?.into_iter().cloned().collect(), of.aggr_expr.clone())
        }
        _ => return Ok(node),
    };
    let intervals: Vec<usize> = (0..groups.len()).filter(|at| is_interval(schema.field(*at).data_type())).collect();
    if intervals.is_empty() {
        return Ok(node);
    }
    let first = |at: &usize| {
        let function =
            AggregateFunction::new_udf(first_value_udaf(), vec![groups[*at].clone()], false, None, vec![], None);
        Expr::AggregateFunction(function).alias(format!("__interval_{at}"))
    };
    let shown = intervals.iter().map(first);
    let aggregates: Vec<Expr> = aggregates.into_iter().chain(shown).collect();
    let by = |(at, group): (usize, &Expr)| match intervals.contains(&at) {
        true => call(length(), vec![group.clone()]).alias(format!("__length_{at}")),
        false => group.clone(),
    };
    let keys = groups.iter().enumerate().map(by).collect();
    let aggregate = Aggregate::try_new(Arc::clone(input), keys, aggregates)?;
    let columns = schema.iter().enumerate().map(|(at, (qualifier, field))| {
        let from = match intervals.iter().position(|interval| *interval == at) {
            Some(nth) => schema.fields().len() + nth,
            None => at,
        };
        let column = Expr::Column(Column::from(aggregate.schema.qualified_field(from)));
        column.alias_qualified(qualifier.cloned(), field.name())
    });
    let columns = columns.collect();
    Ok(LogicalPlan::Projection(Projection::try_new(columns, Arc::new(LogicalPlan::Aggregate(aggregate)))?))
}
