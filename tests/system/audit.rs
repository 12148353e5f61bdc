//! Tests the audit log: its contents at each level, rotation, and a log that cannot be written.

use serde_json::Value;
use tests::fixtures::http::metric;
use tests::fixtures::statements::{run_all, run_raw};
use tests::raw::{self, RawClient};
use tests::{Options, Server, column, ensure, eventually, free_port, wait_for};

fn read_log(server: &Server) -> String {
    std::fs::read_to_string(server.data.join("audit/audit.jsonl")).unwrap_or_default()
}

/// Returns the user, action, objects, SQLSTATE and count of each complete record.
fn read_records(server: &Server) -> Vec<String> {
    let abridge = |line: &str| {
        let record: Value = serde_json::from_str(line).ok()?;
        Some(["user", "action", "objects", "sqlstate", "count"].map(|key| record[key].to_string()).join(" "))
    };
    read_log(server).lines().filter_map(abridge).map(|record| record.replace('"', "")).collect()
}

async fn wait_for_record(server: &Server, prefix: &str) {
    eventually(async || {
        let found = read_records(server).iter().any(|record| record.starts_with(prefix));
        ensure(found, || format!("no {prefix} in {}", read_log(server)))
    })
    .await;
}

/// Stops the server, and returns the records other than logins. Every secret in these tests contains `hunter2`.
async fn stop_and_read_statements(server: &mut Server) -> Vec<String> {
    assert!(server.stop().await.success());
    assert!(!read_log(server).contains("hunter2"), "{}", read_log(server));
    read_records(server).into_iter().filter(|record| !record.contains(" LOGIN ")).collect()
}

fn run_extended(client: &mut RawClient, sql: &str) -> Vec<String> {
    client.exchange(&[raw::statement(sql), raw::sync()].concat())
}

#[tokio::test]
async fn default_level_records_ddl_and_denials() {
    let mut server = Server::start_temporary(&Options::default()).await;
    let root = &mut RawClient::connect(server.port, "postgres");
    run_all(root, "CREATE USER ann; CREATE TABLE t (v TEXT DEFAULT 'hunter2'); GRANT DELETE ON t TO ann");
    run_all(root, "INSERT INTO t VALUES ('a'); SELECT * FROM t; BEGIN; COMMIT; SET timezone = 'UTC'");
    run_all(root, "BEGIN; DROP TABLE t; ROLLBACK");
    run_extended(root, "CREATE USER bob PASSWORD 'hunter2'");
    root.query(&format!("{} CREATE SEQUENCE q", "SELECT 1;".repeat(70)));
    root.query("CREATE TABLE u (v INT); SELECT nosuch");
    root.query("ALTER USER bob PASSWORD 'hunter2' nonsense");
    let ann = &mut RawClient::connect_as(server.port, "ann", "postgres");
    run_extended(ann, "SELECT 'hunter2' FROM t");
    ann.query("INSERT INTO t VALUES ('hunter2')");
    ann.query("PREPARE p AS UPDATE t SET v = 'hunter2'; EXECUTE p");
    run_raw(ann, "COPY t FROM STDIN");
    ann.query("GRANT SELECT ON t TO ann; SET ROLE root");
    ann.query("SELECT nextval('q')");
    ann.query("DO $$ BEGIN UPDATE t SET v = 'hunter2'; EXCEPTION WHEN others THEN NULL; END $$");
    ann.query("BACKUP DATABASE postgres TO 'file:///hunter2'");
    ann.query(&format!("CREATE REPLICA r FROM 'postgres://bob:hunter2@127.0.0.1:{}'", server.port));
    let expected = [
        "root CREATE ROLE [ann] 00000 1",
        "root CREATE TABLE [t] 00000 1",
        "root GRANT [ann,t] 00000 1",
        "root DROP TABLE [t] 00000 1",
        "root ROLLBACK [] 00000 1",
        "root CREATE ROLE [bob] 00000 1",
        "root CREATE SEQUENCE [q] 00000 1",
        "root CREATE TABLE [u] 00000 1",
        "root SELECT [] 42703 1",
        "ann SELECT [t] 42501 1",
        "ann INSERT [t] 42501 1",
        "ann UPDATE [t] 42501 1",
        "ann COPY FROM [t] 42501 1",
        "ann GRANT [ann,t] 01007 1",
        "ann SET ROLE [root] 42501 1",
        "ann SELECT [] 42501 1",
        "ann DO [t] 42501 1",
        "ann DO [t] 00000 1",
        "ann BACKUP [postgres] 42501 1",
        "ann CREATE REPLICA [r] 42501 1",
    ];
    assert_eq!(stop_and_read_statements(&mut server).await, expected);
    assert!(
        [r#""rights":["DELETE"]"#, r#""rights":["PASSWORD"]"#].iter().all(|field| read_log(&server).contains(field))
    );
}

#[tokio::test]
async fn higher_levels_add_writes_and_queries() {
    let actions =
        ["CREATE TABLE", "INSERT", "INSERT", "COPY FROM", "UPDATE", "COPY TO"].into_iter().chain(["SELECT"; 4]);
    let expected: Vec<_> = actions.map(|action| format!("root {action} [t] 00000 1")).collect();
    for (level, count) in [("off", 0), ("write", 5), ("all", 10)] {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let mut server = Server::start(folder.path(), &Options::default().set(&format!("audit={level}"))).await;
        let root = &mut RawClient::connect(server.port, "postgres");
        run_all(root, "CREATE TABLE t (id INT, v TEXT); INSERT INTO t VALUES (1, 'hunter2')");
        run_extended(root, "INSERT INTO t VALUES (2, 'hunter2')");
        root.exchange(&[raw::parse("p", "UPDATE t SET v = $1", &[]), raw::sync()].concat());
        run_all(root, "COPY t FROM STDIN; EXECUTE p('hunter2'); COPY t TO STDOUT");
        run_all(root, &["SELECT sum(id) FROM t WHERE v = 'hunter2'"; 4].join(";"));
        assert_eq!(stop_and_read_statements(&mut server).await, expected[..count], "{level}");
    }
}

#[tokio::test]
async fn repeated_logins_and_failures_are_summed() {
    let mut server = Server::start_temporary(&Options::default()).await;
    run_all(&mut RawClient::connect(server.port, "postgres"), "CREATE USER ann; CREATE USER bob PASSWORD 'correct'");
    for _ in 0..4 {
        RawClient::connect_as(server.port, "ann", "postgres").query("DROP USER bob");
        for user in ["bob", "hunter2"] {
            let config = format!("host=127.0.0.1 port={} user={user} password=hunter2", server.port);
            assert!(tokio_postgres::connect(&config, tokio_postgres::NoTls).await.is_err());
        }
    }
    stop_and_read_statements(&mut server).await;
    let records = read_records(&server);
    for event in ["ann LOGIN [] 00000", "ann DROP ROLE [bob] 42501", "bob LOGIN [] 28P01", "null LOGIN [] 28"] {
        let matching = records.iter().filter(|record| record.starts_with(event));
        let counts: Vec<_> = matching.filter_map(|record| record.rsplit(' ').next()).collect();
        assert_eq!(counts, ["1", "3"], "{event} in {records:?}");
    }
    assert!(read_log(&server).lines().all(|line| line.contains(r#""address":"127.0.0.1""#)));
}

#[tokio::test]
async fn join_of_dnode_is_recorded() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let port = free_port();
    let options = Options::default().set("join_token=hunter2");
    let first = Server::start(&folder.path().join("1"), &options.clone().dnode(port, None)).await;
    let _second = Server::start(&folder.path().join("2"), &options.dnode(free_port(), Some(port))).await;
    wait_for_record(&first, "null JOIN DNODE [2] 00000").await;
    assert!(!read_log(&first).contains("hunter2"));
}

#[tokio::test]
async fn full_file_replaces_oldest_of_ten() -> std::io::Result<()> {
    let folder = tempfile::tempdir()?;
    let directory = folder.path().join("audit");
    std::fs::create_dir(&directory)?;
    std::fs::File::create(directory.join("audit.jsonl"))?.set_len(64 << 20)?;
    (1..10).try_for_each(|age| std::fs::write(directory.join(format!("audit.{age}.jsonl")), age.to_string()))?;
    let mut server = Server::start(folder.path(), &Options::default()).await;
    server.stop().await;
    assert_eq!(read_records(&server), ["root LOGIN [] 00000 1"]);
    assert_eq!(directory.read_dir()?.count(), 10);
    assert_eq!(directory.join("audit.1.jsonl").metadata()?.len(), 64 << 20);
    assert_eq!(std::fs::read_to_string(directory.join("audit.9.jsonl"))?, "8");
    // A line that a crash has left incomplete does not damage the next one.
    std::fs::write(directory.join("audit.jsonl"), "{\"time")?;
    wait_for_record(&Server::start(folder.path(), &Options::default()).await, "root LOGIN").await;
    Ok(())
}

#[tokio::test]
async fn unwritable_log_raises_alert_and_refuses_required_statements() {
    const ALERTS: &str = "SELECT count(*) FROM information_schema.ins_alerts WHERE name = 'audit'";
    for (required, response, tables) in [(0, "complete CREATE TABLE", "2"), (1, "error 58030", "0")] {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let obstacle = folder.path().join("audit");
        std::fs::write(&obstacle, "").expect("a file can take the place of the directory");
        let server = Server::start(folder.path(), &Options::default().set(&format!("audit_required={required}"))).await;
        let root = &mut RawClient::connect(server.port, "postgres");
        let observer = server.connect("postgres").await;
        assert!(root.query("CREATE TABLE a (v INT)").concat().contains(response));
        assert!(run_extended(root, "CREATE TABLE b (v INT)").concat().contains(response));
        assert_eq!(column(&observer, "SELECT count(*) FROM pg_class WHERE relname IN ('a', 'b')").await, [tables]);
        wait_for(&observer, ALERTS, 1).await;
        std::fs::remove_file(obstacle).expect("the file can be removed");
        wait_for(&observer, ALERTS, 0).await;
        let lost = metric(&server, "marigraph_audit_lost_records_total");
        assert_eq!(read_records(&server)[0], format!("null RECORDS LOST [] 58030 {lost}"));
        run_all(root, "CREATE TABLE c (v INT)");
        assert_eq!(read_records(&server).contains(&"root CREATE TABLE [c] null 1".to_owned()), required == 1);
        wait_for_record(&server, "root CREATE TABLE [c] 00000").await;
    }
}

#[tokio::test]
async fn records_name_sources_and_what_cascade_drops() {
    let server = Server::start_temporary(&Options::default()).await;
    run_all(
        &mut RawClient::connect(server.port, "postgres"),
        "CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (g INT); CREATE VIEW w AS SELECT * FROM m; \
         CREATE TOPIC p AS SELECT * FROM m; DROP CONSUMER GROUP IF EXISTS g ON p; DROP STABLE m CASCADE",
    );
    for record in ["CREATE TOPIC [m,p]", "DROP CONSUMER GROUP [g,p]", "DROP STABLE [m,p,w]"] {
        wait_for_record(&server, &format!("root {record}")).await;
    }
}
