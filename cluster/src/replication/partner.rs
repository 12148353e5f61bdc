//! The requests between two clusters that were added with [`feature_level::PARTNERS`], and their handling at the
//! source.
//!
//! An older source rejects them with 0A000. The sink then falls back to the older request, or reports that the source
//! must be upgraded.

use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use model::access::transfer::SourceAccess;
use model::chunk::ChunkSummary;
use model::replication::partner::{CatalogPosition, PartnerChange, UserRecord};
use model::replication::{Mode, RemoteDatabase};
use model::scan::ScanRequest;
use model::{Catalog, ColumnId, DatabaseId, Error, Result, Suid, error, feature_level};
use serde::{Deserialize, Serialize};

use super::ReplicationService;
use super::commands::replica_names;
use super::link_setup::{LinkRequest, ReverseReplicaStep};
use super::plain_rows::PlainTableReader;
use super::protocol::SourceIdentity;
use super::source::subscribed_database;
use super::takeover::PlainTableOwnership;
use crate::catalog::relation_edit::check_relation_levels;
use crate::catalog::replication::definitions::SourceDefinitions;
use crate::catalog::replication::lineage::Lineage;
use crate::catalog::replication::{access, users};
use crate::codec::encode;
use crate::peers::recovery::LinkClaim;

/// A request from a sink to its source. Each variant documents the type of its response. All ids are those of the
/// source.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum PartnerRequest {
    /// Requests the source's cluster id, its databases and, if `users` is set, its users. The response is a
    /// [`SourceDescription`].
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
    /// Requests the users and privileges for the sink with this cluster id. The response is a [`SourceAccess`].
    Access(u64),
    /// Requests the views of this link's database whose owners may read everything. The response is a `BTreeSet<Suid>`.
    UnrestrictedViews(u64),
    /// Asks whether the named database has `defaults = 2`. The response is a `bool`.
    SafeDefaults(String),
    /// Claims a link for this copy of the sink. The response is the `CatalogPosition` of the link's owner.
    Claim(LinkClaim),
    /// Asks whether the sink with this cluster id and position is its only running copy. The response is empty.
    CheckSoleSink(u64, CatalogPosition),
}

/// A source's description of itself: its identity, databases, replicas and users.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SourceDescription {
    /// The source's cluster id and database names. An older source also sends its users here, instead of in `users`.
    pub(super) hello: SourceIdentity,
    /// The replica names already in use at the source, in either direction. A new replica's default name avoids them.
    pub(super) replicas: Vec<String>,
    pub(super) users: Vec<UserRecord>,
    /// The privileges of `users`, which the sink has fetched with [`PartnerRequest::Access`].
    #[serde(skip)]
    pub(super) access: Option<SourceAccess>,
}

impl SourceDescription {
    fn from_catalog(catalog: &Catalog, with_users: bool) -> Self {
        let states = if with_users { users::unrestricted_user_states(catalog) } else { Vec::new() };
        let databases = catalog.databases.keys().cloned().collect();
        Self {
            hello: SourceIdentity { cluster: catalog.cluster_id, databases, users: Vec::new() },
            replicas: replica_names(catalog),
            access: None,
            users: states.iter().map(|state| users::user_record(catalog, &state.name)).collect(),
        }
    }
}

/// Returns the 0A000 error for an operation that needs a newer version in both clusters. `what` describes the
/// operation.
pub(super) fn upgrade_required_error(what: &str) -> Error {
    error!(FeatureNotSupported, "one of the two clusters runs an older version, which cannot {what}")
        .with_hint("Upgrade the older dnodes first. SHOW VERSIONS lists them")
}

impl ReplicationService {
    /// Rejects a new link to a sink that could not store the definitions or the rows of the database `name`.
    pub(super) async fn check_sink_level(&self, catalog: &Catalog, name: &str, sink: RemoteDatabase) -> Result<()> {
        // A standby records no levels.
        let Some(database) = catalog.database(name).filter(|_| !catalog.is_standby()) else { return Ok(()) };
        let level = catalog.sink_levels.get(&sink.cluster).copied().unwrap_or(feature_level::TABLE_PROPERTIES - 1);
        check_relation_levels(level, database.relations.values().map(|relation| &**relation))?;

        if level >= feature_level::RELEASE_1_1 || catalog.level < feature_level::RELEASE_1_1 {
            return Ok(());
        }
        for table in database.relations.values() {
            if table.hypertable().is_none() {
                continue;
            }
            let vgroup = catalog.vgroup_of(database, table.series()).id;
            let batches: Vec<_> =
                self.router.scan(vgroup, ScanRequest::Chunks(table.suid, ColumnId::KEY)).await?.try_collect().await?;
            if ChunkSummary::decode(&batches).iter().any(|chunk| chunk.number > 0) {
                return Err(feature_level::upgrade_required(&format!("cannot store the chunks of \"{}\"", table.name)));
            }
        }
        Ok(())
    }

    /// Handles a request from a sink and returns the encoded response. `catalog` must be up to date.
    pub(super) async fn handle_partner_request(&self, catalog: &Catalog, request: PartnerRequest) -> Result<Bytes> {
        if catalog.level < feature_level::PARTNERS {
            return Err(upgrade_required_error("handle this request"));
        }

        let sink_and_database = |catalog: &Catalog, link| {
            let database = Arc::clone(subscribed_database(catalog, link)?);
            Ok::<_, Error>((catalog.replication.pairs[&database.id].other, database))
        };

        Ok(match request {
            PartnerRequest::Greet { users } => {
                if users {
                    crate::catalog::passwords::check_export(catalog, false)?;
                }
                encode(&SourceDescription::from_catalog(catalog, users))
            }
            PartnerRequest::Describe(name, sink) => match catalog.database(&name) {
                Some(database) => {
                    self.check_sink_level(catalog, &name, sink).await?;
                    encode(&SourceDefinitions::for_sink(catalog, database, sink))
                }
                None => return Err(error!(InvalidCatalogName, "the source has no database \"{name}\"")),
            },
            PartnerRequest::Definitions { link, known, mode } => {
                let has_changed = self.source.await_schema_change(link, known, mode).await?.is_some();
                let catalog = self.context.catalog();
                let (sink, database) = sink_and_database(&catalog, link)?;
                encode(&has_changed.then(|| SourceDefinitions::for_sink(&catalog, &database, sink)))
            }
            PartnerRequest::SafeDefaults(name) => encode(&catalog.database_has_safe_defaults(&name)),
            PartnerRequest::Access(sink) => encode(&access::export(catalog, sink)),
            PartnerRequest::UnrestrictedViews(link) => {
                encode(&access::unrestricted_views(catalog, &sink_and_database(catalog, link)?.1))
            }
            PartnerRequest::Lineage(link) => {
                let (sink, database) = sink_and_database(catalog, link)?;
                encode(&Lineage::for_sink(catalog, database.id, sink))
            }
            PartnerRequest::Level { cluster, level } => {
                let is_new = catalog.sink_levels.get(&cluster) != Some(&level);
                if is_new && catalog.level >= feature_level::TABLE_PROPERTIES && !catalog.is_standby() {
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
