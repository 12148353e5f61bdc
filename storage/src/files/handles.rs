//! Counts the open file descriptors of the process. Each vnode uses several, and each connection uses one.

use rustix::process::{Resource, getrlimit};

/// Returns the number of open files and the process's limit. Returns `None` if the system does not report them or sets
/// no limit.
#[must_use]
pub fn open_files() -> Option<(u64, u64)> {
    let open = std::fs::read_dir("/proc/self/fd").ok()?.count() as u64;
    Some((open, getrlimit(Resource::Nofile).current?))
}
