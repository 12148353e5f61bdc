//! Locks the rows that a statement has read from a plain table, and decides whether it must read them again.
//!
//! Locked rows cannot change, so a statement that finds the same rows again reads at most twice.

use std::collections::HashSet;

use datafusion::arrow::array::{AsArray, BooleanArray, RecordBatch};
use datafusion::arrow::compute::filter_record_batch;
use datafusion::arrow::datatypes::Int64Type;
use datafusion::execution::memory_pool::MemoryReservation;
use model::lock::{Grant, Lock, LockMode, LockTarget, WaitPolicy};
use model::write::{Change, Keys, RowBatch, UNCOMMITTED_ROW_ID};
use model::{Error, Result};

use crate::statement::StatementContext;
use sql_context::error::from_datafusion;
use sql_context::plain_table::PlainTable;

/// The number of reads after which a statement ignores rows that have only just come to match, as PostgreSQL does from
/// the start. Otherwise a stream of inserts could keep it from ending.
const UNRESTRICTED_READS_MAX: usize = 4;

/// The row locks of one statement in one table.
pub(super) struct RowLocker {
    table: PlainTable,
    pub(super) mode: LockMode,
    pub(super) policy: WaitPolicy,
    /// The clock of each shard's vnode before the current read.
    read_at: Vec<u64>,
    /// Whether `read_at` is the moment of the transaction's snapshot, so that reading again cannot help.
    has_snapshot: bool,
    reads: usize,
    held: Option<Grant>,
    /// The stored rows that the current read has found.
    found: Vec<i64>,
    /// Whether [`Self::admit`] has left out some of `found`.
    has_left_out_rows: bool,
    /// The rows that earlier steps of the statement have changed. A statement changes no row twice.
    changed_before: HashSet<i64>,
    reserved: MemoryReservation,
}

impl RowLocker {
    /// Prepares exclusive locks. Call it before the first read.
    pub(super) async fn new(context: &StatementContext, table: PlainTable) -> Result<Self> {
        let mut changed_before = HashSet::new();
        for change in context.transaction.changes_since(context.steps.visible_changes.unwrap_or(usize::MAX)) {
            if let Change::Rows(RowBatch { keys: Keys::Given(ids), .. }) | Change::DeleteKeys { keys: ids, .. } = change
                && change.suid() == table.relation.suid
            {
                changed_before.extend(ids);
            }
        }
        let snapshot_clock = match &context.planner.snapshot {
            Some(snapshot) => snapshot.read_clocks(&table.relation).await?,
            None => None,
        };
        Ok(Self {
            has_snapshot: snapshot_clock.is_some(),
            read_at: snapshot_clock.unwrap_or(context.locks.read_clocks(&table).await?),
            table,
            mode: LockMode::Exclusive,
            policy: context.locks.policy(true),
            reads: 0,
            held: None,
            found: Vec::new(),
            has_left_out_rows: false,
            changed_before,
            reserved: context.planner.memory().query_reservation("the rows to lock"),
        })
    }

    /// Notes the rows whose ids are in a column of `batch`.
    pub(super) fn add(&mut self, batch: &RecordBatch, column: usize) -> Result<()> {
        let ids = batch.column(column).as_primitive::<Int64Type>();
        self.found.extend(ids.iter().flatten().filter(|id| *id < UNCOMMITTED_ROW_ID));
        self.reserved.try_resize(self.found.capacity() * size_of::<i64>()).map_err(from_datafusion)
    }

    /// Notes rows like [`Self::add`], and returns those that the statement should process.
    pub(super) fn admit(&mut self, batch: &RecordBatch, column: usize) -> Result<RecordBatch> {
        self.add(batch, column)?;
        let ids = batch.column(column).as_primitive::<Int64Type>();
        let is_late = |id: i64| self.reads >= UNRESTRICTED_READS_MAX && id < UNCOMMITTED_ROW_ID && !self.holds(id);
        let is_wanted = |id: i64| !is_late(id) && !self.changed_before.contains(&id);
        let mask: BooleanArray = ids.iter().map(|id| Some(id.is_none_or(is_wanted))).collect();
        self.has_left_out_rows |= ids.iter().flatten().any(is_late);
        filter_record_batch(batch, &mask).map_err(Error::internal)
    }

    /// Locks the rows of the current read. Returns false if the statement must discard its result and read again.
    pub(super) async fn confirm(&mut self, context: &StatementContext) -> Result<bool> {
        let mut ids = std::mem::take(&mut self.found);
        let is_partial = std::mem::take(&mut self.has_left_out_rows);
        self.reads += 1;
        if ids.iter().all(|id| self.holds(*id)) || (is_partial && ids.iter().any(|id| self.holds(*id))) {
            return Ok(true);
        }

        // Statements that wait without row locks cannot deadlock.
        if let Some(Grant { number, .. }) = self.held.take() {
            context.locks.release(number..number + 1).await;
        }

        ids.sort_unstable();
        ids.dedup();
        let grant = self.lock(context, ids, self.policy).await?;
        if !self.has_snapshot {
            self.read_at.clone_from(&grant.clocks);
        }
        Ok(!self.held.insert(grant).is_stale && !is_partial)
    }

    /// Locks rows of the current read.
    pub(super) async fn lock(&self, context: &StatementContext, ids: Vec<i64>, policy: WaitPolicy) -> Result<Grant> {
        let target = LockTarget::Rows(self.table.relation.suid);
        let lock = Lock {
            read_at: self.read_at.first().copied().unwrap_or(0),
            shard_clocks: self.read_at.clone(),
            ..Lock::new(target, self.mode, ids)
        };
        let grant = context.locks.acquire(&self.table, lock, policy).await?;
        if grant.is_stale && self.has_snapshot {
            model::fail!(SerializationFailure, "could not serialize access due to concurrent update");
        }
        Ok(grant)
    }

    fn holds(&self, id: i64) -> bool {
        self.held.as_ref().is_some_and(|held| held.ids.binary_search(&id).is_ok())
    }
}
