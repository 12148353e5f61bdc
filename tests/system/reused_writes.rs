//! Tests that writes which reuse their plans behave like those that are planned each time.

use tests::fixtures::site::Site;
use tests::fixtures::statements::run_all;
use tests::grammar::random_below;
use tests::raw::{self, RawClient};

const SCHEMA: &str =
    "CREATE TABLE p (id int PRIMARY KEY, n int CHECK (n <> 13), x numeric(9, 2), t text, at timestamptz);
    CREATE INDEX ON p (n); INSERT INTO p SELECT i, i, i, 't' FROM generate_series(1, 6) i;
    CREATE STABLE m (ts timestamp, v int) TAGS (site int)";

/// Each statement has a key and a value.
const STATEMENTS: [&str; 14] = [
    "UPDATE p SET n = n + $2, at = now() WHERE id = $1 RETURNING n, at = now()",
    "UPDATE p SET x = x * $2 WHERE id = $1",
    "UPDATE p SET t = $2 WHERE n IN ($1, 9)",
    "UPDATE p SET n = (SELECT count(*) FROM p WHERE n > $2) WHERE id = $1",
    "UPDATE p SET id = $2 WHERE id = $1",
    "DELETE FROM p WHERE id = $1 AND n <> $2 RETURNING t",
    "INSERT INTO p VALUES ($1, $2, 1) ON CONFLICT (id) DO UPDATE SET n = 30 / excluded.n WHERE excluded.n <> 0",
    "INSERT INTO p VALUES ($1, $2, 2) ON CONFLICT (id) DO UPDATE SET n = p.n - $2, t = 'u' RETURNING n",
    "SELECT n FROM p WHERE id = $1 AND n <> $2 FOR UPDATE",
    "SELECT count(*), sum(b.x) FROM p a JOIN p b ON b.id = a.n WHERE a.id > $1 AND b.n < $2",
    "INSERT INTO m (tbname, site, ts, v) VALUES ('d' || $1::int, $1, '2026-01-01', $2)",
    "INSERT INTO d0 USING m TAGS (0) VALUES (to_timestamp(1767225600 + $1), $2)",
    "UPDATE m SET v = $2 WHERE site = $1",
    "SELECT count(*), sum(v) FROM m WHERE site <= $1 AND v <> $2",
];
const VALUES: [&str; 12] = ["0", "1", "2", "3", "4", "5", "-1", "13", "1.50", "0.125", "2147483647", "NULL"];
const CONTROL: [&str; 6] =
    ["BEGIN; SAVEPOINT s", "BEGIN; SAVEPOINT s", "SAVEPOINT s", "ROLLBACK TO s", "ROLLBACK", "COMMIT"];
const CONTENTS: &str = "SELECT id, n, x, t FROM p WHERE id > -9 ORDER BY id";

fn generate_messages(seed: &mut u64, number: usize) -> Vec<u8> {
    let key = random_below(seed, 7).to_string();
    let value = VALUES[random_below(seed, VALUES.len())];
    let execution = [raw::bind("", &number.to_string(), &[&key, value]), raw::execute("", 0)].concat();
    match random_below(seed, 8) {
        0 | 1 => raw::query(CONTROL[random_below(seed, CONTROL.len())]),
        2..5 => raw::query(&STATEMENTS[number].replace("$1", &key).replace("$2", value)),
        5 => raw::query(&format!("EXECUTE s{number} ({key}, {value})")),
        more => [execution.repeat(more - 5), raw::sync()].concat(),
    }
}

#[tokio::test]
async fn reused_plans_see_only_the_rows_of_their_execution() {
    let site = Site::new();
    let server = site.start("data", &[]).await;
    let mut sides = ["on", "off"].map(|setting| {
        let [mut writer, mut reader] = [(); 2].map(|()| RawClient::connect(server.port, "postgres"));
        let start = format!("USE d_{setting}; SET plan_cache = {setting}; SET client_min_messages = error");
        run_all(&mut writer, &format!("CREATE DATABASE d_{setting} KEEP 36500; {start}; {SCHEMA}"));
        run_all(&mut reader, &start);
        for (number, sql) in STATEMENTS.iter().enumerate() {
            run_all(&mut writer, &format!("PREPARE s{number} (bigint) AS {sql}"));
            assert_eq!(
                writer.exchange(&[raw::parse(&number.to_string(), sql, &[21]), raw::sync()].concat())[0],
                "parsed"
            );
        }
        (writer, reader)
    });
    let mut seed = 1;
    let mut changes = 0;
    for step in 0..tests::scaled(1700) {
        let messages = generate_messages(&mut seed, step / 6 % STATEMENTS.len());
        let [reused, planned] = sides.each_mut().map(|(writer, reader)| {
            let answers = writer.exchange(&messages);
            if answers.contains(&"ready E".to_owned()) {
                run_all(writer, "ROLLBACK TO s");
            }
            [answers, writer.query(CONTENTS), reader.query(CONTENTS)]
        });
        assert_eq!(reused, planned, "step {step}: {}", messages.escape_ascii());
        changes += usize::from(reused[1] != reused[2]);
    }
    assert!(changes > 0, "no step had uncommitted rows");
}

#[tokio::test]
async fn values_that_do_not_fit_a_column_are_not_cut() {
    let site = Site::new();
    let server = site.start("data", &[]).await;
    let mut client = RawClient::connect(server.port, "postgres");
    run_all(
        &mut client,
        "CREATE TABLE p (id int PRIMARY KEY, r real); INSERT INTO p VALUES (1, 1);
        PREPARE s (bigint, float8) AS UPDATE p SET r = $2 WHERE id = $1; EXECUTE s (1, 2); EXECUTE s (1, 3); \
        EXECUTE s (1, 'inf')",
    );
    assert_eq!(client.query("EXECUTE s (4294967297, 4)")[0], "complete UPDATE 0");
    assert!(client.query("EXECUTE s (1, 1e39)")[0].starts_with("error 22003"));
}
