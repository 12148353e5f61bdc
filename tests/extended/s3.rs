//! Tests backups against S3 servers that lack features, have extra requirements, hang, or are behind a broken proxy. A
//! small mock server in this process simulates all of them.

use std::collections::BTreeMap;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tests::fixtures::site::Site;
use tests::fixtures::statements::{now, query_lines, run, wait_for_row};
use tests::{Options, Server, column, sqlstate, wait_until};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_postgres::Client;

use crate::object_stores::write_rows;

const URL: &str = "s3://bucket/a";
const BACKUP: &str = "BACKUP DATABASE d TO 's3://bucket/a'";

/// The server's treatment of a request.
#[derive(Clone, Copy)]
enum RequestAction {
    Serve,
    Reject(u16, &'static str),
    /// The request is rejected if its object exists.
    Protect(u16, &'static str),
    /// The request waits until the rule changes.
    Hold,
}

/// Chooses a treatment by the request line and the headers, which are in lower case.
type Rule = fn(&str) -> RequestAction;

/// A mock S3 server whose behaviour is set by a [`Rule`].
struct S3Server {
    endpoint: String,
    objects: Mutex<BTreeMap<String, Vec<u8>>>,
    rule: watch::Sender<Rule>,
    /// The number of requests that have been held.
    held: AtomicUsize,
}

impl S3Server {
    async fn start(rule: Rule) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let endpoint = format!("http://{}", listener.local_addr().expect("it is bound"));
        let s3 = Arc::new(Self { endpoint, objects: Mutex::default(), rule: watch::Sender::new(rule), held: 0.into() });
        let serving = Arc::clone(&s3);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&serving).serve(BufReader::new(stream)));
            }
        });
        s3
    }

    async fn serve(self: Arc<Self>, mut stream: BufReader<TcpStream>) -> std::io::Result<()> {
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                if stream.read_line(&mut head).await? == 0 {
                    return Ok(());
                }
            }
            let length =
                text_between(&head, "content-length: ", "\r").map_or(0, |text| text.parse().expect("a length"));
            let mut body = vec![0; length];
            let mut rule = self.rule.subscribe();
            stream.read_exact(&mut body).await?;
            let (status, body) = loop {
                let treatment = rule.borrow_and_update()(&head);
                match treatment {
                    RequestAction::Serve => break self.respond(&head, body),
                    RequestAction::Reject(status, text) => break (status, text.into()),
                    RequestAction::Protect(status, text) if self.has_target(&head) => break (status, text.into()),
                    RequestAction::Protect(..) => break self.respond(&head, body),
                    RequestAction::Hold => self.held.fetch_add(1, Ordering::Relaxed),
                };
                rule.changed().await.expect("the server has the sender");
            };
            let head = format!(
                "HTTP/1.1 {status} -\r\nETag: \"1\"\r\nLast-Modified: {MODIFIED}\r\nContent-Length: {}\r\n\r\n",
                body.len()
            );
            stream.write_all(&[head.into_bytes(), body].concat()).await?;
        }
    }

    fn has_target(&self, head: &str) -> bool {
        let name = text_between(head, " /bucket/", " ").expect("a target").replace("%2F", "/");
        self.objects.lock().expect("no thread has panicked").contains_key(&name)
    }

    fn respond(&self, head: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let method = head.split(' ').next();
        let target = text_between(head, " ", " ").expect("a target").replace("%2F", "/");
        let (name, query) =
            target.trim_start_matches("/bucket/").split_once('?').unwrap_or((&target["/bucket/".len()..], ""));
        let parameter = |key: &str| query.split('&').find_map(|pair| pair.strip_prefix(key));
        let mut objects = self.objects.lock().expect("no thread has panicked");
        match (method, parameter("prefix=")) {
            (Some("PUT"), _) if head.contains("if-none-match") && objects.contains_key(name) => {
                return (412, Vec::new());
            }
            (Some("PUT"), _) => objects.insert(name.to_owned(), body),
            (Some("DELETE"), _) => objects.remove(name),
            (Some("POST"), _) => {
                objects.remove(text_between(&String::from_utf8_lossy(&body), "<Key>", "<").expect("a key"))
            }
            (_, Some(prefix)) => {
                let after = parameter("start-after=").unwrap_or("");
                let found = objects.iter().filter(|(name, _)| name.starts_with(prefix) && name.as_str() > after);
                let modified = "<LastModified>2024-01-01T00:00:00Z</LastModified>";
                let rows: Vec<_> = found
                    .map(|(name, bytes)| {
                        format!("<Contents><Key>{name}</Key><Size>{}</Size>{modified}</Contents>", bytes.len())
                    })
                    .collect();
                return (200, format!("<ListBucketResult>{}</ListBucketResult>", rows.concat()).into());
            }
            _ => return objects.get(name).map_or((404, "<Code>NoSuchKey</Code>".into()), |bytes| (200, bytes.clone())),
        };
        (200, "<DeleteResult></DeleteResult>".into())
    }

    fn set_rule(&self, rule: Rule) {
        self.held.store(0, Ordering::Relaxed);
        self.rule.send_replace(rule);
    }

    async fn wait_for_held(&self, count: usize) {
        wait_until(&format!("{count} requests are in flight"), async || self.held.load(Ordering::Relaxed) >= count)
            .await;
    }

    /// Starts a database server with ten rows in `d`.
    async fn start_database(&self, site: &Site, options: &str) -> (Server, Client) {
        let all =
            environment(&self.endpoint).into_iter().fold(Options::default(), |all, (name, value)| all.env(name, value));
        let server = Server::start(&site.path("one"), &all).await;
        let client = server.connect("postgres").await;
        run(&client, &format!("CREATE DATABASE d VGROUPS 1 {options}")).await;
        write_rows(&client, 1, 10).await;
        (server, client)
    }

    fn start_delete(&self) -> Child {
        let mut delete = Command::new(tests::binary());
        delete.args(["backup", "delete", URL, "--keep", "1"]).envs(environment(&self.endpoint));
        delete.stdout(std::process::Stdio::null()).spawn().expect("it starts")
    }
}

fn environment(endpoint: &str) -> [(&str, &str); 4] {
    [
        ("AWS_ENDPOINT", endpoint),
        ("AWS_ACCESS_KEY_ID", "test"),
        ("AWS_SECRET_ACCESS_KEY", "test"),
        ("NO_PROXY", "127.0.0.1"),
    ]
}

fn text_between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

async fn exit_code(mut process: Child) -> Option<i32> {
    tokio::task::spawn_blocking(move || process.wait().expect("it ends").code()).await.expect("it is waited for")
}

const MODIFIED: &str = "Mon, 01 Jan 2024 00:00:00 GMT";
const SERVE_ALL: Rule = |_| RequestAction::Serve;

#[tokio::test]
async fn backups_work_without_bulk_deletes_and_conditional_writes_and_with_object_lock() {
    let rule: Rule = |head| {
        if head.starts_with("POST") || head.contains("if-none-match") {
            RequestAction::Reject(501, "<Code>NotImplemented</Code>")
        } else if head.starts_with("PUT") && !head.contains("x-amz-checksum-sha256") {
            RequestAction::Reject(400, "Content-MD5 OR x-amz-checksum- HTTP header is required")
        } else {
            RequestAction::Serve
        }
    };
    let site = Site::new();
    let s3 = S3Server::start(rule).await;
    let (_server, client) = s3.start_database(&site, "").await;
    run(&client, &format!("SET statement_timeout = '60s'; {BACKUP}; {BACKUP}")).await;
    assert_eq!(exit_code(s3.start_delete()).await, Some(0));
    run(&client, BACKUP).await;
    assert_eq!(query_lines(&client, &format!("SHOW BACKUPS FROM '{URL}'")).await.len(), 2);
    assert_eq!(sqlstate(&client, &format!("ALTER DATABASE d WAL_ARCHIVE '{URL}'")).await, "0A000");
}

#[tokio::test]
async fn proxy_404_or_hang_causes_no_archive_gap() {
    let site = Site::new();
    let s3 = S3Server::start(SERVE_ALL).await;
    let (_server, client) = s3.start_database(&site, &format!("WAL_ARCHIVE '{URL}' ARCHIVE_INTERVAL 1")).await;
    wait_for_row(&client, "SHOW WAL ARCHIVE", "|archiving|").await;
    s3.set_rule(|_| RequestAction::Reject(404, "404 page not found"));
    write_rows(&client, 11, 20).await;
    let during = now(&client).await;
    wait_for_row(&client, "SHOW ALERTS", "404 page not found").await;
    assert_eq!(sqlstate(&client, &format!("RESTORE DATABASE d FROM '{URL}' AS e")).await, "58030");
    s3.set_rule(SERVE_ALL);
    run(&client, &format!("RESTORE DATABASE d FROM '{URL}' AS e TO TIMESTAMP '{during}'")).await;
    assert_eq!(column(&client, "SELECT count(*) FROM e.t").await, ["20"]);
    s3.set_rule(|_| RequestAction::Hold);
    run(&client, "SET statement_timeout = '20s'").await;
    assert_eq!(query_lines(&client, "SHOW WAL ARCHIVE").await.len(), 1, "it answers, and there is no gap");
}

#[tokio::test]
async fn restore_fetches_blobs_concurrently_and_delete_keeps_them() {
    let site = Site::new();
    let s3 = S3Server::start(SERVE_ALL).await;
    let (server, client) = s3.start_database(&site, &format!("WAL_REMOTE '{URL}' LINGER 0")).await;
    for value in 11..=40 {
        run(&client, &format!("INSERT INTO d.t VALUES ({}, {value})", 1_800_000_000_000_u64 + value)).await;
    }
    s3.set_rule(|head| {
        if head.starts_with("GET") && head.contains("/entries/") { RequestAction::Hold } else { RequestAction::Serve }
    });
    let other = server.connect("postgres").await;
    let restore = tokio::spawn(async move { run(&other, &format!("RESTORE DATABASE d FROM '{URL}' AS e")).await });
    s3.wait_for_held(30).await;
    run(&client, BACKUP).await;
    assert_eq!(exit_code(s3.start_delete()).await, Some(0));
    s3.set_rule(SERVE_ALL);
    restore.await.expect("it is restored");
    assert_eq!(column(&client, "SELECT count(*) FROM e.t").await, ["40"]);
    assert_eq!(exit_code(s3.start_delete()).await, Some(0));
    assert_eq!(query_lines(&client, &format!("SHOW BACKUPS FROM '{URL}'")).await.len(), 1, "the restore has let go");
}

#[tokio::test]
async fn an_interrupted_delete_unlocks_the_store() {
    let site = Site::new();
    let s3 = S3Server::start(SERVE_ALL).await;
    let (_server, client) = s3.start_database(&site, "").await;
    run(&client, BACKUP).await;
    s3.set_rule(|head| if head.contains("prefix=a%2Fpiece") { RequestAction::Hold } else { RequestAction::Serve });
    let delete = s3.start_delete();
    s3.wait_for_held(1).await;
    assert!(Command::new("kill").args(["-INT", &delete.id().to_string()]).status().expect("it runs").success());
    assert_eq!(exit_code(delete).await, Some(2));
    s3.set_rule(SERVE_ALL);
    run(&client, BACKUP).await;
}

#[tokio::test]
async fn refused_connection_is_reported() {
    // A socket that is bound and does not listen.
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a port is free");
    let endpoint = format!("http://{}", socket.local_addr().expect("it is bound"));
    let output = Command::new(tests::binary()).args(["backup", "list", URL]).envs(environment(&endpoint)).output();
    let said = String::from_utf8_lossy(&output.expect("it runs").stderr).into_owned();
    assert!(said.contains("Connection refused"), "{said}");
}

#[tokio::test]
async fn frozen_blobs_are_reported_and_uploaded_again() {
    let site = Site::new();
    let s3 = S3Server::start(SERVE_ALL).await;
    let (_server, client) = s3.start_database(&site, "").await;
    run(&client, &format!("FLUSH DATABASE d; {BACKUP}")).await;
    s3.set_rule(|head| match head.starts_with("GET /bucket/a/piece/") {
        true => RequestAction::Reject(403, "<Code>InvalidObjectState</Code>"),
        false => RequestAction::Serve,
    });
    let verified =
        Command::new(tests::binary()).args(["backup", "verify", URL]).envs(environment(&s3.endpoint)).spawn();
    assert_eq!(exit_code(verified.expect("it starts")).await, Some(1));
    let restore = format!("RESTORE DATABASE d FROM '{URL}' AS copy");
    assert_eq!(sqlstate(&client, &restore).await, "55000");
    s3.objects
        .lock()
        .unwrap()
        .iter_mut()
        .filter(|(name, _)| name.contains("/piece/"))
        .for_each(|(_, bytes)| bytes.fill(0));
    run(&client, BACKUP).await;
    s3.set_rule(SERVE_ALL);
    run(&client, &restore).await;
}

#[tokio::test]
async fn an_unanswered_upload_is_repeated() {
    static UPLOADS: AtomicUsize = AtomicUsize::new(0);
    let site = Site::new();
    let s3 = S3Server::start(SERVE_ALL).await;
    let (_server, client) = s3.start_database(&site, &format!("WAL_REMOTE '{URL}'")).await;
    s3.set_rule(|head| match head.contains("if-none-match") && UPLOADS.fetch_add(1, Ordering::Relaxed) == 0 {
        true => RequestAction::Hold,
        false => RequestAction::Serve,
    });
    write_rows(&client, 11, 20).await;
    assert_eq!(s3.held.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_read_outlasts_throttling() {
    static READS: AtomicUsize = AtomicUsize::new(0);
    let site = Site::new();
    let s3 = S3Server::start(SERVE_ALL).await;
    let (_server, client) = s3.start_database(&site, "").await;
    run(&client, BACKUP).await;
    s3.set_rule(|head| {
        let is_blob = head.starts_with("GET /bucket/a/piece/") && !head.contains("range:");
        match is_blob && READS.fetch_add(1, Ordering::Relaxed) < 20 {
            true => RequestAction::Reject(503, "<Code>SlowDown</Code>"),
            false => RequestAction::Serve,
        }
    });
    let verified =
        Command::new(tests::binary()).args(["backup", "verify", URL, "--read"]).envs(environment(&s3.endpoint)).spawn();
    assert_eq!(exit_code(verified.expect("it starts")).await, Some(0));
}

#[tokio::test]
async fn a_list_with_keys_of_other_folders_is_rejected() {
    const LIST: &str = "<ListBucketResult><Contents><Key>b/backup/x/manifest</Key><Size>1</Size>\
        <LastModified>2024-01-01T00:00:00Z</LastModified></Contents></ListBucketResult>";
    let site = Site::new();
    let s3 = S3Server::start(|_| RequestAction::Reject(200, LIST)).await;
    let (_server, client) = s3.start_database(&site, "").await;
    assert_eq!(sqlstate(&client, &format!("SHOW BACKUPS FROM '{URL}'")).await, "58030");
}

#[tokio::test(flavor = "multi_thread")]
async fn frozen_cold_runs_are_reported() {
    let site = Site::new();
    let s3 = S3Server::start(SERVE_ALL).await;
    let (server, client) = s3.start_database(&site, "COLD_STORAGE 's3://bucket/cold' COLD_AFTER 0").await;
    run(&client, "OFFLOAD DATABASE d; BACKUP DATABASE d TO 's3://bucket/cold'").await;
    s3.set_rule(|head| match head.starts_with("GET /bucket/cold/cold/run/") {
        true => RequestAction::Reject(403, "<Code>InvalidObjectState</Code>"),
        false => RequestAction::Serve,
    });
    assert_eq!(sqlstate(&client, "RESTORE DATABASE d FROM 's3://bucket/cold' AS copy").await, "55000");
    assert!(tests::fixtures::statements::notices(&server, BACKUP).contains("lacks 10 rows"));
}

#[tokio::test]
async fn uploads_to_azure_outlast_silence_and_throttling() {
    static UPLOADS: AtomicUsize = AtomicUsize::new(0);
    // Single objects are read and written as in S3.
    let rule: Rule = |head| match head.starts_with("PUT").then(|| UPLOADS.fetch_add(1, Ordering::Relaxed)) {
        Some(0) => RequestAction::Hold,
        Some(1..8) => RequestAction::Reject(429, ""),
        None if head.starts_with("POST") => RequestAction::Reject(403, ""),
        _ => RequestAction::Serve,
    };
    let site = Site::new();
    let store = S3Server::start(rule).await;
    let options = Options::default()
        .env("AZURE_ENDPOINT", &store.endpoint)
        .env("AZURE_STORAGE_ACCOUNT_NAME", "account\n")
        .env("AZURE_STORAGE_ACCOUNT_KEY", "a2V5\n")
        .env("NO_PROXY", "127.0.0.1");
    let server = Server::start(&site.path("one"), &options).await;
    run(&server.connect("postgres").await, "CREATE DATABASE d COLD_STORAGE 'az://bucket/a'").await;
    assert!(store.objects.lock().unwrap().keys().any(|name| name.starts_with("a/cold/root/")));
}

#[tokio::test]
async fn backups_work_where_no_object_can_be_replaced() {
    /// Google's answer without the right to delete, and Azure's for an immutable container.
    const REFUSALS: [(u16, &str); 2] =
        [(403, "<Code>AccessDenied</Code>"), (409, "<Code>BlobImmutableDueToPolicy</Code>")];
    fn write_once<const STORE: usize>(head: &str) -> RequestAction {
        let (status, text) = REFUSALS[STORE];
        match head.split(' ').next() {
            Some("PUT") => RequestAction::Protect(status, text),
            Some("POST" | "DELETE") => RequestAction::Reject(status, text),
            _ => RequestAction::Serve,
        }
    }

    for rule in [write_once::<0>, write_once::<1>] {
        let site = Site::new();
        let store = S3Server::start(rule).await;
        let (_server, client) = store.start_database(&site, "").await;
        run(&client, BACKUP).await;
        write_rows(&client, 11, 20).await;
        run(&client, BACKUP).await;
        run(&client, &format!("RESTORE DATABASE d FROM '{URL}' AS e")).await;
        let rows = async |database: &str| query_lines(&client, &format!("SELECT count(*) FROM {database}.t")).await;
        assert_eq!(rows("e").await, rows("d").await);
    }
}
