//! The SQL work that a dnode does without a client: running streams and validating constraints.

pub(crate) mod recompute;
pub(crate) mod regions;
pub(crate) mod runner;
pub(crate) mod service;
pub(crate) mod validator;
