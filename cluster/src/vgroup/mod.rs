//! A vgroup's replica on this dnode: a Raft group whose state machine is a [`storage::vnode::Vnode`].
//!
//! A write arrives as [`part`]s. [`Replica`] proposes and reads, [`resolve`] turns names into sids, [`Machine`] applies, [`Shard`] is the vnode and
//! how a snapshot takes its place. [`removals`] keeps an UPDATE from rows that are being deleted. [`witness`] is the state
//! machine of a replica that only votes.

mod machine;
pub(crate) mod part;
mod removals;
pub(crate) mod replica;
mod resolve;
mod shard;
pub(crate) mod witness;

pub(crate) use machine::Machine;
pub(crate) use replica::Replica;
pub(crate) use resolve::failed;
pub(crate) use shard::Shard;
