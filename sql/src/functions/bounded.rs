//! DataFusion's functions of text, with a bound on what they make: no value longer than PostgreSQL's, and no batch that
//! its query has no room for.
//!
//! What a call will make is estimated from its arguments, never less than it is; the room is held as long as the text.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, StringArray};
use arrow::buffer::Buffer;
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Int64Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::FunctionRegistry;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};
use model::error;
use regex::Regex;

use super::pg::compiled;
use crate::error::to_datafusion;
use crate::memory::work;

/// Bytes of one value at most, as in PostgreSQL.
const VALUE_BYTES_MAX: usize = 0x3fff_ffff;
/// Bytes that are made without a word to anybody.
const SMALL_BYTES: usize = 256 << 10;

/// Bytes that a call makes: for the longest row, and for all.
#[derive(Clone, Copy, Default)]
struct Made {
    longest: usize,
    all: usize,
}

type Estimate = fn(&[Argument<'_>], usize) -> Result<Made>;

/// The functions, and how much each makes.
const FUNCTIONS: [(&str, Estimate); 21] = [
    ("repeat", repeated),
    ("lpad", padded),
    ("rpad", padded),
    ("replace", replaced),
    ("regexp_replace", matched),
    ("concat", joined),
    ("concat_ws", separated),
    ("upper", joined),
    ("lower", joined),
    ("initcap", joined),
    ("reverse", joined),
    ("translate", joined),
    ("overlay", joined),
    ("format", formatted),
    ("quote_literal", escaped),
    ("quote_ident", escaped),
    ("encode", encoded),
    ("to_base64", escaped),
    ("array_repeat", filled),
    ("array_resize", filled),
    ("range", counted),
];

/// Puts bounds on the functions of a registry.
///
/// # Errors
///
/// If it lacks one of them.
pub(crate) fn bound(registry: &mut dyn FunctionRegistry) -> Result<()> {
    for (name, estimate) in FUNCTIONS {
        let inner = registry.udf(name)?;
        registry.register_udf(Arc::new(ScalarUDF::from(Bounded { inner, estimate })))?;
    }
    Ok(())
}

/// The same function, with a bound on what it makes of its arguments by joining them.
pub(super) fn joining(inner: ScalarUDF) -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::from(Bounded { inner: Arc::new(inner), estimate: joined }))
}

struct Bounded {
    inner: Arc<ScalarUDF>,
    estimate: Estimate,
}

impl std::fmt::Debug for Bounded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.inner.fmt(f)
    }
}

impl PartialEq for Bounded {
    fn eq(&self, other: &Self) -> bool {
        self.inner == other.inner
    }
}

impl Eq for Bounded {}

impl Hash for Bounded {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.inner.hash(state);
    }
}

impl ScalarUDFImpl for Bounded {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn aliases(&self) -> &[String] {
        self.inner.aliases()
    }

    fn signature(&self) -> &Signature {
        self.inner.signature()
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.inner.return_type(types)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        self.inner.return_field_from_args(args)
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        self.inner.coerce_types(types)
    }

    fn simplify(&self, args: Vec<Expr>, info: &SimplifyContext) -> Result<ExprSimplifyResult> {
        self.inner.simplify(args, info)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let scalar = args.args.iter().all(|arg| matches!(arg, ColumnarValue::Scalar(_)));
        let rows = if scalar { 1 } else { args.number_rows };
        let arguments = args.args.iter().map(Argument::of).collect::<Result<Vec<_>>>()?;
        let made = (self.estimate)(&arguments, rows)?;
        drop(arguments);
        if made.longest > VALUE_BYTES_MAX {
            return Err(to_datafusion(error!(ProgramLimitExceeded, "requested length too large")));
        }
        // The longest is there twice before the next is begun.
        let bytes = made.all.saturating_add(made.longest);
        let small = if scalar { work::CONSTANT_BYTES_MAX } else { SMALL_BYTES };
        let room = if bytes > small { work::room(self.name(), bytes, rows)? } else { None };
        if scalar && room.is_some() {
            // Whoever needs an array makes a copy for each row.
            work::look_at(made.longest, 1, args.number_rows)?;
        }
        let value = self.inner.invoke_with_args(args)?;
        Ok(match (value, room) {
            (ColumnarValue::Array(texts), Some(room)) => ColumnarValue::Array(holding(texts, room)),
            (value, _) => value,
        })
    }
}

/// Texts that keep their room until they are dropped.
fn holding(texts: ArrayRef, room: MemoryReservation) -> ArrayRef {
    struct Held {
        text: Buffer,
        _room: MemoryReservation,
    }
    impl AsRef<[u8]> for Held {
        fn as_ref(&self) -> &[u8] {
            &self.text
        }
    }
    let Some(of) = texts.as_string_opt::<i32>().filter(|of| !of.values().is_empty()) else { return texts };
    room.shrink(room.size().saturating_sub(of.values().len()));
    let text = Buffer::from(bytes::Bytes::from_owner(Held { text: of.values().clone(), _room: room }));
    // The same bytes at the same offsets are the same texts.
    StringArray::try_new(of.offsets().clone(), text, of.nulls().cloned()).map_or(texts, |held| Arc::new(held) as _)
}

/// An argument, which may be the same for all rows.
enum Argument<'a> {
    One(&'a [u8], i64),
    Texts(&'a ArrayRef),
    Numbers(ArrayRef),
}

impl<'a> Argument<'a> {
    fn of(value: &'a ColumnarValue) -> Result<Self> {
        Ok(match value {
            ColumnarValue::Scalar(ScalarValue::Binary(Some(bytes))) => Self::One(bytes, 0),
            ColumnarValue::Scalar(value) => match value.try_as_str() {
                Some(text) => Self::One(text.unwrap_or_default().as_bytes(), 0),
                None => match value.cast_to(&DataType::Int64) {
                    Ok(ScalarValue::Int64(Some(number))) => Self::One(&[], number),
                    _ => Self::One(&[], 0),
                },
            },
            ColumnarValue::Array(values) if values.data_type().is_numeric() => {
                Self::Numbers(cast(values, &DataType::Int64)?)
            }
            ColumnarValue::Array(values) => Self::Texts(values),
        })
    }

    /// The text of a row; empty for NULL and for what is no text.
    fn text(&self, row: usize) -> &str {
        std::str::from_utf8(self.bytes(row)).unwrap_or_default()
    }

    /// The same as bytes, or those of a bytea.
    fn bytes(&self, row: usize) -> &[u8] {
        match self {
            Self::One(bytes, _) => bytes,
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

    /// The number of a row; 0 for NULL.
    fn number(&self, row: usize) -> i64 {
        match self {
            Self::One(_, number) => *number,
            Self::Numbers(numbers) if numbers.is_valid(row) => numbers.as_primitive::<Int64Type>().value(row),
            _ => 0,
        }
    }

    /// The same, 0 for what is less.
    fn count(&self, row: usize) -> usize {
        usize::try_from(self.number(row)).unwrap_or(0)
    }

    /// Bytes of all rows.
    fn all_bytes(&self, rows: usize) -> usize {
        match self {
            Self::One(bytes, _) => bytes.len().saturating_mul(rows),
            Self::Texts(texts) => texts.to_data().get_slice_memory_size().unwrap_or(0),
            Self::Numbers(_) => 0,
        }
    }
}

/// The sum of what each row makes.
fn each(rows: usize, mut length: impl FnMut(usize) -> usize) -> Made {
    let mut made = Made::default();
    for row in 0..rows {
        let length = length(row);
        made = Made { longest: made.longest.max(length), all: made.all.saturating_add(length) };
    }
    made
}

/// As long as the arguments together.
fn joined(args: &[Argument<'_>], rows: usize) -> Result<Made> {
    let all = args.iter().fold(0_usize, |all, arg| all.saturating_add(arg.all_bytes(rows)));
    if all <= SMALL_BYTES {
        return Ok(Made { longest: 0, all });
    }
    Ok(each(rows, |row| args.iter().map(|arg| arg.bytes(row).len()).sum()))
}

/// `concat_ws(separator, …)`.
fn separated(args: &[Argument<'_>], rows: usize) -> Result<Made> {
    let [separator, values @ ..] = args else { return Ok(Made::default()) };
    Ok(each(rows, |row| {
        let separators = separator.bytes(row).len().saturating_mul(values.len());
        values.iter().fold(separators, |all, value| all.saturating_add(value.bytes(row).len()))
    }))
}

/// Each letter may become two.
fn escaped(args: &[Argument<'_>], rows: usize) -> Result<Made> {
    let Made { longest, all } = joined(args, rows)?;
    Ok(Made { longest: longest.saturating_mul(2), all: all.saturating_mul(2) })
}

/// `encode(bytes, encoding)`: an octal escape has four characters, and the other encodings need at most two for a byte.
fn encoded(args: &[Argument<'_>], rows: usize) -> Result<Made> {
    let [bytes, encoding] = args else { return Ok(Made::default()) };
    Ok(each(rows, |row| {
        (bytes.bytes(row).len() + 1) * if encoding.text(row).eq_ignore_ascii_case("escape") { 4 } else { 2 }
    }))
}

/// Returns the sum of the widths in a pattern of `format`.
fn format_widths(pattern: &str, values: &[Argument<'_>], row: usize) -> usize {
    let as_width = |value: &Argument<'_>| value.text(row).trim().parse().or_else(|_| i32::try_from(value.number(row)));
    let specifiers = pattern.split("%%").flat_map(|part| part.split('%').skip(1));
    // The position of the value that was used last, from 1.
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

/// `format(pattern, …)`: each `%` may stand for any of the others, and be escaped and padded.
fn formatted(args: &[Argument<'_>], rows: usize) -> Result<Made> {
    let [pattern, values @ ..] = args else { return Ok(Made::default()) };
    Ok(each(rows, |row| {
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

fn repeated(args: &[Argument<'_>], rows: usize) -> Result<Made> {
    let [text, count] = args else { return Ok(Made::default()) };
    Ok(each(rows, |row| text.text(row).len().saturating_mul(count.count(row))))
}

/// A list of so many copies.
fn filled(args: &[Argument<'_>], rows: usize) -> Result<Made> {
    let [value, count, ..] = args else { return Ok(Made::default()) };
    Ok(each(rows, |row| count.count(row).saturating_mul(value.bytes(row).len().saturating_add(8))))
}

/// `range(end)`, `range(start, end)` and `range(start, end, step)`.
fn counted(args: &[Argument<'_>], rows: usize) -> Result<Made> {
    Ok(each(rows, |row| {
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

fn padded(args: &[Argument<'_>], rows: usize) -> Result<Made> {
    let [text, length, fill @ ..] = args else { return Ok(Made::default()) };
    let widest = |text: &str| if text.is_ascii() { 1 } else { 4 };
    Ok(each(rows, |row| {
        let fill = fill.first().map_or(1, |fill| widest(fill.text(row)));
        length.count(row).saturating_mul(fill.max(widest(text.text(row))))
    }))
}

fn replaced(args: &[Argument<'_>], rows: usize) -> Result<Made> {
    let [text, from, to] = args else { return Ok(Made::default()) };
    Ok(each(rows, |row| {
        let (text, from, to) = (text.text(row), from.text(row), to.text(row));
        let more = to.len().saturating_sub(from.len());
        let times = |times: usize| text.len().saturating_add(times.saturating_mul(more));
        // To count takes time, which is worth it only where much may come of it.
        match times(text.len() / from.len().max(1) + 1) {
            most if most <= SMALL_BYTES => most,
            _ => times(text.matches(from).count()),
        }
    }))
}

/// `regexp_replace(text, pattern, replacement, flags)`.
fn matched(args: &[Argument<'_>], rows: usize) -> Result<Made> {
    let [text, pattern, to, flags @ ..] = args else { return Ok(Made::default()) };
    Ok(each(rows, |row| {
        let (text, pattern, to) = (text.text(row), pattern.text(row), to.text(row));
        let flags = flags.first().map_or("", |flags| flags.text(row));
        // A number in their place says which match is replaced; 0 behind it stands for all.
        let everywhere = flags.contains('g') || args.len() > 4;
        // Each group that is referred to may be all that was matched.
        let groups = to.matches(['\\', '$']).count().saturating_add(1).saturating_mul(text.len());
        let times = |times: usize| groups.saturating_add(times.saturating_mul(to.len()));
        match times(if everywhere { text.len() + 1 } else { 1 }) {
            most if most <= SMALL_BYTES || !everywhere => most,
            most => {
                let regex = compiled(pattern, &flags.replace('g', "")).ok();
                // Where nothing may be matched, an empty match may follow each other one.
                let found = |regex: Regex| regex.find_iter(text).count() * if regex.is_match("") { 2 } else { 1 };
                regex.map_or(most, |regex| times(found(regex)))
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

    /// What an estimate says of one row.
    fn of(estimate: Estimate, args: &[ColumnarValue]) -> usize {
        let args: Vec<_> = args.iter().map(|arg| Argument::of(arg).expect("an argument")).collect();
        estimate(&args, 1).expect("an estimate").all
    }

    #[test]
    fn estimates_are_never_too_low() {
        assert_eq!(of(repeated, &[scalar("ab"), scalar(3_i64)]), 6);
        assert_eq!(of(repeated, &[scalar("ab"), scalar(-3_i64)]), 0);
        assert_eq!(of(padded, &[scalar("ab"), scalar(5_i64)]), 5);
        assert_eq!(of(padded, &[scalar("ab"), scalar(5_i64), scalar("ä")]), 20);
        let long = "ab".repeat(1 << 20);
        assert_eq!(of(replaced, &[scalar(long.as_str()), scalar("b"), scalar("1234")]), 5 << 20);
        assert_eq!(of(replaced, &[scalar(long.as_str()), scalar("ab"), scalar("")]), 2 << 20);
        let all = [scalar(long.as_str()), scalar("b"), scalar("1234"), scalar("g")];
        assert!(of(matched, &all) >= 5 << 20);
        assert!(of(matched, &all) < 8 << 20);
    }
}
