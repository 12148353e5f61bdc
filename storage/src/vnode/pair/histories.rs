//! Table histories: the versions at which tables were created, dropped and retagged. They are kept as long as a change
//! from the partner cluster may have to be compared with them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use model::command::COUNTER_BITS;
use model::replication::pair::{LiveTable, TableState};
use model::{ColumnId, Value};
use serde::{Deserialize, Serialize};

use crate::vnode::series::Series;
use crate::vnode::state::State;

/// The time that a table's [`History`] is kept after both clusters have its changes: one minute, as a difference of
/// versions. Changes that the partner sent before it learned of a DROP may still be in flight. The history is needed to
/// recognise them.
pub(super) const MARGIN: u64 = 60_000 << COUNTER_BITS;

/// Records when the table with a given name was last created, dropped and retagged, to resolve conflicts with the
/// partner cluster. Times are versions (hybrid logical clock timestamps).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    /// The version at which the table was created. If it is 0, the version is derived from the table's creation time.
    pub(super) created: u64,
    /// The version of the last DROP, or 0 if there was none.
    pub(super) dropped: u64,
    /// For each tag that was set after the table was created, the version of its last change.
    pub(super) tag_versions: BTreeMap<ColumnId, u64>,
    /// The version of the last change made by a client of this cluster.
    pub(super) written: u64,
}

impl History {
    fn last_version(&self) -> u64 {
        self.tag_versions.values().fold(self.created.max(self.dropped), |last, version| last.max(*version))
    }
}

/// The sort key of a history: the version of its last change, and the table name.
pub(super) type HistoryKey = (u64, String);

/// The histories of a vnode's tables, indexed by name and by last change.
#[derive(Default)]
pub(crate) struct Histories {
    by_name: BTreeMap<Arc<str>, History>,
    by_age: BTreeSet<(u64, Arc<str>)>,
    /// The table names whose history changed since the last flush began, and so must be written by the next one.
    dirty: BTreeSet<Arc<str>>,
}

impl Histories {
    /// Returns the history of a table name, which is empty if none is kept.
    pub(super) fn get(&self, name: &str) -> History {
        self.by_name.get(name).cloned().unwrap_or_default()
    }

    /// Returns the version of the last DROP of a table name, or 0 if none is remembered.
    pub(super) fn drop_version(&self, name: &str) -> u64 {
        self.by_name.get(name).map_or(0, |history| history.dropped)
    }

    /// Inserts a table's change history in memory only, as when it is loaded from disk. The next flush will not write
    /// it.
    pub(crate) fn load(&mut self, name: Arc<str>, history: History) {
        let last = history.last_version();
        if let Some(before) = self.by_name.insert(Arc::clone(&name), history) {
            self.by_age.remove(&(before.last_version(), Arc::clone(&name)));
        }
        self.by_age.insert((last, name));
    }

    /// Stores the change history of table `name`, and marks it for the next flush. A table's first history is stored
    /// only if it has a change newer than `horizon`. Both clusters already have all changes up to that version.
    pub(super) fn put(&mut self, name: &str, history: History, horizon: u64) {
        if history.last_version() > horizon || self.by_name.contains_key(name) {
            let name: Arc<str> = name.into();
            self.dirty.insert(Arc::clone(&name));
            self.load(name, history);
        }
    }

    /// Returns the histories after the given sort key, in the order of their last changes.
    pub(super) fn iter_after(&self, (version, name): &HistoryKey) -> impl Iterator<Item = (u64, &str, &History)> {
        let from = Bound::Excluded((*version, Arc::from(name.as_str())));
        self.by_age.range((from, Bound::Unbounded)).map(|(last, name)| (*last, &**name, &self.by_name[name]))
    }

    /// Returns the number of drops that are newer than `version`.
    pub(crate) fn drops_above(&self, version: u64) -> usize {
        self.iter_after(&(version, String::new())).filter(|(_, _, history)| history.dropped > version).count()
    }

    /// Returns the number of histories.
    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Removes the table histories that conflict resolution no longer needs: those last changed at least [`MARGIN`]
    /// before `horizon`, the version up to which both clusters have all changes.
    pub(super) fn forget_before(&mut self, horizon: u64) {
        while self.by_age.first().is_some_and(|(last, _)| last.saturating_add(MARGIN) <= horizon)
            && let Some((_, name)) = self.by_age.pop_first()
        {
            self.by_name.remove(&name);
            self.dirty.insert(name);
        }
    }

    /// Takes the histories that changed since the previous call. `None` stands for a history that was removed.
    pub(crate) fn take_changes(&mut self) -> Vec<(Arc<str>, Option<History>)> {
        let with_history = |name: Arc<str>| (Arc::clone(&name), self.by_name.get(&name).cloned());
        std::mem::take(&mut self.dirty).into_iter().map(with_history).collect()
    }
}

/// A change that a client makes to a table.
pub(crate) enum TableEvent<'a> {
    Created,
    Dropped,
    TagsSet(&'a [(ColumnId, Value)]),
}

impl State {
    /// Records a local change in a table's history, if the change is replicated to the partner cluster.
    pub(crate) fn record_table_event(&mut self, name: &str, event: TableEvent<'_>, version: u64) {
        if !self.must_replicate(version) {
            return;
        }
        let mut history = History { written: version, ..self.histories.get(name) };
        match event {
            TableEvent::Created => (history.created, history.tag_versions) = (version, BTreeMap::new()),
            TableEvent::Dropped => history = History { dropped: version, written: version, ..History::default() },
            TableEvent::TagsSet(tags) => history.tag_versions.extend(tags.iter().map(|(tag, _)| (*tag, version))),
        }
        self.histories.put(name, history, self.horizon());
    }

    /// Returns the description of an existing table, with the versions of its creation and its tags.
    pub(super) fn live_table(&self, series: &Series) -> LiveTable {
        let History { created, tag_versions: set, .. } = self.histories.get(&series.name);
        let created = if created > 0 { created } else { series.created_ms.unsigned_abs() << COUNTER_BITS };
        LiveTable {
            suid: series.suid,
            uid: 0,
            created,
            tags: series.tags.clone(),
            tag_versions: set.into_iter().collect(),
        }
    }

    /// Returns the replicated state of a table name: its last DROP, and the table if it exists.
    pub(super) fn table_state(&self, name: &str, series: Option<&Series>) -> TableState {
        let living = series.map(|series| self.live_table(series));
        TableState { name: name.to_owned(), dropped: self.histories.drop_version(name), live: living }
    }
}
