//! The read path. It merges memtables and runs so that the newest version of each cell wins. Start reading at [`scan`].

pub(crate) mod aggregate;
pub(crate) mod assemble;
pub(crate) mod cells;
pub(crate) mod filter;
mod kernels;
pub(crate) mod key_set;
pub(crate) mod keyed;
pub(crate) mod last_cache;
pub(crate) mod layers;
pub(crate) mod merge;
pub(crate) mod overlay;
pub(crate) mod parts;
pub(crate) mod predicate_pushdown;
mod quick;
pub(crate) mod readahead;
pub(crate) mod resolve;
mod row_changes;
pub(crate) mod scan;
pub(crate) mod segment;
pub(crate) mod selection;
pub(super) mod snapshots;
pub(crate) mod steps;
pub(crate) mod tag_index;
mod tags;
pub(crate) mod time_merge;
mod top;
pub(crate) mod view;
