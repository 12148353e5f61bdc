//! The system tables that list streams, materialized views, topics and consumer groups.

use model::access::{Object, Privileges};
use model::catalog::Database;
use model::schema::namespace::{PUBLIC, split_name};
use model::stream::{Annotation, StreamKind, Topic, Trigger};
use model::{Error, Result};

use super::stream_status::{StreamStatus, lag_ms, list_groups};
use crate::catalogs::rows::{Cell, RowsBuilder, timestamp_cell};
use crate::catalogs::{CatalogContext, visibility};
use syntax::parser::{quote_if_needed, replace_source};
use syntax::statement::Statement;
use syntax::statement::streams::StreamStatement;

fn time_cell(database: &Database, ticks: Option<i64>) -> Cell {
    // An open start is shown as the epoch, because psycopg fails on `-infinity`.
    let cell =
        |ticks| timestamp_cell(if ticks == i64::MIN { 0 } else { database.options.precision.ticks_to_ms(ticks) });
    ticks.map_or(Cell::Null, cell)
}

/// Adds the rows of `ins_streams`. An error can quote the source's values, so only the owner sees more than its code.
pub(crate) async fn add_streams(context: &CatalogContext, rows: &mut RowsBuilder) {
    let owns = |stream: &model::stream::Stream| {
        context.principal().has_any(Privileges::MANAGE, stream.database.id, &Object::Relation(stream.target.suid))
    };
    let mut streams = context.catalog.streams();
    streams.retain(|stream| owns(stream) || visibility::can_monitor(context));

    for (stream, status) in
        streams.iter().zip(StreamStatus::fetch_all(&context.plane, &streams, context.now_us / 1000).await)
    {
        let definition = &stream.definition;
        let query = &stream.definition.query;
        let source = stream.source(&context.catalog).map(|(database, table)| (&database.name, &table.name));
        let (source_database, source_table) = source.unwrap_or((&query.database, &query.table));
        let is_shown = can_see_progress(context, definition.source);
        let trigger = match definition.trigger {
            Trigger::AtOnce => "at once",
            Trigger::WindowClose => "window close",
            Trigger::MaxDelay(_) => "max delay",
            Trigger::Manual => "manual",
        };
        let error =
            status.failure.as_ref().map(|failure| Error::from(failure.error.clone())).map(|error| match owns(stream) {
                true => format!("{}: {}", error.state().code(), error.fields().message),
                false => error.state().code().to_owned(),
            });

        rows.add([
            ("stream_name", (&definition.name).into()),
            ("create_time", timestamp_cell(definition.created_ms)),
            ("stream_id", stream.target.suid.0.to_string().into()),
            ("sql", name_present_source(&context.catalog, stream, format_statement(stream)).into()),
            ("status", status.state.name().into()),
            ("source_db", source_database.into()),
            ("target_db", (&stream.database.name).into()),
            ("target_table", (&stream.target.name).into()),
            ("watermark", definition.watermark_ms.into()),
            ("trigger", trigger.into()),
            ("kind", definition.kind.noun().into()),
            ("source_table", query.child.as_ref().unwrap_or(source_table).into()),
            ("since", time_cell(&stream.database, definition.final_before())),
            ("oldest_pending", time_cell(&stream.database, status.oldest_pending.filter(|_| is_shown))),
            ("lag_ms", status.lag_ms.filter(|_| is_shown).into()),
            ("last_error", error.into()),
            ("last_error_time", status.failure.map_or(Cell::Null, |failure| timestamp_cell(failure.time_ms))),
        ]);
    }
}

/// Updates the source in a CREATE statement after RENAME or SET SOURCE.
fn name_present_source(catalog: &model::Catalog, stream: &model::stream::Stream, statement: String) -> String {
    let (Ok((database, table)), query) = (stream.source(catalog), &stream.definition.query) else { return statement };
    let is_named_by_stream = query.reads_view || stream.definition.kind == StreamKind::Tsma;
    let name = table.stream().filter(|_| is_named_by_stream).map_or(&table.name, |writer| &writer.name);
    let (schema, name) = query.child.as_deref().map_or_else(|| split_name(name), |child| (PUBLIC, child));
    let qualifier = Some(schema)
        .filter(|schema| *schema != PUBLIC)
        .or((database.id != stream.database.id).then_some(&database.name));
    replace_source(&statement, qualifier, name, query.annotation::<i64>(Annotation::RevisedMs).is_some())
}

/// Returns the CREATE statement. That of a materialized view gets its present name and `since`.
fn format_statement(stream: &model::stream::Stream) -> String {
    let definition = &stream.definition;
    let query = &stream.definition.query;
    let is_altered = definition.final_before().is_some() || query.annotation::<i64>(Annotation::RevisedMs).is_some();
    if definition.kind == StreamKind::View
        && is_altered
        && let Ok(Statement::Stream(statement)) = syntax::parser::parse_statement(&query.statement, &Default::default())
        && let StreamStatement::Create(create) = *statement
    {
        let list = |prefix: &str, items: Vec<String>| {
            if items.is_empty() { String::new() } else { format!("{prefix} ({})", items.join(", ")) }
        };
        let continuous = (definition.trigger != Trigger::Manual).then(|| "continuous".to_owned());
        let ticks_per_number = stream.database.options.precision.ticks_per_number();
        let since = definition.final_before().map(|ticks| format!("since = {}", ticks.div_euclid(ticks_per_number)));
        let options = continuous.into_iter().chain(since).collect();
        let name = definition.name.split('.').map(quote_if_needed).collect::<Vec<_>>().join(".");
        let columns = create.columns.iter().map(|column| quote_if_needed(column)).collect();
        return format!(
            "CREATE MATERIALIZED VIEW {name}{}{} AS {}",
            list("", columns),
            list(" WITH", options),
            query.text
        );
    }
    query.statement.clone()
}

/// Adds the rows of `pg_matviews`.
pub(crate) fn add_materialized_views(context: &CatalogContext, rows: &mut RowsBuilder) {
    let Some(database) = context.current_database() else { return };
    for table in database.tables() {
        let (stored, query, is_populated) = match (table.stream(), table.materialized_query()) {
            (Some(stream), _) if stream.kind == StreamKind::View => (&stream.name, &stream.query.text, true),
            (_, Some(view)) if table.is_materialized_view() => (&table.name, &view.query, view.is_populated),
            _ => continue,
        };
        let (schema, name) = split_name(stored);
        rows.add([
            ("schemaname", schema.into()),
            ("matviewname", name.into()),
            ("matviewowner", context.catalog.access.owner(database.id, &Object::Relation(table.suid)).into()),
            ("hasindexes", table.indexes().next().is_some().into()),
            ("ispopulated", is_populated.into()),
            ("definition", query.into()),
        ]);
    }
}

fn list_visible_topics(context: &CatalogContext) -> Vec<Topic> {
    let mut topics = context.catalog.topics();
    topics.retain(|topic| {
        visibility::can_monitor(context)
            || context.principal().has_any(Privileges::ALL, topic.database.id, &Object::Relation(topic.record.suid))
    });
    topics
}

/// Adds the rows of `ins_topics`.
pub(crate) fn add_topics(context: &CatalogContext, rows: &mut RowsBuilder) {
    for topic in list_visible_topics(context) {
        rows.add([
            ("topic_name", (&topic.record.name).into()),
            ("db_name", (&topic.database.name).into()),
            ("create_time", timestamp_cell(topic.record.created_ms)),
            ("sql", (&topic.query.statement).into()),
            ("meta", "no".into()),
            ("type", "column".into()),
        ]);
    }
}

/// Adds the rows of `ins_subscriptions`.
pub(crate) async fn add_subscriptions(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    for topic in list_visible_topics(context) {
        for (vgroup, group) in list_groups(&context.plane, &topic).await? {
            let is_shown = can_see_progress(context, group.id.source);
            rows.add([
                ("topic_name", (&topic.record.name).into()),
                ("consumer_group", group.id.group.as_ref().into()),
                ("vgroup_id", vgroup.0.into()),
                ("db_name", (&topic.database.name).into()),
                ("oldest_pending", time_cell(&topic.database, group.oldest.filter(|_| is_shown))),
                ("lag_ms", is_shown.then(|| lag_ms(&group, context.now_us / 1000)).into()),
                ("lent_until", if group.lease_end_ms > 0 { timestamp_cell(group.lease_end_ms) } else { Cell::Null }),
                (
                    "set_aside",
                    group
                        .failure
                        .filter(|failure| !failure.is_resolved && can_read_all(context, group.id.source))
                        .map(|failure| Error::from(failure.error).to_string())
                        .into(),
                ),
            ]);
        }
    }
    Ok(())
}

/// Returns whether the user may learn when any row of `source` has changed.
fn can_see_progress(context: &CatalogContext, source: model::Suid) -> bool {
    visibility::can_monitor(context) || can_read_all(context, source)
}

fn can_read_all(context: &CatalogContext, source: model::Suid) -> bool {
    let permission = context.catalog.relation(source).map(|(database, _)| {
        context.principal().permission(Privileges::SELECT, database.id, &Object::Relation(source))
    });
    matches!(permission, Some(model::access::Permission::Full))
}
