//! Runs the 22 queries of TPC-H next to PostgreSQL and DuckDB, and compares the answers.

use crate::arguments::Arguments;
use crate::data::Dialect;
use crate::report::Report;
use crate::same_text::{self, Workload};
use crate::suites::tpch;

/// Runs the mode. Returns false if one of our queries failed, or if answers differ.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) -> bool {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let workload = Workload {
        folder: folder.path(),
        rows: tpch::write_tables(folder.path(), arguments.scale).expect("the tables can be written"),
        define_tables: |dialect| tpch::define_tables(dialect != Dialect::DuckDb).into(),
        hypertables: None,
        duckdb_sorts: &[],
        list_indexes: |_| &tpch::INDEXES,
        queries: tpch::list_queries(),
        zone: "UTC",
        is_ordered: false,
        uses_cpu_time: false,
        clickhouse_spellings: &[],
    };
    same_text::run(&workload, arguments, report).await
}
