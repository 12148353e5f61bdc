//! Bounds the text and the syntax trees that a short statement can expand to outside the memory pools.

use model::{Result, fail};

/// The bytes that one DO block may expand to, in syntax trees or in notices.
const STATEMENT_BYTES_MAX: usize = 64 << 20;
/// The bytes that one value may grow by. A batch of rows has thousands of values.
const VALUE_BYTES_MAX: usize = 256 << 10;

/// The bytes that are left for an expansion.
pub struct ExpansionBudget {
    remaining: usize,
    limit: usize,
}

impl ExpansionBudget {
    /// Returns the budget of a statement.
    #[must_use]
    pub const fn for_statement() -> Self {
        Self { remaining: STATEMENT_BYTES_MAX, limit: STATEMENT_BYTES_MAX }
    }

    /// Returns the budget of a value that is written in `length` bytes. Any double fits: `1e308` grows sixtyfold.
    #[must_use]
    pub const fn for_value(length: usize) -> Self {
        let limit = VALUE_BYTES_MAX + if length < STATEMENT_BYTES_MAX / 64 { 64 * length } else { STATEMENT_BYTES_MAX };
        Self { remaining: limit, limit }
    }

    /// Takes `bytes` from the budget. `what` names their use, in the plural.
    ///
    /// # Errors
    ///
    /// 54001 if fewer are left.
    pub fn charge(&mut self, bytes: usize, what: &str) -> Result<()> {
        match self.remaining.checked_sub(bytes) {
            Some(remaining) => self.remaining = remaining,
            None => fail!(StatementTooComplex, "{what} take more than {} kB of memory", self.limit >> 10),
        }
        Ok(())
    }
}
