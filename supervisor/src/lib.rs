//! Makes sure that no work ends unnoticed: no background task in a panic, and no statement between its changes.
//!
//! | kind of task | runs in | after a panic |
//! |---|---|---|
//! | It may leave shared state half changed. | [`run_critical`], [`CriticalSection`] | The process aborts. |
//! | It can be cancelled at any point. | [`keep_running`], [`TaskSet`] | It starts again, with an alert. |
//!
//! Each task has a name, which identifies it in the log, in the alert and in the failpoint `task.panic`.
//!
//! A [`ChangeTracker`] decides when an interrupted statement may be dropped, and knows what a failed one has applied.

mod changes;
mod critical;
mod restart;
mod task_set;

pub use changes::{ChangeOutcome, ChangeTracker, PendingChange, Remains, UndoPoint};
pub use changes::{complete_step, has_applied_changes, record_change, record_side_effect, untracked};
pub use critical::{CriticalSection, abort_on_critical_panics, run_critical};
pub use restart::{describe_recent_panics, keep_running};
pub use task_set::TaskSet;

/// Panics if the failpoint `task.panic=return(FOLDER)` is set, and the folder has a file with the task's name. It
/// deletes that file, so that a test chooses the moment and the number of panics.
#[allow(unused_variables, reason = "a build without failpoints ignores the name")]
fn inject_panic(name: &str) {
    fail::fail_point!("task.panic", |folder| {
        let request = std::path::Path::new(&folder.unwrap_or_default()).join(name);
        assert!(std::fs::remove_file(request).is_err(), "a test asked for this panic");
    });
}
