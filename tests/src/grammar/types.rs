//! The types of expressions, each with its column and its literals.

/// The result type of an expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Type {
    Int,
    Numeric,
    Double,
    Text,
    Bool,
    Date,
    Timestamp,
    Timestamptz,
}

pub(super) const ALL: [Type; 8] =
    [Type::Int, Type::Numeric, Type::Double, Type::Text, Type::Bool, Type::Date, Type::Timestamp, Type::Timestamptz];

impl Type {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Int => "integer",
            Self::Numeric => "numeric",
            Self::Double => "double precision",
            Self::Text => "text",
            Self::Bool => "boolean",
            Self::Date => "date",
            Self::Timestamp => "timestamp",
            Self::Timestamptz => "timestamptz",
        }
    }

    /// Returns the column of this type in `table`. Stored times have a zone, so a timestamp without one is derived from
    /// them.
    pub(super) fn column(self, table: &str) -> String {
        let column = match self {
            Self::Int => "i",
            Self::Numeric => "n",
            Self::Double => "f",
            Self::Text => "s",
            Self::Bool => "b",
            Self::Date => "d",
            Self::Timestamp => return format!("({table}.z AT TIME ZONE 'UTC')"),
            Self::Timestamptz => "z",
        };
        format!("{table}.{column}")
    }

    pub(super) fn literals(self) -> &'static [&'static str] {
        match self {
            Self::Int => &["0", "1", "2", "3", "(-1)", "7", "40"],
            Self::Numeric => &["0.5", "1.25", "(-2.75)", "10.00", "3.0", "1e1", "2.5e2", "(-125e-2)"],
            Self::Double => &["0.5::float8", "1e3::float8", "(-0.25)::float8"],
            Self::Text => &["'a'", "'b'", "''", "'Ab c'", "'2'", "'%b%'"],
            Self::Bool => &["true", "false"],
            Self::Date => &["date '2024-03-10'", "date '2024-02-29'", "date '2023-12-31'"],
            Self::Timestamp => &["timestamp '2024-03-10 02:30'", "timestamp '2024-02-29 23:59:59.5'"],
            Self::Timestamptz => &["timestamptz '2024-03-10 01:30'", "timestamptz '2024-11-03 05:30+00'"],
        }
    }
}
