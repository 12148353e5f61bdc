//! Finds the results that cannot be computed again, because the source no longer has their rows.

use futures::TryStreamExt;
use model::catalog::Database;
use model::scan::RowStream;
use model::schema::Relation;
use model::{Precision, Result};
use sqlparser::ast;
use syntax::build;

use super::now_ms;
use super::shape::QueryShape;
use super::source::from_table;
use crate::statement::StatementContext;
use crate::statement::internal_queries::to_ticks;
use crate::statement::row_query::numbered_items;
use sql_query::tables::context::ReadAccess;

/// Reads a target, whatever the session's privileges are.
pub(crate) struct TargetReader<'a> {
    pub(crate) context: &'a StatementContext,
    pub(crate) database: &'a Database,
    pub(crate) target: &'a Relation,
}

impl TargetReader<'_> {
    pub(crate) async fn read(&self, outputs: Vec<ast::Expr>, selection: Option<ast::Expr>) -> Result<RowStream> {
        let from = from_table(&self.database.name, &self.target.name, "target");
        let select = ast::Select { projection: numbered_items(outputs), from, selection, ..build::empty_select() };
        let planning = self.context.plan_context().with_read_access(ReadAccess::Unchecked);
        let planning = crate::statement::internal_queries::allow_mistakes(planning);
        Box::pin(self.context.stream_in_context(select, Vec::new(), planning)).await
    }

    /// Returns the `min` or `max` of the stored starts that compare with `bound` as `operator` says.
    pub(crate) async fn find_start(
        &self,
        function: &str,
        operator: ast::BinaryOperator,
        bound: i64,
    ) -> Result<Option<i64>> {
        let start = build::column(&self.target.columns[0].name);
        let condition = build::binary(start.clone(), operator, build::time(bound, self.database.options.precision));
        let batches: Vec<_> =
            self.read(vec![build::call(function, vec![start])], Some(condition)).await?.try_collect().await?;
        batches.iter().try_fold(None, |found, batch| Ok(found.or(to_ticks(batch.column(0))?.iter().flatten().next())))
    }

    pub(crate) async fn find_last_before(&self, bound: i64) -> Result<Option<i64>> {
        self.find_start("max", ast::BinaryOperator::Lt, bound).await
    }

    /// Returns the tick before which the stored results must be final. A window that has not ended never becomes final.
    pub(crate) async fn find_border(&self, shape: &QueryShape) -> Result<Option<i64>> {
        let precision = self.database.options.precision;
        let recorded = self.target.final_before();
        let open = shape.find_window_start(self.context, precision.ms_to_ticks(now_ms()), precision).await?;
        let oldest_row = shape.find_row_times(self.context, None).await?.map_or(open, |times| times.min.min(open));
        let last_without_rows =
            self.find_last_before(shape.find_window_start(self.context, oldest_row, precision).await?).await?;
        if last_without_rows.is_some() && last_without_rows >= recorded {
            // Rows were removed up to an unknown time, so the window of the oldest one may have lost some too.
            return Ok(self.find_last_before(oldest_row).await?.map(|start| start + 1));
        }
        let Some(recorded) = recorded else { return Ok(None) };
        Ok(self.find_last_before(recorded).await?.map(|_| recorded))
    }
}

/// Formats ticks as a time in UTC, for messages.
pub(crate) fn format_ticks(ticks: i64, precision: Precision) -> String {
    let time = arrow::temporal_conversions::timestamp_ms_to_datetime(precision.ticks_to_ms(ticks));
    time.map_or_else(|| ticks.to_string(), |time| format!("{time}+00"))
}
