//! Tests that COMPACT DATABASE and VACUUM FULL leave deleted data in no file, or name what keeps it.
//!
//! The data is random text in databases without compression. RocksDB still compresses metadata, but with LZ4, which
//! stores such text as it is. Each test also finds the text while it should be there.

use std::path::{Path, PathBuf};

use rand::distr::{Alphanumeric, SampleString};
use tests::fixtures::cluster::Cluster;
use tests::fixtures::site::Site;
use tests::fixtures::statements::{notices, run, run_each};
use tests::raw::RawClient;
use tests::{Server, column, sqlstate, wait_for};
use tokio_postgres::Client;

/// The texts of one customer, each of which is stored in another way.
struct Customer {
    plain_value: String,
    hypertable_value: String,
    key: String,
    table: String,
    tag: String,
}

impl Customer {
    fn new() -> Self {
        let random = || format!("x{}", Alphanumeric.sample_string(&mut rand::rng(), 24).to_lowercase());
        Self { plain_value: random(), hypertable_value: random(), key: random(), table: random(), tag: random() }
    }

    async fn insert(&self, client: &Client) {
        let Self { plain_value, hypertable_value, key, table, tag } = self;
        let inserts = format!(
            "INSERT INTO d.public.people VALUES ('{plain_value}');
            INSERT INTO d.public.readings VALUES (now(), '{hypertable_value}');
            INSERT INTO d.shared USING d.events TAGS ('all') VALUES (now(), '{key}', 1);
            INSERT INTO d.{table} USING d.events TAGS ('{tag}') VALUES (now(), 'a', 1);
            FLUSH DATABASE d"
        );
        run_each(client, &inserts).await;
    }

    async fn delete(&self, client: &Client) {
        let Self { plain_value, hypertable_value, key, table, .. } = self;
        let deletes = format!(
            "DELETE FROM d.public.people WHERE name = '{plain_value}';
            DELETE FROM d.public.readings WHERE note = '{hypertable_value}';
            DELETE FROM d.shared WHERE id = '{key}';
            DROP TABLE d.{table}"
        );
        run_each(client, &deletes).await;
    }

    /// Returns the files under `folder` that have each of the texts.
    fn search(&self, folder: &Path) -> [Vec<PathBuf>; 5] {
        let texts = [&self.plain_value, &self.hypertable_value, &self.key, &self.table, &self.tag];
        let mut found: [Vec<PathBuf>; 5] = Default::default();
        for path in list_files(folder) {
            // A segment of the WAL is large, but mostly zeros.
            let bytes = std::fs::read(&path).unwrap_or_default();
            let used = bytes.chunks(4096).filter(|block| **block != [0; 4096]).collect::<Vec<_>>().concat();
            let content = String::from_utf8_lossy(&used);
            for (text, files) in texts.iter().zip(&mut found) {
                files.extend((content.contains(&text[1..13]) || content.contains(&text[13..])).then(|| path.clone()));
            }
        }
        found
    }

    fn assert_stored(&self, data: &Path) {
        let found = self.search(&data.join("vnode"));
        assert!(found.iter().all(|files| !files.is_empty()), "{found:?}");
    }

    fn assert_erased(&self, data: &Path) {
        let found = self.search(data);
        assert!(found.iter().all(Vec::is_empty), "{found:?}");
    }
}

fn list_files(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(path) else { return vec![path.to_owned()] };
    entries.flatten().filter(|entry| entry.file_name() != "audit").flat_map(|entry| list_files(&entry.path())).collect()
}

/// Creates the database `d`, and a customer who stays.
async fn create_tables(server: &Server, options: &str) -> (Client, Customer) {
    run(&server.connect("postgres").await, &format!("CREATE DATABASE d COMP 0 VGROUPS 2 {options}")).await;
    let client = server.connect("d").await;
    run_each(
        &client,
        "CREATE TABLE people (name text PRIMARY KEY);
        CREATE TABLE readings (time timestamptz, note text) WITH (tsdb.hypertable);
        CREATE STABLE events (ts TIMESTAMP, id VARCHAR(40) COMPOSITE KEY, v INT) TAGS (owner VARCHAR(40))",
    )
    .await;
    let staying = Customer::new();
    staying.insert(&client).await;
    (client, staying)
}

async fn add_deleted_customer(client: &Client) -> Customer {
    let customer = Customer::new();
    customer.insert(client).await;
    customer.delete(client).await;
    customer
}

fn run_without_warning(server: &Server, sql: &str) {
    let answer = notices(server, sql);
    assert!(!answer.contains("warning"), "{sql}: {answer}");
}

#[tokio::test]
async fn compact_and_vacuum_full_erase_deleted_data() {
    let site = Site::new();
    let mut server = site.start("data", &[]).await;
    let (client, staying) = create_tables(&server, "").await;
    let first = add_deleted_customer(&client).await;
    first.assert_stored(&server.data);

    // The restart turns a segment into a free file, and an unflushed row of another database keeps the next one.
    server.stop().await;
    let mut server = site.start("data", &[]).await;
    let client = server.connect("d").await;
    let second = add_deleted_customer(&client).await;
    run(&server.connect("postgres").await, "CREATE TABLE other AS SELECT 7 AS n").await;
    run_without_warning(&server, "COMPACT DATABASE d");
    first.assert_erased(&server.data);
    second.assert_erased(&server.data);

    site.enable_archive(&client).await;
    run(&client, "ALTER DATABASE d ARCHIVE_INTERVAL 600").await;
    let third = add_deleted_customer(&client).await;
    run_without_warning(&server, "VACUUM FULL d.public.people");
    third.assert_erased(&server.data);
    staying.assert_stored(&server.data);

    server.kill();
    let server = site.start("data", &[]).await;
    assert_eq!(column(&server.connect("d").await, "SELECT name FROM people").await, [staying.plain_value]);
    assert_eq!(column(&server.connect("postgres").await, "SELECT n FROM other").await, ["7"]);
}

#[tokio::test]
async fn a_warning_names_the_transaction_and_the_archive_that_keep_deleted_data() {
    let site = Site::new();
    let server = site.start("data", &[]).await;
    let (client, _) = create_tables(&server, "").await;
    site.enable_archive(&client).await;
    std::fs::rename(site.path("store"), site.path("away")).expect("the store can be moved");
    std::fs::write(site.path("store"), "").expect("a file can take its place");

    let reader = server.connect("d").await;
    run_each(&reader, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT * FROM people").await;
    run(&client, "DELETE FROM people").await;
    let answer = notices(&server, "COMPACT DATABASE d");
    for part in ["remain on dnode 1", "open query, transaction", "WAL archive of database \"d\" keeps the log"] {
        assert!(answer.contains(part), "{answer}");
    }
}

#[tokio::test]
async fn every_dnode_erases_deleted_data_or_is_named() {
    let mut cluster = Cluster::start(3).await;
    let (client, staying) = create_tables(&cluster.servers[0], "REPLICA 3").await;
    let customer = add_deleted_customer(&client).await;
    run_without_warning(&cluster.servers[0], "COMPACT DATABASE d");
    for server in &cluster.servers {
        customer.assert_erased(&server.data);
        staying.assert_stored(&server.data);
    }

    // The log of `d`, which a stopped replica needs, is in the same files as that of any other database.
    cluster.servers[2].stop().await;
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_dnodes WHERE status = 'ready'", 2).await;
    run_each(&client, "INSERT INTO people VALUES ('late'); CREATE DATABASE single VGROUPS 1 REPLICA 1").await;
    let answer = notices(&cluster.servers[0], "COMPACT DATABASE single");
    assert!(answer.contains("remain on dnode 3") && answer.contains("replica that is behind on dnode 3"), "{answer}");
}

#[tokio::test]
async fn vacuum_full_skips_what_the_user_does_not_own() {
    let (server, client) = tests::start_connected().await;
    run_each(&client, "CREATE USER ann; CREATE TABLE hers (n int); CREATE TABLE other (n int)").await;
    run(&client, "ALTER TABLE hers OWNER TO ann").await;
    let mut ann = RawClient::connect(server.port, "postgres");
    ann.query("SET ROLE ann");
    for (sql, is_skipped) in [("VACUUM FULL", true), ("VACUUM (FULL) other", true), ("VACUUM FULL hers", false)] {
        let answer = ann.query(sql).join("\n");
        assert!(answer.contains("complete VACUUM") && answer.contains("skipping") == is_skipped, "{sql}: {answer}");
    }

    assert_eq!(sqlstate(&client, "VACUUM FULL missing").await, "42P01");
    run(&client, "BEGIN").await;
    assert_eq!(sqlstate(&client, "VACUUM FULL").await, "25001");
}
