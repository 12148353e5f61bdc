//! Generates `pg_stat_statements` and `perf_slow_queries` from the statistics of all dnodes.

use model::access::MONITOR;
use model::plane::{Command, Reply};
use model::statements::{StatementStatistics, StatisticsRequest};
use model::{DnodeId, Result};

use super::rows::{Cell, RowsBuilder, timestamp_cell};
use super::tdengine::count_cell;
use super::{CatalogContext, names, visibility};

async fn fetch_statistics(
    context: &CatalogContext,
    request: StatisticsRequest,
) -> Result<Vec<(DnodeId, StatementStatistics)>> {
    Ok(match context.plane.admin(Command::Statistics(request)).await? {
        Reply::Statistics(statistics) => statistics,
        _ => Vec::new(),
    })
}

/// Returns the id and the text of a statement of `user` as the session may see them, or `None` to hide its whole row.
fn reveal_query(context: &CatalogContext, user: &str, id: i64, text: String) -> Option<(Cell, Cell)> {
    let principal = context.principal();
    if context.user == user || principal.is_member_of(user) || principal.is_member_of(MONITOR) {
        return Some((id.into(), text.into()));
    }
    visibility::can_monitor(context).then(|| (Cell::Null, "<insufficient privilege>".into()))
}

fn milliseconds_cell(nanos: u64) -> Cell {
    Cell::Float(nanos as f64 / 1e6)
}

/// Adds the rows of `pg_stat_statements`.
pub(super) async fn add_totals(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    for (dnode, statistics) in fetch_statistics(context, StatisticsRequest::Totals).await? {
        for totals in statistics.totals {
            let Some((id, query)) = reveal_query(context, &totals.user, totals.query_id, totals.query) else {
                continue;
            };
            rows.add([
                ("userid", names::user_oid(&totals.user).into()),
                (
                    "dbid",
                    context.catalog.database(&totals.database).map(|database| names::database_oid(database.id)).into(),
                ),
                ("toplevel", true.into()),
                ("queryid", id),
                ("query", query),
                ("calls", count_cell(totals.calls)),
                ("total_exec_time", milliseconds_cell(totals.total_ns)),
                ("min_exec_time", milliseconds_cell(totals.min_ns)),
                ("max_exec_time", milliseconds_cell(totals.max_ns)),
                ("mean_exec_time", milliseconds_cell(totals.total_ns / totals.calls.max(1))),
                ("stddev_exec_time", milliseconds_cell(totals.stddev_ns)),
                ("rows", count_cell(totals.rows)),
                ("errors", count_cell(totals.errors)),
                ("p99_exec_time", milliseconds_cell(totals.p99_ns)),
                ("dnode_id", dnode.0.into()),
                ("usename", totals.user.into()),
                ("datname", totals.database.into()),
            ]);
        }
    }
    Ok(())
}

/// Adds the rows of `perf_slow_queries`.
pub(super) async fn add_slow(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    for (dnode, statistics) in fetch_statistics(context, StatisticsRequest::Slow).await? {
        for slow in statistics.slow {
            let Some((id, query)) = reveal_query(context, &slow.user, slow.query_id, slow.query) else { continue };
            rows.add([
                ("start_time", timestamp_cell(slow.start_ms)),
                ("dnode_id", dnode.0.into()),
                ("user_name", slow.user.into()),
                ("db_name", slow.database.into()),
                ("duration_ms", milliseconds_cell(slow.duration_ns)),
                ("rows", count_cell(slow.rows)),
                ("sqlstate", slow.sqlstate.into()),
                ("queryid", id),
                ("sql", query),
            ]);
        }
    }
    Ok(())
}
