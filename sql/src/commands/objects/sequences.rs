//! CREATE SEQUENCE, ALTER SEQUENCE, and the RESTART IDENTITY of TRUNCATE.

use std::sync::Arc;

use model::access::{Object, Privileges};
use model::catalog::Database;
use model::catalog::relations::RelationEdit;
use model::schema::namespace::split_name;
use model::schema::sequence::{Sequence, SequenceDefinition, SequenceOptions};
use model::{Result, error, fail};

use super::{apply_edit, check_name_free, edited, new_record, place_new};
use crate::statement::{StatementContext, notice_skipped, resolve};
use sql_context::access::Need;
use sql_context::catalogs::namespaces::SequenceValues;
use syntax::statement::{SequenceClauses, TableName};

pub(super) async fn create(
    context: &mut StatementContext,
    name: &TableName,
    clauses: &SequenceClauses,
    if_not_exists: bool,
) -> Result<()> {
    let (database, stored) = place_new(context, name).await?;
    if let Err(error) = check_name_free(&database, &stored) {
        return if_not_exists.then(|| notice_skipped(context, "42P07", &error.fields().message)).ok_or(error);
    }
    if clauses.restart.is_some() {
        return Err(
            error!(FeatureNotSupported, "CREATE SEQUENCE with RESTART is not supported").with_hint("Use START.")
        );
    }
    let mut record = new_record(stored, "last_value");
    let definition = SequenceDefinition {
        options: resolve_options(None, clauses)?,
        owned_by: resolve_owner(context, &database, &record.name, clauses).await?,
        ..SequenceDefinition::new(&record.columns[0], None)
    };
    record.put_sequence(definition);
    apply_edit(context, &database, RelationEdit { relations: vec![record], ..RelationEdit::default() }).await
}

pub(super) async fn alter(
    context: &mut StatementContext,
    database: &Database,
    sequence: &Sequence,
    clauses: &SequenceClauses,
) -> Result<()> {
    let (mut altered, restart_value) = alter_options(context, sequence, clauses)?;
    let owner = resolve_owner(context, database, &sequence.name, clauses).await?;
    if clauses.owned_by.is_some() && sequence.is_standalone() {
        altered.definition.owned_by = owner;
    } else if clauses.owned_by.is_some()
        && owner
            != database.sequence_owner(sequence).map(|(table, column)| (table.series().to_owned(), column.name.clone()))
    {
        return Err(error!(
            FeatureNotSupported,
            "cannot change the ownership of the sequence of a SERIAL or identity column"
        )
        .with_hint("Create another sequence, and set it with setval()."));
    }
    if altered.definition != sequence.definition {
        let mut edit = RelationEdit::default();
        edited(&mut edit, &sequence.relation).put_sequence(altered.definition.clone());
        apply_edit(context, database, edit).await?;
    }
    restart_value.map_or(Ok(()), |value| restart(context, database, &altered, value))
}

/// Returns `sequence` with new options, and the value at which it has to restart.
pub(super) fn alter_options(
    context: &StatementContext,
    sequence: &Sequence,
    clauses: &SequenceClauses,
) -> Result<(Sequence, Option<i64>)> {
    let options = resolve_options(Some(sequence.options), clauses)?;
    let state = context.sequences.state(sequence);
    // An unused sequence has no counter, so a new START would otherwise change its next value.
    let unchanged = (!state.is_called && options.start != sequence.options.start).then_some(state.last);
    let restart = clauses.restart.map(|value| value.unwrap_or(options.start)).or(unchanged);
    options.check_value("RESTART", restart.unwrap_or(state.last))?;
    let mut altered = sequence.clone();
    altered.definition.options = options;
    Ok((altered, restart))
}

/// Restarts a sequence as part of the current transaction.
pub(super) fn restart(context: &StatementContext, database: &Database, sequence: &Sequence, value: i64) -> Result<()> {
    context.plane().catalog().check_writable(database.id, sequence.relation.suid)?;
    context.sequences.restart(sequence, value, context.transaction.savepoint_count());
    Ok(())
}

/// Restarts the sequences that the columns of these tables own.
pub(crate) async fn restart_owned(context: &mut StatementContext, tables: &[TableName]) -> Result<()> {
    for name in tables {
        let found =
            resolve::table(context.plane(), &context.name_scope(), name, Need::Any(Privileges::TRUNCATE)).await?;
        for sequence in found.database.sequences_owned_by(found.relation()?).collect::<Vec<_>>() {
            let object = Object::Sequence(sequence.relation.suid, sequence.column);
            context.authorizer().require(Need::Alter, &found.database, object, &sequence.name).await?;
            restart(context, &found.database, sequence, sequence.options.start)?;
        }
    }
    Ok(())
}

/// Resolves the OWNED BY clause of the sequence `stored` to a series name and a column.
async fn resolve_owner(
    context: &StatementContext,
    database: &Database,
    stored: &str,
    clauses: &SequenceClauses,
) -> Result<Option<(String, String)>> {
    if clauses.name.is_some() {
        fail!(SyntaxError, "invalid sequence option SEQUENCE NAME");
    }
    let Some(Some((table, column))) = &clauses.owned_by else { return Ok(None) };
    let found = resolve::table(context.plane(), &context.name_scope(), table, Need::Alter).await?;
    let relation = Arc::clone(found.relation()?);
    if relation.is_time_series() {
        fail!(WrongObjectType, "a sequence cannot be owned by the time series \"{}\"", table.name);
    }
    if found.database.id != database.id || relation.schema_name() != split_name(stored).0 {
        fail!(ObjectNotInPrerequisiteState, "sequence must be in same schema as table it is linked to");
    }
    let Some(column) = relation.column(column) else {
        fail!(UndefinedColumn, "column \"{column}\" of relation \"{}\" does not exist", table.name);
    };
    Ok(Some((relation.series().to_owned(), column.name.clone())))
}

/// Applies the clauses of a statement to the options of an existing sequence, or to the defaults of a new one.
pub(super) fn resolve_options(old: Option<SequenceOptions>, clauses: &SequenceClauses) -> Result<SequenceOptions> {
    let base = old.unwrap_or(SequenceOptions::ascending(model::DataType::BigInt));
    let data_type = clauses.data_type.unwrap_or(base.data_type);
    let Some((type_min, type_max)) = SequenceOptions::type_bounds(data_type) else {
        fail!(InvalidParameterValue, "the type of a sequence or identity column must be smallint, integer or bigint");
    };
    let increment = clauses.increment.unwrap_or(base.increment);
    let cache = clauses.cache.unwrap_or(base.cache);
    if increment == 0 {
        fail!(InvalidParameterValue, "INCREMENT must not be zero");
    }
    if cache <= 0 {
        fail!(InvalidParameterValue, "CACHE ({cache}) must be greater than zero");
    }
    // A bound that was the limit of the old type becomes the limit of the new one.
    let (old_least, old_most) = SequenceOptions::type_bounds(base.data_type).unwrap_or((type_min, type_max));
    let min = clauses.min.unwrap_or(old.map(|old| if old.min == old_least { type_min } else { old.min }));
    let max = clauses.max.unwrap_or(old.map(|old| if old.max == old_most { type_max } else { old.max }));
    let (min, max) = if increment > 0 {
        (min.unwrap_or(1), max.unwrap_or(type_max))
    } else {
        (min.unwrap_or(type_min), max.unwrap_or(-1))
    };
    for (option, bound) in [("MAXVALUE", max), ("MINVALUE", min)] {
        if !(type_min..=type_max).contains(&bound) {
            fail!(InvalidParameterValue, "{option} ({bound}) is out of range for sequence data type {data_type}");
        }
    }
    if min >= max {
        fail!(InvalidParameterValue, "MINVALUE ({min}) must be less than MAXVALUE ({max})");
    }
    let start = clauses.start.or(old.map(|old| old.start)).unwrap_or(if increment > 0 { min } else { max });
    let options =
        SequenceOptions { data_type, start, increment, min, max, cache, cycle: clauses.cycle.unwrap_or(base.cycle) };
    options.check_value("START", start).map(|()| options)
}
