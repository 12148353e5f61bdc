//! What was written in a simulation, and what became of it: the truth that the cluster is compared with.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::AsArray;
use arrow::datatypes::Float64Type;
use model::VgroupId;
use model::sqlstate::Retry;
use model::write::{Change, Keys};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use storage::wal::Position;

use super::system;
use super::trace::Trace;
use crate::Node;
use crate::raft::types::{Command, Types, decode, encode, position};
use crate::tests::dnode::{rows, write};

/// The database and the super table of a simulation.
pub(super) const DATABASE: &str = "d";
pub(super) const METERS: &str = "s";

/// Tables that each dnode's session writes to in turn.
const TABLES: i64 = 4;

/// Rows of one write.
const ROWS: i64 = 2;

/// Most milliseconds between two writes of a session.
const PAUSE_MS: u64 = 90;

/// A row as the cluster shows it: table, key and value.
pub(super) type Row = (String, i64, f64);

/// What became of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// Under way, or nobody was told; or no machine had synced it when all lost their power.
    Unknown,
    /// The client was told that it is there.
    Acknowledged,
    /// The client was told that it had no effect.
    Refused,
}

struct Written {
    value: f64,
    fate: Fate,
    /// The dnode that was asked, when, and when it answered.
    through: usize,
    begun_ms: u64,
    ended_ms: Option<u64>,
}

impl Display for Written {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { value, fate, through, begun_ms, ended_ms } = self;
        write!(f, "{value} through d{through} from {begun_ms} ms ")?;
        match ended_ms {
            Some(ended_ms) => write!(f, "to {ended_ms} ms, {fate:?}"),
            None => write!(f, "on, without an end"),
        }
    }
}

/// The ledger of one simulation. Clones are the same.
#[derive(Clone, Default)]
pub(super) struct Ledger(Arc<Mutex<Book>>);

#[derive(Default)]
struct Book {
    rows: BTreeMap<(String, i64), Written>,
    /// By dnode: how many writes its sessions have begun, and how many were acknowledged.
    begun: BTreeMap<usize, i64>,
    acknowledged: BTreeMap<usize, u64>,
    /// By dnode: the rows of the write that its session waits for.
    under_way: BTreeMap<usize, Vec<(String, i64)>>,
    closed: bool,
    paused: bool,
    /// Checksums of all entries that were sent from replica to replica.
    entries: BTreeMap<(VgroupId, Position), u32>,
    /// Moves that were begun.
    moves: u64,
    violation: Option<String>,
}

impl Ledger {
    /// Something was seen that must never be. The first one counts.
    pub(super) fn violate(&self, what: String) {
        self.0.lock().violation.get_or_insert(what);
    }

    /// What was seen that must never be.
    pub(super) fn violation(&self) -> Option<String> {
        self.0.lock().violation.clone()
    }

    /// A replica is going to be moved.
    pub(super) fn moved(&self) {
        self.0.lock().moves += 1;
    }

    /// Moves that were begun.
    pub(super) fn moves(&self) -> u64 {
        self.0.lock().moves
    }

    /// Writes that were acknowledged, by the dnode that was asked.
    pub(super) fn acknowledged(&self) -> BTreeMap<usize, u64> {
        self.0.lock().acknowledged.clone()
    }

    /// Sessions begin no more writes. Whether those under way have ended.
    pub(super) fn close(&self) -> bool {
        let mut book = self.0.lock();
        book.closed = true;
        book.under_way.is_empty()
    }

    /// Pauses or resumes all sessions.
    pub(super) fn set_paused(&self, paused: bool) {
        self.0.lock().paused = paused;
    }

    /// Lets new sessions write after [`Ledger::close`].
    pub(super) fn open(&self) {
        self.0.lock().closed = false;
    }

    /// The session of this dnode is gone with it: nobody will know what became of its write.
    pub(super) fn abandoned(&self, through: usize) {
        self.0.lock().under_way.remove(&through);
    }

    /// All machines lost their power, and what was acknowledged from this time on may be gone with it.
    pub(super) fn forget(&self, since_ms: u64) {
        let mut book = self.0.lock();
        let late = |written: &&mut Written| written.ended_ms.is_some_and(|ended_ms| ended_ms >= since_ms);
        let acknowledged = book.rows.values_mut().filter(|written| written.fate == Fate::Acknowledged);
        acknowledged.filter(late).for_each(|written| written.fate = Fate::Unknown);
    }

    /// A session: writes rows that nobody else writes, one after the other, until the ledger is closed.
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
            self.begin(through, &table, &change);
            let written = write(&*plane, database.id, change).await;
            let fate = match &written {
                Ok(effect) => {
                    if effect.written != ROWS as u64 {
                        self.violate(format!("{ROWS} new rows were written, and d{through} acknowledged {effect:?}"));
                    }
                    Fate::Acknowledged
                }
                Err(error) if error.state().retry() == Retry::Unknown => Fate::Unknown,
                Err(_) => Fate::Refused,
            };
            if let Err(error) = written {
                trace.note(format!("d{through}"), format!("write {number}: {error}"));
            }
            self.end(through, fate);
        }
    }

    fn next_write(&self, through: usize) -> Option<i64> {
        let mut book = self.0.lock();
        if book.closed {
            return None;
        }
        let next = book.begun.entry(through).or_default();
        *next += 1;
        Some(*next)
    }

    fn begin(&self, through: usize, table: &str, change: &Change) {
        let Change::Rows(batch) = change else { return };
        let Keys::Given(keys) = &batch.keys else { return };
        let values = batch.columns[0].values.as_primitive::<Float64Type>();
        let mut book = self.0.lock();
        let begun_ms = system::now_ms();
        for (key, value) in keys.iter().zip(values.values()) {
            let written = Written { value: *value, fate: Fate::Unknown, through, begun_ms, ended_ms: None };
            book.rows.insert((table.to_owned(), *key), written);
        }
        book.under_way.insert(through, keys.iter().map(|key| (table.to_owned(), *key)).collect());
    }

    fn end(&self, through: usize, fate: Fate) {
        let book = &mut *self.0.lock();
        for at in book.under_way.remove(&through).unwrap_or_default() {
            if let Some(row) = book.rows.get_mut(&at) {
                (row.fate, row.ended_ms) = (fate, Some(system::now_ms()));
            }
        }
        if fate == Fate::Acknowledged {
            *book.acknowledged.entry(through).or_default() += 1;
        }
    }

    /// One replica sends entries to another: an id never has two contents.
    pub(super) fn replicated(&self, group: VgroupId, message: &[u8]) {
        let message: AppendEntriesRequest<Types> = decode(message).expect("what was encoded can be decoded");
        for entry in &message.entries {
            let sum = match &entry.payload {
                EntryPayload::Blank => 0,
                EntryPayload::Normal(Command(bytes)) => crc32c::crc32c(bytes),
                EntryPayload::Membership(membership) => crc32c::crc32c(&encode(membership)),
            };
            let at = position(&entry.log_id);
            let known = *self.0.lock().entries.entry((group, at)).or_insert(sum);
            if known != sum {
                self.violate(format!("entry {at} of vgroup {} has two contents", group.0));
            }
        }
    }

    /// Compares the rows that somebody found with what was written.
    pub(super) fn compare(&self, who: &str, found: &[Row]) -> Result<(), String> {
        self.compare_as_of(who, found, (u64::MAX, u64::MAX))
    }

    /// The same of a state that has all which was acknowledged up to one time, and nothing that began after another.
    pub(super) fn compare_as_of(
        &self,
        who: &str,
        found: &[Row],
        (least_ms, most_ms): (u64, u64),
    ) -> Result<(), String> {
        let book = self.0.lock();
        let found: BTreeMap<(String, i64), f64> =
            found.iter().map(|(table, key, value)| ((table.clone(), *key), *value)).collect();
        for (at, written) in &book.rows {
            match (found.get(at), written.fate) {
                (Some(_), _) if written.begun_ms > most_ms => {
                    return Err(format!("{who} has a later row: {at:?}, {written}"));
                }
                (None, Fate::Acknowledged) if written.ended_ms <= Some(least_ms) => {
                    return Err(format!("{who} lacks an acknowledged row: {at:?}, {written}"));
                }
                (Some(_), Fate::Refused) => return Err(format!("{who} has a row that was refused: {at:?}, {written}")),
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
