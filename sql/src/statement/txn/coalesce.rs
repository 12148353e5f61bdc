//! Joins the small changes that a transaction makes to plain tables, because each of its scans goes through all of
//! them.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::compute::concat;
use model::write::{Change, Keys, RowBatch};
use model::{Error, Result, Suid};

/// The size in bytes from which a change is not worth copying.
const SMALL_BYTES_MAX: usize = 16 << 10;

/// The kinds of changes, in the order in which they can affect one row.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Kind {
    Insert,
    Update,
    Delete,
    Other,
}

fn kind_of(change: &Change) -> Kind {
    match change {
        Change::Rows(RowBatch { keys: Keys::Assigned(_), .. }) => Kind::Insert,
        Change::Rows(_) => Kind::Update,
        Change::DeleteKeys { .. } => Kind::Delete,
        _ => Kind::Other,
    }
}

/// Returns fewer changes with the same effect. Row ids are never reused, so a plain table's inserts can move before its
/// updates, and those before its deletes. Each change keeps the label of its first part.
pub(super) fn coalesce<L: Copy>(
    changes: &[(L, Arc<Change>)],
    is_plain: &dyn Fn(Suid) -> bool,
) -> Result<Vec<(L, Arc<Change>)>> {
    let mut is_joinable = HashMap::new();
    for (_, change) in changes {
        *is_joinable.entry(change.suid()).or_insert_with(|| is_plain(change.suid())) &= kind_of(change) != Kind::Other;
    }
    let group = |change: &Change| is_joinable[&change.suid()].then(|| (change.suid(), kind_of(change)));
    let mut sorted = changes.to_vec();
    sorted.sort_by_key(|(_, change)| group(change));
    let runs = sorted.chunk_by(|(_, left), (_, right)| {
        group(left).is_some() && group(left) == group(right) && fit_together(left, right)
    });
    runs.map(|run| Ok((run[0].0, join(&run.iter().map(|(_, change)| change).collect::<Vec<_>>())?))).collect()
}

fn fit_together(left: &Change, right: &Change) -> bool {
    let (Change::Rows(left), Change::Rows(right)) = (left, right) else {
        return left.bytes().max(right.bytes()) < SMALL_BYTES_MAX;
    };
    let is_simple =
        |rows: &RowBatch| rows.bytes() < SMALL_BYTES_MAX && rows.columns.iter().all(|column| column.absent.is_none());
    let shape = |rows: &RowBatch| rows.columns.iter().map(|column| (column.id, column.data_type)).collect::<Vec<_>>();
    is_simple(left) && is_simple(right) && left.version == right.version && shape(left) == shape(right)
}

/// Concatenates changes of one kind and shape. If a row is updated twice, the later values win.
fn join(parts: &[&Arc<Change>]) -> Result<Arc<Change>> {
    if let [only] = parts {
        return Ok(Arc::clone(only));
    }
    let mut ids = Vec::new();
    let mut batches = Vec::new();
    for part in parts {
        if let Change::Rows(RowBatch { keys: Keys::Given(keys), .. }) | Change::DeleteKeys { keys, .. } = part.as_ref()
        {
            ids.extend_from_slice(keys);
        }
        if let Change::Rows(rows) = part.as_ref() {
            batches.push(rows);
        }
    }
    let mut joined = Change::clone(parts[0]);
    if let Change::DeleteKeys { ordinals, keys, .. } = &mut joined {
        (*ordinals, *keys) = (vec![0; ids.len()], ids);
    } else if let Change::Rows(rows) = &mut joined {
        rows.ordinals.clear();
        rows.keys = match rows.keys {
            Keys::Assigned(_) => Keys::Assigned(batches.iter().map(|batch| batch.rows()).sum()),
            Keys::Given(_) => Keys::Given(ids),
        };
        for (index, column) in rows.columns.iter_mut().enumerate() {
            let arrays: Vec<_> = batches.iter().map(|batch| batch.columns[index].values.as_ref()).collect();
            column.values = concat(&arrays).map_err(Error::internal)?;
        }
    }
    Ok(Arc::new(joined))
}
