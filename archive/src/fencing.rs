//! Fencing for the remote WAL: records which cluster may acknowledge writes that it has stored in an object store.
//!
//! Owners have consecutive numbers. Each owner record is written once and never deleted.
//!
//! A cluster that takes over first writes the next owner record, then lists the base backups, and then writes the next
//! segment of each timeline. An owner acknowledges writes on a timeline only if it has checked for a successor after
//! that timeline got a base backup. So either the owner sees its successor, or the successor fences that timeline.

use model::recovery::TimelinePosition;
use model::{Result, error};
use serde::{Deserialize, Serialize};

use crate::{Archive, ArchiveSegment};

/// An object by which a cluster claims to be the only writer of the remote WAL in an object store. Each record can be
/// created only once, so a claim has succeeded if the stored record equals it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerRecord {
    /// The sequence number of this claim to the remote WAL, starting at 0. The highest number is the current owner's.
    pub number: u64,
    /// The id of the cluster that made the claim.
    pub cluster: u64,
    /// The id of the cluster whose backups and archive segments a recovery must read. Right after a takeover, this is
    /// still the previous owner. It changes once the new owner has stored its own copy of all the data.
    pub source: u64,
}

/// An [`OwnerRecord`] as it is stored.
#[derive(Serialize, Deserialize)]
struct StoredOwner {
    #[serde(flatten)]
    owner: OwnerRecord,
    /// The URL of the Kafka topic that may hold the newest writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
}

pub(crate) fn parse_owner_number(name: &str) -> Option<u64> {
    u64::from_str_radix(name.strip_prefix("owner/")?, 16).ok()
}

fn owner_object_name(number: u64) -> String {
    format!("owner/{number:08x}")
}

impl Archive {
    /// Returns the records of all clusters that have claimed the remote WAL, oldest first. Fails with XX001 (data
    /// corrupted) if a record in the sequence is missing.
    pub async fn list_owners(&self) -> Result<Vec<OwnerRecord>> {
        let names = self.list("owner", "").await?;
        let numbers = names.iter().filter_map(|(name, _)| parse_owner_number(name));
        let mut all = Vec::new();
        for number in 0..numbers.max().map_or(0, |last| last.saturating_add(1)) {
            let owner =
                self.read::<OwnerRecord>(&owner_object_name(number)).await?.filter(|owner| owner.number == number);
            all.push(owner.ok_or_else(|| self.corruption_error(&owner_object_name(number), "is missing"))?);
        }
        Ok(all)
    }

    /// Returns the number of the newest owner, and the URL of its Kafka topic.
    pub async fn read_newest_owner(&self) -> Result<(u64, Option<String>)> {
        let number =
            self.list("owner", "").await?.iter().filter_map(|(name, _)| parse_owner_number(name)).max().unwrap_or(0);
        Ok((number, self.read::<StoredOwner>(&owner_object_name(number)).await?.and_then(|stored| stored.topic)))
    }

    /// Tells the previous owner of a claim through the Kafka topic, if there is one, because it reads only that.
    pub async fn announce_owner(&self, owner: OwnerRecord) -> Result<()> {
        let (Some(topic), name) = (self.topic(), owner_object_name(owner.number)) else { return Ok(()) };
        topic.append(self, &name, &self.encode_json(&name, &owner)).await?;
        self.copy_topic().await
    }

    /// Returns whether the claim `owner` to the remote WAL is still the latest, so that no other cluster has taken
    /// over.
    pub async fn is_current_owner(&self, owner: OwnerRecord) -> Result<bool> {
        match self.topic() {
            Some(topic) => Ok(topic.find_newest_owner(self).await? <= owner.number),
            None => Ok(self.get(&owner_object_name(owner.number + 1)).await?.is_none()),
        }
    }

    /// Claims the remote WAL for a cluster by writing the record `owner`. Safe to retry. Fails with 55006 (object in
    /// use) if another cluster has written a record with the same sequence number first.
    pub async fn claim_ownership(&self, owner: OwnerRecord) -> Result<()> {
        let stored = StoredOwner { owner, topic: self.topic().map(|topic| topic.url().to_owned()) };
        match self
            .with_newest_format(self.topic.is_some())
            .write_once(&owner_object_name(owner.number), stored)
            .await?
            .owner
        {
            first if first == owner => Ok(()),
            first => Err(error!(
                ObjectInUse,
                "cluster {:016x} has just taken over the remote WAL in {}", first.cluster, self.url
            )),
        }
    }

    /// Stops other clusters from appending to a WAL archive, and returns the archive's last segment.
    ///
    /// This appends an empty segment with `cluster` as its author. Another cluster's next write then fails, because its
    /// segment number is already taken.
    pub async fn fence(&self, link: TimelinePosition, cluster: u64) -> Result<ArchiveSegment> {
        let mut last = self.read_segment(link.timeline, *self.segments_after(link).await?.end()).await?;
        while last.author != cluster && !last.dropped {
            last = self
                .create_segment(link.timeline, ArchiveSegment { author: cluster, ..last.empty_successor() })
                .await?;
        }
        Ok(last)
    }
}
