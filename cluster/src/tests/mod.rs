//! Tests of the whole crate, with one or more dnodes in one process. They cover normal operation, failures, corruption,
//! upgrades, wrong clocks, witnesses and regions, and include a deterministic simulation of whole clusters.

mod backups;
mod clocks;
mod cluster;
mod dnode;
mod drops;
mod levels;
mod losses;
mod mishaps;
mod moves;
mod pair_clocks;
mod quiet;
mod regions;
mod remote;
mod rot;
pub(crate) mod simulation;
mod splits;
mod updates;
mod voters;
mod witness;
