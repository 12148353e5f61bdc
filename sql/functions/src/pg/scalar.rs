//! A framework for scalar functions that work one row at a time. A function is written as a function pointer over
//! [`Cell`]s, and this module handles coercion, NULLs and arrays.
//!
//! Each parameter is declared with one letter:
//!
//! - `t` is text, `i` is int8, `f` is float8 and `b` is bool.
//! - `z` is timestamptz and `s` is timestamp, both in microseconds. `d` is date, in days.
//! - `k` is like `z`, but also accepts a tick count, which the planner converts to a timestamp.
//! - `a` is any type, passed as PostgreSQL's text form. `o` is like `a`, but passes OIDs as numbers.
//!
//! Parameters after `?` are optional. A trailing `*` lets the last parameter repeat.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{
    DataType, Date32Type, Field, FieldRef, Float64Type, Int64Type, TimeUnit, TimestampMicrosecondType,
};
use datafusion::common::{DataFusionError, Result, ScalarValue, exec_err, plan_err};
use datafusion::config::ConfigOptions;
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use crate::floats;
pub(crate) use sql_context::catalogs::rows::Cell;
use sql_context::catalogs::rows::build_array;
use sql_context::catalogs::{CatalogContext, SessionExtension, relations};
use sql_context::error::to_datafusion;
use sql_context::memory::query_context::check_cancelled;
use syntax::pgtype::PgType;
use syntax::pgvalue::TimeZone;

/// The context of a function call: everything it needs besides the argument values.
pub(crate) struct Call<'a> {
    /// The session's catalog context, or `None` if the query was planned without a session.
    pub(crate) session: Option<&'a Arc<CatalogContext>>,
    /// DataFusion's configuration for this query, which includes the session's time zone.
    pub(crate) options: &'a ConfigOptions,
    /// The Arrow field (type and metadata) of each argument of the call.
    pub(crate) fields: &'a [FieldRef],
}

impl<'a> Call<'a> {
    pub(crate) fn from_args(args: &'a ScalarFunctionArgs) -> Self {
        Self { session: session(&args.config_options), options: &args.config_options, fields: &args.arg_fields }
    }

    /// Returns the session's context, or an internal error if the query was planned without a session.
    pub(crate) fn context(&self) -> Result<&Arc<CatalogContext>> {
        self.session.ok_or_else(|| DataFusionError::Internal("function needs a session, but the query has none".into()))
    }

    /// Returns the session's time zone.
    pub(crate) fn zone(&self) -> Result<TimeZone> {
        zone(self.options)
    }
}

/// Returns the session's time zone from the query's options.
pub fn zone(options: &ConfigOptions) -> Result<TimeZone> {
    match &options.execution.time_zone {
        Some(name) => TimeZone::from_arrow_name(name).map_err(to_datafusion),
        None => Ok(TimeZone::UTC),
    }
}

/// Returns the session's context from the query's options, if it has one.
pub(crate) fn session(options: &ConfigOptions) -> Option<&Arc<CatalogContext>> {
    options.extensions.get::<SessionExtension>()?.0.as_ref()
}

/// The implementation of a function, which computes one row's result from that row's arguments.
pub(crate) type Body = fn(&Call<'_>, &[Cell]) -> Result<Cell>;

/// A PostgreSQL scalar function that evaluates a [`Body`] for each row.
#[derive(Clone)]
pub(crate) struct RowFunction {
    name: &'static str,
    aliases: Vec<String>,
    parameters: &'static str,
    returns: PgType,
    body: Body,
    strict: bool,
    signature: Signature,
}

impl RowFunction {
    /// Creates a function that is strict (it returns NULL if any argument is NULL) and stable (equal arguments give
    /// equal results within one statement).
    pub(crate) fn new(name: &'static str, parameters: &'static str, returns: PgType, body: Body) -> Self {
        let signature = Signature::user_defined(Volatility::Stable);
        Self { name, aliases: Vec::new(), parameters, returns, body, strict: true, signature }
    }

    /// Makes the function non-strict, so that its body is also called for NULL arguments.
    pub(crate) fn non_strict(mut self) -> Self {
        self.strict = false;
        self
    }

    /// Makes the function volatile, so that it is evaluated again for every row.
    pub(crate) fn volatile(mut self) -> Self {
        self.signature = Signature::user_defined(Volatility::Volatile);
        self
    }

    /// Sets the other names by which the function can be called.
    pub(crate) fn aliased_as(mut self, aliases: &[&str]) -> Self {
        self.aliases = aliases.iter().map(|&alias| alias.to_owned()).collect();
        self
    }

    /// Converts the function into a DataFusion UDF that can be registered.
    pub(crate) fn udf(self) -> ScalarUDF {
        ScalarUDF::from(self)
    }

    /// Returns the expected type of each argument in a call with `count` arguments, as a letter such as `t` for text or
    /// `i` for integer. Returns `None` if the function does not accept that many.
    fn parameter_codes(&self, count: usize) -> Option<Vec<char>> {
        let least = self.parameters.find('?').unwrap_or(self.parameters.trim_end_matches('*').len());
        let repeats = self.parameters.ends_with('*');
        let mut letters: Vec<char> = self.parameters.chars().filter(|c| !matches!(c, '?' | '*')).collect();
        if repeats {
            let last = *letters.last()?;
            while letters.len() < count {
                letters.push(last);
            }
        }
        let least = if repeats && !self.parameters.contains('?') { least - 1 } else { least };
        (least..=letters.len()).contains(&count).then(|| letters[..count].to_vec())
    }
}

impl std::fmt::Debug for RowFunction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

crate::identify_by!(RowFunction, |function| function.name);

impl ScalarUDFImpl for RowFunction {
    fn name(&self) -> &str {
        self.name
    }

    fn aliases(&self) -> &[String] {
        &self.aliases
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.returns.arrow())
    }

    fn return_field_from_args(&self, _: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(Arc::new(relations::field(self.name, self.returns, true)))
    }

    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        let Some(letters) = self.parameter_codes(given.len()) else {
            return plan_err!("function {}() does not take {} arguments", self.name, given.len());
        };
        let coerce = |(letter, given): (char, &DataType)| match coerce_parameter(letter, given) {
            Some(coerced) => Ok(coerced),
            None => plan_err!("function {}() does not take an argument of type {given}", self.name),
        };
        letters.into_iter().zip(given).map(coerce).collect()
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let call = Call::from_args(&args);
        let letters = self.parameter_codes(args.args.len()).unwrap_or_default();
        let scalar = args.args.iter().all(|arg| matches!(arg, ColumnarValue::Scalar(_)));
        let count = if scalar && self.signature.volatility != Volatility::Volatile { 1 } else { args.number_rows };
        let to_array = |(arg, letter): (&ColumnarValue, &char)| match letter {
            'f' => floats::cast_nearest(&arg.to_array(1)?, &DataType::Float64),
            _ => arg.to_array(1),
        };
        let arrays = args.args.iter().zip(&letters).map(to_array).collect::<Result<Vec<_>>>()?;
        let mut results = Vec::with_capacity(count);
        let mut cells = vec![Cell::Null; arrays.len()];
        for row in 0..count {
            check_cancelled()?;
            for ((cell, array), (letter, field)) in
                cells.iter_mut().zip(&arrays).zip(letters.iter().zip(&args.arg_fields))
            {
                match cell {
                    // A constant has one row, and keeps its cell.
                    _ if row >= array.len() => {}
                    Cell::Text(text) if *letter == 't' && array.is_valid(row) => {
                        array.as_string::<i32>().value(row).clone_into(text)
                    }
                    _ => *cell = read_argument(&call, *letter, array, field, row)?,
                }
            }
            let null = self.strict && cells.contains(&Cell::Null);
            results.push(if null { Cell::Null } else { (self.body)(&call, &cells)? });
        }
        let array = build_array(&args.return_field, &results).map_err(to_datafusion)?;
        if scalar && count == 1 {
            return Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&array, 0)?));
        }
        Ok(ColumnarValue::Array(array))
    }
}

/// Returns the Arrow type to which an argument of type `given` must be cast. `letter` is the parameter's declared type,
/// such as `i` for integer. Returns `None` if the parameter does not accept `given`.
fn coerce_parameter(letter: char, given: &DataType) -> Option<DataType> {
    let text = matches!(given, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View | DataType::Null);
    let fits = match letter {
        'i' => given.is_integer(),
        'f' => given.is_numeric(),
        'b' => *given == DataType::Boolean,
        'z' | 's' | 'd' => given.is_temporal(),
        'k' => given.is_temporal() || given.is_integer(),
        _ => true,
    };
    (fits || text).then(|| parameter_type(letter, given))
}

fn parameter_type(letter: char, given: &DataType) -> DataType {
    match letter {
        't' => DataType::Utf8,
        'i' => DataType::Int64,
        // A numeric is converted in the call, since Arrow's cast may miss the nearest double.
        'f' if !given.is_decimal() => DataType::Float64,
        'b' => DataType::Boolean,
        'z' | 'k' => DataType::Timestamp(TimeUnit::Microsecond, Some(Arc::from("UTC"))),
        's' => DataType::Timestamp(TimeUnit::Microsecond, None),
        'd' => DataType::Date32,
        _ if *given == DataType::Null => DataType::Utf8,
        _ => given.clone(),
    }
}

fn read_argument(call: &Call<'_>, letter: char, array: &ArrayRef, field: &Field, row: usize) -> Result<Cell> {
    if array.is_null(row) {
        return Ok(Cell::Null);
    }
    Ok(match letter {
        't' => Cell::Text(array.as_string::<i32>().value(row).to_owned()),
        'i' => Cell::Int(array.as_primitive::<Int64Type>().value(row)),
        'f' => Cell::Float(array.as_primitive::<Float64Type>().value(row)),
        'b' => Cell::Bool(array.as_boolean().value(row)),
        'z' | 'k' | 's' => Cell::Int(array.as_primitive::<TimestampMicrosecondType>().value(row)),
        'o' if array.data_type().is_integer() => {
            let number = arrow::compute::cast(&array.slice(row, 1), &DataType::Int64)?;
            Cell::Text(number.as_primitive::<Int64Type>().value(0).to_string())
        }
        'd' => Cell::Int(i64::from(array.as_primitive::<Date32Type>().value(row))),
        _ => super::casts::text::value_to_text(call, array, field, row)?.map_or(Cell::Null, Cell::Text),
    })
}

/// Returns the value of a text argument (parameter code `t` or `a`).
pub(crate) fn text(cell: &Cell) -> Result<&str> {
    match cell {
        Cell::Text(text) => Ok(text),
        other => exec_err!("expected a text argument, but found {other:?}"),
    }
}

/// Returns the value of an integer, timestamp or date argument (parameter code `i`, `z`, `s` or `d`).
pub(crate) fn int(cell: &Cell) -> Result<i64> {
    match cell {
        Cell::Int(value) => Ok(*value),
        other => exec_err!("expected an integer argument, but found {other:?}"),
    }
}

/// Returns an integer argument as an OID. A value out of range becomes an OID that no object has.
pub(crate) fn oid(cell: &Cell) -> Result<u32> {
    Ok(u32::try_from(int(cell)?).unwrap_or(u32::MAX))
}

/// Returns the value of a float8 argument (parameter code `f`).
pub(crate) fn float(cell: &Cell) -> Result<f64> {
    match cell {
        Cell::Float(value) => Ok(*value),
        other => exec_err!("expected a floating-point argument, but found {other:?}"),
    }
}

/// Returns the value of a boolean argument (parameter code `b`).
pub(crate) fn bool(cell: &Cell) -> bool {
    *cell == Cell::Bool(true)
}
