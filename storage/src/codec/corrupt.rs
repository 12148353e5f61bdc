//! The error returned when stored bytes cannot be decoded.

use crate::halt::Halt;

/// A decoding error: stored bytes are damaged, or were written by a newer server. It is never caused by a user's
/// mistake.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Corrupt {
    /// The bytes are inconsistent.
    #[error("{place} is damaged: {what}")]
    Damaged {
        /// The structure that was being decoded.
        place: &'static str,
        /// The inconsistency that was found.
        what: &'static str,
    },
    /// A format version that this server does not know.
    #[error("{place} has format version {found}, but this server supports only versions up to {known}")]
    Format {
        /// The structure that was being decoded.
        place: &'static str,
        /// The format version found in the stored data.
        found: u8,
        /// The newest version that this server reads.
        known: u8,
    },
    /// An encoding that this server does not know.
    #[error("{place} has encoding {found}, which this server does not support")]
    Encoding {
        /// The kind of values that were being decoded.
        place: &'static str,
        /// The unknown encoding tag found in the stored data.
        found: u8,
    },
}

impl Corrupt {
    /// Creates an error for inconsistent bytes in the structure `place`.
    #[must_use]
    pub const fn damaged(place: &'static str, what: &'static str) -> Self {
        Self::Damaged { place, what }
    }

    /// Returns the name of the structure that was being decoded.
    #[must_use]
    pub const fn place(&self) -> &'static str {
        match self {
            Self::Damaged { place, .. } | Self::Format { place, .. } | Self::Encoding { place, .. } => place,
        }
    }

    /// Converts this error into the [`Halt`] that stops the vnode that read `file`.
    #[must_use]
    pub fn halt(&self, file: impl std::fmt::Display) -> Halt {
        match self {
            Self::Format { place, found, known } if found > known => {
                Halt::newer(format!("{file}: {place}"), u32::from(*found), u32::from(*known))
            }
            _ => Halt::corrupt(format!("{file}: {self}")),
        }
    }
}
