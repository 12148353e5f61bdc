//! Counts and reports the invalid rows that `ON_ERROR ignore` skips.

use model::{Error, Result, SqlState, fail};

use super::CopyRows;
use syntax::statement::{CopyInputOptions, LogVerbosity};

/// The maximum number of rows that get a NOTICE of their own. Notices stay in memory until the statement ends.
const NOTICES_MAX: usize = 1000;

/// The rows that a COPY has skipped.
pub(crate) struct SkippedRows {
    limit: Option<u64>,
    verbosity: LogVerbosity,
    count: u64,
    notices: Vec<String>,
}

impl SkippedRows {
    /// Returns an empty list, or `None` if the first invalid row must fail the statement.
    pub(crate) fn new(options: &CopyInputOptions) -> Option<Self> {
        let limit = options.reject_limit;
        let verbosity = options.verbosity;
        options.ignores_errors.then(|| Self { limit, verbosity, count: 0, notices: Vec::new() })
    }

    /// Records that `line` was skipped because of `cause`. Fails if that exceeds REJECT_LIMIT.
    pub(crate) fn add(&mut self, line: u64, cause: &Error) -> Result<()> {
        self.count_rows(1).map_err(|error| error.with_detail(format!("Line {line}: {cause}")))?;
        if self.verbosity == LogVerbosity::Verbose && self.notices.len() < NOTICES_MAX {
            self.notices.push(format!("skipping line {line}: {cause}"));
        }
        Ok(())
    }

    /// Counts skipped rows without reporting their causes. Fails if that exceeds REJECT_LIMIT.
    pub(crate) fn count_rows(&mut self, rows: u64) -> Result<()> {
        self.count += rows;
        if let Some(limit) = self.limit.filter(|limit| self.count > *limit) {
            fail!(
                InvalidTextRepresentation,
                "skipped more than REJECT_LIMIT ({limit}) rows due to data type incompatibility"
            );
        }
        Ok(())
    }

    /// Returns the notices for the client. `marigraph import` reads the line numbers and the count from them.
    pub(crate) fn into_notices(mut self) -> Vec<String> {
        if self.count > 0 && self.verbosity != LogVerbosity::Silent {
            let rows = if self.count == 1 { "row was" } else { "rows were" };
            self.notices.push(format!("{} {rows} skipped due to data type incompatibility", self.count));
        }
        self.notices
    }
}

impl CopyRows {
    /// Discards the current row if `error` is about its data and ON_ERROR allows that. Otherwise returns the error.
    #[cold]
    pub(super) fn skip_row(&mut self, error: Error) -> Result<()> {
        let state = error.state();
        let is_data_error =
            state.code().starts_with("22") || matches!(state, SqlState::NotNullViolation | SqlState::InvalidName);
        let Some(skipped) = self.skipped.as_mut().filter(|_| is_data_error) else { return Err(error) };
        self.stage.undo_row(&self.target);
        skipped.add(self.line, &error)
    }
}
