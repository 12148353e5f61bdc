//! Keeps owners and grants in step with the objects and users that are created, replaced and dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Access, Acl, DatabaseAccess, EVERYONE, Object};
use crate::catalog::{Catalog, Database};
use crate::id::{DatabaseId, Suid};
use crate::schema::Relation;
use crate::schema::namespace::split_name;

impl Object {
    /// Returns the object under which a table, a schema or a standalone sequence has its owner.
    #[must_use]
    pub fn of_record(record: &Relation) -> Self {
        if record.is_schema() { Self::Schema(Some(record.suid)) } else { Self::Relation(record.suid) }
    }

    /// Returns whether the object exists in `database`, whose views `is_view` recognizes.
    pub fn exists_in(&self, database: &Database, is_view: &dyn Fn(Suid) -> bool) -> bool {
        let record = |suid: &Suid| database.relations.get_by_suid(*suid);
        match self {
            Self::Relation(suid) => record(suid).is_some() || is_view(*suid),
            Self::Schema(Some(suid)) | Self::Defaults { schema: Some(Some(suid)), .. } => record(suid).is_some(),
            Self::Sequence(suid, column) => {
                record(suid).is_some_and(|relation| relation.column_by_id(*column).is_some())
            }
            Self::Database | Self::Contents | Self::Schema(None) | Self::Defaults { .. } => true,
        }
    }
}

impl Access {
    /// Makes `creator` the owner of the objects that `new` has and `old` lacks, and gives them the default grants. A
    /// view that is named in `replaced_views` takes the owner and the grants of the view with that id instead.
    pub fn adopt_new_objects(
        &mut self,
        old: &Database,
        new: &Database,
        creator: &str,
        replaced_views: &BTreeMap<String, Suid>,
    ) {
        for record in new.relations.values() {
            let before = old.relations.get_by_suid(record.suid);
            if before.is_none() {
                self.set_creator(new.id, Object::of_record(record), creator);
            }
            if record.is_hidden() || before.is_some_and(|before| Arc::ptr_eq(before, record)) {
                continue;
            }

            // A table counts as new when it becomes visible, and gets its default grants then.
            let before = before.filter(|before| !before.is_hidden());
            if before.is_none() && record.is_table() {
                self.grant_defaults(new, Object::Relation(record.suid), &record.name);
            }

            for sequence in record.sequences() {
                let object = Object::Sequence(record.suid, sequence.column);
                // A change of type gives the column, and so its sequence, a new id.
                let is_same = |known: &crate::schema::sequence::Sequence| {
                    known.column == sequence.column || known.name == sequence.name
                };
                match before.and_then(|before| before.sequences().find(is_same)) {
                    Some(known) => self.copy_acl(new.id, &Object::Sequence(record.suid, known.column), object),
                    None => self.grant_defaults(new, object, &record.name),
                }
            }
        }

        let known: BTreeSet<Suid> = old.views.values().map(|view| view.suid).collect();
        for view in new.views.values().filter(|view| !known.contains(&view.suid)) {
            let object = Object::Relation(view.suid);
            match replaced_views.get(&view.name).filter(|replaced| known.contains(replaced)) {
                Some(replaced) => self.copy_acl(new.id, &Object::Relation(*replaced), object),
                None => {
                    self.set_creator(new.id, object.clone(), creator);
                    self.grant_defaults(new, object, &view.name);
                }
            }
        }
    }

    /// Records the owner of a new object, unless that is implied.
    pub fn set_creator(&mut self, database: DatabaseId, object: Object, creator: &str) {
        if self.owner(database, &object) != creator {
            self.acl_mut(database, object).owner = Some(creator.to_owned());
        }
    }

    fn copy_acl(&mut self, database: DatabaseId, from: &Object, to: Object) {
        if let Some(acl) = self.acl(database, from).filter(|_| *from != to).cloned() {
            *self.acl_mut(database, to) = acl;
        }
    }

    fn grant_defaults(&mut self, database: &Database, object: Object, stored_name: &str) {
        let own_schema = database.schema(split_name(stored_name).0).map(|record| record.suid);
        let sequences = matches!(object, Object::Sequence(..));
        for schema in [None, Some(own_schema)] {
            let defaults = Object::Defaults { creator: self.owner(database.id, &object).to_owned(), schema, sequences };
            for (grantee, default) in self.acl(database.id, &defaults).cloned().unwrap_or_default().grants {
                let grant = self.acl_mut(database.id, object.clone()).grants.entry(grantee).or_default();
                grant.privileges = grant.privileges.with(default.privileges);
            }
        }
    }
}

impl DatabaseAccess {
    /// Removes the entries of objects and roles that do not exist. A view whose owner is gone loses its grants, because
    /// it now reads as the owner of the database.
    pub fn prune(&mut self, database: &Database, catalog: &Catalog) {
        let views: BTreeSet<Suid> = database.views.values().map(|view| view.suid).collect();
        let implied = self.acls.get(&Object::Database).and_then(|acl| acl.owner.as_ref());
        let lacks_implied_owner = implied.is_some_and(|owner| !catalog.has_role(owner));
        self.acls.retain(|object, acl| {
            let is_orphan = (acl.owner.is_none() && lacks_implied_owner)
                || acl.owner.take_if(|owner| !catalog.has_role(owner)).is_some();
            acl.grants.retain(|grantee, _| grantee == EVERYONE || catalog.has_role(grantee));
            match object {
                Object::Relation(suid) if is_orphan && views.contains(suid) => false,
                Object::Defaults { creator, .. } if !catalog.has_role(creator) => false,
                _ => *acl != Acl::default() && object.exists_in(database, &|suid| views.contains(&suid)),
            }
        });
    }
}

impl Catalog {
    /// Records the present owner of each object in a database, so that it stays when the database gets another.
    pub(super) fn record_implied_owners(&mut self, id: DatabaseId) {
        let Some(database) = self.database_by_id(id).cloned() else { return };
        let owner = self.access.owner(id, &Object::Database).to_owned();
        let records = database.relations.values().map(|record| Object::of_record(record));
        for object in records.chain(database.views.values().map(|view| Object::Relation(view.suid))) {
            self.access.acl_mut(id, object).owner.get_or_insert_with(|| owner.clone());
        }
    }
}
