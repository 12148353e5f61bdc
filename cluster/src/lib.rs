//! The distributed layer: Raft groups for the metadata and for the data shards, and the [`model::DataPlane`] that SQL
//! sessions use.
//!
//! Start reading at [`Node`], which is one process of a cluster. It creates the services, each of which owns its own
//! state and depends only on services in lower layers. ARCHITECTURE.md lists them. Other crates reach the services
//! through [`Node::plane`].

mod backup;
pub mod catalog;
mod changes;
mod clock;
mod codec;
mod cold;
mod context;
mod definitions;
mod handoff;
mod hlc;
pub mod identity;
mod jobs;
mod local_storage;
mod locks;
mod maintenance;
mod membership;
mod mnode;
mod moves;
pub mod node;
mod notifications;
mod object_stores;
mod peer_service;
mod peer_status;
pub mod peers;
mod plane;
mod process_clocks;
mod raft;
mod readdress;
mod replication;
mod restore;
mod retention;
mod routing;
mod session_cleanup;
mod sessions;
pub mod settings;
mod standby;
mod status;
mod tasks;
pub mod tls;
mod unsynced_marker;
mod vgroup;
mod vnodes;
mod wal_archive;
pub mod world;

pub use local_storage::MemoryUse;
pub use node::{Node, StartError, StartupStatus, force_metadata_recovery, readdress};
pub use settings::Settings;
pub use status::gauges::{Gauges, VnodeGauges};
pub use world::World;

#[cfg(test)]
mod tests;
