//! The functions and operators of ranges of times, and OVERLAPS. [`syntax::pgvalue::range`] describes a range.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int8Array, Int64Array, StructArray};
use arrow::buffer::NullBuffer;
use arrow::compute::{cast, nullif};
use arrow::datatypes::{DataType, Decimal128Type, FieldRef, Int8Type, Int64Type, TimeUnit};
use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use model::{error, fail};
use sql_context::error::{from_datafusion, to_datafusion};
use syntax::pgtype::{PgType, bound_type};
use syntax::pgvalue::range::{EMPTY, EXCLUSIVE, INCLUSIVE, RangeText, UNBOUNDED, range_fields};
use syntax::pgvalue::{ValueSettings, decode};

use super::is_infinite;
use super::nanos::round_to_micros;
use crate::pg::batch_function::{BatchFunction, is_text, plain_field, result_field, undefined_function};
use crate::pg::scalar::Call;

/// The function for `@>`. Its second argument is a range or a time.
pub const CONTAINS: &str = "__range_contains";
/// The function for `&&`.
pub const INTERSECTS: &str = "__range_intersects";
/// The function for `(a, b) OVERLAPS (c, d)`, whose four arguments have one type.
pub const OVERLAPS: &str = "__overlaps";

/// A time in its unit, and an offset.
type Bound = (i64, i8);
/// The lower and the upper bound.
type Range = [Bound; 2];

macro_rules! constructor {
    ($name:literal, $time:expr) => {
        BatchFunction::udf(
            $name,
            |fields| describe_range($name, fields, $time),
            |call, args, _, _| build(call, args, $time),
        )
    };
}

macro_rules! predicate {
    ($name:expr, $count:literal, $test:expr) => {
        BatchFunction::udf($name, |fields| describe_test($name, fields, $count), |_, args, _, _| test(args, $test))
    };
}

pub(in crate::pg) fn functions() -> Vec<ScalarUDF> {
    let constructors = [PgType::TIMESTAMPTZ, PgType::TIMESTAMP, PgType::DATE].map(range_constructor);
    let tests = [
        range_operator(CONTAINS),
        range_operator(INTERSECTS),
        predicate!("isempty", 1, |range, _| is_empty(range)),
        predicate!("lower_inc", 1, |[lower, _], _| lower.1 == INCLUSIVE),
        predicate!("upper_inc", 1, |[_, upper], _| upper.1 == INCLUSIVE),
        predicate!("lower_inf", 1, |[lower, _], _| lower.1 == UNBOUNDED[0]),
        predicate!("upper_inf", 1, |[_, upper], _| upper.1 == UNBOUNDED[1]),
        BatchFunction::udf(
            OVERLAPS,
            |fields| result_field("overlaps", fields, fields.len() == 4, PgType::BOOL),
            |_, args, _, _| test_periods(args),
        ),
    ];
    constructors.into_iter().chain(tests).chain([0, 1].map(bound_function)).collect()
}

/// Returns the function for [`CONTAINS`] or [`INTERSECTS`].
#[must_use]
pub fn range_operator(name: &str) -> ScalarUDF {
    match name {
        CONTAINS => {
            predicate!(CONTAINS, 2, |outer, inner| is_empty(inner) || outer[0] <= inner[0] && inner[1] <= outer[1])
        }
        _ => predicate!(INTERSECTS, 2, |period, other| period[0].max(other[0]) <= period[1].min(other[1])),
    }
}

/// Returns the function for `lower` (`side` 0) or `upper` (`side` 1). The planner turns it into the function of that
/// name if the argument is text.
#[must_use]
pub fn bound_function(side: usize) -> ScalarUDF {
    let returns = |fields: &[FieldRef]| match fields {
        [range] => plain_field(bound_type(range.data_type()).cloned().unwrap_or(DataType::Utf8)),
        _ => Err(undefined_function("lower", fields)),
    };
    match side {
        0 => BatchFunction::udf("__range_lower", returns, |_, args, _, _| extract_bound(&args[0], 0)),
        _ => BatchFunction::udf("__range_upper", returns, |_, args, _, _| extract_bound(&args[0], 1)),
    }
}

/// Returns the function that makes a range of this type from a text or from bounds, if it is a range.
#[must_use]
pub fn find_range_constructor(range: &DataType) -> Option<ScalarUDF> {
    bound_type(range).map(|time| range_constructor(PgType::from_arrow(time)))
}

fn range_constructor(time_type: PgType) -> ScalarUDF {
    match time_type {
        PgType::DATE => constructor!("daterange", PgType::DATE),
        PgType::TIMESTAMP => constructor!("tsrange", PgType::TIMESTAMP),
        _ => constructor!("tstzrange", PgType::TIMESTAMPTZ),
    }
}

fn describe_range(name: &str, fields: &[FieldRef], time_type: PgType) -> Result<FieldRef> {
    let range = DataType::Struct(range_fields(&time_type.arrow()));
    let is_time =
        |bound: &FieldRef| is_text(bound) || matches!(bound.data_type(), DataType::Timestamp(..) | DataType::Date32);
    let is_accepted = match fields {
        [value] => is_text(value) || *value.data_type() == range,
        [lower, upper, brackets @ ..] => {
            is_time(lower) && is_time(upper) && brackets.len() < 2 && brackets.iter().all(is_text)
        }
        [] => false,
    };
    if is_accepted { plain_field(range) } else { Err(undefined_function(name, fields)) }
}

fn describe_test(name: &str, fields: &[FieldRef], count: usize) -> Result<FieldRef> {
    result_field(name, fields, fields.len() == count && bound_type(fields[0].data_type()).is_some(), PgType::BOOL)
}

const fn is_empty(range: Range) -> bool {
    range[0].1 == EMPTY[0]
}

/// Returns the values of `-infinity` and `infinity`.
fn infinities(time_type: PgType) -> [i64; 2] {
    if time_type == PgType::DATE { [i32::MIN.into(), i32::MAX.into()] } else { [i64::MIN, i64::MAX] }
}

fn to_numbers(times: &ArrayRef) -> Result<Int64Array> {
    Ok(cast(times, &DataType::Int64)?.as_primitive::<Int64Type>().clone())
}

/// Reads times in the unit of a range. One that lies between two microseconds comes after the first of them.
fn read_times(times: &ArrayRef) -> Result<Vec<Option<Bound>>> {
    let has_nanos = matches!(times.data_type(), DataType::Timestamp(TimeUnit::Nanosecond, _));
    let to_bound = |ticks: i64| match has_nanos && !is_infinite(ticks) {
        true => (ticks.div_euclid(1000), if ticks % 1000 == 0 { INCLUSIVE } else { EXCLUSIVE[0] }),
        false => (ticks, INCLUSIVE),
    };
    Ok(to_numbers(times)?.iter().map(|ticks| ticks.map(to_bound)).collect())
}

/// Reads the times at one end of ranges, and fails if one would lose nanoseconds.
fn read_bounds(times: &ArrayRef) -> Result<Int64Array> {
    let times = read_times(times)?;
    if times.iter().flatten().any(|(_, offset)| *offset != INCLUSIVE) {
        let error = error!(FeatureNotSupported, "the bound of a range cannot have nanoseconds");
        return Err(to_datafusion(error.with_hint("Round it with a cast to timestamptz(6) or timestamp(6).")));
    }
    Ok(times.into_iter().map(|time| Some(time?.0)).collect())
}

fn build(call: &Call<'_>, args: &[ArrayRef], time_type: PgType) -> Result<ArrayRef> {
    let ranges: model::Result<Vec<_>> = match args {
        [ranges] if bound_type(ranges.data_type()).is_some() => return Ok(Arc::clone(ranges)),
        [texts] => {
            let settings = crate::pg::casts::text::value_settings(call)?;
            let parse = |text| parse_range(text, time_type, &settings);
            cast(texts, &DataType::Utf8)?.as_string::<i32>().iter().map(|text| text.map(parse).transpose()).collect()
        }
        _ => {
            let lowers = read_bounds(&args[0])?;
            let uppers = read_bounds(&args[1])?;
            let brackets = args.get(2).map(|brackets| cast(brackets, &DataType::Utf8)).transpose()?;
            let build_row = |(row, (lower, upper))| {
                let brackets = brackets.as_ref().map_or("[)", |brackets| brackets.as_string::<i32>().value(row));
                if !["[]", "[)", "(]", "()"].contains(&brackets) {
                    fail!(SyntaxError, "invalid range bound flags");
                }
                make_range([lower, upper], [brackets.starts_with('['), brackets.ends_with(']')], time_type).map(Some)
            };
            lowers.iter().zip(&uppers).enumerate().map(build_row).collect()
        }
    };
    to_array(&ranges.map_err(to_datafusion)?, time_type)
}

fn parse_range(text: &str, time_type: PgType, settings: &ValueSettings) -> model::Result<Range> {
    let range = RangeText::parse(text)?;
    if range.is_empty {
        return Ok(EMPTY.map(|offset| (infinities(time_type)[0], offset)));
    }
    let [lower, upper] = range.times.map(|time| {
        let Some(time) = time else { return Ok(None) };
        let mut value = decode(time_type, false, time.as_bytes(), settings)?;
        round_to_micros(&mut value);
        value.to_array().and_then(|value| Ok(Some(to_numbers(&value)?.value(0)))).map_err(from_datafusion)
    });
    make_range([lower?, upper?], range.is_inclusive, time_type)
}

fn make_range(times: [Option<i64>; 2], is_inclusive: [bool; 2], time_type: PgType) -> model::Result<Range> {
    let infinities = infinities(time_type);
    let mut range = [0, 1].map(|side| match times[side] {
        Some(time) => (time, if is_inclusive[side] { INCLUSIVE } else { EXCLUSIVE[side] }),
        None => (infinities[side], UNBOUNDED[side]),
    });
    if range[0].0 > range[1].0 {
        fail!(InvalidParameterValue, "range lower bound must be less than or equal to range upper bound");
    }

    // Days are discrete, so their ranges have the canonical form `[)`.
    for (bound, offset) in range.iter_mut().zip([INCLUSIVE, EXCLUSIVE[1]]) {
        if time_type == PgType::DATE && bound.1 != offset && !infinities.contains(&bound.0) {
            *bound = (bound.0 + 1, offset);
        }
    }
    Ok(if range[0] > range[1] { EMPTY.map(|offset| (infinities[0], offset)) } else { range })
}

fn to_array(ranges: &[Option<Range>], time_type: PgType) -> Result<ArrayRef> {
    let mut columns: Vec<ArrayRef> = Vec::new();
    for side in 0..2 {
        let bounds = || ranges.iter().map(move |range| range.map(|range| range[side]));
        let times: Int64Array = bounds().map(|bound| Some(bound?.0)).collect();
        let offsets: Int8Array = bounds().map(|bound| Some(bound?.1)).collect();
        columns.extend([cast(&times, &time_type.arrow())?, Arc::new(offsets)]);
    }
    let nulls: NullBuffer = ranges.iter().map(Option::is_some).collect();
    Ok(Arc::new(StructArray::try_new(range_fields(&time_type.arrow()), columns, Some(nulls))?))
}

/// Reads ranges. A time counts as the range of only that time.
fn read_ranges(values: &ArrayRef) -> Result<Vec<Option<Range>>> {
    let Some(ranges) = values.as_struct_opt() else {
        return Ok(read_times(values)?.into_iter().map(|time| Some([time?; 2])).collect());
    };
    let times = [to_numbers(ranges.column(0))?, to_numbers(ranges.column(2))?];
    let offsets = [1, 3].map(|at| ranges.column(at).as_primitive::<Int8Type>());
    let read =
        |row| ranges.is_valid(row).then(|| [0, 1].map(|side| (times[side].value(row), offsets[side].value(row))));
    Ok((0..ranges.len()).map(read).collect())
}

/// Applies `holds` to the first and the last argument.
fn test(args: &[ArrayRef], holds: fn(Range, Range) -> bool) -> Result<ArrayRef> {
    let pairs = read_ranges(&args[0])?.into_iter().zip(read_ranges(&args[args.len() - 1])?);
    Ok(Arc::new(pairs.map(|(left, right)| Some(holds(left?, right?))).collect::<BooleanArray>()))
}

fn extract_bound(ranges: &ArrayRef, side: usize) -> Result<ArrayRef> {
    let lacks_bound =
        |range: Option<Range>| Some(range.is_none_or(|range| is_empty(range) || range[side].1 == UNBOUNDED[side]));
    let is_missing: BooleanArray = read_ranges(ranges)?.into_iter().map(lacks_bound).collect();
    Ok(nullif(ranges.as_struct().column(2 * side), &is_missing)?)
}

fn test_periods(args: &[ArrayRef]) -> Result<ArrayRef> {
    // Beside nanoseconds, the planner has converted the times to wide numbers.
    let widen = |times: &ArrayRef| match times.as_primitive_opt::<Decimal128Type>() {
        Some(numbers) => Ok(numbers.clone()),
        None => Ok(to_numbers(times)?.unary(i128::from)),
    };
    let times = args.iter().map(widen).collect::<Result<Vec<_>>>()?;
    let results = (0..args[0].len()).map(|row| {
        let time = |at: usize| times[at].is_valid(row).then(|| times[at].value(row));
        // The earlier time is the start. If only one is known, it is the start too.
        let period = |at: usize| match (time(at), time(at + 1)) {
            (Some(first), Some(second)) => Some((first.min(second), Some(first.max(second)))),
            (first, second) => Some((first.or(second)?, None)),
        };
        let first = period(0)?;
        let second = period(2)?;
        let (earlier_start, earlier_end) = first.min(second);
        let (later_start, later_end) = first.max(second);
        if earlier_start < later_start && later_start < earlier_end? {
            return Some(true);
        }
        earlier_end.and(later_end).map(|_| earlier_start == later_start)
    });
    Ok(Arc::new(results.collect::<BooleanArray>()))
}
