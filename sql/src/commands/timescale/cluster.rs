//! CLUSTER, which inserts the older rows of a hypertable again, so that they get chunks and the order of their devices.
//!
//! The rows get new ids, which a concurrent UPDATE could miss, so each batch locks the whole table. A batch is one log
//! entry: readers see each row once, and the statement can stop anywhere.

use datafusion::arrow::compute::concat_batches;
use futures::TryStreamExt;
use model::chunk::{chunk_ids, segment_hash_of};
use model::lock::LockMode;
use model::plane::DataPlane;
use model::scan::{Order, RowStream, RowsRequest, ScanRequest, cell_bytes};
use model::write::{Change, Tables, WriteBatch};
use model::{ColumnId, Error, Result, TimeRange, error, fail};
use sql_context::access::Need;
use sql_context::catalogs::chunks::fetch_stored_chunks;
use sql_context::plain_table::{PlainTable, row_ids};
use syntax::statement::TableName;

use crate::statement::{StatementContext, resolve};

/// The most bytes of a batch, unless one row is larger. A log entry has room for more.
const BATCH_BYTES: usize = 2 << 20;

/// Runs CLUSTER. It has no effect on other tables.
pub(crate) async fn run(context: &mut StatementContext, name: &TableName) -> Result<String> {
    if let Some(table) = resolve::table(context.plane(), &context.name_scope(), name, Need::Alter).await?.plain_table()
        && table.relation.hypertable().is_some()
        && table.relation.materialized_query().is_none()
    {
        if table.relation.is_sharded() {
            context.notice("00000", "CLUSTER has no effect on a sharded hypertable".to_owned());
            return Ok("CLUSTER".to_owned());
        }
        if context.transaction.is_block() || context.transaction.is_dirty() || context.pending_ddl.is_some() {
            fail!(ActiveSqlTransaction, "CLUSTER of a hypertable cannot run inside a transaction block");
        }
        check_not_replicated(context, &table)?;
        for mut ids in list_unordered_rows(context.plane(), &table).await? {
            while !ids.is_empty() {
                let first_lock = context.locks.next_number();
                let locked = context.lock_by_suid(table.relation.suid, LockMode::Exclusive).await?;
                ids.min = move_batch(context, &locked.ok_or_else(|| resolve::undefined_table(name))?, ids).await? + 1;
                context.locks.release_since(first_lock).await;
            }
        }
    }
    Ok("CLUSTER".to_owned())
}

/// A link sends rows before deletes, so a takeover could keep both copies.
fn check_not_replicated(context: &StatementContext, table: &PlainTable) -> Result<()> {
    let catalog = context.plane().catalog();
    let database = &table.database;
    if catalog.outbound(database.id).is_some() || catalog.inbound(database.id).is_some() {
        return Err(error!(
            ObjectNotInPrerequisiteState,
            "cannot run CLUSTER while database \"{}\" is replicated to or from another cluster", database.name
        )
        .with_hint("Copy the rows into a new hypertable instead."));
    }
    Ok(())
}

/// Returns the present ids in chunk 0, and in the chunks from before the table had segment columns.
async fn list_unordered_rows(plane: &dyn DataPlane, table: &PlainTable) -> Result<Vec<TimeRange>> {
    let mut ranges = Vec::new();
    for (_, chunk) in fetch_stored_chunks(plane, table, ColumnId::KEY).await? {
        if chunk.number > 0 && (chunk.is_cold || table.relation.segments().is_empty()) {
            continue;
        }
        let range = chunk_ids(chunk.number);
        let request = RowsRequest {
            range,
            order: Order::TimeDescending,
            limit: Some(1),
            ..table.request_rows(&[ColumnId::KEY], Vec::new())
        };
        let last: Vec<_> = scan(plane, table, request).await?.try_collect().await?;
        // Without a hash, the last id counts the rows.
        let is_unordered = |id: &&i64| u64::from(segment_hash_of(**id)) <= chunk.rows >> model::chunk::HASH_SHIFT;
        ranges.extend(last.iter().flat_map(row_ids).find(is_unordered).map(|&max| TimeRange { max, ..range }));
    }
    Ok(ranges)
}

/// Moves the first rows in `range`, and returns the id up to which it is done.
async fn move_batch(context: &StatementContext, table: &PlainTable, range: TimeRange) -> Result<i64> {
    check_not_replicated(context, table)?;
    let columns: Vec<_> = table.relation.columns.iter().map(|column| column.id).chain([ColumnId::KEY]).collect();
    let mut stream =
        scan(context.plane(), table, RowsRequest { range, ..table.request_rows(&columns, Vec::new()) }).await?;
    let mut batches = Vec::new();
    let mut bytes = 0;
    while bytes < BATCH_BYTES
        && let Some(batch) = stream.try_next().await?
    {
        bytes += cell_bytes(&batch);
        batches.push(batch);
    }
    let mut rows = concat_batches(&table.row_schema(), &batches).map_err(Error::internal)?;
    while rows.num_rows() > 1 && cell_bytes(&rows) > BATCH_BYTES {
        rows = rows.slice(0, rows.num_rows() * 7 / 8);
    }
    let Some(&max) = row_ids(&rows).last() else { return Ok(range.max) };
    if cell_bytes(&rows) > 2 * BATCH_BYTES {
        // The delete might not fit into the entry of this row, so it stays.
        return Ok(max);
    }
    let delete = Change::DeleteRange {
        suid: table.relation.suid,
        tables: Tables::Named(table.relation.list_series()),
        range: TimeRange { max, ..range },
    };
    let changes = vec![delete, Change::Rows(table.rows_to_write(&rows, None).rows)];
    let batch = WriteBatch { database: table.database.id, changes };
    supervisor::untracked(context.write_under_locks(batch, false)).await.map(|_| max)
}

async fn scan(plane: &dyn DataPlane, table: &PlainTable, request: RowsRequest) -> Result<RowStream> {
    let Some(vgroup) = table.list_vgroups(plane).pop() else {
        fail!(InvalidCatalogName, "database \"{}\" was dropped", table.database.name)
    };
    plane.scan(vgroup, ScanRequest::Rows(request)).await
}
