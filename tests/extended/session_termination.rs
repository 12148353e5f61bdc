//! Tests statements and sessions that are ended by an idle timeout or by another session. Other sessions must continue.

use std::time::Duration;

use tests::postgres::Postgres;
use tests::raw::RawClient;
use tests::{Options, Server, wait_until};

/// Sleeps, for tests that are about elapsed time.
#[expect(clippy::disallowed_methods, reason = "the raw clients run on threads that may block")]
fn pause(length: Duration) {
    std::thread::sleep(length);
}

/// Repeats a query until its answer contains `wanted`.
fn wait_for_response(client: &mut RawClient, sql: &str, wanted: &str) {
    let what = format!("{sql} gives {wanted}");
    let answered = wait_until(&what, async || client.query(sql).iter().any(|answer| answer == wanted));
    tokio::runtime::Handle::current().block_on(answered);
}

#[tokio::test]
async fn idle_clients_are_disconnected() {
    let server = Server::start_temporary(&Options::default()).await;
    let postgres = Postgres::start().await;
    let done = tokio::task::spawn_blocking(move || {
        for texts in [
            &["SET idle_session_timeout = '300ms'"][..],
            &["SET idle_in_transaction_session_timeout = '300ms'", "SELECT 1", "BEGIN"],
            &["SET idle_in_transaction_session_timeout = 300", "BEGIN", "SELECT nosuch"],
        ] {
            let heard = [server.port, postgres.port].map(|port| {
                let mut raw = RawClient::connect(port, "postgres");
                let answers: Vec<_> = texts.iter().flat_map(|text| raw.query(text)).collect();
                (answers, raw.read_until_ready())
            });
            assert_eq!(heard[0], heard[1], "{texts:?}");
            assert_eq!(heard[0].1.last().map(String::as_str), Some("end"), "{texts:?}");
        }
        // The idle timeout does not apply while a statement runs, or inside a transaction block.
        let mut raw = RawClient::connect(server.port, "postgres");
        raw.query("SET idle_session_timeout = '300ms'; SET idle_in_transaction_session_timeout = 0");
        let slept = raw.query("SELECT pg_sleep(0.6)");
        assert!(slept.contains(&"complete SELECT 1".to_owned()), "{slept:?}");
        raw.query("BEGIN");
        pause(Duration::from_millis(600));
        assert!(raw.query("SELECT 1").contains(&"row 1".to_owned()));
    });
    done.await.expect("as PostgreSQL does");
}

#[tokio::test]
async fn session_cancels_and_terminates_another() {
    let server = Server::start_temporary(&Options::default()).await;
    let done = tokio::task::spawn_blocking(move || {
        let mut one = RawClient::connect(server.port, "postgres");
        let mut other = RawClient::connect(server.port, "postgres");
        let answers = one.query("SET application_name = 'victim'; SELECT pg_backend_pid()");
        let pid = answers.iter().find_map(|answer| answer.strip_prefix("row ")).expect("a process id").to_owned();
        let seen =
            other.query(&format!("SELECT application_name, state, datname FROM pg_stat_activity WHERE pid = {pid}"));
        assert!(seen.contains(&"row victim|idle|postgres".to_owned()), "{seen:?}");
        one.send(&tests::raw::query("SELECT pg_sleep(60)"));
        let activity = format!("SELECT state, query FROM pg_stat_activity WHERE pid = {pid}");
        wait_for_response(&mut other, &activity, "row active|SELECT pg_sleep(60)");
        assert!(other.query(&format!("SELECT pg_cancel_backend({pid})")).contains(&"row t".to_owned()));
        let heard = one.read_until_ready();
        assert!(heard.contains(&"error 57014 canceling statement due to user request".to_owned()), "{heard:?}");
        // A cancel request has no effect while no statement is running.
        assert!(other.query(&format!("SELECT pg_cancel_backend({pid})")).contains(&"row t".to_owned()));
        pause(Duration::from_millis(100));
        assert!(one.query("SELECT 1").contains(&"row 1".to_owned()));
        assert!(other.query(&format!("SELECT pg_terminate_backend({pid})")).contains(&"row t".to_owned()));
        let heard = one.read_until_ready();
        assert_eq!(heard, ["fatal 57P01 terminating connection due to administrator command", "end"]);
        // The session is unregistered just after its socket closes.
        wait_for_response(&mut other, &format!("SELECT pg_terminate_backend({pid})"), "row f");
        // Ordinary users may terminate only their own sessions.
        other.query("CREATE USER guest");
        let answers = other.query("SELECT pg_backend_pid()");
        let pid = answers.iter().find_map(|answer| answer.strip_prefix("row ")).expect("a process id").to_owned();
        let mut guest = RawClient::connect_as(server.port, "guest", "postgres");
        let refused = guest.query(&format!("SELECT pg_terminate_backend({pid})"));
        assert!(refused.iter().any(|answer| answer.starts_with("error 42501")), "{refused:?}");
    });
    done.await.expect("both are stopped");
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_timeout_ends_statements_and_idle_transactions() {
    let server = Server::start_temporary(&Options::default()).await;
    let mut raw = RawClient::connect(server.port, "postgres");
    raw.query("SET transaction_timeout = '1s'");
    assert!(raw.query("SELECT pg_sleep(600)").concat().contains("57014"));
    raw.query("BEGIN");
    assert!(raw.read_until_ready().concat().contains("25P04"));
}
