//! Temporary tables, views and sequences.
//!
//! They are ordinary objects in a schema that only their session can use. The record of that schema names the session
//! as its owner, and the cluster drops the schema once the session has ended.

use std::sync::Arc;

use model::Result;
use model::catalog::relations::RelationEdit;
use model::catalog::{CatalogChange, Database};
use model::schema::property::Property;

use super::dependents::DropSet;
use super::{SchemaObject, schemas};
use crate::commands::completion::finish_statement;
use crate::commands::dml::truncate::truncate_tables;
use crate::statement::{StatementContext, resolve, wall_clock_us};
use syntax::statement::{DropBehavior, OnCommit};

/// Returns the name of the session's temporary schema, after creating it in `database` if necessary. ROLLBACK does not
/// remove the schema.
pub(super) async fn ensure_schema(context: &mut StatementContext, database: &Database) -> Result<String> {
    context.authorizer().require_temporary(database)?;
    let owner = context.owner().await?;
    // A process id can be reused, so the time makes the name unique.
    let unique = || format!("pg_temp_{}_{}", owner.session.unsigned_abs(), wall_clock_us()).into();
    let name = context.temporary.name.get_or_insert_with(unique).to_string();
    if !database.has_schema(&name) {
        let mut record = schemas::new_record(&name);
        record.properties.push(Property::Owner(owner));
        let edit = RelationEdit { relations: vec![record], ..RelationEdit::default() };
        context.create_objects(CatalogChange::PutRelations { database: database.id, edit }).await?;
    }
    Ok(name)
}

/// Drops all temporary objects of the session.
pub(crate) async fn discard(context: &mut StatementContext) -> Result<()> {
    let Some(name) = context.temporary.name.clone() else { return Ok(()) };
    let mut dropped = DropSet::default();
    for database in context.plane().catalog().databases.values() {
        schemas::members(database, &name).iter().for_each(|member| dropped.add(database, member));
    }
    dropped.execute(context, Some(DropBehavior::Cascade)).await
}

/// Drops or empties the tables that have an ON COMMIT action. The transaction must have ended.
pub(crate) async fn run_commit_actions(context: &mut StatementContext) -> Result<()> {
    let catalog = context.plane().catalog();
    context
        .temporary
        .on_commit
        .retain(|(suid, _)| catalog.relation(*suid).is_some_and(|(_, table)| !table.is_hidden()));
    // A failure is reported once, rather than after every later statement.
    let has_written = std::mem::take(&mut context.temporary.has_written);
    let mut dropped = DropSet::default();
    let mut emptied = Vec::new();
    for (suid, action) in &context.temporary.on_commit {
        let Some((database, table)) = catalog.relation(*suid) else { continue };
        match action {
            OnCommit::Drop => dropped.add(database, &SchemaObject::Table(Arc::clone(table))),
            _ if has_written => emptied.push(resolve::full_name(database, &table.name)),
            _ => {}
        }
    }
    dropped.execute(context, Some(DropBehavior::Cascade)).await?;
    let emptied = emptied.into_iter().map(|name| syntax::statement::TargetTable { name, alias: None, is_only: false });
    truncate_tables(context, emptied.collect(), false, false).await?;

    finish_statement(context).await
}
