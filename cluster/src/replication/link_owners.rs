//! Keeps a copy of a sink's data directory from using the links of its original.
//!
//! A copy would confirm changes that the original never receives, or end the link. So the source remembers the sink's
//! latest start, and a sink that lacks this start leaves the link alone. The snapshot of a running sink does have it.
//! Therefore the sink renews its claim every second, and the source accepts a new start only once the claims with the
//! previous start have ceased. See docs/decisions/0033-one-owner-for-a-store.md.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use model::replication::pair::Direction;
use model::replication::partner::{CatalogPosition, PartnerChange};
use model::replication::{Alteration, ReplicationChange};
use model::{Catalog, DatabaseId, Error, Result, SqlState, VgroupId, error, fail};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::link_requests::{DatabaseRequest, LinkState, VgroupLinkState, fetch_link_state};
use super::partner::PartnerRequest;
use super::protocol::{PartnerClient, SourceClient};
use super::source::subscribed_database;
use super::{LINK_RETRY_DELAY, ReplicationService};
use crate::catalog::replication::{STOPPED_BY_ORIGINAL, copy_note, inbound_links, lineage, link_ended_error};
use crate::changes::ChangeExecutor;
use crate::context::DnodeContext;
use crate::peers::recovery::{LinkClaim, RecoveryTask, TaskResponse};
use crate::routing::Router;
use crate::tasks::{TaskClient, unexpected_report};

const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// The time without a claim after which a link's owner counts as stopped.
const SILENCE_MIN: Duration = Duration::from_secs(3);
/// The time for which the source remembers that a process has claimed a link.
const CLAIM_LIFETIME: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A claim is repeated only if another dnode of the sink starts meanwhile.
const ATTEMPTS_MAX: usize = 8;
/// The hint that tells the refusal of a copy from other errors with its SQLSTATE, such as that of a fenced source.
const STOP_OTHER_HINT: &str = "Stop the other copy first";

/// Decides at the source which copy of the sink owns each link. Only the leader of the mnodes has the claims.
pub(crate) struct LinkOwners {
    /// The time of the last accepted claim, by link and process.
    claims: Mutex<BTreeMap<(u64, u64), Instant>>,
    changes: Arc<ChangeExecutor>,
    tasks: Arc<TaskClient>,
    router: Arc<Router>,
    context: Arc<DnodeContext>,
}

/// Returns whether a source has refused a request because another copy of this cluster is running.
pub(super) fn is_refusal_of_copy(error: &Error) -> bool {
    error.state() == SqlState::ObjectInUse && error.fields().hint.as_deref() == Some(STOP_OTHER_HINT)
}

/// Returns the position of a link's owner.
fn find_owner(catalog: &Catalog, link: u64) -> Result<Option<CatalogPosition>> {
    let database = subscribed_database(catalog, link)?;
    Ok(catalog.partner(database.id).and_then(|partner| partner.seen))
}

impl LinkOwners {
    pub(crate) fn new(
        context: &Arc<DnodeContext>,
        router: &Arc<Router>,
        tasks: &Arc<TaskClient>,
        changes: &Arc<ChangeExecutor>,
    ) -> Self {
        Self {
            claims: Mutex::default(),
            changes: Arc::clone(changes),
            tasks: Arc::clone(tasks),
            router: Arc::clone(router),
            context: Arc::clone(context),
        }
    }

    /// Passes a sink's claim to the leader of the mnodes, and returns the position of the link's owner.
    pub(super) async fn forward_claim(&self, claim: LinkClaim) -> Result<CatalogPosition> {
        match self.tasks.run_on_leader(VgroupId::MNODE, RecoveryTask::ClaimLink(claim)).await? {
            TaskResponse::LinkOwner(owner) => Ok(owner),
            other => Err(unexpected_report(&other)),
        }
    }

    /// Fails with 55006 if another copy of the sink `cluster` is running than the one whose catalog is at `position`.
    pub(super) async fn check_sole_sink(&self, cluster: u64, position: CatalogPosition) -> Result<()> {
        self.tasks.run_on_leader(VgroupId::MNODE, RecoveryTask::AwaitSoleSink(cluster, position)).await.map(drop)
    }

    /// Waits until no link of the sink `cluster` is claimed with another start than that of `position`.
    pub(crate) async fn await_sole_sink(&self, cluster: u64, position: CatalogPosition) -> Result<()> {
        let catalog = self.context.catalog();
        let pairs = catalog.replication.pairs.values().filter(|links| links.other.cluster == cluster);
        for link in pairs.filter_map(|links| Some(links.outbound.as_ref()?.link)) {
            let is_own = || {
                let owner = find_owner(&self.context.catalog(), link).ok().flatten();
                owner.is_none_or(|owner| owner.start == position.start)
            };
            self.await_silence(link, is_own).await?;
        }
        Ok(())
    }

    /// Accepts a claim if the sink owns the link or is the successor of its owner. Returns the owner's position.
    pub(crate) async fn handle_claim(&self, claim: LinkClaim) -> Result<CatalogPosition> {
        let LinkClaim { link, process, position, follows } = claim;
        let catalog = self.router.refresh().await?;
        let follows_owner = |owner: CatalogPosition| follows.is_some_and(|known| known.start == owner.start);
        match find_owner(&catalog, link)? {
            Some(owner) if owner.start == position.start => {
                self.record_claim(claim);
                return Ok(owner);
            }
            Some(owner) if !follows_owner(owner) => return Ok(owner),
            _ => {}
        }

        // Another dnode of the same sink shows that the new start is its own, by a claim that names it.
        let is_settled = || {
            let owner = find_owner(&self.context.catalog(), link).ok().flatten();
            self.claims.lock().contains_key(&(link, process)) || owner.is_some_and(|owner| !follows_owner(owner))
        };
        self.await_silence(link, is_settled).await?;
        if find_owner(&self.context.catalog(), link)?.is_none_or(follows_owner) {
            self.record_claim(claim);
            let database = subscribed_database(&catalog, link)?.id;
            self.changes.define(PartnerChange::Seen(database, position).into()).await?;
        }
        find_owner(&self.context.catalog(), link)?.ok_or_else(link_ended_error)
    }

    fn record_claim(&self, claim: LinkClaim) {
        let mut claims = self.claims.lock();
        claims.retain(|_, time| time.elapsed() < CLAIM_LIFETIME);
        claims.insert((claim.link, claim.process), Instant::now());
    }

    /// Waits until the claims for a link have ceased, or `is_settled`. Fails with 55006 if they go on.
    async fn await_silence(&self, link: u64, is_settled: impl Fn() -> bool) -> Result<()> {
        let is_claimed =
            || self.claims.lock().range((link, 0)..=(link, u64::MAX)).any(|(_, time)| time.elapsed() < SILENCE_MIN);
        let deadline = Instant::now() + 2 * SILENCE_MIN;
        while is_claimed() && !is_settled() {
            if Instant::now() > deadline {
                return Err(error!(
                    ObjectInUse,
                    "another copy of the sink's data directory is running, and replicates from this source"
                )
                .with_hint(STOP_OTHER_HINT));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

impl PartnerClient {
    /// Claims the link of a database at its source. Fails if another copy of this cluster owns it.
    pub(super) async fn claim_link(&self, source: &SourceClient, database: DatabaseId) -> Result<()> {
        let mut catalog = self.context.catalog();
        let mut follows = None;
        for _ in 0..ATTEMPTS_MAX {
            if let Some(note) = copy_note(&self.replica_definition(database)?) {
                fail!(ObjectNotInPrerequisiteState, "{note}");
            }

            let link = catalog.inbound(database).ok_or_else(link_ended_error)?.link;
            let position = lineage::current_position(&catalog);
            let request = PartnerRequest::Claim(LinkClaim { link, process: self.process, position, follows });
            let owner: CatalogPosition = source.send_partner_request(request).await?;
            if owner.start == position.start {
                return Ok(());
            }

            catalog = self.router.refresh().await?;
            lineage::check_own_history(&catalog, database, owner)?;
            // A snapshot can have all starts and still lack rows. It must not get the link while its original restarts.
            if self.lacks_confirmed_changes(source, &catalog, database).await.unwrap_or(false) {
                return Err(lineage::older_copy_error(&catalog, database));
            }
            follows = Some(owner);
        }
        fail!(SerializationFailure, "the source has not accepted this cluster as the owner of its link")
    }

    /// Returns whether the source has been told that changes have arrived which a database lacks.
    async fn lacks_confirmed_changes(&self, source: &SourceClient, catalog: &Catalog, id: DatabaseId) -> Result<bool> {
        let (database, inbound) = catalog.database_by_id(id).zip(catalog.inbound(id)).ok_or_else(link_ended_error)?;
        let source_state: LinkState = source.inquire(inbound.link, DatabaseRequest::Links).await?;
        for vgroup in &database.vgroups {
            let sink_vgroup = fetch_link_state(&self.tasks, &catalog.vgroups[vgroup]).await?;
            let is_behind = |source_vgroup: &VgroupLinkState| {
                let hashes = sink_vgroup.hashes.intersect(source_vgroup.hashes)?;
                let received = sink_vgroup.flow(Direction::In).filter(|flow| flow.link == inbound.link)?;
                let confirmed = source_vgroup.flow(Direction::Out).filter(|flow| flow.link == inbound.link)?;
                Some(received.position(hashes) < confirmed.position(hashes))
            };
            if source_state.vgroups.iter().any(|source_vgroup| is_behind(source_vgroup) == Some(true)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Fails with 55006 if another copy of this cluster replicates from the source. New links are that copy's too.
    pub(super) async fn check_no_other_copy(&self, source: &SourceClient) -> Result<()> {
        let catalog = self.router.refresh().await?;
        let request = PartnerRequest::CheckSoleSink(catalog.cluster_id, lineage::current_position(&catalog));
        source.send_partner_request(request).await
    }
}

impl ReplicationService {
    /// Renews the claim for the link of a database until the job is cancelled. It also runs for a stopped link.
    pub(super) async fn run_link_claims(&self, database: DatabaseId) {
        loop {
            // The jobs that use the link report its failures.
            let Err(error) = self.renew_claims(database).await;
            if is_refusal_of_copy(&error) {
                // Otherwise this copy would get the link at the next restart of its original.
                let _ = self.yield_to_original(database).await;
            }
            sleep(LINK_RETRY_DELAY).await;
        }
    }

    async fn renew_claims(&self, database: DatabaseId) -> Result<Infallible> {
        let source = self.partner.connect_source_of(database).await?;
        loop {
            sleep(RENEWAL_INTERVAL).await;
            // A former leader of the mnodes would claim the link with an old start, and make its cluster look like
            // a copy.
            self.router.refresh().await?;
            self.partner.claim_link(&source, database).await?;
        }
    }

    /// Stops the replica of a database, until an operator restarts it.
    async fn yield_to_original(&self, database: DatabaseId) -> Result<()> {
        let catalog = self.context.catalog();
        let name = &catalog.inbound(database).ok_or_else(link_ended_error)?.replica;
        for (_, inbound) in inbound_links(&catalog, name) {
            self.changes.change_replication(ReplicationChange::Stop(inbound.link, true)).await?;
        }
        for alteration in [Alteration::Stopped(true), Alteration::Note(Some(STOPPED_BY_ORIGINAL.to_owned()))] {
            self.changes.change_replication(ReplicationChange::Alter(name.clone(), alteration)).await?;
        }
        Ok(())
    }
}
