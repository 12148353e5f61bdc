//! Tests two clusters over time: re-created links, takeovers, renames, users, and data directories that are copied or
//! rolled back.

use std::sync::atomic::{AtomicBool, Ordering};

use tests::fixtures::pair::{ClusterPair, converged_rows, wait_caught_up};
use tests::fixtures::site::copy_directory;
use tests::fixtures::statements::{query_lines, run};
use tests::{Options, Server, column, sqlstate, wait_for};
use tokio_postgres::Client;

use super::{STATUS, run_alternating, wait_for_columns};

pub(super) const METERS: &str = "CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (x INT)";
pub(super) const DEVICES: &str = "CREATE TABLE devices (id SERIAL PRIMARY KEY, name TEXT NOT NULL);
    INSERT INTO devices (name) VALUES ('one'), ('two')";
pub(super) const NAMES: &str = "SELECT name FROM devices ORDER BY id";
pub(super) const COUNTS: &str = "SELECT tbname, count(*) FROM m GROUP BY 1 ORDER BY 1";

pub(super) fn insert_sql(name: &str) -> String {
    format!("INSERT INTO devices (name) VALUES ('{name}')")
}

pub(super) async fn wait_for_names(client: &Client, wanted: &str) {
    wait_for(client, "SELECT string_agg(name, ' ' ORDER BY id) FROM devices", wanted).await;
}

pub(super) async fn wait_for_note(client: &Client, status: &str, words: &str) {
    let condition = format!("db_name = 'd' AND status = '{status}' AND note LIKE '%{words}%'");
    wait_for(client, &format!("SELECT count(*) FROM information_schema.ins_replicas WHERE {condition}"), 1).await;
}

#[tokio::test]
async fn re_added_database_converges() {
    let two = ClusterPair::start(&Options::default()).await;
    let rows = "INSERT INTO c USING m TAGS (1) VALUES (1::timestamp, 1) (2::timestamp, 2) \
        gone USING m TAGS (1) VALUES (1::timestamp, 1)";
    let many = "CREATE TABLE many (v INT); INSERT INTO many SELECT g FROM generate_series(1, 20000) g";
    let both = two.link_both_ways(&format!("{METERS}; {rows}; {DEVICES}; {many}")).await;
    run(&both[1], "ALTER REPLICA a DROP DATABASE d").await;
    let changes = "DELETE FROM c WHERE ts < 2::timestamptz; DROP TABLE gone; DELETE FROM devices WHERE id = 2; \
        DELETE FROM many WHERE v > 19000";
    run(&both[0], changes).await;
    assert!(two.run_cli(1, "start -i a d").contains("rows that only one cluster has deleted since then will reappear"));
    assert_eq!(sqlstate(&both[1], &insert_sql("at b")).await, "25006");
    run(&both[0], &format!("{}; UPDATE devices SET name = 'ONE' WHERE id = 1", insert_sql("at a"))).await;
    assert_eq!(converged_rows(&both, NAMES).await, ["ONE", "at a"]);
    assert_eq!(converged_rows(&both, "SELECT count(*), max(v) FROM many").await, ["19000|19000"]);
    assert_eq!(converged_rows(&both, COUNTS).await, ["c|2", "gone|1"]);

    // A copy that was written while no link existed becomes the original.
    two.run_on_both("remove --force");
    run(&both[1], &insert_sql("at b")).await;
    assert!(two.try_cli(1, &format!("start -f {} d", two.host(0))).1.contains("start the opposite direction first"));
    two.link(0, "--both d");
    assert_eq!(converged_rows(&both, NAMES).await, ["ONE", "at a", "at b"]);
    assert_eq!(sqlstate(&both[0], &insert_sql("refused")).await, "25006");
}

#[tokio::test]
async fn one_statement_takes_over_and_old_primary_can_fail_back() {
    let options = Options::default();
    let mut two = ClusterPair::start(&options).await;
    let [first, second] = two.link_both_ways(&format!("{METERS}; {DEVICES}")).await;
    two.run_cli(1, "update a --mode sync");
    two.run_cli(0, "update b --mode sync");
    assert_eq!(sqlstate(&second, &insert_sql("early")).await, "25006");
    run(&first, "INSERT INTO devices (name) SELECT 'n' FROM generate_series(1, 500); DELETE FROM devices WHERE id > 2")
        .await;
    run(&first, "CREATE VIEW later AS SELECT 1 AS v").await;
    wait_for(&second, "SELECT count(*) FROM information_schema.views WHERE table_name = 'later'", 1).await;
    two.servers[0].kill();

    assert_eq!(sqlstate(&second, "TAKE OVER").await, "57P03");
    assert!(two.run_cli(1, "takeover --force").contains("plain tables that changed owner: 1"));
    run(
        &second,
        &format!(
            "{}; DELETE FROM devices WHERE id = 2; INSERT INTO c USING m TAGS (1) VALUES (1::timestamp, 1)",
            insert_sql("at b")
        ),
    )
    .await;
    assert_eq!(column(&second, "SELECT max(id) > 502 FROM devices").await, ["t"], "no number is given twice");

    let both = [two.restart(0, &options).await, second];
    wait_for_names(&both[0], "one at b").await;
    assert_eq!(converged_rows(&both, COUNTS).await, ["c|1"]);
    assert_eq!(sqlstate(&both[0], &insert_sql("refused")).await, "25006");
    wait_for(&both[1], "SELECT count(*) FROM information_schema.ins_replicas WHERE note <> ''", 0).await;
    run(&both[1], &insert_sql("in sync")).await;
    assert_eq!(column(&both[0], NAMES).await, ["one", "at b", "in sync"]);

    run(&both[0], &format!("TAKE OVER DATABASE d; {}", insert_sql("back"))).await;
    assert_eq!(sqlstate(&both[1], &insert_sql("refused")).await, "25006");
    run(&both[1], &format!("TAKE OVER; {}", insert_sql("and forth"))).await;
    assert_eq!(converged_rows(&both, NAMES).await, ["one", "at b", "in sync", "back", "and forth"]);
}

#[tokio::test]
async fn a_handover_under_writers_loses_no_acknowledged_row() {
    let two = ClusterPair::start(&Options::default()).await;
    let both = two.link_both_ways(DEVICES).await;
    let is_over = AtomicBool::new(false);
    let write = async |server: &Server| {
        let client = server.connect("d").await;
        let mut acknowledged = Vec::new();
        for row in (0_u64..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let name = format!("{}-{row}", server.port);
            match client.batch_execute(&insert_sql(&name)).await {
                Ok(()) => acknowledged.push(name),
                Err(error) => {
                    assert!(matches!(error.code().map(|state| state.code()), Some("25006" | "40003")), "{error:?}")
                }
            }
        }
        acknowledged
    };
    let hand_over = async {
        for client in [&both[1], &both[0], &both[1]] {
            run(client, "TAKE OVER").await;
            let rows = &column(client, "SELECT count(*) FROM devices").await[0];
            wait_for(client, &format!("SELECT count(*) > {rows} FROM devices"), "t").await;
        }
        is_over.store(true, Ordering::Relaxed);
    };
    let (first, second, ()) = tokio::join!(write(&two.servers[0]), write(&two.servers[1]), hand_over);
    let names = converged_rows(&both, NAMES).await;
    assert_eq!(first.iter().chain(&second).find(|name| !names.contains(name)), None);
    assert_eq!(converged_rows(&both, "SELECT count(*) - count(DISTINCT id) FROM devices").await, ["0"]);
}

#[tokio::test]
async fn rows_missed_by_takeover_stay_until_discarded() {
    let two = ClusterPair::start(&Options::default()).await;
    let both = two.link_both_ways(DEVICES).await;
    two.run_on_both("stop");
    run(&both[0], &insert_sql("missed")).await;
    run(&both[1], &format!("TAKE OVER FORCE; {}", insert_sql("at b"))).await;
    two.run_on_both("restart");
    wait_for_note(&both[0], "interrupted", "deleted rows here that never reached").await;
    wait_for_note(&both[1], "interrupted", "deleted rows at the source that never reached").await;
    assert_eq!(sqlstate(&both[0], &insert_sql("refused")).await, "25006");
    run(&both[0], "CREATE TABLE saved AS SELECT name FROM devices; TRUNCATE devices").await;
    for client in &both {
        wait_for(client, STATUS, "running").await;
    }
    assert_eq!(converged_rows(&both, NAMES).await, ["one", "two", "at b"]);
    assert_eq!(converged_rows(&both, "SELECT name FROM saved ORDER BY 1").await, ["missed", "one", "two"]);
}

#[tokio::test]
async fn rows_missed_by_takeover_suspend_sync_and_survive_repair() {
    let two = ClusterPair::start(&Options::default()).await;
    let both = two.link_both_ways(&format!("{METERS}; {DEVICES}")).await;
    two.run_cli(0, "update b --mode sync");
    two.run_on_both("stop");
    run(&both[0], &insert_sql("missed")).await;
    run(&both[1], "TAKE OVER FORCE").await;
    two.run_on_both("restart");
    wait_for_note(&both[1], "interrupted", "deleted rows at the source that never reached").await;
    run(&both[1], "INSERT INTO c USING m TAGS (1) VALUES (1::timestamp, 1)").await;
    wait_for(&both[0], "SELECT count(*) FROM m", 1).await;

    for side in 0..2 {
        let (code, said) = two.try_cli(side, "verify --repair");
        assert_eq!(column(&both[0], NAMES).await, ["one", "two", "missed"], "{said}");
        assert!(code != 0 && said.contains("would delete rows that the other cluster lacked"), "{said}");
    }
    let suspended = "SELECT count(*) FROM information_schema.ins_replicas WHERE note LIKE 'taken over:%'";
    assert_eq!(column(&both[1], suspended).await, ["1"]);
    run(&both[1], &insert_sql("at b")).await;

    run(&both[0], "TRUNCATE devices").await;
    wait_for(&both[1], suspended, 0).await;
    wait_for_names(&both[0], "one two at b").await;
}

#[tokio::test]
async fn one_command_at_the_primary_pairs_identical_deployments() {
    let two = ClusterPair::start(&Options::default()).await;
    let both = two.create_unlinked().await;
    for client in &both {
        run(client, &format!("{METERS}; {DEVICES}; CREATE TABLE empty (v INT)")).await;
    }
    run(&both[0], &format!("{}; CREATE DATABASE log VGROUPS 1; CREATE DATABASE audit VGROUPS 1", insert_sql("three")))
        .await;
    let unreachable =
        format!("CREATE REPLICA FROM '{}' WITH (REVERSE = '127.0.0.1:{}')", two.host(0), tests::free_port());
    assert_eq!(sqlstate(&both[1], &unreachable).await, "57P03");
    assert_eq!(
        two.link(1, "--both --no-new-databases"),
        format!(
            "replica a replicates d, postgres from {}\nreplica b replicates d, postgres from {}\n",
            two.host(0),
            two.host(1)
        )
    );
    run_alternating(&both, &[&insert_sql("four"), "INSERT INTO c USING m TAGS (1) VALUES (1::timestamp, 1)"]).await;
    assert_eq!(converged_rows(&both, NAMES).await, ["one", "two", "three", "four"]);
    assert_eq!(converged_rows(&both, COUNTS).await, ["c|1"]);
    assert_eq!(sqlstate(&both[1], "INSERT INTO empty VALUES (1)").await, "25006");

    // Replica a belongs to the sink, and the source forwards commands to it.
    two.run_cli(0, "start -i a log");
    let tasks = "SELECT db_name, status FROM information_schema.ins_replicas WHERE status <> 'subscribed' ORDER BY 1";
    two.run_cli(0, "stop a d");
    assert_eq!(query_lines(&both[1], tasks).await, ["d|stopped", "log|running", "postgres|running"]);
    wait_for(&both[0], &format!("SELECT count(*) FROM ({tasks}) WHERE status = 'running'"), 3).await;
    assert!(two.run_cli(0, "status a").contains("| stopped |"));
    assert!(two.run_cli(0, "diff a log").contains("| log "));
    assert!(two.run_cli(0, "verify a log").contains("| log "));
    two.run_cli(0, "remove a --force");
    assert_eq!(query_lines(&both[1], tasks).await, [""; 0]);
}

#[tokio::test]
async fn new_database_replicates_in_both_directions() {
    let two = ClusterPair::start(&Options::default()).await;
    two.link(1, "--new-database-checking-interval 1");
    two.link(0, "--new-database-checking-interval 3600");
    let [first, second] = [two.servers[0].connect("postgres").await, two.servers[1].connect("postgres").await];
    // Wait until the first check for new databases is over. The next is an hour away.
    run(&second, "CREATE TABLE probe (v INT)").await;
    wait_for(&first, "SELECT count(*) FROM information_schema.tables WHERE table_name = 'probe'", 1).await;
    let rows = "INSERT INTO c USING m TAGS (1) VALUES (1::timestamp, 1) (2::timestamp, 2) \
        e USING m TAGS (1) VALUES (1::timestamp, 1)";
    run(&first, &format!("CREATE DATABASE d VGROUPS 1 KEEP 36500; USE d; {METERS}; {rows}")).await;
    wait_for(&second, "SELECT count(*) FROM information_schema.ins_stables WHERE db_name = 'd'", 1).await;
    wait_for(&second, "SELECT count(*) FROM d.m", 3).await;
    run(&second, "USE d; DELETE FROM c WHERE ts < 2::timestamptz; DROP TABLE e").await;
    wait_for(&first, "SELECT count(*) FROM m", 1).await;
}

#[tokio::test]
async fn renames_merge_independently_and_columns_keep_creation_order() {
    let two = ClusterPair::start(&Options::default()).await;
    let stable = |name: &str| {
        format!(
            "{}; INSERT INTO {name}1 USING {name} TAGS (1) VALUES (1::timestamp, 1)",
            METERS.replace(" m ", &format!(" {name} "))
        )
    };
    let both = two.link_both_ways(&["m", "p", "q"].map(stable).join(";")).await;
    two.run_on_both("stop");
    let swap = "ALTER STABLE p RENAME TO tmp; ALTER STABLE q RENAME TO p; ALTER STABLE tmp RENAME TO q";
    let statements = [
        &format!(
            "{swap}; ALTER STABLE m RENAME TO archive; {METERS}; \
             INSERT INTO fresh USING m TAGS (1) VALUES (1::timestamp, 1)"
        ),
        "ALTER STABLE m ADD COLUMN amps INT",
        "ALTER STABLE archive RENAME TAG x place; ALTER STABLE archive ADD COLUMN volts INT",
        "ALTER STABLE m ADD COLUMN watts INT",
    ];
    run_alternating(&both, &statements).await;
    two.run_on_both("restart");
    wait_for_columns(&both, "archive", "amps place ts v volts watts").await;
    wait_for_columns(&both, "m", "ts v x").await;
    let children = "SELECT tbname FROM p; SELECT tbname FROM q; SELECT tbname FROM m; SELECT tbname FROM archive";
    assert_eq!(converged_rows(&both, children).await, ["q1", "p1", "fresh", "m1"]);
    run_alternating(
        &both,
        &[
            "INSERT INTO m1 VALUES (2::timestamp, 0, 5, 230, 1150)",
            "INSERT INTO m1 VALUES (3::timestamp, 0, 5, 230, 1150)",
        ],
    )
    .await;
    assert_eq!(
        converged_rows(&both, "SELECT DISTINCT amps, volts, watts FROM archive WHERE ts > 1::timestamptz").await,
        ["5|230|1150"]
    );
}

async fn log_in(server: &Server, user: &str, password: &str) -> Option<Client> {
    let url = format!("postgresql://{user}:{password}@127.0.0.1:{}/d", server.port);
    let (client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await.ok()?;
    tokio::spawn(connection);
    Some(client)
}

#[tokio::test]
async fn users_keep_settings_and_latest_change_from_before_linking() {
    let two = ClusterPair::start(&Options::default()).await;
    let both = two.create_unlinked().await;
    let users = "CREATE USER ann PASSWORD 'old'; CREATE USER bob PASSWORD 'old'; CREATE USER eve PASSWORD 'old'";
    let changes = "ALTER USER ann PASSWORD 'new'; ALTER USER ann SET dialect = 'tdengine'; ALTER USER bob ENABLE 0; \
        DROP USER eve";
    run_alternating(&both, &[users, users, changes]).await;
    let said = two.link(1, "--both --users d");
    for named in ["\"ann\" is overwritten", "\"bob\" is overwritten", "\"eve\" is dropped at the sink"] {
        assert!(said.contains(named), "{said}");
    }
    let enabled = "SELECT string_agg(name || enable, ' ' ORDER BY name) FROM information_schema.ins_users";
    assert_eq!(converged_rows(&both, enabled).await, ["ann1 bob0 root1"]);
    let session = log_in(&two.servers[1], "ann", "new").await.expect("the new password has travelled");
    assert_eq!(column(&session, "SELECT 7 / 2").await, ["3.5"]);

    // The sink never sees the interval in which the user does not exist.
    two.run_cli(1, "stop a");
    run(&both[0], "DROP USER ann; CREATE USER ann PASSWORD 'newer'; CREATE USER last").await;
    two.run_cli(1, "restart a");
    wait_for(&both[1], enabled, "ann1 bob0 last1 root1").await;
    session.batch_execute("CREATE TABLE t (v INT)").await.expect_err("the session is of the dropped user");
    let session = log_in(&two.servers[1], "ann", "newer").await.expect("the new user has travelled");
    assert_eq!(column(&session, "SELECT 7 / 2").await, ["3"]);
}

#[tokio::test]
async fn cloned_sink_does_not_replicate() {
    let options = Options::default();
    let mut two = ClusterPair::start(&options).await;
    let [first, _] = two.link_both_ways(METERS).await;
    two.servers[1].stop().await;
    let path = two.folder.path().join("copy");
    copy_directory(&two.servers[1].data, &path);
    let mut other = Server::start(&path, &options).await;
    run(&first, "INSERT INTO c USING m TAGS (1) VALUES (1::timestamp, 1)").await;
    let client = other.connect("d").await;
    wait_for_note(&client, "stopped", "a copy of the data directory").await;
    run(&client, "DROP REPLICA ALL").await;
    other.kill();
    let both = [first, two.restart(1, &options).await];
    assert_eq!(converged_rows(&both, COUNTS).await, ["c|1"]);
}

#[tokio::test]
async fn rolled_back_directory_interrupts_link_without_loss_on_other_side() {
    let mut two = ClusterPair::start(&Options::default()).await;
    let [_, second] = two.link_both_ways(&format!("{METERS}; {DEVICES}")).await;
    let options = Options::default().dnode(tests::free_port(), None);
    two.servers[0].stop().await;
    two.restart(0, &options).await;
    two.servers[0].stop().await;
    let data = two.servers[0].data.clone();
    let older = two.folder.path().join("older");
    copy_directory(&data, &older);
    let both = [two.restart(0, &options).await, second];
    let later = "CREATE TABLE later (ts TIMESTAMP, v INT) WITH (kind = 'series'); \
        INSERT INTO later VALUES (1::timestamp, 7); \
        INSERT INTO c USING m TAGS (1) VALUES (1::timestamp, 1)";
    run(&both[0], &format!("{later}; {}", insert_sql("three"))).await;
    wait_caught_up(&both).await;
    two.servers[0].kill();
    std::fs::remove_dir_all(&data).and_then(|()| std::fs::rename(&older, &data)).expect("it is put back");

    let [_, second] = both;
    let both = [two.restart(0, &options).await, second];
    // The new table gets the suid that `later` had.
    run(
        &both[0],
        "CREATE TABLE other (ts TIMESTAMP, w DOUBLE) WITH (kind = 'series'); \
         INSERT INTO other VALUES (1::timestamp, 0.5)",
    )
    .await;
    wait_for_note(&both[0], "interrupted", "this cluster has lost changes").await;
    wait_for_note(&both[1], "interrupted", "the source has lost changes").await;
    run(&both[1], "ALTER REPLICA a DROP DATABASE d; ALTER REPLICA a ADD DATABASE d").await;
    wait_for_note(&both[1], "interrupted", "deleted rows here that never reached").await;
    run(&both[1], "TAKE OVER FORCE").await;
    wait_for_names(&both[0], "one two three").await;
    assert_eq!(
        converged_rows(&both, &format!("SELECT v FROM later; SELECT w FROM other; {COUNTS}")).await,
        ["7", "0.5", "c|1"]
    );
}

#[tokio::test]
async fn rolled_back_sink_is_re_added_one_way() {
    let options = Options::default().dnode(tests::free_port(), None);
    let mut two = ClusterPair::start(&Options::default()).await;
    let [source, _] = two.create_unlinked().await;
    run(&source, DEVICES).await;
    two.link(1, "d");
    two.servers[1].stop().await;
    wait_caught_up(&[two.restart(1, &options).await]).await;
    two.servers[1].stop().await;
    let data = two.servers[1].data.clone();
    let older = two.folder.path().join("older");
    copy_directory(&data, &older);
    let sink = two.restart(1, &options).await;
    two.run_cli(1, "update a --mode sync");
    run(&source, &format!("DELETE FROM devices WHERE id = 1; {}", insert_sql("three"))).await;
    wait_for_names(&sink, "two three").await;
    two.servers[1].kill();
    std::fs::remove_dir_all(&data).and_then(|()| std::fs::rename(&older, &data)).expect("it is put back");

    let sink = two.restart(1, &options).await;
    wait_for_note(&sink, "interrupted", "has lost").await;
    run(&sink, "ALTER REPLICA a DROP DATABASE d; ALTER REPLICA a ADD DATABASE d").await;
    wait_for_names(&sink, "two three").await;
}
