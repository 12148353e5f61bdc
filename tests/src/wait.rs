//! Waits for conditions. Every helper that waits is built on [`eventually`], so all have the same timeout.

use std::time::{Duration, Instant};

use tokio_postgres::Client;

use crate::column;

const UNSCALED_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// Returns how long a test waits for anything that must happen: two minutes, multiplied by `TEST_TIMEOUT_SCALE`.
///
/// # Panics
///
/// If the variable is not a positive number.
#[must_use]
pub fn wait_timeout() -> Duration {
    let Ok(text) = std::env::var("TEST_TIMEOUT_SCALE") else { return UNSCALED_TIMEOUT };
    let scale = text.parse().ok().filter(|scale| *scale > 0.0);
    UNSCALED_TIMEOUT.mul_f64(scale.expect("TEST_TIMEOUT_SCALE must be a positive number"))
}

/// Repeats `check` until it succeeds, and returns its value. An error describes what it found instead.
///
/// # Panics
///
/// After [`wait_timeout`], with the last error.
pub async fn eventually<T>(check: impl AsyncFnMut() -> Result<T, String>) -> T {
    let timeout = wait_timeout();
    poll(timeout, check).await.unwrap_or_else(|error| panic!("timed out after {timeout:?}: {error}"))
}

async fn poll<T>(timeout: Duration, mut check: impl AsyncFnMut() -> Result<T, String>) -> Result<T, String> {
    let mut last_error = "the first check did not return".to_owned();
    let attempts = async {
        loop {
            let start = Instant::now();
            match check().await {
                Ok(value) => return value,
                Err(error) => last_error = error,
            }
            // An expensive check runs less often, to leave the processor to the work that it waits for.
            tokio::time::sleep((4 * start.elapsed()).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
        }
    };
    let result = tokio::time::timeout(timeout, attempts).await;
    result.map_err(|_| last_error)
}

/// Turns a condition into the result of a check for [`eventually`].
///
/// # Errors
///
/// The result of `describe`, if the condition is false.
pub fn ensure(condition: bool, describe: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(describe()) }
}

/// Waits until `condition` is true. `what` completes the message "waiting until".
pub async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    eventually(async || ensure(condition().await, || format!("waiting until {what}"))).await;
}

/// Waits until a query returns the single value `wanted`. The query must not fail.
pub async fn wait_for(client: &Client, sql: &str, wanted: impl ToString) {
    let wanted = [wanted.to_string()];
    eventually(async || {
        let found = column(client, sql).await;
        ensure(found == wanted, || format!("{sql} gives {found:?}, not {wanted:?}"))
    })
    .await;
}

/// Waits until exactly `sessions` sessions are running `sql`.
pub async fn wait_for_statement(observer: &Client, sql: &str, sessions: usize) {
    let sql = sql.replace('\'', "''");
    let running = format!("SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query = '{sql}'");
    wait_for(observer, &running, sessions).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn check_is_repeated_until_it_succeeds() {
        let mut results = [Err(String::new()), Err(String::new()), Ok(7)].into_iter();
        assert_eq!(eventually(async || results.next().expect("no check follows a success")).await, 7);
    }

    #[tokio::test]
    async fn hanging_check_times_out_with_the_last_error() {
        let mut error = Some("two rows".to_owned());
        let check = async || match error.take() {
            Some(error) => Err::<(), _>(error),
            None => std::future::pending().await,
        };
        assert_eq!(poll(Duration::from_millis(50), check).await, Err("two rows".to_owned()));
    }
}
