//! Stores privileges in JSON as a hexadecimal string of postcard. JSON itself has no structured keys, and would round
//! the floating-point constants of conditions.

use model::access::transfer::SavedAccess;
use serde::{Deserialize, Deserializer, Serializer, de, ser};

/// Returns whether there is nothing to store.
pub(crate) fn is_empty(access: &SavedAccess) -> bool {
    *access == SavedAccess::default()
}

/// Writes privileges as a string.
pub(crate) fn serialize<S: Serializer>(access: &SavedAccess, serializer: S) -> Result<S::Ok, S::Error> {
    let bytes = postcard::to_vec(access).map_err(ser::Error::custom)?;
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    serializer.serialize_str(&digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect::<String>())
}

/// Reads the string that [`serialize`] wrote.
pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SavedAccess, D::Error> {
    let text = String::deserialize(deserializer)?;
    let bytes = (0..text.len()).step_by(2).map(|at| u8::from_str_radix(text.get(at..at + 2).unwrap_or_default(), 16));
    let bytes = bytes.collect::<Result<Vec<u8>, _>>().map_err(de::Error::custom)?;
    postcard::from_bytes(&bytes).map_err(de::Error::custom)
}
