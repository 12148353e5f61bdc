//! Enforces that the primary keys of a plain table are unique.
//!
//! A statement looks for its new keys among the stored ones. It locks them until its rows are written, so that a second
//! session of this process finds the rows of the first. A COMMIT does the same for all rows of the transaction.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::DataType;
use datafusion::arrow::row::{RowConverter, SortField};
use datafusion::common::ScalarValue;
use datafusion::common::utils::normalize_float_zero;
use datafusion::execution::memory_pool::MemoryReservation;
use futures::TryStreamExt;
use model::error::Subject;
use model::scan::{KeyedRequest, Order, Output, RowsRequest, ScanRequest, Series, column_bytes};
use model::schema::{Column, Relation, RelationKind};
use model::write::{Change, Keys, RowBatch, WriteBatch};
use model::{ColumnId, Result, Suid, TimeRange, VgroupId, error};

use crate::catalogs::names::quote_ident;
use crate::error::from_datafusion;
use crate::functions::pg::math::normalize_nan;
use crate::memory::SqlMemory;
use crate::session::Session;
use crate::session::internal_queries::{quote_table_name, to_ticks};
use crate::session::txn::row_locks::LockTable;
use crate::tables::PlanContext;
use crate::tables::keys::{LOOKUP_KEYS_MAX, PrimaryKey};
use syntax::pgtype::PgType;
use syntax::pgvalue::value_text;

/// The maximum size of the new keys that are kept for a lookup, in bytes.
const LOOKUP_BYTES_MAX: usize = 1 << 20;

/// Two 64-bit hashers that together give the 128-bit hash of a primary key. All sessions of a process share them.
pub(in crate::session) type KeyHashers = Arc<[RandomState; 2]>;

/// Locks on the primary keys that sessions of this process are about to write.
#[derive(Default)]
pub(in crate::session) struct PrimaryKeyLocks {
    pub(in crate::session) hashers: KeyHashers,
    locks: LockTable<u128>,
}

/// A guard for the key locks and memory reservations of a primary key check. Hold it until the checked rows are
/// written.
#[derive(Default)]
pub(in crate::session) struct ConstraintGuard(#[expect(dead_code, reason = "it is held, not read")] Vec<Box<dyn Send>>);

impl Session {
    /// Checks that the new primary keys are distinct and not yet stored. In a transaction, the check is repeated at
    /// COMMIT.
    pub(super) async fn check_unique_keys(&self, mut keys: BTreeMap<Suid, NewKeys>) -> Result<ConstraintGuard> {
        keys.values_mut().try_for_each(NewKeys::check_distinct)?;
        let mut claimed = Vec::new();
        self.lock_and_check_keys(keys, &mut claimed).await?;
        Ok(ConstraintGuard(claimed))
    }

    /// Checks at COMMIT that the transaction's new primary keys are still unique, because another session may have
    /// inserted one in the meantime. Stored rows that the transaction itself updates or deletes are not counted as
    /// duplicates.
    pub(in crate::session) async fn check_buffered_keys(&self, batches: &[WriteBatch]) -> Result<ConstraintGuard> {
        let (catalog, memory) = (self.engine.plane.catalog(), self.engine.memory());
        let mut rows: BTreeMap<Suid, Vec<i64>> = BTreeMap::new();
        let mut new: BTreeMap<Suid, NewKeys> = BTreeMap::new();
        let mut emptied = Vec::new();
        let reserved = memory.query_reservation("the rows that a transaction changes");
        for change in batches.iter().flat_map(|batch| &batch.changes) {
            let (suid, changed) = match change {
                Change::Rows(RowBatch { suid, keys: Keys::Given(keys), .. }) => (*suid, keys.as_slice()),
                Change::Rows(RowBatch { suid, .. }) => (*suid, &[][..]),
                Change::DeleteKeys { suid, keys, .. } => (*suid, keys.as_slice()),
                Change::DeleteRange { suid, .. } => {
                    emptied.push(*suid);
                    continue;
                }
                _ => continue,
            };
            let Some((database, relation)) = catalog.relation(suid) else { continue };
            if relation.kind != RelationKind::Plain {
                continue;
            }
            reserve_and_extend(rows.entry(suid).or_default(), changed, &reserved)?;
            if let Change::Rows(rows) = change
                && !key_arrays(relation, rows).is_empty()
            {
                let keys = match new.entry(suid) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(none) => none.insert(NewKeys::new(
                        &database.name,
                        relation,
                        rows,
                        (memory, &self.engine.key_locks.hashers),
                    )?),
                };
                keys.add(rows)?;
            }
        }
        // A range delete on a plain table deletes all rows.
        new.retain(|suid, _| !emptied.contains(suid));
        let mut claimed: Vec<Box<dyn Send>> = Vec::new();
        for (suid, mut rows) in rows {
            rows.sort_unstable();
            if let Some(keys) = new.get_mut(&suid) {
                keys.mark_replaced(&rows)?;
                keys.sort();
            }
            claimed.push(Box::new(self.engine.row_locks.lock(suid, Some(Arc::new(rows))).await));
        }
        claimed.push(Box::new(reserved));
        self.lock_and_check_keys(new, &mut claimed).await?;
        Ok(ConstraintGuard(claimed))
    }

    async fn lock_and_check_keys(&self, keys: BTreeMap<Suid, NewKeys>, claimed: &mut Vec<Box<dyn Send>>) -> Result<()> {
        for (suid, keys) in keys {
            let mut apart = false;
            if self.transaction.is_open() {
                apart = self.check_uncommitted_keys(suid, &keys)?;
            } else {
                claimed.push(Box::new(self.engine.key_locks.locks.lock(suid, Some(Arc::clone(&keys.hashes))).await));
            }
            let context = if apart { Arc::new(self.committed_context()) } else { self.plan_context() };
            let mut stored = match keys.conflict_lookup(&context) {
                Some((vgroup, request)) => self.engine.plane.scan(vgroup, ScanRequest::Keyed(request)).await?,
                None => {
                    self.stream_in_context(self.internal_select(&keys.conflict_query())?, Vec::new(), context).await?
                }
            };
            while let Some(batch) = stored.try_next().await? {
                keys.check_against_stored(&batch)?;
            }
            claimed.push(Box::new(keys.reserved));
        }
        Ok(())
    }

    /// Rejects a primary key that this transaction has already inserted. It uses a set of key hashes, so that each
    /// statement need not reread the rows of all earlier statements.
    ///
    /// Returns false if the check is inconclusive, because the transaction has also updated or deleted rows of the
    /// table. The caller must then read the transaction's rows together with the stored ones.
    fn check_uncommitted_keys(&self, suid: Suid, new: &NewKeys) -> Result<bool> {
        let mut inserted = self.transaction.inserted.lock();
        let own = inserted.entry(suid).or_insert_with(|| InsertedKeys {
            covered: 0,
            has_updates_or_deletes: false,
            hashes: HashSet::new(),
            reserved: self.engine.memory().query_reservation("the primary keys of a transaction"),
        });
        let changes = self.transaction.changes_since(own.covered);
        own.covered += changes.len();
        for change in changes {
            match change {
                Change::Rows(rows) if rows.suid == suid => own.add(rows, new)?,
                Change::DeleteRange { suid: of, .. } | Change::DeleteKeys { suid: of, .. } => {
                    own.has_updates_or_deletes |= *of == suid
                }
                _ => {}
            }
        }
        if own.has_updates_or_deletes || !new.replaced.is_empty() {
            return Ok(false);
        }
        if new.hashes.iter().any(|hash| own.hashes.contains(hash)) { Err(new.unique_violation()) } else { Ok(true) }
    }
}

/// The primary keys that a transaction has inserted into a table.
pub(in crate::session) struct InsertedKeys {
    /// The number of the transaction's buffered changes that have already been scanned for inserted keys. The next
    /// uniqueness check resumes after them.
    pub(in crate::session) covered: usize,
    /// Whether the transaction has also updated or deleted rows.
    has_updates_or_deletes: bool,
    hashes: HashSet<u128>,
    reserved: MemoryReservation,
}

impl InsertedKeys {
    fn add(&mut self, rows: &RowBatch, like: &NewKeys) -> Result<()> {
        let keys = key_arrays(&like.relation, rows);
        self.has_updates_or_deletes |=
            matches!(rows.keys, Keys::Given(_)) || !keys.iter().map(|of| of.data_type()).eq(&like.types);
        if self.has_updates_or_deletes {
            return Ok(());
        }
        self.reserved.try_grow(rows.rows() * 2 * size_of::<u128>()).map_err(from_datafusion)?;
        self.hashes.extend(like.hash_keys(&keys)?);
        Ok(())
    }
}

/// The primary keys of the new rows of one relation, stored as 128-bit hashes so that millions fit in memory. A hash
/// collision is less likely than a bit flip in memory.
pub(in crate::session) struct NewKeys {
    database: String,
    relation: Arc<Relation>,
    converter: RowConverter,
    types: Vec<DataType>,
    hashers: KeyHashers,
    /// The minimum and maximum of the first primary key column among the new rows, if it is an integer. Only stored
    /// rows in this range are searched for duplicates.
    range: Option<(i64, i64)>,
    /// The keys themselves, or `None` once they are too many or too large to look up.
    values: Option<Vec<Vec<ScalarValue>>>,
    /// The total size of the keys in bytes.
    value_bytes: usize,
    /// The hashes of the keys. Sorted once all have been added.
    hashes: Arc<Vec<u128>>,
    /// The ids of the stored rows that are being updated or deleted, whose old keys do not count as duplicates. Sorted
    /// once all have been added.
    replaced: Vec<i64>,
    reserved: MemoryReservation,
}

impl NewKeys {
    /// Creates an empty set for keys with the same column types as those of `rows`.
    pub(in crate::session) fn new(
        database: &str,
        relation: &Arc<Relation>,
        rows: &RowBatch,
        (memory, hashing): (&SqlMemory, &KeyHashers),
    ) -> Result<Self> {
        let types: Vec<DataType> = key_arrays(relation, rows).iter().map(|array| array.data_type().clone()).collect();
        let fields = types.iter().cloned().map(SortField::new).collect();
        Ok(Self {
            database: database.to_owned(),
            relation: Arc::clone(relation),
            converter: RowConverter::new(fields).map_err(model::Error::internal)?,
            types,
            hashers: hashing.clone(),
            range: None,
            values: Some(Vec::new()),
            value_bytes: 0,
            hashes: Arc::default(),
            replaced: Vec::new(),
            reserved: memory.query_reservation("the primary key check"),
        })
    }

    fn columns(&self) -> impl Iterator<Item = &Column> {
        let by_id = |id: &ColumnId| self.relation.columns.iter().find(|column| column.id == *id);
        self.relation.primary_key.iter().filter_map(by_id)
    }

    /// Returns a lookup of the new keys, with the same output columns as [`Self::conflict_query`]. Returns `None` if
    /// that query must be used instead.
    fn conflict_lookup(&self, context: &PlanContext) -> Option<(VgroupId, KeyedRequest)> {
        let values = self.values.as_ref().filter(|_| context.can_look_up_keys())?;
        let (database, relation) = context.catalog.relation(self.relation.suid)?;
        let primary_key = PrimaryKey::new(relation, database.options.precision)?;
        let keys = values.iter().map(|key| primary_key.convert_key(key)).collect::<Option<_>>()?;
        let columns = relation.primary_key.clone();
        let rows = RowsRequest {
            relation: Arc::clone(relation),
            precision: database.options.precision,
            output: std::iter::once(ColumnId::KEY).chain(columns.iter().copied()).map(Output::Column).collect(),
            series: Series::Named(Arc::from([relation.series().to_owned()])),
            range: TimeRange::ALL,
            filters: Vec::new(),
            conditions: Vec::new(),
            order: Order::SeriesTime,
            limit: None,
            overlay: context.overlay.get(&relation.suid).cloned().unwrap_or_default(),
            cachemodel: database.options.cachemodel,
        };
        Some((context.catalog.vgroup_of(database, relation.series()).id, KeyedRequest { rows, columns, keys }))
    }

    /// Keeps the keys in `arrays` for [`Self::conflict_lookup`], while they are within its limits.
    fn keep_values(&mut self, arrays: &[ArrayRef], rows: usize) -> Result<()> {
        self.value_bytes += arrays.iter().map(column_bytes).sum::<usize>();
        if self.hashes.len() + rows > LOOKUP_KEYS_MAX || self.value_bytes > LOOKUP_BYTES_MAX {
            self.values = None;
        }
        let Some(values) = &mut self.values else { return Ok(()) };
        for row in 0..rows {
            let key = arrays.iter().map(|array| ScalarValue::try_from_array(array, row).map_err(from_datafusion));
            values.push(key.collect::<Result<_>>()?);
        }
        Ok(())
    }

    /// Returns the query for the stored keys that could conflict with the new ones.
    fn conflict_query(&self) -> String {
        let names: Vec<String> =
            self.columns().map(|column| format!("\"{}\"", column.name.replace('"', "\"\""))).collect();
        let (list, table) = (names.join(", "), quote_table_name(&self.database, &self.relation.name));
        match self.range {
            Some((min, max)) => {
                format!("SELECT _rowid, {list} FROM {table} WHERE {} BETWEEN {min} AND {max}", names[0])
            }
            None => format!("SELECT _rowid, {list} FROM {table}"),
        }
    }

    fn unique_violation(&self) -> model::Error {
        let table = &self.relation.name;
        let constraint = format!("{table}_pkey");
        let error = error!(UniqueViolation, "duplicate key value violates unique constraint \"{constraint}\"");
        error.with_subject(Subject { table: Some(table.clone()), constraint: Some(constraint), ..Subject::default() })
    }

    /// Formats the detail `Key (id)=(1) already exists.` for a row returned by [`Self::conflict_query`].
    fn conflict_detail(&self, stored: &RecordBatch, row: usize) -> Result<String> {
        let names: Vec<_> = self.columns().map(|column| quote_ident(&column.name)).collect();
        let value = |array: &ArrayRef| {
            let of = PgType::from_arrow(array.data_type());
            Ok(value_text(array, row, of, &Arc::default())?.unwrap_or_default())
        };
        let values = stored.columns().iter().skip(1).map(value).collect::<Result<Vec<_>>>()?;
        Ok(format!("Key ({})=({}) already exists.", names.join(", "), values.join(", ")))
    }

    fn hash_keys(&self, keys: &[ArrayRef]) -> Result<Vec<u128>> {
        // 0 equals -0, and all NaNs are equal.
        let keys: Vec<_> = keys.iter().map(|values| normalize_nan(normalize_float_zero(values))).collect();
        let keys = self.converter.convert_columns(&keys).map_err(model::Error::internal)?;
        let half = |state: &RandomState, key: &[u8]| u128::from(state.hash_one(key));
        let [high, low] = &*self.hashers;
        Ok(keys.iter().map(|key| half(high, key.as_ref()) << 64 | half(low, key.as_ref())).collect())
    }

    /// Adds the primary keys of `rows`.
    pub(in crate::session) fn add(&mut self, rows: &RowBatch) -> Result<()> {
        let arrays = key_arrays(&self.relation, rows);
        if arrays[0].data_type().is_integer() && *arrays[0].data_type() != DataType::UInt64 {
            let numbers = to_ticks(&arrays[0])?;
            let joined = |range: Option<(i64, i64)>, n: i64| Some(range.map_or((n, n), |(a, b)| (a.min(n), b.max(n))));
            self.range = numbers.iter().flatten().fold(self.range, joined);
        }
        let hashes = self.hash_keys(&arrays)?;
        self.keep_values(&arrays, hashes.len())?;
        reserve_and_extend(Arc::make_mut(&mut self.hashes), &hashes, &self.reserved)
    }

    /// Records the ids of stored rows that are being updated or deleted, so that their old keys do not count as
    /// duplicates.
    pub(in crate::session) fn mark_replaced(&mut self, rows: &[i64]) -> Result<()> {
        reserve_and_extend(&mut self.replaced, rows, &self.reserved)
    }

    /// Sorts the hashes and row ids. Call it after all have been added.
    fn sort(&mut self) {
        Arc::make_mut(&mut self.hashes).sort_unstable();
        self.replaced.sort_unstable();
    }

    /// Fails if two of the new rows have the same key. Call it after all have been added.
    fn check_distinct(&mut self) -> Result<()> {
        self.sort();
        if self.hashes.windows(2).any(|pair| pair[0] == pair[1]) { Err(self.unique_violation()) } else { Ok(()) }
    }

    /// Fails if a stored row that is not being replaced has one of the new keys. The first column of `stored` is the
    /// row id.
    fn check_against_stored(&self, stored: &RecordBatch) -> Result<()> {
        let row_ids = to_ticks(stored.column(0))?;
        let keys = stored.columns().iter().skip(1).zip(&self.types).map(|(stored, to)| cast(stored, to));
        let keys: Vec<ArrayRef> = keys.collect::<std::result::Result<_, _>>().map_err(model::Error::internal)?;
        let hashes = self.hash_keys(&keys)?;
        let taken = |(hash, row): (&u128, &i64)| {
            self.hashes.binary_search(hash).is_ok() && self.replaced.binary_search(row).is_err()
        };
        match hashes.iter().zip(row_ids.values()).position(taken) {
            Some(row) => Err(self.unique_violation().with_detail(self.conflict_detail(stored, row)?)),
            None => Ok(()),
        }
    }
}

/// Appends `more` to `all` and charges the growth to `reserved`. During a reallocation, both the old and the new buffer
/// are counted.
///
/// The capacity normally grows by 50%, but by less when memory is short, so that spare capacity does not fail a
/// statement whose data would fit.
fn reserve_and_extend<T: Copy>(all: &mut Vec<T>, more: &[T], reserved: &MemoryReservation) -> Result<()> {
    let missing = (all.len() + more.len()).saturating_sub(all.capacity());
    if missing > 0 {
        let (mut grown, held) = (missing.max(all.capacity() / 2), all.capacity());
        while let Err(refusal) = reserved.try_grow((held + grown) * size_of::<T>()) {
            if grown == missing {
                return Err(from_datafusion(refusal));
            }
            grown = missing.max(grown / 2);
        }
        all.reserve_exact(all.capacity() - all.len() + grown);
        reserved.shrink(held * size_of::<T>());
    }
    all.extend_from_slice(more);
    Ok(())
}

/// Returns the primary key columns that are present in `rows`.
fn key_arrays(relation: &Relation, rows: &RowBatch) -> Vec<ArrayRef> {
    let of = |id: &ColumnId| rows.columns.iter().find(|column| column.id == *id).map(|column| column.values.clone());
    relation.primary_key.iter().filter_map(of).collect()
}

#[cfg(test)]
mod tests {
    use datafusion::execution::memory_pool::{GreedyMemoryPool, MemoryConsumer, MemoryPool};

    use super::*;

    #[test]
    fn half_of_pool_fits_for_any_batch_sizes() {
        for first in 1..=100 {
            let pool: Arc<dyn MemoryPool> = Arc::new(GreedyMemoryPool::new(200));
            let (mut all, reserved) = (Vec::<u8>::new(), MemoryConsumer::new("keys").register(&pool));
            reserve_and_extend(&mut all, &vec![0; first], &reserved).expect("there is room");
            for _ in first..100 {
                reserve_and_extend(&mut all, &[0], &reserved)
                    .unwrap_or_else(|error| panic!("after {first} at once: {error}"));
            }
            assert_eq!((all.len(), reserved.size()), (100, all.capacity()));
            reserve_and_extend(&mut all, &[0; 101], &reserved).expect_err("more than there is");
        }
    }
}
