//! Resolves table names to series ids (sids), which is the leader's last step before it proposes a write.
//!
//! A table found here may be gone when the entry is applied. The vnode then rejects the entry as stale, and the dnode
//! that received the statement retries.

use std::collections::BTreeMap;

use model::command::{Chunk, Creation, Operation, Target};
use model::write::{Keys, Tables};
use model::{Name, Result, Suid, TimeRange, error, fail};
use storage::Halt;
use storage::entry::{Item, Rows};
use storage::vnode::{TableId, Vnode};

use super::part::{Part, Step};
use super::removals::Reader;
use crate::hlc::Uids;

/// Returns whether an entry batch updates stored rows of a plain table. In a time-series table, a write to a missing
/// row creates it; in a plain table it must not.
pub(crate) fn updates_rows(vnode: &Vnode, part: &Part) -> bool {
    part.steps.iter().any(|step| matches!(&step.operation, Operation::Write(chunk) if is_update(vnode, chunk)))
}

fn is_update(vnode: &Vnode, chunk: &Chunk) -> bool {
    matches!(chunk.keys, Keys::Given(_)) && chunk.targets.len() == 1 && vnode.gives_row_ids(chunk.suid)
}

/// Returns whether an entry batch contains deletes, which read rows during resolution.
pub(crate) fn deletes_rows(part: &Part) -> bool {
    let deletes = |step: &Step| matches!(step.operation, Operation::DeleteRange { .. } | Operation::DeleteKeys { .. });
    part.steps.iter().any(deletes)
}

/// The result of resolving one step.
pub(crate) enum Resolved {
    /// The resolved targets of a write. The rows stay in the step.
    Rows(Vec<Target>),
    /// The rows of an UPDATE that still exist, and the position of each in the columns.
    Left(Chunk, Vec<u32>),
    /// A complete resolved operation.
    Whole(Operation),
}

impl Resolved {
    /// Returns the item to encode. `step` must be the step that this was resolved from.
    pub(crate) fn item<'a>(&'a self, step: &'a Step) -> Item<'a> {
        match (self, &step.operation) {
            (Self::Rows(targets), Operation::Write(chunk)) => step.rows(chunk, targets),
            (Self::Rows(_), other) => Item::Other(other),
            (Self::Left(chunk, picked), _) => {
                Item::Rows(Rows { chunk, targets: &chunk.targets, picked: Some(picked.as_slice()) })
            }
            (Self::Whole(operation), _) => Item::Other(operation),
        }
    }

    /// Returns the operation if it deletes rows of a plain table.
    pub(crate) fn delete(&self, vnode: &Vnode) -> Option<&Operation> {
        match self {
            Self::Whole(operation @ (Operation::DeleteRange { suid, .. } | Operation::DeleteKeys { suid, .. })) => {
                vnode.gives_row_ids(*suid).then_some(operation)
            }
            _ => None,
        }
    }

    /// Omits the rows of an UPDATE that were deleted since `reader` was registered.
    pub(crate) fn without_deleted(&mut self, step: &Step, reader: &Reader<'_>) {
        let left = match (&*self, &step.operation) {
            (Self::Left(chunk, picked), _) => deleted(chunk, reader).map(|gone| left(chunk, Some(picked), &gone)),
            (Self::Rows(targets), Operation::Write(chunk)) => deleted(chunk, reader)
                .map(|gone| left(&Chunk { targets: targets.clone(), ..chunk.clone() }, step.picked.as_deref(), &gone)),
            _ => None,
        };
        if let Some(left) = left {
            *self = left;
        }
    }
}

fn deleted(chunk: &Chunk, reader: &Reader<'_>) -> Option<Vec<bool>> {
    match &chunk.keys {
        Keys::Given(keys) => reader.deleted(chunk.suid, keys),
        Keys::Assigned(_) => None,
    }
}

/// Returns the rows of a chunk that are not marked as `gone`.
fn left(chunk: &Chunk, picked: Option<&[u32]>, gone: &[bool]) -> Resolved {
    let rows = || (0..gone.len()).filter(|row| !gone[*row]);
    let keys = match &chunk.keys {
        Keys::Given(keys) => Keys::Given(rows().map(|row| keys[row]).collect()),
        Keys::Assigned(_) => Keys::Assigned(rows().count()),
    };
    let ordinals = if chunk.ordinals.is_empty() { Vec::new() } else { rows().map(|row| chunk.ordinals[row]).collect() };
    let picked = rows().map(|row| picked.map_or(row as u32, |picked| picked[row])).collect();
    Resolved::Left(Chunk { keys, ordinals, ..chunk.clone() }, picked)
}

/// Resolves all steps of an entry batch to the form that is stored in the log.
///
/// # Errors
///
/// 42P01 if a required table does not exist, or 42P07 if a name belongs to another relation.
pub(crate) fn resolve(
    vnode: &Vnode,
    part: &Part,
    uids: &Uids,
    keep_floors: &BTreeMap<Suid, i64>,
) -> Result<Vec<Resolved>> {
    part.steps.iter().map(|step| one(vnode, step, uids, keep_floors)).collect()
}

fn one(vnode: &Vnode, step: &Step, uids: &Uids, keep_floors: &BTreeMap<Suid, i64>) -> Result<Resolved> {
    Ok(Resolved::Whole(match &step.operation {
        Operation::Write(chunk) => return write(vnode, chunk, step, uids),
        Operation::CreateTables { suid, tables, if_not_exists } => {
            let with_uid = |table: &Creation| Creation { uid: uids.next(), ..table.clone() };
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
            let found = vnode.resolve_range(*suid, &tables, range.intersect(visible)).map_err(failed)?;
            Operation::DeleteRange { suid: *suid, sids: found.sids, range: *range, counted: found.counted }
        }
        Operation::DeleteKeys { suid, sids, keys, .. } => {
            let ordinals: Vec<u32> = sids.iter().map(|sid| sid.0).collect();
            let found = vnode.resolve_keys(*suid, &step.names, &ordinals, keys).map_err(failed)?;
            Operation::DeleteKeys { suid: *suid, sids: found.sids, keys: found.keys, counted: found.counted }
        }
        other @ (Operation::DropTables { .. }
        | Operation::DropRelation { .. }
        | Operation::SetTags { .. }
        | Operation::Heard(_)
        | Operation::Arrived(_)
        | Operation::Pair(_)) => other.clone(),
    }))
}

fn write(vnode: &Vnode, chunk: &Chunk, step: &Step, uids: &Uids) -> Result<Resolved> {
    let targets = targets(vnode, chunk, &step.names, uids)?;
    if let ([Target::Existing { sid, .. }], Keys::Given(keys)) = (targets.as_slice(), &chunk.keys)
        && is_update(vnode, chunk)
    {
        let gone: Vec<bool> =
            vnode.existing(chunk.suid, *sid, keys).map_err(failed)?.iter().map(|exists| !exists).collect();
        if gone.contains(&true) {
            return Ok(left(&Chunk { targets, ..chunk.clone() }, step.picked.as_deref(), &gone));
        }
    }
    Ok(Resolved::Rows(targets))
}

fn targets(vnode: &Vnode, chunk: &Chunk, names: &[Name], uids: &Uids) -> Result<Vec<Target>> {
    if names.len() != chunk.targets.len() {
        return Err(model::Error::internal("the number of table names in a write differs from its number of targets"));
    }
    let found = vnode.find(names);
    let targets = chunk.targets.iter().zip(names).zip(found);
    targets.map(|((wanted, name), found)| target(chunk.suid, wanted, name, found, uids)).collect()
}

fn target(suid: Suid, wanted: &Target, name: &str, found: Option<TableId>, uids: &Uids) -> Result<Target> {
    match (found, wanted) {
        (Some(found), _) if found.suid == suid => Ok(Target::Existing { uid: found.uid, sid: found.sid }),
        (Some(_), Target::Create(_)) => fail!(DuplicateTable, "table \"{name}\" exists in another super table"),
        (None, Target::Create(creation)) => {
            let creation = Creation { uid: uids.next(), ..creation.as_ref().clone() };
            Ok(Target::Create(creation.into()))
        }
        (_, Target::Existing { .. }) => Err(error!(UndefinedTable, "table \"{name}\" does not exist")
            .with_detail(
                "The table was not created because the statement has no tags for it, or it was dropped concurrently.",
            )
            .with_hint("Specify its tags in the statement, or create it first: CREATE TABLE … USING … TAGS (…)")),
    }
}

/// Converts a storage failure on this dnode to the error that a client receives.
pub(crate) fn failed(halt: Halt) -> model::Error {
    match &halt {
        Halt::Disk { error, .. } if error.kind() == std::io::ErrorKind::StorageFull => {
            model::error!(DiskFull, "{halt}").with_hint("Free space on the data directory's disk")
        }
        Halt::Disk { .. } => model::error!(IoError, "{halt}")
            .with_hint("See the server log, and restart the server once the disk works again"),
        Halt::Corrupt { .. } | Halt::Newer { .. } => model::error!(DataCorrupted, "{halt}"),
        Halt::Closed => model::error!(CannotConnectNow, "the vnode is closed"),
    }
}
