//! Turns errors into HTTP responses.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use model::{Error, SqlState};
use serde_json::json;

use super::response::respond_json;

/// The result of a handler.
pub(super) type HttpResult<T = Response> = Result<T, HttpError>;

/// An error with the status that reports it.
#[derive(Debug)]
pub(super) struct HttpError {
    pub(super) status: StatusCode,
    pub(super) error: Error,
}

impl HttpError {
    pub(super) const fn new(status: StatusCode, error: Error) -> Self {
        Self { status, error }
    }
}

impl From<Error> for HttpError {
    /// Chooses 503 for everything that a retry may cure. Most collectors discard their data after a 4xx, even 429.
    fn from(error: Error) -> Self {
        let status = match (error.state(), &error.state().code()[..2]) {
            (SqlState::InsufficientPrivilege, _) => StatusCode::FORBIDDEN,
            (SqlState::InvalidCatalogName, _) => StatusCode::NOT_FOUND,
            (SqlState::ProgramLimitExceeded, _) => StatusCode::PAYLOAD_TOO_LARGE,
            (SqlState::ReadOnlySqlTransaction | SqlState::ConnectionFailure, _)
            | (_, "40" | "53" | "55" | "57" | "58") => StatusCode::SERVICE_UNAVAILABLE,
            (_, "28") => StatusCode::UNAUTHORIZED,
            (_, "XX") => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::BAD_REQUEST,
        };
        Self { status, error }
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let fields = self.error.fields();
        // Clients of InfluxDB 1 read `error`, and those of InfluxDB 2 read `message`.
        let mut body = json!({"code": fields.state.code(), "message": fields.message, "error": fields.message});
        for (name, text) in [("detail", &fields.detail), ("hint", &fields.hint)] {
            if let Some(text) = text {
                body[name] = json!(text);
            }
        }
        let mut response = (self.status, respond_json(&body)).into_response();
        let advice = match self.status {
            // After a challenge for Basic, browsers would attach the password to requests of other sites.
            StatusCode::UNAUTHORIZED => Some((header::WWW_AUTHENTICATE, "Bearer")),
            StatusCode::SERVICE_UNAVAILABLE => Some((header::RETRY_AFTER, "1")),
            _ => None,
        };
        response.headers_mut().extend(advice.map(|(name, value)| (name, HeaderValue::from_static(value))));
        response
    }
}
