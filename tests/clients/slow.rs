//! Runs dbt and SQLAlchemy's dialect suite against Marigraph and PostgreSQL 15.

use std::collections::BTreeSet;

use tests::clients::{ClientDatabase, client_file, compare_with_postgres};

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

/// Runs the dialect suite. Returns the number of tests that passed, and the names of those that did not.
fn run_dialect_suite(database: &ClientDatabase) -> (usize, BTreeSet<String>) {
    database.query("CREATE SCHEMA test_schema; CREATE SCHEMA test_schema_2");
    let output = database.try_run("pytest", &[&client_file("dialect_suite"), "-q", "--tb=no", "-rpfE"]);
    let report = String::from_utf8_lossy(&output.stdout);
    let passed = report.lines().filter(|line| line.starts_with("PASSED ")).count();
    assert!(passed > 0, "{output:?}");
    let name = |line: &str| {
        let mut parts = line.split("::").skip(1);
        Some(format!("{}::{}", parts.next()?.split('_').next()?, parts.next()?.split(['[', ' ']).next()?))
    };
    let failed = report.lines().filter(|line| line.starts_with("FAILED ") || line.starts_with("ERROR "));
    (passed, failed.map(|line| name(line).unwrap_or_else(|| line.to_owned())).collect())
}

#[tokio::test]
async fn sqlalchemy_dialect_suite_has_only_known_failures() {
    let (total, failed) = run_dialect_suite(&ClientDatabase::postgres().await);
    assert_eq!(failed, BTreeSet::new(), "PostgreSQL passes every test");
    let (passed, failed) = run_dialect_suite(&ClientDatabase::marigraph("").await);
    println!("SQLAlchemy's dialect suite: {passed} of {total} pass ({:.1}%)", 100.0 * passed as f64 / total as f64);
    let known = std::fs::read_to_string(client_file("dialect_suite/known_failures.txt")).expect("the list exists");
    let known = known.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned);
    assert_eq!(failed, known.collect());
    assert!(passed * 10 >= total * 9);
}
