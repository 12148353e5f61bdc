//! Storage errors. There are two kinds, which must never be confused. A rejection is deterministic and part of the
//! replicated history. A [`Halt`] is a local failure and stops only this replica.

use std::io;
use std::sync::Arc;

/// A local failure after which this replica cannot be trusted to follow its log. The replica stops, and its peers
/// continue.
///
/// It is cheap to clone, because all users of a failed disk receive the same error.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Halt {
    /// A read, a write or a sync failed. After a failed sync, unsynced data may be lost, so all open files must be
    /// reopened before they are used again. The operation is not retried.
    #[error("disk I/O failed ({place}): {error}")]
    Disk {
        /// The operation and the file, for the error message.
        place: String,
        /// The error of the operating system.
        error: Arc<io::Error>,
    },
    /// Stored data differs from the data that was written.
    #[error("stored data is damaged: {place}")]
    Corrupt {
        /// The file and the position in it, for the error message.
        place: String,
    },
    /// The data was written by a newer version of this program. It has not been modified.
    #[error(
        "{place} has format version {found}, but this program supports only versions up to {known}: use a newer \
         marigraph"
    )]
    Newer {
        /// The file that has the newer format.
        place: String,
        /// The format version found in the file.
        found: u32,
        /// The newest format version that this program supports.
        known: u32,
    },
    /// The write-ahead log was closed, or this replica's Raft group was removed from the log.
    #[error("the log is closed")]
    Closed,
    /// Cold storage could not be read or written. This fails one query or upload, and never stops a replica.
    #[error("{0}")]
    Cold(model::Error),
    /// A scan was planned before a column was widened, and has met values of the new type. Only the scan fails.
    #[error("the type of a column changed while the statement was running")]
    OutdatedType,
}

impl Halt {
    /// Creates an error for the failed disk operation `place`, such as `sync 0000000000000007.wal`.
    pub fn disk(place: impl Into<String>, error: io::Error) -> Self {
        Self::Disk { place: place.into(), error: Arc::new(error) }
    }

    /// Returns a closure for `map_err` that converts an I/O error of the operation `place` into a [`Halt`].
    pub fn disk_at(place: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::disk(place, error)
    }

    /// Returns whether the only problem is that the disk is full.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Disk { error, .. } if is_out_of_space(error))
    }

    /// Creates an error for damaged data at `place`.
    pub fn corrupt(place: impl Into<String>) -> Self {
        Self::Corrupt { place: place.into() }
    }

    /// Creates an error for a format version that only newer programs support.
    pub fn newer(place: impl Into<String>, found: u32, known: u32) -> Self {
        Self::Newer { place: place.into(), found, known }
    }
}

impl From<Halt> for io::Error {
    /// Converts the error for interfaces that require `io::Error`, such as Raft's storage traits.
    fn from(halt: Halt) -> Self {
        let kind = match &halt {
            Halt::Disk { error, .. } => error.kind(),
            Halt::Corrupt { .. } | Halt::Newer { .. } => io::ErrorKind::InvalidData,
            Halt::Closed => io::ErrorKind::BrokenPipe,
            Halt::Cold(_) | Halt::OutdatedType => io::ErrorKind::Other,
        };
        Self::new(kind, halt)
    }
}

/// Returns whether a write has failed because of a full disk or a quota.
pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
