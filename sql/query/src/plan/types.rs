//! PostgreSQL's type rules: the common type of several expressions, and the casts that exist.
//!
//! Start reading at [`common_type`].

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Fields, TimeUnit};
use datafusion::common::utils::{base_type, list_ndims};
use model::{Error, Result, error};

use sql_functions::pg::casts::type_label::TypeLabel;
use sql_functions::pg::with_element_type;
use syntax::pgtype::PgType;
use syntax::pgvalue::numeric::NumericShape;
use syntax::pgvalue::type_name;

/// The type of an expression, as a PostgreSQL type and as the Arrow type of its values.
#[derive(Clone, Debug, PartialEq)]
pub struct ExprType {
    /// The PostgreSQL type. It is `unknown` for a quoted literal, NULL, or a parameter whose type is not known.
    pub pg: PgType,
    /// The Arrow type. It is `Null` while the type is unknown.
    pub arrow: DataType,
}

impl ExprType {
    /// Returns the type of a literal or parameter that adopts whichever type its context requires.
    #[must_use]
    pub fn unknown() -> Self {
        Self { pg: PgType::UNKNOWN, arrow: DataType::Null }
    }

    /// Returns the type of an Arrow field, using its PostgreSQL metadata where that applies.
    #[must_use]
    pub fn from_field(field: &Field) -> Self {
        let declared = PgType::from_field(field);
        let arrow = field.data_type().clone();
        // A cast keeps the metadata of its operand, so the declared type may be stale.
        let fits = PgType::from_arrow(&arrow) == declared
            || declared.arrow() == arrow
            || is_text(&arrow)
            || TypeLabel::from_field(field).is_some();
        Self { pg: if fits { declared } else { PgType::from_arrow(&arrow) }, arrow }
    }

    /// Returns the default PostgreSQL type for an Arrow type.
    #[must_use]
    pub fn from_arrow(arrow: DataType) -> Self {
        Self { pg: PgType::from_arrow(&arrow), arrow }
    }

    /// Returns whether the type has yet to be determined.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        self.pg == PgType::UNKNOWN || self.arrow.is_null()
    }

    /// Returns the name of the type as it appears in messages.
    #[must_use]
    pub fn name(&self) -> String {
        type_name(self.pg)
    }
}

fn is_text(arrow: &DataType) -> bool {
    matches!(arrow, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View)
}

/// Returns the `pg_type.typcategory` of a type. Only types of the same category can have a common type.
#[must_use]
pub fn category(pg: PgType) -> char {
    match pg {
        PgType::BOOL => 'B',
        PgType::INT2 | PgType::INT4 | PgType::INT8 | PgType::FLOAT4 | PgType::FLOAT8 | PgType::NUMERIC => 'N',
        PgType::OID | PgType::REGCLASS | PgType::REGTYPE | PgType::REGPROC | PgType::REGNAMESPACE => 'N',
        PgType::TEXT | PgType::VARCHAR | PgType::BPCHAR | PgType::NAME | PgType::CHAR => 'S',
        PgType::DATE | PgType::TIME | PgType::TIMESTAMP | PgType::TIMESTAMPTZ => 'D',
        PgType::INTERVAL => 'T',
        PgType::UNKNOWN => 'X',
        pg_type if pg_type.element != 0 || pg_type.vector_element().is_some() => 'A',
        _ => 'U',
    }
}

/// Returns whether `pg` is a preferred type, to which other types of its category are converted if there is a choice.
fn is_preferred(pg: PgType) -> bool {
    matches!(pg, PgType::BOOL | PgType::FLOAT8 | PgType::OID | PgType::TEXT | PgType::TIMESTAMPTZ | PgType::INTERVAL)
}

/// Returns the position of a numeric type in the chain of implicit conversions, from `int2` to `float8`.
fn numeric_rank(pg: PgType) -> Option<u8> {
    match pg {
        PgType::INT2 => Some(0),
        PgType::INT4 => Some(1),
        PgType::INT8 => Some(2),
        PgType::NUMERIC => Some(3),
        PgType::FLOAT4 => Some(4),
        PgType::FLOAT8 => Some(5),
        _ => None,
    }
}

/// Returns whether type `from` converts implicitly to type `to`.
#[must_use]
pub fn has_implicit_cast(from: PgType, to: PgType) -> bool {
    if from == to {
        return true;
    }
    if let (Some(from), Some(to)) = (numeric_rank(from), numeric_rank(to)) {
        return from < to;
    }
    if let (Some(from), Some(to)) = (PgType::from_oid(from.element), PgType::from_oid(to.element)) {
        return has_implicit_cast(from, to);
    }
    let oids = |pg_type| matches!(pg_type, PgType::REGCLASS | PgType::REGTYPE | PgType::REGPROC | PgType::REGNAMESPACE);
    let int = |pg_type| matches!(pg_type, PgType::INT2 | PgType::INT4 | PgType::INT8);
    match (from, to) {
        (PgType::DATE, PgType::TIMESTAMP | PgType::TIMESTAMPTZ) | (PgType::TIMESTAMP, PgType::TIMESTAMPTZ) => true,
        (PgType::TIME, PgType::INTERVAL) => true,
        (from, PgType::OID) => oids(from) || int(from),
        (from, to) if oids(to) => from == PgType::OID || int(from),
        (from, to) => category(from) == 'S' && category(to) == 'S',
    }
}

/// Returns whether an explicit cast from type `from` to type `to` exists.
#[must_use]
pub fn has_explicit_cast(from: PgType, to: PgType) -> bool {
    if from == to || has_implicit_cast(from, to) {
        return true;
    }
    // Every type can be cast to and from text.
    if category(from) == 'S' || category(to) == 'S' || matches!(from, PgType::UNKNOWN | PgType::VOID) {
        return true;
    }
    // A vector differs from an array only in its subscripts.
    if let (Some(member), Some(to)) = (from.vector_element(), PgType::from_oid(to.element)) {
        return has_explicit_cast(member, to);
    }
    match (from, to) {
        (PgType::BOOL, to) => to == PgType::INT4,
        (from, PgType::BOOL) => from == PgType::INT4,
        (from, to) if numeric_rank(from).is_some() && numeric_rank(to).is_some() => true,
        // As in TDengine, integers convert to and from the ticks of a timestamp.
        (PgType::INT2 | PgType::INT4 | PgType::INT8, PgType::TIMESTAMP | PgType::TIMESTAMPTZ) => true,
        (PgType::TIMESTAMP | PgType::TIMESTAMPTZ, PgType::INT2 | PgType::INT4 | PgType::INT8) => true,
        (PgType::TIMESTAMP | PgType::TIMESTAMPTZ, to) => {
            matches!(to, PgType::DATE | PgType::TIME | PgType::TIMESTAMP | PgType::TIMESTAMPTZ)
        }
        (PgType::INTERVAL, PgType::TIME) => true,
        (PgType::OID, PgType::INT4 | PgType::INT8) => true,
        (PgType::REGCLASS | PgType::REGTYPE, PgType::INT4 | PgType::INT8) => true,
        (PgType::JSON | PgType::JSONB, PgType::JSON | PgType::JSONB) => true,
        (from, to) => match (PgType::from_oid(from.element), PgType::from_oid(to.element)) {
            (Some(from), Some(to)) if category(from) != 'A' => has_explicit_cast(from, to),
            // Casts between types that PostgreSQL does not have are left to DataFusion.
            _ => from.element == 0 && to.element == 0 && category(from) == 'U' && category(to) == 'U',
        },
    }
}

/// Returns the common type of `types`, like PostgreSQL's `select_common_type`. This is text if all types are unknown.
///
/// # Errors
///
/// 42804, with the index of the type that does not match. The message refers to the enclosing syntax as `construct`.
pub fn common_type(construct: &str, types: &[ExprType]) -> Result<ExprType, (Error, usize)> {
    let Some(first) = types.first() else { return Ok(ExprType::from_arrow(DataType::Utf8)) };
    let mut chosen = if first.is_unknown() { PgType::UNKNOWN } else { first.pg };
    for (at, next) in types.iter().enumerate().skip(1) {
        if next.is_unknown() || next.pg == chosen {
            continue;
        }
        if chosen == PgType::UNKNOWN {
            chosen = next.pg;
        } else if category(chosen) != category(next.pg) {
            let have = type_name(chosen);
            let got = type_name(next.pg);
            return Err((error!(DatatypeMismatch, "{construct} types {have} and {got} cannot be matched"), at));
        } else if !is_preferred(chosen) && has_implicit_cast(chosen, next.pg) && !has_implicit_cast(next.pg, chosen) {
            chosen = next.pg;
        }
    }
    if chosen == PgType::UNKNOWN {
        return Ok(ExprType::from_arrow(DataType::Utf8));
    }
    Ok(ExprType { pg: chosen, arrow: common_arrow_type(chosen, types) })
}

/// Returns the Arrow type for `pg` that can hold the values of all `types`.
fn common_arrow_type(pg: PgType, types: &[ExprType]) -> DataType {
    let known = || types.iter().filter(|expr_type| !expr_type.is_unknown());
    let mut same = known().filter(|expr_type| expr_type.pg == pg);
    let first = same.next().map_or_else(|| pg.arrow(), |expr_type| expr_type.arrow.clone());
    if pg != PgType::NUMERIC
        && same.all(|expr_type| expr_type.arrow == first)
        && known().all(|expr_type| expr_type.pg == pg)
    {
        return first;
    }
    match pg {
        PgType::NUMERIC => {
            let shapes = known().filter_map(|expr_type| NumericShape::from_arrow(&expr_type.arrow));
            shapes.reduce(NumericShape::union).map_or_else(|| NumericShape::VARIABLE.arrow(), NumericShape::arrow)
        }
        PgType::TIMESTAMP | PgType::TIMESTAMPTZ => {
            let unit = known().map(|expr_type| unit_of(&expr_type.arrow)).max().unwrap_or(TimeUnit::Microsecond);
            DataType::Timestamp(unit, (pg == PgType::TIMESTAMPTZ).then(|| Arc::from("UTC")))
        }
        PgType::TIME => DataType::Time64(TimeUnit::Nanosecond),
        PgType::RECORD => {
            let common = known().try_fold(first, |common, next| unite_records(&common, &next.arrow));
            common.unwrap_or_else(|| pg.arrow())
        }
        pg_type if pg_type.element == PgType::RECORD.oid => first,
        pg_type if let Some(element) = PgType::from_oid(pg_type.element) => {
            let elements: Vec<ExprType> =
                known().map(|expr_type| ExprType::from_arrow(base_type(&expr_type.arrow))).collect();
            let deepest = known()
                .map(|expr_type| &expr_type.arrow)
                .max_by_key(|data_type| list_ndims(data_type))
                .unwrap_or(&first);
            with_element_type(deepest, &common_arrow_type(element, &elements))
        }
        _ => pg.arrow(),
    }
}

/// Returns the type that holds two records, if their fields have the same names and are easy to convert.
fn unite_records(left: &DataType, right: &DataType) -> Option<DataType> {
    let (DataType::Struct(left), DataType::Struct(right)) = (left, right) else { return None };
    let unite_fields = |(left, right): (&FieldRef, &FieldRef)| {
        let types = [ExprType::from_field(left), ExprType::from_field(right)];
        let common = common_type("", &types).ok()?;
        // Arrow's cast of a record knows neither the session's time zone nor the names in an inner record.
        let is_plain_cast =
            |field: &ExprType| field.arrow == common.arrow || !field.arrow.is_temporal() && !field.arrow.is_nested();
        (left.name() == right.name() && types.iter().all(is_plain_cast))
            .then(|| Field::new(left.name(), common.arrow, true))
    };
    let fields = left.iter().zip(right).map(unite_fields).collect::<Option<Fields>>()?;
    (left.len() == right.len()).then_some(DataType::Struct(fields))
}

/// Returns the unit of a timestamp type. For dates and all other types, returns PostgreSQL's unit, microseconds.
fn unit_of(arrow: &DataType) -> TimeUnit {
    match arrow {
        DataType::Timestamp(unit, _) => *unit,
        _ => TimeUnit::Microsecond,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expr_type(arrow: DataType) -> ExprType {
        ExprType::from_arrow(arrow)
    }

    fn format_common_type(types: &[ExprType]) -> String {
        match common_type("UNION", types) {
            Ok(typed) => typed.name(),
            Err((error, at)) => format!("{} at {at}", error.fields().message),
        }
    }

    #[test]
    fn numbers_widen() {
        let int = expr_type(DataType::Int32);
        let big = expr_type(DataType::Int64);
        let float = expr_type(DataType::Float64);
        let numeric = expr_type(DataType::Decimal128(2, 1));
        assert_eq!(format_common_type(&[int.clone(), big.clone()]), "bigint");
        assert_eq!(format_common_type(&[int.clone(), numeric.clone()]), "numeric");
        assert_eq!(format_common_type(&[numeric.clone(), expr_type(DataType::Float32)]), "real");
        assert_eq!(format_common_type(&[float, numeric, int.clone()]), "double precision");
        assert_eq!(format_common_type(&[ExprType::unknown(), int]), "integer");
        assert_eq!(format_common_type(&[ExprType::unknown(), ExprType::unknown()]), "text");
    }

    #[test]
    fn other_categories_do_not_mix() {
        let int = expr_type(DataType::Int32);
        let text = expr_type(DataType::Utf8);
        assert_eq!(
            format_common_type(&[int.clone(), text.clone()]),
            "UNION types integer and text cannot be matched at 1"
        );
        assert_eq!(
            format_common_type(&[expr_type(DataType::Boolean), ExprType::unknown(), int]),
            "UNION types boolean and integer cannot be matched at 2"
        );
        assert_eq!(
            format_common_type(&[
                expr_type(DataType::Date32),
                expr_type(DataType::Timestamp(TimeUnit::Millisecond, None))
            ]),
            "timestamp without time zone"
        );
    }
}
