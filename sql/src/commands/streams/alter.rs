//! Derives the new definitions for ALTER STREAM, and warns about their effects on final windows.

use model::access::Privileges;
use model::schema::namespace::PUBLIC;
use model::stream::{Annotation, Stream, StreamDefinition, StreamKind};
use model::{Precision, Result, fail};
use sqlparser::ast::Expr;
use std::sync::Arc;

use super::border::{TargetReader, format_ticks};
use super::final_ends::{FinalEnds, RecordedEnds};
use super::shape::QueryShape;
use super::source::open_owner_session;
use super::{evaluate_time, now_ms};
use crate::commands::objects;
use crate::commands::objects::SchemaObject;
use crate::statement::{StatementContext, resolve};
use sql_context::access::Need;
use sql_context::catalogs::tdengine::stream_status::StreamStatus;
use syntax::statement::{ObjectAction, TableName};

/// Moves the border before which the windows of a stream are final.
pub(super) async fn set_since(
    context: &mut StatementContext,
    stream: &Stream,
    time: &Expr,
    is_forced: bool,
) -> Result<()> {
    let mut definition = StreamDefinition::clone(&stream.definition);
    let precision = stream.database.options.precision;
    definition.since = evaluate_time(context, Some(time), precision).await?;

    if is_forced {
        definition.expired_before = definition.expired_before.min(definition.since);
        super::zone_rules::accept_shift(&mut definition.query);
    } else if definition.since < definition.expired_before {
        context.warn(
            "01000",
            "windows beyond the source's former KEEP, or adopted without their rows, stay final; FORCE recomputes them",
        );
    }

    // An earlier border reopens final windows, and a later one makes more of them final.
    if let Some(former) = stream.definition.final_before().filter(|former| definition.final_before() < Some(*former)) {
        let former = format_ticks(former, precision);
        context.warn(
            "01000",
            &format!("final windows before {former} are computed again, which erases those whose rows are gone"),
        );
        definition.query.annotate(Annotation::ReopenedMs, now_ms());
        definition.restart();
    }
    if definition.final_before() > stream.definition.final_before() {
        warn_if_outdated(context, stream, definition.since).await;
    }

    // A stream that cannot be analyzed can still be altered.
    let Ok((owner, shape)) = analyze_as_owner(context, stream).await else {
        return super::control::store(context.plane(), stream, Some(definition)).await;
    };
    if let Ok(open) = shape.find_window_start(&owner, precision.ms_to_ticks(now_ms()), precision).await {
        warn_if_frozen(context, definition.since, open, precision);
    }

    let mut stream = stream.clone();
    if let Some(since) = definition.since.filter(|_| shape.row_window.is_some()) {
        let ends = FinalEnds { context: &owner, stream: &stream, shape: &shape };
        let RecordedEnds { has_tags, missing } = Box::pin(ends.record(since)).await?;
        if has_tags {
            Arc::make_mut(&mut stream.target).replace_property(model::schema::property::Property::FinalWindows);
        }
        if missing > 0 {
            context.warn(
                "01000",
                &format!("in {missing} of the tables, a window that is open or has no result is now final"),
            );
        }
    }
    super::control::store(context.plane(), &stream, Some(definition)).await
}

/// Warns if changes before `since` have yet to be computed.
async fn warn_if_outdated(context: &mut StatementContext, stream: &Stream, since: Option<i64>) {
    let statuses = StreamStatus::fetch_all(&context.engine.plane, std::slice::from_ref(stream), now_ms()).await;
    let set_aside = statuses.iter().filter_map(|status| Some(status.failure.as_ref()?.set_aside()?.min));
    if statuses.iter().filter_map(|status| status.oldest_pending).chain(set_aside).any(|time| Some(time) < since) {
        context
            .warn("01000", "windows with pending changes are now final; to count those, undo this and REFRESH first");
    }
}

async fn analyze_as_owner(context: &StatementContext, stream: &Stream) -> Result<(StatementContext, QueryShape)> {
    let catalog = context.plane().catalog();
    let query = &stream.definition.query;
    let (database, source) = stream.source(&catalog)?;
    let owner = open_owner_session(&context.engine, &stream.database, &stream.target, query).await?;
    let shape = QueryShape::analyze(&owner, query, database, source).await?;
    Ok((owner, shape))
}

/// Warns if `since` is later than the start of the present window.
pub(super) fn warn_if_frozen(context: &mut StatementContext, since: Option<i64>, open: i64, precision: Precision) {
    if since > Some(open) {
        let start = format_ticks(open, precision);
        context.warn(
            "01000",
            &format!("the window that starts at {start} has not ended, but is now final: new rows do not count in it"),
        );
    }
}

/// Warns if the target of a stream that is being dropped has results that cannot be computed again.
pub(super) async fn warn_about_drop(context: &mut StatementContext, stream: &Stream) {
    let reader = TargetReader { context, database: &stream.database, target: &stream.target };
    let border = stream.border_at(now_ms());
    // A table that cannot be read can still be dropped.
    if let Ok(Some(last)) = reader.find_last_before(border).await {
        let what = stream.describe();
        let last = format_ticks(last, stream.database.options.precision);
        context.warn("01000", &format!("dropping {what} destroys its final results up to {last}"));
    }
}

/// Renames a stream. Its target keeps its name.
pub(super) async fn rename(context: &mut StatementContext, stream: &Stream, name: &str) -> Result<()> {
    let database = &stream.database;
    let mut definition = StreamDefinition::clone(&stream.definition);
    if database.relations.values().filter_map(|table| table.stream()).any(|other| other.name == name) {
        fail!(DuplicateObject, "a stream or materialized view named \"{name}\" already exists");
    }
    if let Some(view) = database.views.get(&definition.name).filter(|_| definition.kind == StreamKind::View) {
        // The catalog renames the stream along with its view.
        return objects::alter(
            context,
            database,
            &SchemaObject::View(Arc::clone(view)),
            ObjectAction::Rename(name.to_owned()),
        )
        .await;
    }
    definition.name = objects::qualify_new_name(PUBLIC, name)?;
    definition.query.annotate(Annotation::RevisedMs, now_ms());
    super::control::store(context.plane(), stream, Some(definition)).await
}

pub(super) async fn set_source(
    context: &mut StatementContext,
    stream: &Stream,
    name: &TableName,
) -> Result<StreamDefinition> {
    let found = resolve::table(context.plane(), &context.name_scope(), name, Need::Any(Privileges::SELECT)).await?;
    let source = found.relation()?;
    let mut definition = StreamDefinition::clone(&stream.definition);
    if !source.is_time_series() || found.database.options.precision != stream.database.options.precision {
        fail!(FeatureNotSupported, "the source must be a time series with the PRECISION of the target");
    }
    definition.attach(&found.database, source);
    definition.query.reads_view &= source.stream().is_some();
    definition.query.child = (source.name != name.name).then(|| name.name.clone());
    definition.query.annotate(Annotation::RevisedMs, now_ms());
    let owner = open_owner_session(&context.engine, &stream.database, &stream.target, &definition.query).await?;
    super::source::plan(&owner, QueryShape::analyze(&owner, &definition.query, &found.database, source).await?.select)
        .await?;
    context.notice("00000", "stored windows before the oldest row of the new source become final".to_owned());
    Ok(definition)
}
