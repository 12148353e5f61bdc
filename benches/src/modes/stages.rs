//! Measures how large queries divide their CPU time among three and six dnodes, and what they send to the coordinator.
//! Elapsed time would show no gain, because the dnodes share this machine's cores.

use std::time::{Duration, Instant};

use tests::Options;
use tests::fixtures::large_queries::{Exchange, QUERIES, list_statements};

use super::dnodes::{Cluster, count_received_bytes};
use crate::arguments::Arguments;
use crate::report::{Report, format_count};
use crate::results::QueryResult;
use crate::servers::BenchSubject;

const TABLES: usize = 600;
const VGROUPS: usize = 6;
/// The least time for which a query is repeated, for each of `--instances`. CPU time is counted in steps of 10 ms.
const RUN_TIME: Duration = Duration::from_millis(200);

/// What one query costs on a cluster.
struct Cost {
    /// The CPU milliseconds of each dnode. The first is the coordinator.
    by_dnode: Vec<f64>,
    received_bytes: u64,
    answer: QueryResult,
}

impl Cost {
    fn total(&self) -> f64 {
        self.by_dnode.iter().sum()
    }

    fn busiest(&self) -> f64 {
        self.by_dnode.iter().copied().fold(0.0, f64::max)
    }
}

/// Returns false if a cluster's answers differ from those of a single server.
pub(super) async fn run(arguments: &Arguments, report: &mut Report) -> bool {
    let single = measure_cluster(arguments, 1).await;
    let mut agree = true;
    for dnodes in [3, 6] {
        let mut rows = Vec::new();
        for (((name, exchange, _), [alone, _]), [staged, gathered]) in
            QUERIES.iter().zip(&single).zip(measure_cluster(arguments, dnodes).await)
        {
            if let Some(difference) =
                [&staged, &gathered].iter().find_map(|timing| timing.answer.difference(&alone.answer, true))
            {
                report.line(&format!("**{name} differs from a single server**: {difference}\n"));
                agree = false;
            }
            rows.push(vec![
                format!("{name}{}", if *exchange == Exchange::Shuffle { " (shuffle)" } else { "" }),
                format!("{:.0}", alone.total()),
                format!("{:.0} %", 100.0 * staged.by_dnode[0] / staged.total()),
                format!("{:.0} %", 100.0 * gathered.by_dnode[0] / gathered.total()),
                format!("{:.2}", staged.busiest() / alone.total()),
                format!("{:.2}", staged.total() / gathered.total()),
                format_count(staged.received_bytes as f64),
                format_count(gathered.received_bytes as f64),
            ]);
        }
        let rows_in_all = format_count(arguments.rows as f64);
        report.line(&format!("Large queries of {rows_in_all} rows on {dnodes} dnodes, with stages and without:\n"));
        let cpu = ["single server, CPU ms", "coordinator's share", "without", "busiest / single", "cluster / without"];
        report.table(&[&["query"], &cpu[..], &["bytes to the coordinator", "without"]].concat(), &rows);
    }
    agree
}

/// Returns the cost of each query with stages and without them.
async fn measure_cluster(arguments: &Arguments, dnodes: usize) -> Vec<[Cost; 2]> {
    let cluster = Cluster::start(arguments, dnodes, Options::default).await;
    cluster.create_database(arguments, 1, VGROUPS).await;
    let subject = cluster.connect().await;
    for sql in list_statements(TABLES, arguments.rows) {
        subject.run(&sql).await;
    }
    subject.flush_and_compact().await;
    let mut costs = Vec::new();
    for (_, _, sql) in QUERIES {
        // The default threshold is a third of three million rows. A smaller run keeps that proportion.
        let measure = async |rows_min: usize| {
            subject.run(&format!("SET distributed_rows_min = {rows_min}")).await;
            measure_query(&cluster, &subject, sql, RUN_TIME * arguments.instances as u32).await
        };
        costs.push([measure((arguments.rows / 3).clamp(1, 1_000_000)).await, measure(i32::MAX as usize).await]);
    }
    costs
}

async fn measure_query(cluster: &Cluster, subject: &BenchSubject, sql: &str, time: Duration) -> Cost {
    let query = async || subject.client().simple_query(sql).await.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    let answer = QueryResult::from_messages(&query().await);
    let read_cpu = || cluster.servers.iter().map(|server| crate::cpu::seconds(server.pid())).collect::<Vec<_>>();
    let before = read_cpu();
    let started = Instant::now();
    let mut runs = 0.0;
    while started.elapsed() < time {
        query().await;
        runs += 1.0;
    }
    let by_dnode = read_cpu().iter().zip(before).map(|(after, before)| (after - before) * 1e3 / runs).collect();
    Cost {
        by_dnode,
        received_bytes: if cluster.servers.len() > 1 { count_received_bytes(subject, sql).await } else { 0 },
        answer,
    }
}
