//! Compares a super table with a composite key, and ten rows for each timestamp, with one that has the same columns and
//! a timestamp for each row.

use crate::arguments::Arguments;
use crate::cpu;
use crate::report::{Report, format_count};
use crate::servers::{BenchSubject, DATABASE, MarigraphServer};

/// The name of each table, the constraint of its second column, and its rows for each timestamp.
const TABLES: [(&str, &str, usize); 2] = [("simple", "", 1), ("composite", "COMPOSITE KEY", 10)];
const CHILD_TABLES: usize = 100;
const BATCH_ROWS: usize = 1000;
/// The tables take turns after this many rows, so that a change in the machine's speed affects both.
const TURN_ROWS: usize = 200_000;

const QUERIES: [(&str, &str); 3] = [
    ("sum with a condition", "SELECT sum(price) FROM $table WHERE price > 60"),
    ("scan of two columns", "SELECT sum(price * id) FROM $table"),
    ("averages by table and second", "SELECT tbname, avg(price) FROM $table PARTITION BY tbname INTERVAL(1s)"),
];

pub(crate) async fn run(arguments: &Arguments, report: &mut Report) {
    let server = MarigraphServer::start(arguments, &arguments.database_options()).await;
    let subject = server.connect("Marigraph", 1).await;
    let mut rows = vec![format_row("INSERT and flush", measure_load(&subject, arguments.rows).await)];
    subject.flush_and_compact().await;
    for (name, sql) in QUERIES {
        let mut seconds = [0.0; 2];
        for at in (0..2 * arguments.instances).map(|turn| turn % 2) {
            seconds[at] += measure_cpu(&subject, [sql.replace("$table", TABLES[at].0)]).await;
        }
        rows.push(format_row(name, seconds.map(|total| total / arguments.instances as f64)));
    }
    report.line(&format!("{} rows in each table.\n", format_count(arguments.rows as f64)));
    report.table(&["CPU ms", "simple key", "composite key", "simple / composite"], &rows);
}

async fn measure_load(subject: &BenchSubject, rows: usize) -> [f64; 2] {
    let mut seconds = [0.0; 2];
    for (table, key, _) in TABLES {
        subject.run(&format!("CREATE STABLE {table} (ts TIMESTAMP, id BIGINT {key}, price DOUBLE) TAGS (g INT)")).await;
    }
    for turn in (0..rows).step_by(TURN_ROWS) {
        for (total, (table, _, rows_per_time)) in seconds.iter_mut().zip(TABLES) {
            let insert = |first: usize| format_insert(table, first..rows.min(first + BATCH_ROWS), rows_per_time);
            let inserts = (turn..rows.min(turn + TURN_ROWS)).step_by(BATCH_ROWS).map(insert);
            *total += measure_cpu(subject, inserts.chain([format!("FLUSH DATABASE {DATABASE}")])).await;
        }
    }
    for (table, ..) in TABLES {
        assert_eq!(subject.query_number(&format!("SELECT count(*) FROM {table}")).await as usize, rows);
    }
    seconds
}

fn format_insert(table: &str, ids: std::ops::Range<usize>, rows_per_time: usize) -> String {
    let child = ids.start / BATCH_ROWS % CHILD_TABLES;
    let format_values = |id| format!("({}, {id}, {}.5)", 1_700_000_000_000 + id - id % rows_per_time, id * 7 % 127);
    format!("INSERT INTO {table}{child} USING {table} TAGS (1) VALUES {}", ids.map(format_values).collect::<String>())
}

async fn measure_cpu(subject: &BenchSubject, statements: impl IntoIterator<Item = String>) -> f64 {
    let before = cpu::seconds(subject.pid);
    for sql in statements {
        subject.run(&sql).await;
    }
    cpu::seconds(subject.pid) - before
}

fn format_row(name: &str, [simple, composite]: [f64; 2]) -> Vec<String> {
    vec![
        name.to_owned(),
        format_count(simple * 1e3),
        format_count(composite * 1e3),
        if simple.min(composite) > 0.0 { format!("{:.2}", simple / composite) } else { "too short".to_owned() },
    ]
}
