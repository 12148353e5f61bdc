//! The identity of a data directory. It is written once, when the dnode creates or joins a cluster, and is sent with
//! every request to a peer.
//!
//! A dnode must restart with the same data directory, because the other dnodes rely on its votes and its log. Therefore
//! [`Identity::uuid`] is stored both in the data directory and in the catalog, and peers reject a dnode that presents a
//! different uuid.

use std::io;
use std::sync::Arc;

use model::DnodeId;
use serde::{Deserialize, Serialize};
use storage::Halt;
use storage::files::{
    LogFiles, append_checksum, read_mirrored, read_small, strip_checksum, write_durably, write_mirrored,
};

/// The id of the dnode that creates a cluster.
pub(crate) const FIRST_DNODE: DnodeId = DnodeId(1);

/// The uuid that the catalog records for a dnode that was abandoned during a forced metadata recovery. No data
/// directory has this uuid.
pub(crate) const ABANDONED_UUID: u128 = u128::MAX;

/// The name of the identity file of a dnode that belongs to a cluster.
const IDENTITY_FILE: &str = "identity";
/// The name of the identity file of a dnode that is still joining. The file lets it retry with the same uuid.
const JOINING_FILE: &str = "joining";
/// The first line of both identity files.
const HEADER_LINE: &str = "marigraph identity 1";

/// Identifies a dnode and its data directory. All fields are zero until the dnode belongs to a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The id of the cluster that the dnode belongs to.
    pub cluster_id: u64,
    /// The id of the dnode within the cluster.
    pub dnode: DnodeId,
    /// A random number that identifies the data directory.
    pub uuid: u128,
}

impl Identity {
    /// Reads the stored identity. Returns `None` if the dnode has not created or joined a cluster yet.
    pub(crate) fn load(files: &Arc<dyn LogFiles>) -> io::Result<Option<Self>> {
        let Some((known, summed)) = read_mirrored(files.as_ref(), IDENTITY_FILE, |bytes| read(IDENTITY_FILE, bytes))?
        else {
            return Ok(None);
        };
        if !summed {
            known.store(files)?;
        }
        Ok(Some(known))
    }

    /// Stores the identity durably and removes the file of a pending join.
    pub(crate) fn store(&self, files: &Arc<dyn LogFiles>) -> io::Result<()> {
        write_mirrored(files.as_ref(), IDENTITY_FILE, self.encode().as_bytes())?;
        match files.remove(JOINING_FILE) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the uuid to send in a join request. The first call stores `random`, so that retries use the same uuid.
    pub(crate) fn join_uuid(files: &Arc<dyn LogFiles>, random: u128) -> io::Result<u128> {
        if let Some(bytes) = read_small(files.as_ref(), JOINING_FILE)? {
            return Ok(read(JOINING_FILE, &bytes)?.0.uuid);
        }
        let fresh = Self { uuid: random, ..Self::default() };
        write_durably(files.as_ref(), JOINING_FILE, fresh.encode().as_bytes())?;
        Ok(random)
    }

    fn encode(&self) -> String {
        let cluster = self.cluster_id;
        let dnode = self.dnode.0;
        let uuid = self.uuid;
        append_checksum(format!("{HEADER_LINE}\ncluster {cluster:016x}\ndnode {dnode}\nuuid {uuid:032x}\n"))
    }
}

fn read(name: &str, bytes: &[u8]) -> Result<(Identity, bool), Halt> {
    parse(bytes).ok_or_else(|| Halt::corrupt(format!("the file {name:?}")))
}

/// Parses an identity file. Also returns whether the file has a checksum.
fn parse(bytes: &[u8]) -> Option<(Identity, bool)> {
    let (text, summed) = strip_checksum(bytes)?;
    let mut lines = text.lines();
    if lines.next()? != HEADER_LINE {
        return None;
    }
    let cluster_id = u64::from_str_radix(lines.next()?.strip_prefix("cluster ")?, 16).ok()?;
    let dnode = DnodeId(lines.next()?.strip_prefix("dnode ")?.parse().ok()?);
    let uuid = u128::from_str_radix(lines.next()?.strip_prefix("uuid ")?, 16).ok()?;
    Some((Identity { cluster_id, dnode, uuid }, summed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_round_trips_and_corruption_is_detected() {
        let who = Identity { cluster_id: u64::MAX - 1, dnode: DnodeId(7), uuid: 5 << 100 };
        assert_eq!(parse(who.encode().as_bytes()), Some((who, true)));
        let text = who.encode();
        let older = strip_checksum(text.as_bytes()).expect("whole").0;
        assert_eq!(parse(older.as_bytes()), Some((who, false)), "the version before wrote no checksum");
        for cut in 0..older.len() - 33 {
            assert_eq!(parse(&text.as_bytes()[..cut]), None, "{cut}");
        }
        for bit in 0..text.len() * 8 {
            let mut damaged = text.clone().into_bytes();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(parse(&damaged).is_none_or(|(read, _)| read == who), "bit {bit}");
        }
        assert_eq!(parse(who.encode().replace("identity 1", "identity 2").as_bytes()), None);
    }
}
