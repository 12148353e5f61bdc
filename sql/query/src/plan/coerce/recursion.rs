//! Type coercion for WITH RECURSIVE. The non-recursive term determines the column types, and the recursive term must
//! match them.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::cte_worktable::CteWorkTable;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::utils::base_type;
use datafusion::common::{Column, DFSchema, Result};
use datafusion::datasource::provider_as_source;
use datafusion::logical_expr::logical_plan::{Projection, RecursiveQuery};
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder};
use model::error;

use super::labels::with_label;
use super::padding::find_char_label;
use super::sets::{column_types, convert_columns};
use crate::exec::work_table::is_work_table;
use crate::plan::types::{ExprType, common_type};
use crate::tables::PlanContext;
use crate::tree::PlanTree;
use sql_context::error::to_datafusion;
use sql_functions::pg::casts::type_label::TypeLabel;
use sql_functions::pg::{conversion, with_element_type};
use syntax::pgvalue::numeric::NumericShape;

/// Coerces both terms of a recursive query to the column types of the non-recursive term.
pub(super) fn coerce_recursive_query(query: RecursiveQuery, context: &PlanContext) -> Result<LogicalPlan> {
    let RecursiveQuery { name, static_term, recursive_term, is_distinct, .. } = query;

    // The non-recursive term determines the column types.
    let planned_schema = Arc::clone(static_term.schema());
    let first = super::coerce(Arc::unwrap_or_clone(static_term), context)?;
    let resolved: Vec<ExprType> = column_types(&first).iter().map(choose_column_type).collect();
    // Only the labels of scalar types are part of an `ExprType`.
    let find_label = |field: &Arc<Field>| {
        let label = TypeLabel::from_field(field).filter(|label| !matches!(label, TypeLabel::Scalar(_)));
        label.or_else(|| find_char_label(field))
    };
    let labels: Vec<_> = first.schema().fields().iter().map(find_label).collect();
    let first = strip_metadata(convert_columns(first, &resolved, context)?, &resolved, &labels)?;

    // The recursive term was planned before that, so its work table must be given the final types.
    let work_table_schema = work_schema(&first);
    let second = remove_outdated_casts(Arc::unwrap_or_clone(recursive_term), &planned_schema, &resolved);
    let second = second.rewrite_nodes_down(|node| match node {
        LogicalPlan::TableScan(scan) if is_work_table(&scan) && scan.table_name.table() == name => {
            let table = provider_as_source(Arc::new(CteWorkTable::new(&name, Arc::clone(&work_table_schema))));
            let scan = LogicalPlanBuilder::scan(scan.table_name, table, None)?.build()?;
            Ok(Transformed::new(scan, true, TreeNodeRecursion::Jump))
        }
        other => Ok(Transformed::no(other)),
    })?;
    let second = super::coerce(second.data, context)?;

    // As in PostgreSQL, the recursive term must not change the type of a column.
    for (at, (expected, actual)) in resolved.iter().zip(column_types(&second)).enumerate() {
        let overall =
            common_type("UNION", &[expected.clone(), actual.clone()]).map_err(|(error, _)| to_datafusion(error))?;
        if overall.pg != expected.pg {
            let have = expected.name();
            let got = overall.name();
            let at = at + 1;
            let error = error!(
                DatatypeMismatch,
                "recursive query \"{name}\" column {at} has type {have} in non-recursive term but type {got} overall"
            );
            return Err(to_datafusion(
                error.with_hint("Cast the output of the non-recursive term to the correct type."),
            ));
        }
    }

    let second = strip_metadata(convert_columns(second, &resolved, context)?, &resolved, &labels)?;
    let query = RecursiveQuery::try_new(name, Arc::new(first), Arc::new(second), is_distinct)?;
    Ok(LogicalPlan::RecursiveQuery(query))
}

/// Returns the type for a column of the non-recursive term. A numeric gets room for the digits of later rows.
fn choose_column_type(first: &ExprType) -> ExprType {
    let element = base_type(&first.arrow);
    match NumericShape::from_arrow(&element).filter(|_| element.is_decimal()) {
        Some(shape) => ExprType {
            pg: first.pg,
            arrow: with_element_type(&first.arrow, &NumericShape::VARIABLE.sum(shape).arrow()),
        },
        None if first.is_unknown() => ExprType::from_arrow(DataType::Utf8),
        None => first.clone(),
    }
}

fn work_schema(first: &LogicalPlan) -> SchemaRef {
    let nullable = |field: &Arc<Field>| field.as_ref().clone().with_nullable(true);
    Arc::new(Schema::new(first.schema().fields().iter().map(nullable).collect::<Vec<_>>()))
}

/// Adds a projection that removes all column metadata except the type. DataFusion requires the recursive and the
/// non-recursive term of a CTE to have the same schema.
fn strip_metadata(plan: LogicalPlan, types: &[ExprType], labels: &[Option<TypeLabel>]) -> Result<LogicalPlan> {
    let exprs = plan.schema().iter().zip(types).zip(labels).map(|(((relation, field), column_type), label)| {
        let column = Expr::Column(Column::new(relation.cloned(), field.name()));
        with_label(conversion(column, column_type.pg, column_type.arrow.clone()), label.clone())
            .alias_qualified(relation.cloned(), field.name())
    });
    let exprs = exprs.collect::<Vec<_>>();
    Ok(LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(plan))?))
}

/// Removes DataFusion's casts of the recursive term to the `planned` types of the other term, where those have changed.
/// For example, an integer literal is planned as a bigint.
fn remove_outdated_casts(mut term: LogicalPlan, planned: &DFSchema, resolved: &[ExprType]) -> LogicalPlan {
    let LogicalPlan::Projection(list) = &mut term else { return term };
    for (at, output) in list.expr.iter_mut().enumerate() {
        let planned_type = planned.field(at).data_type();
        if *planned_type != resolved[at].arrow
            && let Expr::Cast(cast) = output.clone().unalias()
            && cast.field.data_type() == planned_type
        {
            let (table, field) = list.schema.qualified_field(at);
            *output = cast.expr.alias_qualified(table.cloned(), field.name());
        }
    }
    term
}
