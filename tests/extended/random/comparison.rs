//! Fetches query results in a comparable form, and compares two of them.

use tests::cells;
use tests::grammar::Query;
use tokio_postgres::Client;

/// The SQLSTATE of a number that is out of range.
const OVERFLOW: &str = "22003";

/// The failpoint `query.spill_early` refuses memory at random, also while an operator reads back what it has spilled.
const MEMORY_RETRIES_MAX: usize = 8;

/// The rows, or the SQLSTATE and the message of the error.
pub(super) type QueryResult = Result<Vec<String>, String>;

/// The outcome of a comparison with one oracle.
pub(super) enum Verdict {
    Equal,
    /// The oracle returned this error, so nothing was compared.
    Skipped(String),
    /// The server returned this error.
    Rejected(String),
    /// The rows differ, or there was an internal error.
    Failed(String),
}

/// Runs a query and returns its normalized rows, sorted unless the query orders them.
pub(super) async fn fetch_result(client: &Client, query: &Query) -> QueryResult {
    for _ in 0..MEMORY_RETRIES_MAX {
        match run_query(client, query).await {
            Err(error) if error.starts_with("53200") => {}
            result => return result,
        }
    }
    run_query(client, query).await
}

async fn run_query(client: &Client, query: &Query) -> QueryResult {
    let messages = client.simple_query(&query.sql).await;
    if messages.is_err() && query.sql.starts_with("BEGIN") {
        let _ = client.batch_execute("ROLLBACK").await;
    }
    let messages = messages.map_err(|error| {
        let error = error.as_db_error().unwrap_or_else(|| panic!("the connection is lost: {error}\n{}", query.sql));
        format!("{} {}", error.code().code(), error.message())
    })?;
    let mut rows: Vec<_> =
        cells(&messages).map(|row| row.into_iter().map(normalize).collect::<Vec<_>>().join("|")).collect();
    if !query.is_ordered {
        rows.sort_unstable();
    }
    Ok(rows)
}

/// Rounds numbers to twelve digits, because the servers print quotients and averages with different lengths.
pub(super) fn normalize(cell: Option<&str>) -> String {
    let Some(cell) = cell else { return "NULL".to_owned() };
    match cell.parse::<f64>().and_then(|number| format!("{:.11e}", number + 0.0).parse::<f64>()) {
        Ok(number) => number.to_string(),
        Err(_) => format!("'{cell}'"),
    }
}

/// Compares the server's result with an oracle's.
pub(super) fn compare_results(actual: &QueryResult, expected: &QueryResult) -> Verdict {
    let is_internal = |error: &str| error.starts_with("XX") || error.to_lowercase().contains("internal error");
    match (actual, expected) {
        (Err(error), _) if is_internal(error) => Verdict::Failed(error.clone()),
        (_, Err(error)) if is_internal(error) => Verdict::Failed(format!("in the oracle: {error}")),
        (Err(actual), Err(expected)) if actual.starts_with(OVERFLOW) && expected.starts_with(OVERFLOW) => {
            Verdict::Equal
        }
        (Ok(_), Err(error)) if error.starts_with(OVERFLOW) => Verdict::Failed(format!("expected {error}")),
        (Err(error), _) => Verdict::Rejected(error.clone()),
        (_, Err(error)) => Verdict::Skipped(error.clone()),
        (Ok(actual), Ok(expected)) if actual == expected => Verdict::Equal,
        (Ok(actual), Ok(expected)) => {
            let equal = actual.iter().zip(expected).take_while(|(one, other)| one == other).count();
            let show = |rows: &[String]| format!("{} rows, {:?}", rows.len(), &rows[equal..rows.len().min(equal + 4)]);
            Verdict::Failed(format!("from row {} on: got {}; expected {}", equal + 1, show(actual), show(expected)))
        }
    }
}
