//! Adds an arbitrator to the cluster.
//!
//! An arbitrator is a dnode that hosts no vnodes. It hosts witnesses, and an mnode if there are few other dnodes.
//! Otherwise it is an ordinary dnode: its data directory identifies it, and it is rejected if that is lost.
//!
//! An arbitrator does not need the cluster's address. The other dnodes name it in their `arbitrator` setting, and the
//! leader of the mnode group invites it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use model::catalog::Catalog;
use model::scan::{RowStream, ScanRequest};
use model::{Result, VgroupId, error};
use tokio::sync::watch;
use tokio::time::Instant;

use super::MembershipService;
use crate::peers::{Caller, FollowerReadTarget, Request, Response, Service};
use crate::world::spawn_critical;
use crate::{Settings, World};

/// The interval at which the mnode leader asks the configured arbitrator to join the cluster. It is also the timeout of
/// each request.
const INVITE_INTERVAL: Duration = Duration::from_secs(1);

/// Serves peer requests for an arbitrator that has not joined a cluster yet.
struct InvitationListener {
    invited: watch::Sender<Option<String>>,
}

impl Service for InvitationListener {
    fn handle_request<'a>(&'a self, _caller: &'a Caller, request: Request) -> BoxFuture<'a, Response> {
        Box::pin(async move {
            if let Request::Invite { first_ep } = request {
                self.invited.send_replace(Some(first_ep));
                return Response::Maintained;
            }
            Response::Failed(error!(CannotConnectNow, "this arbitrator has not joined a cluster yet").into())
        })
    }

    fn scan<'a>(
        &'a self,
        _caller: &'a Caller,
        _vgroup: VgroupId,
        _reached: Option<FollowerReadTarget>,
        _request: ScanRequest,
    ) -> BoxFuture<'a, Result<RowStream>> {
        Box::pin(async move { Err(error!(CannotConnectNow, "cannot scan an arbitrator: it stores no rows")) })
    }
}

/// Waits until a cluster invites this arbitrator. Returns the endpoint of the dnode to join through.
pub(crate) async fn wait_for_invitation(world: &World, settings: &Settings) -> String {
    let (invited, mut invitation) = watch::channel(None);
    let waiting: Arc<dyn Service> = Arc::new(InvitationListener { invited });
    world.network.serve(&settings.endpoint, Arc::downgrade(&waiting));
    tracing::info!(endpoint = settings.endpoint, "waiting for a cluster to invite this arbitrator");
    let first_ep = invitation.wait_for(Option::is_some).await.map(|named| named.clone());
    // The sender lives as long as `waiting`.
    first_ep.ok().flatten().unwrap_or_default()
}

impl MembershipService {
    /// Invites the configured arbitrator to join the cluster, unless it has joined and is reachable. `last` is the time
    /// of the previous invitation.
    ///
    /// An arbitrator that has lost its data directory is invited too. Its attempt to join then fails with an error that
    /// explains the problem.
    pub(super) fn invite_arbitrator(&self, catalog: &Catalog, last: &mut Option<Instant>) {
        let endpoint = self.context.settings.arbitrator.clone();
        let is_present = |dnode: &&model::catalog::Dnode| {
            dnode.endpoint == endpoint
                && catalog.joined.contains_key(&dnode.id)
                && !catalog.work.unreachable.contains_key(&dnode.id)
        };
        let was_just_invited = last.is_some_and(|last| last.elapsed() < INVITE_INTERVAL);
        if endpoint.is_empty() || was_just_invited || catalog.dnodes.values().any(|dnode| is_present(&dnode)) {
            return;
        }
        *last = Some(Instant::now());
        let network = self.context.world.network.clone();
        let first_ep = self.context.settings.endpoint.clone();
        spawn_critical("arbitrator invitation", async move {
            let call = network.call(&endpoint, Request::Invite { first_ep });
            if let Ok(Ok(Response::Failed(refusal))) = tokio::time::timeout(INVITE_INTERVAL, call).await {
                tracing::warn!(endpoint, why = %model::Error::from(refusal), "the arbitrator rejected the invitation");
            }
        });
    }
}
