//! Old backups go, and with them the pieces and the log that no other one needs.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use model::recovery::Link;
use model::{Result, SqlState, error};

use crate::manifest::{begun, manifest, newest_first};
use crate::{Archive, Manifest, timeline};

/// Says that pieces are being removed.
pub(crate) const DELETING: &str = "deleting";

/// A backup or a delete that has not said for so long that it goes on was cut off.
const SILENT_MS: i64 = 15 * 60_000;

/// Objects that are removed at once.
const AT_ONCE: usize = 64;

/// Which backups stay, of each database of each cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept {
    /// The newest ones, so many. At least one.
    pub newest: usize,
    /// And what it takes to restore any time of so many days.
    pub days: u32,
}

impl Kept {
    /// Those that stay, and those that go.
    fn divide(self, mut all: Vec<Manifest>, now_ms: i64) -> (Vec<Manifest>, Vec<Manifest>) {
        let horizon = if self.days == 0 { i64::MAX } else { now_ms - i64::from(self.days) * 86_400_000 };
        newest_first(&mut all);
        // How many are newer, and when the next one was made.
        let mut newer: BTreeMap<(u64, String), (usize, i64)> = BTreeMap::new();
        all.into_iter().partition(|manifest| {
            let (time_ms, mut stays) = (manifest.moment.ended_ms, false);
            for saved in &manifest.databases {
                let (count, next_ms) = newer.entry((manifest.cluster, saved.name().to_owned())).or_insert((0, time_ms));
                let serves_until = if saved.link.is_some() { *next_ms } else { time_ms };
                stays |= *count < self.newest.max(1) || serves_until > horizon;
                (*count, *next_ms) = (*count + 1, time_ms);
            }
            stays
        })
    }
}

fn links(manifests: &[Manifest]) -> impl Iterator<Item = Link> {
    manifests.iter().flat_map(|manifest| &manifest.databases).filter_map(|saved| saved.link)
}

impl Archive {
    /// Whether the object is there by which somebody says that work goes on, and is not old.
    pub(crate) async fn is_alive(&self, name: &str, now_ms: i64) -> Result<bool> {
        match self.read::<i64>(name).await {
            Err(error) if error.state() == SqlState::DataCorrupted => Ok(false),
            said => Ok(said?.is_some_and(|said_ms| (now_ms - said_ms).abs() < SILENT_MS)),
        }
    }

    /// Deletes all backups but those of `kept`, and gives the ids of those that went and how many bytes. Wherever it ends, what
    /// is listed is whole.
    ///
    /// # Errors
    ///
    /// 55006 while a backup is made here; why a manifest cannot be read, since nobody knows what that one needs.
    pub async fn delete(&self, kept: Kept, now_ms: impl Fn() -> i64) -> Result<(Vec<String>, u64)> {
        if self.is_alive(DELETING, now_ms()).await? {
            return Err(busy("another delete"));
        }
        self.write(DELETING, &now_ms()).await?;
        let done = self.delete_alone(kept, now_ms).await;
        self.remove(DELETING).await?;
        done
    }

    async fn delete_alone(&self, kept: Kept, now_ms: impl Fn() -> i64) -> Result<(Vec<String>, u64)> {
        let (mut complete, mut unneeded) = (Vec::new(), Vec::new());
        let unknown = "Nobody knows what that backup needs. If it is of no use any more, remove its manifest.";
        for found in self.backups(Vec::new()).await? {
            if found.manifest.is_none() && self.is_alive(&begun(&found.id), now_ms()).await? {
                return Err(busy(&format!("backup {}", found.id)));
            }
            // It may have ended since it was listed.
            let manifest = match found.manifest {
                None => self.manifest(&found.id).await,
                listed => listed.transpose(),
            };
            complete.extend(manifest.map_err(|error| error.with_detail(unknown))?);
            unneeded.push((begun(&found.id), 0));
        }
        let (stay, go) = kept.divide(complete, now_ms());
        for old in &go {
            self.remove(&manifest(&old.id)).await?;
        }
        let needed: BTreeSet<&String> = stay.iter().flat_map(Manifest::pieces).map(|piece| &piece.name).collect();
        unneeded.extend(self.list("piece", "").await?.into_iter().filter(|(name, _)| !needed.contains(name)));
        for timeline in links(&stay).chain(links(&go)).map(|link| link.timeline).collect::<BTreeSet<_>>() {
            // The cut of a base stays: it may be the last one, from which the archiver goes on.
            let first = links(&stay).filter(|link| link.timeline == timeline).map(|link| link.cut).min();
            let old = |name: &str| first.is_none_or(|first| timeline::number_of(name).is_some_and(|cut| cut < first));
            unneeded
                .extend(self.list(&timeline::folder(timeline), "").await?.into_iter().filter(|(name, _)| old(name)));
        }
        for some in unneeded.chunks(AT_ONCE) {
            self.write(DELETING, &now_ms()).await?;
            try_join_all(some.iter().map(|(name, _)| self.remove(name))).await?;
        }
        Ok((go.into_iter().rev().map(|old| old.id).collect(), unneeded.iter().map(|(_, bytes)| bytes).sum()))
    }
}

fn busy(what: &str) -> model::Error {
    error!(ObjectInUse, "{what} is under way in the store")
        .with_hint(format!("Try again when it is done, or {} minutes after it was cut off", SILENT_MS / 60_000))
}
