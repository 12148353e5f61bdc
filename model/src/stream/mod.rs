//! The definitions of streams and topics.
//!
//! A stream is a property of its target table, and a topic is a relation without rows. Both therefore have an owner,
//! and are backed up like tables. Their progress is not in the catalog: see [`crate::watch`].

mod annotations;
mod owner_condition;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::catalog::presets::Lifetime;
use crate::catalog::relations::RelationGroup;
use crate::catalog::{CatalogChange, Database, Vgroup};
use crate::schema::Relation;
use crate::schema::property::Property;
use crate::watch::WatcherId;
use crate::{Catalog, Name, Result, Suid, Value, error};

pub use annotations::Annotation;

/// The most streams that read each other's targets in a row.
pub const CHAIN_MAX: usize = 8;
/// The most streams and consumer groups that read one table.
pub const WATCHERS_PER_TABLE_MAX: usize = 256;
/// A window becomes final this long before its first row expires, because the clocks of dnodes differ.
const EXPIRY_MARGIN_MS: i64 = 10_000;

/// The stored query of a stream or topic, which reads one time-series table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceQuery {
    /// The CREATE statement, for display.
    pub statement: String,
    /// The SELECT. Its FROM clause is replaced by the current name of the source when it runs.
    pub text: String,
    /// The name that the source's database had at CREATE.
    pub database: String,
    /// The name that the source relation had at CREATE.
    pub table: String,
    /// The child table, if the query reads only one.
    pub child: Option<String>,
    /// Whether FROM names a materialized view, whose table is the source.
    pub reads_view: bool,
    /// The columns and tags that the query uses.
    pub columns: Vec<String>,
    /// The creator's settings that affect results, such as the time zone.
    pub settings: Vec<(String, String)>,
}

/// The statement that created a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamKind {
    /// CREATE STREAM. The target outlives the stream.
    #[default]
    Stream,
    /// CREATE TSMA.
    Tsma,
    /// CREATE MATERIALIZED VIEW. An ordinary view with the stream's name reads the target.
    View,
}

impl StreamKind {
    /// Returns the word for messages.
    #[must_use]
    pub const fn noun(self) -> &'static str {
        match self {
            Self::Stream => "stream",
            Self::Tsma => "TSMA",
            Self::View => "materialized view",
        }
    }
}

/// When a changed window is computed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trigger {
    /// As soon as possible.
    #[default]
    AtOnce,
    /// When the clock has passed its end and the watermark.
    WindowClose,
    /// When it closes, and before that at this interval in milliseconds.
    MaxDelay(i64),
    /// At REFRESH.
    Manual,
}

/// The size of a stream's windows, in ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowExtent {
    /// The longest that a window can be.
    pub length: i64,
    /// Changes at most this far apart are recorded as one range.
    pub step: i64,
    /// The distance by which a change is extended into the past, to reach the starts of all overlapping windows.
    pub overlap: i64,
}

/// The naming rule for a target's child tables. Both sites of a pair must choose the same names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildNaming {
    /// The original name of the target, which is hashed together with the tags.
    pub seed: String,
    /// The prefix and suffix that SUBTABLE puts around the only tag, instead of a hash.
    pub affixes: Option<(String, String)>,
}

impl ChildNaming {
    /// Returns the name of the child table with these tags. Stored tables rely on it, so it must never change.
    ///
    /// # Errors
    ///
    /// 42602 if SUBTABLE gives a name that is too long.
    pub fn name_child(&self, tags: &[Value]) -> Result<Name> {
        if let (Some((prefix, suffix)), [Value::Text(source)]) = (&self.affixes, tags) {
            let name = format!("{prefix}{source}{suffix}");
            if name.len() > crate::schema::TABLE_NAME_BYTES {
                return Err(error!(InvalidName, "SUBTABLE gives a table name that is too long: {name}"));
            }
            return Ok(name.into());
        }
        let bytes = postcard::to_vec(&(&self.seed, tags)).map_err(crate::Error::internal)?;
        let hash = murmur3::murmur3_x64_128(&mut bytes.as_slice(), 0).map_err(crate::Error::internal)?;
        Ok(format!("t_{hash:032x}").into())
    }
}

/// A stream as the catalog stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamDefinition {
    /// The name, which is unique for its kind in the target's database.
    pub name: String,
    /// The statement that created it.
    pub kind: StreamKind,
    /// The query whose result the target holds.
    pub query: SourceQuery,
    /// The source relation. It may have been dropped.
    pub source: Suid,
    /// When changed windows are computed.
    pub trigger: Trigger,
    /// The delay between a window's end and its closing.
    pub watermark_ms: i64,
    /// The size of the windows.
    pub window: WindowExtent,
    /// The names of the target's children.
    pub naming: ChildNaming,
    /// The user's limit in ticks: windows that start before it are final.
    pub since: Option<i64>,
    /// The tick before which the source may lack rows: its retention cutoff when its KEEP was last lengthened, or the
    /// border of an adopted table.
    pub expired_before: Option<i64>,
    /// The source's KEEP, by which the catalog notices a change.
    pub source_keep_ms: i64,
    /// Whether all windows are computed at the start of an epoch.
    pub fills_history: bool,
    /// Whether PAUSE STREAM has stopped the runner. Changes are still recorded.
    pub is_paused: bool,
    /// Rises whenever the recorded changes may be incomplete. The catalog replaces 0 with a new epoch.
    pub epoch: i64,
    /// The time of CREATE.
    pub created_ms: i64,
}

impl StreamDefinition {
    /// Returns the tick before which windows are final, whatever the source's KEEP is now.
    #[must_use]
    pub fn final_before(&self) -> Option<i64> {
        self.since.max(self.expired_before)
    }

    /// Returns whether the results come from the other site of a pair, which runs the stream.
    #[must_use]
    pub fn is_passive(&self) -> bool {
        self.query.annotation(Annotation::IsPassive) == Some(true)
    }

    /// Checks that the source keeps its rows until their window has closed.
    ///
    /// # Errors
    ///
    /// 0A000 if it does not.
    pub fn check_retention(&self, precision: crate::Precision) -> Result<()> {
        if precision.ticks_to_ms(self.window.length).saturating_add(self.watermark_ms) < self.source_keep_ms {
            return Ok(());
        }
        Err(error!(FeatureNotSupported, "the source's KEEP is too short: rows expire before their window closes")
            .with_hint("Raise KEEP, or read the results of a stream with shorter windows."))
    }

    /// Makes this site run a passive stream. The catalog then restarts it, because no changes were recorded.
    pub fn activate(&mut self) {
        self.query.annotate(Annotation::IsPassive, false);
    }

    /// Makes the stream read another table. Results that are older than all its rows become final.
    pub fn attach(&mut self, database: &Database, source: &Relation) {
        (self.source, self.query.database, self.query.table) =
            (source.suid, database.name.clone(), source.name.clone());
        self.query.annotate(Annotation::NeedsBorder, true);
        self.restart();
    }

    /// Makes the stream compute all windows again, once this definition is stored.
    pub const fn restart(&mut self) {
        (self.epoch, self.fills_history) = (0, true);
    }
}

impl Relation {
    /// Returns the consumer groups of a topic.
    pub fn groups(&self) -> impl Iterator<Item = &ConsumerGroup> {
        self.properties
            .iter()
            .filter_map(|property| if let Property::Group(group) = property { Some(group) } else { None })
    }

    /// Sets or removes the stream that writes this table.
    pub fn set_stream(&mut self, definition: Option<StreamDefinition>) {
        self.properties.retain(|property| !matches!(property, Property::Stream(_) | Property::FinalBefore(_)));
        self.properties.extend(definition.map(|definition| Property::Stream(definition.into())));
    }

    /// Makes this an ordinary table whose results before the tick `border` stay final.
    pub fn detach_stream(&mut self, border: Option<i64>) {
        self.set_stream(None);
        self.properties.extend(border.map(Property::FinalBefore));
    }

    /// Returns the tick before which the results in this present or former target are final.
    #[must_use]
    pub fn final_before(&self) -> Option<i64> {
        self.properties.iter().find_map(|property| match property {
            Property::Stream(stream) => stream.final_before(),
            Property::FinalBefore(border) => Some(*border),
            _ => None,
        })
    }
}

/// A stream with its target.
#[derive(Clone, Debug)]
pub struct Stream {
    /// The target's database.
    pub database: Arc<Database>,
    /// The super table that holds the results.
    pub target: Arc<Relation>,
    /// The stored definition.
    pub definition: Arc<StreamDefinition>,
}

impl Stream {
    /// Returns the stream that writes `target`.
    #[must_use]
    pub fn of_target(database: &Arc<Database>, target: &Arc<Relation>) -> Option<Self> {
        let definition = Arc::clone(target.stream()?);
        Some(Self { database: Arc::clone(database), target: Arc::clone(target), definition })
    }

    /// Returns the id under which vnodes record the stream's changes.
    #[must_use]
    pub fn watcher(&self) -> WatcherId {
        WatcherId { source: self.definition.source, owner: self.target.suid, group: None }
    }

    /// Returns the kind and the name, for messages.
    #[must_use]
    pub fn describe(&self) -> String {
        format!("{} {}", self.definition.kind.noun(), self.definition.name)
    }

    /// Returns the vgroup whose leader runs the stream, and which stores its last error.
    #[must_use]
    pub fn home<'a>(&self, catalog: &'a Catalog) -> Option<&'a Vgroup> {
        Some(catalog.vgroup_of(catalog.database_by_id(self.database.id)?, &self.definition.name))
    }

    /// Returns the source with its database.
    ///
    /// # Errors
    ///
    /// 55000 if the source was dropped, or was not restored together with the target.
    pub fn source<'a>(&self, catalog: &'a Catalog) -> Result<(&'a Arc<Database>, &'a Arc<Relation>)> {
        let SourceQuery { database, table, .. } = &self.definition.query;
        catalog.relation(self.definition.source).ok_or_else(|| {
            error!(ObjectNotInPrerequisiteState, "{} has lost its source {database}.{table}", self.describe())
                .with_hint("RESUME STREAM attaches it to the table that has this name now, and recomputes it.")
        })
    }

    /// Checks that the stream and its source are in `catalog`, and that the definition is the same.
    ///
    /// # Errors
    ///
    /// 40001 if the stream was altered or dropped, or as [`Self::source`].
    pub fn check_current(&self, catalog: &Catalog) -> Result<()> {
        if catalog.relation(self.target.suid).and_then(|(_, target)| target.stream()) != Some(&self.definition) {
            return Err(error!(SerializationFailure, "{} was altered or dropped", self.describe()));
        }
        self.check_source(catalog)
    }

    /// Checks that the source exists, and that the owner sees the part of it from which the results were computed.
    ///
    /// # Errors
    ///
    /// 55000 otherwise.
    pub fn check_source(&self, catalog: &Catalog) -> Result<()> {
        self.source(catalog)?;
        if catalog.has_new_condition(self.target.suid, &self.definition.query, self.definition.source) {
            return Err(error!(
                ObjectNotInPrerequisiteState,
                "{} is suspended: its owner's condition on tags has changed",
                self.describe()
            )
            .with_hint("Undo that change, or accept it with RECALCULATE STREAM."));
        }
        Ok(())
    }

    /// Returns the tick before which windows are final at this time, for any reason.
    #[must_use]
    pub fn border_at(&self, now_ms: i64) -> i64 {
        self.source_cutoff(now_ms).max(self.definition.since.unwrap_or(i64::MIN))
    }

    /// Returns the border that the target must remember without this stream. The source's KEEP counts if the target
    /// outlives it.
    #[must_use]
    pub fn lasting_border(&self, catalog: &Catalog, now_ms: i64) -> Option<i64> {
        let outlives_source = catalog.keep_ms(&self.database, self.target.suid) > self.definition.source_keep_ms;
        if outlives_source { Some(self.border_at(now_ms)) } else { self.definition.final_before() }
    }

    /// Returns the change that makes this site run the stream.
    #[must_use]
    pub fn plan_activation(&self) -> CatalogChange {
        let mut target = Relation::clone(&self.target);
        let mut definition = StreamDefinition::clone(&self.definition);
        definition.activate();
        target.set_stream(Some(definition));
        CatalogChange::put_relation(self.database.id, target)
    }

    /// Returns this stream and those whose results reach it, the nearest first.
    pub fn chain(&self, catalog: &Catalog) -> impl Iterator<Item = Self> {
        std::iter::successors(Some(self.clone()), |last| catalog.stream(last.definition.source)).take(CHAIN_MAX + 1)
    }

    /// Returns the tick before which rows of the source may have expired.
    #[must_use]
    pub fn source_cutoff(&self, now_ms: i64) -> i64 {
        let cutoff_ms = now_ms - self.definition.source_keep_ms + EXPIRY_MARGIN_MS;
        self.database.options.precision.ms_to_ticks(cutoff_ms).max(self.definition.expired_before.unwrap_or(i64::MIN))
    }
}

/// A consumer group as the catalog knows it. Its position is in the vnodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerGroup {
    /// The name.
    pub name: String,
    /// The user who created it, unless that happened under version 0.3.
    pub owner: Option<String>,
    /// Whether it is a group of the other site of a pair.
    pub is_remote: bool,
}

/// A topic with its database, which also holds its source.
#[derive(Clone, Debug)]
pub struct Topic {
    /// The database.
    pub database: Arc<Database>,
    /// The relation that has the topic's name, owner and grants.
    pub record: Arc<Relation>,
    /// The query that consumers receive.
    pub query: Arc<SourceQuery>,
}

impl Topic {
    /// Checks that the topic shows no other rows than under its former owner.
    ///
    /// # Errors
    ///
    /// 55000 if it would, or as [`Self::source`].
    pub fn check_source(&self, catalog: &Catalog) -> Result<()> {
        if catalog.has_new_condition(self.record.suid, &self.query, self.source()?.suid) {
            return Err(error!(
                ObjectNotInPrerequisiteState,
                "topic {} is suspended: its new owner has another condition on tags", self.record.name
            )
            .with_hint("Give it to a user with the former condition, or drop it and create it again."));
        }
        Ok(())
    }

    /// Returns the source. It is found by name, because the sites of a pair give it different ids.
    ///
    /// # Errors
    ///
    /// 42P01 if it was dropped.
    pub fn source(&self) -> Result<&Arc<Relation>> {
        let name = &self.record.name;
        let table = &self.query.table;
        let source = self.database.relations.get(table).filter(|source| source.is_time_series());
        source.ok_or_else(|| error!(UndefinedTable, "table \"{table}\" of topic \"{name}\" does not exist"))
    }
}

impl Database {
    /// Returns the table whose tags the conditions on a relation test: a topic's source, or else the relation itself.
    #[must_use]
    pub fn tagged_table<'a>(&'a self, relation: &'a Relation) -> &'a Relation {
        relation.topic().and_then(|query| self.relations.get(&query.table)).map_or(relation, |source| source)
    }

    /// Returns the table that holds the rows of the materialized view with this stored name.
    #[must_use]
    pub fn materialized_table(&self, view: &str) -> Option<&Arc<Relation>> {
        let is_wanted = |stream: &Arc<StreamDefinition>| stream.kind == StreamKind::View && stream.name == view;
        self.relations.group(RelationGroup::StreamTargets).find(|table| table.stream().is_some_and(is_wanted))
    }
}

impl Catalog {
    fn list_group(&self, group: RelationGroup) -> impl Iterator<Item = (&Arc<Database>, &Arc<Relation>)> {
        let databases = self.databases.values();
        databases.flat_map(move |database| database.relations.group(group).map(move |table| (database, table)))
    }

    /// Lists the streams of all databases.
    #[must_use]
    pub fn streams(&self) -> Vec<Stream> {
        self.list_group(RelationGroup::StreamTargets)
            .filter_map(|(database, target)| Stream::of_target(database, target))
            .collect()
    }

    /// Returns the stream that writes the table `target`.
    #[must_use]
    pub fn stream(&self, target: Suid) -> Option<Stream> {
        self.relation(target).and_then(|(database, target)| Stream::of_target(database, target))
    }

    /// Lists the topics of all databases.
    #[must_use]
    pub fn topics(&self) -> Vec<Topic> {
        let topics = self.list_group(RelationGroup::Topics).filter_map(|(database, record)| {
            let query = Arc::clone(record.topic()?);
            Some(Topic { database: Arc::clone(database), record: Arc::clone(record), query })
        });
        topics.collect()
    }

    /// Lists the streams and topics that read a relation.
    #[must_use]
    pub fn readers(&self, source: Suid) -> (Vec<Stream>, Vec<Topic>) {
        let mut streams = self.streams();
        let mut topics = self.topics();
        streams.retain(|stream| stream.definition.source == source);
        topics.retain(|topic| topic.source().is_ok_and(|table| table.suid == source));
        (streams, topics)
    }

    /// Returns whether the stream or topic of a watcher exists.
    #[must_use]
    pub fn has_watcher(&self, id: &WatcherId) -> bool {
        self.relation(id.owner).is_some_and(|(_, owner)| {
            owner.topic().is_some() || owner.stream().is_some_and(|stream| stream.source == id.source)
        })
    }

    /// Returns how long a relation keeps its rows.
    #[must_use]
    pub fn keep_ms(&self, database: &Database, suid: Suid) -> i64 {
        let minutes = match self.presets.lifetime(database.id, suid) {
            Some(Lifetime::KeepMinutes(minutes)) => minutes.min(database.options.keep_minutes[2]),
            _ => database.options.keep_minutes[2],
        };
        i64::from(minutes) * 60_000
    }
}
