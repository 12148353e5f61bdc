//! Protects streams and topics from statements about the tables that they read and write.

use std::collections::{BTreeMap, BTreeSet};

use model::catalog::Database;
use model::catalog::relations::RelationEdit;
use model::stream::Stream;
use model::{Result, Suid};

use super::control;
use crate::commands::ddl::plain::drop::check_cascade;
use crate::commands::objects::dependents::drop_relation;
use crate::statement::StatementContext;
use syntax::statement::DropBehavior;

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
        context: &mut StatementContext,
        database: &Database,
        names: &BTreeMap<String, &str>,
        edit: &mut RelationEdit,
        behavior: Option<DropBehavior>,
    ) -> Result<()> {
        let catalog = context.plane().catalog();
        let cascade = behavior == Some(DropBehavior::Cascade);

        // Streams and topics that read a single child table depend on its name.
        for stream in catalog.streams() {
            let child = stream.definition.query.child.as_ref().filter(|child| names.contains_key(*child));
            if let Some(child) = child.filter(|_| database.relations.get_by_suid(stream.definition.source).is_some()) {
                context.notice("00000", check_cascade(&format!("table {child}"), &stream.describe(), cascade)?);
                self.targets.insert(stream.target.suid);
            }
        }
        for topic in catalog.topics().iter().filter(|topic| topic.database.id == database.id) {
            if let Some(child) = topic.query.child.as_ref().filter(|child| names.contains_key(*child)) {
                let dependent = format!("topic {}", topic.record.name);
                context.notice("00000", check_cascade(&format!("table {child}"), &dependent, cascade)?);
                self.topics.insert(topic.record.suid);
            }
        }

        // The readers of a time series depend on it. So does the stream that writes it, unless that is dropped too.
        for (name, noun) in names {
            let table = if *noun == "view" { database.materialized_table(name) } else { database.relations.get(name) };
            let Some(table) = table.filter(|table| table.is_time_series() && self.dropped.insert(table.suid)) else {
                continue;
            };
            if *noun == "view" && !names.contains_key(&table.name) {
                edit.dropped.push(table.suid);
            }

            let dropped_stream = catalog.stream(table.suid).filter(|_| edit.dropped.contains(&table.suid));
            let object = dropped_stream.as_ref().map_or_else(|| format!("{noun} {name}"), Stream::describe);
            let (readers, topics) = catalog.readers(table.suid);
            let writer = catalog.stream(table.suid).filter(|_| dropped_stream.is_none());
            let streams = readers.iter().chain(&writer).map(Stream::describe);
            for dependent in streams.chain(topics.iter().map(|topic| format!("topic {}", topic.record.name))) {
                context.notice("00000", check_cascade(&object, &dependent, cascade)?);
            }
            self.targets.extend(readers.iter().map(|stream| stream.target.suid));
            self.topics.extend(topics.iter().map(|topic| topic.record.suid));
        }

        let streams = self.targets.iter().filter_map(|suid| Some(catalog.stream(*suid)?.definition.name.clone()));
        let topics = self.topics.iter().filter_map(|suid| Some(catalog.relation(*suid)?.1.name.clone()));
        context.note_implied_objects(streams.chain(topics));
        Ok(())
    }

    /// Drops them. This must come before the tables are dropped.
    pub(crate) async fn drop_all(self, context: &mut StatementContext) -> Result<()> {
        for suid in &self.dropped {
            if let Some(stream) = context.plane().catalog().stream(*suid) {
                super::alter::warn_about_drop(context, &stream).await;
            }
        }
        for suid in self.topics {
            let catalog = context.plane().catalog();
            if let Some((database, _)) = catalog.relation(suid) {
                drop_relation(context, database.id, suid).await?;
            }
        }
        for target in &self.targets - &self.dropped {
            if let Some(stream) = context.plane().catalog().stream(target) {
                control::drop(context, &stream, Some(DropBehavior::Cascade)).await?;
            }
        }
        Ok(())
    }
}
