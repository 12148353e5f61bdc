//! Translates the compression options (`COMP` of a database; `ENCODE`, `COMPRESS` and `LEVEL` of a column) into codec
//! settings.
//!
//! Compression has two stages. The *light* stage applies this crate's lightweight encodings, such as delta, bit-packing
//! and dictionaries. The *general* stage applies pco or zstd. The options use TDengine's names; a compressor that is
//! not built in is mapped to a zstd level.

use model::DataType;
use model::schema::Compression;

/// The lightweight encoding (first compression stage) for integers, timestamps, booleans and text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LightEncoding {
    /// Stores values unencoded.
    Off,
    /// Uses the encoding with the smallest estimated size.
    Any,
    /// Bit-packs integers, without delta encoding.
    Frame,
    /// Uses delta or delta-of-delta encoding for integers.
    Delta,
}

/// The general-purpose compression (second stage) that is applied after the lightweight encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GeneralCompression {
    /// No general-purpose compression.
    Off,
    /// Applies a compressor only where lightweight encodings gain little: zstd to long text, and the numeric compressor
    /// pco to floats with many decimal digits.
    Needed,
    /// Uses zstd at this level wherever it saves space.
    Zstd(i32),
    /// Compresses numbers with pco (the Pcodec library) wherever that saves space.
    Pco,
    /// Tries pco and zstd on all numbers, but keeps the result only if it saves at least a quarter, because it is
    /// several times slower to decode.
    Best,
}

/// The compression settings for writing a column. Decoding does not depend on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Coding {
    pub(crate) light: LightEncoding,
    pub(crate) general: GeneralCompression,
    /// Whether floats may be stored as packed bit patterns. Runs have them, and log entries do not.
    pub(crate) packs_floats: bool,
    /// Whether integers may be divided by a common factor. Only runs have these, once all dnodes can read them.
    pub(crate) scales_integers: bool,
}

impl Default for Coding {
    fn default() -> Self {
        Self::new(LightEncoding::Any, GeneralCompression::Needed)
    }
}

impl Coding {
    const fn new(light: LightEncoding, general: GeneralCompression) -> Self {
        Self { light, general, packs_floats: false, scales_integers: false }
    }

    /// Derives the compression settings of a column from its own options, `wanted`, and the database's `COMP` level,
    /// `comp`. `last` is true for the final compaction of a time bucket, which may compress harder.
    #[must_use]
    pub fn from_options(wanted: Option<&Compression>, data_type: DataType, comp: u8, last: bool) -> Self {
        let usual = match (comp, last) {
            (0, _) => Self::new(LightEncoding::Off, GeneralCompression::Off),
            (1, _) | (_, false) => Self::default(),
            _ => Self::new(LightEncoding::Any, GeneralCompression::Best),
        };
        let Some(wanted) = wanted else { return usual };
        let light = match wanted.encode.as_deref() {
            None => usual.light,
            Some("disabled") => LightEncoding::Off,
            Some("simple8b") if is_integer(data_type) => LightEncoding::Frame,
            Some("delta-i") if is_integer(data_type) => LightEncoding::Delta,
            Some(_) => LightEncoding::Any,
        };
        let level = wanted.level.as_deref().filter(|level| *level != "disabled");
        let general = match (wanted.compress.as_deref(), level) {
            (None, None) => usual.general,
            (Some("disabled"), _) => GeneralCompression::Off,
            (Some("tsz"), _) => GeneralCompression::Pco,
            (name, level) => GeneralCompression::Zstd(zstd_level(name.unwrap_or("lz4"), level.unwrap_or("medium"))),
        };
        Self::new(light, general)
    }

    /// Returns the zstd level for numbers and booleans after the lightweight encoding, or `None` to skip zstd.
    pub(crate) fn zstd_level(self) -> Option<i32> {
        match self.general {
            GeneralCompression::Off | GeneralCompression::Needed | GeneralCompression::Pco => None,
            GeneralCompression::Zstd(level) => Some(level),
            GeneralCompression::Best => Some(3),
        }
    }

    /// Returns the zstd level for text, or `None` to skip zstd.
    pub(crate) fn text_zstd_level(self) -> Option<i32> {
        match self.general {
            GeneralCompression::Off => None,
            GeneralCompression::Needed | GeneralCompression::Pco => Some(1),
            GeneralCompression::Zstd(level) => Some(level),
            GeneralCompression::Best => Some(6),
        }
    }

    /// Returns whether to keep the output of zstd or pco, given the size in bytes with it (`packed`) and without it
    /// (`light`). The `Best` setting requires a saving of a quarter; otherwise any saving is enough.
    pub(crate) const fn is_worthwhile(self, packed: usize, light: usize) -> bool {
        match self.general {
            GeneralCompression::Best => packed * 4 <= light * 3,
            _ => packed < light,
        }
    }

    /// Returns the compression level with which to try the numeric compressor pco on every vector of numbers, or `None`
    /// if these settings do not ask for that.
    pub(crate) fn pco_level(self) -> Option<usize> {
        matches!(self.general, GeneralCompression::Pco | GeneralCompression::Best).then_some(8)
    }
}

/// Returns whether values of this type are encoded as integers of up to 64 bits.
fn is_integer(data_type: DataType) -> bool {
    data_type.is_integer() || data_type.is_timestamp() || matches!(data_type, DataType::Date | DataType::Time(_))
}

/// Returns the zstd level that substitutes for the compressor `name` (such as `lz4`) at `level` (`low`, `medium` or
/// `high`). It is chosen to have about the same speed.
fn zstd_level(name: &str, level: &str) -> i32 {
    let levels = match name {
        "lz4" => [-5, 1, 2],
        "zlib" => [2, 4, 7],
        "xz" => [9, 13, 19],
        _ => [1, 3, 9],
    };
    match level {
        "low" => levels[0],
        "high" => levels[2],
        _ => levels[1],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(encode: &str, compress: &str, level: &str) -> Compression {
        let some = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        Compression { encode: some(encode), compress: some(compress), level: some(level) }
    }

    #[test]
    fn column_options_override_database_options() {
        let choose_coding = |encode, compress, level, comp, last| {
            Coding::from_options(Some(&wanted(encode, compress, level)), DataType::Int, comp, last)
        };
        let plain = Coding::new(LightEncoding::Off, GeneralCompression::Off);
        assert_eq!(Coding::from_options(None, DataType::Int, 0, true), plain);
        assert_eq!(Coding::from_options(None, DataType::Int, 1, true), Coding::default());
        assert_eq!(Coding::from_options(None, DataType::Int, 2, false), Coding::default());
        assert_eq!(
            Coding::from_options(None, DataType::Int, 2, true),
            Coding::new(LightEncoding::Any, GeneralCompression::Best)
        );
        assert_eq!(choose_coding("", "", "", 2, true), Coding::new(LightEncoding::Any, GeneralCompression::Best));
        assert_eq!(
            choose_coding("simple8b", "", "", 0, false),
            Coding::new(LightEncoding::Frame, GeneralCompression::Off)
        );
        assert_eq!(choose_coding("disabled", "disabled", "", 2, true), plain);
        assert_eq!(
            choose_coding("", "zstd", "high", 0, false),
            Coding::new(LightEncoding::Off, GeneralCompression::Zstd(9))
        );
        assert_eq!(
            choose_coding("", "", "low", 2, true),
            Coding::new(LightEncoding::Any, GeneralCompression::Zstd(-5))
        );
        assert_eq!(choose_coding("", "", "disabled", 1, false), Coding::default());
        assert_eq!(
            choose_coding("delta-i", "tsz", "low", 1, false),
            Coding::new(LightEncoding::Delta, GeneralCompression::Pco)
        );
        let float = Coding::from_options(Some(&wanted("delta-d", "", "")), DataType::Double, 1, false);
        assert_eq!(float, Coding::default());
    }
}
