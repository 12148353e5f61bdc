//! The `marigraph` program. It loads the configuration, starts a dnode and the SQL engine on top of it, and accepts
//! PostgreSQL clients.
//!
//! Start reading at [`process::run`]. [`wire`] implements the PostgreSQL protocol, and owns the dependency on pgwire.

#![warn(clippy::print_stdout, clippy::print_stderr, reason = "these macros panic if the stream is closed")]

mod allocator;
mod audit;
mod background;
mod backup;
mod budget;
mod cert;
mod cli;
mod client;
mod config;
mod demo;
mod export;
mod http;
mod import;
mod inspect;
mod logging;
mod manual;
mod password;
mod permissions;
mod process;
mod prometheus;
mod proxy;
#[cfg(test)]
mod reference;
mod restart_check;
mod shell;
mod signals;
mod size;
mod statistics;
mod stdio;
mod wire;
mod workers;

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;

use cli::{Cli, Command, ConfigArgs};
use config::Config;
use process::StartError;

/// The exit code for an invalid configuration, a port that is in use, or an unusable data directory.
const EXIT_CANNOT_START: u8 = 2;
/// The exit code for a statement that may or may not have taken effect.
const EXIT_OUTCOME_UNKNOWN: u8 = 3;
/// The stack size of threads. It is large because DataFusion plans deep expressions recursively.
const STACK_BYTES: usize = 8 << 20;

/// Runs the command that the arguments of the process name, and returns its exit code.
pub fn run() -> ExitCode {
    #[cfg(feature = "failpoints")]
    let _failpoints = fail::FailScenario::setup();
    match Cli::parse().command {
        Command::Serve(options) => load_config(options).map_or_else(|code| code, serve),
        Command::Demo(options) => load_layers(Ok(options.into_layers())).map_or_else(|code| code, demo::run),
        Command::Sql(options) => shell::run(options),
        Command::Arbitrator(options) => {
            load_config(options.into_config_args()).map_or_else(|code| code, run_arbitrator)
        }
        Command::Restore(arguments) => load_config(arguments.options).map_or_else(
            |code| code,
            |config| run_offline(&config, process::force_metadata_recovery(&config, &arguments.gone)),
        ),
        Command::Readdress(arguments) => load_config(arguments.options)
            .map_or_else(|code| code, |config| run_offline(&config, process::readdress(&config, &arguments.dnode))),
        Command::Password(options) => load_config(options)
            .map_or_else(|code| code, |config| report_exit(password::request_reset(&config.data_dir))),
        Command::Backup(what) => backup::run(what.execute()),
        Command::Standby(what) => backup::run(what.execute()),
        Command::Replica(what) => backup::run(what.execute()),
        Command::Import(what) => backup::run(what.execute()),
        Command::Export(what) => backup::run(what.execute()),
        Command::Proxy(options) => run_proxy(options),
        Command::Config(options) => {
            load_config(options).map_or_else(|code| code, |config| stdio::print_output(&config.to_toml()))
        }
        Command::Completions { shell } => manual::print_completions(shell),
        Command::Man { out } => manual::write_pages(&out),
        Command::Cert(what) => cert::run(&what),
        Command::Inspect(what) => inspect::run(&what),
    }
}

/// Loads the effective configuration. If it is invalid, prints every problem and returns the exit code.
fn load_config(options: ConfigArgs) -> Result<Config, ExitCode> {
    load_layers(options.into_layers())
}

fn load_layers(layers: Result<config::ConfigLayers, String>) -> Result<Config, ExitCode> {
    let layers = layers.map(|layers| restart_check::CONFIG_LAYERS.get_or_init(|| layers));
    let loaded = layers.map_err(|problem| vec![problem]).and_then(config::load);
    match loaded {
        Ok((config, warnings)) => {
            warnings.iter().for_each(|what| stdio::print_error(format_args!("warning: {what}")));
            Ok(config)
        }
        Err(problems) => {
            problems.iter().for_each(stdio::print_error);
            Err(ExitCode::from(EXIT_CANNOT_START))
        }
    }
}

/// Raises the limit of open files to the hard limit, because every connection and every data file needs a file
/// descriptor.
fn raise_open_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current == maximum {
        return;
    }
    match setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        Ok(()) => tracing::info!(from = ?current, to = ?maximum, "raised the open file limit"),
        Err(fault) => tracing::warn!(limit = ?current, %fault, "could not raise the open file limit"),
    }
}

/// The number of threads per core that serve sockets, run Raft and plan queries.
const THREADS_PER_CORE: usize = 4;
/// The number of query threads per core. It is high because a join may occupy one thread per partition without
/// yielding, and other queries still need threads. Idle threads cost nothing.
const QUERY_THREADS_PER_CORE: usize = 16;
/// The minimum number of query threads, however few cores the machine has. A small memory budget can still reduce the
/// number.
const QUERY_THREADS_MIN: usize = 64;
/// The memory budget required per query thread, which limits the number of threads. Each thread's heap retains some MiB
/// of freed memory.
const QUERY_THREAD_BYTES: u64 = 16 << 20;
/// The maximum number of blocking threads that read data for queries. The limit cannot cause a deadlock, because reads
/// never wait for each other.
const READING_THREADS_MAX: usize = 128;
/// The time for which an idle blocking thread is kept. The time is short because each thread retains memory.
const BLOCKING_KEEP_ALIVE: Duration = Duration::from_secs(1);
/// The nice value of the threads that execute queries. It lowers their CPU priority below that of writes, Raft and
/// query planning.
const QUERY_NICE: i32 = 10;

fn build_runtime(name: &str, count: usize, nice: i32) -> std::io::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.enable_all().thread_name(name).worker_threads(count).thread_stack_size(STACK_BYTES);
    builder.thread_keep_alive(BLOCKING_KEEP_ALIVE);
    if nice > 0 {
        builder.max_blocking_threads(READING_THREADS_MAX);
        // On Linux each thread has its own priority, and `None` means the calling thread.
        builder.on_thread_start(move || {
            if let Err(fault) = rustix::process::setpriority_process(None, nice) {
                tracing::debug!(%fault, "could not lower the priority of a query thread");
            }
        });
    }
    builder.build()
}

/// Sets up logging, raises the open file limit and makes the data directory private. Returns the directory's permission
/// bits, or `None` if it cannot be created or examined. Must be called before any thread starts.
fn prepare_process(config: &Config) -> Option<u32> {
    logging::start(&config.log, &config.log_format);
    raise_open_file_limit();
    // If the directory cannot be created, a later check reports that with a clearer message.
    permissions::secure_data_dir(&config.data_dir).ok()
}

fn core_count() -> usize {
    std::thread::available_parallelism().map_or(2, usize::from)
}

/// Returns the cores for which a server starts threads. A small container on a large host sees all of the host's.
fn count_usable_cores(cores: usize, memory_bytes: u64) -> usize {
    const BYTES_PER_CORE: u64 = 128 << 20;
    cores.min((memory_bytes / BYTES_PER_CORE).max(2) as usize)
}

fn run_arbitrator(config: Config) -> ExitCode {
    prepare_process(&config);
    match build_runtime("serve", core_count(), 0) {
        Ok(runtime) => {
            let result = runtime.block_on(process::run_arbitrator(config));
            runtime.shutdown_background();
            report_exit(result)
        }
        Err(fault) => report_exit(Err(format!("cannot start threads: {fault}"))),
    }
}

fn run_proxy(options: proxy::ProxyArgs) -> ExitCode {
    logging::start(&options.log, &options.log_format);
    raise_open_file_limit();
    match build_runtime("proxy", core_count(), 0) {
        Ok(runtime) => {
            let result = runtime.block_on(proxy::run(options));
            runtime.shutdown_background();
            report_exit(result)
        }
        Err(fault) => report_exit(Err(format!("cannot start threads: {fault}"))),
    }
}

/// Runs a command on the data directory of a stopped dnode.
fn run_offline(config: &Config, command: impl Future<Output = Result<(), process::StartError>>) -> ExitCode {
    prepare_process(config);
    match build_runtime("offline", core_count(), 0) {
        Ok(runtime) => report_exit(runtime.block_on(command)),
        Err(fault) => report_exit(Err(format!("cannot start threads: {fault}"))),
    }
}

/// Prints the error, if there is one, and returns the exit code.
fn report_exit(result: Result<(), impl std::fmt::Display>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(fault) => {
            stdio::print_error(fault);
            ExitCode::from(EXIT_CANNOT_START)
        }
    }
}

fn serve(config: Config) -> ExitCode {
    let data_mode = prepare_process(&config);
    report_exit(run_on_server_threads(config, |config, queries| process::run(config, data_mode, queries)))
}

/// Starts the threads of a server, and runs `server` with a handle to those for queries.
fn run_on_server_threads<F: Future<Output = Result<(), StartError>>>(
    config: Config,
    server: impl FnOnce(Config, tokio::runtime::Handle) -> F,
) -> Result<(), StartError> {
    let total = budget::MemoryBudget::for_this_machine(&config).map(|budget| budget.total);
    let cores = total.as_ref().map_or_else(|_| core_count(), |total| count_usable_cores(core_count(), *total));
    let usual = (QUERY_THREADS_PER_CORE * cores).max(QUERY_THREADS_MIN);
    let affordable = total.as_ref().map_or(usual, |total| (total / QUERY_THREAD_BYTES) as usize);
    allocator::meter_planning();
    if let Ok(total) = total
        && let Err(fault) = allocator::Reclaimer::spawn(total)
    {
        tracing::warn!(%fault, "could not start the thread that returns freed memory to the operating system");
    }
    let queries = build_runtime("query", usual.min(affordable.max(8 * cores)), QUERY_NICE);
    let (runtime, queries) = match (build_runtime("serve", THREADS_PER_CORE * cores, 0), queries) {
        (Ok(runtime), Ok(queries)) => (runtime, queries),
        (Err(fault), _) | (_, Err(fault)) => return Err(StartError::Other(format!("cannot start threads: {fault}"))),
    };
    let result = runtime.block_on(server(config, queries.handle().clone()));
    // Tasks that are still running can be abandoned, because the log has been synced.
    queries.shutdown_background();
    runtime.shutdown_background();
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_bounds_the_cores_that_get_threads() {
        let counts = [(96, 1 << 30), (96, 64 << 30), (4, 128 << 20), (1, 1 << 30)];
        assert_eq!(counts.map(|(cores, memory)| count_usable_cores(cores, memory)), [8, 96, 2, 1]);
    }
}
