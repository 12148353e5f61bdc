//! The one place that knows openraft: types, the log store over the shared log, the network over `peers`, and
//! [`group::Group`], which is all that the rest of the room sees of a Raft group.

mod alone;
mod gate;
pub(crate) mod group;
mod heir;
pub(crate) mod inbox;
pub(crate) mod log_store;
pub(crate) mod machine;
pub(crate) mod network;
pub(crate) mod parley;
pub(crate) mod quiet;
pub(crate) mod types;

pub(crate) use parley::end_of;

#[cfg(test)]
mod tests;
