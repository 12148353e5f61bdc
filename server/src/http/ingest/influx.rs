//! The write interfaces of InfluxDB 1 to 3, and the two InfluxQL statements that their clients send at startup.

use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use model::{Precision, SqlState, error};
use serde_json::json;
use sql::commands::ingest::LineWriter;
use sql::statement::StatementContext;
use syntax::points::lines::parse_precision;

use super::Format;
use crate::http::body::BodyReader;
use crate::http::error::HttpResult;
use crate::http::login::Client;
use crate::http::response::respond_json;

const LINES: Format = Format { name: "lines", action: "WRITE LINES", point: "line", precision: Precision::Nano };
/// The maximum size of an unpacked body.
const BODY_BYTES_MAX: u64 = 1 << 30;
const QUERY_BYTES_MAX: u64 = 16 << 10;
/// The pause in a body after which the lines so far are written, so that a stalled request holds no memory.
const FLUSH_DELAY: Duration = Duration::from_secs(1);

pub(super) async fn ping() -> impl IntoResponse {
    (StatusCode::NO_CONTENT, [("x-influxdb-version", "1.8.0"), ("x-influxdb-build", "Marigraph")])
}

pub(super) async fn write_version_1(client: Client, body: Body) -> HttpResult<StatusCode> {
    write_lines(&client, "db", "ns", body).await
}

pub(super) async fn write_version_2(client: Client, body: Body) -> HttpResult<StatusCode> {
    write_lines(&client, "bucket", "ns", body).await
}

pub(super) async fn write_version_3(client: Client, body: Body) -> HttpResult<StatusCode> {
    if client.parameter("accept_partial") == Some("false") {
        return Err(
            error!(FeatureNotSupported, "accept_partial=false is not supported: a request is not atomic").into()
        );
    }
    write_lines(&client, "db", "auto", body).await
}

async fn write_lines(
    client: &Client,
    database_parameter: &str,
    default_precision: &str,
    body: Body,
) -> HttpResult<StatusCode> {
    let missing =
        || error!(InvalidParameterValue, "the URL needs the parameter {database_parameter}, which names the database");
    let database = client.parameter(database_parameter).ok_or_else(missing)?;
    // A bucket of InfluxDB 1.8 ends with its retention policy.
    let database = database.strip_suffix("/autogen").or(database.strip_suffix('/')).unwrap_or(database);
    let policy = client.parameter("rp").filter(|name| !matches!(*name, "autogen" | "default"));
    let database = &[database].into_iter().chain(policy).collect::<Vec<_>>().join("/").replace('.', "_");
    if client.parameter("ttl").is_some_and(|days| days != "0") {
        return Err(error!(FeatureNotSupported, "the parameter ttl is not supported: set KEEP on the database").into());
    }
    let unit_ns = parse_precision(client.parameter("precision").unwrap_or(default_precision))?;
    let body = BodyReader::new(client, body, BODY_BYTES_MAX)?;
    let (mut session, points) = LINES.begin_write(client, database).await?;
    let mut writer = LineWriter::new(points, unit_ns);
    let result = session.guard.run(copy_lines(&session.sql.context, body, &mut writer)).await;
    LINES.end_write(session, &writer.points.report, result).await?;
    LINES.choose_status(&writer.points.report)
}

async fn copy_lines(session: &StatementContext, mut body: BodyReader, writer: &mut LineWriter) -> HttpResult<()> {
    loop {
        let read = match tokio::time::timeout(FLUSH_DELAY, body.read_chunk()).await {
            Ok(read) => read,
            Err(_) => {
                writer.flush(session).await?;
                body.read_chunk().await
            }
        };
        match read {
            Ok(Some(chunk)) => writer.feed(session, &chunk).await?,
            Ok(None) => return Ok(writer.finish(session).await?),
            Err(failure) => {
                // The whole lines of a body that was cut off are good. The rest is not: `v=12` may have been `v=123`.
                if failure.error.state() == SqlState::ProtocolViolation {
                    writer.flush(session).await?;
                }
                return Err(failure);
            }
        }
    }
}

/// Answers CREATE DATABASE and SHOW DATABASES.
pub(super) async fn run_query(client: Client, body: Body) -> HttpResult {
    let form = BodyReader::new(&client, body, QUERY_BYTES_MAX)?.read_to_end().await?.data;
    let posted = form_urlencoded::parse(&form).find(|(name, _)| name == "q").map(|(_, query)| query);
    let query = client.parameter("q").or(posted.as_deref()).unwrap_or_default().trim().trim_end_matches(';');
    let mut result = json!({"statement_id": 0});
    if let Some(name) = strip_keywords(query, ["CREATE", "DATABASE"]).and_then(parse_name) {
        LINES.open_database(&client, &name.replace('.', "_")).await?;
    } else if strip_keywords(query, ["SHOW", "DATABASES"]) == Some("") {
        let names = LINES.open_session(&client, None).await?.run("SHOW USER DATABASES".to_owned()).await?;
        result["series"] =
            json!([{"name": "databases", "columns": ["name"], "values": names.chunks(1).collect::<Vec<_>>()}]);
    } else {
        return Err(error!(
            FeatureNotSupported,
            "InfluxQL is not supported, except for CREATE DATABASE name and SHOW DATABASES"
        )
        .with_hint("Query with SQL, through a PostgreSQL client or /rest/sql.")
        .into());
    }
    Ok(respond_json(&json!({"results": [result]})))
}

fn strip_keywords<'a>(query: &'a str, keywords: [&str; 2]) -> Option<&'a str> {
    keywords.into_iter().try_fold(query, |query, keyword| {
        let (word, rest) = query.split_once(char::is_whitespace).unwrap_or((query, ""));
        word.eq_ignore_ascii_case(keyword).then(|| rest.trim())
    })
}

/// Parses an identifier of InfluxQL, whose quoted form is that of a JSON string.
fn parse_name(text: &str) -> Option<String> {
    let is_plain = !text.is_empty() && text.chars().all(|character| character.is_alphanumeric() || character == '_');
    if is_plain { Some(text.to_owned()) } else { serde_json::from_str(text).ok() }
}
