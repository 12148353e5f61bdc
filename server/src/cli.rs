//! The command line of `marigraph`.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use crate::backup;
use crate::config::ConfigLayers;

/// A time-series database that any PostgreSQL client can use.
#[derive(Debug, Parser)]
#[command(name = "marigraph", version, about, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The subcommands of `marigraph`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a server (dnode) until it receives SIGINT or SIGTERM.
    Serve(ConfigArgs),
    /// Run a temporary server with sample data, until it receives SIGINT or SIGTERM.
    ///
    /// The data is read from tests/data in a checkout of the repository, and is generated elsewhere. Everything is
    /// deleted when the server stops. Configuration files and MARIGRAPH_* variables are ignored.
    Demo(crate::demo::DemoArgs),
    /// Run SQL statements interactively, or from arguments, files or standard input.
    #[command(after_help = crate::shell::EXIT_CODES)]
    Sql(crate::shell::ShellArgs),
    /// Run an arbitrator, which provides the tie-breaking quorum vote for vgroups with an even number of replicas.
    ///
    /// An arbitrator stores no rows and accepts no clients. Point the dnodes to it with their setting `arbitrator`.
    Arbitrator(ArbitratorArgs),
    /// Force metadata recovery from one stopped dnode, after the mnodes have permanently lost their quorum.
    ///
    /// Pass the same settings that the dnode is started with. All other surviving dnodes must be running. Metadata
    /// changes that only the lost dnodes had are lost, and those dnodes are rejected if they return. To restore a
    /// backup, use `marigraph backup restore` instead.
    Restore(QuorumRecoveryArgs),
    /// Give the dnodes of a stopped cluster new addresses.
    ///
    /// Run it for the data directory of every dnode and arbitrator, each time with the same list of all of them. Then
    /// start them at their new endpoints. Without --dnode, it lists the present ones.
    Readdress(ReaddressArgs),
    /// Replace a lost password of root with the first line of standard input.
    ///
    /// Run it for the data directory of any one dnode. The password takes effect when that dnode starts next.
    Password(ConfigArgs),
    /// Create, list, verify, delete and restore backups in a directory or in object storage (S3).
    #[command(subcommand, after_help = backup::EXIT_CODES)]
    Backup(backup::BackupSubcommand),
    /// Fail over to a standby cluster. `marigraph backup restore --follow` creates a standby.
    #[command(subcommand, after_help = backup::EXIT_CODES)]
    Standby(backup::StandbySubcommand),
    /// Manage replication from one cluster to another, or in both directions (active-active).
    #[command(
        subcommand,
        after_help = "Exit codes: 0 success, 2 rejected or failed, 3 outcome unknown (check `marigraph replica \
            status`)."
    )]
    Replica(backup::ReplicaSubcommand),
    /// Load files of CSV, JSON Lines, Parquet or line protocol through a server.
    ///
    /// The separator, header, types and date format of CSV are detected, and all rows are checked before any is
    /// written. An interrupted import of a time series continues with --resume.
    #[command(after_help = "Exit codes: 0 success, 2 rejected or failed, 3 outcome of the last chunk unknown.")]
    Import(Box<crate::import::ImportArgs>),
    /// Write a table or the result of a query to files, as CSV, Parquet or line protocol.
    ///
    /// An interrupted export continues when the command is repeated. It is not a snapshot: use `marigraph backup` for
    /// one.
    #[command(after_help = "Exit codes: 0 success, 2 rejected or failed.")]
    Export(crate::export::ExportArgs),
    /// Run a failover proxy next to an application. It keeps the application's connections open, and moves them to
    /// another server when one fails.
    ///
    /// The proxy never promotes a standby or takes over a site. Send it SIGUSR1 to fail back to the primary.
    Proxy(crate::proxy::ProxyArgs),
    /// Print the effective configuration, with a description of each setting.
    Config(ConfigArgs),
    /// Create TLS certificates, for encryption between dnodes and for PostgreSQL clients.
    #[command(subcommand)]
    Cert(CertSubcommand),
    /// Print completions for a shell, such as `marigraph completions bash`.
    Completions {
        /// The shell to print completions for.
        shell: clap_complete::Shell,
    },
    /// Write the manual pages.
    Man {
        /// The directory to write the pages to.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
    /// Inspect the files of a stopped server, without changing them.
    #[command(subcommand)]
    Inspect(InspectSubcommand),
}

/// The subcommands of `marigraph cert`.
#[derive(Debug, Subcommand)]
pub(crate) enum CertSubcommand {
    /// Create the certificate authority (CA) of a cluster. This is needed once.
    ///
    /// Writes ca.crt, which dnodes and clients must trust, and ca.key, which signs certificates. Do not store ca.key on
    /// the dnodes.
    Ca {
        /// The directory to write the files to.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// The number of days for which the CA certificate is valid.
        #[arg(long, default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
    },
    /// Create or renew the certificate of a dnode.
    ///
    /// Writes tls.crt, tls.key and ca.crt to a directory. Set the dnode's rpc_tls_dir to that directory. The same
    /// certificate can be used for PostgreSQL clients (pg_tls_cert, pg_tls_key).
    Dnode {
        /// The directory of the certificate authority, which contains ca.crt and ca.key.
        #[arg(long, value_name = "DIR")]
        ca: PathBuf,
        /// The host name or address of the dnode, as in its `endpoint` but without the port. Repeat the option to add
        /// other names, such as those that clients use.
        #[arg(long, value_name = "HOST", required = true)]
        host: Vec<String>,
        /// The directory to write the files to.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// The number of days for which the certificate is valid. The dnode logs warnings from 30 days before it
        /// expires.
        #[arg(long, default_value_t = 730, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
        /// Replace an existing certificate and key.
        #[arg(long)]
        renew: bool,
    },
}

/// The subcommands of `marigraph inspect`.
#[derive(Debug, Subcommand)]
pub(crate) enum InspectSubcommand {
    /// Print every record of a write-ahead log (WAL).
    Wal {
        /// The WAL directory, or one segment file in it.
        path: PathBuf,
    },
    /// Print the metadata of a vnode, and list its runs (data files).
    Vnode {
        /// The vnode's directory, such as DATA/vnode/2.
        path: PathBuf,
    },
    /// Print the blocks of a vnode's runs (data files), with the statistics of each column.
    Run {
        /// The vnode's directory, such as DATA/vnode/2.
        path: PathBuf,
        /// Print only the runs of this time bucket.
        #[arg(long, allow_hyphen_values = true)]
        bucket: Option<i32>,
        /// Print only the run with this number.
        #[arg(long)]
        run: Option<u32>,
    },
}

fn refuse_backup_url(_: &str) -> Result<String, &'static str> {
    Err("this command recovers lost metadata; to restore a backup, use `marigraph backup restore`")
}

/// The arguments of `marigraph restore`.
#[derive(Args, Debug)]
pub(crate) struct QuorumRecoveryArgs {
    /// The id of a dnode that is permanently lost. Repeat the option for each such dnode.
    #[arg(long, value_name = "DNODE", required = true)]
    pub(crate) gone: Vec<u32>,
    /// Catches the URL of someone who wants to restore a backup.
    #[arg(hide = true, value_parser = refuse_backup_url)]
    url: Option<String>,
    #[command(flatten)]
    pub(crate) options: ConfigArgs,
}

/// The arguments of `marigraph readdress`.
#[derive(Args, Debug)]
pub(crate) struct ReaddressArgs {
    /// The id and the new endpoint of a dnode. Repeat the option for each dnode.
    #[arg(long, value_name = "ID=HOST:PORT", value_parser = parse_dnode_endpoint)]
    pub(crate) dnode: Vec<(model::DnodeId, String)>,
    #[command(flatten)]
    pub(crate) options: ConfigArgs,
}

fn parse_dnode_endpoint(text: &str) -> Result<(model::DnodeId, String), &'static str> {
    let parse = || {
        let (id, endpoint) = text.split_once('=')?;
        let address: axum::http::uri::Authority = endpoint.parse().ok()?;
        address.port_u16().filter(|port| *port > 0 && !address.host().is_empty() && !endpoint.contains('@'))?;
        Some((model::DnodeId(id.parse().ok()?), endpoint.to_owned()))
    };
    parse().ok_or("expected an id and an endpoint, such as 2=db2.example.org:6030")
}

/// The arguments of `marigraph arbitrator`. An arbitrator has the same settings as a dnode, but uses few of them.
#[derive(Args, Debug)]
pub(crate) struct ArbitratorArgs {
    /// The port that dnodes connect to. The address is 127.0.0.1 unless --set rpc_listen=ADDR:PORT overrides it.
    #[arg(short, long, value_name = "PORT", default_value_t = 6042)]
    port: u16,
    /// A TOML configuration file. It can also be set with MARIGRAPH_CONFIG.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The directory in which the arbitrator stores its votes. If it is lost, the arbitrator cannot rejoin its cluster.
    #[arg(long, value_name = "DIR", default_value = "arbitrator")]
    data_dir: String,
    /// The filter for log messages on stderr, in the syntax of RUST_LOG.
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
    /// Set any setting. `marigraph config` lists them all.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
}

impl ArbitratorArgs {
    /// Converts the arbitrator's flags to the equivalent dnode options.
    pub(crate) fn into_config_args(self) -> ConfigArgs {
        let listen = format!("rpc_listen=127.0.0.1:{}", self.port);
        // Later entries override earlier ones.
        let set = [vec![listen], self.set, vec!["support_vnodes=0".to_owned()]].concat();
        let config = self.config;
        let data_dir = Some(self.data_dir);
        let log = self.log;
        ConfigArgs {
            config,
            data_dir,
            log,
            set,
            pg_listen: None,
            rpc_listen: None,
            first_ep: None,
            recover_from: None,
            http_listen: None,
        }
    }
}

/// The settings given on the command line. They override the environment and the configuration file.
#[derive(Args, Debug)]
pub(crate) struct ConfigArgs {
    /// A TOML configuration file. It can also be set with MARIGRAPH_CONFIG.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The directory in which the server stores all its data.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// The address to listen on for PostgreSQL clients.
    #[arg(long, value_name = "ADDR:PORT")]
    pg_listen: Option<String>,
    /// The address to listen on for other dnodes.
    #[arg(long, value_name = "ADDR:PORT")]
    rpc_listen: Option<String>,
    /// The address of any dnode of the cluster to join. Without it, a new cluster is created.
    #[arg(long, value_name = "HOST:PORT")]
    first_ep: Option<String>,
    /// Recover from the remote WAL in this object store, and fence the server that owned it. Takes effect only with an
    /// empty data directory.
    #[arg(long, value_name = "URL")]
    recover_from: Option<String>,
    /// The address to listen on for HTTP: the console, the write and REST interfaces, /health and /metrics.
    #[arg(long, value_name = "ADDR:PORT")]
    http_listen: Option<String>,
    /// The filter for log messages on stderr, in the syntax of RUST_LOG.
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
    /// Set any setting. `marigraph config` lists them all.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
}

impl ConfigArgs {
    /// Returns the configuration layers: the file name, the environment of the process, and these flags.
    ///
    /// # Errors
    ///
    /// If a `--set` has no `=`.
    pub(crate) fn into_layers(self) -> Result<ConfigLayers, String> {
        let named = [
            ("data_dir", "--data-dir", self.data_dir),
            ("pg_listen", "--pg-listen", self.pg_listen),
            ("rpc_listen", "--rpc-listen", self.rpc_listen),
            ("first_ep", "--first-ep", self.first_ep),
            ("recover_from", "--recover-from", self.recover_from),
            ("http_listen", "--http-listen", self.http_listen),
            ("log", "--log", self.log),
        ];
        let mut flags = Vec::new();
        for word in self.set {
            let Some((key, value)) = word.split_once('=') else {
                return Err(format!("--set {word}: expected KEY=VALUE"));
            };
            flags.push((format!("--set {word}"), key.trim().to_owned(), value.trim().to_owned()));
        }
        for (key, flag, value) in named {
            flags.extend(value.map(|value| (flag.to_owned(), key.to_owned(), value)));
        }
        let environment = std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
        let environment = environment.map(|(name, value)| (name, value.to_string_lossy().into_owned())).collect();
        Ok(ConfigLayers { file: self.config, environment, flags })
    }
}
