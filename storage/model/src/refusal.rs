//! Errors that travel between dnodes and stand in the mnode group's history.

use serde::{Deserialize, Serialize};

use crate::{Error, SqlState};

/// A [`Error`] that can travel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    state: String,
    message: String,
    detail: Option<String>,
    hint: Option<String>,
}

impl Refusal {
    /// Whether the refusal is about the dnode that was asked and not about what it was asked: another one may take it.
    #[must_use]
    pub fn moves_on(&self) -> bool {
        let state = SqlState::from_code(&self.state);
        matches!(state, Some(SqlState::AdminShutdown | SqlState::CannotConnectNow))
    }

    /// Whether the dnode that asked does not belong to the cluster any more. It will know that itself in a moment.
    #[must_use]
    pub fn disowns(&self) -> bool {
        SqlState::from_code(&self.state) == Some(SqlState::InsufficientPrivilege)
    }

    /// Whether nobody knows what became of the request.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        SqlState::from_code(&self.state) == Some(SqlState::StatementCompletionUnknown)
    }
}

impl From<Error> for Refusal {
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

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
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
