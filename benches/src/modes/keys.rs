//! Measures lookups by key and inserts into a plain table with a key, in a small and a large table, next to PostgreSQL.

use std::time::Instant;

use crate::arguments::Arguments;
use crate::report::{Report, format_count};
use crate::servers::{BenchSubject, MarigraphServer, Peer};

/// The size of the large table relative to the small one.
const SIZE_RATIO: usize = 100;
/// The number of lookups for each of `--instances`.
const LOOKUPS: usize = 20;
/// The number of rows in one INSERT.
const BATCH_ROWS: usize = 1000;

const STEPS: [&str; 3] = ["lookup", "lookup after updates", "INSERT of 1,000 rows"];
/// The type of each key, with a function that gives the key of the n-th row. Text keys are not in the order of the
/// rows.
const KEYS: [(&str, KeyFormat); 2] = [
    ("bigint", |row| row.to_string()),
    ("text", |row| format!("device-{:08x}", (row as u32).wrapping_mul(0x9e37_79b1))),
];

type KeyFormat = fn(usize) -> String;

/// Runs the mode. It panics if a lookup returns a wrong row.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) {
    let server = MarigraphServer::start(arguments, &arguments.database_options()).await;
    let ours = server.connect("ours", 1).await;
    let peer = Peer::start(arguments, &arguments.database_options()).await;
    let sizes = [arguments.rows.div_ceil(SIZE_RATIO), arguments.rows];
    let mut rows = Vec::new();
    for key in KEYS {
        let small = measure(&ours, key, sizes[0], arguments.instances).await;
        let large = measure(&ours, key, sizes[1], arguments.instances).await;
        let theirs = match &peer {
            Some(peer) => Some(measure(&peer.connect(1).await, key, sizes[1], arguments.instances).await),
            None => None,
        };
        for (index, step) in STEPS.iter().enumerate() {
            let mut figures = vec![small[index], large[index], large[index] / small[index]];
            figures.extend(theirs.iter().flat_map(|theirs| [theirs[index], large[index] / theirs[index]]));
            let figures = figures.iter().map(|figure| format!("{figure:.2}"));
            rows.push(std::iter::once(format!("{step}, {} key", key.0)).chain(figures).collect::<Vec<_>>());
        }
    }
    let [small, large] = sizes.map(|rows| format!("{} rows", format_count(rows as f64)));
    report.table(&["median ms", &small, &large, "large / small", "peer, large", "ours / peer"][..rows[0].len()], &rows);
}

/// Fills a table with `rows` rows, and returns the median milliseconds of each of the [`STEPS`].
async fn measure(
    subject: &BenchSubject,
    (key_type, key): (&str, KeyFormat),
    rows: usize,
    instances: usize,
) -> [f64; 3] {
    let insert = |from: usize, to: usize| {
        let values: Vec<String> = (from..to).map(|row| format!("('{}', {row}, 0)", key(row))).collect();
        format!("INSERT INTO keyed VALUES {}", values.join(", "))
    };
    subject.run(&format!("CREATE TABLE keyed (id {key_type} PRIMARY KEY, position bigint, changes int)")).await;
    for from in (0..rows).step_by(BATCH_ROWS) {
        subject.run(&insert(from, rows.min(from + BATCH_ROWS))).await;
    }
    subject.flush_and_compact().await;
    // A prime step spreads the rows over the table.
    let chosen: Vec<usize> = (0..instances * LOOKUPS).map(|number| number * 7_368_787 % rows).collect();
    let look_up = async |row: &usize| {
        let found = subject.query_number(&format!("SELECT position FROM keyed WHERE id = '{}'", key(*row))).await;
        assert_eq!(found as usize, *row, "{}", subject.name);
    };
    let before = time_each(&chosen, look_up).await;
    for row in chosen.iter().step_by(2) {
        subject.run(&format!("UPDATE keyed SET changes = changes + 1 WHERE id = '{}'", key(*row))).await;
    }
    let after = time_each(&chosen, look_up).await;
    let batches: Vec<_> =
        (rows..).step_by(BATCH_ROWS).take(instances).map(|from| insert(from, from + BATCH_ROWS)).collect();
    let inserts = time_each(&batches, async |sql| subject.run(sql).await).await;
    subject.run("DROP TABLE keyed").await;
    [before, after, inserts]
}

/// Returns the median milliseconds that `work` takes for one input.
async fn time_each<T>(inputs: &[T], work: impl AsyncFn(&T)) -> f64 {
    let mut times = Vec::new();
    for input in inputs {
        let started = Instant::now();
        work(input).await;
        times.push(started.elapsed());
    }
    times.sort_unstable();
    times[times.len() / 2].as_secs_f64() * 1e3
}
