//! The functions behind `inet`, whose values are canonical text.

use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::inet::Inet;

use super::scalar::{Cell, RowFunction, text};

pub(super) fn functions() -> Vec<ScalarUDF> {
    let accessors = [
        RowFunction::new("__inet_host", "t", PgType::TEXT, |_, args| Ok(text(&args[0])?.split('/').next().into())),
        RowFunction::new("__inet_masklen", "t", PgType::INT4, |_, args| Ok(Cell::Int(parse(&args[0])?.prefix.into()))),
        RowFunction::new("__inet_family", "t", PgType::INT4, |_, args| Ok(Cell::Int(parse(&args[0])?.family().into()))),
    ];
    accessors.map(RowFunction::udf).into_iter().chain([to_text(), test_containment()]).collect()
}

fn parse(value: &Cell) -> Result<Inet> {
    Inet::parse(text(value)?).map_err(to_datafusion)
}

/// Returns the cast to text, which always shows the prefix.
pub fn to_text() -> ScalarUDF {
    RowFunction::new("__inet_text", "t", PgType::TEXT, |_, args| Ok(format!("{:#}", parse(&args[0])?).into())).udf()
}

/// Returns the function that applies the operator in its second argument to the two others.
pub fn test_containment() -> ScalarUDF {
    RowFunction::new("__inet_containment", "ttt", PgType::BOOL, |_, args| {
        let left = parse(&args[0])?;
        let right = parse(&args[2])?;
        let contains = left.contains(right);
        let is_contained = right.contains(left);
        Ok(Cell::Bool(match text(&args[1])? {
            "<<" => is_contained && !contains,
            "<<=" => is_contained,
            ">>" => contains && !is_contained,
            ">>=" => contains,
            _ => contains || is_contained,
        }))
    })
    .udf()
}
