//! Looks up table names and scans vgroups, on the leader of each vgroup.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt;
use futures::future::try_join_all;
use model::catalog::{Catalog, Database};
use model::scan::{RowStream, ScanRequest};
use model::schema::{ChildTable, Relation, Table};
use model::snapshot::{SnapshotAction, SnapshotId};
use model::{DatabaseId, Error, Result, SqlState, Suid, Value, VgroupId};
use tokio::time::Instant;

use super::{RETRY_DELAY, Router, find_database};
use crate::peers::{FoundTable, RemoteError, Request, Response};
use crate::raft::group::ProposeError;
use crate::vgroup::replica::ReplicaError;

impl Router {
    /// Resolves table names in a database. `find` looks up child tables in one vgroup, on its leader or a follower.
    pub(crate) async fn resolve_tables<F: Future<Output = Result<Vec<Option<FoundTable>>>>>(
        &self,
        id: DatabaseId,
        names: &[String],
        find: impl Fn(VgroupId, Vec<String>) -> F + Copy,
    ) -> Result<Vec<Option<Table>>> {
        let mut catalog = self.context.catalog();
        loop {
            match self.try_resolve_tables(catalog, id, names, find).await {
                // A vgroup was split during the lookup, so retry with a fresh catalog.
                Err(error) if error.state() == SqlState::SerializationFailure => catalog = self.sync_catalog().await?,
                answer => return answer,
            }
        }
    }

    async fn try_resolve_tables<F: Future<Output = Result<Vec<Option<FoundTable>>>>>(
        &self,
        mut catalog: Arc<Catalog>,
        id: DatabaseId,
        names: &[String],
        find: impl Fn(VgroupId, Vec<String>) -> F + Copy,
    ) -> Result<Vec<Option<Table>>> {
        let database = find_database(&catalog, id)?;

        // The catalog knows the relations. Any other name can only be a table in the vgroup of its hash.
        let mut tables = vec![None; names.len()];
        let mut unresolved: BTreeMap<VgroupId, Vec<usize>> = BTreeMap::new();
        for (at, name) in names.iter().enumerate() {
            // The name of a child table may contain a dot, which then does not stand for a schema.
            match database.relations.get(name).filter(|_| !name.contains('.')) {
                Some(relation) => tables[at] = Some(Table::Relation(relation.clone())),
                None => unresolved.entry(catalog.vgroup_of(database, name).id).or_default().push(at),
            }
        }

        let lookups = unresolved.into_iter().map(|(vgroup, positions)| async move {
            let vgroup_names: Vec<String> = positions.iter().map(|at| names[*at].clone()).collect();
            let found = find(vgroup, vgroup_names).await?;
            Ok::<_, Error>((vgroup, positions, found))
        });
        for (vgroup, positions, found) in try_join_all(lookups).await? {
            for (at, found) in positions.into_iter().zip(found) {
                let Some(found) = found else { continue };
                // The vgroup may know a relation that this dnode's catalog does not have yet.
                if find_relation(&catalog, id, found.suid).is_none() {
                    catalog = self.sync_catalog().await?;
                }
                // A renamed plain table keeps its old name in the vgroup.
                tables[at] = find_relation(&catalog, id, found.suid)
                    .filter(|relation| relation.is_time_series() || relation.name == names[at])
                    .map(|parent| to_table(parent, &names[at], vgroup, found));
            }
        }
        Ok(tables)
    }

    /// Looks up table names on the leader of a vgroup.
    pub(crate) async fn look_up_on_leader(
        &self,
        vgroup: VgroupId,
        names: Vec<String>,
    ) -> Result<Vec<Option<FoundTable>>> {
        let deadline = self.context.deadline();
        let look_up_locally = || async {
            let replica = self.vnodes.replica(vgroup)?;
            if let Some(error) = replica.sole_voter_error() {
                return Some(Err(error));
            }
            match replica.lookup(&names).await {
                Ok(found) => Some(Ok(Response::Found(found))),
                Err(ReplicaError::Rejected(error)) => Some(Err(error)),
                Err(ReplicaError::Unavailable(error)) => {
                    self.check_replica_can_recover(vgroup, &error).await.err().map(Err)
                }
            }
        };

        self.check_vgroup_exists(vgroup)?;
        if let Some(answer) = look_up_locally().await {
            return into_found_tables(answer?);
        }
        // The names are copied only if the local replica does not lead.
        let request = Request::Lookup { vgroup, names: names.clone() };
        into_found_tables(Box::pin(self.run_on_leader(vgroup, &request, deadline, look_up_locally)).await?)
    }

    /// Fails if a read that the local replica could not serve is not worth a retry, because the replica has stopped
    /// and is the vgroup's only voter.
    async fn check_replica_can_recover(&self, vgroup: VgroupId, error: &ProposeError) -> Result<()> {
        if let ProposeError::Stopped(why) = error
            && self.vnodes.replica(vgroup).is_some_and(|replica| replica.group.is_sole_voter())
        {
            self.context.check_running()?;
            return Err(self
                .no_leader_error(vgroup)
                .await
                .with_detail(format!("The replica on this dnode has stopped: {why}")));
        }
        Ok(())
    }

    /// Scans a vgroup on its leader, which may be on this dnode or another. Retries until a leader responds or the
    /// deadline passes.
    async fn scan_on_leader(&self, vgroup: VgroupId, request: ScanRequest) -> Result<RowStream> {
        let deadline = self.context.deadline();
        for tried in 0.. {
            if let Some(replica) = self.vnodes.replica(vgroup) {
                if let Some(error) = replica.sole_voter_error() {
                    return Err(error);
                }
                match replica.scan(request.clone()).await {
                    Ok(stream) => return Ok(stream),
                    Err(ReplicaError::Rejected(error)) => return Err(error),
                    Err(ReplicaError::Unavailable(error)) => self.check_replica_can_recover(vgroup, &error).await?,
                }
            }

            if let Some(member) = self.leader_of(vgroup, tried).filter(|member| member.dnode != self.context.dnode()) {
                let remote_scan = self.context.world.network.scan(&member.endpoint, vgroup, None, request.clone());
                match self.await_while_leader(vgroup, &member, remote_scan).await {
                    Ok(Ok(stream)) => return Ok(stream),
                    Ok(Err(error)) => {
                        let refusal = RemoteError::from(error);
                        if !refusal.can_retry_elsewhere() && !refusal.is_caller_removed() {
                            return Err(refusal.into());
                        }
                    }
                    Err(_) => {}
                }
            }

            self.context.check_running()?;
            self.check_vgroup_exists(vgroup)?;
            if Instant::now() > deadline {
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Err(self.no_leader_error(vgroup).await)
    }

    /// Resolves table names on the leaders of their vgroups. Fails if the dnode is shutting down.
    pub(crate) async fn lookup(&self, database: DatabaseId, names: &[String]) -> Result<Vec<Option<Table>>> {
        self.context.check_running()?;
        self.resolve_tables(database, names, |vgroup, names| self.look_up_on_leader(vgroup, names)).await
    }

    /// Scans a vgroup on its leader. Fails if the dnode is shutting down.
    pub(crate) async fn scan(&self, vgroup: VgroupId, request: ScanRequest) -> Result<RowStream> {
        self.context.check_running()?;
        self.scan_on_leader(vgroup, request).await
    }

    /// Returns an unused snapshot id.
    pub(crate) fn new_snapshot_id(&self) -> SnapshotId {
        let (writer, number) = self.context.next_write_id();
        SnapshotId(writer, number)
    }

    /// Runs a write of several log entries, so that no snapshot is taken between them.
    pub(super) async fn exclude_snapshots<T>(&self, vgroup: VgroupId, write: impl Future<Output = T>) -> T {
        let id = self.new_snapshot_id();
        // If the vgroup has been split or has no leader, the write handles that.
        let announce =
            |action| async move { self.scan(vgroup, ScanRequest::Snapshot(id, action)).await.ok()?.next().await };
        announce(SnapshotAction::BeginCommit).await;
        let outcome = write.await;
        announce(SnapshotAction::EndCommit).await;
        outcome
    }
}

fn into_found_tables(response: Response) -> Result<Vec<Option<FoundTable>>> {
    match response {
        Response::Found(found) => Ok(found),
        other => Err(Error::internal(format!("unexpected response to a table lookup: {other:?}"))),
    }
}

fn find_relation(catalog: &Catalog, database: DatabaseId, suid: Suid) -> Option<&Arc<Relation>> {
    let database: &Arc<Database> = catalog.database_by_id(database)?;
    database.relations.get_by_suid(suid)
}

/// Converts the result of a name lookup in a vgroup to a [`Table`]. Normally `parent` is a super table, and the result
/// is one of its child tables. After a concurrent rename, `parent` may be a normal or plain table. The result is then
/// `parent` itself.
fn to_table(parent: &Arc<Relation>, name: &str, vgroup: VgroupId, found: FoundTable) -> Table {
    if parent.kind != model::schema::RelationKind::Super {
        return Table::Relation(parent.clone());
    }
    let value = |tag: &model::schema::Column| {
        let given = found.tags.iter().find(|(id, _)| *id == tag.id);
        given.map_or(Value::Null, |(_, value)| value.clone())
    };
    Table::Child(ChildTable {
        tags: parent.tags.iter().map(value).collect(),
        ttl: model::catalog::presets::Ttl::from_tags(&found.tags),
        comment: found.tags.iter().find_map(|tag| match tag {
            (ChildTable::COMMENT_TAG, Value::Text(text)) => Some(text.clone()),
            _ => None,
        }),
        final_window: found.tags.iter().find_map(|tag| match tag {
            (model::schema::final_window::TAG, Value::Bytes(bytes)) => model::schema::final_window::decode(bytes),
            _ => None,
        }),
        parent: parent.clone(),
        name: name.to_owned(),
        uid: found.uid,
        vgroup,
        created_ms: found.created_ms,
    })
}
