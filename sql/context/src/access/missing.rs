//! Records what users have done only by default access, so that an operator can grant it before enforcing privileges.

use std::collections::{BTreeMap, BTreeSet};

use model::access::{Object, Permission, Privileges};
use model::catalog::Database;
use model::schema::namespace::{PUBLIC, split_name};
use model::{Catalog, DatabaseId};
use parking_lot::Mutex;

use syntax::parser::quote_if_needed;

/// The number of entries from which further uses are recorded for their whole database.
const ENTRIES_MAX: usize = 100_000;

/// The privileges that users have needed on this dnode since it started, but were not granted.
#[derive(Debug, Default)]
pub struct MissingPrivileges(Mutex<BTreeMap<(String, DatabaseId, Object), Privileges>>);

impl MissingPrivileges {
    /// Records that a user needed one of `privileges`.
    pub(super) fn record(&self, user: &str, database: DatabaseId, object: &Object, privileges: Privileges) {
        let weakest = match privileges.iter().next() {
            _ if matches!(object, Object::Sequence(..)) && privileges.overlaps(Privileges::USAGE) => Privileges::USAGE,
            first => first.map_or(Privileges::NONE, |(privilege, _)| privilege),
        };
        let mut entries = self.0.lock();
        let is_wide = weakest == Privileges::MANAGE || entries.len() >= ENTRIES_MAX;
        let object = if is_wide { Object::Contents } else { object.clone() };
        let recorded = entries.entry((user.to_owned(), database, object)).or_default();
        *recorded = recorded.with(weakest);
    }

    /// Returns each user with a GRANT statement that it still needs.
    pub(crate) fn list(&self, catalog: &Catalog) -> Vec<(String, String)> {
        let (entries, mut rows) = (self.0.lock().clone(), BTreeSet::new());
        for ((user, id, object), needed) in entries.iter().filter(|((user, ..), _)| catalog.users.contains_key(user)) {
            let principal = catalog.principal(user);
            let lacking = needed
                .iter()
                .filter(|(privilege, _)| principal.granted_permission(*privilege, *id, object) != Permission::Full);
            let keywords: Vec<_> = lacking.map(|(_, keyword)| keyword).collect();
            let database = catalog.database_by_id(*id).filter(|_| !keywords.is_empty());
            if let Some(target) = database.and_then(|database| format_target(database, object)) {
                rows.insert((
                    user.clone(),
                    format!("GRANT {} ON {target} TO {}", keywords.join(", "), quote_if_needed(user)),
                ));
            }
        }
        rows.into_iter().collect()
    }
}

/// Returns the ON clause for an object, in a form that works from any database. Returns `None` if it was dropped.
fn format_target(database: &Database, object: &Object) -> Option<String> {
    let database_name = quote_if_needed(&database.name);
    let qualify = |stored: &str| match split_name(stored) {
        (PUBLIC, name) => format!("{database_name}.{}", quote_if_needed(name)),
        (schema, name) => format!("{database_name}.{}.{}", quote_if_needed(schema), quote_if_needed(name)),
    };
    Some(match object {
        Object::Relation(suid) => match database.relations.get_by_suid(*suid) {
            Some(table) => qualify(&table.name),
            None => qualify(&database.views.values().find(|view| view.suid == *suid)?.name),
        },
        Object::Sequence(suid, column) => {
            let sequence =
                database.relations.get_by_suid(*suid)?.sequences().find(|sequence| sequence.column == *column)?;
            format!("SEQUENCE {}", qualify(&sequence.name))
        }
        Object::Database => format!("DATABASE {database_name}"),
        Object::Contents | Object::Schema(_) | Object::Defaults { .. } => format!("{database_name}.*"),
    })
}
