//! Decides whether a plan is still valid after the catalog has changed.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use model::Catalog;
use model::access::Object;
use model::catalog::Database;
use model::schema::namespace::split_name;
use parking_lot::Mutex;

use crate::tables::names::ResolvedNames;

/// The part of the catalog that a plan relies on: users, roles and database options, and every object that is named
/// like one that the query uses. An object in another schema can hide the one that was found.
#[derive(Debug)]
pub(crate) struct PlanDependencies {
    catalog: Arc<Catalog>,
    names: BTreeSet<String>,
    /// The last other catalog that was compared, and the result.
    verdict: Mutex<(Weak<Catalog>, bool)>,
}

impl PlanDependencies {
    pub(super) fn new(names: &ResolvedNames) -> Self {
        Self { catalog: Arc::clone(&names.catalog), names: names.list_name_parts(), verdict: Mutex::default() }
    }

    /// Returns whether the query would be planned in the same way with `catalog`.
    pub(super) fn hold_in(&self, catalog: &Arc<Catalog>) -> bool {
        if Arc::ptr_eq(&self.catalog, catalog) {
            return true;
        }
        let mut verdict = self.verdict.lock();
        if verdict.0.as_ptr() != Arc::as_ptr(catalog) {
            *verdict = (Arc::downgrade(catalog), self.compare(catalog));
        }
        verdict.1
    }

    fn compare(&self, new: &Catalog) -> bool {
        let old = &*self.catalog;
        (old.level, old.access.enforced) == (new.level, new.access.enforced)
            && (&old.users, &old.access.roles, &old.presets) == (&new.users, &new.access.roles, &new.presets)
            && old.databases.keys().eq(new.databases.keys())
            && old
                .databases
                .values()
                .zip(new.databases.values())
                .all(|(before, after)| self.compare_database(before, after, new))
    }

    fn compare_database(&self, before: &Arc<Database>, after: &Arc<Database>, new: &Catalog) -> bool {
        let [old_access, new_access] =
            [&self.catalog.access, &new.access].map(|access| access.databases.get(&before.id));
        if Arc::ptr_eq(before, after) && old_access.map(Arc::as_ptr) == new_access.map(Arc::as_ptr) {
            return true;
        }
        let [(tables, views), newer] = [before, after].map(|database| {
            let tables = database.relations.values().filter(|relation| {
                relation.definition().is_some()
                    || self.names.contains(if relation.is_schema() {
                        relation.schema_name()
                    } else {
                        relation.local_name()
                    })
            });
            let views = database.views.values().filter(|view| self.names.contains(split_name(&view.name).1));
            (tables.collect::<Vec<_>>(), views.collect::<Vec<_>>())
        });
        let ids = tables.iter().map(|table| table.suid).chain(views.iter().map(|view| view.suid));
        let acls = [old_access, new_access].into_iter().flatten().flat_map(|access| access.acls.keys());
        let schemas = acls.filter(|object| matches!(object, Object::Schema(_))).cloned();
        let mut objects = ids.map(Object::Relation).chain([Object::Database, Object::Contents]).chain(schemas);
        (before.id, &before.options, &before.vgroups) == (after.id, &after.options, &after.vgroups)
            && (&tables, &views) == (&newer.0, &newer.1)
            && objects.all(|object| self.catalog.access.acl(before.id, &object) == new.access.acl(after.id, &object))
    }
}
