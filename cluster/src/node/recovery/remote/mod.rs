//! The remote WAL: a WAL archive whose segments are written on demand, and which writers wait for.
//!
//! A write is applied as usual. Its response is then delayed until a commit round confirms that the object store has it
//! and that this cluster still owns the store. This module also implements the WAL_REMOTE option and `recover_from`.

mod gate;
mod orders;
mod rounds;
pub(in crate::node) mod takeover;

use std::time::Duration;

use archive::{Archive, Owner};
use model::{Error, Result, error};

use crate::node::Node;
pub(super) use rounds::Rounds;

/// The delay between two attempts on a failing object store.
const PAUSE: Duration = Duration::from_millis(250);

/// Returns the 55006 error which reports that another cluster has taken over the remote WAL.
fn deposed(archive: &Archive, heir: Owner) -> Error {
    error!(ObjectInUse, "cluster {:016x} has taken over the remote WAL in {}", heir.cluster, archive.url())
        .with_hint("Connect to that cluster, and stop this one")
}

/// Returns the 3D000 error for a dropped database, for which no round can store anything.
fn dropped() -> Error {
    error!(InvalidCatalogName, "the database was dropped")
}

impl Node {
    /// Returns this cluster's owner record in an object store. Fails if another cluster owns the store or it has no
    /// owner.
    pub(super) async fn ownership(&self, archive: &Archive) -> Result<Owner> {
        match archive.owners().await?.pop() {
            Some(last) if last.cluster == self.catalog().cluster_id => Ok(last),
            Some(heir) => Err(deposed(archive, heir)),
            None => Err(error!(IoError, "the remote WAL is missing from {}", archive.url())
                .with_hint("Check that the object store is mounted. If it was emptied, set WAL_REMOTE to '' and back")),
        }
    }

    /// Returns the timeout for an unresponsive object store. By default it allows 30 s for one blob.
    pub(super) fn store_patience(&self) -> Duration {
        Duration::from_millis(self.settings.leader_wait_ms) * 3
    }
}
