//! The bounds of the last final state, event or session window in a child table of a stream's target.
//!
//! They are stored in the hidden tag [`TAG`]. SQL has no clause for them, so they are dumped as the end of the table's
//! comment. A database below the level of [`Property::FinalWindows`] stores them in that form too.

use super::Relation;
use super::property::Property;
use crate::id::ColumnId;
use crate::{TimeRange, Value};

/// The id of the hidden VARBINARY tag. No declared tag is assigned this id.
pub const TAG: ColumnId = ColumnId(u16::MAX - 1);
/// The length of that tag's values.
pub const TAG_BYTES: u32 = 16;

const COMMENT_PREFIX: &str = "last final window: ";

/// Returns the value of [`TAG`] for a window.
#[must_use]
pub fn encode(window: TimeRange) -> Value {
    Value::Bytes([window.min.to_be_bytes(), window.max.to_be_bytes()].concat())
}

/// Returns the window in a value of [`TAG`].
#[must_use]
pub fn decode(bytes: &[u8]) -> Option<TimeRange> {
    let ([min, max], []) = bytes.as_chunks() else { return None };
    Some(TimeRange { min: i64::from_be_bytes(*min), max: i64::from_be_bytes(*max) })
}

/// Splits the comment of a child table into the user's part and the window.
#[must_use]
pub fn split_comment(comment: &str) -> (&str, Option<TimeRange>) {
    let parse = |(text, bounds): (_, &str)| {
        let (min, max) = bounds.split_once(" to ")?;
        Some((str::trim_end(text), Some(TimeRange { min: min.parse().ok()?, max: max.parse().ok()? })))
    };
    comment.rsplit_once(COMMENT_PREFIX).and_then(parse).unwrap_or((comment, None))
}

/// Returns the comment that stands for the user's part of `comment` and for `window`.
#[must_use]
pub fn format_comment(comment: &str, TimeRange { min, max }: TimeRange) -> String {
    let text = split_comment(comment).0;
    format!("{text}{}{COMMENT_PREFIX}{min} to {max}", if text.is_empty() { "" } else { " " })
}

/// Returns `comment` with its window, if it has one, in ticks that are `factor` times finer.
#[must_use]
pub fn scale_comment(comment: &str, factor: i64) -> String {
    split_comment(comment).1.map_or_else(|| comment.to_owned(), |window| format_comment(comment, window.scale(factor)))
}

/// Returns the window of a child table with this comment and this window in [`TAG`]. One in the comment is newer,
/// because it is removed whenever the tag is set.
#[must_use]
pub fn find(comment: Option<&str>, stored: Option<TimeRange>) -> Option<TimeRange> {
    comment.and_then(|comment| split_comment(comment).1).or(stored)
}

/// Returns the COMMENT with which a statement recreates a child table.
#[must_use]
pub fn dump_comment(comment: Option<&str>, stored: Option<TimeRange>) -> Option<String> {
    let with_window = find(comment, stored).map(|window| format_comment(comment.unwrap_or_default(), window));
    with_window.or_else(|| comment.map(str::to_owned))
}

impl Relation {
    /// Returns whether the child tables may have [`TAG`].
    #[must_use]
    pub fn has_final_windows(&self) -> bool {
        self.properties.contains(&Property::FinalWindows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: TimeRange = TimeRange { min: -5, max: i64::MAX };

    #[test]
    fn both_forms_keep_the_window_and_the_comment() {
        let Value::Bytes(bytes) = encode(WINDOW) else { panic!("the tag is binary") };
        assert_eq!((decode(&bytes), decode(&bytes[1..])), (Some(WINDOW), None));
        for text in ["", "pump 7", "last final window: unknown"] {
            assert_eq!(split_comment(text), (text, None));
            let earlier = format_comment(text, TimeRange { min: 1, max: 2 });
            assert_eq!(split_comment(&format_comment(&earlier, WINDOW)), (text, Some(WINDOW)));
        }
    }

    #[test]
    fn a_window_in_the_comment_is_the_newer_one() {
        let comment = "pump 7 last final window: 1 to 2";
        assert_eq!(dump_comment(Some(comment), Some(WINDOW)).as_deref(), Some(comment));
        assert_eq!(find(Some("pump 7"), Some(WINDOW)), Some(WINDOW));
    }
}
