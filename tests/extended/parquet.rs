//! Exchanges Parquet files with DuckDB, and with PyArrow, which is what pandas uses.

use tests::fixtures::import::ImportFixture;

fn run_python(fixture: &ImportFixture, code: &str) -> String {
    fixture.write("script.py", format!("import duckdb, pyarrow, pyarrow.parquet as pq\n{code}"));
    fixture.run(&format!("'{}' script.py", tests::root().join("target/clients-venv/bin/python3").display()))
}

#[tokio::test]
async fn rows_return_unchanged_from_other_programs() {
    let fixture = ImportFixture::start().await;
    fixture
        .query(
            "CREATE TABLE t (ts TIMESTAMP, d DOUBLE, n DECIMAL(9, 2), s TEXT, b VARBINARY(2)) WITH (kind = 'series')",
        )
        .await;
    let rows = r"('2026-01-01 00:00:00.001', 0.1, 1.50, '', '\x00ff') ('2026-01-02', NULL, 2, 'é,', NULL)";
    fixture.query(&format!("INSERT INTO t VALUES {rows}")).await;
    fixture.run("marigraph export d.t --out out --format parquet");
    let copy = r#"
duckdb.sql("FROM 'out/*.parquet'").write_parquet("duckdb.parquet")
pq.write_table(pq.read_table(["out/2026-01-01.parquet", "out/2026-01-02.parquet"]), "arrow.parquet")
print(duckdb.sql("SELECT sum(n) FROM 'out/*.parquet'").fetchall()[0][0])"#;
    assert_eq!(run_python(&fixture, copy), "3.50");
    let expected = fixture.query("SELECT * FROM t ORDER BY ts").await;
    for writer in ["duckdb", "arrow"] {
        fixture.run(&format!("sql -c 'DELETE FROM t'; marigraph import {writer}.parquet --format parquet --into d.t"));
        assert_eq!(fixture.query("SELECT * FROM t ORDER BY ts").await, expected, "{writer}");
    }
}

#[tokio::test]
async fn damaged_and_unsupported_files_are_refused() {
    let fixture = ImportFixture::start().await;
    let write = r#"
table = pyarrow.table({"s": ["hello"]})
pq.write_table(table, "damaged", compression="none", write_page_checksum=True)
pq.write_table(table, "compressed", compression="brotli")
pq.write_table(pyarrow.table({"s": [{"a": 1}]}), "nested")"#;
    run_python(&fixture, write);
    fixture.run("sed -i s/hello/jello/ damaged");
    for (file, reason) in
        [("damaged", "checksum"), ("compressed", "Brotli or LZO"), ("nested", "column \"s\" has the type")]
    {
        fixture.assert_fails(&format!("marigraph import {file} --format parquet --into d.t --yes"), reason);
    }
}

#[tokio::test]
async fn no_column_is_lost_or_changed() {
    let fixture = ImportFixture::start().await;
    let write = r#"
from datetime import datetime
ts = "timestamp '2026-01-01' AS ts"
for name, values in {
    "clock": "date '2026-01-01' AS d, time '07:50' AS t, 1 AS v",
    "typed": f"NULL::timestamp AS gone, {ts}, uuid '{'a' * 32}' AS u, time '07:50' AS t, date 'infinity' AS d",
    "epoch": "1767225600 AS ts, 1 AS v",
    "nulls": "NULL::int AS v",
    "blobs": f"{ts}, 'a'::blob AS a, 'b'::blob AS b",
    "bytes": "{'a': 1} AS nested, 'pump'::blob AS name",
}.items():
    duckdb.sql(f"COPY (SELECT {values}) TO '{name}' (FORMAT parquet)")
duckdb.sql(f"COPY (SELECT {ts}, 1 AS v, unnest(['a/b', 'c']) AS site) TO 'parts' (FORMAT parquet, PARTITION_BY site)")
duckdb.sql(f"COPY (SELECT {ts}, 1 AS v LIMIT 0) TO 'parts/empty.parquet'")
old = {"use_deprecated_int96_timestamps": True, "store_schema": False}
pq.write_table(pyarrow.table({"t": [datetime(9999, 12, 31), datetime(1, 1, 1)]}), "spark", **old)
pq.write_table(pyarrow.table({"t": pyarrow.array([1], "timestamp[ns]")}), "nanos", **old)
pq.write_table(pyarrow.table({"l": pyarrow.array([[1, 2]], pyarrow.list_(pyarrow.int8(), 2))}), "lists")"#;
    run_python(&fixture, write);
    fixture.query("CREATE TABLE bytes (name text); CREATE TABLE nanos (t text)").await;
    for (name, options, rows) in [
        ("clock", "", "2026-01-01 07:50:00+00|1"),
        ("typed", "", "2026-01-01 00:00:00+00|∅|aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa|07:50:00|infinity"),
        ("epoch", "--time-format 'epoch s'", "2026-01-01 00:00:00+00|1"),
        ("nulls", "", "∅"),
        ("blobs", "", r"2026-01-01 00:00:00+00|\x61|\x62"),
        ("bytes", "--unknown-columns skip", "pump"),
        ("parts", "", "2026-01-01 00:00:00+00|1|a/b, 2026-01-01 00:00:00+00|1|c"),
        ("spark", "", "0001-01-01 00:00:00+00, 9999-12-31 00:00:00+00"),
        ("nanos", "", "1970-01-01T00:00:00.000000001"),
        ("lists", "", r#"{"1","2"}"#),
    ] {
        fixture.run(&format!("marigraph import {name} --format parquet --into d.{name} --yes {options}"));
        let mut found = fixture.query(&format!("SELECT * FROM {name}")).await;
        found.sort();
        assert_eq!(found.join(", "), rows);
    }
}
