//! A serializable form of errors, for sending them between dnodes and storing them in the mnode group's log.

use serde::{Deserialize, Serialize};

use crate::{Error, SqlState};

/// A serializable [`Error`], as one dnode reports it to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteError {
    state: String,
    message: String,
    detail: Option<String>,
    hint: Option<String>,
}

impl RemoteError {
    /// Returns whether the error is about the responding dnode rather than the request, so that another dnode may
    /// accept the request.
    #[must_use]
    pub fn can_retry_elsewhere(&self) -> bool {
        let state = SqlState::from_code(&self.state);
        matches!(state, Some(SqlState::AdminShutdown | SqlState::CannotConnectNow))
    }

    /// Returns whether the requesting dnode was rejected because it no longer belongs to the cluster. That dnode will
    /// soon learn of its removal itself.
    #[must_use]
    pub fn is_caller_removed(&self) -> bool {
        SqlState::from_code(&self.state) == Some(SqlState::InsufficientPrivilege)
    }

    /// Returns whether the outcome of the request is unknown.
    #[must_use]
    pub fn is_outcome_unknown(&self) -> bool {
        SqlState::from_code(&self.state) == Some(SqlState::StatementCompletionUnknown)
    }
}

impl From<Error> for RemoteError {
    fn from(error: Error) -> Self {
        let fields = error.fields();
        Self {
            state: fields.state.code().to_owned(),
            message: fields.message.clone(),
            detail: fields.detail.clone(),
            hint: fields.hint.clone(),
        }
    }
}

impl From<RemoteError> for Error {
    fn from(refusal: RemoteError) -> Self {
        let state = SqlState::from_code(&refusal.state).unwrap_or(SqlState::InternalError);
        let mut error = Self::new(state, refusal.message);
        if let Some(detail) = refusal.detail {
            error = error.with_detail(detail);
        }
        if let Some(hint) = refusal.hint {
            error = error.with_hint(hint);
        }
        error
    }
}
