//! Keeps owners and grants in step with the objects and users that are created, replaced and dropped.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use super::{Access, Acl, DatabaseAccess, EVERYONE, Object};
use crate::catalog::{Catalog, Database};
use crate::id::{ColumnId, DatabaseId, Suid};
use crate::schema::Relation;
use crate::schema::namespace::split_name;
use crate::shared_map::SharedMap;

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
        let changes = old.list_changed_relations(new);
        for record in changes.iter().filter_map(|change| change.new) {
            let before = old.relations.get_by_suid(record.suid);
            if before.is_none() {
                self.set_creator(new.id, Object::of_record(record), creator);
            }
            if record.is_hidden() {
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

        let changes = old.list_changed_views(new);
        let known: BTreeSet<Suid> = changes.iter().filter_map(|change| Some(change.old?.suid)).collect();
        for view in changes.iter().filter_map(|change| change.new).filter(|view| !known.contains(&view.suid)) {
            let object = Object::Relation(view.suid);
            match replaced_views.get(&view.name).filter(|suid| old.views.values().any(|view| view.suid == **suid)) {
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

/// Returns the keys of `map` whose objects may have ended when `old` became `new`. The keys are ordered by their
/// objects, and `first_key` gives the smallest one of an object.
pub fn list_affected_keys<'a, K: Ord + Clone, V: Clone>(
    map: &'a SharedMap<K, V>,
    old: &Database,
    new: &Database,
    first_key: impl Fn(Object) -> K,
) -> Vec<&'a K> {
    let relations = old.list_changed_relations(new);
    let views = old.list_changed_views(new);
    let mut suids: Vec<Suid> = relations.iter().filter_map(|change| Some(change.old?.suid)).collect();
    suids.extend(views.iter().filter_map(|change| Some(change.old?.suid)));

    let kinds: [fn(Suid) -> Object; 3] =
        [|suid| Object::Schema(Some(suid)), Object::Relation, |suid| Object::Sequence(suid, ColumnId(0))];
    let mut keys = Vec::new();
    for suid in &suids {
        for kind in kinds {
            keys.extend(map.range::<K, _>(first_key(kind(*suid))..first_key(kind(suid.next()))).map(|(key, _)| key));
        }
    }
    if !suids.is_empty() {
        let defaults = Object::Defaults { creator: String::new(), schema: None, sequences: false };
        keys.extend(map.range::<K, _>(first_key(defaults)..).map(|(key, _)| key));
    }
    keys
}

impl DatabaseAccess {
    /// Removes the entries of objects and roles that do not exist. A view whose owner is gone loses its grants, because
    /// it now reads as the owner of the database.
    ///
    /// `pruned` is an earlier version that had no such entries, and whose roles all still exist. Only what has changed
    /// since then is examined.
    pub fn prune(&mut self, database: &Database, catalog: &Catalog, pruned: Option<(&Database, &Self)>) {
        let views = LazyCell::new(|| database.views.values().map(|view| view.suid).collect::<BTreeSet<Suid>>());
        let implied = self.acls.get(&Object::Database).and_then(|acl| acl.owner.as_ref());
        let lacks_implied_owner = implied.is_some_and(|owner| !catalog.has_role(owner));
        let empty = Self::default();
        let (old_database, old) = pruned.filter(|_| !lacks_implied_owner).unwrap_or((database, &empty));
        let changed = old.acls.differences(&self.acls).into_iter().map(|change| change.key);
        let affected = list_affected_keys(&self.acls, old_database, database, |object| object);
        let objects: BTreeSet<Object> = changed.chain(affected).cloned().collect();

        for object in objects {
            let Some(acl) = self.acls.get_mut(&object) else { continue };
            let is_orphan = (acl.owner.is_none() && lacks_implied_owner)
                || acl.owner.take_if(|owner| !catalog.has_role(owner)).is_some();
            let old_grants = old.acls.get(&object).map(|acl| acl.grants.clone()).unwrap_or_default();
            let new_grants = acl.grants.clone();
            for change in old_grants.differences_by(&new_grants, |_, _| true) {
                if change.key != EVERYONE && !catalog.has_role(change.key) {
                    acl.grants.remove(change.key);
                }
            }
            let stays = match &object {
                Object::Relation(suid) if is_orphan && views.contains(suid) => false,
                Object::Defaults { creator, .. } if !catalog.has_role(creator) => false,
                _ => *acl != Acl::default() && object.exists_in(database, &|suid| views.contains(&suid)),
            };
            if !stays {
                self.acls.remove(&object);
            }
        }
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
