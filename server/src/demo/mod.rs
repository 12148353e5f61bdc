//! `marigraph demo`: a server in a temporary directory. It loads sample [`data`] and prints a short [`tour`].
//!
//! It is the ordinary server, with a `ReadyTask` that does this as a client.

mod data;
mod tour;

use std::fs::Permissions;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::process::ExitCode;

use clap::Args;
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::signal::unix::SignalKind;

use crate::config::{Config, ConfigLayers};
use crate::process::{self, ReadyTask, StartError, connectable_address};
use crate::signals::Signals;
use crate::stdio::print_status;

const DIRECTORY_MODE: u32 = 0o700;

/// The arguments of `marigraph demo`.
#[derive(Args, Debug)]
pub(crate) struct DemoArgs {
    /// The address to listen on for PostgreSQL clients. Port 0 selects a free port.
    #[arg(long, value_name = "ADDR:PORT", default_value_t = Config::default().pg_listen)]
    pg_listen: SocketAddr,
    /// The address to listen on for HTTP, which serves the console.
    #[arg(long, value_name = "ADDR:PORT", default_value_t = Config::default().http_listen)]
    http_listen: SocketAddr,
    /// The address of the internal port for dnodes, which the demo does not use.
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:0")]
    rpc_listen: SocketAddr,
}

impl DemoArgs {
    /// Returns the flags as the only layer. A file or a variable could name a real data directory or cluster.
    pub(crate) fn into_layers(self) -> ConfigLayers {
        let ports = [("pg", self.pg_listen), ("http", self.http_listen), ("rpc", self.rpc_listen)];
        let flags =
            ports.map(|(port, address)| (format!("--{port}-listen"), format!("{port}_listen"), address.to_string()));
        ConfigLayers { flags: flags.into(), ..ConfigLayers::default() }
    }
}

/// Runs the demo until it is stopped, and removes its directory.
pub(crate) fn run(config: Config) -> ExitCode {
    if !connectable_address(config.pg_listen).ip().is_loopback() {
        return crate::report_exit(Err(
            "--pg-listen must be a loopback or wildcard address, because root has no password",
        ));
    }
    crate::logging::start(&config.log, &config.log_format);
    crate::raise_open_file_limit();
    let mut directory = None;
    let served = crate::run_on_server_threads(config, |config, queries| serve(config, queries, &mut directory));
    let removed = directory.map_or(Ok(()), TempDir::close);
    crate::report_exit(
        served.and(removed.map_err(|fault| StartError::Other(format!("could not remove the demo's data: {fault}")))),
    )
}

/// Creates `directory` and serves it.
async fn serve(config: Config, queries: Handle, directory: &mut Option<TempDir>) -> Result<(), StartError> {
    // Signals are caught before the directory exists, so that none of them leaves it behind.
    let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
    let mut signals = Signals::catch(&kinds).map_err(StartError::Other)?;
    let path = directory.insert(create_directory()?).path();
    let config = Config {
        data_dir: path.join("data"),
        backup_dir: path.join("backups").display().to_string(),
        // No dnode can join by mistake.
        join_token: format!("{:032x}", rand::random::<u128>()),
        // An unoptimized build would interrupt the tour with warnings about slow statements.
        slow_ms: 0,
        drain_ms: 0,
        ..config
    };
    let task: ReadyTask = Box::new(|config, pg, http| {
        print_status(format_args!(
            "marigraph {} demo, with temporary data in {}",
            env!("CARGO_PKG_VERSION"),
            config.data_dir.display()
        ));
        Box::pin(async move {
            tokio::select! {
                biased;
                () = signals.receive() => Ok(()),
                Err(error) = tour::present(pg, http) => Err(format!("could not prepare the demo: {error}")),
            }
        })
    });
    // Only the task watches the signals. An abandoned startup or shutdown could still write files during the removal.
    process::run_with_task(config, Some(DIRECTORY_MODE), queries, Signals::default(), task).await.map_err(suggest_flags)
}

fn create_directory() -> Result<TempDir, StartError> {
    let created = tempfile::Builder::new()
        .prefix("marigraph-demo-")
        .permissions(Permissions::from_mode(DIRECTORY_MODE))
        .tempdir();
    created.map_err(|fault| {
        StartError::Other(format!("could not create a temporary directory: {fault}; set TMPDIR to another place"))
    })
}

/// Replaces the advice to change a setting, because the demo reads none.
fn suggest_flags(mut error: StartError) -> StartError {
    if let StartError::Listen { hint, .. } = &mut error {
        *hint =
            "\nTo use free ports, pass --pg-listen 127.0.0.1:0 --http-listen 127.0.0.1:0 (with make, in ARGS=\"...\")."
                .to_owned();
    }
    error
}
