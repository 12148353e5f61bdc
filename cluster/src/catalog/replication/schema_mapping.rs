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
        let twins = paired.and_then(|paired| Some(paired.inbound.as_ref()?.mappings.clone())).unwrap_or_default();
        Self {
            cluster: catalog.cluster_id,
            index: catalog.index,
            database: super::streams::for_sink(catalog, database, sink.cluster),
            mappings: twins,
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
    own: &Database,
    twins: &BTreeMap<Suid, RelationMapping>,
    schema: &SourceSchema,
) -> (Vec<(String, CatalogChange)>, Vec<SourceSchemaChange>) {
    let theirs = suids(&schema.database);
    let known = twins.iter().map(|(suid, twin)| (*suid, twin.local));
    let pairs = known.chain(schema.mappings.iter().map(|(own, twin)| (twin.local, *own)));
    let (living, dead): (Vec<_>, Vec<_>) = pairs.partition(|(suid, _)| theirs.contains(suid));
    let living: BTreeSet<Suid> = living.into_iter().map(|(_, own)| own).collect();
    let dead: BTreeSet<Suid> = dead.into_iter().map(|(_, own)| own).filter(|own| !living.contains(own)).collect();
    let relations = own.relations.values().filter(|relation| dead.contains(&relation.suid));
    let relations =
        relations.map(|relation| (relation.name.clone(), CatalogChange::DropRelation { suid: relation.suid }));
    let views = own.views.values().filter(|view| dead.contains(&view.suid));
    let views =
        views.map(|view| (view.name.clone(), CatalogChange::DropView { database: own.id, name: view.name.clone() }));

    let turned = |(own, twin): (&Suid, &RelationMapping)| {
        let columns = twin.columns.iter().map(|(own, theirs)| (*theirs, *own)).collect();
        (twin.local, RelationMapping { local: *own, columns, ..RelationMapping::default() })
    };
    let mut taken: BTreeMap<Suid, RelationMapping> = schema.mappings.iter().map(turned).collect();
    let mut joined: Vec<SourceSchemaChange> =
        twins.keys().filter(|suid| !theirs.contains(suid)).copied().map(SourceSchemaChange::Drop).collect();
    let is_news = |of: &&Arc<Relation>| twins.get(&of.suid).is_none_or(|twin| twin.version != of.version);
    let mut relations_new: Vec<&Arc<Relation>> = schema.database.relations.values().filter(is_news).collect();
    // Older relations go first, because a new relation may reuse the old name of a renamed one.
    relations_new.sort_by_key(|relation| relation.suid);
    joined.extend(
        relations_new.into_iter().map(|of| SourceSchemaChange::Relation(Arc::clone(of), taken.remove(&of.suid))),
    );
    let views_new = schema.database.views.values().filter(|view| !twins.contains_key(&view.suid));
    joined.extend(
        views_new.map(|view| SourceSchemaChange::View(Arc::clone(view), taken.get(&view.suid).map(|twin| twin.local))),
    );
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
    let (suid, twin) = match joined {
        SourceSchemaChange::Drop(suid) => {
            known.mappings.remove(suid);
            return Ok(());
        }
        SourceSchemaChange::Relation(theirs, taken) => {
            let twin = combine_mappings(known.mappings.get(&theirs.suid), taken.as_ref());
            (
                theirs.suid,
                RelationMapping { version: theirs.version, ..import_relation(catalog, id, theirs, twin, stamp_ms)? },
            )
        }
        SourceSchemaChange::View(view, taken) => {
            let own = known.mappings.get(&view.suid).map(|twin| twin.local).or(*taken);
            (
                view.suid,
                RelationMapping {
                    local: own.map_or_else(|| merge_view(catalog, id, view), Ok)?,
                    ..RelationMapping::default()
                },
            )
        }
    };
    inbound_mut(catalog, link)?.mappings.insert(suid, twin);
    Ok(())
}

/// Merges two id mappings for the same source relation. `known` is stored in this cluster, and `taken` was sent by the
/// source. If they map to different local relations, `taken` is ignored.
pub(super) fn combine_mappings(
    known: Option<&RelationMapping>,
    taken: Option<&RelationMapping>,
) -> Option<RelationMapping> {
    let mut twin = known.or(taken)?.clone();
    if let Some(taken) = taken.filter(|taken| taken.local == twin.local) {
        twin.columns.extend(&taken.columns);
    }
    Some(twin)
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
pub(super) fn merge_view(catalog: &mut Catalog, id: DatabaseId, theirs: &View) -> Result<Suid> {
    let owner = database(catalog, id)?;
    if owner.relations.contains_key(&theirs.name) {
        return Err(conflict_error(&theirs.name, "it is a view on the source and a table on this cluster"));
    }
    let suid = match owner.views.get(&theirs.name) {
        Some(own) if !is_later(catalog, id, theirs.created_ms, own.created_ms) => return Ok(own.suid),
        Some(own) => own.suid,
        None => allocate_suid(catalog),
    };
    database_mut(catalog, id)?.views.insert(theirs.name.clone(), Arc::new(View { suid, ..theirs.clone() }));
    Ok(suid)
}

fn import_relation(
    catalog: &mut Catalog,
    id: DatabaseId,
    theirs: &Relation,
    twin: Option<RelationMapping>,
    stamp_ms: i64,
) -> Result<RelationMapping> {
    let owner = Arc::clone(database(catalog, id)?);
    let own = match &twin {
        Some(twin) => match owner.relations.get_by_suid(twin.local) {
            None => return Ok(twin.clone()),
            found => found,
        },
        None => owner.relations.get(&theirs.name),
    };
    let (joined, twin) = match own {
        Some(own) => {
            let mut twin = twin.map_or_else(|| map_by_name(own, theirs), Ok)?;
            let is_later = is_later(catalog, id, theirs.altered_ms, own.altered_ms);
            (merge_relation(own, theirs, &mut twin.columns, is_later)?, twin)
        }
        None => copy_relation(theirs, allocate_suid(catalog), stamp_ms),
    };
    relation::check_definition(joined.kind, &joined.columns, &joined.tags)
        .map_err(|error| conflict_error(&theirs.name, error))?;
    let owner = database_mut(catalog, id)?;
    if let Some(own) = own {
        owner.relations.remove(&own.name);
    }
    relation::check_name_available(owner, &joined.name)
        .map_err(|_| conflict_error(&joined.name, "another object on this cluster has this name"))?;
    owner.relations.insert(joined.name.clone(), Arc::new(joined));
    Ok(twin)
}

/// Creates the local definition, with the id `suid`, of a relation that only the source cluster has. Also returns the
/// mapping from the source's ids to the local ones.
pub(super) fn copy_relation(theirs: &Relation, suid: Suid, stamp_ms: i64) -> (Relation, RelationMapping) {
    let columns = theirs
        .columns
        .iter()
        .chain(&theirs.tags)
        .chain(theirs.hidden_columns())
        .map(|column| (column.id, column.id))
        .collect();
    let relation = Relation { suid, version: 1, created_ms: stamp_ms, ..theirs.clone() };
    (relation, RelationMapping { local: suid, version: 0, copy: theirs.kind == RelationKind::Plain, columns })
}

/// Pairs a local relation with the source cluster's relation of the same name, when each cluster has created its own.
/// Fails if their definitions are incompatible.
pub(super) fn map_by_name(own: &Relation, theirs: &Relation) -> Result<RelationMapping> {
    let why = match (own.kind, theirs.kind) {
        (RelationKind::Plain, RelationKind::Plain) => {
            "it is a plain table on both clusters, but only one of them can write it"
        }
        (own, theirs) if own != theirs => "it is a different kind of table on the source",
        _ if own.columns[0].name != theirs.columns[0].name => "its first column has a different name on the source",
        _ if own.second_key().map(|key| &key.name) != theirs.second_key().map(|key| &key.name) => {
            "its composite key differs from that on the source"
        }
        _ => return Ok(RelationMapping { local: own.suid, ..RelationMapping::default() }),
    };
    Err(conflict_error(&own.name, why))
}

/// Merges the source's version of a relation into the local one. `twins` maps the source's column and tag ids to local
/// ids, and is updated with new columns.
pub(super) fn merge_relation(
    own: &Relation,
    theirs: &Relation,
    twins: &mut BTreeMap<ColumnId, ColumnId>,
    is_later: bool,
) -> Result<Relation> {
    let mut next = own.clone();
    if theirs.is_widened() && !own.is_widened() {
        next.properties.push(Property::Widened);
    }
    let is_widened = next.is_widened();
    let lives = |id: &ColumnId| theirs.columns.iter().chain(&theirs.tags).any(|column| column.id == *id);
    let dead: BTreeSet<ColumnId> = twins.iter().filter(|(id, _)| !lives(id)).map(|(_, own)| *own).collect();
    twins.retain(|id, _| lives(id));
    let mut taken: BTreeSet<ColumnId> = twins.values().copied().collect();
    for (columns, theirs) in [(&mut next.columns, &theirs.columns), (&mut next.tags, &theirs.tags)] {
        columns.retain(|column| taken.contains(&column.id) || !dead.contains(&column.id));
        for column in theirs {
            let namesake = || columns.iter().find(|own| own.name == column.name && !taken.contains(&own.id));
            let id = twins.get(&column.id).copied().or_else(|| namesake().map(|own| own.id));
            let id = match id {
                Some(id) => id,
                None => {
                    let id = relation::allocate_column_id(&own.name, &mut next.next_column)?;
                    columns.push(Column { id, ..column.clone() });
                    id
                }
            };
            twins.insert(column.id, id);
            taken.insert(id);
            // A column that was dropped locally stays dropped.
            if let Some(known) = columns.iter_mut().find(|known| known.id == id) {
                *known =
                    merge_column(known, column, is_later, is_widened).map_err(|why| conflict_error(&own.name, why))?;
            }
        }
    }
    if is_later {
        (next.name, next.comment) = (theirs.name.clone(), theirs.comment.clone());
    }
    next.version += u32::from(next != *own);
    Ok(Relation { altered_ms: own.altered_ms.max(theirs.altered_ms), ..next })
}

fn merge_column(own: &Column, theirs: &Column, is_later: bool, is_widened: bool) -> Result<Column, String> {
    let data_type = match (own.data_type, theirs.data_type) {
        (here, there) if here == there || relation::is_wider(here, there) => here,
        (here, there) if relation::is_wider(there, here) => there,
        (here, there) if is_widened && (here.widens_to(there) || there.widens_to(here)) => here.unify(there),
        (here, there) => {
            return Err(format!("column \"{}\" has type {there} on the source and {here} on this cluster", own.name));
        }
    };
    Ok(Column { id: own.id, data_type, ..if is_later { theirs } else { own }.clone() })
}
