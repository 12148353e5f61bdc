//! A vgroup's replica on this dnode, which proposes writes and serves reads.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use model::catalog::{Catalog, Vgroup};
use model::command::{ApplyOutcome, COUNTER_BITS, Operation, ReaderAck, Rejection, Stamp};
use model::lock::LeaseId;
use model::scan::{RowStream, ScanRequest};
use model::snapshot::snapshot_lost;
use model::{DatabaseId, Suid, VgroupId};
use storage::Halt;
use storage::entry::{Item, encode_items};
use storage::vnode::{Compaction, SeriesInfo, TableExpiry, Vnode};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::Shard;
use super::entry_batch::EntryBatch;
use super::lock_table::{LockTable, WritePin};
use super::pending_deletes::PendingDeletes;
use super::resolve::{self, ResolvedStep, halt_to_error};
use super::series_limits::{Proposal, SeriesLimits};
use crate::catalog::split::EPOCHS;
use crate::hlc::{Hlc, UidGenerator};
use crate::peers::FoundTable;
use crate::peers::locks::LockHandover;
use crate::raft::group::{Group, PendingProposal, ProposeError};
use crate::raft::log_store::NORMAL;
use crate::raft::types::ApplyResult;
use crate::world::{Clock, run_blocking};

/// The bytes left unused in each log entry of a database that replicates to another cluster. The other cluster adds a
/// row's table and version when it logs the row, and the result must still fit in one entry.
const REPLICATION_RESERVE_BYTES: usize = 2048;

/// The time that a request for locks waits for a new leader to apply its log. After that, the request is retried.
const LOG_APPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The replica of one vgroup on this dnode: its Raft group and its vnode.
pub(crate) struct Replica {
    pub(crate) group: Arc<Group>,
    pub(crate) shard: Arc<Shard>,
    pub(crate) start_ms: i64,
    /// The last log index when the replica was opened.
    pub(crate) start_index: u64,
    clock: Arc<dyn Clock>,
    uids: Arc<UidGenerator>,
    /// The clock that timestamps entries. Its lock is held until the entry is proposed, so that timestamps are in log
    /// order.
    hlc: Mutex<Hlc>,
    pending_deletes: PendingDeletes,
    snapshot_gate: Arc<super::snapshots::SnapshotGate>,
    /// The locks of the last term in which this replica granted any.
    locks: parking_lot::Mutex<Option<Arc<LockTable>>>,
    /// The last Raft term in which this replica, as leader, confirmed that it has applied all entries of earlier terms.
    /// Until it has, table name lookups for writes could be stale.
    ready_term: AtomicU64,
    /// The vgroup's epoch according to the catalog. A split advances this counter, so that writes routed before it are
    /// rejected.
    epoch: AtomicU64,
    /// The split transaction that is blocking writers, and the time since which it has done so.
    splitting: parking_lot::Mutex<Option<(u64, Instant)>>,
}

/// The limits from the dnode and the catalog that a leader applies to a write.
#[derive(Default)]
pub(crate) struct WriteRules<'a> {
    /// The oldest timestamp that KEEP retains for each relation. A DELETE leaves older rows out of its count.
    pub(crate) keep_floors: BTreeMap<Suid, i64>,
    pub(crate) limits: Option<(&'a SeriesLimits, Arc<Catalog>)>,
    /// The time from which the sender may report an unknown outcome, and its client may write the same rows again.
    pub(crate) expiry: Option<Instant>,
}

/// The reason why a replica did not propose a write or serve a read.
#[derive(Debug)]
pub(crate) enum ReplicaError {
    /// This replica is not the leader or has stopped, so the request may succeed elsewhere.
    Unavailable(ProposeError),
    /// The request was rejected with an error for the client.
    Rejected(model::Error),
}

impl From<Halt> for ReplicaError {
    /// Converts a storage failure. `Halt::Closed` becomes a retryable error, because a closed vnode has moved or is
    /// being reopened.
    fn from(halt: Halt) -> Self {
        match halt {
            Halt::Closed => Self::Unavailable(ProposeError::Stopped(halt.to_string())),
            other => Self::Rejected(halt_to_error(other)),
        }
    }
}

impl Replica {
    /// Creates a replica from its started Raft group and its vnode.
    pub(crate) fn new(
        group: Arc<Group>,
        shard: Arc<Shard>,
        clock: Arc<dyn Clock>,
        uids: Arc<UidGenerator>,
    ) -> Arc<Self> {
        let start_ms = clock.now_ms();
        group.record_role_change(start_ms);
        let start_index = group.last_position().map_or(0, |last| last.index);
        let hlc = Mutex::new(Hlc::default());
        let pending_deletes = PendingDeletes::default();
        let ready_term = AtomicU64::new(0);
        let epoch = AtomicU64::new(0);
        let splitting = parking_lot::Mutex::default();
        Arc::new(Self {
            group,
            shard,
            start_ms,
            start_index,
            clock,
            uids,
            hlc,
            pending_deletes,
            snapshot_gate: Arc::default(),
            locks: parking_lot::Mutex::default(),
            ready_term,
            epoch,
            splitting,
        })
    }

    /// Returns the id of the vgroup.
    pub(crate) fn id(&self) -> VgroupId {
        self.group.id
    }

    /// Waits, once per term, until all entries that earlier leaders committed are applied here. Returns the term. Fails
    /// unless this replica is the leader.
    pub(crate) async fn wait_term_ready(&self) -> Result<u64, ProposeError> {
        let Some(term) = self.group.leading_term() else {
            return Err(ProposeError::NotLeader(self.group.leader()));
        };
        if self.ready_term.load(Ordering::Acquire) != term {
            self.group.read_barrier().await?;
            self.ready_term.store(term, Ordering::Release);
        }
        Ok(term)
    }

    /// Waits until all writes acknowledged before the call are applied here. A sole voter needs no read barrier,
    /// because it applies every write before acknowledging it.
    pub(crate) async fn read_barrier(&self) -> Result<(), ReplicaError> {
        let barrier = if self.group.is_sole_voter() {
            self.wait_term_ready().await.map(drop)
        } else {
            self.group.read_barrier().await.map(drop)
        };
        barrier.map_err(ReplicaError::Unavailable)?;

        // A split has closed the vgroup for reads. Either its two halves replace it, or a catalog change that aborts
        // the split is about to arrive.
        let is_closed =
            self.shard.vnode().is_ok_and(|vnode| vnode.epoch() >= self.epoch.load(Ordering::Acquire) + EPOCHS);
        if is_closed { Err(ReplicaError::Unavailable(ProposeError::NotLeader(None))) } else { Ok(()) }
    }

    /// Returns the locks of the current term, if this replica is the leader and has granted any.
    pub(crate) fn current_locks(&self) -> Option<Arc<LockTable>> {
        self.locks
            .lock()
            .clone()
            .filter(|table| Some(table.term) == self.group.leading_term() && !table.is_handed_over())
    }

    /// Gives the locks to the leader of `term`, if this replica granted them in the term before.
    pub(crate) fn hand_over_locks(&self, term: u64) -> Option<LockHandover> {
        self.locks.lock().as_ref().filter(|table| table.term + 1 == term)?.hand_over()
    }

    /// Confirms that this replica is the leader, and returns its locks. All writes that relied on the locks of earlier
    /// leaders have then been applied, or never will be.
    pub(crate) async fn lock_table(&self) -> Result<Arc<LockTable>, ReplicaError> {
        let term = self.wait_term_ready().await.map_err(ReplicaError::Unavailable)?;
        self.read_barrier().await?;
        if let Some(table) = self.current_locks().filter(|table| table.term == term) {
            return Ok(table);
        }

        // A restarted leader may resume its term, so the barrier does not cover the entries from before the restart.
        let last = self.group.last_position().map_or(0, |last| last.index);
        if !self.group.wait_applied(last.min(self.start_index), LOG_APPLY_TIMEOUT).await {
            return Err(ReplicaError::Unavailable(ProposeError::NotLeader(None)));
        }

        let mut locks = self.locks.lock();
        locks.take_if(|table| table.term < term);
        Ok(Arc::clone(locks.get_or_insert_with(|| LockTable::new(term))))
    }

    /// Pins the locks that a write relies on. Returns `None` if they are lost but the write is a retry, which only
    /// fetches its first outcome.
    async fn pin_locks(&self, lease: LeaseId, stamp: Stamp, term: u64) -> Result<Option<WritePin>, ReplicaError> {
        let table = self.lock_table().await?;
        if table.term != term {
            return Err(ReplicaError::Unavailable(ProposeError::NotLeader(None)));
        }
        match table.pin(lease) {
            // The next leader may have applied an earlier attempt.
            None if table.is_handed_over() => Err(ReplicaError::Unavailable(ProposeError::NotLeader(None))),
            None if self.shard.vnode()?.is_new_request(stamp) => Err(ReplicaError::Rejected(locks_lost(self.id()))),
            pin => Ok(pin),
        }
    }

    /// Updates this replica's copy of the vgroup's epoch, the counter that a split advances, to the value in the
    /// catalog.
    pub(crate) fn set_epoch(&self, epoch: u64) {
        self.epoch.store(epoch, Ordering::Release);
    }

    /// Returns how long writers have been blocked by the split `transaction`, measured from the first call for it.
    pub(crate) fn split_wait_time(&self, transaction: u64) -> Duration {
        let mut splitting = self.splitting.lock();
        match *splitting {
            Some((blocking_transaction, since)) if blocking_transaction == transaction => since.elapsed(),
            _ => {
                *splitting = Some((transaction, Instant::now()));
                Duration::ZERO
            }
        }
    }

    /// Appends a log entry that advances the vgroup to `epoch`, as a step of a split. From then on, the vgroup rejects
    /// writes that were routed under an older epoch.
    pub(crate) async fn begin_epoch(&self, vgroup: &Vgroup, epoch: u64, deadline: Instant) -> io::Result<()> {
        let outcome = self.propose_internal(vgroup.database, epoch, &[], self.clock.now_ms(), deadline).await;
        outcome.map(drop).map_err(io::Error::other)
    }

    /// Enforces KEEP by deleting the time buckets that lie entirely before the timestamp `floor`. If `only` is set,
    /// other relations are left alone. Does nothing if another replica is the leader.
    ///
    /// The deletes go through the log, so that all replicas delete the same rows, and rows written to those buckets
    /// later are kept.
    pub(crate) async fn expire_buckets(
        &self,
        database: DatabaseId,
        only: Option<Suid>,
        floor: i64,
        deadline: Instant,
    ) -> Result<(), model::Error> {
        let to_client_error = |error: ProposeError| self.leader_change_error(&error);
        match self.wait_term_ready().await {
            Ok(_) => {}
            Err(ProposeError::NotLeader(Some(_))) => return Ok(()),
            Err(other) => return Err(to_client_error(other)),
        }

        let mut deletes = self.shard.vnode().map_err(halt_to_error)?.retention_deletes(floor);
        deletes.retain(|delete| {
            only.is_none_or(|only| matches!(delete, Operation::DeleteRange { suid, .. } if *suid == only))
        });
        if deletes.is_empty() {
            return Ok(());
        }

        tracing::info!(vgroup = %self.id(), floor, relations = deletes.len(), "deleting data older than KEEP");
        let items: Vec<Item<'_>> = deletes.iter().map(Item::Other).collect();
        let epoch = self.epoch.load(Ordering::Acquire);
        self.propose_internal(database, epoch, &items, self.clock.now_ms(), deadline)
            .await
            .map(drop)
            .map_err(to_client_error)
    }

    /// Returns the child tables that have expired. Returns none unless this replica is the leader.
    pub(crate) async fn expired_children(&self, expiry: TableExpiry) -> Result<Vec<String>, model::Error> {
        if self.group.leading_term().is_none() {
            return Ok(Vec::new());
        }
        let vnode = self.shard.vnode().map_err(halt_to_error)?;
        run_blocking(move || vnode.find_expired_tables(&expiry))
            .await
            .map_err(model::Error::internal)?
            .map_err(halt_to_error)
    }

    /// Drops the child tables in `names` that are still expired, if this replica is the leader.
    ///
    /// Each entry gets a writer id and sequence number from `next_seq`, like a client's write, so that the drop is
    /// replicated to a partner cluster.
    pub(crate) async fn drop_expired(
        &self,
        database: DatabaseId,
        names: &[String],
        expiry: &TableExpiry,
        next_seq: &(dyn Fn() -> (u128, u64) + Sync),
        deadline: Instant,
    ) -> Result<(), model::Error> {
        const AT_ONCE: usize = 4096;
        let Some(term) = self.group.leading_term() else { return Ok(()) };
        for names in names.chunks(AT_ONCE) {
            // A table could be recreated, or get rows or a longer TTL, so no other entry may be proposed between the
            // final check and the drop.
            let mut hlc = self.hlc.lock().await;
            let mut propose_and_wait = |operations: &[Operation]| {
                let (writer, seq) = next_seq();
                let stamp = Stamp { hlc: hlc.next(self.clock.now_ms(), self.shard.hlc()), origin: 0, writer, seq };
                let items: Vec<Item<'_>> = operations.iter().map(Item::Other).collect();
                let bytes = encode_items(stamp, database, self.epoch.load(Ordering::Acquire), &items);
                async move { self.group.await_proposal(self.group.propose(bytes).await?, deadline).await }
            };

            // Once this empty entry is applied, so are all earlier ones, and the check sees their changes.
            propose_and_wait(&[]).await.map_err(|error| self.leader_change_error(&error))?;
            let vnode = self.shard.vnode().map_err(halt_to_error)?;
            let expiry = expiry.clone();
            let names = names.to_vec();
            let tables = run_blocking(move || vnode.confirm_expired_tables(&expiry, &names)).await;
            let tables = tables.map_err(model::Error::internal)?.map_err(halt_to_error)?.into_iter();
            let drops: Vec<_> = tables.map(|(suid, name)| Operation::DropTables { suid, names: vec![name] }).collect();

            if self.group.leading_term() != Some(term) {
                break;
            }
            tracing::info!(vgroup = %self.id(), tables = drops.len(), "dropping expired child tables");
            propose_and_wait(&drops).await.map_err(|error| self.leader_change_error(&error))?;
        }
        Ok(())
    }

    /// Returns the error that a client receives when this replica has lost the leadership.
    pub(crate) fn leader_change_error(&self, error: &ProposeError) -> model::Error {
        model::error!(CannotConnectNow, "the leader of vgroup {} is changing", self.id().0)
            .with_detail(error.to_string())
    }

    /// Proposes an entry that records how far a consumer, such as the WAL archive, has read the log. All replicas then
    /// know which entries to retain. The entry is timestamped without the wall clock, so that a wrong clock cannot
    /// advance the vgroup's timestamps.
    pub(crate) async fn propose_reader_ack(&self, ack: ReaderAck, deadline: Instant) -> Result<(), ProposeError> {
        self.propose_internal(DatabaseId::default(), 0, &[Item::Other(&Operation::ReaderAck(ack))], 0, deadline)
            .await
            .map(drop)
    }

    /// Proposes a log entry for replication with another cluster, and waits until it is applied.
    ///
    /// The entry is timestamped from the local clock or from `latest`, a timestamp of the other cluster, whichever is
    /// earlier. If the local clock runs ahead, these entries therefore do not pull the vgroup's timestamps with it.
    pub(crate) async fn propose_replication(
        &self,
        vgroup: &Vgroup,
        items: &[Item<'_>],
        latest: u64,
        deadline: Instant,
    ) -> model::Result<()> {
        let time_ms = self.clock.now_ms().min((latest >> COUNTER_BITS) as i64);
        let outcome = self.propose_internal(vgroup.database, vgroup.epoch, items, time_ms, deadline).await;
        match into_applied(outcome.map_err(|error| self.leader_change_error(&error))?.1)? {
            ApplyOutcome::Done(_) => Ok(()),
            ApplyOutcome::Rejected(Rejection::OtherRelation(name)) => Err(model::error!(
                DuplicateTable,
                "schema conflict between the two clusters on \"{name}\": the name belongs to a different table or \
                 super table on the source"
            )
            .with_hint("Drop the table on one of the clusters")),
            ApplyOutcome::Rejected(_) => {
                Err(model::error!(SerializationFailure, "vgroup {} or its tables changed concurrently", vgroup.id.0))
            }
        }
    }

    /// Proposes a change of the vgroup's cold runs, and waits until it is applied.
    pub(crate) async fn propose_cold(
        &self,
        vgroup: &Vgroup,
        operation: model::cold::ColdOp,
        deadline: Instant,
    ) -> model::Result<()> {
        let operation = Operation::Cold(operation);
        let proposed =
            self.propose_internal(vgroup.database, vgroup.epoch, &[Item::Other(&operation)], 0, deadline).await;
        match into_applied(proposed.map_err(|error| self.leader_change_error(&error))?.1)? {
            ApplyOutcome::Done(_) => Ok(()),
            ApplyOutcome::Rejected(_) => {
                Err(model::error!(CannotConnectNow, "vgroup {} was split or has changed its leader", vgroup.id.0))
            }
        }
    }

    /// Proposes an internal entry, which no client has requested, and waits until it is applied.
    async fn propose_internal(
        &self,
        database: DatabaseId,
        epoch: u64,
        items: &[Item<'_>],
        time_ms: i64,
        deadline: Instant,
    ) -> Result<(u64, ApplyResult), ProposeError> {
        let proposed = {
            let mut hlc = self.hlc.lock().await;
            let stamp = Stamp { hlc: hlc.next(time_ms, self.shard.hlc()), ..Stamp::default() };
            let bytes = encode_items(stamp, database, epoch, items);
            if bytes.len() > storage::wal::RECORD_PAYLOAD_BYTES_MAX {
                return Err(ProposeError::Stopped(format!("log entry of {} bytes is too large", bytes.len())));
            }
            self.group.propose(bytes).await?
        };
        self.group.await_proposal(proposed, deadline).await
    }

    /// Returns the error of a halted vnode if this replica is the sole voter, in which case no other replica can serve
    /// the vgroup either.
    pub(crate) fn sole_voter_error(&self) -> Option<model::Error> {
        if !self.group.is_sole_voter() {
            return None;
        }
        self.halt_reason().map(halt_to_error)
    }

    /// Returns the reason why this replica has stopped on an error, if it has.
    pub(crate) fn stop_reason(&self) -> Option<String> {
        let halted = self.halt_reason().map(|halt| halt.to_string());
        halted.or_else(|| self.group.fatal_error().map(|(why, _)| format!("its Raft replica has stopped: {why}")))
    }

    /// Returns whether the vnode has halted on corrupt files, which reopening does not fix.
    pub(crate) fn is_corrupt(&self) -> bool {
        matches!(self.halt_reason(), Some(Halt::Corrupt { .. }))
    }

    /// Returns whether the vnode has halted and must be reopened. The Raft group may not have noticed yet.
    pub(crate) fn has_halted(&self) -> bool {
        self.halt_reason().is_some()
    }

    fn halt_reason(&self) -> Option<Halt> {
        let health = self.shard.vnode().and_then(|vnode| vnode.check_running());
        health.err().filter(|halt| !matches!(halt, Halt::Closed))
    }

    /// Returns the timestamp of the last entry, if there is one. After a crash, that entry may be in the log but not
    /// applied yet.
    pub(crate) fn last_stamp(&self) -> Option<u64> {
        /// The number of entries at the end of the log that are searched for a timestamp. One is not enough, because
        /// Raft's internal entries have no timestamp.
        const LOOK_BACK: usize = 16;
        let vnode = self.shard.vnode().ok()?;
        let log = self.group.store.log();
        let pending = vnode.applied().map_or(0, |applied| applied.index + 1)
            ..=self.group.last_position().map_or(0, |last| last.index);
        let stamp = |index: u64| {
            log.position_at(index)?;
            let record = log.read(index..index + 1, usize::MAX).ok()?.pop().filter(|record| record.kind == NORMAL)?;
            storage::entry::stamp(&record.payload).map(|stamp| stamp.hlc)
        };
        pending.rev().take(LOOK_BACK).find_map(stamp).max(Some(vnode.clock())).filter(|stamp| *stamp > 0)
    }

    /// Resolves the table names of a write, timestamps it and proposes it to Raft. Writes that one caller proposes in
    /// sequence keep that order in the log.
    pub(crate) async fn propose(
        &self,
        part: &EntryBatch,
        rules: WriteRules<'_>,
    ) -> Result<PendingProposal, ReplicaError> {
        let term = self.wait_term_ready().await.map_err(ReplicaError::Unavailable)?;
        let pin = match part.lease {
            Some(lease) => Box::pin(self.pin_locks(lease, part.stamp, term)).await?,
            None => None,
        };

        // An UPDATE registers before it reads, so that the deletes that it does not see in the vnode are remembered.
        let vnode = self.shard.vnode().map_err(ReplicaError::from)?;
        let has_updates = resolve::updates_rows(&vnode, part);
        let has_deletes = resolve::deletes_rows(part);
        let update_guard = has_updates.then(|| self.pending_deletes.register_update(term, || self.shard.hlc()));
        let mut resolved = self.resolve(&vnode, part, has_updates || has_deletes, rules.keep_floors).await?;

        // The lock is held until the entry is proposed, so that timestamps are in log order. The write may have expired
        // while it waited for the lock.
        let mut hlc = self.hlc.lock().await;
        if rules.expiry.is_some_and(|expiry| Instant::now() >= expiry) {
            return Err(ReplicaError::Unavailable(ProposeError::NotLeader(None)));
        }
        let stamp = Stamp { hlc: hlc.next(self.clock.now_ms(), self.shard.hlc()), ..part.stamp };

        // An UPDATE must not recreate rows that were deleted meanwhile. Only the deletes of its own term are known.
        if let Some(update_guard) = &update_guard {
            if self.group.leading_term() != Some(update_guard.term()) {
                return Err(ReplicaError::Unavailable(ProposeError::NotLeader(None)));
            }
            resolved.iter_mut().zip(&part.steps).for_each(|(resolved, step)| resolved.omit_deleted(step, update_guard));
        }

        let items: Vec<Item<'_>> =
            resolved.iter().zip(&part.steps).map(|(resolved, step)| resolved.item(step)).collect();
        let bytes = encode_items(stamp, part.database, part.epoch, &items);
        let mut bytes_max = storage::wal::RECORD_PAYLOAD_BYTES_MAX;
        if bytes.len() > bytes_max - REPLICATION_RESERVE_BYTES && vnode.pairing().is_some() {
            bytes_max -= REPLICATION_RESERVE_BYTES;
        }
        if bytes.len() > bytes_max {
            return Err(ReplicaError::Rejected(model::error!(
                StatementTooComplex,
                "row or definition is too large: its log entry has {} bytes, the maximum is {bytes_max}",
                bytes.len()
            )));
        }

        if let Some((limits, catalog)) = rules.limits {
            let proposal = Proposal { vgroup: self.id(), term, hlc: stamp.hlc, items: &items };
            limits.admit(&catalog, &vnode, &proposal).map_err(ReplicaError::Rejected)?;
        }

        // Concurrent UPDATEs cannot see these deletes in the vnode until the entry is applied.
        for delete in resolved.iter().filter_map(|resolved| resolved.as_plain_delete(&vnode)) {
            self.pending_deletes.add(term, stamp.hlc, delete, self.shard.hlc());
        }

        // A quiescent leader may wait for its lease, and must not block a snapshot installation meanwhile.
        drop(vnode);
        let proposed = match pin {
            Some(pin) => self.group.propose_in_term(bytes, term, pin).await,
            None => self.group.propose(bytes).await,
        };
        proposed.map_err(ReplicaError::Unavailable)
    }

    /// Translates the table names of a write to ids. Set `reads_rows` if that also needs rows from disk, as for an
    /// UPDATE or DELETE. Unless a few cached blocks suffice, the work then runs on a blocking thread.
    async fn resolve(
        &self,
        vnode: &Arc<Vnode>,
        part: &EntryBatch,
        reads_rows: bool,
        keep_floors: BTreeMap<Suid, i64>,
    ) -> Result<Vec<ResolvedStep>, ReplicaError> {
        if !reads_rows {
            return resolve::resolve(vnode, part, &self.uids, &keep_floors).map_err(ReplicaError::Rejected);
        }
        if resolve::reads_few_rows(part)
            && let Ok(resolved) = Vnode::read_from_cache(|| resolve::resolve(vnode, part, &self.uids, &keep_floors))
        {
            return Ok(resolved);
        }

        let vnode = Arc::clone(vnode);
        let part = part.clone();
        let uids = self.uids.clone();
        let resolved = run_blocking(move || resolve::resolve(&vnode, &part, &uids, &keep_floors)).await;
        resolved.map_err(|error| ReplicaError::Rejected(model::Error::internal(error)))?.map_err(ReplicaError::Rejected)
    }

    /// Looks up tables by name. The result reflects all writes acknowledged before the call.
    pub(crate) async fn lookup(&self, names: &[String]) -> Result<Vec<Option<FoundTable>>, ReplicaError> {
        self.read_barrier().await?;
        self.lookup_applied(names).await
    }

    /// Looks up tables by name in this replica's applied state, which may be stale.
    pub(crate) async fn lookup_applied(&self, names: &[String]) -> Result<Vec<Option<FoundTable>>, ReplicaError> {
        let vnode = self.shard.vnode().map_err(ReplicaError::from)?;
        let found = match vnode.try_quick_lookup(names) {
            Some(found) => found,
            None => {
                let names = names.to_vec();
                let found = run_blocking(move || vnode.lookup(&names)).await;
                found.map_err(|error| ReplicaError::Rejected(model::Error::internal(error)))??
            }
        };
        Ok(found.into_iter().map(|found| found.map(to_found_table)).collect())
    }

    /// Starts a scan that sees all writes acknowledged before the call.
    pub(crate) async fn scan(&self, request: ScanRequest) -> Result<RowStream, ReplicaError> {
        // A snapshot has passed the barrier, and stays valid on a former leader.
        let is_kept =
            |id| self.shard.vnode().is_ok_and(|vnode| vnode.snapshots().find(id, Instant::now().into_std()).is_some());
        if !matches!(request, ScanRequest::AtSnapshot(id, _) | ScanRequest::Snapshot(id, _) if is_kept(id)) {
            self.read_barrier().await?;
        }
        self.scan_applied(request).await
    }

    /// Starts a scan of this replica's applied state, which may be stale.
    pub(crate) async fn scan_applied(&self, request: ScanRequest) -> Result<RowStream, ReplicaError> {
        let vnode = self.shard.vnode()?;
        let (request, point) = match request {
            ScanRequest::Snapshot(id, action) => {
                return Ok(Arc::clone(&self.snapshot_gate).serve(Arc::clone(&self.shard), id, action));
            }
            ScanRequest::AtSnapshot(id, request) => {
                let point = vnode.snapshots().find(id, Instant::now().into_std());
                (*request, point.ok_or_else(|| ReplicaError::Rejected(snapshot_lost(self.id())))?)
            }
            request => (request, Default::default()),
        };
        super::scan::start_scan(vnode, request, point).await
    }

    /// Flushes all applied data to disk.
    pub(crate) async fn flush(&self) -> Result<(), model::Error> {
        let vnode = self.shard.vnode().map_err(halt_to_error)?;
        let task = run_blocking(move || vnode.flush().map(drop));
        task.await.map_err(model::Error::internal)?.map_err(halt_to_error)
    }

    /// Runs COMPACT on the vnode. Other tasks can observe and cancel it through `compaction`.
    pub(crate) async fn compact(&self, compaction: Arc<Compaction>) -> Result<(), model::Error> {
        let vnode = self.shard.vnode().map_err(halt_to_error)?;
        let task = run_blocking(move || vnode.compact_with_progress(&compaction));
        task.await.map_err(model::Error::internal)?.map_err(halt_to_error)
    }

    /// Stops the replica and closes its vnode.
    pub(crate) async fn stop(&self) {
        self.group.stop().await;
        self.shard.close();
    }
}

fn to_found_table(found: SeriesInfo) -> FoundTable {
    FoundTable { suid: found.suid, uid: found.uid, tags: found.tags, created_ms: found.created_ms }
}

/// Extracts the result of a vgroup entry from the state machine's answer.
pub(crate) fn into_applied(answer: ApplyResult) -> model::Result<ApplyOutcome> {
    match answer {
        ApplyResult::Applied(applied) => Ok(applied),
        other => Err(model::Error::internal(format!("unexpected result from a vgroup: {other:?}"))),
    }
}

/// Returns the error for a transaction whose locks in `vgroup` are gone.
pub(crate) fn locks_lost(vgroup: VgroupId) -> model::Error {
    model::error!(SerializationFailure, "the transaction lost its locks in vgroup {}", vgroup.0)
        .with_detail("The vgroup was split, changed its leader or was unreachable.")
        .with_hint("Retry the transaction.")
}
