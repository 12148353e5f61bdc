//! Tests `marigraph demo`: its data, its instructions, and that it leaves nothing behind.

use std::net::TcpListener;
use std::process::Command;

use tempfile::{TempDir, tempdir};
use tests::fixtures::import::assert_contains;
use tests::{binary, ensure, eventually, root};

use crate::command_fixture::RunningCommand;

const ANY_PORT: &str = "127.0.0.1:0";

/// Returns a demo that has `folder` as its working directory and for temporary files.
fn demo_command(folder: &TempDir, pg_listen: &str) -> Command {
    let mut command = Command::new(binary());
    command.args(["demo", "--pg-listen", pg_listen, "--http-listen", ANY_PORT]);
    command.current_dir(folder).env("TMPDIR", folder.path());
    command
}

fn is_empty(folder: &TempDir) -> bool {
    folder.path().read_dir().unwrap().next().is_none()
}

/// Runs the printed chart query and a backup with the printed shell command.
async fn follow_instructions(tour: &str) -> String {
    let query = tour.lines().find(|line| line.starts_with("    SELECT")).unwrap();
    let (program, server) = tour.lines().find_map(|line| line.trim().split_once(" sql --server ")).unwrap();
    let shell = RunningCommand::spawn(Command::new(program).args(["sql", "--server", server]));
    shell.finish(format!("{query} BACKUP DATABASE demo TO '';"), 0).await
}

#[tokio::test]
async fn checkout_shows_the_real_readings() {
    let folder = tempdir().unwrap();
    let mut demo = RunningCommand::spawn(demo_command(&folder, ANY_PORT).current_dir(root()));
    for text in ["Zhou et al.", "34840 rows", "(2 rows)", "(3 rows)", "13.3", "http://127.0.0.1:", "Press Ctrl-C"] {
        demo.expect(text).await;
    }
    assert_contains(&follow_instructions(&demo.output()).await, "(208 rows)");
    demo.signal("INT");
    demo.expect_exit(0).await;
    assert!(is_empty(&folder));
}

#[tokio::test]
async fn package_generates_devices_and_ignores_the_configuration() {
    let folder = tempdir().unwrap();
    let variables = [
        ("MARIGRAPH_CONFIG", "missing.toml"),
        ("MARIGRAPH_DATA_DIR", "production"),
        ("MARIGRAPH_FIRST_EP", &format!("127.0.0.1:{}", tests::free_port())),
        ("PGSSLMODE", "verify-full"),
        ("PGSSLROOTCERT", "system"),
    ];
    let mut demo = RunningCommand::spawn(demo_command(&folder, ANY_PORT).envs(variables));
    for text in ["generated readings", "(4 rows)", "(3 rows)", "2160", "Press Ctrl-C"] {
        demo.expect(text).await;
    }
    assert_contains(&follow_instructions(&demo.output()).await, "west");
    demo.signal("TERM");
    demo.expect_exit(0).await;
    assert!(is_empty(&folder));
}

#[tokio::test]
async fn signals_during_startup_and_loading_remove_the_directory() {
    for (signal, printed) in [("TERM", ""), ("INT", "Loading"), ("HUP", "Loading")] {
        let folder = tempdir().unwrap();
        let mut demo = RunningCommand::spawn(demo_command(&folder, ANY_PORT).current_dir(root()));
        eventually(async || ensure(!is_empty(&folder), || demo.output())).await;
        demo.expect(printed).await;
        demo.signal(signal);
        demo.signal(signal);
        demo.expect_exit(0).await;
        assert!(is_empty(&folder), "{signal}");
    }
}

#[tokio::test]
async fn busy_port_is_reported_with_the_flags_that_avoid_it() {
    let folder = tempdir().unwrap();
    let listener = TcpListener::bind(ANY_PORT).unwrap();
    let busy = listener.local_addr().unwrap().to_string();
    let output = RunningCommand::spawn(&mut demo_command(&folder, &busy)).expect_exit(2).await;
    assert_contains(&output, &format!("cannot listen on {busy}"));
    assert_contains(&output, "pass --pg-listen");
    assert!(is_empty(&folder));
}
