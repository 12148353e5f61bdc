//! Chooses between the two kinds of materialized view: written by a stream, or refreshed in full.

use model::schema::definition::Hypertable;
use model::stream::{StreamKind, Trigger};
use model::{Result, SqlState};
use sqlparser::ast::{Query, SelectItem};
use syntax::statement::TableName;
use syntax::statement::streams::{CreateStream, StreamAction};

use super::{control, create};
use crate::commands::objects::{self, materialized};
use crate::statement::StatementContext;
use crate::statement::internal_queries::parse_internal_query;

/// Runs CREATE STREAM, CREATE TSMA or CREATE MATERIALIZED VIEW.
pub(super) async fn create(context: &mut StatementContext, view: CreateStream) -> Result<()> {
    let refusal = match Box::pin(create::run(context, view.clone())).await {
        Err(error) if view.kind == StreamKind::View && view.since.is_none() && !view.or_replace => error,
        outcome => return outcome,
    };
    if !matches!(
        refusal.state(),
        SqlState::FeatureNotSupported
            | SqlState::InvalidTableDefinition
            | SqlState::InvalidSchemaName
            | SqlState::UndefinedTable
    ) {
        return Err(refusal);
    }
    if view.trigger == Some(Trigger::Manual) {
        return materialized::create(context, view, None).await;
    }
    let buckets = find_buckets(context, &view.query.text).await?.ok_or(refusal)?;
    for option in &view.ignored_options {
        context.warn("01000", &format!("{option} has no effect: the view shows the results of its last refresh"));
    }
    materialized::create(context, view, Some(buckets)).await
}

/// Describes the buckets of a continuous aggregate, or returns `None` if the query reads no hypertable.
async fn find_buckets(context: &StatementContext, text: &str) -> Result<Option<Hypertable>> {
    let query = parse_internal_query(text)?;
    let names = sql_query::tables::names::resolve(context.plane(), &query, &context.plan_context()).await?;
    let has_extension = |table: &sql_context::plain_table::PlainTable| {
        table.database.has_object(&model::schema::definition::extension_record("timescaledb"))
    };
    if !names.plain_tables().any(|table| table.relation.hypertable().is_some() || has_extension(&table)) {
        return Ok(None);
    }
    let (index, items, call) = crate::commands::timescale::buckets::find_bucket_item(&query)?;
    let time = model::ColumnId(count_columns(context, &query, &items[..=index]).await? as u16);
    let width = super::grid::list_arguments(&mut call.clone())[0].clone();
    let bucket_width = syntax::pgvalue::scalar_text(&super::evaluate(context, width).await?, &Default::default())?;
    Ok(Some(Hypertable { time, bucket_width, ..Hypertable::default() }))
}

/// Returns the number of columns of the first `items` of a query. Only the planner knows how many a `*` stands for.
async fn count_columns(context: &StatementContext, query: &Query, items: &[SelectItem]) -> Result<usize> {
    let is_star = |item: &SelectItem| matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..));
    if !items.iter().any(is_star) {
        return Ok(items.len());
    }
    let name = match items.last() {
        Some(SelectItem::ExprWithAlias { alias, .. }) => syntax::build::fold_ident(alias),
        _ => "time_bucket".to_owned(),
    };
    let planned = Box::pin(context.plan(query, &[])).await?;
    Ok(planned.columns.iter().take_while(|column| column.name != name).count() + 1)
}

/// Runs any other statement about streams or materialized views.
pub(super) async fn control(
    context: &mut StatementContext,
    kind: StreamKind,
    names: Vec<TableName>,
    if_exists: bool,
    action: &StreamAction,
) -> Result<()> {
    let mut tables = Vec::new();
    let mut streams = Vec::new();
    for name in names {
        match objects::materialized::find(context, &name).await?.filter(|_| kind == StreamKind::View) {
            Some(table) => tables.push(table),
            None => streams.push(name),
        }
    }
    Box::pin(control::run(context, kind, &streams, if_exists, action)).await?;
    Box::pin(materialized::control(context, &tables, action)).await
}
