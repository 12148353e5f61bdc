//! What a sink asks of its source, and hears: `SUBSCRIBE $1` takes a question as bytea, and gives the answer so.
//!
//! A question is [`PROTOCOL`] and postcard, an answer postcard. Every question may be repeated.

use model::pair::Hashes;
use model::replication::{Mode, Other, Outbound, Url, UserState};
use model::{Error, Result, VgroupId, error};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::node::Node;
use crate::peers::recovery::Pull;
use crate::raft::types::{decode, encode};
use crate::world::{Source, Sources};

/// The two clusters are upgraded apart.
const PROTOCOL: u8 = 1;

/// What is asked, and what the answer is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Question {
    /// Who it is, and perhaps its users: [`Hello`].
    Hello { users: bool },
    /// A database, for one of the sink that may not be there yet: [`Schema`](crate::catalog::pairs::join::Schema).
    Describe(String, Other),
    /// Begin a link from the source's database to the sink's: `()`.
    Subscribe { source: Other, sink: Other, outbound: Outbound },
    /// End it: `()`.
    Unsubscribe(u64),
    /// The schema of a link, if the catalog is beyond the index that is `known`, or gets there soon: `Option<Schema>`.
    Schema { link: u64, known: u64, mode: Mode },
    /// The vgroups of a link: `Vec<Head>`.
    Heads(u64),
    /// A page: [`Pulled`](crate::peers::recovery::Pulled).
    Pull(Pull),
    /// A request about the database of a link, which names its answer.
    Inquire(u64, super::inquiry::Inquiry),
    /// One of the questions that came with [`model::level::PARTNERS`].
    Partner(Box<super::partner::PartnerQuestion>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) cluster: u64,
    pub(super) databases: Vec<String>,
    pub(super) users: Vec<UserState>,
}

/// How far one vgroup of the source is.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) vgroup: VgroupId,
    pub(super) hashes: Hashes,
    /// The last entry of its log.
    pub(super) index: u64,
    /// The version of its clients' last change.
    pub(super) written: u64,
}

impl Question {
    pub(super) fn decode(bytes: &[u8]) -> Result<Self> {
        let refused = || {
            error!(
                FeatureNotSupported,
                "SUBSCRIBE takes the questions of a Marigraph cluster that speaks protocol {PROTOCOL}"
            )
            .with_hint("Upgrade the older of the two clusters")
        };
        decode(bytes.strip_prefix(&[PROTOCOL]).ok_or_else(refused)?).map_err(|_| refused())
    }
}

/// One connection to a source.
pub(super) struct Talk(Box<dyn Source>);

impl Talk {
    pub(super) async fn ask<T: DeserializeOwned>(&self, question: Question) -> Result<T> {
        let answer = self.0.ask([&[PROTOCOL], &encode(&question)[..]].concat()).await?;
        decode(&answer).map_err(|why| error!(ProtocolViolation, "the source's answer cannot be read: {why}"))
    }
}

impl Node {
    pub(super) fn sources(&self) -> Result<&dyn Sources> {
        self.world.sources.as_deref().ok_or_else(|| Error::internal("this dnode has no way to other clusters"))
    }

    pub(super) async fn talk(&self, url: &Url) -> Result<Talk> {
        self.sources()?.connect(url).await.map(Talk)
    }

    /// A connection to the source of a database.
    pub(super) async fn talk_about(&self, database: model::DatabaseId) -> Result<Talk> {
        self.talk(&self.replica_of(database)?.url).await
    }

    /// The replica that takes a database.
    pub(super) fn replica_of(&self, database: model::DatabaseId) -> Result<model::replication::Replica> {
        let catalog = self.catalog();
        let replica = catalog.inbound(database).and_then(|inbound| catalog.replication.replicas.get(&inbound.replica));
        replica.cloned().ok_or_else(crate::catalog::pairs::ended)
    }
}
