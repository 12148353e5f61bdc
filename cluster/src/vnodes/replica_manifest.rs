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
use storage::files::{LogFiles, read_twice, summed, unsummed, write_twice};

/// The name of the manifest file, which is rewritten in full on every change.
const NAME: &str = "replicas";

const TITLE: &str = "marigraph replicas 1";

/// The replica manifest: maps each vgroup that has files on this dnode to the replica that owns them.
pub(crate) struct Occupants {
    files: Arc<dyn LogFiles>,
    known: Mutex<BTreeMap<VgroupId, Occupant>>,
}

/// The entry of one vgroup in the replica manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Occupant {
    pub(super) replica: u64,
    /// Whether the replica was created together with its vgroup and not by a move. Only such a replica may write the
    /// first log entry of the group.
    pub(super) founder: bool,
}

impl Occupants {
    /// Loads the manifest. It is empty if the file does not exist, as in a data directory of an older version.
    pub(crate) fn load(files: Arc<dyn LogFiles>) -> io::Result<Self> {
        let parse = |bytes: &[u8]| parse(bytes).ok_or_else(|| Halt::corrupt(format!("the file {NAME:?}")));
        let (known, summed) = read_twice(files.as_ref(), NAME, parse)?.unwrap_or((BTreeMap::new(), true));
        let own = Self { files, known: Mutex::new(known) };
        if !summed {
            // Rewrite the file with a checksum. An undetected bit flip in it would cause healthy vnode files to be
            // deleted.
            own.store(&own.known.lock())?;
        }
        Ok(own)
    }

    /// Returns the manifest entry of a vgroup, if it has one.
    pub(super) fn get(&self, vgroup: VgroupId) -> Option<Occupant> {
        self.known.lock().get(&vgroup).copied()
    }

    /// Returns all vgroups that have files on this dnode.
    pub(super) fn all(&self) -> Vec<VgroupId> {
        self.known.lock().keys().copied().collect()
    }

    /// Sets the manifest entry of a vgroup. The change is durable on return.
    pub(super) fn put(&self, vgroup: VgroupId, occupant: Occupant) -> io::Result<()> {
        self.change(|known| known.insert(vgroup, occupant) != Some(occupant))
    }

    /// Removes the manifest entry of a vgroup. The change is durable on return.
    pub(super) fn remove(&self, vgroup: VgroupId) -> io::Result<()> {
        self.change(|known| known.remove(&vgroup).is_some())
    }

    /// Applies `change` to a copy of the entries and stores it if `change` returns `true`. The cached entries are
    /// updated only after the write has succeeded.
    fn change(&self, change: impl FnOnce(&mut BTreeMap<VgroupId, Occupant>) -> bool) -> io::Result<()> {
        let mut known = self.known.lock();
        let mut next = known.clone();
        if change(&mut next) {
            self.store(&next)?;
            *known = next;
        }
        Ok(())
    }

    fn store(&self, known: &BTreeMap<VgroupId, Occupant>) -> io::Result<()> {
        let mut text = format!("{TITLE}\n");
        for (vgroup, occupant) in known {
            let how = if occupant.founder { "founds" } else { "follows" };
            text.push_str(&format!("{} {} {how}\n", vgroup.0, occupant.replica));
        }
        text.push_str("end\n");
        write_twice(self.files.as_ref(), NAME, summed(text).as_bytes())
    }
}

/// Parses the manifest file. Returns its entries and whether it has a checksum.
fn parse(bytes: &[u8]) -> Option<(BTreeMap<VgroupId, Occupant>, bool)> {
    let (text, summed) = unsummed(bytes)?;
    let mut lines = text.lines();
    if lines.next()? != TITLE {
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
        known.insert(vgroup, Occupant { replica, founder });
    }
}

#[cfg(test)]
mod tests {
    use storage::files::{SimulatedFiles, read_small};

    use super::*;

    #[test]
    fn what_was_put_is_there_after_a_crash() {
        let files = SimulatedFiles::new();
        let load = || Occupants::load(Arc::new(files.clone())).expect("reads");
        let occupants = load();
        assert_eq!(occupants.get(VgroupId(2)), None);
        let (first, second) = (Occupant { replica: 5, founder: true }, Occupant { replica: 1 << 40, founder: false });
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
    fn a_flipped_bit_is_noticed() {
        let files = SimulatedFiles::new();
        let occupants = Occupants::load(Arc::new(files.clone())).expect("reads");
        occupants.put(VgroupId(2), Occupant { replica: 5, founder: true }).expect("written");
        let known = occupants.known.lock().clone();
        let bytes = read_small(&files, NAME).expect("reads").expect("there");
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(parse(&damaged).is_none_or(|(read, _)| read == known), "bit {bit}");
        }
    }

    #[test]
    fn what_could_not_be_stored_is_not_known() {
        let files = SimulatedFiles::new();
        let occupants = Occupants::load(Arc::new(files.clone())).expect("reads");
        files.fail_write_after(0);
        occupants.put(VgroupId(2), Occupant { replica: 5, founder: true }).expect_err("the disk fails");
        assert_eq!(occupants.get(VgroupId(2)), None, "otherwise a retry would skip the write");
    }
}
