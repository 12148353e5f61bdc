//! Tests transactions that change rows that they inserted themselves, while another session inserts rows. The results
//! must match PostgreSQL 15.

use tests::postgres::Postgres;
use tests::{Options, Server, cells, start_connected};
use tokio_postgres::Client;

/// The number of random histories, and of statements in each one's transaction.
const HISTORIES: usize = 60;
const STATEMENTS: usize = 14;

/// A linear congruential generator (Knuth's MMIX), so that a seed always gives the same history.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }
}

/// The session that runs the transaction, and one that inserts rows concurrently.
struct SessionPair {
    inside: Client,
    other: Client,
}

/// Generates one statement of the transaction. The other session's rows have `a` of 1,000 or more.
fn random_statement(random: &mut Random, savepoints: &mut u64) -> String {
    let a = random.below(6);
    let n = random.below(100);
    match random.below(12) {
        0..3 => format!("INSERT INTO t (a, b) VALUES ({a}, 'i{n}'), ({}, NULL)", a + 1),
        3 => format!("INSERT INTO t (a, c) VALUES ({a}, {n})"),
        4 => format!("INSERT INTO t SELECT a + 1, b, {n} FROM t WHERE a < 6"),
        5 => format!("UPDATE t SET b = 'u{n}' WHERE a = {a}"),
        6 => format!("UPDATE t SET c = coalesce(c, 0) + 1 WHERE a % 3 = {}", a % 3),
        7 => format!("UPDATE t SET b = NULL, c = {n} WHERE a = {a} OR b LIKE 'u%'"),
        8 => format!("DELETE FROM t WHERE a = {a}"),
        9 => format!("DELETE FROM t WHERE c > {n}"),
        10 if *savepoints > 0 && n < 50 => format!("ROLLBACK TO s{}", random.below(*savepoints)),
        _ => {
            *savepoints += 1;
            format!("SAVEPOINT s{}", *savepoints - 1)
        }
    }
}

async fn fetch_rows(client: &Client) -> Vec<String> {
    let answer = client.simple_query("SELECT a, b, c FROM t ORDER BY a, b, c").await.expect("answered");
    cells(&answer).map(|row| format!("{:?} {:?} {:?}", row[0], row[1], row[2])).collect()
}

#[tokio::test]
async fn transaction_changes_own_inserts_and_no_others() {
    let server = Server::start_temporary(&Options::default()).await;
    let postgres = Postgres::start().await;
    let ours = SessionPair { inside: server.connect("postgres").await, other: server.connect("postgres").await };
    let theirs = SessionPair { inside: postgres.connect().await, other: postgres.connect().await };
    let both = [&ours, &theirs];
    let mut changed = 0;
    let histories = tests::scaled(HISTORIES);
    for seed in 0..histories as u64 {
        let mut random = Random(seed);
        let mut savepoints = 0;
        let mut history = Vec::new();
        for pair in both {
            let made =
                "DROP TABLE IF EXISTS t; CREATE TABLE t (a int, b text, c int); INSERT INTO t VALUES (1, 'old', 1)";
            pair.inside.batch_execute(made).await.expect("made");
            pair.inside.batch_execute("BEGIN").await.expect("begun");
        }
        for at in 0..STATEMENTS {
            let mut sql = random_statement(&mut random, &mut savepoints);
            if let Some(number) = sql.strip_prefix("ROLLBACK TO s") {
                savepoints = number.parse::<u64>().expect("its number") + 1;
            }
            if random.below(4) == 0 {
                let add = format!("INSERT INTO t VALUES ({}, 'other', {at}), ({}, NULL, 0)", 1000 + at, 2000 + at);
                for pair in both {
                    pair.other.batch_execute(&add).await.expect("added beside");
                }
                history.push(format!("other: {add}"));
            }
            let mut counts = Vec::new();
            for pair in both {
                counts.push(
                    pair.inside.execute(&sql, &[]).await.unwrap_or_else(|error| panic!("{seed}: {sql}: {error:?}")),
                );
            }
            changed += usize::from(!sql.starts_with("INSERT") && counts[0] > 0);
            sql.push_str(&format!(" -- {}", counts[1]));
            history.push(sql);
            let told = history.join("\n  ");
            assert_eq!(counts[0], counts[1], "rows changed in history {seed}:\n  {told}");
            assert_eq!(
                fetch_rows(&ours.inside).await,
                fetch_rows(&theirs.inside).await,
                "inside history {seed}:\n  {told}"
            );
        }
        for pair in both {
            pair.inside.batch_execute("COMMIT").await.expect("committed");
        }
        let told = history.join("\n  ");
        assert_eq!(fetch_rows(&ours.other).await, fetch_rows(&theirs.other).await, "after history {seed}:\n  {told}");
    }
    assert!(changed > histories, "only {changed} changes met rows");
}

#[tokio::test]
async fn implicit_transaction_changes_own_inserts() {
    let (_server, client) = start_connected().await;
    client.batch_execute("CREATE TABLE t (a int, b text, c int)").await.expect("made");
    let message =
        "INSERT INTO t VALUES (1, 'x', 1), (2, 'y', 2); UPDATE t SET b = 'z' WHERE a = 1; DELETE FROM t WHERE a = 2";
    client.batch_execute(message).await.expect("done");
    assert_eq!(fetch_rows(&client).await, [r#"Some("1") Some("z") Some("1")"#]);
}
