//! Decides whether a plan is still valid after the catalog has changed.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use model::Catalog;
use model::access::Object;
use model::catalog::{Database, View};
use model::schema::Relation;
use model::schema::namespace::split_name;
use model::shared_map::Difference;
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
        let is_used_relation = |relation: &Relation| {
            let name = if relation.is_schema() { relation.schema_name() } else { relation.local_name() };
            relation.definition().is_some() || self.names.contains(name)
        };
        let is_used_view = |view: &View| self.names.contains(split_name(&view.name).1);
        let is_used_object = |object: &Object| match object {
            Object::Database | Object::Contents | Object::Schema(_) => true,
            Object::Relation(suid) => match after.relations.get_by_suid(*suid) {
                Some(relation) => is_used_relation(relation),
                None => after.views.values().any(|view| view.suid == *suid && is_used_view(view)),
            },
            Object::Sequence(..) | Object::Defaults { .. } => false,
        };
        let [old_access, new_access] = [old_access, new_access].map(|access| access.cloned().unwrap_or_default());
        let changed_acls = old_access.acls.differences(&new_access.acls);
        (before.id, &before.options, &before.vgroups) == (after.id, &after.options, &after.vgroups)
            && !changes_any(&before.list_changed_relations(after), is_used_relation)
            && !changes_any(&before.list_changed_views(after), is_used_view)
            && !changed_acls.iter().any(|change| is_used_object(change.key))
    }
}

/// Returns whether `is_used` holds for the old or the new definition in one of the `changes`.
fn changes_any<T>(changes: &[Difference<'_, String, Arc<T>>], is_used: impl Fn(&T) -> bool) -> bool {
    changes.iter().flat_map(|change| [change.old, change.new]).flatten().any(|definition| is_used(definition.as_ref()))
}
