//! The binary encoding (postcard) of log entries, peer requests and replication requests.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Encodes a value with postcard, for data that only this crate reads.
///
/// # Panics
///
/// Never for this crate's types: postcard fails only on maps of unknown length.
pub(crate) fn encode<T: Serialize>(value: &T) -> Bytes {
    Bytes::from(postcard::to_vec(value).expect("our types have known lengths"))
}

/// Decodes a value that [`encode`] wrote, and also returns the bytes after it.
pub(crate) fn decode_prefix<T: for<'de> Deserialize<'de>>(bytes: &[u8]) -> std::io::Result<(T, &[u8])> {
    postcard::take_from_bytes(bytes).map_err(|error| std::io::Error::new(std::io::ErrorKind::InvalidData, error))
}

/// Decodes a value that [`encode`] wrote.
pub(crate) fn decode<T: for<'de> Deserialize<'de>>(bytes: &[u8]) -> std::io::Result<T> {
    postcard::from_bytes(bytes).map_err(|error| std::io::Error::new(std::io::ErrorKind::InvalidData, error))
}
