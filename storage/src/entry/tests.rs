//! Tests that log entries round-trip, that their columns borrow from the log's bytes, and that damage is detected.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, Int64Array, UInt32Array, UInt64Array};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType as Arrow, TimeUnit};
use model::command::{Stamp, TableCreation, Target as Table};
use model::time::TimeRange;
use model::write::WriteColumn;
use model::{ColumnId, DataType, DatabaseId, Precision, Sid, Suid, Value};
use proptest::prelude::*;

use super::*;
use crate::codec::tests::{TYPES, bits, cells, column};
use crate::vnode::{as_type, if_any_set};

fn creation(uid: u64) -> TableCreation {
    let tags = vec![(ColumnId(1), Value::Text("Køge".to_owned())), (ColumnId(2), Value::Decimal(-5))];
    TableCreation { name: format!("d{uid}").into(), uid, tags }
}

/// Returns one of each operation that has no rows.
fn small_operations() -> Vec<Operation> {
    let suid = Suid(4);
    let range = TimeRange { min: i64::MIN, max: 7 };
    let text = vec![(ColumnId(3), Value::Float(2.5)), (ColumnId(4), Value::Null)];
    vec![
        Operation::CreateTables { suid, tables: vec![creation(1), creation(u64::MAX)], if_not_exists: true },
        Operation::DropTables { suid, names: vec!["a".to_owned(), String::new()] },
        Operation::DropRelation { suid },
        Operation::SetTags { suid, name: "d1".to_owned(), values: text },
        Operation::DeleteRange { suid, sids: Some(vec![Sid(1), Sid(u32::MAX)]), range, counted: 3 },
        Operation::DeleteRange { suid, sids: None, range, counted: 0 },
        Operation::DeleteKeys {
            suid,
            sids: vec![Sid(1), Sid(2)],
            keys: vec![i64::MIN, 5],
            counted: 2,
            second_keys: Vec::new(),
        },
    ]
}

fn entry(operations: Vec<Operation>) -> Entry {
    let stamp = Stamp { hlc: 1 << 60, origin: 2, writer: u128::MAX - 1, seq: 9 };
    Entry { stamp, database: DatabaseId(3), epoch: 5, operations }
}

fn chunk(rows: usize, kinds: &[(usize, u8, u8, u8)], assigned: bool, skip: usize, seed: u64) -> Chunk {
    let column = |(at, &(kind, shape, null, gone)): (usize, &(usize, u8, u8, u8))| {
        let seed = seed ^ at as u64;
        let nulls = (null > 0).then(|| NullBuffer::new(!&bits(rows + skip, null, seed ^ 1)));
        let values = column(TYPES[kind], shape, rows + skip, nulls, seed).slice(skip, rows);
        let absent = (gone > 2).then(|| bits(rows + skip, gone, seed ^ 2).slice(skip, rows));
        WriteColumn { id: ColumnId(at as u16 + 1), data_type: TYPES[kind], values, absent }
    };
    Chunk {
        suid: Suid(8),
        version: 2,
        targets: match seed % 3 {
            0 => vec![Table::Existing { uid: 6, sid: Sid(5) }, Table::Create(creation(7).into())],
            1 => vec![Table::Existing { uid: u64::MAX, sid: Sid(0) }, Table::Existing { uid: 0, sid: Sid(u32::MAX) }],
            _ => vec![Table::Existing { uid: seed, sid: Sid(700) }, Table::Existing { uid: seed, sid: Sid(5) }],
        },
        ordinals: if seed.is_multiple_of(2) { Vec::new() } else { (0..rows).map(|row| row as u32 % 2).collect() },
        keys: if assigned { Keys::Assigned(rows) } else { Keys::Given((0..rows as i64).map(|row| row * -7).collect()) },
        columns: kinds.iter().enumerate().map(column).collect(),
    }
}

/// Formats the whole contents of an entry as comparable lines.
fn format_entry(entry: &Entry) -> Vec<String> {
    let mut said = vec![format!("{:?} {} {}", entry.stamp, entry.database, entry.epoch)];
    for operation in &entry.operations {
        let Operation::Write(chunk) = operation else {
            said.push(format!("{operation:?}"));
            continue;
        };
        let Chunk { suid, version, targets, ordinals, keys, columns } = chunk;
        said.push(format!("{suid} {version} {targets:?} {ordinals:?} {keys:?}"));
        for WriteColumn { id, data_type, values, absent } in columns {
            let absent: Option<Vec<bool>> = absent.as_ref().map(|absent| absent.iter().collect());
            // Integers may be stored in a narrower type.
            let precision = match values.data_type() {
                Arrow::Timestamp(TimeUnit::Microsecond, _) => Precision::Micro,
                Arrow::Timestamp(TimeUnit::Nanosecond, _) => Precision::Nano,
                _ => Precision::Milli,
            };
            let values = as_type(values, &data_type.arrow(precision));
            said.push(format!("{id} {data_type} {:?} {absent:?} {:?}", values.data_type(), cells(&values, None)));
        }
    }
    said
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// Entries round-trip with any columns, sliced or not, and at any memory alignment.
    #[test]
    fn entries_round_trip(
        rows in prop_oneof![0..20_usize, 1000..1030_usize], skip in 0..9_usize, assigned: bool, seed: u64,
        kinds in prop::collection::vec((0..TYPES.len(), 0..9_u8, 0..4_u8, 0..6_u8), 0..6), shift in 0..9_usize,
    ) {
        let mut operations = small_operations();
        operations.insert(2, Operation::Write(chunk(rows, &kinds, assigned, skip, seed)));
        operations.push(Operation::Write(chunk(1, &kinds, !assigned, 0, seed)));
        let entry = entry(operations);
        let bytes = encode(&entry);
        prop_assert_eq!(bytes.len() % 8, 0);
        let shifted = Bytes::from([vec![0; shift], bytes.to_vec()].concat()).slice(shift..);
        prop_assert_eq!(format_entry(&decode(shifted).unwrap()), format_entry(&entry));
        prop_assert_eq!(encode(&decode(bytes.clone()).unwrap()).len(), bytes.len());
    }

    /// Encoding selected rows gives the same entry as encoding a chunk with only those rows.
    #[test]
    fn selected_rows_encode_like_a_filtered_chunk(
        rows in 1..60_usize, skip in 0..9_usize, seed: u64,
        picks in prop::collection::vec(any::<prop::sample::Index>(), 0..50),
        kinds in prop::collection::vec((0..TYPES.len(), 0..9_u8, 0..4_u8, 0..6_u8), 0..6),
    ) {
        let picked: Vec<u32> = picks.iter().map(|pick| pick.index(rows) as u32).collect();
        let all = chunk(rows, &kinds, false, skip, seed);
        let few = Chunk { columns: all.columns.clone(), ..chunk(picked.len(), &[], false, 0, seed) };
        let column = |column: &WriteColumn| {
            let values = arrow::compute::take(&column.values, &UInt32Array::from(picked.clone()), None).unwrap();
            let absent = column.absent.as_ref();
            let absent = absent.map(|absent| picked.iter().map(|row| absent.value(*row as usize)).collect());
            WriteColumn { values, absent: absent.and_then(if_any_set), ..column.clone() }
        };
        let alone = Chunk { columns: all.columns.iter().map(column).collect(), ..few.clone() };
        let Entry { stamp, database, epoch, .. } = entry(Vec::new());
        let rows = Rows { chunk: &few, targets: &few.targets, picked: Some(&picked) };
        let bytes = encode_items(stamp, database, epoch, &[Item::Rows(rows)]);
        prop_assert_eq!(format_entry(&decode(bytes).unwrap()), format_entry(&entry(vec![Operation::Write(alone)])));
    }

    /// Damage causes an error or a different entry, but no panic. Truncation is always detected.
    #[test]
    fn damage_never_panics(
        kinds in prop::collection::vec((0..TYPES.len(), 0..9_u8, 0..4_u8, 0..6_u8), 1..4), seed: u64,
        flips in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..3), cut: prop::sample::Index,
    ) {
        let mut operations = small_operations();
        operations.push(Operation::Write(chunk(20, &kinds, false, 3, seed)));
        let bytes = encode(&entry(operations));
        // Truncating only the padding may go unnoticed, which is harmless.
        prop_assert!(decode(bytes.slice(..cut.index(bytes.len() - 7))).is_err());
        let mut damaged = bytes.to_vec();
        for (at, mask) in flips {
            let at = at.index(damaged.len());
            damaged[at] ^= mask;
        }
        if let Ok(entry) = decode(Bytes::from(damaged)) {
            format_entry(&entry);
        }
    }
}

#[test]
fn columns_are_slices_of_the_entry() {
    let kinds: Vec<(usize, u8, u8, u8)> = (0..TYPES.len()).map(|kind| (kind, 7, 0, 0)).collect();
    let bytes = encode(&entry(vec![Operation::Write(chunk(100, &kinds, false, 0, 1))]));
    let start = bytes.as_ptr() as usize;
    let end = bytes.as_ptr() as usize + bytes.len();
    let decoded = decode(bytes.clone()).unwrap();
    let Operation::Write(chunk) = &decoded.operations[0] else { panic!("rows came back as something else") };
    for column in &chunk.columns {
        for buffer in column.values.to_data().buffers() {
            let inside = (start..end).contains(&(buffer.as_ptr() as usize));
            let wide = matches!(column.data_type, DataType::Decimal(..));
            assert!(inside || wide, "column {} of type {} was copied", column.id, column.data_type);
        }
    }
}

/// An integer column uses the narrowest width that holds its values, including at the boundaries.
#[test]
fn integers_use_the_narrowest_width() {
    let width = |data_type, values: ArrayRef| {
        let rows = values.len();
        let columns = vec![WriteColumn { id: ColumnId(1), data_type, values, absent: None }];
        let chunk = Chunk { columns, ..chunk(rows, &[], false, 0, 0) };
        let bytes = encode(&entry(vec![Operation::Write(chunk)]));
        let decoded = decode(bytes).unwrap();
        let Operation::Write(chunk) = &decoded.operations[0] else { panic!("rows came back as something else") };
        chunk.columns[0].values.data_type().primitive_width().unwrap()
    };
    for (most, bytes) in [(i64::from(i8::MAX), 1), (i64::from(i16::MAX), 2), (i64::from(i32::MAX), 4)] {
        for (value, bytes) in [(most, bytes), (-most - 1, bytes), (most + 1, 2 * bytes), (-most - 2, 2 * bytes)] {
            let values = Arc::new(Int64Array::from(vec![Some(0), None, Some(value)]));
            assert_eq!(width(DataType::BigInt, values), bytes, "{value}");
        }
    }
    for (most, bytes) in [(u64::from(u8::MAX), 1), (u64::from(u16::MAX), 2), (u64::from(u32::MAX), 4)] {
        for (value, bytes) in [(most, bytes), (most + 1, 2 * bytes)] {
            assert_eq!(width(DataType::UBigInt, Arc::new(UInt64Array::from(vec![0, value]))), bytes, "{value}");
        }
    }
    for value in [i64::MIN, i64::MAX] {
        assert_eq!(width(DataType::BigInt, Arc::new(Int64Array::from(vec![value]))), 8);
    }
}

/// Builds an entry of format 1 by hand. It stores every number at the full width of its type.
#[test]
fn entries_of_the_first_format_are_read() {
    let stamp = entry(Vec::new()).stamp;
    let targets = vec![Table::Existing { uid: 6, sid: Sid(5) }, Table::Create(creation(7).into())];
    let column = (ColumnId(1), DataType::BigInt, Precision::Milli, true, false, 0_u64);
    let chunk = (Suid(8), 2_u32, &targets, true, (0_u32, 3_u64), vec![column]);
    // The variants are Write and DropTables.
    let operations = (2_u8, (0_u32, chunk), (2_u32, (Suid(4), vec!["a"])));
    let head = postcard::to_vec(&(stamp, DatabaseId(3), 5_u64, operations)).unwrap();
    let mut bytes = [&[1, 0, 0, 0][..], &(head.len() as u32).to_le_bytes(), &head].concat();
    let pad = |bytes: &mut Vec<u8>| bytes.resize(bytes.len().next_multiple_of(8), 0);
    pad(&mut bytes);
    [0_u32, 1, 0].iter().for_each(|ordinal| bytes.extend(ordinal.to_le_bytes()));
    pad(&mut bytes);
    [-7_i64, 0, i64::MAX].iter().for_each(|key| bytes.extend(key.to_le_bytes()));
    bytes.push(0b101);
    pad(&mut bytes);
    [1_i64, 0, -3].iter().for_each(|value| bytes.extend(value.to_le_bytes()));
    let values = Arc::new(Int64Array::from(vec![Some(1), None, Some(-3)]));
    let chunk = Chunk {
        suid: Suid(8),
        version: 2,
        targets,
        ordinals: vec![0, 1, 0],
        keys: Keys::Given(vec![-7, 0, i64::MAX]),
        columns: vec![WriteColumn { id: ColumnId(1), data_type: DataType::BigInt, values, absent: None }],
    };
    let drop = Operation::DropTables { suid: Suid(4), names: vec!["a".to_owned()] };
    let expected = entry(vec![Operation::Write(chunk), drop]);
    assert_eq!(format_entry(&decode(Bytes::from(bytes)).unwrap()), format_entry(&expected));
}

/// Builds an entry of format 2 by hand. Unlike format 3, it lists the tables in the head.
#[test]
fn entries_of_the_second_format_are_read() {
    let stamp = entry(Vec::new()).stamp;
    let targets = vec![Table::Existing { uid: 6, sid: Sid(5) }];
    let column = (ColumnId(1), DataType::BigInt, Precision::Milli, false, false, 0_u64, 1_u8);
    let keys = (0_u32, 2_u64, 1000_i64, 1_u8);
    let chunk = (Suid(8), 2_u32, &targets, 0_u8, keys, vec![column]);
    let head = postcard::to_vec(&(stamp, DatabaseId(3), 5_u64, (1_u8, (0_u32, chunk)))).unwrap();
    let mut bytes = [&[2, 0, 0, 0][..], &(head.len() as u32).to_le_bytes(), &head].concat();
    for buffer in [[0, 5], [7, 0xff]] {
        bytes.resize(bytes.len().next_multiple_of(8), 0);
        bytes.extend(buffer);
    }
    bytes.resize(bytes.len().next_multiple_of(8), 0);
    let columns = vec![WriteColumn {
        id: ColumnId(1),
        data_type: DataType::BigInt,
        values: Arc::new(Int64Array::from(vec![7, -1])),
        absent: None,
    }];
    let keys = Keys::Given(vec![1000, 1005]);
    let chunk = Chunk { suid: Suid(8), version: 2, targets, ordinals: Vec::new(), keys, columns };
    let written = decode(encode(&entry(vec![Operation::Write(chunk)]))).unwrap();
    assert_eq!(format_entry(&decode(Bytes::from(bytes)).unwrap()), format_entry(&written));
}

#[test]
fn newer_entry_format_is_rejected() {
    let mut bytes = encode(&entry(Vec::new())).to_vec();
    bytes[0] = FORMAT + 1;
    let error = decode(Bytes::from(bytes)).unwrap_err();
    let newer = FORMAT + 1;
    assert_eq!(
        error.to_string(),
        format!("log entry has format version {newer}, but this server supports only versions up to {FORMAT}")
    );
}
