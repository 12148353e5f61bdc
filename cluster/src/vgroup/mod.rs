//! A vgroup's replica on this dnode: a Raft group whose state machine is a [`storage::vnode::Vnode`].
//!
//! A write arrives as entry batches ([`entry_batch`]). [`Replica`] proposes writes and serves reads, [`resolve`]
//! translates table names to series ids (sids), and [`VnodeMachine`] applies committed entries. [`Shard`] holds the
//! vnode and lets a snapshot replace it. [`pending_deletes`] keeps an UPDATE from recreating rows that are being
//! deleted. [`witness`] is the state machine of a replica that only votes. [`lock_table`] has the leader's locks.

pub(crate) mod cold_access;
pub(crate) mod entry_batch;
pub(crate) mod lock_table;
mod machine;
mod pending_deletes;
pub(crate) mod replica;
pub(crate) mod resolve;
mod scan;
pub(crate) mod series_limits;
mod shard;
mod snapshots;
pub(crate) mod witness;

pub(crate) use machine::VnodeMachine;
pub(crate) use replica::Replica;
pub(crate) use resolve::halt_to_error;
pub(crate) use shard::Shard;
