//! Adds disorder to any source: a share of its rows is held back and arrives up to an hour late, at a random position.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::data::{HOUR_MS, RowSource, Rows, Table};

/// A source that delays some rows of another source.
pub(crate) struct Disorder {
    inner: Box<dyn RowSource>,
    late_fraction: f64,
    random: StdRng,
    /// The delayed rows, each group with the data time at which it is due.
    delayed: Vec<(i64, Rows)>,
}

impl Disorder {
    /// Wraps `inner` so that `share` of its rows, from 0 to 1, arrive late.
    pub(crate) fn new(inner: Box<dyn RowSource>, share: f64) -> Self {
        Self { inner, late_fraction: share, random: StdRng::seed_from_u64(31), delayed: Vec::new() }
    }

    /// Holds back some of `rows`, and inserts the delayed rows that are now due at random positions.
    fn mix(&mut self, rows: &Rows) -> Rows {
        let now = (0..rows.len()).map(|at| rows.row(at).1).max().unwrap_or(i64::MAX);
        let (mut order, mut late): (Vec<(f64, usize)>, Vec<usize>) = (Vec::with_capacity(rows.len()), Vec::new());
        for at in 0..rows.len() {
            if self.late_fraction > 0.0 && self.random.random_bool(self.late_fraction) {
                late.push(at);
            } else {
                order.push((at as f64, at));
            }
        }
        // Split this step's late rows into sixty groups, each with its own delay.
        let groups: Vec<Vec<usize>> = (0..60).map(|n| late.iter().skip(n).step_by(60).copied().collect()).collect();
        for (n, group) in groups.iter().enumerate().filter(|(_, group)| !group.is_empty()) {
            let delay = HOUR_MS * (n as i64 + 1) / 60;
            self.delayed.push((now + delay, rows.pick(group)));
        }
        let mut all = rows.clone();
        let held = std::mem::take(&mut self.delayed);
        for (due, group) in held {
            if due > now || group.table != rows.table {
                self.delayed.push((due, group));
                continue;
            }
            for (series, ms, cells) in group.iter() {
                order.push((self.random.random_range(0.0..rows.len() as f64), all.len()));
                all.push(series, ms, cells);
            }
        }
        order.sort_by(|(a, _), (b, _)| a.total_cmp(b));
        all.pick(&order.into_iter().map(|(_, at)| at).collect::<Vec<_>>())
    }
}

impl RowSource for Disorder {
    fn tables(&self) -> &[Table] {
        self.inner.tables()
    }

    fn next(&mut self, ticks: usize) -> Vec<Rows> {
        self.inner.next(ticks).iter().map(|rows| self.mix(rows)).collect()
    }

    /// Returns the remaining delayed rows in the order in which they are due, merged into one batch per table.
    fn drain_late_rows(&mut self) -> Vec<Rows> {
        let mut held = std::mem::take(&mut self.delayed);
        held.sort_by_key(|(due, _)| *due);
        let mut late: Vec<Rows> = Vec::new();
        for (_, group) in held {
            match late.iter_mut().find(|rows| rows.table == group.table) {
                Some(rows) => group.iter().for_each(|(series, ms, cells)| rows.push(series, ms, cells)),
                None => late.push(group),
            }
        }
        self.inner.drain_late_rows().into_iter().chain(late).collect()
    }
}
