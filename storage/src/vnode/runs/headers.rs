//! Finds the blocks of a run. Queries use the header cache, while compaction and replication stream the headers.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use model::{ColumnId, Suid};

use crate::halt::Halt;
use crate::vnode::keys::BlockId;
use crate::vnode::read::merge::Source;
use crate::vnode::read::segment::{ScanSpec, Segment, SeriesFilter};
use crate::vnode::runs::header_cache::HeaderPage;
use crate::vnode::runs::run::{Block, Run};

/// The maximum number of blocks in a page of headers.
const PAGE_BLOCKS: usize = if cfg!(test) { 3 } else { 64 };
/// Once a query has evicted more than `capacity / EVICTION_DIVISOR` bytes from the block header cache, it stops adding
/// to the cache.
const EVICTION_DIVISOR: usize = 16;
/// The average distance between series ids above which a scan counts as sparse. A sparse scan looks up the block
/// headers of each series separately, instead of reading those of the whole id range.
const SPARSE_SID_DISTANCE: usize = 16;

/// Reads block headers for one query.
///
/// A query that has evicted its permitted fraction of the cache stops adding to the cache, so a scan of a year does not
/// displace the headers that dashboards use. From then on it decodes only the columns that it needs.
#[derive(Default)]
pub(crate) struct HeaderReader {
    evicted_bytes: AtomicUsize,
}

impl HeaderReader {
    /// Returns the blocks of relation `suid` in `run` that may have rows for the scan `spec`, in ascending order. The
    /// returned headers may omit the metadata of columns that are not in `columns`.
    pub(crate) fn find_blocks(
        &self,
        run: &Run,
        suid: Suid,
        spec: &ScanSpec,
        columns: &[ColumnId],
    ) -> Result<Vec<Arc<Block>>, Halt> {
        let mut found: Vec<Arc<Block>> = Vec::new();
        let Some(suid) = run.stored_suid(suid) else { return Ok(found) };
        // Neighbouring series may share a block, so each range continues where the one before it ended.
        let mut next = Some(BlockId::first_of(suid));
        for (first, last) in sid_ranges(run, &spec.series)? {
            let start = BlockId { suid, sid: first, key: spec.range.min, part: 0 };
            let part = if run.header.has_second_keys { u32::MAX } else { 0 };
            let end = BlockId { suid, sid: last, key: spec.range.max, part };
            while let Some(from) = next.map(|next| next.max(start)).filter(|from| *from <= end) {
                let page = self.load_page(run, from..=end, columns)?;
                next = page.last.successor();
                for block in &page.blocks[page.blocks.partition_point(|block| block.id < from)..] {
                    if block.may_have(spec) {
                        spec.check_types(|id| Some(block.header.column(id)?.data_type))?;
                        found.push(Arc::clone(block));
                    }
                    if block.id >= end {
                        next = block.id.successor();
                        break;
                    }
                }
            }
        }
        Ok(found)
    }

    /// Returns a group (page) of adjacent block headers that covers the first block id of `ids`, from the cache or else
    /// from disk. It need not reach the end of `ids`.
    fn load_page(
        &self,
        run: &Run,
        ids: RangeInclusive<BlockId>,
        columns: &[ColumnId],
    ) -> Result<Arc<HeaderPage>, Halt> {
        if let Some(page) = run.cache.find(run.cache_id, *ids.start()) {
            return Ok(page);
        }
        if self.evicted_bytes.load(Ordering::Relaxed) > run.cache.capacity() / EVICTION_DIVISOR {
            return read_page(run, ids, 16 * PAGE_BLOCKS, Some(columns)).map(Arc::new);
        }
        let page = Arc::new(read_page(run, ids, PAGE_BLOCKS, None)?);
        self.evicted_bytes.fetch_add(run.cache.insert(run.cache_id, Arc::clone(&page)), Ordering::Relaxed);
        Ok(page)
    }
}

/// Caches the headers of a new run while the cache is less than half full, so that the first query of each device need
/// not read them from disk.
pub(crate) fn preload_headers(run: &Run) -> Result<(), Halt> {
    for (suid, ..) in &run.header.relations {
        let mut next = Some(BlockId::first_of(*suid));
        while let Some(from) = next.filter(|_| run.cache.bytes() < run.cache.capacity() / 2) {
            let page = read_page(run, from..=BlockId::last_of(*suid), PAGE_BLOCKS, None)?;
            next = page.last.successor();
            run.cache.insert(run.cache_id, Arc::new(page));
        }
    }
    Ok(())
}

/// Returns the inclusive series id ranges in which to look up the block headers of `series`: one per series if these
/// are few or far apart, and otherwise a single range. The list is empty if `run` has none of the series.
fn sid_ranges(run: &Run, series: &SeriesFilter) -> Result<Vec<(u32, u32)>, Halt> {
    let (first, last) = series.bounds();
    match series {
        _ if !run.may_have_series(series)? => Ok(Vec::new()),
        SeriesFilter::Set(sids)
            if series.few().is_some() || sids.len() * SPARSE_SID_DISTANCE < (last - first) as usize =>
        {
            Ok(sids.iter().map(|sid| (*sid, *sid)).collect())
        }
        _ => Ok(vec![(first, last)]),
    }
}

/// Reads at most `limit` consecutive block headers from disk, beginning at `ids.start()`. Reading stops after the first
/// block whose id is at least `ids.end()`.
fn read_page(
    run: &Run,
    ids: RangeInclusive<BlockId>,
    limit: usize,
    columns: Option<&[ColumnId]>,
) -> Result<HeaderPage, Halt> {
    let (first, end) = ids.into_inner();
    let mut page = HeaderPage { first, last: BlockId::last_of(first.suid), blocks: Vec::new(), bytes: 0 };
    run.read_headers(first..=page.last, columns, &mut |block, bytes| {
        let is_last = block.id >= end || page.blocks.len() + 1 == limit;
        if is_last {
            page.last = block.id;
        }
        page.bytes += bytes;
        page.blocks.push(Arc::new(block));
        !is_last
    })?;
    // No other block ends among the rows of the first block, so the page also serves lookups of that block's earlier
    // rows.
    if let Some(block) = page.blocks.first() {
        let (sid, key) = if block.header.is_single_series() { block.first() } else { (block.sids().0 + 1, i64::MIN) };
        // With a composite key, earlier blocks may end with the first timestamp of this one.
        page.first = first.min(BlockId { sid, key, part: if block.has_second_key() { u32::MAX } else { 0 }, ..first });
    }
    Ok(page)
}

/// A callback that decides whether a [`BlockStream`] reads a block.
pub(crate) type BlockFilter = Box<dyn Fn(&Run, &Block) -> Result<bool, Halt> + Send>;

/// A merge source that streams the rows of one relation in one run. It holds one page of headers at a time and bypasses
/// the cache.
pub(crate) struct BlockStream {
    run: Arc<Run>,
    spec: Arc<ScanSpec>,
    filter: BlockFilter,
    blocks: VecDeque<Arc<Block>>,
    /// The block id from which to read more headers, or `None` if all have been read.
    next: Option<BlockId>,
    /// The number of block headers to fetch in the next read. It starts small and doubles, because the caller may need
    /// only one block of each run.
    page_blocks: usize,
}

impl BlockStream {
    /// Creates a stream over the rows of relation `suid` in `run`. It reads only the blocks that `filter` accepts. It
    /// starts at the block that would hold the row (lowest series id in `spec`, `key`).
    pub(crate) fn new(run: &Arc<Run>, suid: Suid, spec: &Arc<ScanSpec>, key: i64, filter: BlockFilter) -> Self {
        let next = run.stored_suid(suid).map(|suid| BlockId { suid, sid: spec.series.bounds().0, key, part: 0 });
        Self { run: Arc::clone(run), spec: Arc::clone(spec), filter, blocks: VecDeque::new(), next, page_blocks: 2 }
    }

    fn refill(&mut self) -> Result<(), Halt> {
        if let Some(next) = self.next.filter(|_| self.blocks.is_empty()) {
            let page = read_page(&self.run, next..=BlockId::last_of(next.suid), self.page_blocks, None)?;
            self.page_blocks = PAGE_BLOCKS.min(self.page_blocks * 2);
            self.next = page.last.successor();
            self.blocks = page.blocks.into();
        }
        Ok(())
    }
}

impl Source for BlockStream {
    fn bound(&self) -> Option<(u32, i64)> {
        let (sid, key) =
            self.blocks.front().map(|block| block.first()).or(self.next.map(|next| (next.sid, i64::MIN)))?;
        Some((sid, key.max(self.run.header.key_range.min)))
    }

    fn next(&mut self) -> Result<Option<Arc<Segment>>, Halt> {
        self.refill()?;
        while let Some(block) = self.blocks.pop_front() {
            self.refill()?;
            if block.may_have(&self.spec)
                && (self.filter)(&self.run, &block)?
                && let Some(segment) = self.run.read(&block, &self.spec)?
            {
                return Ok(Some(segment));
            }
        }
        Ok(None)
    }
}
