//! Compares a database whose vgroups are spread over three dnodes with a single dnode that has all the data. Checks
//! that the results are equal, and measures the network traffic and the benefit of pushing work down to each dnode.

use tempfile::TempDir;
use tests::{Options, Server, column, free_port};

use super::suite::load;
use crate::arguments::Arguments;
use crate::data::{Dialect, IngestForm};
use crate::queries::{self, QueryComparison};
use crate::report::{Report, format_count};
use crate::results::is_ordered;
use crate::servers::{BenchSubject, DATABASE, MarigraphServer};
use crate::suites::{DataExtent, suite_queries};

const DNODES: usize = 3;

/// The prefix of the EXPLAIN ANALYZE line that gives the bytes received from other dnodes.
const RECEIVED_PREFIX: &str = "Received From Other Dnodes: ";

/// A cluster of several dnodes on this machine.
pub(super) struct Cluster {
    pub(super) servers: Vec<Server>,
    _folder: TempDir,
}

impl Cluster {
    /// Starts `dnodes` dnodes and waits until all are ready.
    pub(super) async fn start(arguments: &Arguments, dnodes: usize, options: impl Fn() -> Options) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let ports: Vec<u16> = (0..dnodes).map(|_| free_port()).collect();
        let mut servers = Vec::new();
        for (at, port) in ports.iter().enumerate() {
            let options = options().dnode(*port, (at > 0).then_some(ports[0]));
            let options = arguments.settings.iter().fold(options, |options, setting| options.set(setting));
            servers.push(Server::start(&folder.path().join(at.to_string()), &options).await);
        }
        let admin = servers[0].connect("postgres").await;
        let ready = "SELECT count(*) FROM information_schema.ins_dnodes WHERE status = 'ready'";
        while column(&admin, ready).await != [dnodes.to_string()] {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
        Self { servers, _folder: folder }
    }

    /// Creates the benchmark database with the given number of replicas and vgroups.
    pub(super) async fn create_database(&self, arguments: &Arguments, replicas: usize, vgroups: usize) {
        let admin = self.servers[0].connect("postgres").await;
        let options = arguments.database_options();
        let create = format!("CREATE DATABASE {DATABASE} KEEP 36500 REPLICA {replicas} VGROUPS {vgroups} {options}");
        admin.batch_execute(&create).await.unwrap_or_else(|error| panic!("{create}: {error:?}"));
    }

    /// Connects to the first dnode and returns it as a benchmark subject.
    pub(super) async fn connect(&self) -> BenchSubject {
        let first = &self.servers[0];
        let connections = vec![first.connect(DATABASE).await];
        let name = format!("{} dnodes", self.servers.len());
        let dialect = Dialect::Marigraph;
        BenchSubject { name, dialect, connections, port: first.port, pid: first.pid() }
    }
}

/// Runs the mode. Returns false if the cluster's results differ from the single dnode's.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) -> bool {
    compare_suite(arguments, report).await & super::stages::run(arguments, report).await
}

/// Runs the queries of a shape, most of which the vgroups answer by themselves.
async fn compare_suite(arguments: &Arguments, report: &mut Report) -> bool {
    let alone = MarigraphServer::start(arguments, &arguments.database_options()).await;
    let cluster = Cluster::start(arguments, DNODES, Options::default).await;
    cluster.create_database(arguments, 1, arguments.vgroups.next_multiple_of(DNODES)).await;
    let single_dnode = alone.connect("one dnode", 1).await;
    let three_dnodes = cluster.connect().await;
    for subject in [&single_dnode, &three_dnodes] {
        load(arguments, subject, IngestForm::CopyBinary).await;
        subject.flush_and_compact().await;
    }

    let extent = DataExtent { series: arguments.hosts, hours: arguments.hours };
    let mut lines = Vec::new();
    let mut traffic_rows = Vec::new();
    for question in suite_queries(arguments.shape) {
        let texts = question.instances(arguments.instances + 1, extent, Dialect::Marigraph).expect("it is our own SQL");
        let ours = queries::time_query(&single_dnode, &texts).await;
        let spread = queries::time_query(&three_dnodes, &texts).await;
        let gathered = queries::time_query_with_setup(&three_dnodes, "SET distributed = off", &texts).await;
        lines.push(QueryComparison {
            name: question.name,
            ordered: is_ordered(&texts[0]),
            ours,
            peers: vec![Some(spread), Some(gathered)],
        });

        three_dnodes.run("SET distributed = off").await;
        let gathered_bytes = count_received_bytes(&three_dnodes, &texts[0]).await;
        three_dnodes.run("RESET distributed").await;
        let distributed_bytes = count_received_bytes(&three_dnodes, &texts[0]).await;
        let share = format!("{:.2} %", 100.0 * distributed_bytes as f64 / gathered_bytes.max(1) as f64);
        traffic_rows.push(vec![
            question.name.to_owned(),
            format_count(distributed_bytes as f64),
            format_count(gathered_bytes as f64),
            share,
        ]);
    }

    let names = [format!("{DNODES} dnodes"), "distributed = off".to_owned()];
    let are_equal = queries::print(report, &lines, &names);
    report.line(&format!(
        "Bytes that the queried dnode received from the other {}, as EXPLAIN ANALYZE counts them:\n",
        DNODES - 1
    ));
    report.table(&["query", "distributed = on", "off", "share"], &traffic_rows);
    are_equal
}

/// Returns the bytes that other dnodes send for a query.
pub(super) async fn count_received_bytes(subject: &BenchSubject, sql: &str) -> u64 {
    let lines = column(subject.client(), &format!("EXPLAIN ANALYZE {sql}")).await;
    let bytes = lines.iter().find_map(|line| line.strip_prefix(RECEIVED_PREFIX)?.strip_suffix(" bytes")?.parse().ok());
    bytes
        .unwrap_or_else(|| panic!("EXPLAIN ANALYZE does not report the bytes from other dnodes:\n{}", lines.join("\n")))
}
