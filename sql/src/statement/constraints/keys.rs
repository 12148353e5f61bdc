//! Computes the unique and foreign keys of rows.
//!
//! A key is represented by a 128-bit hash, so that millions fit in memory. A collision is less likely than a bit flip.
//! The hashes also name the locks on keys, so all dnodes of all versions must compute the same ones. In a sharded
//! table, they start with the shard of the row.

use std::collections::BTreeMap;
use std::hash::Hasher;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, ListArray, RecordBatch};
use datafusion::arrow::datatypes::{DataType as Arrow, TimeUnit};
use datafusion::arrow::util::display::array_value_to_string;
use datafusion::common::ScalarValue;
use datafusion::execution::memory_pool::MemoryReservation;
use model::chunk::hash_segments;
use model::schema::property::{Deferral, ForeignKey, Index, IndexKey};
use model::shard::{SHARD_BITS, shard_of_hash};
use model::{Catalog, ColumnId, DataType, Error, Result, Suid, TimeRange, Value};
use siphasher::sip128::{Hasher128, SipHasher13};
use sqlparser::ast::Expr;

use super::rows::evaluate_for_rows;
use crate::statement::StatementContext;
use crate::values::coerce::value_at;
use sql_context::error::from_datafusion;
use sql_context::plain_table::PlainTable;
use sql_functions::pg::{UNIQUE_KEY, jsonb_ordering_key};
use syntax::build;
use syntax::literal::to_query_array;
use syntax::parser::parse_expression;

/// The most memory that a [`KeySet`] spends on the keys themselves. With more, the table is scanned.
const VALUE_BYTES_MAX: usize = 1 << 20;

const SHARD_SHIFT: u32 = u128::BITS - SHARD_BITS;

/// A table and the id of one of its constraints.
pub(crate) type ConstraintId = (Suid, u32);

/// A unique index or a foreign key.
#[derive(Clone)]
pub(crate) struct KeyConstraint {
    pub(crate) table: PlainTable,
    /// The key. For a foreign key, this has the referencing columns in the order of the referenced index.
    pub(crate) index: Index,
    pub(crate) foreign: Option<ForeignKey>,
}

/// The keys of a batch of rows.
pub(crate) struct RowKeys {
    pub(crate) arrays: Vec<ArrayRef>,
    /// The hash of each row's key, or `None` if it has a NULL or the row is not in a partial index.
    pub(crate) hashes: Vec<Option<u128>>,
}

impl KeyConstraint {
    /// Returns the unique indexes of a table, and then its foreign keys.
    pub(crate) fn list(table: &PlainTable) -> Vec<Self> {
        let unique = table.relation.unique_keys().into_iter().map(|index| (index, None));
        let foreign = table.relation.foreign_keys().map(|key| {
            let mut columns: Vec<_> = key.key_positions.iter().zip(&key.columns).collect();
            columns.sort_unstable();
            let keys = columns.into_iter().map(|(_, column)| IndexKey::Column(*column)).collect();
            let index = Index { id: key.id, name: key.name.clone(), keys, deferral: key.deferral, ..Index::default() };
            (index, Some(key.clone()))
        });
        unique.chain(foreign).map(|(index, foreign)| Self { table: table.clone(), index, foreign }).collect()
    }

    /// Returns `None` if the constraint or its table has been dropped.
    pub(crate) fn find(catalog: &Catalog, id: ConstraintId) -> Option<Self> {
        Self::list(&PlainTable::find(catalog, id.0)?).into_iter().find(|constraint| constraint.id() == id)
    }

    pub(crate) fn id(&self) -> ConstraintId {
        (self.table.relation.suid, self.index.id)
    }

    pub(crate) fn is_deferrable(&self) -> bool {
        self.index.deferral != Deferral::NotDeferrable
    }

    /// Returns the unique index that a foreign key references.
    pub(super) fn parent(&self, catalog: &Catalog) -> Option<Self> {
        let key = self.foreign.as_ref()?;
        Self::find(catalog, (self.table.database.parent_of(key)?.0.suid, key.parent_key))
    }

    /// Returns the foreign keys that reference a unique index, each with its table.
    pub(super) fn references(&self) -> impl Iterator<Item = (Suid, ForeignKey)> {
        let references = self.table.database.references_to(&self.table.relation).into_iter();
        references.filter(|(_, key)| key.parent_key == self.index.id).map(|(child, key)| (child.suid, key))
    }

    /// Returns the columns that the key may depend on.
    pub(crate) fn input_columns(&self) -> Vec<ColumnId> {
        let all_columns = || self.table.relation.columns.iter().map(|column| column.id).collect();
        self.index.columns().filter(|_| self.index.predicate.is_none()).unwrap_or_else(all_columns)
    }

    /// Computes the keys of whole rows.
    pub(crate) async fn compute(&self, context: &StatementContext, rows: &RecordBatch) -> Result<RowKeys> {
        let predicate = self.index.predicate.as_deref().map(parse_expression).transpose()?;
        let restrict = |value: Expr| match &predicate {
            Some(predicate) => build::case(predicate.clone(), value, build::null()),
            None => value,
        };

        // Each computed key comes with the form that is hashed.
        let mut expressions = Vec::new();
        for key in &self.index.keys {
            if let IndexKey::Expression(text) = key {
                let value = restrict(parse_expression(text)?);
                let hashed = build::call(UNIQUE_KEY, vec![value.clone()]);
                expressions.extend([value, hashed]);
            }
        }
        expressions.extend(predicate.is_some().then(|| restrict(build::boolean(true))));
        let mut computed = evaluate_for_rows(context, &self.table, expressions, rows).await?;

        let mut arrays = Vec::new();
        let mut hashers = vec![Some(SipHasher13::new()); rows.num_rows()];
        for key in &self.index.keys {
            let IndexKey::Column(id) = key else {
                arrays.push(computed.remove(0));
                hash_column(&computed.remove(0), None, &mut hashers)?;
                continue;
            };
            let position = self.table.position(*id)?;
            let values = Arc::clone(rows.column(position));
            let stored_as = self.table.relation.columns[position].data_type;
            let decoded = to_query_array(&values, &stored_as.query_arrow(self.table.precision()))?;
            hash_column(&decoded, Some(stored_as), &mut hashers)?;
            arrays.push(values);
        }
        computed.iter().for_each(|is_indexed| exclude_nulls(is_indexed, &mut hashers));

        let mut hashes: Vec<Option<u128>> =
            hashers.iter().map(|hasher| Some(hasher.as_ref()?.finish128().into())).collect();
        if self.table.relation.is_sharded() {
            for (hash, segment) in
                hashes.iter_mut().zip(hash_segments(select_segments(&self.table, rows)?, rows.num_rows()))
            {
                *hash = hash.map(|hash| u128::from(shard_of_hash(segment)) << SHARD_SHIFT | hash >> SHARD_BITS);
            }
        }
        Ok(RowKeys { arrays, hashes })
    }

    /// Returns the shard in which the rows with a key are stored.
    pub(super) fn find_shard(&self, hash: u128) -> u8 {
        (hash >> SHARD_SHIFT) as u8 % self.table.relation.count_shards()
    }
}

/// Returns the segment columns of whole rows.
pub(super) fn select_segments(table: &PlainTable, rows: &RecordBatch) -> Result<Vec<ArrayRef>> {
    table.relation.segments().iter().map(|id| Ok(Arc::clone(rows.column(table.position(*id)?)))).collect()
}

/// Returns one of [`KeySet::ranges`] for some rows of a column.
fn measure_range(values: &ArrayRef, rows: &[usize]) -> Result<TimeRange> {
    let divisor = match values.data_type() {
        Arrow::Timestamp(TimeUnit::Nanosecond, _) => 1_000_000,
        Arrow::Timestamp(TimeUnit::Microsecond, _) => 1000,
        other
            if other.is_signed_integer()
                || matches!(other, Arrow::Date32 | Arrow::Timestamp(TimeUnit::Millisecond, _)) =>
        {
            1
        }
        _ => return Ok(TimeRange::ALL),
    };
    let values = crate::statement::internal_queries::to_ticks(values)?;
    Ok(TimeRange::covering(rows.iter().map(|row| values.value(*row).div_euclid(divisor))))
}

fn exclude_nulls(values: &ArrayRef, hashers: &mut [Option<SipHasher13>]) {
    let Some(nulls) = values.logical_nulls() else { return };
    hashers.iter_mut().zip(&nulls).filter(|(_, is_valid)| !is_valid).for_each(|(hasher, _)| *hasher = None);
}

/// Adds a value to each hash. Equal values get the same bytes, even in columns of different widths or scales.
fn hash_column(values: &ArrayRef, stored_as: Option<DataType>, hashers: &mut [Option<SipHasher13>]) -> Result<()> {
    exclude_nulls(values, hashers);
    if let Some(lists) = values.as_list_opt() {
        return hash_arrays(lists, stored_as, hashers);
    }
    let scale = match values.data_type() {
        Arrow::Decimal128(_, scale) => *scale,
        Arrow::Timestamp(TimeUnit::Millisecond, _) => 3,
        Arrow::Timestamp(TimeUnit::Microsecond, _) => 6,
        Arrow::Timestamp(TimeUnit::Nanosecond, _) => 9,
        _ => 0,
    };
    for (row, hasher) in hashers.iter_mut().enumerate().filter_map(|(row, hasher)| Some((row, hasher.as_mut()?))) {
        match value_at(values, row) {
            Ok(Value::Int(number)) => hash_number(hasher, number.into(), scale),
            Ok(Value::UInt(number)) => hash_number(hasher, number.into(), scale),
            Ok(Value::Decimal(number)) => hash_number(hasher, number, scale),
            Ok(Value::Float(number)) if number.is_nan() => hasher.write(&[0xff; 8]),
            // Adding zero turns -0 into 0.
            Ok(Value::Float(number)) => hasher.write(&(number + 0.0).to_le_bytes()),
            Ok(Value::Bytes(bytes)) => hash_bytes(hasher, &bytes),
            Ok(Value::Text(text)) if stored_as == Some(DataType::Jsonb) => {
                hash_bytes(hasher, jsonb_ordering_key(&text).map_err(from_datafusion)?.as_bytes());
            }
            Ok(Value::Text(text)) => hash_bytes(hasher, text.as_bytes()),
            _ => hash_bytes(hasher, array_value_to_string(values, row).map_err(Error::internal)?.as_bytes()),
        }
    }
    Ok(())
}

/// Adds an array to each hash, as its length and the hashes of its elements.
fn hash_arrays(lists: &ListArray, stored_as: Option<DataType>, hashers: &mut [Option<SipHasher13>]) -> Result<()> {
    let element_type = if let Some(DataType::Array(element)) = stored_as { Some(element.data_type()) } else { None };
    for (elements, hasher) in lists.iter().zip(hashers).filter_map(|(elements, hasher)| elements.zip(hasher.as_mut())) {
        let mut parts = vec![Some(SipHasher13::new()); elements.len()];
        hash_column(&elements, element_type, &mut parts)?;
        hasher.write(&(parts.len() as u64).to_le_bytes());
        for part in parts {
            hasher.write(&part.map_or([0; 16], |part| part.finish128().as_bytes()));
        }
    }
    Ok(())
}

fn hash_number(hasher: &mut SipHasher13, mut digits: i128, mut scale: i8) {
    while scale > 0 && digits % 10 == 0 {
        (digits, scale) = (digits / 10, scale - 1);
    }
    hasher.write(&digits.to_le_bytes());
    hasher.write_i8(scale);
}

fn hash_bytes(hasher: &mut SipHasher13, bytes: &[u8]) {
    hasher.write(&(bytes.len() as u64).to_le_bytes());
    hasher.write(bytes);
}

impl RowKeys {
    /// Returns the key of one row.
    pub(super) fn values(&self, row: usize) -> Result<Vec<ScalarValue>> {
        self.arrays.iter().map(|array| ScalarValue::try_from_array(array, row).map_err(from_datafusion)).collect()
    }
}

/// Keys of one constraint. A key may occur several times.
#[derive(Clone, Default)]
pub(crate) struct KeySet {
    /// The hashes, ascending after [`Self::sort`].
    pub(crate) hashes: Arc<Vec<u128>>,
    /// The keys themselves, as far as they fit. They serve lookups and error messages.
    pub(super) values: BTreeMap<u128, Vec<ScalarValue>>,
    pub(super) value_bytes: usize,
    /// A range that covers the integers, dates or times of each column. Times are in milliseconds, because a foreign
    /// key can connect columns of different precisions.
    pub(super) ranges: Vec<TimeRange>,
}

impl KeySet {
    /// Adds the keys of the rows that `is_wanted` accepts.
    pub(crate) fn add(
        &mut self,
        keys: &RowKeys,
        is_wanted: &dyn Fn(usize) -> bool,
        reserved: &MemoryReservation,
    ) -> Result<()> {
        let mut hashes = Vec::new();
        let mut rows = Vec::new();
        for (row, hash) in keys.hashes.iter().enumerate() {
            let Some(hash) = hash.filter(|_| is_wanted(row)) else { continue };
            hashes.push(hash);
            if self.needs_value(hash) {
                self.keep_value(hash, keys.values(row)?);
            }
            rows.push(row);
        }
        self.widen_ranges(&keys.arrays.iter().map(|values| measure_range(values, &rows)).collect::<Result<Vec<_>>>()?);
        reserve_and_extend(Arc::make_mut(&mut self.hashes), &hashes, reserved)
    }

    /// Adds the keys of another set.
    pub(super) fn merge(&mut self, other: &Self) {
        Arc::make_mut(&mut self.hashes).extend_from_slice(&other.hashes);
        for (hash, key) in &other.values {
            if self.needs_value(*hash) {
                self.keep_value(*hash, key.clone());
            }
        }
        self.widen_ranges(&other.ranges);
    }

    /// Sorts the hashes. Call it after the last key has been added.
    pub(crate) fn sort(&mut self) {
        if !self.hashes.is_sorted() {
            Arc::make_mut(&mut self.hashes).sort_unstable();
        }
    }

    /// Returns the keys with these ascending hashes.
    pub(crate) fn subset(&self, hashes: Vec<u128>) -> Self {
        let values = hashes.iter().filter_map(|hash| Some((*hash, self.values.get(hash)?.clone()))).collect();
        Self { hashes: Arc::new(hashes), values, value_bytes: self.value_bytes, ranges: self.ranges.clone() }
    }

    pub(crate) fn contains(&self, hash: u128) -> bool {
        self.hashes.binary_search(&hash).is_ok()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.hashes.is_empty()
    }

    fn needs_value(&self, hash: u128) -> bool {
        self.value_bytes < VALUE_BYTES_MAX && !self.values.contains_key(&hash)
    }

    fn keep_value(&mut self, hash: u128, key: Vec<ScalarValue>) {
        self.value_bytes += key.iter().map(ScalarValue::size).sum::<usize>();
        self.values.insert(hash, key);
    }

    fn widen_ranges(&mut self, more: &[TimeRange]) {
        self.ranges.resize(more.len().max(self.ranges.len()), TimeRange::NONE);
        self.ranges.iter_mut().zip(more).for_each(|(range, more)| *range = range.hull(*more));
    }
}

/// Appends `more` to `values` and charges the growth to `reserved`. During a reallocation, both the old and the new
/// buffer are counted.  The capacity normally grows by 50%, but by less when memory is short, so that spare capacity
/// does not fail a statement whose data would fit.
fn reserve_and_extend<T: Copy>(values: &mut Vec<T>, more: &[T], reserved: &MemoryReservation) -> Result<()> {
    let missing = (values.len() + more.len()).saturating_sub(values.capacity());
    if missing > 0 {
        let mut grown = missing.max(values.capacity() / 2);
        let held = values.capacity();
        while let Err(refusal) = reserved.try_grow((held + grown) * size_of::<T>()) {
            if grown == missing {
                return Err(from_datafusion(refusal));
            }
            grown = missing.max(grown / 2);
        }
        values.reserve_exact(values.capacity() - values.len() + grown);
        reserved.shrink(held * size_of::<T>());
    }
    values.extend_from_slice(more);
    Ok(())
}

#[cfg(test)]
mod tests {
    use datafusion::execution::memory_pool::{GreedyMemoryPool, MemoryConsumer, MemoryPool};

    use super::*;

    #[test]
    fn half_of_pool_fits_for_any_batch_sizes() {
        for first in 1..=100 {
            let pool: Arc<dyn MemoryPool> = Arc::new(GreedyMemoryPool::new(200));
            let mut values = Vec::<u8>::new();
            let reserved = MemoryConsumer::new("keys").register(&pool);
            reserve_and_extend(&mut values, &vec![0; first], &reserved).expect("there is room");
            for _ in first..100 {
                reserve_and_extend(&mut values, &[0], &reserved)
                    .unwrap_or_else(|error| panic!("after {first} at once: {error}"));
            }
            assert_eq!((values.len(), reserved.size()), (100, values.capacity()));
            reserve_and_extend(&mut values, &[0; 101], &reserved).expect_err("more than there is");
        }
    }
}
