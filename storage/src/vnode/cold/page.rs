//! The pages of a cold run: sorted keys with values, which are searched without decoding.
//!
//! ```text
//! page  = value … | slot … | number of slots u32
//! slot  = section u16 | suid u32 | sid u32 | last key i64 | part u32 | end of the value u32
//! ```
//!
//! Numbers are little-endian. Each chunk number is a *section*, and the block headers are another. A page holds values
//! of one section, so a query fetches only the chunks of its columns. The run's index is a page too. It maps the last
//! key of every other page to `object u32 | offset u32 | length u32`, and also holds the run's set of series.

use bytes::{Buf, BufMut, Bytes};
use model::Suid;
use model::cold::{ColdRunId, PageRange};

use crate::vnode::keys::{self, BlockId};

const SLOT_BYTES: usize = 26;

/// The section of the block headers.
pub(super) const HEADERS: u16 = u16::MAX - 1;

/// The key of a value in a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PageKey {
    pub(super) section: u16,
    pub(super) block: BlockId,
}

impl PageKey {
    /// The key of the set of series in the index.
    pub(super) const SERIES: Self = Self { section: u16::MAX, block: BlockId::MIN };

    /// Converts a key of the data space. Returns `None` for the run header, which the vnode's metadata holds.
    pub(super) fn from_data_key(key: &[u8]) -> Option<Self> {
        let section = match keys::parse_kind(key)? {
            keys::KIND_CHUNK => u16::from_be_bytes(*key.last_chunk()?),
            keys::KIND_HEADER => HEADERS,
            keys::KIND_SERIES => return Some(Self::SERIES),
            _ => return None,
        };
        Some(Self { section, block: keys::parse_block(key)? })
    }
}

/// A page whose slots are known to be within its bounds.
#[derive(Clone)]
pub(super) struct Page {
    bytes: Bytes,
    slots_start: usize,
}

impl Page {
    /// Returns `None` if the bytes are no page.
    pub(super) fn parse(bytes: Bytes) -> Option<Self> {
        let count = u32::from_le_bytes(*bytes.last_chunk()?) as usize;
        let page = Self { slots_start: (bytes.len() - 4).checked_sub(count * SLOT_BYTES)?, bytes };
        (0..count).map(|at| page.value_end(at)).chain([page.slots_start]).is_sorted().then_some(page)
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn len(&self) -> usize {
        (self.bytes.len() - self.slots_start) / SLOT_BYTES
    }

    fn slot(&self, at: usize) -> &[u8] {
        &self.bytes[self.slots_start + at * SLOT_BYTES..]
    }

    fn value_end(&self, at: usize) -> usize {
        (&self.slot(at)[SLOT_BYTES - 4..]).get_u32_le() as usize
    }

    pub(super) fn key(&self, at: usize) -> PageKey {
        let mut slot = self.slot(at);
        let section = slot.get_u16_le();
        PageKey {
            section,
            block: BlockId {
                suid: Suid(slot.get_u32_le()),
                sid: slot.get_u32_le(),
                key: slot.get_i64_le(),
                part: slot.get_u32_le(),
            },
        }
    }

    pub(super) fn value(&self, at: usize) -> Bytes {
        self.bytes.slice(at.checked_sub(1).map_or(0, |before| self.value_end(before))..self.value_end(at))
    }

    /// Returns the slots of `first`'s section, from that key on.
    pub(super) fn seek(&self, first: PageKey) -> impl Iterator<Item = usize> {
        let mut low = 0;
        let mut high = self.len();
        while low < high {
            let middle = low.midpoint(high);
            if self.key(middle) < first { low = middle + 1 } else { high = middle }
        }
        (low..self.len()).take_while(move |at| self.key(*at).section == first.section)
    }

    pub(super) fn get(&self, key: PageKey) -> Option<Bytes> {
        self.seek(key).next().filter(|at| self.key(*at) == key).map(|at| self.value(at))
    }

    /// Returns the page to which a slot of an index points. A value that is too short yields an empty range.
    pub(super) fn range(&self, at: usize, run: ColdRunId) -> PageRange {
        let mut value = self.value(at);
        let [object, offset, length] = [(); 3].map(|()| value.try_get_u32_le().unwrap_or(0));
        PageRange { run, object, offset, length }
    }
}

/// Builds a page from ascending keys.
#[derive(Default)]
pub(super) struct PageBuilder {
    values: Vec<u8>,
    slots: Vec<u8>,
}

impl PageBuilder {
    pub(super) fn push(&mut self, key: PageKey, value: &[u8]) {
        self.values.extend_from_slice(value);
        self.slots.put_u16_le(key.section);
        self.slots.put_u32_le(key.block.suid.0);
        self.slots.put_u32_le(key.block.sid);
        self.slots.put_i64_le(key.block.key);
        self.slots.put_u32_le(key.block.part);
        self.slots.put_u32_le(self.values.len() as u32);
    }

    /// Adds a slot of an index.
    pub(super) fn push_range(&mut self, last: PageKey, range: PageRange) {
        self.push(last, [range.object, range.offset, range.length].map(u32::to_le_bytes).as_flattened());
    }

    pub(super) fn bytes(&self) -> usize {
        self.values.len() + self.slots.len()
    }

    pub(super) fn finish(self) -> Bytes {
        let count = (self.slots.len() / SLOT_BYTES) as u32;
        [&self.values[..], &self.slots, &count.to_le_bytes()].concat().into()
    }
}
