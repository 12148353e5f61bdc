//! The child tables, columns and tags of time series that a transaction has dropped, and that it no longer sees.
//!
//! Other sessions keep adding columns and child tables meanwhile, so the drops are applied to the newest definitions.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use model::schema::{ChildTable, Relation};
use model::write::{Change, Overlay, Tables};
use model::{Catalog, ColumnId, DatabaseId, Suid, TimeRange};

/// A child table whose drop waits for COMMIT.
#[derive(Clone, Copy)]
pub(super) struct DroppedChild {
    pub(super) parent: Suid,
    /// Tells it from a later table of the same name.
    pub(super) uid: u64,
    pub(super) savepoints: usize,
}

/// The drops that wait for COMMIT, each with the number of savepoints that can undo it.
#[derive(Clone, Default)]
pub(crate) struct PendingDrops {
    pub(super) children: BTreeMap<(DatabaseId, String), DroppedChild>,
    /// The columns and tags.
    pub(super) columns: BTreeMap<(Suid, ColumnId), usize>,
    /// The descriptions of the changes that could not wait, and that ROLLBACK must therefore report.
    pub(super) final_changes: Vec<(String, usize)>,
    /// The number of times that something was added to `children` or `columns`.
    pub(super) step_count: usize,
}

impl PendingDrops {
    pub(super) fn roll_back_to(&mut self, savepoints: usize) {
        self.children.retain(|_, child| child.savepoints < savepoints);
        self.columns.retain(|_, level| *level < savepoints);
        self.final_changes.retain(|(_, level)| *level < savepoints);
    }

    pub(super) fn release_to(&mut self, savepoints: usize) {
        let children = self.children.values_mut().map(|child| &mut child.savepoints);
        let final_changes = self.final_changes.iter_mut().map(|(_, level)| level);
        for level in children.chain(self.columns.values_mut()).chain(final_changes) {
            *level = savepoints.min(*level);
        }
    }

    /// Returns the names of the child tables by super table.
    pub(super) fn group_children(&self) -> BTreeMap<(DatabaseId, Suid), Vec<String>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for ((database, name), child) in &self.children {
            groups.entry((*database, child.parent)).or_default().push(name.clone());
        }
        groups
    }

    /// Makes the queries of super tables skip the rows of the dropped child tables.
    pub(crate) fn hide_rows(&self, overlays: &mut HashMap<Suid, Overlay>) {
        for ((_, suid), names) in self.group_children() {
            let change = Change::DeleteRange { suid, tables: Tables::Named(names), range: TimeRange::ALL };
            overlays.entry(suid).or_default().push(Arc::new(change));
        }
    }

    /// Removes the dropped columns and tags from a catalog.
    pub(super) fn hide_columns(&self, catalog: &mut Catalog) {
        for (suid, _) in self.columns.keys() {
            for database in catalog.databases.values_mut() {
                if let Some(table) = database.relations.get_by_suid(*suid).map(|table| self.reduce_table(table)) {
                    Arc::make_mut(database).relations.insert(table.name.clone(), table);
                }
            }
        }
    }

    /// Returns a child table as the transaction sees it, or `None` if it is dropped.
    pub(super) fn reduce_child(&self, database: DatabaseId, mut child: ChildTable) -> Option<ChildTable> {
        let mut is_kept = child.parent.tags.iter().map(|tag| !self.columns.contains_key(&(child.parent.suid, tag.id)));
        child.tags.retain(|_| is_kept.next().unwrap_or(true));
        child.parent = self.reduce_table(&child.parent);
        (!self.children.contains_key(&(database, child.name.clone()))).then_some(child)
    }

    fn reduce_table(&self, table: &Arc<Relation>) -> Arc<Relation> {
        let mut reduced = Arc::clone(table);
        for (_, id) in self.columns.keys().filter(|(suid, _)| *suid == table.suid) {
            let Relation { columns, tags, .. } = Arc::make_mut(&mut reduced);
            columns.retain(|column| column.id != *id);
            tags.retain(|tag| tag.id != *id);
        }
        reduced
    }
}
