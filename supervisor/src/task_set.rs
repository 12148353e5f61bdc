//! Runs at most one task for each key, such as a stream or a backup.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::task::{AbortHandle, JoinSet};

use crate::restart::run_once;

/// Tasks of one kind, which are cancelled when the set is dropped.
///
/// The owner periodically starts the tasks that it wants. A task that has panicked counts as running during a pause,
/// and so restarts in the first round after that.
pub struct TaskSet<K> {
    name: &'static str,
    tasks: JoinSet<bool>,
    handles: BTreeMap<K, AbortHandle>,
}

impl<K: Ord> TaskSet<K> {
    /// Creates an empty set of tasks with this name.
    pub fn new(name: &'static str) -> Self {
        Self { name, tasks: JoinSet::new(), handles: BTreeMap::new() }
    }

    /// Returns whether the task of `key` has started and not ended.
    pub fn is_running(&self, key: &K) -> bool {
        self.handles.get(key).is_some_and(|task| !task.is_finished())
    }

    /// Starts the task that `create` returns, unless one is running for `key`.
    pub fn start<F: Future<Output = ()> + Send + 'static>(&mut self, key: K, create: impl FnOnce() -> F) {
        if std::iter::from_fn(|| self.tasks.try_join_next()).count() > 0 {
            self.forget_finished();
        }
        if !self.is_running(&key) {
            self.handles.insert(key, self.tasks.spawn(run_once(self.name, Box::pin(create()))));
        }
    }

    /// Cancels the tasks that are not wanted. Each counts as running until it has stopped.
    pub fn cancel_unless(&self, is_wanted: impl Fn(&K) -> bool) {
        self.handles.iter().filter(|(key, _)| !is_wanted(key)).for_each(|(_, task)| task.abort());
    }

    /// Waits until a task ends, or for `timeout`.
    pub async fn wait_for_any(&mut self, timeout: Duration) {
        tokio::select! {
            Some(_) = self.tasks.join_next() => self.forget_finished(),
            () = tokio::time::sleep(timeout) => {}
        }
    }

    /// Cancels all tasks, and waits until they have stopped.
    pub async fn shut_down(mut self) {
        self.tasks.shutdown().await;
    }

    fn forget_finished(&mut self) {
        self.handles.retain(|_, task| !task.is_finished());
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test]
    async fn a_key_has_one_task_until_that_has_stopped() {
        let mut tasks = TaskSet::new("test");
        for key in [1, 2, 2] {
            tasks.start(key, pending);
        }
        tasks.cancel_unless(|key| *key == 1);
        tasks.start(2, pending);
        assert_eq!(tasks.tasks.len(), 2);
        tasks.wait_for_any(Duration::MAX).await;
        assert_eq!(Vec::from_iter(tasks.handles.keys()), [&1]);
        tasks.start(2, pending);
        assert!(tasks.is_running(&2));
    }
}
