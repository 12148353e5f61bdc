//! Traces where the nanoseconds of a time come from.
//!
//! A cast to a timestamp type keeps nanoseconds, although the type that it names has microseconds. Where that
//! difference could make a statement fail or change the unit of a number, the result has microseconds after all.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::utils::base_type;
use datafusion::common::{Column, DFSchema};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Cast, Expr, ExprSchemable, LogicalPlan};

use super::as_aggregate_call;
use super::distant_times::{find_widened, has_nanos};
use super::lists::varies_by_row;
use crate::tree::Tree;

/// The name of the target field of a cast that has kept nanoseconds.
const KEPT_NANOS: &str = "kept_nanos";

/// The reason why a time has nanoseconds. One that is computed from several has the greatest of their origins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    /// It is a literal, or has only been converted to match other times.
    Constant,
    /// A cast has kept them.
    Cast,
    /// Its own type has them.
    Native,
}

/// Casts a time to `target`, a type with nanoseconds, in place of the one with microseconds that the user has named.
pub(super) fn cast_keeping_nanos(time: Expr, target: DataType) -> Expr {
    Expr::Cast(Cast { expr: Box::new(time), field: Arc::new(Field::new(KEPT_NANOS, target, true)) })
}

/// Returns whether [`cast_keeping_nanos`] has built this cast.
pub(super) fn keeps_nanos(cast: &Cast) -> bool {
    cast.field.name() == KEPT_NANOS
}

/// The input columns of a plan node whose origin is not [`Origin::Native`].
#[derive(Default)]
pub(super) struct Origins(Vec<(Column, Origin)>);

impl Origins {
    pub(super) fn trace(inputs: &[&LogicalPlan]) -> Self {
        let mut columns = Vec::new();
        for input in inputs {
            let outputs = input.schema().iter().zip(trace_outputs(input));
            let traced =
                outputs.filter(|((_, field), origin)| holds_nanos(field.data_type()) && *origin != Origin::Native);
            columns.extend(traced.map(|(column, origin)| (Column::from(column), origin)));
        }
        Self(columns)
    }

    /// Returns the origin of `time`, which [holds nanoseconds](holds_nanos).
    pub(super) fn find(&self, time: &Expr, schema: &DFSchema) -> Origin {
        match time {
            Expr::Cast(cast) if keeps_nanos(cast) && varies_by_row(time) => Origin::Cast,
            Expr::Cast(cast) if keeps_nanos(cast) => Origin::Constant,
            Expr::Literal(..) => Origin::Constant,
            Expr::Column(column) => self.find_column(column),
            Expr::ScalarSubquery(query) => trace_outputs(&query.subquery).first().copied().unwrap_or(Origin::Native),
            _ if find_widened(time, schema).is_some() => Origin::Constant,
            _ => {
                let sources = list_sources(time).into_iter().filter(|source| is_in_nanos(source, schema));
                sources.map(|source| self.find(source, schema)).max().unwrap_or(Origin::Native)
            }
        }
    }

    fn find_column(&self, column: &Column) -> Origin {
        self.0.iter().find(|(traced, _)| traced == column).map_or(Origin::Native, |(_, origin)| *origin)
    }
}

/// Returns whether a type is a timestamp with nanoseconds, or an array of them.
pub(super) fn holds_nanos(data_type: &DataType) -> bool {
    has_nanos(data_type) || data_type.is_nested() && has_nanos(&base_type(data_type))
}

fn is_in_nanos(expr: &Expr, schema: &DFSchema) -> bool {
    expr.get_type(schema).is_ok_and(|data_type| holds_nanos(&data_type))
}

/// Lists the operands from which `expr` can take its value. The other times of an aggregate only order its rows.
fn list_sources(expr: &Expr) -> Vec<&Expr> {
    if let Some((_, arguments)) = as_aggregate_call(expr) {
        return arguments.iter().take(1).collect();
    }
    let mut operands = Vec::new();
    let _ = expr.apply_children(|operand| {
        operands.push(operand);
        Ok(TreeNodeRecursion::Continue)
    });
    operands
}

/// Returns the origin of each output of a plan. An output without nanoseconds counts as [`Origin::Constant`].
pub(super) fn trace_outputs(plan: &LogicalPlan) -> Vec<Origin> {
    let outputs = plan.schema();
    let mut origins = vec![Origin::Constant; outputs.fields().len()];
    if !outputs.fields().iter().any(|field| holds_nanos(field.data_type())) {
        return origins;
    }

    if let LogicalPlan::Values(list) = plan {
        let no_columns = DFSchema::empty();
        for row in &list.values {
            for (origin, item) in origins.iter_mut().zip(row).filter(|(_, item)| is_in_nanos(item, &no_columns)) {
                *origin = Origins::default().find(item, &no_columns).max(*origin);
            }
        }
        return origins;
    }

    // These nodes rename their inputs' columns.
    let inputs = plan.inputs();
    if matches!(plan, LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) | LogicalPlan::RecursiveQuery(_)) {
        for input in inputs {
            origins.iter_mut().zip(trace_outputs(input)).for_each(|(origin, other)| *origin = other.max(*origin));
        }
        return origins;
    }

    // Any other output is named after an expression of the node, or is a column of an input.
    let traced = Origins::trace(&inputs);
    let schema = merge_schema(&inputs);
    let mut times = plan.expressions();
    times.retain(|expr| is_in_nanos(expr, &schema));
    for (origin, (relation, field)) in origins.iter_mut().zip(outputs.iter()) {
        if holds_nanos(field.data_type()) {
            let name = (relation.cloned(), field.name().clone());
            *origin = match times.iter().find(|time| time.qualified_name() == name) {
                Some(time) => traced.find(time, &schema),
                None => traced.find_column(&Column::from((relation, field))),
            };
        }
    }
    origins
}
