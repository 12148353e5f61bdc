//! Tests `marigraph proxy` at the message level: what it relays, what it restores after a failover, and which error
//! each kind of failure gets.
//!
//! The two sites here are independent servers. Each has a table `site` with its name and the duration of a slow
//! statement. That is long at the primary, so that the test can kill it in the meantime, and zero at the secondary.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use tests::fixtures::cluster::with_certificate;
use tests::fixtures::statements::run;
use tests::raw::{RawClient, bind, close, describe, execute, message, parse, query, statement, sync};
use tests::{Options, Server, column, sqlstate, wait_for, wait_until};
use tokio_postgres::NoTls;

const SLOW_READ: &str = "SELECT name FROM site WHERE pg_sleep(seconds) IS NULL OR seconds >= 0";
const SLOW_WRITE: &str = "INSERT INTO t SELECT 7 FROM site WHERE pg_sleep(seconds) IS NULL OR seconds >= 0";
const LARGE_READ: &str = "SELECT repeat('x', 1000) FROM generate_series(1, 200000)";

/// A primary, a secondary and a proxy in front of them.
struct Sites {
    primary: Server,
    secondary: Server,
    proxy: Server,
    _folder: tempfile::TempDir,
}

impl Sites {
    async fn start(flags: &[&str]) -> Self {
        let folder = tempfile::tempdir().expect("a directory");
        let options = Options::default();
        let data = ["a", "b"].map(|name| folder.path().join(name));
        let (primary, secondary) = tokio::join!(Server::start(&data[0], &options), Server::start(&data[1], &options));
        for (server, site) in [(&primary, "'primary', 600"), (&secondary, "'secondary', 0")] {
            run(&server.connect("postgres").await, "CREATE DATABASE d VGROUPS 1").await;
            let client = server.connect("d").await;
            run(&client, "CREATE TABLE t (v INT); CREATE TABLE site (name TEXT, seconds DOUBLE)").await;
            run(&client, &format!("INSERT INTO site VALUES ({site})")).await;
        }
        let hosts = [&primary, &secondary].map(|server| format!("127.0.0.1:{}", server.port));
        let sites = ["--primary", &hosts[0], "--secondary", &hosts[1], "--reconnect-interval-ms", "50"];
        let proxy = Server::start_proxy(&[&sites, flags].concat()).await;
        Self { primary, secondary, proxy, _folder: folder }
    }

    fn connect_raw(&self) -> RawClient {
        RawClient::connect(self.proxy.port, "d")
    }

    /// Waits until the primary is running `count` slow statements.
    async fn wait_for_slow_statements(&self, count: usize) {
        let running = "SELECT count(*) FROM pg_stat_activity \
            WHERE state = 'active' AND query LIKE '%pg_sleep%' AND pid <> pg_backend_pid()";
        wait_for(&self.primary.connect("d").await, running, count).await;
    }
}

/// Waits until the proxy has logged `count` times that a server is reachable again.
pub(crate) async fn wait_for_reachable(proxy: &Server, count: usize) {
    wait_until("the proxy reaches the server", async || proxy.log().matches("is reachable again").count() >= count)
        .await;
}

/// Joins responses into one line, omitting column descriptions and error messages.
fn summarize(answers: Vec<String>) -> String {
    let shorten = |answer: String| match answer.split(' ').collect::<Vec<_>>()[..] {
        ["columns", ..] => None,
        [severity @ ("error" | "fatal" | "warning"), code, ..] => Some(format!("{severity} {code}")),
        _ => Some(answer),
    };
    answers.into_iter().filter_map(shorten).collect::<Vec<_>>().join(", ")
}

fn run_prepared(name: &str, values: &[&str]) -> Vec<u8> {
    [bind("", name, values), execute("", 0), sync()].concat()
}

#[tokio::test]
async fn proxy_responses_match_server() {
    let sites = Sites::start(&[]).await;
    let data = message(b'd', b"1\n2\n");
    let done = message(b'c', b"");
    let script = [
        (query("SELECT 1; SELECT nothing; SELECT 3"), 1),
        ([query(""), query("SET TimeZone = 'Asia/Tokyo'"), query("RESET ALL")].concat(), 3),
        ([statement("DISCARD ALL"), sync()].concat(), 1),
        ([statement("SELECT 1"), statement("SELECT nothing"), statement("SELECT 3"), sync()].concat(), 1),
        (
            [parse("p", "SELECT $1::int", &[]), describe(b'S', "p"), message(b'H', b""), run_prepared("p", &["4"])]
                .concat(),
            1,
        ),
        ([close(b'S', "p"), run_prepared("p", &["4"]), sync()].concat(), 2),
        ([query("COPY t FROM STDIN"), data.clone(), done.clone()].concat(), 1),
        ([statement("COPY t FROM STDIN"), sync(), data.clone(), done.clone(), sync()].concat(), 1),
        ([query("COPY t FROM STDIN"), data.clone(), message(b'f', b"no\0")].concat(), 1),
        (
            [query("COPY nowhere FROM STDIN"), data, done, query("COPY (SELECT v FROM t ORDER BY v) TO STDOUT")]
                .concat(),
            2,
        ),
        (query("BEGIN; DECLARE c CURSOR FOR SELECT v FROM t ORDER BY v; FETCH 3 FROM c"), 1),
        ([parse("", "SELECT v FROM t ORDER BY v", &[]), bind("r", "", &[]), execute("r", 3), sync()].concat(), 1),
        ([execute("r", 3), sync(), query("SELECT nothing"), query("SELECT 1"), query("COMMIT")].concat(), 4),
        ([message(b'B', b"malformed"), sync(), query("DELETE FROM t")].concat(), 2),
        (message(b'?', b""), 1),
    ];
    let [direct, proxied] = [&sites.primary, &sites.proxy].map(|server| {
        let mut raw = RawClient::connect(server.port, "d");
        let mut answers = Vec::new();
        for (bytes, batches) in &script {
            raw.send(bytes);
            answers.extend((0..*batches).map(|_| raw.read_until_ready()));
        }
        answers
    });
    assert_eq!(proxied, direct);
}

#[tokio::test]
async fn a_failover_restores_the_database_the_settings_and_prepared_statements() {
    let mut sites = Sites::start(&[]).await;
    let mut raw = RawClient::connect(sites.proxy.port, "postgres");
    for sql in [
        "USE d; CREATE TABLE later (v INT)",
        "PREPARE discarded AS SELECT 1; SET my.discarded = 1",
        "DISCARD ALL",
        "USE d; SET TimeZone = 'Asia/Tokyo'; SET DateStyle = 'DMY'; SET DateStyle = 'SQL'",
        "SET search_path = a, \"B\", public",
        "SET my.reset = 1; RESET my.reset; SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        "BEGIN; SET my.rolled_back = 1; ROLLBACK",
        "SET my.failed = 1; SELECT nothing",
        "BEGIN; SET LOCAL my.local = 1; SET my.kept = 'it''s \\ é'; SAVEPOINT s; SET my.kept = 2; ROLLBACK TO s; \
         COMMIT",
        "PREPARE twice (int) AS SELECT 2 * $1; PREPARE gone AS SELECT 1; DEALLOCATE gone",
        "DECLARE held CURSOR WITH HOLD FOR SELECT 1",
        "SET dialect = tdengine; SET column_names = postgresql",
    ] {
        raw.query(sql);
    }
    raw.exchange(
        &[parse("", "SELECT set_config($1, upper($2), false)", &[]), run_prepared("", &["my.config", "c"])].concat(),
    );
    raw.exchange(
        &[parse("site", "SELECT name FROM site", &[]), parse("closed", "SELECT 1", &[]), close(b'S', "closed"), sync()]
            .concat(),
    );
    raw.exchange(&[parse("later", "SELECT count(*) FROM later WHERE v = $1", &[23]), sync()].concat());
    let settings = raw.query("SHOW ALL");
    assert!(settings.iter().any(|row| row.starts_with("row my.config|C|")), "{settings:?}");
    raw.exchange(&[parse("", "SELECT 7 / 2", &[]), sync()].concat());

    sites.primary.kill();
    let unnamed = summarize(raw.exchange(&run_prepared("", &[])));
    assert_eq!(unnamed, "warning 01000, bound, row 3.5, complete SELECT 1, ready I", "the cursor is lost");
    // RESET leaves a custom setting empty, while one that was never set is absent.
    let without_empty = |rows: Vec<String>| rows.into_iter().filter(|row| !row.ends_with("||")).collect::<Vec<_>>();
    assert_eq!(without_empty(raw.query("SHOW ALL")), without_empty(settings));
    assert_eq!(summarize(raw.exchange(&run_prepared("site", &[]))), "bound, row secondary, complete SELECT 1, ready I");
    assert_eq!(summarize(raw.query("EXECUTE twice(4)")), "row 8, complete SELECT 1, ready I");
    for name in ["discarded", "gone", "closed"] {
        assert_eq!(summarize(raw.exchange(&run_prepared(name, &[]))), "error 26000, ready I", "{name}");
    }
    assert_eq!(summarize(raw.exchange(&run_prepared("later", &["1"]))), "error 42P01, ready I");
    raw.query("CREATE TABLE later (v INT)");
    assert_eq!(summarize(raw.exchange(&run_prepared("later", &["1"]))), "bound, row 0, complete SELECT 1, ready I");
    raw.query("RESET ALL");
    assert_eq!(summarize(raw.query("SELECT current_database()")), "row postgres, complete SELECT 1, ready I");
}

#[tokio::test]
async fn loss_of_temporary_tables_is_reported() {
    let mut sites = Sites::start(&[]).await;
    let mut raw = RawClient::connect(sites.proxy.port, "d");
    raw.query("CREATE TEMP TABLE scratch (v INT)");
    sites.primary.kill();
    assert_eq!(summarize(raw.query("SELECT * FROM scratch")), "warning 01000, error 42P01, ready I");
}

#[tokio::test]
async fn inflight_reads_are_retried_and_writes_report_unknown_outcome() {
    let mut sites = Sites::start(&[]).await;
    let repeated = "row secondary, complete SELECT 1, ready I";
    let cases = [
        ("", query(SLOW_READ), repeated.to_owned()),
        ("", [parse("s", SLOW_READ, &[]), run_prepared("s", &[])].concat(), format!("parsed, bound, {repeated}")),
        ("", query(&format!("SET my.a = 1; {SLOW_READ}")), format!("complete SET, {repeated}")),
        ("", query(SLOW_WRITE), "error 40003, ready I".to_owned()),
        ("", query(&format!("{SLOW_READ}; DELETE FROM t")), "error 40003, ready I".to_owned()),
        ("", [statement(SLOW_WRITE), statement("SELECT 1"), sync()].concat(), "error 40003, ready I".to_owned()),
        ("PREPARE w AS DELETE FROM t", query(&format!("{SLOW_READ}; EXECUTE w")), "error 40003, ready I".to_owned()),
        ("BEGIN", query(SLOW_READ), "error 40001, ready E".to_owned()),
        ("BEGIN", query(SLOW_WRITE), "error 40001, ready E".to_owned()),
        ("BEGIN", query(&format!("{SLOW_WRITE}; COMMIT")), "error 40003, ready I".to_owned()),
    ];
    let mut uncommitted = sites.connect_raw();
    uncommitted.send(&statement("INSERT INTO t VALUES (7)"));
    let mut sessions = Vec::new();
    for (before, request, _) in &cases {
        let mut raw = sites.connect_raw();
        raw.query(before);
        // The second batch of a pipeline has not been sent to the server that fails.
        raw.send(&[request.clone(), query("ROLLBACK; INSERT INTO t VALUES (1)")].concat());
        sessions.push(raw);
    }
    let mut copying = sites.connect_raw();
    let mut streaming = sites.connect_raw();
    copying.send(&[query("COPY t FROM STDIN"), message(b'd', b"7\n")].concat());
    streaming.send(&query(LARGE_READ));
    sites.wait_for_slow_statements(cases.len()).await;
    assert_eq!(copying.next_response().as_deref(), Some("copy in"));
    assert!(streaming.next_response().is_some_and(|answer| answer.starts_with("columns")));

    sites.primary.kill();
    for (at, (raw, (_, _, expected))) in sessions.iter_mut().zip(&cases).enumerate() {
        assert_eq!(&summarize(raw.read_until_ready()), expected, "case {at}");
        assert!(summarize(raw.read_until_ready()).ends_with("complete INSERT 0 1, ready I"), "case {at}");
    }
    let answers = summarize(uncommitted.exchange(&sync()));
    assert!(answers.ends_with("error 40003, ready I") && !answers.contains("complete"), "{answers}");
    assert_eq!(summarize(copying.exchange(&message(b'c', b""))), "error 40003, ready I");
    assert!(summarize(streaming.read_until_ready()).ends_with("xxx, error 40001, ready I"));
    for raw in [&mut copying, &mut streaming] {
        assert_eq!(summarize(raw.query("SELECT name FROM site")), repeated);
    }
    let written = column(&sites.secondary.connect("d").await, "SELECT sum(v) FROM t").await;
    assert_eq!(written, [cases.len().to_string()], "no write was repeated");
}

#[tokio::test]
async fn an_open_transaction_fails_until_it_is_ended() {
    let mut sites = Sites::start(&[]).await;
    let [mut continued, mut committed, mut rolled_back, mut extended] = [(); 4].map(|()| {
        let mut raw = sites.connect_raw();
        raw.query("BEGIN; SET TimeZone = 'Asia/Tokyo'; INSERT INTO t VALUES (1); SAVEPOINT s");
        raw
    });
    // A clean shutdown sends 57P01, which the clients must not see.
    assert!(sites.primary.stop().await.success());
    for (sql, expected) in [
        ("INSERT INTO t VALUES (2)", "error 40001, ready E"),
        ("SELECT 1", "error 25P02, ready E"),
        ("ROLLBACK TO s", "error 40001, ready E"),
        ("ROLLBACK", "complete ROLLBACK, ready I"),
        ("SELECT count(*) FROM t", "status TimeZone=UTC, row 0, complete SELECT 1, ready I"),
    ] {
        assert_eq!(summarize(continued.query(sql)), expected, "{sql}");
    }
    assert_eq!(summarize(committed.query("COMMIT")), "error 40001, ready I");
    assert_eq!(summarize(rolled_back.query("ROLLBACK")), "complete ROLLBACK, ready I");
    let commit = [parse("commit", "COMMIT", &[]), run_prepared("commit", &[])].concat();
    assert_eq!(summarize(extended.exchange(&commit)), "parsed, bound, error 40001, ready I");
    extended.query("BEGIN; INSERT INTO t VALUES (3)");
    assert_eq!(summarize(extended.exchange(&run_prepared("commit", &[]))), "bound, complete COMMIT, ready I");
    assert_eq!(column(&sites.secondary.connect("d").await, "SELECT v FROM t").await, ["3"]);
}

#[tokio::test]
async fn hung_server_triggers_failover_but_slow_statement_does_not() {
    let sites = Sites::start(&["--server-timeout-ms", "2000"]).await;
    let client = sites.proxy.connect("d").await;
    let site = "SELECT name FROM site";
    let long = "SELECT name FROM site WHERE pg_sleep(4) IS NULL OR seconds >= 0";
    assert_eq!(column(&client, long).await, ["primary"]);
    let (answer, ()) = tokio::join!(column(&client, SLOW_READ), async {
        sites.wait_for_slow_statements(1).await;
        sites.primary.signal("STOP");
    });
    assert_eq!(answer, ["secondary"]);

    // With all servers down, statements fail and the connection stays.
    sites.secondary.signal("STOP");
    assert_eq!(sqlstate(&client, site).await, "57P03");
    assert_eq!(sqlstate(&client, "INSERT INTO t VALUES (1)").await, "57P03");
    let refused = sites.proxy.try_connect("d").await.err();
    assert_eq!(refused.as_ref().and_then(|error| error.code()).map(|code| code.code()), Some("57P03"));
    for (server, returns) in [(&sites.secondary, 1), (&sites.primary, 2)] {
        server.signal("CONT");
        wait_for_reachable(&sites.proxy, returns).await;
    }

    // Sessions return to the primary only on the operator's signal, and not in the middle of a transaction.
    let other = sites.proxy.connect("d").await;
    assert_eq!(column(&other, site).await, ["secondary"]);
    run(&client, "BEGIN").await;
    sites.proxy.signal("USR1");
    wait_for(&other, site, "primary").await;
    assert_eq!(column(&client, site).await, ["secondary"]);
    run(&client, "COMMIT").await;
    assert_eq!(column(&client, site).await, ["primary"]);
}

#[tokio::test]
async fn sessions_fail_back_automatically_if_configured() {
    let sites = Sites::start(&["--server-timeout-ms", "2000", "--failback-after-ms", "100"]).await;
    let client = sites.proxy.connect("d").await;
    sites.primary.signal("STOP");
    assert_eq!(column(&client, "SELECT name FROM site").await, ["secondary"]);
    sites.primary.signal("CONT");
    wait_for(&client, "SELECT name FROM site", "primary").await;
}

#[tokio::test]
async fn cancel_requests_follow_the_session_and_a_terminated_session_stays_ended() {
    let mut sites = Sites::start(&[]).await;
    let client = sites.proxy.connect("d").await;
    sites.primary.kill();
    let admin = sites.secondary.connect("d").await;
    let sleeping = "FROM pg_stat_activity WHERE query = 'SELECT pg_sleep(600)'";
    let (state, ()) = tokio::join!(sqlstate(&client, "SELECT pg_sleep(600)"), async {
        wait_for(&admin, &format!("SELECT count(*) {sleeping} AND state = 'active'"), 1).await;
        client.cancel_token().cancel_query(NoTls).await.expect("the request is sent");
    });
    assert_eq!(state, "57014");

    let mut raw = sites.connect_raw();
    raw.send(&query("SELECT pg_sleep(600)"));
    wait_for(&admin, &format!("SELECT count(*) {sleeping} AND state = 'active'"), 1).await;
    run(&admin, &format!("SELECT pg_terminate_backend(pid) {sleeping} AND state = 'active'")).await;
    assert_eq!(summarize(raw.read_until_ready()), "fatal 57P01, end");
    assert!(sites.proxy.stop().await.success());
}

#[tokio::test]
async fn a_large_result_for_a_slow_client_takes_little_memory() {
    let sites = Sites::start(&[]).await;
    let mut raw = sites.connect_raw();
    raw.query("SELECT 1");
    let before = sites.proxy.resident_bytes();
    let mut most = 0;
    raw.send(&query(LARGE_READ));
    for row in 0..=200_000 {
        assert!(raw.next_response().is_some());
        if row % 1000 == 0 {
            most = most.max(sites.proxy.resident_bytes());
        }
    }
    assert_eq!(summarize(raw.read_until_ready()), "complete SELECT 200000, ready I");
    assert!(most < before + (20 << 20), "{before} bytes grew to {most} for a result of 200 MB");
}

#[tokio::test]
async fn clients_are_checked_by_the_password_file_and_servers_by_their_certificates() {
    let folder = tempfile::tempdir().expect("a directory");
    let server = Server::start(&folder.path().join("data"), &with_certificate(folder.path())).await;
    let admin = server.connect("postgres").await;
    run(&admin, "CREATE USER ann PASSWORD 'a:1'; CREATE USER bob PASSWORD 'b'").await;
    let file = folder.path().join("pgpass");
    std::fs::write(&file, format!("elsewhere:*:*:ann:other\n127.0.0.1:{}:*:ann:a\\:1\n", server.port))
        .expect("written");
    let chmod = |mode| std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).expect("changed");
    let authority = folder.path().join("ca/ca.crt");
    let url = format!("postgresql://127.0.0.1:{}?sslmode=verify-full&sslrootcert={}", server.port, authority.display());
    let flags = ["--primary", &url, "--passfile", file.to_str().expect("text")];

    chmod(0o640);
    let refused = Command::new(tests::binary()).arg("proxy").args(flags).output().expect("it runs");
    assert!(refused.status.code() == Some(2) && String::from_utf8_lossy(&refused.stderr).contains("chmod 600"));
    chmod(0o600);
    let proxy = Server::start_proxy(&flags).await;
    let ann = proxy.connect("postgres user=ann password=a:1").await;
    assert_eq!(column(&ann, "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()").await, ["t"]);
    for login in ["user=ann password=other", "user=bob password=b", "user=root password=x"] {
        let error = proxy.try_connect(&format!("postgres {login}")).await.expect_err(login);
        assert_eq!(error.code().map(|code| code.code()), Some("28P01"), "{login}");
    }
    std::fs::write(&file, "*:*:*:bob:b\n*:*:*:root:\n").expect("written");
    for login in ["user=bob password=b", "user=root"] {
        proxy.connect(&format!("postgres {login}")).await;
    }

    // Clients that never log in lose their connection slots to those that do.
    let silent: Vec<_> =
        (0..300).map(|_| std::net::TcpStream::connect(("127.0.0.1", proxy.port)).expect("accepted")).collect();
    proxy.connect("postgres").await;
    let mut told = Vec::new();
    std::io::Read::read_to_end(&mut &silent[0], &mut told).expect("the connection ends");
    assert!(String::from_utf8_lossy(&told).contains("FATAL"));
}

#[tokio::test]
async fn session_ends_if_its_role_cannot_be_restored() {
    let mut sites = Sites::start(&[]).await;
    let mut raw = RawClient::connect(sites.proxy.port, "postgres");
    raw.query("SELECT set_config('role', 'pg_monitor', false) IS NULL");
    sites.primary.kill();
    let answer = raw.query("SELECT current_user").concat();
    assert!(answer.contains("its server and role were lost"), "{answer}");
}
