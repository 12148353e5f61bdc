//! Kills a process at every failpoint and restarts it.

use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use model::Suid;
use model::command::Operation;
use model::scan::Order;

use crate::vnode::tests::concurrency::{check, entry, history, position};
use crate::vnode::tests::options;
use crate::vnode::{EnvOptions, FAILPOINTS, StorageEnv, Vnode, VnodeOptions};

const DIRECTORY: &str = "STORAGE_CRASH_DIR";
const ENTRIES: u64 = 130;
/// The signal that `abort` raises.
const SIGABRT: i32 = 6;

fn open(dir: &Path) -> Arc<Vnode> {
    let env = StorageEnv::new(&EnvOptions { workers: 0, ..EnvOptions::default() }).expect("environment");
    Vnode::open(dir, VnodeOptions { merge_trigger: 2, ..options() }, env).expect("open")
}

/// Applies the rest of the history, with periodic flushes and compactions.
fn apply_remaining_history(vnode: &Vnode) {
    let from = vnode.applied().map_or(0, |position| position.index);
    for number in from + 1..=ENTRIES {
        let mut operations = history(number);
        if number == 60 {
            operations.push(Operation::DropRelation { suid: Suid(99) });
        }
        vnode.apply(position(number), &entry(number, operations)).expect("apply");
        if number.is_multiple_of(10) {
            vnode.flush().expect("flush");
            vnode.run_due_compactions().expect("merge");
        }
    }
}

/// The body of the process that is killed.
fn run_until_killed(dir: &Path) {
    let scenario = fail::FailScenario::setup();
    apply_remaining_history(&open(dir));
    scenario.teardown();
}

#[test]
fn crash_at_any_failpoint_loses_no_logged_entry() {
    // The test starts itself as the process to kill.
    if let Some(dir) = std::env::var_os(DIRECTORY) {
        return run_until_killed(Path::new(&dir));
    }
    for failpoint in FAILPOINTS {
        // Also crash at a later hit of the failpoint, when there is data to lose.
        for after in [0, 2] {
            let root = tempfile::tempdir().expect("a temporary directory");
            let dir = root.path().join("vnode");
            let action = if after == 0 { "return".to_owned() } else { format!("{after}*off->return") };
            let status = Command::new(std::env::current_exe().expect("this program"))
                .args(["--exact", "vnode::tests::crash::crash_at_any_failpoint_loses_no_logged_entry"])
                .env(DIRECTORY, &dir)
                .env("FAILPOINTS", format!("{failpoint}={action}"))
                .stdout(std::process::Stdio::null())
                .stderr(std::process::Stdio::null())
                .status()
                .expect("a child");
            let rare = after > 0 && *failpoint == "drop.relation";
            assert!(rare || status.signal() == Some(SIGABRT), "{failpoint} was not hit: {status}");
            let vnode = open(&dir);
            assert!(rare || vnode.applied() < Some(position(ENTRIES)), "{failpoint}");
            apply_remaining_history(&vnode);
            check(&vnode, &AtomicU64::new(ENTRIES), Order::SeriesTime);
        }
    }
}
