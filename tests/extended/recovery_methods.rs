//! Takes the recovery fixture through every recovery method. After each round of steps the server is killed, and its
//! replacement runs the next round. At full size, a round is a single step.
//!
//! `STORE_URL` selects an empty S3 prefix instead of a folder. `STEP` runs only the step with that index.

use tests::fixtures::cluster::Cluster;
use tests::fixtures::pair::wait_caught_up;
use tests::fixtures::recovery::{SETUP, STEPS, Step};
use tests::fixtures::site::Site;
use tests::fixtures::statements::{now, run, run_each, wait_for_row};
use tests::{Options, Server};
use tokio_postgres::Client;

#[derive(Clone, Copy, Debug)]
enum Method {
    Restart,
    Backup,
    PointInTime,
    Standby,
    RemoteWal,
    SyncPair,
}

/// One loss of a server, and its recovery.
struct Drill<'a> {
    site: &'a Site,
    method: Method,
    /// The name of the replacement's data directory.
    name: String,
    url: String,
}

impl Drill<'_> {
    async fn start_replacement(&self, setting: Option<&str>) -> Server {
        let key = self.site.write_key();
        self.site.start(&self.name, &[key.as_str()].into_iter().chain(setting).collect::<Vec<_>>()).await
    }

    /// Protects `d`. Returns the second server, if the method has one running in advance.
    async fn protect(&self, primary: &Server) -> Option<Server> {
        let client = primary.connect("d").await;
        let url = &self.url;
        match self.method {
            Method::PointInTime | Method::Standby => {
                run(&client, &format!("ALTER DATABASE d WAL_ARCHIVE '{url}' ARCHIVE_INTERVAL 1")).await;
                wait_for_row(&client, "SHOW WAL ARCHIVE", "|archiving|").await;
            }
            Method::RemoteWal => {
                run(&client, &format!("ALTER DATABASE d WAL_REMOTE '' ; ALTER DATABASE d WAL_REMOTE '{url}' LINGER 10"))
                    .await
            }
            Method::Restart | Method::Backup | Method::SyncPair => {}
        }
        let follow = match self.method {
            Method::Standby => format!("RESTORE CLUSTER FROM '{url}' FOLLOW"),
            Method::SyncPair => {
                format!("CREATE REPLICA FROM '127.0.0.1:{}' DATABASE d WITH (MODE = 'sync', USERS)", primary.port)
            }
            _ => return None,
        };
        let second = self.start_replacement(None).await;
        run(&second.connect("postgres").await, &follow).await;
        if let Method::SyncPair = self.method {
            wait_caught_up(&[second.connect("d").await]).await;
        }
        Some(second)
    }

    /// Runs steps, kills the primary as soon as the method promises to have them, and returns the replacement.
    async fn run(&self, mut primary: Server, steps: &[Step]) -> Server {
        let second = self.protect(&primary).await;
        let client = primary.connect("d").await;
        let url = &self.url;
        run_steps(&client, steps, url).await;
        let recovery = match self.method {
            Method::Restart | Method::RemoteWal => String::new(),
            Method::SyncPair => "TAKE OVER FORCE; DROP REPLICA ALL FORCE".to_owned(),
            Method::Backup => {
                run(&client, &format!("BACKUP CLUSTER TO '{url}'")).await;
                format!("RESTORE CLUSTER FROM '{url}'")
            }
            Method::PointInTime | Method::Standby => {
                let time = now(&client).await;
                // A change of privileges ends the archive's current segment.
                run(&client, "GRANT CONNECT ON DATABASE d TO tenant").await;
                match second {
                    Some(_) => "PROMOTE STANDBY".to_owned(),
                    None => format!("RESTORE CLUSTER FROM '{url}' TO TIMESTAMP '{time}'"),
                }
            }
        };
        primary.kill();
        let replacement = match (second, self.method) {
            (Some(second), _) => second,
            (_, Method::Restart) => self.site.start("first", &[&self.site.write_key()]).await,
            (_, Method::RemoteWal) => self.start_replacement(Some(&format!("recover_from={url}"))).await,
            _ => self.start_replacement(None).await,
        };
        run_each(&replacement.connect("postgres").await, &recovery).await;
        replacement
    }
}

async fn create_database(server: &Server, replicas: usize) {
    run(&server.connect("postgres").await, &format!("CREATE DATABASE d VGROUPS 2 REPLICA {replicas}")).await;
    run_each(&server.connect("d").await, SETUP).await;
}

/// Divides steps into rounds. Returns each round with all steps up to its end.
fn list_rounds(steps: &[Step]) -> impl Iterator<Item = (&[Step], &[Step])> {
    let size = steps.len().div_ceil(tests::scaled(steps.len()).max(2));
    steps.chunks(size).enumerate().map(move |(at, round)| (round, &steps[..at * size + round.len()]))
}

async fn run_steps(client: &Client, steps: &[Step], store: &str) {
    for step in steps {
        run_each(client, &step.changes.replace("$store", store)).await;
    }
}

async fn verify(server: &Server, steps: &[Step]) {
    for step in steps {
        step.verify(&server.connect("d").await).await;
    }
}

async fn check_method(method: Method) {
    let site = Site::new();
    let store = std::env::var("STORE_URL").unwrap_or_else(|_| site.url());
    let steps = std::env::var("STEP").map_or(STEPS, |at| &STEPS[at.parse().expect("an index")..][..1]);
    let mut server = site.start("first", &[&site.write_key()]).await;
    create_database(&server, 1).await;
    for (at, (round, done)) in list_rounds(steps).enumerate() {
        let name = format!("{method:?}{at}");
        server = Drill { site: &site, method, url: format!("{store}/{name}"), name }.run(server, round).await;
        verify(&server, done).await;
        let risks = tests::fixtures::statements::query_lines(&server.connect("d").await, "SHOW RISKS").await.concat();
        assert!(risks.contains("The server's account and root"), "{risks}");
    }
}

#[tokio::test]
async fn restart() {
    check_method(Method::Restart).await;
}

#[tokio::test]
async fn backup() {
    check_method(Method::Backup).await;
}

#[tokio::test]
async fn point_in_time() {
    check_method(Method::PointInTime).await;
}

#[tokio::test]
async fn standby() {
    check_method(Method::Standby).await;
}

#[tokio::test]
async fn remote_wal() {
    check_method(Method::RemoteWal).await;
}

#[tokio::test]
async fn sync_pair() {
    check_method(Method::SyncPair).await;
}

#[tokio::test]
async fn consumer_group_misses_no_row_after_two_takeovers() {
    let site = Site::new();
    let mut server = site.start("first", &[&site.write_key()]).await;
    run(&server.connect("postgres").await, "CREATE DATABASE d").await;
    let setup = "CREATE TABLE m (ts TIMESTAMP, v INT) WITH (kind = 'series'); CREATE TOPIC t AS SELECT v FROM m; \
        CONSUME t GROUP 'g'; INSERT INTO m VALUES (now, 7)";
    run_each(&server.connect("d").await, setup).await;
    for name in ["second", "third"] {
        let drill = Drill { site: &site, method: Method::SyncPair, url: site.url(), name: name.to_owned() };
        let partner = drill.protect(&server).await.expect("a pair has two sites");
        server.kill();
        run_each(&partner.connect("postgres").await, "TAKE OVER FORCE; DROP REPLICA ALL FORCE").await;
        server = partner;
    }
    let rows = tests::fixtures::statements::query_lines(&server.connect("d").await, "CONSUME t GROUP 'g'").await;
    assert!(rows.iter().any(|row| row.ends_with("|7")), "{rows:?}");
}

#[tokio::test]
async fn failover() {
    let site = Site::new();
    let options = Options::default().set(&format!("backup_dir={}", site.path("store").display()));
    let mut cluster = Cluster::start_with(3, |_| options.clone()).await;
    create_database(&cluster.servers[0], 3).await;
    for (at, (round, done)) in list_rounds(STEPS).enumerate() {
        run_steps(&cluster.servers[at % 3].connect("d").await, round, &site.url()).await;
        cluster.servers[at % 3].kill();
        verify(&cluster.servers[(at + 1) % 3], done).await;
        cluster.servers[at % 3] = cluster.start_dnode(at % 3).await;
    }
}
