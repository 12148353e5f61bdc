//! Tests files whose import or export could lose rows or shift times unnoticed.

use tests::fixtures::import::{ImportFixture, assert_contains};

/// Imports a file into a new table `t`, and returns what the command printed.
#[track_caller]
fn import(fixture: &ImportFixture, text: &str, options: &str) -> String {
    fixture.write("t.csv", text);
    fixture.run(&format!("sql -c 'DROP TABLE IF EXISTS t'; marigraph import t.csv --into d.t --yes {options}"))
}

#[tokio::test]
async fn keys_are_the_times_that_the_file_means() {
    let fixture = ImportFixture::start().await;
    let one = "at,v\n2026-05-04 12:00,1";
    for (text, options, expected) in [
        (one, "--timezone GMT-03:00", "15:00"),
        (one, "--timezone UTC+8", "04:00"),
        ("Date;Time;v\n13/03/2026;18.00.00;1\n13/03/2026;19.00.00;2", "", "18:00 19:00"),
        ("Date;Time;v\n13/03/2026;0800;1\n13/03/2026;1230;2", "", "08:00 12:30"),
        ("at,v\n2026-05-04T04:00-05:00,1\n2026-05-05T04:00-05:00,2", "", "09:00 09:00"),
        ("day,at,v\n2026-05-04,14:00-22:00,1\n2026-05-04,22:00-06:00,2", "", "14:00 22:00"),
        ("day,open,v\n2026-05-04,08:00-18:00,1\n2026-05-05,09:00-17:00,2", "", "00:00 00:00"),
        (
            "at,v\n2026-10-25 01:30,3\n2026-10-25 01:00,2\n2026-10-25 00:30,1",
            "--timezone Europe/London --accept clock-changes",
            "23:30 01:00 01:30",
        ),
        (
            "at,v\n2026-10-25 00:50,1\n2026-10-25 01:10,3\n2026-10-25 01:09,2\n2026-10-25 01:50,4\n2026-10-25 01:11,5",
            "--timezone Europe/London",
            "23:50 00:09 00:10 00:50 01:11",
        ),
        ("day,period,v\n2026-05-04,06:00-07:00,1\n2026-05-04,07:00-08:00,2", "", "06:00 07:00"),
        ("time;date;v\n06:15;2026-05-04;1\n06:30;2026-05-04;2", "", "06:15 06:30"),
        ("at,v\n'2026-05-04 06:00',1\n'2026-05-04 07:00',NULL", "", "06:00 07:00"),
        ("_start,_time,v\n2026-05-01 00:00,2026-05-04 06:00,1\n2026-05-01 00:00,2026-05-04 07:00,2", "", "06:00 07:00"),
        (
            "at,v\n2026-11-01 00:00,1\n2026-11-01 01:00,2\n2026-11-01 01:00,3\n2026-11-01 02:00,4",
            "--timezone America/New_York",
            "04:00 05:00 06:00 07:00",
        ),
        (
            "at,v\n2026-11-01 02:00,4\n2026-11-01 01:00,3\n2026-11-01 01:00,2\n2026-11-01 00:00,1",
            "--timezone America/New_York",
            "04:00 05:00 06:00 07:00",
        ),
    ] {
        import(&fixture, text, options);
        assert_eq!(
            fixture.query("SELECT to_char(_rowts, 'HH24:MI') FROM t ORDER BY v").await.join(" "),
            expected,
            "{text}"
        );
    }
    fixture.assert_fails("marigraph import t.csv --into d.t --timezone IST", "ambiguous");
}

/// Returns a file whose rows have these times on the day on which Europe's clocks were set back. `v` numbers the rows.
fn list_autumn_times(times: &str) -> String {
    let rows = times.split(' ').enumerate().map(|(row, time)| format!("2025-10-26 {time},{row}\n"));
    format!("at,v\n{}", rows.collect::<String>())
}

#[tokio::test]
async fn repeated_hour_is_placed_in_every_kind_of_table() {
    let fixture = ImportFixture::start().await;
    for (times, expected) in [
        ("01:30 02:00 02:30 02:00 02:30 03:00", "23:30 00:00 00:30 01:00 01:30 02:00"),
        ("01:30 02:00 02:00 02:30 02:30 03:00", "23:30 00:00 01:00 00:30 01:30 02:00"),
        ("02:00 02:00 02:30 02:30", "00:00 01:00 00:30 01:30"),
        ("03:00 02:30 02:30 02:00 02:00 01:30", "02:00 01:30 00:30 01:00 00:00 23:30"),
    ] {
        fixture.write("new.csv", list_autumn_times(times));
        fixture.assert_fails("marigraph import new.csv --into d.new --yes", "name its time zone with --timezone");
        for kind in ["", "--duplicates keep"] {
            import(&fixture, &list_autumn_times(times), &format!("--timezone Europe/Brussels {kind}"));
            assert_eq!(fixture.query("SELECT to_char(at, 'HH24:MI') FROM t ORDER BY v").await.join(" "), expected);
        }
    }

    let rows =
        ["26,01:00,02:00", "26,02:00,02:00", "26,02:00,03:00", "26,03:00,04:00", "27,01:00,02:00", "27,02:00,03:00"];
    let rows = rows.map(|row| format!("2025-10-{row},{},1\n", if row.starts_with("26") { "Sun" } else { "Mon" }));
    let printed = import(&fixture, &format!("date,time,until,day,v\n{}", rows.concat()), "--timezone Europe/Brussels");
    assert!(!printed.contains("TAGS"), "{printed}");
    assert_eq!(fixture.query("SELECT until FROM t WHERE date = '2025-10-26 00:00Z'").await, ["02:00"]);
}

#[tokio::test]
async fn times_that_the_rows_cannot_place_need_consent() {
    let fixture = ImportFixture::start().await;
    let files = [
        "01:00 02:00 03:00",
        "01:30 02:00 02:00 02:30 03:00",
        "01:00 01:00 02:00 02:00 03:00 03:00",
        "01:50 02:50 05:00 02:05 03:00",
        "04:00 02:00 02:15 02:30 03:00",
    ];
    for text in files.map(list_autumn_times).into_iter().chain(["at,v\n2025-03-30 02:30,1".to_owned()]) {
        fixture.write("t.csv", text);
        let import = "marigraph import t.csv --into d.t --yes --timezone Europe/Brussels --duplicates keep";
        fixture.assert_fails(import, "--accept 'clock-changes'");
    }
}

#[tokio::test]
async fn zone_outside_the_times_is_asked_about() {
    let fixture = ImportFixture::start().await;
    for (text, zone) in [
        ("Time (CEST),v\n2026-05-04 12:00,1", "CEST"),
        ("Logger 7 (GMT+2)\n\nat,v\n2026-05-04 12:00,1", "+02:00"),
        ("at,tz,v\n2026-05-04 12:00,Europe/Oslo,1", "Europe/Oslo"),
    ] {
        fixture.write("new.csv", text);
        fixture.assert_fails("marigraph import new.csv --into d.new --yes", &format!("--timezone '{zone}'"));
        import(&fixture, text, &format!("--timezone {zone}"));
        assert_eq!(fixture.query("SELECT _rowts FROM t").await, ["2026-05-04 10:00:00+00"]);
    }
    for text in ["Time (CEST),v\n2026-05-04 12:00+02,1", "Tot,tz,v\n2026-05-04 10:00,UTC,1"] {
        import(&fixture, text, "");
        assert_eq!(fixture.query("SELECT _rowts FROM t").await, ["2026-05-04 10:00:00+00"]);
    }
}

#[tokio::test]
async fn what_is_skipped_or_replaced_is_reported() {
    let fixture = ImportFixture::start().await;
    let race = "runner,time,date\nA,03:10:05,2026-05-04";
    assert_contains(&import(&fixture, race, ""), "add --text time");
    import(&fixture, race, "--text time");
    assert_eq!(fixture.query("SELECT time FROM t").await, ["03:10:05"]);
    let rows = (1..7).map(|day| format!("2026-05-0{day} 12:00,1,2,3")).collect::<Vec<_>>().join("\n");
    let printed = import(&fixture, &format!("at,a\n2026-04-01 12:00,1\n\nat,a,b,c\n{rows}"), "--accept title-rows");
    assert!(printed.contains("line 2 looks like a row") && !printed.contains("replaced"), "{printed}");
    fixture.assert_fails("marigraph import t.csv --into d.t --yes", "--accept 'title-rows'");
    fixture.assert_prints("marigraph import t.csv --into d.t --accept title-rows", "replaced 6 stored rows");
}

#[tokio::test]
async fn codes_stay_text_and_states_stay_columns() {
    let fixture = ImportFixture::start().await;
    import(
        &fixture,
        "at,id,height,wind\n2026-05-04 06:00,7E10,1.5,\"+0130,1\"\n2026-05-04 07:00,12E4,1.5,\"-0090,4\"",
        "",
    );
    assert_eq!(fixture.query("SELECT id, wind FROM t ORDER BY at").await, ["7E10|+0130,1", "12E4|-0090,4"]);
    import(&fixture, "at,v,status\n2026-05-01,1,final\n2026-05-02,2,final\n2026-05-03,3,draft\n2026-05-04,4,draft", "");
    fixture.run("sed -i s/draft/final/ t.csv; marigraph import t.csv --into d.t --yes");
    assert_eq!(fixture.query("SELECT count(*), min(status) FROM t").await, ["4|final"]);
    assert_contains(
        &import(&fixture, "at,v,state\n2026-05-01,1,TX\n2026-05-02,2,TX\n2026-05-03,3,CA\n2026-05-04,4,CA", ""),
        "TAGS",
    );
}

#[tokio::test]
async fn retention_policies_of_influxdb_are_not_merged() {
    let fixture = ImportFixture::start().await;
    let part = |policy, value| {
        format!("# CONTEXT-DATABASE:x\n# CONTEXT-RETENTION-POLICY:{policy}\nm v={value} 1777900000000000000\n")
    };
    fixture
        .write("x.lp", format!("# DDL\nCREATE DATABASE x WITH NAME raw\n# DML\n{}{}", part("raw", 1), part("mean", 2)));
    fixture.assert_fails("marigraph import x.lp --format lines --into d", "--context");
    fixture.run("marigraph import x.lp --format lines --into d --context x/raw");
    assert_eq!(fixture.query("SELECT v FROM m").await, ["1"]);
}

#[tokio::test]
async fn a_repeated_export_has_all_rows_names_and_types() {
    let fixture = ImportFixture::start().await;
    fixture.query("CREATE STABLE t (ts TIMESTAMP, v INT) TAGS (k INT)").await;
    for name in ["a.b", "a_b"] {
        fixture.query(&format!("INSERT INTO \"{name}\" USING t TAGS (1) VALUES ('2026-05-04', 1)")).await;
        fixture.run("marigraph export d.t --out csv; marigraph export d.t --out lines --format lines");
    }
    for source in ["csv --into d.t", "lines --format lines --into d"] {
        fixture.run(&format!("sql -c 'DROP TABLE t' -f csv/schema.sql; marigraph import {source}"));
        assert_eq!(fixture.query("SELECT tbname, v FROM t ORDER BY 1").await, ["a.b|1", "a_b|1"]);
    }
    fixture.run("sql -c \"BACKUP DATABASE d TO ''\" -c 'DROP TABLE t' -c \"RESTORE TABLE t FROM ''\"");
    fixture.query("DELETE FROM a_b; INSERT INTO a_b VALUES ('2026-05-04 01:00', 2)").await;
    fixture.assert_prints("marigraph export d.t --out csv", "2026-05-04.csv.old1");
    fixture.assert_prints("grep -c ' 00:00' csv/2026-05-04.csv.old1", "2");
    fixture.query("DELETE FROM a_b; CREATE TABLE p (id int, at timestamp)").await;
    fixture.assert_prints("marigraph export d.t --out csv", "has more rows");
    fixture.assert_prints("sql -c 'DELETE FROM t'; marigraph export d.t --out csv", "has more rows");
    fixture.assert_prints("marigraph import csv --into d.t", "Imported 2 rows");
    fixture.query("DELETE FROM t; INSERT INTO a_b VALUES ('2026-05-04 02:00', 3)").await;
    fixture.assert_prints("marigraph export d.t --out csv; cat csv/2026-05-04.csv", "02:00");
    fixture.assert_prints("grep -c ' 0[01]:00' csv/2026-05-04.csv.old2", "2");
    fixture.assert_prints(
        "marigraph export d.p --out p; sql -c 'DROP TABLE p' -f p/schema.sql -c '\\d p'",
        "without time zone",
    );
}

#[tokio::test]
async fn doubts_name_the_option_that_settles_them() {
    let fixture = ImportFixture::start().await;
    for (text, option, row) in [
        ("serviced,seen,v\n2025-04-01,2026-02-02 09:30,1", "--time-column seen", "2026-02-02 09:30:00+00|2025-04-01|1"),
        ("s,day\n1770000000,2025-04-01", "--time-column s", "2026-02-02 02:40:00+00|2025-04-01"),
        ("date,local_hour,v\n2026-03-13,7,1", "--time-of-day local_hour", "2026-03-13 07:00:00+00|1"),
        ("ts,side\n1770000000000,'east'", r"--quote \'", "2026-02-02 02:40:00+00|east"),
    ] {
        assert_contains(&import(&fixture, text, ""), option);
        assert!(!import(&fixture, text, option).contains("warning"), "{text}");
        assert_eq!(fixture.query("SELECT * FROM t").await, [row]);
    }
    assert_contains(&import(&fixture, r#"{"at": "2026-01-01", "v": "10.25"}"#, ""), "numbers are strings");
    assert_contains(&import(&fixture, "# note\n{\"v\": 0.5}\n{\"v\": \"nan\"}", "--comment '#'"), "v DOUBLE");
    for (text, cause) in [
        ("[\n {\n  \"v\": 1\n }\n]", "JSON"),
        ("# note\n{\"v\": 1}", "JSON"),
        ("a,b\n1,2,3\n2,3,4", "--header"),
        ("date,hour,v\n2026-03-13,1,1\n2026-03-13,2,2", "--time-of-day hour"),
    ] {
        fixture.write("bad.csv", text);
        fixture.assert_fails("marigraph import bad.csv --into d.bad --yes", cause);
    }
    fixture.write("bad.csv", "at,v,k\n2026-01-01,1,\"\"");
    fixture.assert_fails("marigraph import bad.csv --into d.bad --yes --tags k", "--accept 'empty-tags'");
    fixture.assert_fails("marigraph import bad.csv --into d.bad --yes --time-of-day at", "cannot be applied");
    fixture.write("bad.csv", "date,t,v\n2026-03-13,15,1\n2026-03-13,1015,2");
    fixture.assert_fails("marigraph import bad.csv --into d.bad --yes --time-of-day t", "mix hours");
    fixture.write("clock.csv", "t\n23:59:59.999999999");
    fixture.assert_fails("sql -c 'CREATE TABLE c (t time)'; marigraph import clock.csv --into d.c", "rounded");
}

#[tokio::test]
async fn lines_lose_digits_only_with_consent() {
    let fixture = ImportFixture::start().await;
    fixture.write("x.lp", "m v=1 1773360000000000000\nm v=2 1773360001000000001\n");
    fixture.assert_fails("marigraph import x.lp --format lines --into d", "1773360001000000001 ns has more digits");
    fixture.assert_prints("marigraph import x.lp --format lines --into d --accept rounding", "Imported 2 lines");
}

#[tokio::test]
async fn dotted_measurements_stay_apart() {
    let fixture = ImportFixture::start().await;
    fixture.write("x.lp", "a.b v=1 1773360000000000000\na_b v=2 1773360000000000000\n");
    fixture.run("marigraph import x.lp --format lines --into d");
    assert_eq!(fixture.query("SHOW STABLES").await.len(), 2);
}
