//! Derives names for the measurements, fields and tags whose own cannot be used. The table then
//! [remembers the original](model::schema::sent_names).

use md5::{Digest, Md5};
use model::schema::{Column, sent_names};

/// The most bytes of a name that fit in a comment.
const ORIGINAL_BYTES_MAX: usize = 1000;

/// Returns `name`, or its beginning and its hash if it is too long. Stored tables rely on the result.
#[must_use]
pub fn shorten(name: &str, bytes_max: usize) -> String {
    if name.len() <= bytes_max {
        return name.to_owned();
    }
    append_hash(name, bytes_max)
}

/// Returns as much of `name` as fits, followed by its hash.
#[must_use]
pub fn append_hash(name: &str, bytes_max: usize) -> String {
    let suffix = format!("_{:012x}", u128::from_be_bytes(Md5::digest(name).into()) >> 80);
    [&name[..name.floor_char_boundary(bytes_max - suffix.len())], &suffix].concat()
}

/// Returns the comment with which to define an object that is stored under another name than it was sent with.
#[must_use]
pub fn describe_original(sent: &str, stored: &str) -> Option<String> {
    (sent != stored).then(|| sent_names::format_comment(&abbreviate(sent)))
}

/// Returns a sent name as its table remembers it.
#[must_use]
pub fn abbreviate(sent: &str) -> std::borrow::Cow<'_, str> {
    if sent.len() <= ORIGINAL_BYTES_MAX { sent.into() } else { shorten(sent, ORIGINAL_BYTES_MAX).into() }
}

/// Returns the name under which collectors send a column or tag of a CREATE statement.
#[must_use]
pub fn original_name(declared: &Column) -> &str {
    sent_names::parse_comment(declared.comment.as_deref()).unwrap_or(&declared.name)
}
