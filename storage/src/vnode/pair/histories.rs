//! The versions of tables and their tags, for as long as a change of the other cluster may have to be compared with them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use model::command::COUNTER_BITS;
use model::pair::{Living, TableState};
use model::{ColumnId, Value};
use serde::{Deserialize, Serialize};

use crate::vnode::state::State;
use crate::vnode::write::registry::Series;

/// How far behind the horizon a history is forgotten: a page that was read before a DROP arrived there may still be on its way.
pub(super) const MARGIN: u64 = 60_000 << COUNTER_BITS;

/// What has lately become of one name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    /// The version of its table's creation; 0: the table's time says it well enough.
    pub(super) created: u64,
    /// That of the last DROP; 0: there was none.
    pub(super) dropped: u64,
    /// Those of the tags that were set since the creation.
    pub(super) set: BTreeMap<ColumnId, u64>,
    /// That of the last change by a client of this cluster.
    pub(super) written: u64,
}

impl History {
    fn last(&self) -> u64 {
        self.set.values().fold(self.created.max(self.dropped), |last, version| last.max(*version))
    }
}

/// A history's place in the order of their last changes.
pub(super) type Age = (u64, String);

/// All of them.
#[derive(Default)]
pub(crate) struct Histories {
    by_name: BTreeMap<Arc<str>, History>,
    by_age: BTreeSet<(u64, Arc<str>)>,
    /// What has changed since the last freeze.
    dirty: BTreeSet<Arc<str>>,
}

impl Histories {
    pub(super) fn of(&self, name: &str) -> History {
        self.by_name.get(name).cloned().unwrap_or_default()
    }

    pub(super) fn dropped(&self, name: &str) -> u64 {
        self.by_name.get(name).map_or(0, |history| history.dropped)
    }

    /// Takes up a stored one.
    pub(crate) fn load(&mut self, name: Arc<str>, history: History) {
        let last = history.last();
        if let Some(before) = self.by_name.insert(Arc::clone(&name), history) {
            self.by_age.remove(&(before.last(), Arc::clone(&name)));
        }
        self.by_age.insert((last, name));
    }

    /// Keeps one, unless all of it lies behind the horizon.
    pub(super) fn put(&mut self, name: &str, history: History, horizon: u64) {
        if history.last() > horizon || self.by_name.contains_key(name) {
            let name: Arc<str> = name.into();
            self.dirty.insert(Arc::clone(&name));
            self.load(name, history);
        }
    }

    /// Those behind a place, in the order of their last changes.
    pub(super) fn behind(&self, (version, name): &Age) -> impl Iterator<Item = (u64, &str, &History)> {
        let from = Bound::Excluded((*version, Arc::from(name.as_str())));
        self.by_age.range((from, Bound::Unbounded)).map(|(last, name)| (*last, &**name, &self.by_name[name]))
    }

    /// Counts the drops above a version.
    pub(super) fn drops_above(&self, version: u64) -> usize {
        self.behind(&(version, String::new())).filter(|(_, _, history)| history.dropped > version).count()
    }

    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }

    pub(super) fn forget_before(&mut self, horizon: u64) {
        while self.by_age.first().is_some_and(|(last, _)| last.saturating_add(MARGIN) <= horizon)
            && let Some((_, name)) = self.by_age.pop_first()
        {
            self.by_name.remove(&name);
            self.dirty.insert(name);
        }
    }

    /// What has changed since the last call; None is one that was forgotten.
    pub(crate) fn take_changes(&mut self) -> Vec<(Arc<str>, Option<History>)> {
        let with_history = |name: Arc<str>| (Arc::clone(&name), self.by_name.get(&name).cloned());
        std::mem::take(&mut self.dirty).into_iter().map(with_history).collect()
    }
}

/// What a client does to a table.
pub(crate) enum Event<'a> {
    Created,
    Dropped,
    Set(&'a [(ColumnId, Value)]),
}

impl State {
    /// Notes what happens to a table here, if the other cluster is to hear of it.
    pub(crate) fn note_table(&mut self, name: &str, event: Event<'_>, version: u64) {
        if !self.shares(version) {
            return;
        }
        let mut history = History { written: version, ..self.histories.of(name) };
        match event {
            Event::Created => (history.created, history.set) = (version, BTreeMap::new()),
            Event::Dropped => history = History { dropped: version, written: version, ..History::default() },
            Event::Set(tags) => history.set.extend(tags.iter().map(|(tag, _)| (*tag, version))),
        }
        self.histories.put(name, history, self.horizon());
    }

    /// A table with the versions of its tags.
    pub(super) fn living(&self, series: &Series) -> Living {
        let History { created, set, .. } = self.histories.of(&series.name);
        let created = if created > 0 { created } else { series.created_ms.unsigned_abs() << COUNTER_BITS };
        Living { suid: series.suid, uid: 0, created, tags: series.tags.clone(), set: set.into_iter().collect() }
    }

    /// All that is known of a name.
    pub(super) fn table_state(&self, name: &str) -> TableState {
        let living = self.by_name(name).map(|series| self.living(series));
        TableState { name: name.to_owned(), dropped: self.histories.dropped(name), living }
    }
}
