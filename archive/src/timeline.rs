//! The archived logs of one database: cuts with consecutive numbers, of which each is written once.
//!
//! Entries count when a cut names them. So whoever uploads them needs no fence, and only cuts have to be exclusive.

use std::ops::RangeInclusive;
use std::sync::Arc;

use futures::{Stream, StreamExt, stream};
use model::catalog::{User, Vgroup};
use model::command::Position;
use model::presets::SavedPresets;
use model::recovery::{Edit, Link, Numbers};
use model::{Result, SqlState, VgroupId, error};
use serde::{Deserialize, Serialize};

use crate::{Archive, Known, Moment, Piece};

/// Cuts that are read at once.
const AT_ONCE: usize = 16;

/// What a database has got since the cut before. The first one of a timeline only says where the logs stood.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cut {
    /// Its place.
    pub number: u64,
    /// The process that wrote it.
    pub author: u64,
    /// Up to when.
    pub moment: Moment,
    /// One for each vgroup, in the order of their hash ranges.
    pub stretches: Vec<Stretch>,
    /// DDL.
    pub edits: Vec<Arc<Edit>>,
    /// The number of the last edit, here or before.
    pub edited: u64,
    /// What the catalog would give out next.
    pub numbers: Numbers,
    /// Of the cluster, if the cut is encrypted.
    pub users: Option<Vec<User>>,
    /// The database was dropped: no cut follows.
    pub dropped: bool,
    /// Settings and lifetimes; older versions wrote none.
    #[serde(default)]
    pub presets: SavedPresets,
    /// Writers wait for these cuts, with this LINGER.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub linger_ms: Option<u32>,
    /// The archive was ended while the database went on: no cut follows.
    #[serde(default)]
    pub ended: bool,
    /// Seconds until the next cut or idle note is due; 0 in the cuts of older versions.
    #[serde(default)]
    pub interval_s: u32,
    /// The index of the catalog that the metadata are from; 0 in the cuts of older versions.
    #[serde(default)]
    pub catalog_index: u64,
}

/// One vgroup's part of a cut.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Stretch {
    /// Which.
    pub vgroup: Vgroup,
    /// Its entries.
    pub log: Vec<Piece>,
    /// The last of them, here or before.
    pub end: Position,
    /// It took no more rows because of a split: if that succeeds, the logs of these follow.
    pub heirs: Vec<VgroupId>,
}

impl Cut {
    /// The next one, if nothing is new.
    #[must_use]
    pub fn blank(mut self) -> Self {
        self.stretches.iter_mut().for_each(|stretch| stretch.log.clear());
        Self { number: self.number + 1, edits: Vec::new(), ..self }
    }

    /// What follows on the log of `vgroup` for tables of this hash: its own stretch, or an heir's. None of a cut from before
    /// the split that made it; ids only grow.
    #[must_use]
    pub fn following(&self, vgroup: VgroupId, hash: u32) -> Option<&Stretch> {
        let at = self.stretches.partition_point(|stretch| stretch.vgroup.hash_end < hash);
        self.stretches.get(at).filter(|stretch| stretch.vgroup.id >= vgroup)
    }
}

pub(crate) fn folder(timeline: u64) -> String {
    format!("log/{timeline:016x}")
}

/// The number is cut in two, so that no folder gets more than 4,096 names.
fn name(timeline: u64, kind: &str, number: u64) -> String {
    format!("{}/{kind}/{:07x}/{:03x}", folder(timeline), number >> 12, number & 0xfff)
}

/// Of which cut an object of a timeline is.
pub(crate) fn number_of(name: &str) -> Option<u64> {
    let mut parts = name.split('/').skip(3).map(|part| u64::from_str_radix(part, 16).ok());
    Some(parts.next()?? << 12 | parts.next()??)
}

impl Archive {
    /// Refuses a store that cannot be written to, or lets two writers create the same object.
    pub async fn probe(&self, random: u64) -> Result<()> {
        let name = format!("probe-{random:016x}");
        self.write(&name, &0).await?;
        let twice = self.objects.create(&name, self.document(&name, &1)).await;
        // Who may not delete can still archive.
        let _ = self.remove(&name).await;
        if twice.map_err(self.failed("write to"))? {
            return Err(error!(FeatureNotSupported, "{} overwrites what it is asked to create", self.url)
                .with_hint("An archive of the log needs a store that honours If-None-Match; BACKUP does not"));
        }
        Ok(())
    }

    /// 55000 unless this is the store in which another dnode has written a cut.
    pub async fn join_timeline(&self, timeline: u64, cut: u64) -> Result<()> {
        self.shares(&name(timeline, "cut", cut)).await
    }

    /// Stores entries for a cut that is to come.
    pub async fn put_entries(&self, timeline: u64, cut: u64, content: Vec<u8>) -> Result<Piece> {
        self.put_named(content, &Known::default(), |hash| format!("{}/{hash}", name(timeline, "entries", cut))).await
    }

    /// Offers a cut, and gives the one that has its number from now on: this, or one that came first.
    pub async fn offer(&self, timeline: u64, cut: Cut) -> Result<Cut> {
        self.write_once(&name(timeline, "cut", cut.number), cut).await
    }

    /// A cut that must be there.
    pub async fn cut(&self, timeline: u64, number: u64) -> Result<Cut> {
        let name = name(timeline, "cut", number);
        let cut = self.read::<Cut>(&name).await?.filter(|cut| cut.number == number);
        cut.ok_or_else(|| self.damaged(&name, "is missing"))
    }

    /// The last cut of a timeline, to go on from; or why that cannot be done.
    pub async fn resume(&self, timeline: u64, number: u64) -> Result<Result<Cut, String>> {
        let name = name(timeline, "cut", number);
        if self.get(&name).await?.is_some_and(|sealed| !self.has_own_key(&sealed)) {
            return Ok(Err("backup_key_file has changed".to_owned()));
        }
        match self.cut(timeline, number).await {
            Err(error) if error.state() == SqlState::DataCorrupted => Ok(Err(error.to_string())),
            cut => cut.map(Ok),
        }
    }

    /// Some of them, in order.
    pub fn cuts(&self, timeline: u64, numbers: RangeInclusive<u64>) -> impl Stream<Item = Result<Cut>> + Send + Unpin {
        stream::iter(numbers).map(move |number| self.cut(timeline, number)).buffered(AT_ONCE).boxed()
    }

    /// The numbers of the cuts behind a place.
    pub async fn behind(&self, link: Link) -> Result<RangeInclusive<u64>> {
        let names = self.list(&format!("{}/cut", folder(link.timeline)), &name(link.timeline, "cut", link.cut)).await?;
        Ok(link.cut + 1..=names.iter().filter_map(|(name, _)| number_of(name)).max().unwrap_or(link.cut))
    }

    /// Says that up to a time nothing was written behind a cut. Without it an idle database could not be told from a lost archive.
    pub async fn note_idle(&self, timeline: u64, cut: u64, until_ms: i64) -> Result<()> {
        self.write(&format!("{}/idle", folder(timeline)), &(cut, until_ms)).await
    }

    /// What was said so of this cut.
    pub async fn idle_until(&self, timeline: u64, cut: u64) -> Result<Option<i64>> {
        match self.read::<(u64, i64)>(&format!("{}/idle", folder(timeline))).await {
            Err(error) if error.state() == SqlState::DataCorrupted => Ok(None),
            said => Ok(said?.filter(|(of, _)| *of == cut).map(|(_, until_ms)| until_ms)),
        }
    }

    /// Up to when a timeline leads from a place.
    pub(crate) async fn end_ms(&self, link: Link) -> Result<i64> {
        let last = self.cut(link.timeline, *self.behind(link).await?.end()).await?;
        Ok(self.idle_until(link.timeline, last.number).await?.unwrap_or(last.moment.began_ms))
    }
}
