//! The encoding of the catalog, used both for its file and for snapshots of the mnode group.
//!
//! `MGCAT\0` | format u16 | CRC-32C of the rest u32 | postcard of [`CatalogFile`], little endian.

use std::io;

use bytes::Bytes;
use model::{Catalog, feature_level};
use serde::{Deserialize, Serialize};
use storage::Halt;
use storage::wal::Position;

use crate::codec::{decode, encode};

const MAGIC: &[u8; 6] = b"MGCAT\0";
/// The format version of the catalog file at feature level 0. A file records this number plus its feature level, so a
/// dnode that is too old rejects it with a clear error. Files with versions below 5 only lack some trailing fields.
const BASE_FORMAT_VERSION: u16 = 5;
const HEADER_BYTES: usize = 12;

/// Zeros that are appended to a catalog file before decoding, so that files from older releases can be read. New
/// catalog fields always go at the end, and zeros decode as empty values.
///
/// An older release can also read a newer file, provided that the release supports the file's feature level.
const DECODE_PADDING: [u8; 64] = [0; 64];

/// Returns the file format version for a feature level.
fn format_version(level: u32) -> u16 {
    u16::try_from(level).map_or(u16::MAX, |level| BASE_FORMAT_VERSION.saturating_add(level))
}

/// The catalog at one position of the mnode group's log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct CatalogFile {
    /// The last log entry that the catalog includes.
    pub(crate) applied: Option<Position>,
    /// The Raft membership of the mnode group: the position of the log entry that set it, and its serialized form.
    pub(crate) membership: Option<(Position, Vec<u8>)>,
    /// The catalog as of the log entry `applied`.
    pub(crate) catalog: Catalog,
}

impl CatalogFile {
    /// The name of the file in the mnode's directory.
    pub(crate) const NAME: &'static str = "catalog";

    /// Encodes the catalog with its header and checksum.
    pub(crate) fn encode(&self) -> Bytes {
        let body = encode(self);
        let mut bytes = Vec::with_capacity(HEADER_BYTES + body.len());
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(&format_version(self.catalog.level).to_le_bytes());
        bytes.extend_from_slice(&crc32c::crc32c(&body).to_le_bytes());
        bytes.extend_from_slice(&body);
        Bytes::from(bytes)
    }

    /// Verifies and decodes a catalog file. `place` identifies the file in errors.
    pub(crate) fn decode(place: &str, bytes: &[u8]) -> Result<Self, Halt> {
        let damaged = || Halt::corrupt(place);
        let (header, body) = bytes.split_at_checked(HEADER_BYTES).ok_or_else(damaged)?;
        if &header[..6] != MAGIC {
            return Err(damaged());
        }
        let found = u16::from_le_bytes([header[6], header[7]]);
        let known = format_version(feature_level::NEWEST);
        if found > known {
            return Err(Halt::newer(place, u32::from(found), u32::from(known)));
        }
        let checksum = u32::from_le_bytes([header[8], header[9], header[10], header[11]]);
        if checksum != crc32c::crc32c(body) {
            return Err(damaged());
        }
        decode(&[body, &DECODE_PADDING].concat()).map_err(|_: io::Error| damaged())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catalog_round_trips_and_any_corrupt_byte_is_detected() {
        let (catalog, _) = crate::catalog::apply(
            &Catalog::default(),
            &model::catalog::CatalogChange::Found { cluster_id: 7, endpoint: "a:1".into(), support_vnodes: 3 },
            5,
        )
        .expect("an empty catalog can be founded");
        let file = CatalogFile { applied: Some(Position { term: 1, node: 1, index: 2 }), membership: None, catalog };
        let bytes = file.encode();
        assert_eq!(CatalogFile::decode("x", &bytes).expect("whole"), file);
        assert_eq!(bytes[6..8], 5_u16.to_le_bytes(), "the first release reads it");
        for at in (0..bytes.len()).filter(|at| !(6..8).contains(at)) {
            let mut damaged = bytes.to_vec();
            damaged[at] ^= 1;
            assert!(CatalogFile::decode("x", &damaged).is_err(), "byte {at}");
        }
        // The fields that later versions added are empty here, so a file from an older version ends somewhere in these
        // zeros.
        let zeros = bytes.iter().rev().take_while(|byte| **byte == 0).count();
        for added in 0..=zeros {
            let body = &bytes[HEADER_BYTES..bytes.len() - added];
            let mut older = bytes[..HEADER_BYTES].to_vec();
            older[8..].copy_from_slice(&crc32c::crc32c(body).to_le_bytes());
            older.extend_from_slice(body);
            assert_eq!(CatalogFile::decode("x", &older).expect("an older one"), file, "without {added} zeros");
        }
        let mut newer = file;
        newer.catalog.level = feature_level::NEWEST;
        assert_eq!(CatalogFile::decode("x", &newer.encode()).expect("whole"), newer);
        newer.catalog.level += 1;
        let refused = CatalogFile::decode("x", &newer.encode());
        assert!(matches!(refused, Err(Halt::Newer { .. })), "{refused:?}");
    }
}
