//! Compares each way of writing the query "the latest row of each device" with `last_row`.

use super::history::load_history;
use crate::arguments::Arguments;
use crate::queries::time_query;
use crate::report::Report;
use crate::servers::{BenchSubject, MarigraphServer};

/// The queries take this many turns, so that a change in the machine's speed affects all of them.
const TURNS: usize = 5;

/// The equivalent queries. All of them return the same rows as the first.
const QUERY_VARIANTS: [(&str, &str); 11] = [
    ("last_row", "SELECT device, last_row(ts), last_row(v0) FROM readings PARTITION BY tbname, device"),
    ("DISTINCT ON", "SELECT DISTINCT ON (device) device, ts, v0 FROM readings ORDER BY device, ts DESC"),
    (
        "LATERAL from a plain table",
        "SELECT id, ts, v0 FROM devices LEFT JOIN LATERAL \
         (SELECT * FROM readings WHERE device = id ORDER BY ts DESC LIMIT 1) r ON true",
    ),
    (
        "LATERAL from DISTINCT tags",
        "SELECT d.device, ts, v0 FROM (SELECT DISTINCT device FROM readings) d, LATERAL \
         (SELECT * FROM readings WHERE device = d.device ORDER BY ts DESC LIMIT 1) r",
    ),
    (
        "two scalar subqueries",
        "SELECT id, (SELECT max(ts) FROM readings WHERE device = id), \
         (SELECT v0 FROM readings WHERE device = id ORDER BY ts DESC LIMIT 1) FROM devices",
    ),
    (
        "row_number() = 1",
        "WITH r AS (SELECT *, row_number() OVER (PARTITION BY device ORDER BY ts DESC) n FROM readings) \
         SELECT device, ts, v0 FROM r WHERE n = 1",
    ),
    (
        "QUALIFY rank() = 1",
        "SELECT device, ts, v0 FROM readings QUALIFY rank() OVER (PARTITION BY tbname ORDER BY ts DESC) = 1",
    ),
    (
        "ts = (SELECT max(ts) …)",
        "SELECT device, ts, v0 FROM readings r WHERE ts = (SELECT max(ts) FROM readings WHERE device = r.device)",
    ),
    (
        "(device, ts) IN (…)",
        "SELECT device, ts, v0 FROM readings WHERE (device, ts) IN (SELECT device, max(ts) FROM \
         readings GROUP BY device)",
    ),
    (
        "join with max(ts)",
        "SELECT device, ts, v0 FROM readings \
         JOIN (SELECT device, max(ts) ts FROM readings GROUP BY device) m USING (device, ts)",
    ),
    (
        "NOT EXISTS",
        "SELECT device, ts, v0 FROM readings r WHERE NOT EXISTS (SELECT FROM readings WHERE device = \
         r.device AND ts > r.ts)",
    ),
];

/// Runs the mode. Returns false if a query returns different rows than `last_row`.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) -> bool {
    let mut agrees = true;
    for days in &arguments.steps {
        let server = MarigraphServer::start(arguments, &format!("DURATION 1d {}", arguments.database_options())).await;
        let subject = server.connect(&format!("{days} days"), 1).await;
        load_history(&subject, arguments.hosts, *days).await;
        subject.run("CREATE TABLE devices (id INT PRIMARY KEY)").await;
        subject.run("INSERT INTO devices SELECT DISTINCT device FROM readings").await;
        agrees &= measure(&subject, arguments.instances, report).await;
    }
    agrees
}

async fn measure(subject: &BenchSubject, instances: usize, report: &mut Report) -> bool {
    let mut turns = QUERY_VARIANTS.map(|_| Vec::new());
    for _ in 0..TURNS {
        for ((_, sql), runs) in QUERY_VARIANTS.iter().zip(&mut turns) {
            runs.push(time_query(subject, &vec![(*sql).to_owned(); instances + 1]).await);
        }
    }
    turns.iter_mut().for_each(|runs| runs.sort_by(|one, other| one.median.total_cmp(&other.median)));
    let baseline = &turns[0][TURNS / 2];
    let mut rows = Vec::new();
    let mut agrees = true;
    for ((name, _), runs) in QUERY_VARIANTS.iter().zip(&turns) {
        let median = runs[TURNS / 2].median;
        let difference = runs.iter().find_map(|run| run.first.difference(&baseline.first, false));
        agrees &= difference.is_none();
        let answer = difference.unwrap_or_else(|| "same".to_owned());
        rows.push(vec![(*name).to_owned(), format!("{median:.2}"), format!("{:.1}", median / baseline.median), answer]);
    }
    report.table(&[subject.name.as_str(), "median ms", "times last_row", "answer"], &rows);
    agrees
}
