//! Finds the stored series that differ from a given one in a single tag, such as the buckets of a histogram.

use futures::TryStreamExt;
use model::Result;
use model::schema::Column;
use sql_query::tables::context::ReadAccess;
use sqlparser::ast;
use syntax::build;
use syntax::points::Series;
use syntax::points::names::abbreviate;

use super::IngestOptions;
use super::table_names::MeasurementTable;
use crate::statement::StatementContext;
use crate::statement::internal_queries::{internal_select, quote_table_name, to_strings};
use crate::statement::row_query::numbered_items;

/// Returns the values of the tag `varying` in the stored series that otherwise equal `series`.
pub(super) async fn list_tag_values(
    context: &StatementContext,
    options: &IngestOptions,
    series: &Series<'_>,
    varying: &str,
) -> Result<Vec<String>> {
    let catalog = context.plane().catalog();
    let Some(database) = catalog.database(&options.database) else { return Ok(Vec::new()) };
    let name = MeasurementTable::choose(&catalog, database, &series.measurement, options.dots)?.name;
    let Some(table) = database.relations.get(&name) else { return Ok(Vec::new()) };
    let tags = &table.tags;
    let Some(varying) = tags.iter().find(|tag| table.sent_column_name(tag) == varying) else { return Ok(Vec::new()) };
    let restrict = |tag: &Column| {
        let column = build::column(&tag.name);
        let sent_name = table.sent_column_name(tag);
        match series.tags.iter().find(|(name, value)| abbreviate(name) == sent_name && !value.is_empty()) {
            _ if tag.id == varying.id => build::not_null(column),
            Some((_, value)) => build::binary(column, ast::BinaryOperator::Eq, build::text(value)),
            None => ast::Expr::IsNull(Box::new(column)),
        }
    };
    let select = ast::Select {
        projection: numbered_items(vec![build::column(&varying.name)]),
        selection: build::all_of(tags.iter().map(restrict).collect()),
        ..internal_select(&format!("SELECT DISTINCT 1 FROM {}", quote_table_name(&options.database, &name)))?
    };
    // A collector may have no right to read, and does not see the result.
    let planning = context.plan_context().with_read_access(ReadAccess::Unchecked);
    let batches: Vec<_> = context.stream_in_context(select, Vec::new(), planning).await?.try_collect().await?;
    Ok(batches.iter().map(|batch| to_strings(batch.column(0))).collect::<Result<Vec<_>>>()?.concat())
}
