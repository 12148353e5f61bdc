//! Executes DDL: applies a change to the catalog, and then does the related work in the vgroups.

use std::time::Duration;

use model::catalog::{CatalogChange, Defined, User};
use model::schema::{RelationKind, Table};
use model::write::{Change, NewTable, WriteBatch};
use model::{DatabaseId, Error, Result, Suid, VgroupId, error, fail};
use tokio::time::Instant;

use super::{LOOK_AGAIN, Plane, database};
use crate::catalog::recovery::standby;
use crate::mnode::Proposal;
use crate::peers::{Request, Response};
use crate::raft::group::Lost;
use crate::raft::types::{Answer, encode};

impl Plane {
    /// Applies a catalog change together with its effects on the vgroups. On return, a new database has leaders or is
    /// reported as `NotReady`, a new normal or plain table has its series, and the tables of a dropped relation are
    /// removed.
    pub(super) async fn define_all(&self, change: CatalogChange) -> Result<Defined> {
        match &change {
            CatalogChange::CreateDatabase { name, options, .. } => {
                self.node.has_space_for_vnodes(options.vgroups)?;
                let defined = self.define_one(change.clone()).await?;
                match self.wait_for_leaders(name).await {
                    // The database exists, and an error would tell the client that the statement had no effect.
                    Err(error) if defined == Defined::Done => Ok(Defined::NotReady(error.to_string())),
                    led => led.map(|()| defined),
                }
            }
            CatalogChange::CreateRelation { database, name, kind, .. } => {
                self.shadowed(*database, name).await?;
                let defined = self.define_one(change.clone()).await?;
                if let (Defined::Relation(suid), RelationKind::Normal | RelationKind::Plain) = (&defined, kind) {
                    self.make_series(*database, *suid, name).await?;
                }
                Ok(defined)
            }
            CatalogChange::CreateView { database, name, .. } => {
                self.shadowed(*database, name).await?;
                self.define_one(change).await
            }
            CatalogChange::DropRelation { suid } => {
                let owner = self.node.catalog().relation(*suid).map(|(database, _)| database.id);
                let suid = *suid;
                let defined = self.define_one(change).await?;
                self.drop_series(owner, suid).await;
                Ok(defined)
            }
            CatalogChange::DropDatabase { database } => {
                Box::pin(self.node.archive_to_end(*database, self.define_one(change.clone()))).await
            }
            CatalogChange::PutUser { user: User { name, .. }, .. }
            | CatalogChange::AlterUser { name, .. }
            | CatalogChange::DropUser { name } => {
                standby::check_user_change(&self.node.catalog(), name)?;
                self.define_one(change).await
            }
            CatalogChange::AcceptLoss(vgroup) => self.restore(*vgroup).await,
            _ => self.define_one(change).await,
        }
    }

    /// Commits one catalog change through the mnode leader, and waits until the local catalog has it.
    pub(super) async fn define_one(&self, change: CatalogChange) -> Result<Defined> {
        crate::catalog::presets::check_level(&self.node.catalog(), &change)?;
        let deadline = self.deadline();
        loop {
            let lost = match self.node.define(change.clone()).await {
                Ok((defined, _)) => return defined,
                Err(lost) => lost,
            };
            match lost {
                Lost::Unknown(why) => return Err(unknown(&why)),
                Lost::Stopped(why) => {
                    self.running()?;
                    return Err(self.no_leader(VgroupId::MNODE).await.with_detail(why));
                }
                Lost::NotLeader(Some(leader)) if leader.dnode != self.node.dnode() => {
                    let request = Request::Define(change.clone());
                    match self.node.world.network.call(&leader.endpoint, request).await {
                        Ok(Response::Defined(Ok((defined, index)))) => {
                            let left = deadline.saturating_duration_since(Instant::now());
                            if !self.node.mnode().applied(index, left).await {
                                return Err(unknown("This dnode timed out waiting for the updated catalog"));
                            }
                            return Ok(defined);
                        }
                        Ok(Response::Defined(Err(refusal))) => return Err(refusal.into()),
                        Ok(Response::Failed(refusal)) if refusal.moves_on() || refusal.disowns() => {}
                        Ok(Response::Failed(refusal)) => return Err(refusal.into()),
                        Ok(Response::NotLeader(_)) => {}
                        Ok(other) => {
                            return Err(unknown(&format!("unexpected response from {}: {other:?}", leader.endpoint)));
                        }
                        Err(unreachable) if unreachable.sent => return Err(unknown(&unreachable.to_string())),
                        Err(_) => {}
                    }
                }
                Lost::NotLeader(_) => {}
            }
            self.running()?;
            if Instant::now() > deadline {
                return Err(self.no_leader(VgroupId::MNODE).await);
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// Rejects a new relation or view that has the name of a child table, because it would hide that table.
    async fn shadowed(&self, id: DatabaseId, name: &str) -> Result<()> {
        let catalog = self.node.catalog();
        let own = database(&catalog, id)?;
        if own.relations.contains_key(name) || own.views.contains_key(name) {
            // Leave this case to the mnode group, which also handles IF NOT EXISTS.
            return Ok(());
        }
        match self.look_up(id, &[name.to_owned()], None).await?.pop() {
            Some(Some(Table::Child(_))) => fail!(DuplicateTable, "table \"{name}\" already exists"),
            _ => Ok(()),
        }
    }

    /// Creates the single series of a new normal or plain table. If that fails, drops the relation again.
    async fn make_series(&self, database: DatabaseId, suid: Suid, name: &str) -> Result<()> {
        let tables = vec![NewTable { name: name.to_owned(), tags: Vec::new() }];
        let change = Change::CreateTables { suid, tables, if_not_exists: true };
        let made = match self.write_all(WriteBatch { database, changes: vec![change] }).await {
            Ok(outcome) => outcome.total(),
            Err(error) => Err(error),
        };
        match made {
            Ok(_) => Ok(()),
            Err(error) => {
                if let Err(kept) = self.define_one(CatalogChange::DropRelation { suid }).await {
                    tracing::warn!(table = name, error = %kept, "could not roll back a failed CREATE TABLE");
                    return Err(unknown(&format!("{error}; dropping the incomplete table also failed: {kept}")));
                }
                Err(error)
            }
        }
    }

    /// Drops the tables of a relation that is no longer in the catalog. A vgroup that is unreachable now drops them
    /// later, in its leader's orphan cleanup.
    async fn drop_series(&self, owner: Option<DatabaseId>, suid: Suid) {
        let Some(database) = owner else { return };
        let batch = WriteBatch { database, changes: vec![Change::DropRelation { suid }] };
        let dropped = match self.write_all(batch).await {
            Ok(outcome) => outcome.total().map(|_| ()),
            Err(error) => Err(error),
        };
        if let Err(error) = dropped {
            tracing::warn!(%suid, %error, "could not delete the rows of a dropped table yet");
        }
    }

    /// Waits until every vgroup of a database has a reachable leader. Each vgroup gets the full timeout, because a
    /// dnode opens its vnodes one at a time.
    pub(crate) async fn wait_for_leaders(&self, name: &str) -> Result<()> {
        let catalog = self.node.catalog();
        let Some(database) = catalog.database(name) else { return Ok(()) };
        for vgroup in &database.vgroups {
            let deadline = self.deadline();
            while !self.led(*vgroup).await {
                if Instant::now() > deadline || self.node.broken(*vgroup).is_some() {
                    return Err(self.no_leader(*vgroup).await);
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        Ok(())
    }

    async fn led(&self, vgroup: VgroupId) -> bool {
        if let Some(replica) = self.node.replica(vgroup) {
            return replica.group.leader().is_some();
        }
        let Some(member) = self.leader_of(vgroup, 0) else { return false };
        let asked = self.node.world.network.call(&member.endpoint, Request::Barrier(vgroup)).await;
        matches!(asked, Ok(Response::Index(_) | Response::NotLeader(Some(_))))
    }
}

fn unknown(why: &str) -> Error {
    error!(StatementCompletionUnknown, "it is not known whether the catalog change was applied")
        .with_detail(why.to_owned())
        .with_hint("Check whether the statement took effect before retrying it")
}

/// Encodes a catalog change as an entry for the mnode group's log.
pub(crate) fn proposal(change: CatalogChange, stamp_ms: i64) -> bytes::Bytes {
    encode(&Proposal { change, stamp_ms })
}

/// Extracts the result of a catalog change from the mnode group's response.
pub(crate) fn defined(answer: Answer) -> Result<Defined> {
    match answer {
        Answer::Defined(defined) => defined.map_err(Error::from),
        other => Err(Error::internal(format!("unexpected response from the mnode group: {other:?}"))),
    }
}
