//! The relations of a database, by name and by id.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};

use crate::id::Suid;
use crate::schema::Relation;

/// A database's relations, which can be looked up by name or by id. Only the map by name is serialized.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Relations {
    by_name: BTreeMap<String, Arc<Relation>>,
    /// A cached index of the relations by id. It is built at the first lookup, and discarded whenever the relations are
    /// borrowed mutably.
    #[serde(skip)]
    by_suid: OnceLock<Arc<BTreeMap<Suid, Arc<Relation>>>>,
}

impl Relations {
    /// Returns the relation with this id.
    #[must_use]
    pub fn get_by_suid(&self, suid: Suid) -> Option<&Arc<Relation>> {
        let build = || Arc::new(self.values().map(|relation| (relation.suid, Arc::clone(relation))).collect());
        self.by_suid.get_or_init(build).get(&suid)
    }
}

impl Deref for Relations {
    type Target = BTreeMap<String, Arc<Relation>>;

    fn deref(&self) -> &Self::Target {
        &self.by_name
    }
}

impl DerefMut for Relations {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.by_suid.take();
        &mut self.by_name
    }
}

impl FromIterator<(String, Arc<Relation>)> for Relations {
    fn from_iter<I: IntoIterator<Item = (String, Arc<Relation>)>>(relations: I) -> Self {
        Self { by_name: relations.into_iter().collect(), by_suid: OnceLock::new() }
    }
}

impl PartialEq for Relations {
    fn eq(&self, other: &Self) -> bool {
        self.by_name == other.by_name
    }
}

impl fmt::Debug for Relations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.by_name.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ColumnId;
    use crate::schema::RelationKind;

    fn relation(suid: u32) -> Arc<Relation> {
        Arc::new(Relation {
            suid: Suid(suid),
            name: "t".to_owned(),
            kind: RelationKind::Plain,
            version: 1,
            columns: Vec::new(),
            tags: Vec::new(),
            next_column: ColumnId(1),
            primary_key: Vec::new(),
            comment: None,
            created_ms: 0,
            altered_ms: 0,
        })
    }

    #[test]
    fn the_index_follows_changes_of_a_copy() {
        let found = |relations: &Relations| [1, 2].map(|suid| relations.get_by_suid(Suid(suid)).is_some());
        let old = Relations::from_iter([("t".to_owned(), relation(1))]);
        assert_eq!(found(&old), [true, false]);
        let mut new = old.clone();
        new.insert("t".to_owned(), relation(2));
        assert_eq!((found(&old), found(&new)), ([true, false], [false, true]));
    }
}
