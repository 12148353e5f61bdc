//! Tests that a panic in a background task ends in its restart with an alert, or in the exit of the process.

use tests::fixtures::http::http_get;
use tests::fixtures::site::Site;
use tests::fixtures::statements::{run, run_each, wait_for_row};
use tests::{Options, Server, column, wait_for};

const RESTARTED_TASKS: [&str; 10] = [
    "stream",
    "policy",
    "recovery job",
    "table expiry",
    "stream scheduler",
    "stream health",
    "policy scheduler",
    "topic checks",
    "validation",
    "metrics",
];

/// One task for each way in which critical work starts: services, tasks of a vgroup, threads and listeners.
const CRITICAL_TASKS: [&str; 10] = [
    "maintenance",
    "clock",
    "log purge",
    "WAL writer",
    "flush",
    "compaction",
    "memory reclaimer",
    "process alerts",
    "PostgreSQL listener",
    "HTTP listener",
];

async fn start_server(site: &Site) -> Server {
    let options = Options::default()
        .set("background_ms=40")
        .set("clock_proven=0")
        .set(&format!("backup_dir={}", site.path("store").display()));
    let failpoint = format!("task.panic=return({})", site.path("").display());
    Server::start(&site.path("data"), &options.env("FAILPOINTS", &failpoint)).await
}

fn request_panic(site: &Site, task: &str) {
    std::fs::write(site.path(task), "").unwrap();
}

#[tokio::test]
async fn streams_policies_and_jobs_restart_with_an_alert() {
    let site = Site::new();
    let server = start_server(&site).await;
    let client = server.connect("postgres").await;
    let schema = "CREATE DATABASE d VGROUPS 1; USE d; CREATE TABLE m (ts timestamp, v int) WITH (kind = 'series');
        CREATE MATERIALIZED VIEW days WITH (continuous) AS SELECT time_bucket('1 day', ts), sum(v) FROM m GROUP BY 1;
        CREATE TABLE h (id int, ts timestamptz NOT NULL); SELECT create_hypertable('h', 'ts');
        SELECT add_retention_policy('h', INTERVAL '1 day', schedule_interval => INTERVAL '1 second')";
    run_each(&client, schema).await;
    site.enable_archive(&client).await;
    // A scheduler that restarts also restarts its tasks, so those panic on their own first.
    for (round, tasks) in (1..).zip([&RESTARTED_TASKS[..4], &RESTARTED_TASKS[4..]]) {
        tasks.iter().for_each(|task| request_panic(&site, task));
        for task in tasks {
            wait_for_row(&client, "SHOW ALERTS", &format!("\"{task}\"")).await;
        }
        run_each(&client, "INSERT INTO m VALUES (now(), 1); INSERT INTO h VALUES (1, '2020-01-01'), (2, now())").await;
        wait_for(&client, "SELECT sum(sum) FROM days", round).await;
        wait_for(&client, "SELECT count(*) FROM h", round).await;
    }
    request_panic(&site, "recovery job");
    run(&client, &format!("BACKUP DATABASE d TO '{}'", site.url())).await;
    assert!(http_get(&server, "/metrics").unwrap().1.contains("marigraph_alert{name=\"panic\""));
}

#[tokio::test]
async fn critical_tasks_end_the_process_and_lose_no_row() {
    let site = Site::new();
    for (number, task) in CRITICAL_TASKS.into_iter().enumerate() {
        let mut server = start_server(&site).await;
        let client = server.connect("postgres").await;
        run_each(&client, &format!("CREATE TABLE IF NOT EXISTS t (n int); INSERT INTO t VALUES ({number})")).await;
        request_panic(&site, task);
        // These wake the tasks that wait for work, and fail once the server has exited.
        for sql in ["INSERT INTO t VALUES (NULL)", "FLUSH DATABASE postgres", "COMPACT DATABASE postgres"] {
            let _ = client.batch_execute(sql).await;
        }
        let _ = http_get(&server, "/live");
        assert!(!server.wait().await.success());
        server.wait_for_log(&format!("the background task \"{task}\" has panicked")).await;
    }
    let server = start_server(&site).await;
    let count = column(&server.connect("postgres").await, "SELECT count(n) FROM t").await;
    assert_eq!(count, [CRITICAL_TASKS.len().to_string()]);
}
