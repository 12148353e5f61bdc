//! Keeps streams bound to the right view, source and privileges while those change.

use model::access::Object;
use model::catalog::{CatalogChange, Database};
use model::schema::Relation;
use model::schema::property::Property;
use model::stream::{Annotation, Stream, StreamKind, Topic};
use model::{Catalog, Result};
use std::borrow::Cow;
use std::sync::Arc;

use super::replication::streams::{find_copied_source, is_shared};
use super::streams::store;

/// Updates the definitions that `change` affects. It has turned `old` into `catalog`.
pub(super) fn rebind(old: &Catalog, catalog: &mut Catalog, change: &CatalogChange, stamp_ms: i64) -> Result<()> {
    for stream in catalog.streams() {
        let mut definition = Cow::Borrowed(&*stream.definition);
        if let Some(name) = find_new_view_name(old, change, &stream) {
            definition.to_mut().name.clone_from(name);
            definition.to_mut().query.annotate(Annotation::RevisedMs, stamp_ms);
        }
        if let Some((database, source)) = find_restored_source(old, catalog, &stream) {
            definition.to_mut().attach(database, source);
        }
        let is_sink = catalog.inbound(stream.database.id).is_some();
        if let Some(source) = find_copied_source(catalog, &definition).filter(|_| is_sink) {
            definition.to_mut().source = source;
        }
        if definition.is_passive() && !is_sink {
            definition.to_mut().activate();
        }
        // A sink merges a relation only when it has a new version.
        if is_shared(catalog, &stream) && !is_shared(old, &stream) {
            definition.to_mut();
        }
        if definition.query.annotation::<u32>(Annotation::OwnerCondition).is_none()
            && let Some(digest) = catalog.digest_owner_condition(stream.target.suid, definition.source)
        {
            definition.to_mut().query.annotate(Annotation::OwnerCondition, digest);
        }
        if let Cow::Owned(definition) = definition {
            store(catalog, &stream, definition)?;
        }
    }
    if matches!(change, CatalogChange::Access(_)) {
        catalog.topics().iter().try_for_each(|topic| pin_topic_condition(old, catalog, topic))?;
    }
    Ok(())
}

/// Records a tenant's condition when its topic gets another owner.
fn pin_topic_condition(old: &Catalog, catalog: &mut Catalog, topic: &Topic) -> Result<()> {
    let database = topic.database.id;
    let suid = topic.record.suid;
    if old.access.owner(database, &Object::Relation(suid)) != catalog.access.owner(database, &Object::Relation(suid))
        && topic.query.annotation::<u32>(Annotation::OwnerCondition).is_none()
        && let Some(digest @ 1..) = topic.source().ok().and_then(|source| old.digest_owner_condition(suid, source.suid))
        && let Some(record) =
            super::database_mut(catalog, database)?.relations.get_mut(&topic.record.name).map(Arc::make_mut)
    {
        record.version += 1;
        for property in &mut record.properties {
            if let Property::Topic(query) = property {
                Arc::make_mut(query).annotate(Annotation::OwnerCondition, digest);
            }
        }
    }
    Ok(())
}

/// Returns the name that a change gives to a materialized view, also by renaming its schema.
fn find_new_view_name<'a>(old: &Catalog, change: &'a CatalogChange, stream: &Stream) -> Option<&'a String> {
    let (CatalogChange::PutRelations { edit, .. }, StreamKind::View) = (change, stream.definition.kind) else {
        return None;
    };
    let view = old.database_by_id(stream.database.id)?.views.get(&stream.definition.name)?;
    edit.replaced_views
        .iter()
        .find(|(name, replaced)| **replaced == view.suid && **name != view.name)
        .map(|(name, _)| name)
}

/// Returns a restored copy of the source, if its database was just renamed to the name under which the stream reads it.
fn find_restored_source<'a>(
    old: &Catalog,
    catalog: &'a Catalog,
    stream: &Stream,
) -> Option<(&'a Database, &'a Relation)> {
    let database = catalog.database(&stream.definition.query.database)?;
    old.database_by_id(database.id).filter(|before| before.name != database.name)?;
    let (home, source) = stream.source(catalog).ok()?;
    let copy = database.relations.get(&source.name).filter(|copy| copy.created_ms == source.created_ms)?;
    (home.id != stream.database.id && home.id != database.id).then_some((database, copy))
}
