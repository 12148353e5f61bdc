//! Tests access control: dropped users, other users' statements and passwords, and session reuse by a pool.

use tests::fixtures::statements::run;
use tests::raw::RawClient;
use tests::{Options, Server, column, sqlstate, start_connected};

#[tokio::test]
async fn users_are_isolated_from_each_other() {
    let server = Server::start_temporary(&Options::default().set("log=debug")).await;
    let root = server.connect("postgres").await;
    let port = server.port;
    let asked = move || {
        let root = &mut RawClient::connect(port, "postgres");
        for user in ["ann", "bob"] {
            assert_eq!(root.query(&format!("CREATE USER {user}")), ["complete CREATE ROLE", "ready I"]);
        }
        let mut ann = RawClient::connect_as(port, "ann", "postgres");
        let mut bob = RawClient::connect_as(port, "bob", "postgres");
        root.query("ALTER USER root PASSWORD 'hunter2'; ALTER USER root PASSWORD NULL");
        ann.query("SELECT 'of ann'");
        // Each user sees the other's session, but only root and ann see ann's statement. Nobody sees a password.
        let activity = "SELECT query FROM pg_stat_activity WHERE usename = 'ann'";
        assert!(bob.query(activity).contains(&"row <insufficient privilege>".to_owned()));
        assert!(root.query(activity).contains(&"row SELECT 'of ann'".to_owned()));
        assert!(ann.query(activity).contains(&format!("row {activity}")));
        assert!(
            bob.query("SELECT \"sql\" FROM performance_schema.perf_queries")
                .iter()
                .any(|row| row.contains("perf_queries"))
        );
        // A dropped user can do nothing, even if a new user has the same name.
        assert!(root.query("DROP USER ann").contains(&"complete DROP ROLE".to_owned()));
        // The server also ends such sessions periodically.
        let mut is_open = true;
        let mut check_refusal = |sql: &str| {
            if is_open {
                let answer = ann.query(sql).remove(0);
                assert!(answer.ends_with(" 28000 role \"ann\" does not exist"), "{sql}: {answer}");
                is_open = answer.starts_with("error");
            }
        };
        ["CREATE USER eve SUPERUSER", "SELECT 1", "DROP DATABASE postgres"].into_iter().for_each(&mut check_refusal);
        root.query("CREATE USER ann SUPERUSER");
        check_refusal("SELECT 1");
        assert!(RawClient::connect_as(port, "ann", "postgres").query("SELECT 1").contains(&"row 1".to_owned()));
    };
    tokio::task::spawn_blocking(asked).await.expect("as it should be");
    let shown = column(&root, "SELECT query FROM pg_stat_activity").await;
    assert!(!shown.concat().contains("hunter2") && !server.log().contains("hunter2"), "{shown:?}");
}

#[tokio::test]
async fn pooled_session_is_reset_for_next_client() {
    let (_server, client) = start_connected().await;
    client.batch_execute("CREATE DATABASE other").await.expect("a database");
    for reset in ["DISCARD ALL", "RESET ALL"] {
        run(&client, "USE other; SET TimeZone = 'Asia/Tokyo'; SET double_quotes = 'string'").await;
        assert_eq!(column(&client, "SELECT current_database()").await, ["other"]);
        client.batch_execute(reset).await.expect("reset");
        assert_eq!(column(&client, "SELECT current_database()").await, ["postgres"], "{reset}");
        assert_eq!(column(&client, "SHOW TimeZone").await, ["UTC"], "{reset}");
    }
    client.batch_execute("PREPARE p AS SELECT 1").await.expect("prepared");
    client.batch_execute("DECLARE c CURSOR WITH HOLD FOR SELECT 1").await.expect("declared");
    client.batch_execute("DISCARD ALL").await.expect("reset");
    assert_eq!(sqlstate(&client, "EXECUTE p").await, "26000");
    assert_eq!(sqlstate(&client, "FETCH c").await, "34000");
}
