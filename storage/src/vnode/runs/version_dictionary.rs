//! The sorted, distinct row versions of a run.
//!
//! Each row of a live series arrives in another log entry, so its versions carry the jitter of the arrival times. Many
//! series share those entries. The run stores them once, and a block only the ranks, which rise almost evenly.

use std::ops::Range;
use std::sync::Arc;

use model::fast_hash::FastMap;

use super::header_cache::HeaderCache;
use super::run::{Block, Run};
use crate::halt::Halt;
use crate::vnode::keys::BlockId;
use crate::{Corrupt, codec};

/// The number of versions in a stored page. The last page is padded.
pub(super) const PAGE_VERSIONS: usize = 1024;

/// A dictionary pays only if this many rows share a version, on average.
const ROWS_PER_VERSION_MIN: u64 = if cfg!(test) { 1 } else { 8 };

/// The size of the largest dictionary, which the writer holds in memory.
const VERSIONS_MAX: usize = 1 << 20;

/// Passes all versions that a run may get to its argument, until that returns false.
pub(crate) type VersionSource<'a> = Box<dyn FnOnce(&mut dyn FnMut(u64) -> bool) + 'a>;

/// Encodes the versions of a run's blocks. It builds the dictionary when the first block would gain from one.
#[derive(Default)]
pub(crate) struct VersionEncoder<'a> {
    source: Option<VersionSource<'a>>,
    versions_max: usize,
    ranks: FastMap<u64, u32>,
    dictionary: Vec<u64>,
    is_used: bool,
}

impl<'a> VersionEncoder<'a> {
    /// `rows` is the expected size of the run. The dictionary must fit into `cache`, because each series needs all
    /// pages.
    pub(crate) fn new(source: VersionSource<'a>, rows: u64, cache: &HeaderCache) -> Self {
        let versions_max = ((rows / ROWS_PER_VERSION_MIN) as usize)
            .min(VERSIONS_MAX)
            .min(cache.version_pages_max() * PAGE_VERSIONS / 4);
        Self { source: Some(source), versions_max, ..Self::default() }
    }

    /// Writes the versions of a block to the empty `out`.
    pub(super) fn encode(&mut self, versions: &[u64], out: &mut Vec<u8>) {
        codec::encode_versions(versions, out);
        // One bit for each row is good enough.
        if out.len() * 8 <= versions.len() {
            return;
        }
        if let Some(source) = self.source.take() {
            self.build_dictionary(source);
        }
        let ranks: Option<Vec<i64>> =
            versions.iter().map(|version| self.ranks.get(version).map(|rank| i64::from(*rank))).collect();
        if let Some(bytes) = ranks.map(|ranks| codec::encode_ranks(&ranks)).filter(|bytes| bytes.len() < out.len()) {
            (*out, self.is_used) = (bytes, true);
        }
    }

    fn build_dictionary(&mut self, source: VersionSource<'_>) {
        let mut distinct = FastMap::default();
        source(&mut |version| {
            distinct.insert(version, ());
            distinct.len() <= self.versions_max
        });
        if distinct.len() <= self.versions_max {
            self.dictionary = distinct.into_keys().collect();
            self.dictionary.sort_unstable();
            self.ranks = self.dictionary.iter().copied().zip(0..).collect();
        }
    }

    /// Returns the encoded pages, or none if no block refers to them.
    pub(super) fn finish(self) -> Vec<Vec<u8>> {
        let encode = |versions: &[u64]| {
            let mut page = versions.to_vec();
            let mut bytes = Vec::new();
            page.resize(PAGE_VERSIONS, versions[versions.len() - 1]);
            codec::encode_versions(&page, &mut bytes);
            bytes
        };
        self.dictionary.chunks(PAGE_VERSIONS).filter(|_| self.is_used).map(encode).collect()
    }
}

/// Returns a source of the versions in `runs`. It ends at an error, which the merge of these runs then reports.
pub(super) fn list_versions(runs: &[Arc<Run>]) -> VersionSource<'_> {
    Box::new(move |add| {
        let mut goes_on = true;
        for run in runs {
            let _ = run.read_headers(BlockId::MIN..=BlockId::MAX, Some(&[]), &mut |block, _| {
                let read = |chunk: u16| decode_versions(run, &block, &run.chunk(&block, chunk)?, 0..block.header.rows);
                goes_on = goes_on
                    && match block.header.versions_chunk() {
                        Some(chunk) => read(chunk).is_ok_and(|versions| versions.into_iter().all(&mut *add)),
                        None => add(block.header.version_min),
                    };
                goes_on
            });
        }
    })
}

/// Decodes the versions of some rows from the chunk of `block` that holds them.
pub(crate) fn decode_versions(run: &Run, block: &Block, chunk: &[u8], rows: Range<usize>) -> Result<Vec<u64>, Halt> {
    let corrupt = |corrupt: Corrupt| run.corrupt(block.id, &corrupt);
    let mut numbers = block.header.decode_versions(chunk, rows).map_err(corrupt)?;
    if block.header.has_version_ranks(chunk) {
        let page_of = |rank: &u64| rank / PAGE_VERSIONS as u64;
        for ranks in numbers.chunk_by_mut(|one, next| page_of(one) == page_of(next)) {
            let number = page_of(&ranks[0]);
            let page = run.cache.find_version_page(run.cache_id, number, || {
                codec::decode_versions(&run.read_version_page(number)?, PAGE_VERSIONS, 0..PAGE_VERSIONS)
                    .map_err(corrupt)
            })?;
            ranks.iter_mut().for_each(|rank| *rank = page[*rank as usize % PAGE_VERSIONS]);
        }
    }
    Ok(numbers)
}
