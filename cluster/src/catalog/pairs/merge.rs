//! Merges the source's schema changes in one step, so that relations can swap names or take over each other's names.
//!
//! Relations that already have a local counterpart are merged and renamed first. Each remaining relation is then mapped
//! to the unmapped local relation of the same name, or is created. A conflicting relation is skipped and reported, and
//! does not block the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::partner::{Ownership, RelationDates, Role, SchemaChanges};
use model::replication::{Joined, Twin};
use model::schema::{Relation, RelationKind};
use model::{Catalog, DatabaseId, Error, Result, Suid};

use super::dates::{self, Dated};
use super::join::{self, conflict};
use super::partners::partner_mut;
use super::{ended, inbound, lineage, linked, ownership};
use crate::catalog::{database, database_mut, relation};

/// A merged relation that is ready to be stored in the catalog.
struct Merged {
    /// The relation's suid on the source.
    source: Suid,
    twin: Twin,
    /// The relation's local name before the merge.
    old_name: String,
    relation: Relation,
    dates: RelationDates,
}

/// The state of one schema merge in progress.
struct Merger<'a> {
    catalog: &'a mut Catalog,
    changes: &'a SchemaChanges,
    database: DatabaseId,
    /// The id of the source cluster.
    source: u64,
    twins: BTreeMap<Suid, Twin>,
    conflicts: Vec<Error>,
}

/// Applies the source's schema changes. Returns the conflicts that caused some of them to be skipped.
pub(crate) fn apply(catalog: &mut Catalog, link: u64, changes: &SchemaChanges, stamp_ms: i64) -> Result<Vec<Error>> {
    let (database, known) = (linked(catalog, link).ok_or_else(ended)?, inbound(catalog, link)?);
    join::in_order(changes.position.index, known)?;
    known.index = changes.position.index;
    let (twins, partner) = (std::mem::take(&mut known.twins), partner_mut(catalog, database)?);
    lineage::see(partner, changes.position);
    let source = partner.other.cluster;
    let mut merger = Merger { catalog: &mut *catalog, changes, database, source, twins, conflicts: Vec::new() };
    let newcomers = merger.merge_twins()?;
    merger.add_relations(&newcomers, stamp_ms)?;
    merger.add_views();
    let Merger { twins, conflicts, .. } = merger;
    inbound(catalog, link)?.twins = twins;
    for (suid, column, next) in &changes.serials {
        let counter = catalog.serials.entry((*suid, *column)).or_insert(*next);
        *counter = (*counter).max(*next);
    }
    ownership::apply(catalog, database, &changes.transfers)?;
    Ok(conflicts)
}

impl<'a> Merger<'a> {
    /// Merges the relations that have a local counterpart, and returns the others.
    fn merge_twins(&mut self) -> Result<Vec<&'a Relation>> {
        let (own, changes) = (Arc::clone(database(self.catalog, self.database)?), self.changes);
        let (mut merged, mut newcomers) = (Vec::new(), Vec::new());
        for joined in &changes.joined {
            let (theirs, taken) = match joined {
                Joined::Relation(theirs, taken) => (&**theirs, taken),
                Joined::Forget(suid) => {
                    self.twins.remove(suid);
                    continue;
                }
                Joined::View(..) => continue,
            };
            let Some(twin) = join::combine_twins(self.twins.get(&theirs.suid), taken.as_ref()) else {
                newcomers.push(theirs);
                continue;
            };
            // A locally dropped relation stays dropped. A conflicting one keeps its old version, so that it is retried.
            let own = own.relations.get_by_suid(twin.own);
            let version = if own.is_some() { twin.version } else { theirs.version };
            self.twins.insert(theirs.suid, Twin { version, ..twin.clone() });
            match own.map(|own| self.merge(own, theirs, twin)).transpose() {
                Ok(one) => merged.extend(one),
                Err(conflict) => self.conflicts.push(conflict),
            }
        }
        while let Some(at) = blocked_rename(&own, &merged) {
            self.conflicts.push(name_in_use(&merged.swap_remove(at).relation.name));
        }
        for one in &merged {
            database_mut(self.catalog, self.database)?.relations.remove(&one.old_name);
        }
        merged.into_iter().try_for_each(|one| self.store(one))?;
        Ok(newcomers)
    }

    fn add_relations(&mut self, newcomers: &[&Relation], stamp_ms: i64) -> Result<()> {
        let paired: BTreeSet<Suid> = self.twins.values().map(|twin| twin.own).collect();
        for theirs in newcomers {
            let owner = database(self.catalog, self.database)?;
            let merged = match owner.relations.get(&theirs.name) {
                Some(own) if paired.contains(&own.suid) => Err(name_in_use(&own.name)),
                Some(own) => namesake(own, theirs).and_then(|twin| self.merge(own, theirs, twin)),
                None if owner.views.contains_key(&theirs.name) => Err(name_in_use(&theirs.name)),
                None => self.create(theirs, stamp_ms),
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
            let Joined::View(view, taken) = joined else { continue };
            let own = self.twins.get(&view.suid).map(|twin| twin.own).or(*taken);
            match own.map_or_else(|| join::join_view(self.catalog, self.database, view), Ok) {
                Ok(own) => drop(self.twins.insert(view.suid, Twin { own, ..Twin::default() })),
                Err(conflict) => self.conflicts.push(conflict),
            }
        }
    }

    fn their_dates(&self, theirs: &Relation) -> RelationDates {
        dates::complete(theirs, self.changes.dates.get(&theirs.suid), self.source)
    }

    fn merge(&self, own: &Relation, theirs: &Relation, mut twin: Twin) -> Result<Merged> {
        // The time of the last ALTER is only a fallback for changes without their own modification time, such as those
        // made by an older version.
        let is_later = join::is_later(self.catalog, self.database, theirs.altered_ms, own.altered_ms);
        let mut merged = join::merge(own, theirs, &mut twin.columns, is_later)?;
        let (here, there) = (dates::of(self.catalog, own), self.their_dates(theirs));
        let (here, there) = (Dated { relation: own, dates: &here }, Dated { relation: theirs, dates: &there });
        let dates = dates::resolve(&mut merged, here, there, &twin.columns);
        relation::check(merged.kind, &merged.columns, &merged.tags).map_err(|error| conflict(&theirs.name, error))?;
        let is_changed = Relation { version: own.version, altered_ms: own.altered_ms, ..merged.clone() } != *own;
        merged.version = own.version + u32::from(is_changed);
        twin.version = theirs.version;
        Ok(Merged { source: theirs.suid, twin, old_name: own.name.clone(), relation: merged, dates })
    }

    fn create(&mut self, theirs: &Relation, stamp_ms: i64) -> Result<Merged> {
        relation::check(theirs.kind, &theirs.columns, &theirs.tags).map_err(|error| conflict(&theirs.name, error))?;
        let (relation, twin) = join::copy_of(theirs, join::new_suid(self.catalog), stamp_ms);
        if twin.copy {
            let record = Ownership::new(self.source, Role::Copy);
            partner_mut(self.catalog, self.database)?.tables.insert(relation.suid, record);
        }
        let (twin, old_name) = (Twin { version: theirs.version, ..twin }, theirs.name.clone());
        Ok(Merged { source: theirs.suid, twin, old_name, relation, dates: self.their_dates(theirs) })
    }

    fn store(&mut self, Merged { source, twin, relation, dates, .. }: Merged) -> Result<()> {
        dates::store(self.catalog, relation.suid, dates);
        database_mut(self.catalog, self.database)?.relations.insert(relation.name.clone(), Arc::new(relation));
        self.twins.insert(source, twin);
        Ok(())
    }
}

/// Returns the index of a relation whose new name would still be in use after all renames in `merged`.
fn blocked_rename(own: &model::catalog::Database, merged: &[Merged]) -> Option<usize> {
    let vacated: BTreeSet<&String> = merged.iter().map(|one| &one.old_name).collect();
    let kept = merged.iter().filter(|one| one.relation.name == one.old_name);
    let mut claimed: BTreeSet<&String> = kept.map(|one| &one.old_name).collect();
    merged.iter().position(|Merged { old_name, relation: Relation { name, .. }, .. }| {
        let is_in_use = own.views.contains_key(name) || (own.relations.contains_key(name) && !vacated.contains(name));
        name != old_name && (is_in_use || !claimed.insert(name))
    })
}

fn name_in_use(name: &str) -> Error {
    conflict(name, "another object on this cluster has this name")
}

/// Maps two relations that were created independently under the same name to each other. Fails if they are
/// incompatible.
fn namesake(own: &Relation, theirs: &Relation) -> Result<Twin> {
    if own.kind != RelationKind::Plain || theirs.kind != RelationKind::Plain {
        return join::namesake(own, theirs);
    }
    let constraints = |relation: &Relation| -> BTreeSet<_> {
        let columns = relation.columns.iter().filter(|column| !column.nullable || column.default.is_some());
        let is_key = |id| relation.primary_key.contains(id);
        columns.map(|of| (of.name.clone(), of.nullable, of.default.clone(), is_key(&of.id))).collect()
    };
    if constraints(own) != constraints(theirs) {
        return Err(conflict(&own.name, "it has a different PRIMARY KEY, NOT NULL or DEFAULT on the source"));
    }
    Ok(Twin { own: own.suid, ..Twin::default() })
}
