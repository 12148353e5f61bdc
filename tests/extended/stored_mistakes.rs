//! Tests that the SQL which 1.2.0 has stored keeps running, although new text with its mistakes is refused.
//! `tests/data/released/a13666be/mistakes.sql` has the objects.

use tests::fixtures::statements::{query_lines, run, run_each, wait_for_row};
use tests::{Options, Server, root, sqlstate};

#[tokio::test]
async fn stored_mistakes_run_and_new_ones_beside_them_fail() {
    let folder = tempfile::tempdir().unwrap();
    crate::released::unpack(&root().join("tests/data/released/a13666be/mistakes.tar.zst"), folder.path());
    let server = Server::start(folder.path(), &Options::default()).await;
    let client = server.connect("postgres").await;

    // Repeated statements use cached plans and compiled expressions.
    for id in 3..9 {
        let writes = format!(
            "INSERT INTO jobs (id, name) VALUES ({id}, 'n{id}') ON CONFLICT (id) DO UPDATE SET at = DEFAULT;
             UPDATE jobs SET at = DEFAULT WHERE id = {id};
             INSERT INTO jobs (id) SELECT {id} + n FROM generate_series(100, 200, 100) n;
             DELETE FROM jobs WHERE id > 100 AND is_past(at) AND id IN (SELECT id FROM past)"
        );
        run_each(&client, &writes).await;
        assert_eq!(query_lines(&client, "SELECT n FROM pairs").await, [(id * id).to_string()]);
        assert_eq!(sqlstate(&client, "SELECT id FROM past WHERE at < now() + 9000").await, "42883");
    }
    assert_eq!(query_lines(&client, "SELECT * FROM sorted LIMIT 2").await, ["B|w", "a|w"]);
    assert_eq!(sqlstate(&client, "INSERT INTO jobs (id, name) VALUES (9, 'A')").await, "23505");
    assert_eq!(sqlstate(&client, "UPDATE jobs SET at = '1970-01-02'").await, "23514");
    for mistake in [
        "DELETE FROM jobs WHERE is_past(at) AND day < 20260101",
        "SELECT is_past(now() - 90)",
        "UPDATE jobs SET at = DEFAULT WHERE at < now() - 90",
    ] {
        assert_eq!(sqlstate(&client, mistake).await, "42883", "{mistake}");
    }

    let changes = "REFRESH MATERIALIZED VIEW early; ALTER TABLE jobs RENAME at TO due;
        ALTER TABLE jobs ALTER name TYPE varchar(9); CREATE TABLE copied (LIKE jobs INCLUDING DEFAULTS);
        CREATE VIEW above AS SELECT * FROM past; INSERT INTO copied (id) VALUES (1)";
    run_each(&client, changes).await;
    let counts = "SELECT (SELECT count(*) FROM early), (SELECT count(*) FROM above), \
        (SELECT count(*) FROM information_schema.columns WHERE table_name = 'past')";
    assert_eq!(query_lines(&client, counts).await, ["8|8|2"]);
    run(&client, "INSERT INTO m1 USING meters TAGS (1) VALUES (now - 1d, 7)").await;
    wait_for_row(&client, "SELECT n FROM hourly", "1").await;
}
