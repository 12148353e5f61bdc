//! Draws the numbers of BIGSERIAL composite keys.
//!
//! A repeated number would merge two rows. A counter in the catalog keeps the dnodes of a cluster apart, and the lowest
//! bit keeps the two sites of a pair apart. The counter never lags behind the clock, so it also passes the numbers in a
//! restored dump.

use std::collections::HashMap;
use std::ops::Range;

use model::catalog::{CatalogChange, CatalogOutcome};
use model::replication::pair::Site;
use model::{ColumnId, DataPlane, DatabaseId, Result, SqlState, Suid, fail};

use super::engine::wall_clock_us;

/// The least number of values that a dnode reserves at a time.
const RESERVED_MIN: u32 = 1 << 17;

/// The counter values that this dnode has reserved for each table.
#[derive(Default)]
pub(crate) struct SerialKeys(parking_lot::Mutex<HashMap<Suid, Range<i64>>>);

impl SerialKeys {
    /// Returns `rows` ascending numbers that no other row of the table has drawn.
    pub(crate) async fn take(
        &self,
        plane: &dyn DataPlane,
        database: DatabaseId,
        suid: Suid,
        rows: usize,
    ) -> Result<Vec<i64>> {
        let site = i64::from(plane.catalog().site(database) == Some(Site::Lower));
        let mut numbers = Vec::with_capacity(rows);
        let mut fill = |range: &mut Range<i64>| {
            numbers.extend(range.take(rows - numbers.len()).map(|value| 2 * value + site));
            rows - numbers.len()
        };
        let mut missing = self.0.lock().get_mut(&suid).map_or(rows, &mut fill);
        while missing > 0 {
            let count = u32::try_from(missing).unwrap_or(u32::MAX).max(RESERVED_MIN);
            let change = CatalogChange::TakeSerials { suid, column: ColumnId::KEY, floor: wall_clock_us(), count };
            let mut range = match plane.change_catalog(change).await {
                Ok(CatalogOutcome::Serial(first)) => first..first + i64::from(count),
                Ok(other) => fail!(InternalError, "unexpected reply to a reservation of keys: {other:?}"),
                // No row was written, so the statement's outcome is known.
                Err(error) if error.state() == SqlState::StatementCompletionUnknown => {
                    fail!(CannotConnectNow, "could not reserve values of a serial key: {error}")
                }
                Err(error) => return Err(error),
            };
            missing = fill(&mut range);
            let catalog = plane.catalog();
            let mut ranges = self.0.lock();
            ranges.retain(|table, _| catalog.relation(*table).is_some());
            let newest = ranges.entry(suid).or_default();
            if newest.end < range.end {
                *newest = range;
            }
        }
        Ok(numbers)
    }
}
