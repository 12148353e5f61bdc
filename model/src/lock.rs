//! Locks on plain tables, their rows and their keys, and advisory locks.
//!
//! Locks exist only in the memory of a vgroup's leader. A [`LockHolder`] takes its locks again after a failover, and a
//! leader refuses a write whose [`WriteGuard`] it does not know.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::id::{DatabaseId, Suid, VgroupId};

/// The kind of thing that the ids of a [`Lock`] stand for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LockTarget {
    /// A whole table. The only id is 0.
    Table(Suid),
    /// Rows of a table, by row id.
    Rows(Suid),
    /// Values of the table's unique index with this id, by a hash of 63 bits. In a sharded table, it starts with the
    /// shard.
    Keys(Suid, u32),
    /// Numbers that an application has chosen.
    Advisory {
        /// Whether the number was given as two 32-bit halves. Such locks are separate from those on 64-bit numbers.
        is_pair: bool,
    },
}

/// The strength of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LockMode {
    /// The mode in which every writer locks its table.
    Intent,
    /// Keeps writers out.
    Shared,
    /// Keeps all other owners out.
    Exclusive,
}

impl LockMode {
    /// Returns whether two owners cannot hold the same lock in these modes.
    #[must_use]
    pub fn conflicts_with(self, other: Self) -> bool {
        self != other || self == Self::Exclusive
    }
}

/// A lock on one or more ids, which are granted together.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Lock {
    /// The meaning of the ids.
    pub target: LockTarget,
    /// The strength of the lock.
    pub mode: LockMode,
    /// The ids, ascending. With [`WaitPolicy::Skip`], they are in order of preference instead.
    pub ids: Arc<Vec<i64>>,
    /// For rows, a reading of the vnode's clock from before they were read.
    pub read_at: u64,
    /// For rows of a sharded table, that reading for each shard. The holder sends each vgroup its own.
    #[serde(skip)]
    pub shard_clocks: Vec<u64>,
}

impl Lock {
    /// Creates a lock on one id.
    #[must_use]
    pub fn single(target: LockTarget, mode: LockMode, id: i64) -> Self {
        Self::new(target, mode, vec![id])
    }

    /// Creates a lock on several ids.
    #[must_use]
    pub fn new(target: LockTarget, mode: LockMode, ids: Vec<i64>) -> Self {
        Self { target, mode, ids: Arc::new(ids), read_at: 0, shard_clocks: Vec::new() }
    }
}

/// The address of the vgroup that keeps a lock. It stays valid when vgroups are split.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockAddress {
    /// The database.
    pub database: DatabaseId,
    /// The hash of the table's series name, or 0 for an advisory lock. The holder divides a lock on a sharded table
    /// itself.
    pub hash: u32,
}

/// The behavior of a request for a lock that another owner holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WaitPolicy {
    /// Waits, for at most this long if a time is given.
    Wait(Option<Duration>),
    /// Gives up at once.
    NoWait,
    /// Locks at most this many of the rows, passing over those that are locked or have changed.
    Skip(usize),
}

/// A granted lock.
#[derive(Clone, Debug)]
pub struct Grant {
    /// The number by which the lock is released.
    pub number: u64,
    /// The locked ids, ascending.
    pub ids: Arc<Vec<i64>>,
    /// Whether a requested row was updated or deleted after [`Lock::read_at`].
    pub is_stale: bool,
    /// The vnode's clock, for each shard of the table. Rows that change later get higher versions.
    pub clocks: Vec<u64>,
}

/// The id that a leader gives to the locks of one owner. It becomes invalid if they are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseId(pub u64);

/// A condition on a write: the leader of `vgroup` must still have the locks of `lease`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteGuard {
    /// The database of the vgroup.
    pub database: DatabaseId,
    /// The vgroup that granted the locks.
    pub vgroup: VgroupId,
    /// The id of the locks.
    pub lease: LeaseId,
}

/// The lifetime of a [`LockHolder`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LockScope {
    /// One transaction.
    Transaction,
    /// Any number of transactions. Only advisory locks last so long.
    Session,
}

/// The locks of one transaction or session. Dropping the holder releases them.
pub trait LockHolder: Send + Sync {
    /// Takes a lock. Returns `None` if it is not available within the time that `policy` allows. After a table lock,
    /// this dnode's catalog has the changes of those who held the table exclusively.
    ///
    /// # Errors
    ///
    /// `DeadlockDetected`, or as [`LockHolder::verify`].
    fn acquire(&self, address: LockAddress, lock: Lock, policy: WaitPolicy) -> BoxFuture<'_, Result<Option<Grant>>>;

    /// Returns the current clock of the vnode at `address`, for [`Lock::read_at`].
    ///
    /// # Errors
    ///
    /// As [`LockHolder::verify`].
    fn read_clock(&self, address: LockAddress) -> BoxFuture<'_, Result<u64>>;

    /// Returns the number that the next lock will get.
    fn next_number(&self) -> u64;

    /// Releases the locks with these numbers. The release proceeds even if the future is dropped.
    fn release(&self, numbers: Range<u64>) -> BoxFuture<'static, ()>;

    /// Releases all locks for good. The release proceeds even if the future is dropped.
    fn close(&self) -> BoxFuture<'static, ()>;

    /// Confirms with the leaders that all locks are held, and takes lost ones again.
    ///
    /// # Errors
    ///
    /// `SerializationFailure` if another owner has taken a lost lock or changed its row, and `CannotConnectNow` while a
    /// vgroup has no leader.
    fn verify(&self) -> BoxFuture<'_, Result<()>>;

    /// Returns the guards for a write that relies on these locks.
    ///
    /// # Errors
    ///
    /// `SerializationFailure` if a lock is known to be lost for good.
    fn guards(&self) -> Result<Vec<WriteGuard>>;

    /// Returns whether the locks may not have kept out all other writers at all times. Locked keys must then be checked
    /// again. Call it after [`LockHolder::guards`].
    fn was_interrupted(&self) -> bool;
}
