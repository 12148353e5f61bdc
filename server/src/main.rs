//! The process: the binary `marigraph`. It reads the configuration, starts a dnode and the language over it, and lets
//! PostgreSQL clients in.
//!
//! Start reading at [`process::run`]; [`wire`] is the protocol, the only home of pgwire.

#![warn(clippy::print_stdout, clippy::print_stderr, reason = "they panic where nobody listens: see `say`")]

mod allocator;
mod backup;
mod budget;
mod cert;
mod cli;
mod client;
mod config;
mod http;
mod inspect;
mod logging;
mod manual;
mod privacy;
mod process;
mod proxy;
#[cfg(test)]
mod reference;
mod say;
mod series;
mod size;
mod wire;

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;

use cli::{Cli, Command, Options};
use config::Config;

/// Bad configuration, a port in use, a data directory that cannot be used.
const CANNOT_START: u8 = 2;
/// DataFusion plans deep expressions by recursion.
const STACK_BYTES: usize = 8 << 20;

fn main() -> ExitCode {
    #[cfg(feature = "failpoints")]
    let _failpoints = fail::FailScenario::setup();
    match Cli::parse().command {
        Command::Serve(options) => effective(options).map_or_else(|code| code, serve),
        Command::Arbitrator(options) => effective(options.options()).map_or_else(|code| code, arbitrate),
        Command::Restore(asked) => {
            effective(asked.options).map_or_else(|code| code, |config| restore(config, &asked.gone))
        }
        Command::Backup(what) => backup::run(what.answer()),
        Command::Standby(what) => backup::run(what.answer()),
        Command::Replica(what) => backup::run(what.answer()),
        Command::Proxy(options) => run_proxy(options),
        Command::Config(options) => effective(options).map_or_else(|code| code, |config| say::output(&config.print())),
        Command::Completions { shell } => manual::completions(shell),
        Command::Man { out } => manual::pages(&out),
        Command::Cert(what) => cert::run(&what),
        Command::Inspect(what) => inspect::run(&what),
    }
}

/// The effective configuration, or an exit code after every problem was told.
fn effective(options: Options) -> Result<Config, ExitCode> {
    let loaded = options.layers().map_err(|problem| vec![problem]).and_then(|layers| config::load(&layers));
    match loaded {
        Ok((config, warnings)) => {
            warnings.iter().for_each(|what| say::trouble(format_args!("warning: {what}")));
            Ok(config)
        }
        Err(problems) => {
            problems.iter().for_each(say::trouble);
            Err(ExitCode::from(CANNOT_START))
        }
    }
}

/// Every connection and every run of a vnode is an open file: as many as the operator allows, not as many as a shell
/// begins with.
fn raise_open_files() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current == maximum {
        return;
    }
    match setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        Ok(()) => tracing::info!(from = ?current, to = ?maximum, "raised the limit of open files"),
        Err(fault) => tracing::warn!(limit = ?current, %fault, "the limit of open files stays low"),
    }
}

/// Threads that serve sockets, agree on writes and plan queries, for each core.
const THREADS_PER_CORE: usize = 4;
/// Threads that run queries, for each core, and at least. A join that does not yield holds one for each of its partitions:
/// there must be some left for other queries. Those that have nothing to do cost nothing.
const QUERY_THREADS_PER_CORE: usize = 16;
const QUERY_THREADS_MIN: usize = 64;
/// Memory for each of them: a thread's heap keeps some MiB of what it once used.
const QUERY_THREAD_BYTES: u64 = 16 << 20;
/// Threads that read for queries, at most: whatever runs there waits for no other.
const READING_THREADS_MAX: usize = 128;
/// How long a thread that reads or waits is kept without work: it holds back memory of its own.
const BLOCKING_KEEP_ALIVE: Duration = Duration::from_secs(1);
/// How much queries that hold processors stand back behind writes, votes and the planning of other queries.
const QUERY_NICE: i32 = 10;

fn threads(name: &str, count: usize, nice: i32) -> std::io::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.enable_all().thread_name(name).worker_threads(count).thread_stack_size(STACK_BYTES);
    builder.thread_keep_alive(BLOCKING_KEEP_ALIVE);
    if nice > 0 {
        builder.max_blocking_threads(READING_THREADS_MAX);
        // Of Linux's threads each has its own, and "none" is the one that asks.
        builder.on_thread_start(move || {
            if let Err(fault) = rustix::process::setpriority_process(None, nice) {
                tracing::debug!(%fault, "a thread keeps its priority");
            }
        });
    }
    builder.build()
}

/// What every process does before it has threads. Gives the mode of the data directory.
fn prepare(config: &Config) -> Option<u32> {
    logging::start(&config.log);
    raise_open_files();
    // One that cannot be made is refused soon, in plain words.
    privacy::guard(&config.data_dir).ok()
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(2, usize::from)
}

fn arbitrate(config: Config) -> ExitCode {
    prepare(&config);
    match threads("serve", cores(), 0) {
        Ok(runtime) => {
            let done = runtime.block_on(process::arbitrate(config));
            runtime.shutdown_background();
            told(done)
        }
        Err(fault) => told(Err(format!("cannot start threads: {fault}"))),
    }
}

fn run_proxy(options: proxy::Options) -> ExitCode {
    logging::start(&options.log);
    raise_open_files();
    match threads("proxy", cores(), 0) {
        Ok(runtime) => {
            let done = runtime.block_on(proxy::run(options));
            runtime.shutdown_background();
            told(done)
        }
        Err(fault) => told(Err(format!("cannot start threads: {fault}"))),
    }
}

fn restore(config: Config, gone: &[u32]) -> ExitCode {
    prepare(&config);
    match threads("restore", cores(), 0) {
        Ok(runtime) => told(runtime.block_on(process::restore(config, gone))),
        Err(fault) => told(Err(format!("cannot start threads: {fault}"))),
    }
}

/// The exit code, after a fault was told.
fn told(done: Result<(), impl std::fmt::Display>) -> ExitCode {
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(fault) => {
            say::trouble(fault);
            ExitCode::from(CANNOT_START)
        }
    }
}

fn serve(config: Config) -> ExitCode {
    let data_mode = prepare(&config);
    let cores = cores();
    let usual = (QUERY_THREADS_PER_CORE * cores).max(QUERY_THREADS_MIN);
    let total = budget::Budget::here(&config).map(|budget| budget.total);
    let affordable = total.as_ref().map_or(usual, |total| (total / QUERY_THREAD_BYTES) as usize);
    if let Ok(total) = total
        && let Err(fault) = allocator::Reclaimer::watch(total)
    {
        tracing::warn!(%fault, "nobody has freed memory returned to the system");
    }
    let queries = threads("query", usual.min(affordable.max(8 * cores)), QUERY_NICE);
    let (runtime, queries) = match (threads("serve", THREADS_PER_CORE * cores, 0), queries) {
        (Ok(runtime), Ok(queries)) => (runtime, queries),
        (Err(fault), _) | (_, Err(fault)) => return told(Err(format!("cannot start threads: {fault}"))),
    };
    let done = runtime.block_on(process::run(config, data_mode, queries.handle().clone()));
    // Whatever still runs has nothing left to lose: the log is synced.
    queries.shutdown_background();
    runtime.shutdown_background();
    told(done)
}
