//! Tests consumer groups, with the consumers and the forwarder of the manual.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;

use tests::fixtures::manual::code_blocks;
use tests::fixtures::pair::{ClusterPair, wait_caught_up};
use tests::fixtures::site::Site;
use tests::fixtures::statements::run;
use tests::postgres::jdbc_jar;
use tests::{Options, Server, column, root, wait_timeout};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio_postgres::Client;

const SCHEMA: &str = "CREATE STABLE meters (ts TIMESTAMP, voltage INT) TAGS (site INT);
    CREATE TOPIC hot AS SELECT ts, tbname, voltage FROM meters WHERE voltage > 240";

/// Writes one row for each voltage, spread over several tables and vgroups.
async fn insert(client: &Client, voltages: std::ops::Range<i32>) {
    let rows = format!(
        "'m' || n % 7, 1, to_timestamp(1767225600 + n), n FROM generate_series({}, {}) AS g (n)",
        voltages.start,
        voltages.end - 1
    );
    run(client, &format!("INSERT INTO meters (tbname, site, ts, voltage) SELECT {rows}")).await;
}

/// Runs a consumer of the manual, and kills it once `seen` has `count` voltages.
async fn consume_until(language: &str, server: &Server, folder: &Path, seen: &mut BTreeSet<i32>, count: usize) {
    let page = std::fs::read_to_string(root().join("docs/topics.md")).expect("the page");
    let (_, program) = code_blocks(&page).into_iter().find(|(word, _)| word == language).expect("an example");
    let program = program
        .replace("5433/plant", &format!("{}/d", server.port))
        .replace("'30s'", "'2s'")
        .replace("alarms", language);
    let jar = jdbc_jar();
    let (interpreter, flags, file) = match language {
        "java" => ("java".into(), &["-cp", &jar][..], folder.join("Alarms.java")),
        _ => (root().join("target/venv/bin/python3"), &["-u"][..], folder.join("alarms.py")),
    };
    std::fs::write(&file, program).expect("written");
    let mut consumer = Command::new(interpreter)
        .args(flags)
        .arg(file)
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("it starts");
    let mut lines = BufReader::new(consumer.stdout.take().expect("piped")).lines();
    let mut is_killed = false;
    while let Some(line) =
        tokio::time::timeout(wait_timeout(), lines.next_line()).await.expect("no row is missing").expect("text")
    {
        // The kill can cut the last line.
        seen.extend(line.strip_suffix(" V").and_then(|line| line.rsplit(' ').next()?.parse::<i32>().ok()));
        if seen.len() >= count && !std::mem::replace(&mut is_killed, true) {
            consumer.kill().await.expect("killed");
        }
    }
    assert!(is_killed, "the consumer has failed");
}

#[tokio::test]
async fn killed_consumers_miss_no_row_at_either_site_of_a_pair() {
    let pair = ClusterPair::start(&Options::default()).await;
    let folder = tempfile::tempdir().expect("a folder");
    let both = pair.link_both_ways(SCHEMA).await;
    let mut consumers: Vec<_> = ["python", "java"]
        .into_iter()
        .flat_map(|language| [0, 1].map(|site| (language, site, BTreeSet::new())))
        .collect();
    // A batch is larger than a pipe, so the first kill comes in the middle of one.
    insert(&both[0], 0..15_000).await;
    wait_caught_up(&both).await;
    for (language, site, seen) in &mut consumers {
        consume_until(language, &pair.servers[*site], folder.path(), seen, 10).await;
        assert!(seen.len() < 10_000);
    }
    insert(&both[0], 15_000..16_000).await;
    insert(&both[1], 16_000..17_000).await;
    let expected: BTreeSet<i32> = (241..17_000).collect();
    for (language, site, seen) in &mut consumers {
        consume_until(language, &pair.servers[*site], folder.path(), seen, expected.len()).await;
        assert!(*seen == expected, "{language} at site {site}");
    }
}

/// Consumes and confirms all rows that are not lent out, and returns their voltages.
async fn drain(client: &Client, mut batch: Option<String>) -> Vec<i32> {
    let mut voltages = Vec::new();
    loop {
        let rows = client.query("CONSUME hot GROUP g AFTER $1", &[&batch]).await.expect("a batch");
        voltages.extend(rows.iter().map(|row| row.get::<_, i32>("voltage")));
        batch = rows.first().map(|row| row.get("_batch"));
        if batch.is_none() {
            voltages.sort_unstable();
            return voltages;
        }
    }
}

#[tokio::test]
async fn a_group_keeps_its_position_through_compaction_a_kill_a_split_and_a_restore() {
    let site = Site::new();
    let mut server = site.start("one", &[]).await;
    run(&server.connect("postgres").await, "CREATE DATABASE d VGROUPS 1").await;
    let client = server.connect("d").await;
    run(&client, SCHEMA).await;
    insert(&client, 300..400).await;
    assert_eq!(drain(&client, None).await, [0; 0], "a group starts at the latest row");
    // The updated rows end up in one block with older rows that lie between them.
    run(&client, "UPDATE meters SET voltage = voltage + 1000 WHERE voltage IN (310, 324)").await;
    run(&client, "DELETE FROM meters WHERE voltage = 350").await;
    run(&client, "FLUSH DATABASE d; COMPACT DATABASE d").await;
    server.kill();
    server = site.start("one", &[]).await;
    let client = server.connect("d").await;
    assert_eq!(drain(&client, None).await, [1310, 1324]);

    insert(&client, 400..420).await;
    let lent = column(&client, "CONSUME hot GROUP g TIMEOUT 1h").await.pop();
    insert(&client, 420..440).await;
    assert_eq!(drain(&client, None).await, [0; 0], "a vgroup lends one batch at a time");
    let vgroups = "FROM information_schema.ins_vgroups WHERE db_name = 'd'";
    run(&client, &format!("SPLIT VGROUP {}", column(&client, &format!("SELECT vgroup_id {vgroups}")).await[0])).await;
    tests::wait_for(&client, &format!("SELECT count(*) {vgroups}"), 2).await;
    run(&client, "BACKUP DATABASE d TO ''").await;
    run(&client, "RESTORE DATABASE d FROM '' AS copy").await;
    for client in [client, server.connect("copy").await] {
        assert_eq!(drain(&client, lent.clone()).await, Vec::from_iter(420..440));
    }
}

#[tokio::test]
async fn a_group_starts_at_a_time_and_takes_small_batches() {
    let site = Site::new();
    let server = site.start("a", &[]).await;
    let client = server.connect("postgres").await;
    run(&client, SCHEMA).await;
    insert(&client, 0..1200).await;
    let mut batch = String::new();
    let mut rows = 0;
    while let found @ [first, ..] =
        &column(&client, &format!("CONSUME hot GROUP g AFTER '{batch}' FROM '2026-01-01 00:10' LIMIT 100")).await[..]
    {
        assert!(found.len() <= 200, "{} rows", found.len());
        (batch, rows) = (first.clone(), rows + found.len());
    }
    assert_eq!(rows, 600);
}

/// Starts the centre, which gets a new port each time. The forwarder reads that from a service file when it connects.
async fn start_centre(site: &Site) -> Server {
    let centre = site.start("centre", &[]).await;
    let service = format!("[centre]\nhost=127.0.0.1\nport={}\nuser=root\ndbname=postgres\n", centre.port);
    std::fs::write(site.path("services"), service).expect("written");
    centre
}

/// Starts the forwarder of the manual, with shorter timeouts.
fn start_forwarder(site: &Site, edge: &Server) -> Child {
    let page = std::fs::read_to_string(root().join("docs/topics.md")).expect("the page");
    let (_, program) =
        code_blocks(&page).into_iter().find(|(_, text)| text.contains("CONSUME outbound")).expect("the recipe");
    let program = program.replace("'30s'", "'2s'").replace("sleep(5)", "sleep(0.2)");
    Command::new(root().join("target/venv/bin/python3"))
        .args(["-c", program.as_str()])
        .arg(format!("postgresql://root@127.0.0.1:{}/postgres", edge.port))
        .arg("service=centre")
        .env("PGSERVICEFILE", site.path("services"))
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("it starts")
}

/// Waits until the centre has the same number of rows, and the same sum of voltages, as the edge server.
async fn wait_until_forwarded(edge: &Client, centre: &Server) {
    let totals = "SELECT count(*) || ' ' || sum(voltage) FROM meters";
    let expected = column(edge, totals).await.pop().expect("a row");
    tests::wait_for(&centre.connect("postgres").await, totals, expected).await;
}

#[tokio::test]
async fn forwarder_misses_no_row_after_its_restart_or_an_outage_of_the_centre() {
    let site = Site::new();
    let edge = site.start("edge", &[]).await;
    let mut centre = start_centre(&site).await;
    let client = edge.connect("postgres").await;
    run(&client, SCHEMA).await;
    run(&centre.connect("postgres").await, SCHEMA).await;
    run(&client, "CREATE TOPIC outbound AS SELECT tbname, ts, voltage, site FROM meters").await;
    insert(&client, 0..1000).await;
    let mut forwarder = start_forwarder(&site, &edge);
    wait_until_forwarded(&client, &centre).await;

    // A forwarder that dies with a batch has not confirmed it.
    forwarder.kill().await.expect("killed");
    insert(&client, 1000..2000).await;
    run(&client, "CONSUME outbound GROUP 'centre' TIMEOUT '2s'").await;
    run(&client, "UPDATE meters SET voltage = 5000 WHERE voltage = 5").await;
    forwarder = start_forwarder(&site, &edge);
    wait_until_forwarded(&client, &centre).await;

    // The forwarder takes a batch that it cannot deliver, and retries until the centre is back.
    centre.kill();
    insert(&client, 2000..3000).await;
    let mut lines = BufReader::new(forwarder.stdout.take().expect("piped")).lines();
    let line = tokio::time::timeout(wait_timeout(), lines.next_line()).await.expect("it notices").expect("text");
    assert!(line.is_some_and(|line| line.starts_with("retrying")), "the forwarder has failed");
    centre = start_centre(&site).await;
    wait_until_forwarded(&client, &centre).await;
}
