//! A transaction's view of the cluster: the stored catalog with the transaction's uncommitted DDL applied.
//!
//! New tables enter the stored catalog at once, but hidden, because vgroups and replication sinks discard the rows of
//! unknown relations. All other changes exist only here until COMMIT.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use model::access::AccessChange;
use model::catalog::relations::RelationEdit;
use model::catalog::{CatalogChange, CatalogOutcome, Database, View};
use model::schema::property::{Owner, Property};
use model::schema::{Relation, Table};
use model::{Catalog, DataPlane, DatabaseId, Error, Result, Suid, error, fail};
use parking_lot::Mutex;

use super::pending_access::PendingAccess;
use super::pending_drops::PendingDrops;
use crate::statement::wall_clock_us;

/// The distance between the next id of the catalog and the provisional ids of uncommitted views.
const PROVISIONAL_SUID_GAP: u32 = 1 << 18;

/// The uncommitted state of one relation or view.
enum Definition {
    Relation(Arc<Relation>),
    View(Arc<View>),
    Dropped,
}

/// One uncommitted change.
struct DdlStep {
    /// The number of savepoints that can undo the step.
    savepoints: usize,
    database: DatabaseId,
    suid: Suid,
    definition: Definition,
}

#[derive(Default)]
struct OverlayState {
    steps: Vec<DdlStep>,
    access: PendingAccess,
    drops: PendingDrops,
    /// The hidden tables that the transaction has created, including those undone by ROLLBACK TO.
    hidden: BTreeMap<Suid, DatabaseId>,
    /// The provisional ids of the views that the transaction has created.
    new_views: BTreeSet<Suid>,
    /// The last stored catalog, and the result of applying the steps to it.
    cached: Option<(Arc<Catalog>, Arc<Catalog>)>,
}

impl OverlayState {
    /// Returns the last step for each relation or view of a database.
    fn latest(&self, database: DatabaseId) -> BTreeMap<Suid, &Definition> {
        self.steps.iter().filter(|step| step.database == database).map(|step| (step.suid, &step.definition)).collect()
    }

    /// Applies the steps to a stored database. Returns a name that two objects have now, if there is one.
    fn apply(&self, database: &mut Arc<Database>) -> Option<String> {
        let latest = Some(self.latest(database.id)).filter(|latest| !latest.is_empty())?;
        let Database { relations, views, .. } = Arc::make_mut(database);
        relations.remove_by_suids(latest.keys().copied());
        views.retain(|_, view| !latest.contains_key(&view.suid));
        let mut duplicate = None;
        for definition in latest.into_values() {
            let (relation, view) = match definition {
                Definition::Relation(new) => {
                    (relations.insert(new.name.clone(), Arc::clone(new)), views.remove(&new.name))
                }
                Definition::View(new) => (relations.remove(&new.name), views.insert(new.name.clone(), Arc::clone(new))),
                Definition::Dropped => continue,
            };
            duplicate = duplicate.or(relation.map(|old| old.name.clone())).or(view.map(|old| old.name.clone()));
        }
        duplicate
    }

    /// Returns the stored catalog with the uncommitted definitions, but without the uncommitted privileges.
    fn apply_definitions(&self, stored: &Catalog) -> Catalog {
        let mut overlaid = stored.clone();
        overlaid.databases.values_mut().for_each(|database| drop(self.apply(database)));
        self.drops.hide_columns(&mut overlaid);
        overlaid
    }

    fn check_names(&self, stored: &Catalog) -> Result<()> {
        match stored.databases.values().find_map(|database| self.apply(&mut Arc::clone(database))) {
            Some(name) => fail!(DuplicateTable, "relation \"{name}\" already exists"),
            None => Ok(()),
        }
    }
}

/// A data plane whose catalog includes the uncommitted DDL of one transaction.
pub(crate) struct SchemaOverlay {
    plane: Arc<dyn DataPlane>,
    /// The session, at whose end the cluster drops the tables that are still hidden.
    owner: Owner,
    /// The lowest id of a relation or view that was created after the transaction's first DDL.
    pub(super) first_new_suid: Suid,
    state: Mutex<OverlayState>,
}

impl SchemaOverlay {
    /// Creates an overlay without changes.
    pub(crate) fn new(plane: Arc<dyn DataPlane>, owner: Owner) -> Self {
        Self { first_new_suid: plane.catalog().next.suid, plane, owner, state: Mutex::default() }
    }

    /// Returns the number of uncommitted changes.
    pub(crate) fn step_count(&self) -> usize {
        let state = self.state.lock();
        state.steps.len() + state.access.step_count() + state.drops.step_count
    }

    /// Calls `access` with the drops of child tables, columns and tags.
    pub(crate) fn with_drops<T>(&self, access: impl FnOnce(&mut PendingDrops) -> T) -> T {
        access(&mut self.state.lock().drops)
    }

    /// Makes [`DataPlane::catalog`] apply the changes again.
    pub(super) fn forget_catalog(&self) {
        self.state.lock().cached = None;
    }

    /// Returns the dropped relations and views, each with the number of savepoints that can undo its drop.
    pub(super) fn list_dropped(&self) -> BTreeMap<Suid, usize> {
        let state = self.state.lock();
        let drops = state.steps.iter().filter(|step| matches!(step.definition, Definition::Dropped));
        drops.map(|step| (step.suid, step.savepoints)).collect()
    }

    /// Returns whether the transaction has created this table, so that no other session can use it.
    pub(crate) fn has_created(&self, suid: Suid) -> bool {
        self.state.lock().hidden.contains_key(&suid)
    }

    /// Adds `edit` to the uncommitted changes. `savepoints` is the number of open savepoints.
    pub(crate) async fn stage(
        &self,
        database: DatabaseId,
        mut edit: RelationEdit,
        savepoints: usize,
        creator: &str,
    ) -> Result<CatalogOutcome> {
        let mut first = None;
        for relation in edit.relations.iter_mut().filter(|relation| relation.suid == Suid::NEW) {
            self.create_hidden(database, relation, creator).await?;
            first.get_or_insert(relation.suid);
        }
        let before = self.catalog();
        let stored = self.plane.catalog();
        let mut state = self.state.lock();
        for view in edit.views.iter_mut().filter(|view| view.suid == Suid::NEW) {
            view.suid =
                state.new_views.last().map_or(Suid(stored.next.suid.0 + PROVISIONAL_SUID_GAP), |last| last.next());
            state.new_views.insert(view.suid);
        }
        state.access.adopt_new_objects(&before, database, &edit, creator, savepoints);
        state.access.trace_replaced_views(&stored, database, &edit);
        let relations = edit.relations.into_iter().map(|new| (new.suid, Definition::Relation(Arc::new(new))));
        let views = edit.views.into_iter().map(|new| (new.suid, Definition::View(Arc::new(new))));
        let definitions =
            relations.chain(views).chain(edit.dropped.into_iter().map(|suid| (suid, Definition::Dropped)));
        state.steps.extend(definitions.map(|(suid, definition)| DdlStep { savepoints, database, suid, definition }));
        state.cached = None;
        state.check_names(&stored)?;
        Ok(first.map_or(CatalogOutcome::Done, CatalogOutcome::Relation))
    }

    /// Adds changes of privileges to the uncommitted changes, if they are valid.
    pub(crate) fn stage_access(&self, changes: Vec<AccessChange>, savepoints: usize) -> Result<()> {
        Catalog::clone(&self.catalog()).change_access(&changes)?;
        let mut state = self.state.lock();
        state.access.push_changes(changes, savepoints);
        state.cached = None;
        Ok(())
    }

    /// Enters a hidden copy of a new relation into the stored catalog, and gives `relation` its id.
    async fn create_hidden(&self, database: DatabaseId, relation: &mut Relation, creator: &str) -> Result<()> {
        let now_us = wall_clock_us();
        let mut hidden = Relation { name: format!(".{now_us:x}.{}", relation.name), ..relation.clone() };
        hidden.properties.extend([Property::Hidden, Property::Owner(self.owner)]);
        let edit = RelationEdit { relations: vec![hidden], ..RelationEdit::default() };
        let change = CatalogChange::PutRelations { database, edit }.with_creator(creator);
        let CatalogOutcome::Relation(suid) = supervisor::untracked(self.plane.change_catalog(change)).await? else {
            return Err(Error::internal("CREATE TABLE did not return a relation"));
        };
        self.state.lock().hidden.insert(suid, database);
        (relation.suid, relation.version, relation.created_ms) = (suid, 1, now_us / 1000);
        Ok(())
    }

    /// Records that the transaction itself has changed the stored definition of a table, by adding a hidden column.
    pub(crate) fn follow_stored(&self, table: &Relation) {
        let mut state = self.state.lock();
        for step in state.steps.iter_mut().filter(|step| step.suid == table.suid) {
            if let Definition::Relation(relation) = &mut step.definition {
                let relation = Arc::make_mut(relation);
                (relation.version, relation.next_column) = (table.version, table.next_column);
            }
        }
        state.cached = None;
    }

    /// Undoes the changes since the last of `savepoints` open savepoints.
    pub(crate) fn roll_back_to(&self, savepoints: usize) {
        let mut state = self.state.lock();
        state.steps.retain(|step| step.savepoints < savepoints);
        state.access.roll_back_to(savepoints);
        state.drops.roll_back_to(savepoints);
        state.cached = None;
    }

    /// Records that RELEASE has left only `savepoints` savepoints open.
    pub(crate) fn release_to(&self, savepoints: usize) {
        let mut state = self.state.lock();
        state.access.release_to(savepoints);
        state.drops.release_to(savepoints);
        state.steps.iter_mut().for_each(|step| step.savepoints = step.savepoints.min(savepoints));
    }

    /// Returns the edits that commit the changes. Fails if they conflict with the DDL of another session.
    pub(crate) async fn prepare_commit(&self) -> Result<BTreeMap<DatabaseId, RelationEdit>> {
        let stored = self.plane.refresh().await?;
        let state = self.state.lock();
        state.check_names(&stored)?;
        state.access.apply(&mut state.apply_definitions(&stored))?;
        let mut edits = BTreeMap::new();
        for database in stored.databases.values() {
            let mut latest = state.latest(database.id);
            let mut edit = RelationEdit::default();
            for (suid, _) in state.hidden.iter().filter(|(_, id)| **id == database.id) {
                latest.entry(*suid).or_insert(&Definition::Dropped);
            }
            for (suid, definition) in latest {
                let suid = if state.new_views.contains(&suid) { Suid::NEW } else { suid };
                match definition {
                    Definition::Relation(new) => {
                        find_unchanged(&stored, new)?;
                        edit.relations.push(Relation::clone(new));
                    }
                    Definition::View(new) => {
                        let replaced = state.access.find_replaced_view(&stored, database.id, new)?;
                        edit.replaced_views.extend(replaced.map(|old| (new.name.clone(), old)));
                        edit.views.push(View { suid, ..View::clone(new) });
                    }
                    Definition::Dropped => edit.dropped.extend(Some(suid).filter(|suid| *suid != Suid::NEW)),
                }
            }
            edits.extend((edit != RelationEdit::default()).then_some((database.id, edit)));
        }
        Ok(edits)
    }

    /// Applies one of the edits from [`Self::prepare_commit`] to the stored catalog.
    pub(crate) async fn commit(&self, database: DatabaseId, edit: RelationEdit) -> Result<()> {
        // The tables may become visible even if this call fails or is cancelled, so they must not be discarded. If they
        // stay hidden, they are dropped when the session has ended.
        self.state.lock().hidden.retain(|_, id| *id != database);
        let change = CatalogChange::PutRelations { database, edit };
        let change = change.with_creator(self.state.lock().access.creator());
        self.plane.change_catalog(change).await.map(drop)
    }

    /// Stores the changes of privileges, after all edits have been committed.
    pub(crate) async fn commit_access(&self) -> Result<()> {
        if !self.state.lock().access.needs_commit() {
            return Ok(());
        }
        let stored = self.plane.refresh().await?;
        let changes = {
            let state = self.state.lock();
            let mut view_ids = BTreeMap::new();
            for database in stored.databases.values() {
                for definition in state.latest(database.id).into_values() {
                    let Definition::View(pending) = definition else { continue };
                    let committed = database.views.get(&pending.name).filter(|view| view.query == pending.query);
                    view_ids.extend(committed.map(|view| (pending.suid, view.suid)));
                }
            }
            state.access.changes_to_commit(&stored, &view_ids)
        };
        self.plane.change_catalog(CatalogChange::Access(changes)).await.map(drop)
    }

    /// Drops the tables that were not committed, in the background.
    pub(crate) fn discard(&self) {
        let mut edits = BTreeMap::<DatabaseId, RelationEdit>::new();
        for (suid, database) in std::mem::take(&mut *self.state.lock()).hidden {
            edits.entry(database).or_default().dropped.push(suid);
        }
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        for (database, edit) in edits {
            let plane = Arc::clone(&self.plane);
            // After a failure, the tables are dropped when the session has ended.
            runtime
                .spawn(async move { plane.change_catalog(CatalogChange::PutRelations { database, edit }).await.ok() });
        }
    }
}

/// Returns the stored definition from which `table` was derived. Fails with 40001 if it has changed since.
pub(crate) fn find_unchanged<'a>(stored: &'a Catalog, table: &Relation) -> Result<&'a Relation> {
    let found = stored.relation(table.suid).map(|(_, old)| &**old).filter(|old| old.version == table.version);
    found.ok_or_else(|| error!(SerializationFailure, "table \"{}\" was altered by another session", table.name))
}

impl DataPlane for SchemaOverlay {
    fn inner(&self) -> Option<&dyn DataPlane> {
        Some(&*self.plane)
    }

    fn catalog(&self) -> Arc<Catalog> {
        let stored = self.plane.catalog();
        let mut state = self.state.lock();
        if let Some((_, overlaid)) = state.cached.as_ref().filter(|(base, _)| Arc::ptr_eq(base, &stored)) {
            return Arc::clone(overlaid);
        }
        let mut overlaid = state.apply_definitions(&stored);
        // COMMIT reports a conflict with the changes of another session.
        state.access.apply(&mut overlaid).ok();
        Arc::clone(&state.cached.insert((stored, Arc::new(overlaid))).1)
    }

    fn lookup<'a>(&'a self, database: DatabaseId, names: &'a [String]) -> BoxFuture<'a, Result<Vec<Option<Table>>>> {
        Box::pin(async move {
            let stored = self.plane.lookup(database, names).await?;
            let catalog = self.catalog();
            let relation =
                |name| catalog.database_by_id(database)?.relations.get::<String>(name).cloned().map(Table::Relation);
            let dropped = self.list_dropped();
            let children = stored.into_iter().map(|table| match table {
                Some(Table::Child(child)) if !dropped.contains_key(&child.parent.suid) => {
                    self.with_drops(|drops| drops.reduce_child(database, child)).map(Table::Child)
                }
                _ => None,
            });
            Ok(names
                .iter()
                .zip(children)
                .map(|(name, child)| relation(name).filter(|_| !name.contains('.')).or(child))
                .collect())
        })
    }

    fn refresh(&self) -> BoxFuture<'_, Result<Arc<Catalog>>> {
        Box::pin(async move { self.plane.refresh().await.map(|_| self.catalog()) })
    }
}
