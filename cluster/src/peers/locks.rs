//! The messages with which a dnode takes, renews and releases locks on the leader of a vgroup. All of them can be sent
//! twice.

use std::ops::Range;
use std::sync::Arc;

use model::lock::{LeaseId, Lock, LockScope, WaitPolicy};
use serde::{Deserialize, Serialize};

/// The transaction or session that holds locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LockOwner {
    /// The writer id of the dnode process, and the backend id of the session in it.
    pub session: (u64, i32),
    /// A number that is unique in the process.
    pub number: u64,
    /// The lifetime of the locks.
    pub scope: LockScope,
}

/// A request about the locks of one owner. Every request renews the owner's lease.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LockRequest {
    /// The owner of the locks.
    pub owner: LockOwner,
    /// The owner's lease, or `None` to ask for one.
    pub lease: Option<LeaseId>,
    /// The numbers of locks to release first.
    pub released: Vec<Range<u64>>,
    /// The log index of the sender's catalog.
    pub catalog_index: u64,
    /// The operation.
    pub action: LockAction,
}

/// The operation of a [`LockRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LockAction {
    /// Only renews the lease.
    Renew,
    /// Takes a lock. After a timeout, the owner keeps its place in the queue until it releases the number.
    Acquire {
        /// The owner's number for the lock.
        number: u64,
        /// The lock.
        lock: Lock,
        /// The behavior if the lock is not available.
        policy: WaitPolicy,
        /// Whether a new leader should first give others the time to reclaim their locks.
        yields: bool,
    },
    /// Takes numbered locks again that the owner held until their `read_at`. Does not wait.
    Reclaim(Vec<(u64, Lock)>),
    /// Releases all locks and ends the lease.
    Close,
}

/// The response to a [`LockRequest`] whose lease is valid.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LockReply {
    /// The owner's lease.
    pub lease: LeaseId,
    /// A reading of the vnode's clock from a time when the lease was valid.
    pub clock: u64,
    /// The catalog's log index that a writer must have applied.
    pub catalog_index: u64,
    /// The result of the operation.
    pub outcome: LockOutcome,
}

/// The result of a [`LockAction`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockOutcome {
    /// The operation has succeeded.
    Granted {
        /// The rows that were chosen by [`WaitPolicy::Skip`].
        chosen: Option<Arc<Vec<i64>>>,
        /// Whether requested rows have changed since they were read.
        is_stale: bool,
    },
    /// Another owner holds the lock.
    Busy,
    /// The lock will never be available, because its holder waits for this owner.
    Deadlock,
}

/// The locks that a leader passes to its successor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LockHandover {
    /// The numbered locks of each owner.
    pub owners: Vec<(LockOwner, Vec<(u64, Lock)>)>,
    /// The time for which owners of still earlier locks may yet appear, in milliseconds.
    pub reclaim_ms: u64,
}
