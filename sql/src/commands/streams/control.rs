//! Runs the statements that refresh, pause, alter and drop a stream.

use std::sync::Arc;
use std::time::Duration;

use model::access::Object;
use model::catalog::CatalogChange;
use model::replication::pair::HashRange;
use model::schema::Relation;
use model::stream::{Annotation, Stream, StreamDefinition, StreamKind, Trigger};
use model::watch::{PollOptions, WatchAction};
use model::{DataPlane, Error, Result, TimeRange, error, fail};

use super::{alter, choose_by_database, evaluate_time, now_ms, whole_rows};
use crate::commands::objects::dependents::DropSet;
use crate::commands::objects::{self, SchemaObject};
use crate::statement::txn::series_drops::record_final_change;
use crate::statement::{StatementContext, notice_skipped};
use sql_context::access::Need;
use syntax::statement::streams::StreamAction;
use syntax::statement::{DropBehavior, TableName};

/// Joins the error for a bad value to the list of the windows that it affects. Vnodes store that error,
/// so the text must not change.
pub(crate) const SET_ASIDE_PHRASE: &str = "; windows were set aside for ";
const REFRESH_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn run(
    context: &mut StatementContext,
    kind: StreamKind,
    names: &[TableName],
    if_exists: bool,
    action: &StreamAction,
) -> Result<()> {
    let mut streams = Vec::new();
    for name in names {
        match find(context, kind, name).await? {
            Some(stream) if stream.definition.kind != kind && matches!(action, StreamAction::Drop(_)) => {
                fail!(WrongObjectType, "\"{}\" is a {}", name.name, stream.definition.kind.noun())
            }
            Some(stream) => {
                let object = Object::Relation(stream.target.suid);
                let name = &stream.definition.name;
                context.authorizer().require(Need::Alter, &stream.database, object, name).await?;
                streams.push(stream);
            }
            None => {
                let state = if kind == StreamKind::View {
                    model::SqlState::UndefinedTable
                } else {
                    model::SqlState::UndefinedObject
                };
                skip_or_fail(
                    context,
                    if_exists,
                    Error::new(state, format!("{} \"{}\" does not exist", kind.noun(), name.name)),
                )?;
            }
        }
    }

    // The later streams of a chain are dropped first.
    streams.sort_by_key(|stream| std::cmp::Reverse(stream.target.suid));
    streams.dedup_by_key(|stream| stream.target.suid);
    for stream in &streams {
        let stream = match action {
            StreamAction::Drop(_) | StreamAction::Pause => stream.clone(),
            // The other site would never hear of a change to a passive copy.
            _ => activate(context, stream).await?,
        };
        apply(context, &stream, action).await?;
    }
    Ok(())
}

/// Makes this site run a stream, and those that feed it, if only the other site of a pair has done so.
async fn activate(context: &mut StatementContext, stream: &Stream) -> Result<Stream> {
    let passive: Vec<Stream> =
        stream.chain(&context.plane().catalog()).filter(|link| link.definition.is_passive()).collect();
    for link in passive {
        context.plane().change_catalog(link.plan_activation()).await?;
        context.notice("00000", format!("{} now runs at this site too", link.describe()));
    }
    Ok(context.plane().catalog().stream(stream.target.suid).unwrap_or_else(|| stream.clone()))
}

/// Turns an error into a notice if the statement has IF EXISTS or IF NOT EXISTS.
pub(super) fn skip_or_fail(context: &mut StatementContext, may_skip: bool, error: Error) -> Result<()> {
    if !may_skip {
        return Err(error);
    }
    notice_skipped(context, "00000", &error.fields().message);
    Ok(())
}

/// Finds a stream. The word STREAM also stands for the other kinds.
pub(super) async fn find(context: &StatementContext, kind: StreamKind, name: &TableName) -> Result<Option<Stream>> {
    let catalog = context.plane().catalog();
    let object = objects::find(context, name).await?;
    let view =
        object.as_ref().and_then(|(database, object)| catalog.stream(database.materialized_table(object.name())?.suid));
    match kind {
        StreamKind::View if object.is_some() && view.is_none() => {
            fail!(WrongObjectType, "\"{}\" is not a materialized view", name.name)
        }
        StreamKind::View => return Ok(view),
        StreamKind::Stream if view.is_some() => return Ok(view),
        StreamKind::Stream | StreamKind::Tsma => {}
    }
    let mut found = Vec::new();
    for stream in catalog.streams() {
        if stream.definition.name == name.name && [StreamKind::Stream, stream.definition.kind].contains(&kind) {
            let databases = [Some(stream.database.id), stream.source(&catalog).ok().map(|(database, _)| database.id)];
            found.push((stream, databases));
        }
    }
    choose_by_database(context, name, found).await
}

async fn apply(context: &mut StatementContext, stream: &Stream, action: &StreamAction) -> Result<()> {
    let plane = Arc::clone(&context.engine.plane);
    let precision = stream.database.options.precision;
    let mut definition = StreamDefinition::clone(&stream.definition);

    match action {
        StreamAction::Drop(behavior) => return drop(context, stream, *behavior).await,
        StreamAction::Empty => fail!(FeatureNotSupported, "REFRESH … WITH NO DATA is not supported for a stream"),
        StreamAction::SetOptions(..) => {
            context.notice("00000", "these options have no effect".to_owned());
            return Ok(());
        }
        StreamAction::Refresh => {
            if context.transaction.is_dirty() {
                context.warn(
                    "01000",
                    &format!("{} counts only committed rows: refresh it after COMMIT", stream.describe()),
                );
            }
            return refresh(&plane, stream).await;
        }
        StreamAction::Recalculate(bounds) => {
            let min = evaluate_time(context, bounds[0].as_ref(), precision).await?.unwrap_or(i64::MIN);
            let max = evaluate_time(context, bounds[1].as_ref(), precision).await?.unwrap_or(i64::MAX);
            if min > max {
                fail!(InvalidParameterValue, "FROM must not be later than TO");
            }
            stream.begin(&plane).await?[0]
                .send(&[HashRange::ALL], WatchAction::Invalidate(TimeRange { min, max }))
                .await?;
            if stream.check_source(&plane.catalog()).is_ok() {
                return Ok(());
            }
            // The catalog records the owner's present condition instead.
            definition.query.remove_annotation(Annotation::OwnerCondition);
        }
        StreamAction::Rename(name) => return Box::pin(alter::rename(context, stream, name)).await,
        StreamAction::SetSource(name) => definition = Box::pin(alter::set_source(context, stream, name)).await?,
        StreamAction::Pause => definition.is_paused = true,
        StreamAction::Resume => {
            let catalog = plane.catalog();
            if stream.source(&catalog).is_err() {
                let database = &definition.query.database;
                let table = &definition.query.table;
                let candidate = catalog.database(database).filter(|database| database.options.precision == precision);
                let source =
                    candidate.and_then(|database| database.relations.get(table)).filter(|table| table.is_time_series());
                let (database, source) = candidate
                    .zip(source)
                    .ok_or_else(|| error!(UndefinedTable, "source {database}.{table} does not exist"))?;
                definition.attach(database, source);
            }
            definition.is_paused = false;
            if stream.source(&catalog).is_ok()
                && let Err(cause) = stream.check_source(&catalog)
            {
                context.warn("01000", &cause.to_string());
            }
        }
        StreamAction::SetSince(time, is_forced) => {
            return Box::pin(alter::set_since(context, stream, time, *is_forced)).await;
        }
    }
    store(&*plane, stream, Some(definition)).await
}

/// Replaces or removes the definition of a stream, and keeps its target.
pub(crate) async fn store(plane: &dyn DataPlane, stream: &Stream, definition: Option<StreamDefinition>) -> Result<()> {
    let mut target = Relation::clone(&stream.target);
    match definition {
        Some(_) => target.set_stream(definition),
        None => target.detach_stream(stream.lasting_border(&plane.catalog(), now_ms())),
    }
    plane.change_catalog(CatalogChange::put_relation(stream.database.id, target)).await.map(|_| ())
}

/// Drops a stream. The target of CREATE STREAM stays as an ordinary table.
pub(super) async fn drop(
    context: &mut StatementContext,
    stream: &Stream,
    behavior: Option<DropBehavior>,
) -> Result<()> {
    let plane = Arc::clone(&context.engine.plane);
    let database = &stream.database;
    if stream.definition.kind == StreamKind::Stream {
        store(&*plane, stream, None).await?;
        record_final_change(context, format!("the drop of {}", stream.describe())).await?;
        // This fences the runner. Elsewhere, leaders remove the watcher when they see the catalog.
        return stream.target_client(&plane).send(&[HashRange::ALL], WatchAction::End(stream.definition.epoch)).await;
    }
    let mut dropped = DropSet::default();
    if let Some(view) = database.views.get(&stream.definition.name) {
        dropped.add(database, &SchemaObject::View(Arc::clone(view)));
    }
    dropped.add_time_series(database, &stream.target);
    Box::pin(dropped.execute(context, behavior.or(Some(DropBehavior::Restrict)))).await
}

/// Waits until the due windows of a stream include all earlier writes, also those that pass through other running
/// streams.
pub(crate) async fn refresh(plane: &Arc<dyn DataPlane>, stream: &Stream) -> Result<()> {
    let catalog = plane.catalog();
    let is_running = |stream: &Stream| {
        !stream.definition.is_paused
            && !stream.definition.is_passive()
            && stream.definition.trigger != Trigger::Manual
            && stream.source(&catalog).is_ok()
    };
    // Nothing is lost if the client stops waiting.
    supervisor::complete_step();
    let upstream: Vec<Stream> = stream.chain(&catalog).skip(1).take_while(is_running).collect();
    for mut stream in upstream.into_iter().rev().chain([stream.clone()]) {
        // The runner itself alters a stream when it settles its definition.
        while let Err(error) = wait_for_runner(plane, &stream).await {
            let altered =
                plane.catalog().stream(stream.target.suid).filter(|current| current.definition != stream.definition);
            stream = altered.filter(|_| error.state() == model::SqlState::SerializationFailure).ok_or(error)?;
        }
    }
    Ok(())
}

async fn wait_for_runner(plane: &Arc<dyn DataPlane>, stream: &Stream) -> Result<()> {
    let definition = &stream.definition;
    if definition.is_paused {
        return Err(
            error!(ObjectNotInPrerequisiteState, "{} is paused", stream.describe()).with_hint("Run RESUME STREAM.")
        );
    }

    let due = match definition.trigger {
        Trigger::WindowClose => super::grid::Grid::of_stream(stream)?
            .closed_at(stream.database.options.precision.ms_to_ticks(now_ms() - definition.watermark_ms))?,
        _ => TimeRange::ALL,
    };

    // Ask the runner for a round. It includes the windows that were set aside, which may have been corrected.
    let source = stream.begin(plane).await?.swap_remove(0);
    if let Some(span) = stream.last_failure(plane).await?.and_then(|failure| failure.set_aside()) {
        source.send(&[HashRange::ALL], WatchAction::Invalidate(span)).await?;
    }
    // Only the runner records a new row type, because it must not go on with the old one.
    whole_rows::invalidate_if_outdated(plane, stream).await?;
    source.send(&[HashRange::ALL], WatchAction::Request).await?;
    let earlier_failure = stream.last_failure(plane).await?;

    // Wait until no requested change is due any more, or until the runner reports a new failure.
    loop {
        let vgroups = source.poll(HashRange::ALL, PollOptions::default()).await;
        stream.check_current(&plane.catalog())?;
        match vgroups {
            // A vgroup was split.
            Err(error) if error.state() == model::SqlState::SerializationFailure => {}
            Err(error) => return Err(error),
            Ok(vgroups) => {
                let mut awaited = vgroups.iter().filter_map(|(_, summary)| summary.as_ref()?.oldest_requested);
                if awaited.all(|time| time > due.max) {
                    let incomplete = stream.last_failure(plane).await?.filter(|failure| failure.set_aside().is_some());
                    return incomplete
                        .map_or(Ok(()), |failure| Err(Error::from(failure.error).with_context(stream.describe())));
                }
            }
        }

        // A round that only sets windows aside goes on to confirm its changes.
        let failure = stream
            .last_failure(plane)
            .await?
            .filter(|failure| !Error::from(failure.error.clone()).to_string().contains(SET_ASIDE_PHRASE));
        if let Some(failure) =
            failure.filter(|failure| !failure.is_resolved && Some(failure) != earlier_failure.as_ref())
        {
            return Err(Error::from(failure.error).with_context(stream.describe()));
        }
        tokio::time::sleep(REFRESH_POLL_INTERVAL).await;
    }
}
