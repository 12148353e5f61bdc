//! Tests privileges: a matrix of users, grants and statements against PostgreSQL 15, and the moment at which GRANT and
//! REVOKE take effect.

use tests::fixtures::statements::{run_all, run_raw};
use tests::postgres::Postgres;
use tests::raw::{self, RawClient};
use tests::{Options, Server, free_port};

/// Reduces responses to rows, command tags and SQLSTATEs. The rows of EXPLAIN differ between the servers.
fn outcome(responses: Vec<String>) -> Vec<String> {
    let is_plan = responses.iter().any(|line| line == "complete EXPLAIN");
    let reduce = |line: String| match line.split(' ').next()? {
        "error" | "fatal" => Some(line[.."error 42501".len()].to_owned()),
        "row" if is_plan => None,
        "row" | "data" | "complete" | "end" => Some(line),
        _ => None,
    };
    responses.into_iter().filter_map(reduce).collect()
}

/// Runs `privileges.sql`, and returns the user, the statement and the responses of each combination.
fn run_matrix(port: u16, script: &str) -> Vec<(&str, &str, Vec<String>)> {
    let mut clients = Vec::new();
    let mut rolls_back = false;
    let mut results = Vec::new();
    for line in script.lines().filter(|line| !line.is_empty()) {
        if let Some((mode @ ("-- run" | "-- try"), users)) = line.split_once(" as ") {
            clients = users.split(' ').map(|user| (user, RawClient::connect_as(port, user, "postgres"))).collect();
            rolls_back = mode == "-- try";
        } else if !line.starts_with("--") {
            for (user, client) in &mut clients {
                run_all(client, if rolls_back { "BEGIN" } else { "" });
                results.push((*user, line, run_raw(client, line)));
                run_all(client, "ROLLBACK");
            }
        }
    }
    results
}

#[tokio::test]
async fn privileges_match_postgres() {
    let server = Server::start_temporary(&Options::default()).await;
    let postgres = Postgres::start().await;
    let script =
        std::fs::read_to_string(tests::root().join("tests/extended/privileges.sql")).expect("the script exists");
    let mut differences = Vec::new();
    let mut allowed = 0;
    let mut denied = 0;
    for ((user, sql, expected), (_, _, found)) in
        run_matrix(postgres.port, &script).into_iter().zip(run_matrix(server.port, &script))
    {
        let expected = outcome(expected);
        match expected.iter().find(|line| line.starts_with("error")) {
            Some(error) => {
                assert_ne!(user, "root", "PostgreSQL refuses the setup {sql}: {error}");
                denied += usize::from(error == "error 42501");
            }
            None => allowed += usize::from(user != "root"),
        }
        if outcome(found.clone()) != expected {
            differences.push(format!("{user}: {sql}\n  PostgreSQL {expected:?}\n  Marigraph  {found:?}"));
        }
    }
    println!("PostgreSQL allows {allowed} combinations and denies {denied}");
    assert!(differences.is_empty(), "{} differences:\n{}", differences.len(), differences.join("\n"));
    assert!(allowed >= 300 && denied >= 300);
}

#[tokio::test]
async fn revoke_stops_prepared_statements_and_cached_plans() {
    let server = Server::start_temporary(&Options::default()).await;
    let root = &mut RawClient::connect(server.port, "postgres");
    run_all(root, "CREATE USER ann; CREATE USER bob; CREATE ROLE staff NOLOGIN");
    run_all(
        root,
        "CREATE TABLE t (v INT); CREATE TABLE m (ts TIMESTAMP, v INT) WITH (kind = 'series');
         GRANT ALL ON t, m TO staff",
    );
    let bob = &mut RawClient::connect_as(server.port, "bob", "postgres");
    for granted in ["ALL ON t, m", "staff"] {
        for sql in [
            "SELECT sum(v) + 1 FROM t WHERE v = $1",
            "SELECT v FROM m WHERE v > $1",
            "INSERT INTO t VALUES ($1)",
            "INSERT INTO m VALUES (now, $1)",
            "UPDATE t SET v = $1",
            "DELETE FROM t WHERE v = $1",
        ] {
            run_all(root, &format!("GRANT {granted} TO ann"));
            let ann = &mut RawClient::connect_as(server.port, "ann", "postgres");
            ann.exchange(&[raw::parse("p", sql, &[]), raw::sync()].concat());
            let bound = [raw::bind("", "p", &["1"]), raw::execute("", 0), raw::sync()].concat();
            let literal = raw::query(&sql.replace("$1", "1"));
            let forms = [&bound, &raw::query("EXECUTE p(1)"), &literal];
            run_all(ann, "BEGIN");
            for form in forms.into_iter().rev().cycle().take(12) {
                let responses = ann.exchange(form);
                assert_eq!(responses.last().expect("a response"), "ready T", "{sql}: {responses:?}");
            }
            assert_eq!(outcome(bob.exchange(&literal)), ["error 42501"], "another user's plan: {sql}");
            run_all(root, &format!("REVOKE {granted} FROM ann"));
            for form in forms {
                assert_eq!(outcome(ann.exchange(form)), ["error 42501"], "{granted}: {sql}");
                run_all(ann, "ROLLBACK");
            }
        }
    }
}

#[tokio::test]
async fn grant_holds_at_once_on_another_dnode() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let port = free_port();
    let options = Options::default();
    let first = Server::start(&folder.path().join("1"), &options.clone().dnode(port, None)).await;
    let root = &mut RawClient::connect(first.port, "postgres");
    run_all(root, "CREATE USER ann");
    let second = Server::start(&folder.path().join("2"), &options.dnode(free_port(), Some(port))).await;
    let ann = &mut RawClient::connect_as(second.port, "ann", "postgres");
    for number in 0..10 {
        run_all(root, &format!("CREATE TABLE t{number} (v INT)"));
        for (privilege, sql) in [
            ("SELECT", format!("SELECT v FROM t{number}")),
            ("INSERT", format!("INSERT INTO t{number} VALUES (1)")),
            ("DELETE", format!("DELETE FROM t{number}")),
        ] {
            assert_eq!(outcome(ann.query(&sql)), ["error 42501"], "{sql}");
            run_all(root, &format!("GRANT {privilege} ON t{number} TO ann"));
            run_all(ann, &sql);
        }
    }
}

#[tokio::test]
async fn all_on_everything_covers_data_but_no_administration() {
    let server = Server::start_temporary(&Options::default()).await;
    let root = &mut RawClient::connect(server.port, "postgres");
    run_all(
        root,
        "CREATE USER ann; CREATE DATABASE d; USE d; CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (site INT);
         CREATE TABLE t (id SERIAL PRIMARY KEY, v INT); CREATE VIEW w AS SELECT v FROM t; CREATE SEQUENCE q;
         CREATE SCHEMA s",
    );
    let ann = &mut RawClient::connect_as(server.port, "ann", "d");
    let risks = "SELECT name FROM information_schema.ins_risks WHERE risk = 'access'";
    assert_eq!(outcome(ann.query("SELECT * FROM m")), ["error 42501"]);
    assert_eq!(outcome(root.query(risks)), ["complete SELECT 0"]);

    run_all(root, "GRANT ALL ON *.* TO ann; GRANT SELECT ON t TO ann");
    assert_eq!(outcome(root.query(risks)), ["row ann", "complete SELECT 1"]);
    run_all(
        ann,
        "INSERT INTO c USING m TAGS (1) VALUES (now, 1); CREATE TABLE c2 USING m TAGS (2); SELECT * FROM m;
         ALTER TABLE c SET TAG site = 3; ALTER STABLE m ADD COLUMN x INT; DESCRIBE m; SHOW CREATE STABLE m;
         SHOW TABLES; SHOW TAGS FROM c; SHOW CREATE DATABASE d; DELETE FROM c; DROP TABLE c2;
         INSERT INTO t (v) VALUES (1) RETURNING id; COPY t FROM STDIN; COPY t TO STDOUT; UPDATE t SET v = v + 1;
         SELECT * FROM t FOR UPDATE; BEGIN; LOCK t; COMMIT; TRUNCATE t RESTART IDENTITY; CREATE INDEX i ON t (v);
         DROP INDEX i; COMMENT ON TABLE t IS 'text'; CREATE OR REPLACE VIEW w AS SELECT v FROM t WHERE v > 0;
         SELECT * FROM w; SELECT nextval('q'), setval('q', 5); ALTER SEQUENCE q RESTART; CREATE SCHEMA own;
         CREATE TABLE s.r (id INT REFERENCES t);
         DROP SCHEMA s CASCADE; DROP VIEW w; DROP SEQUENCE q; ALTER TABLE t RENAME TO u; DROP TABLE u; DROP STABLE m",
    );
    let maintenance = "FLUSH DATABASE d; TRIM DATABASE d; COMPACT DATABASE d";
    let monitoring = "SHOW DNODES; SHOW USERS";
    let administration = "DROP DATABASE d; ALTER DATABASE d KEEP 100; CREATE DATABASE e; CREATE USER bob; SHOW BACKUPS";
    for sql in [maintenance, monitoring, administration].into_iter().flat_map(|script| script.split(';')) {
        assert_eq!(outcome(ann.query(sql)), ["error 42501"], "{sql}");
    }

    run_all(root, "CREATE TABLE kept (v INT); REVOKE ALL ON *.* FROM ann");
    assert_eq!(outcome(ann.query("SELECT * FROM kept")), ["error 42501"]);
    assert_eq!(outcome(root.query(risks)), ["complete SELECT 0"]);

    run_all(root, "ALTER DATABASE d OWNER TO ann; GRANT pg_monitor TO ann");
    run_all(ann, &format!("{maintenance}; {monitoring}"));
}

#[tokio::test]
async fn rollback_undoes_a_grant_in_the_dialect() {
    let server = Server::start_temporary(&Options::default()).await;
    let root = &mut RawClient::connect(server.port, "postgres");
    run_all(root, "CREATE USER ann; CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (site INT); SET dialect = 'tdengine'");
    let ann = &mut RawClient::connect_as(server.port, "ann", "postgres");
    run_all(root, "BEGIN; GRANT READ ON m TO ann; ROLLBACK");
    assert_eq!(outcome(ann.query("SELECT * FROM m")), ["error 42501"]);
    run_all(root, "BEGIN; GRANT READ ON m TO ann; COMMIT");
    run_all(ann, "SELECT * FROM m");
}

#[tokio::test]
async fn risky_and_ineffective_statements_warn() {
    let server = Server::start_temporary(&Options::default()).await;
    let root = &mut RawClient::connect(server.port, "postgres");
    run_all(root, "CREATE USER ann; CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (site INT)");
    run_all(root, "GRANT READ ON m WITH site = 1 TO ann");
    for (sql, message) in [
        ("GRANT READ ON *.* TO ann", "both a condition on tags and a grant"),
        ("REVOKE READ ON m WITH site = 2 FROM ann", "nothing was revoked"),
    ] {
        assert!(root.query(sql).concat().contains(message), "{sql}");
    }
}
