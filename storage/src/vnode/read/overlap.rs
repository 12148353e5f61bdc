//! Finds out which rows of a block may have other versions, in other runs or in the memtable.
//!
//! Start reading at [`Overlap`].

use std::sync::Arc;

use model::scan::ColumnFilter;
use model::{Suid, TimeRange};

use crate::halt::Halt;
use crate::vnode::keys::BlockId;
use crate::vnode::read::filter::{BlockMatch, match_header};
use crate::vnode::read::segment::{ScanSpec, Segment};
use crate::vnode::read::view::RunBlocks;
use crate::vnode::runs::run::{Block, Run};
use crate::vnode::write::memtable::MemChunk;

/// A block is merged as a whole if more than one in this many rows has another version.
const ROWS_PER_UPDATE_MIN: usize = if cfg!(test) { 1 } else { 4 };

/// The series id and the key of a row.
pub(crate) type RowPlace = (u32, i64);

/// How other sources overlap a block.
#[derive(Clone)]
pub(crate) enum Overlap {
    /// The block is *disjoint*: it holds the only version of each of its rows. Its statistics can answer for it.
    None,
    /// Other sources have rows only at these ascending places, and all are newer. The block's other rows can be
    /// filtered before the merge. Some rows may be deleted, so its statistics are only bounds.
    Newer(Arc<[RowPlace]>),
    /// Any row may have other versions.
    Unknown,
}

impl Overlap {
    pub(crate) const fn is_disjoint(&self) -> bool {
        matches!(self, Self::None)
    }

    /// Returns the overlap of a block that tombstones touch as well.
    pub(crate) fn with_deletes(self) -> Self {
        if self.is_disjoint() { Self::Newer(Arc::default()) } else { self }
    }

    /// Returns the places of the newer rows, or `None` if they are unknown.
    pub(crate) fn list_updates(&self) -> Option<&[RowPlace]> {
        match self {
            Self::None => Some(&[]),
            Self::Newer(places) => Some(places),
            Self::Unknown => None,
        }
    }
}

/// Collects the rows that other sources have within one block.
struct Updates<'a> {
    block: &'a Block,
    places: Vec<RowPlace>,
}

impl Updates<'_> {
    /// Adds rows, each with its version. Returns false if the block must be merged as a whole.
    fn add(&mut self, mut rows: impl Iterator<Item = (RowPlace, u64)>) -> bool {
        let header = &self.block.header;
        rows.all(|(place, version)| {
            self.places.push(place);
            version > header.version_max
                && self.places.len() * ROWS_PER_UPDATE_MIN <= header.rows
                && !self.block.has_second_key()
        })
    }

    fn finish(mut self) -> Overlap {
        self.places.sort_unstable();
        self.places.dedup();
        if self.places.is_empty() { Overlap::None } else { Overlap::Newer(self.places.into()) }
    }
}

/// Finds the [`Overlap`] of blocks. Those of a run must be checked in order.
pub(super) struct OverlapChecker<'a> {
    suid: Suid,
    all: &'a [RunBlocks],
    chunks: Vec<&'a Arc<MemChunk>>,
    /// The index in `all` of the run file whose blocks are being checked.
    run: usize,
    /// For each run file, the index of the block at which the next overlap search starts. Earlier blocks end before the
    /// block that was checked last, so they cannot overlap later ones.
    next: Vec<usize>,
    /// The keys of the scan. Other rows do not matter.
    range: TimeRange,
    /// For each run file, the block whose keys were read last, and those keys.
    sparse: Vec<Option<(BlockId, Option<Arc<Segment>>)>>,
}

impl<'a> OverlapChecker<'a> {
    pub(super) fn new(
        suid: Suid,
        all: &'a [RunBlocks],
        chunks: impl Iterator<Item = &'a Arc<MemChunk>>,
        range: TimeRange,
    ) -> Self {
        Self {
            suid,
            all,
            chunks: chunks.collect(),
            run: 0,
            next: vec![0; all.len()],
            range,
            sparse: vec![None; all.len()],
        }
    }

    /// Returns whether no version of any row of `block` satisfies a condition, so that a correction of other columns
    /// does not make every scan merge it.
    pub(super) fn excludes(&self, run: &Run, block: &Block, condition: &ColumnFilter) -> bool {
        let first = block.first();
        let last = block.last();
        let fails = |block: &Block| match_header(&block.header, condition) == BlockMatch::None;
        let all_fail = |(other, blocks): &RunBlocks| {
            let later = &blocks[blocks.partition_point(|other| other.last() < first)..];
            !run.may_share_rows(other, self.suid)
                || later.iter().take_while(|other| other.first() <= last).all(|other| fails(other))
        };
        fails(block)
            && self.all.iter().all(all_fail)
            && !self.chunks.iter().any(|rows| rows.writes_between(condition.column, first, last))
    }

    /// Returns how other sources overlap `block`. `at` is the index of its run file in `self.all`.
    pub(super) fn find_overlap(&mut self, at: usize, block: &Block) -> Result<Overlap, Halt> {
        let own_run = &self.all[at].0;
        if own_run.header.layered && block.header.version_min < block.header.version_max {
            return Ok(Overlap::Unknown);
        }
        if self.run != at {
            self.run = at;
            self.next.fill(0);
        }

        let keys = block.keys().intersect(self.range);
        let first = (block.first().0, block.first().1.max(keys.min));
        let last = (block.last().0, block.last().1.min(keys.max));
        let mut updates = Updates { block, places: Vec::new() };
        let others = self.all.iter().zip(&mut self.next).enumerate().filter(|(other, _)| *other != at);
        for (index, ((run, blocks), next)) in others {
            if !run.may_share_rows(own_run, self.suid) {
                continue;
            }
            let ends_before = |other: &Arc<Block>| other.last() < first;
            // Usually the next block is the right one, so no search is needed.
            if blocks.get(*next).is_some_and(ends_before) {
                *next += 1;
                if blocks.get(*next).is_some_and(ends_before) {
                    *next += blocks[*next..].partition_point(ends_before);
                }
            }

            let among = blocks[*next..].iter().take_while(|other| other.first() <= last);
            for other in among.filter(|other| other.keys().overlaps(keys)) {
                // A few updated or late rows make a small block, or one that spans many others. Its keys are cheap.
                let is_wider = other.first() < block.first() && block.last() < other.last();
                let is_smaller = other.header.rows * ROWS_PER_UPDATE_MIN < block.header.rows;
                if run.cold().is_some() || !is_wider && !is_smaller {
                    return Ok(Overlap::Unknown);
                }
                let (_, rows) = match &mut self.sparse[index] {
                    Some(known) if known.0 == other.id => known,
                    slot => slot.insert((other.id, run.read(other, &ScanSpec::for_keys(self.range))?)),
                };
                if rows.as_ref().is_some_and(|rows| !updates.add(rows.list_versions(first, last))) {
                    return Ok(Overlap::Unknown);
                }
            }
        }

        let mut chunks = self.chunks.iter().filter(|chunk| chunk.key_range.overlaps(keys));
        let are_few = chunks.all(|chunk| updates.add(chunk.list_versions(first, last)));
        Ok(if are_few { updates.finish() } else { Overlap::Unknown })
    }
}
