//! A Kafka topic as a fast front for the WAL in an object store.
//!
//! New archive segments and their blobs are appended to the topic, and [`copy`] moves them to the store later. The
//! first complete object of a name wins, so fencing needs no Kafka transaction. A writer reads the topic up to its own
//! segment to see that it has no rival. In any doubt, and for every read, it copies the topic and asks the store.

mod appends;
mod copy;
mod pieces;
mod topic;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use model::{Result, error};
use rskafka::client::partition::OffsetAt;
use tokio::sync::{Mutex, Notify, OnceCell};
use tokio::time::Instant;

use self::appends::Appends;
use self::pieces::{PIECE_BYTES, PieceKey};
use self::topic::Topic;
use crate::{Archive, ArchiveSegment, fencing, timeline};

const COPY_INTERVAL: Duration = Duration::from_secs(10);
const COPY_BYTES: u64 = 1 << 20;
/// Writes fail when copying has failed for this long, well before the topic's retention can lose them.
const COPY_LAG_MAX: Duration = Duration::from_secs(3600);
/// An object whose pieces take longer is never acknowledged.
const APPEND_TIMEOUT: Duration = Duration::from_secs(60);

/// One process's use of the topic in front of one object store.
pub struct WalTopic {
    topic: Topic,
    store_id: OnceCell<u64>,
    tail: Mutex<Option<Tail>>,
    appended: Appends,
    /// The highest number of an owner that was seen in the store or in the topic.
    newest_owner: AtomicU64,
    uncopied_bytes: AtomicU64,
    copy_wanted: Notify,
    /// Serializes copying. Holds the offset of an incomplete object that holds it back, and since when.
    copying: Mutex<Option<(i64, Instant)>>,
    copy_failure: parking_lot::Mutex<Option<(Instant, model::Error)>>,
}

/// A writer's summary of the records that it has read without a gap.
#[derive(Default)]
struct Tail {
    offset: i64,
    /// The last segment of each timeline that this process has written meanwhile, and that is known to have won.
    won: BTreeMap<u64, u64>,
    /// The highest segment of each timeline that any other attempt has started.
    contested: BTreeMap<u64, u64>,
}

impl WalTopic {
    /// Creates the handle of `kafka://host:port/topic`. Sends no request.
    ///
    /// # Errors
    ///
    /// 22023 if the URL is invalid.
    pub fn new(url: &str) -> Result<Arc<Self>> {
        let (store_id, tail, appended, newest_owner, uncopied_bytes, copy_wanted, copying, copy_failure) =
            Default::default();
        let topic = Topic::parse(url)?;
        Ok(Arc::new(Self {
            topic,
            store_id,
            tail,
            appended,
            newest_owner,
            uncopied_bytes,
            copy_wanted,
            copying,
            copy_failure,
        }))
    }

    /// Returns the URL of the topic.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.topic.url
    }

    /// Checks that the topic accepts a record, and returns the offset after it.
    pub async fn probe(&self) -> Result<i64> {
        self.topic.append(b"probe".to_vec(), Vec::new()).await
    }

    /// Waits until the topic should be copied again.
    pub async fn wait_until_copy_due(&self) {
        let _ = tokio::time::timeout(COPY_INTERVAL, self.copy_wanted.notified()).await;
    }

    /// Returns why the last copy has failed.
    #[must_use]
    pub fn copy_error(&self) -> Option<model::Error> {
        self.copy_failure.lock().clone().map(|(_, error)| error)
    }

    async fn store_id(&self, store: &Archive) -> Result<u64> {
        self.store_id.get_or_try_init(|| async { Ok(store.read_copy_position().await?.store) }).await.copied()
    }

    /// Appends an object, and returns the id of this attempt.
    pub(crate) async fn append(&self, store: &Archive, name: &str, content: &[u8]) -> Result<u64> {
        if let Some((since, error)) = self.copy_failure.lock().clone()
            && (since.elapsed() > COPY_LAG_MAX || error.state() != model::SqlState::IoError)
        {
            return Err(error!(IoError, "the WAL in {} is not being copied to its object store: {error}", self.url()));
        }
        store.check_key()?;
        let attempt = rand::random();
        let count = content.len().div_ceil(PIECE_BYTES);
        let started = Instant::now();
        for (index, piece) in content.chunks(PIECE_BYTES).enumerate() {
            let key = PieceKey { store: self.store_id(store).await?, attempt, name: name.to_owned(), index, count };
            let before = self.appended.state();
            let end =
                self.topic.append(serde_json::to_vec(&key).expect("a key is serializable"), piece.to_vec()).await?;
            if !self.appended.record(before, end) {
                // The next copy raises the alert.
                self.copy_wanted.notify_one();
                return Err(error!(IoError, "{} has lost its last records", self.url()));
            }
            if started.elapsed() > APPEND_TIMEOUT {
                return Err(error!(IoError, "{} accepts records too slowly", self.url()));
            }
        }
        Ok(attempt)
    }

    /// Reads the topic to its end, or starts there. `own_attempt` is the attempt that this process has just appended.
    async fn advance(&self, store: &Archive, tail: Option<Tail>, own_attempt: Option<u64>) -> Result<Tail> {
        let Some(mut tail) = tail else {
            store.check_writable().await?;
            let offset = self.topic.find_offset(OffsetAt::Latest).await?;
            // This finds any owner that was appended before the offset, and any loss of records.
            self.copy(store).await?;
            return Ok(Tail { offset, ..Tail::default() });
        };
        let store_id = self.store_id(store).await?;
        let mut has_read_own_attempt = own_attempt.is_none();
        loop {
            let (records, end) = self.topic.fetch(tail.offset).await?;
            tail.offset = records.last().map_or(tail.offset, |last| last.offset + 1);
            for key in records.iter().filter_map(|record| PieceKey::parse(record, store_id)) {
                self.newest_owner.fetch_max(fencing::parse_owner_number(&key.name).unwrap_or(0), Ordering::AcqRel);
                if Some(key.attempt) == own_attempt {
                    has_read_own_attempt |= key.index + 1 == key.count;
                } else if let Some((timeline, number)) = timeline::parse_segment_name(&key.name) {
                    tail.contested
                        .entry(timeline)
                        .and_modify(|highest| *highest = number.max(*highest))
                        .or_insert(number);
                }
            }
            let bytes = records.iter().map(|record| record.record.approximate_size() as u64).sum();
            if self.uncopied_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes >= COPY_BYTES {
                self.copy_wanted.notify_one();
            }
            if tail.offset >= end && has_read_own_attempt {
                return Ok(tail);
            } else if records.is_empty() {
                return Err(self.short_read_error(tail.offset));
            }
        }
    }

    fn short_read_error(&self, offset: i64) -> model::Error {
        error!(IoError, "{} does not return its records from offset {offset} on", self.url())
    }

    /// Returns the number of the newest owner.
    pub(crate) async fn find_newest_owner(&self, store: &Archive) -> Result<u64> {
        let mut tail = self.tail.lock().await;
        *tail = Some(self.advance(store, tail.take(), None).await?);
        Ok(self.newest_owner.load(Ordering::Acquire))
    }

    /// Returns whether this process has read the store's record of the topic, and so sees the same store as others.
    pub(crate) fn has_seen_store(&self) -> bool {
        self.store_id.initialized()
    }

    /// Implements [`Archive::create_segment`].
    pub(crate) async fn create_segment(
        &self,
        store: &Archive,
        timeline: u64,
        name: &str,
        segment: ArchiveSegment,
    ) -> Result<ArchiveSegment> {
        // After an error or a cancellation, the next call starts a new tail.
        let mut kept = self.tail.lock().await;
        let tail = match kept.take() {
            Some(tail) => tail,
            None => self.advance(store, None, None).await?,
        };
        let attempt = self.append(store, name, &store.encode_json(name, &segment)).await?;
        let mut tail = self.advance(store, Some(tail), Some(attempt)).await?;
        let is_first = tail.won.remove(&timeline).is_some_and(|last| last + 1 == segment.number)
            && tail.contested.get(&timeline) < Some(&segment.number);
        // The topic may go out of use after any other segment than that of a running remote WAL.
        let may_wait = segment.linger_ms.is_some() && !segment.dropped && !segment.ended;
        let stored =
            if is_first && may_wait { segment.clone() } else { store.read_segment(timeline, segment.number).await? };
        tail.won.extend((stored == segment).then_some((timeline, segment.number)));
        *kept = Some(tail);
        Ok(stored)
    }
}

impl Archive {
    /// Returns a handle that writes the WAL through `topic`, or directly.
    #[must_use]
    pub fn with_topic(self, topic: Option<Arc<WalTopic>>) -> Self {
        Self { topic, ..self }
    }

    /// Returns the topic through which this handle writes the WAL.
    #[must_use]
    pub fn topic(&self) -> Option<&WalTopic> {
        self.topic.as_deref()
    }
}
