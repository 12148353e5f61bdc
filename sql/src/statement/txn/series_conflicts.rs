//! Finds the conflicts between a transaction's buffered writes to time series and those of other sessions.
//!
//! Time series have no locks, so a write that another session makes while COMMIT runs may count as the earlier one.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use futures::TryStreamExt;
use model::scan::{Order, Output, RowsRequest, ScanRequest, Series};
use model::schema::{RelationKind, Table};
use model::second_key::SecondKeys;
use model::write::{Change, Overlay, RowBatch, Tables, WriteBatch};
use model::{Catalog, ColumnId, DataPlane, Result, Suid, TimeRange, error};

use super::isolation::check_series_update;
use super::series_drops::replaced_child_error;
use crate::statement::StatementContext;
use crate::statement::internal_queries::{to_strings, to_ticks};
use crate::statement::stream_checks::given_keys;

/// The most rows that a transaction lists one by one instead of deleting their range.
const LISTED_ROWS_MAX: u64 = 100_000;
/// The number of child tables that one lookup asks for.
const TABLES_PER_LOOKUP: usize = 20_000;

/// Rows of a time series, chosen by table and time.
type Selection = (Suid, Tables, TimeRange);

/// The state of the stored time series on which the buffered writes rely.
#[derive(Default)]
pub(crate) struct SeriesAssumptions {
    /// The uid of each written child table, by super table and name.
    children: HashMap<(Suid, String), u64>,
    /// The range deletes, each with the number of stored rows that it covered when it ran.
    ranges: Vec<(Selection, usize)>,
    listed_rows: u64,
}

impl SeriesAssumptions {
    /// Returns whether a DELETE of this many rows may list them, and counts them if so.
    pub(crate) fn try_list_rows(&mut self, rows: u64) -> bool {
        let fits = self.listed_rows + rows <= LISTED_ROWS_MAX;
        if fits {
            self.listed_rows += rows;
        }
        fits
    }

    /// Records the rows that a range delete covers now.
    pub(crate) async fn record_range(&mut self, plane: &dyn DataPlane, selection: Selection) -> Result<()> {
        let rows = count_rows(plane, &selection).await?;
        self.ranges.retain(|(known, _)| *known != selection);
        self.ranges.push((selection, rows));
        Ok(())
    }

    /// Records the child tables that `batch` is meant for.
    pub(super) async fn record_children(&mut self, plane: &dyn DataPlane, batch: &WriteBatch) -> Result<()> {
        let mut children = list_children(&plane.catalog(), batch);
        children.retain(|child| !self.children.contains_key(child));
        self.children.extend(find_uids(plane, batch, children).await?);
        Ok(())
    }

    /// Forgets a child table that the transaction itself replaces.
    pub(super) fn forget_child(&mut self, parent: Suid, name: &str) {
        self.children.remove(&(parent, name.to_owned()));
    }

    /// Fails with 40001 if `batch` would reach child tables or delete rows that came after its statements.
    pub(super) async fn check(&self, plane: &dyn DataPlane, batch: &WriteBatch) -> Result<()> {
        if !self.children.is_empty() {
            for (child, uid) in find_uids(plane, batch, list_children(&plane.catalog(), batch)).await? {
                if self.children.get(&child).is_some_and(|known| *known != uid) {
                    return Err(replaced_child_error(&child.1));
                }
            }
        }

        for change in &batch.changes {
            let Change::DeleteRange { suid, tables, range } = change else { continue };
            let selection = (*suid, tables.clone(), *range);
            if let Some((_, rows)) = self.ranges.iter().find(|(known, _)| *known == selection)
                && count_rows(plane, &selection).await? > *rows
            {
                return Err(error!(SerializationFailure, "another session has written to the time range of a DELETE")
                    .with_hint("Retry the transaction, or run the DELETE outside a transaction."));
            }
        }
        Ok(())
    }
}

/// Refuses rows that replace stored ones of a time series at REPEATABLE READ. That is an update, which could overwrite
/// values that the snapshot lacks.
pub(super) async fn check_replaced_rows(context: &StatementContext, rows: &RowBatch) -> Result<()> {
    let Some(keys) = given_keys(rows).filter(|_| context.snapshot.is_some()) else { return Ok(()) };
    let plane = &*context.engine.plane;
    if !plane.catalog().relation(rows.suid).is_some_and(|(_, table)| table.is_time_series()) {
        return Ok(());
    }
    let is_super = is_super_table(&plane.catalog(), rows.suid);
    let second_keys = SecondKeys::find(&rows.columns);
    let mut written = HashSet::new();
    for (row, key) in keys.iter().enumerate() {
        let table = is_super.then(|| rows.tables[rows.table_of(row)].name.as_str());
        written.insert((table, *key, second_keys.get(row)));
    }

    let tables = Tables::Named(rows.tables.iter().map(|table| table.name.to_string()).collect());
    let selection = (rows.suid, tables, TimeRange::covering(keys.iter().copied()));
    let mut output = vec![Output::Column(ColumnId::KEY), Output::TableName];
    output.extend(second_keys.is_present().then_some(Output::Column(ColumnId::SECOND_KEY)));
    let mut own_deletes = context.transaction.overlay(rows.suid);
    own_deletes.retain(|change| !matches!(**change, Change::Rows(_)));
    scan_rows(plane, &selection, own_deletes, output, |batch| {
        let keys = to_ticks(batch.column(0))?;
        let names = to_strings(batch.column(1))?;
        let second_keys = batch.columns().get(2).map_or(SecondKeys::Absent, |values| SecondKeys::new(values));
        for (row, name) in names.iter().enumerate() {
            if written.contains(&(is_super.then_some(name.as_str()), keys.value(row), second_keys.get(row))) {
                return check_series_update(context);
            }
        }
        Ok(())
    })
    .await
}

fn is_super_table(catalog: &Catalog, suid: Suid) -> bool {
    catalog.relation(suid).is_some_and(|(_, table)| table.kind == RelationKind::Super)
}

/// Returns the child tables that `batch` names, each with its super table.
fn list_children(catalog: &Catalog, batch: &WriteBatch) -> BTreeSet<(Suid, String)> {
    let mut children = BTreeSet::new();
    for change in batch.changes.iter().filter(|change| is_super_table(catalog, change.suid())) {
        match change {
            Change::Rows(rows) => children.extend(rows.tables.iter().map(|table| (rows.suid, table.name.to_string()))),
            Change::DeleteKeys { suid, names, .. } | Change::DeleteRange { suid, tables: Tables::Named(names), .. } => {
                children.extend(names.iter().map(|name| (*suid, name.clone())));
            }
            _ => {}
        }
    }
    children
}

/// Returns the uids of those child tables of `batch` that exist.
async fn find_uids(
    plane: &dyn DataPlane,
    batch: &WriteBatch,
    children: BTreeSet<(Suid, String)>,
) -> Result<HashMap<(Suid, String), u64>> {
    let mut uids = HashMap::new();
    let names: Vec<String> = children.into_iter().map(|(_, name)| name).collect();
    for part in names.chunks(TABLES_PER_LOOKUP) {
        for table in plane.lookup(batch.database, part).await?.into_iter().flatten() {
            if let Table::Child(child) = table {
                uids.insert((child.parent.suid, child.name), child.uid);
            }
        }
    }
    Ok(uids)
}

async fn count_rows(plane: &dyn DataPlane, selection: &Selection) -> Result<usize> {
    let mut rows = 0;
    let count = |batch: RecordBatch| {
        rows += batch.num_rows();
        Ok(())
    };
    scan_rows(plane, selection, Overlay::new(), vec![Output::Column(ColumnId::KEY)], count).await?;
    Ok(rows)
}

/// Passes the selected rows to `visit` as they would be after the changes in `overlay`.
async fn scan_rows(
    plane: &dyn DataPlane,
    (suid, tables, range): &Selection,
    overlay: Overlay,
    output: Vec<Output>,
    mut visit: impl FnMut(RecordBatch) -> Result<()> + Send,
) -> Result<()> {
    let catalog = plane.catalog();
    let Some((database, relation)) = catalog.relation(*suid) else { return Ok(()) };
    let request = RowsRequest {
        relation: Arc::clone(relation),
        precision: database.options.precision,
        output,
        series: match tables {
            Tables::All => Series::All,
            Tables::Named(names) => Series::Named(names.as_slice().into()),
        },
        range: *range,
        filters: Vec::new(),
        conditions: Vec::new(),
        order: Order::Any,
        limit: None,
        overlay,
        cachemodel: database.options.cachemodel,
    };
    for vgroup in catalog.list_vgroups(database, relation) {
        let mut batches = plane.scan(vgroup, ScanRequest::Rows(request.clone())).await?;
        while let Some(batch) = batches.try_next().await? {
            visit(batch)?;
        }
    }
    Ok(())
}
