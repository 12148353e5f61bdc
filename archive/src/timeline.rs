//! The archived logs of one database: cuts with consecutive numbers, of which each is written once.
//!
//! Entries count when a cut names them. So whoever uploads them needs no fence, and only cuts have to be exclusive.

use std::ops::RangeInclusive;
use std::sync::Arc;

use futures::{Stream, StreamExt, stream};
use model::catalog::{User, Vgroup};
use model::command::Position;
use model::ddl_log::Erasure;
use model::presets::SavedPresets;
use model::recovery::{Edit, Link, Numbers};
use model::{Result, SqlState, VgroupId, error};
use serde::{Deserialize, Serialize};

use crate::{Archive, Known, Moment, Piece, REQUESTS_MAX};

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
    /// Drops of child tables and truncations, for the log of DDL. The cut before may have some of them too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub erasures: Vec<Erasure>,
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

/// The end of a timeline.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimelineEnd {
    /// The last time that can be restored.
    pub(crate) time_ms: i64,
    /// The database was dropped then.
    pub(crate) dropped: bool,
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
        let refusal = match twice.map_err(self.failed("write to")) {
            Ok(false) => return Ok(()),
            Ok(true) => error!(FeatureNotSupported, "{} overwrites what it is asked to create", self.url),
            Err(error) if error.state() == SqlState::FeatureNotSupported => error,
            Err(error) => return Err(error),
        };
        Err(refusal.with_hint("An archive of the log needs a store that honours If-None-Match; BACKUP does not"))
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

    /// Returns the last cut of a timeline, to go on from; or the reason why a new timeline has to begin.
    ///
    /// # Errors
    ///
    /// 58030 if the store has nothing of the timeline, and 55000 if the cut's key is missing: both may come back.
    pub async fn resume(&self, timeline: u64, number: u64) -> Result<Result<Cut, String>> {
        let name = name(timeline, "cut", number);
        match self.get(&name).await? {
            None if self.list(&folder(timeline), "").await?.is_empty() => return Err(self.lost("the archived log")),
            Some(sealed) if !self.has_own_key(&sealed) => match self.unseal(&name, sealed) {
                Ok(_) => return Ok(Err("backup_key_file has changed".to_owned())),
                Err(error) if error.state() == SqlState::ObjectNotInPrerequisiteState => return Err(self.key_missing()),
                Err(_) => {}
            },
            _ => {}
        }
        match self.cut(timeline, number).await {
            Err(error) if error.state() == SqlState::DataCorrupted => Ok(Err(error.to_string())),
            cut => cut.map(Ok),
        }
    }

    /// Some of them, in order.
    pub fn cuts(&self, timeline: u64, numbers: RangeInclusive<u64>) -> impl Stream<Item = Result<Cut>> + Send + Unpin {
        stream::iter(numbers).map(move |number| self.cut(timeline, number)).buffered(REQUESTS_MAX).boxed()
    }

    /// Returns the numbers of the cuts behind a place. They include a last cut that is lost, if the note of idleness names it.
    pub async fn behind(&self, link: Link) -> Result<RangeInclusive<u64>> {
        let (cuts, after) = (format!("{}/cut", folder(link.timeline)), name(link.timeline, "cut", link.cut));
        let (names, idle) = tokio::try_join!(biased; self.list(&cuts, &after), self.idle_note(link.timeline))?;
        let numbers = names.iter().filter_map(|(name, _)| number_of(name)).chain(idle.map(|(cut, _)| cut));
        Ok(link.cut + 1..=numbers.fold(link.cut, u64::max))
    }

    /// Returns the numbers of the cuts that a restore from a base replays.
    ///
    /// # Errors
    ///
    /// XX001 if the whole log is gone: not even the cut at which the base was made is there.
    pub(crate) async fn behind_base(&self, link: Link) -> Result<RangeInclusive<u64>> {
        let numbers = self.behind(link).await?;
        if numbers.is_empty() {
            self.cut(link.timeline, link.cut).await?;
        }
        Ok(numbers)
    }

    /// Says that up to a time nothing was written behind a cut. Without it an idle database could not be told from a lost archive.
    pub async fn note_idle(&self, timeline: u64, cut: u64, until_ms: i64) -> Result<()> {
        // Nothing else reads an idle database's last cut, so its loss would go unnoticed.
        self.cut(timeline, cut).await?;
        self.write(&format!("{}/idle", folder(timeline)), &(cut, until_ms)).await
    }

    async fn idle_note(&self, timeline: u64) -> Result<Option<(u64, i64)>> {
        match self.read(&format!("{}/idle", folder(timeline))).await {
            Err(error) if error.state() == SqlState::DataCorrupted => Ok(None),
            note => note,
        }
    }

    /// What was said so of this cut.
    pub async fn idle_until(&self, timeline: u64, cut: u64) -> Result<Option<i64>> {
        Ok(self.idle_note(timeline).await?.filter(|(of, _)| *of == cut).map(|(_, until_ms)| until_ms))
    }

    /// Returns the end of the timeline that leads on from a place.
    pub(crate) async fn timeline_end(&self, link: Link) -> Result<TimelineEnd> {
        let last = self.cut(link.timeline, *self.behind(link).await?.end()).await?;
        let time_ms = self.idle_until(link.timeline, last.number).await?.unwrap_or(last.moment.began_ms);
        Ok(TimelineEnd { time_ms, dropped: last.dropped })
    }
}
