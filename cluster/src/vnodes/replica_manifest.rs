//! The replica manifest, which records the replica that each vnode's files belong to.
//!
//! A vgroup may leave a dnode and later return as a different replica. The old files must never be used for the new
//! replica, and a replica that has lost its votes and its log must not reuse its id.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use model::VgroupId;
use parking_lot::Mutex;
use storage::Halt;
use storage::files::{LogFiles, append_checksum, read_mirrored, strip_checksum, write_mirrored};

/// The name of the manifest file, which is rewritten in full on every change.
const FILE_NAME: &str = "replicas";

const HEADER: &str = "marigraph replicas 1";

/// The replica manifest: maps each vgroup that has files on this dnode to the replica that owns them.
pub(crate) struct ReplicaManifest {
    files: Arc<dyn LogFiles>,
    entries: Mutex<BTreeMap<VgroupId, ManifestEntry>>,
}

/// The entry of one vgroup in the replica manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ManifestEntry {
    pub(super) replica: u64,
    /// Whether the replica was created together with its vgroup and not by a move. Only such a replica may write the
    /// first log entry of the group.
    pub(super) founder: bool,
}

impl ReplicaManifest {
    /// Loads the manifest. It is empty if the file does not exist, as in a data directory of an older version.
    pub(crate) fn load(files: Arc<dyn LogFiles>) -> io::Result<Self> {
        let parse = |bytes: &[u8]| parse(bytes).ok_or_else(|| Halt::corrupt(format!("the file {FILE_NAME:?}")));
        let (entries, has_checksum) =
            read_mirrored(files.as_ref(), FILE_NAME, parse)?.unwrap_or((BTreeMap::new(), true));
        let manifest = Self { files, entries: Mutex::new(entries) };
        if !has_checksum {
            // Rewrite the file with a checksum. An undetected bit flip in it would cause healthy vnode files to be
            // deleted.
            manifest.store(&manifest.entries.lock())?;
        }
        Ok(manifest)
    }

    /// Returns the manifest entry of a vgroup, if it has one.
    pub(super) fn get(&self, vgroup: VgroupId) -> Option<ManifestEntry> {
        self.entries.lock().get(&vgroup).copied()
    }

    /// Returns all vgroups that have files on this dnode.
    pub(super) fn vgroups(&self) -> Vec<VgroupId> {
        self.entries.lock().keys().copied().collect()
    }

    /// Sets the manifest entry of a vgroup. The change is durable on return.
    pub(super) fn put(&self, vgroup: VgroupId, occupant: ManifestEntry) -> io::Result<()> {
        self.update(|known| known.insert(vgroup, occupant) != Some(occupant))
    }

    /// Removes the manifest entry of a vgroup. The change is durable on return.
    pub(super) fn remove(&self, vgroup: VgroupId) -> io::Result<()> {
        self.update(|known| known.remove(&vgroup).is_some())
    }

    /// Applies `change` to a copy of the entries and stores it if `change` returns `true`. The cached entries are
    /// updated only after the write has succeeded.
    fn update(&self, change: impl FnOnce(&mut BTreeMap<VgroupId, ManifestEntry>) -> bool) -> io::Result<()> {
        let mut known = self.entries.lock();
        let mut next = known.clone();
        if change(&mut next) {
            self.store(&next)?;
            *known = next;
        }
        Ok(())
    }

    fn store(&self, known: &BTreeMap<VgroupId, ManifestEntry>) -> io::Result<()> {
        let mut text = format!("{HEADER}\n");
        for (vgroup, occupant) in known {
            let how = if occupant.founder { "founds" } else { "follows" };
            text.push_str(&format!("{} {} {how}\n", vgroup.0, occupant.replica));
        }
        text.push_str("end\n");
        write_mirrored(self.files.as_ref(), FILE_NAME, append_checksum(text).as_bytes())
    }
}

/// Parses the manifest file. Returns its entries and whether it has a checksum.
fn parse(bytes: &[u8]) -> Option<(BTreeMap<VgroupId, ManifestEntry>, bool)> {
    let (text, summed) = strip_checksum(bytes)?;
    let mut lines = text.lines();
    if lines.next()? != HEADER {
        return None;
    }
    let mut known = BTreeMap::new();
    loop {
        let line = lines.next()?;
        if line == "end" {
            return Some((known, summed));
        }
        let mut words = line.split(' ');
        let vgroup = VgroupId(words.next()?.parse().ok()?);
        let replica = words.next()?.parse().ok()?;
        let founder = match words.next()? {
            "founds" => true,
            "follows" => false,
            _ => return None,
        };
        known.insert(vgroup, ManifestEntry { replica, founder });
    }
}

#[cfg(test)]
mod tests {
    use storage::files::{SimulatedFiles, read_small};

    use super::*;

    #[test]
    fn entries_survive_a_reload() {
        let files = SimulatedFiles::new();
        let load = || ReplicaManifest::load(Arc::new(files.clone())).expect("reads");
        let occupants = load();
        assert_eq!(occupants.get(VgroupId(2)), None);
        let first = ManifestEntry { replica: 5, founder: true };
        let second = ManifestEntry { replica: 1 << 40, founder: false };
        occupants.put(VgroupId(2), first).expect("written");
        occupants.put(VgroupId(3), second).expect("written");
        occupants.remove(VgroupId(4)).expect("nothing to do");
        let occupants = load();
        assert_eq!((occupants.get(VgroupId(2)), occupants.get(VgroupId(3))), (Some(first), Some(second)));
        occupants.remove(VgroupId(2)).expect("written");
        assert_eq!(load().get(VgroupId(2)), None);
        assert_eq!(parse(b"marigraph replicas 1\n2 5 founds\n"), None, "cut");
        let older = b"marigraph replicas 1\n2 5 founds\nend\n";
        assert_eq!(parse(older), Some((BTreeMap::from([(VgroupId(2), first)]), false)));
    }

    #[test]
    fn bit_flip_is_detected() {
        let files = SimulatedFiles::new();
        let occupants = ReplicaManifest::load(Arc::new(files.clone())).expect("reads");
        occupants.put(VgroupId(2), ManifestEntry { replica: 5, founder: true }).expect("written");
        let known = occupants.entries.lock().clone();
        let bytes = read_small(&files, FILE_NAME).expect("reads").expect("there");
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(parse(&damaged).is_none_or(|(read, _)| read == known), "bit {bit}");
        }
    }

    #[test]
    fn failed_manifest_write_leaves_cache_unchanged() {
        let files = SimulatedFiles::new();
        let occupants = ReplicaManifest::load(Arc::new(files.clone())).expect("reads");
        files.fail_write_after(0);
        occupants.put(VgroupId(2), ManifestEntry { replica: 5, founder: true }).expect_err("the disk fails");
        assert_eq!(occupants.get(VgroupId(2)), None, "otherwise a retry would skip the write");
    }
}
