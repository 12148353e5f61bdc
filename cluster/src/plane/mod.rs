//! The data plane, through which the sessions of this dnode reach the whole cluster.
//!
//! It carries out DDL, writes, name lookups, scans and administrative commands. Each request goes to the leader of the
//! group concerned, on this dnode or another, and is retried if the leadership has moved. Follower reads may go to
//! other replicas.

pub(crate) mod define;
mod destructive;
mod leaders;
mod near;
mod read;
mod restore;
pub(crate) mod share;
mod write;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use model::catalog::{Catalog, CatalogChange, Database, Defined};
use model::plane::{Command, Reply};
use model::scan::{RowStream, ScanRequest};
use model::schema::Table;
use model::write::{Outcome, WriteBatch};
use model::{DataPlane, DatabaseId, DnodeId, Error, Result, VgroupId, error, fail};
use tokio::time::Instant;

use crate::catalog::recovery::remote::Concern;
use crate::catalog::recovery::standby;
use crate::catalog::split::gone;
use crate::node::compact::busy;
use crate::node::{Node, WriteGuard};
use crate::peers::{Maintenance, Request, Response, Unreachable};
use crate::raft::types::Member;
use destructive::Destructive;
pub(crate) use leaders::Leaders;
pub(crate) use near::Marks;

/// The delay between two attempts to find a leader.
const LOOK_AGAIN: Duration = Duration::from_millis(10);

/// The interval at which a pending request checks whether its recipient is still the leader.
const LOOK_AFTER_LEADER: Duration = Duration::from_millis(50);

/// The implementation of [`DataPlane`] for one dnode.
pub(crate) struct Plane {
    pub(crate) node: Arc<Node>,
}

impl Plane {
    /// Returns the time at which a request that starts now stops waiting for a leader.
    fn deadline(&self) -> Instant {
        self.node.deadline()
    }

    /// Fails if this dnode is shutting down or was dropped from the cluster.
    pub(crate) fn running(&self) -> Result<()> {
        if self.node.stopping.load(Ordering::Acquire) {
            fail!(AdminShutdown, "the server is shutting down");
        }
        match self.node.dropped() {
            Some(why) => Err(error!(AdminShutdown, "{why}")),
            None => Ok(()),
        }
    }

    /// Fails if a vgroup is no longer in the catalog, because it will then never have a leader.
    pub(crate) fn present(&self, vgroup: VgroupId) -> Result<()> {
        let there = vgroup == VgroupId::MNODE || self.node.catalog().vgroups.contains_key(&vgroup);
        if there { Ok(()) } else { Err(gone(vgroup)) }
    }

    /// Returns the 57P03 error for a group without a leader. Probes its replicas, so that the message can name the
    /// unreachable dnodes.
    pub(crate) async fn no_leader(&self, group: VgroupId) -> Error {
        if let Some(fault) = self.node.broken(group) {
            let error = error!(CannotConnectNow, "vgroup {} is not open on this dnode", group.0);
            return error.with_detail(fault.why).with_hint(fault.way_out);
        }
        let dnodes = match group {
            VgroupId::MNODE => self.node.mnode().voting(),
            _ => self.node.carriers(group).into_values().collect(),
        };
        let what = if group == VgroupId::MNODE { "the mnode group".to_owned() } else { format!("vgroup {}", group.0) };
        let list = |dnodes: &[Member]| dnodes.iter().map(Member::to_string).collect::<Vec<_>>().join(", ");
        let (absent, in_doubt) = self.node.absent(&dnodes, group).await;
        let verb = if absent.len() == 1 { "is" } else { "are" };
        let why = match absent.is_empty() {
            true => String::new(),
            false => format!(": {} {verb} unreachable", list(&absent)),
        };
        let error = match in_doubt && !absent.is_empty() {
            true => error!(CannotConnectNow, "{what} is waiting for all its replicas after a power failure{why}"),
            false => error!(CannotConnectNow, "{what} has no leader right now{why}"),
        };
        let hint = match group {
            _ if !in_doubt && absent.len() * 2 < dnodes.len() => {
                "Retry. If the error persists, check SHOW DNODES for offline dnodes".to_owned()
            }
            VgroupId::MNODE => {
                "Start the unreachable dnodes. If they are permanently lost, see `marigraph restore --help`".to_owned()
            }
            _ => format!(
                "Start the unreachable dnodes. If they are permanently lost, run RESTORE VGROUP {} ACCEPT DATA \
                 LOSS to continue without them",
                group.0
            ),
        };
        error.with_detail(format!("Its replicas are on {}", list(&dnodes))).with_hint(hint)
    }

    /// Returns the leader of a vgroup as the local replica knows it. Otherwise guesses one of the replicas on other
    /// dnodes, given the number of attempts so far (`tried`).
    fn leader_of(&self, vgroup: VgroupId, tried: usize) -> Option<Member> {
        if let Some(leader) = self.node.replica(vgroup).and_then(|replica| replica.group.leader()) {
            return Some(leader);
        }
        let catalog = self.node.catalog();
        let replicas: Vec<DnodeId> = catalog.vgroups.get(&vgroup)?.vnodes().map(|replica| replica.dnode).collect();
        let dnode = self.guess(vgroup, &replicas, tried)?;
        let endpoint = catalog.dnodes.get(&dnode)?.endpoint.clone();
        (dnode != self.node.dnode()).then_some(Member { dnode, endpoint })
    }

    /// Awaits a response from `member`, but gives up once another dnode is known to lead the vgroup. A leader that
    /// hangs is replaced long before it is detected as unreachable.
    async fn while_leading<T>(
        &self,
        vgroup: VgroupId,
        member: &Member,
        asked: impl Future<Output = std::result::Result<T, Unreachable>>,
    ) -> std::result::Result<T, Unreachable> {
        let replaced = async {
            loop {
                tokio::time::sleep(LOOK_AFTER_LEADER).await;
                let leader = match (vgroup, self.node.replica(vgroup)) {
                    (VgroupId::MNODE, _) => self.node.mnode().leader(),
                    (_, Some(replica)) => replica.group.leader(),
                    (_, None) => return self.led_by_another(vgroup, member).await,
                };
                if leader.is_some_and(|leader| leader.dnode != member.dnode) {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            answer = asked => answer,
            () = replaced => {
                let why = "another dnode has become the leader".to_owned();
                Err(Unreachable { endpoint: member.endpoint.clone(), why, sent: true })
            }
        }
    }

    /// Sends an idempotent request to the leader of a vgroup on another dnode, and retries until `deadline`. Never
    /// returns `NotLeader`. Fails if the leader rejects the request or no leader is reached.
    async fn ask(&self, vgroup: VgroupId, request: &Request, deadline: Instant) -> Result<Response> {
        for tried in 0.. {
            if let Some(member) = self.leader_of(vgroup, tried) {
                let asked = self.node.world.network.call(&member.endpoint, request.clone());
                match self.while_leading(vgroup, &member, asked).await {
                    Ok(Response::NotLeader(_)) | Err(_) => {}
                    Ok(Response::Failed(refusal)) if refusal.moves_on() || refusal.disowns() => {}
                    Ok(Response::Failed(refusal)) => return Err(refusal.into()),
                    Ok(response) => return Ok(response),
                }
            }
            self.running()?;
            self.present(vgroup)?;
            if Instant::now() > deadline {
                break;
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        Err(self.no_leader(vgroup).await)
    }

    /// Runs FLUSH or TRIM on every replica of a database. Each is asked directly, because a follower of the released
    /// version does not forward TRIM to its leader.
    async fn maintain(&self, id: DatabaseId, work: Maintenance) -> Result<Reply> {
        let catalog = self.node.catalog();
        let database = database(&catalog, id)?;
        for vgroup in &database.vgroups {
            for replica in catalog.vgroups[vgroup].vnodes() {
                self.maintain_one(&catalog, *vgroup, replica.dnode, work).await?;
            }
        }
        Ok(Reply::Done)
    }

    /// Runs COMPACT DATABASE, one vnode at a time. Dropping the future stops it.
    async fn compact(&self, id: DatabaseId, range: model::TimeRange) -> Result<Reply> {
        let catalog = self.node.catalog();
        let database = database(&catalog, id)?;
        let running = self.node.cluster_status().await.compacts;
        if let Some(other) = running.iter().find(|other| other.database == id) {
            return Err(busy(other.id));
        }
        let (own, now) = (self.node.dnode(), self.node.world.clock.now_ms());
        let number = self.node.compacts.next_id(own);
        let mut vnodes: Vec<(VgroupId, DnodeId)> = Vec::new();
        for vgroup in &database.vgroups {
            vnodes.extend(catalog.vgroups[vgroup].vnodes().map(|replica| (*vgroup, replica.dnode)));
        }
        // Register the local vnodes now, so that SHOW COMPACTS lists them before their turn comes.
        let mut held = Vec::new();
        for (vgroup, _) in vnodes.iter().filter(|(_, dnode)| *dnode == own) {
            held.push(self.node.compacts.hold((number, *vgroup), id, range, now)?);
        }
        for (vgroup, dnode) in vnodes {
            if dnode == own {
                self.node.compact(number, vgroup, range).await?;
            } else {
                self.node.maintain_there(&catalog, dnode, Request::Compact { id: number, vgroup, range }).await?;
            }
        }
        Ok(Reply::Done)
    }

    async fn kill_compact(&self, id: u64) -> Result<Reply> {
        let running = self.node.cluster_status().await.compacts;
        let dnodes: std::collections::BTreeSet<_> =
            running.iter().filter(|part| part.id == id).map(|part| part.dnode).collect();
        if dnodes.is_empty() {
            return Err(error!(UndefinedObject, "compaction {id} does not exist")
                .with_hint("SHOW COMPACTS lists the running compactions"));
        }
        self.node.kill_compact(id, &dnodes).await.map(|()| Reply::Done)
    }

    /// Runs BALANCE VGROUP LEADER: transfers the leadership of each vgroup in turn to the dnode that leads the fewest.
    /// With `only`, considers just the vgroups of that database.
    async fn balance_leaders(&self, only: Option<DatabaseId>) -> Result<Reply> {
        let catalog = self.node.catalog();
        let status = self.node.cluster_status().await;
        let mut leads: BTreeMap<DnodeId, usize> = BTreeMap::new();
        let mut leaders = BTreeMap::new();
        let is_asked = |id| catalog.vgroups.get(&id).is_some_and(|of| only.is_none_or(|only| only == of.database));
        for vnode in status.vnodes.iter().filter(|vnode| vnode.role == "leader" && is_asked(vnode.vgroup)) {
            leaders.insert(vnode.vgroup, vnode.dnode);
            *leads.entry(vnode.dnode).or_default() += 1;
        }
        let follows = |vgroup, dnode| {
            let of = status.vnodes.iter().find(|of| of.vgroup == vgroup && of.dnode == dnode);
            of.is_some_and(|of| of.role == "follower")
        };
        for vgroup in catalog.vgroups.values() {
            let Some(leader) = leaders.get(&vgroup.id) else { continue };
            let count = |dnode: DnodeId| leads.get(&dnode).copied().unwrap_or(0);
            let elsewhere = |dnode| catalog.leads_elsewhere(vgroup.database, dnode);
            let may = |dnode| follows(vgroup.id, dnode) && (!elsewhere(dnode) || elsewhere(*leader));
            let others = vgroup.replicas.iter().filter(|replica| may(replica.dnode));
            let Some(heir) = others.min_by_key(|replica| (count(replica.dnode), replica.dnode)) else { continue };
            if count(heir.dnode) + 2 > count(*leader) {
                continue;
            }
            let request = Request::HandOver { vgroup: vgroup.id, replica: heir.id };
            if *leader == self.node.dnode() {
                self.node.hand_over(vgroup.id, heir.id).await?;
            } else {
                self.node.maintain_there(&catalog, *leader, request).await?;
            }
            *leads.entry(*leader).or_default() -= 1;
            *leads.entry(heir.dnode).or_default() += 1;
        }
        Ok(Reply::Done)
    }

    async fn maintain_one(
        &self,
        catalog: &Catalog,
        vgroup: VgroupId,
        dnode: model::DnodeId,
        work: Maintenance,
    ) -> Result<()> {
        if dnode == self.node.dnode() {
            return self.node.maintain(vgroup, work).await;
        }
        self.node.maintain_there(catalog, dnode, Request::Maintain { vgroup, work }).await
    }
}

/// Returns the database with this id. Fails with 3D000 if it does not exist.
fn database(catalog: &Catalog, id: DatabaseId) -> Result<&Arc<Database>> {
    catalog.database_by_id(id).ok_or_else(|| error!(InvalidCatalogName, "database {id} does not exist"))
}

#[async_trait]
impl DataPlane for Plane {
    fn catalog(&self) -> Arc<Catalog> {
        self.node.catalog()
    }

    fn leaderless(&self) -> Option<Error> {
        self.node.leaderless()
    }

    async fn lookup(&self, database: DatabaseId, names: &[String]) -> Result<Vec<Option<Table>>> {
        self.running()?;
        self.look_up(database, names, None).await
    }

    async fn refresh(&self) -> Result<Arc<Catalog>> {
        self.running()?;
        self.catch_up().await
    }

    async fn define(&self, change: CatalogChange) -> Result<Defined> {
        self.running()?;
        let catalog = self.node.catalog();
        if let Some(destructive) = Destructive::of_definition(&catalog, &change) {
            self.announce(&catalog, destructive).await;
        }
        self.node.once_defined(Concern::of(&self.node.catalog(), &change), self.define_all(change)).await
    }

    async fn write(&self, batch: WriteBatch) -> Result<Outcome> {
        self.running()?;
        let (catalog, database) = (self.node.catalog(), batch.database);
        if catalog.is_standby() {
            return Err(standby::read_only());
        }
        let guard = WriteGuard::new(&catalog, &batch);
        if let Some(guard) = &guard {
            guard.admit(&self.node).await?;
        }
        for change in &batch.changes {
            if let Some(destructive) = Destructive::of_write(&catalog, database, change) {
                // Box this future, because every write passes through here and few are destructive.
                Box::pin(self.announce(&catalog, destructive)).await;
            }
        }
        // A session sends an empty write to wait for its earlier writes, so that waits too.
        let waits = |Outcome { shares }: &Outcome| shares.is_empty() || shares.iter().any(|share| share.result.is_ok());
        let mut outcome = self.node.once_stored(database, self.write_all(batch), waits).await?;
        if let Some(guard) = &guard {
            guard.confirm(&self.node).await?;
        }
        self.node.await_sink(&catalog, database, &mut outcome).await;
        Ok(outcome)
    }

    async fn scan(&self, vgroup: VgroupId, request: ScanRequest) -> Result<RowStream> {
        self.running()?;
        self.scan_one(vgroup, request).await
    }

    fn near(&self, staleness: Duration) -> Option<Arc<dyn DataPlane>> {
        Some(Arc::new(near::Near::new(self.node.clone(), staleness)))
    }

    fn ahead_ms(&self) -> i64 {
        self.node.ahead_ms()
    }

    async fn admin(&self, command: Command) -> Result<Reply> {
        self.running()?;
        match command {
            Command::Flush(database) => self.maintain(database, Maintenance::Flush).await,
            Command::Compact { database, range } => self.compact(database, range).await,
            Command::KillCompact(id) => self.kill_compact(id).await,
            Command::Trim(database) => {
                self.node.drop_ended(database).await?;
                self.maintain(database, Maintenance::Trim).await
            }
            Command::BalanceLeaders(database) => self.balance_leaders(database).await,
            Command::Status => Ok(Reply::Status(self.node.cluster_status().await)),
            Command::Versions => Ok(Reply::Versions(self.node.versions())),
            Command::Alerts => Ok(Reply::Alerts(self.node.alerts.all())),
            Command::Recovery(order) => self.node.carry_out(order).await,
            Command::Replication(order) => Box::pin(self.node.replicate(order)).await.map(Reply::Notes),
            Command::ReplicationProgress => self.node.replication_progress().await.map(Reply::ReplicationProgress),
            Command::Subscribe(question) => self.node.answer_sink(&question).await.map(Reply::Subscribed),
            Command::VerifyReplica(request) => Box::pin(self.node.verify_replica(request)).await.map(Reply::Findings),
            Command::Connections => Ok(Reply::Connections(self.node.connections().await)),
            Command::Stop { dnode, backend, what } => self.node.stop(dnode, backend, what).await.map(|()| Reply::Done),
        }
    }
}
