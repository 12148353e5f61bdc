//! Tests stored passwords, password files, and the rules for passwords and dnodes.

use std::io::Write;
use std::path::Path;
use std::process::Command;

use tempfile::{NamedTempFile, tempdir};
use tests::fixtures::statements::{log_in, run_each};
use tests::raw::RawClient;
use tests::{Options, Server, column, ensure, eventually, free_port, root, sqlstate, wait_for};

use crate::released::unpack;

/// Creates a file that only its owner can read.
fn private_file(text: &str) -> NamedTempFile {
    let mut file = NamedTempFile::new().expect("a file");
    file.write_all(text.as_bytes()).expect("written");
    file
}

/// Waits until `text` returns something that contains `wanted`.
async fn wait_for_text(wanted: &str, mut text: impl FnMut() -> String) {
    eventually(async || {
        let text = text();
        ensure(text.contains(wanted), || format!("no {wanted:?} in {text}"))
    })
    .await;
}

async fn assert_start_fails(data: &Path, options: &Options, reason: &str) {
    let server = Server::spawn(data, options);
    wait_for_text(reason, || server.log()).await;
}

#[tokio::test]
async fn psql_changes_a_password_without_sending_it() {
    let folder = tempdir().expect("a folder");
    let typed = private_file("typed twice\ntyped twice\n");
    let server = Server::start(folder.path(), &Options::default()).await;
    run_each(&server.connect("postgres").await, "CREATE USER ann").await;
    // Without a controlling terminal, psql reads the password from its standard input.
    let output = Command::new("setsid")
        .args(["-w", "psql", "-X", "-c", "\\password", &format!("postgresql://ann@127.0.0.1:{}/postgres", server.port)])
        .stdin(typed.reopen().expect("opened"))
        .output()
        .expect("psql can be run");
    assert!(output.status.success(), "{output:?}");
    log_in(&server, "ann", "typed twice").await.expect("the new password works");
    assert_eq!(log_in(&server, "ann", "other").await.err().as_deref(), Some("28P01"));
}

#[tokio::test]
async fn no_file_holds_a_value_that_suffices_to_log_in() {
    let folder = tempdir().expect("a folder");
    let data = folder.path().join("data");
    let store = folder.path().join("store");
    let mut server = Server::start(&data, &Options::default().set(&format!("backup_dir={}", store.display()))).await;
    let client = server.connect("postgres").await;
    run_each(&client, "CREATE USER ann PASSWORD 'a long secret'").await;
    run_each(&client, &format!("BACKUP CLUSTER TO 'file://{}/b' WITH (USERS = 'plain')", store.display())).await;
    assert!(server.stop().await.success());
    let script = root().join("tests/extended/stored_passwords.py");
    let output = Command::new("python3").arg(script).arg(folder.path()).arg("a long secret").output().expect("runs");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "data StoredKey\nstore StoredKey\n", "{output:?}");
}

#[tokio::test]
async fn users_of_released_directories_keep_their_passwords_and_access() {
    for version in ["c9b4cb0", "7503629"] {
        let folder = tempdir().expect("a folder");
        unpack(&root().join("tests/data/released").join(version).join("killed.tar.zst"), folder.path());
        // This setting applies only to a new cluster.
        let options = Options::default().set("root_password_file=missing");
        let server = Server::start(folder.path(), &options).await;
        let mut admin = RawClient::connect(server.port, "postgres");
        assert_eq!(log_in(&server, "ann", "wrong").await.err().as_deref(), Some("28P01"));
        admin.query("ALTER USER ann PASSWORD 'known'");
        let ann = log_in(&server, "ann", "known").await.expect("ann can log in");
        for statement in ["SELECT count(*) FROM a.meters", "DELETE FROM shop", "DROP TABLE many"] {
            run_each(&ann, statement).await;
        }
    }
}

#[tokio::test]
async fn settings_protect_a_cluster_from_its_first_start() {
    let folder = tempdir().expect("a folder");
    let port = free_port();
    let file = private_file("\n");
    let options = Options::default().dnode(port, None).set("password_length_min=10");
    let options = options.set(&format!("root_password_file={}", file.path().display()));
    let data = folder.path().join("1");
    assert_start_fails(&data, &options, "a password must not be empty").await;
    std::fs::write(&file, "root secret\n").expect("written");
    let mut server = Server::start(&data, &options).await;
    assert_eq!(log_in(&server, "root", "wrong").await.err().as_deref(), Some("28P01"));
    let admin = log_in(&server, "root", "root secret").await.expect("root has the password");
    run_each(&admin, "CREATE USER ann PASSWORD 'a'; CREATE TABLE t (n int); ALTER USER root PASSWORD 'changed'").await;

    let ann = log_in(&server, "ann", "a").await.expect("a superuser may set any password");
    assert_eq!(sqlstate(&ann, "SELECT * FROM t").await, "42501");
    let long = format!("'{}'", "x".repeat(1025));
    for (password, state) in [("NULL", "42501"), ("''", "42501"), ("'äöü456789'", "22023"), (&long, "54000")] {
        assert_eq!(sqlstate(&ann, &format!("ALTER USER ann PASSWORD {password}")).await, state, "{password}");
    }
    run_each(&ann, "ALTER USER ann PASSWORD '1234567890'").await;

    server.stop().await;
    let server = Server::start(&data, &options).await;
    let admin = log_in(&server, "root", "changed").await.expect("the file sets only the first password");
    let second_port = free_port();
    let second_data = folder.path().join("2");
    let second = Options::default().dnode(second_port, Some(port));
    assert_start_fails(&second_data, &second, "is not authorised to join").await;
    run_each(&admin, &format!("CREATE DNODE '127.0.0.1:{second_port}'")).await;
    log_in(&Server::start(&second_data, &second).await, "ann", "1234567890").await.expect("the dnode has joined");
}

#[tokio::test]
async fn lost_password_of_root_is_replaced_at_the_next_start() {
    let folder = tempdir().expect("a folder");
    let first_password = private_file("forgotten\n");
    let request_reset = |data: &Path, input: &str| {
        let mut command = Command::new(tests::binary());
        command.args(["password", "--data-dir"]).arg(data).stdin(private_file(input).reopen().expect("opened"));
        command.output().expect("it runs").status.code()
    };
    let data = folder.path().join("data");
    assert_eq!(request_reset(&data, "new\n"), Some(2));
    assert!(!data.exists());

    let options = Options::default().set(&format!("root_password_file={}", first_password.path().display()));
    let mut server = Server::start(&data, &options).await;
    assert_eq!(request_reset(&data, "\n"), Some(2));
    assert_eq!(request_reset(&data, "new secret\r\n"), Some(0));
    server.kill();

    let mut server = Server::start(&data, &options).await;
    assert_eq!(log_in(&server, "root", "forgotten").await.err().as_deref(), Some("28P01"));
    let admin = log_in(&server, "root", "new secret").await.expect("the new password works");
    let audit_log = || std::fs::read_to_string(data.join("audit/audit.jsonl")).unwrap_or_default();
    wait_for_text("RESET PASSWORD", audit_log).await;
    run_each(&admin, "ALTER USER root PASSWORD 'the third'").await;
    server.kill();
    log_in(&Server::start(&data, &options).await, "root", "the third").await.expect("the request is applied once");
}

#[tokio::test]
async fn all_dnodes_need_the_same_token() {
    let folder = tempdir().expect("a folder");
    let port = free_port();
    let second_port = free_port();
    let options = Options::default().dnode(port, None).set("join_token=right");
    let _first = Server::start(&folder.path().join("1"), &options).await;
    let data = folder.path().join("2");
    let with_token = |token| Options::default().dnode(second_port, Some(port)).set(&format!("join_token={token}"));
    let mut second = Server::start(&data, &with_token("right")).await;
    let client = second.connect("postgres").await;
    run_each(&client, "CREATE TABLE t (n int); INSERT INTO t VALUES (1)").await;
    assert_eq!(column(&client, "SELECT n FROM t").await, ["1"]);
    second.stop().await;
    assert_start_fails(&data, &with_token("wrong"), "different values of join_token").await;
}

#[tokio::test]
async fn a_replica_takes_its_password_from_the_passfile() {
    let folder = tempdir().expect("a folder");
    let file = private_file("elsewhere:*:*:root:secret\n");
    let source = Server::start(&folder.path().join("source"), &Options::default()).await;
    let setup = "CREATE DATABASE d VGROUPS 1; CREATE USER ann PASSWORD 'hers'; ALTER USER root PASSWORD 'secret'";
    run_each(&source.connect("postgres").await, setup).await;
    let options = Options::default().set(&format!("replica_passfile={}", file.path().display()));
    let sink = Server::start(&folder.path().join("sink"), &options.env("PGPASSWORD", "secret")).await;
    let mut admin = RawClient::connect(sink.port, "postgres");
    let host = format!("127.0.0.1:{}", source.port);
    let create = format!("CREATE REPLICA r FROM '{host}' DATABASE d WITH (USERS)");
    let refusal = admin.query(&create).concat();
    assert!(refusal.contains("password missing"), "{refusal}");

    std::fs::write(&file, format!("{host}:*:root:secret\n")).expect("written");
    let response = admin.query(&create).concat();
    assert!(response.contains("CREATE REPLICA") && !response.contains("replica_passfile"), "{response}");
    wait_for(&sink.connect("postgres").await, "SELECT count(*) FROM pg_user WHERE usename = 'ann'", 1).await;
    log_in(&sink, "ann", "hers").await.expect("the password is replicated");
    let response = admin.query(&format!("ALTER REPLICA r SET (SOURCE = 'postgresql://root:secret@{host}')")).concat();
    assert!(response.contains("replica_passfile") && !response.contains("secret"), "{response}");
}
