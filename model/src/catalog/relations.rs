//! The relations of a database, by name and by id.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};

use crate::catalog::View;
use crate::id::Suid;
use crate::schema::Relation;
use crate::schema::property::ForeignKey;
use crate::schema::sequence::SequenceIndex;

/// A database's relations, which can be looked up by name or by id. Only the map by name is serialized.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Relations {
    by_name: BTreeMap<String, Arc<Relation>>,
    /// Built at the first lookup, and discarded whenever the relations are borrowed mutably.
    #[serde(skip)]
    lookups: OnceLock<Arc<LookupMaps>>,
}

/// The maps that find relations by something other than their name.
#[derive(Default)]
struct LookupMaps {
    by_suid: BTreeMap<Suid, Arc<Relation>>,
    /// The relations whose series name differs from their name.
    by_series: BTreeMap<String, Arc<Relation>>,
    /// The foreign keys with their tables, by the series that they reference.
    references: BTreeMap<String, Vec<(Arc<Relation>, ForeignKey)>>,
    sequences: OnceLock<SequenceIndex>,
}

impl Relations {
    fn lookups(&self) -> &LookupMaps {
        self.lookups.get_or_init(|| {
            let mut maps = LookupMaps::default();
            for relation in self.values() {
                maps.by_suid.insert(relation.suid, Arc::clone(relation));
                if relation.series() != relation.name {
                    maps.by_series.insert(relation.series().to_owned(), Arc::clone(relation));
                }
                for key in relation.foreign_keys().filter(|_| !relation.is_hidden()) {
                    let references = maps.references.entry(key.parent_series.clone()).or_default();
                    references.push((Arc::clone(relation), key.clone()));
                }
            }
            Arc::new(maps)
        })
    }

    /// Returns the relation with this id.
    #[must_use]
    pub fn get_by_suid(&self, suid: Suid) -> Option<&Arc<Relation>> {
        self.lookups().by_suid.get(&suid)
    }

    pub(crate) fn sequence_index(&self) -> &SequenceIndex {
        self.lookups().sequences.get_or_init(|| SequenceIndex::build(self.values()))
    }

    /// Returns the relation with this series name.
    #[must_use]
    pub fn get_by_series(&self, series: &str) -> Option<&Arc<Relation>> {
        self.get(series).filter(|named| named.series() == series).or_else(|| self.lookups().by_series.get(series))
    }

    /// Returns the foreign keys that reference the table with this series name, each with its table.
    pub(crate) fn references_to(&self, series: &str) -> &[(Arc<Relation>, ForeignKey)] {
        self.lookups().references.get(series).map_or(&[], Vec::as_slice)
    }
}

/// Changes to several relations and views of one database, which take effect together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RelationEdit {
    /// The new definitions. One with [`Suid::NEW`] is created. Any other replaces the relation with its suid, which
    /// must still have the same `version`. The catalog assigns the next version and the times.
    pub relations: Vec<Relation>,
    /// The views to create or replace, identified in the same way.
    pub views: Vec<View>,
    /// The relations and views to drop.
    pub dropped: Vec<Suid>,
    /// For each new view that continues a dropped one, by name: the id of that view, whose owner and grants it keeps.
    pub replaced_views: BTreeMap<String, Suid>,
}

impl Deref for Relations {
    type Target = BTreeMap<String, Arc<Relation>>;

    fn deref(&self) -> &Self::Target {
        &self.by_name
    }
}

impl DerefMut for Relations {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.lookups.take();
        &mut self.by_name
    }
}

impl FromIterator<(String, Arc<Relation>)> for Relations {
    fn from_iter<I: IntoIterator<Item = (String, Arc<Relation>)>>(relations: I) -> Self {
        Self { by_name: relations.into_iter().collect(), lookups: OnceLock::new() }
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
    use crate::schema::RelationKind;

    fn relation(suid: u32) -> Arc<Relation> {
        Arc::new(Relation { suid: Suid(suid), ..Relation::new("t", RelationKind::Plain) })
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
