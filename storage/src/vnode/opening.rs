//! Opens a vnode. Work that a crash left half done is rolled back. A damaged vnode is rejected, and none of its files
//! are removed.
//!
//! After a crash, a vnode lacks at most its last flush, whose entries are still in the log. Older metadata means that
//! the disk lost synced data, or that the directory was copied while in use. With such a stale watermark, valid runs
//! would be mistaken for orphans and deleted, so [`StoreContents::check`] runs before anything is written.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex, RwLock};
use tokio::sync::watch;

use crate::halt::Halt;
use crate::kv::{BlockStore, LogTail};
use crate::vnode::meta::Identity;
use crate::vnode::options::TornStore;
use crate::vnode::read::aggregate::window_cache::VnodeWindows;
use crate::vnode::read::last_cache;
use crate::vnode::runs::run::Run;
use crate::vnode::runs::write_stats;
use crate::vnode::series::memory::SeriesUsage;
use crate::vnode::state::State;
use crate::vnode::write::backpressure::Backpressure;
use crate::vnode::write::budget::BudgetUsage;
use crate::vnode::{Inner, StorageEnv, Vnode, VnodeOptions, meta, options, snapshot};
use crate::wal::{GroupState, Position};

/// The identity, state and runs found in a store when it is opened.
struct StoreContents {
    identity: Option<Identity>,
    state: State,
    runs: Vec<Arc<Run>>,
}

impl StoreContents {
    fn read(store: &Arc<dyn BlockStore>, env: &StorageEnv, place: &str) -> Result<Self, Halt> {
        let (identity, state) = meta::read(store, env.headers(), place)?;
        let runs = Run::open_all(store, env.headers(), (state.inherited, &state.aliases), place)?;
        Ok(Self { identity, state, runs })
    }

    /// Fails if durable data was lost: the metadata must be at most one flush behind the runs, and `log` must hold all
    /// entries that the store lacks.
    fn check(&self, log: Option<&GroupState>, place: &str) -> Result<(), Halt> {
        let watermark = self.state.applied;
        let newest = self.runs.iter().filter_map(|run| run.header.position).max();
        if let Some(gap) =
            log.and_then(|log| log.describe_gap(watermark).or_else(|| log.describe_gap(watermark.or(newest))))
        {
            return Err(Halt::corrupt(format!("{place}: {gap}")));
        }
        // Only the runs of one flush can be newer than the watermark, because the next flush or compaction waits for
        // its metadata.
        let mut behind = self.runs.iter().filter(|run| run.header.position > watermark).peekable();
        let flush = behind.peek().map(|run| run.number);
        let mut lost = behind.filter(|run| Some(run.number) != flush || !run.header.replaces.is_empty());
        if let Some(run) = lost.next() {
            let bucket = run.bucket;
            let number = run.number;
            return Err(Halt::corrupt(format!(
                "{place}: metadata changes were lost: the metadata is older than run {number} of bucket {bucket}"
            )));
        }
        if self.identity.is_none() && (watermark.is_some() || !self.runs.is_empty()) {
            return Err(Halt::corrupt(format!("{place}: the vnode's metadata lacks its identity record")));
        }
        Ok(())
    }

    /// Fails if a run file written by the last flush is missing, and its time bucket has no later run that could have
    /// replaced it. Use it only after a crash, because retention can also remove such runs legitimately.
    fn check_last_flush(&self, place: &str) -> Result<(), Halt> {
        let is_there =
            |(bucket, number): &&(i32, u32)| self.runs.iter().any(|run| run.bucket == *bucket && run.number >= *number);
        let is_cold = |bucket: i32| self.state.cold.runs.values().any(|run| run.bucket == bucket);
        match self.state.flushed.iter().find(|run| !is_there(run) && !is_cold(run.0)) {
            Some((bucket, number)) => {
                Err(Halt::corrupt(format!("{place}: run {number} of bucket {bucket} is missing")))
            }
            None => Ok(()),
        }
    }
}

/// Opens the store of a vnode. An unreadable tail of RocksDB's log is discarded if an interrupted write can explain the
/// loss. If more was lost, the store is reported as damaged.
fn open_store(dir: &Path, options: &VnodeOptions, env: &StorageEnv, place: &str) -> Result<Arc<dyn BlockStore>, Halt> {
    let Some(TornStore { log, store }) = env.open_if_torn(dir)? else { return env.open_store(dir, LogTail::Intact) };
    let found = StoreContents::read(&store, env, place)?;
    let whole = found.check(options.log.as_ref(), place).and_then(|()| found.check_last_flush(place));
    whole.map_err(|halt| Halt::corrupt(format!("{} cannot be read to its end, and {halt}", log.display())))?;
    drop((found, store));
    tracing::warn!(log = %log.display(), "the end of a RocksDB log is unreadable, probably after a power \
         failure: the lost changes will be replayed from the vnode's Raft log");
    env.open_store(dir, LogTail::Torn)
}

impl Vnode {
    /// Opens the vnode in `dir`, creating it if necessary. Work that a crash left half done is rolled back.
    ///
    /// # Errors
    ///
    /// If the disk fails, or the stored data is damaged, has a newer format, or belongs to another vgroup. Nothing has
    /// been removed in that case.
    pub fn open(dir: &Path, options: VnodeOptions, env: Arc<StorageEnv>) -> Result<Arc<Self>, Halt> {
        options.check();
        snapshot::recover(dir)?;

        // Check the store before changing it. With a stale watermark, valid runs would be removed as orphans.
        let place = options::display_name(dir);
        let store = open_store(dir, &options, &env, &place)?;
        let contents = StoreContents::read(&store, &env, &place)?;
        contents.check(options.log.as_ref(), &place)?;
        let StoreContents { identity, state, runs } = contents;
        meta::ensure_identity(&*store, identity.as_ref(), &options, &place)?;

        let watermark = state.applied;
        let next_run = next_run(&runs).max(state.inherited).max(state.aliases.min_next_run());
        let budget_usage = BudgetUsage::new(env.memtables());
        let vnode = Arc::new_cyclic(|weak_self| Self {
            dir: dir.to_path_buf(),
            metrics: write_stats::WriteMetrics::new(options.vgroup),
            backpressure: Backpressure::new(options.merge_trigger),
            options,
            budget_usage,
            windows: VnodeWindows::new(&env.windows),
            snapshots: super::ReadSnapshots::default(),
            series_usage: SeriesUsage::new(env.series(), &state.series),
            env,
            store,
            inner: RwLock::new(Inner::new(state, next_run)),
            flushing: Mutex::new(None),
            changing_runs: RwLock::new(()),
            memtable_freed: Condvar::new(),
            halted: Mutex::new(None),
            durable: watch::Sender::new(watermark),
            last_cache: last_cache::LastCache::default(),
            weak_self: weak_self.clone(),
        });
        let runs = vnode.remove_orphan_runs(runs, watermark)?;
        {
            let mut inner = vnode.inner.write();
            runs.into_iter().for_each(|run| inner.add_run(run));
            vnode.open_cold_runs(&mut inner)?;
            vnode.update_run_counts(&inner);
        }
        Ok(vnode)
    }

    /// Removes the runs that a crash left behind: those newer than `watermark` (the last durable log position), and
    /// those that a compaction replaced. Returns the remaining runs.
    fn remove_orphan_runs(&self, runs: Vec<Arc<Run>>, watermark: Option<Position>) -> Result<Vec<Arc<Run>>, Halt> {
        let is_uncovered = |run: &Run| run.header.position > watermark;
        let (orphans, mut runs): (Vec<_>, Vec<_>) = runs.into_iter().partition(|run| is_uncovered(run));
        for run in &orphans {
            tracing::info!(vnode = %self.display_name(), bucket = run.bucket, run = run.number,
                "removing an orphaned run left by a crash");
            run.remove()?;
        }

        let replaces =
            |run: &Arc<Run>| run.header.replaces.iter().map(|number| (run.bucket, *number)).collect::<Vec<_>>();
        let replaced = runs.iter().flat_map(replaces).collect::<BTreeSet<(i32, u32)>>();
        for run in runs.iter().filter(|run| replaced.contains(&(run.bucket, run.number))) {
            run.remove()?;
        }
        runs.retain(|run| !replaced.contains(&(run.bucket, run.number)));
        Ok(runs)
    }
}

/// Returns the next unused run number.
pub(super) fn next_run(runs: &[Arc<Run>]) -> u32 {
    runs.iter().map(|run| run.number + 1).max().unwrap_or(1)
}
