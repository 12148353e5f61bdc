//! EXPLAIN.

use std::sync::Arc;

use model::{Result, error};

use crate::statement::StatementContext;
use crate::values::{BoundParameters, Rows, text_columns};
use sql_query::plan::ExplainOptions;
use syntax::pgtype::{OutputColumn, PgType};
use syntax::statement::{ExplainFormat, Statement};

pub(crate) async fn run_explain(
    context: &mut StatementContext,
    statement: Statement,
    options: ExplainOptions,
    bound: &BoundParameters<'_>,
) -> Result<Rows> {
    let Statement::Query(query) = statement else {
        return Err(error!(FeatureNotSupported, "only queries can be explained"));
    };
    let types: Vec<Option<PgType>> = bound.types.iter().copied().map(Some).collect();
    let values = context.parameter_values(bound)?;
    let planned = context.plan_client_query(&query, &types).await?;
    let (schema, stream) = context.planner.explain(&planned, values, options).await?;
    Ok(Rows { columns: explain_columns(options.format), schema, stream, tag: "EXPLAIN", binary: false })
}

/// Returns the result columns of EXPLAIN.
pub(crate) fn explain_columns(format: ExplainFormat) -> Arc<[OutputColumn]> {
    let pg_type = if format == ExplainFormat::Json { PgType::JSON } else { PgType::TEXT };
    text_columns("QUERY PLAN").iter().map(|column| OutputColumn { pg_type, ..column.clone() }).collect()
}
