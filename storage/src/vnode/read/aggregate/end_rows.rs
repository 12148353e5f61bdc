//! Drops the rows of a plain table that cannot be the newest or oldest of their device.
//!
//! The filter remembers the best time of each device among the matching rows so far. It keeps ties and NULL times, and
//! the operators above the scan choose among the remaining rows.

use arrow::array::BooleanBufferBuilder;
use arrow::buffer::BooleanBuffer;
use model::scan::{Order, RowsRequest, ValueTest};
use model::{ColumnId, Value};
use parking_lot::Mutex;

use super::value_groups::{RowKeys, ValueGroups};
use crate::Halt;
use crate::block::Header;
use crate::vnode::read::cells::ColumnView;
use crate::vnode::read::predicate_pushdown::Conditions;
use crate::vnode::read::scan::ScanInput;
use crate::vnode::read::segment::{ScanColumn, ScanSpec};
use crate::vnode::read::steps::ScanSteps;

/// The memory at which the filter forgets all devices and starts afresh.
const BYTES_MAX: usize = 16 << 20;
/// The memory of a device, apart from its key.
const DEVICE_BYTES: usize = 40;

/// Applies [`ValueTest::Extreme`]. Each column is given by its position in the scan and its id.
pub(crate) struct EndRowFilter {
    pub(crate) time: (usize, ColumnId),
    pub(crate) keys: Vec<(usize, ColumnId)>,
    /// The bits to invert in a time, so that the best becomes the greatest score.
    direction: i64,
    devices: Mutex<Devices>,
}

struct Devices {
    groups: ValueGroups,
    best_scores: Vec<i64>,
}

impl Devices {
    /// Returns the device of each of `rows`.
    fn assign(&mut self, keys: &RowKeys<'_>, rows: &[u32]) -> Vec<u32> {
        if self.groups.estimate_bytes() + self.groups.len() * DEVICE_BYTES > BYTES_MAX {
            self.groups.clear();
            self.best_scores.clear();
        }
        let mut devices = vec![0; rows.len()];
        self.groups.subdivide(keys, rows, &mut devices);
        self.best_scores.resize(self.groups.len().max(1), i64::MIN);
        devices
    }
}

impl EndRowFilter {
    /// Removes the test from the filters of `request`, and adds its columns to those that the scan reads.
    pub(crate) fn take(request: &mut RowsRequest, columns: &mut Vec<ScanColumn>) -> Option<Self> {
        let filter =
            request.filters.extract_if(.., |filter| matches!(filter.test, ValueTest::Extreme { .. })).last()?;
        let ValueTest::Extreme { is_greatest, keys } = filter.test else { return None };
        let mut place = |id: ColumnId| {
            if columns.iter().all(|column| column.id != id) {
                columns.push(ScanColumn::new(id, request.relation.column_by_id(id)?.data_type, request.precision));
            }
            Some((columns.iter().position(|column| column.id == id)?, id))
        };
        Some(Self {
            devices: Mutex::new(Devices { groups: ValueGroups::new(keys.len()), best_scores: Vec::new() }),
            time: place(filter.column)?,
            keys: keys.into_iter().map(place).collect::<Option<_>>()?,
            direction: if is_greatest { 0 } else { !0 },
        })
    }

    /// Learns the best times from the headers of the blocks that have only matching rows of one device.
    pub(crate) fn read_headers(&self, input: &ScanInput, spec: &ScanSpec, conditions: &Conditions) -> Result<(), Halt> {
        let mut steps = ScanSteps::new(spec.series.clone(), spec.range, Order::Any);
        while let Some(step) = steps.next(input, spec)? {
            for (block, overlap) in
                input.view.marked_blocks(&step, &[], &input.overlay.chunks)?.into_iter().flat_map(|(_, blocks)| blocks)
            {
                let is_whole = block.header.is_single_series() && step.range.intersect(block.keys()) == block.keys();
                if overlap.is_disjoint() && is_whole && conditions.include(&block.header) {
                    self.compare_block(&block.header, |score, best| *best = score.max(*best));
                }
            }
        }
        Ok(())
    }

    /// Returns whether a disjoint block has only rows that are worse than a known one.
    pub(crate) fn excludes(&self, header: &Header) -> bool {
        header.find_bounds(self.time.1).1 == header.rows
            && self.compare_block(header, |score, best| score < *best) == Some(true)
    }

    pub(crate) fn find_constant_keys<'a>(&self, header: &'a Header) -> Option<Vec<&'a Value>> {
        self.keys.iter().map(|(_, id)| header.find_constant(*id)).collect()
    }

    /// Calls `compare` with the best score of a block and that of its device, if it has only one.
    fn compare_block<T>(&self, header: &Header, compare: impl FnOnce(i64, &mut i64) -> T) -> Option<T> {
        let (keys, (times, _), mut devices) =
            (self.find_constant_keys(header)?, header.find_bounds(self.time.1), self.devices.lock());
        let device = devices.assign(&RowKeys::Constant(&keys), &[0])[0];
        Some(compare(
            if self.direction == 0 { times.max } else { !times.min },
            &mut devices.best_scores[device as usize],
        ))
    }

    /// Returns those of the `matches` that no known row of their device beats.
    pub(crate) fn select(&self, matches: &BooleanBuffer, times: ColumnView<'_>, keys: &RowKeys<'_>) -> BooleanBuffer {
        let (rows, mut known): (Vec<u32>, _) = (matches.set_indices_u32().collect(), self.devices.lock());
        let devices = known.assign(keys, &rows);
        let mut selected = BooleanBufferBuilder::new(matches.len());
        selected.append_n(matches.len(), false);
        // Times usually ascend, so the first row that is seen of a device is its best.
        let visit = |(row, device): (&u32, &u32)| {
            let best = &mut known.best_scores[*device as usize];
            let score = times.integer(*row as usize).map_or(*best, |time| time ^ self.direction);
            if score >= *best {
                *best = score;
                selected.set_bit(*row as usize, true);
            }
        };
        let pairs = rows.iter().zip(&devices);
        if self.direction == 0 {
            pairs.rev().for_each(visit)
        } else {
            pairs.for_each(visit)
        }
        selected.finish()
    }
}
