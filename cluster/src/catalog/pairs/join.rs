//! Joins the source's schema with this cluster's, as state: statements would come back as an echo.
//!
//! Each side knows which of its relations, views and columns are *twins* of the other's, and says so with its schema. What has no twin
//! gets one: that of its name, or a new one. What has lost its twin is dropped. Names and comments are those of the side that altered
//! the relation last. Start reading at [`differences`].
//!
//! [`apply`] joins one relation at a time. It serves partners of an older version, and the logs that such versions wrote; between newer
//! ones `merge.rs` takes its place.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::catalog::{CatalogChange, Database, View};
use model::pair::Site;
use model::replication::{Inbound, Joined, Other, Twin};
use model::schema::{Column, Relation, RelationKind};
use model::{Catalog, ColumnId, DatabaseId, Error, Result, Suid, error, fail};
use serde::{Deserialize, Serialize};

use super::{ended, inbound, linked};
use crate::catalog::{database, database_mut, relation};

/// A database as its source tells it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Schema {
    /// Whose.
    pub(crate) cluster: u64,
    /// Of the source's catalog.
    pub(crate) index: u64,
    pub(crate) database: Arc<Database>,
    /// What the sink's relations and views are there, if it takes them.
    pub(crate) twins: BTreeMap<Suid, Twin>,
}

impl Schema {
    /// What a cluster tells about a database to the one that is its `sink`.
    pub(crate) fn of(catalog: &Catalog, database: &Arc<Database>, sink: Other) -> Self {
        let paired = catalog.replication.pairs.get(&database.id).filter(|paired| paired.other == sink);
        let twins = paired.and_then(|paired| Some(paired.inbound.as_ref()?.twins.clone())).unwrap_or_default();
        Self { cluster: catalog.cluster_id, index: catalog.index, database: Arc::clone(database), twins }
    }

    pub(crate) fn other(&self) -> Other {
        Other { cluster: self.cluster, database: self.database.id }
    }
}

fn suids(database: &Database) -> BTreeSet<Suid> {
    let relations = database.relations.values().map(|relation| relation.suid);
    relations.chain(database.views.values().map(|view| view.suid)).collect()
}

/// What is to be dropped here, by name, because the source has dropped its twin; and what is to be joined after that.
pub(crate) fn differences(
    own: &Database,
    twins: &BTreeMap<Suid, Twin>,
    schema: &Schema,
) -> (Vec<(String, CatalogChange)>, Vec<Joined>) {
    let theirs = suids(&schema.database);
    let known = twins.iter().map(|(suid, twin)| (*suid, twin.own));
    let pairs = known.chain(schema.twins.iter().map(|(own, twin)| (twin.own, *own)));
    let (living, dead): (Vec<_>, Vec<_>) = pairs.partition(|(suid, _)| theirs.contains(suid));
    let living: BTreeSet<Suid> = living.into_iter().map(|(_, own)| own).collect();
    let dead: BTreeSet<Suid> = dead.into_iter().map(|(_, own)| own).filter(|own| !living.contains(own)).collect();
    let relations = own.relations.values().filter(|relation| dead.contains(&relation.suid));
    let relations =
        relations.map(|relation| (relation.name.clone(), CatalogChange::DropRelation { suid: relation.suid }));
    let views = own.views.values().filter(|view| dead.contains(&view.suid));
    let views =
        views.map(|view| (view.name.clone(), CatalogChange::DropView { database: own.id, name: view.name.clone() }));

    let turned = |(own, twin): (&Suid, &Twin)| {
        let columns = twin.columns.iter().map(|(own, theirs)| (*theirs, *own)).collect();
        (twin.own, Twin { own: *own, columns, ..Twin::default() })
    };
    let mut taken: BTreeMap<Suid, Twin> = schema.twins.iter().map(turned).collect();
    let mut joined: Vec<Joined> =
        twins.keys().filter(|suid| !theirs.contains(suid)).copied().map(Joined::Forget).collect();
    let is_news = |of: &&Arc<Relation>| twins.get(&of.suid).is_none_or(|twin| twin.version != of.version);
    let mut relations_new: Vec<&Arc<Relation>> = schema.database.relations.values().filter(is_news).collect();
    // One that is renamed first: a new one may have its old name.
    relations_new.sort_by_key(|relation| relation.suid);
    joined.extend(relations_new.into_iter().map(|of| Joined::Relation(Arc::clone(of), taken.remove(&of.suid))));
    let views_new = schema.database.views.values().filter(|view| !twins.contains_key(&view.suid));
    joined.extend(views_new.map(|view| Joined::View(Arc::clone(view), taken.get(&view.suid).map(|twin| twin.own))));
    (relations.chain(views).collect(), joined)
}

/// Refuses a schema, by the index of its catalog, that is older than one of which something was taken.
pub(crate) fn in_order(index: u64, known: &Inbound) -> Result<()> {
    if index < known.index {
        fail!(SerializationFailure, "a newer schema of the source was taken before");
    }
    Ok(())
}

pub(crate) fn apply(catalog: &mut Catalog, link: u64, index: u64, joined: &Joined, stamp_ms: i64) -> Result<()> {
    let (id, known) = (linked(catalog, link).ok_or_else(ended)?, inbound(catalog, link)?);
    in_order(index, known)?;
    known.index = index;
    let (suid, twin) = match joined {
        Joined::Forget(suid) => {
            known.twins.remove(suid);
            return Ok(());
        }
        Joined::Relation(theirs, taken) => {
            let twin = combine_twins(known.twins.get(&theirs.suid), taken.as_ref());
            (theirs.suid, Twin { version: theirs.version, ..join_relation(catalog, id, theirs, twin, stamp_ms)? })
        }
        Joined::View(view, taken) => {
            let own = known.twins.get(&view.suid).map(|twin| twin.own).or(*taken);
            (view.suid, Twin { own: own.map_or_else(|| join_view(catalog, id, view), Ok)?, ..Twin::default() })
        }
    };
    inbound(catalog, link)?.twins.insert(suid, twin);
    Ok(())
}

/// Returns the twin of a relation, from the one that is known here and the one that the source has told.
pub(super) fn combine_twins(known: Option<&Twin>, taken: Option<&Twin>) -> Option<Twin> {
    let mut twin = known.or(taken)?.clone();
    if let Some(taken) = taken.filter(|taken| taken.own == twin.own) {
        twin.columns.extend(&taken.columns);
    }
    Some(twin)
}

/// Whether what the source has done at one time counts, and not what was done here at another.
pub(super) fn is_later(catalog: &Catalog, id: DatabaseId, theirs_ms: i64, own_ms: i64) -> bool {
    (theirs_ms, catalog.site(id) == Some(Site::Lower)) > (own_ms, false)
}

pub(crate) fn conflict(name: &str, why: impl std::fmt::Display) -> Error {
    error!(DatatypeMismatch, "the two clusters disagree about \"{name}\": {why}")
        .with_hint("Drop or rename on one side what stands in the way")
}

pub(super) fn new_suid(catalog: &mut Catalog) -> Suid {
    let suid = catalog.next.suid;
    catalog.next.suid = suid.next();
    suid
}

pub(super) fn join_view(catalog: &mut Catalog, id: DatabaseId, theirs: &View) -> Result<Suid> {
    let owner = database(catalog, id)?;
    if owner.relations.contains_key(&theirs.name) {
        return Err(conflict(&theirs.name, "it is a view there and a table here"));
    }
    let suid = match owner.views.get(&theirs.name) {
        Some(own) if !is_later(catalog, id, theirs.created_ms, own.created_ms) => return Ok(own.suid),
        Some(own) => own.suid,
        None => new_suid(catalog),
    };
    database_mut(catalog, id)?.views.insert(theirs.name.clone(), Arc::new(View { suid, ..theirs.clone() }));
    Ok(suid)
}

fn join_relation(
    catalog: &mut Catalog,
    id: DatabaseId,
    theirs: &Relation,
    twin: Option<Twin>,
    stamp_ms: i64,
) -> Result<Twin> {
    let owner = Arc::clone(database(catalog, id)?);
    let own = match &twin {
        Some(twin) => match owner.relations.get_by_suid(twin.own) {
            None => return Ok(twin.clone()),
            found => found,
        },
        None => owner.relations.get(&theirs.name),
    };
    let (joined, twin) = match own {
        Some(own) => {
            let mut twin = twin.map_or_else(|| namesake(own, theirs), Ok)?;
            let is_later = is_later(catalog, id, theirs.altered_ms, own.altered_ms);
            (merge(own, theirs, &mut twin.columns, is_later)?, twin)
        }
        None => copy_of(theirs, new_suid(catalog), stamp_ms),
    };
    relation::check(joined.kind, &joined.columns, &joined.tags).map_err(|error| conflict(&theirs.name, error))?;
    let owner = database_mut(catalog, id)?;
    if let Some(own) = own {
        owner.relations.remove(&own.name);
    }
    relation::free(owner, &joined.name).map_err(|_| conflict(&joined.name, "the name is something else here"))?;
    owner.relations.insert(joined.name.clone(), Arc::new(joined));
    Ok(twin)
}

/// Returns a new relation that is defined like one of the source, and its twin.
pub(super) fn copy_of(theirs: &Relation, suid: Suid, stamp_ms: i64) -> (Relation, Twin) {
    let columns = theirs.columns.iter().chain(&theirs.tags).map(|column| (column.id, column.id)).collect();
    let relation = Relation { suid, version: 1, created_ms: stamp_ms, ..theirs.clone() };
    (relation, Twin { own: suid, version: 0, copy: theirs.kind == RelationKind::Plain, columns })
}

/// Makes twins of two relations that were created apart, if they can be.
pub(super) fn namesake(own: &Relation, theirs: &Relation) -> Result<Twin> {
    let why = match (own.kind, theirs.kind) {
        (RelationKind::Plain, RelationKind::Plain) => "it is a plain table in both, and can be written in one only",
        (own, theirs) if own != theirs => "it is another kind of table there",
        _ if own.columns[0].name != theirs.columns[0].name => "its first column has another name there",
        _ => return Ok(Twin { own: own.suid, ..Twin::default() }),
    };
    Err(conflict(&own.name, why))
}

/// One relation of two. `twins` are the ids here of their columns and tags, and get those that are new.
pub(super) fn merge(
    own: &Relation,
    theirs: &Relation,
    twins: &mut BTreeMap<ColumnId, ColumnId>,
    is_later: bool,
) -> Result<Relation> {
    let mut next = own.clone();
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
                    let id = relation::take_id(&own.name, &mut next.next_column)?;
                    columns.push(Column { id, ..column.clone() });
                    id
                }
            };
            twins.insert(column.id, id);
            taken.insert(id);
            // One that was dropped here stays so.
            if let Some(known) = columns.iter_mut().find(|known| known.id == id) {
                *known = merge_column(known, column, is_later).map_err(|why| conflict(&own.name, why))?;
            }
        }
    }
    if is_later {
        (next.name, next.comment) = (theirs.name.clone(), theirs.comment.clone());
    }
    next.version += u32::from(next != *own);
    Ok(Relation { altered_ms: own.altered_ms.max(theirs.altered_ms), ..next })
}

fn merge_column(own: &Column, theirs: &Column, is_later: bool) -> Result<Column, String> {
    let data_type = match (own.data_type, theirs.data_type) {
        (here, there) if here == there || relation::is_wider(here, there) => here,
        (here, there) if relation::is_wider(there, here) => there,
        (here, there) => return Err(format!("\"{}\" is {there} there and {here} here", own.name)),
    };
    Ok(Column { id: own.id, data_type, ..if is_later { theirs } else { own }.clone() })
}
