//! TDengine's versions of functions whose names also exist in PostgreSQL. `lower::dialect` substitutes them for the
//! PostgreSQL versions.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, Decimal128Array, Float64Array, Int64Array};
use arrow::compute::{cast, nullif};
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type, Int64Type, TimeUnit, UInt64Type};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::ScalarUDF;
use model::Precision;

use crate::cast_markers;
use crate::pg::batch_function::BatchFunction;
use crate::pg::scalar::{Call, Cell, RowFunction, bool, float, int, text};
use crate::pg::time::infinity::check_finite;
use crate::to_numbers;
use syntax::pgtype::PgType;

/// Returns TDengine's versions of the functions that PostgreSQL also has, and the helpers for TDengine's casts.
pub(crate) fn functions() -> Vec<ScalarUDF> {
    let scalars = [
        RowFunction::new("__log", "f?f", PgType::FLOAT8, |_, args| {
            let number = float(&args[0])?;
            Ok(finite_or_null(match args.get(1).map(float).transpose()? {
                Some(10.0) => number.log10(),
                Some(base) if base > 0.0 => number.log2() / base.log2(),
                Some(_) => f64::NAN,
                None => number.ln(),
            }))
        }),
        RowFunction::new("__sqrt", "f", PgType::FLOAT8, |_, args| Ok(finite_or_null(float(&args[0])?.sqrt()))),
        RowFunction::new("__asin", "f", PgType::FLOAT8, |_, args| Ok(finite_or_null(float(&args[0])?.asin()))),
        RowFunction::new("__acos", "f", PgType::FLOAT8, |_, args| Ok(finite_or_null(float(&args[0])?.acos()))),
        RowFunction::new("__exp", "f", PgType::FLOAT8, |_, args| Ok(finite_or_null(float(&args[0])?.exp()))),
        RowFunction::new("__pow", "ff", PgType::FLOAT8, |_, args| {
            Ok(finite_or_null(float(&args[0])?.powf(float(&args[1])?)))
        }),
        RowFunction::new("__substr", "ti?i", PgType::TEXT, |_, args| take_substring(args, i64::MIN)),
        RowFunction::new("__substr_clamped", "ti?i", PgType::TEXT, |_, args| take_substring(args, 0)),
        RowFunction::new("__first_byte", "t", PgType::INT4, |_, args| {
            Ok(Cell::Int(text(&args[0])?.bytes().next().map_or(0, i64::from)))
        }),
        RowFunction::new("__nchar_bytes", "t", PgType::INT4, |_, args| {
            Ok(Cell::Int(4 * text(&args[0])?.chars().count() as i64))
        }),
        RowFunction::new("__trim", "ttbb", PgType::TEXT, |_, args| {
            let rest = text(&args[0])?;
            let part = text(&args[1])?;
            let rest = if bool(&args[2]) { rest.trim_start_matches(part) } else { rest };
            Ok(if bool(&args[3]) { rest.trim_end_matches(part) } else { rest }.to_owned().into())
        }),
    ];

    let batch_functions = [
        as_double(),
        BatchFunction::udf(
            "__wrapped",
            |args| cast_result_field(args, 3, DataType::Int64),
            |_, args, _, _| wrap_to_range(args),
        ),
        // Returns the list, or NULL if any of its elements is NULL.
        BatchFunction::udf("__complete", list_type, |_, args, _, _| {
            let has_nulls = args[0].as_list::<i32>().iter().map(|list| list.map(|list| list.logical_null_count() > 0));
            Ok(nullif(&args[0], &has_nulls.collect::<BooleanArray>())?)
        }),
    ];

    let markers =
        cast_markers::ALL.map(|name| BatchFunction::udf(name, operand_type, |_, args, _, _| Ok(Arc::clone(&args[0]))));
    scalars.into_iter().map(RowFunction::udf).chain(batch_functions).chain(markers).collect()
}

/// Returns the function that converts a value to a double leniently, as TDengine does. A string is never rejected:
/// `'12abc'` gives 12, and `'abc'` gives 0.
pub fn as_double() -> ScalarUDF {
    BatchFunction::udf(
        "__double",
        |args| cast_result_field(args, 1, DataType::Float64),
        |_, args, _, _| Ok(Arc::new(to_doubles(&args[0])?)),
    )
}

/// Returns the function that converts a string to a decimal leniently, as TDengine does: `'12abc'` gives 12. Unlike
/// [`as_double`], it keeps every digit of a 64-bit integer.
pub fn as_decimal() -> ScalarUDF {
    const TYPE: DataType = DataType::Decimal128(38, 17);
    const ONE: i128 = 10_i128.pow(17);
    BatchFunction::udf(
        "__decimal",
        |args| cast_result_field(args, 1, TYPE),
        |_, args, _, _| {
            let integers: Vec<Option<i128>> = parse_leading_numbers(&args[0])?;
            let scale = |(integer, double): (Option<i128>, Option<f64>)| {
                let integer = integer?;
                let double = double?.clamp(-1e20, 1e20);
                Some(if integer as f64 == double {
                    integer * ONE
                } else {
                    double as i128 * ONE + (double.fract() * ONE as f64) as i128
                })
            };
            let decimals: Decimal128Array = integers.into_iter().zip(&to_doubles(&args[0])?).map(scale).collect();
            Ok(Arc::new(decimals.with_data_type(TYPE)))
        },
    )
}

fn finite_or_null(value: f64) -> Cell {
    if value.is_finite() { Cell::Float(value) } else { Cell::Null }
}

/// Implements TDengine's `substr(text, from [, count])`. A negative `from` counts from the end.
///
/// `earliest` matters if `from` points before the start, as in `substr('abc', -5)`. With 0 the result is `'abc'`, and
/// with `i64::MIN` it is empty.
fn take_substring(args: &[Cell], earliest: i64) -> Result<Cell> {
    let text = text(&args[0])?;
    let from = int(&args[1])?;
    let count = args.get(2).map_or(Ok(i64::MAX), int)?;
    let before = if from < 0 { (text.chars().count() as i64 + from).max(earliest) } else { from - 1 };
    let before = usize::try_from(before).unwrap_or(usize::MAX);
    let count = usize::try_from(count).unwrap_or(0);
    Ok(text.chars().skip(before).take(count).collect::<String>().into())
}

fn operand_type(args: &[FieldRef]) -> Result<FieldRef> {
    let [operand] = args else { return plan_err!("a cast requires exactly one operand") };
    Ok(Arc::clone(operand))
}

fn cast_result_field(args: &[FieldRef], count: usize, returns: DataType) -> Result<FieldRef> {
    if args.len() != count || args[0].data_type().is_nested() {
        return plan_err!("only a number, string, boolean or timestamp can be cast to a number");
    }
    Ok(Arc::new(Field::new("cast", returns, true)))
}

fn list_type(args: &[FieldRef]) -> Result<FieldRef> {
    match args {
        [list] if matches!(list.data_type(), DataType::List(_)) => {
            Ok(Arc::new(list.as_ref().clone().with_nullable(true)))
        }
        _ => plan_err!("function requires an array argument"),
    }
}

/// Parses the number at the start of each string. A string without one yields 0.
fn parse_leading_numbers<T: std::str::FromStr + Default, A: FromIterator<Option<T>>>(texts: &ArrayRef) -> Result<A> {
    /// The number of bytes at the start of a string that are examined for a number. This is enough for any double.
    const LENGTH_MAX: usize = 400;
    let read = |text: &str| {
        let text = text.trim_start();
        let length = text.bytes().take(LENGTH_MAX).take_while(|byte| b"+-.eE0123456789".contains(byte)).count();
        (1..=length).rev().find_map(|end| text[..end].parse().ok()).unwrap_or_default()
    };
    Ok(cast(texts, &DataType::Utf8)?.as_string::<i32>().iter().map(|text| text.map(read)).collect())
}

fn to_doubles(values: &ArrayRef) -> Result<Float64Array> {
    check_finite(values)?;
    if values.data_type().is_string() { parse_leading_numbers::<f64, _>(values) } else { to_numbers(values) }
}

/// Implements `__wrapped(value, least, greatest)`, TDengine's cast to the integer type with that range. It drops the
/// fraction and wraps around on overflow: for -128 to 127, 130 becomes -126. The size of the range must be a power of
/// two.
fn wrap_to_range(args: &[ArrayRef]) -> Result<ArrayRef> {
    check_finite(&args[0])?;
    let integers: Int64Array = match args[0].data_type() {
        data_type if data_type.is_string() => {
            let wide: Vec<Option<i128>> = parse_leading_numbers(&args[0])?;
            wide.into_iter().map(|value| value.map(|value| value as i64)).collect()
        }
        data_type if data_type.is_floating() => to_numbers::<Float64Type>(&args[0])?.unary(|value| value as i64),
        DataType::UInt64 => to_numbers::<UInt64Type>(&args[0])?.unary(u64::cast_signed),
        _ => to_numbers(&args[0])?,
    };
    let [least, greatest] =
        [1, 2].map(|at| to_numbers::<Int64Type>(&args[at]).map(|ends| ends.iter().next().flatten()));
    let least = least?.unwrap_or(i64::MIN);
    let greatest = greatest?.unwrap_or(i64::MAX);
    let mask = greatest.wrapping_sub(least);
    Ok(Arc::new(integers.unary::<_, Int64Type>(|value| (value.wrapping_sub(least) & mask).wrapping_add(least))))
}

/// Returns the function that converts text to a timestamp as TDengine does: text that is no time gives NULL. The result
/// has microseconds, unless `unit` is finer.
pub fn as_timestamp(unit: TimeUnit) -> ScalarUDF {
    match unit {
        TimeUnit::Nanosecond => BatchFunction::udf(
            "__timestamp_ns",
            |args| cast_result_field(args, 1, model::DataType::Timestamp.arrow(Precision::Nano)),
            |call, args, _, _| parse_times(call, &args[0], Precision::Nano),
        ),
        _ => BatchFunction::udf(
            "__timestamp",
            |args| cast_result_field(args, 1, model::DataType::Timestamp.arrow(Precision::Micro)),
            |call, args, _, _| parse_times(call, &args[0], Precision::Micro),
        ),
    }
}

fn parse_times(call: &Call<'_>, texts: &ArrayRef, precision: Precision) -> Result<ArrayRef> {
    let context =
        syntax::literal::LiteralContext::new(call.zone()?, call.session.map_or(0, |session| session.now_us * 1000));
    // Digits alone would be read as ticks, whose unit is not known here.
    let parse = |text: &str| {
        syntax::literal::parse_timestamp(text, precision, &context).ok().filter(|ticks| text.parse() != Ok(*ticks))
    };
    let ticks: Int64Array = cast(texts, &DataType::Utf8)?.as_string::<i32>().iter().map(|text| parse(text?)).collect();
    Ok(cast(&ticks, &model::DataType::Timestamp.arrow(precision))?)
}
