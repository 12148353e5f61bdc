//! The requests of a sink about definitions, users and the ownership of links, and their handling at the source.

use std::sync::Arc;

use bytes::Bytes;
use model::replication::partner::{CatalogPosition, PartnerChange};
use model::replication::{Mode, RemoteDatabase};
use model::{Catalog, DatabaseId, Error, Result, Suid, error, feature_level};
use serde::{Deserialize, Serialize};

use super::ReplicationService;
use super::commands::replica_names;
use super::link_setup::{LinkRequest, ReverseReplicaStep};
use super::plain_rows::PlainTableReader;
use super::source::subscribed_database;
use super::takeover::PlainTableOwnership;
use crate::catalog::relation_edit::check_relation_levels;
use crate::catalog::replication::access;
use crate::catalog::replication::definitions::SourceDefinitions;
use crate::catalog::replication::lineage::Lineage;
use crate::codec::encode;
use crate::peers::recovery::LinkClaim;

/// A request from a sink to its source. Each variant documents the type of its response. All ids are those of the
/// source.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum PartnerRequest {
    /// Requests a [`SourceDescription`]. Only sinks older than 1.2.0 set `users`.
    Greet { users: bool },
    /// Requests the table and view definitions of the named source database. The second field identifies the sink's
    /// database, which may not exist yet. The response is a [`SourceDefinitions`].
    Describe(String, RemoteDatabase),
    /// Long-polls for the definitions of a replicated database. The response is an `Option<SourceDefinitions>`, which
    /// is `None` if the source's catalog does not advance past the log index `known` within a short wait.
    Definitions { link: u64, known: u64, mode: Mode },
    /// Requests the source's catalog history for the link with this id, to detect whether either cluster was reset to
    /// older data. The response is a [`Lineage`].
    Lineage(u64),
    /// Starts replicating a database to the sink. The response is an `Option<Outbound>` with the link in the reverse
    /// direction, if the source started that too.
    Link(LinkRequest),
    /// Creates, starts or drops the replica through which the source pulls from the sink. The response is its name.
    Opposite(ReverseReplicaStep),
    /// Asks the source to stop writing these plain tables, so that the sink can become their writer. The first field is
    /// the link's id. The response is empty.
    HandOver(u64, Vec<Suid>),
    /// Requests the hashes of a plain table's rows, starting at the row id `from`. The response is a
    /// [`RowHashes`](super::plain_rows::RowHashes).
    RowHashes { database: DatabaseId, table: String, from: i64 },
    /// Requests a batch of a plain table's rows, starting at the row id `from`. The response is a `Vec<u8>` with an
    /// encoded log entry, which contains no operations once no rows are left.
    Rows { database: DatabaseId, table: String, from: i64 },
    /// Reports the sink's feature level, so that the source stores no definitions that the sink cannot read. The
    /// response is empty.
    Level { cluster: u64, level: u32 },
    /// Requests the users and privileges for the sink with this cluster id. The response is a
    /// [`SourceAccess`](model::access::transfer::SourceAccess).
    Access(u64),
    /// Requests the views of this link's database whose owners may read everything. The response is a `BTreeSet<Suid>`.
    UnrestrictedViews(u64),
    /// Asks whether the named database has no [old objects](Catalog::is_old_object). The response is a `bool`.
    HasOnlyNewObjects(String),
    /// Claims a link for this copy of the sink. The response is the `CatalogPosition` of the link's owner.
    Claim(LinkClaim),
    /// Asks whether the sink with this cluster id and position is its only running copy. The response is empty.
    CheckSoleSink(u64, CatalogPosition),
    /// Requests [`Catalog::old_before_ms`] of the named database. The response is an `i64`, or 0A000 from 1.2.0.
    OldBefore(String),
}

/// A source's description of itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct SourceDescription {
    pub(super) cluster: u64,
    pub(super) databases: Vec<String>,
    /// An empty list, which the protocol has in this place.
    first_padding: Vec<()>,
    /// The replica names already in use at the source, in either direction. A new replica's default name avoids them.
    pub(super) replicas: Vec<String>,
    second_padding: Vec<()>,
}

/// Returns the error for a link whose `side`, the source or the sink, has not been upgraded to 1.2.0. It is not 0A000,
/// at which an older sink would try other requests.
pub(super) fn too_old_error(side: &str) -> Error {
    error!(ObjectNotInPrerequisiteState, "the {side} runs a version older than 1.2.0")
        .with_hint(format!("Upgrade all dnodes of the {side}. An interrupted link then resumes"))
}

/// Returns the definitions of a database for a sink that can store them.
fn describe_database(catalog: &Catalog, name: &str, sink: RemoteDatabase) -> Result<SourceDefinitions> {
    let database =
        catalog.database(name).ok_or_else(|| error!(InvalidCatalogName, "the source has no database \"{name}\""))?;
    let level = require_sink_level(catalog, sink.cluster)?;
    if database.options.level() > level {
        return Err(feature_level::upgrade_required(&format!("cannot store the PRECISION of \"{name}\"")));
    }
    check_relation_levels(level, database.relations.values().map(|relation| &**relation))?;
    Ok(SourceDefinitions::for_sink(catalog, database, sink))
}

/// Returns the feature level that the cluster `sink` has reported. Fails if it is too old for a link.
pub(super) fn require_sink_level(catalog: &Catalog, sink: u64) -> Result<u32> {
    let level = catalog.sink_levels.get(&sink).copied();
    level.filter(|level| *level >= feature_level::OLDEST_RUNNING).ok_or_else(|| too_old_error("sink"))
}

/// Fails if the sink of a link is too old.
pub(super) fn check_link_level(catalog: &Catalog, link: u64) -> Result<()> {
    let sink = catalog.replication.pairs[&subscribed_database(catalog, link)?.id].other;
    require_sink_level(catalog, sink.cluster).map(drop)
}

impl ReplicationService {
    /// Handles a request from a sink and returns the encoded response. `catalog` must be up to date.
    pub(super) async fn handle_partner_request(&self, catalog: &Catalog, request: PartnerRequest) -> Result<Bytes> {
        let sink_and_database = |catalog: &Catalog, link| {
            let database = Arc::clone(subscribed_database(catalog, link)?);
            Ok::<_, Error>((catalog.replication.pairs[&database.id].other, database))
        };

        Ok(match request {
            PartnerRequest::Greet { users: true } => return Err(too_old_error("sink")),
            PartnerRequest::Greet { users: false } => encode(&SourceDescription {
                cluster: catalog.cluster_id,
                databases: catalog.databases.keys().cloned().collect(),
                replicas: replica_names(catalog),
                ..SourceDescription::default()
            }),
            PartnerRequest::Describe(name, sink) => encode(&describe_database(catalog, &name, sink)?),
            PartnerRequest::Definitions { link, known, mode } => {
                check_link_level(catalog, link)?;
                let has_changed = self.source.await_schema_change(link, known, mode).await?.is_some();
                let catalog = self.context.catalog();
                let (sink, database) = sink_and_database(&catalog, link)?;
                encode(&has_changed.then(|| SourceDefinitions::for_sink(&catalog, &database, sink)))
            }
            PartnerRequest::HasOnlyNewObjects(name) => {
                encode(&catalog.database(&name).is_none_or(|database| catalog.old_before_ms(database.id) == 0))
            }
            PartnerRequest::OldBefore(name) => {
                encode(&catalog.database(&name).map_or(0, |database| catalog.old_before_ms(database.id)))
            }
            PartnerRequest::Access(sink) => encode(&access::export(catalog, sink)),
            PartnerRequest::UnrestrictedViews(link) => {
                encode(&access::unrestricted_views(catalog, &sink_and_database(catalog, link)?.1))
            }
            PartnerRequest::Lineage(link) => {
                let (sink, database) = sink_and_database(catalog, link)?;
                encode(&Lineage::for_sink(catalog, database.id, sink))
            }
            PartnerRequest::Level { cluster, level } => {
                if catalog.sink_levels.get(&cluster) != Some(&level) {
                    self.changes.define(PartnerChange::SinkLevel(cluster, level).into()).await?;
                }
                encode(&())
            }
            PartnerRequest::Claim(claim) => encode(&self.links.owners.forward_claim(claim).await?),
            PartnerRequest::CheckSoleSink(cluster, position) => {
                encode(&self.links.owners.check_sole_sink(cluster, position).await?)
            }
            PartnerRequest::Link(request) => encode(&self.accept_link(catalog, request).await?),
            PartnerRequest::Opposite(step) => encode(&self.handle_reverse_step(catalog, step).await?),
            PartnerRequest::HandOver(link, tables) => encode(
                &PlainTableOwnership::new(&self.links, sink_and_database(catalog, link)?.1.id)
                    .hand_over(&tables)
                    .await?,
            ),
            PartnerRequest::RowHashes { database, table, from } => {
                encode(&PlainTableReader::by_name(&self.links, database, &table)?.read_hashes(from).await?)
            }
            PartnerRequest::Rows { database, table, from } => {
                encode(&PlainTableReader::by_name(&self.links, database, &table)?.read_page(from).await?)
            }
        })
    }
}
