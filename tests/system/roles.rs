//! Tests SET ROLE for a user who is not a superuser.

use tests::fixtures::statements::log_in;
use tests::{column, sqlstate, start_connected};

#[tokio::test]
async fn a_session_has_a_role_only_while_its_user_is_a_member() {
    let (server, root) = start_connected().await;
    let setup = "CREATE ROLE team; CREATE USER ann IN ROLE team; ALTER USER ann SET role = root";
    root.batch_execute(setup).await.expect("created");
    let ann = log_in(&server, "ann", "").await.expect("the stored role is skipped");
    assert_eq!(column(&ann, "SELECT current_user").await, ["ann"]);
    assert_eq!(sqlstate(&ann, "SET ROLE root").await, "42501");
    assert_eq!(sqlstate(&ann, "SELECT set_config('ROLE', 'root', true)").await, "42501");
    let config = format!("host=127.0.0.1 port={} user=ann dbname=postgres options='-c role=root'", server.port);
    let refusal = tokio_postgres::connect(&config, tokio_postgres::NoTls).await.err().expect("a refusal");
    assert_eq!(refusal.code().expect("a SQLSTATE").code(), "42501");

    ann.batch_execute("SET ROLE team").await.expect("a member");
    root.batch_execute("REVOKE team FROM ann").await.expect("revoked");
    assert_eq!(sqlstate(&ann, "SELECT 1").await, "42501");
    ann.batch_execute("RESET ROLE").await.expect("reset");
    assert_eq!(column(&ann, "SELECT current_user").await, ["ann"]);

    assert_eq!(sqlstate(&root, "CREATE ROLE pg_team").await, "42939");
    assert_eq!(sqlstate(&root, "CREATE SCHEMA AUTHORIZATION nobody").await, "42704");
}
