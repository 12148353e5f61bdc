//! A run: an immutable sorted file with rows of one bucket, written by one flush or compaction.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};

use model::{ColumnId, DataType, Suid, TimeRange};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::block::Header;
use crate::halt::Halt;
use crate::kv::{BlockStore, StoredValue};
use crate::vnode::aliases::{self, Aliases};
use crate::vnode::bounds::RowBounds;
use crate::vnode::cold::ColdReader;
use crate::vnode::keys::{self, BlockId};
use crate::vnode::open_reads::StoredValues;
use crate::vnode::read::segment::{ScanSpec, Segment, SeriesFilter};
use crate::vnode::runs::header_cache::{CacheId, CacheReservation, HeaderCache};
use crate::vnode::runs::series_set::SeriesSet;
use crate::wal::Position;

/// The stored metadata of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RunHeader {
    /// The last log entry whose rows may be in the run.
    pub(crate) position: Option<Position>,
    /// All deletes up to this version have been applied to the run's rows, so the run does not need their tombstones.
    /// Any delete that arrives later has a higher version.
    pub(crate) deletes_applied: u64,
    /// The run's size class (tier). Compaction merges runs of one tier into a run of the next.
    pub(crate) level: u8,
    pub(crate) rows: u64,
    pub(crate) key_range: TimeRange,
    pub(crate) version_min: u64,
    pub(crate) version_max: u64,
    /// The (relation id, row count, size in bytes) of each relation in the run, sorted by id.
    pub(crate) relations: Vec<(Suid, u64, u64)>,
    /// The numbers of the runs in the same bucket that this run replaces.
    pub(crate) replaces: Vec<u32>,
    /// Whether the run was written by a final compaction, which merges a whole time bucket once it no longer receives
    /// rows. Serde skips it, because it is stored as a trailing byte, from format version 2 on.
    #[serde(skip)]
    pub(crate) is_final: bool,
    /// Whether the run stores several versions of some row, which readers must merge. It is not stored as a field:
    /// header format version 3 implies it.
    #[serde(skip)]
    pub(crate) layered: bool,
    /// Whether some rows have a composite key. Format version 4 implies it, and has `layered` in the trailing byte.
    #[serde(skip)]
    pub(crate) has_second_keys: bool,
    /// Whether the run has a dictionary of versions. Format version 5 has all flags in the trailing byte.
    #[serde(skip)]
    pub(crate) has_version_ranks: bool,
    /// The bounds of each plain table. They follow the flags in format version 5.
    #[serde(skip)]
    pub(crate) bounds: BTreeMap<Suid, RowBounds>,
}

/// The newest format version of run headers, for runs with a dictionary of versions or with bounds.
const FORMAT: u32 = 5;
/// The format version for rows with a composite key. Older releases would merge them.
const FORMAT_COMPOSITE: u32 = 4;

/// The format version of runs that store several versions of one row. Older releases would count each as a row.
const FORMAT_LAYERED: u32 = 3;

/// The header format version of ordinary runs, which store each row only once.
const FORMAT_PLAIN: u32 = 2;

impl RunHeader {
    /// Encodes the header in the oldest format version that can represent it.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let (format, flags) = match (self.has_second_keys, self.layered) {
            (composite, layered) if self.has_version_ranks || !self.bounds.is_empty() => {
                (FORMAT, u8::from(!self.has_version_ranks) << 3 | u8::from(composite) << 2 | u8::from(layered) << 1)
            }
            (true, layered) => (FORMAT_COMPOSITE, u8::from(layered) << 1),
            (false, true) => (FORMAT_LAYERED, 0),
            (false, false) => (FORMAT_PLAIN, 0),
        };
        let mut bytes = format.to_le_bytes().to_vec();
        bytes.extend(postcard::to_vec(self).expect("a run header is always serializable"));
        bytes.push(flags | u8::from(self.is_final));
        if !self.bounds.is_empty() {
            bytes.extend(postcard::to_vec(&self.bounds).expect("bounds are always serializable"));
        }
        bytes
    }

    pub(crate) fn decode(bytes: &[u8], place: &str) -> Result<Self, Halt> {
        let Some((format, rest)) = bytes.split_first_chunk::<4>() else {
            return Err(Halt::corrupt(place));
        };
        let format = u32::from_le_bytes(*format);
        if format > FORMAT {
            return Err(Halt::newer(place, format, FORMAT));
        }
        let corrupt = |error| Halt::corrupt(format!("{place}: {error}"));
        let (header, rest): (Self, &[u8]) = postcard::take_from_bytes(rest).map_err(corrupt)?;
        match (format, rest) {
            (1, []) => Ok(header),
            (FORMAT_COMPOSITE, [flags @ 0..=3]) | (FORMAT, [flags @ 0..=15, ..]) => Ok(Self {
                is_final: flags & 1 != 0,
                layered: flags & 2 != 0,
                has_second_keys: format == FORMAT_COMPOSITE || flags & 4 != 0,
                has_version_ranks: format == FORMAT && flags & 8 == 0,
                bounds: if rest.len() > 1 {
                    postcard::from_bytes(&rest[1..]).map_err(corrupt)?
                } else {
                    BTreeMap::new()
                },
                ..header
            }),
            (FORMAT_PLAIN | FORMAT_LAYERED, [last @ 0..=1]) => {
                Ok(Self { is_final: *last == 1, layered: format == FORMAT_LAYERED, ..header })
            }
            _ => Err(Halt::corrupt(format!("{place}: the last {} bytes are invalid", rest.len()))),
        }
    }
}

/// A block of a run: its id and its decoded header.
#[derive(Debug)]
pub(crate) struct Block {
    pub(crate) id: BlockId,
    pub(crate) header: Header,
}

impl Block {
    /// Returns the smallest and the largest sid in the block.
    pub(crate) fn sids(&self) -> (u32, u32) {
        (self.header.sid_min().0, self.header.sid_max().0)
    }

    /// Returns whether the rows have a composite key.
    pub(crate) fn has_second_key(&self) -> bool {
        self.header.column(ColumnId::SECOND_KEY).is_some()
    }

    /// Returns the range of keys in the block.
    pub(crate) fn keys(&self) -> TimeRange {
        TimeRange { min: self.header.key_min, max: self.header.key_max }
    }

    /// Returns whether the block can hold a requested row that is not deleted.
    pub(crate) fn may_have(&self, spec: &ScanSpec) -> bool {
        spec.overlaps(self.sids(), self.keys()) && !spec.hides_all(self.sids(), self.keys(), self.header.version_max)
    }

    /// Returns a lower bound for the sid and key of the first row.
    pub(crate) fn first(&self) -> (u32, i64) {
        let single = self.header.is_single_series();
        (self.header.sid_min().0, if single { self.header.key_min } else { i64::MIN })
    }

    /// Returns the sid and key of the last row.
    pub(crate) fn last(&self) -> (u32, i64) {
        (self.id.sid, self.id.key)
    }
}

/// The place of a run's keys and values.
enum RunStorage {
    Local(Arc<dyn BlockStore>),
    Cold(ColdReader),
    Temporary(StoredValues),
}

impl RunStorage {
    fn get(&self, key: &[u8]) -> Result<Option<StoredValue<'_>>, Halt> {
        match self {
            Self::Local(store) => store.get(key),
            Self::Cold(reader) => reader.get(key),
            Self::Temporary(values) => values.get(key),
        }
    }

    fn visit(&self, from: &[u8], to: &[u8], visit: &mut crate::kv::Visit<'_>) -> Result<(), Halt> {
        match self {
            Self::Local(store) => store.visit(from, to, visit),
            Self::Cold(reader) => reader.visit_headers(from, to, visit),
            Self::Temporary(values) => values.visit(from, to, visit),
        }
    }
}

/// The handle for reading one run: an immutable sorted file with rows of one time bucket.
pub(crate) struct Run {
    pub(crate) bucket: i32,
    pub(crate) number: u32,
    pub(crate) header: RunHeader,
    /// For a run written before a restore, maps each relation's current id to the old id that the run's blocks still
    /// use. The ids in `header` are already translated.
    stored_suids: Option<aliases::SuidMap>,
    store: RunStorage,
    pub(crate) cache: Arc<HeaderCache>,
    pub(crate) cache_id: CacheId,
    /// The number of lookups by key that have searched the blocks without an index.
    pub(crate) unindexed_lookups: AtomicUsize,
    /// The last count of the rows that range deletes and dropped tables have left in the run.
    pub(super) dead_rows: Mutex<Option<super::dead_rows::DeadRows>>,
    place: String,
    /// The ids of the series with rows in this run, loaded at first use so that scans of other series can skip the run.
    /// It holds `None` if the header cache's memory budget had no room for them.
    series: OnceLock<Option<(SeriesSet, CacheReservation)>>,
    /// Caches the last result of [`Run::columns`] with its relation id, because replication asks for it again for every
    /// batch of changes.
    columns: Mutex<Option<(Suid, BTreeMap<ColumnId, DataType>)>>,
}

impl Drop for Run {
    fn drop(&mut self) {
        self.cache.remove_run(self.cache_id);
    }
}

impl Run {
    /// Creates the handle of a run that is in `store`. `place` names the vnode in error messages.
    pub(crate) fn new(
        (bucket, number): (i32, u32),
        header: RunHeader,
        store: &Arc<dyn BlockStore>,
        cache: &Arc<HeaderCache>,
        place: &str,
    ) -> Arc<Self> {
        let place = format!("{place}: run {number} of bucket {bucket}");
        Arc::new(Self::with_storage((bucket, number), header, RunStorage::Local(Arc::clone(store)), cache, place))
    }

    /// Creates the handle of a run in a temporary file, which `place` names.
    pub(crate) fn temporary(
        id: (i32, u32),
        header: RunHeader,
        values: StoredValues,
        cache: &Arc<HeaderCache>,
        place: String,
    ) -> Arc<Self> {
        Arc::new(Self::with_storage(id, header, RunStorage::Temporary(values), cache, place))
    }

    /// Creates the handle of a cold run, without reading its store.
    pub(crate) fn open_cold(reader: ColdReader, cache: &Arc<HeaderCache>) -> Result<Arc<Self>, Halt> {
        let cold = Arc::clone(&reader.run);
        let place = format!("cold run {} in {}", cold.objects.id, cold.location.url);
        let header = RunHeader::decode(&cold.header, &place)?;
        let mut run = Self::with_storage((cold.bucket, 0), header, RunStorage::Cold(reader), cache, place);
        if let Some(stored) = &cold.stored_suids {
            run.remap_suids(stored);
        }
        Ok(Arc::new(run))
    }

    fn with_storage(
        (bucket, number): (i32, u32),
        header: RunHeader,
        store: RunStorage,
        cache: &Arc<HeaderCache>,
        place: String,
    ) -> Self {
        Self {
            bucket,
            number,
            header,
            stored_suids: None,
            store,
            cache: Arc::clone(cache),
            cache_id: cache.allocate_id(),
            unindexed_lookups: AtomicUsize::new(0),
            dead_rows: Mutex::default(),
            place,
            series: OnceLock::new(),
            columns: Mutex::default(),
        }
    }

    /// Returns the reader of a run that is in cold storage.
    pub(crate) const fn cold(&self) -> Option<&ColdReader> {
        if let RunStorage::Cold(reader) = &self.store { Some(reader) } else { None }
    }

    /// Opens all run files of a store, reading only their headers. Runs numbered below `inherited` were taken over in a
    /// vgroup split; their log positions refer to the original vnode's log, and are cleared.
    pub(crate) fn open_all(
        store: &Arc<dyn BlockStore>,
        cache: &Arc<HeaderCache>,
        (inherited, aliases): (u32, &Aliases),
        place: &str,
    ) -> Result<Vec<Arc<Self>>, Halt> {
        let mut runs = Vec::new();
        let mut from = Vec::new();
        loop {
            let mut found = None;
            store.visit(&from, &[0xff; 9], &mut |key, _| {
                found = Some(keys::parse_run(key).ok_or_else(|| Halt::corrupt(format!("{place}: invalid data key")))?);
                Ok(false)
            })?;
            let Some((bucket, number)) = found else { return Ok(runs) };
            let what = format!("{place}: the header of run {number} of bucket {bucket}");
            let bytes = store.get(&keys::run_key(bucket, number))?.ok_or_else(|| Halt::corrupt(&what))?;
            let mut header = RunHeader::decode(&bytes, &what)?;
            if number < inherited {
                // Allow another final compaction, which drops the rows of tables that now belong elsewhere.
                (header.position, header.is_final) = (None, false);
            }
            let mut run = Self::new((bucket, number), header, store, cache, place);
            if let Some(stored) = aliases.for_run(number) {
                Arc::get_mut(&mut run).expect("a new run is not shared yet").remap_suids(stored);
            }
            runs.push(run);
            from = keys::run_end(bucket, number);
        }
    }

    fn remap_suids(&mut self, stored: &aliases::SuidMap) {
        let header = &mut self.header;
        let sizes: BTreeMap<_, _> =
            header.relations.iter().map(|(suid, rows, bytes)| (*suid, (*rows, *bytes))).collect();
        let today = stored.iter().filter_map(|(suid, old)| sizes.get(old).map(|(rows, bytes)| (*suid, *rows, *bytes)));
        header.relations = today.collect();
        header.bounds =
            stored.iter().filter_map(|(suid, old)| Some((*suid, header.bounds.get(old)?.clone()))).collect();
        header.rows = header.relations.iter().map(|(_, rows, _)| rows).sum();
        self.stored_suids = Some(Arc::clone(stored));
    }

    /// Returns the version up to which tombstones hide no row of the run.
    pub(crate) fn unaffected_up_to(&self) -> u64 {
        self.header.version_min.max(self.header.deletes_applied)
    }

    /// Returns a range that covers the values of a plain table's column, which must pass [`RowBounds::supports`].
    pub(crate) fn value_range(&self, suid: Suid, column: ColumnId) -> TimeRange {
        self.header.bounds.get(&suid).map_or(TimeRange::ALL, |bounds| bounds.values(column))
    }

    /// Returns whether two runs may have versions of the same row of a relation.
    pub(crate) fn may_share_rows(&self, other: &Self, suid: Suid) -> bool {
        self.header
            .bounds
            .get(&suid)
            .zip(other.header.bounds.get(&suid))
            .is_none_or(|(ours, other)| ours.numbers.overlaps(other.numbers))
    }

    /// Returns the total size of the run's blocks in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.header.relations.iter().map(|(.., bytes)| bytes).sum()
    }

    /// Estimates the size of one block from its share of the rows. The estimates add up to about [`Run::bytes`].
    pub(crate) fn bytes_of(&self, block: &Block) -> u64 {
        (self.bytes() as u128 * block.header.rows as u128 / u128::from(self.header.rows.max(1))) as u64
    }

    /// Deletes the run's file.
    pub(crate) fn remove(&self) -> Result<(), Halt> {
        let RunStorage::Local(store) = &self.store else { return Ok(()) };
        store.remove(&keys::run_prefix(self.bucket, self.number), &keys::run_end(self.bucket, self.number))
    }

    /// Returns whether the run has rows of a relation.
    pub(crate) fn has_relation(&self, suid: Suid) -> bool {
        self.relation_size(suid).is_some()
    }

    /// Returns the rows and bytes of a relation, if the run has any.
    pub(crate) fn relation_size(&self, suid: Suid) -> Option<(u64, u64)> {
        let relations = &self.header.relations;
        let (_, rows, bytes) = relations[relations.binary_search_by_key(&suid, |(suid, ..)| *suid).ok()?];
        Some((rows, bytes))
    }

    /// Returns the id under which the run's blocks store a relation. A restore gives relations new ids.
    pub(crate) fn stored_suid(&self, suid: Suid) -> Option<Suid> {
        self.stored_suids
            .as_ref()
            .map_or(Some(suid), |stored| stored.get(&suid).copied())
            .filter(|_| self.has_relation(suid))
    }

    /// Returns whether the run may have rows of `series`. There can be false positives, but no false negatives.
    pub(crate) fn may_have_series(&self, series: &SeriesFilter) -> Result<bool, Halt> {
        let SeriesFilter::Set(sids) = series else { return Ok(true) };
        let stored = match self.series.get() {
            Some(stored) => stored,
            None => {
                let stored = self.read_series()?;
                let mut memory = CacheReservation::new(&self.cache);
                self.series.get_or_init(|| memory.resize(stored.bytes()).then_some((stored, memory)))
            }
        };
        Ok(stored.as_ref().is_none_or(|(stored, _)| stored.contains_any(sids)))
    }

    /// Reads the set of series that have rows in the run.
    pub(crate) fn read_series(&self) -> Result<SeriesSet, Halt> {
        if let Some(bytes) = self.store.get(&keys::kind_prefix(self.bucket, self.number, keys::KIND_SERIES))? {
            return SeriesSet::decode(&bytes)
                .ok_or_else(|| Halt::corrupt(format!("{}: could not decode the list of series", self.place)));
        }
        // Releases up to 0.2.0 did not store the list.
        let mut sids = Vec::new();
        self.read_headers(BlockId::MIN..=BlockId::MAX, Some(&[]), &mut |block, _| {
            sids.extend(block.header.directory.iter().map(|rows| rows.sid.0));
            true
        })?;
        Ok(SeriesSet::new(sids))
    }

    /// Returns the columns that the run stores for a relation, with their types.
    pub(crate) fn columns(&self, suid: Suid) -> Result<BTreeMap<ColumnId, DataType>, Halt> {
        let mut last = self.columns.lock();
        if let Some((_, columns)) = last.as_ref().filter(|(cached_suid, _)| *cached_suid == suid) {
            return Ok(columns.clone());
        }
        let mut columns = BTreeMap::new();
        self.visit_blocks(suid, None, |block| {
            columns.extend(block.header.columns.iter().map(|column| (column.id, column.data_type)))
        })?;
        *last = Some((suid, columns.clone()));
        Ok(columns)
    }

    /// Calls `visit` with the header of each block of relation `suid` in ascending order, bypassing the header cache.
    /// Only the metadata of the sorted `columns` is decoded, or of all columns for `None`.
    pub(crate) fn visit_blocks(
        &self,
        suid: Suid,
        columns: Option<&[ColumnId]>,
        mut visit: impl FnMut(Block),
    ) -> Result<(), Halt> {
        let Some(suid) = self.stored_suid(suid) else { return Ok(()) };
        self.read_headers(BlockId::first_of(suid)..=BlockId::last_of(suid), columns, &mut |block, _| {
            visit(block);
            true
        })
    }

    #[cfg(test)]
    pub(crate) fn blocks(&self, suid: Suid) -> Result<Vec<Block>, Halt> {
        let mut blocks = Vec::new();
        self.visit_blocks(suid, None, |block| blocks.push(block))?;
        Ok(blocks)
    }

    /// Calls `visit` with each block in `ids` and its size in memory, until it returns false.
    pub(super) fn read_headers(
        &self,
        ids: RangeInclusive<BlockId>,
        columns: Option<&[ColumnId]>,
        visit: &mut dyn FnMut(Block, usize) -> bool,
    ) -> Result<(), Halt> {
        // A merge needs the second key, even if the query does not.
        let with_key = columns.filter(|ids| self.header.has_second_keys && ids.last() != Some(&ColumnId::SECOND_KEY));
        let with_key = with_key.map(|ids| [ids, &[ColumnId::SECOND_KEY]].concat());
        let columns = with_key.as_deref().or(columns);
        let [from, mut to] = [ids.start(), ids.end()].map(|id| keys::header_key(self.bucket, self.number, *id));
        to.push(0);
        self.store.visit(&from, &to, &mut |key, value| {
            let id =
                keys::parse_block(key).ok_or_else(|| Halt::corrupt(format!("{}: invalid block key", self.place)))?;
            let header = Header::decode_columns(value, columns).map_err(|corrupt| self.corrupt(id, &corrupt))?;
            // The encoded size is an upper bound for the memory of the text values in the statistics.
            let bytes = header.memory_bytes() + value.len();
            Ok(visit(Block { id, header }, bytes))
        })
    }

    /// Returns the error for a damaged block, naming the run and the block.
    pub(crate) fn corrupt(&self, id: BlockId, corrupt: &crate::Corrupt) -> Halt {
        Halt::corrupt(format!(
            "{}: block of {} ending at series s{}, key {}: {corrupt}",
            self.place, id.suid, id.sid, id.key
        ))
    }

    /// Reads a page of the dictionary of versions.
    pub(super) fn read_version_page(&self, page: u64) -> Result<StoredValue<'_>, Halt> {
        self.store
            .get(&keys::versions_key(self.bucket, self.number, page))?
            .ok_or_else(|| Halt::corrupt(format!("{}: page {page} of the versions is missing", self.place)))
    }

    /// Reads a chunk of a block.
    pub(crate) fn chunk(&self, block: &Block, chunk: u16) -> Result<StoredValue<'_>, Halt> {
        let key = keys::chunk_key(self.bucket, self.number, block.id, chunk);
        let missing = || {
            Halt::corrupt(format!(
                "{}: chunk {chunk} of the block ending at series s{}, key {} is missing",
                self.place, block.id.sid, block.id.key
            ))
        };
        self.store.get(&key)?.ok_or_else(missing)
    }

    /// Calls `visit` with the chunks of block `first` and of all later blocks in ascending order, until it returns
    /// false.
    pub(crate) fn visit_chunks(
        &self,
        first: BlockId,
        visit: &mut dyn FnMut(BlockId, &[u8]) -> bool,
    ) -> Result<(), Halt> {
        let from = keys::chunk_key(self.bucket, self.number, first, 0);
        let to = keys::kind_prefix(self.bucket, self.number, keys::KIND_HEADER);
        self.store.visit(&from, &to, &mut |key, chunk| {
            let id =
                keys::parse_block(key).ok_or_else(|| Halt::corrupt(format!("{}: invalid chunk key", self.place)))?;
            Ok(visit(id, chunk))
        })
    }

    /// Reads the requested rows of a block. Returns `None` if it has none.
    pub(crate) fn read(&self, block: &Block, spec: &ScanSpec) -> Result<Option<Arc<Segment>>, Halt> {
        Ok(Segment::from_block(self, block, spec)?.map(Arc::new))
    }
}

/// A merge source that reads a given list of blocks from one run.
pub(crate) struct RunSource {
    pub(crate) run: Arc<Run>,
    pub(crate) blocks: std::vec::IntoIter<Arc<Block>>,
    pub(crate) spec: Arc<ScanSpec>,
}

impl crate::vnode::read::merge::Source for RunSource {
    fn bound(&self) -> Option<(u32, i64)> {
        let (sid, key) = self.blocks.as_slice().first()?.first();
        Some((sid, key.max(self.spec.range.min)))
    }

    fn next(&mut self) -> Result<Option<Arc<Segment>>, Halt> {
        for block in self.blocks.by_ref() {
            if let Some(segment) = self.run.read(&block, &self.spec)? {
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
    fn known_header_formats_are_read_and_newer_ones_rejected() {
        let header = RunHeader {
            rows: 3,
            relations: vec![(Suid(7), 3, 99)],
            is_final: true,
            ..RunHeader::new(None, 5, 2, vec![4])
        };
        let bytes = header.encode();
        assert_eq!(RunHeader::decode(&bytes, "x").expect("format 2"), header);
        let layered = RunHeader { layered: true, ..header.clone() };
        assert_eq!((bytes[0], layered.encode()[0]), (2, 3), "each in the lowest format that holds it");
        assert_eq!(RunHeader::decode(&layered.encode(), "x").expect("format 3"), layered);
        for has_second_keys in [false, true] {
            let ranked = RunHeader { has_version_ranks: true, has_second_keys, ..layered.clone() };
            assert_eq!(RunHeader::decode(&ranked.encode(), "x").expect("format 5"), ranked);
        }
        let mut old = bytes[..bytes.len() - 1].to_vec();
        old[0] = 1;
        assert_eq!(RunHeader::decode(&old, "x").expect("format 1"), RunHeader { is_final: false, ..header });
        let mut newer = bytes.clone();
        newer[0] = FORMAT as u8 + 1;
        assert!(matches!(RunHeader::decode(&newer, "x"), Err(Halt::Newer { found: 6, known: 5, .. })));
        for damaged in [&bytes[..bytes.len() - 1], &[&bytes[..], &[0]].concat()] {
            assert!(matches!(RunHeader::decode(damaged, "x"), Err(Halt::Corrupt { .. })));
        }
    }
}
