//! Resolves table names to series ids (sids), which is the leader's last step before it proposes a write.
//!
//! A table found here may be gone when the entry is applied. The vnode then rejects the entry as stale, and the dnode
//! that received the statement retries.

use std::collections::BTreeMap;

use model::command::{Chunk, Operation, TableCreation, Target};
use model::write::{Keys, Tables};
use model::{Name, Result, Suid, TimeRange, error};
use storage::Halt;
use storage::entry::{Item, Rows};
use storage::vnode::{TableId, Vnode};

use super::entry_batch::{BatchStep, EntryBatch};
use super::pending_deletes::UpdateGuard;
use crate::hlc::UidGenerator;

/// Returns whether an entry batch updates stored rows of a plain table. In a time-series table, a write to a missing
/// row creates it; in a plain table it must not.
pub(crate) fn updates_rows(vnode: &Vnode, part: &EntryBatch) -> bool {
    part.steps.iter().any(|step| matches!(&step.operation, Operation::Write(chunk) if is_update(vnode, chunk)))
}

fn is_update(vnode: &Vnode, chunk: &Chunk) -> bool {
    matches!(chunk.keys, Keys::Given(_)) && vnode.assigns_row_ids(chunk.suid)
}

/// Returns whether a write contains row deletes. The leader must then read stored rows before proposing it, to count
/// those that are deleted.
pub(crate) fn deletes_rows(part: &EntryBatch) -> bool {
    let is_delete =
        |step: &BatchStep| matches!(step.operation, Operation::DeleteRange { .. } | Operation::DeleteKeys { .. });
    part.steps.iter().any(is_delete)
}

/// One operation of a write after the leader has translated its table names to ids.
pub(crate) enum ResolvedStep {
    /// The destination tables of a row write, with their ids filled in. The rows themselves remain in the original
    /// [`BatchStep`].
    Targets(Vec<Target>),
    /// An UPDATE reduced to the rows that have not been deleted, with the index of each such row in the chunk's column
    /// arrays.
    SurvivingRows(Chunk, Vec<u32>),
    /// Any operation other than a row write, ready to be logged as it is.
    Operation(Operation),
}

impl ResolvedStep {
    /// Returns this operation as input for the log entry encoder. `step` must be the unresolved original, which
    /// supplies the rows.
    pub(crate) fn item<'a>(&'a self, step: &'a BatchStep) -> Item<'a> {
        match (self, &step.operation) {
            (Self::Targets(targets), Operation::Write(chunk)) => step.write_item(chunk, targets),
            (Self::Targets(_), other) => Item::Other(other),
            (Self::SurvivingRows(chunk, picked), _) => {
                Item::Rows(Rows { chunk, targets: &chunk.targets, picked: Some(picked.as_slice()) })
            }
            (Self::Operation(operation), _) => Item::Other(operation),
        }
    }

    /// Returns the operation if it deletes rows of a plain table.
    pub(crate) fn as_plain_delete(&self, vnode: &Vnode) -> Option<&Operation> {
        match self {
            Self::Operation(operation @ (Operation::DeleteRange { suid, .. } | Operation::DeleteKeys { suid, .. })) => {
                vnode.assigns_row_ids(*suid).then_some(operation)
            }
            _ => None,
        }
    }

    /// Removes the rows from an UPDATE that were deleted while it was being prepared, so that it does not recreate
    /// them. `update_guard` tracks those deletes.
    pub(crate) fn omit_deleted(&mut self, step: &BatchStep, update_guard: &UpdateGuard<'_>) {
        let survivors = match (&*self, &step.operation) {
            (Self::SurvivingRows(chunk, picked), _) => {
                deleted_mask(chunk, update_guard).map(|deleted| surviving_rows(chunk, Some(picked), &deleted))
            }
            (Self::Targets(targets), Operation::Write(chunk)) => deleted_mask(chunk, update_guard).map(|deleted| {
                surviving_rows(
                    &Chunk { targets: targets.clone(), ..chunk.clone() },
                    step.selection.as_deref(),
                    &deleted,
                )
            }),
            _ => None,
        };
        if let Some(survivors) = survivors {
            *self = survivors;
        }
    }
}

fn deleted_mask(chunk: &Chunk, update_guard: &UpdateGuard<'_>) -> Option<Vec<bool>> {
    match &chunk.keys {
        Keys::Given(keys) => update_guard.deleted_mask(chunk.suid, keys),
        Keys::Assigned(_) => None,
    }
}

/// Returns the rows of a chunk that are not marked as `deleted`.
fn surviving_rows(chunk: &Chunk, picked: Option<&[u32]>, deleted: &[bool]) -> ResolvedStep {
    let rows = || (0..deleted.len()).filter(|row| !deleted[*row]);
    let keys = match &chunk.keys {
        Keys::Given(keys) => Keys::Given(rows().map(|row| keys[row]).collect()),
        Keys::Assigned(_) => Keys::Assigned(rows().count()),
    };
    let ordinals = if chunk.ordinals.is_empty() { Vec::new() } else { rows().map(|row| chunk.ordinals[row]).collect() };
    let picked = rows().map(|row| picked.map_or(row as u32, |picked| picked[row])).collect();
    ResolvedStep::SurvivingRows(Chunk { keys, ordinals, ..chunk.clone() }, picked)
}

/// Resolves all steps of an entry batch to the form that is stored in the log.
///
/// # Errors
///
/// 42P01 if a required table does not exist, or 42P07 if a name belongs to another relation.
pub(crate) fn resolve(
    vnode: &Vnode,
    part: &EntryBatch,
    uids: &UidGenerator,
    keep_floors: &BTreeMap<Suid, i64>,
) -> Result<Vec<ResolvedStep>> {
    part.steps.iter().map(|step| resolve_step(vnode, step, uids, keep_floors)).collect()
}

/// Resolves one step: gives new tables their uids, replaces names by sids, and counts the rows that a delete removes.
fn resolve_step(
    vnode: &Vnode,
    step: &BatchStep,
    uids: &UidGenerator,
    keep_floors: &BTreeMap<Suid, i64>,
) -> Result<ResolvedStep> {
    Ok(ResolvedStep::Operation(match &step.operation {
        Operation::Write(chunk) => return resolve_write(vnode, chunk, step, uids),
        Operation::CreateTables { suid, tables, if_not_exists } => {
            let with_uid = |table: &TableCreation| TableCreation { uid: uids.next(), ..table.clone() };
            let tables = tables.iter().map(with_uid).collect();
            Operation::CreateTables { suid: *suid, tables, if_not_exists: *if_not_exists }
        }
        Operation::DeleteRange { suid, range, .. } => {
            let tables = if step.names.is_empty() {
                Tables::All
            } else {
                Tables::Named(step.names.iter().map(ToString::to_string).collect())
            };

            // Rows hidden by KEEP are not counted. They are still deleted, because a longer KEEP would otherwise bring
            // them back.
            let visible = TimeRange { min: keep_floors.get(suid).copied().unwrap_or(i64::MIN), max: i64::MAX };
            let resolved = vnode.resolve_range(*suid, &tables, range.intersect(visible)).map_err(halt_to_error)?;
            Operation::DeleteRange { suid: *suid, sids: resolved.sids, range: *range, counted: resolved.counted }
        }
        Operation::DeleteKeys { suid, sids, keys, second_keys, .. } if !second_keys.is_empty() => {
            // A query has just found these rows, so they are not searched again to count them.
            let tables = vnode.find_sids(*suid, &step.names);
            let resolve =
                |row: usize| Some((model::Sid(tables[sids[row].0 as usize]?), keys[row], second_keys[row].clone()));
            let (sids, keys, second_keys): (Vec<_>, _, _) = (0..keys.len()).filter_map(resolve).collect();
            Operation::DeleteKeys { suid: *suid, counted: sids.len() as u64, sids, keys, second_keys }
        }
        Operation::DeleteKeys { suid, sids, keys, .. } => {
            let ordinals: Vec<u32> = sids.iter().map(|sid| sid.0).collect();
            let resolved = vnode.resolve_keys(*suid, &step.names, &ordinals, keys).map_err(halt_to_error)?;
            Operation::DeleteKeys {
                suid: *suid,
                sids: resolved.sids,
                keys: resolved.keys,
                counted: resolved.counted,
                second_keys: Vec::new(),
            }
        }
        other @ (Operation::DropTables { .. }
        | Operation::DropRelation { .. }
        | Operation::SetTags { .. }
        | Operation::ReaderAck(_)
        | Operation::SourcePosition(_)
        | Operation::Watch(_)
        | Operation::Cold(_)
        | Operation::Layout(_)
        | Operation::Replication(_)) => other.clone(),
    }))
}

fn resolve_write(vnode: &Vnode, chunk: &Chunk, step: &BatchStep, uids: &UidGenerator) -> Result<ResolvedStep> {
    let targets = resolve_targets(vnode, chunk, &step.names, uids)?;
    // An UPDATE leaves out the rows that no longer exist, because applying it would recreate them.
    if let Keys::Given(keys) = &chunk.keys
        && is_update(vnode, chunk)
    {
        let deleted: Vec<bool> =
            vnode.rows_exist(chunk.suid, keys).map_err(halt_to_error)?.iter().map(|exists| !exists).collect();
        if deleted.contains(&true) {
            return Ok(surviving_rows(&Chunk { targets, ..chunk.clone() }, step.selection.as_deref(), &deleted));
        }
    }
    Ok(ResolvedStep::Targets(targets))
}

fn resolve_targets(vnode: &Vnode, chunk: &Chunk, names: &[Name], uids: &UidGenerator) -> Result<Vec<Target>> {
    if names.len() != chunk.targets.len() {
        return Err(model::Error::internal("the number of table names in a write differs from its number of targets"));
    }
    let table_ids = vnode.find_ids(names);
    let targets = chunk.targets.iter().zip(names).zip(table_ids);
    targets.map(|((target, name), table_id)| resolve_target(chunk.suid, target, name, table_id, uids)).collect()
}

fn resolve_target(
    suid: Suid,
    target: &Target,
    name: &str,
    table_id: Option<TableId>,
    uids: &UidGenerator,
) -> Result<Target> {
    match (table_id, target) {
        (Some(table_id), _) if table_id.suid == suid => Ok(Target::Existing { uid: table_id.uid, sid: table_id.sid }),
        (Some(_), Target::Create(_)) => Err(other_parent_error(name)),
        (None, Target::Create(creation)) => {
            let creation = TableCreation { uid: uids.next(), ..creation.as_ref().clone() };
            Ok(Target::Create(creation.into()))
        }
        (_, Target::Existing { .. }) => Err(missing_table_error(name)),
    }
}

/// Returns the error for rows whose child table belongs to another super table.
pub(crate) fn other_parent_error(name: &str) -> model::Error {
    error!(DuplicateTable, "table \"{name}\" exists in another super table")
}

/// Returns the error for rows whose table neither exists nor can be created.
pub(crate) fn missing_table_error(name: &str) -> model::Error {
    error!(UndefinedTable, "table \"{name}\" does not exist")
        .with_detail(
            "The table was not created because the statement has no tags for it, or it was dropped concurrently.",
        )
        .with_hint("Specify its tags in the statement, or create it first: CREATE TABLE … USING … TAGS (…)")
}

/// Converts a storage failure on this dnode to the error that a client receives.
pub(crate) fn halt_to_error(halt: Halt) -> model::Error {
    match &halt {
        Halt::Disk { error, .. } if error.kind() == std::io::ErrorKind::StorageFull => {
            model::error!(DiskFull, "{halt}").with_hint("Free space on the data directory's disk")
        }
        Halt::Disk { .. } => model::error!(IoError, "{halt}")
            .with_hint("See the server log, and restart the server once the disk works again"),
        Halt::Corrupt { .. } | Halt::Newer { .. } => model::error!(DataCorrupted, "{halt}"),
        Halt::Cold(error) => error.clone(),
        Halt::OutdatedType => model::error!(SerializationFailure, "{halt}").with_hint("Retry the statement."),
        Halt::Closed => model::error!(CannotConnectNow, "the vnode is closed"),
    }
}

/// Returns whether an entry batch changes a few locked rows, whose blocks were just read.
pub(crate) fn reads_few_rows(part: &EntryBatch) -> bool {
    let count_rows = |step: &BatchStep| match &step.operation {
        Operation::Write(chunk) => Some(chunk.keys.len()),
        Operation::DeleteKeys { keys, .. } => Some(keys.len()),
        Operation::Layout(_) => Some(0),
        _ => None,
    };
    part.lease.is_some() && part.steps.iter().map(count_rows).sum::<Option<usize>>().is_some_and(|rows| rows <= 16)
}
