//! Consumer groups and streams that fall behind KEEP.

use super::*;

const METERS: &str = "CREATE DATABASE d VGROUPS 2 KEEP 100d DURATION 1d; USE d;
    CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (k INT);
    CREATE TABLE a USING m TAGS (1); CREATE TABLE b USING m TAGS (2); CREATE TABLE c USING m TAGS (3)";

/// Writes the rows of some days ago to each table.
async fn insert_days(host: &Host, days: &[i32]) {
    for (table, day) in ["a", "b", "c"].into_iter().flat_map(|table| days.iter().map(move |day| (table, day))) {
        host.run(&format!("INSERT INTO {table} VALUES (today() - {day}d, {day})")).await;
    }
}

/// Returns the start of a day as messages print it.
async fn format_day(host: &Host, days_ago: i32) -> String {
    let sql = format!("SELECT to_char(today() - {days_ago}d, 'YYYY-MM-DD HH24:MI:SS')");
    column(&host.client, &sql).await.remove(0)
}

/// Consumes as the manual's programs do, until no row is left. Returns the values, and the messages of the errors.
async fn drain(host: &Host, group: &str) -> (Vec<String>, Vec<String>) {
    let mut values = Vec::new();
    let mut errors = Vec::new();
    let mut batch = "NULL".to_owned();
    loop {
        let sql = format!("CONSUME news GROUP '{group}' AFTER {batch} FROM EARLIEST LIMIT 2");
        match host.client.simple_query(&sql).await {
            Err(error) => {
                let error = error.as_db_error().unwrap();
                assert!(error.code().code() == "72000" && errors.len() < 3, "{error:?}");
                errors.push(error.message().to_owned());
            }
            Ok(messages) => {
                let rows: Vec<_> = tests::cells(&messages).collect();
                let Some(first) = rows.first() else { break };
                batch = format!("'{}'", first[0].unwrap());
                values.extend(rows.iter().map(|row| row[1].unwrap().to_owned()));
            }
        }
    }
    values.sort();
    (values, errors)
}

#[tokio::test]
async fn consume_fails_once_for_each_gap() {
    let site = Site::new();
    let host = Host::start(&site, "one", &[]).await;
    host.run(&format!("{METERS}; CREATE TOPIC news AS SELECT v FROM m")).await;
    assert_eq!(drain(&host, "g").await, Default::default());

    for (expired, keep) in [(60, 50), (40, 30)] {
        insert_days(&host, &[expired, 1]).await;
        host.run(&format!("ALTER DATABASE d KEEP {keep}d")).await;
        let gap = format!("\"g\" of topic news has missed rows between {}", format_day(&host, expired).await);
        host.await_alert(&gap).await;
        let (values, errors) = drain(&host, "g").await;
        assert_eq!(values, ["1"; 3]);
        assert!(matches!(&errors[..], [error] if error.contains(&gap)), "{errors:?}");
    }
    assert_eq!(drain(&host, "late").await, (vec!["1".to_owned(); 3], Vec::new()), "they expired before it began");
    host.run("CONSUME news GROUP 'dated' FROM '2001-01-01'").await;
    wait_until("the alert has ended", async || query_lines(&host.client, "SHOW ALERTS").await.is_empty()).await;
}

#[tokio::test]
async fn consume_fails_if_stored_rows_expire_before_a_new_group_has_read_them() {
    let site = Site::new();
    let host = Host::start(&site, "one", &[]).await;
    host.run(&format!("{METERS}; CREATE TOPIC news AS SELECT v FROM m")).await;
    insert_days(&host, &[60, 1]).await;
    host.run("CONSUME news GROUP 'g' FROM EARLIEST LIMIT 1 TIMEOUT '1s'; ALTER DATABASE d KEEP 50d").await;
    let lent = "SELECT count(*) FROM information_schema.ins_subscriptions WHERE lent_until > now()";
    wait_for(&host.client, lent, 0).await;
    let (values, errors) = drain(&host, "g").await;
    assert_eq!(values, ["1"; 3]);
    let first = format_day(&host, 60).await;
    assert!(matches!(&errors[..], [error] if error.contains(&first)), "{errors:?}");
}

#[tokio::test]
async fn paused_stream_raises_an_alert_that_outlasts_the_pause() {
    let site = Site::new();
    let host = Host::start(&site, "one", &[]).await;
    host.run(METERS).await;
    for name in ["paused", "running"] {
        let query = "SELECT _wstart, count(*) AS n FROM m INTERVAL(1h)";
        host.run(&format!("CREATE STREAM {name} TRIGGER AT_ONCE FILL_HISTORY 1 INTO {name}_hours AS {query}")).await;
    }
    host.run("REFRESH STREAM paused; PAUSE STREAM paused").await;
    insert_days(&host, &[60, 55, 1]).await;
    host.run("REFRESH STREAM running; ALTER STABLE m KEEP 50d").await;
    let from = format_day(&host, 60).await;
    let to = format_day(&host, 55).await;
    let gap = format!("paused in d has missed rows between {from}+00 and {to}+00");
    host.await_alert(&gap).await;

    host.run("RESUME STREAM paused; REFRESH STREAM paused").await;
    host.run("DELETE FROM m WHERE ts BETWEEN '2001-01-01' AND '2002-01-01'; DROP TABLE c; REFRESH STREAM running")
        .await;
    wait_until("only the event is left", async || {
        let alerts = query_lines(&host.client, "SHOW ALERTS").await;
        matches!(&alerts[..], [alert] if alert.contains("missed|") && alert.contains(&gap))
    })
    .await;
}

#[tokio::test]
async fn row_that_expires_while_it_is_set_aside_raises_an_alert() {
    let site = Site::new();
    let host = Host::start(&site, "one", &[]).await;
    host.run(&format!("{METERS}; CREATE TOPIC news AS SELECT 60 / (60 - v) AS n FROM m")).await;
    host.run("INSERT INTO a VALUES (today() - 60d, 60) (today(), 0)").await;
    assert_eq!(drain(&host, "g").await, (vec!["1".to_owned()], Vec::new()));
    host.run("ALTER DATABASE d KEEP 50d").await;
    host.await_alert(&format!("has missed rows between {}", format_day(&host, 60).await)).await;
}

#[tokio::test]
async fn stream_does_not_continue_final_windows_of_another_alignment() {
    let site = Site::new();
    let host = Host::start(&site, "one", &[]).await;
    let create = |interval| {
        format!("CREATE STREAM s FILL_HISTORY 1 INTO days AS SELECT _wstart, count(*) AS n FROM m {interval}")
    };
    host.run(METERS).await;
    insert_days(&host, &[9, 3]).await;
    host.run(&create("INTERVAL(1d)")).await;
    host.run("REFRESH STREAM s; ALTER STREAM s SET (since = today() - 5d); DROP STREAM s").await;
    assert_eq!(host.fail(&create("INTERVAL(1d, 6h)")).await, "42P16");
    host.run(&create("INTERVAL(1d)")).await;
}
