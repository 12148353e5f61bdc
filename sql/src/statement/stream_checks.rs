//! Rejects statements that would disturb a stream or a topic.

use model::access::Privileges;
use model::catalog::Database;
use model::schema::Table;
use model::{Catalog, Result, error, fail};

use super::resolve::{ResolvedObject, TableOrView};
use sql_context::access::Need;

/// Rejects a statement that would write a stream's target, or use a topic as a table.
pub(super) fn check_use(need: Need, found: &ResolvedObject) -> Result<()> {
    let (table, is_child) = match &found.object {
        TableOrView::Table(Table::Relation(table)) => (table, false),
        TableOrView::Table(Table::Child(child)) => (&child.parent, true),
        TableOrView::View(_) => return Ok(()),
    };
    if table.topic().is_some() && need != Need::Nothing {
        fail!(WrongObjectType, "\"{}\" is a topic, not a table", table.name);
    }
    let is_write = match need {
        Need::Any(wanted) => wanted.overlaps(Privileges::WRITE) && !wanted.overlaps(Privileges::SELECT),
        Need::Alter | Need::Drop => is_child,
        Need::Nothing => false,
    };
    match table.stream().filter(|_| is_write) {
        Some(stream) => fail!(
            WrongObjectType,
            "cannot change table \"{}\": {} {} writes it",
            table.name,
            stream.kind.noun(),
            stream.name
        ),
        None => Ok(()),
    }
}

/// Rejects a statement for ordinary views if the view with this stored name is materialized.
pub(crate) fn check_not_materialized(database: &Database, name: &str) -> Result<()> {
    database.materialized_table(name).map_or(Ok(()), |_| {
        Err(error!(WrongObjectType, "\"{name}\" is a materialized view")
            .with_hint("Use DROP MATERIALIZED VIEW. To rename or redefine it, create it again."))
    })
}

/// Rejects DROP DATABASE while a stream of another database is reading it.
pub(crate) fn check_database_drop(catalog: &Catalog, database: &Database) -> Result<()> {
    let mut others = catalog
        .streams()
        .into_iter()
        .filter(|stream| stream.database.id != database.id && !stream.definition.is_paused);
    others.find(|stream| database.relations.get_by_suid(stream.definition.source).is_some()).map_or(Ok(()), |stream| {
        let (dependent, home) = (stream.describe(), &stream.database.name);
        Err(error!(
            DependentObjectsStillExist,
            "cannot drop database {} because {dependent} in {home} depends on it", database.name
        )
        .with_hint("Drop or pause the stream first."))
    })
}
