//! Entry batches: log entries that still refer to their tables by name. This module encodes them for the leader, and
//! splits a shard batch (one vgroup's portion of a write) into them.
//!
//! The leader translates the names to sids ([`super::resolve`]). Each entry batch becomes its own log entry, so a shard
//! batch larger than [`ENTRY_BATCH_BYTES_MAX`] is not atomic.

use std::collections::BTreeMap;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::DataType as Arrow;
use bytes::Bytes;
use model::Name;
use model::command::{Chunk, Operation, Stamp, TableCreation, Target};
use model::watch::{WatchAction, WatchOp};
use model::write::{Keys, WriteColumn};
use serde::{Deserialize, Serialize};
use storage::entry::{Item, Rows, encode_items};

/// The maximum estimated size of an entry batch. Its entry must stay below the log's limit of 8 MiB.
pub(crate) const ENTRY_BATCH_BYTES_MAX: usize = 6 << 20;

/// The contents of one log entry, before the leader has resolved its table names.
#[derive(Clone, Debug)]
pub(crate) struct EntryBatch {
    pub(crate) stamp: Stamp,
    pub(crate) database: model::DatabaseId,
    pub(crate) epoch: u64,
    pub(crate) steps: Vec<BatchStep>,
    /// The locks that the leader must still have. The lease is sent beside the encoded batch.
    pub(crate) lease: Option<model::lock::LeaseId>,
}

/// One operation of an entry batch, which still refers to its tables by name.
///
/// The meaning of `names` depends on the operation:
/// - [`Operation::Write`]: the names of the targets, in order. A [`Target::Create`] may be created. A
///   [`Target::Existing`] must exist, and its ids are not filled in yet.
/// - [`Operation::DeleteRange`]: the tables to delete from. Empty means all tables.
/// - [`Operation::DeleteKeys`]: the dictionary that its `sids` index into.
#[derive(Clone, Debug)]
pub(crate) struct BatchStep {
    pub(crate) operation: Operation,
    pub(crate) names: Vec<Name>,
    /// For an [`Operation::Write`], the rows to write, as indexes into its column arrays. `None` means all rows.
    ///
    /// When a statement writes to several vgroups, they all share the same column arrays, and each selects its own
    /// rows. The selection does not apply to the write's keys and table ordinals, which are already filtered.
    pub(crate) selection: Option<Vec<u32>>,
}

impl BatchStep {
    /// Creates a step for `operation` on the tables in `names`. If the operation is a write, all its rows are selected.
    pub(crate) fn new(operation: Operation, names: Vec<Name>) -> Self {
        Self { operation, names, selection: None }
    }

    /// Returns whether this step checks the generation of a stream's runner. Every entry of its write must repeat it.
    pub(crate) fn is_fence(&self) -> bool {
        matches!(&self.operation, Operation::Watch(WatchOp { action: WatchAction::Fence(_), .. }))
    }

    /// Returns whether `names` has an entry for every table that the operation refers to. A step that fails this check
    /// would produce a log entry that no replica can read.
    fn has_all_names(&self) -> bool {
        match &self.operation {
            Operation::Write(chunk) => chunk.targets.len() == self.names.len(),
            Operation::DeleteKeys { sids, .. } => sids.iter().all(|sid| (sid.0 as usize) < self.names.len()),
            _ => true,
        }
    }

    /// Returns this operation as input for the log entry encoder, with its table names not yet resolved to ids.
    fn item(&self) -> Item<'_> {
        match &self.operation {
            Operation::Write(chunk) => self.write_item(chunk, &chunk.targets),
            other => Item::Other(other),
        }
    }

    /// Returns the input for the log entry encoder that writes this step's selected rows of `chunk` to the tables in
    /// `targets`.
    pub(crate) fn write_item<'a>(&'a self, chunk: &'a Chunk, targets: &'a [Target]) -> Item<'a> {
        Item::Rows(Rows { chunk, targets, picked: self.selection.as_deref() })
    }
}

/// The form in which an [`EntryBatch`] is sent to the leader: the table names of each operation, and the encoded log
/// entry.
#[derive(Serialize, Deserialize)]
struct EncodedBatch {
    names: Vec<Vec<Name>>,
    entry: Vec<u8>,
}

impl EntryBatch {
    /// Encodes the batch for sending to the leader.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let items: Vec<Item<'_>> = self.steps.iter().map(BatchStep::item).collect();
        let entry = encode_items(self.stamp, self.database, self.epoch, &items);
        let names = self.steps.iter().map(|step| step.names.clone()).collect();
        crate::codec::encode(&EncodedBatch { names, entry: entry.to_vec() }).to_vec()
    }

    /// Decodes a batch that [`EntryBatch::encode`] wrote, and checks that all of its tables have names.
    pub(crate) fn decode(bytes: &[u8]) -> std::io::Result<Self> {
        let EncodedBatch { names, entry } = crate::codec::decode(bytes)?;
        let entry = storage::entry::decode(Bytes::from(entry)).map_err(std::io::Error::other)?;
        if names.len() != entry.operations.len() {
            return Err(std::io::Error::other(
                "invalid write batch: the number of table name lists differs from the number of operations",
            ));
        }
        let steps = names.into_iter().zip(entry.operations);
        let steps: Vec<BatchStep> = steps.map(|(names, operation)| BatchStep::new(operation, names)).collect();
        if !steps.iter().all(BatchStep::has_all_names) {
            return Err(std::io::Error::other("invalid write batch: some rows have no table name"));
        }
        Ok(Self { stamp: entry.stamp, database: entry.database, epoch: entry.epoch, steps, lease: None })
    }
}

/// Divides the operations of a write to one vgroup into groups of at most `bytes_max` estimated bytes. Each group
/// becomes one log entry.
pub(crate) fn split_into_entries(steps: Vec<BatchStep>, bytes_max: usize) -> Vec<Vec<BatchStep>> {
    let mut parts = Vec::new();
    let mut current_part = Vec::new();
    let mut current_bytes = 0;
    let fence = steps.first().filter(|step| step.is_fence()).cloned();
    for step in steps.into_iter().flat_map(|step| split_step(step, bytes_max)) {
        let bytes = step_bytes(&step);
        if !current_part.is_empty() && current_bytes + bytes > bytes_max {
            parts.push(std::mem::take(&mut current_part));
            current_part.extend(fence.clone());
            current_bytes = 0;
        }
        current_bytes += bytes;
        current_part.push(step);
    }
    if !current_part.is_empty() {
        parts.push(current_part);
    }
    parts
}

/// Halves a step repeatedly until each piece has at most `bytes_max` bytes. A step that cannot be halved is returned as
/// it is.
fn split_step(step: BatchStep, bytes_max: usize) -> Vec<BatchStep> {
    if step_bytes(&step) <= bytes_max {
        return vec![step];
    }
    let BatchStep { operation, names, selection: picked } = step;
    let halves = match operation {
        Operation::Write(chunk) if chunk.keys.len() > 1 => {
            let rows = chunk.keys.len();
            let middle = chunk.keys.len() / 2;
            let part = |from, rows| slice_rows(&chunk, &names, picked.as_deref(), from, rows);
            vec![part(0, middle), part(middle, rows - middle)]
        }
        Operation::CreateTables { suid, mut tables, if_not_exists } if tables.len() > 1 => {
            let rest = tables.split_off(tables.len() / 2);
            [tables, rest]
                .map(|tables| BatchStep::new(Operation::CreateTables { suid, tables, if_not_exists }, vec![]))
                .into()
        }
        Operation::DeleteKeys { suid, mut sids, mut keys, mut second_keys, counted } if keys.len() > 1 => {
            let middle = keys.len() / 2;
            let second_half =
                (sids.split_off(middle), keys.split_off(middle), second_keys.split_off(second_keys.len() / 2));
            [(sids, keys, second_keys), second_half]
                .map(|(sids, keys, second_keys)| {
                    BatchStep::new(Operation::DeleteKeys { suid, sids, keys, second_keys, counted }, names.clone())
                })
                .into()
        }
        operation => return vec![BatchStep { operation, names, selection: picked }],
    };
    halves.into_iter().flat_map(|half| split_step(half, bytes_max)).collect()
}

/// Returns a write of `rows` consecutive rows of `chunk`, starting at row index `from`. It lists only the tables that
/// those rows belong to.
fn slice_rows(chunk: &Chunk, names: &[Name], picked: Option<&[u32]>, from: usize, rows: usize) -> BatchStep {
    // Renumber the tables in the order of their first rows. A write to a single table has no ordinals.
    let mut new_ordinals = BTreeMap::new();
    let mut ordinals = Vec::new();
    if chunk.ordinals.is_empty() {
        new_ordinals.insert(0, 0);
    } else {
        for ordinal in &chunk.ordinals[from..from + rows] {
            let next = new_ordinals.len() as u32;
            ordinals.push(*new_ordinals.entry(*ordinal).or_insert(next));
        }
    }
    let mut order: Vec<(u32, u32)> = new_ordinals.into_iter().map(|(old, new)| (new, old)).collect();
    order.sort_unstable();
    if order.len() == 1 {
        ordinals.clear();
    }

    let targets = order.iter().map(|(_, old)| chunk.targets[*old as usize].clone()).collect();
    let names = order.iter().map(|(_, old)| names[*old as usize].clone()).collect();
    let keys = match &chunk.keys {
        Keys::Given(keys) => Keys::Given(keys[from..from + rows].to_vec()),
        Keys::Assigned(_) => Keys::Assigned(rows),
    };
    let slice_column = |column: &WriteColumn| WriteColumn {
        id: column.id,
        data_type: column.data_type,
        values: column.values.slice(from, rows),
        absent: column.absent.as_ref().map(|absent| absent.slice(from, rows)),
    };
    // With a row selection, only the selection is sliced and the columns stay whole.
    let columns =
        if picked.is_some() { chunk.columns.clone() } else { chunk.columns.iter().map(slice_column).collect() };
    let chunk = Chunk { suid: chunk.suid, version: chunk.version, targets, ordinals, keys, columns };
    BatchStep {
        operation: Operation::Write(chunk),
        names,
        selection: picked.map(|picked| picked[from..from + rows].to_vec()),
    }
}

/// Estimates the encoded size of some steps, in bytes.
pub(crate) fn estimate_bytes(steps: &[BatchStep]) -> u64 {
    steps.iter().map(step_bytes).sum::<usize>() as u64
}

/// Estimates the encoded size of a step, in bytes.
fn step_bytes(step: &BatchStep) -> usize {
    let creation =
        |creation: &TableCreation| 32 + creation.name.len() + model::schema::estimate_tag_bytes(&creation.tags);
    match &step.operation {
        Operation::Write(chunk) => {
            let target = |target: &Target| match target {
                Target::Existing { .. } => 16,
                Target::Create(created) => creation(created),
            };
            let targets: usize = chunk.targets.iter().map(target).sum();
            let picked = step.selection.as_deref();
            let columns: usize = chunk.columns.iter().map(|column| array_bytes(&column.values, picked)).sum();
            targets + columns + chunk.keys.len() * 8 + chunk.ordinals.len() * 4
        }
        Operation::CreateTables { tables, .. } => tables.iter().map(creation).sum(),
        Operation::DropTables { names, .. } => names.iter().map(|name| name.len() + 8).sum(),
        Operation::DeleteKeys { keys, second_keys, .. } => {
            keys.len() * 12 + second_keys.iter().map(|key| key.bytes()).sum::<usize>()
        }
        Operation::DropRelation { .. } | Operation::SetTags { .. } | Operation::DeleteRange { .. } => 64,
        Operation::ReaderAck(_)
        | Operation::SourcePosition(_)
        | Operation::Replication(_)
        | Operation::Cold(_)
        | Operation::Layout(_)
        | Operation::Watch(_) => 64,
    }
}

/// Estimates the size of the `picked` rows of an array, or of all rows, in bytes.
fn array_bytes(array: &ArrayRef, picked: Option<&[u32]>) -> usize {
    let Some(rows) = picked else {
        return array.to_data().get_slice_memory_size().unwrap_or_else(|_| array.get_array_memory_size());
    };
    let variable_bytes = match array.data_type() {
        Arrow::Utf8 => rows.iter().map(|row| array.as_string::<i32>().value_length(*row as usize) as usize).sum(),
        Arrow::Binary => rows.iter().map(|row| array.as_binary::<i32>().value_length(*row as usize) as usize).sum(),
        _ => 0,
    };
    // Types without a fixed byte width count as four bytes, which is the size of a text offset.
    let fixed_bytes = array.data_type().primitive_width().unwrap_or(4);
    variable_bytes + rows.len() * fixed_bytes + rows.len() / 8
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Arc;

    use arrow::array::Int32Array;
    use arrow::buffer::BooleanBuffer;
    use arrow::datatypes::Int32Type;
    use model::{ColumnId, DataType, Sid, Suid};

    use super::*;

    /// Builds a write of rows `0..rows` that cycles through tables t0, t1, …. The value of every third row is absent.
    pub(crate) fn step(rows: i64, tables: u32) -> BatchStep {
        let names: Vec<Name> = (0..tables).map(|table| format!("t{table}").into()).collect();
        let absent = BooleanBuffer::from_iter((0..rows).map(|row| row % 3 == 0));
        let chunk = Chunk {
            suid: Suid(1),
            version: 1,
            targets: names.iter().map(|_| Target::Existing { uid: 0, sid: Sid(0) }).collect(),
            ordinals: (0..rows).map(|row| row as u32 % tables).collect(),
            keys: Keys::Given((0..rows).collect()),
            columns: vec![WriteColumn {
                id: ColumnId(1),
                data_type: DataType::Int,
                values: Arc::new(Int32Array::from_iter_values((0..rows).map(|row| row as i32))),
                absent: Some(absent),
            }],
        };
        BatchStep::new(Operation::Write(chunk), names)
    }

    /// Returns the table, key and value of every row in some entry batches.
    pub(crate) fn rows(parts: &[Vec<BatchStep>]) -> Vec<(String, i64, Option<i32>)> {
        let mut found = Vec::new();
        for step in parts.iter().flatten() {
            let Operation::Write(chunk) = &step.operation else { panic!("{step:?}") };
            let Keys::Given(keys) = &chunk.keys else { panic!("{chunk:?}") };
            // Encoding may have narrowed the integer type.
            let values = arrow::compute::cast(&chunk.columns[0].values, &Arrow::Int32).expect("whole numbers");
            let values = values.as_primitive::<Int32Type>();
            let absent = chunk.columns[0].absent.as_ref().expect("some are absent");
            for (row, key) in keys.iter().enumerate() {
                let table = chunk.ordinals.get(row).map_or(0, |ordinal| *ordinal as usize);
                let cell = step.selection.as_ref().map_or(row, |picked| picked[row] as usize);
                let value = (!absent.value(cell)).then(|| values.value(cell));
                found.push((step.names[table].to_string(), *key, value));
            }
        }
        found
    }

    #[test]
    fn splitting_preserves_rows_and_order() {
        for tables in [1, 2, 7] {
            let whole = rows(&[vec![step(1000, tables)]]);
            for bytes_max in [1, 100, 5000, 1 << 20] {
                let parts = split_into_entries(vec![step(600, tables), step(1000, tables)], bytes_max);
                let mut all = rows(&parts);
                let second = all.split_off(600);
                assert_eq!(second, whole, "{tables} tables, {bytes_max} bytes");
                assert_eq!(all, whole[..600], "{tables} tables, {bytes_max} bytes");
                for part in &parts {
                    let bytes: usize = part.iter().map(step_bytes).sum();
                    let rows = |step: &BatchStep| match &step.operation {
                        Operation::Write(chunk) => chunk.keys.len(),
                        _ => 0,
                    };
                    let alone = part.len() == 1 && rows(&part[0]) == 1;
                    assert!(bytes <= bytes_max || alone, "{bytes} bytes");
                }
            }
        }
    }

    #[test]
    fn every_entry_of_a_fenced_write_is_fenced() {
        let watcher = model::watch::WatcherId { source: Suid(2), owner: Suid(1), group: None };
        let fence =
            WatchOp { watcher, hashes: model::replication::pair::HashRange::ALL, action: WatchAction::Fence(1) };
        let parts = split_into_entries(vec![BatchStep::new(Operation::Watch(fence), Vec::new()), step(1000, 3)], 5000);
        assert!(parts.len() > 2 && parts.iter().all(|part| part[0].is_fence()));
    }

    #[test]
    fn entry_batch_round_trips() {
        let delete = Operation::DeleteKeys {
            suid: Suid(1),
            sids: vec![Sid(1)],
            keys: vec![5],
            counted: 0,
            second_keys: Vec::new(),
        };
        let names = vec!["a".into(), "b".into()];
        let steps = vec![step(10, 3), BatchStep::new(delete, names)];
        let stamp = Stamp { hlc: 0, origin: 0, writer: 1 << 70, seq: 9 };
        let part = EntryBatch { stamp, database: model::DatabaseId(3), epoch: 4, steps, lease: None };
        let back = EntryBatch::decode(&part.encode()).expect("decodes");
        assert_eq!((back.stamp, back.database, back.epoch), (part.stamp, part.database, part.epoch));
        assert_eq!(rows(&[back.steps[..1].to_vec()]), rows(&[part.steps[..1].to_vec()]));
        assert_eq!(back.steps[1].names, part.steps[1].names);
        assert!(EntryBatch::decode(&part.encode()[..20]).is_err());
        // Rows and deletes whose tables have no name are rejected.
        for step in 0..2 {
            let mut fewer = part.clone();
            fewer.steps[step].names.pop();
            EntryBatch::decode(&fewer.encode()).expect_err("a name is missing");
        }
    }
}
