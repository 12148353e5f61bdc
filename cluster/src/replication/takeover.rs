//! Transfers the ownership of plain tables between two clusters. Implements TAKE OVER and those ownership transitions
//! that must read rows.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all, try_join_all};
use model::catalog::Database;
use model::partner::{Ownership, PartnerChange, Role, Transfer};
use model::{Catalog, DatabaseId, Error, Result, SqlState, Suid, error, fail, level};
use tokio::time::{Instant, timeout, timeout_at};

use super::link_requests::{POLL, Party};
use super::links::LinkManager;
use super::partner::{PartnerQuestion, needs_upgrade};
use super::plain_rows::Contents;
use super::protocol::Talk;
use crate::catalog::pairs::ended;
use crate::catalog::pairs::ownership::{claim, is_disputed};
use crate::peers::recovery::Task;

/// How long a subscriber may take to confirm all writes, and still count as caught up.
const CAUGHT_UP_WAIT: Duration = Duration::from_secs(1);

/// Returns the replicated databases in `names`. If `names` is empty, returns all of them, provided that they have the
/// same partner cluster.
fn chosen(catalog: &Catalog, names: &[String]) -> Result<Vec<Arc<Database>>> {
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

fn copies(catalog: &Catalog, database: DatabaseId) -> Vec<(Suid, Ownership)> {
    catalog.ownerships(database).filter(|(_, record)| record.role != Role::Original).collect()
}

impl LinkManager {
    /// Runs TAKE OVER, and returns the notices for the client.
    pub(super) async fn take_over_tables(
        &self,
        catalog: &Catalog,
        names: &[String],
        force: bool,
    ) -> Result<Vec<String>> {
        if catalog.level < level::PARTNERS {
            return Err(level::too_low("cannot take over from another cluster"));
        }
        let mut notes = Vec::new();
        for database in chosen(catalog, names)? {
            let tables = PlainTables::new(self, database.id);
            let count = match force {
                true => tables.seize(&mut notes).await?,
                false => tables.request_handover(&database.name).await.map_err(|error| match error.fields().hint {
                    Some(_) => error,
                    None => error.with_hint(
                        "Both directions must be running. If the other cluster is lost, run TAKE OVER FORCE",
                    ),
                })?,
            };
            notes.push(format!("took over database \"{}\"; plain tables that changed owner: {count}", database.name));
        }
        self.refresh_dnodes().await;
        Ok(notes)
    }

    /// Returns whether the subscriber of a database confirms all writes so far within a short timeout.
    pub(super) async fn has_subscriber_caught_up(&self, database: &Database) -> bool {
        let waits = database.vgroups.iter().map(|vgroup| self.tasks.assign_to_leader(*vgroup, Task::Await(*vgroup)));
        matches!(timeout(CAUGHT_UP_WAIT, try_join_all(waits)).await, Ok(Ok(_)))
    }

    /// Makes writers wait for the subscriber again after a forced takeover, once it has caught up. A subscriber that
    /// discards the changes of a plain table is not caught up.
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

    /// Asks all reachable dnodes to refresh their catalogs, because each one checks the writes of its own clients.
    pub(super) async fn refresh_dnodes(&self) {
        let (catalog, deadline) = (self.context.catalog(), self.context.deadline());
        let heard = catalog.dnodes.keys().filter(|dnode| !catalog.work.silent.contains_key(dnode));
        join_all(heard.map(|dnode| timeout_at(deadline, self.tasks.assign(*dnode, Task::Refresh)))).await;
    }
}

/// Manages the ownership of the plain tables in a database that has, or once had, a replication link.
#[derive(Clone, Copy)]
pub(super) struct PlainTables<'a> {
    manager: &'a LinkManager,
    database: DatabaseId,
}

impl<'a> PlainTables<'a> {
    /// Creates the manager for the plain tables of `database`.
    pub(super) const fn new(manager: &'a LinkManager, database: DatabaseId) -> Self {
        Self { manager, database }
    }

    fn record(self, suid: Suid) -> Ownership {
        self.manager.context.catalog().ownership(self.database, suid)
    }

    /// Replaces the ownership record of a table, unless it has changed since it was read.
    pub(super) async fn transfer(self, suid: Suid, from: Ownership, to: Ownership) -> Result<()> {
        let change = PartnerChange::Transfer(self.database, vec![Transfer { suid, from, to }]);
        self.manager.changes.define(change.into()).await.map(drop)
    }

    /// Takes ownership of all tables without contacting the partner cluster, and stops writers from waiting for the
    /// subscriber. Returns the number of tables that changed owner.
    async fn seize(self, notes: &mut Vec<String>) -> Result<usize> {
        if self.manager.context.catalog().outbound(self.database).is_some() {
            self.manager.changes.define(PartnerChange::SuspendSync(self.database, true).into()).await?;
        }
        let copies = copies(&self.manager.context.catalog(), self.database);
        for (suid, record) in &copies {
            let name = self.claim(*suid).await?;
            if matches!(record.role, Role::Stale(_)) {
                notes.push(format!(
                    "plain table \"{name}\" was being replaced by the other cluster's, and may have outdated rows"
                ));
            }
        }
        Ok(copies.len())
    }

    /// Takes ownership of a table with its current rows, and returns its name.
    pub(super) async fn claim(self, suid: Suid) -> Result<String> {
        let contents = Contents::of(self.manager, suid)?;
        let checksum = contents.checksum().await?;
        let catalog = self.manager.router.refresh().await?;
        let from = catalog.ownership(self.database, suid);
        if from.role != Role::Original {
            let claimed = self.transfer(suid, from, claim(catalog.cluster_id, from, checksum)).await;
            // Another statement may have taken ownership first.
            if claimed.is_err()
                && self.manager.router.refresh().await?.ownership(self.database, suid).role != Role::Original
            {
                claimed?;
            }
        }
        Ok(contents.relation.name.clone())
    }

    /// Asks the source to give up its tables, and takes ownership once all their rows have arrived. Returns the number
    /// of tables that changed owner.
    async fn request_handover(self, name: &str) -> Result<usize> {
        let (manager, id, catalog) = (self.manager, self.database, self.manager.context.catalog());
        let Some(link) = catalog.inbound(id).filter(|_| catalog.outbound(id).is_some()).map(|inbound| inbound.link)
        else {
            return Err(error!(
                ObjectNotInPrerequisiteState,
                "database \"{name}\" is replicated in one direction only"
            )
            .with_hint("Start the opposite direction first. If the other cluster is lost, run TAKE OVER FORCE"));
        };
        let talk = manager.partner.talk_about(id).await?;
        // The schema sync job does the same work concurrently, so ignore a conflict with it.
        self.follow_source(&talk, link, true).await.or_else(unless_overtaken)?;
        // Catch up first. From the handover until this cluster has caught up, neither cluster can write the tables.
        self.catch_up().await?;
        let wanted = self.await_copies().await?;
        let twins = manager.context.catalog().inbound(id).ok_or_else(ended)?.twins.clone();
        let theirs = twins.iter().filter(|(_, twin)| wanted.contains(&twin.own)).map(|(suid, _)| *suid).collect();
        let handed: Option<()> = manager.partner.ask_partner(&talk, PartnerQuestion::HandOver(link, theirs)).await?;
        handed.ok_or_else(|| needs_upgrade("hand over plain tables"))?;
        let deadline = manager.context.deadline();
        loop {
            let followed = self.follow_source(&talk, link, false).await;
            if wanted.iter().all(|suid| self.record(*suid).role == Role::Original) {
                return Ok(wanted.len());
            }
            if Instant::now() > deadline {
                let why = followed
                    .err()
                    .map_or_else(|| "The source still owns the plain tables".to_owned(), |error| error.to_string());
                return Err(error!(StatementCompletionUnknown, "the handover of database \"{name}\" timed out")
                    .with_detail(why)
                    .with_hint(
                        "It completes when the link recovers. To end it now, run TAKE OVER FORCE on either cluster",
                    ));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn follow_source(self, talk: &Talk, link: u64, recheck: bool) -> Result<()> {
        self.manager.schemas.join_schema(talk, self.database, link, 0).await?;
        self.settle(talk, recheck).await
    }

    /// Waits until all copies of plain tables are replicating from their owner, and returns them.
    async fn await_copies(self) -> Result<Vec<Suid>> {
        let database = self.database;
        let is_ready = |catalog: &Catalog| {
            catalog.link_failure(database).is_some()
                || copies(catalog, database).iter().all(|(_, record)| record.follows())
        };
        let Ok(catalog) =
            timeout_at(self.manager.context.deadline(), self.manager.context.catalog_when(is_ready)).await
        else {
            return Err(error!(ObjectNotInPrerequisiteState, "plain tables are still being copied from the source")
                .with_hint("Try again when `marigraph replica diff` shows 0"));
        };
        let copies = copies(&catalog, database);
        match catalog.link_failure(database).filter(|_| copies.iter().any(|(_, record)| !record.follows())) {
            Some(why) => Err(error!(ObjectNotInPrerequisiteState, "the replica is interrupted: {why}")
                .with_hint("Resolve the interruption, then run TAKE OVER again")),
            None => Ok(copies.into_iter().map(|(suid, _)| suid).collect()),
        }
    }

    /// Gives up ownership of the given tables, at the request of the sink.
    pub(super) async fn hand_over(self, tables: &[Suid]) -> Result<()> {
        // The sink may have changed these tables when it last owned them. Those changes must arrive while they are
        // still being discarded.
        self.catch_up().await?;
        let catalog = self.manager.context.catalog();
        let writer = catalog.partner(self.database).ok_or_else(ended)?.other.cluster;
        let mut transfers = Vec::new();
        for suid in tables {
            let from = catalog.ownership(self.database, *suid);
            let to = Ownership { term: from.term + 1, ..Ownership::new(writer, Role::Copy) };
            transfers.extend((from.role == Role::Original).then_some(Transfer { suid: *suid, from, to }));
        }
        self.manager.changes.define(PartnerChange::Transfer(self.database, transfers).into()).await?;
        self.manager.refresh_dnodes().await;
        Ok(())
    }

    /// Takes ownership of the tables that were handed over, and compares those that the partner cluster has claimed.
    /// Diverged tables are compared only with `recheck`.
    pub(super) async fn settle(self, talk: &Talk, recheck: bool) -> Result<()> {
        let catalog = self.manager.context.catalog();
        let (Some(partner), copies) = (catalog.partner(self.database), copies(&catalog, self.database)) else {
            return Ok(());
        };
        if copies.iter().any(|(_, record)| record.role == Role::Offered) {
            self.catch_up().await?;
        }
        for (suid, from) in copies {
            let role = match from.role {
                Role::Offered => Role::Original,
                Role::Unchecked | Role::Diverged if recheck || from.role == Role::Unchecked => {
                    let contents = Contents::of(self.manager, suid)?;
                    let is_replaceable = contents.is_replaceable(talk, partner.other.database, from.inherited).await?;
                    if is_replaceable { Role::Stale(0) } else { Role::Diverged }
                }
                _ => continue,
            };
            if role != from.role && self.record(suid) == from {
                self.transfer(suid, from, Ownership { role, ..from }).await?;
            }
        }
        Ok(())
    }

    /// Waits until this cluster has every write that the partner cluster has acknowledged so far.
    fn catch_up(self) -> BoxFuture<'a, Result<()>> {
        // Boxed because deeper nesting of futures would exceed the compiler's limit.
        Box::pin(async move {
            let [own, source] = Party::both(self.manager, self.database).await?;
            own.catch_up(&source, false).await
        })
    }
}

fn unless_overtaken(error: Error) -> Result<()> {
    if error.state() == SqlState::SerializationFailure { Ok(()) } else { Err(error) }
}
