//! A folder beside the vnodes for the files of a backup or a restore. A start removes what a crash has left of it.

use std::path::PathBuf;

use model::{Result, VgroupId};
use storage::Halt;

use crate::node::{Node, controller};
use crate::vgroup::failed;
use crate::world::blocking;

/// The folder goes with this.
pub(super) struct Scratch(pub(super) PathBuf);

impl Node {
    pub(super) fn scratch(&self, vgroup: VgroupId, purpose: &str) -> Result<Scratch> {
        let path =
            self.vnode_directory(vgroup).with_extension(format!("{purpose}-{:016x}", self.world.randomness.id()));
        std::fs::create_dir(&path).map_err(|fault| failed(Halt::disk(format!("make {}", path.display()), fault)))?;
        Ok(Scratch(path))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        let remove = move || {
            if let Err(error) = controller::remove(&path) {
                tracing::warn!(folder = %path.display(), %error, "a folder that nobody needs goes at the next start");
            }
        };
        if tokio::runtime::Handle::try_current().is_ok() { drop(blocking(remove)) } else { remove() }
    }
}
