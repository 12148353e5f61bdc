//! Tests conditions on tags: a tenant learns nothing of other tenants' rows, and cannot change them.
//!
//! The scripts in `tenants/` have one step per line: `user: statement`, optionally followed by ` => ` and the expected
//! rows, command tag or SQLSTATE. A step without an expectation must succeed.

use std::collections::HashMap;
use std::sync::Barrier;

use tests::fixtures::statements::check_script;
use tests::raw::{self, RawClient};
use tests::{Options, Server, ensure, root};

/// A server with the super table `meters`, and one session for each user.
struct TenantServer {
    sessions: HashMap<String, RawClient>,
    server: Server,
}

impl TenantServer {
    async fn start(scripts: &[&str]) -> Self {
        let server = Server::start_temporary(&Options::default()).await;
        RawClient::connect(server.port, "postgres").query("CREATE DATABASE d VGROUPS 2 CACHEMODEL 'both' KEEP 36500");
        let mut started = Self { sessions: HashMap::new(), server };
        for script in scripts {
            started.run_script(script);
        }
        started
    }

    fn session(&mut self, user: &str) -> &mut RawClient {
        self.sessions.entry(user.to_owned()).or_insert_with(|| RawClient::connect_as(self.server.port, user, "d"))
    }

    /// Checks each step of a script, and returns all responses without their timings.
    fn run_script(&mut self, name: &str) -> Vec<String> {
        let script = std::fs::read_to_string(root().join("tests/extended/tenants").join(name)).expect("a script");
        let mut transcript = Vec::new();
        check_script(&script, |step, expected| {
            let (user, sql) = step.split_once(": ").expect("a user");
            let responses = self.session(user).query(sql);
            transcript.extend(responses.iter().map(|response| format!("{sql}: {}", remove_timings(response))));
            let succeeded = !responses.iter().any(|response| response.starts_with("error"));
            let matches = expected.first().map_or(succeeded, |expected| summarize(&responses) == *expected);
            ensure(matches, || format!("{responses:?}"))
        });
        transcript
    }
}

/// Returns the SQLSTATE of an error, or else the rows, or else the command tag.
fn summarize(responses: &[String]) -> String {
    let list = |kind| responses.iter().filter_map(|line| line.strip_prefix(kind)).collect::<Vec<_>>().join(" ");
    let error = list("error ").chars().take(5).collect();
    [error, list("row "), list("complete ")].into_iter().find(|text: &String| !text.is_empty()).unwrap_or_default()
}

fn remove_timings(line: &str) -> String {
    let is_numeric = |next: char| next.is_ascii_digit() || next == '.';
    // The start of a range follows the clock.
    let line = line.split_once("range=[").map_or(line.to_owned(), |(head, rest)| {
        format!("{head}{}", rest.trim_start_matches('-').trim_start_matches(is_numeric))
    });
    let parts = line.split_inclusive(" ms");
    parts.map(|part| part.strip_suffix(" ms").map_or(part, |timed| timed.trim_end_matches(is_numeric))).collect()
}

#[tokio::test]
async fn answers_do_not_depend_on_other_tenants() {
    let mut alone = TenantServer::start(&["setup"]).await;
    let mut shared = TenantServer::start(&["setup", "neighbor"]).await;
    // Later rounds use cached plans, and then flushed rows.
    for round in 0..4 {
        let [expected, actual] = [&mut alone, &mut shared].map(|server| {
            if round == 3 {
                server.session("root").query("FLUSH DATABASE d");
            }
            server.run_script("reads").join("\n")
        });
        tests::clients::assert_same_lines(&actual, &expected);
    }
}

#[tokio::test]
async fn writes_stay_within_the_condition() {
    TenantServer::start(&["setup", "neighbor"]).await.run_script("writes");
}

#[tokio::test]
async fn cached_plans_follow_changes_of_tags_and_grants() {
    TenantServer::start(&["setup", "neighbor"]).await.run_script("changes");
}

#[tokio::test]
async fn conditions_compare_all_types_of_tags() {
    TenantServer::start(&["setup"]).await.run_script("conditions");
}

#[tokio::test]
async fn conditions_are_limited_in_size_and_depth() {
    let mut server = TenantServer::start(&["setup"]).await;
    for (condition, expected) in [
        (format!("site = '{}'", "x".repeat(4096)), "54000"),
        (format!("{}n = 0{}", "n = 1 OR n = 2 AND (".repeat(9), ")".repeat(9)), "54000"),
        (["n = 1"; 100].join(" OR "), "GRANT"),
    ] {
        let responses = server.session("root").query(&format!("GRANT READ ON meters WITH {condition} TO ann"));
        assert_eq!(summarize(&responses), expected);
    }
}

#[tokio::test]
async fn copy_and_prepared_inserts_are_checked() {
    let mut server = TenantServer::start(&["setup", "neighbor"]).await;
    let ann = server.session("ann");
    for (table, site, is_allowed) in [("a1", "a", true), ("a7", "a", true), ("b1", "a", false), ("b7", "b", false)] {
        let copy = raw::query("COPY meters (tbname, site, ts) FROM STDIN");
        let row = raw::message(b'd', format!("{table}\t{site}\t2026-01-01\n").as_bytes());
        let copied = ann.exchange(&[copy, row, raw::message(b'c', &[])].concat());
        assert_eq!(summarize(&copied), if is_allowed { "COPY 1" } else { "42501" }, "{table}");
        let parse = raw::parse("", "INSERT INTO meters (tbname, site, ts) VALUES ($1, $2, $3)", &[]);
        let bind = raw::bind("", "", &[table, site, "2026-01-02"]);
        let inserted = ann.exchange(&[parse, bind, raw::execute("", 0), raw::sync()].concat());
        assert_eq!(summarize(&inserted), if is_allowed { "INSERT 0 1" } else { "42501" }, "{table}");
    }
    assert_eq!(summarize(&server.session("root").query("SELECT count(*) FROM meters WHERE v IS NULL")), "4");
}

#[tokio::test]
async fn only_one_tenant_gets_a_contested_name() {
    let mut server = TenantServer::start(&["setup"]).await;
    let port = server.server.port;
    let barrier = &Barrier::new(2);
    std::thread::scope(|scope| {
        for (user, site, n) in [("ann", "a", 1), ("bob", "b", 2)] {
            let mut client = RawClient::connect_as(port, user, "d");
            scope.spawn(move || {
                for table in 0..50 {
                    barrier.wait();
                    client.query(&format!("INSERT INTO c{table} USING meters TAGS ('{site}', {n}) VALUES (now, {n})"));
                }
            });
        }
    });
    for (filter, rows) in [("v = n", "50"), ("v <> n", "0")] {
        let sql = format!("SELECT count(*) FROM meters WHERE tbname LIKE 'c%' AND {filter}");
        assert_eq!(summarize(&server.session("root").query(&sql)), rows);
    }
}
