//! A vgroup's replica on this dnode: a Raft group whose state machine is a [`storage::vnode::Vnode`].
//!
//! A write arrives as entry batches ([`part`]). [`Replica`] proposes writes and serves reads, [`resolve`] translates
//! table names to series ids (sids), and [`Machine`] applies committed entries. [`Shard`] holds the vnode and lets a
//! snapshot replace it. [`removals`] keeps an UPDATE from recreating rows that are being deleted. [`witness`] is the
//! state machine of a replica that only votes.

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
