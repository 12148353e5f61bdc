//! The error type that clients see. A crate may define small error enums for cases that its callers handle differently,
//! but at the `DataPlane` interface every failure becomes an [`Error`].

pub mod remote_error;
pub mod sqlstate;

use sqlstate::SqlState;

/// A result whose error can be reported to a client.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error as it is reported to a client: a SQLSTATE, a message and optional details.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error(Box<Fields>);

/// The parts of an [`Error`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fields {
    /// The kind of failure.
    pub state: SqlState,
    /// The primary message: one line, without a full stop.
    pub message: String,
    /// Further details about the failure.
    pub detail: Option<String>,
    /// Advice on how to fix the problem.
    pub hint: Option<String>,
    /// The character offset of the error in the SQL text, starting at 1.
    pub position: Option<u32>,
    /// The position in the input data at which the error occurred, such as `COPY meters, line 7, column voltage`.
    pub context: Option<String>,
    /// The database objects that the error is about.
    pub subject: Subject,
    /// The case that a caller must recognize, if the SQLSTATE is too general.
    pub cause: Option<Cause>,
}

/// A case of an error that callers in the same process handle separately. It is neither stored nor sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// An object exists in its store, but cannot be read until it is thawed.
    FrozenObject,
    /// An aggregate, window or row function is called in this clause, which does not allow it.
    MisplacedCall(&'static str),
    /// This object has changed since a query was planned with it, or is about to change.
    ChangedDefinition(crate::Suid),
}

/// The database objects that an error is about, as separate fields, so that programs need not parse the message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    /// The name of the table that the error is about. Its schema is always `public`.
    pub table: Option<String>,
    /// The column name.
    pub column: Option<String>,
    /// The constraint name.
    pub constraint: Option<String>,
    /// The name of the PostgreSQL routine that raises the same error, for drivers that depend on it.
    pub routine: Option<&'static str>,
}

impl Error {
    /// Creates an error with this SQLSTATE and message.
    #[must_use]
    pub fn new(state: SqlState, message: impl Into<String>) -> Self {
        Self(Box::new(Fields {
            state,
            message: message.into(),
            detail: None,
            hint: None,
            position: None,
            context: None,
            subject: Subject::default(),
            cause: None,
        }))
    }

    /// Creates an internal error, which indicates a bug in this server.
    #[must_use]
    pub fn internal(message: impl std::fmt::Display) -> Self {
        Self::new(SqlState::InternalError, message.to_string())
    }

    /// Adds a detail message to the error.
    #[must_use]
    pub fn with_detail(mut self, detail: impl Into<String>) -> Self {
        self.0.detail = Some(detail.into());
        self
    }

    /// Appends a sentence to the error's detail.
    #[must_use]
    pub fn add_detail(self, sentence: &str) -> Self {
        let before = self.0.detail.as_ref().map(|detail| format!("{}. ", detail.trim_end_matches('.')));
        self.with_detail(before.unwrap_or_default() + sentence)
    }

    /// Returns the error for a scan whose dnode has stopped answering.
    #[must_use]
    pub fn interrupted_scan(endpoint: &str) -> Self {
        Self::new(SqlState::CannotConnectNow, format!("the scan on dnode {endpoint} was interrupted"))
            .with_hint("Run the query again")
    }

    /// Returns whether this is an [`Self::interrupted_scan`], which the next leader can repeat.
    #[must_use]
    pub fn is_interrupted_scan(&self) -> bool {
        self.state() == SqlState::CannotConnectNow && self.fields().message.starts_with("the scan on dnode ")
    }

    /// Returns the object of a [`Cause::ChangedDefinition`]. A new plan avoids such an error.
    #[must_use]
    pub fn changed_definition(&self) -> Option<crate::Suid> {
        if let Some(Cause::ChangedDefinition(suid)) = self.0.cause { Some(suid) } else { None }
    }

    /// Replaces the SQLSTATE.
    #[must_use]
    pub fn with_state(mut self, state: SqlState) -> Self {
        self.0.state = state;
        self
    }

    /// Adds a hint on how to fix the problem.
    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.0.hint = Some(hint.into());
        self
    }

    /// Sets the error's position in the statement, in characters, starting at 1.
    #[must_use]
    pub fn at(mut self, position: u32) -> Self {
        self.0.position = Some(position);
        self
    }

    /// Sets the error's position in the statement, unless it already has one.
    #[must_use]
    pub fn or_at(mut self, position: u32) -> Self {
        self.0.position.get_or_insert(position);
        self
    }

    /// Sets the error's position in the data, such as a line of COPY input.
    #[must_use]
    pub fn with_context(mut self, context: impl Into<String>) -> Self {
        self.0.context = Some(context.into());
        self
    }

    /// Sets the table, column or constraint that the error is about.
    #[must_use]
    pub fn with_subject(mut self, subject: Subject) -> Self {
        self.0.subject = subject;
        self
    }

    /// Marks the error as a case that a caller handles separately.
    #[must_use]
    pub fn with_cause(mut self, cause: Cause) -> Self {
        self.0.cause = Some(cause);
        self
    }

    /// Returns the SQLSTATE.
    #[must_use]
    pub fn state(&self) -> SqlState {
        self.0.state
    }

    /// Returns all fields of the error.
    #[must_use]
    pub fn fields(&self) -> &Fields {
        &self.0
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0.message)
    }
}

impl std::error::Error for Error {}

/// Creates an [`Error`] from a [`SqlState`] variant and a format string: `error!(UndefinedTable, "table {name:?} does
/// not exist")`.
#[macro_export]
macro_rules! error {
    ($state:ident, $($message:tt)+) => {
        $crate::Error::new($crate::SqlState::$state, format!($($message)+))
    };
}

/// Returns early with an [`Error`]: `fail!(UndefinedTable, "table {name:?} does not exist")`.
#[macro_export]
macro_rules! fail {
    ($state:ident, $($message:tt)+) => {
        return Err($crate::error!($state, $($message)+))
    };
}
