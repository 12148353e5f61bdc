//! The relations of a database, by name and by id.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

use super::lookups::{Lookup, Lookups};
use crate::catalog::{Database, View};
use crate::id::Suid;
use crate::schema::Relation;
use crate::schema::property::ForeignKey;
use crate::shared_map::{Difference, SharedMap, compare_entries};

/// A database's relations, which can be looked up by name or by id. Only the map by name is serialized.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Relations {
    by_name: SharedMap<String, Arc<Relation>>,
    /// Derived from `earlier` at the first lookup after a mutable borrow.
    #[serde(skip)]
    lookups: OnceLock<Arc<Lookups>>,
    /// The last indexes that were outdated by a mutable borrow.
    #[serde(skip)]
    earlier: Option<Arc<Lookups>>,
}

/// The relations that can be listed without a walk over all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RelationGroup {
    /// The records of schemas.
    Schemas,
    /// The records of functions, enums and extensions.
    Definitions,
    /// The tables that streams write.
    StreamTargets,
    /// The records of topics.
    Topics,
    /// The tables of materialized views and continuous aggregates.
    Materialized,
    /// Hypertables.
    Hypertables,
    /// The relations that end with a session.
    SessionOwned,
    /// The tables with a default that may name a sequence with its schema.
    SequenceUsers,
}

impl RelationGroup {
    pub(super) const ALL: [Self; 8] = [
        Self::Schemas,
        Self::Definitions,
        Self::StreamTargets,
        Self::Topics,
        Self::Materialized,
        Self::Hypertables,
        Self::SessionOwned,
        Self::SequenceUsers,
    ];

    pub(super) fn includes(self, relation: &Relation) -> bool {
        match self {
            Self::Schemas => relation.is_schema(),
            Self::Definitions => relation.definition().is_some(),
            Self::StreamTargets => relation.stream().is_some(),
            Self::Topics => relation.topic().is_some(),
            Self::Materialized => relation.materialized_query().is_some(),
            Self::Hypertables => relation.hypertable().is_some(),
            Self::SessionOwned => relation.owner().is_some(),
            Self::SequenceUsers => {
                let mut defaults = relation.columns.iter().filter_map(|column| column.default.as_ref());
                defaults.any(|text| text.contains('(') && text.contains('.'))
            }
        }
    }
}

impl Relations {
    pub(crate) fn lookups(&self) -> &Lookups {
        self.lookups.get_or_init(|| Arc::new(self.earlier.clone().unwrap_or_default().follow(&self.by_name)))
    }

    /// Returns the relation with this id.
    #[must_use]
    pub fn get_by_suid(&self, suid: Suid) -> Option<&Arc<Relation>> {
        self.lookups().by_suid.get(&suid)
    }

    /// Removes the relations with these ids.
    pub fn remove_by_suids(&mut self, suids: impl IntoIterator<Item = Suid>) {
        let names: Vec<String> =
            suids.into_iter().filter_map(|suid| Some(self.get_by_suid(suid)?.name.clone())).collect();
        for name in names {
            self.remove(&name);
        }
    }

    /// Returns the relation with this series name.
    #[must_use]
    pub fn get_by_series(&self, series: &str) -> Option<&Arc<Relation>> {
        let renamed = || self.lookups().find(Lookup::Series(SmolStr::new(series))).last();
        self.get(series).filter(|named| named.series() == series).or_else(renamed)
    }

    /// Returns the relation that has the index with this stored name.
    #[must_use]
    pub fn get_by_index(&self, stored: &str) -> Option<&Arc<Relation>> {
        self.lookups().find(Lookup::Index(SmolStr::new(stored))).next()
    }

    /// Returns the relations of a group in the order of their names, including hidden ones.
    pub fn group(&self, group: RelationGroup) -> impl Iterator<Item = &Arc<Relation>> {
        self.lookups().find(Lookup::Group(group))
    }

    /// Returns the foreign keys that reference the table with this series name, each with its table.
    pub(crate) fn references_to(&self, series: &str) -> Vec<(Arc<Relation>, ForeignKey)> {
        let mut references = Vec::new();
        for table in self.lookups().find(Lookup::Parent(SmolStr::new(series))) {
            let keys = table.foreign_keys().filter(|key| key.parent_series == series);
            references.extend(keys.map(|key| (Arc::clone(table), key.clone())));
        }
        references
    }
}

impl Database {
    /// Returns the relations that are different in `newer`, in the order of their names.
    #[must_use]
    pub fn list_changed_relations<'a>(&'a self, newer: &'a Self) -> Vec<Difference<'a, String, Arc<Relation>>> {
        self.relations.by_name.differences_by(&newer.relations.by_name, is_same)
    }

    /// Returns the views that are different in `newer`, in the order of their names.
    #[must_use]
    pub fn list_changed_views<'a>(&'a self, newer: &'a Self) -> Vec<Difference<'a, String, Arc<View>>> {
        compare_entries(self.views.iter(), newer.views.iter(), is_same)
    }
}

fn is_same<T: PartialEq>(old: &Arc<T>, new: &Arc<T>) -> bool {
    Arc::ptr_eq(old, new) || old == new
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
    type Target = SharedMap<String, Arc<Relation>>;

    fn deref(&self) -> &Self::Target {
        &self.by_name
    }
}

impl DerefMut for Relations {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.earlier = self.lookups.take().or(self.earlier.take());
        &mut self.by_name
    }
}

impl FromIterator<(String, Arc<Relation>)> for Relations {
    fn from_iter<I: IntoIterator<Item = (String, Arc<Relation>)>>(relations: I) -> Self {
        Self { by_name: relations.into_iter().collect(), ..Self::default() }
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

    #[test]
    fn a_repeated_sequence_name_returns_to_the_table_that_remains() {
        let table = |name: &str, suid: u32| {
            let default = Some(crate::schema::sequence::serial_default("s"));
            let column = crate::schema::Column {
                default,
                ..crate::schema::Column::new(crate::ColumnId(1), "id", crate::DataType::Int)
            };
            let bare = Relation::new(name, RelationKind::Plain);
            (name.to_owned(), Arc::new(Relation { suid: Suid(suid), columns: vec![column], ..bare }))
        };
        let list = |relations: &Relations| -> Vec<(bool, u32)> {
            let sequences = relations.lookups().sequences.values();
            sequences.map(|sequence| (sequence.name == "s", sequence.relation.suid.0)).collect()
        };
        let mut relations = Relations::from_iter([table("a", 2)]);
        assert_eq!(list(&relations), [(true, 2)]);
        relations.extend([table("b", 1)]);
        assert_eq!(list(&relations), [(true, 1), (false, 2)]);
        relations.remove_by_suids([Suid(1)]);
        assert_eq!(list(&relations), [(true, 2)]);
        assert_eq!(relations.lookups().find_owned_sequences(SmolStr::new("a")).count(), 1);
    }
}
