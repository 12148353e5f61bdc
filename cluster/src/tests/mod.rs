//! Tests of the whole crate, with one or more dnodes in one process. They cover normal operation, failures, corruption,
//! upgrades, wrong clocks, witnesses and regions, and include a deterministic simulation of whole clusters.

mod backups;
mod clocks;
mod cluster;
mod corruption;
mod definitions;
mod dnode;
mod dnode_loss;
mod drops;
mod feature_levels;
mod integrity;
mod late_writes;
mod moves;
mod pair_clocks;
mod quiescence;
mod regions;
mod remote_wal;
pub(crate) mod simulation;
mod splits;
mod updates;
mod vnode_failures;
mod voters;
mod witness;
