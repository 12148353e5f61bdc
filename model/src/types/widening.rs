//! The order in which the numeric columns of a time series can be widened. Stored rows keep the type in which they were
//! written; see `docs/decisions/0037-widened-columns.md`.

use arrow::array::{Array, AsArray};
use arrow::datatypes::{Int64Type, UInt64Type};

use super::DataType;

/// A double holds every integer up to this magnitude.
pub const EXACT_INTEGER_MAX: i64 = 1 << f64::MANTISSA_DIGITS;

impl DataType {
    /// Returns whether a column of this type can become one of the other numeric type `wider`.
    #[must_use]
    pub fn widens_to(self, wider: Self) -> bool {
        match (self, wider) {
            (Self::Decimal(digits, scale), Self::Decimal(more, new_scale)) => digits < more && scale == new_scale,
            (_, Self::Double) => self == Self::Float || self.is_integer(),
            _ => {
                self.is_integer()
                    && wider.is_integer()
                    && self.length() < wider.length()
                    && (self.is_unsigned() || !wider.is_unsigned())
            }
        }
    }

    /// Returns whether values of this type can be rounded as values of `wider`.
    #[must_use]
    pub const fn may_round_as(self, wider: Self) -> bool {
        matches!((self, wider), (Self::BigInt | Self::UBigInt, Self::Double))
    }

    /// Returns the narrowest type for the values that one column has had in two types. For texts, that is `newer`.
    #[must_use]
    pub fn unify(self, newer: Self) -> Self {
        let holds_both =
            |wide: &Self| [self, newer].iter().all(|data_type| data_type == wide || data_type.widens_to(*wide));
        [newer, self, Self::SmallInt, Self::Int, Self::BigInt, Self::Double]
            .into_iter()
            .find(holds_both)
            .unwrap_or(newer)
    }

    const fn is_unsigned(self) -> bool {
        matches!(self, Self::UTinyInt | Self::USmallInt | Self::UInt | Self::UBigInt)
    }
}

/// Returns whether an array has an integer that a double cannot hold.
#[must_use]
pub fn has_inexact_integer(values: &dyn Array) -> bool {
    let signed = values.as_primitive_opt::<Int64Type>().into_iter().flatten().flatten().map(i128::from);
    let unsigned = values.as_primitive_opt::<UInt64Type>().into_iter().flatten().flatten().map(i128::from);
    signed.chain(unsigned).any(|value| value as f64 as i128 != value)
}

#[cfg(test)]
mod tests {
    use super::DataType::{BigInt, Double, Float, Int, SmallInt, TinyInt, UBigInt, UInt, USmallInt, UTinyInt};

    #[test]
    fn a_unified_type_fits_every_column_that_takes_both() {
        let types = [TinyInt, SmallInt, Int, BigInt, UTinyInt, USmallInt, UInt, UBigInt, Float, Double];
        for (first, second) in types.into_iter().flat_map(|first| types.map(|second| (first, second))) {
            for column in types {
                let fits = |stored: super::DataType| stored == column || stored.widens_to(column);
                assert_eq!(fits(first.unify(second)), fits(first) && fits(second), "{first}, {second} in {column}");
            }
        }
    }
}
