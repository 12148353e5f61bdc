//! Measures single-host queries per second and per second of server CPU, with each protocol and with few and many
//! connections, compared with PostgreSQL. Also measures their planning time with and without the plan cache.

use std::time::{Duration, Instant};

use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tests::raw;

use crate::arguments::Arguments;
use crate::cpu;
use crate::data::{Dialect, HOUR_MS, START_MS, format_time};
use crate::load::load_cpu;
use crate::modes::recovery::metric;
use crate::report::{Report, format_count};
use crate::results::QueryResult;
use crate::servers::{BenchSubject, MarigraphServer, Peer};
use crate::wire::WireClient;

/// The number of different query instances, which are run in rotation.
const INSTANCES: usize = 512;
/// The number of instances whose results are compared.
const COMPARED_INSTANCES: usize = 5;
/// The number of queries whose planning is timed.
const PLANNING_SAMPLES: usize = 200;

/// A single-host query.
#[derive(Clone, Copy)]
enum PointQuery {
    /// The greatest value of each minute of an hour: single-groupby-1-1-1.
    Minutes,
    /// The rows of the last hour.
    LastHour,
}

const POINT_QUERIES: [(&str, PointQuery); 2] =
    [("single-groupby-1-1-1", PointQuery::Minutes), ("last hour of one host", PointQuery::LastHour)];

/// The protocol with which a query is sent.
#[derive(Clone, Copy, PartialEq)]
enum Protocol {
    Simple,
    /// Parse once, then Bind and Execute.
    Prepared,
    /// Parse, Bind and Execute every time, as drivers without a statement cache do.
    Unnamed,
}

const PROTOCOLS: [(&str, Protocol); 3] =
    [("simple", Protocol::Simple), ("prepared", Protocol::Prepared), ("Parse each time", Protocol::Unnamed)];

impl PointQuery {
    /// Returns the query's text with the given host, start and end.
    fn text(self, dialect: Dialect, [host, from, to]: [&str; 3]) -> String {
        let key = if dialect == Dialect::Marigraph { "tbname" } else { "hostname" };
        match (self, dialect) {
            (Self::Minutes, Dialect::Marigraph) => format!(
                "SELECT _wstart, max(usage_user) FROM cpu WHERE {key} = {host} AND ts >= {from} AND ts < {to} \
                 INTERVAL(1m) ORDER BY 1"
            ),
            (Self::Minutes, _) => format!(
                "SELECT date_trunc('minute', ts), max(usage_user) FROM cpu WHERE {key} = {host} AND ts >= {from} \
                 AND ts < {to} GROUP BY 1 ORDER BY 1"
            ),
            (Self::LastHour, _) => format!(
                "SELECT ts, usage_user, usage_system, usage_idle FROM cpu WHERE {key} = {host} AND ts >= {from} \
                 AND ts < {to} ORDER BY ts"
            ),
        }
    }

    /// Picks the host, start and end of one instance.
    fn values(self, random: &mut StdRng, arguments: &Arguments) -> [String; 3] {
        let host = format!("host_{}", random.random_range(0..arguments.hosts));
        let end = START_MS + arguments.hours * HOUR_MS;
        let from = match self {
            Self::Minutes => random.random_range(START_MS..end - HOUR_MS / 2) / 1_000 * 1_000,
            Self::LastHour => end - HOUR_MS,
        };
        [host, format_time(from), format_time(from + HOUR_MS)]
    }

    fn instances(self, arguments: &Arguments) -> Vec<[String; 3]> {
        let mut random = StdRng::seed_from_u64(11);
        (0..INSTANCES).map(|_| self.values(&mut random, arguments)).collect()
    }

    fn simple(self, dialect: Dialect, values: &[String; 3]) -> String {
        let quoted = values.each_ref().map(|value| format!("'{value}'"));
        self.text(dialect, quoted.each_ref().map(String::as_str))
    }

    /// Returns the setup messages, and the messages of each instance.
    fn messages(
        self,
        protocol: Protocol,
        subject: &BenchSubject,
        instances: &[[String; 3]],
    ) -> (Vec<u8>, Vec<Vec<u8>>) {
        let parameters = self.text(subject.dialect, ["$1", "$2", "$3"]);
        let parse = |name: &str| raw::parse(name, &parameters, &[25, 1184, 1184]);
        let run = |name: &str, values: &[String; 3]| {
            let values = values.each_ref().map(String::as_str);
            [raw::bind("", name, &values), raw::describe(b'P', ""), raw::execute("", 0), raw::sync()].concat()
        };
        let encode_request = |values: &[String; 3]| match protocol {
            Protocol::Simple => raw::query(&self.simple(subject.dialect, values)),
            Protocol::Prepared => run("point", values),
            Protocol::Unnamed => [parse(""), run("", values)].concat(),
        };
        let before = match protocol {
            Protocol::Prepared => [parse("point"), raw::sync()].concat(),
            Protocol::Simple | Protocol::Unnamed => Vec::new(),
        };
        (before, instances.iter().map(encode_request).collect())
    }
}

/// Queries per second of wall time and per second of CPU time.
#[derive(Clone, Copy)]
struct Rate {
    wall: f64,
    cpu: f64,
}

/// Runs the mode. Returns false if the peer returns different results.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) -> bool {
    let ours = MarigraphServer::start(arguments, &arguments.database_options()).await;
    let our_subject = ours.connect("ours", 1).await;
    load_cpu(arguments, &our_subject).await;
    let peer = Peer::start(arguments, &arguments.database_options()).await;
    let theirs = match &peer {
        Some(peer) => Some(peer.connect(1).await),
        None => None,
    };

    let mut differences = Vec::new();
    if let Some(theirs) = &theirs {
        load_cpu(arguments, theirs).await;
        differences = compare(arguments, &our_subject, theirs).await;
    }

    let mut rows = Vec::new();
    for (query, point) in POINT_QUERIES {
        for (name, protocol) in PROTOCOLS {
            for clients in &arguments.clients {
                let rate = measure_rate(arguments, &our_subject, point, protocol, *clients).await;
                let mut row = vec![query.to_owned(), name.to_owned(), clients.to_string()];
                row.extend([format_count(rate.wall), format_count(rate.cpu)]);
                if let Some(theirs) = &theirs {
                    let peer = measure_rate(arguments, theirs, point, protocol, *clients).await;
                    row.extend([
                        format_count(peer.wall),
                        format_count(peer.cpu),
                        format!("{:.2}", rate.cpu / peer.cpu),
                    ]);
                }
                println!("{}", row.join("  "));
                rows.push(row);
            }
        }
    }

    let mut head = ["query", "protocol", "clients", "ours /s", "ours /CPU s"].map(str::to_owned).to_vec();
    if let Some(theirs) = &theirs {
        head.extend(theirs.column_headings());
    }
    report.table(&head.iter().map(String::as_str).collect::<Vec<_>>(), &rows);
    report_planning_time(arguments, report, &ours, &our_subject).await;
    for difference in &differences {
        report.line(difference);
    }
    differences.is_empty()
}

async fn compare(arguments: &Arguments, our_subject: &BenchSubject, theirs: &BenchSubject) -> Vec<String> {
    let mut differences = Vec::new();
    for (name, point) in POINT_QUERIES {
        for values in point.instances(arguments).iter().take(COMPARED_INSTANCES) {
            let mut answers = Vec::new();
            for subject in [our_subject, theirs] {
                let sql = point.simple(subject.dialect, values);
                let answer = subject.client().simple_query(&sql).await;
                answers.push(QueryResult::from_messages(
                    &answer.unwrap_or_else(|error| panic!("{}: {sql}: {error:?}", subject.name)),
                ));
            }
            assert!(answers[0].len() > 0, "{name}: the query returns rows");
            differences.extend(answers[0].difference(&answers[1], true).map(|what| format!("- {name}: {what}")));
        }
    }
    differences
}

/// Measures the query rate of `clients` connections that each send one query after another for `--seconds`.
async fn measure_rate(
    arguments: &Arguments,
    subject: &BenchSubject,
    point: PointQuery,
    protocol: Protocol,
    clients: usize,
) -> Rate {
    let (before, messages) = point.messages(protocol, subject, &point.instances(arguments));
    let mut wires = Vec::new();
    for _ in 0..clients {
        let mut wire = WireClient::connect(subject.port, subject.database()).await;
        if !before.is_empty() {
            wire.exchange(&before).await;
        }
        // Warm up enough for all caches to be filled.
        for message in messages.iter().take(8) {
            wire.exchange(message).await;
        }
        wires.push(wire);
    }
    let most = Duration::from_secs(arguments.seconds as u64);
    let started = Instant::now();
    let cpu = cpu::seconds(subject.pid);
    let loops = wires.iter_mut().enumerate().map(|(client, wire)| {
        let messages = &messages;
        async move {
            let mut done = 0;
            while started.elapsed() < most {
                let completed = wire.exchange(&messages[(client * 61 + done) % messages.len()]).await;
                assert_eq!(completed, 1, "every query is answered");
                done += 1;
            }
            done
        }
    });
    let done = join_all(loops).await.into_iter().sum::<usize>() as f64;
    let seconds = started.elapsed().as_secs_f64();
    let cpu = cpu::seconds(subject.pid) - cpu;
    Rate { wall: done / seconds, cpu: done / cpu.max(0.01) }
}

/// Reports the time from the arrival of a query until its plan runs, without and with the plan cache.
async fn report_planning_time(
    arguments: &Arguments,
    report: &mut Report,
    ours: &MarigraphServer,
    subject: &BenchSubject,
) {
    let mut rows = Vec::new();
    for (name, point) in POINT_QUERIES {
        let mut row = vec![name.to_owned()];
        for (setting, kind) in [("off", "misses"), ("on", "hits")] {
            subject.run(&format!("SET plan_cache = {setting}")).await;
            let instances = point.instances(arguments);
            for values in instances.iter().take(4) {
                subject.run(&point.simple(Dialect::Marigraph, values)).await;
            }
            let before = read_planning_metrics(ours, kind).await;
            for values in instances.iter().take(PLANNING_SAMPLES) {
                subject.run(&point.simple(Dialect::Marigraph, values)).await;
            }
            let after = read_planning_metrics(ours, kind).await;
            row.push(format!("{:.3}", (after.0 - before.0) / (after.1 - before.1).max(1.0) / 1e3));
        }
        rows.push(row);
    }
    report.line("Mean time to parse and plan, measured by the server, including time spent waiting for a core:\n");
    report.table(&["query", "ms without the plan cache", "ms with a cached plan"], &rows);
}

/// Returns the total planning microseconds and the number of statements, for plan cache `hits` or `misses`.
async fn read_planning_metrics(ours: &MarigraphServer, kind: &str) -> (f64, f64) {
    let name = |suffix: &str| format!("marigraph_plan_cache_{kind}{suffix}");
    (metric(ours, &name("_microseconds_total")).await, metric(ours, &name("_total")).await)
}
