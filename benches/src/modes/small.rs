//! Measures the small statements that applications send all day, with pgbench and one client, next to PostgreSQL.

use std::process::Command;

use tests::postgres::find_program;

use crate::arguments::Arguments;
use crate::data::Dialect;
use crate::report::{Report, format_count};
use crate::servers::{BenchSubject, DATABASE, MarigraphServer, Peer};

/// The number of runs of each statement. The servers take turns, and the median counts.
const TURNS: usize = 3;

const INSERT: &str = "INSERT INTO events VALUES (now(), :row)";
const NEWEST: &str = "SELECT ts, v FROM readings WHERE device = :device ORDER BY ts DESC LIMIT 1";
const NEWEST_BY_EXPRESSION: &str =
    "SELECT ts, v FROM readings WHERE device = abs(:device::int) ORDER BY ts DESC LIMIT 1";
const LOOKUP: &str = "SELECT name, balance FROM accounts WHERE id = :row";

/// The name, pgbench's query mode, whether each commit is synced, and the text of each statement.
const STATEMENTS: [(&str, &str, bool, &str); 8] = [
    ("SELECT 1", "simple", false, "SELECT 1"),
    ("newest row by tag", "prepared", false, NEWEST),
    ("newest row by tag", "simple", false, NEWEST),
    ("newest row by an expression", "prepared", false, NEWEST_BY_EXPRESSION),
    ("lookup by primary key", "prepared", false, LOOKUP),
    ("lookup by primary key", "simple", false, LOOKUP),
    ("INSERT, no sync", "prepared", false, INSERT),
    ("INSERT, each synced", "prepared", true, INSERT),
];

/// The number of statements in one pipeline.
const BATCH_STATEMENTS: usize = 200;
/// The name and the text of each statement that is sent in batches.
const BATCHES: [(&str, &str); 5] = [
    ("tags", "INSERT INTO readings (tbname, device, ts, v) VALUES ('d1', 1, to_timestamp(:second::float8), :row)"),
    ("casts", "INSERT INTO events VALUES (timestamptz 'epoch' + :second::int * interval '1 s', :row::int)"),
    ("a function", "INSERT INTO events VALUES (to_timestamp(:second::float8), :row)"),
    ("RETURNING", "INSERT INTO events VALUES (to_timestamp(:second::float8), :row) RETURNING ts"),
    ("a SERIAL key and RETURNING", "INSERT INTO orders (v) VALUES (:row) RETURNING id"),
];

/// The name and the text of each statement that changes a row by its key.
const CHANGES: [(&str, &str); 3] = [
    ("UPDATE", "UPDATE accounts SET balance = balance + 1 WHERE id = :row"),
    (
        "upsert",
        "INSERT INTO accounts VALUES (:row, 'new', 1) ON CONFLICT (id) DO UPDATE SET balance = \
         accounts.balance + excluded.balance",
    ),
    ("DELETE", "DELETE FROM accounts WHERE id = :row"),
];

/// Runs the mode. It panics if a statement fails or returns a wrong row.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) {
    let options = arguments.database_options();
    let server = MarigraphServer::start(arguments, &options).await;
    let peers = Peer::start_all(arguments, &options).await;
    let mut subjects = vec![server.connect("ours", 1).await];
    for peer in &peers {
        subjects.push(peer.connect(1).await);
    }
    for subject in &subjects {
        load_tables(subject, arguments).await;
    }

    // The engines take turns, and each reports the median of its turns.
    let mut rows = Vec::new();
    for (name, mode, is_synced, sql) in STATEMENTS {
        let mut rates = vec![[0.0; TURNS]; subjects.len()];
        for turn in 0..TURNS {
            for (subject, rates) in subjects.iter().zip(&mut rates) {
                set_durability(subject, is_synced).await;
                rates[turn] = run_pgbench(subject, mode, sql, arguments);
            }
        }
        rates.iter_mut().for_each(|rates| rates.sort_by(f64::total_cmp));
        let medians: Vec<f64> = rates.iter().map(|rates| rates[TURNS / 2]).collect();
        rows.push(format_rates(&format!("{name}, {mode}"), &medians));
    }

    let mut head = vec!["statements per second", "ours"];
    head.extend(subjects[1..].iter().flat_map(|peer| [peer.name.as_str(), "ours / peer"]));
    report.table(&head, &rows);

    head[0] = "batched INSERTs per CPU second, with";
    for subject in &subjects {
        set_durability(subject, false).await;
    }
    report.table(
        &head,
        &BATCHES.map(|(name, sql)| {
            format_rates(
                name,
                &subjects.iter().map(|subject| measure_batches(subject, sql, arguments)).collect::<Vec<_>>(),
            )
        }),
    );

    head[0] = "statements per CPU second";
    report.table(&head, &measure_changes(&subjects, arguments).await);
}

async fn measure_changes(subjects: &[BenchSubject], arguments: &Arguments) -> Vec<Vec<String>> {
    let compare = |name: &str, measure: &dyn Fn(&BenchSubject) -> f64| {
        format_rates(name, &subjects.iter().map(measure).collect::<Vec<_>>())
    };
    let mut rows = vec![compare("INSERT", &|subject| measure_cpu_rate(subject, INSERT, arguments))];
    for (name, sql) in CHANGES {
        let each = format!("\\set row random(0, {} - 1)\n{sql}", arguments.rows);
        rows.push(compare(name, &|subject| measure_cpu_rate(subject, sql, arguments)));
        rows.push(compare(&format!("{name}, batched"), &|subject| measure_batches(subject, &each, arguments)));
    }
    for subject in subjects {
        subject.run("CREATE TABLE status AS SELECT id, 0 AS n FROM generate_series(1, 100) AS g (id)").await;
        for _ in 0..1000 {
            subject.run("UPDATE status SET n = n + 1").await;
        }
    }
    rows.push(compare("reading 100 rows after 1,000 updates", &|subject| {
        measure_cpu_rate(subject, "SELECT * FROM status", arguments)
    }));
    rows
}

fn format_rates(name: &str, rates: &[f64]) -> Vec<String> {
    let peers = rates[1..].iter().flat_map(|theirs| [format_count(*theirs), format!("{:.2}", rates[0] / theirs)]);
    [name.to_owned(), format_count(rates[0])].into_iter().chain(peers).collect()
}

/// Returns the statements per second of the server's CPU time.
fn measure_batches(subject: &BenchSubject, sql: &str, arguments: &Arguments) -> f64 {
    let statements = format!("\\set second :second + 1\n{sql};\n").repeat(BATCH_STATEMENTS);
    let script = format!("\\set second 1790000000 + :row\n\\startpipeline\n{statements}\\endpipeline");
    measure_cpu_rate(subject, &script, arguments) * BATCH_STATEMENTS as f64
}

fn measure_cpu_rate(subject: &BenchSubject, script: &str, arguments: &Arguments) -> f64 {
    let before = crate::cpu::seconds(subject.pid);
    run_pgbench(subject, "prepared", script, arguments) * arguments.seconds as f64
        / (crate::cpu::seconds(subject.pid) - before)
}

async fn load_tables(subject: &BenchSubject, arguments: &Arguments) {
    let devices = arguments.hosts;
    let rows = arguments.rows;
    let (readings, events) = match subject.dialect {
        Dialect::Marigraph => (
            "CREATE STABLE readings (ts timestamp, v int) TAGS (device int)",
            "CREATE TABLE events (ts timestamp, v int) WITH (kind = 'series')",
        ),
        _ => (
            "CREATE TABLE readings (tbname text, ts timestamptz, v int, device int); CREATE INDEX ON \
             readings (device, ts)",
            "CREATE TABLE events (ts timestamptz, v int); CREATE INDEX ON events (ts)",
        ),
    };
    let numbers = format!("generate_series(0, {rows} - 1) AS g (n)");
    let reading = format!("'d' || n % {devices}, to_timestamp(1451606400 + n / {devices} * 10), n, n % {devices}");
    for sql in [
        readings,
        events,
        "CREATE TABLE orders (id serial PRIMARY KEY, v int)",
        "CREATE TABLE accounts (id int PRIMARY KEY, name text, balance bigint)",
        &format!("INSERT INTO readings (tbname, ts, v, device) SELECT {reading} FROM {numbers}"),
        &format!("INSERT INTO accounts SELECT n, 'account ' || n, n * 7 FROM {numbers} ORDER BY n"),
    ] {
        subject.run(sql).await;
    }
    subject.flush_and_compact().await;
    let newest = subject.query_number(&NEWEST.replace("ts, v", "v").replace(":device", "0")).await;
    let balance = subject.query_number(&LOOKUP.replace("name, ", "").replace(":row", "1")).await;
    assert_eq!((newest as usize, balance), ((rows - 1) / devices * devices, 7.0), "{}", subject.name);
}

async fn set_durability(subject: &BenchSubject, is_synced: bool) {
    let sql = match (subject.dialect, is_synced) {
        (Dialect::Marigraph, true) => format!("ALTER DATABASE {DATABASE} WAL_LEVEL 2 WAL_FSYNC_PERIOD 0"),
        (Dialect::Marigraph, false) => format!("ALTER DATABASE {DATABASE} WAL_LEVEL 1"),
        _ => format!("ALTER DATABASE postgres SET synchronous_commit = {is_synced}"),
    };
    subject.run(&sql).await;
}

/// Returns the statements per second.
fn run_pgbench(subject: &BenchSubject, mode: &str, sql: &str, arguments: &Arguments) -> f64 {
    let script = tempfile::NamedTempFile::new().expect("a temporary file can be made");
    let devices = arguments.hosts;
    let rows = arguments.rows;
    let text = format!("\\set device random(0, {devices} - 1)\n\\set row random(0, {rows} - 1)\n{sql}\n");
    std::fs::write(&script, text).expect("the script can be written");
    let mut pgbench = Command::new(find_program("pgbench"));
    pgbench.args(["-n", "-h", "127.0.0.1", "-U", "root", "-p", &subject.port.to_string(), "-M", mode]);
    pgbench.args(["-T", &arguments.seconds.to_string(), "-f"]).arg(script.path()).arg(subject.database());
    let output = pgbench.output().expect("pgbench can be run");
    assert!(output.status.success(), "{}: {sql}: {}", subject.name, String::from_utf8_lossy(&output.stderr));
    let summary = String::from_utf8_lossy(&output.stdout);
    summary.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok()).expect("a rate")
}
