//! The indexes that find the relations of a database by something other than their name. They follow each change of
//! the relations at the cost of what has changed.

use std::collections::BTreeSet;
use std::sync::Arc;

use smol_str::SmolStr;

use super::relations::RelationGroup;
use crate::id::Suid;
use crate::schema::Relation;
use crate::schema::namespace::stored_name;
use crate::schema::sequence::Sequence;
use crate::shared_map::SharedMap;

/// Something by which relations are found.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lookup {
    Group(RelationGroup),
    /// A series name that differs from the relation's name.
    Series(SmolStr),
    /// The series name of a table that a foreign key references.
    Parent(SmolStr),
    /// The stored name of an index.
    Index(SmolStr),
    /// The stored name that the definition of a sequence gives.
    Sequence(SmolStr),
}

fn list_lookups(relation: &Arc<Relation>) -> Vec<Lookup> {
    let groups = RelationGroup::ALL.into_iter().filter(|group| group.includes(relation));
    let mut lookups: Vec<Lookup> = groups.map(Lookup::Group).collect();
    if relation.series() != relation.name {
        lookups.push(Lookup::Series(SmolStr::new(relation.series())));
    }
    for index in relation.all_indexes() {
        lookups.push(Lookup::Index(SmolStr::new(stored_name(relation.schema_name(), &index.name))));
    }
    if !relation.is_hidden() {
        lookups.extend(relation.foreign_keys().map(|key| Lookup::Parent(SmolStr::new(&key.parent_series))));
        lookups.extend(relation.sequences().map(|sequence| Lookup::Sequence(SmolStr::new(&sequence.name))));
    }
    lookups
}

/// The indexes of one version of a database's relations.
#[derive(Clone, Default)]
pub(crate) struct Lookups {
    /// That version.
    indexed: SharedMap<String, Arc<Relation>>,
    pub(crate) by_suid: SharedMap<Suid, Arc<Relation>>,
    /// The second part of a key is the relation's name.
    by_lookup: SharedMap<(Lookup, SmolStr), Arc<Relation>>,
    /// The sequences by their stored names, which are unique here.
    pub(crate) sequences: SharedMap<SmolStr, Arc<Sequence>>,
    /// The sequences by the series name of the owning table, and then by their own name.
    owned_sequences: SharedMap<(SmolStr, SmolStr), Arc<Sequence>>,
}

impl Lookups {
    /// Returns the indexes of another version of the relations.
    pub(crate) fn follow(&self, relations: &SharedMap<String, Arc<Relation>>) -> Self {
        let mut next = Self { indexed: relations.clone(), ..self.clone() };
        let changes = self.indexed.differences_by(relations, Arc::ptr_eq);
        let mut sequence_names = BTreeSet::<String>::new();
        let mut list_keys = |name: &str, relation: &Arc<Relation>| -> Vec<(Lookup, SmolStr)> {
            sequence_names.extend(relation.sequences().map(|sequence| sequence.name));
            list_lookups(relation).into_iter().map(|lookup| (lookup, SmolStr::new(name))).collect()
        };
        for change in &changes {
            let Some(old) = change.old else { continue };
            if next.by_suid.get(&old.suid).is_some_and(|known| Arc::ptr_eq(known, old)) {
                next.by_suid.remove(&old.suid);
            }
            for key in list_keys(change.key, old) {
                next.by_lookup.remove(&key);
            }
        }
        for change in &changes {
            let Some(new) = change.new else { continue };
            next.by_suid.insert(new.suid, Arc::clone(new));
            next.by_lookup.extend(list_keys(change.key, new).into_iter().map(|key| (key, Arc::clone(new))));
        }

        for sequence in sequence_names.iter().flat_map(|name| self.name_sequences(name)) {
            next.sequences.remove(sequence.name.as_str());
            if let Some(key) = owner_key(&sequence) {
                next.owned_sequences.remove(&key);
            }
        }
        for name in &sequence_names {
            for sequence in next.name_sequences(name).into_iter().map(Arc::new) {
                next.owned_sequences.extend(owner_key(&sequence).map(|key| (key, Arc::clone(&sequence))));
                next.sequences.insert(SmolStr::new(&sequence.name), sequence);
            }
        }
        next
    }

    /// Returns the relations that have `lookup`, in the order of their names.
    pub(crate) fn find(&self, lookup: Lookup) -> impl Iterator<Item = &Arc<Relation>> {
        let from_first = self.by_lookup.range((lookup.clone(), SmolStr::default())..);
        from_first.take_while(move |(key, _)| key.0 == lookup).map(|(_, relation)| relation)
    }

    /// Returns the sequences that the table with this series name owns.
    pub(crate) fn find_owned_sequences(&self, series: SmolStr) -> impl Iterator<Item = &Sequence> {
        let from_first = self.owned_sequences.range((series.clone(), SmolStr::default())..);
        from_first.take_while(move |(key, _)| key.0 == series).map(|(_, sequence)| &**sequence)
    }

    /// Returns the sequences whose definitions give this name, each with a unique one. A table that RESTORE TABLE or an
    /// earlier release made can repeat the name of another table's sequence.
    fn name_sequences(&self, name: &str) -> Vec<Sequence> {
        let sequences = self.find(Lookup::Sequence(SmolStr::new(name))).flat_map(Relation::sequences);
        let mut sequences: Vec<Sequence> = sequences.filter(|sequence| sequence.name == name).collect();
        sequences.sort_by_key(|sequence| (!sequence.is_standalone(), sequence.relation.created_ms, sequence.key()));
        for sequence in sequences.iter_mut().skip(1) {
            sequence.name = format!("{name}_{}_{}", sequence.relation.suid.0, sequence.column.0);
        }
        sequences
    }
}

fn owner_key(sequence: &Sequence) -> Option<(SmolStr, SmolStr)> {
    let declaring_series = (!sequence.is_standalone()).then(|| sequence.relation.series());
    let series = declaring_series.or(sequence.owned_by.as_ref().map(|(series, _)| series.as_str()))?;
    Some((SmolStr::new(series), SmolStr::new(&sequence.name)))
}
