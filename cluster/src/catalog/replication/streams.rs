//! Replicates the definitions of streams, and the names of consumer groups.
//!
//! A stream arrives as a passive copy, because its results replicate anyway, and a second runner with fewer rows would
//! overwrite them for a while. A takeover activates the copy. Passive copies and remote groups are never sent back.

use model::catalog::Database;
use model::feature_level::STREAM_STATE;
use model::schema::Relation;
use model::schema::property::Property;
use model::stream::{Annotation, ConsumerGroup, Stream, StreamDefinition};
use model::{Catalog, Suid};
use std::cmp::Ordering;
use std::sync::Arc;

/// Returns a database as the cluster `sink` receives it.
pub(super) fn for_sink(catalog: &Catalog, database: &Arc<Database>, sink: u64) -> Arc<Database> {
    let mut shared = Arc::clone(database);
    for stream in database.relations.values().filter_map(|target| Stream::of_target(database, target)) {
        let mut table = Relation::clone(&stream.target);
        table.set_stream(find_shared_source(catalog, &stream, sink).map(|(database, source)| {
            // The sink has other ids, and finds the source by its name.
            let mut copy = StreamDefinition { source: Suid::NEW, ..StreamDefinition::clone(&stream.definition) };
            (copy.query.database, copy.query.table) = (database.name.clone(), source.name.clone());
            copy.query.annotate(Annotation::IsPassive, true);
            copy
        }));
        Arc::make_mut(&mut shared).relations.insert(table.name.clone(), Arc::new(table));
    }
    for topic in database.relations.values().filter(|record| record.groups().next().is_some()) {
        let mut record = Relation::clone(topic);
        set_groups(&mut record, local_groups(topic).map(|group| ConsumerGroup { is_remote: true, ..group }));
        Arc::make_mut(&mut shared).relations.insert(record.name.clone(), Arc::new(record));
    }
    shared
}

/// Returns the source of a stream, if the cluster `sink` receives both.
fn find_shared_source<'a>(
    catalog: &'a Catalog,
    stream: &Stream,
    sink: u64,
) -> Option<(&'a Arc<Database>, &'a Arc<Relation>)> {
    let level = catalog.level.min(*catalog.sink_levels.get(&sink)?);
    let source = catalog
        .relation(stream.definition.source)
        .filter(|(home, _)| home.id == stream.database.id || catalog.outbound(home.id).is_some());
    source.filter(|_| level >= STREAM_STATE && !stream.definition.is_passive())
}

/// Returns whether the sink of a stream's database receives the stream.
pub(in crate::catalog) fn is_shared(catalog: &Catalog, stream: &Stream) -> bool {
    catalog
        .replication
        .pairs
        .get(&stream.database.id)
        .is_some_and(|pair| find_shared_source(catalog, stream, pair.other.cluster).is_some())
}

/// Makes the consumer groups of a former partner this site's own, so that the next partner learns of them too.
pub(super) fn adopt_remote_groups(database: &mut Database) {
    let topics = database.relations.values().filter(|record| record.groups().any(|group| group.is_remote));
    for topic in topics.cloned().collect::<Vec<_>>() {
        let is_new = |group: &&ConsumerGroup| local_groups(&topic).all(|local| local.name != group.name);
        let adopted = topic.groups().filter(is_new).map(|group| ConsumerGroup { is_remote: false, ..group.clone() });

        let mut record = Relation { version: topic.version + 1, ..Relation::clone(&topic) };
        set_groups(&mut record, local_groups(&topic).chain(adopted));
        database.relations.insert(record.name.clone(), Arc::new(record));
    }
}

fn local_groups(topic: &Relation) -> impl Iterator<Item = ConsumerGroup> {
    topic.groups().filter(|group| !group.is_remote).cloned()
}

fn set_groups(topic: &mut Relation, groups: impl Iterator<Item = ConsumerGroup>) {
    topic.properties.retain(|property| !matches!(property, Property::Group(_)));
    topic.properties.extend(groups.map(Property::Group));
}

/// Gives `merged` its stream or its consumer groups. `remote` comes from [`for_sink`].
pub(super) fn merge(merged: &mut Relation, local: &Relation, remote: &Relation) {
    set_groups(merged, local_groups(local).chain(remote.groups().cloned()));
    let revised_ms = |record: &Relation| record.topic()?.annotation::<i64>(Annotation::RevisedMs);
    if let Some(query) = remote.topic().filter(|_| revised_ms(remote) > revised_ms(local)) {
        merged.replace_property(Property::Topic(Arc::clone(query)));
    }
    match (local.stream(), remote.stream()) {
        (None, Some(remote)) => merged.set_stream(Some(StreamDefinition {
            expired_before: remote.expired_before.max(local.final_before()),
            ..StreamDefinition::clone(remote)
        })),
        (Some(local), Some(remote)) => merged.set_stream(Some(merge_definitions(local, remote))),
        (Some(local), None) if local.is_passive() => merged.detach_stream(local.final_before()),
        (_, None) => {}
    }
}

fn merge_definitions(local: &StreamDefinition, remote: &StreamDefinition) -> StreamDefinition {
    let time = |stream: &StreamDefinition, kind| stream.query.annotation::<i64>(kind);
    let mut merged = local.clone();
    if local.is_passive() {
        merged = StreamDefinition { epoch: local.epoch, source_keep_ms: local.source_keep_ms, ..remote.clone() };
    } else if time(remote, Annotation::RevisedMs) > time(local, Annotation::RevisedMs) {
        merged = StreamDefinition {
            epoch: local.epoch + 1,
            source_keep_ms: local.source_keep_ms,
            is_paused: local.is_paused,
            ..remote.clone()
        };
        merged.query.annotate(Annotation::IsPassive, false);
    }
    if (&local.query.database, &local.query.table) == (&merged.query.database, &merged.query.table) {
        merged.source = local.source;
    }
    // What is final at one site is final at both, unless a user has opened it again.
    let here = time(local, Annotation::ReopenedMs);
    let there = time(remote, Annotation::ReopenedMs);
    (merged.since, merged.expired_before) = match here.cmp(&there) {
        Ordering::Less => (remote.since, remote.expired_before),
        Ordering::Equal => (local.since.max(remote.since), local.expired_before.max(remote.expired_before)),
        Ordering::Greater => (local.since, local.expired_before),
    };
    if let Some(reopened_ms) = here.max(there) {
        merged.query.annotate(Annotation::ReopenedMs, reopened_ms);
    }
    merged
}

/// Returns the source of a copied stream that has none yet.
pub(in crate::catalog) fn find_copied_source(catalog: &Catalog, copy: &StreamDefinition) -> Option<Suid> {
    copy.query.annotation::<bool>(Annotation::IsPassive).filter(|_| copy.source == Suid::NEW)?;
    let database = catalog.database(&copy.query.database).filter(|database| catalog.inbound(database.id).is_some())?;
    Some(database.relations.get(&copy.query.table).filter(|table| table.is_time_series())?.suid)
}
