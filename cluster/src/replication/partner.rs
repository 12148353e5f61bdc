//! The requests between two clusters that were added with [`level::PARTNERS`], and their handling at the source.
//!
//! An older source rejects them with 0A000. The sink then falls back to the older request, or reports that the source
//! must be upgraded.

use std::sync::Arc;

use bytes::Bytes;
use model::partner::UserRecord;
use model::replication::{Mode, Other};
use model::{Catalog, DatabaseId, Error, Result, Suid, error, level};
use serde::{Deserialize, Serialize};

use super::ReplicationService;
use super::commands::replica_names;
use super::link_setup::{LinkRequest, OppositeStep};
use super::plain_rows::Contents;
use super::protocol::Hello;
use super::source::subscribed;
use super::takeover::PlainTables;
use crate::catalog::pairs::definitions::Definitions;
use crate::catalog::pairs::lineage::Lineage;
use crate::catalog::pairs::users;
use crate::codec::encode;

/// A request from a sink to its source. Each variant documents the type of its response. All ids are those of the
/// source.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum PartnerQuestion {
    /// Requests the identity of the source: [`Greeting`].
    Greet { users: bool },
    /// Requests the definitions of a database, for a sink database that may not exist yet: [`Definitions`].
    Describe(String, Other),
    /// Requests the definitions of a link's database, if the catalog is past the `known` index or gets there soon:
    /// `Option<Definitions>`.
    Definitions { link: u64, known: u64, mode: Mode },
    /// Requests the history of the source's catalog for this link: [`Lineage`].
    Lineage(u64),
    /// Starts a link, and possibly the opposite link, which is then returned: `Option<Outbound>`.
    Link(LinkRequest),
    /// Changes the replica for the opposite direction, and returns its name: `String`.
    Opposite(OppositeStep),
    /// Asks the source to give up ownership of these plain tables of a link: `()`.
    HandOver(u64, Vec<Suid>),
    /// Requests the hashes of a plain table's rows, starting at a row id: [`RowHashes`](super::contents::RowHashes).
    RowHashes { database: DatabaseId, table: String, from: i64 },
    /// Requests the rows of a plain table as an encoded log entry, which has no operation at the end of the table:
    /// `Vec<u8>`.
    Rows { database: DatabaseId, table: String, from: i64 },
}

/// A source's description of itself: its identity, databases, replicas and users.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Greeting {
    /// The identity and databases of the source. It contains users only if the source runs an older version.
    pub(super) hello: Hello,
    /// The names of the source's replicas and subscribers.
    pub(super) replicas: Vec<String>,
    pub(super) users: Vec<UserRecord>,
}

impl Greeting {
    fn of(catalog: &Catalog, with_users: bool) -> Self {
        let states = if with_users { users::states(catalog) } else { Vec::new() };
        let databases = catalog.databases.keys().cloned().collect();
        Self {
            hello: Hello { cluster: catalog.cluster_id, databases, users: Vec::new() },
            replicas: replica_names(catalog),
            users: states.iter().map(|state| users::record(catalog, &state.name)).collect(),
        }
    }
}

/// Returns the 0A000 error for an operation that needs a newer version in both clusters. `what` describes the
/// operation.
pub(super) fn needs_upgrade(what: &str) -> Error {
    error!(FeatureNotSupported, "one of the two clusters runs an older version, which cannot {what}")
        .with_hint("Upgrade the older dnodes first. SHOW VERSIONS lists them")
}

impl ReplicationService {
    /// Handles a request from a sink and returns the encoded response. `catalog` must be up to date.
    pub(super) async fn answer_partner(&self, catalog: &Catalog, question: PartnerQuestion) -> Result<Bytes> {
        if catalog.level < level::PARTNERS {
            return Err(needs_upgrade("handle this request"));
        }
        let linked = |catalog: &Catalog, link| {
            let database = Arc::clone(subscribed(catalog, link)?);
            Ok::<_, Error>((catalog.replication.pairs[&database.id].other, database))
        };
        Ok(match question {
            PartnerQuestion::Greet { users } => encode(&Greeting::of(catalog, users)),
            PartnerQuestion::Describe(name, sink) => match catalog.database(&name) {
                Some(database) => encode(&Definitions::of(catalog, database, sink)),
                None => return Err(error!(InvalidCatalogName, "the source has no database \"{name}\"")),
            },
            PartnerQuestion::Definitions { link, known, mode } => {
                let has_news = self.source.tell_schema(link, known, mode).await?.is_some();
                let catalog = self.context.catalog();
                let (sink, database) = linked(&catalog, link)?;
                encode(&has_news.then(|| Definitions::of(&catalog, &database, sink)))
            }
            PartnerQuestion::Lineage(link) => {
                let (sink, database) = linked(catalog, link)?;
                encode(&Lineage::of(catalog, database.id, sink))
            }
            PartnerQuestion::Link(request) => encode(&self.accept_link(catalog, request).await?),
            PartnerQuestion::Opposite(step) => encode(&self.change_opposite(catalog, step).await?),
            PartnerQuestion::HandOver(link, tables) => {
                encode(&PlainTables::new(&self.links, linked(catalog, link)?.1.id).hand_over(&tables).await?)
            }
            PartnerQuestion::RowHashes { database, table, from } => {
                encode(&Contents::named(&self.links, database, &table)?.hashes(from).await?)
            }
            PartnerQuestion::Rows { database, table, from } => {
                encode(&Contents::named(&self.links, database, &table)?.page(from).await?)
            }
        })
    }
}
