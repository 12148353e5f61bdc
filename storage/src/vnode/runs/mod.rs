//! Runs: immutable sorted files that each hold rows of one time bucket. Flushes and compactions write them. Start
//! reading at [`run`], then [`flush`] and [`compact`].

pub(crate) mod choice;
pub(crate) mod compact;
pub(crate) mod compaction;
mod dead_rows;
pub(crate) mod flush;
pub(crate) mod header_cache;
pub(crate) mod headers;
pub(crate) mod index;
pub(crate) mod key_index;
pub(crate) mod key_scale;
pub(crate) mod policy;
pub(crate) mod rate_limit;
pub(crate) mod reservations;
pub(crate) mod rewrite;
pub(crate) mod run;
pub(crate) mod run_writer;
pub(crate) mod scheduler;
pub(crate) mod series_set;
pub(crate) mod throttle;
pub(crate) mod version_dictionary;
pub(crate) mod write_stats;
