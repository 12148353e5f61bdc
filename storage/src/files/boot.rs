//! Records whether the dnode's previous run shut down cleanly, and whether the machine has rebooted since.
//!
//! With a sync policy that acknowledges before syncing, a power failure can lose acknowledged entries. A replica that
//! may have lost entries must not vote until it has caught up. A crash of the process alone loses nothing.
//!
//! `boot.json` records the machine boot that the last run belonged to, and the weakest sync policy in use. It is
//! written first at every start. `clean.json` is written after the last sync of a clean shutdown, and removed at the
//! next start. A detected machine crash stays recorded in `boot.json` until [`Boot::clear_crash`], so that it is not
//! forgotten if the process restarts before acting on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::VgroupId;
use model::options::FsyncPolicy;
use serde::{Deserialize, Serialize};

use super::{LogFiles, read_small, write_durably};
use crate::halt::Halt;
use crate::wal::Position;

const BOOT: &str = "boot.json";
const CLEAN: &str = "clean.json";
const FORMAT: u32 = 1;

/// The position of the last log entry of every group at a clean shutdown.
pub type LastPositions = BTreeMap<VgroupId, Option<Position>>;

/// The contents of `boot.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct BootMarker {
    format: u32,
    boot_id: String,
    /// The number of times that the server has started on this data directory.
    incarnation: u64,
    /// The least durable fsync policy used since the last [`Boot::clear_crash`]. After a machine crash, it shows
    /// whether acknowledged writes may have been lost.
    weakest: FsyncPolicy,
    /// Whether a machine crash was detected, and the replicas that may have lost log entries in it have not yet been
    /// marked as unsynced.
    unsettled: bool,
}

impl BootMarker {
    /// Returns the substitute for a damaged `boot.json`. It assumes that any acknowledged entry may have been lost.
    fn worst_case() -> Self {
        tracing::warn!("file {BOOT} is damaged: assuming that the machine lost power before this start");
        let boot_id = String::new();
        let weakest = FsyncPolicy::Never;
        Self { format: FORMAT, boot_id, incarnation: 0, weakest, unsettled: true }
    }
}

/// The contents of `clean.json`, which marks a clean shutdown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct CleanShutdownMarker {
    format: u32,
    boot_id: String,
    incarnation: u64,
    lasts: Vec<(VgroupId, Option<Position>)>,
}

/// Encodes a marker file: a checksum line, followed by the marker as JSON.
fn encode_marker<T: Serialize>(mark: &T) -> Vec<u8> {
    let body = serde_json::to_vec_pretty(mark).expect("a boot marker is always serializable");
    let mut bytes = format!("{:08x}\n", crc32c::crc32c(&body)).into_bytes();
    bytes.extend_from_slice(&body);
    bytes
}

/// Decodes a marker file. Returns `None` if it is damaged.
fn decode_marker<T: for<'a> Deserialize<'a>>(name: &str, bytes: &[u8]) -> Result<Option<T>, Halt> {
    /// The format version alone, which is read first to detect newer files.
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }
    let Some((line, body)) = bytes.split_at_checked(9) else { return Ok(None) };
    if line != format!("{:08x}\n", crc32c::crc32c(body)).as_bytes() {
        return Ok(None);
    }
    if let Ok(Format { format }) = serde_json::from_slice(body)
        && format > FORMAT
    {
        return Err(Halt::newer(name, format, FORMAT));
    }
    Ok(serde_json::from_slice(body).ok())
}

const fn strength(policy: FsyncPolicy) -> u64 {
    match policy {
        FsyncPolicy::Never => 0,
        FsyncPolicy::Every { period_ms } => u64::MAX - 1 - period_ms as u64,
        FsyncPolicy::Always => u64::MAX,
    }
}

fn weaker(a: FsyncPolicy, b: FsyncPolicy) -> FsyncPolicy {
    if strength(b) < strength(a) { b } else { a }
}

/// Tells how the previous server process ended (clean shutdown, process crash or machine crash), and maintains the
/// files from which the next start learns the same.
#[derive(Debug)]
pub struct Boot {
    files: Arc<dyn LogFiles>,
    mark: BootMarker,
    /// Whether the previous run shut down cleanly. True for the very first run.
    pub clean: bool,
    /// Whether the machine has stayed up since the previous run.
    pub same_machine_boot: bool,
    /// The number of starts on this data directory, counted from 1.
    pub incarnation: u64,
    /// The last log position of each Raft group at the previous shutdown, or `None` if no clean shutdown was recorded.
    /// A log that now ends elsewhere comes from another copy of the disk, so its replica must be treated as having lost
    /// entries.
    pub last_positions: Option<LastPositions>,
}

impl Boot {
    /// Finds out from `boot.json` and `clean.json` how the previous server process ended, and durably records this
    /// start. `boot_id` is the kernel's boot id; see [`machine_boot_id`]. Must be called before the write-ahead log is
    /// opened.
    ///
    /// # Errors
    ///
    /// [`Halt::Disk`] if the disk fails, or [`Halt::Newer`] if a marker has a newer format.
    pub fn open(files: Arc<dyn LogFiles>, boot_id: &str) -> Result<Self, Halt> {
        let read = |name: &str| read_small(&*files, name).map_err(Halt::disk_at(format!("read {name}")));
        let before: Option<BootMarker> = match read(BOOT)? {
            None => None,
            Some(bytes) => Some(decode_marker(BOOT, &bytes)?.unwrap_or_else(BootMarker::worst_case)),
        };
        let marker: Option<CleanShutdownMarker> = match read(CLEAN)? {
            None => None,
            // Treat an unreadable marker as missing: the shutdown is then not known to have been clean.
            Some(bytes) => decode_marker(CLEAN, &bytes)?,
        };
        let marker = marker.filter(|marker| {
            before.as_ref().is_some_and(|b| b.incarnation == marker.incarnation && b.boot_id == marker.boot_id)
        });
        let first = before.is_none();
        let clean = first || marker.is_some();
        let same_machine_boot = before.as_ref().is_none_or(|before| before.boot_id == boot_id);
        let pending = before.as_ref().is_some_and(|before| before.unsettled);
        let mark = BootMarker {
            format: FORMAT,
            boot_id: boot_id.to_owned(),
            incarnation: before.as_ref().map_or(0, |before| before.incarnation) + 1,
            weakest: before.map_or(FsyncPolicy::Always, |before| before.weakest),
            unsettled: pending || !(clean || same_machine_boot),
        };
        let incarnation = mark.incarnation;
        let lasts = marker.map(|marker| marker.lasts.into_iter().collect());
        let boot = Self { files, mark, clean, same_machine_boot, incarnation, last_positions: lasts };
        boot.save()?;
        let disk = || Halt::disk_at(format!("remove {CLEAN}"));
        match boot.files.remove(CLEAN) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            removed => {
                removed.map_err(disk())?;
                boot.files.sync_directory().map_err(disk())?;
            }
        }
        Ok(boot)
    }

    /// Returns whether a replica with the sync policy `policy` may have lost acknowledged entries. That is the case if
    /// the policy acknowledges before syncing, and a machine crash was detected that [`Boot::clear_crash`] has not
    /// cleared yet.
    #[must_use]
    pub fn may_have_lost_entries(&self, policy: FsyncPolicy) -> bool {
        self.mark.unsettled && policy != FsyncPolicy::Always
    }

    /// Returns whether no replica can have lost entries, because there was no machine crash or every write was synced
    /// before it was acknowledged.
    #[must_use]
    pub fn is_trusted(&self) -> bool {
        !self.may_have_lost_entries(self.mark.weakest)
    }

    /// Returns the weakest sync policy in use since the last call of [`Boot::clear_crash`].
    #[must_use]
    pub fn weakest_policy(&self) -> FsyncPolicy {
        self.mark.weakest
    }

    /// Durably records that `policy` is about to be used. Must be called before the first acknowledgement under that
    /// policy.
    ///
    /// # Errors
    ///
    /// [`Halt::Disk`] if the disk fails.
    pub fn record_policy(&mut self, policy: FsyncPolicy) -> Result<(), Halt> {
        let weakest = weaker(self.mark.weakest, policy);
        if weakest != self.mark.weakest {
            self.mark.weakest = weakest;
            self.save()?;
        }
        Ok(())
    }

    /// Clears the record of a machine crash. Call it once every replica that may have lost entries is durably marked as
    /// such. `weakest` is the weakest sync policy of the existing replicas.
    ///
    /// # Errors
    ///
    /// [`Halt::Disk`] if the disk fails.
    pub fn clear_crash(&mut self, weakest: FsyncPolicy) -> Result<(), Halt> {
        if self.mark.unsettled || self.mark.weakest != weakest {
            self.mark.unsettled = false;
            self.mark.weakest = weakest;
            self.save()?;
        }
        Ok(())
    }

    /// Writes the clean shutdown marker. Call it after the log was closed without an error.
    ///
    /// # Errors
    ///
    /// [`Halt::Disk`] if the disk fails.
    pub fn mark_clean(&self, lasts: &LastPositions) -> Result<(), Halt> {
        let mark = CleanShutdownMarker {
            format: FORMAT,
            boot_id: self.mark.boot_id.clone(),
            incarnation: self.mark.incarnation,
            lasts: lasts.iter().map(|(group, last)| (*group, *last)).collect(),
        };
        write_durably(&*self.files, CLEAN, &encode_marker(&mark)).map_err(Halt::disk_at(format!("write {CLEAN}")))
    }

    fn save(&self) -> Result<(), Halt> {
        write_durably(&*self.files, BOOT, &encode_marker(&self.mark)).map_err(Halt::disk_at(format!("write {BOOT}")))
    }
}

/// Returns the kernel's boot id, which changes whenever the machine restarts.
///
/// # Errors
///
/// [`Halt::Disk`] if the id cannot be read.
pub fn machine_boot_id() -> Result<String, Halt> {
    if cfg!(target_os = "macos") {
        return boot_session_uuid().map_err(Halt::disk_at("read kern.bootsessionuuid"));
    }
    let path = "/proc/sys/kernel/random/boot_id";
    let id = std::fs::read_to_string(path).map_err(Halt::disk_at(format!("read {path}")))?;
    Ok(id.trim().to_owned())
}

/// Returns the boot id of macOS, which has no `/proc`.
fn boot_session_uuid() -> std::io::Result<String> {
    let output = std::process::Command::new("/usr/sbin/sysctl").args(["-n", "kern.bootsessionuuid"]).output()?;
    let id = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    if !output.status.success() || id.is_empty() {
        return Err(std::io::Error::other(format!("sysctl returned no boot id ({})", output.status)));
    }
    Ok(id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::SimulatedFiles;

    const PERIOD: FsyncPolicy = FsyncPolicy::Every { period_ms: 3000 };

    fn open(files: &SimulatedFiles, boot_id: &str) -> Boot {
        Boot::open(Arc::new(files.clone()), boot_id).unwrap()
    }

    fn lasts() -> LastPositions {
        BTreeMap::from([(VgroupId(1), Some(Position { term: 2, node: 3, index: 4 })), (VgroupId(2), None)])
    }

    #[test]
    fn only_a_machine_crash_makes_replicas_unsynced() {
        let files = SimulatedFiles::new();
        let mut boot = open(&files, "a");
        assert!(boot.clean && boot.same_machine_boot && boot.is_trusted() && boot.incarnation == 1);
        boot.record_policy(PERIOD).unwrap();
        files.crash_process();

        let boot = open(&files, "a");
        assert!(!boot.clean && boot.same_machine_boot && boot.is_trusted() && boot.incarnation == 2);
        assert!(!boot.may_have_lost_entries(PERIOD), "only the process died");
        boot.mark_clean(&lasts()).unwrap();
        files.crash_machine_hard();

        let boot = open(&files, "b");
        assert!(boot.clean && !boot.same_machine_boot && boot.is_trusted());
        assert_eq!(boot.last_positions, Some(lasts()));
        files.crash_machine_hard();

        let boot = open(&files, "c");
        assert!(!boot.clean && !boot.same_machine_boot && !boot.is_trusted());
        assert_eq!(boot.last_positions, None, "the mark of the run before the last is gone");
        assert!(
            boot.may_have_lost_entries(PERIOD)
                && boot.may_have_lost_entries(FsyncPolicy::Never)
                && !boot.may_have_lost_entries(FsyncPolicy::Always)
        );
    }

    /// The process dies after detecting a machine crash, but before it has marked the affected replicas.
    #[test]
    fn crash_stays_recorded_until_cleared() {
        let files = SimulatedFiles::new();
        open(&files, "a").record_policy(FsyncPolicy::Never).unwrap();
        files.crash_machine_hard();
        assert!(!open(&files, "b").is_trusted());
        files.crash_process();
        let mut boot = open(&files, "b");
        assert!(boot.same_machine_boot && !boot.is_trusted());
        boot.mark_clean(&lasts()).unwrap();
        files.crash_process();
        boot = open(&files, "b");
        assert!(boot.clean && !boot.is_trusted(), "a stop in order does not bring back what was lost before");
        boot.clear_crash(PERIOD).unwrap();
        assert!(boot.is_trusted());
        files.crash_process();
        let boot = open(&files, "b");
        assert!(boot.is_trusted());
        assert_eq!(boot.weakest_policy(), PERIOD);
    }

    #[test]
    fn always_sync_policy_loses_nothing_in_a_crash() {
        let files = SimulatedFiles::new();
        open(&files, "a").record_policy(FsyncPolicy::Always).unwrap();
        files.crash_machine_hard();
        assert!(open(&files, "b").is_trusted());
    }

    #[test]
    fn the_weakest_policy_counts() {
        let files = SimulatedFiles::new();
        let mut boot = open(&files, "a");
        for policy in [FsyncPolicy::Every { period_ms: 1 }, FsyncPolicy::Always, PERIOD] {
            boot.record_policy(policy).unwrap();
        }
        assert_eq!(boot.weakest_policy(), PERIOD);
        boot.record_policy(FsyncPolicy::Never).unwrap();
        boot.record_policy(PERIOD).unwrap();
        assert_eq!(open(&files, "a").weakest_policy(), FsyncPolicy::Never);
    }

    /// Wherever a power failure interrupts a start or a shutdown, the next start still detects the machine crash.
    #[test]
    fn power_failure_during_start_or_shutdown_is_detected() {
        for failing in 0..8 {
            for seed in 0..16 {
                let files = SimulatedFiles::new();
                let mut boot = open(&files, "a");
                boot.record_policy(FsyncPolicy::Never).unwrap();
                files.fail_sync_after(failing);
                let stopped = boot.mark_clean(&lasts());
                files.crash_machine(seed);
                files.fail_sync_after(failing);
                let first = Boot::open(Arc::new(files.clone()), "b");
                let early = first.as_ref().ok().map(Boot::is_trusted);
                files.crash_machine(seed);
                let second = open(&files, "c");
                if stopped.is_ok() {
                    assert_ne!(early, Some(false), "the stop was in order, and durable");
                }
                if first.is_ok() {
                    assert!(!second.is_trusted(), "the second run ended in disorder");
                }
                assert!(second.clean <= (first.is_err()), "no mark outlives a start");
            }
        }
    }

    #[test]
    fn newer_markers_are_rejected_and_damaged_ones_are_not_trusted() {
        let files = SimulatedFiles::new();
        open(&files, "a").mark_clean(&lasts()).unwrap();
        files.damage(CLEAN, 20, 1);
        assert!(!open(&files, "a").clean);
        let newer = BootMarker {
            format: 2,
            boot_id: "a".into(),
            incarnation: 7,
            weakest: FsyncPolicy::Always,
            unsettled: false,
        };
        write_durably(&files, BOOT, &encode_marker(&newer)).unwrap();
        let refused = Boot::open(Arc::new(files.clone()), "a").unwrap_err();
        assert_eq!(
            refused.to_string(),
            "boot.json has format version 2, but this program supports only versions up to 1: use a newer marigraph"
        );
        files.damage(BOOT, 20, 1);
        let boot = open(&files, "a");
        assert!(!boot.clean && boot.may_have_lost_entries(PERIOD) && !boot.may_have_lost_entries(FsyncPolicy::Always));
        assert!(!machine_boot_id().unwrap().is_empty());
    }
}
