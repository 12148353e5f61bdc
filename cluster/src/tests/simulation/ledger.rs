//! Records every write of a simulation and its outcome. The cluster's contents are checked against this record.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::AsArray;
use arrow::datatypes::Float64Type;
use model::error::sqlstate::Retry;
use model::schema::RelationKind;
use model::write::Change;
use model::{DataPlane, DatabaseId, VgroupId};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use storage::wal::Position;

use super::system;
use super::trace::Trace;
use crate::Node;
use crate::raft::messages::Encoded;
use crate::raft::types::{Command, Types, position};
use crate::tests::dnode::{START, create, create_composite, rows, write};

/// The names of the database and the super table of a simulation.
pub(super) const DATABASE: &str = "d";
pub(super) const METERS: &str = "s";

/// The number of tables that each dnode's session writes to in turn.
const TABLES: i64 = 4;

/// The number of rows in one write.
const ROWS: i64 = 2;

/// The maximum pause between two writes of a session, in milliseconds.
const PAUSE_MS: u64 = 90;

/// A row as the cluster returns it: table, key and value.
pub(super) type Row = (String, i64, f64);

/// Creates the super table that the ledger tracks. Two of five seeds give it a composite key.
pub(super) async fn create_meters(plane: &dyn DataPlane, database: DatabaseId, seed: u64) {
    match seed % 5 {
        2 | 4 => create_composite(plane, database, METERS).await,
        _ => create(plane, database, METERS, RelationKind::Super).await,
    };
}

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteStatus {
    /// The write is in progress, the client got no answer, or it may have been unsynced when all machines lost power.
    Unknown,
    /// The client was told that the write succeeded.
    Acknowledged,
    /// The client was told that the write had no effect.
    Rejected,
}

/// One written row and the outcome of its write.
struct WriteRecord {
    value: f64,
    status: WriteStatus,
    /// The dnode that received the write, and the times of the request and the response.
    dnode: usize,
    started_ms: u64,
    ended_ms: Option<u64>,
}

impl Display for WriteRecord {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { value, status: fate, dnode: through, started_ms: begun_ms, ended_ms } = self;
        write!(f, "{value} through d{through} from {begun_ms} ms ")?;
        match ended_ms {
            Some(ended_ms) => write!(f, "to {ended_ms} ms, {fate:?}"),
            None => write!(f, "on, without an end"),
        }
    }
}

/// The record of all writes in one simulation. Clones share the same record.
#[derive(Clone, Default)]
pub(super) struct Ledger(Arc<Mutex<LedgerState>>);

/// The contents of a [`Ledger`].
#[derive(Default)]
struct LedgerState {
    rows: BTreeMap<(String, i64), WriteRecord>,
    /// The number of started writes and of acknowledged writes, by dnode.
    started: BTreeMap<usize, i64>,
    acknowledged: BTreeMap<usize, u64>,
    /// The number of writes in a row that were acknowledged, by dnode.
    streaks: BTreeMap<usize, i64>,
    /// The rows of the write in progress, by dnode.
    in_flight: BTreeMap<usize, Vec<(String, i64)>>,
    closed: bool,
    paused: bool,
    /// The checksums of all log entries that were sent between replicas.
    entries: BTreeMap<(VgroupId, Position), u32>,
    /// The number of moves that were started.
    moves: u64,
    violation: Option<String>,
}

impl Ledger {
    /// Records a violated invariant. Only the first violation is kept.
    pub(super) fn record_violation(&self, what: String) {
        self.0.lock().violation.get_or_insert(what);
    }

    /// Returns the first violated invariant, if there is one.
    pub(super) fn violation(&self) -> Option<String> {
        self.0.lock().violation.clone()
    }

    /// Records that a move has started.
    pub(super) fn record_move(&self) {
        self.0.lock().moves += 1;
    }

    /// Returns the number of moves that were started.
    pub(super) fn moves(&self) -> u64 {
        self.0.lock().moves
    }

    /// Returns the number of acknowledged writes, by the dnode that received them.
    pub(super) fn acknowledged(&self) -> BTreeMap<usize, u64> {
        self.0.lock().acknowledged.clone()
    }

    /// Starts counting the writes for [`Self::has_written_all_tables`].
    pub(super) fn reset_streaks(&self) {
        self.0.lock().streaks.clear();
    }

    /// Returns whether the latest writes through a dnode, one for each table, have all begun since the reset and
    /// succeeded.
    pub(super) fn has_written_all_tables(&self, through: usize) -> bool {
        self.0.lock().streaks.get(&through) > Some(&TABLES)
    }

    /// Stops the sessions from starting new writes. Returns whether all writes in progress have ended.
    pub(super) fn close(&self) -> bool {
        let mut book = self.0.lock();
        book.closed = true;
        book.in_flight.is_empty()
    }

    /// Returns whether sessions may start writes.
    pub(super) fn is_active(&self) -> bool {
        let state = self.0.lock();
        !state.paused && !state.closed
    }

    /// Pauses or resumes all sessions.
    pub(super) fn set_paused(&self, paused: bool) {
        self.0.lock().paused = paused;
    }

    /// Lets new sessions write after [`Ledger::close`].
    pub(super) fn open(&self) {
        self.0.lock().closed = false;
    }

    /// Records that a dnode's session has died with it. The outcome of its current write stays unknown.
    pub(super) fn abandon_write(&self, through: usize) {
        self.0.lock().in_flight.remove(&through);
    }

    /// Marks the writes acknowledged since `since_ms` as unknown, because a power loss on all machines may have removed
    /// them.
    pub(super) fn mark_unknown_since(&self, since_ms: u64) {
        let mut book = self.0.lock();
        let late = |written: &&mut WriteRecord| written.ended_ms.is_some_and(|ended_ms| ended_ms >= since_ms);
        let acknowledged = book.rows.values_mut().filter(|written| written.status == WriteStatus::Acknowledged);
        acknowledged.filter(late).for_each(|written| written.status = WriteStatus::Unknown);
    }

    /// Runs a session that writes its own rows, one write after another, until the ledger is closed.
    pub(super) async fn keep_writing(self, through: usize, node: Arc<Node>, trace: Trace) {
        let plane = node.plane();
        loop {
            tokio::time::sleep(Duration::from_millis(rand::random_range(10..PAUSE_MS))).await;
            if self.0.lock().paused {
                continue;
            }
            let catalog = plane.catalog();
            let Some(database) = catalog.database(DATABASE) else { continue };
            let Some(relation) = database.relations.get(METERS) else { continue };
            let Some(number) = self.next_write(through) else { return };
            let table = format!("w{through}t{}", number % TABLES);
            let change = rows(relation, &[&table], number * ROWS, ROWS);
            self.begin_write(through, &table, number * ROWS, &change);
            let written = write(&*plane, database.id, change).await;
            let fate = match &written {
                Ok(effect) => {
                    if effect.written != ROWS as u64 {
                        self.record_violation(format!(
                            "{ROWS} new rows were written, and d{through} acknowledged {effect:?}"
                        ));
                    }
                    WriteStatus::Acknowledged
                }
                Err(error) if error.state().retry() == Retry::Unknown => WriteStatus::Unknown,
                Err(_) => WriteStatus::Rejected,
            };
            if let Err(error) = written {
                trace.note(format!("d{through}"), format!("write {number}: {error}"));
            }
            self.end_write(through, fate);
        }
    }

    fn next_write(&self, through: usize) -> Option<i64> {
        let mut book = self.0.lock();
        if book.closed {
            return None;
        }
        let next = book.started.entry(through).or_default();
        *next += 1;
        Some(*next)
    }

    fn begin_write(&self, through: usize, table: &str, first_second: i64, change: &Change) {
        let Change::Rows(batch) = change else { return };
        let keys: Vec<i64> = (0..ROWS).map(|row| START + (first_second + row) * 1000).collect();
        let values = batch.columns.last().expect("the rows have values").values.as_primitive::<Float64Type>();
        let mut book = self.0.lock();
        let begun_ms = system::now_ms();
        for (key, value) in keys.iter().zip(values.values()) {
            let written = WriteRecord {
                value: *value,
                status: WriteStatus::Unknown,
                dnode: through,
                started_ms: begun_ms,
                ended_ms: None,
            };
            book.rows.insert((table.to_owned(), *key), written);
        }
        book.in_flight.insert(through, keys.iter().map(|key| (table.to_owned(), *key)).collect());
    }

    fn end_write(&self, through: usize, fate: WriteStatus) {
        let book = &mut *self.0.lock();
        for at in book.in_flight.remove(&through).unwrap_or_default() {
            if let Some(row) = book.rows.get_mut(&at) {
                (row.status, row.ended_ms) = (fate, Some(system::now_ms()));
            }
        }
        if fate == WriteStatus::Acknowledged {
            *book.acknowledged.entry(through).or_default() += 1;
            *book.streaks.entry(through).or_default() += 1;
        } else {
            book.streaks.remove(&through);
        }
    }

    /// Inspects the entries that one replica sends to another. The same log id must never have different contents.
    pub(super) fn check_log_matching(&self, group: VgroupId, message: &[u8]) {
        let message = AppendEntriesRequest::<Types>::decode(message).expect("what was encoded can be decoded");
        for entry in &message.entries {
            let sum = match &entry.payload {
                EntryPayload::Blank => 0,
                EntryPayload::Normal(Command(bytes)) => crc32c::crc32c(bytes),
                EntryPayload::Membership(membership) => crc32c::crc32c(&membership.encode()),
            };
            let at = position(&entry.log_id);
            let known = *self.0.lock().entries.entry((group, at)).or_insert(sum);
            if known != sum {
                self.record_violation(format!("entry {at} of vgroup {} has two contents", group.0));
            }
        }
    }

    /// Checks the rows that `who` has found against the recorded writes.
    pub(super) fn compare(&self, who: &str, found: &[Row]) -> Result<(), String> {
        self.compare_as_of(who, found, (u64::MAX, u64::MAX))
    }

    /// Checks the rows of a past state. It must have all writes acknowledged by `least_ms`, and none that started after
    /// `most_ms`.
    pub(super) fn compare_as_of(
        &self,
        who: &str,
        found: &[Row],
        (least_ms, most_ms): (u64, u64),
    ) -> Result<(), String> {
        let count = found.len();
        let book = self.0.lock();
        let found: BTreeMap<(String, i64), f64> =
            found.iter().map(|(table, key, value)| ((table.clone(), *key), *value)).collect();
        if found.len() != count {
            return Err(format!("{who} has {} duplicate rows", count - found.len()));
        }
        for (at, written) in &book.rows {
            match (found.get(at), written.status) {
                (Some(_), _) if written.started_ms > most_ms => {
                    return Err(format!("{who} has a later row: {at:?}, {written}"));
                }
                (None, WriteStatus::Acknowledged) if written.ended_ms <= Some(least_ms) => {
                    return Err(format!("{who} lacks an acknowledged row: {at:?}, {written}"));
                }
                (Some(_), WriteStatus::Rejected) => {
                    return Err(format!("{who} has a row that was refused: {at:?}, {written}"));
                }
                (Some(value), _) if *value != written.value => {
                    return Err(format!("{who} has {value} in a row: {at:?}, {written}"));
                }
                _ => {}
            }
        }
        let strange = found.keys().find(|at| !book.rows.contains_key(at));
        strange.map_or(Ok(()), |at| Err(format!("{who} has a row that nobody wrote: {at:?}")))
    }
}
