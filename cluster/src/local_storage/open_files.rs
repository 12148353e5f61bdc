//! Keeps the vnodes within the process's limit of open files. See [`OpenFiles`].

use std::sync::Arc;
use std::time::Duration;

use model::{Result, error};
use storage::files::{OpenFiles, vnodes_max};

use super::LocalStorage;
use crate::world::run_blocking;

/// The interval between two counts of the open files.
const COUNT_INTERVAL: Duration = Duration::from_secs(2);

const REMEDY: &str = "Raise the limit (ulimit -n, LimitNOFILE) and restart the server, or drop a database";

/// Fails with 53400 if the process cannot open so many more vnodes now.
pub(crate) fn check_open_files(vnodes: u32) -> Result<()> {
    match OpenFiles::count().filter(|files| files.spare_after(vnodes.into()).is_none()) {
        Some(OpenFiles { open, limit }) => Err(error!(
            ConfigurationLimitExceeded,
            "open file limit too low for more vnodes: {open} of {limit} files are in use"
        )
        .with_hint(REMEDY)),
        None => Ok(()),
    }
}

impl LocalStorage {
    /// Returns the number of vnodes that the catalog assigns to this dnode.
    fn count_vnodes(&self) -> u64 {
        crate::catalog::placement::count_vnodes(&self.context.catalog(), self.context.dnode()) as u64
    }

    /// Returns whether this dnode has more vnodes than its limit of open files allows, as after that was lowered.
    pub(crate) fn has_too_many_vnodes(&self) -> bool {
        self.env.memory_stores().is_none() && self.count_vnodes() > vnodes_max()
    }

    /// Counts the open files, and decides how many each vnode may have.
    pub(crate) async fn plan_file_share(&self) {
        if self.env.memory_stores().is_none()
            && let Ok(Some(files)) = run_blocking(OpenFiles::count).await
        {
            self.env.plan_file_share(files, self.count_vnodes());
            *self.open_files.lock() = Some(files);
        }
    }

    /// Adapts the vnodes' shares of the open files to what sessions and other vnodes leave, until shutdown.
    pub(crate) async fn share_open_files(self: Arc<Self>) {
        while self.env.memory_stores().is_none() && self.context.sleep_unless_stopping(COUNT_INTERVAL).await {
            self.plan_file_share().await;
            let env = Arc::clone(&self.env);
            let _ = run_blocking(move || env.apply_file_share()).await;
        }
    }

    /// Returns an alert if three quarters of the limit are in use, or if it is too low for the vnodes.
    pub(crate) fn describe_file_shortage(&self) -> Option<String> {
        let OpenFiles { open, limit } = (*self.open_files.lock())?;
        (open > limit - limit / 4 || self.has_too_many_vnodes()).then(|| {
            format!(
                "{open} of {limit} open files are in use. The dnode has {} vnodes, and this limit allows {}. {REMEDY}",
                self.count_vnodes(),
                vnodes_max()
            )
        })
    }
}
