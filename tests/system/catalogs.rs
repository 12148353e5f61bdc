//! Tests the system catalogs while another session changes the schema.

use std::cell::Cell;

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
