//! The rules for the values that statements give to identity columns.

use model::catalog::Database;
use model::schema::sequence::Identity;
use model::schema::{Column, Relation, Table};
use model::write::Keys;
use model::{Catalog, Result, error};
use sqlparser::ast::{Expr, Ident};

use syntax::insert::template::InsertTemplate;
use syntax::insert::{InsertBatch, ResolvedTable, TableResolver};
use syntax::statement::{Insert, InsertSource, InsertTarget, Overriding};

/// Rejects values for GENERATED ALWAYS columns in the rows that a text parser has read from an INSERT.
pub(crate) fn check_batches(catalog: &Catalog, batches: &[InsertBatch]) -> Result<()> {
    for batch in batches.iter().filter(|batch| matches!(batch.rows.keys, Keys::Assigned(_))) {
        let Some((_, table)) = catalog.relation(batch.rows.suid) else { continue };
        for given in batch.rows.columns.iter().filter(|given| table.identity(given.id).is_some()) {
            let has_values = given.absent.as_ref().is_none_or(|absent| absent.count_set_bits() < absent.len());
            if let Some(column) = table.column_by_id(given.id).filter(|_| has_values) {
                accepts_value(table, column, None)?;
            }
        }
    }
    Ok(())
}

/// Rejects values for GENERATED ALWAYS columns in a prepared INSERT.
pub(crate) fn check_template(template: &InsertTemplate, resolved: &ResolvedTable) -> Result<()> {
    let Table::Relation(table) = &resolved.table else { return Ok(()) };
    for (at, column) in table.columns.iter().enumerate() {
        if table.identity(column.id).is_some() && template.assigns(at, &column.name) {
            accepts_value(table, column, None)?;
        }
    }
    Ok(())
}

/// Rejects or discards the VALUES for identity columns, as the OVERRIDING clause says.
pub(crate) fn check_insert(insert: &mut Insert, tables: &impl TableResolver) -> Result<()> {
    insert.targets.iter_mut().try_for_each(|target| match tables.resolve(&target.table) {
        Some(ResolvedTable { table: Table::Relation(table), .. }) => apply_overriding(target, table),
        _ => Ok(()),
    })
}

fn apply_overriding(target: &mut InsertTarget, table: &Relation) -> Result<()> {
    let InsertSource::Values(rows) = &mut target.source else { return Ok(()) };
    for (at, column) in table.columns.iter().enumerate().filter(|(_, column)| table.identity(column.id).is_some()) {
        let at =
            target.columns.as_ref().map_or(Some(at), |named| named.iter().position(|name| name.name == column.name));
        for value in rows.iter_mut().filter_map(|row| row.values.get_mut(at?)) {
            if !is_default_keyword(value) && !accepts_value(table, column, target.overriding)? {
                *value = Expr::Identifier(Ident::new("DEFAULT"));
            }
        }
    }
    Ok(())
}

/// Returns whether the value that an INSERT gives for `column` is stored, rather than replaced by the default.
///
/// # Errors
///
/// 428C9 for a GENERATED ALWAYS column without an OVERRIDING clause.
pub(crate) fn accepts_value(table: &Relation, column: &Column, overriding: Option<Overriding>) -> Result<bool> {
    match (table.identity(column.id), overriding) {
        (Some(Identity::Always), None) => {
            Err(error!(GeneratedAlways, "cannot insert a non-DEFAULT value into column \"{}\"", column.name)
                .with_hint("Use OVERRIDING SYSTEM VALUE to store a value in a GENERATED ALWAYS identity column."))
        }
        (Some(_), Some(Overriding::UserValue)) => Ok(false),
        _ => Ok(true),
    }
}

/// Returns the expression for `SET column = value`, with the keyword DEFAULT expanded.
///
/// # Errors
///
/// 428C9 for any other value of a GENERATED ALWAYS column.
pub(crate) fn resolve_assignment(database: &Database, table: &Relation, column: &Column, value: &Expr) -> Result<Expr> {
    match table.identity(column.id) {
        _ if is_default_keyword(value) => {
            crate::commands::objects::default_expression(database, table, column).map(sql_query::lower::mark_as_stored)
        }
        identity if identity == Some(Identity::Always) || syntax::insert::is_generated(table, column.id) => {
            Err(error!(GeneratedAlways, "column \"{}\" can only be updated to DEFAULT", column.name))
        }
        _ => Ok(value.clone()),
    }
}

/// Returns whether a value is the keyword DEFAULT.
pub(crate) fn is_default_keyword(value: &Expr) -> bool {
    matches!(value, Expr::Identifier(word) if word.quote_style.is_none() && word.value.eq_ignore_ascii_case("default"))
}
