//! Runs the queries of dashboards and analysts next to PostgreSQL and DuckDB, and compares the answers.

use crate::arguments::Arguments;
use crate::data::Dialect;
use crate::report::Report;
use crate::same_text::{self, Workload};
use crate::suites::dashboards;

/// Runs the mode. Returns false if one of our queries failed, or if answers differ.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) -> bool {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let rows = dashboards::write_tables(folder.path(), arguments.rows).expect("the tables can be written");
    report.line(&format!("CPU time in the time zone {}, on super tables unless named otherwise:\n", arguments.zone));
    let workload = Workload {
        folder: folder.path(),
        rows,
        define_tables: dashboards::define_tables,
        hypertables: Some(dashboards::define_hypertables()),
        duckdb_sorts: &dashboards::DUCKDB_SORTS,
        list_indexes: |dialect| if dialect == Dialect::Postgres { &dashboards::INDEXES } else { &[] },
        queries: dashboards::list_queries(),
        zone: &arguments.zone,
        is_ordered: true,
        uses_cpu_time: true,
        clickhouse_spellings: &dashboards::CLICKHOUSE_SPELLINGS,
    };
    same_text::run(&workload, arguments, report).await
}
