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
    /// The stores that contain this cluster's marker, the most recently marked one last.
    pub marked: Vec<MarkedStore>,
    /// The URLs of stores whose WAL archive the operator turned off while it was failing. A new archive there starts
    /// from scratch.
    pub abandoned: BTreeSet<String>,
    /// The dnodes that cannot use one of the stores, each with the reason.
    pub unusable: BTreeMap<DnodeId, String>,
}

impl Stores {
    /// Returns the record of the store at `url`, if the cluster has marked it.
    #[must_use]
    pub fn get(&self, url: &str) -> Option<&MarkedStore> {
        self.marked.iter().find(|store| store.url == url)
    }
}

/// An object store that contains this cluster's marker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkedStore {
    /// The normalized URL.
    pub url: String,
    /// The key with which the cluster encrypts its objects there.
    pub key: Option<KeyId>,
}
