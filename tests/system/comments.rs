//! Tests that comments hold no state: neither the names that collectors send, nor the ends of final windows.

use std::process::Command;

use tests::fixtures::http::send_request;
use tests::fixtures::import::{ImportFixture, assert_contains};
use tests::fixtures::pair::{ClusterPair, converged_rows, wait_caught_up};
use tests::fixtures::site::Site;
use tests::fixtures::statements::{query_lines, run, run_each};
use tests::{Options, Server, column, root, wait_for};
use tokio_postgres::Client;

const COMMENTS: &str = "SELECT description FROM pg_description WHERE classoid = 'pg_class'::regclass ORDER BY 1";
const COUNTS: &str = "SELECT count(*), count(DISTINCT tbname) FROM m";

/// A session of three rows from second 10 to 14, which the border at second 11 cuts, and a later one.
const SESSIONS: &str = "CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (site INT);
    INSERT INTO a USING m TAGS (1)
    VALUES (1800000010000, 1), (1800000012000, 1), (1800000014000, 1), (1800000060000, 1)";
const STREAM: &str = "CREATE STREAM s TRIGGER AT_ONCE FILL_HISTORY 1 INTO results AS \
    SELECT _wstart, sum(v) AS total FROM m PARTITION BY tbname SESSION(ts, 5s); REFRESH STREAM s";
const MAKE_FINAL: &str = "ALTER STREAM s SET (since = 1800000011000)";
const DISCARD_ROWS: &str = "DELETE FROM m WHERE ts < 1800000011000; REFRESH STREAM s";
const WINDOW: &str = "last final window: 1800000010000000 to 1800000014000000";
const TOTALS: &str = "SELECT total FROM results ORDER BY 1";
const CHILD_COMMENT: &str = "SELECT coalesce(table_comment, 'none') FROM information_schema.ins_tables \
    WHERE db_name = current_database() AND stable_name = 'results'";

#[track_caller]
fn write_lines(server: &Server, parameters: &str, lines: &str) {
    let (status, answer) = send_request(server, "POST", &format!("/write?precision=s&db={parameters}"), lines).unwrap();
    assert_eq!(status, 204, "{answer}");
}

/// Writes a row whose tag is named like its field, and so is stored under another name.
#[track_caller]
fn write_row(server: &Server, database: &str, number: u32) {
    write_lines(server, database, &format!("m,host=a host=1.5 {}", 1_800_000_000 + number));
}

async fn list_columns(client: &Client, table: &str) -> Vec<String> {
    column(client, &format!("DESCRIBE {table}")).await
}

async fn name_result_table(client: &Client) -> String {
    column(client, "SELECT DISTINCT tbname FROM results").await.remove(0)
}

/// Asserts that the only child of the target has `comment`, and remembers its final window apart from that.
async fn assert_has_window(client: &Client, comment: &str) {
    wait_for(client, CHILD_COMMENT, comment).await;
    let child = name_result_table(client).await;
    assert_contains(&query_lines(client, &format!("SHOW CREATE TABLE `{child}`")).await[0], WINDOW);
}

fn dump(fixture: &ImportFixture) {
    fixture.run(&format!("pg_dump -h 127.0.0.1 -p {} -U root d > dump.sql", fixture.server.port));
}

#[tokio::test]
async fn a_comment_does_not_split_a_series() {
    let fixture = ImportFixture::start().await;
    let client = fixture.server.connect("d").await;
    write_row(&fixture.server, "d", 0);
    run(&client, "COMMENT ON COLUMN m.host_tag IS 'the machine'").await;
    write_row(&fixture.server, "d", 1);
    assert_eq!(list_columns(&client, "m").await, ["_ts", "host", "host_tag"]);
    assert_eq!(column(&client, COMMENTS).await, ["the machine"]);

    run(&client, "ALTER STABLE m RENAME TAG host_tag machine").await;
    write_row(&fixture.server, "d", 2);
    assert_eq!(query_lines(&client, COUNTS).await, ["3|1"]);
    assert_eq!(list_columns(&client, "m").await, ["_ts", "host", "machine"]);

    run_each(&client, "ALTER STABLE m ADD TAG rack TEXT; ALTER STABLE m DROP TAG machine").await;
    write_row(&fixture.server, "d", 3);
    assert_eq!(list_columns(&client, "m").await, ["_ts", "host", "rack", "host_tag"]);
}

#[tokio::test]
async fn sent_names_and_comments_survive_dumps_and_restores() {
    let fixture = ImportFixture::start().await;
    let client = fixture.server.connect("d").await;
    let write = |lines| write_lines(&fixture.server, "d&dots=merged", lines);
    // The dropped column makes a restore renumber the others.
    write("a.b,rack=1 gone=1,v=1 1800000000\na.b,rack=1,host=a host=1.5 1800000001");
    let changes = "ALTER STABLE a_b DROP COLUMN gone; COMMENT ON TABLE a_b IS 'table';
        COMMENT ON COLUMN a_b.host_tag IS 'tag'; BACKUP DATABASE d TO ''";
    run_each(&client, changes).await;
    let shown = query_lines(&client, "SHOW CREATE STABLE a_b").await;
    let names = "host_tag TEXT COMMENT 'original name: host') COMMENT 'original name: a.b'";
    assert_contains(&shown[0], &format!("{names}; COMMENT ON TABLE a_b IS 'table'"));
    dump(&fixture);
    assert_contains(&fixture.run("marigraph export d.a_b --format lines --out -"), ",host=a");

    for (restore, comments) in [
        ("sql -c \"RESTORE TABLE d.a_b FROM ''\"", &["table", "tag"][..]),
        ("sql -v ON_ERROR_STOP=1 -f dump.sql", &["table", "tag"]),
        (&format!("sql -c \"{}\"", shown[0].split_once('|').unwrap().1), &["table"]),
    ] {
        run(&client, "DROP STABLE a_b").await;
        fixture.run(restore);
        write("a.b,rack=1,host=a host=2.5 1800000002");
        assert_eq!(query_lines(&client, "SHOW CREATE STABLE a_b").await, shown, "{restore}");
        assert_eq!(column(&client, COMMENTS).await, comments, "{restore}");
    }
    run(&client, "RESTORE DATABASE d FROM '' AS e").await;
    assert_eq!(query_lines(&fixture.server.connect("e").await, "SHOW CREATE STABLE a_b").await, shown);
}

#[tokio::test]
async fn a_pair_shares_sent_names() {
    let pair = ClusterPair::start(&Options::default()).await;
    let both = pair.link_both_ways("CREATE STABLE m (_ts TIMESTAMP, v DOUBLE) TAGS (rack TEXT)").await;
    // The sites give the new tag different ids.
    pair.run_on_both("stop");
    run(&both[1], "ALTER STABLE m ADD COLUMN w DOUBLE").await;
    write_row(&pair.servers[0], "d", 0);
    pair.run_on_both("restart");
    wait_for(&both[1], "SELECT count(*) FROM m", 1).await;
    run(&both[1], "COMMENT ON COLUMN m.host_tag IS 'the machine'").await;
    wait_for(&both[0], "SELECT count(*) FROM pg_description WHERE description = 'the machine'", 1).await;
    write_row(&pair.servers[0], "d", 1);
    write_row(&pair.servers[1], "d", 2);
    assert_eq!(converged_rows(&both, COUNTS).await, ["3|1"]);
    assert_contains(
        &converged_rows(&both, "SHOW CREATE STABLE m").await[0],
        "host_tag TEXT COMMENT 'original name: host'",
    );
}

#[tokio::test]
async fn only_new_tables_keep_dotted_names_apart() {
    let site = Site::new();
    let released = root().join("tests/data/released/a13666be/open.tar.zst");
    let unpacked = Command::new("tar").args(["--zstd", "-xf"]).arg(released).arg("-C").arg(site.path("")).status();
    assert!(unpacked.unwrap().success());
    let server = site.start("empty", &[]).await;
    run(&server.connect("postgres").await, "RESTORE DATABASE old FROM ''").await;
    let client = server.connect("old").await;
    assert_contains(&query_lines(&client, "SHOW CREATE STABLE cpu_load").await[0], "'original name: cpu.load'");
    assert_eq!(column(&client, COMMENTS).await, [""; 0]);

    let lines = "cpu.load,host=a.example host=1\ndisk_used,host=b.example v=1\ndisk.used,host=c v=1";
    write_lines(&server, "old&table_name_key=host", lines);
    write_lines(&server, "old&table_name_key=host&dots=distinct", "cpu.load,host=d v=1");
    let children = "SELECT regexp_replace(stable_name || ' ' || table_name, '[0-9a-f]{12}', '#') \
        FROM information_schema.ins_tables WHERE db_name = 'old' AND stable_name ~ '^(disk|cpu)' ORDER BY table_name";
    let expected = ["cpu_load a_example", "disk_used b_example_#", "disk_used_# c", "cpu_load_# d"];
    assert_eq!(column(&client, children).await, expected);
    assert_eq!(list_columns(&client, "cpu_load").await, ["_ts", "host", "host_tag"]);
}

#[tokio::test]
async fn the_end_of_a_final_window_is_no_part_of_the_comment() {
    let fixture = ImportFixture::start().await;
    let client = fixture.server.connect("d").await;
    run_each(&client, &[SESSIONS, STREAM, MAKE_FINAL].join(";")).await;
    assert_eq!(column(&client, CHILD_COMMENT).await, ["none"]);
    let child = name_result_table(&client).await;
    run_each(&client, &format!("DROP STREAM s; ALTER TABLE `{child}` COMMENT 'mine'; {STREAM}")).await;
    run_each(&client, &format!("{DISCARD_ROWS}; BACKUP DATABASE d TO ''")).await;
    assert_eq!(column(&client, TOTALS).await, ["1", "3"]);
    dump(&fixture);

    for restore in [
        "sql -c \"RESTORE TABLE d.m FROM ''\" -c \"RESTORE TABLE d.results FROM ''\"",
        "sql -v ON_ERROR_STOP=1 -f dump.sql",
    ] {
        run_each(&client, "DROP STREAM s; DROP STABLE results; DROP STABLE m").await;
        fixture.run(restore);
        assert_has_window(&client, "mine").await;
        run_each(&client, STREAM).await;
        assert_eq!(column(&client, TOTALS).await, ["1", "3"], "{restore}");
    }
    run(&client, "RESTORE DATABASE d FROM '' AS e").await;
    assert_has_window(&fixture.server.connect("e").await, "mine").await;
}

#[tokio::test]
async fn a_stream_moves_its_ends_out_of_old_comments() {
    let fixture = ImportFixture::start().await;
    let client = fixture.server.connect("d").await;
    run_each(&client, &[SESSIONS, STREAM, "DROP STREAM s"].join(";")).await;
    let child = name_result_table(&client).await;
    run_each(&client, &format!("ALTER TABLE `{child}` COMMENT 'mine {WINDOW}'; {STREAM}")).await;
    assert_has_window(&client, "mine").await;
}

#[tokio::test]
async fn a_pair_carries_and_verifies_the_ends_of_final_windows() {
    let pair = ClusterPair::start(&Options::default()).await;
    let both = pair.link_both_ways("SELECT 1").await;
    run_each(&both[0], &[SESSIONS, STREAM].join(";")).await;
    wait_caught_up(&both).await;
    run(&both[0], MAKE_FINAL).await;
    wait_caught_up(&both).await;
    assert_has_window(&both[1], "none").await;
    pair.run_cli(1, "verify");
    run_each(&both[0], DISCARD_ROWS).await;
    assert_eq!(converged_rows(&both, TOTALS).await, ["1", "3"]);
}
