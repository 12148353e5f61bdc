//! Chooses the snapshots that a query reads: its transaction's for plain tables, and otherwise its own if it scans more
//! than once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::LogicalPlan;
use futures::StreamExt;
use futures::future::try_join_all;
use model::scan::RowStream;
use model::schema::Relation;
use model::snapshot::{SNAPSHOT_LEASE, SnapshotAction, SnapshotId};
use model::{Catalog, DataPlane, Result, VgroupId, fail};
use sql_context::error::from_datafusion;
use sql_context::plain_table::PlainTable;
use tokio::sync::oneshot;

use super::Planner;
use super::scans::{map_tables, table_of};
use crate::exec::snapshot_plane::{Opener, SnapshotPlane};
use crate::tables::table::RelationTable;
use crate::tables::used_definitions::UsedDefinitions;
use crate::tree::PlanTree;

/// Keeps a snapshot open until it is dropped. The data plane cannot do that, because cached plans hold on to it.
struct SnapshotLease {
    plane: Arc<SnapshotPlane>,
    _renewal: oneshot::Sender<()>,
}

impl SnapshotLease {
    fn start(inner: &Arc<dyn DataPlane>, id: SnapshotId, opener: Option<Opener>) -> Self {
        let is_owner = opener.is_some();
        let plane = SnapshotPlane::new(inner, id, opener);
        let renewed = Arc::clone(&plane);
        let (sender, mut dropped) = oneshot::channel();
        tokio::spawn(async move {
            while tokio::time::timeout(SNAPSHOT_LEASE / 4, &mut dropped).await.is_err() {
                renewed.broadcast(SnapshotAction::Renew).await;
            }
            if is_owner {
                renewed.broadcast(SnapshotAction::Close).await;
            }
        });
        Self { plane, _renewal: sender }
    }
}

/// The plain tables as they were at the first statement of a REPEATABLE READ transaction.
pub struct TransactionSnapshot {
    lease: SnapshotLease,
    catalog: Arc<Catalog>,
    has_own_ddl: AtomicBool,
}

impl TransactionSnapshot {
    /// Takes the snapshot of `database`. Other databases get theirs when they are first read.
    ///
    /// # Errors
    ///
    /// If a vgroup with plain tables has no leader, or if one of them has changed since `catalog`.
    pub async fn open(
        planner: &Planner,
        backend: i32,
        id: SnapshotId,
        catalog: Arc<Catalog>,
        database: &str,
    ) -> Result<Self> {
        let plane = &planner.plane;
        let known = Arc::clone(&catalog);
        let opener = Box::new(move |vgroup| {
            let tables = known.database_by_id(known.vgroups.get(&vgroup)?.database)?.relations.values();
            let relations = tables.filter(|table| !table.is_time_series()).map(|table| table.suid).collect();
            Some(SnapshotAction::Open { relations, has_plain_tables: true })
        });
        let lease = SnapshotLease::start(plane, id, Some(opener));
        let mut vgroups = BTreeSet::new();
        if let Some(database) = catalog.database(database) {
            let tables: Vec<_> = database.tables().filter_map(|table| PlainTable::new(database, table)).collect();
            vgroups.extend(tables.iter().flat_map(|table| catalog.list_vgroups(database, &table.relation)));
            planner.await_commits(backend, tables).await?;
        }
        try_join_all(vgroups.into_iter().map(|vgroup| lease.plane.open(vgroup))).await?;
        if let Some(database) = catalog.database(database) {
            UsedDefinitions::from_plain_tables(database).check(&**plane).await?;
        }
        Ok(Self { lease, catalog, has_own_ddl: AtomicBool::new(false) })
    }

    /// Records that the transaction may have altered a table, whose newest rows it must then read.
    pub fn note_own_ddl(&self) {
        self.has_own_ddl.store(true, Ordering::Relaxed);
    }

    /// Returns the clock at which each shard of `table` is read, or `None` if the snapshot does not have the table.
    ///
    /// # Errors
    ///
    /// 40001 if another session has altered the table.
    pub async fn read_clocks(&self, table: &Relation) -> Result<Option<Vec<u64>>> {
        match self.catalog.relation(table.suid) {
            Some((database, _)) if self.has_table(table)? => try_join_all(
                self.catalog.locate_shards(database, table).into_iter().map(|vgroup| self.lease.plane.open(vgroup)),
            )
            .await
            .map(Some),
            _ => Ok(None),
        }
    }

    fn has_table(&self, table: &Relation) -> Result<bool> {
        let Some((_, then)) =
            self.catalog.relation(table.suid).filter(|(_, then)| !then.is_time_series() && !then.is_hidden())
        else {
            // The transaction's own new tables are still hidden.
            let is_committed = self.lease.plane.catalog().relation(table.suid).is_some_and(|(_, now)| !now.is_hidden());
            if is_committed && !table.is_time_series() {
                fail!(
                    SerializationFailure,
                    "table \"{}\" was created after the transaction took its snapshot",
                    table.name
                );
            }
            return Ok(false);
        };
        // ALTER TABLE has filled or checked the other columns in rows that the snapshot lacks.
        let is_readable = table
            .columns
            .iter()
            .all(|column| then.column_by_id(column.id).is_some_and(|old| column.nullable || !old.nullable));
        if !is_readable && !self.has_own_ddl.load(Ordering::Relaxed) {
            fail!(SerializationFailure, "table \"{}\" was altered after the transaction took its snapshot", table.name);
        }
        Ok(is_readable)
    }
}

/// The snapshots of one execution.
#[derive(Default)]
pub(super) struct QuerySnapshots {
    transaction: Option<Arc<TransactionSnapshot>>,
    statement: Option<SnapshotLease>,
}

impl QuerySnapshots {
    pub(super) fn choose(planner: &Planner, plan: &LogicalPlan) -> Result<Self> {
        let mut chosen = Self::default();
        let mut relations = Vec::new();
        let mut source = None;
        let mut may_repeat = false;
        let mut has_plain_tables = false;
        plan.visit_nodes(|node| {
            may_repeat |= matches!(node, LogicalPlan::RecursiveQuery(_) | LogicalPlan::Subquery(_));
            let LogicalPlan::TableScan(scan) = node else { return Ok(TreeNodeRecursion::Continue) };
            match (table_of(scan), &planner.snapshot) {
                (Some(table), Some(kept))
                    if kept.has_table(table.relation()).map_err(sql_context::error::to_datafusion)? =>
                {
                    chosen.transaction = Some(Arc::clone(kept))
                }
                (Some(table), _) => {
                    relations.push(table.suid());
                    has_plain_tables |= table.is_plain();
                    source.get_or_insert_with(|| Arc::clone(table.plane()));
                }
                (None, _) => {}
            }
            Ok(TreeNodeRecursion::Continue)
        })
        .map_err(from_datafusion)?;
        if let Some(source) = source.filter(|_| may_repeat || relations.len() > 1)
            && let Some(id) = source.new_snapshot_id()
        {
            let action = SnapshotAction::Open { relations, has_plain_tables };
            chosen.statement = Some(SnapshotLease::start(&source, id, Some(Box::new(move |_| Some(action.clone())))));
        }
        Ok(chosen)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.transaction.is_none() && self.statement.is_none()
    }

    /// Returns whether the query takes a snapshot of its own.
    pub(super) fn has_own(&self) -> bool {
        self.statement.is_some()
    }

    /// Returns a copy of a table that reads its snapshot, or `None` if it needs none.
    pub(super) fn bind_table(&self, table: &RelationTable) -> Option<RelationTable> {
        let kept = self.transaction.as_ref().filter(|kept| matches!(kept.has_table(table.relation()), Ok(true)));
        let lease = kept.map(|kept| &kept.lease).or(self.statement.as_ref())?;
        Some(table.with_plane(lease.plane.clone()))
    }

    pub(super) fn bind_plan(&self, plan: LogicalPlan) -> datafusion::common::Result<LogicalPlan> {
        if self.is_empty() {
            return Ok(plan);
        }
        map_tables(plan, |table| self.bind_table(table).unwrap_or_else(|| table.clone()))
    }

    /// Opens the snapshots for the stages on other dnodes.
    pub(super) async fn open(&self, vgroups: impl IntoIterator<Item = VgroupId>) -> Result<()> {
        let mut openings = Vec::new();
        for vgroup in vgroups {
            openings.extend(self.statement.as_ref().map(|lease| lease.plane.open(vgroup)));
            openings.extend(self.transaction.as_ref().map(|kept| kept.lease.plane.open(vgroup)));
        }
        try_join_all(openings).await.map(drop)
    }

    /// Keeps the snapshots open until `rows` ends or is dropped.
    pub(super) fn keep_for(self, rows: RowStream) -> RowStream {
        if self.is_empty() {
            return rows;
        }
        futures::stream::unfold(
            (rows, self),
            |(mut rows, kept)| async move { Some((rows.next().await?, (rows, kept))) },
        )
        .fuse()
        .boxed()
    }
}
