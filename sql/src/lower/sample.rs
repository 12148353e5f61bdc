//! TABLESAMPLE, as a condition that each row meets by chance. SYSTEM, too, draws rows and not pages.

use model::{Result, error};
use sqlparser::ast::{
    BinaryOperator, Select, TableFactor, TableSample, TableSampleKind, TableSampleMethod, TableWithJoins,
};

use syntax::build;

/// Moves the sample of a SELECT's only table into its WHERE. [`unsupported`] refuses those that are left.
pub(super) fn lower(select: &mut Select) -> Result<()> {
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
        return Err(unsupported());
    };
    if percent.unit.is_some() {
        return Err(unsupported());
    }
    let drawn = build::binary(build::call("random", Vec::new()), BinaryOperator::Multiply, build::number(100));
    build::restrict(&mut select.selection, build::binary(drawn, BinaryOperator::Lt, percent.value));
    Ok(())
}

pub(super) fn unsupported() -> model::Error {
    error!(FeatureNotSupported, "this form of TABLESAMPLE is not supported")
        .with_hint("Use SYSTEM or BERNOULLI with a percentage, without REPEATABLE, on the only table of a SELECT")
}
