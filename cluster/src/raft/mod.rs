//! The Raft layer, and the only module that uses openraft. It implements openraft's log store on the shared write-ahead
//! log and openraft's network on `peers`. The rest of the crate uses Raft through [`group::Group`].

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
