//! Transactions. Writes are buffered in the session and proposed at COMMIT, and the session's own reads see them.
//!
//! A single statement is not buffered. Several statements in one message, or a pipeline up to Sync, form one implicit
//! transaction. A COMMIT is atomic per vgroup, not across vgroups. [`Outcome::total`] decides what the client is told
//! if the outcomes of the vgroups differ.
//!
//! [`Outcome::total`]: model::write::Outcome::total

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use datafusion::execution::memory_pool::MemoryReservation;
use model::write::{Change, Overlay, WriteBatch};
use model::{DatabaseId, Result, Suid, error, fail};

use super::series_conflicts::SeriesAssumptions;
use super::uncommitted_rows;
use crate::statement::constraints::TrackerMark;
use crate::statement::stream_checks::WrittenTargets;
use crate::values::TransactionStatus;
use sql_context::settings::Settings;

/// The most bytes of writes that one transaction may buffer. Beyond that it fails with 53200.
pub(crate) const BUFFERED_BYTES_MAX: usize = 256 << 20;

/// The number of new changes at which small ones are joined.
const COALESCE_INTERVAL: usize = 8;

/// The transaction of a session: its state, buffered writes and savepoints.
pub(crate) struct Transaction {
    state: TransactionState,
    /// Whether only a running DO has made this a block.
    is_inline_block: bool,
    buffered: Vec<BufferedChange>,
    /// The number of leading changes that [`Self::coalesce`] has processed.
    coalesced: usize,
    bytes: usize,
    /// The memory reserved for the buffered writes. Its size matches [`Self::bytes`].
    reserved: MemoryReservation,
    savepoints: Vec<Savepoint>,
    pub(crate) targets: WrittenTargets,
    pub(crate) series: SeriesAssumptions,
    /// The continuous aggregates into which the client has written results.
    pub(crate) imports: BTreeSet<Suid>,
    /// The statements that empty a time series, for SHOW ARCHIVED DDL. Their buffered writes do not reveal that.
    pub(crate) truncations: Vec<(DatabaseId, String)>,
}

/// The kind of transaction that is open.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum TransactionState {
    /// No transaction is open, and each statement commits on its own.
    #[default]
    None,
    /// One statement buffers its several writes, so that they are committed together.
    Statement,
    /// The statements of one message or pipeline run as one transaction, without BEGIN.
    Implicit,
    /// An explicit transaction block, opened by BEGIN.
    Block,
    /// A transaction block in which a statement has failed. Further statements are rejected until it is rolled back.
    Failed,
}

/// One buffered change, with its database.
struct BufferedChange {
    database: DatabaseId,
    change: Arc<Change>,
}

/// A savepoint: the state that ROLLBACK TO restores.
struct Savepoint {
    name: String,
    change_count: usize,
    bytes: usize,
    /// The settings at the time of the savepoint.
    settings: Arc<Settings>,
    /// The sequence number of the first cursor declared after the savepoint. ROLLBACK TO closes it and all later ones.
    first_cursor: u64,
    /// The number of the first lock taken after the savepoint, and the state of the key checks.
    marks: (u64, TrackerMark),
}

impl Transaction {
    /// Creates the state of a session with no open transaction. `reserved` accounts for the writes that it will buffer.
    pub(crate) fn new(reserved: MemoryReservation) -> Self {
        Self {
            state: TransactionState::None,
            is_inline_block: false,
            buffered: Vec::new(),
            coalesced: 0,
            bytes: 0,
            reserved,
            savepoints: Vec::new(),
            targets: WrittenTargets::default(),
            series: SeriesAssumptions::default(),
            imports: BTreeSet::new(),
            truncations: Vec::new(),
        }
    }

    /// Returns the status that is reported to the client.
    pub(crate) fn status(&self) -> TransactionStatus {
        match self.state {
            TransactionState::None | TransactionState::Statement | TransactionState::Implicit => {
                TransactionStatus::Idle
            }
            TransactionState::Block => TransactionStatus::InBlock,
            TransactionState::Failed => TransactionStatus::Failed,
        }
    }

    /// Returns whether an explicit or implicit transaction is open, so that writes are buffered until it commits.
    pub(crate) fn is_open(&self) -> bool {
        self.state != TransactionState::None
    }

    /// Returns whether the transaction may outlast its present statement, with or without BEGIN.
    pub(crate) fn spans_statements(&self) -> bool {
        self.is_open() && !self.is_single_statement()
    }

    /// Returns whether a transaction block was opened with BEGIN.
    pub(crate) fn is_block(&self) -> bool {
        matches!(self.state, TransactionState::Block | TransactionState::Failed)
    }

    /// Opens a transaction block. Returns false if one was already open.
    pub(crate) fn begin(&mut self) -> bool {
        let fresh = !self.is_block();
        if fresh {
            self.state = TransactionState::Block;
        }
        fresh
    }

    /// Treats an implicit transaction as a block while DO runs, so that it can have savepoints.
    pub(crate) fn enter_inline_block(&mut self) {
        self.is_inline_block = self.begin();
    }

    pub(crate) fn leave_inline_block(&mut self) {
        if std::mem::take(&mut self.is_inline_block) {
            self.state = TransactionState::Implicit;
        }
    }

    /// Opens an implicit transaction, unless a transaction is already open.
    pub(crate) fn begin_implicit(&mut self) {
        if self.state == TransactionState::None {
            self.state = TransactionState::Implicit;
        }
    }

    /// Opens a transaction that ends with the current statement, unless one is already open.
    pub(crate) fn begin_single_statement(&mut self) {
        if self.state == TransactionState::None {
            self.state = TransactionState::Statement;
        }
    }

    /// Returns whether the transaction was opened by [`Self::begin_single_statement`].
    pub(crate) fn is_single_statement(&self) -> bool {
        self.state == TransactionState::Statement
    }

    /// Handles an error. A block enters the failed state until ROLLBACK, and an implicit transaction ends.
    pub(crate) fn fail(&mut self) {
        self.leave_inline_block();
        match self.state {
            TransactionState::Block => {
                self.state = TransactionState::Failed;
                if self.savepoints.is_empty() {
                    self.discard();
                }
            }
            TransactionState::Statement | TransactionState::Implicit => self.clear(),
            TransactionState::None | TransactionState::Failed => {}
        }
    }

    /// Discards all buffered writes and ends the transaction.
    pub(crate) fn clear(&mut self) {
        self.discard();
        self.savepoints.clear();
        self.state = TransactionState::None;
        self.is_inline_block = false;
    }

    fn discard(&mut self) {
        self.buffered.clear();
        self.targets = WrittenTargets::default();
        self.series = SeriesAssumptions::default();
        self.imports.clear();
        self.truncations.clear();
        self.coalesced = 0;
        self.bytes = 0;
        self.reserved.free();
    }

    /// Buffers `batch` until COMMIT.
    ///
    /// # Errors
    ///
    /// `OutOfMemory` beyond [`BUFFERED_BYTES_MAX`], or if all transactions together exceed their share of memory.
    pub(crate) fn buffer_write(&mut self, batch: WriteBatch) -> Result<()> {
        let bytes = batch.bytes();
        if self.bytes + bytes > BUFFERED_BYTES_MAX {
            fail!(
                OutOfMemory,
                "the transaction exceeds the limit of {} MiB of uncommitted writes: use smaller transactions",
                BUFFERED_BYTES_MAX >> 20
            );
        }
        self.reserved.try_grow(bytes).map_err(|fault| {
            error!(OutOfMemory, "not enough memory for the uncommitted writes of all open transactions")
                .with_detail(fault.strip_backtrace())
                .with_hint("Use smaller transactions, or raise the server setting \"memory\"")
        })?;
        self.bytes += bytes;
        let database = batch.database;
        self.buffered
            .extend(batch.changes.into_iter().map(|change| BufferedChange { database, change: Arc::new(change) }));
        Ok(())
    }

    /// Returns the changes that this transaction's reads of each relation must see in addition to the stored rows.
    /// `visible` limits them to the first changes.
    pub(crate) fn overlays(&self, visible: Option<usize>) -> HashMap<Suid, Overlay> {
        let mut overlays = HashMap::<Suid, Overlay>::new();
        for held in self.buffered.iter().take(visible.unwrap_or(usize::MAX)) {
            let suid = match held.change.as_ref() {
                Change::Rows(rows) => rows.suid,
                Change::DeleteRange { suid, .. } | Change::DeleteKeys { suid, .. } => *suid,
                _ => continue,
            };
            overlays.entry(suid).or_default().push(Arc::clone(&held.change));
        }
        overlays
    }

    /// Joins the small changes since the last savepoint if there are many. Call it between statements.
    pub(crate) fn coalesce(&mut self, is_plain: &dyn Fn(Suid) -> bool) -> Result<()> {
        let saved = self.savepoints.last().map_or(0, |savepoint| savepoint.change_count);
        if self.buffered.len() >= self.coalesced.max(saved) + COALESCE_INTERVAL {
            // The latest results are joined again, until they are large.
            let start = self.coalesced.saturating_sub(2 * COALESCE_INTERVAL).max(saved);
            let recent: Vec<_> =
                self.buffered[start..].iter().map(|held| (held.database, Arc::clone(&held.change))).collect();
            let joined = super::coalesce::coalesce(&recent, is_plain)?;
            self.buffered
                .splice(start.., joined.into_iter().map(|(database, change)| BufferedChange { database, change }));
            self.coalesced = self.buffered.len();
        }
        Ok(())
    }

    /// Returns all buffered changes to one relation.
    pub(crate) fn overlay(&self, suid: Suid) -> Overlay {
        self.buffered.iter().filter(|held| held.change.suid() == suid).map(|held| Arc::clone(&held.change)).collect()
    }

    /// Returns the buffered changes from index `change` on.
    pub(crate) fn changes_since(&self, change: usize) -> impl ExactSizeIterator<Item = &Change> {
        self.buffered[change.min(self.buffered.len())..].iter().map(|held| held.change.as_ref())
    }

    /// Returns whether any write is buffered.
    pub(crate) fn is_dirty(&self) -> bool {
        !self.buffered.is_empty()
    }

    /// Ends the transaction and returns its buffered writes for the caller to commit, one batch per database, with
    /// their memory reservation.
    ///
    /// # Errors
    ///
    /// As [`uncommitted_rows::merge_changes`].
    pub(crate) fn finish(&mut self) -> Result<(Vec<WriteBatch>, MemoryReservation)> {
        let held = std::mem::take(&mut self.buffered);
        let reserved = self.reserved.take();
        self.clear();
        let mut batches: Vec<WriteBatch> = Vec::new();
        for BufferedChange { database, change } in held {
            let change = Arc::unwrap_or_clone(change);
            match batches.iter_mut().find(|batch| batch.database == database) {
                Some(batch) => batch.changes.push(change),
                None => batches.push(WriteBatch { database, changes: vec![change] }),
            }
        }
        for batch in &mut batches {
            batch.changes = uncommitted_rows::merge_changes(std::mem::take(&mut batch.changes))?;
        }
        batches.retain(|batch| !batch.changes.is_empty());
        Ok((batches, reserved))
    }

    /// Creates a savepoint at the current position in the buffered writes.
    pub(crate) fn savepoint(
        &mut self,
        name: String,
        settings: Arc<Settings>,
        first_cursor: u64,
        marks: (u64, TrackerMark),
    ) {
        let held = self.buffered.len();
        let bytes = self.bytes;
        self.savepoints.push(Savepoint { name, change_count: held, bytes, settings, first_cursor, marks });
    }

    /// Returns the lock number and the state of the key checks at the last savepoint, or at the start.
    pub(crate) fn last_marks(&self) -> (u64, TrackerMark) {
        self.savepoints.last().map(|savepoint| savepoint.marks).unwrap_or_default()
    }

    /// Returns the settings at the last savepoint, if there is one.
    pub(crate) fn last_savepoint(&self) -> Option<Arc<Settings>> {
        self.savepoints.last().map(|savepoint| savepoint.settings.clone())
    }

    /// Returns the number of open savepoints.
    pub(crate) fn savepoint_count(&self) -> usize {
        self.savepoints.len()
    }

    /// Returns whether the transaction has a savepoint.
    pub(crate) fn has_savepoint(&self) -> bool {
        !self.savepoints.is_empty()
    }

    /// Runs ROLLBACK TO: discards the writes since the savepoint, and clears the transaction's failed state. Returns
    /// the settings to restore, and the sequence number from which cursors are newer than the savepoint and must be
    /// closed.
    ///
    /// # Errors
    ///
    /// `InvalidSavepoint` for an unknown name.
    pub(crate) fn rollback_to(&mut self, name: &str) -> Result<(Arc<Settings>, u64)> {
        let at = self.find_savepoint(name)?;
        self.savepoints.truncate(at + 1);
        let savepoint = &self.savepoints[at];
        self.buffered.truncate(savepoint.change_count);
        self.coalesced = self.coalesced.min(savepoint.change_count);
        self.bytes = savepoint.bytes;
        self.reserved.resize(self.bytes);
        self.state = TransactionState::Block;
        Ok((savepoint.settings.clone(), savepoint.first_cursor))
    }

    /// Runs RELEASE: removes the savepoint and keeps the writes since. Returns the settings at the savepoint.
    ///
    /// # Errors
    ///
    /// `InvalidSavepoint` for an unknown name.
    pub(crate) fn release(&mut self, name: &str) -> Result<Arc<Settings>> {
        let at = self.find_savepoint(name)?;
        let settings = self.savepoints[at].settings.clone();
        self.savepoints.truncate(at);
        Ok(settings)
    }

    fn find_savepoint(&self, name: &str) -> Result<usize> {
        let at = self.savepoints.iter().rposition(|savepoint| savepoint.name == name);
        at.ok_or_else(|| error!(InvalidSavepoint, "savepoint \"{name}\" does not exist"))
    }
}
