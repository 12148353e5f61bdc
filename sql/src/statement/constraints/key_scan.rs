//! Reads the rows that have given keys from the leaders of their vgroups: by lookup if possible, and otherwise by a
//! scan.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::arrow::array::{BooleanArray, RecordBatch};
use datafusion::arrow::compute::filter_record_batch;
use futures::{StreamExt, TryStreamExt};
use model::lock::{Lock, LockMode, LockTarget};
use model::scan::{ColumnFilter, KeyedRequest, RowStream, RowsRequest, ScanRequest};
use model::schema::property::IndexKey;
use model::write::{Overlay, UNCOMMITTED_ROW_ID};
use model::{ColumnId, Error, Result, SqlState, TimeRange};

use super::keys::{KeyConstraint, KeySet, RowKeys};
use crate::statement::StatementContext;
use sql_context::catalogs::latest_catalog;
use sql_context::plain_table::row_ids;
use sql_query::tables::keys::LookupKey;

/// A running search for the rows that have one of a set of keys.
pub(crate) struct KeyScan<'a> {
    context: &'a StatementContext,
    constraint: &'a KeyConstraint,
    keys: &'a KeySet,
    columns: Vec<ColumnId>,
    batches: RowStream,
}

impl KeyConstraint {
    /// Locks the keys by which other rows can reference the rows `ids`.
    pub(crate) async fn lock_referenced_keys(
        context: &StatementContext,
        table: &sql_context::plain_table::PlainTable,
        ids: &HashSet<i64>,
    ) -> Result<()> {
        for key in Self::list(table) {
            if ids.is_empty() || key.references().next().is_none() {
                continue;
            }
            let columns = [key.input_columns(), vec![ColumnId::KEY]].concat();
            let mut hashes = Vec::new();
            let request = RowsRequest {
                range: TimeRange::covering(ids.iter().copied()),
                ..table.request_rows(&columns, Vec::new())
            };
            let (catalog, database) = latest_catalog(context.plane(), &context.plane().catalog(), &table.database);
            let vgroup = catalog.vgroup_of(&database, table.relation.series()).id;
            let mut batches = context.plane().scan(vgroup, ScanRequest::Rows(request)).await?;
            while let Some(batch) = batches.try_next().await? {
                let rows = key.build_rows(&batch, &columns)?;
                let found = key.compute(context, &rows).await?.hashes.into_iter().zip(row_ids(&rows));
                hashes.extend(found.filter_map(|(hash, id)| hash.filter(|_| ids.contains(id))));
            }
            hashes.sort_unstable();
            context.locks.lock_keys(table, key.index.id, LockMode::Exclusive, &hashes).await?;
        }
        Ok(())
    }

    /// Converts a batch with `columns` to whole rows.
    fn build_rows(&self, batch: &RecordBatch, columns: &[ColumnId]) -> Result<RecordBatch> {
        self.table.build_rows(batch.num_rows(), &|id| {
            Some(Arc::clone(batch.column(columns.iter().position(|read| *read == id)?)))
        })
    }

    /// Searches for whole rows with one of `keys`, as the transaction sees them.
    pub(crate) async fn find_rows<'a>(
        &'a self,
        context: &'a StatementContext,
        keys: &'a KeySet,
    ) -> Result<KeyScan<'a>> {
        let columns = self.table.relation.columns.iter().map(|column| column.id).collect();
        self.scan(context, keys, columns, context.transaction.overlay(self.table.relation.suid)).await
    }

    /// Waits for the transactions that are changing the first rows with one of `keys`.
    pub(super) async fn wait_for_writers(&self, context: &StatementContext, keys: &KeySet) -> Result<()> {
        let Some((rows, _)) = self.find_rows(context, keys).await?.next().await? else { return Ok(()) };
        let ids = row_ids(&rows).iter().copied().filter(|id| *id < UNCOMMITTED_ROW_ID).collect();
        let lock = Lock::new(LockTarget::Rows(self.table.relation.suid), LockMode::Shared, ids);
        let grant = context.locks.acquire(&self.table, lock, context.locks.policy(true)).await?;
        context.locks.release_since(grant.number).await;
        Ok(())
    }

    /// Searches the stored rows and `overlay` for `keys`, and reads only `columns`.
    pub(super) async fn scan<'a>(
        &'a self,
        context: &'a StatementContext,
        keys: &'a KeySet,
        mut columns: Vec<ColumnId>,
        overlay: Overlay,
    ) -> Result<KeyScan<'a>> {
        columns.push(ColumnId::KEY);
        let plane = context.plane();
        let request = self.build_request(context, keys, &columns, overlay);
        let batches = loop {
            let located = self.table.locate_shards(plane);
            let mut vgroups: Vec<_> = keys
                .hashes
                .iter()
                .filter_map(|hash| located.get(usize::from(self.find_shard(*hash))).copied())
                .take(if located.len() > 1 { usize::MAX } else { 1 })
                .collect();
            vgroups.dedup();
            match futures::future::try_join_all(vgroups.into_iter().map(|vgroup| plane.scan(vgroup, request.clone())))
                .await
            {
                // A vgroup has been split.
                Err(error)
                    if error.state() == SqlState::SerializationFailure
                        && self.table.locate_shards(plane) != located => {}
                started => break futures::stream::iter(started?).flatten().boxed(),
            }
        };
        Ok(KeyScan { context, constraint: self, keys, columns, batches })
    }

    fn build_request(
        &self,
        context: &StatementContext,
        keys: &KeySet,
        columns: &[ColumnId],
        overlay: Overlay,
    ) -> ScanRequest {
        let rows = self.table.request_rows(columns, overlay);
        if context.settings.snapshot().pushdown().keys
            && let Some(columns) = self.index.columns()
            && let Some(lookup) = LookupKey::new(&self.table.relation, &columns, rows.precision)
            && keys.hashes.iter().all(|hash| keys.values.contains_key(hash))
            && let Some(keys) = keys.values.values().map(|key| lookup.convert_key(key)).collect()
        {
            return ScanRequest::Keyed(KeyedRequest { rows, columns, keys });
        }
        let conditions = self
            .index
            .keys
            .iter()
            .zip(&keys.ranges)
            .filter_map(|(key, range)| self.build_condition(key, *range))
            .collect();
        ScanRequest::Rows(RowsRequest { conditions, ..rows })
    }

    /// Converts one of [`KeySet::ranges`] to a condition, with which a scan skips blocks and chunks.
    fn build_condition(&self, key: &IndexKey, mut range: TimeRange) -> Option<ColumnFilter> {
        let IndexKey::Column(id) = *key else { return None };
        let data_type = self.table.relation.column_by_id(id)?.data_type;
        let precision = self.table.precision();
        if data_type.is_timestamp() {
            let [min, max] =
                [range.min, range.max.saturating_add(1)].map(|time| data_type.precision(precision).ms_to_ticks(time));
            range = TimeRange { min, max };
        }
        (range != TimeRange::ALL
            && (data_type.is_timestamp()
                || data_type == model::DataType::Date
                || data_type.arrow(precision).is_signed_integer()))
        .then_some(ColumnFilter::within(id, range))
    }
}

impl KeyScan<'_> {
    /// Returns the next matching whole rows with their keys.
    pub(crate) async fn next(&mut self) -> Result<Option<(RecordBatch, RowKeys)>> {
        while let Some(batch) = self.batches.try_next().await? {
            let rows = self.constraint.build_rows(&batch, &self.columns)?;
            let keys = self.constraint.compute(self.context, &rows).await?;
            let matches: BooleanArray =
                keys.hashes.iter().map(|hash| hash.map(|hash| self.keys.contains(hash))).collect();
            match matches.true_count() {
                0 => {}
                count if count == rows.num_rows() => return Ok(Some((rows, keys))),
                _ => {
                    let rows = filter_record_batch(&rows, &matches).map_err(Error::internal)?;
                    let keys = self.constraint.compute(self.context, &rows).await?;
                    return Ok(Some((rows, keys)));
                }
            }
        }
        Ok(None)
    }
}
