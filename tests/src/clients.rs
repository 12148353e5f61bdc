//! Runs client programs against a database of Marigraph or of PostgreSQL.

use std::ffi::OsStr;
use std::process::{Command, Output};

use tempfile::TempDir;

use crate::postgres::{Postgres, find_program};
use crate::{Options, Server, root};

/// An empty database named `app` on a server of its own, with a working directory for its clients.
pub struct ClientDatabase {
    /// The server, which stops when it is dropped.
    _server: Box<dyn Send>,
    port: u16,
    /// The working directory of the programs.
    pub folder: TempDir,
}

impl ClientDatabase {
    /// Starts Marigraph and creates the database with these options.
    pub async fn marigraph(options: &str) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let server = Server::start(&folder.path().join("data"), &Options::default()).await;
        let create = format!("CREATE DATABASE app {options}");
        server.connect("postgres").await.batch_execute(&create).await.expect("the database can be created");
        Self { port: server.port, _server: Box::new(server), folder }
    }

    /// Starts PostgreSQL and creates the database.
    pub async fn postgres() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let server = Postgres::start().await;
        server.connect().await.batch_execute("CREATE DATABASE app").await.expect("the database can be created");
        Self { port: server.port, _server: Box::new(server), folder }
    }

    /// Runs a program whose libpq environment variables name this database.
    pub fn try_run(&self, program: &str, args: &[impl AsRef<OsStr>]) -> Output {
        let installed = root().join("target/clients-venv/bin").join(program);
        with_bytecode_cache(if installed.exists() { installed } else { find_program(program) })
            .args(args)
            .current_dir(&self.folder)
            .env_remove("PGHOSTADDR")
            .env_remove("PGSERVICE")
            .envs([("PGHOST", "127.0.0.1"), ("PGPORT", &self.port.to_string())])
            .envs([("PGUSER", "root"), ("PGDATABASE", "app"), ("PGCLIENTENCODING", "UTF8"), ("DO_NOT_TRACK", "1")])
            .output()
            .expect("the program can be started")
    }

    /// Runs a program that must succeed, and returns its standard output.
    pub fn run(&self, program: &str, args: &[&str]) -> String {
        let output = self.try_run(program, args);
        let [printed, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        assert!(output.status.success(), "{program} {args:?} failed:\n{printed}\n{errors}");
        printed.into_owned()
    }

    /// Dumps the database and returns the path of the dump.
    pub fn dump(&self, options: &[&str]) -> String {
        let path = self.folder.path().join("dump").display().to_string();
        self.run("pg_dump", &[options, &["--file", &path]].concat());
        path
    }

    /// Runs statements with psql, and returns their rows.
    pub fn query(&self, sql: &str) -> String {
        self.run("psql", &["-XqAt", "-c", sql])
    }

    /// Runs a script with psql, which stops at the first error, and returns its output.
    pub fn run_script(&self, path: &str) -> String {
        self.run("psql", &["-XqA", "-v", "ON_ERROR_STOP=1", "-f", path])
    }
}

/// Returns a command whose Python caches its bytecode in `target`. Many images forbid such caches, and each test would
/// then compile its libraries for seconds.
#[must_use]
pub fn with_bytecode_cache(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env("PYTHONPYCACHEPREFIX", root().join("target/pycache")).env_remove("PYTHONDONTWRITEBYTECODE");
    command
}

/// Returns the path of a file in `tests/clients`.
#[must_use]
pub fn client_file(name: &str) -> String {
    root().join("tests/clients").join(name).display().to_string()
}

/// Asserts that `client` returns the same text for Marigraph as for PostgreSQL.
pub async fn compare_with_postgres(client: impl Fn(&ClientDatabase) -> String) {
    let expected = client(&ClientDatabase::postgres().await);
    assert_same_lines(&client(&ClientDatabase::marigraph("").await), &expected);
}

/// Asserts that two outputs are equal and not empty, and reports the first line that differs.
pub fn assert_same_lines(actual: &str, expected: &str) {
    assert!(!expected.is_empty(), "the client printed nothing");
    actual.lines().zip(expected.lines()).for_each(|(actual, expected)| assert_eq!(actual, expected));
    assert_eq!(actual, expected);
}
