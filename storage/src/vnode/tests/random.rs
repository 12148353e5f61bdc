//! Runs random histories, and checks every few steps that the vnode returns the same results as a sorted map.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::aggregate::{Aggregate, AggregateOptions, AggregateRequest, Function, SeriesKey, Windows};
use model::command::{ApplyOutcome, Operation, Target};
use model::options::CacheModel;
use model::scan::{ColumnFilter, Order, Output, ScanRequest, Series, ValueTest};
use model::schema::RelationKind;
use model::types::Value;
use model::write::{Change, Keys, RowBatch, TableRef, Tables};
use model::{ColumnId, Name, Suid, TimeRange};
use proptest::prelude::*;

use crate::vnode::tests::aggregates;
use crate::vnode::tests::{Cell, TestVnode, chunk, columns, creation, lines, relation, request};
use crate::vnode::{EnvOptions, StorageEnv};

const TABLES: usize = 5;
const SUID: u32 = 7;

type Row = (usize, i64, [Cell; 3]);

/// One step of a random history.
#[derive(Clone, Debug)]
enum Step {
    Write(Vec<Row>),
    /// Several operations in one entry: rows, a delete, rows.
    Mixed(Vec<Row>, usize, TimeRange, Vec<Row>),
    DeleteRange(Option<usize>, TimeRange),
    DeleteKeys(Vec<(usize, i64)>),
    /// Deletes each n-th of the rows in a range, so that the tombstones fill several pages.
    Thin(TimeRange, usize),
    DropTable(usize),
    /// Retention deletes the buckets before this time.
    Expire(i64),
    /// Each row is written by its own entry, which fills the memtable with overwritten rows.
    Overwrite(Vec<Row>),
    SetTag(usize, i64),
    Flush,
    Merge,
    /// Flushes each batch of rows, and begins the compactions that are due. Later steps run beside them.
    BeginMerges(Vec<Vec<Row>>),
    /// Completes one of these compactions.
    EndMerge(usize),
    Compact,
    Reopen,
    Snapshot,
    /// The process dies after this many disk changes, in the middle of a flush or compaction.
    Crash(u32),
}

/// The expected state: the rows by table and key, and the tags.
#[derive(Default)]
struct Model {
    rows: BTreeMap<(String, i64), [Cell; 3]>,
    /// Tables in the order of their sids.
    tables: Vec<String>,
    tags: BTreeMap<String, i64>,
}

fn name(table: usize) -> String {
    format!("t{table}")
}

impl Model {
    fn create(&mut self, table: usize) {
        let name = name(table);
        if !self.tables.contains(&name) {
            self.tables.push(name.clone());
            self.tags.insert(name, table as i64);
        }
    }

    fn write(&mut self, rows: &[Row]) {
        for (table, key, cells) in rows {
            self.create(*table);
            let row = self.rows.entry((name(*table), *key)).or_insert([Cell::Null, Cell::Null, Cell::Null]);
            for (old, new) in row.iter_mut().zip(cells) {
                if *new != Cell::Absent {
                    *old = new.clone();
                }
            }
        }
    }

    fn delete(&mut self, table: Option<usize>, range: TimeRange) -> u64 {
        let before = self.rows.len();
        let only = table.map(name);
        self.rows.retain(|(name, key), _| only.as_ref().is_some_and(|only| only != name) || !range.contains(*key));
        (before - self.rows.len()) as u64
    }

    fn drop_table(&mut self, table: usize) -> bool {
        let name = name(table);
        self.rows.retain(|(stored, _), _| *stored != name);
        self.tags.remove(&name);
        let before = self.tables.len();
        self.tables.retain(|stored| *stored != name);
        self.tables.len() < before
    }

    fn lines(&self) -> Vec<Vec<String>> {
        let mut lines = Vec::new();
        for table in &self.tables {
            for ((name, key), cells) in self.rows.range((table.clone(), i64::MIN)..=(table.clone(), i64::MAX)) {
                let mut line = vec![name.clone(), key.to_string()];
                line.extend(cells.iter().map(show));
                line.push(self.tags[name].to_string());
                lines.push(line);
            }
        }
        lines
    }
}

fn show(cell: &Cell) -> String {
    match cell {
        Cell::Absent | Cell::Null => "-".to_owned(),
        Cell::Int(x) => x.to_string(),
        Cell::Float(x) => x.to_string(),
        Cell::Text(x) => x.clone(),
    }
}

fn key(line: &[String]) -> i64 {
    line[1].parse().expect("a number")
}

fn cells() -> impl Strategy<Value = [Cell; 3]> {
    let a = prop_oneof![Just(Cell::Absent), Just(Cell::Null), (0..100i32).prop_map(Cell::Int)];
    let b = prop_oneof![Just(Cell::Absent), Just(Cell::Null), "[a-c]{0,3}".prop_map(Cell::Text)];
    let c = prop_oneof![Just(Cell::Absent), Just(Cell::Null), (0..9i32).prop_map(|x| Cell::Float(f64::from(x) / 4.0))];
    (a, b, c).prop_map(|(a, b, c)| [a, b, c])
}

fn rows() -> impl Strategy<Value = Vec<Row>> {
    let one = (0..TABLES, -120..320i64, cells());
    prop_oneof![
        4 => prop::collection::vec(one, 1..12),
        // Consecutive rows of one series, enough for a block of their own.
        1 => (0..TABLES, -100..0i64, 100..400usize, cells()).prop_map(|(table, from, count, cells)| {
            (0..count as i64).map(|at| (table, from + at, cells.clone())).collect()
        }),
    ]
}

fn range() -> impl Strategy<Value = TimeRange> {
    (-150..350i64, 0..200i64).prop_map(|(min, len)| TimeRange { min, max: min + len })
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        10 => rows().prop_map(Step::Write),
        1 => (rows(), 0..TABLES, range(), rows()).prop_map(|(a, table, range, b)| Step::Mixed(a, table, range, b)),
        2 => (prop::option::of(0..TABLES), range()).prop_map(|(table, range)| Step::DeleteRange(table, range)),
        2 => prop::collection::vec((0..TABLES, -120..320i64), 1..5).prop_map(Step::DeleteKeys),
        3 => (range(), 1..12usize).prop_map(|(range, stride)| Step::Thin(range, stride)),
        1 => (0..TABLES).prop_map(Step::DropTable),
        1 => (0..TABLES, 0..9i64).prop_map(|(table, tag)| Step::SetTag(table, tag)),
        1 => (-1..2i64).prop_map(|bucket| Step::Expire(bucket * 100)),
        1 => prop::collection::vec((0..2usize, 0..3i64, cells()), 20..70).prop_map(Step::Overwrite),
        5 => Just(Step::Flush),
        2 => Just(Step::Merge),
        4 => prop::collection::vec(rows(), 0..5).prop_map(Step::BeginMerges),
        3 => (0..9usize).prop_map(Step::EndMerge),
        1 => Just(Step::Compact),
        2 => Just(Step::Reopen),
        1 => Just(Step::Snapshot),
        2 => (0..8u32).prop_map(Step::Crash),
    ]
}

/// Builds a write operation as a leader does: existing tables are referenced by sid, and new ones by name.
fn operation(bench: &TestVnode, rows: &[Row], fresh: bool) -> Operation {
    let mut targets = Vec::new();
    let mut seen: Vec<usize> = Vec::new();
    let mut ordinals = Vec::new();
    for (table, ..) in rows {
        let at = seen.iter().position(|other| other == table).unwrap_or_else(|| {
            let known = bench.vnode().lookup(&[name(*table)]).unwrap().remove(0).filter(|_| !fresh);
            targets.push(match known {
                Some(info) => Target::Existing { uid: info.uid, sid: info.sid },
                None => Target::Create(creation(&name(*table), *table as i64).into()),
            });
            seen.push(*table);
            seen.len() - 1
        });
        ordinals.push(at as u32);
    }
    let keys = rows.iter().map(|(_, key, _)| *key).collect();
    let cells: Vec<[Cell; 3]> = rows.iter().map(|(.., cells)| cells.clone()).collect();
    let ordinals = if targets.len() == 1 { Vec::new() } else { ordinals };
    super::widening::vary_types(chunk(SUID, targets, ordinals, keys, &cells), bench.log.len())
}

fn run(bench: &mut TestVnode, model: &mut Model, step: &Step) {
    match step {
        Step::Write(rows) => {
            let operation = operation(bench, rows, false);
            let ApplyOutcome::Done(effect) = bench.apply(vec![operation]) else { panic!("refused") };
            model.write(rows);
            assert_eq!(effect.written, rows.len() as u64);
        }
        Step::Mixed(before, table, range, after) => {
            let tables = Tables::Named(vec![name(*table)]);
            let resolved = bench.vnode().resolve_range(Suid(SUID), &tables, *range).expect("resolve");
            let delete = Operation::DeleteRange {
                suid: Suid(SUID),
                sids: resolved.sids,
                range: *range,
                counted: resolved.counted,
            };
            let known = model.tables.contains(&name(*table));
            let operations = vec![operation(bench, before, false), delete, operation(bench, after, true)];
            assert!(matches!(bench.apply(operations), ApplyOutcome::Done(_)));
            model.write(before);
            if known {
                model.delete(Some(*table), *range);
            }
            model.write(after);
        }
        Step::DeleteRange(table, range) => {
            let tables = table.map_or(Tables::All, |table| Tables::Named(vec![name(table)]));
            let resolved = bench.vnode().resolve_range(Suid(SUID), &tables, *range).expect("resolve");
            let counted = resolved.counted;
            let operation = Operation::DeleteRange { suid: Suid(SUID), sids: resolved.sids, range: *range, counted };
            bench.apply(vec![operation]);
            assert_eq!(counted, model.delete(*table, *range), "rows counted by a delete");
        }
        Step::DeleteKeys(rows) => delete_keys(bench, model, rows),
        Step::Thin(range, stride) => {
            let rows = model.rows.keys().filter(|(_, key)| range.contains(*key)).step_by(*stride);
            let rows: Vec<_> = rows.map(|(name, key)| (name[1..].parse().expect("a number"), *key)).collect();
            delete_keys(bench, model, &rows);
        }
        Step::DropTable(table) => {
            let operation = Operation::DropTables { suid: Suid(SUID), names: vec![name(*table)] };
            let done = matches!(bench.apply(vec![operation]), ApplyOutcome::Done(_));
            assert_eq!(done, model.drop_table(*table));
        }
        Step::SetTag(table, tag) => {
            let values = vec![(ColumnId(9), Value::Int(*tag))];
            bench.apply(vec![Operation::SetTags { suid: Suid(SUID), name: name(*table), values }]);
            model.tags.entry(name(*table)).and_modify(|old| *old = *tag);
        }
        Step::Overwrite(rows) => rows.iter().for_each(|row| run(bench, model, &Step::Write(vec![row.clone()]))),
        Step::Expire(floor) => {
            bench.vnode().flush().expect("flush");
            bench.apply(bench.vnode().retention_deletes(*floor));
            model.delete(None, TimeRange { min: i64::MIN, max: floor - 1 });
        }
        Step::Flush => drop(bench.vnode().flush().expect("flush")),
        Step::Merge => drop(bench.vnode().run_due_compactions().expect("merge")),
        Step::BeginMerges(batches) => begin_merges(bench, model, batches),
        Step::EndMerge(choice) => bench.end_compaction(*choice).expect("merge"),
        Step::Compact => bench.compact().expect("compact"),
        Step::Reopen => bench.reopen(),
        Step::Snapshot => bench.move_to_snapshot(),
        Step::Crash(changes) => crash(bench, *changes),
    }
}

fn begin_merges(bench: &mut TestVnode, model: &mut Model, batches: &[Vec<Row>]) {
    for rows in batches {
        run(bench, model, &Step::Write(rows.clone()));
        bench.vnode().flush().expect("flush");
    }
    while bench.begin_compaction() {}
}

fn delete_keys(bench: &mut TestVnode, model: &mut Model, rows: &[(usize, i64)]) {
    let names: Vec<Name> = (0..TABLES).map(|table| name(table).into()).collect();
    let ordinals: Vec<u32> = rows.iter().map(|(table, _)| *table as u32).collect();
    let keys: Vec<i64> = rows.iter().map(|(_, key)| *key).collect();
    let resolved = bench.vnode().resolve_keys(Suid(SUID), &names, &ordinals, &keys).expect("resolve");
    let counted = resolved.counted;
    let operation = Operation::DeleteKeys {
        suid: Suid(SUID),
        sids: resolved.sids,
        keys: resolved.keys,
        counted,
        second_keys: Vec::new(),
    };
    bench.apply(vec![operation]);
    let gone = rows.iter().map(|(table, key)| model.delete(Some(*table), TimeRange { min: *key, max: *key }));
    assert_eq!(counted, gone.sum::<u64>(), "rows counted by a delete");
}

/// Makes the disk fail during a flush or compaction, then reopens the vnode and replays its log.
pub(super) fn crash(bench: &mut TestVnode, changes: u32) {
    let env = Arc::clone(&bench.env);
    let Some(stores) = env.memory_stores() else { return bench.reopen() };
    stores.fail_after(changes);
    let failed = bench.vnode().flush().is_err() || bench.compact().is_err();
    assert_eq!(failed, bench.vnode().apply_blank(crate::wal::Position { term: 1, node: 1, index: 0 }).is_err());
    stores.heal();
    bench.reopen();
}

/// Checks every kind of scan against `all`, the expected rows in series order.
pub(super) fn check_scans(bench: &TestVnode, all: &[Vec<String>], probe: (TimeRange, usize)) {
    let relation = relation(SUID, RelationKind::Super);
    let rows = |request| bench.scan_with_pauses(ScanRequest::Rows(request));
    assert_eq!(rows(request(&relation, Order::SeriesTime)), all, "by series");
    let mut by_time = all.to_vec();
    by_time.sort_by_key(|line| key(line));
    assert_eq!(rows(request(&relation, Order::TimeAscending)), by_time, "by time");
    let mut newest_first = all.to_vec();
    newest_first.sort_by_key(|line| std::cmp::Reverse(key(line)));
    assert_eq!(rows(request(&relation, Order::TimeDescending)), newest_first, "by time, descending");

    let (range, limit) = probe;
    let chosen = [name(1), name(3), "nobody".to_owned()];
    for order in [Order::SeriesTime, Order::TimeAscending, Order::TimeDescending] {
        let mut request = request(&relation, order);
        request.range = range;
        request.series = Series::Named(Arc::from(chosen.as_slice()));
        request.limit = Some(limit);
        let mut expected: Vec<_> =
            all.iter().filter(|line| range.contains(key(line)) && chosen.contains(&line[0])).cloned().collect();
        match order {
            Order::TimeAscending => expected.sort_by_key(|line| key(line)),
            Order::TimeDescending => expected.sort_by_key(|line| std::cmp::Reverse(key(line))),
            _ => {}
        }
        expected.truncate(limit);
        assert_eq!(rows(request), expected, "{order:?} of some series in {range:?}");
    }

    let mut filtered = request(&relation, Order::Any);
    filtered.filters = vec![ColumnFilter::between(ColumnId(1), Some(Value::Int(50)), None)];
    let satisfies = |line: &&Vec<String>| line[2].parse::<i32>().is_ok_and(|a| a >= 50);
    let ordered = rows(model::scan::RowsRequest { order: Order::SeriesTime, ..filtered.clone() });
    let ordered: Vec<_> = ordered.iter().filter(satisfies).collect();
    assert_eq!(ordered, all.iter().filter(satisfies).collect::<Vec<_>>(), "in series order with a filter");
    let [mut found, mut expected] =
        [&rows(filtered)[..], all].map(|lines| lines.iter().filter(satisfies).cloned().collect::<Vec<_>>());
    found.sort();
    expected.sort();
    assert_eq!(found, expected, "with a filter");

    check_conditions(bench, all, &relation, range, limit);
    check_groups(bench, all, &relation, range, &aggregates::ALL);
    check_groups(bench, all, &relation, range, &aggregates::NEWEST);
    check_groups(bench, all, &relation, range, &aggregates::BOTH_ENDS);
    check_groups(bench, all, &relation, range, &aggregates::COUNT);
}

/// Checks that conditions select exactly the matching rows: in every order, with and without a limit, and whether or
/// not their columns are returned.
fn check_conditions(
    bench: &TestVnode,
    all: &[Vec<String>],
    relation: &Arc<model::schema::Relation>,
    range: TimeRange,
    limit: usize,
) {
    let text = |text: &str| Value::Text(text.to_owned());
    let a = |min, max| ColumnFilter::between(ColumnId(1), min, max);
    let c = |min, max| ColumnFilter::between(ColumnId(3), min, max);
    let int = |value: i64| Some(Value::Int(value));
    let conditions = [
        vec![a(int(50), None)],
        vec![a(int(95), None)],
        vec![a(int(20), int(60)), c(None, Some(Value::Float(1.0)))],
        vec![c(Some(Value::Float(0.75)), Some(Value::Float(0.75)))],
        vec![a(int(1000), None)],
        vec![a(int(-5), int(500))],
        vec![a(int(30), None), a(None, int(29))],
        vec![ColumnFilter::new(ColumnId(2), ValueTest::OneOf(vec![text("a"), text("")].into()))],
        vec![ColumnFilter::one_of(ColumnId(1), (0..100).rev().step_by(3).map(Value::Int).collect())],
        vec![
            ColumnFilter::new(ColumnId(2), ValueTest::NoneOf(vec![text("")])),
            ColumnFilter::new(ColumnId(1), ValueTest::Null),
        ],
        vec![
            ColumnFilter::new(ColumnId(3), ValueTest::NoneOf(vec![Value::Float(0.5)])),
            ColumnFilter::new(ColumnId(2), ValueTest::Null),
        ],
    ];
    for (conditions, order) in
        conditions.iter().flat_map(|c| [(c, Order::SeriesTime), (c, Order::TimeAscending), (c, Order::TimeDescending)])
    {
        let mut expected: Vec<Vec<String>> =
            all.iter().filter(|line| range.contains(key(line)) && satisfies(conditions, line)).cloned().collect();
        match order {
            Order::TimeAscending => expected.sort_by_key(|line| key(line)),
            Order::TimeDescending => expected.sort_by_key(|line| std::cmp::Reverse(key(line))),
            _ => {}
        }
        let mut request = request(relation, order);
        (request.range, request.conditions) = (range, conditions.clone());
        let what = format!("{order:?} in {range:?}, {conditions:?}");
        assert_eq!(bench.scan_with_pauses(ScanRequest::Rows(request.clone())), expected, "{what}");
        let mut hidden = request.clone();
        hidden.output = vec![Output::Column(ColumnId(2)), Output::Column(ColumnId::KEY)];
        let shown: Vec<Vec<String>> = expected.iter().map(|line| vec![line[3].clone(), line[1].clone()]).collect();
        assert_eq!(bench.scan(ScanRequest::Rows(hidden)), shown, "not shown, {what}");
        request.limit = Some(limit);
        expected.truncate(limit);
        assert_eq!(bench.scan(ScanRequest::Rows(request)), expected, "at most {limit}, {what}");
    }
}

/// Returns whether a formatted row satisfies each condition.
pub(super) fn satisfies(filters: &[ColumnFilter], line: &[String]) -> bool {
    let bound = |value: &Option<Value>, open: f64| match value {
        Some(Value::Int(value)) => *value as f64,
        Some(Value::Float(value)) => *value,
        _ => open,
    };
    filters.iter().all(|filter| {
        let cell = &line[usize::from(filter.column.0) + 1];
        let value = cell.parse().map_or_else(|_| Value::Text(cell.clone()), Value::Float);
        let integer = cell.parse().map_or(Value::Null, Value::Int);
        match &filter.test {
            ValueTest::Null => cell == "-",
            ValueTest::OneOf(values) => values.contains(&value) || values.contains(&integer),
            ValueTest::NoneOf(values) => cell != "-" && !values.contains(&value),
            _ => cell
                .parse()
                .is_ok_and(|value: f64| (bound(&filter.min, f64::MIN)..=bound(&filter.max, f64::MAX)).contains(&value)),
        }
    })
}

/// Checks aggregates against groups computed from formatted rows (name, key, `a`, `b`, `c`, tag).
fn check_groups(
    bench: &TestVnode,
    all: &[Vec<String>],
    relation: &Arc<model::schema::Relation>,
    range: TimeRange,
    aggregates: &[Aggregate],
) {
    let starts: Arc<[i64]> = Arc::from([range.min, range.min + 17, range.min + 100]);
    let by_window = |windows: &Option<Windows>, line: &[String]| match windows {
        None => String::new(),
        Some(Windows::Fixed { step, offset }) => ((key(line) - offset).div_euclid(*step) * step + offset).to_string(),
        Some(Windows::Starts(starts)) => {
            starts.iter().rev().find(|start| **start <= key(line)).expect("none is before the first").to_string()
        }
    };
    let windowings = [
        None,
        Some(Windows::Fixed { step: 30, offset: 0 }),
        Some(Windows::Fixed { step: 7, offset: 3 }),
        Some(Windows::Starts(starts)),
    ];
    let above = ColumnFilter::between(ColumnId(1), Some(Value::Int(30)), Some(Value::Int(80)));
    let below = ColumnFilter::between(ColumnId(3), None, Some(Value::Float(1.5)));
    for (windows, by_series, statistics, filters) in windowings.iter().flat_map(|w| {
        [
            (w, false, true, vec![]),
            (w, true, true, vec![]),
            (w, true, false, vec![]),
            (w, false, false, vec![]),
            (w, false, true, vec![above.clone()]),
            (w, true, true, vec![above.clone(), below.clone()]),
            (w, true, false, vec![below.clone()]),
        ]
    }) {
        let mut rows = request(relation, Order::Any);
        rows.range = range;
        rows.conditions.clone_from(&filters);
        let aggregates = aggregates.to_vec();
        let series = if by_series { vec![SeriesKey::TableName, SeriesKey::Tag(ColumnId(9))] } else { Vec::new() };
        let (newest, windows_of, options) = (None, windows.clone(), AggregateOptions::default());
        let wanted = AggregateRequest { rows, series, windows: windows_of, aggregates, newest, statistics, options };
        let mut expected: BTreeMap<Vec<String>, Vec<&Vec<String>>> = BTreeMap::new();
        for line in all.iter().filter(|line| range.contains(key(line)) && satisfies(&filters, line)) {
            let mut group = if by_series { vec![line[0].clone(), line[5].clone()] } else { Vec::new() };
            group.extend(windows.as_ref().map(|_| by_window(windows, line)));
            expected.entry(group).or_default().push(line);
        }
        if statistics {
            aggregates::check_text_groups(bench, &wanted, &expected);
        }
        let expected: BTreeMap<Vec<String>, Vec<String>> = expected
            .into_iter()
            .map(|(group, lines)| (group, aggregates::expected(&wanted.aggregates, &lines)))
            .collect();
        let what = format!("{windows:?}, by series: {by_series}, statistics: {statistics}, {range:?}, {filters:?}");
        let found = bench.batches(ScanRequest::Aggregate(wanted.clone()));
        aggregates::check(&found, &wanted, &expected, None, &what);
        if windows.is_some() && !by_series {
            let newest = AggregateRequest { newest: Some(2), ..wanted };
            let found = bench.batches(ScanRequest::Aggregate(newest.clone()));
            let mut groups: Vec<Vec<String>> = expected.keys().cloned().collect();
            groups.sort_by_key(|group| std::cmp::Reverse(group[0].parse::<i64>().expect("a tick")));
            groups.truncate(2);
            aggregates::check(&found, &newest, &expected, Some(&groups), &format!("newest, {what}"));
        }
    }
}

/// Checks that the last-value cache returns the same results as reading the rows.
pub(super) fn check_last_cache(bench: &TestVnode, range: TimeRange) {
    let relation = relation(SUID, RelationKind::Super);
    let aggregate = |function: Function, column: u16| Aggregate { function, column: ColumnId(column) };
    let rows = [aggregate(Function::LastRow, 0), aggregate(Function::LastRow, 1), aggregate(Function::LastRow, 2)];
    let values = [aggregate(Function::Last, 3), aggregate(Function::Last, 1), aggregate(Function::LastRow, 3)];
    let names = vec![SeriesKey::TableName, SeriesKey::Tag(ColumnId(9))];
    let ranges = [TimeRange::ALL, TimeRange { max: i64::MAX, ..range }, range];
    for (range, aggregates, series) in ranges.into_iter().flat_map(|range| {
        [(range, &rows[..], names.clone()), (range, &values[..], names.clone()), (range, &values[..2], Vec::new())]
    }) {
        let mut rows = request(&relation, Order::Any);
        (rows.range, rows.cachemodel) = (range, CacheModel::Both);
        let aggregates = aggregates.to_vec();
        let (windows, newest, statistics) = (None, None, true);
        let kept = AggregateRequest {
            rows,
            series,
            windows,
            aggregates,
            newest,
            statistics,
            options: AggregateOptions::with_last_cache(true),
        };
        let read = AggregateRequest { options: AggregateOptions::default(), ..kept.clone() };
        let what = format!("{range:?}, {:?} by {:?}", kept.aggregates, kept.series);
        assert_eq!(newest_of(bench, kept), newest_of(bench, read), "{what}");
    }
}

/// Returns the key and cell of every aggregate for each group. Without grouping, only the key is returned, because
/// several tables may share it.
fn newest_of(bench: &TestVnode, request: AggregateRequest) -> BTreeMap<Vec<String>, Vec<Option<(i64, String)>>> {
    let (groups, aggregates) = (request.series.len(), request.aggregates.len());
    let mut found: BTreeMap<Vec<String>, Vec<Option<(i64, String)>>> = BTreeMap::new();
    for line in bench.batches(ScanRequest::Aggregate(request)).iter().flat_map(lines) {
        let best = found.entry(line[..groups].to_vec()).or_insert_with(|| vec![None; aggregates]);
        for (best, state) in best.iter_mut().zip(line[groups..].chunks(2)) {
            let cell = if groups > 0 { state[1].clone() } else { String::new() };
            let state = state[0].parse::<i64>().ok().map(|key| (key, cell));
            if state.as_ref().map(|(key, _)| *key) > best.as_ref().map(|(key, _)| *key) {
                *best = state;
            }
        }
    }
    found
}

/// Checks that a scan with an overlay returns the same rows as if the overlay had been written.
fn check_overlay(bench: &TestVnode, model: &mut Model, held: &[Row], range: TimeRange) {
    let relation = relation(SUID, RelationKind::Super);
    let mut changes = vec![Arc::new(Change::DeleteRange { suid: Suid(SUID), tables: Tables::All, range })];
    model.delete(None, range);
    for (table, key, cells) in held {
        let rows = RowBatch {
            suid: Suid(SUID),
            version: 1,
            tables: vec![TableRef {
                name: name(*table).into(),
                create: Some(vec![(ColumnId(9), Value::Int(*table as i64))]),
            }],
            ordinals: Vec::new(),
            keys: Keys::Given(vec![*key]),
            columns: columns(std::slice::from_ref(cells)),
        };
        changes.push(Arc::new(Change::Rows(rows)));
    }
    model.write(held);
    for order in [Order::SeriesTime, Order::TimeDescending] {
        let mut request = request(&relation, order);
        request.overlay = changes.clone();
        let mut expected = model.lines();
        if order == Order::TimeDescending {
            expected.sort_by_key(|line| std::cmp::Reverse(key(line)));
        }
        assert_eq!(bench.scan_with_pauses(ScanRequest::Rows(request)), expected, "with an overlay, {order:?}");
    }
}

fn run_history(bench: &mut TestVnode, steps: &[Step], probe: (TimeRange, usize), held: &[Row]) {
    let mut model = Model::default();
    for (number, step) in steps.iter().enumerate() {
        run(bench, &mut model, step);
        check_last_cache(bench, probe.0);
        super::window_cache::check_panels(bench.vnode(), (probe.1 * 100 + number) as u64);
        if number % 7 == 6 {
            check_scans(bench, &model.lines(), probe);
        }
    }
    check_scans(bench, &model.lines(), probe);
    assert_eq!(bench.vnode().table_count(), model.tables.len() as u64);
    bench.reopen();
    check_scans(bench, &model.lines(), probe);
    check_overlay(bench, &mut model, held, probe.0);
}

#[test]
fn sids_are_never_reused() {
    let mut bench = TestVnode::new(StorageEnv::in_memory(), std::path::Path::new("/memory/vnode"));
    let rows = |table| [(table, 1, [Cell::Int(1), Cell::Null, Cell::Null])];
    let first = operation(&bench, &rows(0), false);
    bench.apply(vec![first]);
    let stale = operation(&bench, &rows(0), false);
    bench.apply(vec![Operation::DropTables { suid: Suid(SUID), names: vec![name(0)] }]);
    let again = operation(&bench, &rows(0), false);
    bench.apply(vec![again]);
    assert_eq!(bench.apply(vec![stale]), ApplyOutcome::Rejected(model::command::Rejection::Stale));
    let relation = relation(SUID, RelationKind::Super);
    let mut request = request(&relation, Order::SeriesTime);
    request.output = vec![Output::Sid];
    assert_eq!(bench.scan(ScanRequest::Rows(request)), [["1"]]);
}

#[test]
fn retention_removes_rows_from_last_cache() {
    let mut bench = TestVnode::new(StorageEnv::in_memory(), std::path::Path::new("/memory/vnode"));
    for (table, key) in [(0, 5), (1, 5), (1, 250)] {
        let rows = operation(&bench, &[(table, key, [Cell::Int(1), Cell::Null, Cell::Null])], false);
        bench.apply(vec![rows]);
    }
    bench.vnode().flush().expect("flush");
    let range = TimeRange { min: 0, max: 1000 };
    check_last_cache(&bench, range);
    let expired = bench.vnode().retention_deletes(200);
    assert_eq!(expired.len(), 1);
    bench.apply(expired);
    // Query without a retention cutoff, as after KEEP was increased. Expired rows must not reappear.
    check_last_cache(&bench, range);
}

/// `PROPTEST_RNG_SEED` chooses other histories.
fn configure(full_cases: usize) -> ProptestConfig {
    let rng_seed = proptest::test_runner::RngSeed::Fixed(1);
    ProptestConfig { cases: ::tests::scaled(full_cases) as u32, rng_seed, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(configure(64))]

    #[test]
    fn in_memory(
        steps in prop::collection::vec(step(), 1..40),
        probe in (range(), 1..30usize),
        held in rows(),
    ) {
        let mut bench = TestVnode::new(StorageEnv::in_memory(), std::path::Path::new("/memory/vnode"));
        run_history(&mut bench, &steps, probe, &held);
    }
}

proptest! {
    #![proptest_config(configure(8))]

    #[test]
    fn on_rocksdb(
        steps in prop::collection::vec(step(), 20..40),
        probe in (range(), 1..30usize),
        held in rows(),
    ) {
        let root = tempfile::tempdir().expect("a temporary directory");
        let options =
            EnvOptions { block_cache_bytes: 8 << 20, header_bytes_max: 1, workers: 0, ..EnvOptions::default() };
        let env = StorageEnv::new(&options).expect("environment");
        let mut bench = TestVnode::new(env, &root.path().join("vnode"));
        run_history(&mut bench, &steps, probe, &held);
    }
}
