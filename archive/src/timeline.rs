//! Reads and writes timelines. A timeline is the WAL archive of one database: a sequence of consecutively numbered
//! segments, each of which is written once.
//!
//! Uploaded log entries take effect only when a segment refers to them. Uploading them therefore needs no fencing, and
//! only the creation of a segment must be exclusive.

use std::ops::RangeInclusive;
use std::sync::Arc;

use futures::{Stream, StreamExt, stream};
use model::access::transfer::SavedAccess;
use model::catalog::presets::SavedPresets;
use model::catalog::{User, Vgroup};
use model::command::Position;
use model::recovery::ddl_log::DestructiveDdl;
use model::recovery::{DdlEdit, IdCounters, TimelinePosition};
use model::{Result, SqlState, VgroupId, error};
use serde::{Deserialize, Serialize};

use crate::{Archive, Blob, BlobIndex, ConsistentPoint, REQUESTS_MAX};

/// One segment of a WAL archive, with the changes to a database since the previous segment. The first segment of a
/// timeline records only the starting log positions.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ArchiveSegment {
    /// The sequence number of the segment within its timeline, starting at 0.
    pub number: u64,
    /// The id of the process that wrote the segment.
    pub author: u64,
    /// The moment up to which this segment contains the database's writes, given as a short time interval.
    pub moment: ConsistentPoint,
    /// One log range for each vgroup, in the order of their hash ranges.
    pub stretches: Vec<LogRange>,
    /// The DDL changes since the previous segment.
    pub edits: Vec<Arc<DdlEdit>>,
    /// Drops of child tables and truncations, for SHOW ARCHIVED DDL. Some may also be in the previous segment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub erasures: Vec<DestructiveDdl>,
    /// The sequence number of the last DDL change in this or an earlier segment.
    pub edited: u64,
    /// The ids and SERIAL values that the catalog would assign next.
    pub numbers: IdCounters,
    /// The users of the cluster. They are included only if the segment is encrypted.
    pub users: Option<Vec<User>>,
    /// Whether the database was dropped. If so, this is the last segment.
    pub dropped: bool,
    /// Stored settings and table lifetimes (TTL and KEEP). Empty in segments of older versions.
    #[serde(default)]
    pub presets: SavedPresets,
    /// Owners, grants and memberships.
    #[serde(default, with = "crate::saved_access", skip_serializing_if = "crate::saved_access::is_empty")]
    pub access: SavedAccess,
    /// Set if the archive is a remote WAL, whose writes wait for the upload. The value is its LINGER option: the
    /// minimum time between two segments, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub linger_ms: Option<u32>,
    /// Whether archiving was stopped while the database still existed. If so, this is the last segment.
    #[serde(default)]
    pub ended: bool,
    /// The archive interval: the seconds after which the archiver should write the next segment, or record that there
    /// were no writes. It is 0 in segments of older versions.
    #[serde(default)]
    pub interval_s: u32,
    /// The log index of the catalog snapshot from which this segment's metadata was taken. It is 0 in segments of older
    /// versions.
    #[serde(default)]
    pub catalog_index: u64,
    /// The database's cold storage options.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cold: Option<model::cold::ColdOptions>,
}

/// The log entries of one vgroup in an archive segment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LogRange {
    /// The vgroup that logged the entries.
    pub vgroup: Vgroup,
    /// The blobs that hold the entries.
    pub log: Vec<Blob>,
    /// The position of the vgroup's last archived entry, in this or an earlier segment.
    pub end: Position,
    /// The new vgroups that will replace this one if its split succeeds, and whose logs are then archived instead.
    /// Empty unless the vgroup has stopped accepting rows for a split.
    pub heirs: Vec<VgroupId>,
}

/// The latest restorable time of a timeline (an unbroken sequence of archive segments), and whether the database was
/// dropped then.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimelineEnd {
    /// The latest time to which the database can be restored.
    pub(crate) time_ms: i64,
    /// Whether the timeline ends because the database was dropped.
    pub(crate) dropped: bool,
}

impl ArchiveSegment {
    /// Returns a successor of this segment that has no new log entries or DDL edits.
    #[must_use]
    pub fn empty_successor(mut self) -> Self {
        self.stretches.iter_mut().for_each(|stretch| stretch.log.clear());
        Self { number: self.number + 1, edits: Vec::new(), ..self }
    }

    /// Returns the range in this segment that continues the log of `vgroup`. If `vgroup` has been split, the table name
    /// hash `hash` selects one of the new vgroups. Returns `None` if the segment was written before `vgroup` existed.
    #[must_use]
    pub fn range_continuing(&self, vgroup: VgroupId, hash: u32) -> Option<&LogRange> {
        let at = self.stretches.partition_point(|stretch| stretch.vgroup.hash_end < hash);
        self.stretches.get(at).filter(|stretch| stretch.vgroup.id >= vgroup)
    }
}

/// Returns the folder that holds the objects of a timeline.
pub(crate) fn folder(timeline: u64) -> String {
    format!("log/{timeline:016x}")
}

/// Returns an object name for segment `number`. The number's high digits form a subfolder, so that no folder has more
/// than 4,096 entries.
fn segment_object_name(timeline: u64, kind: &str, number: u64) -> String {
    format!("{}/{kind}/{:07x}/{:03x}", folder(timeline), number >> 12, number & 0xfff)
}

/// Returns whether an object or folder belongs to a timeline.
pub(crate) fn is_log_object(name: &str) -> bool {
    name.starts_with("log/")
}

/// Returns the timeline and the number of the archive segment with this object name.
pub(crate) fn parse_segment_name(name: &str) -> Option<(u64, u64)> {
    let (timeline, _) = name.strip_prefix("log/")?.split_once("/cut/")?;
    u64::from_str_radix(timeline, 16).ok().zip(parse_segment_number(name))
}

/// Extracts the segment number from the object name of an archive segment or of one of its blobs. `None` for other
/// names.
pub(crate) fn parse_segment_number(name: &str) -> Option<u64> {
    let mut parts = name.split('/').skip(3).map(|part| u64::from_str_radix(part, 16).ok());
    Some(parts.next()?? << 12 | parts.next()??)
}

impl Archive {
    /// Checks that the object store is writable and supports conditional writes, so that two writers cannot both create
    /// the same object.
    pub async fn probe(&self, random: u64) -> Result<()> {
        let name = format!("probe-{random:016x}");
        self.write(&name, &0).await?;
        let twice = self.objects.create(&name, self.encode_json(&name, &1)).await;
        // Archiving also works without permission to delete.
        let _ = self.remove(&name).await;
        let refusal = match twice.map_err(self.store_error("write to")) {
            Ok(false) => return Ok(()),
            Ok(true) => error!(FeatureNotSupported, "object store {} does not support conditional writes", self.url),
            Err(error) if error.state() == SqlState::FeatureNotSupported => error,
            Err(error) => return Err(error),
        };
        Err(refusal
            .with_hint("Use an object store that supports If-None-Match to archive the WAL. BACKUP works without it"))
    }

    /// Checks that this is the object store to which another dnode wrote the given segment. Fails with 55000 otherwise.
    pub async fn join_timeline(&self, timeline: u64, number: u64) -> Result<()> {
        if self.topic().is_some_and(crate::WalTopic::has_seen_store) {
            return Ok(());
        }
        self.check_shared_object(&segment_object_name(timeline, "cut", number)).await
    }

    /// Uploads log entries as a blob for a segment that has not been written yet.
    pub async fn put_entries(&self, timeline: u64, number: u64, content: Vec<u8>) -> Result<Blob> {
        self.put_named(content, &BlobIndex::default(), |hash| {
            format!("{}/{hash}", segment_object_name(timeline, "entries", number))
        })
        .await
    }

    /// Writes `segment`, unless a segment with its number exists. Returns whichever of the two is now stored.
    pub async fn create_segment(&self, timeline: u64, segment: ArchiveSegment) -> Result<ArchiveSegment> {
        let name = segment_object_name(timeline, "cut", segment.number);
        match self.topic() {
            Some(topic) => topic.create_segment(self, timeline, &name, segment).await,
            None => self.write_once(&name, segment).await,
        }
    }

    /// Reads one segment of a timeline. Fails with XX001 if it is missing.
    pub async fn read_segment(&self, timeline: u64, number: u64) -> Result<ArchiveSegment> {
        let name = segment_object_name(timeline, "cut", number);
        let segment = self.read::<ArchiveSegment>(&name).await?.filter(|segment| segment.number == number);
        segment.ok_or_else(|| self.corruption_error(&name, "is missing"))
    }

    /// Reads the last written archive segment, `number`, so that archiving can continue after it.
    ///
    /// Returns `Ok(Err(reason))` if archiving must start over with a new timeline, for example because the segment is
    /// damaged.
    ///
    /// # Errors
    ///
    /// 58030 if the object store has no objects of the timeline. 55000 if the segment's encryption key is not
    /// available. Both conditions may be temporary.
    pub async fn resume_timeline(&self, timeline: u64, number: u64) -> Result<Result<ArchiveSegment, String>> {
        let name = segment_object_name(timeline, "cut", number);
        match self.get(&name).await? {
            None if self.list(&folder(timeline), "").await?.is_empty() => {
                return Err(self.missing_store_error("the WAL archive"));
            }
            Some(sealed) if !self.has_own_key(&sealed) => match self.unseal(&name, sealed) {
                Ok(_) => return Ok(Err("backup_key_file has changed".to_owned())),
                Err(error) if error.state() == SqlState::ObjectNotInPrerequisiteState => {
                    return Err(self.missing_key_error());
                }
                Err(_) => {}
            },
            _ => {}
        }
        match self.read_segment(timeline, number).await {
            Err(error) if error.state() == SqlState::DataCorrupted => Ok(Err(error.to_string())),
            segment => segment.map(Ok),
        }
    }

    /// Streams the segments with the given numbers, in order.
    pub fn read_segments(
        &self,
        timeline: u64,
        numbers: RangeInclusive<u64>,
    ) -> impl Stream<Item = Result<ArchiveSegment>> + Send + Unpin {
        stream::iter(numbers).map(move |number| self.read_segment(timeline, number)).buffered(REQUESTS_MAX).boxed()
    }

    /// Returns the numbers of the archive segments after the position `link`.
    ///
    /// The result also includes the segment recorded by [`Self::write_idle_note`], even if that segment is missing.
    /// This lets the caller notice that the last segment was lost.
    pub async fn segments_after(&self, link: TimelinePosition) -> Result<RangeInclusive<u64>> {
        let segment_folder = format!("{}/cut", folder(link.timeline));
        let after = segment_object_name(link.timeline, "cut", link.cut);
        let (names, idle) =
            tokio::try_join!(biased; self.list(&segment_folder, &after), self.read_idle_note(link.timeline))?;
        let numbers: Vec<u64> = names.iter().filter_map(|(name, _)| parse_segment_number(name)).collect();
        let gap =
            (link.cut + 1..).zip(&numbers).find(|(expected, found)| expected != *found).map(|(missing, _)| missing);
        if let Some(missing) = gap
            && self.is_being_copied(link.timeline, missing).await?
        {
            return Ok(link.cut + 1..=missing - 1);
        }
        Ok(link.cut + 1..=numbers.into_iter().chain(idle.map(|(number, _)| number)).fold(link.cut, u64::max))
    }

    /// Returns the numbers of the segments that a restore replays on top of a base backup. `link` is that backup's
    /// position in the WAL archive.
    ///
    /// # Errors
    ///
    /// XX001 if the whole timeline is missing, including the segment at which the base backup was taken.
    pub(crate) async fn segments_after_base(&self, link: TimelinePosition) -> Result<RangeInclusive<u64>> {
        let numbers = self.segments_after(link).await?;
        if numbers.is_empty() {
            self.read_segment(link.timeline, link.cut).await?;
        }
        Ok(numbers)
    }

    /// Records in the object store that the database had no writes from the end of segment `number` until
    /// `until_ms`. Without this note, an idle database would look the same as an archive that has lost segments.
    pub async fn write_idle_note(&self, timeline: u64, number: u64, until_ms: i64) -> Result<()> {
        // Nothing else reads the last segment of an idle database, so its loss would go unnoticed.
        self.read_segment(timeline, number).await?;
        self.write(&format!("{}/idle", folder(timeline)), &(number, until_ms)).await
    }

    /// Records that the source lacks some of what the timeline held at this segment. A standby that has replayed the
    /// timeline must then keep its copy. The record outlives the timeline.
    pub async fn record_divergence(&self, timeline: u64, number: u64) -> Result<()> {
        self.write(&format!("diverged/{timeline:016x}"), &number).await
    }

    /// Returns whether the source has lost entries of the timeline, and has not continued it since. `end` is its last
    /// segment, which may only mark the end.
    pub async fn has_diverged(&self, end: TimelinePosition) -> Result<bool> {
        Ok(self
            .read::<u64>(&format!("diverged/{:016x}", end.timeline))
            .await?
            .is_some_and(|number| end.cut <= number + 1))
    }

    async fn read_idle_note(&self, timeline: u64) -> Result<Option<(u64, i64)>> {
        match self.read(&format!("{}/idle", folder(timeline))).await {
            Err(error) if error.state() == SqlState::DataCorrupted => Ok(None),
            note => note,
        }
    }

    /// Returns the time until which the database had no writes after segment `number`, or `None` if the archiver
    /// has recorded no such time.
    pub async fn idle_until(&self, timeline: u64, number: u64) -> Result<Option<i64>> {
        Ok(self
            .read_idle_note(timeline)
            .await?
            .filter(|(noted_number, _)| *noted_number == number)
            .map(|(_, until_ms)| until_ms))
    }

    /// Returns the latest time to which a WAL archive can restore, and whether the archive ends with DROP DATABASE.
    /// `link` is a known position in that archive.
    pub(crate) async fn timeline_end(&self, link: TimelinePosition) -> Result<TimelineEnd> {
        let last = self.read_segment(link.timeline, *self.segments_after(link).await?.end()).await?;
        let time_ms = self.idle_until(link.timeline, last.number).await?.unwrap_or(last.moment.began_ms);
        Ok(TimelineEnd { time_ms, dropped: last.dropped })
    }
}
