//! Measures the CPU time of the small statements that applications send all day, with pgbench, next to PostgreSQL.

mod instructions;
mod statements;

use std::process::Command;

use tests::Options;
use tests::postgres::find_program;

use super::dnodes::Cluster;
use crate::arguments::Arguments;
use crate::cpu;
use crate::data::Dialect;
use crate::report::{Report, format_count};
use crate::servers::{BenchSubject, DATABASE, MarigraphServer, Peer, connect_postgres, start_postgres};
use instructions::InstructionCounter;
use statements::{BATCHES, LOOKUPS, ORM_STATEMENTS, PAGES, Script, WRITES};

/// The number of runs of each script. The servers take turns, and the median counts.
const TURNS: usize = 3;
/// The number of statements in one pipeline.
const PIPELINE_LENGTH: usize = 200;

/// Some scripts, and the way in which they are sent.
#[derive(Clone, Copy)]
struct Workload {
    name: &'static str,
    scripts: &'static [&'static [Script]],
    /// pgbench's query mode.
    protocol: &'static str,
    is_synced: bool,
    clients: usize,
    sending: Sending,
    /// The microseconds that are added to both sides of a ratio, for what the network and the application take anyway.
    overhead_us: f64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sending {
    Alone,
    InPipelines,
    OnNewConnections,
}

const PREPARED: Workload = Workload {
    name: "prepared",
    scripts: &[LOOKUPS, WRITES],
    protocol: "prepared",
    is_synced: false,
    clients: 1,
    sending: Sending::Alone,
    overhead_us: 0.0,
};

const WORKLOADS: [Workload; 10] = [
    PREPARED,
    Workload { name: "synced", scripts: &[WRITES], is_synced: true, ..PREPARED },
    Workload { name: "text", protocol: "simple", ..PREPARED },
    Workload { name: "parsed each time", protocol: "extended", ..PREPARED },
    Workload { name: "ORM", scripts: &[ORM_STATEMENTS], protocol: "extended", ..PREPARED },
    Workload { name: "pages", scripts: &[PAGES], protocol: "simple", overhead_us: 1000.0, ..PREPARED },
    Workload { name: "32 clients", clients: 32, ..PREPARED },
    Workload { name: "32 clients, synced", scripts: &[WRITES], clients: 32, is_synced: true, ..PREPARED },
    Workload { name: "pipelines", scripts: &[BATCHES], sending: Sending::InPipelines, ..PREPARED },
    Workload {
        name: "connections",
        scripts: &[&[("SELECT 1", "SELECT 1")]],
        protocol: "simple",
        sending: Sending::OnNewConnections,
        ..PREPARED
    },
];
const AFTER_UPDATES: Workload = Workload { name: "after scattered updates", ..PREPARED };
const REPLICATED: Workload = Workload { name: "three replicas", is_synced: true, ..PREPARED };

/// A server under test, and all processes whose CPU time counts for it.
struct Contestant {
    subject: BenchSubject,
    pids: Vec<u32>,
}

impl From<BenchSubject> for Contestant {
    fn from(subject: BenchSubject) -> Self {
        Self { pids: vec![subject.pid], subject }
    }
}

/// Runs the mode. It panics if a statement fails or returns a wrong row.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) {
    if arguments.instructions {
        return count_instructions(arguments, report).await;
    }
    let options = arguments.database_options();
    let server = MarigraphServer::start(arguments, &options).await;
    let peers = Peer::start_all(arguments, &options).await;
    let mut contestants = vec![Contestant::from(server.connect("ours", 1).await)];
    for peer in &peers {
        contestants.push(peer.connect(1).await.into());
    }
    for contestant in &contestants {
        statements::load_tables(&contestant.subject, arguments).await;
    }
    for workload in WORKLOADS {
        workload.compare(&contestants, arguments, report).await;
    }

    if AFTER_UPDATES.list_scripts(arguments).next().is_some() {
        let update = "UPDATE accounts SET balance = balance + 1 WHERE id = :row";
        for Contestant { subject, .. } in &contestants {
            set_durability(subject, false).await;
            PREPARED.run_pgbench(subject, update, arguments.rows / 10, arguments);
        }
        AFTER_UPDATES.compare(&contestants, arguments, report).await;
    }

    drop((contestants, server, peers));
    if REPLICATED.list_scripts(arguments).next().is_some() {
        compare_replicas(arguments, report).await;
    }
}

/// Compares three dnodes with a primary that waits for one of its two standbys.
async fn compare_replicas(arguments: &Arguments, report: &mut Report) {
    let cluster = Cluster::start(arguments, 3, Options::default).await;
    cluster.create_database(arguments, 3, arguments.vgroups).await;
    let pids = cluster.servers.iter().map(tests::Server::pid).collect();
    let mut contestants = vec![Contestant { subject: cluster.connect().await, pids }];

    let mut peers = Vec::new();
    if arguments.peer {
        let primary = start_postgres(arguments).await;
        let standbys = [primary.start_standby().await, primary.start_standby().await];
        let subject = connect_postgres(&primary, "PostgreSQL 15", 1).await;
        subject.run("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'").await;
        subject.run("SELECT pg_reload_conf()").await;
        peers.extend(standbys.into_iter().chain([primary]));
        contestants.push(Contestant { subject, pids: peers.iter().map(tests::postgres::Postgres::pid).collect() });
    }

    for contestant in &contestants {
        statements::load_tables(&contestant.subject, arguments).await;
    }
    REPLICATED.compare(&contestants, arguments, report).await;
}

async fn count_instructions(arguments: &Arguments, report: &mut Report) {
    let counter = InstructionCounter::new();
    let options = Options { binary: Some(counter.binary()), ..Options::default() };
    let server = MarigraphServer::start_as(options, arguments, &arguments.database_options(), &[]).await;
    let subject = server.connect("ours", 1).await;
    statements::load_tables(&subject, arguments).await;

    let mut rows = Vec::new();
    for workload in WORKLOADS.iter().filter(|workload| workload.clients == 1 && !workload.is_synced) {
        for (name, script) in workload.list_scripts(arguments) {
            let name = format!("{}, {name}", workload.name);
            let mut executions = workload.run_pgbench(&subject, script, arguments.executions, arguments);
            let instructions = counter.count(subject.pid, &name, || {
                executions = workload.run_pgbench(&subject, script, arguments.executions, arguments);
            });
            rows.push(vec![name, format_count(instructions / executions as f64)]);
        }
    }
    report.table(&["statement", "instructions"], &rows);
}

impl Workload {
    /// Returns the scripts that `--only` selects.
    fn list_scripts(&self, arguments: &Arguments) -> impl Iterator<Item = Script> {
        let is_selected =
            |name: &str| arguments.only.iter().any(|part| format!("{}, {name}", self.name).contains(part.as_str()));
        self.scripts.concat().into_iter().filter(move |(name, _)| arguments.only.is_empty() || is_selected(name))
    }

    /// Reports the CPU time of each script on each server, and the ratios of the peers' times to ours.
    async fn compare(&self, contestants: &[Contestant], arguments: &Arguments, report: &mut Report) {
        if self.list_scripts(arguments).next().is_none() {
            return;
        }
        for contestant in contestants {
            set_durability(&contestant.subject, self.is_synced).await;
        }

        let mut rows = Vec::new();
        let mut products = vec![1.0; contestants.len() - 1];
        for (name, script) in self.list_scripts(arguments) {
            let times = self.measure_medians(contestants, script, arguments);
            let mut row = vec![name.to_owned(), format_count(times[0])];
            for (theirs, product) in times[1..].iter().zip(&mut products) {
                let ratio = (theirs + self.overhead_us) / (times[0] + self.overhead_us);
                *product *= ratio;
                row.extend([format_count(*theirs), format!("{ratio:.2}")]);
            }
            rows.push(row);
        }

        let root = 1.0 / rows.len() as f64;
        let means = products.iter().flat_map(|product| [String::new(), format!("{:.2}", product.powf(root))]);
        rows.push(["geometric mean".to_owned(), String::new()].into_iter().chain(means).collect());
        let mut title = format!("{}, CPU µs", self.name);
        if self.overhead_us > 0.0 {
            title += &format!("; ratios add {} to both", self.overhead_us);
        }
        let peers = contestants[1..].iter().flat_map(|peer| [peer.subject.name.as_str(), "peer / ours"]);
        report.table(&[&title, "ours"].into_iter().chain(peers).collect::<Vec<_>>(), &rows);
    }

    /// Returns the CPU microseconds of one execution on each server. A short run is subtracted from a long one, because
    /// a connection costs PostgreSQL as much as a hundred statements.
    fn measure_medians(&self, contestants: &[Contestant], script: &str, arguments: &Arguments) -> Vec<f64> {
        let mut times = vec![[0.0; TURNS]; contestants.len()];
        for turn in 0..TURNS {
            for (Contestant { subject, pids }, times) in contestants.iter().zip(&mut times) {
                let read_seconds = || pids.iter().copied().map(cpu::seconds).sum::<f64>();
                let [short, long] = [1, 1 + arguments.executions * self.clients.isqrt()].map(|executions| {
                    let before = read_seconds();
                    let executions = self.run_pgbench(subject, script, executions, arguments);
                    (read_seconds() - before, executions)
                });
                times[turn] = (long.0 - short.0).max(0.0) * 1e6 / (long.1 - short.1).max(1) as f64;
            }
        }
        times.iter_mut().for_each(|times| times.sort_by(f64::total_cmp));
        times.iter().map(|times| times[TURNS / 2]).collect()
    }

    /// Runs a script about `executions` times, and returns the exact number. It is a tenth on new connections.
    fn run_pgbench(&self, subject: &BenchSubject, script: &str, executions: usize, arguments: &Arguments) -> usize {
        let (script, rounds, round_length) = match self.sending {
            Sending::Alone => (script.to_owned(), executions.div_ceil(self.clients), self.clients),
            Sending::OnNewConnections => (script.to_owned(), executions.div_ceil(10), 1),
            Sending::InPipelines => {
                let statements = format!("\\set second :second + 1\n{script};\n").repeat(PIPELINE_LENGTH);
                let script = format!("\\set second 1790000000 + :row\n\\startpipeline\n{statements}\\endpipeline");
                (script, executions.div_ceil(PIPELINE_LENGTH / 4), PIPELINE_LENGTH)
            }
        };
        let file = tempfile::NamedTempFile::new().expect("a temporary file can be made");
        std::fs::write(&file, statements::choose_variables(arguments) + &script + "\n")
            .expect("the script can be written");

        let mut pgbench = Command::new(find_program("pgbench"));
        pgbench.args(["-n", "-h", "127.0.0.1", "-U", "root", "-p", &subject.port.to_string(), "-M", self.protocol]);
        pgbench.args(["-c", &self.clients.to_string(), "-t", &rounds.to_string()]);
        pgbench.args((self.sending == Sending::OnNewConnections).then_some("-C"));
        let output = pgbench.arg("-f").arg(file.path()).arg(subject.database()).output().expect("pgbench can be run");
        assert!(output.status.success(), "{}: {script}: {}", subject.name, String::from_utf8_lossy(&output.stderr));
        rounds * round_length
    }
}

async fn set_durability(subject: &BenchSubject, is_synced: bool) {
    let sql = match (subject.dialect, is_synced) {
        (Dialect::Marigraph, true) => format!("ALTER DATABASE {DATABASE} WAL_LEVEL 2 WAL_FSYNC_PERIOD 0"),
        (Dialect::Marigraph, false) => format!("ALTER DATABASE {DATABASE} WAL_LEVEL 1"),
        _ => format!("ALTER DATABASE postgres SET synchronous_commit = {is_synced}"),
    };
    subject.run(&sql).await;
}
