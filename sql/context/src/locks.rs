//! The locks of one session: those of its transaction, and the advisory locks that outlast it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use model::lock::{Grant, Lock, LockAddress, LockHolder, LockMode, LockScope, LockTarget, WaitPolicy, WriteGuard};
use model::{DataPlane, DatabaseId, Error, Result, SqlState, Suid, VgroupId, error};
use parking_lot::Mutex;

use crate::plain_table::PlainTable;
use crate::settings::SharedSettings;

/// The longest wait of a SERIALIZABLE transaction that may be part of a cycle across vgroups, which no leader sees.
const UNORDERED_WAIT_MAX: Duration = Duration::from_millis(400);
/// The longest time for which a snapshot that waits for one commit holds back the others.
const PAUSE_WAIT_MAX: Duration = Duration::from_secs(1);

/// The locks that order the commits of a database. No stored table has this id.
const COMMIT_LOCKS: LockTarget = LockTarget::Keys(Suid::NEW, 1);
/// The one that commits share, and that a snapshot of several vgroups takes to find a moment between them.
const COMMIT_GATE: i64 = 0;
/// The one that puts the SERIALIZABLE commits to time series into the same order in all vgroups.
const SERIES_TURN: i64 = 1;
/// The locks that keep retention apart from creating or refreshing aggregates. Their ids are those of the tables.
const RETENTION_LOCKS: LockTarget = LockTarget::Keys(Suid::NEW, 2);

/// A release of locks. It proceeds whether or not it is awaited.
pub type Release = OptionFuture<BoxFuture<'static, ()>>;

/// An advisory lock in one mode.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AdvisoryLock {
    /// The database in which the key applies.
    pub database: DatabaseId,
    /// Whether the key was given as two integers. Such keys never conflict with single ones.
    pub is_pair: bool,
    /// The number that the application has chosen.
    pub key: i64,
    /// Shared or exclusive.
    pub mode: LockMode,
}

/// Takes and releases the locks of one session.
pub struct SessionLocks {
    plane: Arc<dyn DataPlane>,
    backend: i32,
    settings: SharedSettings,
    transaction: Mutex<TransactionLocks>,
    advisory: Mutex<AdvisoryLocks>,
    /// The release of the last transaction's locks.
    last_release: Mutex<Release>,
    is_waiting_forbidden: AtomicBool,
}

/// Makes the lock requests of a session fail instead of wait, until it is dropped.
pub struct NoWaitGuard(Arc<SessionLocks>);

impl Drop for NoWaitGuard {
    fn drop(&mut self) {
        self.0.is_waiting_forbidden.store(false, Ordering::Relaxed);
    }
}

#[derive(Default)]
struct TransactionLocks {
    holder: Option<Arc<dyn LockHolder>>,
    /// The numbers of the table locks.
    tables: BTreeMap<(Suid, LockMode), u64>,
    /// The last table that was locked, with the clock that came with its lock, until a read has used that.
    unused_clock: Option<(Suid, u64)>,
    /// Whether the transaction has taken any lock other than an intent lock.
    excludes_writers: bool,
    is_serializable: bool,
    /// The highest vgroup in which a SERIALIZABLE transaction has asked for a lock.
    highest_vgroup: Option<VgroupId>,
    /// The numbers of the [`COMMIT_LOCKS`].
    commit_locks: BTreeMap<(DatabaseId, i64), u64>,
}

#[derive(Default)]
struct AdvisoryLocks {
    holder: Option<Arc<dyn LockHolder>>,
    /// The numbers under which each lock is held. A lock must be released as often as it was taken.
    numbers: BTreeMap<AdvisoryLock, Vec<u64>>,
}

impl SessionLocks {
    /// Creates the lock state of the session with the process id `backend`.
    pub fn new(plane: &Arc<dyn DataPlane>, backend: i32, settings: &SharedSettings) -> Arc<Self> {
        let (transaction, advisory, last_release) = Default::default();
        Arc::new(Self {
            plane: Arc::clone(plane),
            backend,
            settings: settings.clone(),
            transaction,
            advisory,
            last_release,
            is_waiting_forbidden: AtomicBool::new(false),
        })
    }

    /// Gives all requests the policy NOWAIT, for the lifetime of the guard.
    pub fn forbid_waiting(self: &Arc<Self>) -> NoWaitGuard {
        self.is_waiting_forbidden.store(true, Ordering::Relaxed);
        NoWaitGuard(Arc::clone(self))
    }

    /// Returns the policy of a request that waits for at most `lock_timeout`, or not at all.
    pub fn policy(&self, waits: bool) -> WaitPolicy {
        let limit = self.settings.snapshot().lock_timeout();
        let waits = waits && !self.is_waiting_forbidden.load(Ordering::Relaxed);
        if waits { WaitPolicy::Wait(limit) } else { WaitPolicy::NoWait }
    }

    /// Locks a table. Returns false if the transaction held that lock already.
    pub async fn lock_table(&self, table: &PlainTable, mode: LockMode, waits: bool) -> Result<bool> {
        let suid = table.relation.suid;
        if self.transaction.lock().tables.contains_key(&(suid, mode)) {
            return Ok(false);
        }
        let grant = self.acquire(table, Lock::single(LockTarget::Table(suid), mode, 0), self.policy(waits)).await?;
        let mut transaction = self.transaction.lock();
        transaction.tables.insert((suid, mode), grant.number);
        transaction.unused_clock = grant.clocks.first().map(|clock| (suid, *clock));
        Ok(true)
    }

    /// Keeps other sessions from writing results to the target of a stream.
    pub async fn lock_target(&self, stream: &model::stream::Stream) -> Result<()> {
        let table = PlainTable { database: Arc::clone(&stream.database), relation: Arc::clone(&stream.target) };
        self.lock_table(&table, LockMode::Exclusive, true).await.map(drop)
    }

    /// Waits for the retention that is deleting rows of a table, and keeps any other out until the transaction ends.
    pub async fn exclude_retention(&self, table: &PlainTable) -> Result<()> {
        self.lock_retention(&*self.holder(LockScope::Transaction)?, table, LockMode::Shared).await
    }

    /// Keeps [`Self::exclude_retention`] waiting until the transaction ends. If the retention commits in batches, the
    /// lock instead lasts as long as the result.
    pub async fn begin_retention(&self, table: &PlainTable, commits_batches: bool) -> Result<Arc<dyn LockHolder>> {
        let holder = match commits_batches {
            // With this scope, the search for deadlocks knows that the holder waits for the session's transactions.
            true => self.plane.lock_holder(self.backend, LockScope::Session).ok_or_else(missing_locks)?,
            false => self.holder(LockScope::Transaction)?,
        };
        self.lock_retention(&*holder, table, LockMode::Intent).await?;
        Ok(holder)
    }

    async fn lock_retention(&self, holder: &dyn LockHolder, table: &PlainTable, mode: LockMode) -> Result<()> {
        let lock = Lock::single(RETENTION_LOCKS, mode, table.relation.suid.0.into());
        holder.acquire(table.address(), lock, self.policy(true)).await?.map(drop).ok_or_else(lock_timeout)
    }

    /// Returns whether the transaction has locked a table exclusively.
    pub fn holds_exclusively(&self, table: Suid) -> bool {
        self.transaction.lock().tables.contains_key(&(table, LockMode::Exclusive))
    }

    /// Locks values of the unique index with the id `index`, given their ascending hashes.
    pub async fn lock_keys(&self, table: &PlainTable, index: u32, mode: LockMode, hashes: &[u128]) -> Result<()> {
        // The 63 highest bits keep the order.
        let mut ids: Vec<i64> = hashes.iter().map(|hash| (hash >> 65) as i64).collect();
        ids.dedup();
        ids.shrink_to_fit();
        if !ids.is_empty() {
            let lock = Lock::new(LockTarget::Keys(table.relation.suid, index), mode, ids);
            self.acquire(table, lock, self.policy(true)).await?;
        }
        Ok(())
    }

    /// Takes a lock on a table or a part of it until the transaction ends. Fails with 55P03 if it is not available.
    pub async fn acquire(&self, table: &PlainTable, lock: Lock, policy: WaitPolicy) -> Result<Grant> {
        if matches!(policy, WaitPolicy::Skip(_)) && table.relation.is_sharded() {
            model::fail!(
                FeatureNotSupported,
                "SKIP LOCKED is not supported for sharded table \"{}\"",
                table.relation.name
            );
        }
        let part = if matches!(lock.target, LockTarget::Rows(_)) { "row in " } else { "" };
        self.transaction.lock().excludes_writers |= lock.mode != LockMode::Intent;
        let is_serializable = self.transaction.lock().is_serializable;
        let limited = if is_serializable { self.limit_wait(table, lock.target, policy) } else { policy };
        match self.holder(LockScope::Transaction)?.acquire(table.address(), lock, limited).await {
            Ok(Some(grant)) => Ok(grant),
            Ok(None) if limited != policy => Err(serialization_conflict(table)),
            Ok(None) if matches!(policy, WaitPolicy::Wait(_)) => Err(lock_timeout()),
            Ok(None) => {
                Err(error!(LockNotAvailable, "could not obtain lock on {part}relation \"{}\"", table.relation.name))
            }
            Err(error) if is_serializable && error.state() == SqlState::DeadlockDetected => {
                Err(serialization_conflict(table))
            }
            Err(error) => Err(error),
        }
    }

    /// Shortens the wait of a transaction with locks in a higher vgroup. Every cycle across vgroups has such a wait.
    fn limit_wait(&self, table: &PlainTable, target: LockTarget, policy: WaitPolicy) -> WaitPolicy {
        let mut vgroups = table.list_vgroups(&*self.plane);
        // The locks on a whole sharded table already meet in its first vgroup.
        if matches!(target, LockTarget::Table(_)) {
            vgroups.truncate(1);
        }
        let mut transaction = self.transaction.lock();
        let is_ordered = transaction.highest_vgroup <= vgroups.iter().copied().min();
        transaction.highest_vgroup = transaction.highest_vgroup.max(vgroups.into_iter().max());
        match policy {
            WaitPolicy::Wait(limit) if !is_ordered && limit.is_none_or(|limit| limit > UNORDERED_WAIT_MAX) => {
                WaitPolicy::Wait(Some(UNORDERED_WAIT_MAX))
            }
            other => other,
        }
    }

    /// Sets whether the transaction is SERIALIZABLE. It then reports deadlocks as 40001, and keeps all its locks to its
    /// end, because its client has seen what it read under them.
    pub fn set_serializable(&self, is_serializable: bool) {
        self.transaction.lock().is_serializable = is_serializable;
    }

    /// Keeps [`Self::pause_commits`] waiting until the transaction ends. Call it after all other locks, and before the
    /// first write.
    pub async fn begin_commit(&self, database: DatabaseId, writes_time_series: bool) -> Result<()> {
        let takes_turn = writes_time_series && self.transaction.lock().is_serializable;
        let turn = takes_turn.then_some((SERIES_TURN, LockMode::Exclusive));
        for (id, mode) in turn.into_iter().chain([(COMMIT_GATE, LockMode::Intent)]) {
            if self.transaction.lock().commit_locks.contains_key(&(database, id)) {
                continue;
            }
            let address = LockAddress { database, hash: 0 };
            let lock = Lock::single(COMMIT_LOCKS, mode, id);
            let grant = self.holder(LockScope::Transaction)?.acquire(address, lock, WaitPolicy::Wait(None)).await?;
            self.transaction.lock().commit_locks.insert((database, id), grant.ok_or_else(lock_timeout)?.number);
        }
        Ok(())
    }

    /// Runs `work` while no session is between [`Self::begin_commit`] and the end of its transaction.
    pub async fn pause_commits<T>(&self, database: DatabaseId, work: impl Future<Output = Result<T>>) -> Result<T> {
        let holder = self.plane.lock_holder(self.backend, LockScope::Transaction).ok_or_else(missing_locks)?;
        let address = LockAddress { database, hash: 0 };
        let lock = Lock::single(COMMIT_LOCKS, LockMode::Shared, COMMIT_GATE);
        while holder.acquire(address, lock.clone(), WaitPolicy::Wait(Some(PAUSE_WAIT_MAX))).await?.is_none() {}
        let output = work.await?;
        holder.verify().await?;
        if holder.was_interrupted() {
            model::fail!(SerializationFailure, "a failover interrupted the snapshot of the transaction");
        }
        Ok(output)
    }

    /// Returns the value for [`Lock::read_at`] of rows that are about to be read, for each shard.
    pub async fn read_clocks(&self, table: &PlainTable) -> Result<Vec<u64>> {
        let holder = self.holder(LockScope::Transaction)?;
        if !table.relation.is_sharded() {
            // The clock of the table's lock saves a request. If it is old, the rows are at worst read twice.
            let known = self.transaction.lock().unused_clock.take().filter(|(suid, _)| *suid == table.relation.suid);
            return Ok(vec![match known {
                Some((_, clock)) => clock,
                None => holder.read_clock(table.address()).await?,
            }]);
        }
        loop {
            let vgroups = table.locate_shards(&*self.plane);
            let mut clocks = Vec::new();
            for shards in vgroups.chunk_by(|vgroup, next| vgroup == next).map(<[_]>::len).collect::<Vec<_>>() {
                let address = LockAddress { hash: table.relation.shard_hash(clocks.len() as u8), ..table.address() };
                let clock = holder.read_clock(address).await?;
                clocks.resize(clocks.len() + shards, clock);
            }
            // After a split, one vgroup's clock could stand for another's shards.
            if vgroups == table.locate_shards(&*self.plane) {
                return Ok(clocks);
            }
        }
    }

    /// Takes an advisory lock. Returns false if it is not available and `waits` is not set.
    pub async fn lock_advisory(&self, advisory: AdvisoryLock, scope: LockScope, waits: bool) -> Result<bool> {
        let AdvisoryLock { database, is_pair, key, mode } = advisory;
        let lock = Lock::single(LockTarget::Advisory { is_pair }, mode, key);
        let holder = self.holder(scope)?;
        match holder.acquire(LockAddress { database, hash: 0 }, lock, self.policy(waits)).await? {
            None if waits => return Err(lock_timeout()),
            None => return Ok(false),
            Some(_) if scope == LockScope::Transaction => self.transaction.lock().excludes_writers = true,
            Some(grant) => self.advisory.lock().numbers.entry(advisory).or_default().push(grant.number),
        }
        Ok(true)
    }

    /// Releases an advisory lock of the session once. Returns `None` if it is not held.
    pub fn unlock_advisory(&self, lock: AdvisoryLock) -> Option<BoxFuture<'static, ()>> {
        let mut advisory = self.advisory.lock();
        let numbers = advisory.numbers.get_mut(&lock)?;
        let number = numbers.pop()?;
        if numbers.is_empty() {
            advisory.numbers.remove(&lock);
        }
        Some(advisory.holder.as_ref()?.release(number..number + 1))
    }

    /// Releases all advisory locks of the session.
    pub fn unlock_all_advisory(&self) -> Release {
        std::mem::take(&mut *self.advisory.lock()).holder.map(|holder| holder.close()).into()
    }

    /// Fails, and so ends the session, if another session has taken one of its advisory locks.
    pub fn check_advisory(&self) -> Result<()> {
        if self.advisory.lock().holder.as_ref().is_some_and(|holder| holder.guards().is_err()) {
            return Err(error!(ConnectionFailure, "terminating connection because the session lost an advisory lock")
                .with_detail("Another session took the lock while this dnode could not renew it."));
        }
        Ok(())
    }

    /// Returns the number that the transaction's next lock will get.
    pub fn next_number(&self) -> u64 {
        self.transaction.lock().holder.as_ref().map_or(0, |holder| holder.next_number())
    }

    /// Releases the transaction's locks with these numbers, unless it is SERIALIZABLE.
    pub fn release(&self, numbers: Range<u64>) -> Release {
        let mut transaction = self.transaction.lock();
        if transaction.is_serializable {
            return Release::default();
        }
        transaction.commit_locks.retain(|_, number| !numbers.contains(number));
        transaction.tables.retain(|_, number| !numbers.contains(number));
        transaction.holder.as_ref().map(|holder| holder.release(numbers)).into()
    }

    /// Releases the locks that the transaction has taken since [`Self::next_number`] returned `first`.
    pub fn release_since(&self, first: u64) -> Release {
        self.release(first..self.next_number())
    }

    /// Starts to release all locks of the transaction.
    pub fn end_transaction(&self) {
        let mut advisory = self.advisory.lock();
        if advisory.numbers.is_empty() {
            // A query that is about to get its first lock still refers to the holder.
            advisory.holder.take_if(|holder| Arc::strong_count(holder) == 1);
        }
        if let Some(holder) = std::mem::take(&mut *self.transaction.lock()).holder {
            *self.last_release.lock() = Some(holder.close()).into();
        }
    }

    /// Returns the release that [`Self::end_transaction`] has started. Once it is done, other clients get the locks.
    pub fn take_last_release(&self) -> Release {
        std::mem::take(&mut *self.last_release.lock())
    }

    /// Returns whether the transaction has asked for any lock.
    pub fn is_in_use(&self) -> bool {
        self.transaction.lock().holder.is_some()
    }

    /// Returns whether the transaction has asked for a lock, or the session has an advisory one.
    pub fn holds_any(&self) -> bool {
        self.is_in_use() || !self.advisory.lock().numbers.is_empty()
    }

    /// Returns whether the transaction has taken a lock that ordinary writers may have to wait for.
    pub fn excludes_writers(&self) -> bool {
        self.transaction.lock().excludes_writers
    }

    /// Confirms that the transaction has its locks, as [`LockHolder::verify`] does.
    pub async fn verify(&self) -> Result<()> {
        let Some(holder) = self.transaction.lock().holder.clone() else { return Ok(()) };
        holder.verify().await
    }

    /// Returns the guards of the transaction's writes, and [`LockHolder::was_interrupted`].
    pub fn guards(&self) -> Result<(Vec<WriteGuard>, bool)> {
        let Some(holder) = self.transaction.lock().holder.clone() else { return Ok(Default::default()) };
        Ok((holder.guards()?, holder.was_interrupted()))
    }

    fn holder(&self, scope: LockScope) -> Result<Arc<dyn LockHolder>> {
        let get_or_create = |slot: &mut Option<Arc<dyn LockHolder>>| {
            *slot = slot.take().or_else(|| self.plane.lock_holder(self.backend, scope));
            slot.clone().ok_or_else(missing_locks)
        };
        match scope {
            LockScope::Transaction => get_or_create(&mut self.transaction.lock().holder),
            LockScope::Session => get_or_create(&mut self.advisory.lock().holder),
        }
    }
}

fn lock_timeout() -> Error {
    error!(LockNotAvailable, "canceling statement due to lock timeout")
}

fn missing_locks() -> Error {
    Error::internal("this data plane has no locks")
}

fn serialization_conflict(table: &PlainTable) -> Error {
    error!(SerializationFailure, "could not serialize access due to read/write dependencies among transactions")
        .with_detail(format!("Another transaction has read or changed table \"{}\".", table.relation.name))
        .with_hint("Run the transaction again.")
}
