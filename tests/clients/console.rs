//! Starts servers and runs the browser tests of the web console, which are in `console/`.

use tests::clients::{client_file, with_bytecode_cache};
use tests::fixtures::cluster::wait_until_settled;
use tests::{Options, Server, free_port, root};

fn run_browser_tests(server: &Server, modules: &[&str]) {
    let output = with_bytecode_cache(root().join("target/clients-venv/bin/python3"))
        .args(["-m", "unittest"])
        .args(modules)
        .current_dir(client_file("console"))
        .env("CONSOLE_URL", format!("http://127.0.0.1:{}/", server.http_port))
        .env("BACKUP_DIR", server.data.with_file_name("backups"))
        .output()
        .expect("Python can be started");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

async fn run_on_one_server(modules: &[&str]) {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let backups = folder.path().join("backups");
    std::fs::create_dir(&backups).expect("the backup folder can be made");
    let options = Options::default().set(&format!("backup_dir={}", backups.display())).set("slow_ms=200");
    let server = Server::start(&folder.path().join("data"), &options).await;
    run_browser_tests(&server, modules);
}

#[tokio::test]
async fn the_tutorial_works_in_chromium() {
    let tutorials = tests::sample(["test_tutorial.WesternTutorialTest", "test_tutorial.TutorialTest"], 0);
    run_on_one_server(&Vec::from_iter(tutorials.chain(["test_tutorial.FirstStepsTest"]))).await;
}

#[tokio::test]
async fn views_work_in_chromium() {
    run_on_one_server(&["test_query", "test_monitoring", "test_import", "test_login"]).await;
}

#[tokio::test]
async fn cluster_view_shows_failed_dnodes() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let first = free_port();
    let mut servers = Vec::new();
    for (zone, port) in [("a", first), ("b", free_port()), ("c", free_port())] {
        let options = Options::default().dnode(port, (port != first).then_some(first)).set(&format!("zone={zone}"));
        servers.push(Server::start(&folder.path().join(zone), &options).await);
    }
    let client = servers[0].connect("postgres").await;
    wait_until_settled(&servers).await;
    client.batch_execute("CREATE DATABASE coast REPLICA 3 VGROUPS 3").await.expect("the database can be created");

    servers[2].kill();
    run_browser_tests(&servers[0], &["test_cluster.ClusterTest.test_one_dnode_down"]);
    servers[1].kill();
    run_browser_tests(&servers[0], &["test_cluster.ClusterTest.test_no_metadata_leader"]);
}
