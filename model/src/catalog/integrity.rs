//! The catalog state that protects the constraints of plain tables where locks cannot: across a failover during a
//! schema change, and after rows have arrived unchecked.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::Suid;

/// Schema changes that are about to commit, and tables whose rows may violate their constraints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Integrity {
    /// The tables whose definition the holder of their exclusive lock is about to replace, with their versions. If
    /// another session gets a lock on one, it raises the version first, so that the replacement fails.
    pub announced_edits: BTreeMap<Suid, u32>,
    /// The tables whose rows have not been validated yet (`None`), or have failed with this message.
    pub validations: BTreeMap<Suid, Option<String>>,
}

/// A change of [`Integrity`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IntegrityChange {
    /// Announces that these versions of tables are about to be replaced.
    AnnounceEdits(BTreeMap<Suid, u32>),
    /// Records the result of a validation.
    Validated {
        /// The table.
        suid: Suid,
        /// The version that was validated. The result is ignored if the table has changed since.
        version: u32,
        /// The error message, if the validation failed.
        failure: Option<String>,
    },
    /// A dnode may have lost the unsynced end of its log, so streams must check their results.
    UnsyncedRestart,
}
