//! Protects streams and topics from statements about the tables that they read and write.

use std::collections::{BTreeMap, BTreeSet};

use model::access::Privileges;
use model::catalog::{CatalogChange, Database};
use model::relations::RelationEdit;
use model::schema::Table;
use model::stream::Stream;
use model::{Catalog, Result, Suid, error, fail};

use super::control;
use crate::commands::ddl::plain::drop::check_cascade;
use crate::session::Session;
use crate::statement::resolve::{ResolvedObject, TableOrView};
use sql_context::access::Need;
use syntax::statement::DropBehavior;

/// Rejects a statement that would write a stream's target, or use a topic as a table.
pub(crate) fn check_use(need: Need, found: &ResolvedObject) -> Result<()> {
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

/// The streams and topics that a DROP … CASCADE removes.
#[derive(Default)]
pub(crate) struct Dependents {
    /// The tables that the statement itself drops.
    dropped: BTreeSet<Suid>,
    /// The targets of the streams that read them.
    targets: BTreeSet<Suid>,
    topics: BTreeSet<Suid>,
}

impl Dependents {
    /// Adds what depends on the named objects of one database. The tables of materialized views are added to `edit`.
    pub(crate) fn add(
        &mut self,
        session: &mut Session,
        database: &Database,
        names: &BTreeMap<String, &str>,
        edit: &mut RelationEdit,
        behavior: Option<DropBehavior>,
    ) -> Result<()> {
        let catalog = session.engine.plane.catalog();
        for (name, noun) in names {
            let table = if *noun == "view" { database.materialized_table(name) } else { database.relations.get(name) };
            let Some(table) = table.filter(|table| table.is_time_series() && self.dropped.insert(table.suid)) else {
                continue;
            };
            if *noun == "view" && !names.contains_key(&table.name) {
                edit.dropped.push(table.suid);
            }
            let own = catalog.stream(table.suid).filter(|_| edit.dropped.contains(&table.suid));
            let object = own.as_ref().map_or_else(|| format!("{noun} {name}"), Stream::describe);
            let (readers, topics) = catalog.readers(table.suid);
            let writer = catalog.stream(table.suid).filter(|_| own.is_none());
            let streams = readers.iter().chain(&writer).map(Stream::describe);
            for dependent in streams.chain(topics.iter().map(|topic| format!("topic {}", topic.record.name))) {
                session.notice("00000", check_cascade(&object, &dependent, behavior == Some(DropBehavior::Cascade))?);
            }
            self.targets.extend(readers.iter().map(|stream| stream.target.suid));
            self.topics.extend(topics.iter().map(|topic| topic.record.suid));
        }
        Ok(())
    }

    /// Drops them. This must come before the tables are dropped.
    pub(crate) async fn drop_all(self, session: &mut Session) -> Result<()> {
        for suid in self.topics {
            session.engine.plane.change_catalog(CatalogChange::DropRelation { suid }).await?;
        }
        for target in &self.targets - &self.dropped {
            if let Some(stream) = session.engine.plane.catalog().stream(target) {
                control::drop(session, &stream, Some(DropBehavior::Cascade)).await?;
            }
        }
        Ok(())
    }
}
