//! Enforces the constraints of plain tables, in the session and before anything reaches the log.
//!
//! Every changed row passes through a [`RowChecker`], which checks NOT NULL and CHECK and collects the keys that come
//! and go. The transaction's [`KeyTracker`] locks these keys, and checks unique and foreign keys when they are due.

mod key_scan;
pub(crate) mod keys;
mod row_checker;
pub(crate) mod rows;
mod tracker;
mod violations;

pub(crate) use row_checker::{RowChecker, check_new_rows};
pub(crate) use tracker::{CheckTime, KeyTracker, ReferenceUpdate, TrackerMark};
