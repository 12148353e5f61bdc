//! The routes for schemaless writes, and the steps that all of their formats share.

mod go_regex;
mod histograms;
mod influx;
mod otlp;
mod otlp_json;
mod otlp_names;
mod protobuf;
mod read_response;
mod remote_read;
mod remote_write;
mod samples;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::{get, post};
use model::quote::double_quote;
use model::{Error, Precision, SqlState, error};
use sql::commands::ingest::{Dots, IngestOptions, IngestReport, PointWriter};
use syntax::points::quote_input;

use super::HttpState;
use super::error::{HttpError, HttpResult};
use super::login::Client;
use super::session::HttpSession;

/// The database for Prometheus and OpenTelemetry, unless the request names another.
const METRICS_DATABASE: &str = "metrics";
/// The number of rejected points that a response names.
const REASONS_MAX: usize = 10;
/// The maximum length of the reason for one rejected point, in bytes.
const REASON_BYTES_MAX: usize = 200;

pub(super) fn routes() -> Router<HttpState> {
    Router::new()
        .route("/ping", get(influx::ping))
        .route("/query", get(influx::run_query).post(influx::run_query))
        .route("/write", post(influx::write_version_1))
        .route("/influxdb/v1/write", post(influx::write_version_1))
        .route("/api/v2/write", post(influx::write_version_2))
        .route("/api/v3/write_lp", post(influx::write_version_3))
        .route("/api/v1/read", post(remote_read::read))
        .route("/prometheus/v1/remote_read/{database}", post(remote_read::read))
        .route("/api/v1/write", post(remote_write::write))
        .route("/prometheus/v1/remote_write/{database}", post(remote_write::write))
        .route("/v1/metrics", post(otlp::write))
}

/// The properties of a format that the shared steps need.
struct Format {
    /// The label in the server's metrics, and the session's `application_name`.
    name: &'static str,
    /// The text that stands for a write in the monitoring views and the audit log.
    action: &'static str,
    /// The word for one point in error messages.
    point: &'static str,
    /// The precision of a database that a write creates.
    precision: Precision,
}

impl Format {
    async fn open_session(&self, client: &Client, database: Option<&str>) -> model::Result<HttpSession> {
        client.open_session(database, &[("application_name", self.name), ("dialect", "postgresql")]).await
    }

    /// Opens a session in `database`, and creates that if it is missing.
    async fn open_database(&self, client: &Client, database: &str) -> HttpResult<HttpSession> {
        let mut session = self.open_session(client, Some(database)).await?;
        let plane = client.server.engine.plane();
        if plane.catalog().database(database).is_some() || plane.refresh().await?.database(database).is_some() {
            return Ok(session);
        }
        let name = double_quote(database);
        let precision = self.precision.name();
        match session.run(format!("CREATE DATABASE IF NOT EXISTS {name} PRECISION '{precision}'")).await {
            Ok(_) => Ok(session),
            Err(HttpError { status, error }) => {
                // The name is taken while a restore of it is running.
                let is_restoring = error.state() == SqlState::DuplicateDatabase
                    && !cluster::catalog::SYSTEM_DATABASES.contains(&database);
                let status = if is_restoring { StatusCode::SERVICE_UNAVAILABLE } else { status };
                // Telegraf discards its batch after the words "database not found", whatever the status is.
                let problem = if status.is_server_error() { "database unavailable" } else { "database not found" };
                let message = format!("{problem}: {}: {error}", quote_input(database));
                Err(HttpError::new(status, Error::new(error.state(), message)))
            }
        }
    }

    async fn begin_write(&self, client: &Client, database: &str) -> HttpResult<(HttpSession, PointWriter)> {
        let read_choice = |name: &str, choices: &[&str]| match client.parameter(name) {
            Some(other) if !choices.contains(&other) => Err(error!(
                InvalidParameterValue,
                "{name} must be {}, not {}",
                choices.join(" or "),
                quote_input(other)
            )),
            given => Ok(given),
        };
        let integers_as_double = read_choice("integers", &["double"])?.is_some();
        let dots = match read_choice("dots", &["distinct", "merged"])? {
            None => Dots::DistinctInNewTables,
            Some("distinct") => Dots::Distinct,
            Some(_) => Dots::Merged,
        };
        let mut session = self.open_database(client, database).await?;
        let options = IngestOptions {
            database: database.to_owned(),
            table_name_key: client.parameter("table_name_key").map(str::to_owned),
            integers_as_double,
            dots,
        };
        let writer = PointWriter::begin(&mut session.sql.context, options)?;
        session.start_write(self.action).await?;
        Ok((session, writer))
    }

    /// Records the end of a write. Fails if the write was interrupted, or if privileges kept all its points out.
    async fn end_write(
        &self,
        mut session: HttpSession,
        report: &IngestReport,
        result: HttpResult<()>,
    ) -> HttpResult<()> {
        metrics::counter!("marigraph_ingest_points_total", "format" => self.name).increment(report.written);
        metrics::counter!("marigraph_ingest_rejected_total", "format" => self.name).increment(report.rejected);
        metrics::counter!("marigraph_ingest_truncated_times_total").increment(report.truncated_times);
        let denial = (report.denied > 0).then_some(SqlState::InsufficientPrivilege);
        let failure = result.as_ref().err().map(|failure| failure.error.state()).or(denial);
        let failure = failure.or(report.errors.first().map(|(_, error)| error.state()));
        session.finish(failure.map_or(Ok(report.written), Err)).await;
        let rejections = self.describe_rejections(report);
        if let Err(HttpError { status, error }) = result {
            // After the database was dropped or replaced, a retry finds or creates the new one.
            let status = if status == StatusCode::NOT_FOUND { StatusCode::SERVICE_UNAVAILABLE } else { status };
            let progress = format!("{} {}s were written before this error", report.written, self.point);
            let error = rejections.iter().fold(error.add_detail(&progress), |error, text| error.add_detail(text));
            return Err(HttpError::new(status, error));
        }
        match rejections.filter(|_| report.written == 0 && report.denied > 0) {
            Some(text) => Err(Error::new(SqlState::InsufficientPrivilege, text).into()),
            None => Ok(()),
        }
    }

    fn describe_rejections(&self, report: &IngestReport) -> Option<String> {
        let reasons = report.errors.iter().take(REASONS_MAX).map(|(number, error)| {
            let reason = &error.fields().message;
            format!("{} {number}: {}; ", self.point, &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)])
        });
        let IngestReport { written, rejected, .. } = report;
        (*rejected > 0).then(|| format!("{}written={written} dropped={rejected}", reasons.collect::<String>()))
    }

    /// Returns 204, or else the 400 after which senders go on with their next batch.
    fn choose_status(&self, report: &IngestReport) -> HttpResult<StatusCode> {
        match self.describe_rejections(report).zip(report.errors.first()) {
            None => Ok(StatusCode::NO_CONTENT),
            Some((text, (_, first))) => Err(HttpError::new(
                StatusCode::BAD_REQUEST,
                Error::new(first.state(), format!("partial write: {text}")),
            )),
        }
    }
}

/// Counts data for which the tables have no place.
fn count_skipped(kind: &'static str) {
    metrics::counter!("marigraph_ingest_skipped_total", "kind" => kind).increment(1);
}
