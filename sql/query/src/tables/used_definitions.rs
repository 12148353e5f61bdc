//! Keeps a plan from reading rows that were written after its definitions were replaced.
//!
//! Queries take no locks. Instead, each scan compares the plan's definitions with the catalog once the vnode has chosen
//! its rows. Every dnode hears of DDL before rows are written or deleted because of it, so if the definitions still
//! hold then, the rows belong to them. Otherwise the scan fails, and the session plans the statement again.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt;
use futures::future::BoxFuture;
use model::catalog::{Database, View};
use model::scan::{RowStream, ScanRequest};
use model::schema::{Relation, Table};
use model::snapshot::SnapshotAction;
use model::{Catalog, Cause, DataPlane, DatabaseId, Error, Result, Suid, VgroupId, error};

use super::PlanContext;
use super::context::DdlOverlay;
use super::names::ResolvedTable;

/// The tables, views, functions and enums that a query was planned with.
#[derive(Clone, Debug, Default)]
pub(crate) struct UsedDefinitions {
    relations: Vec<Arc<Relation>>,
    views: Vec<(DatabaseId, Arc<View>)>,
    /// The child tables that the query names, each with its super table.
    children: Vec<(DatabaseId, Suid, String)>,
    /// The source of the newest catalog, if the transaction has uncommitted DDL.
    overlay: Option<DdlOverlay>,
    /// Whether the check is repeated until the query ends, so that it must tolerate harmless changes.
    spans_query: bool,
}

impl UsedDefinitions {
    /// Collects the definitions behind the names of a query. Locks protect those of a private catalog.
    pub(super) fn from_tables<'a>(tables: impl Iterator<Item = &'a ResolvedTable>, context: &PlanContext) -> Self {
        let mut used = Self { overlay: context.ddl_overlay.clone(), ..Self::default() };
        let mut databases = BTreeMap::new();
        for table in tables.filter(|_| !context.has_private_catalog) {
            let database = match table {
                ResolvedTable::Relation(database, relation) => {
                    used.relations.push(Arc::clone(relation));
                    database
                }
                ResolvedTable::Child(database, child) => {
                    used.relations.push(Arc::clone(&child.parent));
                    used.children.push((database.id, child.parent.suid, child.name.clone()));
                    database
                }
                ResolvedTable::View(database, view, _) => {
                    // A real-time aggregate or a sequence only appears as a view.
                    if database.views.contains_key(&view.name) {
                        used.views.push((database.id, Arc::clone(view)));
                    }
                    database
                }
                ResolvedTable::System(..) => continue,
            };
            databases.insert(database.id, database);
        }
        used.relations.extend(databases.into_values().flat_map(|database| database.definitions()).cloned());
        used
    }

    /// Collects the definitions of all plain tables of a database.
    pub(crate) fn from_plain_tables(database: &Database) -> Self {
        let tables = database.tables().filter(|table| !table.is_time_series());
        Self { relations: tables.cloned().collect(), ..Self::default() }
    }

    /// Fails with 40001 unless the definitions are still those of the newest catalog.
    pub(crate) async fn check(&self, plane: &dyn DataPlane) -> Result<()> {
        let plane = self.overlay.as_ref().map_or(plane, |overlay| &*overlay.0);
        if plane.is_catalog_behind() {
            plane.refresh().await?;
        }

        let catalog = plane.catalog();
        if let Some(relation) = self.relations.iter().find(|relation| !self.is_current(relation, &catalog)) {
            return Err(changed_definition(relation.suid, &relation.name));
        }
        for (database, view) in &self.views {
            let newest = catalog.database_by_id(*database).and_then(|database| database.views.get(&view.name));
            if newest.is_none_or(|newest| newest.query != view.query) {
                return Err(changed_definition(view.suid, &view.name));
            }
        }
        Ok(())
    }

    /// Fails with 40001 if a child table is gone. The catalog does not list those.
    async fn check_children(&self, plane: &dyn DataPlane) -> Result<()> {
        for (database, parent, name) in &self.children {
            let found = plane.lookup(*database, std::slice::from_ref(name)).await?;
            if !matches!(&found[..], [Some(Table::Child(child))] if child.parent.suid == *parent) {
                return Err(changed_definition(*parent, name));
            }
        }
        Ok(())
    }

    /// Returns whether a query of `old` means the same in `catalog`.
    fn is_current(&self, old: &Arc<Relation>, catalog: &Catalog) -> bool {
        // A transaction writes its rows for the new definition between the announcement and the edit.
        let is_announced = catalog.integrity.announced_edits.contains_key(&old.suid);
        let Some((_, new)) = catalog.relation(old.suid).filter(|_| !is_announced) else { return false };
        if Arc::ptr_eq(old, new) {
            return true;
        }
        // The COMMIT of any edit may have written this table's rows, and not yet those of the others.
        if old.version != new.version && !old.is_time_series() && !self.spans_query && self.overlay.is_none() {
            return false;
        }

        let has_same_columns = if self.spans_query && old.is_time_series() {
            new.columns.starts_with(&old.columns) && new.tags.starts_with(&old.tags)
        } else {
            (&old.columns, &old.tags) == (&new.columns, &new.tags)
        };
        has_same_columns
            && (&old.name, old.definition(), old.unique_keys()) == (&new.name, new.definition(), new.unique_keys())
            && old.materialized_query() == new.materialized_query()
            && old.enum_columns().eq(new.enum_columns())
    }

    /// Returns a data plane whose scans check the definitions.
    pub(crate) fn guard_scans(self: &Arc<Self>, inner: &Arc<dyn DataPlane>) -> Arc<dyn DataPlane> {
        Arc::new(CheckingPlane { inner: Arc::clone(inner), definitions: Arc::clone(self) })
    }

    /// Checks the definitions before each batch and at the end of a result whose scans run on other dnodes. That spans
    /// the whole query, so it tolerates the columns that schemaless writes keep adding.
    pub(crate) fn guard_result(&self, plane: &Arc<dyn DataPlane>, rows: RowStream) -> RowStream {
        let definitions = Self { spans_query: true, ..self.clone() };
        let state = (rows, definitions, Arc::clone(plane));
        futures::stream::try_unfold(state, |(mut rows, definitions, plane)| async move {
            let batch = rows.next().await;
            definitions.check(&*plane).await?;
            Ok(batch.transpose()?.map(|batch| (batch, (rows, definitions, plane))))
        })
        .fuse()
        .boxed()
    }
}

fn changed_definition(suid: Suid, name: &str) -> Error {
    error!(SerializationFailure, "\"{name}\" was altered or dropped while the statement was running")
        .with_hint("Retry the statement.")
        .with_cause(Cause::ChangedDefinition(suid))
}

struct CheckingPlane {
    inner: Arc<dyn DataPlane>,
    definitions: Arc<UsedDefinitions>,
}

impl CheckingPlane {
    /// Makes a scan fail if it has no rows because its child table was dropped.
    fn check_if_empty(&self, rows: RowStream) -> RowStream {
        if self.definitions.children.is_empty() {
            return rows;
        }
        let state = (rows, Some((Arc::clone(&self.definitions), Arc::clone(&self.inner))));
        Box::pin(futures::stream::try_unfold(state, |(mut rows, check)| async move {
            let batch = rows.next().await.transpose()?;
            if let (None, Some((definitions, plane))) = (&batch, &check) {
                definitions.check_children(&**plane).await?;
            }
            let check = check.filter(|_| batch.as_ref().is_some_and(|batch| batch.num_rows() == 0));
            Ok(batch.map(|batch| (batch, (rows, check))))
        }))
    }
}

impl DataPlane for CheckingPlane {
    fn inner(&self) -> Option<&dyn DataPlane> {
        Some(&*self.inner)
    }

    fn scan(&self, vgroup: VgroupId, request: ScanRequest) -> BoxFuture<'_, Result<RowStream>> {
        let opens_snapshot = matches!(request, ScanRequest::Snapshot(_, SnapshotAction::Open { .. }));
        let chooses_rows =
            !matches!(request, ScanRequest::Snapshot(..) | ScanRequest::AtSnapshot(..) | ScanRequest::Statistics(_));
        if !opens_snapshot && !chooses_rows {
            return self.inner.scan(vgroup, request);
        }
        Box::pin(async move {
            let mut rows = self.inner.scan(vgroup, request).await;
            // A snapshot is taken only by the time of its reply.
            if opens_snapshot && let Ok(reply) = rows {
                rows = Ok(futures::stream::iter(reply.collect::<Vec<_>>().await).boxed());
            }
            // The change may also be the reason for an error.
            self.definitions.check(&*self.inner).await?;
            rows.map(|rows| self.check_if_empty(rows))
        })
    }
}
