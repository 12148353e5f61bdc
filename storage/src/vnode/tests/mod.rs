//! Tests of the whole vnode, and their shared helpers. They include random histories checked against a model, golden
//! scripts, concurrent threads, crashes, and the cost of compaction.

mod aggregates;
mod budget;
mod chunks;
mod cold;
mod compaction;
mod concurrency;
#[cfg(feature = "failpoints")]
mod crash;
mod deletes;
mod history;
mod keyed;
#[cfg(feature = "failpoints")]
mod long_compactions;
mod pages;
mod pairs;
mod random;
mod restoring;
mod rows;
mod script;
mod splitting;
mod versions;
mod widening;
mod window_cache;

use std::path::Path;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Float64Array, Int32Array, RecordBatch, StringArray};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::{Float64Type, Int32Type, Int64Type, TimestampMillisecondType, UInt32Type};
use model::command::{ApplyOutcome, Chunk, Entry, Operation, Stamp, TableCreation, Target};
use model::scan::{Order, Output, RowsRequest, ScanRequest, Series};
use model::schema::{Column, Relation, RelationKind};
use model::types::Value;
use model::write::{Keys, WriteColumn};
use model::{ColumnId, DataType, DatabaseId, Precision, Suid, TimeRange, VgroupId};

use crate::vnode::runs::compact::CompactionJob;
use crate::vnode::runs::throttle::Requester;
use crate::vnode::{StorageEnv, Vnode, VnodeOptions};
use crate::wal::Position;

/// The value of a cell in test input.
#[derive(Clone, Debug, PartialEq)]
enum Cell {
    Absent,
    Null,
    Int(i32),
    Float(f64),
    Text(String),
}

/// Builds a relation with the columns `a INT`, `b VARCHAR(20)` and `c DOUBLE`. A super table also has the tag `g INT`.
fn relation(suid: u32, kind: RelationKind) -> Arc<Relation> {
    let mut columns = vec![
        Column::new(ColumnId(1), "a", DataType::Int),
        Column::new(ColumnId(2), "b", DataType::Varchar(20)),
        Column::new(ColumnId(3), "c", DataType::Double),
    ];
    if kind != RelationKind::Plain {
        columns.insert(0, Column::new(ColumnId::KEY, "ts", DataType::Timestamp));
    }
    let tags = match kind {
        RelationKind::Super => vec![Column::new(ColumnId(9), "g", DataType::Int)],
        _ => Vec::new(),
    };
    Arc::new(Relation {
        suid: Suid(suid),
        name: format!("st{suid}"),
        kind,
        version: 1,
        columns,
        tags,
        next_column: ColumnId(10),
        primary_key: Vec::new(),
        comment: None,
        created_ms: 0,
        altered_ms: 0,
        properties: Vec::new(),
    })
}

fn options() -> VnodeOptions {
    let columns = super::ColumnOptions::default();
    columns.set_feature_level(model::feature_level::NEWEST);
    VnodeOptions {
        columns,
        unpaged_tables_max: 2,
        duration_ticks: 100,
        merge_trigger: 3,
        maxrows: 128,
        ..VnodeOptions::new(VgroupId(2), DatabaseId(1), Precision::Milli)
    }
}

fn creation(name: &str, tag: i64) -> TableCreation {
    let uid = u64::from(model::hash::table_hash(name));
    TableCreation { name: name.into(), uid, tags: vec![(ColumnId(9), Value::Int(tag))] }
}

/// Builds the columns `a`, `b` and `c` of `rows`. A column that is absent in every row is left out.
fn columns(rows: &[[Cell; 3]]) -> Vec<WriteColumn> {
    let types = [DataType::Int, DataType::Varchar(20), DataType::Double];
    let column = |at: usize| {
        let cells: Vec<&Cell> = rows.iter().map(|row| &row[at]).collect();
        let absent: BooleanBuffer = cells.iter().map(|cell| **cell == Cell::Absent).collect();
        let count = absent.count_set_bits();
        let values: ArrayRef = match at {
            0 => Arc::new(
                cells.iter().map(|cell| if let Cell::Int(x) = cell { Some(*x) } else { None }).collect::<Int32Array>(),
            ),
            1 => Arc::new(
                cells.iter().map(|cell| if let Cell::Text(x) = cell { Some(x) } else { None }).collect::<StringArray>(),
            ),
            _ => Arc::new(
                cells
                    .iter()
                    .map(|cell| if let Cell::Float(x) = cell { Some(*x) } else { None })
                    .collect::<Float64Array>(),
            ),
        };
        let absent = (count > 0).then_some(absent);
        (count < rows.len()).then(|| WriteColumn { id: ColumnId(at as u16 + 1), data_type: types[at], values, absent })
    };
    (0..3).filter_map(column).collect()
}

fn chunk(suid: u32, targets: Vec<Target>, ordinals: Vec<u32>, keys: Vec<i64>, rows: &[[Cell; 3]]) -> Operation {
    Operation::Write(Chunk {
        suid: Suid(suid),
        version: 1,
        targets,
        ordinals,
        keys: Keys::Given(keys),
        columns: columns(rows),
    })
}

/// A test vnode, and the log entries that were applied to it.
struct TestVnode {
    env: Arc<StorageEnv>,
    dir: std::path::PathBuf,
    vnode: Option<Arc<Vnode>>,
    log: Vec<(Position, Entry)>,
    copies: usize,
    /// The compactions that have reserved their runs, but have not run yet.
    jobs: Vec<CompactionJob>,
}

impl TestVnode {
    fn new(env: Arc<StorageEnv>, dir: &Path) -> Self {
        let vnode = Vnode::open(dir, options(), Arc::clone(&env)).expect("open");
        Self { env, dir: dir.to_path_buf(), vnode: Some(vnode), log: Vec::new(), copies: 0, jobs: Vec::new() }
    }

    fn vnode(&self) -> &Arc<Vnode> {
        self.vnode.as_ref().expect("open")
    }

    fn entry(&self, operations: Vec<Operation>) -> Entry {
        let number = self.log.len() as u64 + 1;
        let stamp = Stamp { hlc: (1000 + number) << 16, origin: 0, writer: 7, seq: number };
        Entry { stamp, database: DatabaseId(1), epoch: 0, operations }
    }

    fn apply(&mut self, operations: Vec<Operation>) -> ApplyOutcome {
        let entry = self.entry(operations);
        self.apply_entry(entry)
    }

    /// Applies an entry after encoding and decoding it, as if it came from the log.
    fn apply_entry(&mut self, entry: Entry) -> ApplyOutcome {
        let entry = crate::entry::decode(crate::entry::encode(&entry)).expect("an entry");
        let position = Position { term: 1, node: 1, index: self.log.len() as u64 + 1 };
        let applied = self.vnode().apply(position, &entry).expect("apply");
        self.log.push((position, entry));
        applied
    }

    /// Begins a compaction if one is due, and returns whether there was one.
    fn begin_compaction(&mut self) -> bool {
        let job = self.vnode().reserve_due_runs(u64::MAX);
        job.map(|job| self.jobs.push(job)).is_some()
    }

    /// Completes one of the compactions that have begun.
    fn end_compaction(&mut self, choice: usize) -> Result<(), crate::Halt> {
        let Some(index) = choice.checked_rem(self.jobs.len()) else { return Ok(()) };
        let job = self.jobs.remove(index);
        self.vnode().run_job(job, &Requester::Caller)
    }

    fn end_compactions(&mut self) -> Result<(), crate::Halt> {
        (0..self.jobs.len()).rev().try_for_each(|index| self.end_compaction(index))
    }

    fn compact(&mut self) -> Result<(), crate::Halt> {
        self.end_compactions()?;
        self.vnode().compact()
    }

    /// Reopens the vnode and replays the entries that were not flushed.
    fn reopen(&mut self) {
        self.jobs.clear();
        self.vnode = None;
        let vnode = Vnode::open(&self.dir, options(), Arc::clone(&self.env)).expect("open");
        let from = vnode.applied().map_or(0, |position| position.index);
        assert_eq!(vnode.applied(), vnode.durable());
        for (position, entry) in &self.log[from as usize..] {
            vnode.apply(*position, entry).expect("apply");
        }
        self.vnode = Some(vnode);
    }

    /// Replaces the vnode with a snapshot of it, installed in a new directory.
    fn move_to_snapshot(&mut self) {
        self.copies += 1;
        let parent = self.dir.parent().expect("a parent").to_path_buf();
        let copy = parent.join(format!("received-{}", self.copies));
        let snapshot = self.vnode().checkpoint(&copy).expect("checkpoint");
        assert_eq!(snapshot.position, self.vnode().durable());
        self.vnode = None;
        self.dir = parent.join(format!("vnode-{}", self.copies));
        Vnode::install(&copy, &self.dir, &self.env).expect("install");
        self.reopen();
    }

    fn scan(&self, request: ScanRequest) -> Vec<Vec<String>> {
        self.batches(request).iter().flat_map(lines).collect()
    }

    /// Scans. At every fourth log position, also checks that releasing the scan's memory between its batches changes
    /// nothing.
    fn scan_with_pauses(&self, request: ScanRequest) -> Vec<Vec<String>> {
        if self.vnode().applied().is_some_and(|applied| !applied.index.is_multiple_of(4)) {
            return self.scan(request);
        }
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut rows = Vec::new();
        for batch in self.vnode().scan(request.clone()).expect("scan") {
            rows.extend(lines(&batch.expect("batch")));
            self.env.release_open_reads(directory.path());
        }
        assert_eq!(std::fs::read_dir(directory.path()).expect("a directory").count(), 0);
        // Which other rows an inexact filter lets pass depends on where they are stored. The caller checks the matches.
        if matches!(&request, ScanRequest::Rows(request) if !request.filters.is_empty()) {
            return rows;
        }
        let is_unordered = matches!(&request, ScanRequest::Rows(request) if request.order == Order::Any);
        let mut expected = self.scan(request);
        if is_unordered {
            rows.sort();
            expected.sort();
        }
        assert_eq!(rows, expected, "with pauses");
        rows
    }

    fn batches(&self, request: ScanRequest) -> Vec<RecordBatch> {
        self.vnode().scan(request).expect("scan").map(|batch| batch.expect("batch")).collect()
    }
}

/// Builds a request for `tbname, ts, a, b, c, g` of all rows.
fn request(relation: &Arc<Relation>, order: Order) -> RowsRequest {
    let mut output = vec![Output::TableName];
    output.push(Output::Column(ColumnId::KEY));
    output.extend((1..=3).map(|id| Output::Column(ColumnId(id))));
    output.extend(relation.tags.iter().map(|tag| Output::Tag(tag.id)));
    RowsRequest {
        relation: Arc::clone(relation),
        precision: Precision::Milli,
        output,
        series: Series::All,
        range: TimeRange::ALL,
        filters: Vec::new(),
        conditions: Vec::new(),
        order,
        limit: None,
        overlay: Vec::new(),
        cachemodel: model::options::CacheModel::None,
    }
}

/// Formats each cell of a batch as text.
fn lines(batch: &RecordBatch) -> Vec<Vec<String>> {
    (0..batch.num_rows()).map(|row| batch.columns().iter().map(|column| text(column, row)).collect()).collect()
}

fn text(array: &ArrayRef, row: usize) -> String {
    use arrow::datatypes::DataType as Arrow;
    if array.is_null(row) {
        return "-".to_owned();
    }
    match array.data_type() {
        Arrow::Int32 => array.as_primitive::<Int32Type>().value(row).to_string(),
        Arrow::Int64 => array.as_primitive::<Int64Type>().value(row).to_string(),
        Arrow::UInt32 => array.as_primitive::<UInt32Type>().value(row).to_string(),
        Arrow::Float64 => array.as_primitive::<Float64Type>().value(row).to_string(),
        Arrow::Timestamp(..) => array.as_primitive::<TimestampMillisecondType>().value(row).to_string(),
        Arrow::Utf8 => array.as_string::<i32>().value(row).to_owned(),
        Arrow::Boolean => array.as_any().downcast_ref::<BooleanArray>().expect("boolean").value(row).to_string(),
        other => panic!("no text for {other}"),
    }
}
