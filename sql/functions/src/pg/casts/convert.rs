//! Casts for which Arrow's result differs from PostgreSQL's: to an integer (by rounding), to the nearest float, in the
//! session's time zone, and from text that is not a literal.
//!
//! The planner substitutes these functions for casts. They cannot be called by name from SQL.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, ListArray, StructArray};
use arrow::compute::{CastOptions, cast, cast_with_options};
use arrow::datatypes::{DataType, Field, FieldRef, Float32Type, Float64Type, Int64Type, TimeUnit, i256};
use datafusion::common::utils::{base_type, list_ndims};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::error::DataFusionError;
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use model::error;

use crate::pg::numeric::to_unscaled;
use crate::pg::scalar::Call;
use crate::pg::time::datetime_ops::to_intervals;
use crate::pg::time::infinity;
use crate::pg::time::nanos::round_to_micros;
use crate::{floats, invoke_on_arrays};
use sql_context::catalogs::relations;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::numeric::{self, NumericShape};
use syntax::pgvalue::{decode, scalar_type_name};

/// A scalar function that casts its argument to one PostgreSQL type.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Conversion {
    to: PgType,
    arrow: DataType,
    signature: Signature,
}

/// Returns an expression that casts `expr` to the PostgreSQL type `to`, represented by the Arrow type `arrow`.
pub fn conversion(expr: Expr, to: PgType, arrow: DataType) -> Expr {
    let function = ScalarUDF::from(Conversion::new(to, arrow));
    Expr::ScalarFunction(ScalarFunction::new_udf(Arc::new(function), vec![expr]))
}

/// Returns whether `function` is a cast built by [`conversion`].
pub fn is_conversion(function: &ScalarUDF) -> bool {
    (function.inner().as_ref() as &dyn std::any::Any).is::<Conversion>()
}

impl ScalarUDFImpl for Conversion {
    fn name(&self) -> &str {
        self.to.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.arrow.clone())
    }

    fn return_field_from_args(&self, _: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let field = relations::field(self.to.name, self.to, true);
        let metadata = field.metadata().clone();
        Ok(Arc::new(Field::new(self.to.name, self.arrow.clone(), true).with_metadata(metadata)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let call = Call::from_args(&args);
        invoke_on_arrays(&args, |arrays, _| self.convert(&call, &arrays[0]))
    }
}

impl Conversion {
    /// Creates a cast to the PostgreSQL type `to`, represented by the Arrow type `arrow`.
    pub(crate) fn new(to: PgType, arrow: DataType) -> Self {
        Self { to, arrow, signature: Signature::any(1, Volatility::Stable) }
    }

    /// Returns the arguments of [`Self::new`].
    pub(crate) fn target(&self) -> (PgType, &DataType) {
        (self.to, &self.arrow)
    }

    /// Casts all values of `array` to the target type.
    pub(crate) fn convert(&self, call: &Call<'_>, array: &ArrayRef) -> Result<ArrayRef> {
        let from = array.data_type();

        // An array is converted through its elements.
        if let (Some(lists), DataType::List(item)) = (array.as_list_opt::<i32>(), &self.arrow) {
            let element = Self::new(PgType::from_oid(self.to.element).unwrap_or(self.to), item.data_type().clone());
            let offsets = lists.offsets().clone();
            let values = element.convert(call, lists.values())?;
            return Ok(Arc::new(ListArray::try_new(Arc::clone(item), offsets, values, lists.nulls().cloned())?));
        }

        // A record only changes the names of its fields, which Arrow's cast would use to match them.
        if let (Some(records), DataType::Struct(fields)) = (array.as_struct_opt(), &self.arrow) {
            let rename =
                |(column, field): (_, &FieldRef)| Self::new(self.to, field.data_type().clone()).convert(call, column);
            let columns = records.columns().iter().zip(fields).map(rename).collect::<Result<_>>()?;
            return Ok(Arc::new(StructArray::try_new_with_length(
                fields.clone(),
                columns,
                records.nulls().cloned(),
                array.len(),
            )?));
        }

        // JSON, UUID and INET values are stored as text, so they must be parsed even if the Arrow types are equal.
        if from.is_null()
            || *from == self.arrow && !matches!(self.to, PgType::JSON | PgType::JSONB | PgType::UUID | PgType::INET)
        {
            return Ok(cast(array, &self.arrow)?);
        }

        // Other values become a type that is stored as text by being printed first.
        if self.arrow.is_string() && !from.is_string() {
            let fields = [Arc::new(Field::new("element", from.clone(), true))];
            let call = Call { fields: &fields, ..*call };
            let texts = crate::pg::arrays::to_text(&call, std::slice::from_ref(array), array.len(), &fields[0])?;
            return self.convert(&call, &texts);
        }
        if from.is_string() {
            return self.parse_text(call, array);
        }

        if self.arrow.is_integer() && from.is_numeric() {
            return self.round_to_integer(array);
        }
        if self.arrow == DataType::Float32 {
            return to_reals(array);
        }
        if self.arrow.is_floating() {
            return floats::cast_nearest(array, &self.arrow);
        }

        match (from, &self.arrow) {
            (DataType::Time32(_) | DataType::Time64(_), DataType::Interval(_)) => {
                let nanos = cast(&cast(array, &DataType::Time64(TimeUnit::Nanosecond))?, &DataType::Int64)?;
                let lengths = cast(&nanos, &DataType::Duration(TimeUnit::Nanosecond))?;
                Ok(Arc::new(to_intervals(&lengths)?))
            }
            (DataType::Interval(_) | DataType::Duration(_), DataType::Time32(_) | DataType::Time64(_)) => {
                const DAY: i64 = 86_400_000_000_000;
                let nanos = to_intervals(array)?.unary::<_, Int64Type>(|interval| interval.nanoseconds.rem_euclid(DAY));
                Ok(cast(&cast(&nanos, &DataType::Time64(TimeUnit::Nanosecond))?, &self.arrow)?)
            }
            (DataType::Duration(_), DataType::Interval(_)) => Ok(Arc::new(to_intervals(array)?)),
            (DataType::Date32 | DataType::Timestamp(..), _) => infinity::cast_in_zone(array, &self.arrow, call.zone()?),
            _ => internal_err!("no conversion from {from} to {}", self.to.name),
        }
    }

    fn parse_text(&self, call: &Call<'_>, array: &ArrayRef) -> Result<ArrayRef> {
        let texts = cast(array, &DataType::Utf8)?;
        let settings = super::text::value_settings(call)?;
        let none = ScalarValue::try_from(&self.arrow)?;
        let parse = |text: Option<&str>| match text {
            None => Ok(none.clone()),
            Some(text) => {
                let mut value = decode(self.to, false, text.as_bytes(), &settings).map_err(to_datafusion)?;
                if matches!(base_type(&self.arrow), DataType::Timestamp(TimeUnit::Microsecond, _)) {
                    round_to_micros(&mut value);
                }
                if list_ndims(&value.data_type()) > list_ndims(&self.arrow) {
                    let error = error!(
                        FeatureNotSupported,
                        "casting non-constant text to a multidimensional array is not supported"
                    );
                    return Err(to_datafusion(error));
                }
                if let DataType::Timestamp(TimeUnit::Nanosecond, _) = self.arrow {
                    return ScalarValue::try_from_array(&infinity::cast(&value.to_array()?, &self.arrow)?, 0);
                }
                value.cast_to(&self.arrow)
            }
        };
        let values = texts.as_string::<i32>().iter().map(parse).collect::<Result<Vec<_>>>()?;
        if values.is_empty() {
            return Ok(arrow::array::new_empty_array(&self.arrow));
        }
        ScalarValue::iter_to_array(values)
    }

    fn out_of_range(&self) -> DataFusionError {
        to_datafusion(error!(NumericValueOutOfRange, "{} out of range", scalar_type_name(self.to)))
    }

    /// Casts numbers to the target integer type. Floats round half to even, and numerics round half away from zero.
    fn round_to_integer(&self, array: &ArrayRef) -> Result<ArrayRef> {
        let whole: ArrayRef = if array.data_type().is_floating() {
            let wide = cast(array, &DataType::Float64)?;
            let round = |value: f64| {
                let rounded = value.round_ties_even();
                // These are the bounds of i64 as doubles. NaN is outside every range.
                let fits = (-9_223_372_036_854_775_808.0..9_223_372_036_854_775_808.0).contains(&rounded);
                if fits { Ok(rounded as i64) } else { Err(self.out_of_range()) }
            };
            let wide = wide.as_primitive::<Float64Type>();
            Arc::new(wide.iter().map(|value| value.map(round).transpose()).collect::<Result<Int64Array>>()?)
        } else if let Some(shape) =
            NumericShape::from_arrow(array.data_type()).filter(|_| !array.data_type().is_integer())
        {
            let round = |value: i256| {
                let whole = numeric::rescale_value(value, shape.scale, 0).and_then(|unscaled| unscaled.to_i128());
                whole.and_then(|unscaled| i64::try_from(unscaled).ok()).ok_or_else(|| self.out_of_range())
            };
            let values = to_unscaled(array)?;
            Arc::new(values.iter().map(|value| value.map(round).transpose()).collect::<Result<Int64Array>>()?)
        } else {
            Arc::clone(array)
        };
        let strict = CastOptions { safe: false, ..CastOptions::default() };
        cast_with_options(&whole, &self.arrow, &strict).map_err(|_| self.out_of_range())
    }
}

/// Casts numbers to reals, and fails if one becomes infinite or zero.
fn to_reals(numbers: &ArrayRef) -> Result<ArrayRef> {
    let reals = floats::cast_nearest(numbers, &DataType::Float32)?;
    let doubles = cast(numbers, &DataType::Float64)?;
    for (real, double) in
        reals.as_primitive::<Float32Type>().iter().flatten().zip(doubles.as_primitive::<Float64Type>().iter().flatten())
    {
        if (real.is_infinite() || real == 0.0) && f64::from(real) != double {
            let fault = if real == 0.0 { "underflow" } else { "overflow" };
            return Err(to_datafusion(error!(NumericValueOutOfRange, "value out of range: {fault}")));
        }
    }
    Ok(reals)
}

#[cfg(test)]
mod tests {
    use arrow::array::{Decimal128Array, Float64Array};

    use super::*;

    fn to_int4() -> Conversion {
        Conversion { to: PgType::INT4, arrow: DataType::Int32, signature: Signature::any(1, Volatility::Stable) }
    }

    fn ints(array: &ArrayRef) -> Vec<i32> {
        array.as_primitive::<arrow::datatypes::Int32Type>().values().to_vec()
    }

    #[test]
    fn doubles_round_half_to_even() {
        let doubles: ArrayRef = Arc::new(Float64Array::from(vec![0.5, 1.5, 2.5, -2.5, 3.4]));
        assert_eq!(ints(&to_int4().round_to_integer(&doubles).expect("they fit")), [0, 2, 2, -2, 3]);
        for wrong in [1e10, f64::NAN, f64::INFINITY, 2_147_483_647.5] {
            let wrong: ArrayRef = Arc::new(Float64Array::from(vec![wrong]));
            assert!(to_int4().round_to_integer(&wrong).is_err());
        }
    }

    #[test]
    fn numerics_round_half_away_from_zero() {
        let numerics = Decimal128Array::from(vec![5, 15, 25, -25, 24]).with_data_type(DataType::Decimal128(5, 1));
        assert_eq!(
            ints(&to_int4().round_to_integer(&(Arc::new(numerics) as ArrayRef)).expect("they fit")),
            [1, 2, 3, -3, 2]
        );
    }
}
