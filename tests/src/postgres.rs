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

/// The major version whose behavior the tests expect.
const VERSION: u32 = 15;

/// Finds a program in PostgreSQL's folder, or else on the PATH. `POSTGRES_BIN` names that folder, and defaults to
/// Debian's.
#[must_use]
pub fn find_program(name: &str) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let postgres =
        std::env::var_os("POSTGRES_BIN").unwrap_or_else(|| format!("/usr/lib/postgresql/{VERSION}/bin").into());
    let folders = std::iter::once(PathBuf::from(postgres)).chain(std::env::split_paths(&path));
    let found = folders.map(|folder| folder.join(name)).find(|file| file.is_file());
    found.unwrap_or_else(|| panic!("{name} is neither in POSTGRES_BIN nor on the PATH: run `scripts/setup test`"))
}

/// Returns the path of the JDBC driver: `JDBC_JAR`, or else Debian's.
#[must_use]
pub fn jdbc_jar() -> String {
    let jar = std::env::var("JDBC_JAR").unwrap_or_else(|_| "/usr/share/java/postgresql.jar".to_owned());
    assert!(Path::new(&jar).is_file(), "{jar} does not exist: run `scripts/setup test`, or set JDBC_JAR");
    jar
}

fn assert_expected_version() {
    let output = Command::new(find_program("postgres")).arg("--version").output().expect("postgres can be run");
    let found = String::from_utf8_lossy(&output.stdout);
    assert!(
        found.contains(&format!("(PostgreSQL) {VERSION}.")),
        "found {}, but the tests need version {VERSION}: set POSTGRES_BIN to the folder of its programs",
        found.trim()
    );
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
    /// If PostgreSQL is not installed, has another version or does not start.
    pub async fn start() -> Self {
        Self::start_with(&[]).await
    }

    /// Starts a server with additional settings, each written as `name=value`.
    ///
    /// # Panics
    ///
    /// As [`Self::start`] does.
    pub async fn start_with(settings: &[&str]) -> Self {
        let initdb = ["-A", "trust", "-U", "root", "--no-sync", "-E", "UTF8", "--locale=C"];
        Self::start_from("initdb", &initdb, settings).await
    }

    /// Starts a standby that follows this server.
    ///
    /// # Panics
    ///
    /// As [`Self::start`] does.
    pub async fn start_standby(&self) -> Self {
        let port = self.port.to_string();
        let backup = ["-h", "127.0.0.1", "-p", &port, "-U", "root", "--checkpoint=fast", "--no-sync", "-R"];
        Self::start_from("pg_basebackup", &backup, &[]).await
    }

    /// Starts a server on the data directory that `program` creates.
    async fn start_from(program: &str, arguments: &[&str], settings: &[&str]) -> Self {
        assert_expected_version();
        let folder = std::env::temp_dir().join(format!("marigraph-oracle-{}-{}", std::process::id(), free_port()));
        std::fs::create_dir(&folder).expect("a temporary folder can be made");
        if is_root() {
            let status = Command::new("chown").arg("postgres:postgres").arg(&folder).status();
            assert!(status.expect("chown can be run").success());
        }
        let data = folder.join("data");
        let mut create = as_postgres(&find_program(program));
        let made = create.args(arguments).arg("-D").arg(&data).current_dir(&folder).output().expect("it can be run");
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));

        let port = free_port();
        let child = as_postgres(&find_program("postgres"))
            .arg("-D")
            .arg(&data)
            .args(["-h", "127.0.0.1", "-p", &port.to_string(), "-c", "timezone=UTC", "-k"])
            .arg(&folder)
            .args(settings.iter().flat_map(|setting| ["-c", setting]))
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
