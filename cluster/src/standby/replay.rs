//! Replays archived entries on a standby.
//!
//! Each vgroup of the standby appends its source's entries to its own log, so it can have any number of replicas. An
//! entry keeps its timestamp and its epoch, and is therefore applied, rejected or detected as a duplicate exactly as at
//! the source.

use archive::{PIECE_BYTES, Piece};
use model::command::{Arrived, Entry, Operation, Reader, Stamp};
use model::{DatabaseId, Error, Result, VgroupId, fail};
use storage::wal::RECORD_PAYLOAD_BYTES_MAX;

use super::StandbyFollower;
use crate::catalog::recovery::standby;
use crate::catalog::split::gone;
use crate::tasks::not_leading;
use crate::vgroup::{Replica, failed};
use crate::vnodes::files::on_disk;
use crate::wal_archive::log_shipping::unpack;

/// Converts an entry of the source `vgroup` into one for the standby's `database`, and adds its position in the source
/// log. For Raft's internal entries, only the position remains.
fn foreign(entry: Option<Entry>, vgroup: VgroupId, index: u64, database: DatabaseId) -> Entry {
    let mut entry = entry.unwrap_or(Entry { stamp: Stamp::default(), database, epoch: 0, operations: Vec::new() });
    entry.operations.retain(|operation| !operation.is_bookmark());
    let arrived = Arrived { source: Reader::Standby, vgroup, index, part: 0, hlc: entry.stamp.hlc };
    entry.operations.push(Operation::Arrived(arrived));
    Entry { database, ..entry }
}

/// Returns the index of the last entry from `source` that a replica has applied.
fn arrived(replica: &Replica, source: VgroupId) -> Result<u64> {
    let known = replica.shard.vnode().map_err(failed)?.bookmarks().arrived.remove(&(Reader::Standby, source));
    known.map(|known| known.index).ok_or_else(|| Error::internal(format!("{} does not follow {source}", replica.id())))
}

impl StandbyFollower {
    /// Appends the archived entries of the vgroup `source` to the log of a standby vgroup that this dnode leads. Skips
    /// entries that are already applied.
    pub(crate) async fn replay(&self, vgroup: VgroupId, source: VgroupId, log: &[Piece]) -> Result<()> {
        let replica = self.vnodes.own(vgroup)?;
        let archive = self
            .stores
            .archive(&self.context.catalog().recovery.standby.as_ref().ok_or_else(standby::none)?.options.url)?;
        let (_slot, mut contents) = (self.stores.shipping.acquire().await, archive.read_ahead(log, PIECE_BYTES));
        for _ in log {
            replica.group.barrier().await.map_err(not_leading)?;
            let catalog = self.context.catalog();
            // The standby may have been promoted in the meantime.
            catalog.recovery.standby.as_ref().ok_or_else(standby::none)?;
            let database = catalog.vgroups.get(&vgroup).ok_or_else(|| gone(vgroup))?.database;
            self.storage.has_space_for_vnodes(0)?;
            let (content, mut last) = (contents.next_piece().await?, arrived(&replica, source)?);
            let encode = move |index, entry| (index, storage::entry::encode(&foreign(entry, source, index, database)));
            let entries =
                on_disk(move || unpack(content).map(|of| of.map(|(at, entry)| encode(at.index, entry))).collect());
            let (entries, mut proposed): (Vec<_>, _) = (entries.await?, None);
            for (index, bytes) in entries {
                if index > last + 1 || bytes.len() > RECORD_PAYLOAD_BYTES_MAX {
                    fail!(DataCorrupted, "archived entry {index} of vgroup {} cannot follow entry {last}", source.0);
                }
                if index > last {
                    (last, proposed) = (index, Some(replica.group.propose(bytes).await.map_err(not_leading)?));
                }
            }
            if let Some(proposed) = proposed {
                replica.group.answer_to(proposed, self.context.deadline()).await.map_err(not_leading)?;
            }
            if arrived(&replica, source)? < last {
                return Err(not_leading("leadership was lost during the replay"));
            }
        }
        // Sync regardless of WAL_LEVEL, because the catalog is about to record these entries as stored.
        replica.group.store.sync().await.map_err(not_leading)
    }
}
