//! Executes DDL and writes through the router. It also records a restore point before each destructive statement, and
//! waits for the database's remote WAL if it has one.

mod archive_replay;
mod ddl;
mod destructive;
mod quorum_recovery;

use std::sync::Arc;

use model::catalog::{CatalogChange, CatalogOutcome};
use model::lock::WriteGuard;
use model::replication::ReplicationChange;
use model::write::{Outcome, WriteBatch};
use model::{Catalog, Result};

use crate::catalog::recovery::remote_wal::AffectedArchives;
use crate::catalog::recovery::standby;
use crate::context::DnodeContext;
use crate::local_storage::LocalStorage;
use crate::peer_status::PeerMonitor;
use crate::routing::Router;
use crate::vnodes::VnodeManager;
use crate::wal_archive::drop_database::DropCoordinator;
use crate::wal_archive::remote::RemoteWal;
use destructive::DestructiveStatement;

/// Executes DDL and writes, and returns once they are as durable as their database requires.
pub(crate) struct ChangeExecutor {
    remote_wal: Arc<RemoteWal>,
    drops: Arc<DropCoordinator>,
    router: Arc<Router>,
    vnodes: Arc<VnodeManager>,
    peers: Arc<PeerMonitor>,
    storage: Arc<LocalStorage>,
    context: Arc<DnodeContext>,
}

impl ChangeExecutor {
    pub(crate) fn new(
        context: &Arc<DnodeContext>,
        storage: &Arc<LocalStorage>,
        peers: &Arc<PeerMonitor>,
        vnodes: &Arc<VnodeManager>,
        router: &Arc<Router>,
        drops: &Arc<DropCoordinator>,
        remote_wal: &Arc<RemoteWal>,
    ) -> Arc<Self> {
        Arc::new(Self {
            remote_wal: Arc::clone(remote_wal),
            drops: Arc::clone(drops),
            router: Arc::clone(router),
            vnodes: Arc::clone(vnodes),
            peers: Arc::clone(peers),
            storage: Arc::clone(storage),
            context: Arc::clone(context),
        })
    }

    /// Applies a replication change to the catalog.
    pub(crate) async fn change_replication(&self, change: ReplicationChange) -> Result<CatalogOutcome> {
        self.define(change.into()).await
    }

    /// Executes a catalog change, including its work in the vgroups.
    pub(crate) async fn define(&self, change: CatalogChange) -> Result<CatalogOutcome> {
        self.context.check_running()?;
        let catalog = self.context.catalog();
        if let Some(destructive) = DestructiveStatement::from_ddl(&catalog, change.split_creator().1) {
            self.record_destructive(&catalog, destructive).await;
        }
        self.remote_wal
            .define_with_commit_wait(
                AffectedArchives::for_change(&self.context.catalog(), change.split_creator().1),
                self.execute_ddl(change),
            )
            .await
    }

    /// Returns the current catalog if this dnode accepts writes. Fails on a standby, in a replaced cluster and
    /// during a shutdown.
    pub(crate) fn writable_catalog(&self) -> Result<Arc<Catalog>> {
        self.context.check_running()?;
        let catalog = self.context.catalog();
        if catalog.is_standby() {
            return Err(standby::read_only_error());
        }
        catalog.fenced_error().map_or(Ok(catalog), Err)
    }

    /// Applies a write in this cluster, and waits for the database's remote WAL if it has one. Any check or wait that a
    /// replication link needs is left to the caller. `catalog` comes from [`Self::writable_catalog`].
    pub(crate) async fn write(&self, catalog: &Catalog, batch: WriteBatch, guards: &[WriteGuard]) -> Result<Outcome> {
        let database = batch.database;
        for change in &batch.changes {
            if let Some(destructive) = DestructiveStatement::from_write(catalog, database, change) {
                // Box this future, because every write passes through here and few are destructive.
                Box::pin(self.record_destructive(catalog, destructive)).await;
            }
        }

        // A session sends an empty write to wait for its earlier writes, so that waits too.
        let needs_commit_wait =
            |Outcome { shards, .. }: &Outcome| shards.is_empty() || shards.iter().any(|shard| shard.result.is_ok());
        self.remote_wal
            .write_with_commit_wait(database, self.router.execute_guarded_write(batch, guards), needs_commit_wait)
            .await
    }
}
