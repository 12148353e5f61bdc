//! A server with a working directory, for the tests of imports and exports.

use std::process::Command;

use tempfile::TempDir;
use tests::{Options, Server};

/// A server that has the empty database `d`.
pub(crate) struct ImportFixture {
    pub(crate) server: Server,
    folder: TempDir,
}

impl ImportFixture {
    pub(crate) async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let fixture = Self { server: Server::start(&folder.path().join("data"), &Options::default()).await, folder };
        fixture.server.connect("postgres").await.batch_execute("CREATE DATABASE d KEEP 36500 VGROUPS 1").await.unwrap();
        fixture
    }

    pub(crate) fn write(&self, name: &str, contents: impl AsRef<[u8]>) {
        std::fs::write(self.folder.path().join(name), contents).unwrap();
    }

    /// Runs a shell script that must exit with `code`, and returns its output and errors.
    #[track_caller]
    fn run_with_code(&self, script: &str, code: i32) -> String {
        let port = self.server.port;
        let functions = format!(
            "marigraph() {{ \"$0\" \"$@\" --server 127.0.0.1:{port}; }}; \
             sql() {{ psql -XqAt -P null=NULL -h 127.0.0.1 -p {port} -U root -d d \"$@\"; }}"
        );
        let output = Command::new("bash")
            .args(["-c", &format!("set -eo pipefail; exec 2>&1; {functions}; {script}")])
            .arg(tests::binary())
            .current_dir(&self.folder)
            .env("PGCLIENTENCODING", "UTF8")
            .output()
            .unwrap();
        let printed = String::from_utf8_lossy(&output.stdout).trim_end().to_owned();
        assert_eq!(output.status.code(), Some(code), "{script}\n{printed}");
        printed
    }

    /// Runs a shell script, in which `marigraph` and `sql` (psql) connect to the server.
    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> String {
        self.run_with_code(script, 0)
    }

    #[track_caller]
    pub(crate) fn assert_prints(&self, script: &str, expected: &str) {
        assert_contains(&self.run(script), expected);
    }

    #[track_caller]
    pub(crate) fn assert_fails(&self, script: &str, expected: &str) {
        assert_contains(&self.run_with_code(script, 2), expected);
    }

    /// Runs statements in `d`, and returns their rows with `|` between the values.
    pub(crate) async fn query(&self, sql: &str) -> Vec<String> {
        let messages = self.server.connect("d").await.simple_query(sql).await.expect(sql);
        let rows = messages.iter().filter_map(|message| {
            let tokio_postgres::SimpleQueryMessage::Row(row) = message else { return None };
            Some((0..row.len()).map(|at| row.get(at).unwrap_or("∅")).collect::<Vec<_>>().join("|"))
        });
        rows.collect()
    }
}

#[track_caller]
pub(crate) fn assert_contains(text: &str, expected: &str) {
    assert!(text.contains(expected), "expected {expected:?} in:\n{text}");
}

/// Returns `count` lines, numbered from 0.
pub(crate) fn generate_lines(count: u64, line: impl Fn(u64) -> String) -> String {
    (0..count).map(|index| line(index) + "\n").collect()
}
