//! PostgreSQL's types: their OIDs, names and lengths, and the Arrow type that represents each.
//!
//! The PostgreSQL type of an Arrow field follows from its data type, unless the field's metadata overrides it with
//! [`PG_OID`]. The override is needed for types that share an Arrow type with others, such as `name`, `oid`, `regclass`
//! and `json`.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, IntervalUnit, TimeUnit};
use model::types::IntervalFields;
use model::{DataType as ColumnType, Precision};

/// The Arrow field metadata key that holds the OID of the field's PostgreSQL type, in decimal.
pub const PG_OID: &str = "pg.oid";
/// The Arrow field metadata key that holds the type modifier, in decimal.
pub const PG_TYPMOD: &str = "pg.typmod";
/// The names of the fields of the struct that represents a range.
pub const RANGE_FIELDS: [&str; 4] = ["__lower", "__lower_offset", "__upper", "__upper_offset"];

/// A PostgreSQL data type, as described by a row of `pg_type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PgType {
    /// The type's object ID in PostgreSQL (`pg_type.oid`).
    pub oid: u32,
    /// The type's internal name in PostgreSQL (`pg_type.typname`), such as `int4`.
    pub name: &'static str,
    /// `pg_type.typlen`: the size in bytes, or -1 for variable length.
    pub len: i16,
    /// The OID of the array type with this element type, or 0 if this is an array type.
    pub array: u32,
    /// The OID of the element type, or 0 if this is not an array type.
    pub element: u32,
}

macro_rules! pg_types {
    ($($name:ident = $oid:literal, $sql:literal, $len:literal, $array:literal;)+) => {
        impl PgType {
            $(#[doc = concat!("`", $sql, "`.")] pub const $name: Self =
                Self { oid: $oid, name: $sql, len: $len, array: $array, element: 0 };)+

            /// All scalar types, ordered by OID.
            pub const SCALARS: &'static [Self] = &[$(Self::$name,)+];
        }
    };
}

pg_types! {
    BOOL = 16, "bool", 1, 1000;
    BYTEA = 17, "bytea", -1, 1001;
    CHAR = 18, "char", 1, 1002;
    NAME = 19, "name", 64, 1003;
    INT8 = 20, "int8", 8, 1016;
    INT2 = 21, "int2", 2, 1005;
    INT2VECTOR = 22, "int2vector", -1, 1006;
    INT4 = 23, "int4", 4, 1007;
    REGPROC = 24, "regproc", 4, 1008;
    TEXT = 25, "text", -1, 1009;
    OID = 26, "oid", 4, 1028;
    XID = 28, "xid", 4, 1011;
    OIDVECTOR = 30, "oidvector", -1, 1013;
    JSON = 114, "json", -1, 199;
    PG_NODE_TREE = 194, "pg_node_tree", -1, 0;
    FLOAT4 = 700, "float4", 4, 1021;
    FLOAT8 = 701, "float8", 8, 1022;
    UNKNOWN = 705, "unknown", -2, 0;
    INET = 869, "inet", -1, 1041;
    ACLITEM = 1033, "aclitem", 12, 1034;
    BPCHAR = 1042, "bpchar", -1, 1014;
    VARCHAR = 1043, "varchar", -1, 1015;
    DATE = 1082, "date", 4, 1182;
    TIME = 1083, "time", 8, 1183;
    TIMESTAMP = 1114, "timestamp", 8, 1115;
    TIMESTAMPTZ = 1184, "timestamptz", 8, 1185;
    INTERVAL = 1186, "interval", 16, 1187;
    NUMERIC = 1700, "numeric", -1, 1231;
    REGCLASS = 2205, "regclass", 4, 2210;
    REGTYPE = 2206, "regtype", 4, 2211;
    RECORD = 2249, "record", -1, 2287;
    VOID = 2278, "void", 4, 0;
    UUID = 2950, "uuid", 16, 2951;
    JSONB = 3802, "jsonb", -1, 3807;
    REGNAMESPACE = 4089, "regnamespace", 4, 4090;
}

/// Returns the type of the bounds, if `data_type` is a range.
#[must_use]
pub fn bound_type(data_type: &DataType) -> Option<&DataType> {
    let DataType::Struct(fields) = data_type else { return None };
    let has_names = fields.iter().map(|field| field.name()).eq(RANGE_FIELDS);
    let is_range = has_names && [1, 3].iter().all(|at| *fields[*at].data_type() == DataType::Int8);
    is_range.then(|| fields[0].data_type()).filter(|time| time.is_temporal() && *time == fields[2].data_type())
}

// Ranges exist only in expressions. They are not among the `SCALARS`, so no column can name them. As a parameter, a
// range is its text.
impl PgType {
    /// `tsrange`.
    pub const TSRANGE: Self = Self { oid: 3908, name: "tsrange", len: -1, array: 3909, element: 0 };
    /// `tstzrange`.
    pub const TSTZRANGE: Self = Self { oid: 3910, name: "tstzrange", len: -1, array: 3911, element: 0 };
    /// `daterange`.
    pub const DATERANGE: Self = Self { oid: 3912, name: "daterange", len: -1, array: 3913, element: 0 };

    /// All range types.
    pub const RANGES: [Self; 3] = [Self::TSRANGE, Self::TSTZRANGE, Self::DATERANGE];

    /// Returns the type of the bounds, if this is a range type.
    #[must_use]
    pub fn range_bound(self) -> Option<Self> {
        let position = Self::RANGES.iter().position(|range| *range == self)?;
        Some([Self::TIMESTAMP, Self::TIMESTAMPTZ, Self::DATE][position])
    }

    /// Returns the type of a range of `time_type`.
    #[must_use]
    pub const fn range_over(time_type: &DataType) -> Self {
        match time_type {
            DataType::Date32 => Self::DATERANGE,
            DataType::Timestamp(_, None) => Self::TSRANGE,
            _ => Self::TSTZRANGE,
        }
    }
}

impl PgType {
    /// Returns whether the text of a value is the name of an object, which must be looked up.
    #[must_use]
    pub fn is_oid_alias(self) -> bool {
        matches!(self, Self::REGCLASS | Self::REGTYPE | Self::REGPROC | Self::REGNAMESPACE)
    }

    /// Returns all types that are not arrays.
    pub fn list_scalars() -> impl Iterator<Item = Self> {
        Self::SCALARS.iter().copied().chain(Self::RANGES)
    }

    /// Returns the scalar or array type with this OID.
    #[must_use]
    pub fn from_oid(oid: u32) -> Option<Self> {
        let scalar = Self::list_scalars().find(|pg_type| pg_type.oid == oid);
        scalar.or_else(|| {
            let element = Self::SCALARS.iter().find(|pg_type| pg_type.array == oid && oid != 0)?;
            Some(Self { oid, name: array_name(element), len: -1, array: 0, element: element.oid })
        })
    }

    /// Returns the type with this SQL or TDengine name. A length in parentheses is ignored.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let name = name.trim().to_ascii_lowercase();
        if let Some(element) = name.strip_suffix("[]").or_else(|| name.strip_suffix(" array")) {
            return Self::from_name(element)?.array_type();
        }
        let (head, tail) = match name.split_once('(') {
            Some((head, rest)) => (head.trim_end(), rest.split_once(')').map_or("", |(_, tail)| tail.trim())),
            None => (name.as_str(), ""),
        };
        let bare = if tail.is_empty() { head.to_owned() } else { format!("{head} {tail}") };
        let unqualified = bare.strip_prefix("pg_catalog.").or_else(|| bare.strip_prefix("\"pg_catalog\"."));
        let bare = unqualified.unwrap_or(&bare);
        // A quoted name is looked up as a `typname`, so "char" differs from char.
        if let Some(typname) = bare.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
            return Self::from_typname(typname);
        }
        Some(match bare {
            "int" | "integer" => Self::INT4,
            "bigint" => Self::INT8,
            "smallint" | "tinyint" => Self::INT2,
            "real" => Self::FLOAT4,
            "float" | "double" | "double precision" => Self::FLOAT8,
            "boolean" => Self::BOOL,
            "decimal" | "dec" => Self::NUMERIC,
            "character varying" | "char varying" | "nchar" => Self::VARCHAR,
            "string" => Self::TEXT,
            "character" | "char" => Self::BPCHAR,
            "timestamp with time zone" => Self::TIMESTAMPTZ,
            "timestamp without time zone" => Self::TIMESTAMP,
            "time without time zone" => Self::TIME,
            "varbinary" | "binary" | "blob" => Self::BYTEA,
            other => return Self::from_typname(other),
        })
    }

    /// Returns the type with this `typname`.
    fn from_typname(name: &str) -> Option<Self> {
        let scalar = |name: &str| Self::list_scalars().find(|pg_type| pg_type.name == name);
        scalar(name).or_else(|| scalar(name.strip_prefix('_')?)?.array_type())
    }

    /// Returns the array type whose elements have this type.
    #[must_use]
    pub fn array_type(self) -> Option<Self> {
        Self::from_oid(self.array)
    }

    /// Returns the element type of `int2vector` or `oidvector`, whose subscripts start at 0. Returns `None` for all
    /// other types.
    #[must_use]
    pub fn vector_element(self) -> Option<Self> {
        match self {
            Self::INT2VECTOR => Some(Self::INT2),
            Self::OIDVECTOR => Some(Self::OID),
            _ => None,
        }
    }

    /// Returns the PostgreSQL type of an Arrow field, taking its metadata into account.
    #[must_use]
    pub fn from_field(field: &Field) -> Self {
        let values = field.data_type();
        let plain = Self::from_arrow(field.data_type());
        // A cast keeps the metadata of its operand, which then names the wrong type.
        let is_current = |declared: &Self| match values {
            DataType::Boolean | DataType::Binary => false,
            _ if values.is_integer() => declared.arrow().is_integer(),
            _ => !values.is_primitive(),
        };
        Self::from_metadata(field).filter(is_current).unwrap_or(plain)
    }

    /// Returns the type and the type modifier that clients see for a column type. The modifier is -1 if there is none.
    #[must_use]
    pub fn from_column_type(data_type: ColumnType) -> (Self, i32) {
        // The modifier of a length or a numeric counts a header of four bytes.
        let length = |length: u32| i32::try_from(length).map_or(-1, |length| length + 4);
        let natural = || Self::from_arrow(&data_type.arrow(Precision::Micro));
        match data_type {
            ColumnType::Varchar(n) | ColumnType::NChar(n) | ColumnType::CharacterVarying(n) => {
                (Self::VARCHAR, length(n))
            }
            ColumnType::Char(n) => (Self::BPCHAR, length(n)),
            ColumnType::Json => (Self::JSON, -1),
            ColumnType::WideNumeric => (Self::NUMERIC, -1),
            ColumnType::Jsonb => (Self::JSONB, -1),
            ColumnType::Uuid => (Self::UUID, -1),
            ColumnType::Inet => (Self::INET, -1),
            ColumnType::NUMERIC | ColumnType::Interval(IntervalFields::ALL, None) => (natural(), -1),
            ColumnType::Decimal(digits, scale) => {
                (Self::NUMERIC, ((i32::from(digits) << 16) | (i32::from(scale) & 0x7ff)) + 4)
            }
            ColumnType::Interval(fields, digits) => {
                (Self::INTERVAL, (i32::from(fields.0) << 16) | digits.map_or(0xffff, i32::from))
            }
            ColumnType::Time(Some(digits))
            | ColumnType::TimestampTz(Some(digits))
            | ColumnType::LocalTimestamp(Some(digits)) => (natural(), digits.into()),
            ColumnType::Array(element) => {
                let (element, typmod) = Self::from_column_type(element.data_type());
                (element.array_type().unwrap_or(element), typmod)
            }
            _ => (natural(), -1),
        }
    }

    /// Returns the type declared in a field's metadata, if any.
    #[must_use]
    pub fn from_metadata(field: &Field) -> Option<Self> {
        Self::from_oid(field.metadata().get(PG_OID)?.parse().ok()?)
    }

    /// Returns the PostgreSQL type that corresponds to an Arrow type, ignoring metadata.
    #[must_use]
    pub fn from_arrow(data_type: &DataType) -> Self {
        match data_type {
            DataType::Boolean => Self::BOOL,
            DataType::Int8 | DataType::Int16 | DataType::UInt8 => Self::INT2,
            DataType::Int32 | DataType::UInt16 => Self::INT4,
            DataType::Int64 | DataType::UInt32 => Self::INT8,
            DataType::UInt64 | DataType::Decimal128(..) | DataType::Decimal256(..) => Self::NUMERIC,
            DataType::Float16 | DataType::Float32 => Self::FLOAT4,
            DataType::Float64 => Self::FLOAT8,
            DataType::Binary | DataType::LargeBinary | DataType::BinaryView | DataType::FixedSizeBinary(_) => {
                Self::BYTEA
            }
            DataType::Date32 | DataType::Date64 => Self::DATE,
            DataType::Time32(_) | DataType::Time64(_) => Self::TIME,
            DataType::Timestamp(_, Some(_)) => Self::TIMESTAMPTZ,
            DataType::Timestamp(_, None) => Self::TIMESTAMP,
            DataType::Interval(_) | DataType::Duration(_) => Self::INTERVAL,
            DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
                // A multidimensional array has the same type as a one-dimensional one.
                Some(Self::from_field(item))
                    .filter(|pg_type| pg_type.element != 0)
                    .or_else(|| Self::from_field(item).array_type())
                    .unwrap_or(Self::TEXT)
            }
            DataType::Dictionary(_, value) => Self::from_arrow(value),
            range if let Some(time) = bound_type(range) => Self::range_over(time),
            DataType::Struct(_) => Self::RECORD,
            _ => Self::TEXT,
        }
    }

    /// Returns the Arrow type that represents values of this type in query plans.
    #[must_use]
    pub fn arrow(self) -> DataType {
        match self {
            Self::BOOL => DataType::Boolean,
            Self::BYTEA => DataType::Binary,
            Self::INT2 => DataType::Int16,
            Self::INT4 | Self::REGCLASS | Self::REGTYPE | Self::REGPROC | Self::REGNAMESPACE => DataType::Int32,
            Self::INT8 | Self::OID | Self::XID => DataType::Int64,
            Self::FLOAT4 => DataType::Float32,
            Self::FLOAT8 => DataType::Float64,
            Self::NUMERIC => DataType::Decimal128(38, 10),
            Self::DATE => DataType::Date32,
            Self::TIME => DataType::Time64(TimeUnit::Microsecond),
            Self::TIMESTAMP => DataType::Timestamp(TimeUnit::Microsecond, None),
            Self::TIMESTAMPTZ => DataType::Timestamp(TimeUnit::Microsecond, Some(Arc::from("UTC"))),
            Self::INTERVAL => DataType::Interval(IntervalUnit::MonthDayNano),
            other => match other.vector_element().or_else(|| Self::from_oid(other.element)) {
                Some(member) => DataType::List(Arc::new(Field::new("item", member.arrow(), true))),
                None => DataType::Utf8,
            },
        }
    }
}

fn array_name(element: &PgType) -> &'static str {
    macro_rules! names {
        ($($name:literal)+) => { match element.name { $($name => concat!("_", $name),)+ _ => "_unknown" } };
    }
    names!(
        "bool" "bytea" "char" "name" "int8" "int2" "int2vector" "int4" "regproc" "text" "oid" "xid" "oidvector" "json"
        "float4" "float8" "aclitem" "bpchar" "varchar" "date" "time" "timestamp" "timestamptz" "interval" "numeric"
        "regclass" "regtype" "record" "uuid" "inet" "jsonb" "regnamespace"
    )
}

/// The description of one column of a query result.
#[derive(Clone, Debug, PartialEq)]
pub struct OutputColumn {
    /// The column's name as PostgreSQL would report it, such as `count` or `?column?`.
    pub name: String,
    /// The type in whose formats the values are sent.
    pub pg_type: PgType,
    /// The OID of the enum, if the values are its labels.
    pub enum_oid: Option<u32>,
    /// The type modifier, or -1 if there is none.
    pub typmod: i32,
    /// The OID of the column's source table, or 0 for an expression.
    pub table_oid: u32,
    /// The column's number in its source table, or 0 for an expression.
    pub attnum: i16,
    /// Whether the column is numeric only because of a literal such as `0.1`, which is a DOUBLE in TDengine.
    pub has_literal_scale: bool,
    /// Whether a `char(n)` is sent without its padding, because the query reads it from an old table.
    pub is_unpadded: bool,
}

impl OutputColumn {
    /// Describes a column without a source table or a type modifier.
    #[must_use]
    pub fn new(name: &str, pg_type: PgType) -> Self {
        Self {
            name: name.to_owned(),
            pg_type,
            enum_oid: None,
            typmod: -1,
            table_oid: 0,
            attnum: 0,
            has_literal_scale: false,
            is_unpadded: false,
        }
    }

    /// Returns the OID and the length of the type that is reported to the client.
    #[must_use]
    pub fn describe_type(&self) -> (u32, i16) {
        self.enum_oid.map_or((self.pg_type.oid, self.pg_type.len), |oid| (oid, PgType::OID.len))
    }
}
