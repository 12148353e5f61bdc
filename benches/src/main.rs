//! The benchmarks behind `make bench` and `make bench-peers`. They run standard time-series workloads on Marigraph and
//! its peers, in one run on one machine.
//!
//! Every figure is printed next to a peer's or to another of ours, and as a ratio, because machines are noisy and only
//! ratios within one run are meaningful. `--help` lists the modes and their options, and README.md explains how to read
//! the results. Start reading at [`run_mode`].

mod arguments;
mod cpu;
mod data;
mod embedded;
mod http;
mod line_protocol_peers;
mod load;
mod modes;
mod queries;
mod report;
mod results;
mod same_text;
mod servers;
mod shapes;
mod suites;
mod wire;

use std::process::ExitCode;

use arguments::{Arguments, Mode};
use report::Report;

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = match Arguments::parse(std::env::args().skip(1)) {
        Ok(arguments) => arguments,
        Err(message) => {
            eprintln!("{message}");
            return ExitCode::from(2);
        }
    };
    let mut report = Report::new(arguments.report.clone(), title(&arguments));
    // Dropping the future cleans up everything that it started: servers, their directories and peer processes.
    let alike = tokio::select! {
        biased;
        alike = run_mode(&arguments, &mut report) => Some(alike),
        name = wait_for_signal() => {
            eprintln!("interrupted by {name}");
            None
        }
    };
    let Some(alike) = alike else { return ExitCode::from(130) };
    if let Err(fault) = report.finish() {
        eprintln!("could not write the report: {fault}");
        return ExitCode::FAILURE;
    }
    if alike { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Waits for a termination signal and returns its name.
async fn wait_for_signal() -> &'static str {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate()).expect("a signal handler can be installed");
    let mut hangup = signal(SignalKind::hangup()).expect("a signal handler can be installed");
    tokio::select! {
        _ = tokio::signal::ctrl_c() => "SIGINT",
        _ = terminate.recv() => "SIGTERM",
        _ = hangup.recv() => "SIGHUP",
    }
}

const fn title(arguments: &Arguments) -> &'static str {
    match arguments.mode {
        Mode::Suite => "Loads and queries",
        Mode::Ingest => "Ingest: forms, clients, WAL policies",
        Mode::Archive => "Ingest with a WAL archive",
        Mode::Disorder => "Late rows",
        Mode::Cardinality => "Many series",
        Mode::Recovery => "Recovery",
        Mode::Live => "A running server",
        Mode::History => "Growing history",
        Mode::Latest => "The latest row of each device",
        Mode::Year => "A year on one dnode",
        Mode::Size => "Size",
        Mode::Answers => "Answers after updates and deletes",
        Mode::Scan => "Scans on one core",
        Mode::Points => "Queries of one host",
        Mode::Latency => "Batch latency during compaction",
        Mode::Large => "Large vnodes and many deletes",
        Mode::Idle => "Idle vgroups",
        Mode::Split => "Splitting a vgroup",
        Mode::Dnodes => "Queries over three dnodes",
        Mode::Memory => "Memory use with large queries",
        Mode::Walks => "Streaming window functions and joins by time",
        Mode::Plain => "Plain tables by time",
        Mode::Composite => "Composite keys",
        Mode::Hypertables => "Hypertables",
        Mode::Small => "Small statements",
        Mode::Streams => "Streams",
        Mode::Tpch => "TPC-H",
        Mode::Dashboards => "Dashboards",
        Mode::Selective => "Selective queries",
        Mode::Functions => "Functions and casts",
        Mode::Lines => "Line protocol",
        Mode::Keys => "Plain tables by key",
    }
}

/// Runs the selected mode. Returns false if results differ that should be equal, or if a limit was exceeded.
async fn run_mode(arguments: &Arguments, report: &mut Report) -> bool {
    match arguments.mode {
        Mode::Suite => return modes::suite::run(arguments, report).await,
        Mode::Live => modes::live::run(arguments, report).await,
        Mode::History => return modes::history::run(arguments, report).await,
        Mode::Latest => return modes::latest::run(arguments, report).await,
        Mode::Year => return modes::year::run(arguments, report).await,
        Mode::Answers => return modes::answers::run(arguments, report).await,
        Mode::Large => modes::large::run(arguments, report).await,
        Mode::Idle => modes::idle::run(arguments, report).await,
        Mode::Split => modes::split::run(arguments, report).await,
        Mode::Dnodes => return modes::dnodes::run(arguments, report).await,
        Mode::Scan => return modes::scan::run(arguments, report).await,
        Mode::Points => return modes::points::run(arguments, report).await,
        Mode::Memory => return modes::memory::run(arguments, report).await,
        Mode::Walks => return modes::walks::run(arguments, report).await,
        Mode::Streams => modes::streams::run(arguments, report).await,
        Mode::Small => modes::small::run(arguments, report).await,
        Mode::Lines => drop(line_protocol_peers::run(&mut [], &[], arguments, report).await),
        Mode::Tpch => return modes::tpch::run(arguments, report).await,
        Mode::Selective => return modes::selective::run(arguments, report).await,
        Mode::Dashboards => return modes::dashboards::run(arguments, report).await,
        Mode::Functions => modes::functions::run(arguments, report).await,
        Mode::Keys => modes::keys::run(arguments, report).await,
        Mode::Plain => return modes::plain::run(arguments, report).await,
        Mode::Composite => modes::composite::run(arguments, report).await,
        Mode::Hypertables => return modes::hypertables::run(arguments, report).await,
        Mode::Latency => modes::latency::run(arguments, report).await,
        Mode::Ingest => modes::ingest::run(arguments, report).await,
        Mode::Archive => modes::archive::run(arguments, report).await,
        Mode::Disorder => modes::disorder::run(arguments, report).await,
        Mode::Cardinality => modes::cardinality::run(arguments, report).await,
        Mode::Recovery => modes::recovery::run(arguments, report).await,
        Mode::Size => modes::size::run(arguments, report).await,
    }
    true
}
