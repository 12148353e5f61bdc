//! PostgreSQL's type rules: the common type of several expressions, and the casts that exist.
//!
//! Start reading at [`common`].

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, TimeUnit};
use datafusion::common::utils::{base_type, list_ndims};
use model::{Error, Result, error};

use crate::functions::pg::labelled::Label;
use crate::functions::pg::with_element_type;
use syntax::pgtype::PgType;
use syntax::pgvalue::numeric::Shape;
use syntax::pgvalue::type_name;

/// The type of an expression, as a PostgreSQL type and as the Arrow type of its values.
#[derive(Clone, Debug, PartialEq)]
pub struct Typed {
    /// The PostgreSQL type. It is `unknown` for a quoted literal, NULL, or a parameter whose type is not known.
    pub pg: PgType,
    /// The Arrow type. It is `Null` while the type is unknown.
    pub arrow: DataType,
}

impl Typed {
    /// Returns the type of a literal or parameter that adopts whichever type its context requires.
    #[must_use]
    pub fn unknown() -> Self {
        Self { pg: PgType::UNKNOWN, arrow: DataType::Null }
    }

    /// Returns the type of an Arrow field, using its PostgreSQL metadata where that applies.
    #[must_use]
    pub fn of(field: &Field) -> Self {
        let declared = PgType::of(field);
        let arrow = field.data_type().clone();
        // A cast keeps the metadata of its operand, so the declared type may be stale.
        let fits = PgType::of_arrow(&arrow) == declared
            || declared.arrow() == arrow
            || is_text(&arrow)
            || Label::of(field).is_some();
        Self { pg: if fits { declared } else { PgType::of_arrow(&arrow) }, arrow }
    }

    /// Returns the default PostgreSQL type for an Arrow type.
    #[must_use]
    pub fn of_arrow(arrow: DataType) -> Self {
        Self { pg: PgType::of_arrow(&arrow), arrow }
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
        PgType::TEXT | PgType::VARCHAR | PgType::BPCHAR | PgType::NAME => 'S',
        PgType::DATE | PgType::TIME | PgType::TIMESTAMP | PgType::TIMESTAMPTZ => 'D',
        PgType::INTERVAL => 'T',
        PgType::UNKNOWN => 'X',
        of if of.element != 0 || of.of_vector().is_some() => 'A',
        _ => 'U',
    }
}

/// Returns whether `pg` is a preferred type, to which other types of its category are converted if there is a choice.
fn preferred(pg: PgType) -> bool {
    matches!(pg, PgType::BOOL | PgType::FLOAT8 | PgType::OID | PgType::TEXT | PgType::TIMESTAMPTZ | PgType::INTERVAL)
}

/// Returns the position of a numeric type in the chain of implicit conversions, from `int2` to `float8`.
fn rank(pg: PgType) -> Option<u8> {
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
pub fn implicit(from: PgType, to: PgType) -> bool {
    if from == to {
        return true;
    }
    if let (Some(from), Some(to)) = (rank(from), rank(to)) {
        return from < to;
    }
    if let (Some(from), Some(to)) = (PgType::from_oid(from.element), PgType::from_oid(to.element)) {
        return implicit(from, to);
    }
    let oids = |of| matches!(of, PgType::REGCLASS | PgType::REGTYPE | PgType::REGPROC | PgType::REGNAMESPACE);
    let int = |of| matches!(of, PgType::INT2 | PgType::INT4 | PgType::INT8);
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
pub fn castable(from: PgType, to: PgType) -> bool {
    if from == to || implicit(from, to) {
        return true;
    }
    // Every type can be cast to and from text.
    if category(from) == 'S' || category(to) == 'S' || matches!(from, PgType::UNKNOWN | PgType::VOID) {
        return true;
    }
    // A vector differs from an array only in its subscripts.
    if let (Some(member), Some(to)) = (from.of_vector(), PgType::from_oid(to.element)) {
        return castable(member, to);
    }
    match (from, to) {
        (PgType::BOOL, to) => to == PgType::INT4,
        (from, PgType::BOOL) => from == PgType::INT4,
        (from, to) if rank(from).is_some() && rank(to).is_some() => true,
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
            (Some(from), Some(to)) if category(from) != 'A' => castable(from, to),
            // Casts between types that PostgreSQL does not have are left to DataFusion.
            _ => from.element == 0 && to.element == 0 && category(from) == 'U' && category(to) == 'U',
        },
    }
}

/// Returns the common type of `all`, like PostgreSQL's `select_common_type`. This is text if all types are unknown.
///
/// # Errors
///
/// 42804, with the index of the type that does not match. The message refers to the enclosing syntax as `construct`.
pub fn common(construct: &str, all: &[Typed]) -> Result<Typed, (Error, usize)> {
    let Some(first) = all.first() else { return Ok(Typed::of_arrow(DataType::Utf8)) };
    let mut chosen = if first.is_unknown() { PgType::UNKNOWN } else { first.pg };
    for (at, next) in all.iter().enumerate().skip(1) {
        if next.is_unknown() || next.pg == chosen {
            continue;
        }
        if chosen == PgType::UNKNOWN {
            chosen = next.pg;
        } else if category(chosen) != category(next.pg) {
            let (have, got) = (type_name(chosen), type_name(next.pg));
            return Err((error!(DatatypeMismatch, "{construct} types {have} and {got} cannot be matched"), at));
        } else if !preferred(chosen) && implicit(chosen, next.pg) && !implicit(next.pg, chosen) {
            chosen = next.pg;
        }
    }
    if chosen == PgType::UNKNOWN {
        return Ok(Typed::of_arrow(DataType::Utf8));
    }
    Ok(Typed { pg: chosen, arrow: arrow(chosen, all) })
}

/// Returns the Arrow type for `pg` that can hold the values of all types in `all`.
fn arrow(pg: PgType, all: &[Typed]) -> DataType {
    let known = || all.iter().filter(|of| !of.is_unknown());
    let mut same = known().filter(|of| of.pg == pg);
    let first = same.next().map_or_else(|| pg.arrow(), |of| of.arrow.clone());
    if pg != PgType::NUMERIC && same.all(|of| of.arrow == first) && known().all(|of| of.pg == pg) {
        return first;
    }
    match pg {
        PgType::NUMERIC => {
            let shapes = known().filter_map(|of| Shape::of(&of.arrow));
            shapes.reduce(Shape::union).map_or_else(|| Shape::FREE.arrow(), Shape::arrow)
        }
        PgType::TIMESTAMP | PgType::TIMESTAMPTZ => {
            let unit = known().map(|of| unit_of(&of.arrow)).max().unwrap_or(TimeUnit::Microsecond);
            DataType::Timestamp(unit, (pg == PgType::TIMESTAMPTZ).then(|| Arc::from("UTC")))
        }
        PgType::TIME => DataType::Time64(TimeUnit::Nanosecond),
        of if of.element == PgType::RECORD.oid => first,
        of if let Some(element) = PgType::from_oid(of.element) => {
            let elements: Vec<Typed> = known().map(|of| Typed::of_arrow(base_type(&of.arrow))).collect();
            let deepest = known().map(|of| &of.arrow).max_by_key(|of| list_ndims(of)).unwrap_or(&first);
            with_element_type(deepest, &arrow(element, &elements))
        }
        _ => pg.arrow(),
    }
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

    fn of(arrow: DataType) -> Typed {
        Typed::of_arrow(arrow)
    }

    fn commons(all: &[Typed]) -> String {
        match common("UNION", all) {
            Ok(typed) => typed.name(),
            Err((error, at)) => format!("{} at {at}", error.fields().message),
        }
    }

    #[test]
    fn numbers_widen() {
        let (int, big, float) = (of(DataType::Int32), of(DataType::Int64), of(DataType::Float64));
        let numeric = of(DataType::Decimal128(2, 1));
        assert_eq!(commons(&[int.clone(), big.clone()]), "bigint");
        assert_eq!(commons(&[int.clone(), numeric.clone()]), "numeric");
        assert_eq!(commons(&[numeric.clone(), of(DataType::Float32)]), "real");
        assert_eq!(commons(&[float, numeric, int.clone()]), "double precision");
        assert_eq!(commons(&[Typed::unknown(), int]), "integer");
        assert_eq!(commons(&[Typed::unknown(), Typed::unknown()]), "text");
    }

    #[test]
    fn other_categories_do_not_mix() {
        let (int, text) = (of(DataType::Int32), of(DataType::Utf8));
        assert_eq!(commons(&[int.clone(), text.clone()]), "UNION types integer and text cannot be matched at 1");
        assert_eq!(
            commons(&[of(DataType::Boolean), Typed::unknown(), int]),
            "UNION types boolean and integer cannot be matched at 2"
        );
        assert_eq!(
            commons(&[of(DataType::Date32), of(DataType::Timestamp(TimeUnit::Millisecond, None))]),
            "timestamp without time zone"
        );
    }
}
