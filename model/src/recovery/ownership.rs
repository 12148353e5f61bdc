//! The catalog's evidence that this cluster, and no copy of it, may write to its object stores.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::RecoveryChange;
use crate::catalog::Catalog;
use crate::quote::quote_literal;
use crate::{Error, error, feature_level};

/// The number of processes whose tokens are remembered.
const PROCESSES_MAX: usize = 1024;

/// A value that is committed to the catalog and then written to the stores. An older copy of the catalog lacks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerToken {
    /// The random id of the process that has issued it.
    pub process: u64,
    /// Counts the tokens of all processes.
    pub number: u64,
}

/// Why a cluster may not write to a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WithholdReason {
    /// Another copy of the cluster has written there.
    OtherCopy,
    /// The cluster has a new address.
    NewAddress,
    /// The cluster has taken the place of the one with this id, but has not fenced it.
    Rehearsal(u64),
}

/// The catalog state of ownership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreOwnership {
    /// The last token of each process, oldest first.
    tokens: Vec<OwnerToken>,
    /// The stores that this cluster does not own, by URL.
    pub withheld: BTreeMap<String, WithholdReason>,
}

/// A change of the [`StoreOwnership`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OwnershipChange {
    /// Issues a token to this process.
    Renew(u64),
    /// Stops writing to these stores.
    Withhold(BTreeSet<String>, WithholdReason),
    /// Resumes writing to this store.
    Claim(String),
}

impl From<OwnershipChange> for RecoveryChange {
    fn from(change: OwnershipChange) -> Self {
        Self::Ownership(change)
    }
}

impl StoreOwnership {
    /// Applies a change.
    pub fn apply(&mut self, change: &OwnershipChange) {
        match change {
            OwnershipChange::Renew(process) => {
                let number = self.tokens.last().map_or(0, |last| last.number) + 1;
                self.tokens.retain(|token| token.process != *process);
                self.tokens.push(OwnerToken { process: *process, number });
                self.tokens.drain(..self.tokens.len().saturating_sub(PROCESSES_MAX));
            }
            OwnershipChange::Withhold(urls, reason) => {
                self.withheld.extend(urls.iter().map(|url| (url.clone(), *reason)))
            }
            OwnershipChange::Claim(url) => _ = self.withheld.remove(url),
        }
    }

    /// Returns the last token of a process.
    #[must_use]
    pub fn find_token(&self, process: u64) -> Option<OwnerToken> {
        self.tokens.iter().rfind(|token| token.process == process).copied()
    }

    /// Returns whether a token belongs to the past of this catalog.
    #[must_use]
    pub fn has_issued(&self, token: OwnerToken) -> bool {
        let is_forgotten = self.tokens.len() == PROCESSES_MAX && token.number < self.tokens[0].number;
        self.find_token(token.process).map_or(is_forgotten, |last| token.number <= last.number)
    }

    /// Checks that a store is not withheld.
    ///
    /// # Errors
    ///
    /// 55006, with the statement that claims the store.
    pub fn check(&self, url: &str) -> crate::Result<()> {
        self.withheld.get(url).map_or(Ok(()), |reason| Err(reason.to_error(url)))
    }
}

impl WithholdReason {
    fn to_error(self, url: &str) -> Error {
        let cause = match self {
            Self::OtherCopy => {
                "a copy of this cluster has written there, or this one runs on an older copy of its data".to_owned()
            }
            Self::NewAddress => "it has a new address, and may be a copy".to_owned(),
            Self::Rehearsal(source) => format!("it is a rehearsal, which has not fenced cluster {source:016x}"),
        };
        error!(ObjectInUse, "this cluster does not own {url}: {cause}").with_hint(format!(
            "If this cluster is production, stop the other and run ALTER CLUSTER CLAIM STORE {}. Otherwise use another \
             URL, or turn off what writes there",
            quote_literal(url)
        ))
    }
}

impl Catalog {
    /// Returns the URLs that archives, backup schedules and cold storage write to.
    #[must_use]
    pub fn list_configured_stores(&self) -> BTreeSet<&str> {
        let archives = self.recovery.archives.values().map(|archive| &archive.url);
        let schedules = self.backup_schedules.values().map(|schedule| &schedule.options.url);
        let cold = self.cold.roots.values().map(|root| &root.url);
        archives.chain(schedules).chain(cold).map(String::as_str).collect()
    }

    /// Withholds all stores from a cluster that has got new addresses.
    pub fn withhold_stores_after_move(&mut self) {
        if self.level >= feature_level::RELEASE_2_0
            || self.level >= feature_level::RELEASE_1_1 && self.access.has_login_mark()
        {
            for store in &self.stores.marked {
                self.store_ownership.withheld.entry(store.url.clone()).or_insert(WithholdReason::NewAddress);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn renew(ownership: &mut StoreOwnership, process: u64) -> OwnerToken {
        ownership.apply(&OwnershipChange::Renew(process));
        ownership.find_token(process).unwrap()
    }

    #[test]
    fn copies_share_only_their_past() {
        let mut original = StoreOwnership::default();
        let shared = renew(&mut original, 0);
        let mut copy = original.clone();
        assert!(!original.has_issued(renew(&mut copy, 1)) && !copy.has_issued(renew(&mut original, 0)));
        (2..2000).for_each(|process| _ = renew(&mut original, process));
        assert!(original.has_issued(shared) && copy.has_issued(shared));
    }
}
