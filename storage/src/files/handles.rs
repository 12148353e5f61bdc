//! Divides the process's limit of open files.
//!
//! The files that vnodes always keep open may take half of the limit, and an eighth stays free for logins and for files
//! that are open only for a moment. Sessions use the rest. The vnodes share half of what the sessions leave, to keep
//! their data files open between reads.

use rustix::process::{Resource, getrlimit};

/// The approximate number of files that a vnode always keeps open.
const FILES_PER_VNODE: u64 = 8;

/// Returns the process's limit of open files.
fn files_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Returns how many vnodes the limit of open files allows.
#[must_use]
pub fn vnodes_max() -> u64 {
    (files_max() / 2 / FILES_PER_VNODE).max(1)
}

/// The number of open files of the process, and their limit.
#[derive(Clone, Copy, Debug)]
pub struct OpenFiles {
    /// The files and sockets that are open.
    pub open: u64,
    /// The limit.
    pub limit: u64,
}

impl OpenFiles {
    /// Counts the open files. Returns `None` if the system does not report them, which takes a free descriptor too.
    #[must_use]
    pub fn count() -> Option<Self> {
        Some(Self { open: std::fs::read_dir("/proc/self/fd").ok()?.count() as u64, limit: files_max() })
    }

    /// Returns how many files are spare once `new_vnodes` have been opened, or `None` if those do not fit.
    #[must_use]
    pub fn spare_after(self, new_vnodes: u64) -> Option<u64> {
        (self.limit - self.limit / 8).checked_sub(self.open + new_vnodes * FILES_PER_VNODE)
    }

    /// Returns how many data files each of `vnodes` may keep open, given its `present` share. `unopened` of them are
    /// still to be opened.
    ///
    /// Every vnode writes a file when its share changes, so the share is a power of two, and rises only by far.
    pub(crate) fn choose_share(self, present: u64, vnodes: u64, unopened: u64) -> u64 {
        let affordable = self.spare_after(unopened).unwrap_or(0) / 2 / vnodes.max(1);
        if (present..present.max(1) * 4).contains(&affordable) {
            return present;
        }
        let share = affordable.checked_ilog2().map_or(0, |exponent| 1 << exponent);
        share.min((self.limit / 256).clamp(256, 1 << 16))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_settle_within_the_limit() {
        for (limit, vnodes, sessions) in [(1024, 1, 0), (1024, 64, 0), (1024, 24, 700), (65_536, 256, 5000)] {
            let count = |share| OpenFiles { open: sessions + vnodes * (FILES_PER_VNODE + share), limit };
            let mut share = count(0).choose_share(256, vnodes, 0);
            for _ in 0..3 {
                assert!(count(share).spare_after(0).is_some(), "{vnodes} vnodes with {share} files each");
                share = count(share).choose_share(share, vnodes, 0);
            }
            assert_eq!(count(share).choose_share(share, vnodes, 0), share);
        }
        assert_eq!(OpenFiles { open: 50, limit: 1 << 20 }.choose_share(256, 10, 10), 4096);
    }
}
