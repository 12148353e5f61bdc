//! UPDATE and DELETE of rows that the same transaction has inserted into a plain table.
//!
//! Such a row has no id until it is applied at COMMIT. Until then, the n-th row that the transaction inserts into a
//! relation has the temporary id [`UNCOMMITTED_ROW_ID`] + n, which its reads return and its changes refer to.
//! [`merge_changes`] applies those changes to the buffered rows before they are proposed, so that proposed changes
//! refer only to stored rows.

use std::collections::HashMap;

use datafusion::arrow::array::{ArrayRef, BooleanArray, new_null_array};
use datafusion::arrow::buffer::BooleanBuffer;
use datafusion::arrow::compute::{filter, interleave};
use model::write::{Change, Keys, RowBatch, UNCOMMITTED_ROW_ID, WriteColumn};
use model::{Result, Suid, error};

/// Tracks one batch of rows that the open transaction has inserted, so that its later updates and deletes can be
/// applied to them.
struct InsertedRows {
    /// The index of the insert in the list of changes to be committed.
    change_index: usize,
    /// The temporary row id of the batch's first row. The other rows follow consecutively. Permanent ids are assigned
    /// at COMMIT.
    first_id: i64,
    /// For each inserted row, whether a later statement of the same transaction has deleted it.
    deleted: Vec<bool>,
}

/// The rows that a transaction inserts, by relation, in the order of their temporary ids.
#[derive(Default)]
struct UncommittedRows(HashMap<Suid, Vec<InsertedRows>>);

/// Folds a transaction's updates and deletes of rows that it inserted itself into those inserts. For example, an INSERT
/// followed by an UPDATE of that row becomes one INSERT of the final values. The remaining changes keep their order.
///
/// # Errors
///
/// `SerializationFailure` if the table was altered between the insert and the update.
pub(crate) fn merge_changes(changes: Vec<Change>) -> Result<Vec<Change>> {
    if !changes.iter().any(targets_uncommitted_rows) {
        return Ok(changes);
    }
    let mut uncommitted = UncommittedRows::default();
    let mut folded: Vec<Change> = Vec::with_capacity(changes.len());
    for change in changes {
        match change {
            Change::Rows(rows) => match &rows.keys {
                Keys::Assigned(count) => {
                    uncommitted.add(rows.suid, folded.len(), *count);
                    folded.push(Change::Rows(rows));
                }
                Keys::Given(keys) if keys.iter().any(|key| *key >= UNCOMMITTED_ROW_ID) => {
                    uncommitted.update(&rows, keys, &mut folded)?;
                    let stored = filter_rows(&rows, |row| keys[row] < UNCOMMITTED_ROW_ID)?;
                    folded.extend(stored.map(Change::Rows));
                }
                Keys::Given(_) => folded.push(Change::Rows(rows)),
            },
            Change::DeleteKeys { suid, mut ordinals, names, mut keys, second_keys } if second_keys.is_empty() => {
                for key in keys.iter().filter(|key| **key >= UNCOMMITTED_ROW_ID) {
                    uncommitted.delete(suid, *key);
                }
                let stored: Vec<bool> = keys.iter().map(|key| *key < UNCOMMITTED_ROW_ID).collect();
                let mut at = stored.iter();
                ordinals.retain(|_| at.next().is_none_or(|stored| *stored));
                keys.retain(|key| *key < UNCOMMITTED_ROW_ID);
                if !keys.is_empty() {
                    folded.push(Change::DeleteKeys { suid, ordinals, names, keys, second_keys });
                }
            }
            other => folded.push(other),
        }
    }
    uncommitted.remove_deleted(folded)
}

/// Returns whether a change refers to rows that the transaction has inserted.
fn targets_uncommitted_rows(change: &Change) -> bool {
    match change {
        Change::Rows(RowBatch { keys: Keys::Given(keys), .. }) | Change::DeleteKeys { keys, .. } => {
            keys.iter().any(|key| *key >= UNCOMMITTED_ROW_ID)
        }
        _ => false,
    }
}

impl UncommittedRows {
    fn add(&mut self, suid: Suid, at: usize, count: usize) {
        let inserts = self.0.entry(suid).or_default();
        // A scan's overlay numbers rows in the same way: consecutively over all rows that the transaction inserts into
        // the relation.
        let first = inserts.last().map_or(UNCOMMITTED_ROW_ID, |last| last.first_id + last.deleted.len() as i64);
        inserts.push(InsertedRows { change_index: at, first_id: first, deleted: vec![false; count] });
    }

    /// Finds the change that inserted the row with this temporary id, and the row's index within it.
    fn find(&mut self, suid: Suid, key: i64) -> Option<(&mut InsertedRows, usize)> {
        let inserts = self.0.get_mut(&suid)?;
        let at = inserts.partition_point(|added| added.first_id <= key).checked_sub(1)?;
        let row = usize::try_from(key - inserts[at].first_id).ok()?;
        (row < inserts[at].deleted.len()).then(|| (&mut inserts[at], row))
    }

    fn delete(&mut self, suid: Suid, key: i64) {
        if let Some((added, row)) = self.find(suid, key) {
            added.deleted[row] = true;
        }
    }

    /// Applies an UPDATE to rows that the same transaction inserted. `keys` are the ids of the updated rows, and `new`
    /// holds their new values. The rows are overwritten in `folded`, the list of changes to commit.
    fn update(&mut self, new: &RowBatch, keys: &[i64], folded: &mut [Change]) -> Result<()> {
        let mut pairs: HashMap<usize, Vec<(usize, usize)>> = HashMap::new();
        for (from, key) in keys.iter().enumerate().filter(|(_, key)| **key >= UNCOMMITTED_ROW_ID) {
            if let Some((added, to)) = self.find(new.suid, *key) {
                pairs.entry(added.change_index).or_default().push((to, from));
            }
        }
        for (at, pairs) in pairs {
            if let Some(Change::Rows(rows)) = folded.get_mut(at) {
                overwrite(rows, new, &pairs)?;
            }
        }
        Ok(())
    }

    /// Returns the changes `folded` without the rows that the transaction both inserted and deleted.
    fn remove_deleted(&self, folded: Vec<Change>) -> Result<Vec<Change>> {
        let mut deleted: HashMap<usize, &[bool]> = HashMap::new();
        for added in self.0.values().flatten().filter(|added| added.deleted.contains(&true)) {
            deleted.insert(added.change_index, &added.deleted);
        }
        let mut left = Vec::with_capacity(folded.len());
        for (at, change) in folded.into_iter().enumerate() {
            match (change, deleted.get(&at)) {
                (Change::Rows(rows), Some(deleted)) => {
                    left.extend(filter_rows(&rows, |row| !deleted[row])?.map(Change::Rows));
                }
                (change, _) => left.push(change),
            }
        }
        Ok(left)
    }
}

/// Overwrites cells of `rows` with those of `new`. Each pair `(to, from)` copies row `from` of `new` to row `to` of
/// `rows`.
fn overwrite(rows: &mut RowBatch, new: &RowBatch, pairs: &[(usize, usize)]) -> Result<()> {
    let altered = || error!(SerializationFailure, "another session altered an updated table: retry the transaction");

    for column in &new.columns {
        let given = |from: usize| column.absent.as_ref().is_none_or(|absent| !absent.value(from));
        let pairs = || pairs.iter().filter(|(_, from)| given(*from));
        let at = rows.columns.iter().position(|old| old.id == column.id);
        let old = at.map(|at| &rows.columns[at]);
        let nothing = new_null_array(column.values.data_type(), 1);
        // A column that the batch lacks counts as absent in every row.
        let (source, absent): (&ArrayRef, _) = match old {
            Some(old) if old.values.data_type() != column.values.data_type() => return Err(altered()),
            Some(old) => (&old.values, old.absent.as_ref()),
            None => (&nothing, None),
        };
        let mut cells: Vec<(usize, usize)> =
            (0..rows.rows()).map(|row| (0, if old.is_some() { row } else { 0 })).collect();
        let mut left_out: Vec<bool> =
            (0..rows.rows()).map(|row| absent.map_or(old.is_none(), |absent| absent.value(row))).collect();
        for (to, from) in pairs() {
            cells[*to] = (1, *from);
            left_out[*to] = false;
        }
        let values = interleave(&[source.as_ref(), column.values.as_ref()], &cells).map_err(model::Error::internal)?;
        let absent = left_out.contains(&true).then(|| BooleanBuffer::from(left_out));
        let merged = WriteColumn { id: column.id, data_type: column.data_type, values, absent };
        match at {
            Some(at) => rows.columns[at] = merged,
            None => rows.columns.push(merged),
        }
    }
    Ok(())
}

/// Returns the rows for which `keep` is true, or `None` if there are none.
fn filter_rows(rows: &RowBatch, keep: impl Fn(usize) -> bool) -> Result<Option<RowBatch>> {
    let mask: BooleanArray = (0..rows.rows()).map(|row| Some(keep(row))).collect();
    let count = mask.true_count();
    if count == 0 {
        return Ok(None);
    }
    let selected = |values: Vec<u32>| -> Vec<u32> {
        values.into_iter().enumerate().filter(|(row, _)| keep(*row)).map(|(_, value)| value).collect()
    };
    let columns = rows.columns.iter().map(|column| {
        let values = filter(&column.values, &mask).map_err(model::Error::internal)?;
        let absent = column
            .absent
            .as_ref()
            .map(|absent| absent.iter().enumerate().filter(|(row, _)| keep(*row)).map(|(_, absent)| absent).collect());
        Ok(WriteColumn { id: column.id, data_type: column.data_type, values, absent })
    });
    Ok(Some(RowBatch {
        suid: rows.suid,
        version: rows.version,
        tables: rows.tables.clone(),
        ordinals: selected(rows.ordinals.clone()),
        keys: match &rows.keys {
            Keys::Assigned(_) => Keys::Assigned(count),
            Keys::Given(keys) => {
                Keys::Given(keys.iter().enumerate().filter(|(row, _)| keep(*row)).map(|(_, key)| *key).collect())
            }
        },
        columns: columns.collect::<Result<_>>()?,
    }))
}
