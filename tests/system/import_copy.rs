//! Tests the options of COPY FROM for invalid rows, notations and line protocol.

use tests::fixtures::import::{ImportFixture, assert_contains, generate_lines};

async fn start() -> ImportFixture {
    let fixture = ImportFixture::start().await;
    fixture
        .query("CREATE STABLE t (ts TIMESTAMP, s TEXT, v DOUBLE) TAGS (n INT); CREATE TABLE p (at TIMESTAMPTZ)")
        .await;
    fixture
}

/// Runs a COPY in psql, and returns its notices and errors.
fn copy(fixture: &ImportFixture, statement: &str, data: &str) -> String {
    fixture.write("input", data);
    fixture.run(&format!("sql -c \"{statement}\" < input || true"))
}

#[tokio::test]
async fn skipped_rows_leave_no_values_or_tables_behind() {
    let fixture = start().await;
    let data = "a,2026-01-01,lost,x,9\na,2026-01-02,kept,1,1\nb,2026-01-03,,2\nb,,s,2,2\nb,1800-01-01,s,2,2\n\
                c,2026-01-04,lost,3,3,3\nc,2026-01-05,last,,4\n";
    assert_contains(
        &copy(&fixture, "COPY t FROM STDIN (FORMAT csv, ON_ERROR ignore, REJECT_LIMIT 4)", data),
        "REJECT_LIMIT (4)",
    );
    assert_eq!(fixture.query("SELECT count(*) FROM t").await, ["0"]);
    let notices =
        copy(&fixture, "COPY t FROM STDIN (FORMAT csv, ON_ERROR ignore, REJECT_LIMIT 5, LOG_VERBOSITY verbose)", data);
    assert_contains(&notices, "skipping line 3: missing data for column \"n\"");
    assert_contains(&notices, "5 rows were skipped");
    assert_eq!(
        copy(&fixture, "COPY t FROM STDIN (DELIMITER ',', NULL '', ON_ERROR ignore, LOG_VERBOSITY silent)", data),
        ""
    );
    assert_eq!(
        fixture.query("SELECT tbname, ts::date, s, v, n FROM t ORDER BY 1").await,
        ["a|2026-01-02|kept|1|1", "c|2026-01-05|last|∅|4"]
    );
    assert_eq!(fixture.query("SHOW TABLES").await.len(), 3);

    let data = generate_lines(3000, |row| {
        format!("m{},{},s,{},5", row * 7 % 101, 1_772_443_800_000 + row, ["x", "1"][row as usize % 2])
    });
    let notices = copy(&fixture, "COPY t FROM STDIN (FORMAT csv, ON_ERROR ignore, LOG_VERBOSITY verbose)", &data);
    assert_eq!(notices.lines().count(), 1001);
    assert_eq!(fixture.query("SELECT count(*), count(DISTINCT tbname) FROM t WHERE n = 5").await, ["1500|101"]);
}

#[tokio::test]
async fn notations_are_converted_and_tags_name_the_tables() {
    let fixture = start().await;
    let statement = "SET TimeZone = 'Europe/Berlin'; COPY t FROM STDIN (FORMAT csv, DELIMITER ';', SKIP 2, HEADER, \
                     DECIMAL ',', TIME_FORMAT 'DD.MM.YYYY HH24:MI', TABLE_NAMES 'tags')";
    let start = "5\" disks\n\nts;s;v;n\n";
    assert_eq!(copy(&fixture, statement, &format!("{start}01.02.2026 10:30;1,5;1,5;7\n02.02.2026;;-2;07\n")), "");
    assert_contains(&copy(&fixture, statement, &format!("{start}01.02.2026;;1.500;7\n")), "line 4, column v");
    let lines = "COPY DATABASE d FROM STDIN (FORMAT lines, TIME_FORMAT 'epoch s')";
    assert_contains(&copy(&fixture, lines, "t,n=7 v=3 1772443800\nbroken\n"), "Lines written: 1, rejected: 1");
    assert_eq!(
        fixture.query("SELECT * FROM t ORDER BY 1; SELECT count(DISTINCT tbname) FROM t").await,
        ["2026-02-01 09:30:00+00|1,5|1.5|7", "2026-02-01 23:00:00+00|∅|-2|7", "2026-03-02 09:30:00+00|∅|3|7", "1"]
    );
    for (format, text, expected) in [
        ("epoch s", "-1.25", "1969-12-31 23:59:58.75+00"),
        ("epoch us", "1772443800000001", "2026-03-02 09:30:00.000001+00"),
        ("epoch s", "1772443800000", "before the year 10000"),
        ("YYYYMMDD HH24:MI:SS.MS", "20260302 09:30:00.000123", "09:30:00.000123+00"),
        ("DD.MM.YYYY", "01.02.2026 10:30", "unexpected \"10:30\""),
        ("DD.MM.YYYY", "01.02", "no value for \"YYYY\""),
        ("DD.MM.YYYY", "01.02.26", "two digits"),
        ("%d.%m.%Y", "", "invalid time format"),
    ] {
        let errors = copy(&fixture, &format!("COPY p FROM STDIN (TIME_FORMAT '{format}')"), text);
        assert_contains(&(errors + &fixture.query("DELETE FROM p RETURNING at").await.concat()), expected);
    }
}

#[tokio::test]
async fn options_that_cannot_apply_are_rejected() {
    let fixture = start().await;
    fixture.query("CREATE USER guest").await;
    for (statement, expected) in [
        ("COPY t FROM STDIN (REJECT_LIMIT 1)", "requires ON_ERROR"),
        ("COPY t FROM STDIN (ON_ERROR ignore, REJECT_LIMIT 0)", "must be at least 1"),
        ("COPY t FROM STDIN (ON_ERROR skip)", "'stop', 'ignore'"),
        ("COPY t FROM STDIN (SKIP 1, SKIP 2)", "redundant options"),
        ("COPY t FROM STDIN (FORMAT binary, ON_ERROR ignore)", "in BINARY mode"),
        ("COPY t TO STDOUT (DECIMAL ',')", "cannot be used with COPY TO"),
        ("COPY p FROM STDIN (TABLE_NAMES 'tags')", "requires a super table"),
        ("COPY t (ts, v) FROM STDIN (TABLE_NAMES 'tags')", "requires a tag"),
        ("COPY t (tbname, ts, n) FROM STDIN (TABLE_NAMES 'tags')", "with the column tbname"),
        ("COPY t FROM STDIN (FORMAT lines)", "only in COPY DATABASE"),
        ("COPY DATABASE d FROM STDIN", "requires the option"),
        ("COPY DATABASE d FROM STDIN (FORMAT lines, HEADER)", "cannot specify HEADER"),
        ("BEGIN; COPY DATABASE d FROM STDIN (FORMAT lines)", "inside a transaction block"),
        ("SET ROLE guest; COPY DATABASE d FROM STDIN (FORMAT lines)", "permission denied"),
    ] {
        assert_contains(&copy(&fixture, statement, "t,n=1 v=1\n"), expected);
    }
}
