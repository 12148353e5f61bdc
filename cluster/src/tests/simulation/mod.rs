//! Deterministic simulation of clusters. Several dnodes run on one thread, and one seed determines their clocks,
//! network, disks and randomness. One simulated run is called a *history*.
//!
//!     make simulate KIND=pair SEED=17             # one history, with its trace
//!     make simulate KIND=pair SEED=17 LOG=info    # also with the dnodes' logs
//!     make simulate KIND=pair EPISODE=CutLink     # histories with only that episode
//!     make simulate SEEDS=0..2000 MINUTES=15      # many histories of every kind, with a time limit
//!
//! The simulation runs the production code: log store, Raft groups, catalog, controller, mover, vnodes and data plane.
//! Only the [`crate::World`] is replaced. There are five [`Kind`]s of histories. Each injects faults, records every
//! write in a ledger, and then checks invariants. To show that the checks work, [`rules`] can disable individual safety
//! rules. Start reading at [`run::run`].
//!
//! Each history runs in its own process, because tokio seeds its randomness from a per-process count of runtimes.
//!
//! These are not simulated: RocksDB (blocks are in memory and survive a power loss), the files of a snapshot in transit
//! (they survive too), gRPC, and threads (each dnode has one, so nothing within it runs in parallel).

mod archive_history;
mod cold_history;
mod counts;
mod definitions;
mod dnode;
mod driver;
mod editor;
mod ledger;
mod link;
mod network;
mod pair_history;
pub(crate) mod rules;
mod run;
mod sites;
mod store;
mod stream_history;
mod stream_runner;
mod system;
mod trace;
mod transactions;

use std::cell::RefCell;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::dispatcher::DefaultGuard;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use counts::EventCounts;
use rules::SafetyRule;
use trace::Trace;

/// The seeds of each kind that `make test` runs.
const CORE_SEEDS: Range<u64> = 0..1;

/// The number of seeds within which a broken rule must be detected.
const DETECTION_SEEDS_MAX: u64 = 200;

/// The real time after which a history is considered hung.
const HANG_TIMEOUT: Duration = Duration::from_secs(600);
const HANG_MESSAGE: &str = "it hangs";

/// The environment variables that give a history's process its seed and the rule to break.
const SEED_VAR: &str = "SIMULATE";
const BROKEN_RULE_VAR: &str = "SIMULATE_BROKEN";

/// The prefixes of the output lines with the counts and with a violated invariant.
const COUNTS_PREFIX: &str = "counts: ";
const VIOLATION_PREFIX: &str = "violation: ";

/// The kinds of histories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// One cluster of four dnodes, in which everything fails.
    Cluster,
    /// Two active clusters.
    Pair,
    /// A database with a remote log or an archive.
    Store,
    /// A stream with rival runners, in one cluster or on both sites of a pair.
    Stream,
    /// A cluster with cold storage.
    Cold,
}

impl Kind {
    const ALL: [Self; 5] = [Self::Cluster, Self::Pair, Self::Store, Self::Stream, Self::Cold];

    /// Returns the name that `make simulate KIND=…` uses.
    fn name(self) -> String {
        if self == Self::Cold { "cold_store".to_owned() } else { format!("{self:?}").to_lowercase() }
    }

    /// Returns the seeds that `make test-all` adds to [`CORE_SEEDS`].
    fn extended_seeds(self) -> Range<u64> {
        CORE_SEEDS.end..match self {
            Self::Cluster => 20,
            Self::Pair | Self::Store | Self::Stream | Self::Cold => 8,
        }
    }

    fn run(self, seed: u64, directory: &Path) -> Outcome {
        match self {
            Self::Cluster => run::run(seed, directory),
            Self::Pair => sites::run(seed, directory, pair_history::run_history),
            Self::Store => sites::run(seed, directory, archive_history::run_history),
            Self::Stream => sites::run(seed, directory, stream_history::run_history),
            Self::Cold => sites::run(seed, directory, cold_history::run_history),
        }
    }
}

/// The result of a history, as seen inside its process.
struct Outcome {
    counts: EventCounts,
    trace: Trace,
    /// The invariant that was violated.
    violation: Option<String>,
}

thread_local! {
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Returns the panic of a simulated task, if there was one. The runtime would otherwise discard it.
fn task_panic() -> Option<String> {
    PANIC.take()
}

/// Formats log timestamps in simulated time.
struct SimulatedTime;

impl FormatTime for SimulatedTime {
    fn format_time(&self, out: &mut Writer<'_>) -> std::fmt::Result {
        write!(out, "{:>7} ms", system::now_ms())
    }
}

/// Enables the dnodes' logs if `LOG` holds a `tracing` filter, such as `info`.
///
/// The subscriber is built on another thread, because the order of a hash map depends on how many maps its thread has
/// created, and logging must not change the history.
fn init_logging() -> Option<DefaultGuard> {
    let filter = std::env::var("LOG").ok()?;
    let log = move || {
        let log = tracing_subscriber::fmt().with_env_filter(filter).with_timer(SimulatedTime).with_ansi(false);
        tracing::Dispatch::new(log.with_test_writer().finish())
    };
    let log = std::thread::spawn(log).join().expect("a filter");
    Some(tracing::dispatcher::set_default(&log))
}

/// The body of a history's child process.
fn run_in_this_process(kind: Kind, seed: u64) {
    let mut rules = SafetyRule::ALL.into_iter().map(|(rule, ..)| rule);
    let broken = rules.find(|rule| std::env::var(BROKEN_RULE_VAR) == Ok(format!("{rule:?}")));
    std::thread::spawn(|| {
        std::thread::park_timeout(HANG_TIMEOUT);
        println!("{VIOLATION_PREFIX}{HANG_MESSAGE}");
        std::process::abort();
    });
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if system::is_entered() { PANIC.set(Some(panic.to_string())) } else { report(panic) }
    }));
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().to_owned();
    let simulation = std::thread::spawn(move || {
        let _log = init_logging();
        rules::break_rule(broken);
        kind.run(seed, &path)
    });
    let Outcome { counts, trace, violation } = simulation.join().expect("a simulation reports its panics");
    println!("{}\nsum: {:08x}\n{COUNTS_PREFIX}{counts}", trace.text(), trace.checksum());
    if let Some(violation) = violation {
        println!("{VIOLATION_PREFIX}{violation}");
    }
}

/// The output of a history's process.
struct HistoryOutput {
    text: String,
    violation: Option<String>,
}

/// Runs one history in a process of its own.
fn simulate(kind: Kind, seed: u64, broken: Option<SafetyRule>) -> HistoryOutput {
    // Yield to the other tests, which use real clocks. Under nextest, a simulation runs alone.
    let niceness = if std::env::var_os("NEXTEST").is_some() { "-n0" } else { "-n19" };
    let mut process = Command::new("nice");
    process.arg(niceness).arg(std::env::current_exe().expect("this program has a path"));
    let test = format!("tests::simulation::nothing_is_lost_in_a_{}", kind.name());
    process.args(["--exact", &test, "--nocapture", "--quiet"]);
    process.env(SEED_VAR, seed.to_string());
    process.envs(broken.map(|rule| (BROKEN_RULE_VAR, format!("{rule:?}"))));
    let output = process.output().expect("this program can be run");
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    // Drop the test harness's summary, which includes the real time.
    let text = text.split("\ntest result").next().unwrap_or_default();
    // Also drop its warning about a slow test, which depends on machine load.
    let text = text.lines().filter(|line| !line.contains("has been running for over")).collect::<Vec<_>>().join("\n");
    let violation = text.lines().find_map(|line| line.strip_prefix(VIOLATION_PREFIX).map(str::to_owned));
    let violation = violation.or_else(|| (!output.status.success()).then(|| output.status.to_string()));
    HistoryOutput { text, violation }
}

/// Returns the time limit from `MINUTES=n`, after which no new history is started.
fn time_limit() -> Duration {
    let minutes = std::env::var("MINUTES").ok();
    minutes
        .map_or(Duration::MAX, |minutes| Duration::from_secs(60 * minutes.parse::<u64>().expect("a number of minutes")))
}

/// Returns the seeds from `SEED=n` or `SEEDS=a..b`.
fn requested_seeds() -> Option<Range<u64>> {
    let number = |text: &str| text.parse::<u64>().expect("a seed is a number");
    if let Ok(seed) = std::env::var("SEED") {
        return Some(number(&seed)..number(&seed) + 1);
    }
    let seeds = std::env::var("SEEDS").ok()?;
    let (from, to) = seeds.split_once("..").expect("SEEDS is a..b");
    Some(number(from)..number(to))
}

/// Runs the requested seeds of one kind, or else those of the core suite.
fn simulate_all(kind: Kind) {
    // `simulate` starts the same test again for each seed.
    if let Ok(seed) = std::env::var(SEED_VAR) {
        return run_in_this_process(kind, seed.parse().expect("a seed is a number"));
    }
    simulate_seeds(kind, requested_seeds().unwrap_or(CORE_SEEDS));
}

/// Runs histories of one kind, and fails with the first one that violates an invariant.
fn simulate_seeds(kind: Kind, seeds: Range<u64>) {
    let minutes = time_limit();
    let next = AtomicU64::new(seeds.start);
    let total = Mutex::new(EventCounts::default());
    let failed = Mutex::new(None);
    let begun = Instant::now();
    let work = || {
        while failed.lock().is_none() && begun.elapsed() < minutes {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return;
            }
            let history = simulate(kind, seed, None);
            if seeds.end - seeds.start == 1 {
                println!("{}", history.text);
            }
            if history.violation.is_some() {
                failed.lock().get_or_insert((seed, history));
                return;
            }
            let counts = history.text.lines().find_map(|line| line.strip_prefix(COUNTS_PREFIX)).expect("it counts");
            let counts = EventCounts::parse(counts);
            assert!(counts.are_enough(), "seed {seed}: {counts}");
            total.lock().add(&counts);
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    println!("{} seeds {seeds:?} in {:?}: {}", kind.name(), begun.elapsed(), total.lock());
    if let Some((seed, HistoryOutput { text, violation })) = failed.into_inner() {
        panic!("{text}\n{}\nAgain: make simulate KIND={} SEED={seed}", violation.unwrap_or_default(), kind.name());
    }
}

#[test]
fn nothing_is_lost_in_a_cluster() {
    simulate_all(Kind::Cluster);
}

/// In this history, two vgroups have large entries for a dnode that restarts behind the narrowest link.
#[test]
fn dnode_starts_although_large_entries_wait_for_it() {
    simulate_seeds(Kind::Cluster, 7322..7323);
}

/// In this history, the witness sends no request of its own to a leader with a wrong MTU.
#[test]
fn idle_witness_helps_to_replace_an_unreachable_leader() {
    simulate_seeds(Kind::Cluster, 7436..7437);
}

#[test]
fn nothing_is_lost_in_a_pair() {
    simulate_all(Kind::Pair);
}

#[test]
fn nothing_is_lost_in_a_store() {
    simulate_all(Kind::Store);
}

#[test]
fn nothing_is_lost_in_a_stream() {
    simulate_all(Kind::Stream);
}

#[test]
fn nothing_is_lost_in_a_cold_store() {
    simulate_all(Kind::Cold);
}

#[test]
fn nothing_is_lost_with_more_seeds() {
    for kind in Kind::ALL {
        simulate_seeds(kind, kind.extended_seeds());
    }
}

#[test]
fn same_seed_gives_same_history() {
    for kind in ::tests::sample(Kind::ALL, 0) {
        let (first, second) = std::thread::scope(|scope| {
            let first = scope.spawn(|| simulate(kind, 1, None).text);
            let second = simulate(kind, 1, None).text;
            (first.join().expect("no panic"), second)
        });
        assert!(first.contains(COUNTS_PREFIX), "the history did not run: {first}");
        assert_eq!(first, second);
    }
}

#[test]
fn every_broken_rule_is_noticed() {
    let noticed = |(rule, kind, recorded): (SafetyRule, Kind, u64)| {
        let violated = |seed| simulate(kind, seed, Some(rule)).violation.map(|violation| (seed, violation));
        let others = (0..DETECTION_SEEDS_MAX).filter(|seed| *seed != recorded && rule.is_detectable_by(kind, *seed));
        let (seed, violation) = std::iter::once(recorded)
            .chain(others)
            .find_map(violated)
            .unwrap_or_else(|| panic!("{rule:?}: nobody notices that it is broken"));
        assert_ne!(violation, HANG_MESSAGE, "{rule:?}: a timeout, as on a busy machine, is no detection");
        let advice = if seed == recorded { "" } else { " (record it in rules.rs)" };
        println!("{rule:?}: seed {seed}{advice}: {violation}");
    };
    std::thread::scope(|scope| SafetyRule::ALL.map(|rule| drop(scope.spawn(move || noticed(rule)))));
}
