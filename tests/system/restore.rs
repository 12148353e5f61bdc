//! Tests that a restore does what the operator intends: it uses the right cluster's backup and live dnodes, and
//! restores a database or one table to the point before a mistake. A verified copy can then replace the original.

use tests::fixtures::http::metric;
use tests::fixtures::sample::{DUMP_QUERIES, create_filled_database, dump_database};
use tests::fixtures::site::{Site, assert_cli};
use tests::fixtures::statements::{notices, now, query_lines, run_each, wait_for_row};
use tests::{Options, Server, column, free_port, sqlstate, wait_for};
use tokio_postgres::Client;

const ROWS: &str = "CREATE TABLE d.t (ts TIMESTAMP, v INT) WITH (kind = 'series');
    INSERT INTO d.t SELECT now() - g * interval '1 second', g FROM generate_series(1, 100) g";

async fn count_rows(client: &Client, table: &str) -> String {
    column(client, &format!("SELECT count(*) FROM {table}")).await.remove(0)
}

/// Returns the time to restore to in order to undo an archived DDL statement: its `restore_to` column.
async fn restore_point_before(client: &Client, statement: &str) -> String {
    let rows = query_lines(client, "SHOW ARCHIVED DDL").await;
    let found: Vec<&String> = rows.iter().filter(|row| row.contains(&format!("|{statement}|"))).collect();
    assert_eq!(found.len(), 1, "{statement} in {rows:#?}");
    found[0].split('|').nth(1).expect("it has columns").to_owned()
}

#[tokio::test]
async fn a_restore_uses_the_dnodes_that_are_alive() {
    let site = Site::new();
    let mut servers = site.start_three_dnodes().await;
    let client = servers[0].connect("postgres").await;
    run_each(&client, &format!("CREATE DATABASE d VGROUPS 3; {ROWS}; BACKUP DATABASE d TO ''")).await;
    // The cluster detects the failure only after the first restore has placed a vgroup on that dnode.
    servers[2].kill();
    run_each(&client, "SET statement_timeout = '60s'; RESTORE DATABASE d FROM '' AS meanwhile").await;
    run_each(&client, "RESTORE DATABASE d FROM '' AS afterwards; CREATE DATABASE new VGROUPS 3").await;
    run_each(&client, "RESTORE DATABASE d FROM '' AS replicated WITH (REPLICA = 3)").await;
    for table in ["meanwhile.t", "afterwards.t", "replicated.t"] {
        assert_eq!(count_rows(&client, table).await, "100", "{table}");
    }
}

#[tokio::test]
async fn a_restore_that_waits_for_a_dnode_names_it() {
    let site = Site::new();
    let first = free_port();
    let options = Options::default().set(&format!("backup_dir={}", site.path("store").display())).set("balance=0");
    // The only dnode with capacity for the restore is the one that is killed.
    let small = Server::start(&site.path("small"), &options.clone().set("support_vnodes=2").dnode(first, None)).await;
    let client = small.connect("postgres").await;
    run_each(&client, &format!("CREATE DATABASE d VGROUPS 1; {ROWS}; BACKUP DATABASE d TO ''")).await;
    let options = options.dnode(free_port(), Some(first));
    let mut large = Server::start(&site.path("large"), &options).await;
    large.kill();
    let other = small.connect("postgres").await;
    let restore = tokio::spawn(async move { run_each(&other, "RESTORE DATABASE d FROM '' AS e").await });
    wait_for_row(&client, "SHOW TRANSACTIONS", "stalled: dnode 2 at").await;
    wait_for_row(&client, "SHOW ALERTS", "the restore of \"e\" makes no progress: dnode 2 at").await;
    assert_eq!(metric(&small, "marigraph_restores_stalled"), 1.0);
    assert_eq!(sqlstate(&client, "RESTORE DATABASE d FROM '' AS f").await, "57P03");
    let _large = Server::start(&site.path("large"), &options).await;
    restore.await.expect("it goes on when the dnode is back");
    assert_eq!((count_rows(&client, "e.t").await, metric(&small, "marigraph_restores_stalled")), ("100".into(), 0.0));
}

#[tokio::test]
async fn views_follow_database_restored_under_new_name() {
    let site = Site::new();
    let server = site.start("one", &[]).await;
    let client = server.connect("postgres").await;
    let views = [
        "SELECT count(*) FROM d.t",
        "SELECT count(d.v) FROM \"d\".public.t d WHERE 'd.t' = 'd' || '.t'",
        "WITH é AS (SELECT v FROM D . t) SELECT count(*) FROM é WHERE v IN (SELECT v FROM d.t)",
        "SELECT * FROM d.v0",
    ];
    run_each(&client, &format!("CREATE DATABASE d; {ROWS}")).await;
    for (number, view) in views.iter().enumerate() {
        run_each(&client, &format!("CREATE VIEW d.v{number} AS {view}")).await;
    }
    run_each(
        &client,
        "BACKUP DATABASE d TO ''; DELETE FROM d.t WHERE v > 10; RESTORE DATABASE d FROM '' AS \"Odd One\"",
    )
    .await;
    let counts = async |database: &str| {
        let selects: Vec<_> = (0..views.len()).map(|number| format!("SELECT * FROM {database}.v{number}")).collect();
        query_lines(&client, &selects.join(";")).await
    };
    assert_eq!(counts("\"Odd One\"").await, ["100"; 4]);
    run_each(&client, "CREATE VIEW outside AS SELECT * FROM d.t").await;
    assert!(notices(&server, "ALTER DATABASE d RENAME TO \"select\"").contains("\"outside\" still refers to"));
    assert_eq!(counts("\"select\"").await, ["10"; 4]);
}

#[tokio::test]
async fn ambiguous_restore_lists_other_candidates() {
    let site = Site::new();
    let one = site.start("one", &[]).await;
    let two = site.start("two", &[]).await;
    let client = one.connect("postgres").await;
    let other = two.connect("postgres").await;
    let name = "SELECT name FROM information_schema.ins_cluster";
    let our_name = column(&client, name).await.remove(0);
    let stranger = column(&other, name).await.remove(0);
    let create = format!("CREATE DATABASE d VGROUPS 1 WAL_ARCHIVE '{}'", site.url());
    run_each(
        &client,
        &format!("{create}; {ROWS}; CREATE DATABASE only_here VGROUPS 1; BACKUP DATABASE only_here TO ''"),
    )
    .await;
    assert!(notices(&two, &create).contains(&format!("another cluster ({our_name})")));
    run_each(&other, "CREATE TABLE d.t (ts TIMESTAMP, v INT) WITH (kind = 'series'); BACKUP DATABASE d TO ''").await;
    run_each(&client, "DROP DATABASE d; BACKUP CLUSTER TO ''").await;
    run_each(&other, "BACKUP DATABASE d TO ''").await;

    wait_for_row(&client, "SHOW BACKUPS", &format!("|{stranger}")).await;
    let said = notices(&one, "RESTORE DATABASE d FROM '' AS e");
    assert_eq!(count_rows(&client, "e.t").await, "100", "{said}");
    assert!(
        said.contains(&format!("of cluster {our_name}")) && said.contains(&format!("CLUSTER = '{stranger}'")),
        "{said}"
    );
    assert_cli(&one, &format!("backup restore -d d --as theirs --cluster {stranger}"), 0, &stranger);
    assert_eq!(count_rows(&client, "theirs.t").await, "0");
    assert_eq!(sqlstate(&client, "RESTORE DATABASE d FROM '' AS f WITH (CLUSTER = 'abc')").await, "42704");
    assert_eq!(sqlstate(&client, "RESTORE DATABASE d FROM '' AS f WITH (CLUSTER = 'one')").await, "22023");
    run_each(&client, "ALTER DATABASE only_here RENAME TO renamed; BACKUP DATABASE renamed TO ''").await;
    run_each(&other, "BACKUP DATABASE d TO ''").await;
    let said = notices(&site.start("three", &[]).await, "RESTORE CLUSTER FROM ''");
    assert!(said.contains("database \"renamed\" was skipped") && !said.contains("only_here"), "{said}");

    run_each(&client, &create).await;
    let said = notices(&one, "RESTORE DATABASE d FROM '' AS newer");
    let advice = said.split_once("dropped or renamed: ").and_then(|(_, rest)| rest.split_once(" restores it"));
    run_each(&client, &format!("RESTORE DATABASE d FROM '' AS older {}", advice.expect(&said).0)).await;
    assert_eq!(count_rows(&client, "older.t").await, "100");
}

#[tokio::test]
async fn point_in_time_cluster_restore_allows_database_without_archive() {
    let site = Site::new();
    let one = site.start("one", &[]).await;
    let two = site.start("two", &[]).await;
    let client = one.connect("postgres").await;
    run_each(&client, "CREATE DATABASE saved VGROUPS 1; BACKUP DATABASE saved TO ''").await;
    run_each(&client, &format!("CREATE DATABASE d VGROUPS 1 WAL_ARCHIVE '{}'; {ROWS}", site.url())).await;
    let then = now(&client).await;
    run_each(&client, "DELETE FROM d.t WHERE v > 10; DROP DATABASE d").await;
    let said = notices(&two, &format!("RESTORE CLUSTER FROM '' TO TIMESTAMP '{then}'"));
    assert!(said.contains("\"saved\" is older than the requested time"), "{said}");
    assert_eq!(count_rows(&two.connect("saved").await, "d.t").await, "100");
}

#[tokio::test]
async fn archived_ddl_gives_restore_point_before_each_statement() {
    let site = Site::new();
    let server = site.start("one", &[]).await;
    let client = create_filled_database(&server).await;
    run_each(&client, &format!("ALTER DATABASE d WAL_ARCHIVE '{}'", site.url())).await;
    wait_for_row(&client, "SHOW WAL ARCHIVE", "|archiving|").await;
    run_each(&client, "DROP VIEW busy").await;
    let mistakes = [
        ("m1", "TRUNCATE m1"),
        ("m2", "DROP TABLE m2"),
        ("normal", "TRUNCATE normal"),
        ("normal", "DROP TABLE normal"),
        ("m4", "ALTER STABLE m DROP COLUMN late"),
        ("m6", "DROP STABLE m"),
    ];
    for (table, statement) in mistakes {
        run_each(&client, &format!("INSERT INTO {table} (ts) VALUES (now)")).await;
        let before = count_rows(&client, table).await.parse::<u32>().expect("a number");
        // The mistake follows the last write immediately.
        run_each(&client, &format!("INSERT INTO {table} (ts) VALUES (now + 1h); {statement}")).await;
        let then = restore_point_before(&client, statement).await;
        run_each(&client, &format!("RESTORE TABLE {table} FROM '' AS postgres.{table} TO TIMESTAMP '{then}'")).await;
        assert_eq!(count_rows(&client, &format!("postgres.{table}")).await, (before + 1).to_string(), "{statement}");
        run_each(&client, &format!("DROP TABLE postgres.{table}")).await;
        assert!(server.log().contains(statement), "{statement} is not in the server's log");
    }
    let since = now(&client).await;
    run_each(&client, "CREATE TABLE s (ts TIMESTAMP, v INT) WITH (kind = 'series'); INSERT INTO s VALUES (now, 1)")
        .await;
    run_each(&client, "BEGIN; TRUNCATE s; ROLLBACK; BEGIN; TRUNCATE s; COMMIT").await;
    run_each(&client, "DROP TABLE plain; CREATE TABLE last (v INT); INSERT INTO last VALUES (1); DROP DATABASE d")
        .await;
    let client = server.connect("postgres").await;
    let listed = query_lines(&client, &format!("SHOW ARCHIVED DDL FROM '' DATABASE d SINCE '{since}'")).await;
    let statements: Vec<_> = listed.iter().filter_map(|row| row.split('|').nth(3)).collect();
    assert_eq!(statements, ["CREATE TABLE s", "TRUNCATE s", "DROP TABLE plain", "CREATE TABLE last", "DROP DATABASE"]);
    let then = restore_point_before(&client, "DROP DATABASE").await;
    run_each(&client, &format!("RESTORE DATABASE d FROM '' TO TIMESTAMP '{then}'; CREATE USER u")).await;
    assert_eq!(count_rows(&client, "d.last").await, "1");
    assert_cli(&server, &format!("backup ddl {} -d d --since 2020-01-01", site.url()), 0, "  DROP TABLE m2\n");
    assert_eq!(sqlstate(&server.connect("postgres user=u").await, "SHOW ARCHIVED DDL").await, "42501");
}

#[tokio::test]
async fn each_table_kind_is_restored_individually() {
    let site = Site::new();
    let server = site.start("one", &[]).await;
    let client = create_filled_database(&server).await;
    let before = dump_database(&client).await;
    let rows = count_rows(&client, "m").await;
    run_each(&client, "BACKUP DATABASE d TO ''; DROP VIEW busy; DROP STABLE m").await;
    run_each(&client, "DROP TABLE normal, plain").await;
    run_each(&client, "RESTORE TABLE m FROM ''; RESTORE TABLE d.normal FROM ''; RESTORE TABLE public.plain FROM ''")
        .await;
    run_each(&client, "CREATE VIEW busy AS SELECT tbname, max(i) AS most FROM m GROUP BY tbname").await;
    assert_eq!(dump_database(&client).await, before);
    run_each(&client, "DROP TABLE m1, empty; RESTORE TABLE m1 FROM ''; RESTORE TABLE empty FROM ''").await;
    assert_eq!(dump_database(&client).await, before);
    // The rows above 900 were deleted before the backup, and their numbers are not used again.
    run_each(&client, "INSERT INTO plain (name) VALUES ('next')").await;
    assert_eq!(count_rows(&client, "plain WHERE id > 1000").await, "1");
    assert_eq!(sqlstate(&client, "INSERT INTO plain (id) VALUES (1)").await, "23505");

    run_each(
        &client,
        "RESTORE TABLE m FROM '' AS copy; ALTER STABLE m DROP COLUMN f; RESTORE TABLE m1 FROM '' AS twin",
    )
    .await;
    assert_eq!(count_rows(&client, "copy").await, rows);
    let cells =
        async |table: &str| query_lines(&client, &format!("SELECT ts, i, t, late, site FROM {table} ORDER BY 1")).await;
    assert_eq!((cells("copy_m1").await, cells("twin").await), (cells("m1").await, cells("m1").await));
    assert_cli(&server, "backup restore -d d -t plain --into postgres --as p", 0, "restored 900 rows");

    run_each(&client, "CREATE DATABASE fine VGROUPS 1 PRECISION 'us'").await;
    let tables = query_lines(&client, DUMP_QUERIES[4]).await;
    for (sql, expected) in [
        ("RESTORE TABLE m FROM ''", "42P07"),
        ("RESTORE TABLE m FROM '' AS other WITH (CHILD_PREFIX = '')", "42P07"),
        ("RESTORE TABLE m FROM '' AS other WITH (CHILD_PREFIX = 'a.')", "42602"),
        ("RESTORE TABLE nosuch FROM ''", "42P01"),
        ("RESTORE TABLE busy FROM '' AS other", "42809"),
        ("RESTORE TABLE m FROM '' AS nosuch.m", "3D000"),
        ("RESTORE TABLE m FROM '' AS fine.m", "42804"),
        ("RESTORE TABLE m FROM '' AS other WITH (REPLICA = 1)", "42601"),
    ] {
        assert_eq!(sqlstate(&client, sql).await, expected, "{sql}");
    }
    assert_eq!(query_lines(&client, DUMP_QUERIES[4]).await, tables);
    assert_eq!(column(&client, "SHOW STABLES").await, ["copy", "m"]);

    // Simulate what a dnode leaves behind if it crashes during a restore.
    run_each(&client, "ALTER STABLE copy RENAME TO restoring_1").await;
    let error = client.batch_execute("RESTORE TABLE m FROM '' AS copy").await.expect_err("its children exist");
    assert!(format!("{error:?}").contains("DROP STABLE restoring_1"), "{error:?}");
}

#[tokio::test]
async fn verified_copy_replaces_original() {
    let site = Site::new();
    let mut server = site.start("one", &[]).await;
    let standby = site.start("two", &[]).await;
    let client = server.connect("postgres").await;
    let reader = standby.connect("postgres").await;
    let archive = format!("WAL_ARCHIVE '{}' ARCHIVE_INTERVAL 1", site.url());
    run_each(
        &client,
        &format!("CREATE DATABASE d VGROUPS 1 {archive}; {ROWS}; ALTER DATABASE d SET timezone = 'Asia/Tokyo'"),
    )
    .await;
    let then = now(&client).await;
    run_each(&client, &format!("DELETE FROM d.t WHERE v > 10; RESTORE DATABASE d FROM '' AS e TO TIMESTAMP '{then}'"))
        .await;
    run_each(&client, &format!("ALTER DATABASE e {archive}; CREATE USER u CREATEDB")).await;
    run_each(&reader, "RESTORE CLUSTER FROM '' FOLLOW").await;

    let application = server.connect("d").await;
    let prepared = application.prepare("SELECT count(*) FROM t").await.expect("prepared");
    let counted = async || application.query_one(&prepared, &[]).await.expect("it runs").get::<_, i64>(0);
    run_each(&application, "BEGIN").await;
    assert_eq!(counted().await, 10);
    assert_eq!(sqlstate(&client, "ALTER DATABASE d RENAME TO broken").await, "55006");
    run_each(&application, "COMMIT").await;
    for (sql, expected) in [
        ("ALTER DATABASE e RENAME TO d", "42P04"),
        ("ALTER DATABASE e RENAME TO pg_catalog", "42P04"),
        ("ALTER DATABASE postgres RENAME TO f", "55006"),
        ("ALTER DATABASE nosuch RENAME TO f", "3D000"),
    ] {
        assert_eq!(sqlstate(&client, sql).await, expected, "{sql}");
    }
    assert_eq!(sqlstate(&reader, "ALTER DATABASE e RENAME TO f").await, "25006");
    assert_eq!(sqlstate(&server.connect("d user=u").await, "ALTER DATABASE e RENAME TO f").await, "42501");

    run_each(&client, "USE e; ALTER DATABASE d RENAME TO broken; ALTER DATABASE e RENAME TO d").await;
    run_each(&client, "INSERT INTO t VALUES (now + 1h, 0)").await;
    assert_eq!(counted().await, 101);
    let names = "SELECT string_agg(name, ',' ORDER BY name) FROM information_schema.ins_databases WHERE name < 'f'";
    wait_for(&reader, names, "broken,d").await;
    wait_for(&reader, "SELECT count(*) FROM d.t", 101).await;

    server.kill();
    let server = site.start("one", &[]).await;
    let client = server.connect("broken").await;
    assert_eq!(column(&client, "SHOW timezone").await, ["Asia/Tokyo"]);
    run_each(&client, &format!("RESTORE DATABASE d FROM '' AS earlier TO TIMESTAMP '{then}'")).await;
    assert_eq!(count_rows(&client, "earlier.t").await, "100");
    run_each(&client, "USE postgres; ALTER DATABASE broken RENAME TO retired").await;
    let by_former_name = format!("RESTORE DATABASE broken FROM '' AS x TO TIMESTAMP '{}'", now(&client).await);
    run_each(&client, "ALTER DATABASE retired RENAME TO broken").await;
    assert_eq!(sqlstate(&client, &by_former_name).await, "42704");
    let heir = site.start("three", &[]).await;
    let client = heir.connect("postgres").await;
    run_each(&client, "RESTORE CLUSTER FROM ''").await;
    assert_eq!(column(&client, names).await, ["broken,d"]);
    assert_eq!((count_rows(&client, "d.t").await, count_rows(&client, "broken.t").await), ("101".into(), "10".into()));
}

#[tokio::test]
async fn comments_of_children_survive_a_crash_a_split_and_restores() {
    let site = Site::new();
    let options = Options::default().set(&format!("backup_dir={}", site.path("store").display()));
    let mut server = Server::start(&site.path("data"), &options).await;
    let client = server.connect("postgres").await;
    run_each(&client, "CREATE DATABASE d VGROUPS 1; USE d; CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (x INT)").await;
    run_each(&client, "CREATE TABLE a USING m TAGS (1) COMMENT 'flushed' b USING m TAGS (2); FLUSH DATABASE d").await;
    run_each(&client, "ALTER TABLE b COMMENT 'logged'").await;
    assert_eq!(sqlstate(&client, &format!("ALTER TABLE b COMMENT '{}'", "x".repeat(1025))).await, "22001");
    server.kill();
    let server = Server::start(&site.path("data"), &options).await;
    let client = server.connect("d").await;
    run_each(&client, &format!("SPLIT VGROUP {}", column(&client, "SHOW VGROUPS").await[0])).await;
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_transactions", 0).await;
    run_each(
        &client,
        "BACKUP DATABASE d TO ''; RESTORE DATABASE d FROM '' AS e; DROP TABLE a; RESTORE TABLE a FROM ''",
    )
    .await;
    let comments = "SELECT db_name, table_name, table_comment FROM information_schema.ins_tables ORDER BY 1, 2";
    assert_eq!(query_lines(&client, comments).await, ["d|a|flushed", "d|b|logged", "e|a|flushed", "e|b|logged"]);
}
