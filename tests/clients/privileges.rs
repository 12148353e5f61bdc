//! Tests owners and grants as psql, pg_dump and the system tables show them.

use tests::clients::{ClientDatabase, assert_same_lines, client_file};

const ROLES: &str = r#"CREATE USER ann; CREATE USER "b=""c"; CREATE ROLE staff; GRANT staff TO ann"#;

async fn start_with_tenants() -> ClientDatabase {
    let database = ClientDatabase::marigraph("").await;
    database.run_script(&client_file("tenants.sql"));
    database
}

fn query_as(database: &ClientDatabase, user: &str, sql: &str) -> String {
    database.run("psql", &["-XqAt", "-U", user, "-c", sql])
}

fn assert_refused(database: &ClientDatabase, user: &str, sql: &str, message: &str) {
    let output = database.try_run("psql", &["-X", "-U", user, "-c", sql]);
    assert!(String::from_utf8_lossy(&output.stderr).contains(message), "{sql}: {output:?}");
}

#[tokio::test]
async fn owners_and_grants_travel_in_dumps() {
    let mut source = ClientDatabase::postgres().await;
    source.query(ROLES);
    source.run_script(&client_file("grants.sql"));
    let expected = source.run_script(&client_file("describe_grants.sql"));
    for target in
        [ClientDatabase::marigraph("").await, ClientDatabase::marigraph("").await, ClientDatabase::postgres().await]
    {
        target.query(ROLES);
        target.run_script(&source.dump(&[]));
        assert_same_lines(&target.run_script(&client_file("describe_grants.sql")), &expected);
        source = target;
    }
}

#[tokio::test]
async fn a_dump_keeps_conditional_grants() {
    let source = start_with_tenants().await;
    source.query("GRANT READ ON app.* TO tenant");
    let copy = ClientDatabase::marigraph("").await;
    let postgres = ClientDatabase::postgres().await;
    for target in [&copy, &postgres] {
        target.query("CREATE USER tenant; CREATE USER device");
        target.run_script(&source.dump(&[]));
        assert_eq!(query_as(target, "tenant", "SELECT id FROM ledger"), "1\n");
    }
    assert_refused(&postgres, "tenant", "SELECT * FROM meters", "permission denied");
    assert_eq!(query_as(&copy, "tenant", "SELECT site FROM meters"), "north\n");
    assert_eq!(copy.query("SELECT * FROM pg_policies"), source.query("SELECT * FROM pg_policies"));
    let refused = source.try_run("pg_dump", &["-U", "tenant", "-t", "meters"]);
    assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("row-level security"));
    let query = "SELECT v FROM meters";
    for script in [
        format!("{query}; {query}; SET row_security = off; {query}"),
        format!("PREPARE q AS {query}; EXECUTE q; EXECUTE q; SET row_security = off; EXECUTE q"),
        "SET row_security = off; COPY meters TO STDOUT".to_owned(),
    ] {
        assert_refused(&source, "tenant", &script, "row-level security");
    }
    assert_eq!(query_as(&source, "tenant", "SET row_security = off; SELECT v FROM n1"), "1\n");
    let tenant_dump = source.run("pg_dump", &["-U", "tenant", "-t", "meters", "--enable-row-security"]);
    assert!(tenant_dump.contains("north") && !tenant_dump.contains("south"), "{tenant_dump}");
}

#[tokio::test]
async fn psql_shows_conditions() {
    let database = start_with_tenants().await;
    for command in [r"\dp meters", "SELECT * FROM pg_policies", "SHOW USER PRIVILEGES"] {
        assert!(database.query(command).contains("'south'"), "{command}");
        let tenant_output = query_as(&database, "tenant", command);
        assert!(tenant_output.contains("'north'") && !tenant_output.contains("south"), "{tenant_output}");
    }
    assert!(database.run("psql", &["-Xc", r"\d meters"]).contains("USING (site = 'north')"));
    assert_eq!(database.query(r"\du tenant"), "tenant||{}\n");
}

#[tokio::test]
async fn system_tables_hide_other_tenants() {
    let database = start_with_tenants().await;
    for (sql, expected) in [
        ("SHOW TABLES", "n1\n"),
        ("SELECT name, ntables FROM information_schema.ins_databases", "app|\n"),
        ("SELECT tag_value FROM information_schema.ins_tags", "north\n"),
        ("SELECT * FROM information_schema.ins_tags WHERE table_name = 's1'", ""),
        ("SELECT table_name FROM information_schema.tables WHERE table_schema = 'public'", "meters\n"),
        ("SELECT count(*) FROM information_schema.table_constraints", "0\n"),
        (
            "SELECT reltuples, pg_table_size(oid), pg_database_size('app') FROM pg_class WHERE relname = 'meters'",
            "-1||\n",
        ),
        ("SELECT count(n_live_tup) FROM pg_stat_user_tables", "0\n"),
        ("SELECT count(last_value) FROM pg_sequences", "0\n"),
        ("SELECT has_table_privilege('n1', 'select'), row_security_active('meters')", "t|t\n"),
        ("SHOW CLUSTER ALIVE", "1\n"),
    ] {
        assert_eq!(query_as(&database, "tenant", sql), expected, "{sql}");
    }
    assert_refused(&database, "tenant", "SELECT has_table_privilege('s1', 'select')", "does not exist");
    assert_eq!(query_as(&database, "device", "SHOW TABLES; SHOW STABLES"), "meters\n");
    database.query("CREATE USER reader; GRANT ALL ON *.* TO reader");
    assert_eq!(query_as(&database, "reader", "SHOW TABLES"), "ledger\nn1\ns1\n");
}

#[tokio::test]
async fn cluster_internals_need_pg_monitor() {
    let database = start_with_tenants().await;
    database.query("GRANT pg_monitor TO device");
    for sql in ["SHOW DNODES", "SHOW VGROUPS", "SHOW USERS", "SHOW REPLICAS", "SHOW VARIABLES"] {
        assert_refused(&database, "tenant", sql, "pg_monitor");
        query_as(&database, "device", sql);
    }
}

#[tokio::test]
async fn built_in_roles_see_and_signal_other_sessions() {
    let database = start_with_tenants().await;
    // After SET ROLE, the session itself belongs to another user.
    let read = "SET ROLE tenant; SELECT query FROM pg_stat_activity WHERE pid = pg_backend_pid()";
    let terminate = "SET ROLE tenant; SELECT pg_terminate_backend(pg_backend_pid()); SELECT pg_sleep(30)";
    database.query("GRANT tenant TO device");
    assert_eq!(database.query(read), "<insufficient privilege>\n");
    assert_refused(&database, "device", terminate, "must be a member");
    database.query("GRANT pg_monitor, pg_signal_backend TO tenant");
    assert!(database.query(read).contains("pg_stat_activity"));
    assert_refused(&database, "root", terminate, "must be a superuser");
    assert_refused(&database, "device", terminate, "terminating connection");
}
