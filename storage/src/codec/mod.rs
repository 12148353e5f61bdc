//! Column compression. Each vector of 1,024 values gets its own encoding, chosen by a cheap size estimate.
//!
//! ```text
//! column  format u8 | byte length of each vector: varint × vectors | vector …
//! vector  cells u8 (1: has NULLs, 2: has absent cells) | rest
//! rest    validity bitset | absent bitset | values of the valid cells
//! ```
//!
//! Format 2 adds general-purpose compression: if flag 4 is set in `cells`, `rest` is stored as its length (a varint)
//! followed by a zstd frame.
//!
//! Every vector can be decoded on its own. Start reading at [`encode_column`] and [`decode_column`]. The encodings of
//! each kind of value are described in [`int`], [`wide`], [`float`], [`text`] and [`bitset`].
//!
//! Stored bytes are never trusted. Decoding any input returns either values or [`Corrupt`], and allocates at most
//! [`ROWS_MAX`] values, and [`VECTOR_BYTES_MAX`] bytes of text per vector.

mod bitset;
pub(crate) mod bytes;
mod coded_texts;
mod coding;
mod column;
mod corrupt;
mod float;
pub(crate) mod int;
mod keys;
mod numbers;
mod packing;
pub(crate) mod simd;
#[cfg(test)]
pub(crate) mod tests;
mod text;
mod versions;
mod wide;

pub(crate) use coded_texts::CodedTexts;
pub use coding::Coding;
pub use column::{decode_column, decode_longs, describe_column, encode_column, encode_longs};
pub(crate) use column::{encode_column_as, encode_longs_as};
pub(crate) use column::{native_values, valid_cells};
pub use corrupt::Corrupt;
pub use keys::Keys;
pub(crate) use keys::decode_keys;
pub(crate) use numbers::{Number, NumberBuffer, decode_numbers};
pub(crate) use versions::{FORMAT_RANKS, decode_versions, encode_ranks, encode_versions};

/// The number of values in a vector, which is the unit that is encoded and decoded independently.
pub const VECTOR_ROWS: usize = 1024;

/// The maximum number of rows in an encoded column, and therefore in a block.
pub const ROWS_MAX: usize = 4 * VECTOR_ROWS;

/// The maximum bytes of text or binary values in one vector. It also limits how much a stored length can make a reader
/// allocate.
pub const VECTOR_BYTES_MAX: usize = 32 << 20;
