//! Limits the size of the results of DataFusion's string and array functions. No value may exceed PostgreSQL's maximum
//! length, and no batch may exceed the memory available to its query.
//!
//! Before each call, an upper bound on the size of the result is computed from the arguments, and that much memory is
//! reserved. For a string result, the reservation is held until the result is dropped.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, StringArray};
use arrow::buffer::Buffer;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::FunctionRegistry;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF};
use model::error;

use super::pg::{MatchDetail, compile_regex};
use super::wrapper::wrap_function;
use sql_context::error::to_datafusion;
use sql_context::memory::query_context;

/// The maximum size of one value in bytes, as in PostgreSQL.
const VALUE_BYTES_MAX: usize = 0x3fff_ffff;
/// Results up to this many bytes are produced without reserving memory.
const SMALL_BYTES: usize = 256 << 10;

/// The estimated size of a call's result in bytes: that of the longest row, and the total of all rows.
#[derive(Clone, Copy, Default)]
struct ResultSize {
    longest: usize,
    total: usize,
}

type SizeEstimator = fn(&[Argument<'_>], usize) -> Result<ResultSize>;

/// The names of the functions to limit, each with the estimator of its result size.
const FUNCTIONS: [(&str, SizeEstimator); 21] = [
    ("repeat", estimate_repeat),
    ("lpad", estimate_pad),
    ("rpad", estimate_pad),
    ("replace", estimate_replace),
    ("regexp_replace", estimate_regexp_replace),
    ("concat", estimate_concat),
    ("concat_ws", estimate_concat_ws),
    ("upper", estimate_concat),
    ("lower", estimate_concat),
    ("initcap", estimate_concat),
    ("reverse", estimate_concat),
    ("translate", estimate_concat),
    ("overlay", estimate_concat),
    ("format", estimate_format),
    ("quote_literal", estimate_escape),
    ("quote_ident", estimate_escape),
    ("encode", estimate_encode),
    ("to_base64", estimate_escape),
    ("array_repeat", estimate_array_fill),
    ("array_resize", estimate_array_resize),
    ("range", estimate_range),
];

/// Replaces the functions listed in [`FUNCTIONS`] with wrappers that limit the size of their results.
///
/// # Errors
///
/// Fails if one of the functions is missing from the registry.
pub fn limit_result_sizes(registry: &mut dyn FunctionRegistry) -> Result<()> {
    for (name, estimate) in FUNCTIONS {
        registry.register_udf(limit_size(registry.udf(name)?, estimate))?;
    }
    Ok(())
}

/// Wraps a function that concatenates its arguments, so that the size of its result is limited.
pub(crate) fn limit_concatenation(inner: ScalarUDF) -> Arc<ScalarUDF> {
    limit_size(Arc::new(inner), estimate_concat)
}

fn limit_size(inner: Arc<ScalarUDF>, estimate: SizeEstimator) -> Arc<ScalarUDF> {
    wrap_function(inner, move |function, args| invoke_with_limit(function, estimate, args))
}

/// Checks the estimated size of the result and reserves memory, and then calls `function`.
fn invoke_with_limit(
    function: &ScalarUDF,
    estimate: SizeEstimator,
    mut args: ScalarFunctionArgs,
) -> Result<ColumnarValue> {
    // DataFusion would allocate memory for a negative length as if it were a huge one.
    if let ("lpad" | "rpad", [_, length, ..]) = (function.name(), args.args.as_mut_slice()) {
        crate::raise_to(length, 0);
    }
    let scalar = args.args.iter().all(|arg| matches!(arg, ColumnarValue::Scalar(_)));
    let rows = if scalar { 1 } else { args.number_rows };
    let arguments = args.args.iter().map(Argument::new).collect::<Result<Vec<_>>>()?;
    let size = estimate(&arguments, rows)?;
    drop(arguments);
    if size.longest > VALUE_BYTES_MAX {
        return Err(to_datafusion(error!(ProgramLimitExceeded, "requested length too large")));
    }
    // The longest value is counted twice, because it exists in two copies while it is appended to the result.
    let bytes = size.total.saturating_add(size.longest);
    let small = if scalar { query_context::CONSTANT_BYTES_MAX } else { SMALL_BYTES };
    let room = if bytes > small { query_context::reserve_batch(function.name(), bytes, rows)? } else { None };
    if scalar && room.is_some() {
        // A consumer that needs an array will copy the scalar once for each row.
        query_context::check_row_width(size.longest, 1, args.number_rows)?;
    }
    let value = function.invoke_with_args(args)?;
    Ok(match (value, room) {
        (ColumnarValue::Array(texts), Some(room)) => ColumnarValue::Array(attach_reservation(texts, room)),
        (value, _) => value,
    })
}

/// Attaches a memory reservation to a string array, so that the memory is released when the array is dropped.
fn attach_reservation(texts: ArrayRef, room: MemoryReservation) -> ArrayRef {
    /// A string buffer together with the memory reservation that accounts for it.
    struct Held {
        text: Buffer,
        _room: MemoryReservation,
    }
    impl AsRef<[u8]> for Held {
        fn as_ref(&self) -> &[u8] {
            &self.text
        }
    }
    let Some(strings) = texts.as_string_opt::<i32>().filter(|strings| !strings.values().is_empty()) else {
        return texts;
    };
    room.shrink(room.size().saturating_sub(strings.values().len()));
    let text = Buffer::from(bytes::Bytes::from_owner(Held { text: strings.values().clone(), _room: room }));
    // The bytes and offsets are unchanged, so the new array holds the same strings.
    StringArray::try_new(strings.offsets().clone(), text, strings.nulls().cloned())
        .map_or(texts, |held| Arc::new(held) as _)
}

/// A function argument as seen by the size estimators: either a constant or an array with one value per row.
enum Argument<'a> {
    Constant(&'a [u8], i64),
    Texts(&'a ArrayRef),
    Numbers(ArrayRef),
}

impl<'a> Argument<'a> {
    fn new(value: &'a ColumnarValue) -> Result<Self> {
        Ok(match value {
            ColumnarValue::Scalar(ScalarValue::Binary(Some(bytes))) => Self::Constant(bytes, 0),
            ColumnarValue::Scalar(value) => match value.try_as_str() {
                Some(text) => Self::Constant(text.unwrap_or_default().as_bytes(), 0),
                None => match value.cast_to(&DataType::Int64) {
                    Ok(ScalarValue::Int64(Some(number))) => Self::Constant(&[], number),
                    _ => Self::Constant(&[], 0),
                },
            },
            ColumnarValue::Array(values) if values.data_type().is_numeric() => {
                Self::Numbers(cast(values, &DataType::Int64)?)
            }
            ColumnarValue::Array(values) => Self::Texts(values),
        })
    }

    /// Returns the string in `row`, or an empty string if the value is NULL or not text.
    fn text(&self, row: usize) -> &str {
        std::str::from_utf8(self.bytes(row)).unwrap_or_default()
    }

    /// Returns the bytes of the string or bytea value in `row`. Other values and NULL yield an empty slice.
    fn bytes(&self, row: usize) -> &[u8] {
        match self {
            Self::Constant(bytes, _) => bytes,
            Self::Texts(texts) if texts.is_null(row) => &[],
            Self::Texts(texts) => match texts.data_type() {
                DataType::Utf8 => texts.as_string::<i32>().value(row).as_bytes(),
                DataType::LargeUtf8 => texts.as_string::<i64>().value(row).as_bytes(),
                DataType::Utf8View => texts.as_string_view().value(row).as_bytes(),
                DataType::Binary => texts.as_binary::<i32>().value(row),
                _ => &[],
            },
            Self::Numbers(_) => &[],
        }
    }

    /// Returns the integer in `row`, or 0 if it is NULL.
    fn number(&self, row: usize) -> i64 {
        match self {
            Self::Constant(_, number) => *number,
            Self::Numbers(numbers) if numbers.is_valid(row) => numbers.as_primitive::<Int64Type>().value(row),
            _ => 0,
        }
    }

    /// Returns the integer in `row` as a count. Negative numbers become 0.
    fn count(&self, row: usize) -> usize {
        usize::try_from(self.number(row)).unwrap_or(0)
    }

    /// Returns the total size of all rows in bytes.
    fn total_bytes(&self, rows: usize) -> usize {
        match self {
            Self::Constant(bytes, _) => bytes.len().saturating_mul(rows),
            Self::Texts(texts) => texts.to_data().get_slice_memory_size().unwrap_or(0),
            Self::Numbers(_) => 0,
        }
    }
}

/// Computes the maximum and the sum of `length` over all rows.
fn measure_rows(rows: usize, mut length: impl FnMut(usize) -> usize) -> ResultSize {
    let mut size = ResultSize::default();
    for row in 0..rows {
        let length = length(row);
        size = ResultSize { longest: size.longest.max(length), total: size.total.saturating_add(length) };
    }
    size
}

/// Estimates a result that is as long as all arguments together.
fn estimate_concat(args: &[Argument<'_>], rows: usize) -> Result<ResultSize> {
    let total = args.iter().fold(0_usize, |sum, arg| sum.saturating_add(arg.total_bytes(rows)));
    if total <= SMALL_BYTES {
        return Ok(ResultSize { longest: 0, total });
    }
    Ok(measure_rows(rows, |row| args.iter().map(|arg| arg.bytes(row).len()).sum()))
}

/// Estimates the result size of `concat_ws(separator, …)`.
fn estimate_concat_ws(args: &[Argument<'_>], rows: usize) -> Result<ResultSize> {
    let [separator, values @ ..] = args else { return Ok(ResultSize::default()) };
    Ok(measure_rows(rows, |row| {
        let separators = separator.bytes(row).len().saturating_mul(values.len());
        values.iter().fold(separators, |sum, value| sum.saturating_add(value.bytes(row).len()))
    }))
}

/// Estimates the result size of a function such as `quote_literal` as twice the size of its arguments, because every
/// byte may need escaping.
fn estimate_escape(args: &[Argument<'_>], rows: usize) -> Result<ResultSize> {
    let ResultSize { longest, total } = estimate_concat(args, rows)?;
    Ok(ResultSize { longest: longest.saturating_mul(2), total: total.saturating_mul(2) })
}

/// Estimates the result size of `encode(bytes, encoding)`. An octal escape takes four characters per byte, and the
/// other encodings take at most two.
fn estimate_encode(args: &[Argument<'_>], rows: usize) -> Result<ResultSize> {
    let [bytes, encoding] = args else { return Ok(ResultSize::default()) };
    Ok(measure_rows(rows, |row| {
        (bytes.bytes(row).len() + 1) * if encoding.text(row).eq_ignore_ascii_case("escape") { 4 } else { 2 }
    }))
}

/// Returns an upper bound on the padding that SQL's `format()` adds in one row: the sum of the field widths in
/// `pattern`, such as 10 for `%10s`. A width written as `*` is read from `values`.
fn format_widths(pattern: &str, values: &[Argument<'_>], row: usize) -> usize {
    let as_width = |value: &Argument<'_>| value.text(row).trim().parse().or_else(|_| i32::try_from(value.number(row)));
    let specifiers = pattern.split("%%").flat_map(|part| part.split('%').skip(1));
    // The 1-based position of the most recently used value.
    let mut position = 0_usize;
    let width = |specifier: &str| {
        let options = specifier.split(['s', 'I', 'L']).next().unwrap_or_default();
        let position_in = |text: &str| text.split_once('$').and_then(|(digits, _)| digits.parse().ok());
        let width: Option<i32> = match options.split_once('*') {
            Some((_, source)) => {
                position = position_in(source).unwrap_or(position.saturating_add(1));
                values.get(position.wrapping_sub(1)).and_then(|value| as_width(value).ok())
            }
            None => options.rsplit(['$', '-']).next().and_then(|digits| digits.parse().ok()),
        };
        position = position_in(options).unwrap_or(position.saturating_add(1));
        width.unwrap_or(0).unsigned_abs() as usize
    };
    specifiers.map(width).fold(0, usize::saturating_add)
}

/// Estimates the result size of `format(pattern, …)`. Each `%` may refer to any of the other arguments, which may be
/// escaped and padded.
fn estimate_format(args: &[Argument<'_>], rows: usize) -> Result<ResultSize> {
    let [pattern, values @ ..] = args else { return Ok(ResultSize::default()) };
    Ok(measure_rows(rows, |row| {
        let pattern = pattern.text(row);
        let padding = format_widths(pattern, values, row);
        let lengths = values.iter().map(|value| value.bytes(row).len());
        let values = if pattern.contains('$') {
            pattern.matches('%').count().saturating_mul(lengths.max().unwrap_or(0))
        } else {
            lengths.sum()
        };
        let escapes = usize::from(pattern.contains(['I', 'L'])) + 1;
        pattern.len().saturating_add(values.saturating_mul(escapes)).saturating_add(padding)
    }))
}

fn estimate_repeat(args: &[Argument<'_>], rows: usize) -> Result<ResultSize> {
    let [text, count] = args else { return Ok(ResultSize::default()) };
    Ok(measure_rows(rows, |row| text.text(row).len().saturating_mul(count.count(row))))
}

/// Estimates the size of a list that holds `count` copies of a value.
fn estimate_array_fill(args: &[Argument<'_>], rows: usize) -> Result<ResultSize> {
    let [value, count, ..] = args else { return Ok(ResultSize::default()) };
    Ok(measure_rows(rows, |row| count.count(row).saturating_mul(value.bytes(row).len().saturating_add(8))))
}

/// Estimates the result size of `array_resize(array, size)`, and refuses a negative size.
fn estimate_array_resize(args: &[Argument<'_>], rows: usize) -> Result<ResultSize> {
    if args.get(1).is_some_and(|size| (0..rows).any(|row| size.number(row) < 0)) {
        return Err(to_datafusion(error!(InvalidParameterValue, "the size of an array must not be negative")));
    }
    estimate_array_fill(args, rows)
}

/// Estimates the result size of `range(end)`, `range(start, end)` and `range(start, end, step)`.
fn estimate_range(args: &[Argument<'_>], rows: usize) -> Result<ResultSize> {
    Ok(measure_rows(rows, |row| {
        let (start, end, step) = match args {
            [end] => (0, end.number(row), 1),
            [start, end] => (start.number(row), end.number(row), 1),
            [start, end, step] => (start.number(row), end.number(row), step.number(row)),
            _ => return 0,
        };
        let count = end.saturating_sub(start).checked_div(step).unwrap_or(0);
        usize::try_from(count).unwrap_or(0).saturating_mul(8)
    }))
}

fn estimate_pad(args: &[Argument<'_>], rows: usize) -> Result<ResultSize> {
    let [text, length, fill @ ..] = args else { return Ok(ResultSize::default()) };
    let widest = |text: &str| if text.is_ascii() { 1 } else { 4 };
    Ok(measure_rows(rows, |row| {
        let fill = fill.first().map_or(1, |fill| widest(fill.text(row)));
        length.count(row).saturating_mul(fill.max(widest(text.text(row))))
    }))
}

fn estimate_replace(args: &[Argument<'_>], rows: usize) -> Result<ResultSize> {
    let [text, from, to] = args else { return Ok(ResultSize::default()) };
    Ok(measure_rows(rows, |row| {
        let text = text.text(row);
        let from = from.text(row);
        let to = to.text(row);
        let more = to.len().saturating_sub(from.len());
        let times = |times: usize| text.len().saturating_add(times.saturating_mul(more));
        // Counting the matches takes time, so it is done only if the result could be large.
        match times(text.len() / from.len().max(1) + 1) {
            upper_bound if upper_bound <= SMALL_BYTES => upper_bound,
            _ => times(text.matches(from).count()),
        }
    }))
}

/// Estimates the result size of `regexp_replace(text, pattern, replacement, flags)`.
fn estimate_regexp_replace(args: &[Argument<'_>], rows: usize) -> Result<ResultSize> {
    let [text, pattern, to, flags @ ..] = args else { return Ok(ResultSize::default()) };
    Ok(measure_rows(rows, |row| {
        let text = text.text(row);
        let pattern = pattern.text(row);
        let to = to.text(row);
        let flags = flags.first().map_or("", |flags| flags.text(row));
        // The fourth argument may be a start position instead of flags. A fifth argument of 0 then replaces all
        // matches.
        let everywhere = flags.contains('g') || args.len() > 4;
        // Each back-reference in the replacement may expand to the whole match.
        let groups = to.matches(['\\', '$']).count().saturating_add(1).saturating_mul(text.len());
        let times = |times: usize| groups.saturating_add(times.saturating_mul(to.len()));
        match times(if everywhere { text.len() + 1 } else { 1 }) {
            upper_bound if upper_bound <= SMALL_BYTES || !everywhere => upper_bound,
            upper_bound => {
                let regex = compile_regex(pattern, &flags.replace('g', "")).ok();
                regex.map_or(upper_bound, |regex| times(regex.find_matches(text, 0, MatchDetail::Span).count()))
            }
        }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scalar(value: impl Into<ScalarValue>) -> ColumnarValue {
        ColumnarValue::Scalar(value.into())
    }

    /// Returns the estimated result size for a single row.
    fn estimate_one(estimate: SizeEstimator, args: &[ColumnarValue]) -> usize {
        let args: Vec<_> = args.iter().map(|arg| Argument::new(arg).expect("an argument")).collect();
        estimate(&args, 1).expect("an estimate").total
    }

    #[test]
    fn estimates_are_never_too_low() {
        assert_eq!(estimate_one(estimate_repeat, &[scalar("ab"), scalar(3_i64)]), 6);
        assert_eq!(estimate_one(estimate_repeat, &[scalar("ab"), scalar(-3_i64)]), 0);
        assert_eq!(estimate_one(estimate_pad, &[scalar("ab"), scalar(5_i64)]), 5);
        assert_eq!(estimate_one(estimate_pad, &[scalar("ab"), scalar(5_i64), scalar("ä")]), 20);
        let long = "ab".repeat(1 << 20);
        assert_eq!(estimate_one(estimate_replace, &[scalar(long.as_str()), scalar("b"), scalar("1234")]), 5 << 20);
        assert_eq!(estimate_one(estimate_replace, &[scalar(long.as_str()), scalar("ab"), scalar("")]), 2 << 20);
        let arguments = [scalar(long.as_str()), scalar("b"), scalar("1234"), scalar("g")];
        assert!(estimate_one(estimate_regexp_replace, &arguments) >= 5 << 20);
        assert!(estimate_one(estimate_regexp_replace, &arguments) < 8 << 20);
    }
}
