//! Opens a vnode. What a crash left half done is undone; what is damaged is refused, and nothing of it removed.
//!
//! A crash leaves a vnode that lacks its last flush at most, and the log still has the entries of that. Meta that is older comes of
//! a disk that has lost what it had synced, or of a copy that was made while the vnode was written to. By such a watermark sound
//! runs would be taken for leftovers, so [`Found::check`] comes before anything is written.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use parking_lot::{Condvar, Mutex, RwLock};
use tokio::sync::watch;

use crate::halt::Halt;
use crate::kv::{BlockStore, End};
use crate::vnode::meta::Identity;
use crate::vnode::options::Torn;
use crate::vnode::read::last_cache;
use crate::vnode::runs::report;
use crate::vnode::runs::run::Run;
use crate::vnode::state::State;
use crate::vnode::write::budget::Share;
use crate::vnode::{Inner, StorageEnv, Vnode, VnodeOptions, meta, options, snapshot};
use crate::wal::{GroupState, Position};

/// What lies in a store.
struct Found {
    identity: Option<Identity>,
    state: State,
    runs: Vec<Arc<Run>>,
}

impl Found {
    fn read(store: &Arc<dyn BlockStore>, env: &StorageEnv, place: &str) -> Result<Self, Halt> {
        let (identity, state) = meta::read(&**store, place)?;
        let runs = Run::find_all(store, env.headers(), (state.inherited, &state.aliases), place)?;
        Ok(Self { identity, state, runs })
    }

    /// Whether the vnode's `log` has all that is missing here: else something was lost that was durable.
    fn check(&self, log: Option<&GroupState>, place: &str) -> Result<(), Halt> {
        let watermark = self.state.applied;
        let newest = self.runs.iter().filter_map(|run| run.header.position).max();
        if let Some(gap) = log.and_then(|log| log.gap(watermark).or_else(|| log.gap(watermark.or(newest)))) {
            return Err(Halt::corrupt(format!("{place}: {gap}")));
        }
        // Runs of one flush, at most: the next one would have waited for its meta, and so would a merge.
        let mut behind = self.runs.iter().filter(|run| run.header.position > watermark).peekable();
        let flush = behind.peek().map(|run| run.number);
        let mut lost = behind.filter(|run| Some(run.number) != flush || !run.header.replaces.is_empty());
        if let Some(run) = lost.next() {
            let (bucket, number) = (run.bucket, run.number);
            return Err(Halt::corrupt(format!("{place}: its meta is older than run {number} of bucket {bucket}")));
        }
        if self.identity.is_none() && (watermark.is_some() || !self.runs.is_empty()) {
            return Err(Halt::corrupt(format!("{place}: its meta does not say whose it is")));
        }
        Ok(())
    }

    /// Whether the runs of the last flush are there, or later ones that took their place. Of a vnode that was left in order they may
    /// have expired.
    fn check_last_flush(&self, place: &str) -> Result<(), Halt> {
        let is_there =
            |(bucket, number): &&(i32, u32)| self.runs.iter().any(|run| run.bucket == *bucket && run.number >= *number);
        match self.state.flushed.iter().find(|run| !is_there(run)) {
            Some((bucket, number)) => Err(Halt::corrupt(format!("{place}: run {number} of bucket {bucket} is gone"))),
            None => Ok(()),
        }
    }
}

/// Opens the store of a vnode. One whose newest changes cannot be read is opened without them if a crash may have left it so.
fn open_store(dir: &Path, options: &VnodeOptions, env: &StorageEnv, place: &str) -> Result<Arc<dyn BlockStore>, Halt> {
    let Some(Torn { log, store }) = env.torn_store(dir)? else { return env.open_store(dir, End::Whole) };
    let found = Found::read(&store, env, place)?;
    let whole = found.check(options.log.as_ref(), place).and_then(|()| found.check_last_flush(place));
    whole.map_err(|halt| Halt::corrupt(format!("{} cannot be read to its end, and {halt}", log.display())))?;
    drop((found, store));
    tracing::warn!(log = %log.display(), "the end of this file cannot be read, as after a power cut: the vnode's log has what it said");
    env.open_store(dir, End::Torn)
}

impl Vnode {
    /// Opens the vnode in `dir`, or makes a new one there. What a crash left half done is undone.
    ///
    /// # Errors
    ///
    /// If the disk fails, what is stored is damaged or of a newer format, or belongs to another vgroup. Then nothing was removed.
    pub fn open(dir: &Path, options: VnodeOptions, env: Arc<StorageEnv>) -> Result<Arc<Self>, Halt> {
        options.check();
        snapshot::recover(dir)?;
        let place = options::place(dir);
        let store = open_store(dir, &options, &env, &place)?;
        let found = Found::read(&store, &env, &place)?;
        found.check(options.log.as_ref(), &place)?;
        let Found { identity, state, runs } = found;
        meta::claim(&*store, identity.as_ref(), &options, &place)?;
        let watermark = state.applied;
        let next_run = next_run(&runs).max(state.inherited).max(state.aliases.end());
        let share = Share::new(env.memtables());
        let vnode = Arc::new_cyclic(|me| Self {
            dir: dir.to_path_buf(),
            report: report::Report::new(options.vgroup),
            options,
            share,
            env,
            store,
            inner: RwLock::new(Inner::new(state, next_run)),
            flushing: Mutex::new(None),
            merging: Mutex::new(()),
            awaited: AtomicUsize::new(0),
            crowded: AtomicUsize::new(0),
            room: Condvar::new(),
            halted: Mutex::new(None),
            durable: watch::Sender::new(watermark),
            last_cache: last_cache::LastCache::default(),
            me: me.clone(),
        });
        let runs = vnode.sort_out_runs(runs, watermark)?;
        {
            let mut inner = vnode.inner.write();
            runs.into_iter().for_each(|run| inner.add_run(run));
            vnode.count_runs(&inner);
        }
        Ok(vnode)
    }

    /// Removes what a crash left: runs that no watermark covers, and runs that a merge has replaced.
    fn sort_out_runs(&self, runs: Vec<Arc<Run>>, watermark: Option<Position>) -> Result<Vec<Arc<Run>>, Halt> {
        let uncovered = |run: &Run| run.header.position > watermark;
        let (gone, mut runs): (Vec<_>, Vec<_>) = runs.into_iter().partition(|run| uncovered(run));
        for run in &gone {
            tracing::info!(vnode = %self.place(), bucket = run.bucket, run = run.number, "removing a run that a crash left");
            run.remove()?;
        }
        let replaces = |run: &Arc<Run>| run.header.replaces.iter().map(|of| (run.bucket, *of)).collect::<Vec<_>>();
        let replaced = runs.iter().flat_map(replaces).collect::<BTreeSet<(i32, u32)>>();
        for run in runs.iter().filter(|run| replaced.contains(&(run.bucket, run.number))) {
            run.remove()?;
        }
        runs.retain(|run| !replaced.contains(&(run.bucket, run.number)));
        Ok(runs)
    }
}

/// The next free run number.
pub(super) fn next_run(runs: &[Arc<Run>]) -> u32 {
    runs.iter().map(|run| run.number + 1).max().unwrap_or(1)
}
