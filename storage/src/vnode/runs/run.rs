//! A run: the immutable rows of one bucket that one flush or merge wrote.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::{Suid, TimeRange};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::block::Header;
use crate::halt::Halt;
use crate::kv::{BlockStore, Stored};
use crate::vnode::aliases::{self, Aliases};
use crate::vnode::keys::{self, BlockId};
use crate::vnode::options::HeaderBudget;
use crate::vnode::read::segment::{Segment, Wanted};
use crate::wal::Position;

/// What a run header says.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RunHeader {
    /// The last entry whose rows may be in it.
    pub(crate) position: Option<Position>,
    /// Deletes up to this version were carried out in it, and no more of these can come.
    pub(crate) folded: u64,
    /// Its tier: see `policy.rs`.
    pub(crate) level: u8,
    pub(crate) rows: u64,
    pub(crate) key_range: TimeRange,
    pub(crate) version_min: u64,
    pub(crate) version_max: u64,
    /// Rows and bytes of each relation, ascending.
    pub(crate) relations: Vec<(Suid, u64, u64)>,
    /// Runs of the same bucket that it takes the place of.
    pub(crate) replaces: Vec<u32>,
    /// Whether a last merge made it, when its bucket got no more rows. Since format 2, behind the others.
    #[serde(skip)]
    pub(crate) last: bool,
    /// Whether some row stands in it in several layers. Only then it has format 3.
    #[serde(skip)]
    pub(crate) layered: bool,
}

/// The newest format of run headers: that of runs with layers, which older versions would count as rows.
const FORMAT: u32 = 3;

/// That of all others.
const PLAIN: u32 = 2;

impl RunHeader {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = if self.layered { FORMAT } else { PLAIN }.to_le_bytes().to_vec();
        bytes.extend(postcard::to_stdvec(self).expect("plain data can always be encoded"));
        bytes.push(u8::from(self.last));
        bytes
    }

    fn decode(bytes: &[u8], place: &str) -> Result<Self, Halt> {
        let Some((format, rest)) = bytes.split_first_chunk::<4>() else {
            return Err(Halt::corrupt(place));
        };
        let format = u32::from_le_bytes(*format);
        if format > FORMAT {
            return Err(Halt::newer(place, format, FORMAT));
        }
        let (header, rest): (Self, &[u8]) =
            postcard::take_from_bytes(rest).map_err(|error| Halt::corrupt(format!("{place}: {error}")))?;
        match (format, rest) {
            (1, []) => Ok(header),
            (PLAIN | FORMAT, [last @ 0..=1]) => Ok(Self { last: *last == 1, layered: format == FORMAT, ..header }),
            _ => Err(Halt::corrupt(format!("{place}: {} bytes after its end", rest.len()))),
        }
    }
}

/// The place before every row.
const FIRST: (u32, i64) = (0, i64::MIN);

/// A block of a run.
#[derive(Debug)]
pub(crate) struct Block {
    pub(crate) id: BlockId,
    pub(crate) header: Header,
}

impl Block {
    pub(crate) fn sids(&self) -> (u32, u32) {
        (self.header.sid_min().0, self.header.sid_max().0)
    }

    pub(crate) fn keys(&self) -> TimeRange {
        TimeRange { min: self.header.key_min, max: self.header.key_max }
    }

    /// A bound of the place of the first row.
    pub(crate) fn first(&self) -> (u32, i64) {
        let single = self.header.is_single_series();
        (self.header.sid_min().0, if single { self.header.key_min } else { i64::MIN })
    }

    /// The place of the last row.
    pub(crate) fn last(&self) -> (u32, i64) {
        (self.id.sid, self.id.key)
    }
}

/// An open run.
pub(crate) struct Run {
    pub(crate) bucket: i32,
    pub(crate) number: u32,
    pub(crate) header: RunHeader,
    /// What its blocks call relations, if it was restored. The header has the suids of today.
    stored: Option<aliases::Stored>,
    store: Arc<dyn BlockStore>,
    budget: Arc<HeaderBudget>,
    place: String,
    headers: Mutex<Headers>,
}

/// What is in memory of the headers of a run's blocks.
#[derive(Default)]
enum Headers {
    /// They are read at the first use.
    #[default]
    Unread,
    /// All, ascending.
    Kept(Arc<Vec<Arc<Block>>>),
    /// They are too many to be kept: whoever needs some reads them.
    TooMany,
}

impl Run {
    pub(crate) fn new(
        (bucket, number): (i32, u32),
        header: RunHeader,
        store: &Arc<dyn BlockStore>,
        budget: &Arc<HeaderBudget>,
        place: &str,
    ) -> Arc<Self> {
        let place = format!("{place}: run {number} of bucket {bucket}");
        let (store, budget) = (Arc::clone(store), Arc::clone(budget));
        Arc::new(Self { bucket, number, header, stored: None, store, budget, place, headers: Mutex::default() })
    }

    /// Finds all runs of a store, without their blocks. Those below the number `inherited` are of another vnode's log: no
    /// position of this one is theirs.
    pub(crate) fn find_all(
        store: &Arc<dyn BlockStore>,
        budget: &Arc<HeaderBudget>,
        (inherited, aliases): (u32, &Aliases),
        place: &str,
    ) -> Result<Vec<Arc<Self>>, Halt> {
        let mut runs = Vec::new();
        let mut from = Vec::new();
        loop {
            let mut found = None;
            store.visit(&from, &[0xff; 9], &mut |key, _| {
                found = Some(keys::parse_run(key).ok_or_else(|| Halt::corrupt(format!("{place}: a data key")))?);
                Ok(false)
            })?;
            let Some((bucket, number)) = found else { return Ok(runs) };
            let what = format!("{place}: the header of run {number} of bucket {bucket}");
            let bytes = store.get(&keys::run_key(bucket, number))?.ok_or_else(|| Halt::corrupt(&what))?;
            let mut header = RunHeader::decode(&bytes, &what)?;
            if number < inherited {
                // Rows of tables that are elsewhere now go with one more last merge.
                (header.position, header.last) = (None, false);
            }
            let mut run = Self::new((bucket, number), header, store, budget, place);
            if let Some(stored) = aliases.of(number) {
                Arc::get_mut(&mut run).expect("it is new").rename(stored);
            }
            runs.push(run);
            from = keys::run_end(bucket, number);
        }
    }

    fn rename(&mut self, stored: &aliases::Stored) {
        let header = &mut self.header;
        let sizes: BTreeMap<_, _> =
            header.relations.iter().map(|(suid, rows, bytes)| (*suid, (*rows, *bytes))).collect();
        let today = stored.iter().filter_map(|(suid, old)| sizes.get(old).map(|(rows, bytes)| (*suid, *rows, *bytes)));
        header.relations = today.collect();
        header.rows = header.relations.iter().map(|(_, rows, _)| rows).sum();
        self.stored = Some(Arc::clone(stored));
    }

    /// Whether it may hold rows in `range` that a delete of version `at` hides.
    pub(crate) fn awaits(&self, range: TimeRange, at: u64) -> bool {
        self.header.version_min < at && self.header.folded < at && self.header.key_range.overlaps(range)
    }

    /// Bytes of its blocks.
    pub(crate) fn bytes(&self) -> u64 {
        self.header.relations.iter().map(|(.., bytes)| bytes).sum()
    }

    /// Bytes of one of its blocks, about: all blocks of a run together have [`Run::bytes`].
    pub(crate) fn bytes_of(&self, block: &Block) -> u64 {
        (self.bytes() as u128 * block.header.rows as u128 / u128::from(self.header.rows.max(1))) as u64
    }

    /// Removes its file.
    pub(crate) fn remove(&self) -> Result<(), Halt> {
        self.store.remove(&keys::run_prefix(self.bucket, self.number), &keys::run_end(self.bucket, self.number))
    }

    /// Whether the run has rows of a relation.
    pub(crate) fn has(&self, suid: Suid) -> bool {
        self.header.relations.binary_search_by_key(&suid, |(suid, ..)| *suid).is_ok()
    }

    /// Its blocks of one relation, ascending.
    pub(crate) fn blocks(self: &Arc<Self>, suid: Suid) -> Result<Vec<Arc<Block>>, Halt> {
        let mut blocks = Vec::new();
        self.visit_from(suid, FIRST, |block| {
            blocks.push(Arc::clone(block));
            true
        })?;
        Ok(blocks)
    }

    /// Its blocks of one relation that can hold wanted rows, ascending.
    pub(crate) fn wanted_blocks(self: &Arc<Self>, suid: Suid, wanted: &Wanted) -> Result<Vec<Arc<Block>>, Halt> {
        let mut found: Vec<Arc<Block>> = Vec::new();
        let mut take = |block: &Arc<Block>| {
            // Neighbouring series may share a block.
            let is_new = found.last().is_none_or(|found| found.id < block.id);
            if is_new && wanted.overlaps(block.sids(), block.keys()) {
                found.push(Arc::clone(block));
            }
        };
        let Some(sids) = wanted.series.few() else {
            self.visit_from(suid, FIRST, |block| {
                take(block);
                true
            })?;
            return Ok(found);
        };
        for sid in sids {
            self.visit_from(suid, (*sid, wanted.range.min), |block| {
                let inside = block.first() <= (*sid, wanted.range.max);
                if inside {
                    take(block);
                }
                inside
            })?;
        }
        Ok(found)
    }

    /// Shows `see` its blocks of a relation that end at a place or behind it, ascending, until it has seen enough.
    fn visit_from(
        self: &Arc<Self>,
        suid: Suid,
        (sid, key): (u32, i64),
        mut see: impl FnMut(&Arc<Block>) -> bool,
    ) -> Result<(), Halt> {
        let Some(&suid) = self.stored.as_ref().map_or(Some(&suid), |stored| stored.get(&suid)) else { return Ok(()) };
        let from = BlockId { suid, sid, key };
        let mut see = |block: &Arc<Block>| block.id.suid == suid && see(block);
        let Some(all) = self.kept()? else {
            let from = keys::header_key(self.bucket, self.number, from);
            return self.read_headers(&from, &mut |block, _| see(&Arc::new(block)));
        };
        for block in &all[all.partition_point(|block| block.id < from)..] {
            if !see(block) {
                break;
            }
        }
        Ok(())
    }

    /// All its blocks, ascending; None if they are too many to be kept.
    fn kept(self: &Arc<Self>) -> Result<Option<Arc<Vec<Arc<Block>>>>, Halt> {
        let mut slot = self.headers.lock();
        match &*slot {
            Headers::Unread => {}
            Headers::Kept(blocks) => return Ok(Some(Arc::clone(blocks))),
            Headers::TooMany => return Ok(None),
        }
        let (mut blocks, mut bytes) = (Vec::new(), 0);
        let most = self.budget.most_of_one();
        self.read_headers(&keys::kind_prefix(self.bucket, self.number, keys::KIND_HEADER), &mut |block, of_block| {
            bytes += of_block;
            blocks.push(Arc::new(block));
            bytes <= most
        })?;
        if bytes > most {
            *slot = Headers::TooMany;
            return Ok(None);
        }
        let blocks = Arc::new(blocks);
        *slot = Headers::Kept(Arc::clone(&blocks));
        drop(slot);
        let this = Arc::downgrade(self);
        let forget = move || {
            if let Some(run) = this.upgrade() {
                *run.headers.lock() = Headers::Unread;
            }
        };
        self.budget.loaded(bytes, Box::new(forget));
        Ok(Some(blocks))
    }

    /// Reads blocks from a key on, with the bytes that each takes in memory, until `see` has seen enough.
    fn read_headers(&self, from: &[u8], see: &mut dyn FnMut(Block, usize) -> bool) -> Result<(), Halt> {
        let to = keys::kind_prefix(self.bucket, self.number, keys::KIND_RUN);
        self.store.visit(from, &to, &mut |key, value| {
            let id = keys::parse_block(key).ok_or_else(|| Halt::corrupt(format!("{}: a block's key", self.place)))?;
            let header = Header::decode(value).map_err(|corrupt| self.corrupt(id, &corrupt))?;
            // Texts of its statistics take as much in memory as they do here, at most.
            let bytes = header.memory() + value.len();
            Ok(see(Block { id, header }, bytes))
        })
    }

    pub(crate) fn corrupt(&self, id: BlockId, corrupt: &crate::Corrupt) -> Halt {
        Halt::corrupt(format!("{}: the block of {} up to s{} at {}: {corrupt}", self.place, id.suid, id.sid, id.key))
    }

    /// Reads a chunk of a block.
    pub(crate) fn chunk(&self, block: &Block, chunk: u16) -> Result<Stored<'_>, Halt> {
        let key = keys::chunk_key(self.bucket, self.number, block.id, chunk);
        let missing =
            || Halt::corrupt(format!("{}: chunk {chunk} of s{} at {}", self.place, block.id.sid, block.id.key));
        self.store.get(&key)?.ok_or_else(missing)
    }

    /// Visits the chunks of `first` and of all blocks behind it, ascending, until told to stop.
    pub(crate) fn visit_chunks(
        &self,
        first: BlockId,
        visit: &mut dyn FnMut(BlockId, &[u8]) -> bool,
    ) -> Result<(), Halt> {
        let from = keys::chunk_key(self.bucket, self.number, first, 0);
        let to = keys::kind_prefix(self.bucket, self.number, keys::KIND_HEADER);
        self.store.visit(&from, &to, &mut |key, chunk| {
            let id = keys::parse_block(key).ok_or_else(|| Halt::corrupt(format!("{}: a chunk's key", self.place)))?;
            Ok(visit(id, chunk))
        })
    }

    /// Reads the wanted rows of a block.
    pub(crate) fn read(&self, block: &Block, wanted: &Wanted) -> Result<Option<Arc<Segment>>, Halt> {
        let read = |chunk: u16| self.chunk(block, chunk);
        let segment = Segment::of_block(&block.header, wanted, read, |corrupt| self.corrupt(block.id, &corrupt))?;
        Ok(segment.map(Arc::new))
    }
}

/// The blocks of one run that a reader wants, one after the other.
pub(crate) struct RunSource {
    pub(crate) run: Arc<Run>,
    pub(crate) blocks: std::vec::IntoIter<Arc<Block>>,
    pub(crate) wanted: Arc<Wanted>,
}

impl crate::vnode::read::merge::Source for RunSource {
    fn bound(&self) -> Option<(u32, i64)> {
        let (sid, key) = self.blocks.as_slice().first()?.first();
        Some((sid, key.max(self.wanted.range.min)))
    }

    fn next(&mut self) -> Result<Option<Arc<Segment>>, Halt> {
        for block in self.blocks.by_ref() {
            if let Some(segment) = self.run.read(&block, &self.wanted)? {
                return Ok(Some(segment));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_of_all_formats_are_read_and_newer_ones_refused() {
        let header = RunHeader {
            rows: 3,
            relations: vec![(Suid(7), 3, 99)],
            last: true,
            ..RunHeader::start(None, 5, 2, vec![4])
        };
        let bytes = header.encode();
        assert_eq!(RunHeader::decode(&bytes, "x").expect("format 2"), header);
        let layered = RunHeader { layered: true, ..header.clone() };
        assert_eq!((bytes[0], layered.encode()[0]), (2, 3), "each in the lowest format that holds it");
        assert_eq!(RunHeader::decode(&layered.encode(), "x").expect("format 3"), layered);
        let mut old = bytes[..bytes.len() - 1].to_vec();
        old[0] = 1;
        assert_eq!(RunHeader::decode(&old, "x").expect("format 1"), RunHeader { last: false, ..header });
        let mut newer = bytes.clone();
        newer[0] = 4;
        assert!(matches!(RunHeader::decode(&newer, "x"), Err(Halt::Newer { found: 4, known: 3, .. })));
        for damaged in [&bytes[..bytes.len() - 1], &[&bytes[..], &[0]].concat()] {
            assert!(matches!(RunHeader::decode(damaged, "x"), Err(Halt::Corrupt { .. })));
        }
    }
}
