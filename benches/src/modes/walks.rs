//! Measures row windows, streaming window functions such as DIFF, and joins by time, on many times the server's memory.
//! Our server is pinned to one core. DuckDB has one thread and unlimited memory.

use tests::MemorySampler;

use super::scan::pin_to_core;
use crate::arguments::Arguments;
use crate::data::Dialect;
use crate::load::load_cpu;
use crate::report::{Report, format_count};
use crate::servers::MarigraphServer;
use crate::{embedded, queries};

/// The number of runs of each query. The first is a warm-up.
const RUNS: usize = 2;
const BY_HOST: &str = "WINDOW w AS (PARTITION BY hostname ORDER BY ts ROWS UNBOUNDED PRECEDING)";

/// Returns each query's name and its text in our SQL and in DuckDB's. Every query returns rows with a number `x`.
fn list_queries() -> Vec<(&'static str, [String; 2])> {
    let windows = |clause: &str, numbered: String| {
        [
            format!("SELECT max(usage_user) AS x FROM cpu PARTITION BY tbname {clause}"),
            format!("SELECT max(usage_user) AS x FROM ({numbered}) GROUP BY hostname, n"),
        ]
    };
    let number_windows = |starts_window: &str| {
        format!(
            "SELECT *, sum(b) OVER w AS n FROM (SELECT *, coalesce({starts_window}, false)::int AS b FROM \
             cpu {BY_HOST}) {BY_HOST}"
        )
    };
    let walk = |ours: &str, theirs: &str| {
        [format!("SELECT {ours} AS x FROM cpu PARTITION BY tbname"), format!("SELECT {theirs} AS x FROM cpu {BY_HOST}")]
    };
    let [event, ended] = windows(
        "EVENT_WINDOW START WITH usage_user >= 0 END WITH usage_user = 50",
        number_windows("lag(usage_user) OVER w = 50"),
    );
    let join = |join: &str, key: &str, more: &str| {
        format!("SELECT a.usage_user - b.usage_system AS x FROM cpu a {join} cpu b ON a.{key} = b.{key} {more}")
    };
    // A range join would compare all rows of a host with each other.
    let frame = "SELECT usage_user - unnest(near) AS x FROM (SELECT usage_user, list(usage_system) OVER (PARTITION \
                 BY hostname ORDER BY ts RANGE BETWEEN INTERVAL 10 SECONDS PRECEDING AND INTERVAL 10 SECONDS \
                 FOLLOWING) AS near FROM cpu)";

    vec![
        ("SESSION", windows("SESSION(ts, 10s)", number_windows("ts > lag(ts) OVER w + INTERVAL 10 SECONDS"))),
        (
            "STATE_WINDOW",
            windows(
                "STATE_WINDOW(usage_user > 50)",
                number_windows("(usage_user > 50) <> (lag(usage_user) OVER w > 50)"),
            ),
        ),
        ("EVENT_WINDOW", [event, format!("{ended} HAVING bool_or(usage_user = 50)")]),
        (
            "COUNT_WINDOW",
            windows("COUNT_WINDOW(100)", format!("SELECT *, (row_number() OVER w - 1) // 100 AS n FROM cpu {BY_HOST}")),
        ),
        ("DIFF", walk("diff(usage_user)", "usage_user - lag(usage_user) OVER w")),
        ("CSUM", walk("csum(usage_user)", "sum(usage_user) OVER w")),
        ("ASOF JOIN", ["tbname", "hostname"].map(|key| join("ASOF LEFT JOIN", key, "AND a.ts > b.ts"))),
        ("WINDOW JOIN", [join("LEFT WINDOW JOIN", "tbname", "WINDOW_OFFSET(-10s, 10s)"), frame.to_owned()]),
    ]
}

fn checksum_queries(rows: &str) -> Vec<String> {
    vec![format!("SELECT count(*), sum(x) FROM ({rows}) q"); RUNS]
}

/// Runs the mode. Returns false if DuckDB returns different results.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) -> bool {
    let ours =
        MarigraphServer::start_with(arguments, &arguments.database_options(), &["memory=256MiB".to_owned()]).await;
    let subject = ours.connect("ours", 1).await;
    load_cpu(arguments, &subject).await;
    let cores = if pin_to_core(subject.pid) { "one core" } else { "all cores" };

    let questions = list_queries();
    let texts = |dialect| {
        questions
            .iter()
            .filter(|_| dialect == Dialect::DuckDb)
            .map(|(name, sql)| (*name, checksum_queries(&sql[1])))
            .collect()
    };
    let peers = if arguments.embedded { embedded::time_queries(texts, 1, arguments, report).await } else { Vec::new() };

    let row_count = (arguments.hosts * arguments.ticks()) as f64;
    let watch = MemorySampler::start(subject.pid);
    let mut rows = Vec::new();
    let mut are_equal = true;
    for (name, sql) in &questions {
        let our_timing = queries::time_query(&subject, &checksum_queries(&sql[0])).await;
        let peer = peers.first().and_then(|(_, runs)| runs.get(*name));
        if let Some(difference) = peer.and_then(|peer| our_timing.first.difference(&peer.first, true)) {
            report.line(&format!("- {name}: DuckDB returns a different result: {difference}"));
            are_equal = false;
        }
        let beside = peer.map(|peer| {
            [format_count(row_count * 1e3 / peer.median), format!("{:.1}", peer.median / our_timing.median)]
        });
        let mut row = vec![
            (*name).to_owned(),
            format_count(row_count * 1e3 / our_timing.median),
            (watch.take_peak() >> 20).to_string(),
        ];
        row.extend(beside.unwrap_or_else(|| ["–"; 2].map(str::to_owned)));
        rows.push(row);
    }

    report.line(&format!("{} rows; our server on {cores} with 256 MiB.\n", format_count(row_count)));
    report.table(&["rows per second", "ours", "peak memory, MiB", "DuckDB", "ratio"], &rows);
    are_equal
}
