//! Buffers the rows of a statement until all have arrived: in memory while they are few, and in a temporary file beyond
//! that.
//!
//! COPY FROM, INSERT … SELECT, CREATE TABLE AS and UPDATE collect their rows in a [`StagingBuffer`], which stays within
//! its share of memory. After the last row it becomes a [`StagedRows`], which returns the rows in their original order,
//! in groups of bounded size. Temporary files are deleted on drop. Those left by a killed process are removed at the
//! next start.

mod order;
pub(crate) mod spool;

use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io::BufReader;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, RecordBatch, UInt32Array};
use datafusion::arrow::datatypes::{DataType as Arrow, Field, Int64Type, Schema, SchemaRef, UInt32Type};
use datafusion::arrow::ipc::reader::StreamReader;
use datafusion::arrow::ipc::writer::StreamWriter;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::execution::{SpillFile, SpillWriter};
use model::write::{Keys, RowBatch, TableRef, WriteColumn};
use model::{ColumnId, DataType, DatabaseId, Error, Name, Result, Suid, error};

pub(crate) use order::TimeOrderTracker;

use sql_context::error::from_datafusion;
use sql_context::memory::SqlMemory;
use syntax::insert::InsertBatch;

/// The most bytes of rows that one write statement buffers in memory before it spills to a file. If a quarter of the
/// server's memory for such buffers is less, that is the limit.
const IN_MEMORY_BYTES_MAX: usize = 32 << 20;
/// The size in bytes of the groups in which spilled rows are read back for writing to their tables. If an eighth of the
/// server's memory for buffered rows is less, that is the size.
const GROUP_BYTES_MAX: usize = 16 << 20;
/// The lower and upper bound for the chunk size: the bytes of rows that a statement may accumulate before it must hand
/// them to [`StagingBuffer::push`].
const CHUNK_BYTES: (usize, usize) = (64 << 10, 8 << 20);

/// A buffer that collects the rows of one statement and spills them to temporary files when they outgrow memory.
pub(crate) struct StagingBuffer {
    memory: SqlMemory,
    /// The name of the statement, for error messages.
    statement: &'static str,
    /// Memory reserved for the batches held here, and for the table names of spilled rows.
    reserved: MemoryReservation,
    /// Memory reserved for rows that the statement is still accumulating and has not yet added to this buffer.
    caller_reserved: MemoryReservation,
    in_memory: Vec<InsertBatch>,
    spills: Vec<ActiveSpill>,
    rows: u64,
    order: TimeOrderTracker,
}

/// All rows that a statement will write, in memory or in temporary files. They can be read any number of times.
pub(crate) struct StagedRows {
    in_memory: Vec<InsertBatch>,
    files: Vec<Arc<FinishedSpill>>,
    rows: u64,
    ordered: bool,
    group_bytes: usize,
    /// The memory reserved for the staged rows, which is released when they are dropped.
    _reserved: MemoryReservation,
}

/// The target relation and the columns of spilled rows. All batches in one temporary file have the same layout.
#[derive(Clone, Debug, PartialEq)]
struct SpillLayout {
    database: DatabaseId,
    suid: Suid,
    version: u32,
    keyed: bool,
    columns: Vec<SpillColumn>,
}

/// One column of a [`SpillLayout`].
#[derive(Clone, Debug, PartialEq)]
struct SpillColumn {
    id: ColumnId,
    data_type: DataType,
    arrow: Arrow,
    /// Whether some rows omit this column, which differs from giving NULL. The file then has an extra column that flags
    /// those rows.
    partial: bool,
}

/// A temporary file that is being written.
struct ActiveSpill {
    layout: SpillLayout,
    schema: SchemaRef,
    /// The tables that the file's rows will be written to. Each row stores its table as an index into this list.
    tables: Vec<TableRef>,
    table_indexes: HashMap<Name, u32>,
    file: Arc<dyn SpillFile>,
    writer: StreamWriter<Box<dyn SpillWriter>>,
}

/// A temporary file that has been written completely.
struct FinishedSpill {
    layout: SpillLayout,
    tables: Vec<TableRef>,
    file: Arc<dyn SpillFile>,
}

impl StagingBuffer {
    /// Creates an empty buffer. `what` names the statement in error messages.
    pub(crate) fn new(memory: &SqlMemory, what: &'static str) -> Self {
        Self {
            statement: what,
            reserved: memory.staging_reservation(what),
            caller_reserved: memory.staging_reservation(what),
            memory: memory.clone(),
            in_memory: Vec::new(),
            spills: Vec::new(),
            rows: 0,
            order: TimeOrderTracker::default(),
        }
    }

    /// Returns whether a producer that has collected `bytes` bytes of rows must pass them to [`Self::push`] now, to
    /// stay within the memory limit.
    pub(crate) fn must_push(&self, bytes: usize) -> bool {
        let (chunk_min, chunk_max) = CHUNK_BYTES;
        let chunk = (self.memory.staging_max() / 16).clamp(chunk_min, chunk_max);
        bytes >= chunk || (self.caller_reserved.try_resize(bytes).is_err() && bytes >= chunk_min)
    }

    /// Adds a batch of rows, spilling to a temporary file if necessary.
    ///
    /// # Errors
    ///
    /// A disk error; 54001 if a row is too large; 53400 if temporary files would exceed their limit; 53200 if the table
    /// names alone do not fit in memory.
    pub(crate) async fn push(&mut self, batch: InsertBatch) -> Result<()> {
        batch.rows.check_row_sizes()?;
        self.rows += batch.rows.rows() as u64;
        self.order.add(&batch.rows);
        self.caller_reserved.free();
        let bytes = batch.rows.bytes();
        let bytes_max = IN_MEMORY_BYTES_MAX.min(self.memory.staging_max() / 4);
        let fits = self.spills.is_empty() && self.reserved.size() + bytes <= bytes_max;
        if fits && self.reserved.try_grow(bytes).is_ok() {
            self.in_memory.push(batch);
            return Ok(());
        }

        // Once one batch does not fit, all rows move to files, which keeps them in order.
        let is_first_spill = self.spills.is_empty();
        let mut batches = std::mem::take(&mut self.in_memory);
        batches.push(batch);
        let memory = self.memory.clone();
        let what = self.statement;
        let mut spills = std::mem::take(&mut self.spills);
        let spilling = tokio::task::spawn_blocking(move || {
            let mut grown = 0;
            for batch in batches {
                grown += spill_batch(&memory, what, &mut spills, batch)?;
            }
            Ok::<_, Error>((spills, grown))
        });

        let (spills, grown) = spilling.await.map_err(Error::internal)??;
        self.spills = spills;
        // From now on, only the names of the tables take memory.
        if is_first_spill {
            self.reserved.free();
        }
        self.reserved.try_grow(grown).map_err(|fault| {
            let error = error!(OutOfMemory, "{} writes to too many tables for the available memory", self.statement);
            error.with_detail(fault.strip_backtrace()).with_hint("Write to fewer tables at once")
        })
    }

    /// Closes the temporary files after the last batch and returns all rows.
    ///
    /// # Errors
    ///
    /// A disk error.
    pub(crate) async fn finish(self) -> Result<StagedRows> {
        let what = self.statement;
        let spills = self.spills;
        let files = if spills.is_empty() {
            Vec::new()
        } else {
            let close = move || spills.into_iter().map(|spill| spill.close(what)).collect::<Result<_>>();
            tokio::task::spawn_blocking(close).await.map_err(Error::internal)??
        };
        let group_bytes = GROUP_BYTES_MAX.min(self.memory.staging_max() / 8);
        let ordered = !self.order.may_have_duplicates();
        Ok(StagedRows {
            in_memory: self.in_memory,
            files,
            rows: self.rows,
            ordered,
            group_bytes,
            _reserved: self.reserved,
        })
    }
}

/// Spills a batch to the most recent temporary file if its relation and columns match, and to a new file otherwise.
/// Returns the additional memory, in bytes, needed for the names of tables that are new to that file.
fn spill_batch(
    memory: &SqlMemory,
    what: &'static str,
    spills: &mut Vec<ActiveSpill>,
    batch: InsertBatch,
) -> Result<usize> {
    // The file does not record what the keys have lost.
    syntax::insert::check_distinct_times(std::slice::from_ref(&batch))?;
    let layout = SpillLayout::from_batch(&batch);
    if spills.last().is_none_or(|spill| spill.layout != layout) {
        spills.push(ActiveSpill::create(memory, what, layout)?);
    }
    let Some(spill) = spills.last_mut() else {
        return Err(Error::internal("the temporary file that was just created is missing"));
    };
    spill.append(what, batch.rows)
}

impl SpillLayout {
    fn from_batch(batch: &InsertBatch) -> Self {
        let rows = &batch.rows;
        let column = |column: &WriteColumn| SpillColumn {
            id: column.id,
            data_type: column.data_type,
            arrow: column.values.data_type().clone(),
            partial: column.absent.is_some(),
        };
        Self {
            database: batch.database,
            suid: rows.suid,
            version: rows.version,
            keyed: matches!(rows.keys, Keys::Given(_)),
            columns: rows.columns.iter().map(column).collect(),
        }
    }

    /// Returns the Arrow schema of a temporary file: each row's table index, its key if given, and its columns. A
    /// column that some rows omit is followed by a boolean column that flags those rows.
    fn schema(&self) -> SchemaRef {
        let mut fields = vec![Field::new("table", Arrow::UInt32, false)];
        if self.keyed {
            fields.push(Field::new("key", Arrow::Int64, false));
        }
        for (at, column) in self.columns.iter().enumerate() {
            fields.push(Field::new(format!("c{at}"), column.arrow.clone(), true));
            if column.partial {
                fields.push(Field::new(format!("a{at}"), Arrow::Boolean, false));
            }
        }
        Arc::new(Schema::new(fields))
    }
}

impl ActiveSpill {
    fn create(memory: &SqlMemory, what: &'static str, layout: SpillLayout) -> Result<Self> {
        let file = memory.runtime().disk_manager.create_tmp_file(what).map_err(from_datafusion)?;
        let schema = layout.schema();
        let writer = file.open_writer().map_err(from_datafusion)?;
        let writer = StreamWriter::try_new(writer, &schema).map_err(spill_error(what))?;
        Ok(Self { layout, schema, tables: Vec::new(), table_indexes: HashMap::new(), file, writer })
    }

    /// Writes `rows` to the temporary file. The list of their tables stays in memory. Returns the estimated number of
    /// bytes by which that list grew.
    fn append(&mut self, what: &'static str, rows: RowBatch) -> Result<usize> {
        let count = rows.rows();
        let mut grown = 0;
        let mut indexes = Vec::with_capacity(rows.tables.len());
        for table in rows.tables {
            let index = match self.table_indexes.get(&table.name) {
                Some(index) => *index,
                None => {
                    grown += 160 + 2 * table.name.len() + table.create.as_ref().map_or(0, |tags| 48 * tags.len());
                    let index = u32::try_from(self.tables.len()).map_err(Error::internal)?;
                    self.table_indexes.insert(table.name.clone(), index);
                    self.tables.push(table);
                    index
                }
            };
            indexes.push(index);
        }

        let find_index = |ordinal: &u32| indexes.get(*ordinal as usize).copied();
        let row_tables: Option<Vec<u32>> = match rows.ordinals.as_slice() {
            [] => indexes.first().map(|index| vec![*index; count]),
            ordinals => ordinals.iter().map(find_index).collect(),
        };
        let row_tables =
            row_tables.ok_or_else(|| Error::internal("a row refers to a table that is not in its batch"))?;
        let mut columns: Vec<ArrayRef> = vec![Arc::new(UInt32Array::from(row_tables))];
        if let Keys::Given(keys) = rows.keys {
            columns.push(Arc::new(Int64Array::from(keys)));
        }
        for column in rows.columns {
            columns.push(column.values);
            columns.extend(column.absent.map(|bits| Arc::new(BooleanArray::new(bits, None)) as ArrayRef));
        }

        let batch = RecordBatch::try_new(Arc::clone(&self.schema), columns).map_err(Error::internal)?;
        self.writer.write(&batch).map_err(spill_error(what))?;
        Ok(grown)
    }

    fn close(mut self, what: &'static str) -> Result<Arc<FinishedSpill>> {
        self.writer.finish().map_err(spill_error(what))?;
        Ok(Arc::new(FinishedSpill { layout: self.layout, tables: self.tables, file: self.file }))
    }
}

/// Returns a function that converts an Arrow error on a temporary file of the statement `what`.
fn spill_error(what: &'static str) -> impl Fn(datafusion::arrow::error::ArrowError) -> Error {
    move |fault| {
        let error = from_datafusion(fault.into());
        let context = format!("temporary file of {what}");
        error.with_context(context)
    }
}

impl StagedRows {
    /// Returns the number of rows.
    pub(crate) fn rows(&self) -> u64 {
        self.rows
    }

    /// Returns the relations that the rows belong to, possibly with duplicates.
    pub(crate) fn relations(&self) -> impl Iterator<Item = Suid> {
        let held = self.in_memory.iter().map(|batch| batch.rows.suid);
        held.chain(self.files.iter().map(|source| source.layout.suid))
    }

    /// Returns whether the order in which the rows arrived proves that no table has two rows with the same timestamp.
    /// See [`TimeOrderTracker`].
    pub(crate) fn is_ordered(&self) -> bool {
        self.ordered
    }

    /// Sets the id and schema version of the relation that the rows will be written to. CREATE TABLE AS needs this,
    /// because it collects the rows before the table exists.
    ///
    /// # Errors
    ///
    /// `InternalError` if the rows are being read.
    pub(crate) fn assign_relation(&mut self, suid: Suid, version: u32) -> Result<()> {
        for batch in &mut self.in_memory {
            (batch.rows.suid, batch.rows.version) = (suid, version);
        }
        for source in &mut self.files {
            let source = Arc::get_mut(source)
                .ok_or_else(|| Error::internal("cannot assign staged rows to a table while they are being read"))?;
            (source.layout.suid, source.layout.version) = (suid, version);
        }
        Ok(())
    }

    /// Returns whether all rows are in memory.
    pub(crate) fn is_in_memory(&self) -> bool {
        self.files.is_empty()
    }

    /// Returns the batches that are in memory. These are all the rows if [`Self::is_in_memory`] is true.
    pub(crate) fn memory_batches(&self) -> &[InsertBatch] {
        &self.in_memory
    }

    /// Removes and returns the batches that are in memory.
    pub(crate) fn take_memory_batches(&mut self) -> Vec<InsertBatch> {
        std::mem::take(&mut self.in_memory)
    }

    /// Returns a reader over the spilled rows, from the beginning.
    pub(crate) fn read_spilled(&self) -> SpillReader {
        SpillReader { files: self.files.iter().cloned().collect(), open: None, group_bytes: self.group_bytes }
    }
}

/// Reads spilled rows back in groups of bounded size.
pub(crate) struct SpillReader {
    files: VecDeque<Arc<FinishedSpill>>,
    open: Option<SpillFileReader>,
    group_bytes: usize,
}

/// A temporary file that is being read.
struct SpillFileReader {
    source: Arc<FinishedSpill>,
    batches: StreamReader<BufReader<File>>,
}

impl SpillReader {
    /// Returns the next group of rows in their original order, or `None` at the end.
    ///
    /// # Errors
    ///
    /// A disk error.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<InsertBatch>>> {
        let mut files = std::mem::take(&mut self.files);
        let mut open = self.open.take();
        let group_bytes = self.group_bytes;
        let read = tokio::task::spawn_blocking(move || {
            let mut group = Vec::new();
            let mut bytes = 0;
            while bytes < group_bytes {
                let current = match &mut open {
                    Some(current) => current,
                    None => match files.pop_front() {
                        Some(source) => open.insert(source.open()?),
                        None => break,
                    },
                };
                match current.next()? {
                    Some(batch) => {
                        bytes += batch.rows.bytes();
                        group.push(batch);
                    }
                    None => open = None,
                }
            }
            Ok::<_, Error>((files, open, group))
        });

        let (files, open, group) = read.await.map_err(Error::internal)??;
        (self.files, self.open) = (files, open);
        Ok((!group.is_empty()).then_some(group))
    }
}

impl FinishedSpill {
    fn open(self: Arc<Self>) -> Result<SpillFileReader> {
        let path = self.file.path().ok_or_else(|| Error::internal("a temporary file has no path"))?;
        let file = File::open(path).map_err(|fault| from_datafusion(fault.into()))?;
        let batches = StreamReader::try_new_buffered(file, None).map_err(spill_error("staged rows"))?;
        Ok(SpillFileReader { source: self, batches })
    }
}

impl SpillFileReader {
    fn next(&mut self) -> Result<Option<InsertBatch>> {
        let Some(batch) = self.batches.next() else { return Ok(None) };
        let batch = batch.map_err(spill_error("staged rows"))?;
        let layout = &self.source.layout;
        let mut columns = batch.columns().iter();
        let mut next = || columns.next().ok_or_else(|| Error::internal("a temporary file is missing a column"));
        let (tables, ordinals) = self.source.remap_tables(next()?.as_primitive::<UInt32Type>().values())?;
        let keys = match layout.keyed {
            true => Keys::Given(next()?.as_primitive::<Int64Type>().values().to_vec()),
            false => Keys::Assigned(batch.num_rows()),
        };
        let mut written = Vec::with_capacity(layout.columns.len());
        for column in &layout.columns {
            let values = Arc::clone(next()?);
            let absent = if column.partial { Some(next()?.as_boolean().values().clone()) } else { None };
            written.push(WriteColumn { id: column.id, data_type: column.data_type, values, absent });
        }
        let suid = layout.suid;
        let version = layout.version;
        let rows = RowBatch { suid, version, tables, ordinals, keys, columns: written };
        Ok(Some(InsertBatch { database: layout.database, rows, losses: Default::default() }))
    }
}

impl FinishedSpill {
    /// Builds the table list of one batch that was read back. `row_tables` holds each row's index into the file's table
    /// list. Returns the tables that the batch uses, and each row's index into that shorter list.
    fn remap_tables(&self, row_tables: &[u32]) -> Result<(Vec<TableRef>, Vec<u32>)> {
        let mut places: HashMap<u32, u32> = HashMap::new();
        let mut tables = Vec::new();
        let mut ordinals = Vec::with_capacity(row_tables.len());
        let mut last = None;
        for table in row_tables {
            if let Some((same, place)) = last
                && same == *table
            {
                ordinals.push(place);
                continue;
            }
            let place = match places.get(table) {
                Some(place) => *place,
                None => {
                    let named = self.tables.get(*table as usize);
                    let named = named.ok_or_else(|| Error::internal("a temporary file refers to an unknown table"))?;
                    let place = tables.len() as u32;
                    places.insert(*table, place);
                    tables.push(named.clone());
                    place
                }
            };
            last = Some((*table, place));
            ordinals.push(place);
        }
        if tables.len() == 1 {
            ordinals.clear();
        }
        Ok((tables, ordinals))
    }
}
