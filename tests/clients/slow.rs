//! The client tests that take too long for `make test-all`: dbt, SQLAlchemy's dialect suite and repeated restores.

use tests::clients::{ClientDatabase, assert_same_lines, client_file, compare_with_postgres};

#[tokio::test]
async fn dbt_builds_and_rebuilds_its_models() {
    compare_with_postgres(|database| {
        database.run("cp", &["-r", &client_file("dbt/."), "."]);
        for day in ["day: 1", "day: 2"] {
            database.run("dbt", &["--no-version-check", "build", "--vars", day]);
        }
        database.query(
            "SET search_path = analytics; SELECT * FROM totals ORDER BY 1; SELECT * FROM heavy ORDER BY 1; \
             SELECT * FROM latest ORDER BY 1; SELECT * FROM merged ORDER BY 1; \
             SELECT device, watts, dbt_valid_to IS NULL FROM history ORDER BY 1, 2; \
             SELECT obj_description('totals'::regclass); \
             SELECT table_name, table_type FROM information_schema.tables WHERE table_schema = 'analytics' ORDER BY 1",
        )
    })
    .await;
}

/// Runs the dialect suite. Returns the number of tests that passed, and a line with the error of each that did not.
fn run_dialect_suite(database: &ClientDatabase) -> (usize, Vec<String>) {
    database.query("CREATE SCHEMA test_schema; CREATE SCHEMA test_schema_2");
    let output = database.try_run("pytest", &[&client_file("dialect_suite"), "-vv", "--tb=no", "-rpfE"]);
    let report = String::from_utf8_lossy(&output.stdout);
    let passed = report.lines().filter(|line| line.starts_with("PASSED ")).count();
    assert!(passed > 0, "{output:?}");
    let failed = report.lines().filter(|line| line.starts_with("FAILED ") || line.starts_with("ERROR "));
    (passed, failed.map(str::to_owned).collect())
}

#[tokio::test]
async fn sqlalchemy_dialect_suite_passes_without_wrong_values() {
    let (total, failed) = run_dialect_suite(&ClientDatabase::postgres().await);
    assert!(failed.is_empty(), "PostgreSQL fails {failed:#?}");
    let (passed, failed) = run_dialect_suite(&ClientDatabase::marigraph("").await);
    println!("SQLAlchemy's dialect suite: {passed} of {total} pass ({:.1}%)", 100.0 * passed as f64 / total as f64);
    println!("{}", failed.join("\n"));
    assert!(passed * 10 >= total * 9, "fewer than 90% pass");
    let wrong: Vec<_> = failed.iter().filter(|line| !line.contains("(psycopg.errors.")).collect();
    assert!(wrong.is_empty(), "these failed without an error from the server: {wrong:#?}");
}

#[tokio::test]
async fn a_dump_replaces_the_objects_that_it_was_made_from() {
    let database = ClientDatabase::marigraph("").await;
    database.run_script(&client_file("schema.sql"));
    let expected = database.run_script(&client_file("describe.sql"));
    database.run_script(&database.dump(&["--clean", "--if-exists", "--inserts"]));
    assert_same_lines(&database.run_script(&client_file("describe.sql")), &expected);
    database.run("pg_restore", &["-d", "app", "--clean", "--single-transaction", &database.dump(&["-Fc"])]);
    assert_same_lines(&database.run_script(&client_file("describe.sql")), &expected);
}
