//! The servers under test that speak PostgreSQL's protocol: Marigraph and PostgreSQL 15, each with its own data
//! directory.

use tempfile::TempDir;
use tests::postgres::Postgres;
use tests::{Options, Server};
use tokio_postgres::Client;

use crate::arguments::Arguments;
use crate::cpu;
use crate::data::{Dialect, RowSource};

/// The name of the benchmark database in Marigraph.
pub(crate) const DATABASE: &str = "bench";

/// A Marigraph server and its data directory.
pub(crate) struct MarigraphServer {
    pub(crate) server: Server,
    folder: TempDir,
    options: Options,
}

impl MarigraphServer {
    /// Starts a server with the settings from the command line and creates the database. It needs a long KEEP, because
    /// the data is from 2016.
    pub(crate) async fn start(arguments: &Arguments, database_options: &str) -> Self {
        Self::start_with(arguments, database_options, &[]).await
    }

    /// Starts a server with additional settings. Settings from the command line override them.
    pub(crate) async fn start_with(arguments: &Arguments, database_options: &str, settings: &[String]) -> Self {
        Self::start_as(Options::default(), arguments, database_options, settings).await
    }

    /// Starts a server with these process options.
    pub(crate) async fn start_as(
        mut options: Options,
        arguments: &Arguments,
        database_options: &str,
        settings: &[String],
    ) -> Self {
        for setting in settings.iter().chain(&arguments.settings) {
            options = options.set(setting);
        }
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let server = Server::start(folder.path(), &options).await;
        let ours = Self { server, folder, options };
        ours.create_database(arguments, database_options).await;
        ours
    }

    async fn create_database(&self, arguments: &Arguments, database_options: &str) {
        let vgroups = arguments.vgroups;
        let create = format!("CREATE DATABASE {DATABASE} KEEP 36500 VGROUPS {vgroups} {database_options}");
        let admin = self.server.connect("postgres").await;
        admin.batch_execute(&create).await.unwrap_or_else(|error| panic!("{create}: {error:?}"));
        // A repeated query must read its rows, as it does in the peers. Only an older build may lack the setting.
        let uncached = admin.batch_execute(&format!("ALTER DATABASE {DATABASE} SET aggregate_cache = off")).await;
        assert!(uncached.is_ok() || self.options.binary.is_some(), "{uncached:?}");
    }

    /// Drops the database and creates an empty one.
    pub(crate) async fn recreate_database(&self, arguments: &Arguments, database_options: &str) {
        let admin = self.server.connect("postgres").await;
        admin.batch_execute(&format!("DROP DATABASE {DATABASE}")).await.expect("the database exists");
        self.create_database(arguments, database_options).await;
    }

    /// Opens `clients` connections and returns them as a benchmark subject.
    pub(crate) async fn connect(&self, name: &str, clients: usize) -> BenchSubject {
        let mut connections = Vec::new();
        for _ in 0..clients {
            connections.push(self.server.connect(DATABASE).await);
        }
        let port = self.server.port;
        let pid = self.server.pid();
        BenchSubject { name: name.to_owned(), dialect: Dialect::Marigraph, connections, port, pid }
    }

    /// Returns the size of the vnodes' data on disk, excluding the WAL.
    pub(crate) fn data_bytes(&self) -> u64 {
        cpu::folder_bytes(&self.folder.path().join("vnode"))
    }

    /// Restarts the server on the same directory, after [`Server::stop`] or [`Server::kill`].
    pub(crate) async fn restart(&mut self) {
        self.server = Server::start(self.folder.path(), &self.options).await;
    }
}

/// The server that Marigraph is compared with: PostgreSQL, or another build of Marigraph.
pub(crate) enum Peer {
    Postgres(Postgres),
    Build(MarigraphServer),
}

impl Peer {
    /// Starts the peer that the command line selects, if any.
    pub(crate) async fn start(arguments: &Arguments, database_options: &str) -> Option<Self> {
        if let Some(binary) = &arguments.against {
            let options = Options { binary: Some(binary.clone()), ..Options::default() };
            return Some(Self::Build(MarigraphServer::start_as(options, arguments, database_options, &[]).await));
        }
        if arguments.peer { Some(Self::Postgres(start_postgres(arguments).await)) } else { None }
    }

    /// Starts the other build and PostgreSQL, as far as the command line selects them.
    pub(crate) async fn start_all(arguments: &Arguments, database_options: &str) -> Vec<Self> {
        let mut peers = Vec::from_iter(Self::start(arguments, database_options).await);
        if arguments.against.is_some() && arguments.peer {
            peers.push(Self::Postgres(start_postgres(arguments).await));
        }
        peers
    }

    /// Opens `clients` connections to the peer and returns them as a benchmark subject.
    pub(crate) async fn connect(&self, clients: usize) -> BenchSubject {
        match self {
            Self::Postgres(postgres) => connect_postgres(postgres, "PostgreSQL 15", clients).await,
            Self::Build(other) => other.connect("the other build", clients).await,
        }
    }

    /// Discards the loaded data of another Marigraph build. PostgreSQL's tables are replaced by the next load anyway.
    pub(crate) async fn recreate_database(&self, arguments: &Arguments, database_options: &str) {
        if let Self::Build(other) = self {
            other.recreate_database(arguments, database_options).await;
        }
    }
}

/// Starts PostgreSQL with the usual tuning for a dedicated server. It syncs each commit only if our database does.
pub(crate) async fn start_postgres(arguments: &Arguments) -> Postgres {
    let is_synced = arguments.wal.to_ascii_uppercase().contains("WAL_FSYNC_PERIOD 0");
    Postgres::start_with(&[
        "shared_buffers=2GB",
        "work_mem=256MB",
        "maintenance_work_mem=1GB",
        "max_wal_size=16GB",
        "random_page_cost=1.1",
        "jit=off",
        &format!("max_parallel_workers_per_gather={}", cpu::count_cores() - 1),
        &format!("synchronous_commit={is_synced}"),
    ])
    .await
}

/// Opens `clients` connections to PostgreSQL and returns them as a benchmark subject.
pub(crate) async fn connect_postgres(postgres: &Postgres, name: &str, clients: usize) -> BenchSubject {
    let mut connections = Vec::new();
    for _ in 0..clients {
        connections.push(postgres.connect().await);
    }
    let port = postgres.port;
    let pid = postgres.pid();
    BenchSubject { name: name.to_owned(), dialect: Dialect::Postgres, connections, port, pid }
}

/// A server under test, with its client connections and process id.
pub(crate) struct BenchSubject {
    pub(crate) name: String,
    pub(crate) dialect: Dialect,
    /// One connection for each client. Queries use the first.
    pub(crate) connections: Vec<Client>,
    pub(crate) port: u16,
    pub(crate) pid: u32,
}

impl BenchSubject {
    /// Returns the report's column headings for this peer: its two ingest rates, and Marigraph's rate relative to the
    /// peer's.
    pub(crate) fn column_headings(&self) -> [String; 3] {
        [format!("{} /s", self.name), format!("{} /CPU s", self.name), "ratio of CPU".to_owned()]
    }

    /// Returns the first connection.
    pub(crate) fn client(&self) -> &Client {
        &self.connections[0]
    }

    /// Returns the name of the database that holds the benchmark's tables.
    pub(crate) const fn database(&self) -> &'static str {
        if matches!(self.dialect, Dialect::Marigraph) { DATABASE } else { "postgres" }
    }

    /// Runs a statement, and panics if it fails.
    pub(crate) async fn run(&self, sql: &str) {
        let shown: String = sql.chars().take(300).collect();
        self.client().batch_execute(sql).await.unwrap_or_else(|error| panic!("{}: {shown}: {error:?}", self.name));
    }

    /// Creates the tables of a source. In PostgreSQL, existing tables of the same name are dropped first.
    pub(crate) async fn create_tables(&self, source: &dyn RowSource) {
        for table in source.tables() {
            if self.dialect == Dialect::Postgres {
                self.run(&format!(
                    "DROP TABLE IF EXISTS {}{}",
                    table.name,
                    if table.has_tags_table { ", tags" } else { "" }
                ))
                .await;
            }
            for sql in table.schema(self.dialect) {
                self.run(&sql).await;
            }
            if self.dialect == Dialect::Marigraph {
                for sql in table.child_table_ddl() {
                    self.run(&sql).await;
                }
            }
        }
    }

    /// Flushes and compacts all data before queries are timed.
    pub(crate) async fn flush_and_compact(&self) {
        if self.dialect == Dialect::Marigraph {
            self.run(&format!("FLUSH DATABASE {DATABASE}")).await;
            self.run(&format!("COMPACT DATABASE {DATABASE}")).await;
        } else {
            self.run("VACUUM ANALYZE").await;
        }
    }

    /// Runs a query that returns a single number.
    pub(crate) async fn query_number(&self, sql: &str) -> f64 {
        let values = tests::column(self.client(), sql).await;
        values
            .first()
            .and_then(|value| value.parse().ok())
            .unwrap_or_else(|| panic!("{}: {sql} did not return a number", self.name))
    }
}
