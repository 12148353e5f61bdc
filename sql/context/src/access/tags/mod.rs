//! Conditions on tags, which limit a user to some child tables of a super table.
//!
//! A read first narrows its tables with [`select_series`], so that no expression of the user is evaluated on other
//! tables. A write calls [`check_write`].

mod binding;
mod evaluation;
mod formatting;
mod writes;

pub use binding::bind;
pub use evaluation::{matches, select_series};
pub(crate) use formatting::format;
pub use writes::{check_returned_rows, check_write};
