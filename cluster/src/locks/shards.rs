//! Divides the locks on sharded tables. Each lock must be in the vgroup of its rows, also after a split, so a holder
//! remembers a part for each shard and sends each vgroup the union of its parts.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::Catalog;
use model::lock::{Lock, LockTarget};
use model::shard::{SHARD_BITS, SHARDS, shard_of_row};

/// Returns the part of a lock for each shard that it concerns, or `None` unless it is on a sharded table.
pub(super) fn divide_lock(catalog: &Catalog, lock: &Lock) -> Option<Vec<(u8, Lock)>> {
    let (LockTarget::Table(suid) | LockTarget::Rows(suid) | LockTarget::Keys(suid, _)) = lock.target else {
        return None;
    };
    catalog.relation(suid).filter(|(_, table)| table.is_sharded())?;
    let find_shard = match lock.target {
        LockTarget::Rows(_) => shard_of_row,
        LockTarget::Keys(..) => |hash: i64| (hash >> (i64::BITS - 1 - SHARD_BITS)) as u8,
        _ => return Some((0..SHARDS).map(|shard| (shard, lock.clone())).collect()),
    };
    let mut ids: BTreeMap<u8, Vec<i64>> = BTreeMap::new();
    lock.ids.iter().for_each(|id| ids.entry(find_shard(*id)).or_default().push(*id));
    let build_part = |(shard, ids): (u8, Vec<i64>)| {
        let read_at = lock.shard_clocks.get(usize::from(shard)).copied().unwrap_or(0);
        (shard, Lock { read_at, ..Lock::new(lock.target, lock.mode, ids) })
    };
    Some(ids.into_iter().map(build_part).collect())
}

/// Joins one or more parts of a lock.
pub(super) fn join_parts<'a>(mut parts: impl ExactSizeIterator<Item = &'a Lock>) -> Lock {
    let mut joined = parts.next().expect("a lock has a part").clone();
    if parts.len() > 0 {
        let ids = Arc::make_mut(&mut joined.ids);
        for part in parts {
            ids.extend_from_slice(&part.ids);
            joined.read_at = joined.read_at.min(part.read_at);
        }
        ids.sort_unstable();
        ids.dedup();
    }
    joined
}
