//! Begins the links of a database. A rehearsal refuses what cannot work; then the source changes its catalog, and then the sink.
//!
//! Both directions begin in one step where both are wanted, so that no change falls between them. If a link existed before, both
//! directions *restart*: each side sends all its rows again, and so gets back what it alone has deleted in between.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::catalog::Database;
use model::partner::{Beginning, Ownership, PartnerChange, Role, Transfer};
use model::replication::{Alteration, Joined, Other, Outbound, Replica, ReplicationChange, Url};
use model::{Catalog, DatabaseId, Result, error};
use serde::{Deserialize, Serialize};

use super::contents::Contents;
use super::orders::{free_name, is_wanted, unnamed};
use super::partner::{PartnerQuestion, needs_upgrade};
use super::talk::{Question, Talk};
use crate::catalog::pairs::definitions::{Definitions, SharedTable};
use crate::catalog::pairs::join::{self, Schema, conflict, differences};
use crate::catalog::pairs::{ended, merge, no_replica};
use crate::node::Node;

/// A sink's request for a link.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct LinkRequest {
    source: Other,
    sink: Other,
    outbound: Outbound,
    /// The name of the source's replica that is to take the database back, if the two were created together.
    opposite: Option<String>,
    restarts: bool,
    source_loss: bool,
    sink_loss: bool,
}

/// One step of creating the replica of the opposite direction.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum OppositeStep {
    /// Creates it stopped, as the opposite of the sink's replica of this `name`. It gets none of the names that are `in_use` there.
    Create { replica: Replica, name: String, in_use: Vec<String> },
    /// Starts the one of this name.
    Start(String),
    /// Drops it, since the statement has failed.
    Drop(String),
}

/// The result of a rehearsal.
pub(super) struct Rehearsal {
    pub(super) schema: Schema,
    /// None if either cluster runs an older version.
    history: Option<History>,
}

/// The past of two databases, as far as it concerns a new link.
#[derive(Default)]
struct History {
    restarts: bool,
    own_loss: bool,
    partner_loss: bool,
    /// The plain tables that the sink gives up.
    transfers: Vec<Transfer>,
}

/// Names the first link between two databases. Two clusters that begin it at the same time thereby begin the same one.
fn first_link(source: Other, sink: Other) -> u64 {
    let parts = [source.cluster, source.database.0.into(), sink.cluster, sink.database.0.into()];
    parts.into_iter().fold(0_u64, |link, part| (link ^ part).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29))
}

/// Returns a copy of the catalog in which a database has an inbound link named 0, and the changes that this would join.
fn try_link(catalog: &Catalog, own: &Database, schema: &Schema) -> Result<(Catalog, Vec<Joined>)> {
    let name = &own.name;
    if own.options.precision != schema.database.options.precision {
        return Err(error!(DatatypeMismatch, "database \"{name}\" has another PRECISION at the source")
            .with_hint("Drop it here: the replica creates it as it is there"));
    }
    let (mut trial, replica) = (catalog.clone(), String::new());
    trial.replication.replicas.insert(replica.clone(), unnamed(Url(String::new()), schema.cluster));
    let link = ReplicationChange::Link(own.id, schema.other(), 0, replica);
    let (trial, _) = crate::catalog::apply(&trial, &link.into(), 0)?;
    let (drops, joined) = differences(own, &BTreeMap::new(), schema);
    if let Some((table, _)) = drops.first() {
        return Err(error!(
            ObjectNotInPrerequisiteState,
            "the source has taken \"{table}\" of database \"{name}\" from here, and dropped it"
        )
        .with_hint("Drop it here too; or remove the database from the replica there, and add it again"));
    }
    Ok((trial, joined))
}

/// Rehearses a link of which either side runs an older version. That cannot replace a plain table which exists already.
fn rehearse_older(catalog: &Catalog, own: &Database, schema: &Schema) -> Result<()> {
    let (mut trial, joined) = try_link(catalog, own, schema)?;
    let is_former_copy = |own: &&Arc<model::schema::Relation>| {
        !own.is_time_series() && schema.twins.get(&own.suid).is_some_and(|twin| !twin.copy)
    };
    if let Some(table) = own.relations.values().find(is_former_copy) {
        return Err(needs_upgrade(&format!("replicate plain table \"{}\" again", table.name)));
    }
    joined.iter().try_for_each(|joined| join::apply(&mut trial, 0, 0, joined, 0))
}

impl Node {
    /// Refuses a database of the source that cannot be joined with the one of its name here.
    pub(super) async fn rehearse(self: &Arc<Self>, talk: &Talk, name: &str) -> Result<Rehearsal> {
        let before = self.catalog();
        let database = before.database(name).map(|own| own.id).unwrap_or_default();
        let sink = Other { cluster: before.cluster_id, database };
        let described: Option<Definitions> =
            self.ask_partner(talk, PartnerQuestion::Describe(name.to_owned(), sink)).await?;
        let Some(mut definitions) = described else {
            let schema: Schema = talk.ask(Question::Describe(name.to_owned(), sink)).await?;
            before.database(name).map_or(Ok(()), |own| rehearse_older(&before, own, &schema))?;
            return Ok(Rehearsal { schema, history: None });
        };
        let catalog = self.plane().refresh().await?;
        let Some(own) = catalog.database(name) else {
            return Ok(Rehearsal { schema: definitions.schema, history: Some(History::default()) });
        };
        let (source, lineage) = (definitions.schema.other(), &definitions.lineage);
        let (own_loss, partner_loss) =
            (lineage.sink_has_lost(&catalog), lineage.source_has_lost(&before, own.id, source));
        if own_loss || partner_loss {
            definitions.schema.twins.clear();
        }
        let (mut trial, joined) = try_link(&catalog, own, &definitions.schema)?;
        for step in definitions.steps(own, &BTreeMap::new(), joined) {
            merge::apply(&mut trial, 0, &step, 0)?.into_iter().next().map_or(Ok(()), Err)?;
        }
        let mut transfers = Vec::new();
        for table in definitions.shared_tables(&trial, own.id) {
            transfers.extend(self.yield_table(talk, source, trial.ownership(own.id, table.own.suid), &table).await?);
        }
        let has_taken = catalog.partner(own.id).is_some_and(|partner| partner.other == source && partner.has_taken);
        let restarts = has_taken || definitions.has_given || own_loss || partner_loss;
        Ok(Rehearsal {
            schema: definitions.schema,
            history: Some(History { restarts, own_loss, partner_loss, transfers }),
        })
    }

    /// Gives up a plain table that both clusters write, or refuses the link if rows would be lost by that.
    async fn yield_table(
        self: &Arc<Self>,
        talk: &Talk,
        source: Other,
        from: Ownership,
        table: &SharedTable<'_>,
    ) -> Result<Option<Transfer>> {
        let (name, suid, theirs) = (&table.own.name, table.own.suid, table.record);
        if from.role == Role::Original && matches!(theirs.role, Role::Unchecked | Role::Diverged) {
            return Err(conflict(name, "the source has rows in it that the original here lacks")
                .with_hint("At the source, save them with CREATE TABLE … AS and TRUNCATE the table"));
        }
        if from.role != Role::Original || theirs.writer != source.cluster {
            return Ok(None);
        }
        let contents = Contents::of(self, suid)?;
        // An empty table is one that the operator has given up, as the refusal advises.
        let is_empty = contents.checksum().await? == 0;
        let theirs = Ownership { inherited: theirs.inherited.filter(|_| !is_empty), ..theirs };
        if !contents.is_replaceable(talk, source.database, theirs.inherited).await? {
            return Err(conflict(name, "a plain table is written in one cluster only, and this one has rows that the source lacks, or deletes").with_hint(
                "To keep this cluster's table, start the opposite direction first. To take the source's, save the rows here with \
                 CREATE TABLE … AS and TRUNCATE the table",
            ));
        }
        // Clients may write until the link begins, so it is compared again then.
        let to = Ownership { term: from.term.max(theirs.term) + 1, role: Role::Unchecked, dispute: None, ..theirs };
        Ok(Some(Transfer { suid, from, to }))
    }

    /// Begins the link by which a replica takes a database. Returns it, and what the user should know.
    pub(super) async fn begin_link(
        self: &Arc<Self>,
        talk: &Talk,
        (name, replica): (&str, &Replica),
        own: &Database,
        rehearsal: Rehearsal,
    ) -> Result<(u64, Option<String>)> {
        let (catalog, source) = (self.catalog(), rehearsal.schema.other());
        let sink = Other { cluster: catalog.cluster_id, database: own.id };
        let is_first = rehearsal.history.as_ref().is_some_and(|history| !history.restarts);
        let link = if is_first { first_link(source, sink) } else { self.world.randomness.id() };
        let outbound = describe(link, name, replica);
        let Some(History { restarts, own_loss, partner_loss, transfers }) = rehearsal.history else {
            talk.ask::<()>(Question::Subscribe { source, sink, outbound }).await?;
            self.change_pairs(ReplicationChange::Link(own.id, source, link, name.to_owned())).await?;
            return Ok((link, None));
        };
        if restarts && catalog.outbound(own.id).is_some() {
            // Deletes that are still on their way would be undone. If the link does not work, they are.
            self.has_subscriber_caught_up(own).await;
        }
        let opposite = catalog.partners.opposites.get(name).cloned();
        let request =
            LinkRequest { source, sink, outbound, opposite, restarts, source_loss: partner_loss, sink_loss: own_loss };
        let answer = self.ask_partner::<Option<Outbound>>(talk, PartnerQuestion::Link(request)).await?;
        let outbound = answer.ok_or_else(|| needs_upgrade("begin this link"))?;
        let fate = match outbound {
            Some(_) => "rows that only one side has deleted since then come back",
            None => {
                "rows that the source has deleted since then stay here. The two are compared after the copy, and SHOW REPLICAS says if they differ"
            }
        };
        let inbound = Some((link, name.to_owned()));
        let beginning = Beginning {
            database: own.id,
            other: source,
            inbound,
            needs_check: restarts && outbound.is_none(),
            outbound,
            restarts: false,
            own_loss,
            partner_loss,
            transfers,
        };
        self.begin_links(beginning).await?;
        Ok((link, restarts.then(|| format!("database \"{}\" was replicated before: {fate}", own.name))))
    }

    /// Begins a link as its source, and the opposite one if a replica here wants it. Returns that one.
    pub(super) async fn accept_link(
        self: &Arc<Self>,
        catalog: &Catalog,
        request: LinkRequest,
    ) -> Result<Option<Outbound>> {
        let LinkRequest { source, sink, outbound, opposite, restarts, source_loss, sink_loss } = request;
        let database = catalog
            .database_by_id(source.database)
            .filter(|_| source.cluster == catalog.cluster_id)
            .ok_or_else(ended)?;
        let wants = |name: &String, replica: &Replica| match catalog.inbound(database.id) {
            Some(inbound) => restarts && inbound.replica == *name,
            None if opposite.as_ref() == Some(name) => true,
            None => !replica.stopped && replica.new_databases_s > 0 && is_wanted(replica, &database.name),
        };
        let mut replicas = catalog.replication.replicas.iter();
        let back = replicas.find(|(name, replica)| replica.cluster == sink.cluster && wants(name, replica)).map(
            |(name, replica)| {
                let has_taken = catalog.partner(database.id).is_some_and(|partner| partner.has_taken);
                describe(
                    if restarts || has_taken { self.world.randomness.id() } else { first_link(sink, source) },
                    name,
                    replica,
                )
            },
        );
        if back.is_some() && catalog.outbound(database.id).is_some() {
            self.has_subscriber_caught_up(database).await;
        }
        self.begin_links(Beginning {
            database: database.id,
            other: sink,
            inbound: back.as_ref().map(|back| (back.link, back.replica.clone())),
            outbound: Some(outbound),
            restarts,
            own_loss: source_loss,
            partner_loss: sink_loss,
            needs_check: false,
            transfers: Vec::new(),
        })
        .await?;
        Ok(back)
    }

    /// Changes the catalog, and waits until the vgroups keep their changes for the new links.
    async fn begin_links(self: &Arc<Self>, beginning: Beginning) -> Result<()> {
        let id: DatabaseId = beginning.database;
        self.plane().define(PartnerChange::Begin(beginning).into()).await?;
        self.refresh_dnodes().await;
        let catalog = self.catalog();
        let vgroups = catalog.vgroups.values().filter(|vgroup| vgroup.database == id);
        // A vgroup without a leader takes no writes either, and begins its links when it has one.
        futures::future::join_all(vgroups.map(|vgroup| self.ask_head(vgroup))).await;
        Ok(())
    }

    /// Has the source create the replica of the opposite direction, which reaches this cluster by `url`. Returns its name.
    pub(super) async fn create_opposite(
        self: &Arc<Self>,
        talk: &Talk,
        (name, own): (&str, &Replica),
        url: &Url,
        named: bool,
    ) -> Result<String> {
        let catalog = self.catalog();
        let mut replica = Replica { url: url.clone(), cluster: catalog.cluster_id, stopped: true, ..own.clone() };
        (replica.source, replica.sink) = (self.sources()?.hosts(url)?, own.source.clone());
        replica.unwanted.extend(catalog.databases.keys().filter(|_| named).cloned());
        let in_use = catalog.replication.replicas.keys().cloned().collect();
        let opposite = self.ask_opposite(talk, OppositeStep::Create { replica, name: name.to_owned(), in_use }).await?;
        self.plane().define(PartnerChange::Opposite(name.to_owned(), opposite.clone()).into()).await?;
        Ok(opposite)
    }

    pub(super) async fn ask_opposite(&self, talk: &Talk, step: OppositeStep) -> Result<String> {
        self.ask_partner(talk, PartnerQuestion::Opposite(step))
            .await?
            .ok_or_else(|| needs_upgrade("start both directions at once"))
    }

    /// Takes such a step, as the source.
    pub(super) async fn change_opposite(self: &Arc<Self>, catalog: &Catalog, step: OppositeStep) -> Result<String> {
        match step {
            OppositeStep::Create { replica, name: opposite, in_use } => {
                let reached = async { self.greet(&self.talk(&replica.url).await?, &replica).await };
                reached.await.map_err(|error| error.with_detail("The opposite direction cannot start."))?;
                let name = free_name(catalog, &in_use);
                self.change_pairs(ReplicationChange::Create(name.clone(), replica)).await?;
                self.plane().define(PartnerChange::Opposite(name.clone(), opposite).into()).await?;
                Ok(name)
            }
            OppositeStep::Start(name) => self
                .change_pairs(ReplicationChange::Alter(name.clone(), Alteration::Stopped(false)))
                .await
                .map(|_| name),
            OppositeStep::Drop(name) => {
                let replica = catalog.replication.replicas.get(&name).ok_or_else(|| no_replica(&name))?;
                self.drop_replica(&name, replica, true).await?;
                Ok(name)
            }
        }
    }
}

/// Describes a link of a replica as its source is to list it.
fn describe(link: u64, name: &str, replica: &Replica) -> Outbound {
    Outbound {
        link,
        replica: name.to_owned(),
        source: replica.source.clone(),
        sink: replica.sink.clone(),
        mode: replica.mode,
    }
}
