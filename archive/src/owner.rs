//! Which cluster may acknowledge by the remote logs of a store. Owners have consecutive numbers, of which each is written once, and
//! none is ever deleted.
//!
//! Whoever takes over writes the next owner, then looks for bases, and takes the next cut of each timeline. An owner acknowledges by a
//! timeline only if it has found no next owner since that has a base. So either it sees its heir, or its heir fences that timeline.

use model::recovery::Link;
use model::{Result, error};
use serde::{Deserialize, Serialize};

use crate::{Archive, Cut};

/// One claim to a store. It needs no ticket: whoever reads the same back has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// Its place.
    pub number: u64,
    /// Whose it is.
    pub cluster: u64,
    /// The cluster whose bases and cuts count: the one before, until this one has stored all that it has taken over.
    pub source: u64,
}

fn name(number: u64) -> String {
    format!("owner/{number:08x}")
}

impl Archive {
    /// All of them, in order. XX001 if one is missing.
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

    /// Whether nobody has come after an owner.
    pub async fn is_last(&self, owner: Owner) -> Result<bool> {
        Ok(self.get(&name(owner.number + 1)).await?.is_none())
    }

    /// Makes a claim; it may be repeated. 55006 if another one has its number.
    pub async fn claim(&self, owner: Owner) -> Result<()> {
        match self.write_once(&name(owner.number), owner).await? {
            first if first == owner => Ok(()),
            first => Err(error!(ObjectInUse, "cluster {:016x} has just taken {}", first.cluster, self.url)),
        }
    }

    /// Ends a timeline for all who write to it, by a cut of `cluster` that adds nothing. Gives its last cut.
    pub async fn fence(&self, link: Link, cluster: u64) -> Result<Cut> {
        let mut last = self.cut(link.timeline, *self.behind(link).await?.end()).await?;
        while last.author != cluster && !last.dropped {
            last = self.offer(link.timeline, Cut { author: cluster, ..last.blank() }).await?;
        }
        Ok(last)
    }
}
