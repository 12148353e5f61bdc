//! The storage engine: stores the data of one dnode on one disk.
//!
//! A vnode is a deterministic function of its log. [`wal::Wal`] stores the logs of all vgroups of the dnode, and a
//! vnode stores the state that results from its log. Two vnodes with the same log return the same rows.
//!
//! This crate does not depend on Raft, peers or SQL. It receives log positions and commands, and returns their
//! outcomes. Failures are reported as [`halt::Halt`], and the file system is accessed through [`files::LogFiles`].
//!
//! Start reading at [`wal`] and [`vnode::Vnode`].

pub mod block;
pub mod codec;
pub mod entry;
pub mod files;
pub mod halt;
pub mod kv;
pub mod vnode;
pub mod wal;

pub use codec::Corrupt;
pub use halt::Halt;

/// Configures one of [`vnode::FAILPOINTS`] for this process. For example, the action `pause` blocks there until the
/// action is set to `off`.
///
/// # Errors
///
/// If `action` is invalid, or the crate was built without the feature `failpoints`.
#[doc(hidden)]
pub fn failpoint(name: &str, action: &str) -> Result<(), String> {
    fail::cfg(name, action)
}
