//! Copies the objects in a Kafka topic to their object store. Any process may do so, also at the same time as another.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::future::{BoxFuture, try_join_all};
use model::{Result, error};
use rskafka::client::partition::OffsetAt;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::pieces::{Assembler, PieceKey};
use super::{APPEND_TIMEOUT, WalTopic};
use crate::{Archive, REQUESTS_MAX, timeline};

const POSITION: &str = "topic";
/// The size of the objects that are read before they are copied.
const BATCH_BYTES: usize = 8 << 20;

/// The object that records how far the topic is copied.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct CopyPosition {
    /// See [`PieceKey::store`].
    pub(super) store: u64,
    offset: i64,
    /// The segment of each timeline up to which all are in the store. Later ones arrive in any order.
    segments: BTreeMap<u64, u64>,
    /// The offset of the last record that was read, and the checksum of its key. A recreated topic has another there.
    #[serde(default)]
    last_record: Option<(i64, u32)>,
}

fn identify_record(record: &rskafka::record::RecordAndOffset) -> (i64, u32) {
    (record.offset, crc32c::crc32c(record.record.key.as_deref().unwrap_or_default()))
}

impl Archive {
    /// Prepares the store for a topic, whose records before `offset` are then ignored.
    pub async fn start_topic(&self, offset: i64) -> Result<()> {
        let new = CopyPosition { store: rand::random(), offset, segments: BTreeMap::new(), last_record: None };
        let store = self.write_once(POSITION, new.clone()).await?.store;
        self.write(POSITION, &CopyPosition { store, ..new }).await
    }

    /// Copies all that the topic holds to the store, if this handle has a topic.
    pub fn copy_topic(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async {
            let Some(topic) = self.topic() else { return Ok(()) };
            topic.copy(self).await
        })
    }

    pub(super) async fn read_copy_position(&self) -> Result<CopyPosition> {
        self.read(POSITION).await?.ok_or_else(|| self.missing_store_error("the position in the Kafka topic"))
    }

    /// Returns whether a segment that the store lacks may still be on its way from a topic.
    pub(crate) async fn is_being_copied(&self, timeline: u64, segment: u64) -> Result<bool> {
        let position = self.read::<CopyPosition>(POSITION).await?;
        Ok(position.is_some_and(|position| position.segments.get(&timeline).is_some_and(|copied| *copied < segment)))
    }

    /// Stores blobs, and then the segments that refer to them.
    async fn store_copies(&self, objects: BTreeMap<String, Bytes>, position: &mut CopyPosition) -> Result<()> {
        let mut blobs = Vec::new();
        let mut timelines = BTreeMap::<u64, (u64, Vec<_>)>::new();
        for object in objects {
            match timeline::parse_segment_name(&object.0) {
                None => blobs.push(object),
                Some((timeline, number)) => {
                    let (last, segments) = timelines.entry(timeline).or_default();
                    *last = number;
                    segments.push(object);
                }
            }
        }
        self.create_all(&blobs, REQUESTS_MAX).await?;
        for (timeline, (last, segments)) in timelines {
            // Readers expect gaps only in a timeline that the position lists.
            let copied = position.segments.get(&timeline).copied();
            self.create_all(&segments, if copied.is_some() { REQUESTS_MAX } else { 1 }).await?;
            position.segments.insert(timeline, last.max(copied.unwrap_or(0)));
        }
        Ok(())
    }

    async fn create_all(&self, objects: &[(String, Bytes)], concurrency: usize) -> Result<()> {
        let create = |(name, content): (String, Bytes)| async move {
            match self.objects.create(&name, content).await? || self.objects.get(&name).await?.is_some() {
                true => Ok(()),
                false => Err(std::io::Error::other(format!("{name} can be neither created nor read"))),
            }
        };
        for objects in objects.chunks(concurrency) {
            let requests: Vec<_> = objects.iter().cloned().map(create).collect();
            self.write_checked(try_join_all(requests)).await?;
        }
        Ok(())
    }
}

impl WalTopic {
    pub(super) async fn copy(&self, store: &Archive) -> Result<()> {
        let mut blocker = self.copying.lock().await;
        self.uncopied_bytes.store(0, Ordering::Relaxed);
        let copied = self.copy_to_end(store, &mut blocker).await;
        let mut failure = self.copy_failure.lock();
        *failure =
            copied.clone().err().map(|error| (failure.take().map_or_else(Instant::now, |(since, _)| since), error));
        copied
    }

    /// Returns the stored position and the end of the topic, after checking that all records in between exist.
    async fn find_uncopied(&self, store: &Archive) -> Result<(CopyPosition, i64)> {
        let (owner, url) = store.read_newest_owner().await?;
        self.newest_owner.fetch_max(owner, Ordering::AcqRel);
        if url.as_deref() != Some(self.url()) {
            return Err(error!(ObjectInUse, "the remote WAL in {} no longer uses {}", store.url, self.url()));
        }
        let start = self.topic.find_offset(OffsetAt::Earliest).await?;
        let position = store.read_copy_position().await?;
        let appended = self.appended.state();
        let end = self.topic.find_offset(OffsetAt::Latest).await?;
        let is_replaced = match position.last_record.filter(|(offset, _)| *offset >= start) {
            Some(last) => {
                last.0 >= end || self.topic.fetch_one(last.0).await?.as_ref().map(identify_record) != Some(last)
            }
            None => false,
        };
        if !(start..=end).contains(&position.offset) || appended.is_truncated_at(end) || is_replaced {
            return Err(error!(
                ObjectNotInPrerequisiteState,
                "{} has lost records that were not copied to {}",
                self.url(),
                store.url
            )
            .with_detail(format!("It has the offsets {start} to {end}, and was copied up to {}.", position.offset))
            .with_hint("Set WAL_REMOTE to '' and then to the URL again"));
        }
        Ok((position, end))
    }

    async fn copy_to_end(&self, store: &Archive, blocker: &mut Option<(i64, Instant)>) -> Result<()> {
        // The writer of an object that has been incomplete for this long has died.
        let abandoned = blocker.filter(|(_, since)| since.elapsed() > 2 * APPEND_TIMEOUT).map(|(offset, _)| offset);
        let (mut position, end) = self.find_uncopied(store).await?;
        let mut offset = position.offset;
        let mut assembler = Assembler::default();
        let mut objects = BTreeMap::new();
        let mut bytes = 0;
        while offset < end {
            let (records, _) = self.topic.fetch(offset).await?;
            offset = records.last().ok_or_else(|| self.short_read_error(offset))?.offset + 1;
            position.last_record = records.last().map(identify_record);
            for record in records {
                if let Some(key) =
                    PieceKey::parse(&record, position.store).filter(|key| timeline::is_log_object(&key.name))
                    && let Some(content) = assembler.add(&key, record.offset, record.record.value.unwrap_or_default())
                {
                    bytes += content.len();
                    objects.entry(key.name).or_insert(content);
                }
            }
            if bytes >= BATCH_BYTES || offset >= end {
                store.store_copies(std::mem::take(&mut objects), &mut position).await?;
                let incomplete =
                    assembler.first_incomplete(abandoned.filter(|_| offset >= end).map_or(0, |first| first + 1));
                *blocker = incomplete
                    .map(|first| blocker.filter(|(known, _)| *known == first).unwrap_or((first, Instant::now())));
                (position.offset, bytes) = (incomplete.unwrap_or(offset), 0);
                store.write(POSITION, &position).await?;
            }
        }
        Ok(())
    }
}
