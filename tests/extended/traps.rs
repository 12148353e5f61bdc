//! Tests what an ordinary user of PostgreSQL gets from a server without settings: PostgreSQL 15's answer.

use std::os::unix::process::CommandExt;
use std::process::Command;

use tests::Server;
use tests::fixtures::cluster::host_list;
use tests::fixtures::site::Site;
use tests::fixtures::statements::run_all;
use tests::postgres::Postgres;
use tests::raw::RawClient;

const TABLES: &str = "SET timezone = 'UTC'; DROP TABLE IF EXISTS r, p;
    CREATE TABLE r (ts timestamp NOT NULL, device text, v float);
    CREATE TABLE p (id int PRIMARY KEY, at timestamp, code char(4)); INSERT INTO p VALUES (1, NULL, 'ab')";

/// Statements, and the result of the last one. `other:` runs one in a second session.
const TRAPS: [(&str, &str); 9] = [
    (
        "INSERT INTO r VALUES ('2026-01-01', 'a', 1); INSERT INTO r VALUES ('2026-01-01', 'b', 2); \
         SELECT count(*) FROM r",
        "2",
    ),
    (
        "BEGIN; INSERT INTO r (ts) VALUES (now()); INSERT INTO r (ts) VALUES (now()); COMMIT; SELECT count(*) FROM r",
        "2",
    ),
    ("INSERT INTO r (ts) VALUES ('2026-01-01 0:00:00.0001'), ('2026-01-01 0:00:00.0002'); SELECT count(*) FROM r", "2"),
    ("BEGIN; DROP TABLE p; ROLLBACK; SELECT id FROM p", "1"),
    (
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT * FROM p; other: UPDATE p SET code = 'x';
         UPDATE p SET code = 'y' RETURNING id",
        "40001",
    ),
    ("CREATE USER u; GRANT pg_monitor TO u; SET ROLE u; DROP TABLE p", "42501"),
    ("INSERT INTO r VALUES (now(), 'a', 16777217.25); SELECT v::float8 FROM r", "16777217.25"),
    (
        "SET timezone = 'Europe/Berlin'; UPDATE p SET at = '2026-03-29 02:30'; SET timezone = 'UTC';
         SELECT to_char(at, 'HH24:MI') FROM p",
        "02:30",
    ),
    ("SELECT code FROM p", "ab  "),
];

/// Returns the row or the SQLSTATE of the last statement.
fn run_trap(port: u16, script: &str) -> String {
    let [mut client, mut other] = [(); 2].map(|()| RawClient::connect(port, "postgres"));
    run_all(&mut client, TABLES);
    let (before, last) = script.rsplit_once(';').unwrap_or(("", script));
    for sql in before.split(';') {
        match sql.trim().strip_prefix("other:") {
            Some(sql) => run_all(&mut other, sql),
            None => run_all(&mut client, sql),
        }
    }
    let responses = client.query(last);
    responses
        .iter()
        .filter_map(|line| line.strip_prefix("row ").or_else(|| line.strip_prefix("error ")?.get(..5)))
        .collect()
}

fn may_connect_after_revoke(port: u16) -> bool {
    run_all(
        &mut RawClient::connect(port, "postgres"),
        "CREATE DATABASE closed; REVOKE CONNECT ON DATABASE closed FROM PUBLIC; CREATE USER w",
    );
    runs_as(0, &format!("psql -Xw -h 127.0.0.1 -p {port} -U w closed -c ''"))
}

fn runs_as(uid: u32, command: &str) -> bool {
    let output = Command::new("bash").args(["-c", command]).current_dir("/").env("HOME", "/").uid(uid).output();
    output.expect("this test needs root").status.success()
}

#[tokio::test]
async fn everyday_statements_agree_with_postgres() {
    let site = Site::new();
    let (server, postgres) = tokio::join!(site.start("data", &[]), Postgres::start());
    let ports = [server.port, postgres.port];
    for (script, expected) in TRAPS {
        assert_eq!(ports.map(|port| run_trap(port, script)), [expected; 2], "{script}");
    }
    assert_eq!(ports.map(may_connect_after_revoke), [false; 2]);
}

#[tokio::test]
async fn other_accounts_need_a_password() {
    const NOBODY: u32 = 65534;
    let site = Site::new();
    let servers = [site.start("data", &[]).await];
    let proxy = Server::start_proxy(&["--primary", &host_list(&servers)]).await;
    let options = "PGOPTIONS='-c marigraph.client_uid=0'";
    let psql = |port| format!("{options} PGPASSWORD=secret psql -Xw -h 127.0.0.1 -p {port} -U root -c ''");
    let curl =
        format!("curl --noproxy '*' -fu root:secret '127.0.0.1:{}/write?db=postgres' -d 'm v=1'", servers[0].http_port);
    let clients = [psql(servers[0].port), psql(proxy.port), curl];
    let mut admin = RawClient::connect(servers[0].port, "postgres");
    for (change, uid, admitted) in [
        ("", 0, [true; 3]),
        ("", NOBODY, [false; 3]),
        ("ALTER USER root PASSWORD 'secret'", NOBODY, [true, false, true]),
    ] {
        run_all(&mut admin, change);
        assert_eq!(clients.each_ref().map(|client| runs_as(uid, client)), admitted, "{change}");
    }
}
