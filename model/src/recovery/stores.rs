//! The object stores that a cluster has written to. The catalog records them so that a store that is missing, empty or
//! without its key is reported as a failure, and is not mistaken for a new one.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::id::DnodeId;

/// Identifies an encryption key without revealing it.
pub type KeyId = [u8; 6];

/// The catalog's record of the object stores that the cluster uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stores {
    /// The object stores to which this cluster has written its marker, a small object whose absence later reveals an
    /// unmounted or emptied store. The most recently marked store is last.
    pub marked: Vec<MarkedStore>,
    /// The URLs of stores whose WAL archive the operator turned off while it was failing. A new archive there starts
    /// from scratch.
    pub abandoned: BTreeSet<String>,
    /// The dnodes that cannot use one of the stores, each with the reason.
    pub unusable: BTreeMap<DnodeId, String>,
}

impl Stores {
    /// Returns the record of the object store at `url`, or `None` if the cluster is not known to have written to it.
    #[must_use]
    pub fn get(&self, url: &str) -> Option<&MarkedStore> {
        self.marked.iter().find(|store| store.url == url)
    }
}

/// An object store to which this cluster has written its marker, a small object whose absence later reveals that the
/// store is unmounted or was emptied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkedStore {
    /// The normalized URL.
    pub url: String,
    /// The id of the key with which the cluster encrypts its objects in this store. `None` if they are unencrypted.
    pub key: Option<KeyId>,
}
