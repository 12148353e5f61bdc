//! Restarts a query with smaller batches if the groups that one of its dnodes has spilled are too large to be merged.
//!
//! That shows only with the first result of an aggregation. Dnodes reach it at different times, so output begins when
//! all have.

use std::sync::{Arc, OnceLock};

use datafusion::common::DataFusionError;
use tokio::sync::watch;

use super::Plan;
use crate::plan::runtime::batch_size::find_smaller_batch;
use sql_context::memory::admission::QueryPool;

/// Checks the aggregations of one query on one dnode.
pub(super) struct GroupCheck {
    pool: Arc<QueryPool>,
    batch_rows: usize,
    quota: usize,
    /// Has a receiver for each partition whose first result is not known.
    pending: watch::Sender<()>,
    smaller_batch: OnceLock<usize>,
}

impl GroupCheck {
    pub(super) fn new(pool: Arc<QueryPool>, batch_rows: usize, quota: usize) -> Self {
        Self { pool, batch_rows, quota, pending: watch::Sender::new(()), smaller_batch: OnceLock::new() }
    }

    /// Delays the output of the query until the result is dropped.
    pub(super) fn delay_output(&self) -> watch::Receiver<()> {
        self.pending.subscribe()
    }

    /// Waits until nothing delays the output.
    pub(super) async fn wait_for_checks(&self) {
        self.pending.closed().await;
    }

    /// Stops the query if `plan`, which has its `first` result, needs smaller batches.
    pub(super) fn check_plan(&self, plan: &Plan, first: Result<(), &DataFusionError>) {
        if let Some(rows) = find_smaller_batch(plan, first, self.batch_rows, self.quota) {
            self.pool.request_restart(*self.smaller_batch.get_or_init(|| rows));
        }
    }

    /// Returns the batch size with which the query must restart, if a check has stopped it.
    pub(super) fn smaller_batch(&self) -> Option<usize> {
        self.smaller_batch.get().copied()
    }
}
