//! The types that the elements of an array column can have.

use serde::{Deserialize, Serialize};

use super::{DataType, IntervalFields};

macro_rules! element_types {
    ($($name:ident $(($($field:ident: $type:ty),+))?;)+) => {
        /// The element type of an array. It repeats variants of [`DataType`], which cannot contain itself and be
        /// `Copy`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub enum ElementType {
            $(#[doc = concat!("[`DataType::", stringify!($name), "`].")] $name $(($($type),+))?,)+
        }

        impl ElementType {
            /// Returns `None` if arrays of `data_type` are not supported.
            #[must_use]
            pub const fn new(data_type: DataType) -> Option<Self> {
                match data_type {
                    $(DataType::$name $(($($field),+))? => Some(Self::$name $(($($field),+))?),)+
                    DataType::UnsizedFloat => Some(Self::Double),
                    _ => None,
                }
            }

            /// Returns the type of a column that holds one element in each row.
            #[must_use]
            pub const fn data_type(self) -> DataType {
                match self {
                    $(Self::$name $(($($field),+))? => DataType::$name $(($($field),+))?,)+
                }
            }
        }
    };
}

// The order is stored. Add types only at the end.
element_types! {
    Bool;
    SmallInt;
    Int;
    BigInt;
    Float;
    Double;
    Decimal(precision: u8, scale: i8);
    Text;
    CharacterVarying(length: u32);
    Char(length: u32);
    Varbinary(length: u32);
    Json;
    Jsonb;
    Uuid;
    Date;
    Time(digits: Option<u8>);
    Interval(fields: IntervalFields, digits: Option<u8>);
    TimestampTz(digits: Option<u8>);
    LocalTimestamp(digits: Option<u8>);
}
