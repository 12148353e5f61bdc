//! Replays archived entries on a standby.
//!
//! Each vgroup of the standby appends its source's entries to its own log, so it can have any number of replicas. An
//! entry keeps its timestamp and its epoch, and is therefore applied, rejected or detected as a duplicate exactly as at
//! the source.

use archive::{BLOB_BYTES, Blob};
use model::command::{Entry, LogConsumer, Operation, SourcePosition, Stamp};
use model::{DatabaseId, Error, Result, VgroupId, fail};
use storage::wal::RECORD_PAYLOAD_BYTES_MAX;

use super::StandbyFollower;
use crate::catalog::recovery::standby;
use crate::catalog::split::vgroup_gone_error;
use crate::tasks::not_leader_error;
use crate::vgroup::{Replica, halt_to_error};
use crate::vnodes::files::run_disk_io;
use crate::wal_archive::log_shipping::decode_log_blob;

/// Converts an archived log entry into an entry for the standby's `database`. An added operation records the original
/// `vgroup` and log `index`, so that replay can resume from there. `entry` is `None` for Raft's internal entries, and
/// the result then has only the added operation.
fn to_standby_entry(entry: Option<Entry>, vgroup: VgroupId, index: u64, database: DatabaseId) -> Entry {
    let mut entry = entry.filter(|entry| !entry.is_cold()).unwrap_or(Entry {
        stamp: Stamp::default(),
        database,
        epoch: 0,
        operations: Vec::new(),
    });
    entry.operations.retain(|operation| !operation.is_bookmark());
    let arrived = SourcePosition { source: LogConsumer::Standby, vgroup, index, part: 0, hlc: entry.stamp.hlc };
    entry.operations.push(Operation::SourcePosition(arrived));
    Entry { database, ..entry }
}

/// Returns the index of the last entry from `source` that a replica has applied.
fn last_replayed_index(replica: &Replica, source: VgroupId) -> Result<u64> {
    let position =
        replica.shard.vnode().map_err(halt_to_error)?.bookmarks().sources.remove(&(LogConsumer::Standby, source));
    position
        .map(|position| position.index)
        .ok_or_else(|| Error::internal(format!("{} does not follow {source}", replica.id())))
}

impl StandbyFollower {
    /// Appends the archived entries of the vgroup `source` to the log of a standby vgroup that this dnode leads. Skips
    /// entries that are already applied.
    pub(crate) async fn replay_archived_log(&self, vgroup: VgroupId, source: VgroupId, log: &[Blob]) -> Result<()> {
        let replica = self.vnodes.require_replica(vgroup)?;
        let archive = self.stores.open_store(
            &self.context.catalog().recovery.standby.as_ref().ok_or_else(standby::not_standby_error)?.options.url,
        )?;

        let _slot = self.stores.shipping.acquire().await;
        let mut contents = archive.read_ahead(log, BLOB_BYTES);
        for _ in log {
            replica.group.read_barrier().await.map_err(not_leader_error)?;
            let catalog = self.context.catalog();
            // The standby may have been promoted in the meantime.
            catalog.recovery.standby.as_ref().ok_or_else(standby::not_standby_error)?;
            let database = catalog.vgroups.get(&vgroup).ok_or_else(|| vgroup_gone_error(vgroup))?.database;
            self.storage.check_not_full()?;

            let content = contents.next_blob().await?;
            let mut last = last_replayed_index(&replica, source)?;
            let encode =
                move |index, entry| (index, storage::entry::encode(&to_standby_entry(entry, source, index, database)));
            let entries = run_disk_io(move || {
                decode_log_blob(content)
                    .map(|record| record.map(|(position, entry)| encode(position.index, entry)))
                    .collect()
            });
            let entries: Vec<_> = entries.await?;
            let mut proposed = None;

            for (index, bytes) in entries {
                if index > last + 1 || bytes.len() > RECORD_PAYLOAD_BYTES_MAX {
                    fail!(
                        DataCorrupted,
                        "cannot replay archived entry {index} of vgroup {}: it is too large, or does not directly \
                         follow the last replayed entry {last}",
                        source.0
                    );
                }
                if index > last {
                    (last, proposed) = (index, Some(replica.group.propose(bytes).await.map_err(not_leader_error)?));
                }
            }

            // Entries are applied in order, so it is enough to wait for the last one.
            if let Some(proposed) = proposed {
                replica.group.await_proposal(proposed, self.context.deadline()).await.map_err(not_leader_error)?;
            }
            if last_replayed_index(&replica, source)? < last {
                return Err(not_leader_error("leadership was lost during the replay"));
            }
        }

        // Sync regardless of WAL_LEVEL, because the catalog is about to record these entries as stored.
        replica.group.store.sync().await.map_err(not_leader_error)
    }
}
