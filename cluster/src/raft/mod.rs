//! The Raft layer, and the only module that uses openraft. It implements openraft's log store on the shared write-ahead
//! log and openraft's network on `peers`. The rest of the crate uses Raft through [`group::Group`].

mod catch_up;
mod config;
mod failover;
mod force_membership;
pub(crate) mod group;
mod leader_transfer;
pub(crate) mod log_holds;
pub(crate) mod log_repair;
pub(crate) mod log_store;
pub(crate) mod machine;
pub(crate) mod messages;
pub(crate) mod network;
pub(crate) mod quiescence;
pub(crate) mod recovery_election;
mod runtime;
pub(crate) mod snapshot_inbox;
pub(crate) mod snapshot_sender;
pub(crate) mod types;
mod unreachable_leader;
mod witness_gate;

pub(crate) use recovery_election::decode_log_end;

#[cfg(test)]
mod tests;
