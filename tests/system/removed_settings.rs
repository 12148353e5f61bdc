//! Tests the settings that have only one value, and that a server without any setting behaves as those values say.

use std::process::Command;

use tests::fixtures::import::ImportFixture;
use tests::fixtures::site::Site;
use tests::fixtures::statements::{log_in, query_lines, run, run_each};
use tests::{Options, Server, column, sqlstate, start_connected};
use tokio_postgres::NoTls;

/// Each setting with the value that is accepted, and with one that is refused.
const SETTINGS: [(&str, &str, &str); 7] = [
    ("defaults", "2", "1"),
    ("privileges", "strict", "open"),
    ("privileges", "strict", "enforced"),
    ("rest_local_times", "1", "0"),
    ("postgres_tables", "on", "off"),
    ("postgres_values", "on", "off"),
    ("postgres_isolation", "on", "off"),
];

fn format_refusal(name: &str, value: &str) -> String {
    format!("{name} = {value} was removed in 2.0: delete the setting (see the changelog)")
}

/// Returns a command for each way to give a server a setting: a file in both formats, a variable and a flag.
fn build_commands(site: &Site, subcommand: &str, name: &str, value: &str) -> [Command; 4] {
    std::fs::write(site.path("marigraph.toml"), format!("{name} = \"{value}\"\n")).unwrap();
    std::fs::write(site.path("taos.cfg"), format!("{name} {value}\n")).unwrap();
    let mut commands = [(); 4].map(|()| {
        let mut command = Command::new(tests::binary());
        command.args([subcommand, "--data-dir"]).arg(site.path("data"));
        command.args(["pg", "http", "rpc"].map(|port| format!("--{port}-listen=127.0.0.1:0")));
        command
    });
    commands[0].arg("--config").arg(site.path("marigraph.toml"));
    commands[1].arg("--config").arg(site.path("taos.cfg"));
    commands[2].env(format!("MARIGRAPH_{}", name.to_uppercase()), value);
    commands[3].args(["--set", &format!("{name}={value}")]);
    commands
}

#[tokio::test]
async fn a_bare_server_syncs_commits_checks_privileges_and_keeps_rows() {
    let (server, root) = start_connected().await;
    run_each(&root, "CREATE DATABASE d; CREATE USER ann; CREATE TABLE t (ts timestamp, v int)").await;
    for database in ["postgres", "d"] {
        let definition = query_lines(&root, &format!("SHOW CREATE DATABASE {database}")).await.concat();
        assert!(definition.contains("WAL_LEVEL 2") && definition.contains("WAL_FSYNC_PERIOD 0"), "{definition}");
    }
    run(&root, "INSERT INTO t VALUES ('2026-01-01', 1), ('2026-01-01', 2)").await;
    assert_eq!(column(&root, "SELECT v FROM t ORDER BY v").await, ["1", "2"]);

    let ann = log_in(&server, "ann", "").await.unwrap();
    for sql in ["SELECT * FROM t", "DROP TABLE t"] {
        assert_eq!(sqlstate(&ann, sql).await, "42501", "{sql}");
    }
    run(&root, "REVOKE CONNECT ON DATABASE postgres FROM PUBLIC").await;
    assert_eq!(log_in(&server, "ann", "").await.err().as_deref(), Some("42501"));
}

#[test]
fn the_configuration_accepts_the_remaining_values_without_effect() {
    let site = Site::new();
    let expected = build_commands(&site, "config", "console", "1")[3].output().unwrap();
    assert!(expected.status.success(), "{expected:?}");
    for (name, value) in
        SETTINGS.map(|(name, value, _)| (name, value)).into_iter().chain([("rest_local_times", "auto")])
    {
        assert!(!String::from_utf8_lossy(&expected.stdout).contains(&format!("\n{name} =")), "{name} is listed");
        for mut command in build_commands(&site, "config", name, value) {
            assert_eq!(command.output().unwrap(), expected, "{command:?}");
        }
    }
}

#[test]
fn other_values_stop_a_server_before_it_creates_its_directory() {
    let site = Site::new();
    for (name, _, value) in SETTINGS {
        for mut command in build_commands(&site, "serve", name, value) {
            let output = command.output().unwrap();
            let errors = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success() && errors.contains(&format_refusal(name, value)), "{command:?}: {errors}");
            assert_eq!(errors.lines().count(), 1, "{errors}");
            assert!(!site.path("data").exists(), "{command:?}");
        }
    }
}

#[tokio::test]
async fn statements_and_startup_options_take_only_the_remaining_values() {
    let server = Server::start_temporary(&Options::default().set("defaults=2").set("privileges=strict")).await;
    let root = server.connect("postgres").await;
    let connect = async |name: &str, value: &str| {
        let config = format!("host=127.0.0.1 port={} user=root dbname=postgres options=-c{name}={value}", server.port);
        tokio_postgres::connect(&config, NoTls).await.map(drop)
    };
    for (name, accepted, refused) in SETTINGS {
        let mut results = vec![connect(name, refused).await];
        connect(name, accepted).await.unwrap();
        for owner in ["", "ALTER USER root", "ALTER DATABASE postgres", "ALTER SYSTEM"] {
            run(&root, &format!("{owner} SET {name} = '{accepted}'")).await;
            results.push(root.batch_execute(&format!("{owner} SET {name} = '{refused}'")).await);
        }
        for result in results {
            let error = result.expect_err(name);
            let error = error.as_db_error().expect("the server refuses it");
            assert_eq!((error.code().code(), error.message()), ("22023", &*format_refusal(name, refused)));
        }
        run(&root, &format!("RESET {name}")).await;
        assert_eq!(column(&root, &format!("SHOW {name}; SELECT current_setting('{name}')")).await, [accepted; 2]);
    }
    assert_eq!(column(&root, "SELECT count(*) FROM pg_db_role_setting").await, ["0"]);
}

#[tokio::test]
async fn an_export_whose_schema_has_a_removed_setting_continues_and_loads() {
    let fixture = ImportFixture::start().await;
    fixture.query("CREATE TABLE p (at timestamp); INSERT INTO p VALUES ('2026-01-01')").await;
    fixture.run("marigraph export d.p --out p");
    fixture.run("sed -i -e '1a SET postgres_tables = on;' -e '$a RESET postgres_tables;' p/schema.sql");
    fixture.query("INSERT INTO p VALUES ('2026-01-02')").await;
    fixture.run("marigraph export d.p --out p; sql -c 'DROP TABLE p' -f p/schema.sql; marigraph import p --into d.p");
    assert_eq!(fixture.query("SELECT at FROM p ORDER BY at").await, ["2026-01-01 00:00:00", "2026-01-02 00:00:00"]);
}
