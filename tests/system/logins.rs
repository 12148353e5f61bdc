//! Tests logins: disabled users, wrong passwords, and the connection slots reserved for superusers.

use std::time::{Duration, Instant};

use tests::fixtures::statements::log_in;
use tests::raw::RawClient;
use tests::{Options, Server, column, free_port, sqlstate, start_connected, wait_for};

const SESSIONS_OF_ANN: &str = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'ann'";

#[tokio::test]
async fn the_sessions_of_a_disabled_user_end_on_every_dnode() {
    let folder = tempfile::tempdir().expect("a folder");
    let port = free_port();
    let first = Server::start(&folder.path().join("1"), &Options::default().dnode(port, None)).await;
    let second = Server::start(&folder.path().join("2"), &Options::default().dnode(free_port(), Some(port))).await;
    let root = first.connect("postgres").await;
    let root_at_second = second.connect("postgres").await;
    root_at_second.batch_execute("CREATE USER ann").await.expect("created");
    let mut idle = RawClient::connect_as(second.port, "ann", "postgres");
    let busy = log_in(&second, "ann", "").await.expect("ann is enabled");
    let running = tokio::spawn(async move { sqlstate(&busy, "SELECT pg_sleep(600)").await });
    wait_for(&root_at_second, &format!("{SESSIONS_OF_ANN} AND state = 'active'"), 1).await;

    root.batch_execute("ALTER USER ann ENABLE 0").await.expect("disabled");
    wait_for(&root_at_second, SESSIONS_OF_ANN, 0).await;
    assert_eq!(running.await.expect("the statement fails"), "28000");
    assert_eq!(idle.read_until_ready(), ["fatal 28000 role \"ann\" is not permitted to log in", "end"]);
    assert_eq!(log_in(&second, "ann", "").await.err().as_deref(), Some("28000"));
}

#[tokio::test]
async fn changing_the_password_in_a_loop_does_not_undo_other_changes() {
    let (server, root) = start_connected().await;
    root.batch_execute("CREATE USER ann PASSWORD 'a long one'").await.expect("created");
    for _ in 0..10 {
        root.batch_execute("ALTER USER ann ENABLE 1; ALTER USER ann SYSINFO 1").await.expect("enabled");
        let ann = log_in(&server, "ann", "a long one").await.expect("ann is enabled");
        ann.batch_execute("ALTER USER ann PASSWORD 'a long one'").await.expect("her own password");
        let changing = tokio::spawn(async move {
            for _ in 0..20 {
                if ann.batch_execute("ALTER USER ann PASSWORD 'a long one'").await.is_err() {
                    return;
                }
            }
        });
        root.batch_execute("ALTER USER ann SYSINFO 0; ALTER USER ann ENABLE 0").await.expect("disabled");
        changing.await.expect("the loop ends");
        let flags = "SELECT concat(enable, sysinfo) FROM information_schema.ins_users WHERE name = 'ann'";
        assert_eq!(column(&root, flags).await, ["00"]);
        wait_for(&root, SESSIONS_OF_ANN, 0).await;
    }
}

#[tokio::test]
async fn wrong_passwords_are_delayed_and_logged() {
    let mut server = Server::start_temporary(&Options::default()).await;
    server.connect("postgres").await.batch_execute("CREATE USER ann PASSWORD 'right'").await.expect("created");
    for user in ["ann", "nobody"] {
        let began = Instant::now();
        for _ in 0..3 {
            assert_eq!(log_in(&server, user, "a guess").await.err().as_deref(), Some("28P01"));
        }
        assert!(began.elapsed() >= Duration::from_millis(250 + 500 + 1000), "{user}: {:?}", began.elapsed());
    }
    log_in(&server, "ann", "right").await.expect("ann is not locked out");
    assert!(server.stop().await.success());
    let log = server.log();
    assert_eq!(log.matches("password authentication failed user=\"ann\" peer=127.0.0.1:").count(), 3, "{log}");
    assert!(!log.contains("a guess"), "{log}");
}

#[tokio::test]
async fn a_pool_may_be_busy_while_all_its_connections_log_in() {
    let (server, root) = start_connected().await;
    root.batch_execute("CREATE USER ann PASSWORD 'right'").await.expect("created");
    let pool: Vec<_> = (0..400).map(|_| RawClient::begin_login(server.port, "ann", "postgres")).collect();
    tokio::time::sleep(Duration::from_millis(800)).await;
    for mut client in pool {
        assert_eq!(client.read_message().map(|(kind, _)| kind), Some(b'R'));
        client.send(&tests::raw::message(b'p', b"SCRAM-SHA-256\0\0\0\0\x0en,,n=,r=random"));
        assert_eq!(client.read_message().map(|(kind, _)| kind), Some(b'R'), "the exchange must go on");
    }
}

#[tokio::test]
async fn a_name_cannot_forge_lines_in_the_log() {
    let server = Server::start_temporary(&Options::default().set("log=info")).await;
    let proxy = Server::start_proxy(&["--primary", &format!("127.0.0.1:{}", server.port)]).await;
    for process in [&server, &proxy] {
        assert!(log_in(process, "'x\r\nFORGED\x1b[2J'", "a guess").await.is_err());
        process.wait_for_log(r"x\r\nFORGED").await;
        let log = process.log();
        assert!(!log.contains("\nFORGED") && !log.contains('\x1b'), "{log}");
    }
}

#[tokio::test]
async fn a_superuser_logs_in_while_another_user_holds_every_session() {
    let server = Server::start_temporary(&Options::default().set("pg_connections_max=4")).await;
    let root = server.connect("postgres").await;
    root.batch_execute("CREATE USER ann").await.expect("created");
    wait_for(&root, "SELECT count(*) FROM pg_stat_activity", 1).await;
    let mut sessions = Vec::new();
    for user in ["ann", "root"] {
        for _ in 0..3 {
            sessions.push(log_in(&server, user, "").await.expect(user));
        }
        assert_eq!(log_in(&server, user, "").await.err().as_deref(), Some("53300"), "{user}");
    }
}

#[tokio::test]
async fn ordinary_user_can_kill_only_own_statements() {
    let (server, root) = start_connected().await;
    root.batch_execute("CREATE USER ann; CREATE USER bob").await.expect("created");
    let session = async |user| log_in(&server, user, "").await.expect("logged in");
    let (ann, bob, busy) = (session("ann").await, session("bob").await, session("ann").await);
    assert_eq!(column(&ann, "SHOW is_superuser").await, ["off"]);
    assert_eq!(column(&root, "SHOW is_superuser").await, ["on"]);

    let running = tokio::spawn(async move { sqlstate(&busy, "SELECT pg_sleep(600)").await });
    let sleeping = "FROM performance_schema.perf_queries WHERE \"sql\" LIKE 'SELECT pg_sleep%'";
    wait_for(&ann, &format!("SELECT count(*) {sleeping}"), 1).await;
    let kill = format!("KILL QUERY '{}'", column(&ann, &format!("SELECT kill_id {sleeping}")).await[0]);
    assert_eq!(sqlstate(&bob, &kill).await, "42501");
    ann.batch_execute(&kill).await.expect("her own statement");
    assert_eq!(running.await.expect("the statement fails"), "57014");
}
