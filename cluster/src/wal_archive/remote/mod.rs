//! The remote WAL: a WAL archive whose segments are written on demand, and which writers wait for.
//!
//! A write is applied as usual. Its response is then delayed until a commit round confirms that the object store has it
//! and that this cluster still owns the store. This module also implements the WAL_REMOTE option.

mod commands;
mod commit_wait;
mod group_commit;
mod topic;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use model::{Catalog, DatabaseId, Error, error};
use parking_lot::Mutex;

use super::WalArchiver;
use super::drop_database::DropCoordinator;
use crate::context::DnodeContext;
use crate::object_stores::ObjectStores;
use crate::routing::Router;
use crate::tasks::TaskClient;
use group_commit::GroupCommit;

/// The delay between two attempts on a failing object store.
const STORE_RETRY_DELAY: Duration = Duration::from_millis(250);

/// Returns the 3D000 error for a write whose database was dropped while it waited for the remote WAL.
fn database_dropped_error() -> Error {
    error!(InvalidCatalogName, "the database was dropped")
}

/// Makes the writers of a WAL_REMOTE database wait until the object store has their changes.
pub(crate) struct RemoteWal {
    rounds: Mutex<BTreeMap<DatabaseId, Arc<GroupCommit>>>,
    drops: Arc<DropCoordinator>,
    archiver: Arc<WalArchiver>,
    pub(crate) stores: Arc<ObjectStores>,
    tasks: Arc<TaskClient>,
    router: Arc<Router>,
    context: Arc<DnodeContext>,
}

impl RemoteWal {
    pub(crate) fn new(
        context: &Arc<DnodeContext>,
        router: &Arc<Router>,
        tasks: &Arc<TaskClient>,
        stores: &Arc<ObjectStores>,
        archiver: &Arc<WalArchiver>,
        drops: &Arc<DropCoordinator>,
    ) -> Arc<Self> {
        Arc::new(Self {
            rounds: Mutex::default(),
            drops: Arc::clone(drops),
            archiver: Arc::clone(archiver),
            stores: Arc::clone(stores),
            tasks: Arc::clone(tasks),
            router: Arc::clone(router),
            context: Arc::clone(context),
        })
    }

    /// Discards the group commit state of each database that is no longer archived.
    pub(crate) fn forget_ended(&self, catalog: &Catalog) {
        self.rounds.lock().retain(|id, _| catalog.recovery.archives.contains_key(id) || *id >= catalog.next.database);
    }
}
