//! Streams, materialized views and topics.
//!
//! Vnodes record which tables and times have changed ([`model::watch`]). A stream computes those windows again with the
//! ordinary query engine, and a topic returns those rows. Start reading at [`create`] and [`consume`].
//! [`crate::background`] runs the streams.
//!
//! - `Watchers` in a vnode keep a `ChangeSet` for each stream and consumer group. Writes, deletes and changes of the
//!   tags that it uses add to it.
//! - `StreamClaim` takes and confirms changes, and fences former runners. The simulation uses it without SQL.
//! - `Runner` and `Recomputer` run on the leader of the vgroup of the stream's name. They query each `Region` and write
//!   the differences. `SetAside` holds back the keys and windows on which the query fails.
//! - `adoption` gives a stream its target, and `border` keeps the results whose rows are gone. `Seam` joins final
//!   windows to those that are computed with newer time zone rules.
//! - `Consumer` runs a topic's query against a `TakenRowsPlane`, which shows only the rows of one batch.
//! - The catalog starts a new epoch, and so a full recomputation, whenever writes may have been lost.

mod adoption;
mod alter;
pub(crate) mod bad_rows;
pub(crate) mod border;
mod buckets;
pub(crate) mod consume;
pub(crate) mod control;
mod create;
pub(crate) mod dependents;
pub(crate) mod final_ends;
pub(crate) mod grid;
mod groups;
pub(crate) mod shape;
pub(crate) mod source;
pub(crate) mod source_columns;
pub(crate) mod tag_changes;
mod taken_rows;
mod target;
pub(crate) mod topics;
mod totals;
mod view_rows;
mod views;
pub(crate) mod whole_rows;
pub(crate) mod zone_rules;

use datafusion::common::ScalarValue;
use model::{DatabaseId, Precision, Result, error};
use sqlparser::ast::{self, Expr};

use crate::statement::row_query::{collect_batch, numbered_items};
use crate::statement::{StatementContext, resolve, wall_clock_us};
use sql_context::error::from_datafusion;
use syntax::build;
use syntax::statement::TableName;
use syntax::statement::streams::StreamStatement;

/// Runs a statement that manages streams or topics, and returns its command tag.
pub(crate) async fn run(context: &mut StatementContext, statement: StreamStatement) -> Result<String> {
    let tag = statement.command_tag();
    context.plane().refresh().await?;
    match statement {
        StreamStatement::Create(definition) => Box::pin(views::create(context, *definition)).await?,
        StreamStatement::Control { kind, names, if_exists, action } => {
            Box::pin(views::control(context, kind, names, if_exists, &action)).await?;
        }
        StreamStatement::CreateTopic { name, if_not_exists, query } => {
            Box::pin(topics::create(context, &name, if_not_exists, &query)).await?;
        }
        StreamStatement::DropTopic { name, group, if_exists } => topics::drop(context, &name, group, if_exists).await?,
    }
    Ok(tag.to_owned())
}

/// Returns whether an error is caused by the values of some rows.
pub(crate) fn is_data_error(error: &model::Error) -> bool {
    error.state().code().starts_with("22")
}

pub(crate) fn now_ms() -> i64 {
    wall_clock_us() / 1000
}

/// Chooses among the streams or topics that have the wanted name. Each comes with its own database and that of its
/// source.
///
/// TDengine's names are global, so a session that has not chosen a database finds those of all databases.
async fn choose_by_database<T>(
    context: &StatementContext,
    name: &TableName,
    mut found: Vec<(T, [Option<DatabaseId>; 2])>,
) -> Result<Option<T>> {
    let database = resolve::database_of(context.plane(), &context.name_scope(), name).await?;
    match (0..2).find(|at| found.iter().any(|(_, ids)| ids[*at] == Some(database.id))) {
        Some(at) => found.retain(|(_, ids)| ids[at] == Some(database.id)),
        None if name.qualifier.is_empty() && database.name == "postgres" => {}
        None => found.clear(),
    }
    if found.len() > 1 {
        return Err(
            error!(AmbiguousAlias, "\"{}\" exists in several databases", name.name).with_hint("Write database.name.")
        );
    }
    Ok(found.pop().map(|(object, _)| object))
}

/// Evaluates an expression that reads no table.
pub(crate) async fn evaluate(context: &StatementContext, expr: Expr) -> Result<ScalarValue> {
    let query = build::query(ast::Select { projection: numbered_items(vec![expr]), ..build::empty_select() });
    let row = collect_batch(Box::pin(context.run_client_query(&query, Vec::new(), &[])).await?, None).await?;
    if row.num_rows() != 1 {
        return Err(error!(CardinalityViolation, "the expression must have exactly one value"));
    }
    ScalarValue::try_from_array(row.column(0), 0).map_err(from_datafusion)
}

fn cast_to_time(expr: Expr) -> Expr {
    build::cast(expr, ast::DataType::Timestamp(None, ast::TimezoneInfo::WithTimeZone))
}

/// Evaluates a time to ticks. NULL gives `None`.
pub(crate) async fn evaluate_time(
    context: &StatementContext,
    expr: Option<&Expr>,
    precision: Precision,
) -> Result<Option<i64>> {
    let Some(expr) = expr else { return Ok(None) };
    if let Ok(number) = expr.to_string().parse::<i64>() {
        return Ok(Some(number.saturating_mul(precision.ticks_per_number())));
    }
    let nanos = syntax::pgvalue::instant_nanos(&evaluate(context, cast_to_time(expr.clone())).await?);
    Ok(nanos.map(|nanos| {
        nanos.div_euclid(precision.nanos_per_tick().into()).clamp(i64::MIN.into(), i64::MAX.into()) as i64
    }))
}
