//! The backup stores that a cluster has written to. It remembers them so that a store which is missing, empty or lacks its key is
//! a failure, and is not mistaken for a new one.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::id::DnodeId;

/// Identifies an encryption key without revealing it.
pub type KeyId = [u8; 6];

/// The catalog's record of stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stores {
    /// The stores that hold this cluster's mark, the most recently marked one last.
    pub marked: Vec<MarkedStore>,
    /// The URLs of stores whose archive the operator ended while it was failing. Setting an archive there starts over.
    pub abandoned: BTreeSet<String>,
    /// The dnodes that cannot use one of them, each with the reason.
    pub unusable: BTreeMap<DnodeId, String>,
}

impl Stores {
    /// Returns the record of the store at `url`, if the cluster has marked it.
    #[must_use]
    pub fn get(&self, url: &str) -> Option<&MarkedStore> {
        self.marked.iter().find(|store| store.url == url)
    }
}

/// A store that holds this cluster's mark.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkedStore {
    /// The normalized URL.
    pub url: String,
    /// The key with which the cluster encrypts its objects there.
    pub key: Option<KeyId>,
}
