//! Keeps the definitions of streams consistent with the rest of the catalog.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::stream_bindings;
use model::catalog::integrity::IntegrityChange;
use model::catalog::{CatalogChange, Database, RelationChange};
use model::options::FsyncPolicy;
use model::stream::{Annotation, CHAIN_MAX, Stream, StreamDefinition, StreamKind, WATCHERS_PER_TABLE_MAX};
use model::{Catalog, Result, Suid, error, fail, feature_level};

/// The most streams and topics in a cluster.
const READERS_MAX: usize = 1024;

/// Rejects a change that would break a stream or topic, and updates the streams that it affects.
pub(super) fn after_change(old: &Catalog, catalog: &mut Catalog, change: &CatalogChange, stamp_ms: i64) -> Result<()> {
    if catalog.is_standby() {
        return Ok(());
    }
    match change {
        CatalogChange::AlterRelation { suid, change, .. } => check_alteration(old, *suid, change)?,
        CatalogChange::PutRelations { .. } => {
            let count = |catalog: &Catalog| catalog.streams().len() + catalog.topics().len();
            if count(catalog) > READERS_MAX && count(catalog) > count(old) {
                fail!(ProgramLimitExceeded, "a cluster can have at most {READERS_MAX} streams and topics");
            }
        }
        _ => {}
    }
    if catalog.level >= feature_level::STREAM_STATE {
        stream_bindings::rebind(old, catalog, change, stamp_ms)?;
    }
    for stream in catalog.streams() {
        if stream.definition.epoch == 0 {
            check_new_stream(catalog, &stream)?;
        }
        let source = stream.source(catalog).ok().map(|(database, _)| database);
        let has_lost_writes =
            source.into_iter().chain([&stream.database]).any(|database| may_lose_writes(change, database));
        let before = old.stream(stream.target.suid);
        // Windows that the target would not have kept were skipped.
        let keep_ms = |catalog: &Catalog, stream: &Stream| catalog.keep_ms(&stream.database, stream.target.suid);
        let keeps_more = before.as_ref().is_some_and(|before| keep_ms(catalog, &stream) > keep_ms(old, before));
        let is_activated =
            before.as_ref().is_some_and(|before| before.definition.is_passive()) && !stream.definition.is_passive();
        let must_restart =
            has_lost_writes || is_activated || old.is_standby() || (keeps_more && stream.definition.fills_history);
        update(catalog, &stream, must_restart, before.map_or(0, |before| before.definition.epoch), stamp_ms)?;
    }
    Ok(())
}

/// Restarts the streams of restored databases, whose vgroups may be from different moments.
pub(super) fn after_restores(old: &Catalog, catalog: &mut Catalog, stamp_ms: i64) -> Result<()> {
    if catalog.is_standby() || super::recovery::restores(old).next().is_none() {
        return Ok(());
    }
    let mut restored = catalog.streams().into_iter().filter(|stream| old.database_by_id(stream.database.id).is_none());
    restored.try_for_each(|stream| update(catalog, &stream, true, stream.definition.epoch, stamp_ms))
}

fn may_lose_writes(change: &CatalogChange, database: &Database) -> bool {
    match change {
        CatalogChange::AcceptLoss(vgroup) | CatalogChange::Outlive { vgroup, .. } => database.vgroups.contains(vgroup),
        CatalogChange::Integrity(IntegrityChange::UnsyncedRestart) => {
            database.options.fsync_policy() != FsyncPolicy::Always
        }
        _ => false,
    }
}

/// Gives a stream its next epoch if it needs one, and records the KEEP of its source.
fn update(catalog: &mut Catalog, stream: &Stream, must_restart: bool, last_epoch: i64, stamp_ms: i64) -> Result<()> {
    let known_keep_ms = stream.definition.source_keep_ms;
    let keep_ms =
        stream.source(catalog).map_or(known_keep_ms, |(database, source)| catalog.keep_ms(database, source.suid));
    if !must_restart && stream.definition.epoch != 0 && keep_ms == known_keep_ms {
        return Ok(());
    }
    let mut definition = StreamDefinition { source_keep_ms: keep_ms, ..StreamDefinition::clone(&stream.definition) };
    if keep_ms > known_keep_ms {
        // A longer KEEP does not bring back the rows that were deleted.
        definition.expired_before = Some(stream.source_cutoff(stamp_ms));
    }
    if must_restart && definition.is_passive() && catalog.inbound(stream.database.id).is_none() {
        definition.activate();
    }
    if must_restart {
        // Version 0.3 adopted tables without looking for older results.
        if catalog.level >= feature_level::STREAM_STATE
            && !definition.fills_history
            && definition.query.annotation::<bool>(Annotation::NeedsBorder).is_none()
        {
            definition.query.annotate(Annotation::NeedsBorder, true);
        }
        definition.restart();
    }
    if definition.epoch == 0 {
        definition.epoch = stamp_ms.max(last_epoch + 1);
    }
    store(catalog, stream, definition)
}

/// Replaces the definition of a stream.
pub(super) fn store(catalog: &mut Catalog, stream: &Stream, definition: StreamDefinition) -> Result<()> {
    if let Some(target) = super::database_mut(catalog, stream.database.id)?.relations.get_mut(&stream.target.name) {
        let target = Arc::make_mut(target);
        target.set_stream(Some(definition));
        target.version += 1;
    }
    Ok(())
}

fn check_new_stream(catalog: &Catalog, new: &Stream) -> Result<()> {
    let streams = catalog.streams();
    let definition = &new.definition;
    let (_, source) = new.source(catalog)?;
    super::check_table_name(model::schema::namespace::split_name(&definition.name).1)?;
    if let Some((prefix, suffix)) = &definition.naming.affixes {
        super::check_table_name(&format!("{prefix}t{suffix}"))?;
    }

    let namesakes = streams
        .iter()
        .filter(|other| other.database.id == new.database.id && other.describe() == new.describe())
        .count();
    if namesakes > 1 {
        fail!(DuplicateObject, "{} already exists", new.describe());
    }
    if streams.iter().filter(|other| other.definition.source == source.suid).count() > WATCHERS_PER_TABLE_MAX {
        fail!(ProgramLimitExceeded, "a table can have at most {WATCHERS_PER_TABLE_MAX} streams");
    }

    if new.chain(catalog).any(|stream| stream.definition.source == new.target.suid) {
        fail!(FeatureNotSupported, "{} would read its own results", new.describe());
    }
    if streams.iter().any(|last| last.chain(catalog).nth(CHAIN_MAX).is_some()) {
        fail!(ProgramLimitExceeded, "a chain can have at most {CHAIN_MAX} streams");
    }
    Ok(())
}

fn check_alteration(catalog: &Catalog, suid: Suid, change: &RelationChange) -> Result<()> {
    use RelationChange::{Comment, DropColumn, DropTag, ModifyColumn, ModifyTag, Rename, RenameColumn, RenameTag};
    let Some((_, table)) = catalog.relation(suid) else { return Ok(()) };
    let (streams, topics) = catalog.readers(suid);
    if let Some(view) = catalog.stream(suid).filter(|writer| writer.definition.kind == StreamKind::View)
        && matches!(change, RelationChange::AddColumn(_) | Rename(_))
    {
        return Err(error!(
            DependentObjectsStillExist,
            "cannot alter table {} because {} depends on it",
            table.name,
            view.describe()
        )
        .with_hint("Use CREATE OR REPLACE MATERIALIZED VIEW, or ALTER MATERIALIZED VIEW … RENAME TO."));
    }
    let mut topics = topics.iter().map(|topic| (format!("topic {}", topic.record.name), &*topic.query));
    let dependent = match (change, catalog.stream(suid)) {
        (Comment(_) | ModifyColumn(_) | ModifyTag(_), _) => None,
        (_, Some(writer)) => Some(writer.describe()),
        (Rename(_), None) => topics.next().map(|(name, _)| name),
        (DropColumn(id) | DropTag(id) | RenameColumn(id, _) | RenameTag(id, _), None) => {
            let column = table.columns.iter().chain(&table.tags).find(|column| column.id == *id);
            let mut readers = streams.iter().map(|stream| (stream.describe(), &stream.definition.query)).chain(topics);
            readers
                .find(|(_, query)| column.is_some_and(|column| query.columns.contains(&column.name)))
                .map(|(name, _)| name)
        }
        _ => None,
    };
    dependent.map_or(Ok(()), |dependent| {
        Err(error!(DependentObjectsStillExist, "cannot alter table {} because {dependent} depends on it", table.name)
            .with_hint(format!("Drop {dependent} first.")))
    })
}

/// Points the streams of a restored database to the new ids of their sources. A source in another database is lost, so
/// that a restored copy does not start to read a live table.
pub(super) fn remap_sources(database: &mut Database, suids: &BTreeMap<Suid, Suid>) {
    for target in database.relations.values_mut() {
        if let Some(mut definition) = target.stream().map(|stream| StreamDefinition::clone(stream)) {
            definition.source = suids.get(&definition.source).copied().unwrap_or(Suid::NEW);
            Arc::make_mut(target).set_stream(Some(definition));
        }
    }
}
