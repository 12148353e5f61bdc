//! Temporary folders next to the vnodes for the files of a backup or a restore. Startup removes any that a crash left
//! behind.

use std::path::PathBuf;

use model::{Result, VgroupId};
use storage::Halt;

use super::{VnodeManager, files};
use crate::vgroup::failed;
use crate::world::blocking;

/// A temporary folder that is deleted when this value is dropped.
pub(crate) struct Scratch(pub(crate) PathBuf);

impl VnodeManager {
    /// Creates a temporary folder next to a vgroup's vnode directory. `purpose` becomes part of its name.
    pub(crate) fn scratch(&self, vgroup: VgroupId, purpose: &str) -> Result<Scratch> {
        let path = self
            .vnode_directory(vgroup)
            .with_extension(format!("{purpose}-{:016x}", self.context.world.randomness.id()));
        std::fs::create_dir(&path).map_err(|fault| failed(Halt::disk(format!("create {}", path.display()), fault)))?;
        Ok(Scratch(path))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        let remove = move || {
            if let Err(error) = files::remove(&path) {
                tracing::warn!(folder = %path.display(), %error, "could not remove a temporary folder; a restart will");
            }
        };
        if tokio::runtime::Handle::try_current().is_ok() { drop(blocking(remove)) } else { remove() }
    }
}
