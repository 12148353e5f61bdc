//! Makes DDL and the reservations of sequences wait for a synchronous sink.
//!
//! With each request for newer definitions, the sink names the index of the catalog that it has merged. That is its
//! acknowledgement. It reaches only the dnode that the sink is connected to, so a statement asks all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use model::catalog::CatalogChange;
use model::catalog::presets::PresetChange;
use model::replication::{Mode, Outbound};
use model::{Catalog, DatabaseId, DnodeId, Error, Result, error};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::links::unconfirmed_write_error;
use crate::context::DnodeContext;
use crate::peers::recovery::RecoveryTask;
use crate::tasks::TaskClient;

/// The wait for a `sync-or-async` sink that has not acknowledged the previous change in time.
const LAGGING_SINK_WAIT: Duration = Duration::from_millis(100);

/// Tracks which definitions the sinks have.
pub(crate) struct DefinitionAcks {
    /// The index of the last catalog that each link's sink has merged.
    merged: watch::Sender<BTreeMap<u64, u64>>,
    lagging_links: Mutex<BTreeSet<u64>>,
    tasks: Arc<TaskClient>,
    context: Arc<DnodeContext>,
}

impl DefinitionAcks {
    pub(crate) fn new(context: &Arc<DnodeContext>, tasks: &Arc<TaskClient>) -> Self {
        Self {
            merged: watch::Sender::default(),
            lagging_links: Mutex::default(),
            tasks: Arc::clone(tasks),
            context: Arc::clone(context),
        }
    }

    pub(super) fn record(&self, link: u64, index: u64) {
        self.merged.send_modify(|merged| {
            let known = merged.entry(link).or_default();
            *known = index.max(*known);
        });
    }

    /// Waits until the sink has told this dnode that it has merged the catalog with this index.
    pub(crate) async fn await_local(&self, link: u64, index: u64) -> Result<()> {
        let mut merged = self.merged.subscribe();
        let acknowledged =
            timeout_at(self.context.deadline(), merged.wait_for(|merged| merged.get(&link) >= Some(&index)));
        acknowledged.await.map(drop).map_err(|_| timeout_error())
    }

    /// Waits until a synchronous sink of the database has its present definitions.
    pub(super) async fn await_sink(&self, database: DatabaseId) -> Result<()> {
        let catalog = self.context.catalog();
        let outbound = catalog.outbound(database);
        let Some(Outbound { link, mode, sink, .. }) = outbound.filter(|outbound| outbound.mode != Mode::Async) else {
            return Ok(());
        };

        let is_lagging = *mode == Mode::SyncOrAsync && self.lagging_links.lock().contains(link);
        let deadline = if is_lagging { Instant::now() + LAGGING_SINK_WAIT } else { self.context.deadline() };
        let ask = |dnode: &DnodeId| {
            self.tasks.run_on_dnode(*dnode, RecoveryTask::AwaitDefinitions(*link, catalog.index)).boxed()
        };
        let answers = futures::future::select_ok(catalog.dnodes.keys().map(ask));
        let is_acknowledged = tokio::select! {
            biased;
            // TAKE OVER FORCE ends the wait.
            _ = self.context.await_catalog(|now| now.is_sync_suspended(database)) => return Ok(()),
            answer = timeout_at(deadline, answers) => matches!(answer, Ok(Ok(_))),
        };

        match mode {
            _ if is_acknowledged => self.lagging_links.lock().remove(link),
            Mode::Sync => return Err(unconfirmed_write_error(sink, &timeout_error())),
            _ => self.lagging_links.lock().insert(*link),
        };
        Ok(())
    }
}

/// Returns the database whose sink must receive a change. `catalog` is the state before it.
pub(super) fn find_replicated_database(catalog: &Catalog, change: &CatalogChange) -> Option<DatabaseId> {
    use CatalogChange::{
        AlterRelation, ChangeCounter, CreateRelation, CreateView, DropRelation, DropView, Preset, PutRelations,
        TakeSerials,
    };
    match change.split_creator().1 {
        CreateRelation { database, .. }
        | CreateView { database, .. }
        | PutRelations { database, .. }
        | DropView { database, .. } => Some(*database),
        AlterRelation { suid, .. }
        | DropRelation { suid }
        | ChangeCounter { suid, .. }
        | TakeSerials { suid, .. }
        | Preset(PresetChange::Lifetime(suid, _)) => catalog.relation(*suid).map(|(database, _)| database.id),
        _ => None,
    }
}

fn timeout_error() -> Error {
    error!(StatementCompletionUnknown, "the sink did not confirm the definitions within leader_wait_ms")
}
