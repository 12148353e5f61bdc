//! The state that schemaless writes keep between requests.

pub(crate) mod memory;
pub(crate) mod series_cache;
