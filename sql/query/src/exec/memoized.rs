//! Evaluates a costly function of one column once for each distinct value in a batch. Times count as equal if they are
//! in a window within which the function is constant. The rows can be in any order.

use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, RecordBatch, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::{DataType, FieldRef, Float64Type, Int64Type, Schema, SchemaRef};
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_expr::expressions::{CastExpr, Column, Literal};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, PhysicalExprRef, ScalarFunctionExpr};
use model::aggregate::Windows;
use model::fast_hash::FastMap;
use model::scan::column_bytes;
use model::{Precision, TimeRange};
use serde::{Deserialize, Serialize};
use sql_functions::pg::time::borders::Borders;
use sql_functions::pg::time::steps::TimeSteps;
use sql_functions::pg::{AS_NULLABLE, NORMALIZE_FLOAT};
use sql_functions::to_numbers;

use super::encoding::{Decoder, Encoder};
use crate::tree::Tree as _;

/// Smaller batches are evaluated directly.
const ROWS_MIN: usize = 8;
/// The search for distinct values ends when it has found this many, plus half of the rows so far.
const DISTINCT_ALLOWANCE: usize = 256;
/// Wider results are computed for each row, so that the functions' own limits on memory apply.
const RESULT_BYTES_MAX: usize = 256;
/// The years 1990 to 2090, for which windows must hold.
const USUAL_TIMES_MS: [i64; 2] = [631_152_000_000, 3_786_912_000_000];
/// Larger expressions are not searched, because that takes quadratic time.
const NODES_MAX: usize = 200;

/// Wraps the largest costly parts of `expr` that read a single column.
pub(crate) fn memoize(expr: &PhysicalExprRef, schema: &Schema) -> Result<PhysicalExprRef> {
    let mut nodes = 0..NODES_MAX;
    if expr.exists(|_| Ok(nodes.next().is_none()))? {
        return Ok(Arc::clone(expr));
    }
    let wrap = |part: PhysicalExprRef| {
        Ok(match MemoizedExpr::try_new(&part, schema) {
            Some(memoized) => Transformed::new(Arc::new(memoized) as _, true, TreeNodeRecursion::Jump),
            None => Transformed::no(part),
        })
    };
    Arc::clone(expr).transform_down(wrap).data()
}

/// Reverses [`memoize`].
pub(crate) fn unwrap_memoized(expr: &PhysicalExprRef) -> Result<PhysicalExprRef> {
    let unwrap = |part: PhysicalExprRef| {
        Ok(match part.downcast_ref::<MemoizedExpr>() {
            Some(memoized) => Transformed::yes(replace_column(&memoized.body, &memoized.operand)?),
            None => Transformed::no(part),
        })
    };
    Arc::clone(expr).transform_up(unwrap).data()
}

/// Returns whether one operation takes much longer than hashing its argument.
fn is_costly(expr: &PhysicalExprRef, schema: &Schema) -> bool {
    let has_slow_type = |part: &PhysicalExprRef| {
        part.data_type(schema).is_ok_and(|data_type| {
            data_type.is_string() || data_type.is_temporal() || matches!(data_type, DataType::Decimal256(..))
        })
    };
    match expr.downcast_ref::<ScalarFunctionExpr>() {
        Some(call) if matches!(call.name(), AS_NULLABLE | NORMALIZE_FLOAT) => false,
        Some(call) => call.name() == "pg_numeric" || call.args().iter().chain([expr]).any(has_slow_type),
        None => expr.downcast_ref::<CastExpr>().is_some_and(|cast| *cast.cast_type() == DataType::Date32),
    }
}

/// The function `body`, applied to `operand`.
#[derive(Clone, Debug, Eq)]
pub(crate) struct MemoizedExpr {
    pub(super) operand: PhysicalExprRef,
    pub(crate) windows: Option<ConstantWindows>,
    /// An expression over the only column of `schema`.
    body: PhysicalExprRef,
    schema: SchemaRef,
    result: FieldRef,
}

/// The windows within which a function of time is constant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ConstantWindows {
    windows: Windows,
    /// Outside this range, each time is a window of its own.
    valid: TimeRange,
}

impl ConstantWindows {
    /// Analyzes an expression whose only column is a timestamp, at the index `time`.
    pub(crate) fn find(expr: &PhysicalExprRef, schema: &Schema, time: usize) -> Option<Self> {
        let DataType::Timestamp(unit, _) = schema.field(time).data_type() else { return None };
        let precision = [Precision::Milli, Precision::Micro, Precision::Nano]
            .into_iter()
            .find(|precision| precision.unit() == *unit)?;
        let [min, max] = USUAL_TIMES_MS.map(|time| precision.ms_to_ticks(time));
        let valid = TimeRange { min, max };
        let mut borders = Vec::new();
        TimeSteps::new(schema, Some(time), precision, valid).collect_borders(expr, &mut borders).then_some(())?;
        Some(Self { windows: borders.into_iter().reduce(Borders::union)?.to_windows(precision)?, valid })
    }

    /// Returns the start of the window of each time. It divides only where the window changes.
    pub(super) fn list_starts(&self, times: &[i64]) -> impl Iterator<Item = i64> {
        let mut window = TimeRange::NONE;
        times.iter().map(move |&time| {
            if time < window.min || time > window.max {
                let (min, max) = self.windows.bounds_of(time);
                window = if self.valid.contains(time) {
                    self.valid.intersect(TimeRange { min, max })
                } else {
                    TimeRange { min: time, max: time }
                };
            }
            window.min
        })
    }
}

impl MemoizedExpr {
    fn try_new(expr: &PhysicalExprRef, schema: &Schema) -> Option<Self> {
        let is_unfit = |part: &PhysicalExprRef| {
            Ok(part.is_volatile_node() || part.children().is_empty() && !part.is::<Column>() && !part.is::<Literal>())
        };
        if !expr.exists(|part| Ok(is_costly(part, schema))).ok()? || expr.exists(is_unfit).ok()? {
            return None;
        }
        let [column] = <[Column; 1]>::try_from(Vec::from_iter(collect_columns(expr))).ok()?;
        let field = schema.fields().get(column.index())?;
        let windows = match field.data_type() {
            DataType::Timestamp(..) => Some(ConstantWindows::find(expr, schema, column.index())?),
            data_type => (data_type.is_signed_integer()
                || data_type.is_floating()
                || matches!(data_type, DataType::Utf8 | DataType::Date32))
            .then_some(None)?,
        };
        Some(Self {
            body: replace_column(expr, &(Arc::new(Column::new(column.name(), 0)) as _)).ok()?,
            schema: Arc::new(Schema::new(vec![field.as_ref().clone().with_nullable(true)])),
            result: expr.return_field(schema).ok().filter(|result| !result.data_type().is_nested())?,
            operand: Arc::new(column),
            windows,
        })
    }

    /// Writes the expression for another dnode.
    pub(crate) fn encode(&self, to: &mut Encoder<'_>) -> Result<()> {
        let Self { operand, windows, body, schema, result } = self;
        to.put_expr(operand)?;
        to.put(windows)?;
        to.put_schema(schema)?;
        to.put_expr(body)?;
        to.put_field(result)
    }

    /// Reads what [`Self::encode`] has written. `rows` is the schema of the operand.
    pub(crate) fn decode(from: &mut Decoder<'_>, rows: &Schema) -> Result<Self> {
        let operand = from.take_expr(rows)?;
        let windows = from.take()?;
        let schema = from.take_schema()?;
        Ok(Self { operand, windows, body: from.take_expr(&schema)?, schema, result: from.take_field()? })
    }

    fn apply(&self, values: ArrayRef) -> Result<ArrayRef> {
        let batch = RecordBatch::try_new(Arc::clone(&self.schema), vec![values])?;
        self.body.evaluate(&batch)?.into_array(batch.num_rows())
    }

    /// Returns the result for each value of the operand.
    pub(super) fn apply_to_distinct(&self, values: ArrayRef) -> Result<ArrayRef> {
        if let Some(DistinctRows { firsts, positions }) = self.find_distinct(&values)? {
            let results = self.apply(take(&values, &firsts, None)?)?;
            let longest = results.as_string_opt::<i32>().and_then(|texts| texts.offsets().lengths().max());
            if longest.unwrap_or_else(|| column_bytes(&results) / results.len()) <= RESULT_BYTES_MAX {
                return Ok(take(&results, &positions, None)?);
            }
        }
        self.apply(values)
    }

    fn find_distinct(&self, values: &ArrayRef) -> Result<Option<DistinctRows>> {
        Ok(match (&self.windows, values.data_type()) {
            _ if values.len() < ROWS_MIN => None,
            (Some(windows), _) => {
                DistinctRows::find(values, windows.list_starts(to_numbers::<Int64Type>(values)?.values()))
            }
            (_, DataType::Utf8) => {
                DistinctRows::find(values, values.as_string::<i32>().iter().map(Option::unwrap_or_default))
            }
            (_, data_type) if data_type.is_floating() => DistinctRows::find(
                values,
                to_numbers::<Float64Type>(values)?.values().iter().map(|value| value.to_bits()),
            ),
            _ => {
                let numbers = to_numbers::<Int64Type>(values)?;
                DistinctRows::find_in_narrow_range(&numbers)
                    .or_else(|| DistinctRows::find(values, numbers.values().iter().copied()))
            }
        })
    }
}

/// Replaces the only column of an expression.
fn replace_column(expr: &PhysicalExprRef, with: &PhysicalExprRef) -> Result<PhysicalExprRef> {
    let replace = |part: PhysicalExprRef| {
        Ok(if part.is::<Column>() { Transformed::yes(Arc::clone(with)) } else { Transformed::no(part) })
    };
    Arc::clone(expr).transform_up(replace).data()
}

/// The first row with each distinct value, and for each row the position of its value among those.
struct DistinctRows {
    firsts: UInt32Array,
    positions: UInt32Array,
}

impl DistinctRows {
    /// Needs no hashing. Returns `None` unless the range of `numbers` is small compared with their count.
    fn find_in_narrow_range(numbers: &Int64Array) -> Option<Self> {
        let min = arrow::compute::min(numbers)?;
        let max = arrow::compute::max(numbers)?;
        let null_slot = Some(max.abs_diff(min)).filter(|span| *span < numbers.len() as u64 / 2)? as usize + 1;
        let mut firsts = Vec::new();
        let mut known = vec![u32::MAX; null_slot + 1];
        let mut positions = vec![0; numbers.len()];
        for (row, (number, position)) in numbers.values().iter().zip(&mut positions).enumerate() {
            let slot = &mut known[if numbers.is_null(row) { null_slot } else { number.abs_diff(min) as usize }];
            if *slot == u32::MAX {
                *slot = firsts.len() as u32;
                firsts.push(row as u32);
            }
            *position = *slot;
        }
        Some(Self { firsts: firsts.into(), positions: positions.into() })
    }

    /// Compares `values` by their `keys`. Returns `None` if they hardly repeat.
    fn find<K: Copy + Eq + Hash>(values: &ArrayRef, keys: impl Iterator<Item = K>) -> Option<Self> {
        let mut firsts = Vec::new();
        let mut positions = vec![0; values.len()];
        let nulls = values.nulls();
        let mut known = FastMap::default();
        let mut last_key = None;
        let mut last_position = 0;
        for (row, (key, position)) in keys.zip(&mut positions).enumerate() {
            let key = nulls.is_none_or(|nulls| nulls.is_valid(row)).then_some(key);
            if last_key.replace(key) != Some(key) {
                last_position = *known.entry(key).or_insert_with(|| {
                    firsts.push(row as u32);
                    firsts.len() as u32 - 1
                });
                // Windows come back with the next series.
                if firsts.len() > DISTINCT_ALLOWANCE + row / 2 && !values.data_type().is_temporal() {
                    return None;
                }
            }
            *position = last_position;
        }
        Some(Self { firsts: firsts.into(), positions: positions.into() })
    }
}

impl PhysicalExpr for MemoizedExpr {
    fn return_field(&self, _: &Schema) -> Result<FieldRef> {
        Ok(Arc::clone(&self.result))
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        Ok(self.apply_to_distinct(self.operand.evaluate(batch)?.into_array(batch.num_rows())?)?.into())
    }

    fn children(&self) -> Vec<&PhysicalExprRef> {
        vec![&self.operand]
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<PhysicalExprRef>) -> Result<PhysicalExprRef> {
        Ok(Arc::new(Self { operand: children.swap_remove(0), ..Self::clone(&self) }))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        replace_column(&self.body, &self.operand).map_err(|_| fmt::Error)?.fmt_sql(f)
    }
}

impl fmt::Display for MemoizedExpr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", replace_column(&self.body, &self.operand).map_err(|_| fmt::Error)?)
    }
}

impl PartialEq for MemoizedExpr {
    fn eq(&self, other: &Self) -> bool {
        (&self.operand, &self.body) == (&other.operand, &other.body)
    }
}

impl Hash for MemoizedExpr {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (&self.operand, &self.body).hash(state);
    }
}
