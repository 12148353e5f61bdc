//! Lowers TABLESAMPLE to a predicate that each row passes with the given probability. SYSTEM also samples rows, not
//! pages.

use model::{Result, error};
use sqlparser::ast::{
    BinaryOperator, Select, TableFactor, TableSample, TableSampleKind, TableSampleMethod, TableWithJoins,
};

use syntax::build;

/// Replaces TABLESAMPLE with `WHERE random() * 100 < percentage` if the SELECT reads a single table. TABLESAMPLE
/// anywhere else is left in place, and rejected later with [`unsupported_error`].
pub(crate) fn lower(select: &mut Select) -> Result<()> {
    let [TableWithJoins { relation: TableFactor::Table { sample, .. }, joins }] = select.from.as_mut_slice() else {
        return Ok(());
    };
    let Some(TableSampleKind::BeforeTableAlias(sample) | TableSampleKind::AfterTableAlias(sample)) =
        sample.take_if(|_| joins.is_empty())
    else {
        return Ok(());
    };
    let TableSample {
        name: Some(TableSampleMethod::System | TableSampleMethod::Bernoulli),
        quantity: Some(percent),
        seed: None,
        bucket: None,
        offset: None,
        ..
    } = *sample
    else {
        return Err(unsupported_error());
    };
    if percent.unit.is_some() {
        return Err(unsupported_error());
    }
    let drawn = build::binary(build::call("random", Vec::new()), BinaryOperator::Multiply, build::number(100));
    build::add_condition(&mut select.selection, build::binary(drawn, BinaryOperator::Lt, percent.value));
    Ok(())
}

/// Returns the error for a form of TABLESAMPLE that is not supported.
pub(crate) fn unsupported_error() -> model::Error {
    error!(FeatureNotSupported, "this form of TABLESAMPLE is not supported")
        .with_hint("Use SYSTEM or BERNOULLI with a percentage, without REPEATABLE, on the only table of a SELECT")
}
