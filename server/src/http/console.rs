//! The routes with which the console logs in and runs scripts. Results are JSON lines, with values in PostgreSQL's text
//! format, because JavaScript's numbers cannot hold a BIGINT or nanoseconds.

use std::time::Instant;

use arrow::array::Array;
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::routing::post;
use model::access::MONITOR;
use model::{Result, SqlState, error, fail};
use serde::Deserialize;
use serde_json::json;
use sql::values::{Outcome, TransactionStatus};
use syntax::statement::ParsedStatement;

use super::body::{BodyReader, SQL_BYTES_MAX};
use super::error::HttpResult;
use super::login::Client;
use super::response::{ResponseWriter, TextRows, respond_json, respond_streaming};
use super::session::HttpSession;
use super::{HttpState, VERSION};
use crate::statistics::count_rows;
use crate::wire::rows::command_tag;

const TOKEN_LIFETIME_S: i64 = 12 * 3600;
const DEFAULT_ROWS: usize = 10_000;
/// The most rows of one result.
const ROWS_MAX: usize = 200_000;
/// The size of a response from which its results are cut.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

pub(super) fn routes() -> Router<HttpState> {
    Router::new()
        .route("/api/login", post(log_in))
        .route("/api/sql", post(run_script))
        .route("/api/audit", post(read_audit_log))
}

async fn log_in(State(state): State<HttpState>, client: Client) -> HttpResult {
    let token = client.issue_token(TOKEN_LIFETIME_S)?;
    let user = &client.user.name;
    // A login that would fail at its first statement fails here, and is audited.
    client.open_session(None, &[]).await?;
    let catalog = client.server.engine.plane().catalog();
    let principal = catalog.principal(user);
    let may_monitor = principal.is_member_of(MONITOR);
    Ok(respond_json(&json!({
        "token": token, "user": user, "version": VERSION, "expires_in": TOKEN_LIFETIME_S,
        "pg_port": state.config.pg_listen.port(), "may_monitor": may_monitor, "is_superuser": principal.is_superuser(),
    })))
}

/// Sends a superuser the latest records of this dnode.
async fn read_audit_log(State(state): State<HttpState>, client: Client) -> HttpResult {
    let _session = client.open_session(None, &[]).await?;
    if !client.server.engine.plane().catalog().principal(&client.user.name).is_superuser() {
        return Err(error!(InsufficientPrivilege, "only a superuser can read the audit log").into());
    }
    let records = tokio::task::spawn_blocking(move || crate::audit::read_latest(&state.config.data_dir))
        .await
        .map_err(model::Error::internal)?;
    Ok(respond_json(&records.map_err(|fault| error!(IoError, "could not read the audit log: {fault}"))?))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ScriptRequest {
    sql: String,
    database: Option<String>,
    timezone: Option<String>,
    /// The most rows of each result.
    limit: Option<usize>,
    #[serde(default)]
    read_only: bool,
}

async fn run_script(client: Client, body: Body) -> HttpResult {
    let mut body = BodyReader::new(&client, body, SQL_BYTES_MAX)?.read_to_end().await?;
    let request: ScriptRequest = serde_json::from_slice(&std::mem::take(&mut body.data))
        .map_err(|fault| error!(ProtocolViolation, "invalid request: {fault}"))?;
    let mut settings = vec![("application_name", "console"), ("DateStyle", "ISO")];
    settings.extend(request.timezone.as_deref().map(|zone| ("TimeZone", zone)));
    settings.extend(request.read_only.then_some(("default_transaction_read_only", "on")));
    let session = client.open_session(request.database.as_deref().filter(|name| !name.is_empty()), &settings).await?;
    let plane = client.server.engine.plane().clone();
    let rows_max = request.limit.unwrap_or(DEFAULT_ROWS).min(ROWS_MAX);
    Ok(respond_streaming(client, "application/x-ndjson", |output| async move {
        let mut runner = ScriptRunner { session, output, rows_max, is_read_only: request.read_only };
        let result = runner.run_statements(request.sql).await;
        let mut output = runner.end_session(result)?;
        drop(body);
        put_event(&mut output, &json!({"type": "end", "catalog_index": plane.catalog().index}));
        output.close().await
    }))
}

fn put_event(output: &mut ResponseWriter, event: &serde_json::Value) {
    output.put_json(event);
    output.put("\n");
}

/// Runs the statements of a script as psql does: each commits on its own, unless the script says BEGIN.
struct ScriptRunner {
    session: HttpSession,
    output: ResponseWriter,
    rows_max: usize,
    is_read_only: bool,
}

impl ScriptRunner {
    /// Runs statements up to the first error.
    async fn run_statements(&mut self, script: String) -> Result<()> {
        let mut statements = self.session.parse(script).await?.into_iter().peekable();
        let mut is_first = true;
        while let Some(parsed) = statements.next() {
            let started = Instant::now();
            let result = self.run_statement(parsed).await;
            let elapsed_ms = started.elapsed().as_secs_f64() * 1e3;
            for notice in
                self.session.finish(result.as_ref().map(|(tag, _)| count_rows(tag)).map_err(model::Error::state)).await
            {
                self.put_notice(notice.severity, &notice.message);
            }
            let (tag, is_cut) = result?;
            // A transaction ends with its request, so it cannot protect a statement that is sent later.
            if statements.peek().is_none()
                && (matches!(&*tag, "BEGIN" | "START TRANSACTION") || (tag == "ROLLBACK" && is_first))
            {
                return Err(error!(
                    NoActiveSqlTransaction,
                    "{tag} has no effect: each run is a new session, and commits by itself"
                )
                .with_hint("Select the whole transaction, from BEGIN to COMMIT or ROLLBACK, and run it at once."));
            }
            is_first = false;
            put_event(
                &mut self.output,
                &json!({"type": "complete", "tag": tag, "elapsed_ms": elapsed_ms, "truncated": is_cut}),
            );
            self.output.flush().await?;
        }
        Ok(())
    }

    /// Returns the command tag, and whether rows were left out.
    async fn run_statement(&mut self, parsed: ParsedStatement) -> Result<(String, bool)> {
        if self.is_read_only && !self.session.sql.context.settings().is_read_only() {
            fail!(ReadOnlySqlTransaction, "a script that is refreshed automatically must stay read-only");
        }
        match self.session.start(parsed).await? {
            Outcome::Empty => Ok((String::new(), false)),
            Outcome::Command(tag) => Ok((tag, false)),
            Outcome::CopyIn(_) => {
                fail!(FeatureNotSupported, "a script cannot run COPY FROM STDIN: use the import view")
            }
            Outcome::Rows(rows) | Outcome::CopyOut(rows, ..) => {
                let rows = TextRows::new(rows, self.session.sql.context.value_settings());
                self.session.guard.run(send_rows(rows, self.rows_max, &mut self.output)).await
            }
        }
    }

    fn put_notice(&mut self, severity: &str, message: &str) {
        put_event(&mut self.output, &json!({"type": "notice", "severity": severity, "message": message}));
    }

    /// Reports the outcome of the script, and rolls back its open transaction.
    fn end_session(mut self, result: Result<()>) -> Result<ResponseWriter> {
        if self.session.sql.context.status() != TransactionStatus::Idle {
            self.put_notice("WARNING", "the transaction was rolled back, because the script ended without COMMIT");
        }
        match result {
            Ok(()) => {}
            Err(error) if error.state() == SqlState::ConnectionFailure => return Err(error),
            Err(error) => {
                let fields = error.fields();
                let event = json!({
                    "type": "error", "code": fields.state.code(), "message": fields.message,
                    "detail": fields.detail, "hint": fields.hint, "position": fields.position,
                });
                put_event(&mut self.output, &event);
            }
        }
        Ok(self.output)
    }
}

async fn send_rows(mut result: TextRows, rows_max: usize, output: &mut ResponseWriter) -> Result<(String, bool)> {
    let columns = result.rows.columns.iter().map(|column| {
        let prefix = if column.pg_type.element == 0 || column.pg_type.name.starts_with('_') { "" } else { "_" };
        json!({"name": column.name, "type": format!("{prefix}{}", column.pg_type.name)})
    });
    put_event(output, &json!({"type": "columns", "columns": columns.collect::<Vec<_>>()}));
    let mut sent = 0;
    let mut is_cut = false;
    while !is_cut && let Some((slice, texts)) = result.read_slice().await? {
        output.put(r#"{"type":"rows","rows":["#);
        for row in 0..slice.num_rows() {
            is_cut = sent == rows_max || output.sent_bytes + output.buffer.len() >= RESPONSE_BYTES_MAX;
            if is_cut {
                break;
            }
            output.put(if row == 0 { "" } else { "," });
            output.put_json(&texts.iter().map(|text| text.is_valid(row).then(|| text.value(row))).collect::<Vec<_>>());
            sent += 1;
        }
        output.put("]}\n");
        output.flush_if_full().await?;
    }
    Ok((command_tag(result.rows.tag, sent as u64), is_cut))
}
