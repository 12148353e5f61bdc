//! Simulated clusters: several dnodes on one thread, whose clock, network, disks and chances all come from one number.
//!
//!     make simulate KIND=pair SEED=17             # one history, told line by line
//!     make simulate KIND=pair SEED=17 LOG=info    # with what the dnodes log
//!     make simulate KIND=pair EPISODE=CutLink     # histories of that episode alone
//!     make simulate SEEDS=0..2000 MINUTES=15      # many of every kind, none begun after so long
//!
//! Everything that runs is production code: log store, groups, catalog, controller, mover, vnodes, data plane. Only the
//! [`crate::World`] is another one. There are three [`Kind`]s of histories. Start reading at [`run::run`].
//!
//! - `system.rs`: time and chance, for everything in the process. `dnode.rs`: one dnode and its disk, and how it dies.
//!   `network.rs`: what is under way between them. `store.rs`: where backups go. `driver.rs`: how time passes.
//! - `run.rs`: a history from its beginning to its end. `run/tempt.rs`, `run/narrow.rs`: the mishap that it begins with. `run/disturb.rs`: those that
//!   follow by chance. `run/judge.rs`: what must hold then.
//!   `run/idle.rs`: faults of quiet vgroups.
//!   `run/recover.rs`: backups, an archive and a standby beside all that. `counts.rs`: whether enough has happened.
//! - `sites.rs`: several clusters, for `pair.rs` (two active ones, over `link.rs`) and `archived.rs` (a remote log or an archive).
//!   `editor.rs`: their client that deletes, drops and sets TTLs.
//! - `ledger.rs`: what was written and what became of it. `rules.rs`: rules that can be broken, to show that it is noticed.
//!
//! Each history has a process of its own, because tokio counts its runtimes per process and takes chances from that.
//!
//! What is not simulated: RocksDB (blocks are in memory, and whole after a power loss), the files of a snapshot on its way
//! (they survive a power loss), gRPC, and threads: a dnode has one, so no two things of it happen at once.

mod archived;
mod counts;
mod dnode;
mod driver;
mod editor;
mod ledger;
mod link;
mod network;
mod pair;
pub(crate) mod rules;
mod run;
mod sites;
mod store;
mod system;
mod trace;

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

use counts::Counts;
use rules::Rule;
use trace::Trace;

/// Seeds within which a broken rule must be noticed.
const NOTICED_WITHIN: u64 = 200;

/// A history that takes so long hangs.
const HANGS: Duration = Duration::from_secs(600);

/// The environment variables that give a history's process its kind, its seed, and the rule to break.
const KIND: &str = "SIMULATE_KIND";
const SIMULATE: &str = "SIMULATE";
const BREAK: &str = "SIMULATE_BROKEN";

/// Before the counts, and before what must never be, in what that process prints.
const COUNTS: &str = "counts: ";
const VIOLATION: &str = "violation: ";

/// The kinds of histories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// One cluster of four dnodes, in which everything fails.
    Cluster,
    /// Two active clusters.
    Pair,
    /// A database with a remote log or an archive.
    Store,
}

impl Kind {
    const ALL: [Self; 3] = [Self::Cluster, Self::Pair, Self::Store];

    /// Returns what `make simulate KIND=…` calls it.
    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns the seeds that `make test` runs.
    fn seeds(self) -> Range<u64> {
        match self {
            Self::Cluster => 0..50,
            Self::Pair | Self::Store => 0..4,
        }
    }

    fn run(self, seed: u64, directory: &Path) -> Outcome {
        match self {
            Self::Cluster => run::run(seed, directory),
            Self::Pair => sites::run(seed, directory, pair::history),
            Self::Store => sites::run(seed, directory, archived::history),
        }
    }
}

/// The result of a history, in its own process.
struct Outcome {
    counts: Counts,
    trace: Trace,
    /// The invariant that was violated.
    violation: Option<String>,
}

thread_local! {
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// A task of the simulation has panicked: its runtime would only drop it.
fn panicked() -> Option<String> {
    PANIC.take()
}

/// The time that a dnode's log says.
struct SimulatedTime;

impl FormatTime for SimulatedTime {
    fn format_time(&self, out: &mut Writer<'_>) -> std::fmt::Result {
        write!(out, "{:>7} ms", system::now_ms())
    }
}

/// `LOG=info`, or another filter of `tracing`: prints what the dnodes log. It is made on a thread of its own, because hash maps take
/// their order from how many a thread has made before: a history must be the same with a log.
fn log() -> Option<DefaultGuard> {
    let filter = std::env::var("LOG").ok()?;
    let log = move || {
        let log = tracing_subscriber::fmt().with_env_filter(filter).with_timer(SimulatedTime).with_ansi(false);
        tracing::Dispatch::new(log.with_test_writer().finish())
    };
    let log = std::thread::spawn(log).join().expect("a filter");
    Some(tracing::dispatcher::set_default(&log))
}

/// What the process of one history does. Without being told of one there is nothing to do.
#[test]
fn one_history() {
    let Ok(seed) = std::env::var(SIMULATE) else { return };
    let seed = seed.parse().expect("a seed is a number");
    let kind = Kind::ALL.into_iter().find(|kind| std::env::var(KIND) == Ok(kind.name())).expect("a kind of history");
    let mut rules = Rule::ALL.into_iter().map(|(rule, ..)| rule);
    let broken = rules.find(|rule| std::env::var(BREAK) == Ok(format!("{rule:?}")));
    std::thread::spawn(|| {
        std::thread::park_timeout(HANGS);
        println!("{VIOLATION}it hangs");
        std::process::abort();
    });
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if system::is_entered() { PANIC.set(Some(panic.to_string())) } else { report(panic) }
    }));
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().to_owned();
    let simulation = std::thread::spawn(move || {
        let _log = log();
        rules::break_rule(broken);
        kind.run(seed, &path)
    });
    let Outcome { counts, trace, violation } = simulation.join().expect("a simulation reports its panics");
    println!("{}\nsum: {:08x}\n{COUNTS}{counts}", trace.text(), trace.sum());
    if let Some(violation) = violation {
        println!("{VIOLATION}{violation}");
    }
}

/// What came of a history.
struct History {
    text: String,
    violation: Option<String>,
}

/// Runs one history in a process of its own.
fn simulate(kind: Kind, seed: u64, broken: Option<Rule>) -> History {
    // The tests beside it have real clocks, and go first.
    let mut process = Command::new("nice");
    process.arg("-n19").arg(std::env::current_exe().expect("this program has a path"));
    process.args(["--exact", "tests::simulation::one_history", "--nocapture", "--quiet"]);
    process.env(KIND, kind.name()).env(SIMULATE, seed.to_string());
    process.envs(broken.map(|rule| (BREAK, format!("{rule:?}"))));
    let output = process.output().expect("this program can be run");
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    // What the test harness says after it, among it the time, is no part of the history.
    let text = text.split("\ntest result").next().unwrap_or_default();
    // Nor is its warning about a slow test, which a busy machine brings about.
    let text = text.lines().filter(|line| !line.contains("has been running for over")).collect::<Vec<_>>().join("\n");
    let violation = text.lines().find_map(|line| line.strip_prefix(VIOLATION).map(str::to_owned));
    let violation = violation.or_else(|| (!output.status.success()).then(|| output.status.to_string()));
    History { text, violation }
}

/// `MINUTES=n`: for how long histories are begun. A slow machine tells fewer.
fn minutes() -> Duration {
    let minutes = std::env::var("MINUTES").ok();
    minutes
        .map_or(Duration::MAX, |minutes| Duration::from_secs(60 * minutes.parse::<u64>().expect("a number of minutes")))
}

/// `SEED=n` or `SEEDS=a..b`.
fn asked() -> Option<Range<u64>> {
    let number = |text: &str| text.parse::<u64>().expect("a seed is a number");
    if let Ok(seed) = std::env::var("SEED") {
        return Some(number(&seed)..number(&seed) + 1);
    }
    let seeds = std::env::var("SEEDS").ok()?;
    let (from, to) = seeds.split_once("..").expect("SEEDS is a..b");
    Some(number(from)..number(to))
}

/// Runs the histories of one kind, and fails with the first one that violates an invariant.
fn simulate_all(kind: Kind) {
    let (seeds, minutes) = (asked().unwrap_or(kind.seeds()), minutes());
    let (next, total, failed) = (AtomicU64::new(seeds.start), Mutex::new(Counts::default()), Mutex::new(None));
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
            let counts = history.text.lines().find_map(|line| line.strip_prefix(COUNTS)).expect("it counts");
            let counts = Counts::read(counts);
            assert!(counts.are_enough(), "seed {seed}: {counts}");
            total.lock().add(&counts);
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    println!("{} seeds {seeds:?} in {:?}: {}", kind.name(), begun.elapsed(), total.lock());
    if let Some((seed, History { text, violation })) = failed.into_inner() {
        panic!("{text}\n{}\nAgain: make simulate KIND={} SEED={seed}", violation.unwrap_or_default(), kind.name());
    }
}

#[test]
fn nothing_is_lost_in_a_cluster() {
    simulate_all(Kind::Cluster);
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
fn one_seed_is_one_history() {
    for kind in Kind::ALL {
        assert_eq!(simulate(kind, 1, None).text, simulate(kind, 1, None).text);
    }
}

#[test]
fn every_broken_rule_is_noticed() {
    let noticed = |(rule, kind, recorded): (Rule, Kind, u64)| {
        let violated = |seed| simulate(kind, seed, Some(rule)).violation.map(|violation| (seed, violation));
        let others = (0..NOTICED_WITHIN).filter(|seed| *seed != recorded && rule.suits(kind, *seed));
        let (seed, violation) = std::iter::once(recorded)
            .chain(others)
            .find_map(violated)
            .unwrap_or_else(|| panic!("{rule:?}: nobody notices that it is broken"));
        let advice = if seed == recorded { "" } else { " (record it in rules.rs)" };
        println!("{rule:?}: seed {seed}{advice}: {violation}");
    };
    std::thread::scope(|scope| Rule::ALL.map(|rule| drop(scope.spawn(move || noticed(rule)))));
}
