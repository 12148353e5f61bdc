//! Tests time zone rules that come from `tzdata_dir`, and what happens when they change.

use std::path::Path;

use tests::fixtures::statements::{run, wait_for_row};
use tests::{Options, Server, column, free_port, wait_for};

/// Writes a tz database whose release is `test<hours>`, in which Vancouver is always so many hours behind UTC.
fn with_rules(folder: &Path, hours: i32) -> Options {
    let folder = folder.join(format!("rules{hours}"));
    std::fs::create_dir_all(folder.join("America")).expect("a folder");
    std::fs::write(folder.join("tzdata.zi"), format!("# version test{hours}\n")).expect("a file");
    // Version 1 of TZif, with no transitions, one type of local time and four bytes for its name.
    let counts = [0, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
    let zone = [&b"TZif"[..], &[0; 16], &counts, &(-hours * 3600).to_be_bytes(), &[0, 0], b"XST\0"].concat();
    std::fs::write(folder.join("America/Vancouver"), zone).expect("a file");
    Options::default().set(&format!("tzdata_dir={}", folder.display()))
}

#[tokio::test]
async fn dnodes_with_different_rules_raise_an_alert() {
    let folder = tempfile::tempdir().expect("a folder");
    let port = free_port();
    let first = Server::start(&folder.path().join("1"), &with_rules(folder.path(), 3).dnode(port, None)).await;
    let client = first.connect("postgres").await;
    assert_eq!(column(&client, "SELECT tzdata_version()").await, ["test3"]);
    assert_eq!(
        column(&client, "SELECT timestamptz '2026-01-01 00:00 America/Vancouver'").await,
        ["2026-01-01 03:00:00+00"]
    );
    let _second = Server::start(&folder.path().join("2"), &Options::default().dnode(free_port(), Some(port))).await;
    wait_for_row(&client, "SHOW ALERTS", "has the time zone rules").await;
}

#[tokio::test]
async fn damaged_rules_stop_the_start() {
    let folder = tempfile::tempdir().expect("a folder");
    let options = with_rules(folder.path(), 3);
    std::fs::write(folder.path().join("rules3/America/Vancouver"), "TZif").expect("a file");
    let mut server = Server::spawn(&folder.path().join("data"), &options);
    server.wait_for_log("America/Vancouver").await;
    assert!(!server.wait().await.success());
}

#[tokio::test]
async fn a_rollup_counts_each_row_once_when_the_rules_change() {
    for hours in [7, 9] {
        let folder = tempfile::tempdir().expect("a folder");
        let mut server = Server::start(&folder.path().join("data"), &with_rules(folder.path(), 8)).await;
        let client = server.connect("postgres").await;
        for sql in [
            "SET timezone = 'America/Vancouver'",
            "CREATE TABLE m (ts TIMESTAMP, v INT) WITH (kind = 'series')",
            "INSERT INTO m SELECT timestamptz '2026-12-01' + g * interval '1 hour', 1 FROM generate_series(0, 239) g",
            "CREATE MATERIALIZED VIEW days WITH (continuous) AS SELECT date_trunc('day', ts) AS d, count(*) AS n \
             FROM m GROUP BY 1",
            "CREATE MATERIALIZED VIEW chained WITH (continuous) AS SELECT date_trunc('day', d) AS d, sum(n) AS n \
             FROM days GROUP BY 1",
            "CREATE MATERIALIZED VIEW pairs WITH (continuous) AS SELECT _wstart AS d, count(*) AS n \
             FROM m INTERVAL(2d) SLIDING(1d)",
            "CREATE MATERIALIZED VIEW later WITH (continuous) AS SELECT date_trunc('day', d) AS d, sum(n) AS n \
             FROM days GROUP BY 1",
            "REFRESH MATERIALIZED VIEW later",
            "ALTER STREAM later SET (since = '2026-12-08')",
            "ALTER STREAM pairs SET (since = '2026-12-05')",
            "REFRESH MATERIALIZED VIEW chained",
            "ALTER STREAM chained SET (since = '2026-12-05')",
            "ALTER STREAM days SET (since = '2026-12-05')",
        ] {
            run(&client, sql).await;
        }
        server.stop().await;

        let server = Server::start(&folder.path().join("data"), &with_rules(folder.path(), hours)).await;
        let client = server.connect("postgres").await;
        // The four final days keep their bounds, and the fifth makes up for the shift.
        let open = if hours == 7 { "7:23 7:24 7:24 7:24 7:24 7:24 7:1" } else { "9:1 9:24 9:24 9:24 9:24 9:24 9:23" };
        let windows = "SELECT string_agg(extract(hour FROM d) || ':' || n, ' ' ORDER BY d) FROM days";
        wait_for(&client, windows, format!("8:24 8:24 8:24 8:24 {open}")).await;
        run(&client, "REFRESH MATERIALIZED VIEW chained").await;
        assert_eq!(column(&client, "SELECT sum(n) FROM chained").await, ["240"]);
        wait_for_row(&client, "SHOW STREAMS", "across the end of the final windows").await;
        let (since, total) =
            if hours == 7 { ("'2026-12-05 08:00Z')", "240") } else { ("'2026-12-08 08:00Z') FORCE", "239") };
        run(&client, &format!("ALTER STREAM later SET (since = {since}")).await;
        run(&client, "REFRESH MATERIALIZED VIEW later").await;
        assert_eq!(column(&client, "SELECT sum(n) FROM later").await, [total]);
        run(&client, "REFRESH MATERIALIZED VIEW pairs").await;
        assert_eq!(
            column(&client, "SELECT n FROM pairs WHERE d BETWEEN '2026-12-03' AND '2026-12-07'").await,
            ["48"; 4]
        );
    }
}
