//! Crosses every type with every construct that compares, chooses, converts or prints values, and compares the rows and
//! the described types with those of PostgreSQL 15.
//!
//! `differences.txt` lists the cases that differ today, and may only shrink. `BLESS=1` removes those that have come to
//! agree, and adds none. `CASE=word` runs all cases that have the word in their label, and prints their differences.

mod cases;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Write as _;

use cases::{Case, build_tables, list_cases};
use tests::postgres::Postgres;
use tests::raw::{self, RawClient};
use tests::{Options, Server};

/// The zone of the sessions, which has an offset and summer time.
const ZONE: &str = "Europe/Berlin";
/// The number of cases that run at once.
const SESSIONS: usize = 2;

/// A server's response to a case.
#[derive(Debug, Default)]
struct Response {
    /// The names of the types of the parameter and the columns.
    types: Vec<String>,
    rows: Vec<String>,
    error: Option<String>,
}

/// A connection that knows the oids of its server's types.
struct Session {
    client: RawClient,
    oids: HashMap<String, u32>,
}

impl Session {
    fn open(port: u16) -> Self {
        let mut client = RawClient::connect(port, "postgres");
        client.query(&format!("SET TIME ZONE '{ZONE}'"));

        let mut oids = HashMap::new();
        for line in client.query("SELECT typname, oid, typarray FROM pg_type WHERE typcategory <> 'A'") {
            if let Some(row) = line.strip_prefix("row ")
                && let [name, oid, array_oid] = row.split('|').collect::<Vec<_>>()[..]
            {
                oids.insert(name.to_owned(), oid.parse().unwrap());
                oids.insert(format!("{name}[]"), array_oid.parse().unwrap());
            }
        }
        oids.retain(|_, oid| *oid != 0);
        Self { client, oids }
    }

    fn run(&mut self, case: &Case) -> Response {
        let declared: Option<Vec<u32>> = case.declared_type.iter().map(|name| self.oids.get(name).copied()).collect();
        let Some(declared) = declared else {
            return Response { error: Some("the catalog lacks the declared type".to_owned()), ..Response::default() };
        };
        let messages = [
            raw::parse("", &case.sql, &declared),
            raw::describe(b'S', ""),
            raw::bind("", "", case.value.as_deref().as_slice()),
            raw::execute("", 0),
            raw::sync(),
        ];

        let mut response = Response::default();
        for line in self.client.exchange(&messages.concat()) {
            assert_ne!(line, "end", "the server has closed the connection at {}", case.sql);
            match line.split_once(' ') {
                Some(("parameters", oids)) => response.types.extend(oids.split_whitespace().map(|oid| self.name(oid))),
                Some(("columns", columns)) => {
                    let oids = columns.split(' ').filter_map(|column| column.rsplit(':').nth(1));
                    response.types.extend(oids.map(|oid| self.name(oid)));
                }
                Some(("row", row)) => response.rows.push(row.to_owned()),
                Some(("error", error)) => response.error = Some(error.to_owned()),
                _ => {}
            }
        }
        response
    }

    /// Returns the name of the type with this oid.
    fn name(&self, oid: &str) -> String {
        let known = self.oids.iter().find(|(_, known)| Ok(**known) == oid.parse());
        known.map_or(oid, |(name, _)| name).to_owned()
    }
}

/// Removes what equal numbers in a row may differ in: the zeros at the end of a fraction, and the sign of zero.
fn normalize_zeros(text: &str) -> String {
    let mut trimmed = String::new();
    for piece in text.split_inclusive(|character: char| !character.is_ascii_digit() && character != '.') {
        let number = piece.trim_end_matches(|character: char| !character.is_ascii_digit() && character != '.');
        let is_fraction = number.matches('.').count() == 1;
        trimmed += if is_fraction { number.trim_end_matches('0').trim_end_matches('.') } else { number };
        trimmed += &piece[number.len()..];
    }
    trimmed.split('|').map(|cell| if cell == "-0" { "0" } else { cell }).collect::<Vec<_>>().join("|")
}

/// Names the worst way in which two responses differ.
fn judge(ours: &Response, theirs: &Response) -> Option<&'static str> {
    let trim_rows = |response: &Response| response.rows.iter().map(|row| normalize_zeros(row)).collect::<Vec<_>>();
    match (&ours.error, &theirs.error) {
        (Some(error), _) if error.starts_with("XX") => Some("internal_error"),
        (Some(_), Some(_)) => None,
        (Some(_), None) => Some("refused"),
        (None, Some(_)) => Some("accepted"),
        _ if trim_rows(ours) != trim_rows(theirs) => Some("other_value"),
        _ if ours.types != theirs.types => Some("other_type"),
        _ => (ours.rows != theirs.rows).then_some("other_zeros"),
    }
}

/// Returns the words that identify a case.
fn label_case(case: &Case) -> String {
    format!("{} {:?} {}", case.construct, case.form, case.types)
}

/// Runs cases on both servers. Returns an entry of the list and a description for each that differs.
fn find_differences(cases: &[&Case], ports: [u16; 2]) -> Vec<(String, String)> {
    let mut sessions = ports.map(Session::open);
    let compare = |case: &&Case| {
        let [ours, theirs] = sessions.each_mut().map(|session| session.run(case));
        let entry = format!("{} {}", judge(&ours, &theirs)?, label_case(case));
        Some((entry, format!("{} {:?}\n  ours: {ours:?}\n  PostgreSQL: {theirs:?}", case.sql, case.value)))
    };
    cases.iter().filter_map(compare).collect()
}

/// Reads the entries of the list. Those that differ only in their types share a line.
fn parse_list(text: &str) -> BTreeSet<String> {
    let lines = text.lines().filter_map(|line| line.split_once(": "));
    lines.flat_map(|(head, types)| types.split(' ').map(move |types| format!("{head} {types}"))).collect()
}

fn format_list(entries: &BTreeSet<String>) -> String {
    let mut lines: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (head, types) in entries.iter().filter_map(|entry| entry.rsplit_once(' ')) {
        lines.entry(head).or_default().push(types);
    }
    let mut text = String::new();
    lines.iter().for_each(|(head, types)| writeln!(text, "{head}: {}", types.join(" ")).unwrap());
    text
}

#[tokio::test]
async fn types_differ_from_postgres_only_as_listed() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &Options::default()).await;
    let postgres = Postgres::start().await;
    let ports = [server.port, postgres.port];
    for port in ports {
        let responses =
            RawClient::connect(port, "postgres").query(&format!("SET TIME ZONE '{ZONE}'; {}", build_tables()));
        assert!(!responses.iter().any(|line| line.starts_with("error")), "{responses:?}");
    }

    let all_cases = list_cases();
    let word = std::env::var("CASE").ok();
    let cases: Vec<&Case> = match &word {
        Some(word) => all_cases.iter().filter(|case| label_case(case).contains(word)).collect(),
        None => tests::sample(&all_cases, 0).collect(),
    };
    let differences: BTreeMap<String, String> = std::thread::scope(|scope| {
        let parts = cases.chunks(cases.len().div_ceil(SESSIONS));
        let sessions: Vec<_> = parts.map(|part| scope.spawn(move || find_differences(part, ports))).collect();
        sessions.into_iter().flat_map(|session| session.join().unwrap()).collect()
    });
    if word.is_some() {
        differences.iter().for_each(|(entry, description)| println!("{entry}: {description}"));
    }

    let path = tests::root().join("tests/extended/type_matrix/differences.txt");
    let mut listed = parse_list(&std::fs::read_to_string(&path).unwrap());
    let labels: BTreeSet<String> = cases.iter().copied().map(label_case).collect();
    let has_run = |entry: &str| entry.split_once(' ').is_some_and(|(_, label)| labels.contains(label));
    let gone: Vec<String> = listed.extract_if(.., |entry| has_run(entry) && !differences.contains_key(entry)).collect();
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(&path, format_list(&listed)).unwrap();
    } else {
        assert!(gone.is_empty(), "these no longer differ, so run this test with BLESS=1: {gone:#?}");
    }

    let unlisted = differences.iter().filter(|(entry, _)| !listed.contains(*entry));
    let report: Vec<String> = unlisted.map(|(entry, description)| format!("{entry}: {description}")).collect();
    assert!(report.is_empty(), "{} of {} cases differ anew:\n{}", report.len(), cases.len(), report.join("\n"));
}

#[test]
fn only_meaningless_zeros_are_normalized() {
    assert_eq!(normalize_zeros("{38.00,0.10}|100|10.0.0.10|-0|-0.50"), "{38,0.1}|100|10.0.0.10|0|-0.5");
}
