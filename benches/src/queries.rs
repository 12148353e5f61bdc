//! Times of queries: the median of several instances, each with hosts and times of its own, after one that warms up.
//!
//! The answer of the one that warms up is kept and compared value by value; of the others, rows and the sum of all numbers.

use std::time::Instant;

use crate::answers::{Answer, is_ordered};
use crate::report::Report;
use crate::servers::Subject;
use crate::suites::{Extent, Question};
use crate::wire::Wire;

/// Times of one query in milliseconds, and what it answered.
pub(crate) struct Run {
    pub(crate) least: f64,
    pub(crate) median: f64,
    /// Rows of all instances but the first, and the sum of all numbers in them.
    pub(crate) rows: usize,
    pub(crate) sum: f64,
    /// Of the first instance.
    pub(crate) first: Answer,
}

/// One row of the table: the query, ours, and each peer's; none where a peer has no words for it.
pub(crate) struct Line {
    pub(crate) name: &'static str,
    pub(crate) ordered: bool,
    pub(crate) ours: Run,
    pub(crate) peers: Vec<Option<Run>>,
}

impl Run {
    /// Of the times of all instances but the first.
    pub(crate) fn new(mut times: Vec<f64>, rows: usize, sum: f64, first: Answer) -> Self {
        times.sort_by(f64::total_cmp);
        Self { least: times[0], median: times[times.len() / 2], rows, sum, first }
    }
}

/// Runs all questions on the servers that speak PostgreSQL's protocol, which take turns with the instances of each.
pub(crate) async fn run(
    questions: &[Question],
    ours: &Subject,
    theirs: Option<&Subject>,
    many: usize,
    extent: Extent,
) -> Vec<Line> {
    let mut lines = Vec::new();
    for question in questions {
        let texts = |subject: &Subject| question.instances(many + 1, extent, subject.dialect);
        let own = texts(ours).unwrap_or_else(|| panic!("{} can be said in our SQL", question.name));
        let ordered = is_ordered(&own[0]);
        let mut run = Asked::begin(ours).await;
        let mut peer = None;
        if let Some(theirs) = theirs
            && let Some(texts) = texts(theirs)
        {
            peer = Some((Asked::begin(theirs).await, texts));
        }
        for (instance, sql) in own.iter().enumerate() {
            // Whoever is asked second finds a processor that is awake.
            let second = instance % 2 == 1;
            if !second {
                run.ask(sql).await;
            }
            if let Some((peer, texts)) = &mut peer {
                peer.ask(&texts[instance]).await;
            }
            if second {
                run.ask(sql).await;
            }
        }
        let peers = theirs.iter().map(|_| peer.take().map(|(peer, _)| peer.end())).collect();
        lines.push(Line { name: question.name, ordered, ours: run.end(), peers });
    }
    lines
}

/// Runs the instances of one query, the first of which warms up.
pub(crate) async fn one(subject: &Subject, texts: &[String]) -> Run {
    one_after(subject, "", texts).await
}

/// The same in a session that has run another statement before.
pub(crate) async fn one_after(subject: &Subject, first_of_all: &str, texts: &[String]) -> Run {
    let mut asked = Asked::begin(subject).await;
    if !first_of_all.is_empty() {
        asked.wire.query(first_of_all).await;
    }
    for sql in texts {
        asked.ask(sql).await;
    }
    asked.end()
}

/// Has the servers take turns with one query, so that a change in the machine's speed affects all of them. Returns the median turn of each.
pub(crate) async fn run_in_turns(subjects: &[Subject], sql: &str, instances: usize, turns: usize) -> Vec<Run> {
    let texts = vec![sql.to_owned(); instances + 1];
    let mut all: Vec<Vec<Run>> = subjects.iter().map(|_| Vec::new()).collect();
    for _ in 0..turns {
        for (subject, runs) in subjects.iter().zip(&mut all) {
            runs.push(one(subject, &texts).await);
        }
    }
    let summarize = |mut runs: Vec<Run>| {
        let medians = runs.iter().map(|run| run.median).collect();
        let first = runs.swap_remove(0);
        Run::new(medians, first.rows, first.sum, first.first)
    };
    all.into_iter().map(summarize).collect()
}

/// The instances of one query that a server has answered so far.
struct Asked {
    wire: Wire,
    times: Vec<f64>,
    rows: usize,
    sum: f64,
    first: Option<Answer>,
}

impl Asked {
    async fn begin(subject: &Subject) -> Self {
        let wire = Wire::connect(subject.port, subject.database()).await;
        Self { wire, times: Vec::new(), rows: 0, sum: 0.0, first: None }
    }

    async fn ask(&mut self, sql: &str) {
        let start = Instant::now();
        let answer = self.wire.query(sql).await;
        let elapsed = start.elapsed().as_secs_f64() * 1e3;
        if self.first.is_none() {
            self.first = Some(Answer::of_rows(answer.rows()));
            return;
        }
        self.times.push(elapsed);
        for row in answer.rows() {
            self.rows += 1;
            self.sum += row.into_iter().flatten().filter_map(|value| value.parse::<f64>().ok()).sum::<f64>();
        }
    }

    fn end(self) -> Run {
        Run::new(self.times, self.rows, self.sum, self.first.unwrap_or_default())
    }
}

/// How much slower a query may be than in another build.
const SLOWER: f64 = 1.05;

/// Names the queries that take longer than the same in another build.
pub(crate) fn slower(report: &mut Report, lines: &[Line]) {
    let ratio = |line: &Line| line.peers.first()?.as_ref().map(|other| line.ours.median / other.median);
    let slower =
        lines.iter().filter_map(|line| ratio(line).filter(|ratio| *ratio > SLOWER).map(|ratio| (line.name, ratio)));
    let slower: Vec<String> = slower.map(|(name, ratio)| format!("{name} {ratio:.2}")).collect();
    report.line(&match slower.as_slice() {
        [] => format!("No query takes more than {SLOWER} times as long.\n"),
        _ => format!("Take longer than {SLOWER} times: {}.\n", slower.join(", ")),
    });
}

/// The table, and every difference between answers. True if there was none.
pub(crate) fn print(report: &mut Report, lines: &[Line], names: &[String]) -> bool {
    let mut head = vec!["query, median ms (least)".to_owned(), "ours".to_owned(), "rows".to_owned()];
    for name in names {
        head.push(name.clone());
        head.push("ratio".to_owned());
    }
    let mut rows = Vec::new();
    let mut differences = Vec::new();
    for line in lines {
        let ours = format!("{:.2} ({:.2})", line.ours.median, line.ours.least);
        let mut row = vec![line.name.to_owned(), ours, line.ours.rows.to_string()];
        for (peer, name) in line.peers.iter().zip(names) {
            let Some(peer) = peer else {
                row.extend(["–".to_owned(), "–".to_owned()]);
                continue;
            };
            row.push(format!("{:.2} ({:.2})", peer.median, peer.least));
            row.push(format!("{:.1}", peer.median / line.ours.median));
            differences
                .extend(difference(line, peer).map(|what| format!("{}: {name} answers otherwise: {what}", line.name)));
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

fn difference(line: &Line, peer: &Run) -> Option<String> {
    if let Some(what) = line.ours.first.difference(&peer.first, line.ordered) {
        return Some(what);
    }
    let near = (line.ours.sum - peer.sum).abs() <= 1e-9 * line.ours.sum.abs().max(1.0);
    let same = near && line.ours.rows == peer.rows;
    (!same)
        .then(|| format!("{} rows with the sum {} and {} with {}", line.ours.rows, line.ours.sum, peer.rows, peer.sum))
}
