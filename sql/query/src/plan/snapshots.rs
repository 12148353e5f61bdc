//! Chooses the snapshots that a query reads: its transaction's, and otherwise its own if it scans more than once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::LogicalPlan;
use futures::StreamExt;
use futures::future::try_join_all;
use model::scan::RowStream;
use model::schema::{Relation, RelationKind};
use model::snapshot::{SNAPSHOT_LEASE, SnapshotAction, SnapshotId};
use model::write::{Change, WriteBatch};
use model::{Catalog, DataPlane, Result, Suid, VgroupId, fail, feature_level};
use parking_lot::Mutex;
use sql_context::error::from_datafusion;
use sql_context::plain_table::PlainTable;
use tokio::sync::oneshot;

use super::Planner;
use super::scans::{map_tables, table_of};
use crate::exec::snapshot_plane::{Opener, SnapshotPlane};
use crate::tables::PlanContext;
use crate::tables::table::RelationTable;
use crate::tables::used_definitions::UsedDefinitions;
use crate::tree::PlanTree;

/// The relations that the snapshot of a vgroup may lack, each with the names of such child tables.
type Gaps = BTreeMap<(VgroupId, Suid), BTreeSet<String>>;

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

/// The tables as they were when a transaction took its snapshot.
pub struct TransactionSnapshot {
    plain_tables: SnapshotLease,
    /// Time series have a lease of their own, because their writes may make it exceed its memory.
    time_series: SnapshotLease,
    catalog: Arc<Catalog>,
    has_own_ddl: AtomicBool,
    /// The relations that the transaction has created. Time series are committed at once, like those of other sessions.
    own_relations: Mutex<BTreeSet<Suid>>,
    /// The child tables that it has created, by their super table.
    own_children: Mutex<BTreeMap<Suid, BTreeSet<String>>>,
}

impl TransactionSnapshot {
    /// Takes the snapshot of `database`. Other databases get theirs when they are first read. Returns `None` if the
    /// data plane has no snapshots.
    ///
    /// # Errors
    ///
    /// If a vgroup with tables has no leader, or if a plain table is altered meanwhile.
    pub async fn open(planner: &Planner, backend: i32, database: &str) -> Result<Option<Arc<Self>>> {
        let plane = &planner.plane;
        let Some(plain_id) = plane.new_snapshot_id() else { return Ok(None) };
        let Some(series_id) = plane.new_snapshot_id() else { return Ok(None) };
        let catalog = if plane.no_leader_error().is_some() { plane.catalog() } else { plane.refresh().await? };
        let start_lease = |id, has_plain_tables: bool| {
            let known = Arc::clone(&catalog);
            let opener = Box::new(move |vgroup| {
                let tables = known.database_by_id(known.vgroups.get(&vgroup)?.database)?.relations.values();
                let tables = tables.filter(|table| table.is_time_series() != has_plain_tables);
                Some(SnapshotAction::Open { relations: tables.map(|table| table.suid).collect(), has_plain_tables })
            });
            SnapshotLease::start(plane, id, Some(opener))
        };
        let plain_tables = start_lease(plain_id, true);
        let time_series = start_lease(series_id, false);

        if let Some(database) = catalog.database(database) {
            let tables = database.tables().filter_map(|table| PlainTable::new(database, table)).collect();
            planner.await_commits(backend, tables).await?;
            let mut places = BTreeSet::new();
            for table in database.tables() {
                let vgroups = catalog.list_vgroups(database, table);
                places.extend(vgroups.into_iter().map(|vgroup| (table.is_time_series(), vgroup)));
            }
            let mut openings = Vec::new();
            for (is_time_series, vgroup) in places {
                openings.push(if is_time_series { &time_series } else { &plain_tables }.plane.open(vgroup));
            }
            try_join_all(openings).await?;
            UsedDefinitions::from_plain_tables(database).check(&**plane).await?;
        }
        Ok(Some(Arc::new(Self {
            plain_tables,
            time_series,
            catalog,
            has_own_ddl: false.into(),
            own_relations: Mutex::default(),
            own_children: Mutex::default(),
        })))
    }

    /// Returns whether a relation existed when the snapshot was taken.
    pub(super) fn knows(&self, relation: Suid) -> bool {
        self.catalog.relation(relation).is_some()
    }

    /// Records that the transaction may have altered a table, whose newest rows it must then read.
    pub fn note_own_ddl(&self) {
        self.has_own_ddl.store(true, Ordering::Relaxed);
    }

    /// Records relations that the transaction has created.
    pub fn note_own_relations(&self, relations: impl IntoIterator<Item = Suid>) {
        self.own_relations.lock().extend(relations);
    }

    /// Records the child tables that the transaction creates with `batch`.
    pub fn note_own_children(&self, batch: &WriteBatch) {
        let mut children = self.own_children.lock();
        for change in &batch.changes {
            if let Change::CreateTables { suid, tables, .. } = change {
                children.entry(*suid).or_default().extend(tables.iter().map(|table| table.name.clone()));
            }
        }
    }

    /// Returns the clock at which each shard of `table` is read, or `None` if the snapshot does not have the table.
    ///
    /// # Errors
    ///
    /// 40001 if another session has altered the table.
    pub async fn read_clocks(&self, table: &Relation) -> Result<Option<Vec<u64>>> {
        match self.catalog.relation(table.suid) {
            Some((database, _)) if self.has_table(table)? => try_join_all(
                self.catalog
                    .locate_shards(database, table)
                    .into_iter()
                    .map(|vgroup| self.plain_tables.plane.open(vgroup)),
            )
            .await
            .map(Some),
            _ => Ok(None),
        }
    }

    /// Returns whether `table` is read from the snapshot. An own new time series joins it at its first read.
    fn has_table(&self, table: &Relation) -> Result<bool> {
        if table.is_time_series() && !self.knows(table.suid) && self.own_relations.lock().contains(&table.suid) {
            return Ok(true);
        }
        let Some((_, then)) = self.catalog.relation(table.suid).filter(|(_, then)| !then.is_hidden()) else {
            // The transaction's own new tables are still hidden.
            let is_committed =
                self.plain_tables.plane.catalog().relation(table.suid).is_some_and(|(_, now)| !now.is_hidden());
            if is_committed {
                fail!(
                    SerializationFailure,
                    "table \"{}\" was created after the transaction took its snapshot",
                    table.name
                );
            }
            return Ok(false);
        };
        let is_readable = if table.is_time_series() {
            // Collectors keep adding columns, so only one that has taken the name of another counts.
            let mut columns = table.columns.iter().chain(&table.tags);
            columns.all(|new| then.column(&new.name).or(then.tag(&new.name)).is_none_or(|old| old.id == new.id))
        } else {
            // ALTER TABLE has filled or checked the other columns in rows that the snapshot lacks.
            let mut columns = table.columns.iter();
            columns.all(|new| then.column_by_id(new.id).is_some_and(|old| new.nullable || !old.nullable))
        };
        if !is_readable && !self.has_own_ddl.load(Ordering::Relaxed) {
            fail!(SerializationFailure, "table \"{}\" was altered after the transaction took its snapshot", table.name);
        }
        Ok(is_readable || table.is_time_series())
    }

    /// Adds to `gaps` what the snapshot may lack of `table`: the time series itself, or the child tables that the
    /// transaction has created or written to.
    fn find_gaps(&self, table: &RelationTable, context: &PlanContext, gaps: &mut Gaps) {
        let relation = table.relation();
        if relation.is_time_series() && !self.knows(relation.suid) {
            for vgroup in context.catalog.list_vgroups(table.database(), relation) {
                gaps.entry((vgroup, relation.suid)).or_default();
            }
        }
        if relation.kind != RelationKind::Super {
            return;
        }

        let created = self.own_children.lock();
        let mut names: BTreeSet<&str> = created.get(&relation.suid).into_iter().flatten().map(String::as_str).collect();
        for change in context.overlay.get(&relation.suid).into_iter().flatten() {
            if let Change::Rows(rows) = &**change {
                names.extend(rows.tables.iter().map(|child| child.name.as_str()));
            }
        }
        for name in names {
            let vgroup = context.catalog.vgroup_of(table.database(), name).id;
            gaps.entry((vgroup, relation.suid)).or_default().insert(name.to_owned());
        }
    }

    async fn fill_gaps(&self, gaps: Gaps) -> Result<()> {
        let plane = &self.time_series.plane;
        let mut extensions = Vec::new();
        for ((vgroup, relation), children) in gaps {
            extensions.push(plane.extend(vgroup, relation, children.into_iter().collect()));
        }
        if !extensions.is_empty() && plane.catalog().level < feature_level::RELEASE_2_0 {
            return Err(feature_level::upgrade_required("cannot add a new time series to a snapshot"));
        }
        try_join_all(extensions).await.map(drop)
    }
}

/// The snapshots of one execution.
#[derive(Default)]
pub(super) struct QuerySnapshots {
    transaction: Option<Arc<TransactionSnapshot>>,
    statement: Option<SnapshotLease>,
}

impl QuerySnapshots {
    pub(super) async fn choose(planner: &Planner, plan: &LogicalPlan, context: &PlanContext) -> Result<Self> {
        let mut chosen = Self::default();
        let mut gaps = Gaps::new();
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
                    chosen.transaction = Some(Arc::clone(kept));
                    kept.find_gaps(table, context, &mut gaps);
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
        if let Some(kept) = &chosen.transaction {
            Box::pin(kept.fill_gaps(gaps)).await?;
        }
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
        self.find_plane(table).map(|plane| table.with_plane(plane))
    }

    /// Returns the data plane that reads the snapshot of a table, or `None` if it needs none.
    pub(super) fn find_plane(&self, table: &RelationTable) -> Option<Arc<dyn DataPlane>> {
        let kept = self.transaction.as_ref().filter(|kept| matches!(kept.has_table(table.relation()), Ok(true)));
        let kept =
            kept.map(|kept| if table.relation().is_time_series() { &kept.time_series } else { &kept.plain_tables });
        let lease = kept.or(self.statement.as_ref())?;
        Some(lease.plane.clone())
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
            if let Some(kept) = &self.transaction {
                openings.extend([kept.plain_tables.plane.open(vgroup), kept.time_series.plane.open(vgroup)]);
            }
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
