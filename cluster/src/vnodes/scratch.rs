//! Temporary folders next to the vnodes for the files of a backup or a restore. Startup removes any that a crash left
//! behind.

use std::path::PathBuf;

use model::{Result, VgroupId};
use storage::Halt;

use super::{VnodeManager, files};
use crate::vgroup::halt_to_error;
use crate::world::run_blocking;

/// A temporary folder that is deleted when this value is dropped.
pub(crate) struct ScratchDir(pub(crate) PathBuf);

impl VnodeManager {
    /// Creates a temporary folder next to a vgroup's vnode directory. `purpose` becomes part of its name.
    pub(crate) fn create_scratch_dir(&self, vgroup: VgroupId, purpose: &str) -> Result<ScratchDir> {
        let path = self
            .vnode_directory(vgroup)
            .with_extension(format!("{purpose}-{:016x}", self.context.world.randomness.id()));
        std::fs::create_dir(&path)
            .map_err(|fault| halt_to_error(Halt::disk(format!("create {}", path.display()), fault)))?;
        Ok(ScratchDir(path))
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        let remove = move || {
            if let Err(error) = files::remove_directory(&path) {
                tracing::warn!(folder = %path.display(), %error, "cannot remove a temporary folder until next startup");
            }
        };
        if tokio::runtime::Handle::try_current().is_ok() { drop(run_blocking(remove)) } else { remove() }
    }
}
