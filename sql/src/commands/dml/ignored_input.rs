//! Reports the input that a write to a time series would ignore: other tags for an existing child table, and digits of
//! a time beyond the database's precision.

use std::collections::BTreeSet;

use model::schema::{ChildTable, Table};
use model::write::{Change, NewTable, WriteBatch};
use model::{ColumnId, Result, Value};

use crate::statement::StatementContext;
use crate::statement::txn::writes::create_children;
use syntax::insert::{InsertBatch, differs_from_tag, ignored_tags_error};

/// The most child tables that are looked up at once.
const LOOKUP_TABLES_MAX: usize = 1024;

/// Warns, once in a session, if keys were rounded.
pub(super) fn warn_of_rounding(context: &mut StatementContext, batches: &[InsertBatch]) {
    if batches.iter().any(|batch| !batch.losses.excess_nanos.is_empty())
        && !std::mem::replace(&mut context.has_warned_of_rounding, true)
    {
        let message = "timestamps are rounded to the PRECISION of the database, and rows with equal times replace each \
                       other; CREATE DATABASE … PRECISION 'ns' keeps more digits";
        context.warn("01000", message);
    }
}

/// Returns whether a batch gives tags to a child table.
pub(super) fn has_tags(batch: &InsertBatch) -> bool {
    !batch.losses.later_tags.is_empty()
        || batch.rows.tables.iter().any(|table| table.create.as_ref().is_some_and(|tags| !tags.is_empty()))
}

/// Fails if tags in `batches` would be ignored. This costs a request to the vgroups.
pub(super) async fn check_tags(context: &mut StatementContext, batches: &[InsertBatch]) -> Result<()> {
    // A restore, which its empty search_path reveals, is checked in every dialect.
    if !context.literal_context().checks_tags && !context.settings().search_path().listed.iter().all(String::is_empty) {
        return Ok(());
    }

    let mut different = BTreeSet::new();
    let mut missing = Vec::new();
    for batch in batches.iter().filter(|batch| has_tags(batch)) {
        missing.push((batch, compare_tags(context, batch, &mut different).await?));
    }

    // Another session may create the same child with other tags. Creating it before the rows are written settles that.
    for (batch, tables) in missing {
        let count = tables.len() as u64;
        // The target of a stream has rules for the names of its children, which only the write checks.
        let is_stream_target = context.plane().catalog().stream(batch.rows.suid).is_some();
        if count > 0 && different.is_empty() && !is_stream_target {
            let changes = vec![Change::CreateTables { suid: batch.rows.suid, tables, if_not_exists: true }];
            if create_children(context, WriteBatch { database: batch.database, changes }).await? < count {
                compare_tags(context, batch, &mut different).await?;
            }
        }
    }

    different.first().map_or(Ok(()), |name| Err(ignored_tags_error(name)))
}

/// Adds the child tables that have other tags than `batch` gives them to `different`. Returns those that do not exist.
async fn compare_tags(
    context: &StatementContext,
    batch: &InsertBatch,
    different: &mut BTreeSet<String>,
) -> Result<Vec<NewTable>> {
    let mut missing = Vec::new();
    for tables in batch.rows.tables.chunks(LOOKUP_TABLES_MAX) {
        let names: Vec<String> = tables.iter().map(|table| table.name.to_string()).collect();
        for (found, table) in context.plane().lookup(batch.database, &names).await?.iter().zip(tables) {
            if let Some(tags) = batch.losses.later_tags.get(table.name.as_str())
                && !matches!(found, Some(Table::Child(child)) if !has_other_tags(child, tags))
            {
                different.insert(table.name.to_string());
            }
            match (found, &table.create) {
                (Some(Table::Child(child)), Some(tags)) if has_other_tags(child, tags) => {
                    different.insert(child.name.clone());
                }
                (None, Some(tags)) => missing.push(NewTable { name: table.name.to_string(), tags: tags.clone() }),
                _ => {}
            }
        }
    }
    Ok(missing)
}

fn has_other_tags(child: &ChildTable, given: &[(ColumnId, Value)]) -> bool {
    child
        .parent
        .tags
        .iter()
        .zip(&child.tags)
        .any(|(tag, stored)| given.iter().any(|(id, value)| *id == tag.id && differs_from_tag(value, stored)))
}
