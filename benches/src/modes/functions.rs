//! Times the scalar functions and casts of the common types on values that do not repeat, and lists the slow ones.

use std::time::Instant;

use tests::fixtures::statements::query_lines;

use crate::arguments::Arguments;
use crate::report::{Report, format_count};
use crate::servers::{BenchSubject, MarigraphServer};

/// The time for one row from which an expression is listed.
const SLOW_NANOS: f64 = 500.0;

/// The oid and name of each type, its value in row `n`, and a constant.
const TYPES: [(&str, &str, &str, &str); 11] = [
    ("20", "int8", "n * 7919", "3"),
    ("23", "int4", "n", "3"),
    ("25", "text", "n * 31", "'hour'"),
    ("701", "float8", "1 / (n + 1)::float8", "0.5"),
    ("1700", "numeric", "n / 100.0", "1.5"),
    ("1082", "date", "date '1900-01-01' + (n % 100000)::int", "'2026-01-01'"),
    ("1114", "timestamp", "to_timestamp(n * 61)", "'2026-01-01'"),
    ("1184", "timestamptz", "to_timestamp(n * 61)", "'2026-01-01'"),
    ("1186", "interval", "n * interval '1 second'", "'1 hour'"),
    ("17", "bytea", "n::text", "'a'"),
    ("3802", "jsonb", "jsonb_build_object('hour', n)", "'{}'"),
];

/// Functions that have effects, return sets or describe the server are left out.
const SIGNATURES: &str = "SELECT DISTINCT proname, proargtypes::text FROM pg_proc \
    WHERE prokind = 'f' AND provolatile <> 'v' AND NOT proretset AND proname !~ '^(pg_|has_|to_reg)' ORDER BY 1, 2";

/// Runs the mode.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) {
    let server = MarigraphServer::start(arguments, &arguments.database_options()).await;
    let subject = server.connect("ours", 1).await;
    let rows = arguments.rows;
    let columns = TYPES.map(|(_, name, value, _)| format!("({value})::{name} AS a_{name}")).join(", ");
    subject.run(&format!("CREATE TABLE samples AS SELECT {columns} FROM generate_series(1, {rows}) g (n)")).await;
    let casts = TYPES.iter().flat_map(|(_, from, ..)| TYPES.map(|(_, to, ..)| vec![format!("a_{from}::{to}")]));
    let signatures = query_lines(&subject.connections[0], SIGNATURES).await;
    let mut times = Vec::new();
    let mut refused = 0;
    for spellings in casts.chain(signatures.iter().filter_map(|signature| list_calls(signature))) {
        match time_first_valid(&subject, spellings).await {
            Some((expr, seconds)) => times.push((expr, seconds * 1e9 / rows as f64)),
            None => refused += 1,
        }
    }
    times.sort_by(|left, right| right.1.total_cmp(&left.1));
    let median = times[times.len() / 2].1;
    report.line(&format!(
        "{} expressions took a median of {median:.0} ns a row. {refused} refused the samples.\n",
        times.len()
    ));
    let slow = times.into_iter().filter(|(_, nanos)| *nanos >= SLOW_NANOS);
    report.table(
        &["expression", "ns a row"],
        &slow.map(|(expr, nanos)| vec![expr, format_count(nanos)]).collect::<Vec<_>>(),
    );
}

/// Returns the calls in which one of the first two arguments is a column, or `None` if a type has no samples.
fn list_calls(signature: &str) -> Option<Vec<String>> {
    let (function, oids) = signature.split_once('|')?;
    let types: Vec<_> =
        oids.split(' ').map(|oid| TYPES.iter().find(|(type_oid, ..)| *type_oid == oid)).collect::<Option<_>>()?;
    let write_call = |column: usize| {
        let mut args: Vec<_> = types.iter().map(|(_, name, _, constant)| format!("{constant}::{name}")).collect();
        args[column] = format!("a_{}", types[column].1);
        format!("{function}({})", args.join(", "))
    };
    Some((0..types.len().min(2)).map(write_call).collect())
}

/// Returns the first expression that works on all samples, with its time in seconds.
async fn time_first_valid(subject: &BenchSubject, expressions: Vec<String>) -> Option<(String, f64)> {
    for expr in expressions {
        let began = Instant::now();
        if subject.connections[0].simple_query(&format!("SELECT count({expr}) FROM samples")).await.is_ok() {
            return Some((expr, began.elapsed().as_secs_f64()));
        }
    }
    None
}
