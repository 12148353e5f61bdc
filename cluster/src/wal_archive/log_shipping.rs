//! Uploads the log entries of a replica to an object store, and limits how much log is retained for that purpose.
//!
//! A log blob is a sequence of entries. Each starts with its term, node, index and length as little-endian u64,
//! followed by the entry as stored in the log, padded to 8 bytes. Raft's internal entries have length 0.

use std::sync::Arc;
use std::time::Duration;

use archive::{BLOB_BYTES, Blob};
use bytes::{Buf, BufMut, Bytes};
use model::command::{Entry, LogConsumer, Position, ReaderAck};
use model::{Error, Result, VgroupId, error};
use storage::wal::Record;
use storage::{Halt, entry};

use crate::context::DnodeContext;
use crate::local_storage::LocalStorage;
use crate::object_stores::ObjectStores;
use crate::peers::recovery::{LogBound, LogSummary, TaskResponse};
use crate::raft::log_store::NORMAL;
use crate::tasks::not_leader_error;
use crate::vgroup::{Replica, halt_to_error};
use crate::vnodes::VnodeManager;
use crate::vnodes::files::run_disk_io;
use crate::vnodes::log_retention::RETAINED_ENTRIES_MAX;
use crate::world::spawn_critical;

/// The maximum number of new log entries that [`has_data_changes`] inspects. If there are more, it assumes that they
/// change data.
const INSPECTED_ENTRIES_MAX: u64 = 64;

/// The maximum bytes of new log entries that [`has_data_changes`] inspects.
const INSPECTED_BYTES_MAX: usize = 16 << 10;

/// The end of the error message for a vgroup whose log lacks entries that are already archived. The archiver matches
/// this text to detect a cluster that runs on an older copy of its data.
pub(super) const LOST_ENTRIES_SUFFIX: &str = "has lost entries that the store has";

fn encode_log_blob(records: &[Record]) -> Vec<u8> {
    let mut blob = Vec::with_capacity(records.iter().map(|record| record.payload.len() + 40).sum());
    for Record { position, kind, payload } in records {
        let payload = if *kind == NORMAL { &payload[..] } else { &[] };
        [position.term, position.node, position.index, payload.len() as u64]
            .into_iter()
            .for_each(|number| blob.put_u64_le(number));
        blob.put_slice(payload);
        blob.resize(blob.len().next_multiple_of(8), 0);
    }
    blob
}

/// Decodes the entries of a log blob. Raft's internal entries are returned as `None`.
pub(crate) fn decode_log_blob(blob: Bytes) -> impl Iterator<Item = Result<(Position, Option<Entry>), Halt>> {
    split_log_blob(blob).map(|record| {
        let (position, bytes) = record?;
        let entry = (!bytes.is_empty()).then(|| entry::decode(bytes)).transpose();
        Ok((position, entry.map_err(|why| Halt::corrupt(format!("archived entry {position}: {why}")))?))
    })
}

/// Returns the entries of a log blob as the log stores them. Raft's internal entries are empty.
pub(crate) fn split_log_blob(mut blob: Bytes) -> impl Iterator<Item = Result<(Position, Bytes), Halt>> {
    let take = |blob: &mut Bytes| {
        let mut number = || blob.try_get_u64_le().ok();
        let position = Position { term: number()?, node: number()?, index: number()? };
        let length = usize::try_from(number()?).ok()?;
        let padded = length.checked_next_multiple_of(8).filter(|padded| *padded <= blob.len())?;
        Some((position, blob.split_to(padded).slice(..length)))
    };
    let next = move |blob: &mut Bytes| take(blob).ok_or_else(|| Halt::corrupt("an archived WAL blob is truncated"));
    std::iter::from_fn(move || blob.has_remaining().then(|| next(&mut blob)))
}

fn is_within_bound(record: &Record, bound: &LogBound) -> bool {
    let is_late =
        || record.kind == NORMAL && entry::stamp(&record.payload).is_some_and(|stamp| stamp.millis() > bound.time_ms);
    record.position.index <= bound.lower || !is_late()
}

/// Returns the 40001 error for a replica whose log does not continue from the archived position `after`.
fn missing_entries_error(replica: &Replica, after: Position) -> Error {
    let vgroup = replica.id().0;
    if replica.group.store.log().state().purged.is_some_and(|purged| purged.index > after.index) {
        error!(SerializationFailure, "the WAL of vgroup {vgroup} was purged before it was archived")
    } else {
        error!(SerializationFailure, "vgroup {vgroup} {LOST_ENTRIES_SUFFIX}")
    }
}

/// Returns whether the log entries after `after` and up to `until` may change data, and so need to be archived. Raft's
/// internal entries and bookkeeping entries do not count.
pub(super) async fn has_data_changes(replica: &Replica, after: Position, until: Position) -> Result<bool> {
    let log = replica.group.store.log().clone();
    let new_entries = until.index.saturating_sub(after.index);
    if new_entries > INSPECTED_ENTRIES_MAX || log.position_at(after.index) != Some(after) {
        return Ok(true);
    }
    let is_quiet = |record: &&Record| record.kind != NORMAL || entry::is_bookkeeping(&record.payload);
    let count_quiet =
        move || Ok(log.read(after.index + 1..until.index + 1, INSPECTED_BYTES_MAX)?.iter().filter(is_quiet).count());
    Ok(run_disk_io(count_quiet).await? as u64 != new_entries)
}

/// Uploads the log entries of this dnode's replicas, for WAL archives and backups.
pub(crate) struct LogShipper {
    stores: Arc<ObjectStores>,
    vnodes: Arc<VnodeManager>,
    storage: Arc<LocalStorage>,
    context: Arc<DnodeContext>,
}

impl LogShipper {
    pub(crate) fn new(
        context: &Arc<DnodeContext>,
        storage: &Arc<LocalStorage>,
        vnodes: &Arc<VnodeManager>,
        stores: &Arc<ObjectStores>,
    ) -> Arc<Self> {
        Arc::new(Self {
            stores: Arc::clone(stores),
            vnodes: Arc::clone(vnodes),
            storage: Arc::clone(storage),
            context: Arc::clone(context),
        })
    }

    /// Reports the applied position of a vgroup that this dnode leads, and whether its entries after `after` need to be
    /// archived.
    pub(crate) async fn report_log_position(&self, vgroup: VgroupId, after: Option<Position>) -> Result<LogSummary> {
        let replica = self.vnodes.require_replica(vgroup)?;
        replica.group.read_barrier().await.map_err(not_leader_error)?;
        let (epoch, position) =
            replica.shard.vnode().map(|vnode| (vnode.epoch(), vnode.applied())).map_err(halt_to_error)?;
        let position = position.ok_or_else(|| not_leader_error(()))?;
        let log = replica.group.store.log().clone();
        let Some(after) = after.filter(|after| log.position_at(after.index) == Some(*after)) else {
            return Ok(LogSummary { position, epoch, has_changes: true, is_urgent: false });
        };
        let backlog = log.backlog(after.index);
        let is_urgent = backlog.bytes > self.log_retention_bytes() / 4 || backlog.entries > RETAINED_ENTRIES_MAX / 16;
        Ok(LogSummary { position, epoch, has_changes: has_data_changes(&replica, after, position).await?, is_urgent })
    }

    /// Uploads one vgroup's log entries for an archive segment. `number` is the segment's number within `timeline`. The
    /// upload starts with the entry that follows `after`, and `bound` says where it ends.
    pub(crate) async fn upload_segment_entries(
        &self,
        url: &str,
        (timeline, number): (u64, u64),
        after: Position,
        bound: LogBound,
    ) -> Result<TaskResponse> {
        let archive = self.stores.open_store(url)?;
        archive.join_timeline(timeline, number.saturating_sub(1)).await?;
        let (log, end) = self.upload_log(after, bound, |blob| archive.put_entries(timeline, number, blob)).await?;
        Ok(TaskResponse::Shipped(log, end))
    }

    /// Uploads a range of a vgroup's log, once the local replica has applied it. The range starts with the entry that
    /// follows `after`, and `bound` says where it ends. The entries are packed into blobs, which `put` stores. Returns
    /// the blobs and the position of the last uploaded entry.
    pub(crate) async fn upload_log<F: Future<Output = Result<Blob>>>(
        &self,
        after: Position,
        bound: LogBound,
        put: impl Fn(Vec<u8>) -> F,
    ) -> Result<(Vec<Blob>, Position)> {
        let replica = self.vnodes.require_replica(bound.vgroup)?;
        if !replica
            .group
            .wait_applied(bound.upper.index, Duration::from_millis(self.context.settings.leader_wait_ms))
            .await
        {
            return Err(self.lagging_error(bound.vgroup));
        }
        self.upload_applied_log(&replica, after, bound, put).await
    }

    fn lagging_error(&self, vgroup: VgroupId) -> Error {
        error!(CannotConnectNow, "cannot upload WAL: vgroup {} lags on dnode {}", vgroup.0, self.context.dnode().0)
    }

    /// Uploads log entries that the replica has already applied. This works even after its Raft group has stopped.
    /// Returns the uploaded blobs and the position of the last entry.
    pub(super) async fn upload_applied_log<F: Future<Output = Result<Blob>>>(
        &self,
        replica: &Replica,
        mut after: Position,
        bound: LogBound,
        put: impl Fn(Vec<u8>) -> F,
    ) -> Result<(Vec<Blob>, Position)> {
        let store = &replica.group.store;
        if store.log().position_at(after.index) != Some(after) {
            return Err(missing_entries_error(replica, after));
        }

        // Sync first. Archiving entries that a power loss could still undo would break the timeline.
        if store.log().synced() < Some(bound.upper) {
            store.sync().await.map_err(|_| self.lagging_error(bound.vgroup))?;
        }

        let mut blobs = Vec::new();
        let mut has_more = true;
        while has_more && after.index < bound.upper.index {
            let _slot = self.stores.shipping.acquire().await;
            let log = store.log().clone();
            let mut records = run_disk_io(move || log.read(after.index + 1..bound.upper.index + 1, BLOB_BYTES)).await?;
            if records.first().is_none_or(|first| first.position.index != after.index + 1) {
                return Err(missing_entries_error(replica, after));
            }

            let within = records.iter().take_while(|record| is_within_bound(record, &bound)).count();
            has_more = within == records.len();
            records.truncate(within);
            let Some(last) = records.last() else { break };
            after = last.position;
            blobs.push(put(run_disk_io(move || Ok(encode_log_blob(&records))).await?).await?);
        }
        Ok((blobs, after))
    }

    /// Returns how many bytes of log may be kept for WAL archives that have not read it yet: `archive_log_bytes`,
    /// capped at the free disk space.
    fn log_retention_bytes(&self) -> u64 {
        self.context.settings.archive_log_bytes.min(self.storage.space.free_bytes().unwrap_or(u64::MAX))
    }

    /// Purges log entries that were kept for a WAL archive and are now archived. If an archive lags too far, purges its
    /// unarchived entries too, so that the growing log never causes a write to fail.
    pub(crate) fn trim_logs(&self, replicas: &[Arc<Replica>]) {
        // Ignore errors. A log that fails has halted, which its group reports.
        let retained = replicas.iter().filter_map(|replica| Some((replica.group.store.trim().ok()?, replica)));
        let mut retained: Vec<_> = retained.filter(|(entries, _)| *entries > 0).collect();
        // The limit on entries is for all replicas together. With this order, the longest logs are purged.
        retained.sort_by_key(|(entries, _)| *entries);
        let mut total_entries = 0;
        for (entries, replica) in retained {
            total_entries += entries;
            let store = &replica.group.store;
            if (total_entries > RETAINED_ENTRIES_MAX || store.log().backlog(0).bytes > self.log_retention_bytes())
                && store.purge_retained().is_ok()
            {
                tracing::warn!(vgroup = %replica.id(), entries, "WAL retention limit reached; purging unarchived WAL");
            }
        }

        replicas
            .iter()
            .filter(|replica| replica.group.is_leader())
            .for_each(|replica| self.release_ended_archives(replica));
    }

    /// Stops retaining log entries for WAL archives that have ended.
    fn release_ended_archives(&self, replica: &Arc<Replica>) {
        let (catalog, Ok(vnode)) = (self.context.catalog(), replica.shard.vnode()) else { return };
        let recovery = &catalog.recovery;
        let has_ended =
            |number| number <= recovery.last_archive && recovery.archives.values().all(|state| state.number != number);
        for ack in vnode.bookmarks().acks.into_values() {
            if matches!(ack.reader, LogConsumer::Archive(number) if has_ended(number)) {
                let replica = Arc::clone(replica);
                let deadline = self.context.deadline();
                // If this fails, the next round retries it.
                spawn_critical("archive release", async move {
                    let _ = replica.propose_reader_ack(ReaderAck { index: ReaderAck::ALL, ..ack }, deadline).await;
                });
            }
        }
    }
}
