//! TDengine's REST interface: one statement for each request. Its clients expect errors as status 200 with a code.

mod rows;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get, post};
use model::{Error, Result, SqlState, error, fail};
use serde_json::json;
use sql::values::Outcome;
use syntax::points::quote_input;
use syntax::statement::Statement;

use super::HttpState;
use super::body::{BodyReader, SQL_BYTES_MAX};
use super::error::{HttpError, HttpResult};
use super::login::{Client, Credentials};
use super::response::{ResponseWriter, TextRows, respond_json, respond_streaming};
use super::session::HttpSession;
use crate::statistics::count_rows;
use rows::RowFormat;

pub(super) fn routes() -> Router<HttpState> {
    let refuse_websocket = async || {
        let error =
            error!(FeatureNotSupported, "WebSocket is not supported: use the REST client or a PostgreSQL driver");
        HttpError::new(StatusCode::NOT_IMPLEMENTED, error)
    };
    let paths = ["/rest/sql", "/rest/sql/", "/rest/sql/{database}", "/rest/sqlutc", "/rest/sqlutc/{database}"];
    let router = paths.into_iter().fold(Router::new(), |router, path| router.route(path, post(run_sql)));
    router
        .route("/rest/login/{user}/{password}", get(log_in).post(log_in))
        .route("/-/ping", get(async || StatusCode::OK))
        .route("/ws", any(refuse_websocket))
        .route("/rest/ws", any(refuse_websocket))
}

/// An error in the form that TDengine's clients expect.
struct RestError(HttpError);

impl<E: Into<HttpError>> From<E> for RestError {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for RestError {
    fn into_response(self) -> Response {
        let body = respond_json(&describe_error(&self.0.error));
        if self.0.error.state() == SqlState::InvalidPassword {
            body
        } else {
            self.0.into_response().map(|_| body.into_body())
        }
    }
}

/// Describes an error with the code that TDengine has for it.
fn describe_error(error: &Error) -> serde_json::Value {
    let code = match error.state() {
        SqlState::InvalidPassword | SqlState::InvalidAuthorizationSpecification => 0x0357,
        SqlState::DuplicateDatabase => 0x0381,
        SqlState::InvalidCatalogName => 0x0388,
        SqlState::DuplicateTable => 0x0603,
        SqlState::SyntaxError => 0x2600,
        SqlState::UndefinedColumn => 0x2602,
        SqlState::UndefinedTable => 0x2603,
        SqlState::InsufficientPrivilege => 0x2644,
        _ => 0xffff,
    };
    let fields = error.fields();
    let sentences = [&fields.message].into_iter().chain(&fields.detail).chain(&fields.hint);
    let text = sentences.map(|sentence| sentence.trim_end_matches('.')).collect::<Vec<_>>().join(". ");
    json!({"code": code, "desc": text, "sqlstate": fields.state.code()})
}

/// Returns a token that lasts as long as the password.
async fn log_in(
    State(state): State<HttpState>,
    Path((user, password)): Path<(String, String)>,
    parts: Parts,
) -> Result<Response, RestError> {
    let client = Client::log_in(&state, &parts, &Credentials::Password { user, password }).await?;
    client.open_session(None, &[]).await?;
    Ok(respond_json(&json!({"code": 0, "desc": client.issue_token(i64::MAX)?})))
}

async fn run_sql(
    client: HttpResult<Client>,
    database: Option<Path<String>>,
    body: Body,
) -> Result<Response, RestError> {
    let client = client?;
    let zone = client.parameter("tz").or(client.parameter("conn_tz")).unwrap_or("UTC");
    let format = RowFormat {
        zone: syntax::pgvalue::TimeZone::from_name(zone)
            .ok_or_else(|| error!(InvalidParameterValue, "unknown time zone {}", quote_input(zone)))?,
        as_objects: matches!(client.parameter("row_with_meta"), Some("true" | "1")),
    };
    let mut body = BodyReader::new(&client, body, SQL_BYTES_MAX)?.read_to_end().await?;
    let text = String::from_utf8(std::mem::take(&mut body.data)).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| error!(CharacterNotInRepertoire, "the statement is not UTF-8 text"))?;
    let mut settings = vec![("application_name", client.parameter("app").unwrap_or("rest")), ("dialect", "tdengine3")];
    settings.extend(client.parameter("conn_tz").map(|zone| ("TimeZone", zone)));
    let mut session = client.open_session(database.as_ref().map(|name| name.as_str()), &settings).await?;
    Ok(respond_streaming(client, "application/json; charset=utf-8", |mut output| async move {
        let result = run_statement(&mut session, text, format, &mut output).await;
        session.finish(result.as_ref().copied().map_err(Error::state)).await;
        drop((session, body));
        match result {
            Ok(_) => {}
            Err(error) if output.sent_bytes == 0 => output.buffer = describe_error(&error).to_string().into(),
            Err(error) => return Err(error),
        }
        output.close().await
    }))
}

/// Runs a statement and writes its result. Returns the number of rows.
async fn run_statement(
    session: &mut HttpSession,
    text: String,
    format: RowFormat,
    output: &mut ResponseWriter,
) -> Result<u64> {
    let parsed = session.parse_one(text).await?;
    if matches!(parsed.statement, Statement::Begin { .. } | Statement::Declare { .. }) {
        fail!(
            FeatureNotSupported,
            "transactions and cursors are not supported over REST, where each request is a session"
        );
    }
    let affected = match session.start(parsed).await? {
        Outcome::Rows(rows) => {
            let rows = TextRows::new(rows, session.sql.context.value_settings());
            return session.guard.run(format.send_rows(rows, output)).await;
        }
        Outcome::CopyIn(_) | Outcome::CopyOut(..) => fail!(FeatureNotSupported, "COPY is not supported over REST"),
        Outcome::Command(tag) => count_rows(&tag),
        Outcome::Empty => 0,
    };
    let row = if format.as_objects { json!({"affected_rows": affected}) } else { json!([affected]) };
    output.put_json(&json!({"code": 0, "column_meta": [["affected_rows", "INT", 4]], "data": [row], "rows": 1}));
    Ok(affected)
}
