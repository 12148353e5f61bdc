//! Derives the new definitions for ALTER STREAM, and warns about their effects on final windows.

use model::Result;
use sqlparser::ast::Expr;

use super::border::{TargetReader, format_ticks};
use super::shape::QueryShape;
use super::source::open_owner_session;
use super::{evaluate_time, now_ms};

pub(super) async fn set_since(
    context: &mut StatementContext,
    stream: &Stream,
    time: &Expr,
    is_forced: bool,
) -> Result<StreamDefinition> {
    let (mut definition, precision) = (StreamDefinition::clone(&stream.definition), stream.database.options.precision);
    definition.since = evaluate_time(context, Some(time), precision).await?;
    if is_forced {
        definition.expired_before = definition.expired_before.min(definition.since);
    } else if definition.since < definition.expired_before {
        context.warn(
            "01000",
            "windows beyond the source's former KEEP, or adopted without their rows, stay final; FORCE recomputes them",
        );
    }
    if let Some(former) = stream.definition.final_before().filter(|former| definition.final_before() < Some(*former)) {
        let former = format_ticks(former, precision);
        context.warn(
            "01000",
            &format!("final windows before {former} are computed again, which erases those whose rows are gone"),
        );
        definition.query.annotate(Annotation::ReopenedMs, now_ms());
        definition.restart();
    }
    // A stream that cannot be analyzed can still be altered.
    if let Ok(open) = find_open_window(context, stream).await {
        warn_if_frozen(context, definition.since, open, precision);
    }
    Ok(definition)
}

async fn find_open_window(context: &StatementContext, stream: &Stream) -> Result<i64> {
    let (catalog, query, precision) =
        (context.plane().catalog(), &stream.definition.query, stream.database.options.precision);
    let (database, source) = stream.source(&catalog)?;
    let owner = open_owner_session(&context.engine, &stream.database, &stream.target, query).await?;
    QueryShape::analyze(&owner, query, database, source)
        .await?
        .find_window_start(&owner, precision.ms_to_ticks(now_ms()), precision)
        .await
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
    let (reader, border) =
        (TargetReader { context, database: &stream.database, target: &stream.target }, stream.border_at(now_ms()));
    // A table that cannot be read can still be dropped.
    if let Ok(Some(last)) = reader.find_last_before(border).await {
        let (what, last) = (stream.describe(), format_ticks(last, stream.database.options.precision));
        context.warn(
            "01000",
            &format!("dropping {what} destroys its final results up to {last}, and ROLLBACK does not bring them back"),
        );
    }
}
