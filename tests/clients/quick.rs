//! Runs client programs unchanged against Marigraph and PostgreSQL 15, and compares what they print.

mod console;
mod dumps;
mod privileges;
mod web;

use tests::clients::{ClientDatabase, client_file, compare_with_postgres};
use tests::postgres::jdbc_jar;

#[tokio::test]
async fn psql_describes_every_kind_of_object() {
    compare_with_postgres(|database| {
        database.run_script(&client_file("schema.sql"));
        database.run("vacuumdb", &["--analyze"]) + &database.run_script(&client_file("describe.sql"))
    })
    .await;
}

#[tokio::test]
async fn pgbench_keeps_its_balances() {
    compare_with_postgres(|database| {
        database.run("pgbench", &["--initialize", "--foreign-keys"]);
        for protocol in ["simple", "prepared"] {
            database.run("pgbench", &["-n", "--client=4", "--transactions=20", "--random-seed=1", "-M", protocol]);
        }
        database.query(
            "SELECT sum(abalance) FROM pgbench_accounts; SELECT sum(tbalance) FROM pgbench_tellers; \
             SELECT sum(bbalance) FROM pgbench_branches; SELECT sum(delta), count(*) FROM pgbench_history",
        )
    })
    .await;
}

#[tokio::test]
async fn pgjdbc_returns_generated_keys_and_metadata() {
    let program = client_file("JdbcClient.java");
    compare_with_postgres(|database| database.run("java", &["-cp", &jdbc_jar(), &program])).await;
}

#[tokio::test]
async fn psqlodbc_writes_rows_and_reads_metadata() {
    compare_with_postgres(|database| database.run("python3", &[&client_file("odbc.py")])).await;
}

#[tokio::test]
async fn sqlalchemy_and_alembic_migrate_and_write() {
    compare_with_postgres(|database| database.run("python3", &[&client_file("sqlalchemy_orm.py")])).await;
}

#[tokio::test]
async fn django_migrates_writes_and_introspects() {
    compare_with_postgres(|database| database.run("python3", &[&client_file("django_orm.py")])).await;
}

#[tokio::test]
async fn django_timescaledb_migrates_and_queries() {
    let database = ClientDatabase::marigraph("").await;
    let printed = database.run("python3", &[&client_file("django_timescale.py")]);
    assert_eq!(printed, "[48.0, 0.5]\n[0.5, None, 48.0]\n[0, 0, 1, 0]\n10.0.0.1\n10.0.0.1\n");
    assert_eq!(database.query("SELECT time_interval FROM timescaledb_information.dimensions"), "2 days\n");
}
