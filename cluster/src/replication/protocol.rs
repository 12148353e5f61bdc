//! The protocol between a sink and its source. `SUBSCRIBE $1` takes a request as bytea and returns the response as
//! bytea.
//!
//! A request is the [`PROTOCOL`] byte followed by postcard, and a response is only postcard. Every request is
//! idempotent.

use std::sync::Arc;

use model::access::transfer::SourceAccess;
use model::replication::pair::HashRange;
use model::replication::{Mode, Outbound, RemoteDatabase, Replica, Url, UserState};
use model::{Error, Result, SqlState, VgroupId, error, fail, feature_level};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::link_requests::DatabaseRequest;
use super::partner::{PartnerRequest, SourceDescription};
use crate::codec::{decode, encode};
use crate::context::DnodeContext;
use crate::peers::recovery::PageRequest;
use crate::routing::Router;
use crate::tasks::TaskClient;
use crate::world::{SourceConnection, SourceConnector};

/// The protocol version, which is needed because the two clusters are upgraded independently.
const PROTOCOL: u8 = 1;

/// A request from a sink to its source. Each variant documents the type of its response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum SourceRequest {
    /// Requests the source's cluster id, its databases and, if `users` is set, its users. The response is a
    /// [`SourceIdentity`].
    Hello { users: bool },
    /// Requests the schema of the named source database. The second field identifies the sink's database, which may not
    /// exist yet. The response is a [`SourceSchema`](crate::catalog::replication::schema_mapping::SourceSchema).
    Describe(String, RemoteDatabase),
    /// Starts a replication link from the source's database to the sink's. The response is empty.
    Subscribe { source: RemoteDatabase, sink: RemoteDatabase, outbound: Outbound },
    /// Ends the replication link with this id. The response is empty.
    Unsubscribe(u64),
    /// Long-polls for the schema of a replicated database. The response is an `Option<SourceSchema>`, which is `None`
    /// if the source's catalog does not advance past the log index `known` within a short wait.
    Schema { link: u64, known: u64, mode: Mode },
    /// Requests the current log position of each source vgroup of the link with this id. The response is a
    /// `Vec<LogHead>`.
    Heads(u64),
    /// Requests the next batch of changes to replicate. The response is a
    /// [`ChangePage`](crate::peers::recovery::ChangePage).
    Pull(PageRequest),
    /// Wraps a [`DatabaseRequest`] about the database that the link with this id replicates. The wrapped request
    /// determines the response.
    Inquire(u64, DatabaseRequest),
    /// Wraps a newer kind of request, which both clusters must be at [`model::feature_level::PARTNERS`] to use.
    Partner(Box<PartnerRequest>),
}

/// The cluster id, database names and, if requested, users of a source.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SourceIdentity {
    pub(super) cluster: u64,
    pub(super) databases: Vec<String>,
    pub(super) users: Vec<UserState>,
}

/// The current log position of one vgroup of the source.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct LogHead {
    pub(super) vgroup: VgroupId,
    pub(super) hashes: HashRange,
    /// The index of the last applied log entry.
    pub(super) index: u64,
    /// The timestamp (version) of the last client write. A sink that has replicated up to it is caught up.
    pub(super) written: u64,
}

impl SourceRequest {
    /// Decodes a request from a sink. Fails with 0A000 if the protocol version or the request is unknown.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self> {
        let refused = || {
            error!(
                FeatureNotSupported,
                "SUBSCRIBE accepts only requests from a Marigraph cluster that uses protocol {PROTOCOL}"
            )
            .with_hint("Upgrade the older of the two clusters")
        };
        decode(bytes.strip_prefix(&[PROTOCOL]).ok_or_else(refused)?).map_err(|_| refused())
    }
}

/// Checks a request from a member of the replication role, who may read data and manage the links from this cluster.
pub(crate) fn check_role_request(bytes: &[u8]) -> Result<()> {
    use {DatabaseRequest as D, PartnerRequest as P, SourceRequest as S};
    let action = match SourceRequest::decode(bytes)? {
        S::Hello { users: true } => "replicate users",
        S::Hello { users: false }
        | S::Describe(..)
        | S::Subscribe { .. }
        | S::Unsubscribe(_)
        | S::Schema { .. }
        | S::Heads(_)
        | S::Pull(_)
        | S::Inquire(_, D::Links | D::Lifetimes | D::HasTtl(_) | D::KeepFloor(_) | D::Checksums(_)) => return Ok(()),
        S::Inquire(_, D::AcceptLead(_)) => "advance the clocks of the source",
        S::Inquire(_, D::Repair(..)) => "repair the source",
        S::Partner(request) => match *request {
            P::Greet { users: true } | P::Access(_) => "replicate users",
            P::Opposite(_) => "manage the replicas of the source",
            P::HandOver(..) => "take over the tables of the source",
            P::Greet { users: false }
            | P::Describe(..)
            | P::Definitions { .. }
            | P::Lineage(_)
            | P::Claim(_)
            | P::CheckSoleSink(..)
            | P::Link(_)
            | P::RowHashes { .. }
            | P::Rows { .. }
            | P::Level { .. }
            | P::SafeDefaults(_)
            | P::UnrestrictedViews(_) => return Ok(()),
        },
    };
    Err(error!(InsufficientPrivilege, "permission denied to {action}")
        .with_hint("Name a superuser in the replica's URL"))
}

/// A sink's connection to its source cluster.
pub(super) struct SourceClient(Box<dyn SourceConnection>);

impl SourceClient {
    /// Sends a request to the source and decodes its response.
    pub(super) async fn request<T: DeserializeOwned>(&self, request: SourceRequest) -> Result<T> {
        let response = self.0.request([&[PROTOCOL], &encode(&request)[..]].concat()).await?;
        decode(&response).map_err(|why| error!(ProtocolViolation, "could not decode the source's response: {why}"))
    }
}

/// Connects to the source cluster of a replication link and sends requests to it.
pub(crate) struct PartnerClient {
    /// A random id, by which a source recognizes this process.
    pub(super) process: u64,
    pub(super) tasks: Arc<TaskClient>,
    pub(super) router: Arc<Router>,
    pub(super) context: Arc<DnodeContext>,
}

impl PartnerClient {
    pub(crate) fn new(context: &Arc<DnodeContext>, router: &Arc<Router>, tasks: &Arc<TaskClient>) -> Arc<Self> {
        Arc::new(Self {
            process: context.world.randomness.id(),
            tasks: Arc::clone(tasks),
            router: Arc::clone(router),
            context: Arc::clone(context),
        })
    }

    /// Returns the connector for reaching source clusters. Fails if this dnode has none.
    pub(super) fn source_connector(&self) -> Result<&dyn SourceConnector> {
        self.context
            .world
            .sources
            .as_deref()
            .ok_or_else(|| Error::internal("this dnode cannot connect to other clusters"))
    }

    /// Connects to the source cluster at `url`.
    pub(super) async fn connect_source(&self, url: &Url) -> Result<SourceClient> {
        self.source_connector()?.connect(url).await.map(SourceClient)
    }

    /// Connects to the source of a replicated database. Fails if another copy of this cluster owns the link.
    pub(super) async fn connect_source_of(&self, database: model::DatabaseId) -> Result<SourceClient> {
        let source = self.connect_source(&self.replica_definition(database)?.url).await?;
        Box::pin(self.claim_link(&source, database)).await?;
        Ok(source)
    }

    /// Returns the REPLICA object (see CREATE REPLICA) through which `database` is pulled from its source cluster.
    pub(super) fn replica_definition(&self, database: model::DatabaseId) -> Result<model::replication::Replica> {
        let catalog = self.context.catalog();
        let replica = catalog.inbound(database).and_then(|inbound| catalog.replication.replicas.get(&inbound.replica));
        replica.cloned().ok_or_else(crate::catalog::replication::link_ended_error)
    }

    /// Sends a request to the source. Returns `None` if either cluster is too old to support it.
    pub(super) async fn send_partner_request<T: DeserializeOwned>(
        &self,
        client: &SourceClient,
        request: PartnerRequest,
    ) -> Result<Option<T>> {
        if self.context.catalog().level < feature_level::PARTNERS {
            return Ok(None);
        }
        match client.request(SourceRequest::Partner(Box::new(request))).await {
            Err(error) if error.state() == SqlState::FeatureNotSupported => Ok(None),
            response => response.map(Some),
        }
    }

    /// Tells the source which feature level this cluster has. An older source ignores it.
    pub(super) async fn report_level(&self, client: &SourceClient) -> Result<()> {
        let catalog = self.context.catalog();
        let request = PartnerRequest::Level { cluster: catalog.cluster_id, level: catalog.level };
        self.send_partner_request::<()>(client, request).await.map(drop)
    }

    /// Requests a source cluster's id, databases and optionally users. Falls back to [`SourceRequest::Hello`] if either
    /// cluster runs an older version.
    pub(super) async fn describe_source(&self, client: &SourceClient, users: bool) -> Result<SourceDescription> {
        match self.send_partner_request(client, PartnerRequest::Greet { users }).await? {
            Some(description) => Ok(description),
            None => Ok(SourceDescription {
                hello: client.request(SourceRequest::Hello { users }).await?,
                replicas: Vec::new(),
                access: None,
                users: Vec::new(),
            }),
        }
    }

    /// Requests the source's users and privileges. Returns `None` if either cluster is too old to have privileges.
    pub(super) async fn fetch_access(&self, client: &SourceClient) -> Result<Option<SourceAccess>> {
        let catalog = self.context.catalog();
        if catalog.level < feature_level::PRIVILEGES {
            return Ok(None);
        }
        self.send_partner_request(client, PartnerRequest::Access(catalog.cluster_id)).await
    }

    /// Asks the source cluster to describe itself. Fails if its cluster id differs from the one stored in `replica`.
    pub(super) async fn identify_source(&self, client: &SourceClient, replica: &Replica) -> Result<SourceDescription> {
        let access = if replica.users { self.fetch_access(client).await? } else { None };
        let mut description = self.describe_source(client, replica.users && access.is_none()).await?;
        if let Some(mut access) = access {
            description.users = std::mem::take(&mut access.users);
            description.access = Some(access);
        }
        if description.hello.cluster != replica.cluster {
            fail!(
                ObjectNotInPrerequisiteState,
                "the cluster at {} is not this replica's original source: its cluster id differs",
                replica.source
            );
        }
        Ok(description)
    }
}
