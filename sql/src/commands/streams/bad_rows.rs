//! Leaves the rows on which a topic's query fails out of a batch. Correcting such a row writes it, so it is delivered
//! then. Until that happens, the group has a stored error.

use futures::TryStreamExt;
use model::stream::Topic;
use model::watch::{RunnerFailure, WatchAction, WatcherSummary};
use model::{Error, Precision, Result, TimeRange};
use sqlparser::ast::{self, BinaryOperator, Expr};
use std::sync::Arc;
use syntax::build;

use super::border::format_ticks;
use super::consume::Consumer;
use super::is_data_error;
use super::source::{load_select, open_owner_session};
use super::taken_rows::BatchId;
use crate::statement::internal_queries::{to_strings, to_ticks};
use crate::statement::row_query::numbered_items;
use crate::statement::{Engine, StatementContext};
use crate::values::Rows;

/// Finding a bad row takes several queries, so a batch ends after this many.
const BAD_ROWS_PER_BATCH: usize = 32;
/// Rows with one timestamp stay together. If more than this many of them are bad, CONSUME fails.
const BAD_ROWS_MAX: usize = 256;

/// The timestamp and the table of a row.
type RowKey = (i64, String);

/// The outcome of reading a batch.
pub(super) enum BatchRead {
    Rows(Option<Rows>),
    /// It has too many bad rows, and must be taken again up to this time.
    EndAt(i64),
}

/// Reads a batch that has failed with `error`, and reports the rows that it leaves out.
pub(super) async fn read_without(
    context: &mut StatementContext,
    consumer: &Consumer,
    batch: BatchId,
    state: &WatcherSummary,
    error: Error,
) -> Result<BatchRead> {
    let keys = list_rows(consumer, batch).await?;
    let query = consumer.load_query()?;
    let key = RowTime::of(&consumer.topic)?;

    // Bisect the rows until each bad one stands alone. The earlier half is tried first, so `bad` is in ascending order.
    let mut suspects = vec![&keys[..]];
    let mut bad_rows = Vec::<&RowKey>::new();
    while let Some(rows) = suspects.pop() {
        let Some((first, last)) = rows.first().zip(rows.last()) else { continue };
        if bad_rows.len() > BAD_ROWS_MAX {
            return Err(error);
        }
        if let Some((time, _)) = bad_rows.get(BAD_ROWS_PER_BATCH - 1).filter(|(time, _)| *time < first.0) {
            return Ok(BatchRead::EndAt(*time));
        }
        let mut probe = exclude(
            query.clone(),
            vec![key.compare_row(BinaryOperator::Lt, first), key.compare_row(BinaryOperator::Gt, last)],
        );
        key.limit(&mut probe, TimeRange { min: first.0, max: last.0 });
        match drain(consumer.read(batch, probe).await).await {
            Err(error) if !is_data_error(&error) => return Err(error),
            Err(_) if rows.len() == 1 => bad_rows.push(first),
            Err(_) => suspects.extend([&rows[rows.len() / 2..], &rows[..rows.len() / 2]]),
            Ok(()) => {}
        }
    }

    let Some((time, table)) = bad_rows.first() else { return Err(error) };
    let time = format_ticks(*time, consumer.topic.database.options.precision);
    let message = format!(
        "{}; rows set aside: {}, the first in table \"{table}\" at {time}",
        error.fields().message,
        bad_rows.len()
    );
    context.warn("01000", &message);

    // The group's stored error also covers the rows that earlier batches have set aside.
    let earlier = state.failure.as_ref().and_then(RunnerFailure::set_aside).unwrap_or(TimeRange::NONE);
    let error = RunnerFailure::attach_set_aside(
        Error::new(error.state(), message),
        earlier.hull(TimeRange::covering(bad_rows.iter().map(|row| row.0))),
    );
    consumer.group.send(&[batch.hashes], WatchAction::Report(Some(error.into()))).await?;

    let remaining = exclude(query, bad_rows.into_iter().map(|row| key.compare_row(BinaryOperator::Eq, row)).collect());
    consumer.read(batch, remaining).await.map(BatchRead::Rows)
}

/// Checks that a topic's query succeeds on all stored rows within `times`.
pub(crate) async fn check_rows(engine: &Arc<Engine>, topic: &Topic, times: TimeRange) -> Result<()> {
    let owner = open_owner_session(engine, &topic.database, &topic.record, &topic.query).await?;
    let mut select = load_select(&topic.query, &topic.database, topic.source()?)?;
    RowTime::of(topic)?.limit(&mut select, times);
    Box::pin(owner.stream_internal(select, Vec::new())).await?.try_for_each(|_| async { Ok(()) }).await
}

async fn drain(rows: Result<Option<Rows>>) -> Result<()> {
    let Some(rows) = rows? else { return Ok(()) };
    rows.stream.try_for_each(|_| async { Ok(()) }).await
}

/// Returns the rows of a batch in ascending order, before the topic's WHERE.
async fn list_rows(consumer: &Consumer, batch: BatchId) -> Result<Vec<RowKey>> {
    let projection = numbered_items(vec![RowTime::of(&consumer.topic)?.column, build::column("tbname")]);
    let select = ast::Select { projection, selection: None, ..consumer.load_query()? };
    let mut keys = Vec::new();
    let Some(mut rows) = consumer.read(batch, select).await? else { return Ok(keys) };
    while let Some(part) = rows.stream.try_next().await? {
        keys.extend(to_ticks(part.column(1))?.values().iter().copied().zip(to_strings(part.column(2))?));
    }
    keys.sort_unstable();
    Ok(keys)
}

/// The timestamp key of a topic's table.
struct RowTime {
    column: Expr,
    precision: Precision,
}

impl RowTime {
    /// Names the key. `_rowts` would mean the column or tag of that name, if there is one.
    fn of(topic: &Topic) -> Result<Self> {
        Ok(Self {
            column: build::column(&topic.source()?.columns[0].name),
            precision: topic.database.options.precision,
        })
    }

    fn compare(&self, operator: BinaryOperator, ticks: i64) -> Expr {
        build::binary(self.column.clone(), operator, build::time(ticks, self.precision))
    }

    /// Returns a condition for the rows with a row's time whose table compares with its table as `operator` says.
    fn compare_row(&self, operator: BinaryOperator, (time, table): &RowKey) -> Expr {
        let has_table = build::binary(build::column("tbname"), operator, build::text(table));
        build::binary(self.compare(BinaryOperator::Eq, *time), BinaryOperator::And, has_table)
    }

    fn limit(&self, select: &mut ast::Select, times: TimeRange) {
        for (operator, tick) in [(BinaryOperator::GtEq, times.min), (BinaryOperator::LtEq, times.max)] {
            build::add_condition(&mut select.selection, self.compare(operator, tick));
        }
    }
}

/// Removes the rows that satisfy one of the conditions, before the query's own WHERE is evaluated on them.
fn exclude(mut select: ast::Select, conditions: Vec<Expr>) -> ast::Select {
    let literal = |value| Expr::Value(ast::Value::Boolean(value).into());
    let conditions =
        conditions.into_iter().map(|condition| ast::CaseWhen { condition, result: literal(false) }).collect();
    let else_result = Some(Box::new(select.selection.take().unwrap_or(literal(true))));
    let token = ast::helpers::attached_token::AttachedToken::empty;
    select.selection =
        Some(Expr::Case { case_token: token(), end_token: token(), operand: None, conditions, else_result });
    select
}
