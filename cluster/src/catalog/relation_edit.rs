//! Applies `PutRelations`, which creates, replaces and drops several relations and views in one step.

use std::collections::BTreeSet;
use std::sync::Arc;

use model::catalog::relations::RelationEdit;
use model::catalog::{CatalogChange, CatalogOutcome, Database, View};
use model::recovery::RecoveryChange;
use model::schema::Relation;
use model::schema::namespace::split_name;
use model::schema::property::Property;
use model::{Catalog, DatabaseId, Result, Suid, fail, feature_level};

use super::relation::{check_definition, check_name_available, table_dropped_error};
use super::{database, database_mut, limits, sent_names};

/// Rejects a change with definitions that some dnode, or the database's replication sink, could not decode. Called
/// before the change is proposed.
pub(crate) fn check_feature_level(catalog: &Catalog, change: &CatalogChange) -> Result<()> {
    let change = change.split_creator().1;
    sent_names::check_comments(catalog, change)?;
    match change {
        CatalogChange::PutRelations { database, edit } => {
            check_relation_levels(catalog.database_level(*database), edit.relations.iter())
        }
        CatalogChange::Recovery(change) => match &**change {
            RecoveryChange::Restore(restore)
            | RecoveryChange::RestoreWithPresets(restore, _)
            | RecoveryChange::RestoreWithAccess(restore, ..) => check_relation_levels(
                catalog.level,
                restore.slice.database.relations.values().map(|relation| &**relation),
            ),
            RecoveryChange::ReplayMetadata { edit: Some(edit), .. } => check_relation_levels(
                catalog.level,
                edit.relations.iter().filter_map(|(_, relation)| relation.as_deref()),
            ),
            _ => Ok(()),
        },
        _ => Ok(()),
    }
}

/// Fails if one of the relations needs a feature level above `level`.
pub(crate) fn check_relation_levels<'a>(level: u32, mut relations: impl Iterator<Item = &'a Relation>) -> Result<()> {
    match relations.find(|relation| relation.level() > level) {
        Some(newer) => Err(feature_level::upgrade_required(&format!("cannot store table \"{}\"", newer.name))),
        None => Ok(()),
    }
}

/// Applies `edit` to the database `id`. Fails with 40001 if another session has altered one of its relations.
pub(super) fn apply(
    catalog: &mut Catalog,
    id: DatabaseId,
    edit: &RelationEdit,
    stamp_ms: i64,
) -> Result<CatalogOutcome> {
    let before = Arc::clone(database(catalog, id)?);
    let keeps_view_times = catalog.level >= feature_level::RELEASE_2_0;
    let first_suid = catalog.next.suid;
    let mut next_suid = first_suid;
    let mut allocate_suid = || {
        let suid = next_suid;
        next_suid = suid.next();
        suid
    };
    let after = database_mut(catalog, id)?;

    // Free all old names first, so that two tables can swap theirs.
    let replaced = edit.relations.iter().map(|relation| relation.suid).chain(edit.views.iter().map(|view| view.suid));
    let removed: BTreeSet<Suid> = replaced.chain(edit.dropped.iter().copied()).collect();
    after.relations.remove_by_suids(removed.iter().copied());
    after.views.retain(|_, view| !removed.contains(&view.suid));

    for relation in &edit.relations {
        check_relation(after, relation)?;
        let (suid, version, created_ms, altered_ms) = match relation.suid {
            Suid::NEW
                if relation.series() != relation.name
                    && before.relations.get_by_series(relation.series()).is_some() =>
            {
                fail!(DuplicateTable, "another session has just created a table of this name")
            }
            Suid::NEW => (allocate_suid(), 1, stamp_ms, stamp_ms),
            suid => {
                let old = before.relations.get_by_suid(suid).ok_or_else(|| table_dropped_error(suid))?;
                if old.version != relation.version {
                    fail!(SerializationFailure, "table \"{}\" was altered by another session", old.name);
                }
                (suid, old.version + 1, old.created_ms, stamp_ms.max(old.altered_ms + 1))
            }
        };
        let relation = Relation { suid, version, created_ms, altered_ms, ..relation.clone() };
        after.relations.insert(relation.name.clone(), Arc::new(relation));
    }

    for view in &edit.views {
        check_stored_name("view", &view.name)?;
        check_name_available(after, &view.name)?;
        let view = match view.suid {
            // A rewritten view keeps its creation time, which decides by which rules it is planned.
            Suid::NEW if keeps_view_times && view.created_ms != 0 => View { suid: allocate_suid(), ..view.clone() },
            Suid::NEW => View { suid: allocate_suid(), created_ms: stamp_ms, ..view.clone() },
            suid if before.views.values().any(|old| old.suid == suid) => view.clone(),
            _ => fail!(SerializationFailure, "view \"{}\" was changed by another session", view.name),
        };
        after.views.insert(view.name.clone(), Arc::new(view));
    }

    // These checks compare relations with each other, so they need the result of the whole edit.
    check_foreign_keys(&before, after, edit, &removed)?;
    check_schemas(&before, after, edit, &removed)?;
    catalog.next.suid = next_suid;
    Ok(if next_suid == first_suid { CatalogOutcome::Done } else { CatalogOutcome::Relation(first_suid) })
}

/// Checks that `relation` is valid and that its name is free.
fn check_relation(database: &Database, relation: &Relation) -> Result<()> {
    if !relation.is_hidden() {
        check_stored_name(
            "table",
            if relation.properties.contains(&Property::Schema) { relation.schema_name() } else { &relation.name },
        )?;
    }
    check_name_available(database, &relation.name)?;
    limits::check_comment_length(relation.comment.as_ref())?;
    check_definition(relation.kind, &relation.columns, &relation.tags)
}

/// Checks that the foreign keys from and to the edited tables still reference a key. The session has checked that too,
/// so a failure means that it raced with another.
fn check_foreign_keys(
    before: &Database,
    after: &Database,
    edit: &RelationEdit,
    removed: &BTreeSet<Suid>,
) -> Result<()> {
    let parents = removed.iter().filter_map(|suid| before.relations.get_by_suid(*suid));
    let incoming = parents.flat_map(|parent| after.references_to(parent)).map(|(_, key)| key);
    let outgoing = edit.relations.iter().filter(|relation| !relation.is_hidden()).flat_map(Relation::foreign_keys);
    match incoming.chain(outgoing.cloned()).find(|key| after.parent_of(key).is_none()) {
        Some(key) => fail!(DependentObjectsStillExist, "constraint {} depends on a key that is dropped", key.name),
        None => Ok(()),
    }
}

/// Checks both parts of the name of a table or view.
fn check_stored_name(what: &str, stored: &str) -> Result<()> {
    let (schema, name) = split_name(stored);
    limits::check_name("schema", schema, limits::TABLE_NAME_BYTES)?;
    limits::check_name(what, name, limits::TABLE_NAME_BYTES)
}

/// Checks that the edit leaves no object without its schema, as a race between CREATE TABLE and DROP SCHEMA could.
fn check_schemas(before: &Database, after: &Database, edit: &RelationEdit, removed: &BTreeSet<Suid>) -> Result<()> {
    let visible = edit.relations.iter().filter(|relation| !relation.is_hidden()).map(Relation::schema_name);
    if let Some(schema) =
        visible.chain(edit.views.iter().map(|view| split_name(&view.name).0)).find(|schema| !after.has_schema(schema))
    {
        fail!(InvalidSchemaName, "schema \"{schema}\" does not exist");
    }

    let records = removed.iter().filter_map(|suid| before.relations.get_by_suid(*suid));
    for schema in records.filter(|record| record.is_schema() && !record.is_hidden()).map(|record| record.schema_name())
    {
        if !after.has_schema(schema)
            && (after.relations_in(schema).next().is_some() || after.views_in(schema).next().is_some())
        {
            fail!(SerializationFailure, "another session has created an object in schema \"{schema}\"");
        }
    }
    Ok(())
}
