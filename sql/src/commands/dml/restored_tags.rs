//! Warns if a restore writes to child tables that exist with other tags than the dump has.
//!
//! The check costs a request to the vgroups, so ordinary ingestion skips it. A restore is recognized by its empty
//! `search_path`, which every script of pg_dump and pg_restore sets.

use model::access::{Object, Permission, Privileges};
use model::schema::{ChildTable, Table};
use model::{ColumnId, Result, Value};

use crate::statement::StatementContext;
use syntax::insert::InsertBatch;

/// The most child tables that are looked up at once.
const LOOKUP_TABLES_MAX: usize = 1024;

/// Returns whether the session appears to restore a dump.
pub(super) fn is_restore(context: &StatementContext) -> bool {
    context.settings.snapshot().search_path().listed.iter().all(String::is_empty)
}

/// Sends one warning if tags in `batches` will be ignored.
pub(super) async fn warn_if_different(context: &mut StatementContext, batches: &[InsertBatch]) -> Result<()> {
    let mut different = std::collections::BTreeSet::new();
    for batch in batches.iter().filter(|batch| batch.rows.tables.iter().any(|table| table.create.is_some())) {
        // The warning would let a user without the right to read tags test guesses.
        let (catalog, user, object) =
            (context.plane().catalog(), context.current_user(), Object::Relation(batch.rows.suid));
        if catalog.principal(&user).permission(Privileges::SELECT, batch.database, &object) != Permission::Full {
            continue;
        }
        for tables in batch.rows.tables.chunks(LOOKUP_TABLES_MAX) {
            let names: Vec<String> = tables.iter().map(|table| table.name.to_string()).collect();
            for (found, table) in context.plane().lookup(batch.database, &names).await?.iter().zip(tables) {
                if let (Some(Table::Child(child)), Some(tags)) = (found, &table.create)
                    && has_other_tags(child, tags)
                {
                    different.insert(child.name.clone());
                }
            }
        }
    }
    if let Some(name) = different.pop_first() {
        let others = if different.is_empty() { String::new() } else { format!(" and {} more", different.len()) };
        let message =
            format!("kept the existing tags of child table \"{name}\"{others}, although the rows have different ones");
        context.warn("01000", &message);
    }
    Ok(())
}

fn has_other_tags(child: &ChildTable, given: &[(ColumnId, Value)]) -> bool {
    let is_nan = |value: &Value| matches!(value, Value::Float(number) if number.is_nan());
    child.parent.tags.iter().zip(&child.tags).any(|(tag, stored)| {
        given.iter().any(|(id, value)| *id == tag.id && value != stored && !(is_nan(value) && is_nan(stored)))
    })
}
