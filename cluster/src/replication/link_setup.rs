//! Starts the replication links of a database. A dry run first rejects a link that cannot work. The source then updates
//! its catalog, followed by the sink.
//!
//! If both directions are wanted, they start in one step, so that no change is missed between them. If a link existed
//! before, both directions *restart*. Each side then sends all its rows again, and so gets back the rows that only it
//! deleted in the meantime.

use std::collections::BTreeMap;

use model::catalog::Database;
use model::replication::partner::{LinkStart, Ownership, OwnershipTransfer, PartnerChange, TableRole};
use model::replication::{Alteration, Outbound, RemoteDatabase, Replica, ReplicationChange, SourceSchemaChange, Url};
use model::{Catalog, DatabaseId, Result, error};
use serde::{Deserialize, Serialize};

use super::ReplicationService;
use super::commands::{default_replica, should_replicate, unused_replica_name};
use super::partner::PartnerRequest;
use super::plain_rows::PlainTableReader;
use super::protocol::SourceClient;
use crate::catalog::relation_edit::check_relation_levels;
use crate::catalog::replication::definitions::{SharedTable, SourceDefinitions};
use crate::catalog::replication::schema_mapping::{SourceSchema, conflict_error, diff_schemas};
use crate::catalog::replication::{link_ended_error, merge, unknown_replica_error};

/// A sink's request to start a replication link.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct LinkRequest {
    source: RemoteDatabase,
    sink: RemoteDatabase,
    outbound: Outbound,
    /// The name of the replica through which the source pulls from the sink, if one CREATE REPLICA set up both
    /// directions.
    opposite: Option<String>,
    restarts: bool,
    source_loss: bool,
    sink_loss: bool,
}

/// A sink's request that its source create, start or drop replication in the reverse direction, so that one CREATE
/// REPLICA can set up both directions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum ReverseReplicaStep {
    /// Creates a stopped REPLICA object at the source, for replication in the reverse direction. `name` is the name of
    /// the sink's REPLICA object for the forward direction. The source names the new object, and avoids the names in
    /// `in_use`, which the sink already has.
    Create { replica: Replica, name: String, in_use: Vec<String> },
    /// Starts the replica with this name.
    Start(String),
    /// Drops the reverse replica with this name, to clean up after a failed CREATE REPLICA.
    Drop(String),
}

/// The result of the dry run for a new replication link.
pub(super) struct LinkDryRun {
    pub(super) schema: SourceSchema,
    /// Whether the two databases were replicated before, and what must be resolved as a result.
    history: LinkHistory,
}

/// The earlier replication history of two databases, as far as it affects a new link.
#[derive(Default)]
struct LinkHistory {
    restarts: bool,
    own_loss: bool,
    partner_loss: bool,
    /// The plain tables that both clusters have been writing, and that become read-only at the sink when the link
    /// starts.
    transfers: Vec<OwnershipTransfer>,
}

/// Derives the id of the first link between two databases. If both clusters start the link at the same time, they get
/// the same id.
fn first_link_id(source: RemoteDatabase, sink: RemoteDatabase) -> u64 {
    let parts = [source.cluster, source.database.0.into(), sink.cluster, sink.database.0.into()];
    parts.into_iter().fold(0_u64, |link, part| (link ^ part).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29))
}

/// Tries out replication into the database `local` without changing anything. Returns a copy of the catalog with a
/// placeholder link (id 0), and the schema changes that the link would bring from the source.
fn simulate_link(
    catalog: &Catalog,
    local: &Database,
    schema: &SourceSchema,
) -> Result<(Catalog, Vec<SourceSchemaChange>)> {
    let name = &local.name;
    if local.options.precision != schema.database.options.precision {
        return Err(error!(DatatypeMismatch, "database \"{name}\" has a different PRECISION at the source")
            .with_hint("Drop the database here. The replica then creates it with the source's options"));
    }
    let mut trial = catalog.clone();
    let replica = String::new();
    trial.replication.replicas.insert(replica.clone(), default_replica(Url(String::new()), schema.cluster));
    let link = ReplicationChange::Link(local.id, schema.remote_database(), 0, replica);
    let (trial, _) = crate::catalog::apply(&trial, &link.into(), 0)?;
    let (drops, merges) = diff_schemas(local, &BTreeMap::new(), schema);
    if let Some((table, _)) = drops.first() {
        return Err(error!(
            ObjectNotInPrerequisiteState,
            "table \"{table}\" of database \"{name}\" still exists here, but the source cluster dropped its copy"
        )
        .with_hint("Drop it here too, or remove the database from the source's replica and add it again"));
    }
    Ok((trial, merges))
}

impl ReplicationService {
    /// Performs a dry run of replicating the source's database `name`. Fails if it cannot be merged with the local
    /// database of that name.
    pub(super) async fn dry_run_link(&self, client: &SourceClient, name: &str) -> Result<LinkDryRun> {
        let before = self.context.catalog();
        let database = before.database(name).map(|local| local.id).unwrap_or_default();
        let sink = RemoteDatabase { cluster: before.cluster_id, database };
        self.partner.report_level(client).await?;

        let mut definitions: SourceDefinitions =
            client.send_partner_request(PartnerRequest::Describe(name.to_owned(), sink)).await?;
        check_relation_levels(
            before.level,
            definitions.schema.database.relations.values().map(|relation| &**relation),
        )?;

        // Without a local database there is nothing to merge. It will be created from the source's definitions.
        let catalog = self.router.refresh().await?;
        let Some(local) = catalog.database(name) else {
            return Ok(LinkDryRun { schema: definitions.schema, history: LinkHistory::default() });
        };

        // A cluster whose data directory was rolled back reuses relation ids, so the old mappings no longer hold.
        let source = definitions.schema.remote_database();
        let lineage = &definitions.lineage;
        let own_loss = lineage.sink_has_lost(&catalog);
        let partner_loss = lineage.source_has_lost(&before, local.id, source);
        if own_loss || partner_loss {
            definitions.schema.mappings.clear();
        }

        // Merge the definitions into a copy of the catalog, and fail on the first conflict.
        let (mut trial, merges) = simulate_link(&catalog, local, &definitions.schema)?;
        for step in definitions.split_into_batches(local, &BTreeMap::new(), merges) {
            merge::apply(&mut trial, 0, &step, 0)?.into_iter().next().map_or(Ok(()), Err)?;
        }

        let mut transfers = Vec::new();
        for table in definitions.shared_tables(&trial, local.id) {
            transfers.extend(
                self.plan_table_handover(client, source, trial.ownership(local.id, table.local.suid), &table).await?,
            );
        }

        let had_inbound =
            catalog.partner(local.id).is_some_and(|partner| partner.other == source && partner.had_inbound);
        let restarts = had_inbound || definitions.has_replicated || own_loss || partner_loss;
        Ok(LinkDryRun {
            schema: definitions.schema,
            history: LinkHistory { restarts, own_loss, partner_loss, transfers },
        })
    }

    /// Plans to make the source cluster the only writer of a plain table that both clusters have been writing. A
    /// replicated plain table can have only one writer.
    ///
    /// Returns `None` if no handover is needed. Fails if starting replication would lose changes to the table.
    async fn plan_table_handover(
        &self,
        client: &SourceClient,
        source: RemoteDatabase,
        from: Ownership,
        table: &SharedTable<'_>,
    ) -> Result<Option<OwnershipTransfer>> {
        let name = &table.local.name;
        let suid = table.local.suid;
        let source_record = table.record;

        if from.role == TableRole::Original && matches!(source_record.role, TableRole::Unchecked | TableRole::Diverged)
        {
            return Err(conflict_error(
                name,
                "the source's copy has rows that are missing from the original in this cluster",
            )
            .with_hint("At the source, save them with CREATE TABLE … AS and TRUNCATE the table"));
        }
        if from.role != TableRole::Original || source_record.writer != source.cluster {
            return Ok(None);
        }

        let reader = PlainTableReader::by_suid(&self.links, suid)?;
        // An empty table means that the operator has given it up, as the hint below advises.
        let is_empty = reader.checksum().await? == 0;
        let source_record = Ownership { inherited: source_record.inherited.filter(|_| !is_empty), ..source_record };
        if !reader.is_replaceable(client, source.database, source_record.inherited).await? {
            let why =
                "only one cluster can write a plain table, and this cluster has rows or deletes that the source lacks";
            return Err(conflict_error(name, why).with_hint(
                "To keep this cluster's table, start the opposite direction first. To take the source's, save the rows \
                 here with CREATE TABLE … AS and TRUNCATE the table",
            ));
        }

        // Clients may still write until the link starts, so the table is compared again then.
        let to = Ownership {
            term: from.term.max(source_record.term) + 1,
            role: TableRole::Unchecked,
            dispute: None,
            ..source_record
        };
        Ok(Some(OwnershipTransfer { suid, from, to }))
    }

    /// Records a new replication link into the database `local`, first at the source and then locally. Returns the
    /// link's id, and a notice for the client if the database was replicated before.
    pub(super) async fn start_link(
        &self,
        client: &SourceClient,
        (name, replica): (&str, &Replica),
        local: &Database,
        dry_run: LinkDryRun,
    ) -> Result<(u64, Option<String>)> {
        let catalog = self.context.catalog();
        let source = dry_run.schema.remote_database();
        let sink = RemoteDatabase { cluster: catalog.cluster_id, database: local.id };
        let LinkHistory { restarts, own_loss, partner_loss, transfers } = dry_run.history;
        let link = if restarts { self.context.world.randomness.id() } else { first_link_id(source, sink) };
        let outbound = outbound_record(link, name, replica);

        if restarts && catalog.outbound(local.id).is_some() {
            // Let pending deletes reach the partner first, because the restart would undo them. If the link is not
            // working, they are undone.
            self.links.has_subscriber_caught_up(local).await;
        }

        // The source answers with the link in the opposite direction, if it has started that too.
        let opposite = catalog.partners.reverse_replicas.get(name).cloned();
        let request =
            LinkRequest { source, sink, outbound, opposite, restarts, source_loss: partner_loss, sink_loss: own_loss };
        let outbound: Option<Outbound> = client.send_partner_request(PartnerRequest::Link(request)).await?;
        let consequence = match outbound {
            Some(_) => "rows that only one cluster has deleted since then will reappear",
            None => {
                "rows that the source has deleted since then stay here. The clusters are compared after \
                 the initial copy, and SHOW REPLICAS reports any difference"
            }
        };

        let inbound = Some((link, name.to_owned()));
        let start = LinkStart {
            database: local.id,
            other: source,
            inbound,
            needs_check: restarts && outbound.is_none(),
            outbound,
            restarts: false,
            own_loss,
            partner_loss,
            transfers,
        };
        self.record_new_links(start).await?;
        Ok((link, restarts.then(|| format!("database \"{}\" was replicated before: {consequence}", local.name))))
    }

    /// Handles a sink's request to start replicating a database from this cluster. If this cluster is configured to
    /// pull the same database from the sink, also starts that reverse link and returns it.
    pub(super) async fn accept_link(&self, catalog: &Catalog, request: LinkRequest) -> Result<Option<Outbound>> {
        let LinkRequest { source, sink, outbound, opposite, restarts, source_loss, sink_loss } = request;
        let database = catalog
            .database_by_id(source.database)
            .filter(|_| source.cluster == catalog.cluster_id)
            .ok_or_else(link_ended_error)?;

        // Look for a replica that pulls this database from the sink. If it already does, its link is replaced only when
        // the links restart.
        let pulls_back = |name: &String, replica: &Replica| match catalog.inbound(database.id) {
            Some(inbound) => restarts && inbound.replica == *name,
            None if opposite.as_ref() == Some(name) => true,
            None => !replica.stopped && replica.new_databases_s > 0 && should_replicate(replica, &database.name),
        };
        let mut replicas = catalog.replication.replicas.iter();
        let found = replicas.find(|(name, replica)| replica.cluster == sink.cluster && pulls_back(name, replica));
        let reverse = found.map(|(name, replica)| {
            let had_inbound = catalog.partner(database.id).is_some_and(|partner| partner.had_inbound);
            let link =
                if restarts || had_inbound { self.context.world.randomness.id() } else { first_link_id(sink, source) };
            outbound_record(link, name, replica)
        });

        if reverse.is_some() && catalog.outbound(database.id).is_some() {
            // Let pending deletes reach the partner first, because the restart would undo them.
            self.links.has_subscriber_caught_up(database).await;
        }

        self.record_new_links(LinkStart {
            database: database.id,
            other: sink,
            inbound: reverse.as_ref().map(|reverse| (reverse.link, reverse.replica.clone())),
            outbound: Some(outbound),
            restarts,
            own_loss: source_loss,
            partner_loss: sink_loss,
            needs_check: false,
            transfers: Vec::new(),
        })
        .await?;
        Ok(reverse)
    }

    /// Records new replication links in the catalog, and waits until the database's vgroups have started tracking
    /// changes for those links.
    async fn record_new_links(&self, start: LinkStart) -> Result<()> {
        let id: DatabaseId = start.database;
        self.changes.define(PartnerChange::Begin(start).into()).await?;
        self.links.refresh_dnodes().await;
        let catalog = self.context.catalog();
        let vgroups = catalog.vgroups.values().filter(|vgroup| vgroup.database == id);
        // Ignore errors. A vgroup without a leader accepts no writes, and starts its links once it has one.
        futures::future::join_all(vgroups.map(|vgroup| self.links.fetch_log_head(vgroup))).await;
        Ok(())
    }

    /// Asks the source cluster to set up replication in the reverse direction, pulling from this cluster at `url`.
    /// Returns the name that the source gave the new replica.
    pub(super) async fn create_reverse_replica(
        &self,
        client: &SourceClient,
        (name, forward): (&str, &Replica),
        url: &Url,
        is_named: bool,
    ) -> Result<String> {
        let catalog = self.context.catalog();
        let mut replica = Replica { url: url.clone(), cluster: catalog.cluster_id, stopped: true, ..forward.clone() };
        (replica.source, replica.sink) = (self.partner.source_connector()?.hosts(url)?, forward.source.clone());
        replica.excluded.extend(catalog.databases.keys().filter(|_| is_named).cloned());
        let in_use = catalog.replication.replicas.keys().cloned().collect();
        let opposite =
            client.request_reverse_step(ReverseReplicaStep::Create { replica, name: name.to_owned(), in_use }).await?;
        self.changes.define(PartnerChange::ReverseReplica(name.to_owned(), opposite.clone()).into()).await?;
        Ok(opposite)
    }

    /// Handles a sink's request to create, start or drop the REPLICA object through which this cluster pulls from that
    /// sink. Returns the object's name.
    pub(super) async fn handle_reverse_step(&self, catalog: &Catalog, step: ReverseReplicaStep) -> Result<String> {
        match step {
            ReverseReplicaStep::Create { replica, name: opposite, in_use } => {
                let probed = self.partner.check_source(&replica).await;
                probed.map_err(|error| error.with_detail("The source cannot connect back to the sink."))?;
                let name = unused_replica_name(catalog, &in_use);
                self.changes.change_replication(ReplicationChange::Create(name.clone(), replica)).await?;
                self.changes.define(PartnerChange::ReverseReplica(name.clone(), opposite).into()).await?;
                Ok(name)
            }
            ReverseReplicaStep::Start(name) => self
                .changes
                .change_replication(ReplicationChange::Alter(name.clone(), Alteration::Stopped(false)))
                .await
                .map(|_| name),
            ReverseReplicaStep::Drop(name) => {
                let replica = catalog.replication.replicas.get(&name).ok_or_else(|| unknown_replica_error(&name))?;
                self.drop_replica(&name, replica, true).await?;
                Ok(name)
            }
        }
    }
}

impl SourceClient {
    /// Asks the source to create, start or drop the replica for the opposite direction. Returns the name of that
    /// replica.
    pub(super) async fn request_reverse_step(&self, step: ReverseReplicaStep) -> Result<String> {
        self.send_partner_request(PartnerRequest::Opposite(step)).await
    }
}

/// Builds the catalog record in which a source cluster describes one outgoing replication link.
fn outbound_record(link: u64, name: &str, replica: &Replica) -> Outbound {
    Outbound {
        link,
        replica: name.to_owned(),
        source: replica.source.clone(),
        sink: replica.sink.clone(),
        mode: replica.mode,
    }
}
