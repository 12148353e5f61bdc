//! The uncommitted owners and grants of a transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::access::{AccessChange, Acl, EVERYONE, Object, Privileges, ROOT};
use model::catalog::relations::RelationEdit;
use model::catalog::{Database, View};
use model::schema::Relation;
use model::{Catalog, DatabaseId, Result, Suid, fail};

/// An object that the transaction has created, with the owner and grants that it started with.
struct NewObject {
    database: DatabaseId,
    object: Object,
    acl: Acl,
}

/// The uncommitted owners and grants. Each entry has the number of savepoints that can undo it.
#[derive(Default)]
pub(crate) struct PendingAccess {
    objects: Vec<(usize, NewObject)>,
    changes: Vec<(usize, AccessChange)>,
    /// The users who have run DDL in the transaction. After SET ROLE, there can be several.
    creators: BTreeSet<String>,
    /// The stored view that an uncommitted one replaces, with its list at that time.
    replaced_views: BTreeMap<Suid, (Suid, Option<Acl>)>,
}

impl PendingAccess {
    pub(crate) const fn step_count(&self) -> usize {
        self.changes.len()
    }

    /// Returns the user under whom the definitions are committed.
    pub(crate) fn creator(&self) -> &str {
        self.creators.first().map_or(ROOT, String::as_str)
    }

    /// Returns whether committing the definitions leaves some owners or grants to be stored.
    pub(crate) fn needs_commit(&self) -> bool {
        !self.changes.is_empty() || (self.creators.len() > 1 && !self.objects.is_empty())
    }

    pub(crate) fn push_changes(&mut self, changes: Vec<AccessChange>, savepoints: usize) {
        self.changes.extend(changes.into_iter().map(|change| (savepoints, change)));
    }

    pub(crate) fn roll_back_to(&mut self, savepoints: usize) {
        self.objects.retain(|(depth, _)| *depth < savepoints);
        self.changes.retain(|(depth, _)| *depth < savepoints);
    }

    pub(crate) fn release_to(&mut self, savepoints: usize) {
        let counts =
            self.objects.iter_mut().map(|(depth, _)| depth).chain(self.changes.iter_mut().map(|(depth, _)| depth));
        counts.for_each(|depth| *depth = savepoints.min(*depth));
    }

    /// Records the owners and grants of the objects that `edit` adds to the transaction's catalog `before`.
    pub(crate) fn adopt_new_objects(
        &mut self,
        before: &Catalog,
        database: DatabaseId,
        edit: &RelationEdit,
        creator: &str,
        savepoints: usize,
    ) {
        self.creators.insert(creator.to_owned());
        let Some(old) = before.database_by_id(database) else {
            return;
        };
        let (mut new, mut access, mut objects) = (Database::clone(old), before.access.clone(), Vec::new());
        for record in edit.relations.iter().cloned().map(Arc::new) {
            let previous = old.relations.get_by_suid(record.suid);
            let known = previous.filter(|previous| !previous.is_hidden()).map(list_objects).unwrap_or_default();
            objects.extend(list_objects(&record).into_iter().filter(|object| !known.contains(object)));
            if let Some(previous) = previous {
                new.relations.remove(&previous.name);
            }
            new.relations.insert(record.name.clone(), record);
        }
        for view in &edit.views {
            let previous = new.views.insert(view.name.clone(), Arc::new(view.clone()));
            objects.extend(
                previous.is_none_or(|previous| previous.suid != view.suid).then_some(Object::Relation(view.suid)),
            );
        }
        access.adopt_new_objects(old, &new, creator, &edit.replaced_views);
        for object in objects {
            let mut acl = access.acl(database, &object).cloned().unwrap_or_default();
            acl.owner = (!matches!(object, Object::Sequence(..))).then(|| access.owner(database, &object).to_owned());
            self.objects.push((savepoints, NewObject { database, object, acl }));
        }
    }

    /// Records which stored views the views of `edit` replace, directly or through other uncommitted views.
    pub(crate) fn trace_replaced_views(&mut self, stored: &Catalog, database: DatabaseId, edit: &RelationEdit) {
        for view in &edit.views {
            let Some(old) = edit.replaced_views.get(&view.name) else { continue };
            let direct = || (*old, stored.access.acl(database, &Object::Relation(*old)).cloned());
            self.replaced_views.insert(view.suid, self.replaced_views.get(old).cloned().unwrap_or_else(direct));
        }
    }

    /// Returns the view that `view` replaces. Fails if the commit would undo another session's change of its grants.
    pub(crate) fn find_replaced_view(
        &self,
        stored: &Catalog,
        database: DatabaseId,
        view: &View,
    ) -> Result<Option<Suid>> {
        let Some((old, acl)) = self.replaced_views.get(&view.suid) else { return Ok(None) };
        if self.needs_commit() && stored.access.acl(database, &Object::Relation(*old)) != acl.as_ref() {
            fail!(SerializationFailure, "the privileges on view \"{}\" were changed by another session", view.name);
        }
        Ok(Some(*old))
    }

    /// Adds the owners and grants to a catalog that has the transaction's definitions.
    pub(crate) fn apply(&self, catalog: &mut Catalog) -> Result<()> {
        for (_, new) in &self.objects {
            catalog.access.acl_mut(new.database, new.object.clone()).clone_from(&new.acl);
        }
        let changes = without_dropped(catalog, self.changes.iter().map(|(_, change)| change.clone()).collect());
        catalog.change_access(&changes)
    }

    /// Returns the changes that `stored` lacks after the definitions were committed. `view_ids` maps the provisional
    /// ids of views to their stored ones.
    pub(crate) fn changes_to_commit(&self, stored: &Catalog, view_ids: &BTreeMap<Suid, Suid>) -> Vec<AccessChange> {
        let translate =
            |object: &Object| object.translate(|id| view_ids.get(&id).copied()).unwrap_or_else(|| object.clone());
        let mut changes = Vec::new();
        for (_, new) in &self.objects {
            new.correct_stored_acl(stored, &translate(&new.object), &mut changes);
        }
        for (_, mut change) in self.changes.iter().cloned() {
            if let AccessChange::Privileges { object: Some((_, object)), .. } | AccessChange::Owner(_, object, _) =
                &mut change
            {
                *object = translate(object);
            }
            changes.push(change);
        }
        without_dropped(stored, changes)
    }
}

impl NewObject {
    /// Appends the changes that give the stored `object` the list that it started with in the transaction.
    fn correct_stored_acl(&self, stored: &Catalog, object: &Object, changes: &mut Vec<AccessChange>) {
        let owner = self.acl.owner.clone().filter(|owner| owner != stored.access.owner(self.database, object));
        changes.extend(owner.map(|owner| AccessChange::Owner(self.database, object.clone(), owner)));
        let present = stored.access.acl(self.database, object).cloned().unwrap_or_default().grants;
        if present == self.acl.grants {
            return;
        }
        let revoked = present.keys().map(|grantee| (false, Privileges::ALL, grantee));
        let granted = self.acl.grants.iter().map(|(grantee, grant)| (true, grant.privileges, grantee));
        for (grants, privileges, grantee) in revoked.chain(granted) {
            let object = Some((self.database, object.clone()));
            let grantee = grantee.clone();
            changes.push(AccessChange::Privileges { grants, privileges, object, condition: None, grantee });
        }
    }
}

fn list_objects(record: &Arc<Relation>) -> Vec<Object> {
    record
        .sequences()
        .map(|sequence| Object::Sequence(record.suid, sequence.column))
        .chain([Object::of_record(record)])
        .collect()
}

/// Removes the changes whose object or grantee has been dropped since.
fn without_dropped(catalog: &Catalog, mut changes: Vec<AccessChange>) -> Vec<AccessChange> {
    let views: BTreeSet<Suid> =
        catalog.databases.values().flat_map(|database| database.views.values()).map(|view| view.suid).collect();
    let exists = |id: DatabaseId, object: &Object| {
        catalog.database_by_id(id).is_some_and(|database| object.exists_in(database, &|suid| views.contains(&suid)))
    };
    changes.retain(|change| match change {
        AccessChange::Privileges { object, grantee, .. } => {
            (grantee == EVERYONE || catalog.has_role(grantee)) && object.iter().all(|(id, object)| exists(*id, object))
        }
        AccessChange::Membership { role, member, .. } => catalog.has_role(role) && catalog.has_role(member),
        AccessChange::Owner(id, object, _) => exists(*id, object),
        AccessChange::Enforce(_) => true,
    });
    changes
}
