//! The keys that a lookup asks for, and how stored keys are hashed and compared with them.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::{ArrowNativeType, DataType as Arrow};
use model::scan::{ColumnFilter, RowsRequest};
use model::types::interval;
use model::{ColumnId, Value};

use crate::codec::native_values;
use crate::vnode::read::segment::ScanColumn;
use crate::vnode::read::view::is_less;
use crate::vnode::values::{array_of, value_at};

/// The keys of a lookup, except those with a NULL.
pub(crate) struct KeySet {
    pub(crate) columns: Vec<ScanColumn>,
    /// The keys with their hashes, sorted by hash.
    keys: Vec<(u64, Vec<Value>)>,
}

impl KeySet {
    /// Hashes `keys`, each of which has a value for each of `columns`.
    pub(crate) fn new(request: &RowsRequest, columns: &[ColumnId], keys: &[Vec<Value>]) -> Self {
        let precision = request.precision;
        let to_scan_column = |id: &ColumnId| {
            let column = request.relation.columns.iter().find(|column| column.id == *id);
            ScanColumn::new(*id, column.expect("the planner takes key columns from the relation").data_type, precision)
        };
        let columns: Vec<ScanColumn> = columns.iter().map(to_scan_column).collect();
        let keys = keys.iter().filter(|key| key.len() == columns.len() && !key.contains(&Value::Null));
        let arrays: Vec<ArrayRef> = (0..columns.len())
            .map(|index| array_of(columns[index].data_type, precision, keys.clone().map(|key| &key[index])))
            .collect();
        let mut keys: Vec<_> = hash_rows(&arrays).into_iter().zip(keys.cloned()).collect();
        keys.sort_unstable_by_key(|(hash, _)| *hash);
        Self { columns, keys }
    }

    /// Returns the hash of each key.
    pub(crate) fn hashes(&self) -> impl Iterator<Item = u64> {
        self.keys.iter().map(|(hash, _)| *hash)
    }

    /// Returns the keys that have this hash.
    pub(crate) fn with_hash(&self, hash: u64) -> impl Iterator<Item = &[Value]> {
        let start = self.keys.partition_point(|(other, _)| *other < hash);
        self.keys[start..].iter().take_while(move |(other, _)| *other == hash).map(|(_, key)| key.as_slice())
    }

    /// Returns the smallest and the largest value of each column.
    pub(crate) fn bounds(&self) -> Vec<ColumnFilter> {
        let column_bounds = |(index, column): (usize, &ScanColumn)| {
            let values = || self.keys.iter().map(|(_, key)| &key[index]);
            let min = values().reduce(|min, value| if is_less(value, min) { value } else { min });
            let max = values().reduce(|max, value| if is_less(max, value) { value } else { max });
            ColumnFilter::between(column.id, min.cloned(), max.cloned())
        };
        self.columns.iter().enumerate().map(column_bounds).collect()
    }

    /// Returns a bitmap of the rows that have one of the keys. `arrays` holds the key columns of the rows.
    pub(crate) fn mask(&self, arrays: &[ArrayRef]) -> BooleanBuffer {
        let hashes = hash_rows(arrays);
        BooleanBuffer::collect_bool(hashes.len(), |row| {
            self.with_hash(hashes[row]).any(|key| {
                let stored =
                    arrays.iter().zip(&self.columns).map(|(array, column)| value_at(array, row, column.data_type));
                stored.zip(key).all(|(stored, value)| is_equal(&stored, value))
            })
        })
    }
}

fn is_equal(left: &Value, right: &Value) -> bool {
    left == right
        || matches!((left, right), (Value::Float(left), Value::Float(right)) if left.is_nan() && right.is_nan())
}

/// Hashes each row of `arrays`. Equal keys of the same types get equal hashes. A row with a NULL gets an arbitrary one.
pub(crate) fn hash_rows(arrays: &[ArrayRef]) -> Vec<u64> {
    let mut hashes = vec![0; arrays.first().map_or(0, |array| array.len())];
    for array in arrays {
        let hashes = hashes.as_mut_slice();
        match (array.data_type(), array.data_type().primitive_width()) {
            (Arrow::Boolean, _) => mix_column(hashes, array.as_boolean().values().iter().map(u64::from)),
            (Arrow::Utf8, _) => {
                mix_column(
                    hashes,
                    array.as_string::<i32>().iter().map(|text| hash_bytes(text.unwrap_or("").as_bytes())),
                );
            }
            (Arrow::Binary, _) => {
                mix_column(hashes, array.as_binary::<i32>().iter().map(|bytes| bytes.map_or(0, hash_bytes)))
            }
            (Arrow::Float32, _) => mix_numbers(hashes, array, |value: f32| float_bits(value.into())),
            (Arrow::Float64, _) => mix_numbers(hashes, array, float_bits),
            (Arrow::Interval(_), _) => {
                mix_numbers(hashes, array, |value| hash_bytes(&interval::length_nanos(value).to_le_bytes()))
            }
            (_, Some(1)) => mix_numbers::<u8>(hashes, array, u64::from),
            (_, Some(2)) => mix_numbers::<u16>(hashes, array, u64::from),
            (_, Some(4)) => mix_numbers::<u32>(hashes, array, u64::from),
            (_, Some(16)) => mix_numbers(hashes, array, |value: i128| hash_bytes(&value.to_le_bytes())),
            _ => mix_numbers(hashes, array, |value: u64| value),
        }
    }
    hashes
}

fn mix_numbers<T: ArrowNativeType>(hashes: &mut [u64], array: &ArrayRef, to_word: impl Fn(T) -> u64) {
    mix_column(hashes, native_values::<T>(array).iter().copied().map(to_word));
}

fn mix_column(hashes: &mut [u64], words: impl Iterator<Item = u64>) {
    for (hash, word) in hashes.iter_mut().zip(words) {
        *hash = mix(*hash, word);
    }
}

/// Adds a word to a hash, by multiplying with an odd constant and folding the two halves of the product.
fn mix(hash: u64, word: u64) -> u64 {
    let product = u128::from(hash ^ word) * 0x9e37_79b9_7f4a_7c15;
    (product >> 64) as u64 ^ product as u64
}

fn hash_bytes(bytes: &[u8]) -> u64 {
    bytes.chunks(8).fold(mix(0, bytes.len() as u64), |hash, chunk| {
        let mut word = [0; 8];
        word[..chunk.len()].copy_from_slice(chunk);
        mix(hash, u64::from_le_bytes(word))
    })
}

/// Returns the bits of a float, with one pattern for all NaNs. Adding zero turns -0 into 0.
fn float_bits(value: f64) -> u64 {
    if value.is_nan() { u64::MAX } else { (value + 0.0).to_bits() }
}
