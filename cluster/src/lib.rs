//! The distributed layer: Raft groups for the metadata and for the data shards, and the [`model::DataPlane`] that SQL
//! sessions use.
//!
//! Start reading at [`Node`], which is one process of a cluster. A node owns the shared write-ahead log, a replica of
//! the mnode group (which replicates the [`catalog`]) and one Raft replica per vnode. Higher layers reach all of these
//! through [`Node::plane`].

pub mod catalog;
mod hlc;
pub mod identity;
mod mnode;
pub mod node;
pub mod peers;
mod plane;
mod raft;
pub mod settings;
mod suspect;
pub mod tls;
mod vgroup;
pub mod world;

pub use node::{Gauges, MemoryUse, Node, StartError, VnodeGauges, Waiting, restore};
pub use settings::Settings;
pub use world::World;

#[cfg(test)]
mod tests;
