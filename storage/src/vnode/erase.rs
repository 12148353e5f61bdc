//! Removes what deleted rows and dropped tables leave behind after their runs are compacted: replaced runs, tombstones,
//! pages of tables, and the old values of metadata. Start reading at [`erase_remains`].

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crate::halt::Halt;
use crate::vnode::runs::run::Run;
use crate::vnode::{Inner, Vnode};

/// The deleted metadata below which its space is left to RocksDB.
const DELETED_META_BYTES_MIN: u64 = 256 << 10;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The reason why a vnode must keep something that was deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// A scan, snapshot or backup still reads the replaced files.
    Reader,
    /// A stream or consumer group has yet to process a dropped table.
    Watcher,
    /// Replication with another cluster needs the deleted keys or the names of dropped tables.
    Partner,
    /// The deleted keys share a list with those of a delete that the compaction did not include.
    LaterDelete,
}

/// Erases what a compaction has made obsolete from the files of `vnode`. Waits until `deadline` for readers and
/// watchers, and returns what still keeps something. Blocks.
///
/// # Errors
///
/// If the disk fails or is full.
pub fn erase_remains(vnode: &Vnode, deadline: Instant) -> Result<Option<Holder>, Halt> {
    vnode.inner.write().state.series.set_erasing(true);
    while vnode.inner.read().state.series.has_pages_to_erase() {
        vnode.flush_memtable()?;
    }
    vnode.inner.write().state.series.set_erasing(false);

    let replaced: Vec<Weak<Run>> = vnode.inner.read().retired.iter().map(Arc::downgrade).collect();
    let holder = loop {
        vnode.remove_needless_runs()?;
        vnode.inner.write().drop_obsolete_tombstones();
        let holder = vnode.inner.read().find_passing_holder(&replaced);
        if holder.is_none() || Instant::now() >= deadline {
            break holder;
        }
        std::thread::park_timeout(POLL_INTERVAL);
    };

    vnode.inner.write().state.tombstones.mark_all_changed();
    vnode.flush_memtable()?;
    // That flush may have retired lists, which only the next one deletes.
    if vnode.needs_early_flush() {
        vnode.flush_memtable()?;
    }

    let _open = vnode.changing_runs.read_recursive();
    vnode.check_running()?;
    vnode.env.check_flush_space(vnode.store.measure_meta().bytes)?;
    vnode.halt_on_error(vnode.store.compact_meta())?;
    Ok(holder.or_else(|| vnode.inner.read().find_holder_of_keys()))
}

/// Compacts the metadata if a quarter of it is deleted. RocksDB would wait for further writes, which may never come.
pub(super) fn reclaim_metadata(vnode: &Vnode) -> Result<(), Halt> {
    let size = vnode.store.measure_meta();
    let is_due = size.deleted_bytes >= DELETED_META_BYTES_MIN.max(size.bytes / 4)
        && vnode.env.check_flush_space(size.bytes).is_ok();
    if is_due { vnode.store.compact_meta() } else { Ok(()) }
}

impl Inner {
    /// Returns a holder that usually ends soon.
    fn find_passing_holder(&self, replaced: &[Weak<Run>]) -> Option<Holder> {
        let state = &self.state;
        let has_runs = replaced.iter().any(|run| run.strong_count() > 0);
        if has_runs || state.tombstones.has_held_lists() || state.series.has_held_pages() {
            return Some(Holder::Reader);
        }
        state.watchers.has_former_tables().then_some(Holder::Watcher)
    }

    /// Returns what keeps the keys of deleted rows or the names of dropped tables. Row ids reveal nothing.
    fn find_holder_of_keys(&self) -> Option<Holder> {
        let state = &self.state;
        let mut time_series = state.tombstones.iter().filter(|(suid, _)| !state.row_ids.contains_key(suid));
        if state.pairing.is_some() {
            let has_keys = time_series.any(|(_, tombstones)| tombstones.summarize_flushed_lists().next().is_some());
            return (has_keys || state.histories.drops_above(0) > 0).then_some(Holder::Partner);
        }
        let has_needless_keys = time_series.any(|(suid, tombstones)| {
            let users = self.find_tombstone_users(suid, self.durable_horizon);
            tombstones.summarize_flushed_lists().any(|(keys, oldest)| !users.need(keys, oldest))
        });
        has_needless_keys.then_some(Holder::LaterDelete)
    }
}
