//! Keeps the rows that several operators of one execution read.
//!
//! They belong to the execution and not to its plan, so a query that restarts, or that reuses a cached plan, begins
//! without any.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::common::{Result, internal_datafusion_err};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::spill_file::SpillFile;
use datafusion::physical_plan::{SendableRecordBatchStream, SpillManager};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use model::VgroupId;
use model::scan::cell_bytes;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

/// Rows that their first reader collects in memory, together with their reservation.
pub(super) type SharedBatches = Arc<OnceCell<(Vec<RecordBatch>, MemoryReservation)>>;

/// The result of a plan, which its first reader stores.
type SharedResult = Arc<OnceCell<StoredRows>>;

/// The shared rows of one execution. They are an extension of its session configuration.
#[derive(Default)]
pub(crate) struct SharedReads {
    /// The oldest or newest rows of each table, by the name of their read and their vgroup.
    end_rows: Mutex<HashMap<(String, VgroupId), SharedBatches>>,
    /// The result of each shared plan, and the step of a recursive query for which it holds.
    results: Mutex<HashMap<String, (u64, SharedResult)>>,
}

impl SharedReads {
    pub(super) fn find_end_rows(&self, name: String, vgroup: VgroupId) -> SharedBatches {
        Arc::clone(self.end_rows.lock().entry((name, vgroup)).or_default())
    }

    /// Returns the result of the plan `name` in a step. Releases that of an earlier step.
    pub(super) fn find_result(context: &TaskContext, name: &str, step: u64) -> Result<SharedResult> {
        let reads = context.session_config().get_extension::<Self>();
        let reads = reads.ok_or_else(|| internal_datafusion_err!("a shared plan runs outside a query"))?;
        let mut results = reads.results.lock();
        let known = results.entry(name.to_owned()).or_default();
        if known.0 != step {
            *known = (step, SharedResult::default());
        }
        Ok(Arc::clone(&known.1))
    }
}

/// Rows that can be read many times. Those that do not fit in memory are in a temporary file.
pub(super) struct StoredRows {
    batches: Vec<RecordBatch>,
    rest: Option<Arc<dyn SpillFile>>,
    spills: SpillManager,
    reserved: MemoryReservation,
}

impl StoredRows {
    pub(super) async fn collect(
        mut rows: SendableRecordBatchStream,
        spills: SpillManager,
        context: &TaskContext,
    ) -> Result<Self> {
        const CONSUMER: &str = "the result of a subquery";
        let reserved = MemoryConsumer::new(CONSUMER).with_can_spill(true).register(context.memory_pool());
        let mut stored = Self { batches: Vec::new(), rest: None, spills, reserved };
        while let Some(batch) = rows.try_next().await? {
            if stored.reserved.try_grow(cell_bytes(&batch)).is_ok() {
                stored.batches.push(batch);
                continue;
            }

            let mut file = stored.spills.create_in_progress_file(CONSUMER)?;
            file.append_batch(&batch)?;
            while let Some(batch) = rows.try_next().await? {
                file.append_batch(&batch)?;
            }
            stored.rest = file.finish()?;
            break;
        }
        Ok(stored)
    }

    pub(super) fn read(&self) -> Result<BoxStream<'static, Result<RecordBatch>>> {
        let rest = self.rest.clone().map(|file| self.spills.read_spill_as_stream(file, None)).transpose()?;
        Ok(futures::stream::iter(self.batches.clone()).map(Ok).chain(futures::stream::iter(rest).flatten()).boxed())
    }
}

/// Collects batches, and reserves memory for them.
pub(super) async fn collect_reserved(
    mut rows: BoxStream<'static, Result<RecordBatch>>,
    reserved: MemoryReservation,
) -> Result<(Vec<RecordBatch>, MemoryReservation)> {
    let mut batches = Vec::new();
    while let Some(batch) = rows.try_next().await? {
        reserved.try_grow(cell_bytes(&batch))?;
        batches.push(batch);
    }
    Ok((batches, reserved))
}
