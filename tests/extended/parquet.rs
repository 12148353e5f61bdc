//! Exchanges Parquet files with DuckDB, and with PyArrow, which is what pandas uses.

use tests::fixtures::import::ImportFixture;

fn run_python(fixture: &ImportFixture, code: &str) -> String {
    fixture.write("script.py", format!("import duckdb, pyarrow, pyarrow.parquet as pq\n{code}"));
    fixture.run(&format!("'{}' script.py", tests::root().join("target/clients-venv/bin/python3").display()))
}

#[tokio::test]
async fn rows_return_unchanged_from_other_programs() {
    let fixture = ImportFixture::start().await;
    fixture.query("CREATE TABLE t (ts TIMESTAMP, d DOUBLE, n DECIMAL(9, 2), s TEXT, b VARBINARY(2))").await;
    fixture.query(r"INSERT INTO t VALUES ('2026-01-01 00:00:00.001', 0.1, 1.50, '', '\x00ff') ('2026-01-02', NULL, 2, 'é,', NULL)").await;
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
