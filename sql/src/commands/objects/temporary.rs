//! Temporary tables, views and sequences.
//!
//! They are ordinary objects in a schema that only their session can use. The record of that schema names the session
//! as its owner, and the cluster drops the schema once the session has ended.

use std::sync::Arc;

use model::catalog::{CatalogChange, Database};

use model::property::Property;
use model::relations::RelationEdit;
use model::{Result, Suid};

use super::dependents::DropSet;
use super::{SchemaObject, check_supported, schemas};
use crate::session::Session;
use crate::statement::resolve;
use syntax::statement::{DropBehavior, OnCommit};

/// The temporary schema of a session. It has the same name in every database in which the session uses it.
#[derive(Default)]
pub(crate) struct TemporarySchema {
    /// `None` until the session creates its first temporary object.
    pub(crate) name: Option<Arc<str>>,
    /// The tables that are dropped or emptied at COMMIT.
    on_commit: Vec<(Suid, OnCommit)>,
    /// Whether the session may have written rows since these tables were last handled.
    pub(crate) has_written: bool,
}

impl TemporarySchema {
    /// Records the ON COMMIT clause of a new table.
    pub(crate) fn register(&mut self, table: Suid, action: Option<OnCommit>) {
        self.has_written = true;
        self.on_commit.extend(action.filter(|action| *action != OnCommit::PreserveRows).map(|action| (table, action)));
    }

    /// Returns whether COMMIT empties or drops a table.
    pub(crate) fn is_cleared_on_commit(&self, table: Suid) -> bool {
        self.on_commit.iter().any(|(suid, _)| *suid == table)
    }

    /// Returns whether a table has ON COMMIT DELETE ROWS.
    pub(crate) fn is_emptied_on_commit(&self, table: Suid) -> bool {
        self.on_commit.contains(&(table, OnCommit::DeleteRows))
    }

    /// Returns whether any table has an ON COMMIT action.
    pub(crate) fn has_commit_actions(&self) -> bool {
        !self.on_commit.is_empty()
    }
}

/// Returns the name of the session's temporary schema, after creating it in `database` if necessary. ROLLBACK does not
/// remove the schema.
pub(super) async fn ensure_schema(session: &mut Session, database: &Database) -> Result<String> {
    check_supported(session, database)?;
    let owner = session.owner().await?;
    // A process id can be reused, so the time makes the name unique.
    let unique = || format!("pg_temp_{}_{}", owner.session.unsigned_abs(), crate::session::wall_clock_us()).into();
    let name = session.temporary.name.get_or_insert_with(unique).to_string();
    if !database.has_schema(&name) {
        let mut record = schemas::new_record(&name);
        record.properties.push(Property::Owner(owner));
        let edit = RelationEdit { relations: vec![record], ..RelationEdit::default() };
        session.create_objects(CatalogChange::PutRelations { database: database.id, edit }).await?;
    }
    Ok(name)
}

/// Drops all temporary objects of the session.
pub(crate) async fn discard(session: &mut Session) -> Result<()> {
    let Some(name) = session.temporary.name.clone() else { return Ok(()) };
    let mut dropped = DropSet::default();
    for database in session.plane().catalog().databases.values() {
        schemas::members(database, &name).iter().for_each(|member| dropped.add(database, member));
    }
    dropped.execute(session, Some(DropBehavior::Cascade)).await
}

/// Drops or empties the tables that have an ON COMMIT action. The transaction must have ended.
pub(crate) async fn run_commit_actions(session: &mut Session) -> Result<()> {
    let catalog = session.plane().catalog();
    session
        .temporary
        .on_commit
        .retain(|(suid, _)| catalog.relation(*suid).is_some_and(|(_, table)| !table.is_hidden()));
    // A failure is reported once, rather than after every later statement.
    let has_written = std::mem::take(&mut session.temporary.has_written);
    let (mut dropped, mut emptied) = (DropSet::default(), Vec::new());
    for (suid, action) in &session.temporary.on_commit {
        let Some((database, table)) = catalog.relation(*suid) else { continue };
        match action {
            OnCommit::Drop => dropped.add(database, &SchemaObject::Table(Arc::clone(table))),
            _ if has_written => emptied.push(resolve::full_name(database, &table.name)),
            _ => {}
        }
    }
    dropped.execute(session, Some(DropBehavior::Cascade)).await?;
    session.truncate(emptied, false, false).await?;

    session.finish_statement().await
}
