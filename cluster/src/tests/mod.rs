//! Tests of the whole room: one dnode from its founding to its restart, groups of three voters in one
//! process, three dnodes in one process, what goes wrong with single vnodes and with dnodes that never come back, bits that flip on the disk, dnodes of two versions,
//! clocks that are wrong, two replicas with a witness, regions, and whole histories of
//! a cluster from a seed.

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
