//! Deletes a range of times from a plain table by ranges of row ids: whole chunks where their bounds allow that, and
//! otherwise stretches of adjacent rows. Each write locks the table, so that the ranges hold only the rows that were
//! read.

use std::time::Duration;

use datafusion::arrow::array::RecordBatch;
use datafusion::scalar::ScalarValue;
use futures::TryStreamExt;
use model::chunk::{chunk_ids, micros_to_units};
use model::lock::{Lock, LockMode, LockTarget, WaitPolicy};
use model::scan::{ColumnFilter, Order, RowsRequest, ScanRequest};
use model::schema::{Column, Relation};
use model::write::{Change, Tables, WriteBatch};
use model::{ColumnId, DataType, Precision, Result, SqlState, TimeRange, VgroupId, fail};
use sql_context::catalogs::chunks::fetch_stored_chunks;
use sql_context::plain_table::{PlainTable, row_ids};
use syntax::parser::parse_expression;

use crate::commands::completion::finish_statement;
use crate::commands::streams::evaluate;
use crate::statement::StatementContext;
use crate::statement::internal_queries::to_ticks;

/// Writers queue behind a request for the table's lock, so it waits only this long.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(1);
/// The most rows that are read under one lock.
const BATCH_ROWS: usize = 1 << 18;
/// Fewer adjacent rows are deleted one by one.
const STRETCH_ROWS_MIN: usize = 32;

/// Converts an inclusive start and an exclusive end, given as SQL, to values of the column `time`.
pub(super) async fn evaluate_range(
    context: &StatementContext,
    table: &PlainTable,
    time: &Column,
    bounds: &[Option<String>; 2],
) -> Result<TimeRange> {
    let is_local = matches!(time.data_type, DataType::LocalTimestamp(_) | DataType::Date);
    let mut values = [None, None];
    for (value, bound) in values.iter_mut().zip(bounds) {
        *value = bound.as_deref().and_then(|number| number.parse().ok());
        let (Some(bound), None) = (bound, &value) else { continue };
        let bound =
            evaluate(context, parse_expression(&format!("({bound}){}", if is_local { "::timestamp" } else { "" }))?)
                .await?;
        let convert = |micros: i64| micros_to_units(micros, time.data_type, table.precision());
        *value = Some(match bound {
            ScalarValue::TimestampMillisecond(Some(millis), _) => convert(millis.saturating_mul(1000)),
            ScalarValue::TimestampMicrosecond(Some(micros), _) => convert(micros),
            ScalarValue::TimestampNanosecond(Some(nanos), _)
                if time.data_type.is_timestamp() && table.precision() == Precision::Nano =>
            {
                nanos
            }
            ScalarValue::TimestampNanosecond(Some(nanos), _) => convert(nanos.saturating_add(999).div_euclid(1000)),
            other => fail!(InternalError, "the bound {other} is not a time"),
        });
    }
    let max = values[1].map_or(Some(i64::MAX), |end| end.checked_sub(1));
    Ok(max.map_or(TimeRange::NONE, |max| TimeRange { min: values[0].unwrap_or(i64::MIN), max }))
}

/// Deletes the rows within `bounds`. Returns false if the rest must be deleted row by row.
pub(super) async fn drop_rows(
    context: &mut StatementContext,
    table: &Relation,
    time: ColumnId,
    bounds: &[Option<String>; 2],
) -> Result<bool> {
    let catalog = context.plane().catalog();
    let time = table
        .column_by_id(time)
        .filter(|time| super::is_time(time) || time.data_type.arrow(Precision::Micro).is_signed_integer());
    let (Some(table), Some(time)) =
        (PlainTable::find(&catalog, table.suid).filter(|now| now.relation.version == table.version), time)
    else {
        return Ok(false);
    };
    if context.transaction.is_block()
        || context.transaction.is_dirty()
        || !table.database.references_to(&table.relation).is_empty()
    {
        return Ok(false);
    }
    let times = evaluate_range(context, &table, time, bounds).await?;
    match (RangeDeleter { context, table, time: time.id, times }).run().await {
        Err(error) if error.state() == SqlState::LockNotAvailable => Ok(false),
        outcome => outcome.map(|()| true),
    }
}

struct RangeDeleter<'a> {
    context: &'a mut StatementContext,
    table: PlainTable,
    time: ColumnId,
    times: TimeRange,
}

impl RangeDeleter<'_> {
    async fn run(&mut self) -> Result<()> {
        let times = self.times;
        let mut chunks = fetch_stored_chunks(self.context.plane(), &self.table, self.time).await?;
        if chunks.iter().any(|(_, chunk)| chunk.lies_within(times)) {
            self.lock_table().await?;
            chunks = fetch_stored_chunks(self.context.plane(), &self.table, self.time).await?;
            let whole = chunks.extract_if(.., |(_, chunk)| chunk.lies_within(times));
            let changes = whole.map(|(vgroup, chunk)| self.drop_chunk(vgroup, chunk.number)).collect::<Result<_>>()?;
            self.write(changes).await?;
        }
        chunks.retain(|(_, chunk)| chunk.values.overlaps(times));
        for (vgroup, chunk) in chunks {
            self.cut_chunk(vgroup, chunk.number).await?;
        }
        Ok(())
    }

    /// Deletes the matching rows of a chunk, and then the chunk itself if nothing is left.
    async fn cut_chunk(&mut self, vgroup: VgroupId, number: u32) -> Result<()> {
        let chunk_range = chunk_ids(number);
        let matching = ColumnFilter::within(self.time, self.times);
        let mut unread = chunk_range;
        while let Some(min) = self.find_first(vgroup, unread, Some(&matching)).await? {
            self.lock_table().await?;
            let batches = self.read(vgroup, TimeRange { min, ..chunk_range }, None, BATCH_ROWS).await?;
            unread.min = batches.iter().flat_map(row_ids).next_back().unwrap_or(&chunk_range.max) + 1;
            let changes = self.delete_matches(vgroup, &batches)?;
            self.write(changes).await?;
        }
        if self.find_first(vgroup, chunk_range, None).await?.is_none() {
            self.lock_table().await?;
            let mut changes = Vec::new();
            if self.find_first(vgroup, chunk_range, None).await?.is_none() {
                changes.push(self.drop_chunk(vgroup, number)?);
            }
            self.write(changes).await?;
        }
        Ok(())
    }

    fn delete_matches(&self, vgroup: VgroupId, batches: &[RecordBatch]) -> Result<Vec<Change>> {
        let mut rows = Vec::new();
        let mut changes = Vec::new();
        let mut keys = Vec::new();
        for batch in batches {
            let times = to_ticks(batch.column(0))?;
            rows.extend(
                times
                    .iter()
                    .map(|time| time.is_some_and(|time| self.times.contains(time)))
                    .zip(row_ids(batch).iter().copied()),
            );
        }
        let suid = self.table.relation.suid;
        let tables = self.list_series(vgroup)?;
        for stretch in rows.split(|(is_match, _)| !is_match) {
            match *stretch {
                [(_, min), .., (_, max)] if stretch.len() >= STRETCH_ROWS_MIN => {
                    changes.push(Change::DeleteRange { suid, tables: tables.clone(), range: TimeRange { min, max } })
                }
                _ => keys.extend(stretch.iter().map(|(_, id)| id)),
            }
        }
        if !keys.is_empty() {
            let names = vec![self.table.relation.series().to_owned()];
            changes.push(Change::DeleteKeys {
                suid,
                ordinals: vec![0; keys.len()],
                names,
                keys,
                second_keys: Vec::new(),
            });
        }
        Ok(changes)
    }

    fn drop_chunk(&self, vgroup: VgroupId, number: u32) -> Result<Change> {
        Ok(Change::DeleteRange {
            suid: self.table.relation.suid,
            tables: self.list_series(vgroup)?,
            range: chunk_ids(number),
        })
    }

    /// Returns the series that were read from a vgroup. In others, the same chunk number has other times.
    fn list_series(&self, vgroup: VgroupId) -> Result<Tables> {
        let catalog = self.context.plane().catalog();
        match catalog
            .database_by_id(self.table.database.id)
            .map(|database| catalog.list_series_in(database, &self.table.relation, vgroup))
        {
            Some(names) if !names.is_empty() => Ok(Tables::Named(names)),
            _ => fail!(SerializationFailure, "vgroup {} was split while old rows were being deleted", vgroup.0),
        }
    }

    /// Fails with 55P03 if the table is busy, or has been altered.
    async fn lock_table(&self) -> Result<()> {
        let PlainTable { relation, .. } = &self.table;
        let lock = Lock::single(LockTarget::Table(relation.suid), LockMode::Exclusive, 0);
        self.context.locks.acquire(&self.table, lock, WaitPolicy::Wait(Some(LOCK_WAIT_MAX))).await?;
        self.context.keys.lock().await.close_ledgers(relation.suid);
        if self.context.plane().catalog().relation(relation.suid).is_none_or(|(_, now)| now.version != relation.version)
        {
            fail!(LockNotAvailable, "table \"{}\" was altered", relation.name);
        }
        Ok(())
    }

    async fn write(&mut self, changes: Vec<Change>) -> Result<()> {
        if !changes.is_empty() {
            self.context.write(WriteBatch { database: self.table.database.id, changes }).await?;
        }
        finish_statement(self.context).await
    }

    async fn find_first(
        &self,
        vgroup: VgroupId,
        ids: TimeRange,
        condition: Option<&ColumnFilter>,
    ) -> Result<Option<i64>> {
        Ok(self.read(vgroup, ids, condition, 1).await?.iter().flat_map(row_ids).next().copied())
    }

    /// Returns the times and the ascending ids of the first rows in `range`.
    async fn read(
        &self,
        vgroup: VgroupId,
        range: TimeRange,
        condition: Option<&ColumnFilter>,
        rows: usize,
    ) -> Result<Vec<RecordBatch>> {
        let request = self
            .table
            .request_rows(&[self.time, ColumnId::KEY], self.context.transaction.overlay(self.table.relation.suid));
        let request = RowsRequest {
            range,
            conditions: Vec::from_iter(condition.cloned()),
            order: Order::TimeAscending,
            limit: Some(rows),
            ..request
        };
        self.context.plane().scan(vgroup, ScanRequest::Rows(request)).await?.try_collect().await
    }
}
