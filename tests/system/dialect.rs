//! Tests the parts of TDengine's dialect that a single-session script cannot cover: logins, privileges, column names
//! and the parameters reported to drivers.

use tests::fixtures::http::send_request;
use tests::fixtures::statements::{run, run_each};
use tests::{Options, Server, column, sqlstate};
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

async fn log_in(server: &Server, user: &str, options: &str) -> Client {
    let config = format!("host=127.0.0.1 port={} user={user} dbname=farm options='{options}'", server.port);
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await.expect("logs in");
    // Drivers that interpolate values into the text use this parameter to decide whether to double backslashes.
    let told = connection.parameter("standard_conforming_strings").map(str::to_owned);
    tokio::spawn(connection);
    let doubled = column(&client, r"SELECT '\\'").await == [r"\"];
    assert_eq!(told.as_deref(), Some(if doubled { "off" } else { "on" }));
    client
}

async fn start_with_schema(folder: &tempfile::TempDir, options: &Options) -> (Server, Client) {
    let server = Server::start(&folder.path().join("data"), options).await;
    let root = server.connect("postgres").await;
    run(&root, "CREATE DATABASE farm VGROUPS 2; CREATE USER ida SYSINFO 0").await;
    run(&root, "USE farm; CREATE STABLE wells (ts TIMESTAMP, depth INT) TAGS (field INT)").await;
    (server, root)
}

async fn dialect_settings(client: &Client) -> String {
    column(client, "SELECT current_setting('double_quotes') || ' ' || current_setting('division')").await.concat()
}

#[tokio::test]
async fn setting_precedence_is_connection_then_user_then_database() {
    let folder = tempfile::tempdir().expect("a folder");
    let (mut server, root) = start_with_schema(&folder, &Options::default()).await;
    run(&root, "ALTER DATABASE farm SET dialect TO tdengine; ALTER ROLE ida SET division = 'integer'").await;
    server.stop().await;
    let server = Server::start(&server.data, &Options::default()).await;
    for (user, options, expected) in [
        ("root", "", "string double"),
        ("ida", "", "string integer"),
        ("ida", "-c dialect=tdengine", "string double"),
        ("root", "-c dialect=postgresql", "identifier integer"),
        ("root", "-c division=double -c dialect=postgresql", "identifier double"),
        ("root", "-c standard_conforming_strings=on", "string double"),
    ] {
        let client = log_in(&server, user, options).await;
        assert_eq!(dialect_settings(&client).await, expected, "{user} {options}");
        run(&client, "SET dialect = postgresql").await;
        run(&client, "DISCARD ALL").await;
        assert_eq!(dialect_settings(&client).await, expected, "{user} {options}");
    }
    let root = server.connect("postgres").await;
    run(&root, "DROP USER ida; DROP DATABASE farm; CREATE USER ida").await;
    assert_eq!(column(&root, "SELECT count(*) FROM pg_db_role_setting").await, ["0"]);
}

#[tokio::test]
async fn cluster_restore_includes_settings_of_added_users() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = folder.path().join("store").display().to_string();
    let (server, root) = start_with_schema(&folder, &Options::default().set(&format!("backup_dir={store}"))).await;
    run(&root, "ALTER USER ida SET dialect = tdengine; ALTER USER root SET dialect = tdengine").await;
    run(&root, &format!("BACKUP CLUSTER TO 'file://{store}' WITH (USERS = 'plain')")).await;
    run(&root, "USE postgres; DROP DATABASE farm; DROP USER ida; ALTER USER root RESET ALL").await;
    run(&root, &format!("RESTORE CLUSTER FROM 'file://{store}'")).await;
    assert_eq!(dialect_settings(&log_in(&server, "ida", "").await).await, "string double");
    assert_eq!(dialect_settings(&log_in(&server, "root", "").await).await, "identifier integer");
}

#[tokio::test]
async fn users_change_own_settings_and_need_pg_monitor_to_see_cluster() {
    let folder = tempfile::tempdir().expect("a folder");
    let (server, root) = start_with_schema(&folder, &Options::default()).await;
    let ida = log_in(&server, "ida", "").await;
    run(&ida, "ALTER USER ida SET dialect = tdengine; ALTER ROLE CURRENT_USER RESET dialect; SHOW STABLES").await;
    let hidden = [
        "SHOW DNODES",
        "SHOW USERS",
        "SHOW VGROUPS",
        "SHOW VARIABLES",
        "SELECT status FROM information_schema.ins_dnodes WHERE endpoint LIKE '1%'",
    ];
    for sql in hidden.iter().chain(&["ALTER USER root SET dialect = tdengine", "ALTER DATABASE farm RESET ALL"]) {
        assert_eq!(sqlstate(&ida, sql).await, "42501", "{sql}");
    }
    for sql in ["SELECT SERVER_STATUS()", "SHOW CLUSTER ALIVE", "SHOW farm.ALIVE"] {
        assert_eq!(column(&ida, sql).await, ["1"], "{sql}");
    }
    assert_eq!(sqlstate(&ida, "SHOW USER PRIVILEGES").await, "42501");
    run(&root, "ALTER USER ida SYSINFO 1").await;
    run(&ida, "SHOW USER PRIVILEGES").await;
    assert_eq!(sqlstate(&ida, hidden[0]).await, "42501");
    run(&root, "GRANT pg_monitor TO ida").await;
    run(&ida, &hidden.join(";")).await;
    assert_eq!(sqlstate(&ida, &format!("ALTER USER ida SET my.note = '{}'", "x".repeat(2000))).await, "54000");
}

#[tokio::test]
async fn cached_plans_do_not_confuse_identifiers_and_strings() {
    let folder = tempfile::tempdir().expect("a folder");
    let (server, root) = start_with_schema(&folder, &Options::default()).await;
    let children: Vec<_> = (0..3000).map(|n| format!("IF NOT EXISTS w{n} USING wells TAGS ({n}) TTL 5")).collect();
    run(&root, &format!("CREATE TABLE {}", children.join(" "))).await;
    assert_eq!(column(&root, "SELECT count(*) FROM information_schema.ins_tables WHERE ttl = 5").await, ["3000"]);
    run(&root, "INSERT INTO w0 VALUES (now, 0) w1 VALUES (now, 1)").await;
    let named = log_in(&server, "root", "-c column_names=written -c backslashes=escape").await;
    let tdengine = log_in(&server, "root", "-c dialect=tdengine").await;
    for n in [0, 0, 0, 0, 1, 1, 0, 1] {
        let sql = format!("SELECT COUNT(*), max(depth) + {n} FROM wells WHERE depth >= {n}");
        for (client, expected) in [(&root, "count|?column?".to_owned()), (&named, format!("count(*)|max(depth) + {n}"))]
        {
            let answer = client.simple_query(&sql).await.expect("runs");
            let SimpleQueryMessage::RowDescription(columns) = &answer[0] else { panic!("no columns") };
            assert_eq!(columns.iter().map(|column| column.name()).collect::<Vec<_>>().join("|"), expected);
        }
        let escaped = format!(r"SELECT depth FROM wells WHERE tbname = '\w{n}'");
        assert!(column(&root, &escaped).await.is_empty());
        assert_eq!(column(&named, &escaped).await, [n.to_string()]);
        assert_eq!(
            column(&tdengine, &format!("SELECT depth FROM wells WHERE tbname = \"w{n}\"")).await,
            [n.to_string()]
        );
    }
    for (names, expected) in [("postgresql", "last"); 3].into_iter().chain([("written", "last(depth)")]) {
        run(&root, &format!("SET column_names = {names}")).await;
        let row = root.query_one("SELECT last(depth) FROM wells WHERE field = $1", &[&1_i32]).await.expect("runs");
        assert_eq!(row.columns()[0].name(), expected);
    }
}

#[tokio::test]
async fn repeatable_read_detects_a_lost_update_in_the_dialect() {
    let folder = tempfile::tempdir().expect("a folder");
    let (server, root) = start_with_schema(&folder, &Options::default()).await;
    run(&root, "CREATE TABLE stock (id int PRIMARY KEY, n int); INSERT INTO stock VALUES (1, 10)").await;
    let client = log_in(&server, "root", "-c dialect=tdengine").await;
    run(&client, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT n FROM stock").await;
    run(&root, "UPDATE stock SET n = 7").await;
    assert_eq!(column(&client, "SELECT n FROM stock").await, ["10"]);
    assert_eq!(sqlstate(&client, "UPDATE stock SET n = 9").await, "40001");
    assert_eq!(column(&root, "SELECT n FROM stock").await, ["7"]);
}

#[tokio::test]
async fn rollback_undoes_drops_and_grants_in_the_dialect() {
    let folder = tempfile::tempdir().expect("a folder");
    let (server, root) = start_with_schema(&folder, &Options::default()).await;
    run(&root, "CREATE TABLE stock (n int); INSERT INTO stock VALUES (10)").await;
    let client = log_in(&server, "root", "-c dialect=tdengine").await;
    run_each(&client, "BEGIN; DROP TABLE stock; ROLLBACK; BEGIN; GRANT SELECT ON stock TO ida; ROLLBACK").await;
    assert_eq!(column(&root, "SELECT n FROM stock").await, ["10"]);
    assert_eq!(sqlstate(&log_in(&server, "ida", "").await, "SELECT n FROM stock").await, "42501");
}

#[tokio::test]
async fn rest_requests_neither_widen_nor_break_views() {
    let folder = tempfile::tempdir().expect("a folder");
    let (server, root) = start_with_schema(&folder, &Options::default()).await;
    let post = |sql| send_request(&server, "POST", "/rest/sql/farm", sql).expect("the server answers").1;
    for sql in [
        "CREATE VIEW all_wells AS SELECT * FROM wells",
        "ALTER STABLE wells ADD COLUMN secret INT",
        "CREATE TABLE stock (n INT)",
        "CREATE VIEW all_stock AS SELECT * FROM stock",
    ] {
        let answer = post(sql);
        assert!(answer.starts_with(r#"{"code":0,"#), "{sql}: {answer}");
    }
    let answer = post("SELECT * FROM all_wells");
    assert!(answer.contains("depth") && !answer.contains("secret"), "{answer}");
    for sql in ["DROP TABLE stock", "DROP STABLE wells"] {
        let answer = post(sql);
        assert!(answer.contains("depend"), "{sql}: {answer}");
    }
    run(&root, "SELECT * FROM all_stock; SELECT * FROM all_wells").await;
}
