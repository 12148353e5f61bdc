//! Merges the source's schema changes in one step, so that relations can swap names or take over each other's names.
//!
//! Relations that already have a local counterpart are merged and renamed first. Each remaining relation is then mapped
//! to the unmapped local relation of the same name, or is created. A conflicting relation is skipped and reported, and
//! does not block the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::replication::partner::{Ownership, RelationDates, SchemaChanges, TableRole};
use model::replication::{RelationMapping, SourceSchemaChange};
use model::schema::property::Property;
use model::schema::{Relation, RelationKind};
use model::{AlertKind, Catalog, ColumnId, DatabaseId, Error, Result, Suid};

use super::column_conflicts::rename_conflicts;
use super::modification_times::{self, RelationVersion};
use super::partners::partner_mut;
use super::properties::PropertyMerge;
use super::schema_mapping::{self, conflict_error};
use super::{database_of_link, inbound_mut, lineage, link_ended_error, ownership};
use crate::catalog::moves::record_alert;
use crate::catalog::{database, database_mut, relation};

/// The result of merging the source cluster's definition of a relation with the local one, ready to be stored in the
/// catalog.
struct MergedRelation {
    /// The relation's id in the source cluster.
    source: Suid,
    mapping: RelationMapping,
    /// The relation's local name before the merge.
    old_name: String,
    relation: Relation,
    dates: RelationDates,
    /// The new names of the columns that were in conflict.
    renamed: Vec<String>,
}

/// The state of one schema merge in progress.
struct SchemaMerger<'a> {
    catalog: &'a mut Catalog,
    changes: &'a SchemaChanges,
    database: DatabaseId,
    /// The id of the source cluster.
    source: u64,
    mappings: BTreeMap<Suid, RelationMapping>,
    conflicts: Vec<Error>,
}

/// Applies the source's schema changes. Returns the conflicts that caused some of them to be skipped.
pub(crate) fn apply(catalog: &mut Catalog, link: u64, changes: &SchemaChanges, stamp_ms: i64) -> Result<Vec<Error>> {
    let database = database_of_link(catalog, link).ok_or_else(link_ended_error)?;
    let known = inbound_mut(catalog, link)?;
    schema_mapping::check_schema_order(changes.position.index, known)?;
    known.index = changes.position.index;
    let twins = std::mem::take(&mut known.mappings);
    let partner = partner_mut(catalog, database)?;
    lineage::record_position(partner, changes.position);
    let source = partner.other.cluster;
    let mut merger =
        SchemaMerger { catalog: &mut *catalog, changes, database, source, mappings: twins, conflicts: Vec::new() };
    let newcomers = merger.merge_mapped()?;
    merger.add_relations(&newcomers, stamp_ms)?;
    merger.add_views();
    let SchemaMerger { mappings: twins, conflicts, .. } = merger;
    inbound_mut(catalog, link)?.mappings = twins;
    model::catalog::counter::Counter::merge_all(&mut catalog.serials, &changes.serials);
    ownership::apply(catalog, database, &changes.transfers)?;
    Ok(conflicts)
}

impl<'a> SchemaMerger<'a> {
    /// Merges each changed relation of the source cluster into the local relation that it is mapped to. Returns the
    /// source's relations that are not mapped yet.
    fn merge_mapped(&mut self) -> Result<Vec<&'a Relation>> {
        let local_database = Arc::clone(database(self.catalog, self.database)?);
        let changes = self.changes;
        let mut merged = Vec::new();
        let mut newcomers = Vec::new();
        for joined in &changes.joined {
            let (remote, taken) = match joined {
                SourceSchemaChange::Relation(remote, taken) => (&**remote, taken),
                SourceSchemaChange::Drop(suid) => {
                    self.mappings.remove(suid);
                    continue;
                }
                SourceSchemaChange::View(..) => continue,
            };
            let Some(mapping) = schema_mapping::combine_mappings(self.mappings.get(&remote.suid), taken.as_ref())
            else {
                newcomers.push(remote);
                continue;
            };
            // A locally dropped relation stays dropped. A conflicting one keeps its old version, so that it is retried.
            let local = local_database.relations.get_by_suid(mapping.local);
            let version = if local.is_some() { mapping.version } else { remote.version };
            self.mappings.insert(remote.suid, RelationMapping { version, ..mapping.clone() });
            match local.map(|local| self.merge(local, remote, mapping)).transpose() {
                Ok(result) => merged.extend(result),
                Err(conflict) => self.conflicts.push(conflict),
            }
        }
        while let Some(at) = blocked_rename(&local_database, &merged) {
            self.conflicts.push(name_in_use_error(&merged.swap_remove(at).relation.name));
        }
        for result in &merged {
            database_mut(self.catalog, self.database)?.relations.remove(&result.old_name);
        }
        merged.into_iter().try_for_each(|result| self.store(result))?;
        Ok(newcomers)
    }

    fn add_relations(&mut self, newcomers: &[&Relation], stamp_ms: i64) -> Result<()> {
        let paired: BTreeSet<Suid> = self.mappings.values().map(|mapping| mapping.local).collect();
        for remote in newcomers {
            let owner = database(self.catalog, self.database)?;
            let merged = match owner.relations.get(&remote.name) {
                Some(local) if paired.contains(&local.suid) => Err(name_in_use_error(&local.name)),
                Some(local) => map_by_name(local, remote).and_then(|mapping| self.merge(local, remote, mapping)),
                None if owner.views.contains_key(&remote.name) => Err(name_in_use_error(&remote.name)),
                None if owner.relations.get_by_series(remote.series()).is_some() => {
                    Err(conflict_error(&remote.name, "another table on this cluster was created under the same name"))
                }
                None => self.create(remote, stamp_ms),
            };
            match merged {
                Ok(merged) => self.store(merged)?,
                Err(conflict) => self.conflicts.push(conflict),
            }
        }
        Ok(())
    }

    fn add_views(&mut self) {
        for joined in &self.changes.joined {
            let SourceSchemaChange::View(view, taken) = joined else { continue };
            let local = self.mappings.get(&view.suid).map(|mapping| mapping.local).or(*taken);
            match local.map_or_else(|| schema_mapping::merge_view(self.catalog, self.database, view), Ok) {
                Ok(local) => {
                    drop(self.mappings.insert(view.suid, RelationMapping { local, ..RelationMapping::default() }))
                }
                Err(conflict) => self.conflicts.push(conflict),
            }
        }
    }

    fn source_times(&self, remote: &Relation) -> RelationDates {
        modification_times::with_defaults(remote, self.changes.dates.get(&remote.suid), self.source)
    }

    fn merge(
        &self,
        local_relation: &Relation,
        remote_relation: &Relation,
        mut mapping: RelationMapping,
    ) -> Result<MergedRelation> {
        // The time of the last ALTER is only a fallback for changes without their own modification time, such as those
        // made by an older version.
        let is_later = schema_mapping::is_later(
            self.catalog,
            self.database,
            remote_relation.altered_ms,
            local_relation.altered_ms,
        );

        let is_copy = self.catalog.ownership(self.database, local_relation.suid).role != TableRole::Original;
        let properties = PropertyMerge::new(local_relation, remote_relation, &mapping.columns, is_copy);
        let (local, remote) = properties
            .as_ref()
            .map_or((local_relation, remote_relation), |prepared| (&prepared.local, &prepared.remote));

        let mut here = (local.clone(), modification_times::for_relation(self.catalog, local));
        let mut there = (remote.clone(), self.source_times(remote));
        let renamed = match self.catalog.level {
            model::feature_level::TAKEOVERS.. => rename_conflicts(&mut here, &mut there, &mapping.columns),
            _ => Vec::new(),
        };

        let mut merged = schema_mapping::merge_relation(&here.0, &there.0, &mut mapping.columns, is_later)?;
        let [here, there] = [&here, &there].map(|(relation, dates)| RelationVersion { relation, dates });
        let dates = modification_times::resolve(&mut merged, here, there, &mapping.columns);
        if let Some(properties) = properties {
            properties.finish(&mut merged, &mapping.columns);
        }

        merge_series_properties(&mut merged, remote_relation, &mapping.columns, is_later);
        super::streams::merge(&mut merged, local_relation, remote_relation);
        relation::check_definition(merged.kind, &merged.columns, &merged.tags)
            .map_err(|error| conflict_error(&remote_relation.name, error))?;

        let is_changed =
            Relation { version: local_relation.version, altered_ms: local_relation.altered_ms, ..merged.clone() }
                != *local_relation;
        merged.version = local_relation.version + u32::from(is_changed);
        mapping.version = remote_relation.version;
        Ok(MergedRelation {
            source: remote_relation.suid,
            mapping,
            old_name: local_relation.name.clone(),
            relation: merged,
            dates,
            renamed,
        })
    }

    fn create(&mut self, remote: &Relation, stamp_ms: i64) -> Result<MergedRelation> {
        relation::check_definition(remote.kind, &remote.columns, &remote.tags)
            .map_err(|error| conflict_error(&remote.name, error))?;
        let (relation, mapping) = schema_mapping::copy_relation(self.catalog, self.database, remote, stamp_ms);
        if mapping.copy {
            let record = Ownership::new(self.source, TableRole::Copy);
            partner_mut(self.catalog, self.database)?.tables.insert(relation.suid, record);
        }
        let mapping = RelationMapping { version: remote.version, ..mapping };
        let old_name = remote.name.clone();
        Ok(MergedRelation {
            source: remote.suid,
            mapping,
            old_name,
            relation,
            dates: self.source_times(remote),
            renamed: Vec::new(),
        })
    }

    fn store(
        &mut self,
        MergedRelation { source, mapping, relation, dates, renamed, .. }: MergedRelation,
    ) -> Result<()> {
        for column in renamed {
            let message =
                format!("the sites gave a column of \"{}\" two types: one is now \"{column}\"", relation.name);
            let dnode = self.catalog.dnodes.keys().next().copied().unwrap_or_default();
            record_alert(self.catalog, dnode, AlertKind::Renamed, message, relation.altered_ms);
        }
        modification_times::store(self.catalog, relation.suid, dates);
        database_mut(self.catalog, self.database)?.relations.insert(relation.name.clone(), Arc::new(relation));
        self.mappings.insert(source, mapping);
        Ok(())
    }
}

/// Adds the sent names of `remote` and its mark for final windows. Of two names for one column, the later one wins.
fn merge_series_properties(
    merged: &mut Relation,
    remote: &Relation,
    column_ids: &BTreeMap<ColumnId, ColumnId>,
    is_later: bool,
) {
    if let Some(names) = remote.stored_sent_names() {
        let remote_names = names.clone().map_columns(|id| column_ids.get(&id).copied());
        let local_names = merged.stored_sent_names().cloned().unwrap_or_default();
        let (mut later, earlier) = if is_later { (remote_names, local_names) } else { (local_names, remote_names) };
        later.fill_from(earlier);
        merged.store_sent_names(later);
    }
    if remote.has_final_windows() && !merged.has_final_windows() {
        merged.properties.push(Property::FinalWindows);
    }
}

/// Finds a rename that cannot be applied, because the new name would still be taken after all the other renames.
/// Returns its index in `merged`.
fn blocked_rename(database: &model::catalog::Database, merged: &[MergedRelation]) -> Option<usize> {
    let vacated: BTreeSet<&String> = merged.iter().map(|result| &result.old_name).collect();
    let kept = merged.iter().filter(|result| result.relation.name == result.old_name);
    let mut claimed: BTreeSet<&String> = kept.map(|result| &result.old_name).collect();
    merged.iter().position(|MergedRelation { old_name, relation: Relation { name, .. }, .. }| {
        let is_in_use =
            database.views.contains_key(name) || (database.relations.contains_key(name) && !vacated.contains(name));
        name != old_name && (is_in_use || !claimed.insert(name))
    })
}

fn name_in_use_error(name: &str) -> Error {
    conflict_error(name, "another object on this cluster has this name")
}

/// Pairs a local relation with the source cluster's relation of the same name, when each cluster has created its own.
/// Fails if their definitions are incompatible.
fn map_by_name(local: &Relation, remote: &Relation) -> Result<RelationMapping> {
    if local.kind != RelationKind::Plain || remote.kind != RelationKind::Plain {
        return schema_mapping::map_by_name(local, remote);
    }
    let constraints = |relation: &Relation| -> BTreeSet<_> {
        let columns = relation.columns.iter().filter(|column| !column.nullable || column.default.is_some());
        let is_key = |id| relation.primary_key.contains(id);
        columns
            .map(|column| (column.name.clone(), column.nullable, column.default.clone(), is_key(&column.id)))
            .collect()
    };
    if local.series() != remote.series() {
        return Err(conflict_error(
            &local.name,
            "it was created by another version, with another placement or under another name on the source",
        ));
    }
    if constraints(local) != constraints(remote) {
        return Err(conflict_error(&local.name, "it has a different PRIMARY KEY, NOT NULL or DEFAULT on the source"));
    }
    Ok(RelationMapping { local: local.suid, ..RelationMapping::default() })
}
