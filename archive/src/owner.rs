//! Fencing for the remote WAL: records which cluster may acknowledge writes that it has stored in an object store.
//!
//! Owners have consecutive numbers. Each owner record is written once and never deleted.
//!
//! A cluster that takes over first writes the next owner record, then lists the base backups, and then writes the next
//! segment of each timeline. An owner acknowledges writes on a timeline only if it has checked for a successor after
//! that timeline got a base backup. So either the owner sees its successor, or the successor fences that timeline.

use model::recovery::Link;
use model::{Result, error};
use serde::{Deserialize, Serialize};

use crate::{Archive, Cut};

/// A cluster's claim to own the remote WAL in an object store. No separate token is needed: a claim has succeeded if
/// reading it back returns the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The position of this claim in the sequence of owners.
    pub number: u64,
    /// The id of the cluster that made the claim.
    pub cluster: u64,
    /// The cluster whose base backups and segments are authoritative. This is the previous owner until the new one has
    /// stored all the data that it took over.
    pub source: u64,
}

fn name(number: u64) -> String {
    format!("owner/{number:08x}")
}

impl Archive {
    /// Returns all owner records in order. Fails with XX001 if one is missing.
    pub async fn owners(&self) -> Result<Vec<Owner>> {
        let names = self.list("owner", "").await?;
        let numbers = names.iter().filter_map(|(name, _)| u64::from_str_radix(name.strip_prefix("owner/")?, 16).ok());
        let mut all = Vec::new();
        for number in 0..numbers.max().map_or(0, |last| last.saturating_add(1)) {
            let owner = self.read::<Owner>(&name(number)).await?.filter(|owner| owner.number == number);
            all.push(owner.ok_or_else(|| self.damaged(&name(number), "is missing"))?);
        }
        Ok(all)
    }

    /// Returns whether `owner` is still the current owner, that is, no later owner record exists.
    pub async fn is_last(&self, owner: Owner) -> Result<bool> {
        Ok(self.get(&name(owner.number + 1)).await?.is_none())
    }

    /// Writes the owner record `owner`. May be retried. Fails with 55006 if another claim already has its number.
    pub async fn claim(&self, owner: Owner) -> Result<()> {
        match self.write_once(&name(owner.number), owner).await? {
            first if first == owner => Ok(()),
            first => Err(error!(
                ObjectInUse,
                "cluster {:016x} has just taken over the remote WAL in {}", first.cluster, self.url
            )),
        }
    }

    /// Fences a timeline against its other writers by appending an empty segment whose author is `cluster`. Returns the
    /// last segment of the timeline.
    pub async fn fence(&self, link: Link, cluster: u64) -> Result<Cut> {
        let mut last = self.cut(link.timeline, *self.behind(link).await?.end()).await?;
        while last.author != cluster && !last.dropped {
            last = self.offer(link.timeline, Cut { author: cluster, ..last.blank() }).await?;
        }
        Ok(last)
    }
}
