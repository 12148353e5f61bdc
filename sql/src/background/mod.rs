//! The SQL work that a dnode does without a client: running streams and validating constraints.

mod missed_rows;
mod policies;
mod policy_clock;
mod recompute;
mod regions;
mod row_windows;
mod runner;
mod service;
mod set_aside;
mod validator;

pub use service::{StreamHealth, run_streams};
pub use validator::run_validator;
