//! A remote log: an archive of the log whose cuts are made when writers ask for them, and which these wait for.
//!
//! A write is applied as ever. `gate.rs` keeps its answer back until `rounds.rs` says that the store has it, and that this cluster still
//! owns the store. `orders.rs` is WAL_REMOTE, `takeover.rs` is `recover_from`. Start reading at [`Node::once_stored`].

mod gate;
mod orders;
mod rounds;
pub(in crate::node) mod takeover;

use std::time::Duration;

use archive::{Archive, Owner};
use model::{Error, Result, error};

use crate::node::Node;
pub(super) use rounds::Rounds;

/// Between two tries with a store that fails.
const PAUSE: Duration = Duration::from_millis(250);

/// 55006.
fn deposed(archive: &Archive, heir: Owner) -> Error {
    error!(ObjectInUse, "cluster {:016x} has taken over the remote log in {}", heir.cluster, archive.url())
        .with_hint("Connect to that one, and stop this one")
}

/// 3D000: no round can store anything for a database that is gone.
fn dropped() -> Error {
    error!(InvalidCatalogName, "the database was dropped")
}

impl Node {
    /// The claim by which this cluster owns a store.
    pub(super) async fn ownership(&self, archive: &Archive) -> Result<Owner> {
        match archive.owners().await?.pop() {
            Some(last) if last.cluster == self.catalog().cluster_id => Ok(last),
            Some(heir) => Err(deposed(archive, heir)),
            None => Err(error!(IoError, "{} has lost the remote log", archive.url())
                .with_hint("See that the store is mounted. If it was emptied, set WAL_REMOTE to '' and back")),
        }
    }

    /// How long a store may say nothing: a piece has 30 s.
    pub(super) fn store_patience(&self) -> Duration {
        Duration::from_millis(self.settings.leader_wait_ms) * 3
    }
}
