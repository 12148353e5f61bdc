//! Runs a real server for system tests. Each server gets free ports and its own data directory, and is killed on drop.
//!
//! Start reading at [`Server::start`].

pub mod clients;
pub mod fixtures;
pub mod grammar;
mod memory_sampler;
mod ports;
pub mod postgres;
pub mod raw;
mod size;
mod wait;

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Instant, SystemTime};

pub use memory_sampler::MemorySampler;
pub use ports::free_port;
pub use size::{sample, scaled};
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};
pub use wait::{ensure, eventually, wait_for, wait_for_statement, wait_timeout, wait_until};

/// A failed test shows this much of the end of each server's log.
const LOG_SHOWN_BYTES_MAX: usize = 16 << 10;

/// A running server process, which is killed on drop.
pub struct Server {
    child: Child,
    /// The PostgreSQL protocol port on 127.0.0.1.
    pub port: u16,
    /// The HTTP port on 127.0.0.1.
    pub http_port: u16,
    /// The data directory.
    pub data: PathBuf,
    /// The server's stderr output so far.
    log: std::sync::Arc<std::sync::Mutex<String>>,
    /// The data directory, if it ends with the server.
    folder: Option<tempfile::TempDir>,
}

/// The options for starting a server.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Settings, each passed as `--set key=value`.
    pub settings: Vec<String>,
    /// Environment variables, such as `FAILPOINTS`.
    pub environment: Vec<(String, String)>,
    /// The port for other dnodes. `None` picks a free one for each data directory, and keeps it across restarts.
    pub rpc_port: Option<u16>,
    /// Whether stdout and stderr are broken pipes, without a reader.
    pub broken_pipes: bool,
    /// Another build of the server. `None` uses the one next to the test binary.
    pub binary: Option<PathBuf>,
}

impl Options {
    /// Adds a `--set` option.
    #[must_use]
    pub fn set(mut self, setting: &str) -> Self {
        self.settings.push(setting.to_owned());
        self
    }

    /// Makes the server a dnode that listens on `rpc_port` and joins the dnode at port `first`. Without `first`, it
    /// founds the cluster.
    #[must_use]
    pub fn dnode(mut self, rpc_port: u16, first: Option<u16>) -> Self {
        self.rpc_port = Some(rpc_port);
        match first {
            Some(first) => self.set(&format!("first_ep=127.0.0.1:{first}")),
            None => self,
        }
    }

    /// Adds an environment variable.
    #[must_use]
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }
}

/// Returns the root directory of the workspace.
///
/// # Panics
///
/// Never, because this crate is inside the workspace.
#[must_use]
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests lies in the workspace").to_owned()
}

/// Returns the server binary: the one next to the test binary, unless `SERVER_BINARY` selects another build.
///
/// # Panics
///
/// If it has not been built, or is older than the sources. `make test` builds it first, but `cargo test --test cases`
/// does not.
#[must_use]
pub fn binary() -> PathBuf {
    if let Some(other) = std::env::var_os("SERVER_BINARY") {
        return other.into();
    }
    let test_binary = std::env::current_exe().expect("a test has a path");
    let profile =
        test_binary.ancestors().find(|folder| folder.join("build").is_dir()).expect("tests lie in the target folder");
    let binary = profile.join("marigraph");
    assert!(binary.exists(), "{} does not exist: run `make test`, or build the server first", binary.display());
    let built = std::fs::metadata(&binary).and_then(|binary| binary.modified()).expect("it has a time");
    for folder in ["archive", "cluster", "server", "sql", "storage", "supervisor"] {
        if let Some(newer) = find_newer_source(&root().join(folder), built) {
            panic!("{} is newer than the server's binary: add `--test cli`, which builds it", newer.display());
        }
    }
    binary
}

/// Returns a source file that was modified after `built`, if there is one. Test files are ignored, because they are not
/// part of the binary.
fn find_newer_source(folder: &Path, built: SystemTime) -> Option<PathBuf> {
    std::fs::read_dir(folder).ok()?.flatten().find_map(|entry| {
        let path = entry.path();
        let name = path.file_name()?.to_str()?;
        let test = name.starts_with("test") || name.ends_with("_tests.rs");
        if path.is_dir() {
            return if test { None } else { find_newer_source(&path, built) };
        }
        let source = path.extension().is_some_and(|extension| extension == "rs");
        let changed = entry.metadata().and_then(|file| file.modified()).is_ok_and(|changed| changed > built);
        (source && changed && !test).then_some(path)
    })
}

impl Server {
    /// Starts a server on the directory `data` and waits until it accepts connections.
    ///
    /// # Panics
    ///
    /// If it does not start. The message includes its log.
    pub async fn start(data: &Path, options: &Options) -> Self {
        let mut server = Self::spawn(data, options);
        eventually(async || {
            if let Some(status) = server.child.try_wait().expect("a child can be waited for") {
                panic!("the server ended with {status}:\n{}", server.log());
            }
            match server.try_connect("postgres").await.map_err(|error| format!("{error:?}")) {
                Err(error) if !error.contains("password missing") => Err(format!("the server is not ready: {error}")),
                _ => Ok(()),
            }
        })
        .await;
        server
    }

    /// Starts a server on a directory that is deleted with it.
    pub async fn start_temporary(options: &Options) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let mut server = Self::start(folder.path(), options).await;
        server.folder = Some(folder);
        server
    }

    /// Starts a server on the directory `data` without waiting for it.
    ///
    /// # Panics
    ///
    /// If the process cannot be spawned.
    #[must_use]
    pub fn spawn(data: &Path, options: &Options) -> Self {
        let port = free_port();
        let http_port = free_port();
        let rpc = options.rpc_port.unwrap_or_else(|| ports::find_rpc_port(data));

        let mut command = Command::new(options.binary.clone().unwrap_or_else(binary));
        command
            .args(["serve", "--data-dir"])
            .arg(data)
            .args(["--pg-listen", &format!("127.0.0.1:{port}")])
            .args(["--rpc-listen", &format!("127.0.0.1:{rpc}")])
            .args(["--http-listen", &format!("127.0.0.1:{http_port}")])
            .args(options.settings.iter().flat_map(|setting| ["--set", setting]))
            .envs(options.environment.iter().map(|(name, value)| (name, value)));
        Self::spawn_command(command, data, (port, http_port), options.broken_pipes)
    }

    /// Starts an arbitrator that dnodes reach at `port`, without waiting for it. It accepts no clients.
    ///
    /// # Panics
    ///
    /// If the process cannot be spawned.
    #[must_use]
    pub fn spawn_arbitrator(data: &Path, port: u16) -> Self {
        let mut command = Command::new(binary());
        command.args(["arbitrator", "-p", &port.to_string(), "--data-dir"]).arg(data);
        Self::spawn_command(command, data, (0, 0), false)
    }

    /// Starts `marigraph proxy` with these flags on a free port, and waits until it listens.
    ///
    /// # Panics
    ///
    /// If it does not start. The message includes its log.
    pub async fn start_proxy(flags: &[&str]) -> Self {
        let port = free_port();
        let mut command = Command::new(binary());
        command.args(["proxy", "--listen", &format!("127.0.0.1:{port}")]).args(flags).env_remove("PGPASSFILE");
        let mut proxy = Self::spawn_command(command, Path::new(""), (port, 0), false);
        wait_until("the proxy listens", async || {
            let ended = proxy.child.try_wait().expect("a child can be waited for");
            assert!(ended.is_none(), "the proxy has exited:\n{}", proxy.log());
            std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()
        })
        .await;
        proxy
    }

    fn spawn_command(mut command: Command, data: &Path, (port, http_port): (u16, u16), unheard: bool) -> Self {
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        if unheard {
            command.stdout(broken_pipe()).stderr(broken_pipe());
        }
        let mut child = command.spawn().expect("the server's binary can be run");
        let log = std::sync::Arc::new(std::sync::Mutex::new(String::new()));
        if let Some(stderr) = child.stderr.take() {
            let kept = log.clone();
            std::thread::spawn(move || {
                for line in BufReader::new(stderr).lines().map_while(Result::ok) {
                    let mut log = kept.lock().expect("nobody panics with the log");
                    log.push_str(&line);
                    log.push('\n');
                }
            });
        }
        Self { child, port, http_port, data: data.to_owned(), log, folder: None }
    }

    /// Returns the server's stderr output so far.
    ///
    /// # Panics
    ///
    /// Never.
    #[must_use]
    pub fn log(&self) -> String {
        self.log.lock().expect("nobody panics with the log").clone()
    }

    /// Connects to `database` as root.
    ///
    /// # Errors
    ///
    /// The server's error, or a socket error.
    pub async fn try_connect(&self, database: &str) -> Result<Client, tokio_postgres::Error> {
        let config = format!("host=127.0.0.1 port={} user=root dbname={database}", self.port);
        let (client, connection) = tokio_postgres::connect(&config, NoTls).await?;
        // The task ends when the client or the server closes the connection.
        tokio::spawn(connection);
        Ok(client)
    }

    /// Connects to `database` as root.
    ///
    /// # Panics
    ///
    /// If the server refuses the connection.
    pub async fn connect(&self, database: &str) -> Client {
        self.try_connect(database).await.unwrap_or_else(|error| panic!("{error:?}\n{}", self.log()))
    }

    /// Returns the process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Kills the server with SIGKILL and waits for it to exit.
    ///
    /// # Panics
    ///
    /// If the process cannot be waited for.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        self.child.wait().expect("a child can be waited for");
    }

    /// Sends a signal. After `STOP`, waits until the process has stopped, because it still serves requests until then.
    ///
    /// # Panics
    ///
    /// If the process is gone, or does not stop within [`wait_timeout`].
    pub fn signal(&self, name: &str) {
        let status = Command::new("kill").args([&format!("-{name}"), &self.pid().to_string()]).status();
        assert!(status.expect("kill can be run").success());
        let started = Instant::now();
        while name == "STOP" && !self.is_stopped() {
            assert!(started.elapsed() < wait_timeout(), "the server does not stop");
        }
    }

    fn is_stopped(&self) -> bool {
        let state = Command::new("ps").args(["-o", "state=", "-p", &self.pid().to_string()]).output();
        state.expect("ps can be run").stdout.trim_ascii_start().starts_with(b"T")
    }

    /// Waits for the process to exit on its own.
    ///
    /// # Panics
    ///
    /// If it does not exit within [`wait_timeout`].
    pub async fn wait(&mut self) -> ExitStatus {
        eventually(async || {
            let status = self.child.try_wait().expect("a child can be waited for");
            status.ok_or_else(|| "the server is still running".to_owned())
        })
        .await
    }

    /// Waits until the server's log contains `text`.
    pub async fn wait_for_log(&self, text: &str) {
        wait_until(&format!("the log contains {text:?}"), async || self.log().contains(text)).await;
    }

    /// Sends SIGTERM and returns the exit status.
    ///
    /// # Panics
    ///
    /// If the process does not exit within [`wait_timeout`].
    pub async fn stop(&mut self) -> ExitStatus {
        self.signal("TERM");
        self.wait().await
    }

    /// Returns the number of entries in a folder of the process's `/proc`, such as `fd` or `task`.
    ///
    /// # Panics
    ///
    /// If the process has exited.
    #[must_use]
    pub fn count_proc_entries(&self, folder: &str) -> usize {
        std::fs::read_dir(format!("/proc/{}/{folder}", self.pid())).expect("the server runs").count()
    }

    /// Returns the CPU time that all threads of the process have used, to a hundredth of a second.
    ///
    /// # Panics
    ///
    /// If the process has exited.
    #[must_use]
    pub fn cpu_time(&self) -> std::time::Duration {
        let status = std::fs::read_to_string(format!("/proc/{}/stat", self.pid())).expect("the server runs");
        // The times in user and in kernel mode are the 12th and 13th fields after the name.
        let times = status.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(2);
        std::time::Duration::from_millis(times.map(|ticks| 10 * ticks.parse::<u64>().expect("a number")).sum())
    }

    /// Returns the resident memory in bytes.
    ///
    /// # Panics
    ///
    /// If the process has exited.
    #[must_use]
    pub fn resident_bytes(&self) -> u64 {
        memory_sampler::read_proc_status(self.pid(), "VmRSS:").expect("the server runs")
    }
}

/// Returns a pipe without a reader, so that the first write to it fails.
///
/// # Panics
///
/// If no pipe can be created.
#[must_use]
pub fn broken_pipe() -> Stdio {
    let (_, writer) = std::io::pipe().expect("a pipe can be made");
    writer.into()
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = self.log();
            let tail = &log[log.ceil_char_boundary(log.len().saturating_sub(LOG_SHOWN_BYTES_MAX))..];
            eprintln!("---- log of the server on port {} ----\n{tail}", self.port);
        }
    }
}

/// Runs a query and returns the first column of every row, as text.
///
/// # Panics
///
/// If the query fails.
pub async fn column(client: &Client, sql: &str) -> Vec<String> {
    let messages = client.simple_query(sql).await.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    cells(&messages).map(|row| row[0].unwrap_or("NULL").to_owned()).collect()
}

/// Starts a temporary server with the default options, and connects to its database `postgres`.
pub async fn start_connected() -> (Server, Client) {
    let server = Server::start_temporary(&Options::default()).await;
    let client = server.connect("postgres").await;
    (server, client)
}

/// Returns the values of each row in the answer to a simple query.
pub fn cells(messages: &[SimpleQueryMessage]) -> impl Iterator<Item = Vec<Option<&str>>> {
    messages.iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some((0..row.len()).map(|at| row.get(at)).collect()),
        _ => None,
    })
}

/// Runs a statement that must fail, and returns its SQLSTATE.
///
/// # Panics
///
/// If it succeeds, or fails without an error from the server.
pub async fn sqlstate(client: &Client, sql: &str) -> String {
    let error = client.simple_query(sql).await.map(|_| ()).expect_err(sql);
    error.code().unwrap_or_else(|| panic!("{sql}: {error:?}")).code().to_owned()
}
