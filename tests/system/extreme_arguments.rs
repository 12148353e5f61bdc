//! No argument, however extreme, makes a statement fail with an internal error or ends the server.
//!
//! The statements are a call of each function in `pg_proc`, and the templates in `extreme_arguments.txt`. The arguments
//! are chosen at random, as constants and from columns. Any result or other error is accepted.

use tests::grammar::random_below;
use tests::raw::RawClient;
use tests::{Options, Server, column, scaled};

/// The values of each type, separated by `|`. The table `x` has a column of each type.
const TYPES: [(&str, &str); 14] = [
    ("smallint", "0|1|-1|32767|-32768"),
    ("integer", "0|1|2|-1|-5|64|2147483647|-2147483648"),
    ("bigint", "0|3|-1|4294967296|9223372036854775807|-9223372036854775808"),
    ("double precision", "0|0.5|-1|1e19|1e308|-1e308|5e-324|NaN|Infinity|-Infinity"),
    ("numeric", "0|0.5|-1|99999999999999999999999999999999999999|-0.0000000000000000000001"),
    ("text", "|a|é漢x|%|-1|day|UTC|\\|(|{}|YYYY|%-2147483648s|g|9999999999999999999"),
    ("timestamp with time zone", "2024-03-31 01:00+00|2024-03-01 00:00+00|0001-01-02 00:00+00|9999-12-30 23:59+00"),
    ("timestamp without time zone", "2024-03-31 02:30|0001-01-01|9999-12-31 23:59:59"),
    ("date", "2024-02-29|2024-03-31|0001-01-01|9999-12-31"),
    (
        "interval",
        "0|1 day|-1 day|31 days|1 month|1 month -31 days|178000000 years|-178000000 years|2147483647 days|\
         -2147483648 days|2562047 hours|-2562047 hours|1 microsecond",
    ),
    ("bigint[]", "{}|{1,2,3}|{NULL}|{-9223372036854775808,9223372036854775807}"),
    ("jsonb", "null|[]|{\"a\":[1,2]}|[1,[2]]|1e300"),
    ("bytea", "|\\xff00|abc"),
    ("boolean", "t|f"),
];
/// The values of `{count}`: constants as they are written in LIMIT or in a frame.
const COUNTS: &str = "0|1|1|2|-1|1e1|1.5|NULL|4294967296|9223372036854775807|-9223372036854775808|\
                      18446744073709551615|1e30|'x'|'NaN'::float8";
const ROWS: usize = 40;

/// Lists a template for the call of each function that neither waits nor changes anything.
const CALLS: &str = "SELECT 'SELECT \"' || proname || '\"(' \
        || CASE WHEN pronargs = 0 THEN '' ELSE '{' || replace(oidvectortypes(proargtypes), ', ', '}, {') || '}' END \
        || CASE WHEN prokind = 'w' THEN ') OVER (ORDER BY id)' ELSE ')' END || ' FROM x WHERE {row} LIMIT 3' \
    FROM pg_proc \
    WHERE proname !~ 'sleep|advisory|_backend$|set_config|(in|out|recv|send)$' \
        OR proname IN ('min', 'sin', 'date_bin') \
    ORDER BY 1";

struct Sweep {
    state: u64,
}

impl Sweep {
    fn pick<'a>(&mut self, choices: &'a str) -> &'a str {
        let choices: Vec<_> = choices.split('|').collect();
        choices[random_below(&mut self.state, choices.len())]
    }

    fn constant(&mut self, (name, values): (&str, &str)) -> String {
        match random_below(&mut self.state, 16) {
            0 => format!("NULL::{name}"),
            _ => format!("'{}'::{name}", self.pick(values)),
        }
    }

    /// Returns the text for a placeholder. One that names no known type, such as `anyelement`, gets any type.
    fn expand(&mut self, placeholder: &str, reads_columns: bool) -> String {
        let type_name = match placeholder {
            "count" => return self.pick(COUNTS).to_owned(),
            "row" => return format!("id / 2 = {}", random_below(&mut self.state, ROWS / 2)),
            "anyarray" | "anycompatiblearray" => "bigint[]",
            "anycompatible" | "oid" => "bigint",
            choices if choices.contains('|') => return self.pick(choices).to_owned(),
            name => name,
        };
        let (type_name, reads_columns) =
            type_name.strip_prefix("constant ").map_or((type_name, reads_columns), |name| (name, false));
        let known = TYPES.iter().position(|(name, _)| *name == type_name);
        let at = known.unwrap_or_else(|| random_below(&mut self.state, TYPES.len()));
        if reads_columns && random_below(&mut self.state, 4) != 0 { format!("c{at}") } else { self.constant(TYPES[at]) }
    }

    fn fill(&mut self, template: &str, reads_columns: bool) -> String {
        let parts = template.split(['{', '}']).enumerate();
        parts.map(|(at, part)| if at % 2 == 0 { part.to_owned() } else { self.expand(part, reads_columns) }).collect()
    }

    fn create_tables(&mut self) -> String {
        let columns: Vec<_> = TYPES.iter().enumerate().map(|(at, (name, _))| format!("c{at} {name}")).collect();
        let row = |id| format!("({id}, {})", TYPES.map(|column| self.constant(column)).join(", "));
        format!(
            "SET timezone = 'Europe/Berlin'; CREATE TABLE x (id int, {}); INSERT INTO x VALUES {}; \
             CREATE TABLE s (ts timestamptz, id int, v bigint, odd boolean) WITH (kind = 'series'); \
             INSERT INTO s SELECT now() - id * interval '1 hour', id, c2, id % 2 = 1 FROM x",
            columns.join(", "),
            (0..ROWS).map(row).collect::<Vec<_>>().join(", ")
        )
    }
}

#[tokio::test]
async fn extreme_arguments_cause_no_internal_error() {
    let server = Server::start_temporary(&Options::default().set("memory=256MiB")).await;
    let calls = column(&server.connect("postgres").await, CALLS).await;
    assert!(calls.len() > 400, "only {} functions are listed", calls.len());
    let forms = include_str!("extreme_arguments.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));

    let mut sweep = Sweep { state: 1 };
    let mut client = RawClient::connect(server.port, "postgres");
    for statement in sweep.create_tables().split("; ") {
        let answer = client.query(statement);
        assert!(!answer.iter().any(|line| line.starts_with("error")), "{answer:?}");
    }

    let mut failures = Vec::new();
    for (template, rounds) in calls.iter().map(|call| (call.as_str(), 2)).chain(forms.map(|form| (form, 10))) {
        for round in 0..scaled(rounds) {
            let sql = sweep.fill(template, round % 2 == 0);
            let answer = client.query(&sql);
            assert_ne!(answer.last().unwrap(), "end", "the connection ended in {sql}, after {failures:#?}");
            let failure = answer.iter().find(|line| line.starts_with("error XX000"));
            failures.extend(failure.map(|failure| format!("{sql}: {failure}")));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[tokio::test]
async fn the_copies_of_a_variable_count_against_memory() {
    let server = Server::start_temporary(&Options::default().set("memory=256MiB")).await;
    let mut client = RawClient::connect(server.port, "postgres");
    let mut run_block = |uses: usize| {
        let lengths = vec!["length(v)"; uses].join(", ");
        let body = format!("FOR v IN SELECT repeat('x', 1000000) LOOP PERFORM {lengths}; END LOOP");
        client.query(&format!("DO $$ DECLARE v text; BEGIN {body}; END $$"))
    };
    assert_eq!(run_block(2)[0], "complete DO");
    let answer = run_block(100);
    assert!(answer[0].starts_with("error 53200"), "{answer:?}");
}
