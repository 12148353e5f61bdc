//! Tests the catalog and its system tables: while the schema changes, with filters, and with many objects.

use std::cell::Cell;
use std::process::Command;

use tests::fixtures::http::sum_metrics;
use tests::{Options, Server, column};

#[tokio::test]
async fn listing_tables_survives_drop_of_another_database() {
    const DATABASES: usize = 6;
    let server = Server::start_temporary(&Options::default()).await;
    let writer = server.connect("postgres").await;
    let reader = server.connect("postgres").await;
    writer.batch_execute("CREATE TABLE kept (a int)").await.expect("the table is created");
    for number in 0..DATABASES {
        let create = format!(
            "CREATE DATABASE d{number} VGROUPS 1; CREATE STABLE d{number}.s (ts TIMESTAMP, v INT) TAGS (t INT)"
        );
        writer.batch_execute(&create).await.expect("the database is created");
    }
    let is_done = Cell::new(false);
    let drops = async {
        for number in 0..DATABASES {
            writer.batch_execute(&format!("DROP DATABASE d{number}")).await.expect("the database is dropped");
        }
        is_done.set(true);
    };
    let listings = async {
        while !is_done.get() {
            let query = "SELECT db_name FROM information_schema.ins_tables WHERE table_name = 'kept'";
            assert_eq!(column(&reader, query).await, ["postgres"]);
        }
    };
    tokio::join!(listings, drops);
}

/// A scan skips objects by the keys that a condition or a join gives it. It cannot see through `|| ''`.
#[tokio::test]
async fn filters_and_joins_on_keys_lose_no_rows() {
    const KEYS: [(&str, &str); 12] = [
        ("pg_class", "oid"),
        ("pg_class", "relname"),
        ("pg_attrdef", "oid"),
        ("pg_attribute", "attrelid"),
        ("pg_index", "indexrelid"),
        ("pg_constraint", "confrelid"),
        ("pg_description", "objoid"),
        ("pg_indexes", "indexname"),
        ("pg_sequences", "sequencename"),
        ("information_schema.tables", "table_name"),
        ("information_schema.key_column_usage", "constraint_name"),
        ("information_schema.constraint_column_usage", "table_name"),
    ];
    let server = Server::start_temporary(&Options::default()).await;
    let client = server.connect("postgres").await;
    let schema = "CREATE SCHEMA s; CREATE TABLE p (id serial PRIMARY KEY); CREATE TABLE s.p (id serial PRIMARY KEY);
        CREATE TABLE c (id int CONSTRAINT up REFERENCES p CHECK (id > 0)); CREATE INDEX ON c (id);
        CREATE VIEW v AS SELECT * FROM c; CREATE SEQUENCE n; COMMENT ON CONSTRAINT up ON c IS 'the parent'";
    client.batch_execute(schema).await.expect("the schema is created");
    for (table, key) in KEYS {
        // The objects of users have the largest oids and the shortest names.
        let order = if key.ends_with("id") { format!("{key} DESC") } else { format!("length({key}), {key}") };
        let largest = format!("SELECT {key}, count(*) FROM {table} GROUP BY 1 ORDER BY {order} LIMIT 3");
        let keys = column(&client, &largest).await;
        assert!(!keys.is_empty(), "{table}");
        let list = keys.iter().map(|key| format!("'{key}'")).collect::<Vec<_>>().join(", ");
        let counts = format!(
            "SELECT count(*) FROM {table} WHERE {key} || '' IN ({list})
            UNION ALL SELECT count(*) FROM {table} WHERE {key} IN ({list})
            UNION ALL SELECT count(*) FROM ({largest}) k JOIN {table} t USING ({key})"
        );
        let counts = column(&client, &counts).await;
        assert!(counts.iter().all(|count| *count == counts[0]), "{table}.{key} IN ({list}): {counts:?}");
    }
}

#[tokio::test]
async fn work_on_one_object_does_not_grow_with_all_objects() {
    const WORK: [&str; 7] = [
        "CREATE TABLE x (id serial PRIMARY KEY, name text UNIQUE); ALTER TABLE x ADD n int; DROP TABLE x",
        "CREATE INDEX i ON t1 (name); DROP INDEX i",
        "CREATE TEMPORARY TABLE x (id int); DROP TABLE x",
        "CREATE ROLE x$; GRANT SELECT ON t1 TO x$; GRANT r1 TO x$",
        r"\d t2",
        "SELECT column_name FROM information_schema.columns WHERE table_name = 't1'",
        "SELECT attname FROM pg_attribute JOIN pg_class c ON c.oid = attrelid WHERE relname = 't1'",
    ];
    // The allocator's statistics are exact only without its thread caches.
    let server = Server::start_temporary(&Options::default().env("MALLOC_CONF", "tcache:false")).await;
    let client = server.connect("postgres").await;
    let mut runs = 0;
    let mut count_allocations = |script: &str| {
        runs += 1;
        let mut psql = Command::new("psql");
        psql.args(["-X", "-h", "127.0.0.1", "-p", &server.port.to_string(), "-U", "root", "-v", "ON_ERROR_STOP=1"]);
        for statement in script.replace('$', &runs.to_string()).split(';') {
            psql.args(["-c", statement]);
        }
        let [before] = sum_metrics(&server, ["marigraph_allocations_total"]);
        let output = psql.arg("postgres").output().expect("psql can be run");
        assert!(output.status.success(), "{script}: {output:?}");
        sum_metrics(&server, ["marigraph_allocations_total"])[0] - before
    };
    let mut costs = Vec::new();
    for numbers in [1..50, 50..400] {
        for n in numbers {
            let table = format!("CREATE TABLE t{n} (id serial PRIMARY KEY, name text UNIQUE)");
            for sql in [table, format!("CREATE ROLE r{n}"), format!("GRANT SELECT ON t1, t{n} TO r{n}")] {
                client.batch_execute(&sql).await.expect("the object is created");
            }
        }
        // The smaller of two counts leaves out cold caches and background work.
        costs.push(WORK.map(|script| count_allocations(script).min(count_allocations(script))));
    }
    println!("{costs:?}");
    for (at, script) in WORK.iter().enumerate() {
        assert!(2 * costs[1][at] <= 3 * costs[0][at], "{script}: {costs:?}");
    }
}
