//! Tests active-active replication. Two paired vnodes pull each other's changes page by page, at random points between
//! writes, flushes, compactions and crashes. Both must converge to the state that the versions imply, and so must a
//! replica that applied the same log without compacting.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use model::catalog::Database;
use model::command::{ApplyOutcome, Entry, LogConsumer, Operation, Rejection, SourcePosition, Stamp, Target};
use model::replication::pair::{Direction, HashRange, ReplicationOp, Site};
use model::scan::{Order, ScanRequest};
use model::schema::RelationKind;
use model::write::Keys;
use model::{ColumnId, DatabaseId, Suid, TimeRange, Value, VgroupId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Cell, TestVnode, chunk, creation, random, relation, request};
use crate::entry::{self, Item, Rows};
use crate::vnode::{Cursor, ExportedPage, PullRequest, StorageEnv};

const SUID: u32 = 7;
const TAG: ColumnId = ColumnId(9);

/// Each side is pulled in two hash ranges, as by a cluster with more vgroups.
const PARTS: [HashRange; 2] =
    [HashRange { first: 0, last: u32::MAX / 2 }, HashRange { first: u32::MAX / 2 + 1, last: u32::MAX }];

/// The name of a table, and the version of the last DROP of that name that was known when the table was created.
type Incarnation = (String, u64);

/// The expected final state: for each cell and tag, the greatest version that no delete hides, in the last incarnation
/// of each table.
#[derive(Default)]
struct ExpectedState {
    rows: BTreeMap<(Incarnation, i64), BTreeMap<u64, [Cell; 3]>>,
    deletes: Vec<(Option<Incarnation>, TimeRange, u64)>,
    tags: BTreeMap<Incarnation, (u64, i64)>,
    drops: Drops,
}

/// The version of the last DROP of each name.
#[derive(Default)]
struct Drops(BTreeMap<String, u64>);

impl Drops {
    fn record(&mut self, name: &str, version: u64) {
        let known = self.0.entry(name.to_owned()).or_default();
        *known = version.max(*known);
    }

    fn incarnation(&self, name: &str) -> Incarnation {
        (name.to_owned(), self.0.get(name).copied().unwrap_or(0))
    }
}

impl ExpectedState {
    fn tag(&mut self, table: Incarnation, tag: i64, version: u64) {
        let known = self.tags.entry(table).or_default();
        *known = (version, tag).max(*known);
    }

    fn lines(&self) -> Vec<Vec<String>> {
        let line = |((name, key), versions): (&(Incarnation, i64), &BTreeMap<u64, [Cell; 3]>)| {
            let hits = |(table, range, _): &&(Option<Incarnation>, TimeRange, u64)| {
                range.contains(*key) && table.as_ref().is_none_or(|table| table == name)
            };
            let deleted = self.deletes.iter().filter(hits).map(|(.., version)| *version).max().unwrap_or(0);
            let living: Vec<&[Cell; 3]> = versions.range(deleted..).rev().map(|(_, cells)| cells).collect();
            let cell = |at: usize| match living.iter().map(|cells| &cells[at]).find(|cell| **cell != Cell::Absent) {
                Some(Cell::Int(value)) => value.to_string(),
                Some(Cell::Float(value)) => value.to_string(),
                Some(Cell::Text(value)) => value.clone(),
                _ => "-".to_owned(),
            };
            let line = vec![name.0.clone(), key.to_string(), cell(0), cell(1), cell(2), self.tags[name].1.to_string()];
            (!living.is_empty() && *name == self.drops.incarnation(&name.0)).then_some(line)
        };
        let mut lines: Vec<Vec<String>> = self.rows.iter().filter_map(line).collect();
        lines.sort();
        lines
    }
}

/// One of the two clusters.
struct Side {
    bench: TestVnode,
    /// The cursor of the current round for each hash range.
    rounds: [Option<Cursor>; 2],
    /// For each hash range, a page that was read but has not arrived yet.
    delayed: [Option<(PullRequest, ExportedPage)>; 2],
    /// The drops that this side knows of.
    drops: Drops,
}

/// Two paired clusters, and the expected result of their changes.
struct TestPair {
    sides: [Side; 2],
    random: StdRng,
    now_ms: u64,
    ledger: ExpectedState,
}

/// Returns the id of the link over which a side receives changes.
const fn link(sink: usize) -> u64 {
    100 + sink as u64
}

impl TestPair {
    fn new(seed: u64) -> Self {
        let side = || Side {
            bench: TestVnode::new(StorageEnv::in_memory(), Path::new("/memory/vnode")),
            rounds: [None, None],
            delayed: [None, None],
            drops: Drops::default(),
        };
        let random = StdRng::seed_from_u64(seed);
        let ledger = ExpectedState::default();
        Self { sides: [side(), side()], random, now_ms: 1_000_000, ledger }
    }

    /// Returns a stamp from clocks that stall, jump and differ. `writer` 0 marks an internal entry.
    fn stamp(&mut self, at: usize, writer: u128) -> Stamp {
        self.now_ms += [0, 0, 1, 1, 3, 40_000][self.random.random_range(0..6)];
        let hlc = (self.now_ms + self.random.random_range(0..3)) << 16;
        Stamp { hlc, origin: 0, writer, seq: self.sides[at].bench.log.len() as u64 + 1 }
    }

    /// Applies an operation, and returns its version unless it was rejected.
    fn apply(&mut self, at: usize, writer: u128, operation: Operation) -> Option<u64> {
        let entry =
            Entry { stamp: self.stamp(at, writer), database: DatabaseId(1), epoch: 0, operations: vec![operation] };
        let bench = &mut self.sides[at].bench;
        matches!(bench.apply_entry(entry), ApplyOutcome::Done(_)).then(|| bench.vnode().clock())
    }

    /// Starts the link towards the side `sink`.
    fn start_link(&mut self, sink: usize) {
        for (at, direction) in [(1 - sink, Direction::Out), (sink, Direction::In)] {
            let site = [Site::Lower, Site::Higher][at];
            self.apply(at, 0, Operation::Replication(ReplicationOp::Begin { direction, link: link(sink), site }));
        }
        let floor =
            self.sides[1 - sink].bench.vnode().pairing().and_then(|pairing| pairing.outbound).expect("linked").floor;
        self.apply(sink, 0, Operation::Replication(ReplicationOp::RaiseFloor { link: link(sink), floor }));
    }

    fn write(&mut self, at: usize) {
        let random = &mut self.random;
        let name = format!("t{}", random.random_range(0..5));
        let tag = random.random_range(0..1000);
        let first = random.random_range(0..180);
        let keys: Vec<i64> = match random.random_range(0..12) {
            0 => (first..first + 150).collect(),
            _ => (0..random.random_range(1..6)).map(|_| random.random_range(95..105)).collect(),
        };
        let mut cell = |value: fn(i32) -> Cell| match random.random_range(0..8) {
            0..4 => Cell::Absent,
            4 => Cell::Null,
            _ => value(random.random_range(0..100)),
        };
        let kinds: [fn(i32) -> Cell; 3] = [Cell::Int, |x| Cell::Text(format!("x{x}")), |x| Cell::Float(x.into())];
        let rows: Vec<[Cell; 3]> = keys.iter().map(|_| kinds.map(&mut cell)).collect();
        let is_new = self.sides[at].bench.vnode().lookup(std::slice::from_ref(&name)).unwrap()[0].is_none();
        let write = chunk(SUID, vec![Target::Create(creation(&name, tag).into())], Vec::new(), keys.clone(), &rows);
        let version = self.apply(at, 7, write).expect("written");
        let table = self.sides[at].drops.incarnation(&name);
        if is_new {
            self.ledger.tag(table.clone(), tag, version);
        }
        for (key, cells) in keys.into_iter().zip(rows) {
            let versions = self.ledger.rows.entry((table.clone(), key)).or_default();
            let known = versions.entry(version).or_insert_with(|| cells.clone());
            known.iter_mut().zip(cells).filter(|(_, new)| *new != Cell::Absent).for_each(|(known, new)| *known = new);
        }
    }

    /// Makes a random client change to an existing table: a delete, a tag update or a drop.
    fn change(&mut self, at: usize, drops: bool) {
        let name = format!("t{}", self.random.random_range(0..5));
        let suid = Suid(SUID);
        let Some(table) = self.sides[at].bench.vnode().lookup(std::slice::from_ref(&name)).unwrap().remove(0) else {
            return;
        };
        let min = self.random.random_range(90..105);
        let tag = self.random.random_range(0..1000);
        let range = TimeRange { min, max: min + self.random.random_range(0..6) };
        let incarnation = self.sides[at].drops.incarnation(&name);
        let (operation, delete) = match self.random.random_range(0..if drops { 6 } else { 4 }) {
            0 => (Operation::DeleteRange { suid, sids: None, range, counted: 0 }, Some((None, range))),
            1 => (
                Operation::DeleteRange { suid, sids: Some(vec![table.sid]), range, counted: 0 },
                Some((Some(incarnation.clone()), range)),
            ),
            2 => {
                let operation = Operation::DeleteKeys {
                    suid,
                    sids: vec![table.sid],
                    keys: vec![min],
                    counted: 0,
                    second_keys: Vec::new(),
                };
                (operation, Some((Some(incarnation.clone()), TimeRange { min, max: min })))
            }
            3 => (Operation::SetTags { suid, name: name.clone(), values: vec![(TAG, Value::Int(tag))] }, None),
            _ => (Operation::DropTables { suid, names: vec![name.clone()] }, None),
        };
        let is_drop = matches!(operation, Operation::DropTables { .. });
        let version = self.apply(at, 7, operation).expect("applied");
        match delete {
            Some((table, range)) => self.ledger.deletes.push((table, range, version)),
            None if is_drop => {
                self.ledger.drops.record(&name, version);
                self.sides[at].drops.record(&name, version);
            }
            None => self.ledger.tag(incarnation, tag, version),
        }
    }

    /// Reads a page from the source of the side `sink`.
    fn read(&self, sink: usize, wish: &PullRequest) -> ExportedPage {
        let mut given =
            self.sides[1 - sink].bench.vnode().export_changes(wish, &database()).expect("read").expect("linked");
        given.page.seen = given.page.seen.max(self.sides[sink].bench.vnode().pairing().expect("paired").horizon);
        given
    }

    /// Requests the next page of a hash range, unless one is in flight.
    fn request(&mut self, sink: usize, part: usize) {
        let link = link(sink);
        let hashes = PARTS[part];
        let pairing = self.sides[sink].bench.vnode().pairing().expect("paired");
        let Some(flow) = pairing.inbound.filter(|_| self.sides[sink].delayed[part].is_none()) else { return };
        let after = flow.position(hashes);
        let cursor = self.sides[sink].rounds[part].take();
        if cursor.is_none() {
            self.apply(
                1 - sink,
                0,
                Operation::Replication(ReplicationOp::Confirm { link, hashes, mark: after, above: pairing.latest }),
            );
        }
        let described = self.random.random_bool(0.1);
        let eager = self.random.random_bool(0.3);
        let wish = PullRequest { link, hashes, after, floor: flow.floor, cursor, include_tables: described, eager };
        let given = self.read(sink, &wish);
        self.sides[sink].delayed[part] = Some((wish, given));
    }

    /// Transfers one page to a side, as the two leaders would. Returns whether that made progress.
    fn pull(&mut self, sink: usize, part: usize) -> bool {
        let was_delayed = self.sides[sink].delayed[part].is_some();
        self.request(sink, part);
        let Some((wish, mut given)) = self.sides[sink].delayed[part].take() else { return false };
        let vnode = Arc::clone(self.sides[sink].bench.vnode());
        let after = wish.after;
        let is_missing = |target: &Target| match target {
            Target::Create(table) => vnode.find_ids(std::slice::from_ref(&table.name))[0].is_none(),
            Target::Existing { .. } => false,
        };
        if !wish.include_tables && given.rows.iter().flat_map(|chunk| &chunk.targets).any(is_missing) {
            given = self.read(sink, &PullRequest { include_tables: true, ..wish.clone() });
        }
        let is_news = given.page.end.is_none_or(|end| after.is_none_or(|after| end.version > after.version));
        let picked: Vec<Option<Vec<u32>>> =
            given.rows.iter().map(|chunk| vnode.select_winning_rows(chunk).expect("read")).collect();
        for (chunk, picked) in given.rows.iter_mut().zip(&picked) {
            if let (Keys::Given(keys), Some(picked)) = (&mut chunk.keys, picked) {
                (*keys, chunk.ordinals) =
                    picked.iter().map(|row| (keys[*row as usize], chunk.ordinals[*row as usize])).unzip();
            }
        }
        let take = Operation::Replication(ReplicationOp::ApplyChecked {
            page: given.page.clone().into(),
            standalone: Vec::new(),
        });
        let rows = given.rows.iter().zip(&picked);
        let rows =
            rows.map(|(chunk, picked)| Item::Rows(Rows { chunk, targets: &chunk.targets, picked: picked.as_deref() }));
        let items: Vec<Item<'_>> = [Item::Other(&take)].into_iter().chain(rows).collect();
        let entry =
            entry::decode(entry::encode_items(self.stamp(sink, 0), DatabaseId(1), 0, &items)).expect("an entry");
        let side = &mut self.sides[sink];
        match side.bench.apply_entry(entry) {
            ApplyOutcome::Done(_) => {
                given.page.tables.iter().for_each(|table| side.drops.record(&table.name, table.dropped));
                side.rounds[part] = given.cursor;
            }
            ApplyOutcome::Rejected(Rejection::Stale) if was_delayed => side.rounds[part] = wish.cursor,
            ApplyOutcome::Rejected(why) => panic!("a page was refused: {why:?}"),
        }
        if !given.rows.is_empty() || !given.page.deletes.is_empty() {
            super::window_cache::check_panels(&vnode, side.bench.log.len() as u64);
        }
        is_news || was_delayed
    }

    /// Runs a random flush, compaction, snapshot or crash. With `repeats`, rounds restart after a snapshot or crash.
    fn disturb(&mut self, at: usize, repeats: bool) {
        let side = &mut self.sides[at];
        let what = self.random.random_range(0..10);
        match what {
            0..5 => drop(side.bench.vnode().flush().expect("flush")),
            5 => while side.bench.begin_compaction() {},
            6 => side.bench.end_compaction(self.random.random_range(0..9)).expect("merge"),
            7 => side.bench.compact().expect("compact"),
            8 => side.bench.move_to_snapshot(),
            _ => random::crash(&mut side.bench, self.random.random_range(0..6)),
        }
        if what > 7 && repeats {
            side.rounds = [None, None];
        }
    }

    /// Runs random steps. At times one direction is much slower than the other, or both are partitioned.
    fn run(&mut self, steps: usize, drops: bool, repeats: bool) {
        let mut pace = [0.0; 2];
        for step in 0..steps {
            if step % 40 == 0 {
                pace = pace.map(|_| [0.0, 0.2, 1.0][self.random.random_range(0..3)]);
            }
            let at = self.random.random_range(0..2);
            match self.random.random_range(0..10) {
                0..3 => self.write(at),
                3 => self.change(at, drops),
                4 | 5 => self.disturb(at, repeats),
                _ if self.sides[at].bench.vnode().pairing().is_some() && self.random.random_bool(pace[at]) => {
                    let part = self.random.random_range(0..2);
                    (0..self.random.random_range(1..8)).for_each(|_| _ = self.pull(at, part));
                    // This page arrives at the next pull of its hash range, which may be much later.
                    if self.random.random_bool(0.5) {
                        self.request(at, part);
                    }
                }
                _ => {}
            }
            if step % 50 == 49 {
                check_replica(&self.sides[at].bench);
            }
        }
    }

    /// Pulls pages until both sides have converged, which must happen, and returns their rows.
    fn converge(&mut self) -> Vec<Vec<String>> {
        let mut round = || (0..4).map(|index| self.pull(index / 2, index % 2)).fold(false, |any, one| any | one);
        assert!((0..5_000).any(|_| !round() && !round()), "changes go back and forth for ever");
        let [one, other] = self.sides.each_ref().map(|side| check_replica(&side.bench));
        assert_eq!(one, other, "the two sides");
        let tables = |side: &Side| {
            let names: Vec<String> = (0..5).map(|table| format!("t{table}")).collect();
            side.bench
                .vnode()
                .lookup(&names)
                .unwrap()
                .into_iter()
                .map(|found| found.map(|table| table.tags))
                .collect::<Vec<_>>()
        };
        assert_eq!(tables(&self.sides[0]), tables(&self.sides[1]), "their tables");
        for side in &mut self.sides {
            side.bench.compact().expect("compact");
            side.bench.reopen();
            assert_eq!(check_replica(&side.bench), one, "after COMPACT");
            let inner = side.bench.vnode().inner.read();
            assert!(inner.runs.values().flatten().all(|run| !run.header.layered), "layers stay behind the horizon");
        }
        one
    }
}

fn database() -> Database {
    let relations =
        model::catalog::relations::Relations::from_iter([("st".to_owned(), relation(SUID, RelationKind::Super))]);
    let (name, options, views, vgroups) = Default::default();
    Database { id: DatabaseId(1), name, options, created_ms: 0, relations, views, vgroups }
}

/// Checks that every kind of scan returns the same rows as a standby that has everything in memory, and returns those
/// rows.
fn check_replica(bench: &TestVnode) -> Vec<Vec<String>> {
    let mut replica = TestVnode::new(StorageEnv::in_memory(), Path::new("/memory/replica"));
    for (position, entry) in &bench.log {
        let arrived = SourcePosition {
            source: LogConsumer::Standby,
            vgroup: VgroupId(2),
            index: position.index,
            part: 0,
            hlc: 0,
        };
        let operations = entry.operations.iter().cloned().chain([Operation::SourcePosition(arrived)]).collect();
        replica.apply_entry(Entry { operations, ..*entry });
    }
    let mut all = replica.scan(ScanRequest::Rows(request(&relation(SUID, RelationKind::Super), Order::SeriesTime)));
    // Check the cache both before and after, because a scan without CACHEMODEL empties it.
    random::check_last_cache(bench, TimeRange::ALL);
    random::check_scans(bench, &all, (TimeRange { min: 97, max: 120 }, 7));
    random::check_last_cache(bench, TimeRange::ALL);
    all.sort();
    all
}

/// Runs `history` for each seed, and reports the seed that fails.
fn for_each_seed(full_seeds: usize, history: impl Fn(TestPair) + std::panic::RefUnwindSafe) {
    for seed in 0..::tests::scaled(full_seeds) as u64 {
        assert!(std::panic::catch_unwind(|| history(TestPair::new(seed))).is_ok(), "seed {seed}");
    }
}

#[test]
fn rows_are_sent_once_and_internal_changes_stay_local() {
    let mut two = TestPair::new(1);
    two.start_link(0);
    two.start_link(1);
    two.converge();
    let rows = vec![[Cell::Int(1), Cell::Null, Cell::Absent]; 50];
    two.apply(0, 7, chunk(SUID, vec![Target::Create(creation("t0", 0).into())], Vec::new(), (0..50).collect(), &rows));
    assert_eq!(two.converge().len(), 50);
    let taken = two
        .sides
        .each_ref()
        .map(|side| side.bench.vnode().pairing().and_then(|pairing| pairing.inbound).map(|flow| flow.rows));
    assert_eq!(taken, [Some(0), Some(50)]);

    // Retention deletes more rows than a client has just deleted.
    let delete =
        |max| Operation::DeleteRange { suid: Suid(SUID), sids: None, range: TimeRange { min: 0, max }, counted: 0 };
    two.apply(0, 7, delete(9));
    two.apply(0, 0, delete(29));
    (0..20).for_each(|page| _ = two.pull(page % 2, page / 2 % 2));
    assert_eq!(two.sides.each_ref().map(|side| check_replica(&side.bench).len()), [20, 40]);

    for (at, ended) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        two.apply(at, 0, Operation::Replication(ReplicationOp::End(link(ended))));
    }
    for side in &mut two.sides {
        side.bench.vnode().compact().expect("compact");
        assert_eq!(side.bench.vnode().inner.read().state.tombstones.iter().count(), 0);
        side.bench.reopen();
        assert_eq!(side.bench.vnode().pairing(), None);
    }
}

#[test]
fn stored_deletes_wait_for_the_partner_and_rewrite_no_run_meanwhile() {
    let mut two = TestPair::new(1);
    two.start_link(0);
    two.start_link(1);
    let rows = vec![[Cell::Int(1), Cell::Null, Cell::Absent]; 50];
    two.apply(0, 7, chunk(SUID, vec![Target::Create(creation("t0", 0).into())], Vec::new(), (0..50).collect(), &rows));
    two.converge();

    let suid = Suid(SUID);
    let sids = vec![model::Sid(0); 40];
    let keys = (0..40).collect();
    two.apply(0, 7, Operation::DeleteKeys { suid, sids, keys, counted: 0, second_keys: Vec::new() });
    let bench = &mut two.sides[0].bench;
    bench.vnode().flush().expect("flush");
    bench.reopen();
    assert!(bench.vnode().backlog_exceeds(39) && !bench.vnode().backlog_exceeds(40));
    assert!(!bench.begin_compaction());
    bench.compact().expect("compact");
    assert_eq!(two.converge().len(), 10);
}

/// Writes one row of `t0`.
fn put(two: &mut TestPair, at: usize, key: i64, cells: [Cell; 3]) {
    two.now_ms += 10;
    two.apply(at, 7, chunk(SUID, vec![Target::Create(creation("t0", 0).into())], Vec::new(), vec![key], &[cells]));
}

#[test]
fn layers_count_as_one_row_and_late_rows_reach_the_last_cache() {
    let mut two = TestPair::new(1);
    two.start_link(0);
    two.start_link(1);
    two.converge();
    put(&mut two, 0, 101, [Cell::Int(10), Cell::Absent, Cell::Absent]);
    put(&mut two, 1, 101, [Cell::Int(15), Cell::Absent, Cell::Absent]);
    put(&mut two, 1, 102, [Cell::Int(16), Cell::Absent, Cell::Absent]);
    put(&mut two, 0, 101, [Cell::Absent, Cell::Absent, Cell::Float(20.0)]);
    two.sides[0].bench.vnode().compact().expect("compact");
    assert!(two.sides[0].bench.vnode().inner.read().runs.values().flatten().all(|run| run.header.layered));
    assert_eq!(check_replica(&two.sides[0].bench), [["t0", "101", "10", "-", "20", "0"]]);
    assert_eq!(two.converge(), [["t0", "101", "15", "-", "20", "0"], ["t0", "102", "16", "-", "-", "0"]]);
}

#[test]
fn initial_merge_keeps_the_newer_row_whole() {
    let mut two = TestPair::new(1);
    for (at, key) in [(0, 1), (1, 1), (1, 2), (0, 2)] {
        let cells = [[Cell::Int(1), Cell::Absent, Cell::Absent], [Cell::Absent, Cell::Absent, Cell::Float(2.0)]];
        put(&mut two, at, key, cells[at].clone());
    }
    // Write another row, so that the rows above are below the floors of the links.
    (0..2).for_each(|at| put(&mut two, at, 3, [Cell::Null, Cell::Null, Cell::Null]));
    two.start_link(0);
    two.start_link(1);
    assert_eq!(two.converge()[..2], [["t0", "1", "-", "-", "2", "0"], ["t0", "2", "1", "-", "-", "0"]]);
}

const ROW: [Cell; 3] = [Cell::Int(1), Cell::Null, Cell::Null];

/// Sets up two sides that both had `t0`. Side 0 has dropped it and written row 2 to a new `t0`, which side 1 does not
/// know yet.
fn with_unknown_drop() -> TestPair {
    let mut two = TestPair::new(1);
    two.start_link(0);
    two.start_link(1);
    put(&mut two, 0, 1, ROW);
    two.converge();
    two.apply(0, 7, Operation::DropTables { suid: Suid(SUID), names: vec!["t0".to_owned()] });
    put(&mut two, 0, 2, ROW);
    two.now_ms += 10;
    two
}

#[test]
fn delete_in_dropped_table_does_not_affect_recreated_table() {
    let mut two = with_unknown_drop();
    let sids = Some(vec![two.sides[1].bench.vnode().find_ids(&["t0".into()])[0].expect("there").sid]);
    two.apply(1, 7, Operation::DeleteRange { suid: Suid(SUID), sids, range: TimeRange::ALL, counted: 0 });
    (0..2).for_each(|part| two.request(0, part));
    assert_eq!(two.converge(), [["t0", "2", "1", "-", "-", "0"]]);
}

#[test]
fn page_older_than_drop_history_is_rejected() {
    let mut two = with_unknown_drop();
    let exchange = |two: &mut TestPair, sink| (0..20).for_each(|page| _ = two.pull(sink, page % 2));
    two.now_ms += 600_000;
    put(&mut two, 1, 3, ROW);
    exchange(&mut two, 0);
    put(&mut two, 1, 4, ROW);
    (0..2).for_each(|part| two.request(0, part));
    exchange(&mut two, 1);
    assert_eq!(two.converge(), [["t0", "2", "1", "-", "-", "0"]]);
}

#[test]
fn reverse_link_does_not_echo_replicated_rows() {
    // Rows from before the first link are never sent back. Later rows are not sent back unless the sink has written
    // since.
    for sink_writes in [false, true] {
        let mut two = TestPair::new(1);
        put(&mut two, 0, 1, ROW);
        two.start_link(1);
        (0..10).for_each(|page| _ = two.pull(1, page % 2));
        put(&mut two, usize::from(sink_writes), 2, ROW);
        (0..20).for_each(|page| _ = two.pull(1, page % 2));
        two.start_link(0);
        let first = PullRequest {
            link: link(0),
            hashes: PARTS[0],
            after: None,
            floor: 0,
            cursor: None,
            include_tables: false,
            eager: false,
        };
        let floor = two.sides[0].bench.vnode().pairing().and_then(|pairing| pairing.inbound).expect("linked").floor;
        let pages = PARTS.map(|hashes| two.read(0, &PullRequest { hashes, floor, ..first.clone() }));
        let returned: usize = pages.iter().flat_map(|page| &page.rows).map(|chunk| chunk.keys.len()).sum();
        assert_eq!(returned, usize::from(sink_writes));
        assert_eq!(two.converge().len(), 2);
    }
}

#[test]
fn last_writer_wins_per_cell_and_deletes_persist() {
    for_each_seed(8, |mut two| {
        two.start_link(0);
        two.start_link(1);
        two.converge();
        two.run(200, false, false);
        assert_eq!(two.converge(), two.ledger.lines());
    });
}

#[test]
fn drop_discards_concurrent_changes() {
    for_each_seed(6, |mut two| {
        two.start_link(0);
        two.start_link(1);
        two.converge();
        two.run(200, true, false);
        assert_eq!(two.converge(), two.ledger.lines());
    });
}

#[test]
fn converges_with_recreated_tables_and_restarted_rounds() {
    for_each_seed(8, |mut two| {
        two.start_link(0);
        two.start_link(1);
        two.run(200, true, true);
        two.converge();
    });
}

#[test]
fn initial_copy_merges_existing_data() {
    for_each_seed(8, |mut two| {
        two.run(80, true, true);
        let first = two.random.random_range(0..2);
        two.start_link(first);
        (0..two.random.random_range(0..3) * 40).for_each(|page| _ = two.pull(first, page % 2));
        two.start_link(1 - first);
        two.run(100, true, true);
        two.converge();
    });
}
