//! Takes backups, on request and on a schedule. Start reading at [`BackupService::execute_backup`].

pub(crate) mod coordinator;
pub(crate) mod progress;
mod rename;
pub(crate) mod schedule;
mod tables;
mod upload;

use std::collections::BTreeMap;
use std::sync::Arc;

use archive::backup_id;
use model::recovery::backup::BackupOptions;
use model::recovery::{Backup, DatabaseMetadata, RecoveryChange};
use model::{Catalog, DatabaseId, Result, error};
use parking_lot::Mutex;
use storage::wal::RECORD_PAYLOAD_BYTES_MAX;

use crate::codec::encode;
use crate::context::DnodeContext;
use crate::object_stores::ObjectStores;
use crate::routing::Router;
use crate::tasks::TaskClient;
use crate::vnodes::VnodeManager;
use crate::wal_archive::WalArchiver;
use crate::wal_archive::log_shipping::LogShipper;
use coordinator::resolve_databases;
use progress::ProgressTracker;
use upload::BackupExports;

/// The maximum encoded size of one database's definitions, which must fit in a single entry of the mnode group's log.
const DEFINITION_BYTES_MAX: usize = RECORD_PAYLOAD_BYTES_MAX - (1 << 20);

/// Coordinates backups and backup schedules, and uploads this dnode's vnodes.
pub(crate) struct BackupService {
    pub(crate) exports: Mutex<BTreeMap<u64, BackupExports>>,
    pub(crate) progress: Arc<ProgressTracker>,
    pub(crate) archiver: Arc<WalArchiver>,
    pub(crate) shipper: Arc<LogShipper>,
    pub(crate) stores: Arc<ObjectStores>,
    pub(crate) tasks: Arc<TaskClient>,
    pub(crate) router: Arc<Router>,
    pub(crate) vnodes: Arc<VnodeManager>,
    pub(crate) clock: Arc<crate::clock::ClusterClock>,
    pub(crate) context: Arc<DnodeContext>,
}

impl BackupService {
    /// Starts a backup of the databases in `named`, or of all databases if it is empty, and waits for it to end.
    /// Returns the notices for the client.
    pub(crate) async fn execute_backup(&self, named: Vec<DatabaseId>, options: BackupOptions) -> Result<Vec<String>> {
        let catalog = self.router.refresh().await?;
        let archive = self.stores.open_writable_store(&options.url).await?;
        let vgroups: Vec<_> = resolve_databases(&catalog, &named)?
            .iter()
            .flat_map(|database| &database.vgroups)
            .map(|id| (*id, None))
            .collect();
        self.tasks.collect_log_positions(vgroups).await?;
        let id = backup_id(self.context.wall_clock_ms(), self.context.world.randomness.id());
        archive.begin_backup(&id, self.context.wall_clock_ms()).await?;
        let options = BackupOptions { url: archive.url().to_owned(), ..options };
        let begun = self
            .router
            .begin_transaction(RecoveryChange::BackUp(Backup { id: id.clone(), databases: named, options }))
            .await;
        if begun.is_err() {
            archive.abandon_backup(&id).await;
        }
        self.progress.await_job_outcome(begun?).await
    }

    /// Deletes the local files that were set aside for upload by backups that are no longer running.
    pub(crate) fn forget_ended(&self, catalog: &Catalog) {
        self.exports.lock().retain(|id, _| !transaction_has_ended(catalog, *id));
    }
}

/// Rejects a database whose definitions are too large to be restored.
pub(crate) fn check_definition_size(slice: &DatabaseMetadata) -> Result<()> {
    if encode(slice).len() <= DEFINITION_BYTES_MAX {
        return Ok(());
    }
    let name = &slice.database.name;
    let most = DEFINITION_BYTES_MAX >> 20;
    Err(error!(ProgramLimitExceeded, "the table and view definitions of database \"{name}\" exceed {most} MiB")
        .with_hint("Child tables do not count: put tables with the same columns under a super table"))
}

/// Returns whether the backup or restore with the id `transaction` has ended. Returns `false` if `catalog` is too old
/// to show even its start.
fn transaction_has_ended(catalog: &Catalog, transaction: u64) -> bool {
    transaction <= catalog.work.last_transaction && !catalog.work.transactions.contains_key(&transaction)
}
