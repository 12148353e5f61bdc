//! Tests `marigraph export`, and that `marigraph import` restores every type from its files.

use tests::fixtures::import::ImportFixture;

const SERIES: &str = r#"
    CREATE DATABASE a PRECISION 'ns' KEEP 36500 VGROUPS 1; CREATE DATABASE b PRECISION 'ns' KEEP 36500 VGROUPS 1; USE a;
    CREATE STABLE t (ts TIMESTAMP, ok BOOL, i1 TINYINT, i2 SMALLINT, i4 INT, i8 BIGINT, u1 TINYINT UNSIGNED,
        u2 SMALLINT UNSIGNED, u4 INT UNSIGNED, u8 BIGINT UNSIGNED, f FLOAT, d DOUBLE, n DECIMAL(38,10), v VARCHAR(9),
        c NCHAR(2), "Odd, ""name""" TEXT, bytes VARBINARY(4), g GEOMETRY(32), day DATE, other TIMESTAMP)
        TAGS (place TEXT, floor INT);
    INSERT INTO one USING t TAGS ('a b,c=d\ e', 1) VALUES ('1969-12-31 23:59:59.999999999', true, -128, -32768,
        -2147483648, -9223372036854775808, 255, 65535, 4294967295, 18446744073709551615,
        0.1, 0.30000000000000004, 1.234,
        ' NULL ', '日本', E'"a",\r\n\\.\n\t\\N', '\x00ff', '\x0101', '0001-01-01', '2026-01-01 00:00:00.000000001');
    INSERT INTO two USING t TAGS (NULL, NULL) (ts, v, d)
        VALUES ('1970-01-01', '', 5e-324) ('2026-03-01', 'NULL', 1e308)"#;

const PLAIN: &str = r#"
    CREATE TABLE p (id UUID, t TIME, i INTERVAL, z TIMESTAMPTZ, l TIMESTAMP(3), j JSON, jb JSONB, c CHAR(3), b BYTEA,
        n NUMERIC, r REAL, ints INT[], texts TEXT[], v VARCHAR(2) DEFAULT ';',
        twice REAL GENERATED ALWAYS AS (r * 2) STORED);
    CREATE INDEX ON p (id);
    INSERT INTO p VALUES ('a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', '23:59:59.999999', '-1 year 2 days -00:00:03.5',
        '1700-03-15 12:00+01', '2200-12-31 23:59:59.999', '{"a":  null}', 'null', 'a', '',
        0.0000000000000000001, '-Infinity',
        '{1,NULL}', '{"a,b","","NULL"}', 'éé');
    INSERT INTO p (v) VALUES (NULL), (NULL);
    CREATE TYPE "Mood" AS ENUM ('a', 'b'); CREATE TABLE moods (m "Mood", "M 2" "Mood" NOT NULL DEFAULT 'b');
    INSERT INTO moods (m) VALUES ('a');
    CREATE TABLE single (s TEXT); INSERT INTO single VALUES (NULL), (''), ('\.'), (' ');
    CREATE TABLE normal (ts TIMESTAMP, v INT) WITH (kind = 'series'); INSERT INTO normal VALUES ('2026-01-01', 1);
    CREATE STABLE j (ts TIMESTAMP, v INT) TAGS (info JSON);
    INSERT INTO j1 USING j TAGS ('{"k":"v"}') VALUES ('2026-01-01', 1)"#;

const BEYOND_LINES: &str = "INSERT INTO a.three USING a.t TAGS ('', 3) (ts, d, n) \
    VALUES ('2026-03-02', 'NaN', 1234567890123456789012345678.0123456789) ('2026-03-03', NULL, NULL)";

async fn assert_same_rows(fixture: &ImportFixture, columns: &str, table: &str) {
    let mut original = fixture.query(&format!("SELECT {columns} FROM a.{table}")).await;
    let mut copied = fixture.query(&format!("SELECT {columns} FROM b.{table}")).await;
    original.sort();
    copied.sort();
    assert_eq!(copied, original);
    fixture.query(&format!("DELETE FROM b.{table}")).await;
}

#[tokio::test]
async fn every_type_survives_a_round_trip() {
    let fixture = ImportFixture::start().await;
    fixture.query(&format!("{SERIES}; {PLAIN}; {BEYOND_LINES}")).await;
    fixture.query("ALTER USER root SET DateStyle = 'SQL, DMY'").await;
    let others = ["p", "moods", "single", "normal"].map(|table| (table, "*"));
    for (table, columns) in [("t", "tbname, *"), ("j", "tbname, *")].into_iter().chain(others) {
        let import = format!("marigraph import {table} --into b.{table}");
        fixture.assert_fails(&format!("marigraph export a.{table} --out {table} --gzip; {import}"), "schema.sql");
        fixture.run(&format!("sql -d b -f {table}/schema.sql; {import}"));
        assert_same_rows(&fixture, columns, table).await;
        fixture.run(&format!(
            "rm -r {table}; marigraph export a.{table} --out {table} --format parquet; {import} --format parquet"
        ));
        assert_same_rows(&fixture, columns, table).await;
    }
    fixture.run("marigraph export a.one --out - | marigraph import - --into b.one --exact");
    assert_same_rows(&fixture, "*", "one").await;
    fixture.run("marigraph export a.t --out - | marigraph import - --into b.t");
    assert_same_rows(&fixture, "tbname, *", "t").await;
}

#[tokio::test]
async fn parquet_file_gives_a_new_table_its_types_and_a_cut_one_is_refused() {
    let fixture = ImportFixture::start().await;
    let query = "SELECT 1::smallint AS n, '007' AS code, 1.50::numeric(5, 2) AS price, 0.1::real AS share";
    fixture.run(&format!("marigraph export --query \"{query}\" --out out --format parquet"));
    let import = "marigraph import out/rows.parquet --format parquet --into d.t --yes";
    fixture.run(import);
    fixture.assert_fails(&format!("truncate -s -1 out/rows.parquet; {import}"), "not Parquet, or is incomplete");
    assert_eq!(
        fixture.query("SELECT pg_typeof(n), pg_typeof(share), * FROM t").await,
        ["smallint|real|1|007|1.50|0.1"]
    );
}

#[tokio::test]
async fn line_protocol_survives_a_round_trip_or_is_refused() {
    let fixture = ImportFixture::start().await;
    fixture.query(SERIES).await;
    fixture.run("marigraph export a.t --out t --format lines; sql -d b -f t/schema.sql");
    // Line protocol has only numbers for times, and one that falls in 1970 is taken for a mistake in the unit.
    fixture.assert_fails("marigraph import t --format lines --into b", "the timestamp falls in 1970");
    fixture
        .query(
            "DELETE FROM a.two WHERE ts = '1970-01-01'; INSERT INTO a.two (ts, v, d) VALUES ('1969-01-01', '', 5e-324)",
        )
        .await;
    fixture.run("marigraph export a.t --out moved --format lines; marigraph import moved --format lines --into b");
    assert_same_rows(&fixture, "tbname, *", "t").await;
    fixture.query(BEYOND_LINES).await;
    fixture.assert_fails("marigraph export a.t --out t --format lines", "cannot express \"\" in tag \"place\"");
    fixture.assert_fails(
        "test ! -e t/2026-03-02.lp; marigraph export a.three --out - --format lines",
        "NaN in column \"d\"",
    );
}

#[tokio::test]
async fn repeated_export_writes_only_missing_slices() {
    let fixture = ImportFixture::start().await;
    fixture.query("CREATE TABLE t (ts TIMESTAMP, v INT) WITH (kind = 'series')").await;
    fixture.assert_prints("marigraph export d.t --out empty", "Exported 0 rows");
    fixture
        .query("INSERT INTO t VALUES ('2026-01-01 05:59:59.999', 1) ('2026-01-01 06:00', 2) ('2026-06-01', 3)")
        .await;
    let export = "marigraph export d.t --out out --per 6h";
    fixture.assert_prints(
        &format!("{export}; ls out"),
        "2026-01-01T0000.csv\n2026-01-01T0600.csv\n2026-06-01T0000.csv\nfiles.txt\nschema.sql",
    );
    fixture.assert_prints(&format!("rm out/*0600.csv; {export}"), "Exported 1 row to 1 file in out.\nKept 2 files");
    assert_eq!(fixture.run("cat out/*0600.csv"), "ts,v\n2026-01-01 06:00:00+00,2");
    fixture.assert_fails("marigraph export d.t --out out", "a different export");
    fixture.assert_fails("marigraph export d.nothing --out other", "does not exist");
    fixture.assert_fails("marigraph export --query 'SELECT w FROM d.t' --out sum", "does not exist");
    fixture.assert_prints("marigraph export --query 'SELECT sum(v) FROM d.t;' --out sum; cat sum/rows.csv", "sum\n6");
    fixture.run("marigraph export --query 'SELECT * FROM generate_series(1, 50000)' --out - | head -1");
}

#[tokio::test]
async fn incomplete_export_is_not_imported() {
    let fixture = ImportFixture::start().await;
    fixture.query("CREATE TABLE t (ts TIMESTAMP, v INT) WITH (kind = 'series')").await;
    fixture.query("CREATE TABLE copied (ts TIMESTAMP, v INT) WITH (kind = 'series')").await;
    fixture.query("INSERT INTO t VALUES ('2026-01-01', 1) ('2026-01-02', 234)").await;
    let export = "marigraph export d.t --out out";
    let import = "marigraph import out --into d.copied";
    for (damage, reason) in [
        ("rm out/*02.csv", "2026-01-02.csv is missing"),
        ("rm out/files.txt", "files.txt is missing"),
        ("truncate -s -2 out/*02.csv", "2026-01-02.csv has 30 bytes instead of 32"),
    ] {
        fixture.assert_fails(&format!("{export}; {damage}; {import}"), reason);
    }
    fixture.assert_fails(export, "2026-01-02.csv has 30 bytes instead of 32");
    fixture.assert_prints("marigraph import out/*01.csv --exact --into d.copied", "1 row");
    fixture.assert_prints(&format!("rm out/*02.csv; {export}; {import}"), "2 rows");
    let export_query = "marigraph export --query 'SELECT * FROM d.t' --out out";
    for (export, damage, reason) in [
        (export, "rm out/schema.sql out/*02.csv", "2026-01-02.csv is missing"),
        (export, "rm out/*02.csv; sed -i 3d out/files.txt", "files.txt is damaged"),
        (export, "truncate -s 0 out/files.txt", "files.txt is damaged"),
        (export, "cp out/*02.csv out/extra.csv", "extra.csv is not part of the export"),
        (export_query, "truncate -s -2 out/rows.csv", "bytes instead of"),
    ] {
        fixture.assert_fails(&format!("rm -r out; {export}; {damage}; {import}"), reason);
    }
}
