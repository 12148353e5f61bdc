//! Tests `marigraph import`: proposals, the check of whole files, error files, resuming and line protocol.

use tests::fixtures::import::{ImportFixture, generate_lines};

const START: u64 = 1_772_443_800;
/// With a field of [`WIDTH`] bytes, this many rows are longer than the sample and than a chunk of 1 MiB.
const ROWS: u64 = 2400;
const WIDTH: usize = 500;

#[tokio::test]
async fn new_database_and_table_fit_the_file() {
    let fixture = ImportFixture::start().await;
    let rows =
        generate_lines(4, |row| format!("1999-07-0{} 12:00:00.000001,{},0123{row},1.{row}", 1 + row / 2, row % 2));
    fixture.write("in.csv", format!("When,Sensor ID,Zip,\"a\"\"); DROP\"\n{rows}"));
    fixture.assert_fails("marigraph import in.csv --into old.t", "Pass --yes");
    fixture.assert_fails("marigraph import in.csv --into t", "write DATABASE.TABLE");
    fixture.assert_prints(
        "marigraph import in.csv --into old.t --dry-run --tags zip --text a_drop",
        "a_drop TEXT) TAGS (zip TEXT)",
    );
    fixture.assert_prints(
        "gzip < in.csv | marigraph import - --into old.t --yes --timezone Europe/Berlin",
        "old PRECISION 'mixed' KEEP 36500;\n\
         CREATE STABLE IF NOT EXISTS old.t (\"when\" TIMESTAMP, zip TEXT, a_drop DOUBLE) TAGS (sensor_id BIGINT);",
    );
    assert_eq!(
        fixture.query("SELECT * FROM old.t WHERE a_drop = 1.1").await,
        ["1999-07-01 10:00:00.000001+00|01231|1.1|1"]
    );
    fixture.query("CREATE DATABASE coarse PRECISION 'ms' VGROUPS 1").await;
    fixture.assert_fails("marigraph import in.csv --into coarse.t --yes", "--accept 'rounding'");
    fixture.run("marigraph import in.csv --into d.t --yes --accept rounding");
    fixture.write("in.csv", "2026-10-25 02:30,x,2.5,7\n");
    let import = "marigraph import in.csv --into d.t --timezone Europe/Berlin";
    fixture.assert_fails(import, "line 1 is in an hour that daylight saving time repeats");
    fixture.run(&format!("{import} --accept clock-changes"));
    assert_eq!(fixture.query("SELECT * FROM t WHERE sensor_id = 7").await, ["2026-10-25 01:30:00+00|x|2.5|7"]);
}

#[tokio::test]
async fn new_database_keeps_microseconds_after_a_file_of_seconds() {
    let fixture = ImportFixture::start().await;
    fixture.write("in.csv", "ts,v\n2026-01-06 00:00:00,1\n");
    fixture.assert_prints("marigraph import in.csv --into fresh.t --yes", "IF NOT EXISTS fresh KEEP 36500;");
    fixture.query("INSERT INTO fresh.t VALUES ('2026-01-06 00:00:00.0001', 2)").await;
    assert_eq!(fixture.query("SELECT v FROM fresh.t ORDER BY ts").await, ["1", "2"]);
}

#[tokio::test]
async fn every_type_that_rounds_needs_consent() {
    let fixture = ImportFixture::start().await;
    let cases = [
        ("timestamptz(3)", "2026-01-06 00:00:00.123", "2026-01-06 00:00:00.1236"),
        ("timestamp(0)", "2026-01-06 00:00:01.000", "2026-01-06 00:00:00.5"),
        ("time(0)", "10:00:01", "10:00:00.5"),
        ("interval(0)", "1 day 2 seconds", "1.5 seconds"),
        ("interval", "1.000001 seconds", "1.0000001 seconds"),
        ("interval day", "5", "1 day 02:00"),
        ("numeric(4,1)[]", "{1.50,NULL}", "{1.5,1.25}"),
        ("real[]", "{0.1,NaN}", "{16777217}"),
        ("timestamptz(0)[]", "{2026-01-06 00:00:01}", "{2026-01-06 00:00:00.5}"),
    ];
    for (index, (data_type, kept, rounded)) in cases.into_iter().enumerate() {
        fixture.query(&format!("CREATE TABLE t{index} (x {data_type}, v int)")).await;
        fixture.write("kept.csv", format!("x,v\n\"{kept}\",1\n"));
        fixture.write("rounded.csv", format!("x,v\n\"{rounded}\",1\n"));
        let import = format!("marigraph import --into d.t{index}");
        fixture.assert_prints(&format!("{import} kept.csv"), "Imported 1 row");
        fixture.assert_fails(&format!("{import} rounded.csv"), "--accept 'rounding'");
        fixture.assert_fails(&format!("{import} rounded.csv --exact"), "--accept 'rounding'");
        fixture.assert_prints(&format!("{import} rounded.csv --accept rounding"), "Imported 1 row");
    }
}

#[tokio::test]
async fn rows_after_the_sample_decide_types_and_dates() {
    let fixture = ImportFixture::start().await;
    let rows = generate_lines(ROWS, |row| format!("01/02/2026 00:{:02}:{:02},1,{row:x>WIDTH$}", row / 60, row % 60));
    fixture.write("in.csv", format!("ts,v,note\n{rows}13/02/2026 00:00:00,0.5,last\n"));
    fixture.run("marigraph import in.csv --into d.t --yes");
    assert_eq!(fixture.query("SELECT first(ts), sum(v) FROM t").await, ["2026-02-01 00:00:00+00|2400.5"]);
}

#[tokio::test]
async fn rows_after_the_sample_are_neither_changed_nor_guessed() {
    let fixture = ImportFixture::start().await;
    let start = format!("ts,zip,note\n{}", generate_lines(ROWS, |row| format!("{},1,{row:x>WIDTH$}", START + row)));
    fixture.write("in.csv", [start.as_bytes(), b"1772400000,007,Plze\xf2\n"].concat());
    let import = "marigraph import in.csv --into d.t --yes";
    fixture.assert_fails(import, "line 2402: the line is not valid in the file's encoding; name the encoding with");
    fixture.run(&format!("{import} --encoding windows-1250"));
    assert_eq!(fixture.query("SELECT zip, note FROM t ORDER BY ts LIMIT 1").await, ["007|Plzeň"]);
}

#[tokio::test]
async fn replaced_rows_are_reported_before_anything_is_written() {
    let fixture = ImportFixture::start().await;
    let rows = generate_lines(ROWS, |row| format!("{},{row:x>WIDTH$}", START + row));
    fixture.write("in.csv", format!("ts,note\n{rows}{START},last\n"));
    let message = "1 row would be replaced by later ones: line 2402 has the same time and tags as line 2;";
    fixture.assert_fails("marigraph import in.csv --into d.t --yes", message);
    assert!(fixture.query("SHOW TABLES").await.is_empty());
    fixture.assert_prints("marigraph import in.csv --into d.t --yes --duplicates replace", "of which 1 replaced");
    fixture.run("marigraph import in.csv --into d.plain --yes --duplicates keep");
    assert_eq!(
        fixture.query("SELECT count(*), first(note) FROM t; SELECT count(*) FROM plain").await,
        ["2400|last", "2401"]
    );
    fixture.assert_fails("marigraph import in.csv --into d.t --duplicates keep", "needs a plain table");
    fixture.assert_fails(
        "head -2 in.csv | tee a.csv > b.csv; marigraph import a.csv b.csv --into d.t",
        "line 2 of b.csv has the same time and tags as line 2 of a.csv",
    );
}

#[tokio::test]
async fn invalid_lines_go_to_the_error_file() {
    let fixture = ImportFixture::start().await;
    fixture.query("CREATE TABLE t (id SERIAL PRIMARY KEY, n SMALLINT NOT NULL, s VARCHAR(3))").await;
    fixture.write("in.csv", "n,s\n1,a\n2,\"too\nlong\"\n 99999 ,b\n3,c\n,d");
    fixture.assert_fails(
        "marigraph import in.csv --into d.t --max-errors 2",
        "line 7: column \"n\": the value is missing",
    );
    fixture.assert_fails("marigraph import in.csv --into d.t --errors ./in.csv", "would overwrite the input");
    fixture.assert_prints(
        "marigraph import in.csv --into d.t --max-errors 3 --errors bad.csv",
        "skipping 3 invalid lines",
    );
    assert_eq!(fixture.run("cat bad.csv"), "n,s\n2,\"too\nlong\"\n 99999 ,b\n,d");
    assert_eq!(fixture.query("SELECT * FROM t ORDER BY 1").await, ["1|1|a", "2|3|c"]);
}

#[tokio::test]
async fn interrupted_import_resumes_unless_the_file_has_changed() {
    let fixture = ImportFixture::start().await;
    fixture.query("CREATE STABLE t (ts TIMESTAMP, note TEXT) TAGS (n INT); CREATE TABLE a USING t TAGS (1)").await;
    let rows = generate_lines(ROWS, |row| format!("a,{},\"\n{row:x>WIDTH$}\"", START + row));
    fixture.write("in.csv", format!("tbname,ts,note\n{rows}b,{START},last\n"));
    let import = "marigraph import in.csv --into d.t --chunk-mib 1";
    fixture.assert_fails(import, "Run the same command again");
    fixture.query("DELETE FROM t").await;
    fixture.assert_fails(import, "Run the same command again");
    assert_ne!(fixture.query("SELECT count(*) FROM t; DELETE FROM t").await, ["0"]);
    let import = format!("{import} --resume");
    fixture.assert_fails(&format!("echo >> in.csv; {import}"), "Run the same command again");
    let written: u64 =
        fixture.query("CREATE TABLE b USING t TAGS (2); SELECT count(*) FROM t").await[0].parse().unwrap();
    assert!(written > 0);
    fixture
        .assert_prints(&format!("{import}; test ! -e in.csv.import"), &format!("Imported {} rows", ROWS + 1 - written));
    assert_eq!(fixture.query("SELECT count(*) FROM t").await, ["2401"]);
}

#[tokio::test]
async fn line_protocol_is_checked_and_resumed() {
    let fixture = ImportFixture::start().await;
    let lines = generate_lines(ROWS, |row| format!("m,host=a v=1,s=\"\n{row:x>WIDTH$}\" {}", START + row));
    let conflicts = generate_lines(12, |row| format!("m,host=a v=\"{row}\" {START}"));
    fixture.write("in.lp", format!("broken\n{lines}{conflicts}"));
    let import = "marigraph import in.lp --format lines --into fresh --yes --chunk-mib 1 --errors bad.lp";
    fixture.assert_fails(import, "line 1: missing fields");
    fixture.assert_fails(&format!("{import} --max-errors 1"), "line 2: the timestamp is in 1970");
    fixture.assert_fails(&format!("{import} --max-errors 1 --time-format 'epoch s'"), "line 4802: field type conflict");
    fixture.assert_prints(&format!("{import} --resume --max-errors 13 --time-format 'epoch s'"), "resuming after line");
    assert_eq!(fixture.run("cat bad.lp"), format!("broken\n{}", conflicts.trim_end()));
    assert_eq!(fixture.query("SELECT count(*), first(_ts) FROM fresh.m").await, ["2400|2026-03-02 09:30:00+00"]);
}

#[tokio::test]
async fn signs_are_kept_and_changed_values_need_consent() {
    let fixture = ImportFixture::start().await;
    let import = "marigraph import in.csv --into d.t --yes";
    fixture
        .query(r#"CREATE TABLE t (ts TIMESTAMP, "a+" FLOAT, "a-" DECIMAL(5,2), s TEXT) WITH (kind = 'series')"#)
        .await;
    fixture.write("in.csv", "ts,A-\n2026-03-13 10:00 GMT+02:00,5\n");
    fixture.run(import);
    assert_eq!(fixture.query("SELECT * FROM t").await, ["2026-03-13 08:00:00+00|∅|5.00|∅"]);
    for (header, value, option, answer) in [
        ("ts,A+", "16777217", "--accept", "rounding"),
        ("ts,A-", "1.2345", "--accept", "rounding"),
        ("ts,A-", "007", "--accept", "leading-zeros"),
        ("ts,s", "PM", "--accept", "separate-pm"),
        ("time GMT-05:00,A+", "1", "--timezone", "-05:00"),
    ] {
        fixture.query("DELETE FROM t").await;
        fixture.write("in.csv", format!("{header}\n2026-03-13 10:00,{value}\n"));
        fixture.assert_fails(import, &format!("{option} '{answer}'"));
        assert_eq!(fixture.query("SELECT count(*) FROM t").await, ["0"]);
        fixture.assert_prints(&format!("{import} {option} {answer}"), "Imported 1 row");
    }
    assert_eq!(fixture.query("SELECT ts FROM t").await, ["2026-03-13 15:00:00+00"]);
    fixture.assert_fails("printf 'ts,a-\\n2026-03-13,1.234' | marigraph import - --into d.t --exact", "is rounded");
    fixture.write("in.csv", "ts,A-\n2026-03-13 10:00 IST,5\n");
    fixture.assert_fails(import, "IST is ambiguous");
    fixture.write("in.csv", "ts,x (%),x ($)\n2026-03-13,1,2\n");
    fixture.run("marigraph import in.csv --into d.u --yes");
    fixture.assert_fails("marigraph import in.csv --into d.u", "--accept 'column-order'");
}

#[tokio::test]
async fn each_numeric_column_has_its_own_range() {
    let fixture = ImportFixture::start().await;
    fixture.query("CREATE TABLE t (wide numeric, narrow numeric(38, 20))").await;
    fixture.write("in.csv", "wide,narrow\n100000000000000000000,1\n1,100000000000000000000\n");
    fixture.assert_fails("marigraph import in.csv --into d.t --duplicates replace", "needs a time series");
    fixture.run("marigraph import in.csv --into d.t --max-errors 1");
    assert_eq!(fixture.query("SELECT * FROM t").await, ["100000000000000000000|1.00000000000000000000"]);
}

#[tokio::test]
async fn versions_stay_text() {
    let fixture = ImportFixture::start().await;
    fixture.write("in.csv", "ts,App Version,price\n2026-03-13 10:00,1.1,1.1\n2026-03-13 11:00,1.10,1.10\n");
    fixture.run("marigraph import in.csv --into d.t --yes");
    assert_eq!(fixture.query("SELECT app_version, price FROM t ORDER BY ts").await, ["1.1|1.1", "1.10|1.1"]);
}
