//! The command line of `marigraph`.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use crate::backup;
use crate::config::Layers;

/// A time-series database that any PostgreSQL client can use.
#[derive(Debug, Parser)]
#[command(name = "marigraph", version, about, disable_help_subcommand = true, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a server until it is told to stop (SIGINT, SIGTERM).
    Serve(Options),
    /// Run an arbitrator: it votes in vgroups with an even number of replicas, holds no rows and takes no clients. Dnodes
    /// find it by their setting `arbitrator`.
    Arbitrator(Arbitrator),
    /// Have the metadata go on with what a stopped dnode has, when the majority of the mnodes is gone for good.
    ///
    /// Takes the settings that the dnode is started with. All other dnodes must be running. Metadata that only those had that are gone
    /// are lost, and they are refused when they come back.
    Restore(Restore),
    /// Make, check, delete and restore backups.
    #[command(subcommand, after_help = backup::EXIT_CODES)]
    Backup(backup::Backup),
    /// Have a standby take over. `marigraph backup restore --follow` makes one.
    #[command(subcommand, after_help = backup::EXIT_CODES)]
    Standby(backup::Standby),
    /// Have one cluster take the changes of another, or two each other's.
    #[command(
        subcommand,
        after_help = "Exit codes: 0 done, 2 refused or failed, 3 the outcome is not known (see status)."
    )]
    Replica(backup::Replica),
    /// Run a proxy beside an application. It keeps the application's connections open, and moves them to another server when one fails.
    ///
    /// It never promotes a standby or takes over a site. SIGUSR1 makes it return to the primary.
    Proxy(crate::proxy::Options),
    /// Print the effective configuration, with its comments.
    Config(Options),
    /// Make certificates, for encryption between dnodes and for PostgreSQL clients.
    #[command(subcommand)]
    Cert(Cert),
    /// Print completions for a shell, such as `marigraph completions bash`.
    Completions {
        /// For which.
        shell: clap_complete::Shell,
    },
    /// Write the manual pages.
    Man {
        /// Folder to write to.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
    /// Look into files of a stopped server. Changes nothing.
    #[command(subcommand)]
    Inspect(Inspect),
}

#[derive(Debug, Subcommand)]
pub(crate) enum Cert {
    /// Make the authority (CA) of a cluster, once.
    ///
    /// Writes ca.crt, which dnodes and clients are to trust, and ca.key, which signs certificates. Keep ca.key off the dnodes.
    Ca {
        /// Folder to write to.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// How long it is valid.
        #[arg(long, default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
    },
    /// Make or renew the certificate of a dnode.
    ///
    /// Writes tls.crt, tls.key and ca.crt: the folder is what the dnode's setting rpc_tls_dir names. The same certificate may be
    /// shown to PostgreSQL clients (pg_tls_cert, pg_tls_key).
    Dnode {
        /// Folder of the authority, with ca.crt and ca.key.
        #[arg(long, value_name = "DIR")]
        ca: PathBuf,
        /// Name or address by which others reach the dnode: the one in its `endpoint`, without the port. May be given several
        /// times, as for names that clients use.
        #[arg(long, value_name = "HOST", required = true)]
        host: Vec<String>,
        /// Folder to write to.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// How long it is valid. The dnode warns in its log from 30 days before the end.
        #[arg(long, default_value_t = 730, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
        /// Replace the certificate and the key that are there.
        #[arg(long)]
        renew: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum Inspect {
    /// Print every record of a log.
    Wal {
        /// The log's directory, or one segment of it.
        path: PathBuf,
    },
    /// Print what a vnode knows beside rows, and its runs.
    Vnode {
        /// The vnode's folder, such as DATA/vnode/2.
        path: PathBuf,
    },
    /// Print the blocks of a vnode's runs with the statistics of each column.
    Run {
        /// The vnode's folder, such as DATA/vnode/2.
        path: PathBuf,
        /// Only runs of this bucket.
        #[arg(long, allow_hyphen_values = true)]
        bucket: Option<i32>,
        /// Only the run of this number.
        #[arg(long)]
        run: Option<u32>,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Restore {
    /// The number of a dnode that never comes back; to be given for each of them.
    #[arg(long, value_name = "DNODE", required = true)]
    pub(crate) gone: Vec<u32>,
    #[command(flatten)]
    pub(crate) options: Options,
}

/// An arbitrator has the settings of a dnode, few of which matter to it.
#[derive(Args, Debug)]
pub(crate) struct Arbitrator {
    /// Port for the dnodes, on 127.0.0.1 unless --set rpc_listen=ADDR:PORT says more.
    #[arg(short, long, value_name = "PORT", default_value_t = 6042)]
    port: u16,
    /// A TOML file of settings; MARIGRAPH_CONFIG names one too.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Where it keeps its votes. Without them it is refused when it comes back.
    #[arg(long, value_name = "DIR", default_value = "arbitrator")]
    data_dir: String,
    /// Which log lines go to stderr, as in RUST_LOG.
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
    /// Any setting; `marigraph config` lists them.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
}

impl Arbitrator {
    /// What these flags are for a dnode.
    pub(crate) fn options(self) -> Options {
        let listen = format!("rpc_listen=127.0.0.1:{}", self.port);
        // What comes later wins.
        let set = [vec![listen], self.set, vec!["support_vnodes=0".to_owned()]].concat();
        let (config, data_dir, log) = (self.config, Some(self.data_dir), self.log);
        Options {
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

/// Settings on the command line; they win over the environment and the file.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// A TOML file of settings; MARIGRAPH_CONFIG names one too.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Where everything is kept.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Address of the PostgreSQL wire.
    #[arg(long, value_name = "ADDR:PORT")]
    pg_listen: Option<String>,
    /// Address for other dnodes.
    #[arg(long, value_name = "ADDR:PORT")]
    rpc_listen: Option<String>,
    /// A dnode of the cluster to join; without one a new cluster is founded.
    #[arg(long, value_name = "HOST:PORT")]
    first_ep: Option<String>,
    /// With an empty data directory: take over the remote logs of this store, and fence the server that had them.
    #[arg(long, value_name = "URL")]
    recover_from: Option<String>,
    /// Address of /health and /metrics.
    #[arg(long, value_name = "ADDR:PORT")]
    http_listen: Option<String>,
    /// Which log lines go to stderr, as in RUST_LOG.
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
    /// Any setting; `marigraph config` lists them.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
}

impl Options {
    /// These flags over the environment of the process.
    ///
    /// # Errors
    ///
    /// A `--set` without `=`.
    pub(crate) fn layers(self) -> Result<Layers, String> {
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
        Ok(Layers { file: self.config, environment, flags })
    }
}
