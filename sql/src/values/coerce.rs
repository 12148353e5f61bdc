//! Converts query results to the type of a column, for INSERT … SELECT, UPDATE and tag values.

use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, Decimal256Array, Int64Array, ListArray, StringArray, make_array,
};
use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{
    DataType as Arrow, Date32Type, Decimal128Type, Decimal256Type, Float32Type, Float64Type, Int8Type, Int16Type,
    Int32Type, Int64Type, IntervalMonthDayNanoType, UInt8Type, UInt16Type, UInt32Type, UInt64Type, i256,
};
use datafusion::common::ScalarValue;
use model::schema::Column;
use model::types::interval;
use model::{DataType, Precision, Result, Value, error, fail};

use syntax::insert::CellValue;
use syntax::literal::{self, Literal, LiteralContext, TimestampConverter};
use syntax::pgtype::PgType;
use syntax::pgvalue::numeric::{self, DisplayScale, NumericShape};
use syntax::pgvalue::{self, ValueSettings};

/// Converts `values` to the type of `column`. Ranges and lengths are checked, and nothing is truncated. Text is parsed
/// like a literal.
///
/// # Errors
///
/// `NumericValueOutOfRange`, `StringDataRightTruncation`, `DatatypeMismatch`, or an error from parsing text.
pub(crate) fn coerce(
    values: &ArrayRef,
    column: &Column,
    precision: Precision,
    literal_context: &LiteralContext,
    settings: impl FnOnce() -> ValueSettings,
) -> Result<ArrayRef> {
    let stored_type = column.data_type.arrow(precision);
    if values.data_type() == &Arrow::Null {
        return Ok(datafusion::arrow::array::new_null_array(&stored_type, values.len()));
    }

    let is_text = matches!(values.data_type(), Arrow::Utf8 | Arrow::LargeUtf8 | Arrow::Utf8View);
    if is_text && !column.data_type.is_plain_text() {
        return parse_text(values, column, precision, literal_context);
    }
    if column.data_type.is_timestamp() {
        return convert_timestamps(
            values,
            column,
            TimestampConverter { data_type: column.data_type, precision, context: literal_context },
        );
    }

    // If Arrow has no such cast, the values are printed and then read as literals.
    if !has_direct_cast(values.data_type(), column.data_type, &stored_type) {
        let texts: ArrayRef = Arc::new(assignment_text(values, column, &Arc::new(settings()))?);
        return parse_text(&texts, column, precision, literal_context);
    }
    if values.data_type() == &stored_type && !column.data_type.is_text() {
        return Ok(values.clone());
    }

    let strict = CastOptions { safe: false, ..CastOptions::default() };
    let rounded = round_for_column(values, &stored_type)?;
    if column.data_type == DataType::NUMERIC {
        check_digits(&rounded)?;
    }
    // Arrow checks the range of a 128-bit decimal, but keeps only the low 64 bits of a wider one.
    let narrowed = match rounded.data_type() {
        Arrow::Decimal256(..) if stored_type.is_integer() => {
            cast_with_options(&rounded, &Arrow::Decimal128(38, 0), &strict)
        }
        _ => Ok(rounded),
    };
    let cast = narrowed
        .and_then(|values| cast_with_options(&values, &stored_type, &strict))
        .ok()
        .filter(|cast| !has_overflowed(values, cast))
        .ok_or_else(|| {
            error!(
                NumericValueOutOfRange,
                "value out of range for column \"{}\" of type {}", column.name, column.data_type
            )
        })?;

    match check_length(&cast, column) {
        // The excess may be only spaces, which are dropped as in a literal.
        Err(_) if matches!(column.data_type, DataType::CharacterVarying(_)) => {
            parse_text(&cast, column, precision, literal_context)
        }
        checked => checked.map(|()| cast),
    }
}

/// Returns whether a finite value has become an infinite `real`.
fn has_overflowed(values: &ArrayRef, cast: &ArrayRef) -> bool {
    let was_finite =
        |row: usize| values.as_primitive_opt::<Float64Type>().is_none_or(|doubles| doubles.value(row).is_finite());
    cast.as_primitive_opt::<Float32Type>().is_some_and(|reals| {
        reals.iter().enumerate().any(|(row, real)| real.is_some_and(f32::is_infinite) && was_finite(row))
    })
}

/// Rounds floats and numerics for an integer or numeric column, as PostgreSQL's assignment casts do.
fn round_for_column(values: &ArrayRef, to: &Arrow) -> Result<ArrayRef> {
    if values.data_type().is_decimal() && to.is_integer() {
        // Numerics round half away from zero.
        return datafusion::arrow::compute::cast(values, &Arrow::Decimal256(76, 0)).map_err(model::Error::internal);
    }
    if values.data_type().is_decimal() && to.is_floating() {
        return sql_functions::floats::cast_nearest(values, to).map_err(model::Error::internal);
    }
    if !values.data_type().is_floating() || !(to.is_integer() || to.is_decimal()) {
        return Ok(values.clone());
    }
    let wide = datafusion::arrow::compute::cast(values, &Arrow::Float64).map_err(model::Error::internal)?;
    if to.is_decimal() {
        // Keep only as many digits as the float type represents reliably.
        let is_single_precision = *values.data_type() != Arrow::Float64;
        let out_of_range = || error!(NumericValueOutOfRange, "numeric field overflow");
        let exact = |x: f64| numeric::from_float(x, is_single_precision).ok_or_else(out_of_range);
        let decimals: Decimal256Array = wide.as_primitive::<Float64Type>().try_unary(exact)?;
        let strict = CastOptions { safe: false, ..CastOptions::default() };
        let decimals = decimals.with_data_type(NumericShape::VARIABLE.arrow());
        return cast_with_options(&decimals, to, &strict).map_err(|_| out_of_range());
    }
    Ok(Arc::new(wide.as_primitive::<Float64Type>().unary::<_, Float64Type>(f64::round_ties_even)))
}

/// Rejects values with more decimal places than a column declared as just `NUMERIC` can store. Results of a division
/// are exempt, because they are already inexact.
fn check_digits(values: &ArrayRef) -> Result<()> {
    let (Arrow::Decimal128(_, scale) | Arrow::Decimal256(_, scale)) = values.data_type() else { return Ok(()) };
    let DataType::Decimal(_, kept) = DataType::NUMERIC else { return Ok(()) };
    if *scale <= kept || matches!(numeric::display_scale(values.data_type()), DisplayScale::Quotient(_)) {
        return Ok(());
    }
    let wide =
        datafusion::arrow::compute::cast(values, &Arrow::Decimal256(76, *scale)).map_err(model::Error::internal)?;
    let beyond = numeric::power_of_ten((scale - kept).unsigned_abs().into()).unwrap_or(i256::ONE);
    let is_cut = |value: i256| value.checked_rem(beyond).is_none_or(|rest| rest != i256::ZERO);
    if wide.as_primitive::<Decimal256Type>().iter().flatten().any(is_cut) {
        return Err(literal::scale_overflow());
    }
    Ok(())
}

/// Converts a number or boolean for a column of another type, as PostgreSQL's assignment casts do. Returns `None` if it
/// needs no special conversion.
///
/// # Errors
///
/// `NumericValueOutOfRange`.
pub(crate) fn assignment_cast(value: &ScalarValue, column: &Column) -> Result<Option<CellValue>> {
    let out_of_range = || {
        let name = &column.name;
        let data_type = column.data_type;
        error!(NumericValueOutOfRange, "value out of range for column \"{name}\" of type {data_type}")
    };

    let stored_type = column.data_type.arrow(Precision::Milli);
    let text = |text: String| Ok(Some(CellValue::Text(text.into_bytes())));

    if column.data_type == DataType::WideNumeric && value.data_type().is_numeric() && !value.is_null() {
        let values = value.to_array().map_err(model::Error::internal)?;
        return text(assignment_text(&values, column, &Arc::default())?.value(0).to_owned());
    }
    // For values that are already inexact: quotients, and floats, of which only the reliable digits are kept.
    let rounded = |value: i256, from: i8, to: i8| {
        let value = numeric::rescale_value(value, from.unsigned_abs(), to.unsigned_abs()).and_then(i256::to_i128);
        Ok(Some(CellValue::Value(Value::Decimal(value.ok_or_else(out_of_range)?))))
    };

    let float = match value {
        ScalarValue::Float32(Some(x)) => Some(f64::from(*x)),
        ScalarValue::Float64(Some(x)) => Some(*x),
        _ => None,
    };
    if let Some(x) = float {
        return match (column.data_type, &stored_type) {
            (DataType::Float, _) if x.is_finite() && !(x as f32).is_finite() => Err(out_of_range()),
            (DataType::Float | DataType::Double, _) => Ok(Some(CellValue::Value(Value::Float(x)))),
            (DataType::Decimal(_, scale), _) => {
                let value = numeric::from_float(x, value.data_type() == Arrow::Float32).ok_or_else(out_of_range)?;
                rounded(value, NumericShape::VARIABLE.scale as i8, scale)
            }
            (_, to) if to.is_integer() => match x.round_ties_even() {
                whole if whole.abs() < 1e30 => Ok(Some(CellValue::Value(Value::Decimal(whole as i128)))),
                _ => Err(out_of_range()),
            },
            _ => Ok(None),
        };
    }

    let digits = match value {
        ScalarValue::Decimal128(Some(digits), _, from) => Some((i256::from_i128(*digits), *from)),
        ScalarValue::Decimal256(Some(digits), _, from) => Some((*digits, *from)),
        _ => None,
    };
    if let (Some((digits, from)), DataType::Decimal(_, scale)) = (digits, column.data_type) {
        // A computed value has at least sixteen significant digits, like PostgreSQL's quotients.
        let has_enough_digits = i16::from(numeric::count_digits(digits)) - i16::from(from - scale) >= 16;
        if from > scale
            && (has_enough_digits || matches!(numeric::display_scale(&value.data_type()), DisplayScale::Quotient(_)))
        {
            return rounded(digits, from, scale);
        }
    }

    match value {
        ScalarValue::Boolean(Some(flag)) if column.data_type.is_plain_text() => text(flag.to_string()),
        ScalarValue::Decimal128(..) | ScalarValue::Decimal256(..) if stored_type.is_integer() => {
            // Numerics round half away from zero.
            let whole = value.cast_to(&Arrow::Decimal256(76, 0)).map_err(model::Error::internal)?;
            match whole {
                ScalarValue::Decimal256(Some(whole), ..) => {
                    let whole = whole.to_i128().ok_or_else(out_of_range)?;
                    Ok(Some(CellValue::Value(Value::Decimal(whole))))
                }
                _ => Ok(None),
            }
        }
        ScalarValue::Int16(Some(_)) | ScalarValue::Int32(Some(_)) | ScalarValue::Int64(Some(_))
            if stored_type.is_floating() || stored_type.is_decimal() || column.data_type.is_plain_text() =>
        {
            text(value.to_string())
        }
        _ => Ok(None),
    }
}

/// Returns whether Arrow can cast values of type `from` for a column whose type is `data_type`, stored as `to`.
fn has_direct_cast(from: &Arrow, data_type: DataType, to: &Arrow) -> bool {
    let binary = |arrow_type: &Arrow| matches!(arrow_type, Arrow::Binary | Arrow::LargeBinary | Arrow::BinaryView);
    !matches!(data_type, DataType::Array(_) | DataType::WideNumeric | DataType::Interval(..) | DataType::Time(Some(_)))
        && (from == to
            || (from.is_numeric() && to.is_numeric())
            || (binary(from) && binary(to))
            || (from.is_string() && to.is_string()))
}

/// Returns whether values of type `from` can be assigned to a column of type `to`.
fn has_assignment_cast(from: &Arrow, to: DataType) -> bool {
    let stored = to.arrow(Precision::Micro);
    match (from, to) {
        (Arrow::List(item), DataType::Array(element)) => {
            has_assignment_cast(&datafusion::common::utils::base_type(item.data_type()), element.data_type())
        }
        (Arrow::Null, _) | (_, DataType::Char(_)) => true,
        (from, DataType::WideNumeric) if from.is_numeric() => true,
        (Arrow::Timestamp(..) | Arrow::Date32, model::timestamp_types!() | DataType::Date) => true,
        (Arrow::Timestamp(..) | Arrow::Time32(_) | Arrow::Time64(_), DataType::Time(_)) => true,
        (Arrow::Interval(_) | Arrow::Duration(_) | Arrow::Time32(_) | Arrow::Time64(_), DataType::Interval(..)) => true,
        _ => from.is_string() || to.is_plain_text() || has_direct_cast(from, to, &stored),
    }
}

/// Returns the text that, read as a literal of `column`, gives the result of PostgreSQL's assignment cast.
///
/// # Errors
///
/// `DatatypeMismatch` if there is no such cast.
pub(crate) fn assignment_text(
    values: &ArrayRef,
    column: &Column,
    settings: &Arc<ValueSettings>,
) -> Result<StringArray> {
    if !has_assignment_cast(values.data_type(), column.data_type) {
        return Err(type_mismatch(values, column));
    }

    let convert = |values: &ArrayRef, to: DataType| match values.data_type() {
        // The cast gives `true`, whereas clients receive `t`.
        Arrow::Boolean => datafusion::arrow::compute::cast(values, &Arrow::Utf8).map_err(model::Error::internal),
        // A quotient is already inexact, so it is rounded to fit.
        from if matches!(to, DataType::NUMERIC | DataType::WideNumeric)
            && from.is_decimal()
            && matches!(numeric::display_scale(from), DisplayScale::Quotient(_)) =>
        {
            cast_with_options(
                values,
                &to.query_arrow(Precision::Micro),
                &CastOptions { safe: false, ..CastOptions::default() },
            )
            .map_err(|_| error!(NumericValueOutOfRange, "numeric field overflow"))
        }
        _ => round_for_column(values, &to.query_arrow(Precision::Micro)),
    };

    let values: ArrayRef = match (values.as_list_opt::<i32>(), column.data_type) {
        (Some(lists), DataType::Array(element)) => {
            let elements = convert(lists.values(), element.data_type())?;
            let item =
                Arc::new(datafusion::arrow::datatypes::Field::new_list_field(elements.data_type().clone(), true));
            Arc::new(ListArray::new(item, lists.offsets().clone(), elements, lists.nulls().cloned()))
        }
        _ => convert(values, column.data_type)?,
    };

    // Only text columns show the session's styles. Other types need text that loses no digits.
    let exact = Arc::new(ValueSettings {
        time_zone: settings.time_zone,
        interval_style: settings.interval_style,
        ..ValueSettings::default()
    });
    pgvalue::column_text(
        &values,
        PgType::from_arrow(values.data_type()),
        if column.data_type.is_text() { settings } else { &exact },
    )
}

fn type_mismatch(values: &ArrayRef, column: &Column) -> model::Error {
    let name = &column.name;
    let column_type = column.data_type;
    let given = PgType::from_arrow(values.data_type()).name;
    error!(DatatypeMismatch, "column \"{name}\" is of type {column_type} but expression is of type {given}")
        .with_hint("You will need to rewrite or cast the expression.")
}

/// Converts timestamps, dates or ticks of the database's precision for a timestamp column.
fn convert_timestamps(values: &ArrayRef, column: &Column, converter: TimestampConverter<'_>) -> Result<ArrayRef> {
    let to = column.data_type.arrow(converter.precision);
    let cast = |values: &dyn Array, to| datafusion::arrow::compute::cast(values, to).map_err(model::Error::internal);
    if let Some(numbers) = values.as_primitive_opt::<Int64Type>()
        && (column.id == model::ColumnId::KEY || column.data_type != DataType::Timestamp)
    {
        numbers
            .iter()
            .flatten()
            .try_for_each(|ticks| literal::check_epoch_number(ticks, converter.precision, converter.context))?;
    }
    let (unit_nanos, has_zone, infinity) = match values.data_type() {
        from if column.data_type == DataType::Timestamp && *from == to => return Ok(Arc::clone(values)),
        Arrow::Int64 if column.data_type == DataType::Timestamp && converter.precision.ticks_per_number() == 1 => {
            return cast(values, &to);
        }
        Arrow::Timestamp(unit, zone) => (pgvalue::unit_nanos(*unit), zone.is_some(), i64::MAX),
        Arrow::Date32 => (86_400_000_000_000, false, i32::MAX.into()),
        Arrow::Int64 => (converter.precision.number_unit().nanos_per_tick(), true, i64::MAX),
        _ => return Err(type_mismatch(values, column)),
    };
    let convert = |ticks: i64| {
        if !(-infinity..infinity).contains(&ticks) {
            return match values.data_type() {
                Arrow::Int64 => Err(error!(DatetimeFieldOverflow, "timestamp out of range")),
                _ => converter.convert_infinity(ticks < 0),
            };
        }
        converter.convert(i128::from(ticks) * i128::from(unit_nanos), has_zone)
    };
    let ticks: Int64Array = cast(values, &Arrow::Int64)?.as_primitive::<Int64Type>().try_unary(convert)?;
    cast(&ticks, &to)
}

fn parse_text(
    values: &ArrayRef,
    column: &Column,
    precision: Precision,
    literal_context: &LiteralContext,
) -> Result<ArrayRef> {
    let texts = datafusion::arrow::compute::cast(values, &Arrow::Utf8).map_err(model::Error::internal)?;
    let mut builder = literal::ColumnBuilder::for_column(column, precision);
    for text in texts.as_string::<i32>() {
        let literal = text.map_or(Literal::Null, Literal::Text);
        builder.append(literal, literal_context)?;
    }
    Ok(builder.finish().0)
}

fn check_length(values: &ArrayRef, column: &Column) -> Result<()> {
    let (too_long, limit) = match column.data_type {
        DataType::Varchar(n) => (values.as_string::<i32>().iter().flatten().any(|text| text.len() > n as usize), n),
        DataType::NChar(n) | DataType::CharacterVarying(n) => {
            (values.as_string::<i32>().iter().flatten().any(|text| text.chars().count() > n as usize), n)
        }
        DataType::Varbinary(n) | DataType::Geometry(n) => {
            (values.as_binary::<i32>().iter().flatten().any(|bytes| bytes.len() > n as usize), n)
        }
        _ => (false, 0),
    };
    if too_long {
        fail!(
            StringDataRightTruncation,
            "value too long for column \"{}\" of type {} ({limit})",
            column.name,
            column.data_type
        );
    }
    Ok(())
}

/// Converts the element at index `row` of an Arrow array to a [`Value`]. The array must have the Arrow type of a table
/// column.
///
/// # Errors
///
/// `InternalError` if the array's type is not a column type.
pub(crate) fn value_at(values: &ArrayRef, row: usize) -> Result<Value> {
    if values.is_null(row) {
        return Ok(Value::Null);
    }
    macro_rules! int {
        ($type:ty) => {
            Value::Int(i64::from(values.as_primitive::<$type>().value(row)))
        };
    }
    Ok(match values.data_type() {
        Arrow::Boolean => Value::Bool(values.as_boolean().value(row)),
        Arrow::Int8 => int!(Int8Type),
        Arrow::Int16 => int!(Int16Type),
        Arrow::Int32 => int!(Int32Type),
        Arrow::Int64 => int!(Int64Type),
        Arrow::Date32 => int!(Date32Type),
        Arrow::UInt8 => Value::UInt(u64::from(values.as_primitive::<UInt8Type>().value(row))),
        Arrow::UInt16 => Value::UInt(u64::from(values.as_primitive::<UInt16Type>().value(row))),
        Arrow::UInt32 => Value::UInt(u64::from(values.as_primitive::<UInt32Type>().value(row))),
        Arrow::UInt64 => Value::UInt(values.as_primitive::<UInt64Type>().value(row)),
        Arrow::Float32 => Value::Float(f64::from(values.as_primitive::<Float32Type>().value(row))),
        Arrow::Float64 => Value::Float(values.as_primitive::<Float64Type>().value(row)),
        Arrow::Decimal128(..) => Value::Decimal(values.as_primitive::<Decimal128Type>().value(row)),
        Arrow::Utf8 => Value::Text(values.as_string::<i32>().value(row).to_owned()),
        Arrow::Binary => Value::Bytes(values.as_binary::<i32>().value(row).to_vec()),
        Arrow::Interval(_) => {
            Value::Decimal(interval::length_nanos(values.as_primitive::<IntervalMonthDayNanoType>().value(row)))
        }
        Arrow::Time64(_) | Arrow::Timestamp(..) => {
            let ticks = make_array(
                values.to_data().into_builder().data_type(Arrow::Int64).build().map_err(model::Error::internal)?,
            );
            Value::Int(ticks.as_primitive::<Int64Type>().value(row))
        }
        other => fail!(InternalError, "Arrow type {other} is not a column type"),
    })
}
