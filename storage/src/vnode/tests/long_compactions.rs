//! Tests what goes on while a compaction is under way. Each test acts at a failpoint, on the compaction's own thread.

use std::cell::RefCell;
use std::rc::Rc;

use super::concurrency::{entry, position};
use super::splitting::{SUID, all_of};
use super::*;
use crate::vnode::{Compaction, EnvOptions, Slowdown};

thread_local! {
    static HOOK: RefCell<Option<Hook>> = const { RefCell::new(None) };
}

type Hook = (&'static str, Box<dyn FnMut()>);

/// Runs `work`, and calls `hook` whenever this thread reaches the failpoint, except from within the hook.
fn run_with_hook<T>(failpoint: &'static str, hook: impl FnMut() + 'static, work: impl FnOnce() -> T) -> T {
    let call_hook = move || {
        if let Some(mut hook) = HOOK.with_borrow_mut(|slot| slot.take_if(|(name, _)| *name == failpoint)) {
            hook.1();
            HOOK.set(Some(hook));
        }
    };
    fail::cfg_callback(failpoint, call_hook).unwrap();
    HOOK.set(Some((failpoint, Box::new(hook))));
    let result = work();
    HOOK.set(None);
    result
}

/// Opens a vnode with one bucket and small blocks.
fn open(dir: &Path, env: &Arc<StorageEnv>) -> Arc<Vnode> {
    Vnode::open(dir, VnodeOptions { duration_ticks: 1 << 40, merge_trigger: 4, ..options() }, Arc::clone(env)).unwrap()
}

/// Returns an environment whose only permit a test can take.
fn start_threads() -> Arc<StorageEnv> {
    StorageEnv::new(&EnvOptions { workers: 1, merge_workers: 1, merge_bytes_per_second: 0, ..EnvOptions::default() })
        .unwrap()
}

fn apply(vnode: &Vnode, operation: Operation) {
    let number = vnode.applied().map_or(1, |applied| applied.index + 1);
    vnode.apply(position(number), &entry(number, vec![operation])).unwrap();
}

/// Flushes a run of new rows.
fn write_run(vnode: &Vnode, count: i64) {
    let first = vnode.applied().map_or(0, |applied| applied.index as i64) << 20;
    let rows: Vec<_> = (0..count).map(|row| [Cell::Null, Cell::Null, Cell::Float((row as f64).sin())]).collect();
    let keys = (first..first + count).collect();
    apply(vnode, chunk(SUID, vec![Target::Create(creation("t", 0).into())], Vec::new(), keys, &rows));
    vnode.flush().unwrap();
}

fn count_runs(vnode: &Vnode) -> usize {
    vnode.inner.read().runs.values().flatten().count()
}

#[test]
fn writes_and_flushes_go_on_while_a_compaction_is_held() {
    let root = tempfile::tempdir().unwrap();
    let env = start_threads();
    let vnode = open(root.path(), &env);
    write_run(&vnode, 1_000);

    let mut writer = Some(Arc::clone(&vnode));
    let write_meanwhile = move || {
        let Some(vnode) = writer.take() else { return };
        (0..40).for_each(|_| write_run(&vnode, 1));
        assert_eq!((count_runs(&vnode), vnode.find_slowdown()), (41, Some(Slowdown::Compaction)));
    };
    run_with_hook("merge.block", write_meanwhile, || vnode.compact()).unwrap();
    vnode.run_due_compactions().unwrap();
    assert_eq!((all_of(&vnode, SUID).len(), vnode.find_slowdown()), (1_040, None));
}

#[test]
fn a_long_compaction_lends_its_permit_to_all_vnodes_and_still_ends() {
    let root = tempfile::tempdir().unwrap();
    let env = start_threads();
    let vnodes = ["long", "other"].map(|name| open(&root.path().join(name), &env));
    write_run(&vnodes[0], 12_800);

    // For its first 60 blocks, the compaction has much more left than any borrower needs.
    let compaction = Arc::new(Compaction::new(TimeRange::ALL));
    let writers = vnodes.clone();
    let watched = Arc::clone(&compaction);
    let mut blocks = 0;
    let mut done = 0;
    let write_meanwhile = move || {
        // Borrowers reach the failpoint too.
        if std::mem::replace(&mut done, watched.progress().done) == done {
            return;
        }
        blocks += 1;
        writers.iter().for_each(|vnode| write_run(vnode, 1));
        assert!(blocks > 60 || writers.iter().all(|vnode| count_runs(vnode) < 16), "block {blocks}");
    };
    run_with_hook("merge.block", write_meanwhile, || vnodes[0].compact_with_progress(&compaction)).unwrap();
    assert_eq!(compaction.progress().done, compaction.progress().bytes, "borrowers do not count as its progress");
    assert!(all_of(&vnodes[1], SUID).len() >= 99);
    assert_eq!(all_of(&vnodes[0], SUID).len(), 12_800 + all_of(&vnodes[1], SUID).len());
}

#[test]
fn compact_waits_for_reserved_runs_and_leaves_newer_ones_to_others() {
    let vnode = open(Path::new("/memory/vnode"), &StorageEnv::in_memory());
    (0..7).for_each(|_| write_run(&vnode, 1));
    let job = vnode.reserve_due_runs(u64::MAX).unwrap();
    (0..2).for_each(|_| write_run(&vnode, 1));
    std::thread::scope(|scope| {
        let compact = scope.spawn(|| vnode.compact());
        while !vnode.inner.read().list_free_stretches(0).is_empty() {
            std::thread::yield_now();
        }
        (0..4).for_each(|_| write_run(&vnode, 1));
        vnode.run_job(vnode.reserve_due_runs(u64::MAX).unwrap(), &Requester::Caller).unwrap();
        assert_eq!((count_runs(&vnode), compact.is_finished()), (10, false));
        vnode.run_job(job, &Requester::Caller).unwrap();
    });
    assert_eq!((count_runs(&vnode), all_of(&vnode, SUID).len()), (2, 13));
}

#[test]
fn compact_stops_the_automatic_compaction_whose_output_it_would_rewrite() {
    let env = StorageEnv::in_memory();
    let vnode = open(Path::new("/memory/vnode"), &env);
    (0..7).for_each(|_| write_run(&vnode, 1));
    let permit = env.scheduler().acquire_permit(|| false).unwrap();
    let job = vnode.reserve_due_runs(u64::MAX).unwrap();
    write_run(&vnode, 1);
    std::thread::scope(|scope| {
        scope.spawn(|| vnode.compact().unwrap());
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(20);
        while !vnode.inner.read().list_free_stretches(0).is_empty() && std::time::Instant::now() < deadline {
            std::thread::yield_now();
        }
        vnode.run_job(job, &Requester::Caller).unwrap();
        let outcome = (count_runs(&vnode), vnode.reserve_due_runs(u64::MAX).is_some());
        drop(permit);
        assert_eq!(outcome, (8, false), "the job has stopped, and does not begin again");
    });
    assert_eq!((count_runs(&vnode), all_of(&vnode, SUID).len()), (1, 8));
}

#[test]
fn close_waits_for_a_running_compaction() {
    let vnode = open(Path::new("/memory/vnode"), &StorageEnv::in_memory());
    write_run(&vnode, 1);
    let closer = Rc::new(RefCell::new(None));
    let shared_closer = Rc::clone(&closer);
    let shared_vnode = Arc::clone(&vnode);
    let close_meanwhile = move || {
        let vnode = Arc::clone(&shared_vnode);
        let thread = std::thread::spawn(move || vnode.close());
        // A waiting writer keeps new readers out.
        while shared_vnode.changing_runs.try_read().is_some() {
            assert!(!thread.is_finished());
        }
        shared_closer.replace(Some(thread));
    };
    assert!(matches!(run_with_hook("merge.block", close_meanwhile, || vnode.compact()), Err(crate::Halt::Closed)));
    closer.take().unwrap().join().unwrap();
}

#[test]
fn a_crash_before_a_replaced_run_is_removed_revives_no_row() {
    let env = StorageEnv::in_memory();
    let vnode = open(Path::new("/memory/vnode"), &env);
    write_run(&vnode, 10);
    apply(&vnode, Operation::DeleteRange { suid: Suid(SUID), sids: None, range: TimeRange::ALL, counted: 0 });

    let shared = Arc::clone(&vnode);
    let copy_meanwhile = move || {
        // One flush would drop the tombstone, and the next would make that durable.
        (0..2).for_each(|_| write_run(&shared, 1));
        shared.checkpoint(Path::new("/memory/copy")).unwrap();
    };
    run_with_hook("merge.removing", copy_meanwhile, || vnode.compact()).unwrap();
    Vnode::install(Path::new("/memory/copy"), Path::new("/memory/crashed"), &env).unwrap();
    assert_eq!(all_of(&open(Path::new("/memory/crashed"), &env), SUID).len(), 2);
}
