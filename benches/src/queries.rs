//! Times queries. The result is the median of several instances, each with different hosts and times, after one warm-up
//! instance.
//!
//! The warm-up result is compared value by value. The others are compared by their row count and the sum of all their
//! numbers.

use std::time::Instant;

use crate::report::Report;
use crate::results::{QueryResult, is_ordered};
use crate::servers::BenchSubject;
use crate::suites::{DataExtent, SuiteQuery};
use crate::wire::WireClient;

/// The timings of one query in milliseconds, and a summary of its results.
pub(crate) struct QueryTiming {
    pub(crate) min: f64,
    pub(crate) median: f64,
    /// The row count of all instances but the first. `sum` is the sum of all numbers in those rows.
    pub(crate) rows: usize,
    pub(crate) sum: f64,
    /// The result of the first instance.
    pub(crate) first: QueryResult,
}

/// One row of the report: a query with our timings and each peer's. A peer has `None` if its dialect cannot express the
/// query.
pub(crate) struct QueryComparison {
    pub(crate) name: &'static str,
    pub(crate) ordered: bool,
    pub(crate) ours: QueryTiming,
    pub(crate) peers: Vec<Option<QueryTiming>>,
}

impl QueryTiming {
    /// Summarizes the timings of all instances but the first.
    pub(crate) fn new(mut times: Vec<f64>, rows: usize, sum: f64, first: QueryResult) -> Self {
        times.sort_by(f64::total_cmp);
        Self { min: times[0], median: times[times.len() / 2], rows, sum, first }
    }
}

/// Runs all queries on the servers that speak PostgreSQL's protocol. The servers take turns with each instance.
pub(crate) async fn run(
    questions: &[SuiteQuery],
    ours: &BenchSubject,
    theirs: Option<&BenchSubject>,
    many: usize,
    extent: DataExtent,
) -> Vec<QueryComparison> {
    let mut lines = Vec::new();
    for question in questions {
        let texts = |subject: &BenchSubject| question.instances(many + 1, extent, subject.dialect);
        let our_texts = texts(ours).unwrap_or_else(|| panic!("{} can be expressed in our SQL", question.name));
        let ordered = is_ordered(&our_texts[0]);
        let mut run = QueryTimer::connect(ours).await;
        let mut peer = None;
        if let Some(theirs) = theirs
            && let Some(texts) = texts(theirs)
        {
            peer = Some((QueryTimer::connect(theirs).await, texts));
        }
        for (instance, sql) in our_texts.iter().enumerate() {
            // Alternate the order, because the second server finds the processor already awake.
            let second = instance % 2 == 1;
            if !second {
                run.time_instance(sql).await;
            }
            if let Some((peer, texts)) = &mut peer {
                peer.time_instance(&texts[instance]).await;
            }
            if second {
                run.time_instance(sql).await;
            }
        }
        let peers = theirs.iter().map(|_| peer.take().map(|(peer, _)| peer.finish())).collect();
        lines.push(QueryComparison { name: question.name, ordered, ours: run.finish(), peers });
    }
    lines
}

/// Runs the instances of one query. The first is a warm-up.
pub(crate) async fn time_query(subject: &BenchSubject, texts: &[String]) -> QueryTiming {
    time_query_with_setup(subject, "", texts).await
}

/// Runs the instances of one query in a session that first runs the statement `first_of_all`.
pub(crate) async fn time_query_with_setup(subject: &BenchSubject, first_of_all: &str, texts: &[String]) -> QueryTiming {
    let mut asked = QueryTimer::connect(subject).await;
    if !first_of_all.is_empty() {
        asked.wire.query(first_of_all).await;
    }
    for sql in texts {
        asked.time_instance(sql).await;
    }
    asked.finish()
}

/// Runs one query on the servers in turns, so that a change in the machine's speed affects all of them. Returns the
/// median turn of each.
pub(crate) async fn run_in_turns(
    subjects: &[BenchSubject],
    sql: &str,
    instances: usize,
    turns: usize,
) -> Vec<QueryTiming> {
    let texts = vec![sql.to_owned(); instances + 1];
    let mut all: Vec<Vec<QueryTiming>> = subjects.iter().map(|_| Vec::new()).collect();
    for _ in 0..turns {
        for (subject, runs) in subjects.iter().zip(&mut all) {
            runs.push(time_query(subject, &texts).await);
        }
    }
    let summarize = |mut runs: Vec<QueryTiming>| {
        let medians = runs.iter().map(|run| run.median).collect();
        let first = runs.swap_remove(0);
        QueryTiming::new(medians, first.rows, first.sum, first.first)
    };
    all.into_iter().map(summarize).collect()
}

/// Collects the timings and results of one query's instances on one server.
struct QueryTimer {
    wire: WireClient,
    times: Vec<f64>,
    rows: usize,
    sum: f64,
    first: Option<QueryResult>,
}

impl QueryTimer {
    async fn connect(subject: &BenchSubject) -> Self {
        let wire = WireClient::connect(subject.port, subject.database()).await;
        Self { wire, times: Vec::new(), rows: 0, sum: 0.0, first: None }
    }

    async fn time_instance(&mut self, sql: &str) {
        let start = Instant::now();
        let answer = self.wire.query(sql).await;
        let elapsed = start.elapsed().as_secs_f64() * 1e3;
        if self.first.is_none() {
            self.first = Some(QueryResult::from_rows(answer.rows()));
            return;
        }
        self.times.push(elapsed);
        for row in answer.rows() {
            self.rows += 1;
            self.sum += row.into_iter().flatten().filter_map(|value| value.parse::<f64>().ok()).sum::<f64>();
        }
    }

    fn finish(self) -> QueryTiming {
        QueryTiming::new(self.times, self.rows, self.sum, self.first.unwrap_or_default())
    }
}

/// The factor by which a query may be slower than in the other build.
const SLOWDOWN_MAX: f64 = 1.05;

/// Reports the queries that are slower than in the other build.
pub(crate) fn report_regressions(report: &mut Report, lines: &[QueryComparison]) {
    let ratio = |line: &QueryComparison| line.peers.first()?.as_ref().map(|other| line.ours.median / other.median);
    let slower = lines
        .iter()
        .filter_map(|line| ratio(line).filter(|ratio| *ratio > SLOWDOWN_MAX).map(|ratio| (line.name, ratio)));
    let slower: Vec<String> = slower.map(|(name, ratio)| format!("{name} {ratio:.2}")).collect();
    report.line(&match slower.as_slice() {
        [] => format!("No query takes more than {SLOWDOWN_MAX} times as long.\n"),
        _ => format!("Queries that take more than {SLOWDOWN_MAX} times as long: {}.\n", slower.join(", ")),
    });
}

/// Prints the table of timings and every difference between results. Returns true if there was no difference.
pub(crate) fn print(report: &mut Report, lines: &[QueryComparison], names: &[String]) -> bool {
    let mut head = vec!["query, median ms (min)".to_owned(), "ours".to_owned(), "rows".to_owned()];
    for name in names {
        head.push(name.clone());
        head.push("ratio".to_owned());
    }
    let mut rows = Vec::new();
    let mut differences = Vec::new();
    for line in lines {
        let ours = format!("{:.2} ({:.2})", line.ours.median, line.ours.min);
        let mut row = vec![line.name.to_owned(), ours, line.ours.rows.to_string()];
        for (peer, name) in line.peers.iter().zip(names) {
            let Some(peer) = peer else {
                row.extend(["–".to_owned(), "–".to_owned()]);
                continue;
            };
            row.push(format!("{:.2} ({:.2})", peer.median, peer.min));
            row.push(format!("{:.1}", peer.median / line.ours.median));
            differences.extend(
                difference(line, peer).map(|what| format!("{}: {name} returns a different result: {what}", line.name)),
            );
        }
        rows.push(row);
    }
    report.table(&head.iter().map(String::as_str).collect::<Vec<_>>(), &rows);
    if names.is_empty() {
        return true;
    }
    if differences.is_empty() {
        report.line("All engines gave the same answers.\n");
    }
    for what in &differences {
        report.line(&format!("- {what}"));
    }
    differences.is_empty()
}

fn difference(line: &QueryComparison, peer: &QueryTiming) -> Option<String> {
    if let Some(what) = line.ours.first.difference(&peer.first, line.ordered) {
        return Some(what);
    }
    let near = (line.ours.sum - peer.sum).abs() <= 1e-9 * line.ours.sum.abs().max(1.0);
    let same = near && line.ours.rows == peer.rows;
    (!same).then(|| {
        format!("{} rows with sum {} versus {} rows with sum {}", line.ours.rows, line.ours.sum, peer.rows, peer.sum)
    })
}
