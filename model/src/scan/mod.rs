//! The read requests that a query sends to one vgroup.

use std::pin::Pin;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType as Arrow, Field, Schema, SchemaRef};
use futures::Stream;
use serde::{Deserialize, Serialize};

use crate::aggregate::AggregateRequest;
use crate::error::Result;
use crate::id::{ColumnId, Sid};
use crate::options::CacheModel;
use crate::schema::Relation;
use crate::snapshot::{SnapshotAction, SnapshotId};
use crate::time::{Precision, TimeRange};
use crate::types::Value;
use crate::write::Overlay;

mod filter;

pub use filter::{ColumnFilter, ValueSet, ValueTest};

/// A stream of record batches that ends after the last batch or the first error. Dropping the stream cancels the scan.
pub type RowStream = Pin<Box<dyn Stream<Item = Result<RecordBatch>> + Send>>;

/// Returns the memory size of a column's values. For a slice, the rest of its buffers is not counted.
#[must_use]
pub fn column_bytes(values: &ArrayRef) -> usize {
    if let Some(width) = values.data_type().primitive_width().filter(|_| values.nulls().is_none()) {
        return width * values.len();
    }
    values.to_data().get_slice_memory_size().unwrap_or_else(|_| values.get_array_memory_size())
}

/// Returns the memory size of all values in a batch.
#[must_use]
pub fn cell_bytes(batch: &RecordBatch) -> usize {
    batch.columns().iter().map(column_bytes).sum()
}

/// A read request for one vgroup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ScanRequest {
    /// Reads rows.
    Rows(RowsRequest),
    /// Reads one row for each table, with the columns of [`TagsRequest::schema`].
    Tags(TagsRequest),
    /// A placeholder for a request that was removed. Variants are serialized by position, so deleting it would change
    /// the encoding of the later ones.
    Reserved(Never),
    /// Reads one row of size estimates, with the columns of [`statistics_schema`].
    Statistics(StatisticsRequest),
    /// Reads partial aggregates, with the columns of [`AggregateRequest::schema`].
    Aggregate(AggregateRequest),
    /// Looks up rows of a plain table by key.
    Keyed(KeyedRequest),
    /// The state of watchers, with one encoded item per row.
    Watchers(crate::watch::WatchQuery),
    /// The rows that a round of a consumer group has taken.
    Taken(crate::watch::TakenRowsRequest),
    /// Like [`Self::Tags`], but may omit the tables that fail one of the filters.
    TagLookup(TagsRequest, Arc<[TagFilter]>),
    /// Like [`Self::Rows`] without a limit, but may omit the rows that rank behind the best ones. If it returns a row,
    /// it returns all that rank equal or better.
    Top(RowsRequest, Ranking),
    /// Like [`Self::Rows`] without a limit, but may omit the rows that satisfy none of the filters.
    /// Their columns must have text, or allow exact filters.
    AnyOf(RowsRequest, Vec<ColumnFilter>),
    /// Opens, renews or closes a snapshot.
    Snapshot(SnapshotId, SnapshotAction),
    /// Another request, answered from an open snapshot.
    AtSnapshot(SnapshotId, Box<Self>),
    /// Lists the chunks of a plain table with the bounds of a column, as [`crate::chunk::ChunkSummary`]s.
    Chunks(crate::Suid, ColumnId),
}

/// An order of rows by one column, in which NaN is greater than every number.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Ranking {
    /// The key, or a column whose type passes [`Ranking::supports`].
    pub column: ColumnId,
    /// Whether the greatest value is the best.
    pub descending: bool,
    /// Whether NULL is better than all values, rather than worse.
    pub nulls_first: bool,
    /// The number of best rows that are needed.
    pub rows: usize,
}

impl Ranking {
    /// Returns whether rows can be ranked by a column of this type.
    #[must_use]
    pub fn supports(data_type: crate::DataType) -> bool {
        crate::aggregate::Function::Max.supports(data_type) && data_type != crate::DataType::UBigInt
    }
}

/// Returns an integer that ascends with `value`. NaN has the greatest, and that of -0 is just below that of 0.
#[must_use]
pub fn float_to_ordinal(value: f64) -> i64 {
    if value.is_nan() { i64::MAX } else { flip_negative(value.to_bits().cast_signed()) }
}

/// Inverts [`float_to_ordinal`].
#[must_use]
pub const fn ordinal_to_float(ordinal: i64) -> f64 {
    f64::from_bits(flip_negative(ordinal).cast_unsigned())
}

/// Reverses the order of the bit patterns of negative floats. It is its own inverse.
const fn flip_negative(bits: i64) -> i64 {
    if bits < 0 { bits ^ i64::MAX } else { bits }
}

/// A type without values. A variant that holds it cannot be constructed or decoded.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Never {}

/// The tables of a relation that a scan reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Series {
    /// All tables.
    All,
    /// The tables with these series ids, sorted and distinct. The ids are local to a vgroup, and come from an earlier
    /// [`ScanRequest::Tags`] to the same one.
    Sids(Arc<[Sid]>),
    /// The tables with these names. Names that do not exist are skipped.
    Named(Arc<[String]>),
}

impl Series {
    /// Returns the number of listed tables, or `None` for all tables.
    #[must_use]
    pub fn count(&self) -> Option<usize> {
        match self {
            Self::All => None,
            Self::Sids(sids) => Some(sids.len()),
            Self::Named(names) => Some(names.len()),
        }
    }
}

/// A request to read rows of one relation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RowsRequest {
    /// The definition of the relation to read, in the schema version that the query was planned with.
    pub relation: Arc<Relation>,
    /// The timestamp precision of the database.
    pub precision: Precision,
    /// The output columns, in order.
    pub output: Vec<Output>,
    /// The tables to read.
    pub series: Series,
    /// The timestamps to read, or the row ids in a plain table.
    pub range: TimeRange,
    /// Inexact filters: every row that satisfies all of them is returned, but other rows may be returned too.
    pub filters: Vec<ColumnFilter>,
    /// Exact filters: a row that fails one of them is not returned. They are allowed only on non-key columns with
    /// numbers, timestamps, text, dates or booleans. NaN is greater than every number.
    pub conditions: Vec<ColumnFilter>,
    /// The order in which rows must be returned.
    pub order: Order,
    /// The maximum number of rows needed, counted after `series`, `range`, `conditions` and `order` are applied. The
    /// limit does not take `filters` into account.
    pub limit: Option<usize>,
    /// Uncommitted changes that the scan must see, oldest first. They are newer than anything stored. The field
    /// contains Arrow arrays, so it is not serialized and must be sent separately from the request.
    #[serde(skip)]
    pub overlay: Overlay,
    /// The database's CACHEMODEL, which determines whether the vgroup may answer from its last-value cache.
    pub cachemodel: CacheModel,
}

/// A request for the rows of a plain table that have one of the given keys. The keys need not be unique in the table.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KeyedRequest {
    /// The scan that the keys restrict. Its limit counts only rows that have one of the keys.
    pub rows: RowsRequest,
    /// The columns of the key. There is at least one, and all belong to the relation.
    pub columns: Vec<ColumnId>,
    /// The keys to find, each with one value per column, in that column's type. As in SQL, NULL equals nothing, -0
    /// equals 0, and NaN equals NaN.
    pub keys: Arc<[Vec<Value>]>,
}

/// One output column of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Output {
    /// The column with this id; [`ColumnId::KEY`] is the timestamp. It is NULL in rows that were stored without the
    /// column.
    Column(ColumnId),
    /// A tag of the row's table.
    Tag(ColumnId),
    /// The name of the row's table.
    TableName,
    /// The series id of the row's table, which identifies the table within its vgroup, as UInt32.
    Sid,
}

/// The order in which a scan returns rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// No particular order.
    Any,
    /// Table by table in the order of their series ids, and by ascending timestamp within each table.
    SeriesTime,
    /// By ascending timestamp, across all tables.
    TimeAscending,
    /// By descending timestamp, across all tables.
    TimeDescending,
}

/// A request to list tables and their tags.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TagsRequest {
    /// The relation, usually a super table, whose tables are listed.
    pub relation: Arc<Relation>,
    /// The timestamp precision of the database.
    pub precision: Precision,
    /// The tags to return, in order.
    pub tags: Vec<ColumnId>,
    /// The tables to list.
    pub series: Series,
    /// Whether to omit each table's name, cluster-wide id and creation time. Only its series id and tags are returned.
    pub bare: bool,
}

/// A filter that a table passes if its tag equals one of the values.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TagFilter {
    /// The tag to compare.
    pub tag: ColumnId,
    /// The values, in the tag's type.
    pub values: Vec<Value>,
}

/// A request to estimate the number of tables, rows and bytes of a relation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StatisticsRequest {
    /// The relation.
    pub relation: Arc<Relation>,
    /// The time range for which the rows are estimated, assuming that they are spread evenly over time.
    pub range: TimeRange,
}

impl TagsRequest {
    /// Returns the schema of the result: `_sid UInt32, tbname Utf8, _uid Int64, _created_ms Int64`, followed by the
    /// tags. A `bare` request has only `_sid` before the tags. No tag may have one of these four names.
    #[must_use]
    pub fn schema(&self) -> SchemaRef {
        let mut fields = vec![
            Field::new("_sid", Arrow::UInt32, false),
            Field::new("tbname", Arrow::Utf8, false),
            Field::new("_uid", Arrow::Int64, false),
            Field::new("_created_ms", Arrow::Int64, false),
        ];
        if self.bare {
            fields.truncate(1);
        }
        for id in &self.tags {
            if let Some(tag) = self.relation.tags.iter().find(|tag| tag.id == *id) {
                fields.push(Field::new(&tag.name, tag.data_type.arrow(self.precision), true));
            }
        }
        Arc::new(Schema::new(fields))
    }
}

impl RowsRequest {
    /// Returns the range to which the conditions limit an integer or timestamp column.
    #[must_use]
    pub fn find_range(&self, column: ColumnId) -> TimeRange {
        self.conditions
            .iter()
            .filter(|condition| condition.column == column)
            .filter_map(ColumnFilter::integer_range)
            .fold(TimeRange::ALL, TimeRange::intersect)
    }

    /// Returns the number of keys that the indexed conditions give together, if there are any such conditions.
    #[must_use]
    pub fn count_indexed_keys(&self) -> Option<usize> {
        let lists = self.conditions.iter().filter(|part| part.is_indexed()).filter_map(ColumnFilter::list_values);
        lists.map(<[Value]>::len).reduce(usize::saturating_mul)
    }

    /// Returns the columns of the indexed conditions, and every combination of their values.
    #[must_use]
    pub fn list_indexed_keys(&self) -> Option<(Vec<ColumnId>, Vec<Vec<Value>>)> {
        let mut columns = Vec::new();
        let mut keys = vec![Vec::new()];
        for part in self.conditions.iter().filter(|part| part.is_indexed()) {
            let values = part.list_values()?;
            let extend_key =
                |key: Vec<Value>| values.iter().map(move |value| [&key[..], std::slice::from_ref(value)].concat());
            keys = keys.into_iter().flat_map(extend_key).collect();
            columns.push(part.column);
        }
        (!columns.is_empty()).then_some((columns, keys))
    }

    /// Returns the schema of the result. All columns are nullable except the key, the table name and the sid.
    ///
    /// # Panics
    ///
    /// If `output` refers to a column or tag that the relation lacks. The planner supplies both, so that is a bug.
    #[must_use]
    pub fn schema(&self) -> SchemaRef {
        let field = |output: &Output| match output {
            Output::Column(id) => {
                let has_id = |column: &&crate::schema::Column| column.id == *id;
                match self.relation.columns.iter().find(has_id) {
                    Some(column) => {
                        Field::new(&column.name, column.data_type.arrow(self.precision), *id != ColumnId::KEY)
                    }
                    None if *id == ColumnId::KEY => Field::new("_rowid", Arrow::Int64, false),
                    None => panic!("{} has no column {id}", self.relation.name),
                }
            }
            Output::Tag(id) => {
                let has_id = |tag: &&crate::schema::Column| tag.id == *id;
                let tag = self.relation.tags.iter().find(has_id).expect("the planner takes tags from the relation");
                Field::new(&tag.name, tag.data_type.arrow(self.precision), true)
            }
            Output::TableName => Field::new("tbname", Arrow::Utf8, false),
            Output::Sid => Field::new("_sid", Arrow::UInt32, false),
        };
        Arc::new(Schema::new(self.output.iter().map(field).collect::<Vec<_>>()))
    }
}

/// Returns the schema of a statistics result, which has three Int64 columns:
///
/// - `tables`: the number of series of the relation.
/// - `rows`: the estimated number of stored rows in the range. Overwritten and deleted rows count until they are
///   compacted.
/// - `bytes`: the size of all rows on disk.
#[must_use]
pub fn statistics_schema() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("tables", Arrow::Int64, false),
        Field::new("rows", Arrow::Int64, false),
        Field::new("bytes", Arrow::Int64, false),
    ]))
}
