//! The protocol between a sink and its source. `SUBSCRIBE $1` takes a request as bytea and returns the response as
//! bytea.
//!
//! A request is the [`PROTOCOL`] byte followed by postcard, and a response is only postcard. Every request is
//! idempotent.

use std::sync::Arc;

use model::access::transfer::SourceAccess;
use model::replication::pair::HashRange;
use model::replication::{Mode, Replica, Url};
use model::{Error, Result, SqlState, VgroupId, error, fail};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::link_requests::DatabaseRequest;
use super::partner::{PartnerRequest, SourceDescription, too_old_error};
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
    /// This and the next two hold the numbers of requests that only sinks older than 1.2.0 send.
    RetiredHello,
    /// See [`Self::RetiredHello`].
    RetiredDescribe,
    /// See [`Self::RetiredHello`].
    RetiredSubscribe,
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
    /// Wraps a [`PartnerRequest`], which determines the response.
    Partner(Box<PartnerRequest>),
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
        S::RetiredHello
        | S::RetiredDescribe
        | S::RetiredSubscribe
        | S::Unsubscribe(_)
        | S::Schema { .. }
        | S::Heads(_)
        | S::Pull(_)
        | S::Inquire(_, D::Links | D::Lifetimes | D::HasTtl(_) | D::KeepFloor(_) | D::Checksums(_)) => return Ok(()),
        S::Inquire(_, D::AcceptLead(_)) => "advance the clocks of the source",
        S::Inquire(_, D::Repair(..)) => "repair the source",
        S::Partner(request) => match *request {
            P::Access(_) => "replicate users",
            P::Opposite(_) => "manage the replicas of the source",
            P::HandOver(..) => "take over the tables of the source",
            P::Greet { .. }
            | P::Describe(..)
            | P::Definitions { .. }
            | P::Lineage(_)
            | P::Claim(_)
            | P::CheckSoleSink(..)
            | P::Link(_)
            | P::RowHashes { .. }
            | P::Rows { .. }
            | P::Level { .. }
            | P::HasOnlyNewObjects(_)
            | P::OldBefore(_)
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

    /// Sends a [`PartnerRequest`], and decodes its response.
    pub(super) async fn send_partner_request<T: DeserializeOwned>(&self, request: PartnerRequest) -> Result<T> {
        match self.request(SourceRequest::Partner(Box::new(request))).await {
            // Every link starts with a claim, which an older source does not support.
            Err(error) if error.state() == SqlState::FeatureNotSupported => {
                Err(too_old_error("source").with_detail(error.to_string()))
            }
            response => response,
        }
    }

    /// Requests the source's id and the names of its databases and replicas.
    pub(super) async fn describe_source(&self) -> Result<SourceDescription> {
        self.send_partner_request(PartnerRequest::Greet { users: false }).await
    }

    /// Asks the source to describe itself. Fails if its cluster id differs from the one stored in `replica`.
    pub(super) async fn identify_source(&self, replica: &Replica) -> Result<SourceDescription> {
        let description = self.describe_source().await?;
        if description.cluster != replica.cluster {
            fail!(
                ObjectNotInPrerequisiteState,
                "the cluster at {} is not this replica's original source: its cluster id differs",
                replica.source
            );
        }
        Ok(description)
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

    /// Tells the source which feature level this cluster has.
    pub(super) async fn report_level(&self, client: &SourceClient) -> Result<()> {
        let catalog = self.context.catalog();
        client.send_partner_request(PartnerRequest::Level { cluster: catalog.cluster_id, level: catalog.level }).await
    }

    /// Requests the source's users and privileges, in the form that this cluster stores.
    pub(super) async fn fetch_access(&self, client: &SourceClient) -> Result<SourceAccess> {
        let request = PartnerRequest::Access(self.context.catalog().cluster_id);
        let mut access: SourceAccess = client.send_partner_request(request).await?;
        if self.context.catalog().is_converted() {
            access.convert();
        }
        Ok(access)
    }

    /// Checks that the URL of `replica` leads to its source, and may read the users if it replicates them.
    pub(super) async fn check_source(&self, replica: &Replica) -> Result<()> {
        let client = self.connect_source(&replica.url).await?;
        client.identify_source(replica).await?;
        if replica.users {
            self.fetch_access(&client).await?;
        }
        Ok(())
    }
}
