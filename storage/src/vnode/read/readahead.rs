//! Readahead for small blocks. Their chunks are read in one sequential pass over a run, because looking up each chunk
//! would take longer than decoding it.

use std::ops::Range;

use crate::halt::Halt;
use crate::kv::StoredValue;
use crate::vnode::keys::BlockId;
use crate::vnode::runs::run::{Block, Run};

/// The maximum number of blocks that are read ahead at once.
const BLOCKS_MAX: usize = if cfg!(test) { 3 } else { 64 };
/// The minimum number of upcoming blocks for which a sequential readahead is worthwhile. Fewer blocks are fetched by
/// individual lookups.
const BLOCKS_MIN: usize = if cfg!(test) { 2 } else { 4 };
/// The number of buffered bytes at which a readahead stops.
const BYTES_MAX: usize = 256 << 10;
/// The number of unneeded stored chunks that one sequential readahead may step over. Beyond that, the scan's blocks are
/// too far apart, and readahead is turned off.
const SKIPPED_CHUNKS_MAX: usize = BLOCKS_MAX.div_ceil(4);

/// Holds the data of several small blocks that were fetched in one sequential read, which is faster than looking up
/// each.
#[derive(Default)]
pub(crate) struct ReadaheadBuffer {
    /// Identifies the run file that the buffered blocks come from, by time bucket and run number.
    run: (i32, u32),
    /// The blocks that were read, in ascending order, each with its range in `bytes`.
    blocks: Vec<(BlockId, Range<usize>)>,
    bytes: Vec<u8>,
    /// Whether readahead is disabled, because individual lookups turned out to be cheaper.
    disabled: bool,
}

impl ReadaheadBuffer {
    /// Fills the buffer with `block` and the upcoming blocks `next` in one sequential read. It stops at the first block
    /// that has several chunks or is out of order, and does nothing if `block` is already buffered.
    pub(crate) fn prefetch<'a>(
        &mut self,
        run: &Run,
        block: &Block,
        next: impl Iterator<Item = &'a Block>,
    ) -> Result<(), Halt> {
        if self.disabled || run.cold().is_some() || !is_small(block) || self.find(run, block).is_some() {
            return Ok(());
        }

        let mut block_ids = vec![block.id];
        for block in next.take(BLOCKS_MAX - 1) {
            if !is_small(block) || block_ids.last().is_some_and(|last| block.id <= *last) {
                break;
            }
            block_ids.push(block.id);
        }
        if block_ids.len() < BLOCKS_MIN {
            return Ok(());
        }

        self.run = (run.bucket, run.number);
        self.blocks.clear();
        self.bytes.clear();
        let mut skipped_chunks = 0;
        let mut remaining = &block_ids[..];
        run.visit_chunks(block.id, &mut |id, chunk| {
            while remaining.first().is_some_and(|first| *first < id) {
                // The chunk is missing. The later lookup reports the error.
                remaining = &remaining[1..];
            }
            if remaining.first() == Some(&id) {
                remaining = &remaining[1..];
                let start = self.bytes.len();
                self.bytes.extend_from_slice(chunk);
                self.blocks.push((id, start..self.bytes.len()));
            } else {
                skipped_chunks += 1;
            }
            !remaining.is_empty() && self.bytes.len() < BYTES_MAX && skipped_chunks <= SKIPPED_CHUNKS_MAX
        })?;

        self.disabled = skipped_chunks > SKIPPED_CHUNKS_MAX;
        Ok(())
    }

    fn find(&self, run: &Run, block: &Block) -> Option<&[u8]> {
        if self.run != (run.bucket, run.number) || !is_small(block) {
            return None;
        }
        let at = self.blocks.binary_search_by_key(&block.id, |(id, _)| *id).ok()?;
        Some(&self.bytes[self.blocks[at].1.clone()])
    }

    /// Returns a chunk of a block, from the readahead buffer if possible, and otherwise from the store.
    pub(crate) fn chunk<'a>(&'a self, run: &'a Run, block: &Block, chunk: u16) -> Result<StoredValue<'a>, Halt> {
        match self.find(run, block) {
            Some(bytes) if chunk == 0 => Ok(StoredValue::Copied(bytes)),
            _ => run.chunk(block, chunk),
        }
    }
}

/// Returns whether a block is small enough to have only one chunk.
const fn is_small(block: &Block) -> bool {
    block.header.chunks == 1
}
