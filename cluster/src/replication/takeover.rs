//! Transfers the ownership of plain tables between two clusters. Implements TAKE OVER and those ownership transitions
//! that must read rows.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all, try_join_all};
use model::catalog::Database;
use model::replication::partner::{Ownership, OwnershipTransfer, PartnerChange, TableRole};
use model::schema::namespace::is_temporary_schema;
use model::{Catalog, DatabaseId, Error, Result, SqlState, Suid, error, fail};
use tokio::time::{Instant, timeout, timeout_at};

use super::link_requests::{CATCH_UP_POLL_INTERVAL, ClusterHandle};
use super::links::LinkManager;
use super::partner::PartnerRequest;
use super::plain_rows::PlainTableReader;
use super::protocol::SourceClient;
use crate::catalog::replication::link_ended_error;
use crate::catalog::replication::ownership::{claim, is_disputed};
use crate::peers::recovery::RecoveryTask;

/// A sink cluster counts as caught up if it confirms all earlier writes within this time.
const CAUGHT_UP_WAIT: Duration = Duration::from_secs(1);

/// Returns the replicated databases in `names`. If `names` is empty, returns all of them, provided that they have the
/// same partner cluster.
fn select_databases(catalog: &Catalog, names: &[String]) -> Result<Vec<Arc<Database>>> {
    let pairs = &catalog.replication.pairs;
    let paired = |name: &String| {
        let database =
            catalog.database(name).ok_or_else(|| error!(InvalidCatalogName, "database \"{name}\" does not exist"))?;
        if !pairs.contains_key(&database.id) {
            fail!(ObjectNotInPrerequisiteState, "database \"{name}\" is not replicated with another cluster");
        }
        Ok(Arc::clone(database))
    };
    if !names.is_empty() {
        return names.iter().map(paired).collect();
    }
    let Some(first) = pairs.values().next() else {
        fail!(ObjectNotInPrerequisiteState, "no database is replicated with another cluster");
    };
    if pairs.values().any(|paired| paired.other.cluster != first.other.cluster) {
        return Err(error!(ObjectNotInPrerequisiteState, "databases are replicated with several clusters")
            .with_hint("List the databases to take over: TAKE OVER DATABASE d, …"));
    }
    Ok(pairs.keys().filter_map(|id| catalog.database_by_id(*id).cloned()).collect())
}

/// Returns the plain tables that a takeover moves to this cluster. Temporary and uncommitted tables stay with
/// their sessions: the other cluster may have committed one, and this one would drop it as abandoned.
fn unowned_tables(catalog: &Catalog, database: DatabaseId) -> Vec<(Suid, Ownership)> {
    let is_temporary = |suid| {
        catalog
            .relation(suid)
            .is_some_and(|(_, table)| is_temporary_schema(table.schema_name()) || table.owner().is_some())
    };
    catalog
        .ownerships(database)
        .filter(|(suid, record)| record.role != TableRole::Original && !is_temporary(*suid))
        .collect()
}

impl LinkManager {
    /// Runs TAKE OVER, and returns the notices for the client.
    pub(super) async fn take_over_tables(
        &self,
        catalog: &Catalog,
        names: &[String],
        force: bool,
    ) -> Result<Vec<String>> {
        let mut notes = Vec::new();
        for database in select_databases(catalog, names)? {
            let tables = PlainTableOwnership::new(self, database.id);
            let count = match force {
                true => tables.force_takeover(&mut notes).await?,
                false => tables.request_handover(&database.name).await.map_err(|error| match error.fields().hint {
                    Some(_) => error,
                    None => error.with_hint(
                        "Both directions must be running. If the other cluster is lost, run TAKE OVER FORCE",
                    ),
                })?,
            };
            self.activate_streams(database.id).await?;
            notes.push(format!("took over database \"{}\"; plain tables that changed owner: {count}", database.name));
        }
        self.refresh_dnodes().await;
        Ok(notes)
    }

    /// Makes this cluster run the streams that it has copied from its partner.
    async fn activate_streams(&self, database: DatabaseId) -> Result<()> {
        loop {
            let mut streams = self.router.refresh().await?.streams();
            streams.retain(|stream| stream.database.id == database && stream.definition.is_passive());
            if streams.is_empty() {
                return Ok(());
            }
            for stream in streams {
                self.changes.define(stream.plan_activation()).await.map(drop).or_else(ignore_conflict)?;
            }
        }
    }

    /// Returns whether the subscriber of a database confirms all writes so far within a short timeout.
    pub(super) async fn has_subscriber_caught_up(&self, database: &Database) -> bool {
        let waits =
            database.vgroups.iter().map(|vgroup| self.tasks.run_on_leader(*vgroup, RecoveryTask::AwaitSink(*vgroup)));
        matches!(timeout(CAUGHT_UP_WAIT, try_join_all(waits)).await, Ok(Ok(_)))
    }

    /// Turns synchronous replication back on after TAKE OVER FORCE suspended it. Does nothing until the sink has caught
    /// up and accepts this cluster's changes to every plain table.
    pub(super) async fn resume_sync(&self, database: &Database) -> Result<()> {
        let catalog = self.context.catalog();
        if catalog.is_sync_suspended(database.id)
            && !catalog.ownerships(database.id).any(|(suid, _)| is_disputed(&catalog, database.id, suid))
            && self.has_subscriber_caught_up(database).await
        {
            self.changes.define(PartnerChange::SuspendSync(database.id, false).into()).await?;
        }
        Ok(())
    }

    /// Asks all reachable dnodes to refresh their catalogs. Each dnode checks client writes against its own copy, so a
    /// change of links or table ownership takes effect there only after a refresh.
    pub(super) async fn refresh_dnodes(&self) {
        let catalog = self.context.catalog();
        let deadline = self.context.deadline();
        let reachable = catalog.dnodes.keys().filter(|dnode| !catalog.work.unreachable.contains_key(dnode));
        join_all(reachable.map(|dnode| timeout_at(deadline, self.tasks.run_on_dnode(*dnode, RecoveryTask::Refresh))))
            .await;
    }
}

/// Manages which of two clusters owns each plain table of a database that is, or once was, replicated. Only the owner
/// may write the table.
#[derive(Clone, Copy)]
pub(super) struct PlainTableOwnership<'a> {
    manager: &'a LinkManager,
    database: DatabaseId,
}

impl<'a> PlainTableOwnership<'a> {
    /// Creates the manager for the plain tables of `database`.
    pub(super) const fn new(manager: &'a LinkManager, database: DatabaseId) -> Self {
        Self { manager, database }
    }

    fn ownership(self, suid: Suid) -> Ownership {
        self.manager.context.catalog().ownership(self.database, suid)
    }

    /// Changes the catalog's record of which cluster may write a plain table to `to`, provided that the record still
    /// equals `from`.
    pub(super) async fn transfer(self, suid: Suid, from: Ownership, to: Ownership) -> Result<()> {
        let change = PartnerChange::Transfer(self.database, vec![OwnershipTransfer { suid, from, to }]);
        self.manager.changes.define(change.into()).await.map(drop)
    }

    /// Runs TAKE OVER FORCE for one database: makes this cluster the writer of all its plain tables without contacting
    /// the partner cluster, and suspends synchronous replication. Returns the number of tables taken over.
    async fn force_takeover(self, notes: &mut Vec<String>) -> Result<usize> {
        if self.manager.context.catalog().outbound(self.database).is_some() {
            self.manager.changes.define(PartnerChange::SuspendSync(self.database, true).into()).await?;
        }
        let copies = unowned_tables(&self.manager.context.catalog(), self.database);
        for (suid, record) in &copies {
            let name = self.claim(*suid).await?;
            if matches!(record.role, TableRole::Stale(_)) {
                notes.push(format!(
                    "plain table \"{name}\" was being replaced by the other cluster's, and may have outdated rows"
                ));
            }
        }
        Ok(copies.len())
    }

    /// Makes this cluster the writer of a plain table without asking the partner cluster, and records a checksum of its
    /// current rows. Returns the table's name.
    pub(super) async fn claim(self, suid: Suid) -> Result<String> {
        let reader = PlainTableReader::by_suid(self.manager, suid)?;
        let checksum = reader.checksum().await?;
        let catalog = self.manager.router.refresh().await?;
        let from = catalog.ownership(self.database, suid);
        if from.role != TableRole::Original {
            let claimed = self.transfer(suid, from, claim(catalog.cluster_id, from, checksum)).await;
            // Another statement may have taken ownership first.
            if claimed.is_err()
                && self.manager.router.refresh().await?.ownership(self.database, suid).role != TableRole::Original
            {
                claimed?;
            }
        }
        Ok(reader.relation.name.clone())
    }

    /// Runs TAKE OVER for one database: asks the source cluster to stop writing its plain tables, and makes this
    /// cluster their writer once all their rows have arrived. Returns the number of tables taken over.
    async fn request_handover(self, name: &str) -> Result<usize> {
        let manager = self.manager;
        let id = self.database;
        let catalog = self.manager.context.catalog();
        let Some(link) = catalog.inbound(id).filter(|_| catalog.outbound(id).is_some()).map(|inbound| inbound.link)
        else {
            return Err(error!(
                ObjectNotInPrerequisiteState,
                "database \"{name}\" is replicated in one direction only"
            )
            .with_hint("Start the opposite direction first. If the other cluster is lost, run TAKE OVER FORCE"));
        };

        let client = manager.partner.connect_source_of(id).await?;
        // The schema sync job does the same work concurrently, so ignore a conflict with it.
        self.sync_with_source(&client, link, true).await.or_else(ignore_conflict)?;
        // Catch up first. From the handover until this cluster has caught up, neither cluster can write the tables.
        self.catch_up().await?;

        let tables = self.await_copies().await?;
        let mappings = manager.context.catalog().inbound(id).ok_or_else(link_ended_error)?.mappings.clone();
        let source_tables =
            mappings.iter().filter(|(_, mapping)| tables.contains(&mapping.local)).map(|(suid, _)| *suid).collect();
        client.send_partner_request::<()>(PartnerRequest::HandOver(link, source_tables)).await?;

        // The source's new ownership records arrive with its schema.
        let deadline = manager.context.deadline();
        loop {
            let sync_result = self.sync_with_source(&client, link, false).await;
            if tables.iter().all(|suid| self.ownership(*suid).role == TableRole::Original) {
                return Ok(tables.len());
            }
            if Instant::now() > deadline {
                let why = sync_result
                    .err()
                    .map_or_else(|| "The source still owns the plain tables".to_owned(), |error| error.to_string());
                return Err(error!(StatementCompletionUnknown, "the handover of database \"{name}\" timed out")
                    .with_detail(why)
                    .with_hint(
                        "Wait for the link to recover and complete it, or run TAKE OVER FORCE on either cluster",
                    ));
            }
            tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
        }
    }

    async fn sync_with_source(self, client: &SourceClient, link: u64, recheck: bool) -> Result<()> {
        self.manager.schemas.pull_schema(client, self.database, link, 0).await?;
        self.reconcile(client, recheck).await
    }

    /// Waits until every plain table that the partner cluster writes is being replicated here normally, and returns the
    /// ids of those tables.
    async fn await_copies(self) -> Result<Vec<Suid>> {
        let database = self.database;
        let is_ready = |catalog: &Catalog| {
            catalog.link_failure(database).is_some()
                || unowned_tables(catalog, database).iter().all(|(_, record)| record.accepts_partner_rows())
        };
        let Ok(catalog) =
            timeout_at(self.manager.context.deadline(), self.manager.context.await_catalog(is_ready)).await
        else {
            return Err(error!(ObjectNotInPrerequisiteState, "plain tables are still being copied from the source")
                .with_hint("Run TAKE OVER again when `marigraph replica diff` shows a difference of 0"));
        };
        let copies = unowned_tables(&catalog, database);
        match catalog.link_failure(database).filter(|_| copies.iter().any(|(_, record)| !record.accepts_partner_rows()))
        {
            Some(why) => Err(error!(ObjectNotInPrerequisiteState, "cannot take over: replication is failing: {why}")
                .with_hint("Fix the cause, then run TAKE OVER again")),
            None => Ok(copies.into_iter().map(|(suid, _)| suid).collect()),
        }
    }

    /// Makes the given plain tables read-only in this cluster, because the partner cluster has asked to become their
    /// writer.
    pub(super) async fn hand_over(self, tables: &[Suid]) -> Result<()> {
        // The sink may have changed these tables when it last owned them. Those changes must arrive while they are
        // still being discarded.
        self.catch_up().await?;
        let catalog = self.manager.context.catalog();
        let writer = catalog.partner(self.database).ok_or_else(link_ended_error)?.other.cluster;
        let mut transfers = Vec::new();
        for suid in tables {
            let from = catalog.ownership(self.database, *suid);
            let to = Ownership { term: from.term + 1, ..Ownership::new(writer, TableRole::Copy) };
            transfers.extend((from.role == TableRole::Original).then_some(OwnershipTransfer { suid: *suid, from, to }));
        }
        self.manager.changes.define(PartnerChange::Transfer(self.database, transfers).into()).await?;
        self.manager.refresh_dnodes().await;
        Ok(())
    }

    /// Completes the pending ownership changes of plain tables.
    ///
    /// If the partner cluster has handed a table over, the table becomes writable here. If the partner has taken a
    /// table over, the two copies are compared. The local copy is marked to be overwritten if that loses no local
    /// change. Otherwise it is marked as diverged.
    ///
    /// With `recheck`, diverged tables are compared again.
    pub(super) async fn reconcile(self, client: &SourceClient, recheck: bool) -> Result<()> {
        let catalog = self.manager.context.catalog();
        let copies = unowned_tables(&catalog, self.database);
        let Some(partner) = catalog.partner(self.database) else { return Ok(()) };
        // A table that was handed over becomes writable only once the partner's last writes have arrived.
        if copies.iter().any(|(_, record)| record.role == TableRole::Offered) {
            self.catch_up().await?;
        }

        for (suid, from) in copies {
            let role = match from.role {
                TableRole::Offered => TableRole::Original,
                TableRole::Unchecked | TableRole::Diverged if recheck || from.role == TableRole::Unchecked => {
                    let reader = PlainTableReader::by_suid(self.manager, suid)?;
                    let is_replaceable = reader.is_replaceable(client, partner.other.database, from.inherited).await?;
                    if is_replaceable { TableRole::Stale(0) } else { TableRole::Diverged }
                }
                _ => continue,
            };
            if role != from.role && self.ownership(suid) == from {
                self.transfer(suid, from, Ownership { role, ..from }).await?;
            }
        }
        Ok(())
    }

    /// Waits until this cluster has every write that the partner cluster has acknowledged so far.
    fn catch_up(self) -> BoxFuture<'a, Result<()>> {
        // Boxed because deeper nesting of futures would exceed the compiler's limit.
        Box::pin(async move {
            let [local, source] = ClusterHandle::local_and_source(self.manager, self.database).await?;
            local.catch_up(&source, false).await
        })
    }
}

fn ignore_conflict(error: Error) -> Result<()> {
    if error.state() == SqlState::SerializationFailure { Ok(()) } else { Err(error) }
}
