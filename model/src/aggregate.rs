//! Aggregate pushdown: a request that a vgroup group and aggregate its rows locally instead of returning them.
//!
//! The vgroup returns partial *states*, which the caller merges. A group may be returned several times, by one vgroup
//! or by several. Within one batch it appears once, with one exception: if the request does not ask for the table name,
//! tables with equal tags are still separate groups. Start reading at [`AggregateRequest`].

use std::sync::Arc;

use arrow::datatypes::{DataType as Arrow, Field, Schema, SchemaRef};
use serde::{Deserialize, Serialize};

use crate::id::ColumnId;
use crate::scan::{ColumnFilter, RowsRequest};
use crate::types::DataType;

/// The precision, in decimal digits, of a sum of integers.
pub const SUM_DIGITS: u8 = 38;

/// The key in the metadata of a result's first batch that tells how many states came from the cache of windows.
pub const CACHE_HITS: &str = "cache_hits";

/// A request to group and aggregate the rows of one vgroup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AggregateRequest {
    /// The scan that supplies the rows to aggregate. Its `output`, `filters`, `order` and `limit` are ignored. Rows
    /// that fail one of its `conditions` are skipped, and groups without rows are not returned.
    pub rows: RowsRequest,
    /// The keys to group by. Without a tag or the table name, rows of different tables may be in one group.
    pub series: Vec<SeriesKey>,
    /// The time windows to group by. `None` puts all times in one group.
    pub windows: Option<Windows>,
    /// The aggregates to compute for each group.
    pub aggregates: Vec<Aggregate>,
    /// If set, only this many of the newest non-empty windows are needed, although others may be returned too. Applies
    /// to [`Windows::Fixed`].
    pub newest: Option<usize>,
    /// Whether block statistics may be used instead of decoding the rows. This affects only the speed, not the result.
    pub statistics: bool,
    /// The caches to use, and the filters of single aggregates.
    pub options: AggregateOptions,
}

/// The optional parts of an [`AggregateRequest`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "EncodedOptions", into = "EncodedOptions")]
pub struct AggregateOptions {
    /// Whether the vgroup may answer from its cache of each table's latest values. The database's CACHEMODEL option
    /// must also enable that cache.
    pub last_cache: bool,
    /// Whether the vgroup may reuse the states of windows from earlier requests.
    pub window_cache: bool,
    /// Conditions that apply only to the aggregate with the given index. Its column must pass
    /// [`crate::scan::Ranking::supports`], and its function must not select a row.
    pub filters: Vec<(usize, ColumnFilter)>,
    /// The column of a plain table that takes the place of the key in windows, `First`, `Last` and `LastRow`.
    pub time: Option<TimeColumn>,
}

/// A timestamp column whose values are in no particular order. Its NULLs form one window, and are never first or last.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct TimeColumn {
    /// The column.
    pub id: ColumnId,
    /// The times to which the windows are cut. Each other time, such as infinity, is a window of its own.
    pub valid: crate::TimeRange,
}

impl AggregateOptions {
    /// Returns options that decide only about the cache of latest values.
    #[must_use]
    pub fn with_last_cache(last_cache: bool) -> Self {
        Self { last_cache, ..Self::default() }
    }
}

/// The first two variants are encoded like the `bool` that 1.0.0 has in this place.
#[derive(Serialize, Deserialize)]
enum EncodedOptions {
    None,
    LastCache,
    All(bool, bool, Vec<(usize, ColumnFilter)>, Option<TimeColumn>),
}

impl From<AggregateOptions> for EncodedOptions {
    fn from(AggregateOptions { last_cache, window_cache, filters, time }: AggregateOptions) -> Self {
        match last_cache {
            _ if window_cache || !filters.is_empty() || time.is_some() => {
                Self::All(last_cache, window_cache, filters, time)
            }
            true => Self::LastCache,
            false => Self::None,
        }
    }
}

impl From<EncodedOptions> for AggregateOptions {
    fn from(encoded: EncodedOptions) -> Self {
        match encoded {
            EncodedOptions::None => Self::default(),
            EncodedOptions::LastCache => Self::with_last_cache(true),
            EncodedOptions::All(last_cache, window_cache, filters, time) => {
                Self { last_cache, window_cache, filters, time }
            }
        }
    }
}

/// A table attribute or column by which rows are grouped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SeriesKey {
    /// The value of a tag.
    Tag(ColumnId),
    /// The table name.
    TableName,
    /// The value of a column that passes [`supports_grouping`]. For types other than text, `First`,
    /// `Last` and `LastRow` then need a [`TimeColumn`].
    Column(ColumnId),
}

/// Consecutive time windows without gaps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Windows {
    /// The windows `[offset + n * step, offset + (n + 1) * step)` for every integer n. `step` is positive.
    Fixed {
        /// The length of a window, in the database's timestamp unit (ms, us or ns).
        step: i64,
        /// A timestamp at which a window starts. All other windows start a multiple of `step` before or after it.
        offset: i64,
    },
    /// The start of each window, in ascending order. The last window has no end. The request must not cover rows before
    /// the first window.
    Starts(Arc<[i64]>),
}

/// One aggregate that is computed for each group: a function and its input column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Aggregate {
    /// The aggregate function.
    pub function: Function,
    /// The input column, or [`ColumnId::KEY`] for the timestamp. [`Function::Rows`] ignores it.
    pub column: ColumnId,
}

/// An aggregate function that a vgroup can compute.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Function {
    /// The number of rows.
    Rows,
    /// The number of non-NULL values.
    Count,
    /// The sum: exact for integers, and with compensated summation for floats.
    Sum,
    /// The smallest value.
    Min,
    /// The largest value. NaN is greater than every number.
    Max,
    /// The oldest non-NULL value.
    First,
    /// The newest non-NULL value.
    Last,
    /// The value in the newest row, which may be NULL.
    LastRow,
}

/// Returns whether a scan can filter a column of this type row by row, so that the caller need not check the condition
/// again. True for integers and floats.
#[must_use]
pub const fn supports_exact_filter(data_type: DataType) -> bool {
    Function::Sum.supports(data_type)
}

/// Returns whether rows can be grouped by a column of this type, whose equal values have equal bytes.
#[must_use]
pub const fn supports_grouping(data_type: DataType) -> bool {
    data_type.is_plain_text()
        || matches!(data_type, DataType::Uuid | DataType::Inet | DataType::Bool | DataType::Date)
        || data_type.is_integer() && !matches!(data_type, DataType::UBigInt)
}

impl Function {
    /// Returns whether the function chooses a row by its time.
    #[must_use]
    pub const fn selects_row(self) -> bool {
        matches!(self, Self::First | Self::Last | Self::LastRow)
    }

    /// Returns whether the function can aggregate values of this type.
    #[must_use]
    pub const fn supports(self, data_type: DataType) -> bool {
        let number = data_type.is_integer() || data_type.is_float();
        match self {
            Self::Sum => number,
            Self::Min | Self::Max => number || data_type.is_timestamp() || matches!(data_type, DataType::Date),
            Self::First | Self::Last | Self::LastRow => {
                !matches!(data_type, DataType::Interval(..) | DataType::Array(_) | DataType::WideNumeric)
            }
            _ => true,
        }
    }
}

impl Windows {
    /// Returns the first and the last timestamp of the window that contains the timestamp `key`. A timestamp before the
    /// first window counts as part of that window.
    #[must_use]
    pub fn bounds_of(&self, key: i64) -> (i64, i64) {
        match self {
            Self::Fixed { step, offset } => {
                let start = key.saturating_sub(*offset).div_euclid(*step).saturating_mul(*step).saturating_add(*offset);
                (start, start.saturating_add(step - 1))
            }
            Self::Starts(starts) => {
                let behind = starts.partition_point(|start| *start <= key).max(1);
                let start = starts.get(behind - 1).copied().unwrap_or(i64::MIN);
                (start, starts.get(behind).map_or(i64::MAX, |next| next - 1))
            }
        }
    }
}

impl AggregateRequest {
    /// Returns the columns among the keys.
    pub fn column_keys(&self) -> impl Iterator<Item = ColumnId> {
        self.series.iter().filter_map(|key| if let SeriesKey::Column(id) = key { Some(*id) } else { None })
    }

    /// Returns whether a column is among the keys.
    #[must_use]
    pub fn groups_by_column(&self) -> bool {
        self.column_keys().next().is_some()
    }

    /// Returns the schema of the result: the columns of `series` in order, the window start as a timestamp, and the
    /// partial states of each aggregate.
    ///
    /// | function | states |
    /// |---|---|
    /// | `Rows`, `Count` | Int64 |
    /// | `Sum` of integers | Decimal128 of [`SUM_DIGITS`] digits, NULL if there is no value |
    /// | `Sum` of floats | the sum and its rounding error, both Float64; NULL if there is no value |
    /// | `Min`, `Max` | the column's type, NULL if there is no value |
    /// | `First`, `Last`, `LastRow` | the row's key as Int64, NULL if there is no row; then the value |
    ///
    /// That value has the column's type. With a composite key, the encoded row key follows it.
    ///
    /// # Panics
    ///
    /// If the request refers to a column or tag that the relation lacks, or applies a function to a type that it does
    /// not support. The planner checks both.
    #[must_use]
    pub fn schema(&self) -> SchemaRef {
        let relation = &self.rows.relation;
        let precision = self.rows.precision;
        let mut fields: Vec<Field> = Vec::new();

        // The columns that identify a group come first, and then the states of each aggregate.
        for key in &self.series {
            fields.push(match key {
                SeriesKey::Tag(id) => {
                    let tag = relation
                        .tags
                        .iter()
                        .find(|tag| tag.id == *id)
                        .expect("the planner requests only tags of the relation");
                    Field::new(&tag.name, tag.data_type.arrow(precision), true)
                }
                SeriesKey::TableName => Field::new("tbname", Arrow::Utf8, false),
                SeriesKey::Column(id) => {
                    Field::new(format!("text{}", id.0), self.column_type(*id).arrow(precision), true)
                }
            });
        }
        if self.windows.is_some() {
            let data_type = self.options.time.map_or(DataType::Timestamp, |time| self.column_type(time.id));
            fields.push(Field::new("window", data_type.arrow(precision), self.options.time.is_some()));
        }

        for (at, aggregate) in self.aggregates.iter().enumerate() {
            let mut state = |name: &str, arrow: Arrow, nullable| {
                fields.push(Field::new(format!("{name}{at}"), arrow, nullable));
            };
            let data_type = self.data_type(*aggregate);
            assert!(aggregate.function.supports(data_type), "{aggregate:?} does not support type {data_type:?}");
            match aggregate.function {
                Function::Rows | Function::Count => state("count", Arrow::Int64, false),
                Function::Sum if data_type.is_float() => {
                    state("sum", Arrow::Float64, true);
                    state("lost", Arrow::Float64, true);
                }
                Function::Sum => state("sum", Arrow::Decimal128(SUM_DIGITS, 0), true),
                Function::Min | Function::Max => state("value", data_type.arrow(precision), true),
                Function::First | Function::Last | Function::LastRow => {
                    state("key", Arrow::Int64, true);
                    state("value", data_type.arrow(precision), true);
                    if relation.second_key().is_some() {
                        state("row_key", Arrow::Binary, true);
                    }
                }
            }
        }
        Arc::new(Schema::new(fields))
    }

    /// Returns, for each aggregate, the index in [`AggregateRequest::schema`] of the first column that holds its
    /// partial result. An aggregate has up to three such columns.
    ///
    /// # Panics
    ///
    /// In the same cases as [`AggregateRequest::schema`].
    #[must_use]
    pub fn state_offsets(&self) -> Vec<usize> {
        let mut next = self.series.len() + usize::from(self.windows.is_some());
        let place = |one: &Aggregate| {
            let place = next;
            next += match one.function {
                Function::First | Function::Last | Function::LastRow => {
                    2 + usize::from(self.rows.relation.second_key().is_some())
                }
                Function::Sum if self.data_type(*one).is_float() => 2,
                _ => 1,
            };
            place
        };
        self.aggregates.iter().map(place).collect()
    }

    /// Returns the type of a column.
    #[must_use]
    pub fn column_type(&self, column: ColumnId) -> DataType {
        self.data_type(Aggregate { function: Function::Count, column })
    }

    /// Returns the type of an aggregate's input column. For the hidden row id of a plain table, that is BIGINT.
    ///
    /// # Panics
    ///
    /// If the relation has no such column.
    #[must_use]
    pub fn data_type(&self, aggregate: Aggregate) -> DataType {
        let column = self.rows.relation.columns.iter().find(|column| column.id == aggregate.column);
        match column {
            Some(column) => column.data_type,
            None if aggregate.column == ColumnId::KEY || aggregate.function == Function::Rows => DataType::BigInt,
            None => panic!("{} has no column {}", self.rows.relation.name, aggregate.column),
        }
    }
}
