//! Tests the default precision, which stores microseconds while numbers count milliseconds, and times that would merge.

use tests::fixtures::http::send_request;
use tests::fixtures::import::ImportFixture;
use tests::fixtures::statements::{query_lines, run, run_each};
use tests::{column, sqlstate};
use tokio_postgres::Client;

/// Writes times as numbers in every way.
const NUMBERS: &str = "CREATE STABLE m (ts timestamptz, v int, seen timestamptz) TAGS (built timestamptz);
    INSERT INTO a USING m TAGS (1600000000000)
        VALUES (1700000000000, 1, 1700000000001) ('1700000000010', 2, '1700000000011');
    INSERT INTO a VALUES (1700000000000 + 1s, 3, NULL), (1700000000000 + 1010, 4, 1700000000000 + 5);
    INSERT INTO a SELECT 1700000002000 + n, n, 1700000000000 + n FROM generate_series(5::bigint, 6) n;
    UPDATE a SET seen = 1700000000007 WHERE ts = 1700000002006;
    DELETE FROM a WHERE ts = 1700000002005";

const QUERIES: [&str; 14] = [
    "SELECT last(seen) FROM a WHERE ts >= 1700000000000 AND ts < 1700000005000 INTERVAL(1s) FILL(VALUE, 1700000000123)",
    "SELECT x.v, y.v FROM a x LEFT WINDOW JOIN a y WINDOW_OFFSET(-10, 10) ORDER BY 1, 2",
    "SELECT ts, v, seen, built FROM m ORDER BY ts",
    "SELECT ts::bigint, seen::bigint, built::bigint, ts + 1, ts - 1000 FROM m ORDER BY ts",
    "SELECT v FROM m WHERE ts > 1700000000000 AND ts <= '1700000001000' AND built = 1600000000000 ORDER BY ts",
    "SELECT v FROM m WHERE ts IN (1700000000010, 1700000001010) OR seen = 1700000000007 ORDER BY ts",
    "SELECT _wstart, _wduration, count(*) FROM m INTERVAL(1000, 5) SLIDING(500) ORDER BY 1",
    "SELECT _wstart, _wduration, count(*) FROM a SESSION(ts, 10) ORDER BY 1",
    "SELECT _irowts, interp(v) FROM a RANGE(1700000000000, 1700000001000) EVERY(500) FILL(PREV)",
    "SELECT spread(ts), elapsed(ts), round(elapsed(ts, 1s), 6), twa(v) FROM a",
    "SELECT diff(ts), timediff(ts, seen) FROM a",
    "SELECT stateduration(v, 'GT', 1) FROM a",
    "SELECT to_iso8601(ts, '+00'), timetruncate(ts, 1s), to_unixtimestamp('2023-11-14 22:13:20+00') FROM a ORDER BY ts",
    "SELECT _qstart, _qend, _qduration FROM a WHERE ts BETWEEN 1700000000000 AND 1700000000009",
];

async fn create_database(fixture: &ImportFixture, name: &str, options: &str) -> Client {
    run(&fixture.server.connect("postgres").await, &format!("CREATE DATABASE {name} VGROUPS 1 {options}")).await;
    fixture.server.connect(name).await
}

#[tokio::test]
async fn default_keeps_microseconds_outside_the_dialect() {
    let fixture = ImportFixture::start().await;
    let client = create_database(&fixture, "fine", "").await;
    run_each(
        &client,
        "CREATE STABLE m (ts timestamptz, v int) TAGS (site int);
        INSERT INTO a USING m TAGS (1) VALUES ('2026-01-01 00:00:00.0001+00', 1);
        INSERT INTO a VALUES ('2026-01-01 00:00:00.0002+00', 2);
        FLUSH DATABASE fine",
    )
    .await;
    let rows = ["2026-01-01 00:00:00.0001+00|1767225600000", "2026-01-01 00:00:00.0002+00|1767225600000"];
    assert_eq!(query_lines(&client, "SELECT ts, ts::bigint FROM m ORDER BY v").await, rows);
    assert_eq!(column(&client, "SELECT elapsed(ts, 1u) FROM a").await, ["100"]);
    assert!(query_lines(&client, "SHOW CREATE DATABASE fine").await[0].contains("PRECISION 'mixed'"));

    // A definition gives the same tags when it is run again.
    let tags = "TAGS (1767225600000, '2026-01-01 00:00:00.000001+00')";
    run(&client, "CREATE STABLE t (ts timestamptz, v int) TAGS (whole timestamptz, fine timestamptz)").await;
    run(&client, &format!("CREATE TABLE c USING t {tags}")).await;
    assert!(query_lines(&client, "SHOW CREATE TABLE c").await[0].ends_with(tags));

    run_each(&client, "SET dialect = 'tdengine3'; CREATE DATABASE coarse VGROUPS 1").await;
    let list = "SELECT name, `precision` FROM information_schema.ins_databases \
        WHERE name IN ('coarse', 'fine', 'postgres') ORDER BY 1";
    assert_eq!(query_lines(&client, list).await, ["coarse|ms", "fine|mixed", "postgres|mixed"]);
}

#[tokio::test]
async fn numbers_and_copies_mean_the_same_as_in_milliseconds() {
    let fixture = ImportFixture::start().await;
    let coarse = create_database(&fixture, "coarse", "PRECISION 'ms'").await;
    let written = create_database(&fixture, "written", "").await;
    for client in [&coarse, &written] {
        run_each(client, NUMBERS).await;
    }

    let restored = create_database(&fixture, "restored", "").await;
    run_each(&coarse, "BACKUP DATABASE coarse TO ''; RESTORE TABLE coarse.m FROM '' AS restored.m").await;
    let loaded = create_database(&fixture, "loaded", "").await;
    let server = format!("-h 127.0.0.1 -p {} -U root", fixture.server.port);
    fixture.run(&format!("pg_dump {server} coarse | psql {server} -v ON_ERROR_STOP=1 loaded"));

    for query in QUERIES {
        // Only the number of digits that it prints depends on what is stored.
        let read = async |client| query_lines(client, query).await.join("\n").replace("000+00", "+00");
        let expected = read(&coarse).await;
        assert!(!expected.is_empty(), "{query}");
        for client in [&written, &restored, &loaded] {
            assert_eq!(read(client).await, expected, "{query}");
        }
    }

    // The other direction would merge rows.
    run(&written, "BACKUP DATABASE written TO ''").await;
    assert_eq!(sqlstate(&written, "RESTORE TABLE written.m FROM '' AS coarse.copy").await, "42804");
}

#[tokio::test]
async fn different_times_never_become_one_key() {
    let fixture = ImportFixture::start().await;
    let client = create_database(&fixture, "coarse", "PRECISION 'ms'").await;
    run_each(&client, "CREATE STABLE m (ts timestamptz, v float8) TAGS (site text); CREATE TABLE a USING m TAGS ('a')")
        .await;
    let [whole, early, late] = ["", ".0001", ".0002"].map(|digits| format!("'2026-01-01 00:00:00{digits}+00'"));
    for rows in [
        format!("VALUES ({early}, 1), ({late}, 2)"),
        format!("VALUES ({whole}, 1), ({late}, 2)"),
        format!("SELECT {whole}::timestamptz + n * interval '1 microsecond', n FROM generate_series(1, 2) n"),
    ] {
        assert_eq!(sqlstate(&client, &format!("INSERT INTO a {rows}")).await, "21000", "{rows}");
    }
    assert_eq!(column(&client, "SELECT count(*) FROM m").await, ["0"]);

    // Equal times still replace each other, and other tables have their own keys.
    let rows = format!("('a', 'a', {early}, 1), ('b', 'b', {late}, 2), ('a', 'a', {early}, 3)");
    run(&client, &format!("INSERT INTO m (tbname, site, ts, v) VALUES {rows}")).await;
    assert_eq!(column(&client, "SELECT v FROM m ORDER BY v").await, ["2", "3"]);

    let lines = "m,site=c v=4 1767225600000000000\nm,site=c v=5 1767225600000000001\nm,site=d v=6 1767225600000000002";
    let (status, body) = send_request(&fixture.server, "POST", "/write?db=coarse", lines).unwrap();
    assert!(status == 400 && body.contains("cannot tell apart"), "{status} {body}");
    assert_eq!(column(&client, "SELECT v FROM m ORDER BY v").await, ["2", "3", "4", "6"]);
}

#[tokio::test]
async fn bare_durations_of_streams_count_milliseconds() {
    let (_server, client) = tests::start_connected().await;
    run(&client, "CREATE STABLE s (ts timestamptz, v int) TAGS (g int)").await;
    let windows = ["INTERVAL(2000)", "INTERVAL(2s, 500)", "INTERVAL(2s) SLIDING(1000)", "SESSION(ts, 1500)"];
    let queries = windows.map(|window| format!("SELECT _wstart, count(*) n FROM s PARTITION BY tbname {window}"));
    for (at, query) in queries.iter().enumerate() {
        run(&client, &format!("CREATE STREAM st{at} TRIGGER AT_ONCE INTO o{at} AS {query}")).await;
    }
    for seconds in ["03.001", "00.2", "01.7"] {
        run(&client, &format!("INSERT INTO c USING s TAGS (1) VALUES ('2026-01-01 00:00:{seconds}', 1)")).await;
        for (at, query) in queries.iter().enumerate() {
            run(&client, &format!("REFRESH STREAM st{at}")).await;
            let stored = query_lines(&client, &format!("SELECT _c0, n FROM o{at} ORDER BY 1")).await;
            assert_eq!(stored, query_lines(&client, &format!("{query} ORDER BY 1")).await, "{query}");
        }
    }
}
