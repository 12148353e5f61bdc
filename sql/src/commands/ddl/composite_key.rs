//! Decides whether the key of a new table is the composite key of a time series.

use model::second_key::SERIAL_DEFAULT;
use model::{ColumnId, DataType, Result, error, fail};
use syntax::statement::{ColumnSequence, Constraint, CreateTable};

use crate::statement::StatementContext;

/// If the statement declares a composite key, replaces its constraint with the reserved id of the second column.
pub(super) fn resolve(context: &StatementContext, create: &mut CreateTable) -> Result<()> {
    let [constraint] = &create.constraints[..] else { return Ok(()) };
    let is_series = create.tags.is_some() || create.kind.as_deref() == Some("series");
    let can_be_series = create.starts_with_timestamp
        && create.kind.is_none()
        && create
            .columns
            .iter()
            .enumerate()
            .all(|(at, column)| column.default.is_none() || at == 1 && !create.sequences.is_empty());
    let is_tdengine_syntax =
        constraint.is_composite || context.settings.snapshot().get("dialect") != Some("postgresql");
    let is_composite = match create.primary_key[..] {
        [1] => is_series || can_be_series && is_tdengine_syntax,
        [0, 1] => is_series,
        _ => false,
    };
    if !is_composite || !constraint.is_simple_primary_key() {
        return Ok(());
    }
    let key = &mut create.columns[1];
    if let [(name, ColumnSequence::Serial)] = &create.sequences[..]
        && *name == key.name
    {
        if key.data_type != DataType::BigInt {
            fail!(InvalidTableDefinition, "composite key \"{name}\" must be a BIGSERIAL, since its numbers are large");
        }
        key.default = Some(SERIAL_DEFAULT.to_owned());
        create.sequences.clear();
    }
    key.id = ColumnId::SECOND_KEY;
    create.kind = Some("series".to_owned());
    create.primary_key.clear();
    create.constraints.clear();
    Ok(())
}

/// Refuses a COMPOSITE KEY that [`resolve`] has not accepted. As a primary key, it would lack the timestamp.
pub(super) fn reject_unresolved(constraints: &[Constraint]) -> Result<()> {
    if constraints.iter().any(|constraint| constraint.is_composite) {
        return Err(error!(InvalidTableDefinition, "COMPOSITE KEY must be on the second column of a time series")
            .with_hint(
                "A time series starts with a TIMESTAMP, and has no DEFAULT and no constraint but NOT NULL. \
             For a plain table, write PRIMARY KEY (ts, id).",
            ));
    }
    Ok(())
}
