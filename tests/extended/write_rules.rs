//! Compares constraints, ON CONFLICT, MERGE, WITH that writes and locking clauses with PostgreSQL 15, in one session.

use tokio_postgres::types::ToSql;

use crate::returning::Comparison;
use crate::uncommitted_rows::Random;

const SCHEMA: &str = "
    CREATE TABLE site (id int PRIMARY KEY, code text UNIQUE);
    CREATE TABLE device (id int PRIMARY KEY, site bigint REFERENCES site ON DELETE CASCADE ON UPDATE CASCADE,
        load int CHECK (load >= 0));
    CREATE TABLE note (id int UNIQUE DEFERRABLE, device int REFERENCES device DEFERRABLE INITIALLY DEFERRED,
        code text REFERENCES site (code) ON DELETE SET NULL ON UPDATE SET NULL)";

#[tokio::test]
async fn statements_match_postgres() {
    let comparison = Comparison::start(SCHEMA).await;
    let mut differences = Vec::new();
    let script =
        std::fs::read_to_string(tests::root().join("tests/extended/write_rules.sql")).expect("the script exists");
    for statement in script.lines().filter(|line| !line.starts_with("--")) {
        differences.extend(comparison.difference(statement).await);
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

fn random_statement(random: &mut Random) -> String {
    let a = random.below(5);
    let b = random.below(5);
    let c = random.below(5);
    match random.below(26) {
        0..3 => format!("INSERT INTO site VALUES ({a}, '{b}') ON CONFLICT DO NOTHING"),
        3 => format!("INSERT INTO site VALUES ({a}, '{b}') ON CONFLICT (code) DO UPDATE SET id = excluded.id"),
        4 | 5 => format!("INSERT INTO device VALUES ({a}, {b}, {c})"),
        6 => format!("INSERT INTO device AS d VALUES ({a}, {b}, 3) ON CONFLICT (id) DO UPDATE SET load = d.load - {c}"),
        7 | 8 => format!("INSERT INTO note SELECT {a}, {b}, code FROM site WHERE id = {c}"),
        9 => format!("UPDATE site SET code = '{b}' WHERE id = {a}"),
        10 => format!("UPDATE device SET id = {b} WHERE id = {a} RETURNING *"),
        11 => "UPDATE note SET id = 4 - id".to_owned(),
        12 => format!("DELETE FROM site WHERE code = '{a}' RETURNING id"),
        13 => format!("DELETE FROM device WHERE site = {a}"),
        14 => if a == 0 { "DELETE FROM note" } else { "SET CONSTRAINTS ALL IMMEDIATE" }.to_owned(),
        15 => format!(
            "MERGE INTO device d USING site s ON d.id = s.id WHEN MATCHED AND load = {a} THEN DELETE
             WHEN MATCHED THEN UPDATE SET load = {b} WHEN NOT MATCHED THEN INSERT VALUES (id, id, {c})"
        ),
        16 => format!(
            "WITH n AS (DELETE FROM note WHERE id = {a} RETURNING *) DELETE FROM device d USING n WHERE d.id = n.device"
        ),
        17 | 18 => "BEGIN; SAVEPOINT s".to_owned(),
        19..22 => "ROLLBACK TO s".to_owned(),
        22 | 23 => "COMMIT".to_owned(),
        _ => "SELECT * FROM site; SELECT * FROM device FOR UPDATE; SELECT * FROM note".to_owned(),
    }
}

/// The variable `STATEMENTS` makes the history longer.
#[tokio::test]
async fn seeded_history_matches_postgres() {
    let comparison = Comparison::start(SCHEMA).await;
    let mut random = Random(2);
    for step in 0..std::env::var("STATEMENTS").map_or(tests::scaled(2000), |count| count.parse().expect("a number")) {
        assert_eq!(comparison.difference(&random_statement(&mut random)).await, None, "step {step}");
    }
}

#[tokio::test]
async fn parameters_match_postgres() {
    let comparison = Comparison::start(SCHEMA).await;
    for sql in [
        "INSERT INTO device (id) VALUES ($1) ON CONFLICT (id) DO UPDATE SET load = $2 RETURNING load",
        "INSERT INTO device AS d (id) VALUES ($2) ON CONFLICT (id) DO UPDATE SET load = d.load + $1 RETURNING load",
        "SELECT load FROM device WHERE id = $1 AND load > $2 FOR UPDATE",
        "WITH u AS (UPDATE device SET load = $2 RETURNING load) SELECT max(load) + $1 FROM u",
        "MERGE INTO device USING (SELECT $1::int n) v ON id = n WHEN MATCHED THEN UPDATE SET load = $2",
    ] {
        let mut results = Vec::new();
        for client in &comparison.clients {
            let statement = client.prepare(sql).await.expect(sql);
            let mut values = Vec::<Option<i32>>::new();
            for value in [1, 2, 1] {
                let parameters: [&(dyn ToSql + Sync); 2] = [&value, &value];
                let rows = client.query(&statement, &parameters).await.expect(sql);
                values.extend(rows.iter().map(|row| row.get::<_, Option<i32>>(0)));
            }
            results.push((statement.params().to_vec(), values));
        }
        assert_eq!(results[0], results[1], "{sql}");
    }
}

/// A transaction joins its small changes when there are many.
#[tokio::test]
async fn long_transaction_matches_postgres() {
    let comparison = Comparison::start(SCHEMA).await;
    let mut random = Random(3);
    for step in 0..600 {
        let id = random.below(12);
        let sql = match (step % 300, random.below(4)) {
            (0, _) => "BEGIN".to_owned(),
            (100, _) => "SAVEPOINT s".to_owned(),
            (200, _) => "ROLLBACK TO s".to_owned(),
            (299, _) => "COMMIT; SELECT * FROM site".to_owned(),
            (_, 0) => format!("DELETE FROM site WHERE id = {id} RETURNING *"),
            _ => format!(
                "INSERT INTO site VALUES ({id}, '{step}') ON CONFLICT (id) DO UPDATE SET code = site.code || '+'"
            ),
        };
        assert_eq!(comparison.difference(&sql).await, None, "step {step}");
    }
}
