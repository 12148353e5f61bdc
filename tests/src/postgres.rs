//! Runs PostgreSQL 15 as the test oracle, in a temporary directory. It is stopped on drop.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tokio_postgres::{Client, NoTls};

use crate::{free_port, wait_until};

/// A running PostgreSQL server, which is stopped and deleted on drop.
pub struct Postgres {
    child: Child,
    /// The port on 127.0.0.1. The user `root` needs no password.
    pub port: u16,
    folder: PathBuf,
}

/// Finds a program on the PATH, or among those of PostgreSQL 15 that Debian does not put there.
#[must_use]
pub fn find_program(name: &str) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let debian = ["/usr/lib/postgresql/15/bin"].map(PathBuf::from);
    let found = std::env::split_paths(&path).chain(debian).map(|folder| folder.join(name)).find(|file| file.is_file());
    found.unwrap_or_else(|| panic!("{name} is not installed: see scripts/setup"))
}

/// Creates a command that runs as the user `postgres` if we are root, because PostgreSQL refuses to run as root.
fn as_postgres(program: &Path) -> Command {
    let root = std::env::var("USER").is_ok_and(|user| user == "root") || is_root();
    if !root {
        return Command::new(program);
    }
    let mut command = Command::new("setpriv");
    command.args(["--reuid=postgres", "--regid=postgres", "--clear-groups", "--"]).arg(program);
    command
}

fn is_root() -> bool {
    let id = Command::new("id").arg("-u").output().expect("id can be run");
    id.stdout.trim_ascii() == b"0"
}

impl Postgres {
    /// Starts a server and waits until it accepts connections.
    ///
    /// # Panics
    ///
    /// If PostgreSQL is not installed or does not start.
    pub async fn start() -> Self {
        let folder = std::env::temp_dir().join(format!("marigraph-oracle-{}-{}", std::process::id(), free_port()));
        std::fs::create_dir(&folder).expect("a temporary folder can be made");
        if is_root() {
            let status = Command::new("chown").arg("postgres:postgres").arg(&folder).status();
            assert!(status.expect("chown can be run").success());
        }
        let data = folder.join("data");
        let made = as_postgres(&find_program("initdb"))
            .args(["-A", "trust", "-U", "root", "--no-sync", "-E", "UTF8", "--locale=C", "-D"])
            .arg(&data)
            .current_dir(&folder)
            .output()
            .expect("initdb can be run");
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        let port = free_port();
        let child = as_postgres(&find_program("postgres"))
            .arg("-D")
            .arg(&data)
            .args(["-h", "127.0.0.1", "-p", &port.to_string(), "-c", "timezone=UTC", "-k"])
            .arg(&folder)
            .current_dir(&folder)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("postgres can be run");
        let postgres = Self { child, port, folder };
        wait_until("PostgreSQL accepts connections", async || postgres.try_connect().await.is_ok()).await;
        postgres
    }

    async fn try_connect(&self) -> Result<Client, tokio_postgres::Error> {
        let config = format!("host=127.0.0.1 port={} user=root dbname=postgres", self.port);
        let (client, connection) = tokio_postgres::connect(&config, NoTls).await?;
        // The task ends when the client or the server closes the connection.
        tokio::spawn(connection);
        Ok(client)
    }

    /// Returns the process id of the postmaster.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Connects as root.
    ///
    /// # Panics
    ///
    /// If the server refuses the connection.
    pub async fn connect(&self) -> Client {
        self.try_connect().await.expect("PostgreSQL takes connections")
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // An immediate shutdown: the postmaster ends its children, which a kill -9 would leave behind.
        // Under a background job it ignores the signal until it has installed its handler.
        while matches!(self.child.try_wait(), Ok(None)) {
            let _ = Command::new("kill").args(["-QUIT", &self.child.id().to_string()]).status();
            std::thread::park_timeout(Duration::from_millis(50));
        }
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}
