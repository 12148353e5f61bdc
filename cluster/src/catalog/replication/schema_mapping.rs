//! Merges the source's schema into this cluster's. The schema is replicated as state, because replicated statements
//! would echo back to the source.
//!
//! Each cluster maps its relations, views and columns to their counterparts in the other cluster, and sends these
//! mappings with its schema. An object without a counterpart is mapped to the local object of the same name, or is
//! created. An object whose counterpart was dropped is dropped too. Names and comments come from the cluster that
//! altered the relation last. Start reading at [`diff_schemas`].
//!
//! [`apply`] merges one relation at a time. It is used for partners that run an older version, and to replay logs that
//! such versions wrote. Newer versions use `merge.rs` instead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::catalog::{CatalogChange, Database, View};
use model::replication::pair::Site;
use model::replication::{Inbound, RelationMapping, RemoteDatabase, SourceSchemaChange};
use model::schema::property::Property;
use model::schema::{Column, Relation, RelationKind};
use model::{Catalog, ColumnId, DatabaseId, Error, Result, Suid, error, fail};
use serde::{Deserialize, Serialize};

use super::{database_of_link, inbound_mut, link_ended_error};
use crate::catalog::{database, database_mut, relation};

/// The schema of a database, as the replication source sends it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SourceSchema {
    /// The id of the source cluster.
    pub(crate) cluster: u64,
    /// The log index of the source's catalog.
    pub(crate) index: u64,
    pub(crate) database: Arc<Database>,
    /// In two-way replication, maps the ids of the receiving cluster's relations and views to their counterparts in the
    /// sending cluster. Otherwise empty.
    pub(crate) mappings: BTreeMap<Suid, RelationMapping>,
}

impl SourceSchema {
    /// Collects the schema of a local database, to be sent to the remote database `sink` that replicates it.
    pub(crate) fn for_sink(catalog: &Catalog, database: &Arc<Database>, sink: RemoteDatabase) -> Self {
        let paired = catalog.replication.pairs.get(&database.id).filter(|paired| paired.other == sink);
        let mappings = paired.and_then(|paired| Some(paired.inbound.as_ref()?.mappings.clone())).unwrap_or_default();
        Self {
            cluster: catalog.cluster_id,
            index: catalog.index,
            database: super::streams::for_sink(catalog, database, sink.cluster),
            mappings,
        }
    }

    /// Returns the ids of the source cluster and its database.
    pub(crate) fn remote_database(&self) -> RemoteDatabase {
        RemoteDatabase { cluster: self.cluster, database: self.database.id }
    }
}

fn suids(database: &Database) -> BTreeSet<Suid> {
    let relations = database.relations.values().map(|relation| relation.suid);
    relations.chain(database.views.values().map(|view| view.suid)).collect()
}

/// Compares the local database with the source cluster's schema, and returns two lists.
///
/// The first lists the local objects that the source has dropped. Each item is a name and the catalog change that drops
/// the object. The second lists the source's changes to merge after those drops.
pub(crate) fn diff_schemas(
    database: &Database,
    mappings: &BTreeMap<Suid, RelationMapping>,
    schema: &SourceSchema,
) -> (Vec<(String, CatalogChange)>, Vec<SourceSchemaChange>) {
    let remote_suids = suids(&schema.database);
    let known = mappings.iter().map(|(suid, mapping)| (*suid, mapping.local));
    let pairs = known.chain(schema.mappings.iter().map(|(id, mapping)| (mapping.local, *id)));
    let (living, dead): (Vec<_>, Vec<_>) = pairs.partition(|(suid, _)| remote_suids.contains(suid));
    let living: BTreeSet<Suid> = living.into_iter().map(|(_, id)| id).collect();
    let dead: BTreeSet<Suid> = dead.into_iter().map(|(_, id)| id).filter(|id| !living.contains(id)).collect();
    let relations = database.relations.values().filter(|relation| dead.contains(&relation.suid));
    let relations =
        relations.map(|relation| (relation.name.clone(), CatalogChange::DropRelation { suid: relation.suid }));
    let views = database.views.values().filter(|view| dead.contains(&view.suid));
    let views = views
        .map(|view| (view.name.clone(), CatalogChange::DropView { database: database.id, name: view.name.clone() }));

    let turned = |(id, mapping): (&Suid, &RelationMapping)| {
        let columns = mapping.columns.iter().map(|(id, remote_id)| (*remote_id, *id)).collect();
        (mapping.local, RelationMapping { local: *id, columns, ..RelationMapping::default() })
    };
    let mut taken: BTreeMap<Suid, RelationMapping> = schema.mappings.iter().map(turned).collect();
    let mut joined: Vec<SourceSchemaChange> =
        mappings.keys().filter(|suid| !remote_suids.contains(suid)).copied().map(SourceSchemaChange::Drop).collect();
    let is_changed = |relation: &&Arc<Relation>| {
        mappings.get(&relation.suid).is_none_or(|mapping| mapping.version != relation.version)
    };
    let mut relations_new: Vec<&Arc<Relation>> = schema.database.relations.values().filter(is_changed).collect();
    // Older relations go first, because a new relation may reuse the old name of a renamed one.
    relations_new.sort_by_key(|relation| relation.suid);
    joined.extend(
        relations_new
            .into_iter()
            .map(|relation| SourceSchemaChange::Relation(Arc::clone(relation), taken.remove(&relation.suid))),
    );
    let views_new = schema.database.views.values().filter(|view| !mappings.contains_key(&view.suid));
    joined
        .extend(views_new.map(|view| {
            SourceSchemaChange::View(Arc::clone(view), taken.get(&view.suid).map(|mapping| mapping.local))
        }));
    (relations.chain(views).collect(), joined)
}

/// Rejects a schema whose catalog `index` is older than that of a schema already applied.
pub(crate) fn check_schema_order(index: u64, known: &Inbound) -> Result<()> {
    if index < known.index {
        fail!(SerializationFailure, "cannot apply the source cluster's schema: a newer one was already applied");
    }
    Ok(())
}

/// Applies one schema change from the source cluster: merges a new or changed relation or view, or forgets the id
/// mapping of a dropped one. `index` is the log index of the source's catalog.
pub(crate) fn apply(
    catalog: &mut Catalog,
    link: u64,
    index: u64,
    joined: &SourceSchemaChange,
    stamp_ms: i64,
) -> Result<()> {
    let id = database_of_link(catalog, link).ok_or_else(link_ended_error)?;
    let known = inbound_mut(catalog, link)?;
    check_schema_order(index, known)?;
    known.index = index;
    let (suid, mapping) = match joined {
        SourceSchemaChange::Drop(suid) => {
            known.mappings.remove(suid);
            return Ok(());
        }
        SourceSchemaChange::Relation(remote, taken) => {
            let mapping = combine_mappings(known.mappings.get(&remote.suid), taken.as_ref());
            (
                remote.suid,
                RelationMapping { version: remote.version, ..import_relation(catalog, id, remote, mapping, stamp_ms)? },
            )
        }
        SourceSchemaChange::View(view, taken) => {
            let local = known.mappings.get(&view.suid).map(|mapping| mapping.local).or(*taken);
            (
                view.suid,
                RelationMapping {
                    local: local.map_or_else(|| merge_view(catalog, id, view), Ok)?,
                    ..RelationMapping::default()
                },
            )
        }
    };
    inbound_mut(catalog, link)?.mappings.insert(suid, mapping);
    Ok(())
}

/// Merges two id mappings for the same source relation. `known` is stored in this cluster, and `taken` was sent by the
/// source. If they map to different local relations, `taken` is ignored.
pub(super) fn combine_mappings(
    known: Option<&RelationMapping>,
    taken: Option<&RelationMapping>,
) -> Option<RelationMapping> {
    let mut mapping = known.or(taken)?.clone();
    if let Some(taken) = taken.filter(|taken| taken.local == mapping.local) {
        mapping.columns.extend(&taken.columns);
    }
    Some(mapping)
}

/// Returns whether the source cluster's change at `theirs_ms` wins over the local change at `own_ms`. The later change
/// wins, and at equal times the cluster with the higher id does.
pub(super) fn is_later(catalog: &Catalog, id: DatabaseId, theirs_ms: i64, own_ms: i64) -> bool {
    (theirs_ms, catalog.site(id) == Some(Site::Lower)) > (own_ms, false)
}

/// Returns the error for a schema conflict between the two clusters over the object `name`.
pub(crate) fn conflict_error(name: &str, why: impl std::fmt::Display) -> Error {
    error!(DatatypeMismatch, "schema conflict between the two clusters on \"{name}\": {why}")
        .with_hint("Drop or rename the conflicting object on one of the clusters")
}

/// Allocates an id for a new relation or view.
pub(super) fn allocate_suid(catalog: &mut Catalog) -> Suid {
    let suid = catalog.next.suid;
    catalog.next.suid = suid.next();
    suid
}

/// Creates a view of the source locally, or replaces the local view of that name if the source's is newer. Returns the
/// local suid.
pub(super) fn merge_view(catalog: &mut Catalog, id: DatabaseId, remote: &View) -> Result<Suid> {
    let owner = database(catalog, id)?;
    if owner.relations.contains_key(&remote.name) {
        return Err(conflict_error(&remote.name, "it is a view on the source and a table on this cluster"));
    }
    let suid = match owner.views.get(&remote.name) {
        Some(local) if !is_later(catalog, id, remote.created_ms, local.created_ms) => return Ok(local.suid),
        Some(local) => local.suid,
        None => allocate_suid(catalog),
    };
    database_mut(catalog, id)?.views.insert(remote.name.clone(), Arc::new(View { suid, ..remote.clone() }));
    Ok(suid)
}

fn import_relation(
    catalog: &mut Catalog,
    id: DatabaseId,
    remote: &Relation,
    mapping: Option<RelationMapping>,
    stamp_ms: i64,
) -> Result<RelationMapping> {
    let owner = Arc::clone(database(catalog, id)?);
    let local = match &mapping {
        Some(mapping) => match owner.relations.get_by_suid(mapping.local) {
            None => return Ok(mapping.clone()),
            found => found,
        },
        None => owner.relations.get(&remote.name),
    };
    let (joined, mapping) = match local {
        Some(local) => {
            let mut mapping = mapping.map_or_else(|| map_by_name(local, remote), Ok)?;
            let is_later = is_later(catalog, id, remote.altered_ms, local.altered_ms);
            (merge_relation(local, remote, &mut mapping.columns, is_later)?, mapping)
        }
        None => copy_relation(catalog, id, remote, stamp_ms),
    };
    relation::check_definition(joined.kind, &joined.columns, &joined.tags)
        .map_err(|error| conflict_error(&remote.name, error))?;
    let owner = database_mut(catalog, id)?;
    if let Some(local) = local {
        owner.relations.remove(&local.name);
    }
    relation::check_name_available(owner, &joined.name)
        .map_err(|_| conflict_error(&joined.name, "another object on this cluster has this name"))?;
    owner.relations.insert(joined.name.clone(), Arc::new(joined));
    Ok(mapping)
}

/// Creates the local definition of a relation that only the source cluster has. Also returns the mapping from the
/// source's ids to the local ones.
pub(super) fn copy_relation(
    catalog: &mut Catalog,
    id: DatabaseId,
    remote: &Relation,
    stamp_ms: i64,
) -> (Relation, RelationMapping) {
    let suid = allocate_suid(catalog);
    let columns = remote
        .columns
        .iter()
        .chain(&remote.tags)
        .chain(remote.hidden_columns())
        .map(|column| (column.id, column.id))
        .collect();
    let relation = Relation { suid, version: 1, created_ms: catalog.date_copy(id, remote, stamp_ms), ..remote.clone() };
    (relation, RelationMapping { local: suid, version: 0, copy: remote.kind == RelationKind::Plain, columns })
}

/// Pairs a local relation with the source cluster's relation of the same name, when each cluster has created its own.
/// Fails if their definitions are incompatible.
pub(super) fn map_by_name(local: &Relation, remote: &Relation) -> Result<RelationMapping> {
    let why = match (local.kind, remote.kind) {
        (RelationKind::Plain, RelationKind::Plain) => {
            "it is a plain table on both clusters, but only one of them can write it"
        }
        (local, remote) if local != remote => "it is a different kind of table on the source",
        _ if local.columns[0].name != remote.columns[0].name => "its first column has a different name on the source",
        _ if local.second_key().map(|key| &key.name) != remote.second_key().map(|key| &key.name) => {
            "its composite key differs from that on the source"
        }
        _ => return Ok(RelationMapping { local: local.suid, ..RelationMapping::default() }),
    };
    Err(conflict_error(&local.name, why))
}

/// Merges the source's version of a relation into the local one. `mappings` maps the source's column and tag ids to
/// local ids, and is updated with new columns.
pub(super) fn merge_relation(
    local: &Relation,
    remote: &Relation,
    mappings: &mut BTreeMap<ColumnId, ColumnId>,
    is_later: bool,
) -> Result<Relation> {
    let mut merged = local.clone();
    if remote.is_widened() && !local.is_widened() {
        merged.properties.push(Property::Widened);
    }
    let is_widened = merged.is_widened();

    // Forget the columns that the source has dropped. They are removed here too, unless another mapping uses them.
    let exists_at_source = |id: &ColumnId| remote.columns.iter().chain(&remote.tags).any(|column| column.id == *id);
    let dropped: BTreeSet<ColumnId> =
        mappings.iter().filter(|(id, _)| !exists_at_source(id)).map(|(_, local)| *local).collect();
    mappings.retain(|id, _| exists_at_source(id));
    let mut taken: BTreeSet<ColumnId> = mappings.values().copied().collect();

    for (columns, remote) in [(&mut merged.columns, &remote.columns), (&mut merged.tags, &remote.tags)] {
        columns.retain(|column| taken.contains(&column.id) || !dropped.contains(&column.id));
        for column in remote {
            // A new column of the source is paired with an unmapped local column of the same name, if there is one.
            let namesake = || columns.iter().find(|local| local.name == column.name && !taken.contains(&local.id));
            let id = mappings.get(&column.id).copied().or_else(|| namesake().map(|local| local.id));
            let id = match id {
                Some(id) => id,
                None => {
                    let id = relation::allocate_column_id(&local.name, &mut merged.next_column)?;
                    columns.push(Column { id, ..column.clone() });
                    id
                }
            };
            mappings.insert(column.id, id);
            taken.insert(id);
            // A column that was dropped locally stays dropped.
            if let Some(known) = columns.iter_mut().find(|known| known.id == id) {
                *known = merge_column(known, column, is_later, is_widened)
                    .map_err(|why| conflict_error(&local.name, why))?;
            }
        }
    }

    if is_later {
        (merged.name, merged.comment) = (remote.name.clone(), remote.comment.clone());
    }
    merged.version += u32::from(merged != *local);
    Ok(Relation { altered_ms: local.altered_ms.max(remote.altered_ms), ..merged })
}

fn merge_column(local: &Column, remote: &Column, is_later: bool, is_widened: bool) -> Result<Column, String> {
    let data_type = match (local.data_type, remote.data_type) {
        (here, there) if here == there || relation::is_wider(here, there) => here,
        (here, there) if relation::is_wider(there, here) => there,
        (here, there) if is_widened && (here.widens_to(there) || there.widens_to(here)) => here.unify(there),
        (here, there) => {
            return Err(format!("column \"{}\" has type {there} on the source and {here} on this cluster", local.name));
        }
    };
    Ok(Column { id: local.id, data_type, ..if is_later { remote } else { local }.clone() })
}
