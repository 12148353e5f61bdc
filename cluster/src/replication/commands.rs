//! Runs the replication statements, such as CREATE REPLICA, on the dnode that received them. A statement that cannot
//! succeed is rejected before anything is changed.

use std::sync::Arc;

use model::catalog::attributes::Attribute;
use model::catalog::{CatalogChange, Database};
use model::options::DatabaseOptions;
use model::replication::{Action, Alteration, Mode, Replica, ReplicationChange, ReplicationCommand, Url};
use model::{Catalog, DatabaseId, Error, Result, SqlState, error, fail};
use supervisor::UndoPoint;

use super::link_owners::is_refusal_of_copy;
use super::link_setup::ReverseReplicaStep;
use super::partner::{PartnerRequest, SourceDescription};
use super::protocol::{SourceClient, SourceRequest};
use super::takeover::PlainTableOwnership;
use super::{ReplicationService, format_error_line};
use crate::catalog::recovery::standby;
use crate::catalog::replication::schema_mapping::SourceSchema;
use crate::catalog::replication::{alter, copy_note, inbound_links, link_ended_error, unknown_replica_error};

/// The interval in seconds between checks for new databases, if CREATE REPLICA lists none.
const DISCOVERY_INTERVAL_S: u32 = 1_800;

/// The databases in which each cluster keeps its own monitoring data. They are replicated only if a statement names
/// them.
const LOCAL_DATABASES: [&str; 2] = ["audit", "log"];

/// Returns whether a database found at the source cluster should be replicated automatically. False for the databases
/// that `replica` excludes, and for [`LOCAL_DATABASES`].
pub(super) fn should_replicate(replica: &Replica, database: &str) -> bool {
    !replica.excluded.contains(database) && !LOCAL_DATABASES.contains(&database)
}

/// Returns the databases of a replica that are in `names`, or all of them if `names` is empty, each with the id of its
/// link.
fn select_links(catalog: &Catalog, replica: &str, names: &[String]) -> Vec<(Arc<Database>, u64)> {
    let links = inbound_links(catalog, replica)
        .filter_map(|(id, inbound)| Some((Arc::clone(catalog.database_by_id(id)?), inbound.link)));
    links.filter(|(database, _)| names.is_empty() || names.contains(&database.name)).collect()
}

/// Returns the names of this cluster's REPLICA objects, and of those through which other clusters pull from it.
pub(super) fn replica_names(catalog: &Catalog) -> Vec<String> {
    let subscribers = catalog.replication.pairs.values().filter_map(|paired| Some(&paired.outbound.as_ref()?.replica));
    catalog.replication.replicas.keys().chain(subscribers).cloned().collect()
}

/// Chooses a name for a CREATE REPLICA that gives none: the first of "a" to "z", then "r27" and so on, that neither
/// cluster uses. `in_use` holds the partner cluster's names.
pub(super) fn unused_replica_name(catalog: &Catalog, in_use: &[String]) -> String {
    let local_names = replica_names(catalog);
    let mut candidates = ('a'..='z').map(String::from).chain((27..).map(|number: u32| format!("r{number}")));
    candidates.find(|name| !local_names.contains(name) && !in_use.contains(name)).unwrap_or_default()
}

/// Returns the 42704 error for an unknown replica name. If another cluster replicates from this one under that name,
/// the hint says to run the statement there.
fn unknown_replica(catalog: &Catalog, name: &str) -> Error {
    let mut subscribers = catalog.replication.pairs.values().filter_map(|paired| paired.outbound.as_ref());
    match subscribers.find(|outbound| outbound.replica == name) {
        Some(outbound) => unknown_replica_error(name)
            .with_hint(format!("The replica belongs to the sink {}: run the statement there", outbound.sink)),
        None => unknown_replica_error(name),
    }
}

/// Returns a REPLICA object, as CREATE REPLICA defines it, with default options. `url` and `cluster` identify its
/// source.
pub(super) fn default_replica(url: Url, cluster: u64) -> Replica {
    Replica {
        url,
        source: Default::default(),
        sink: Default::default(),
        cluster,
        mode: Mode::Async,
        users: false,
        new_databases_s: 0,
        excluded: Default::default(),
        stopped: false,
        note: None,
    }
}

impl ReplicationService {
    /// Executes a replication statement, and returns the notices for the client.
    pub(crate) async fn execute_replication_command(&self, command: ReplicationCommand) -> Result<Vec<String>> {
        self.check_can_replicate()?;
        let catalog = self.router.refresh().await?;
        match command {
            ReplicationCommand::Create { name, url, databases, options } => {
                let notice = self.password_notice(Some(&url), &options);
                Ok(self.create_replica(name, url, databases, &options).await?.into_iter().chain(notice).collect())
            }
            ReplicationCommand::TakeOver { databases, force } => {
                self.links.take_over_tables(&catalog, &databases, force).await
            }
            ReplicationCommand::DropSubscriber(name) => {
                let database = catalog.database(&name);
                let database =
                    database.ok_or_else(|| error!(InvalidCatalogName, "database \"{name}\" does not exist"))?;
                let Some(outbound) = catalog.outbound(database.id) else {
                    fail!(UndefinedObject, "database \"{name}\" has no subscriber")
                };
                self.changes.change_replication(ReplicationChange::Unlink(outbound.link)).await.map(|_| Vec::new())
            }
            ReplicationCommand::Change(name, action) => {
                let is_selected = |replica_name: &String| name.as_ref().is_none_or(|name| name == replica_name);
                let replicas: Vec<_> =
                    catalog.replication.replicas.iter().filter(|(replica_name, _)| is_selected(replica_name)).collect();
                if let Some(name) = name.as_ref().filter(|_| replicas.is_empty()) {
                    return Err(unknown_replica(&catalog, name));
                }

                // Check all databases before the first replica is changed.
                if let Action::Remove(names) | Action::Stop { databases: Some(names), .. } = &action {
                    let is_linked = |name| {
                        replicas.iter().any(|(replica_name, _)| {
                            !select_links(&catalog, replica_name, std::slice::from_ref(name)).is_empty()
                        })
                    };
                    if let Some(missing) = names.iter().find(|name| !is_linked(name)) {
                        return Err(error!(UndefinedObject, "database \"{missing}\" is not part of this replica")
                            .with_hint("SHOW REPLICAS lists the databases of each replica"));
                    }
                }

                let mut notes = Vec::new();
                for (name, replica) in replicas {
                    notes.extend(self.change_replica(name, replica, &action).await?);
                }
                Ok(notes)
            }
        }
    }

    /// Checks that this cluster can be a source or a sink. A standby can be neither.
    pub(super) fn check_can_replicate(&self) -> Result<()> {
        if self.context.catalog().is_standby() { Err(standby::read_only_error()) } else { Ok(()) }
    }

    /// Returns a notice if `url` or a connection string in `options` contains a password.
    fn password_notice(&self, url: Option<&Url>, options: &[Alteration]) -> Option<String> {
        let connector = self.partner.source_connector().ok()?;
        let others = options.iter().filter_map(|option| match option {
            Alteration::Source(url, _) | Alteration::Reverse(url) => Some(url),
            _ => None,
        });
        let notice = "the password in the URL is stored in plain text; put it in replica_passfile instead";
        others.chain(url).any(|url| connector.has_password(url)).then(|| notice.to_owned())
    }

    async fn create_replica(
        &self,
        name: Option<String>,
        url: Url,
        named_databases: Vec<String>,
        options: &[Alteration],
    ) -> Result<Vec<String>> {
        let source = self.partner.source_connector()?.hosts(&url)?;
        let catalog = self.context.catalog();
        let client = self.partner.connect_source(&url).await?;
        let SourceDescription { cluster, databases: available, replicas: in_use, .. } =
            client.describe_source().await?;
        if cluster == catalog.cluster_id {
            return Err(error!(InvalidParameterValue, "{source} is this cluster itself, or a copy of its files")
                .with_hint("Run CREATE REPLICA on the sink, with the URL of the source"));
        }

        // Without a list of databases, the replica takes all of them, including those that the source creates later.
        let mut replica =
            Replica { source, sink: self.context.settings.endpoint.clone(), ..default_replica(url, cluster) };
        let is_named = !named_databases.is_empty();
        let databases = if named_databases.is_empty() {
            replica.new_databases_s = DISCOVERY_INTERVAL_S;
            available.into_iter().filter(|database| should_replicate(&replica, database)).collect()
        } else {
            replica.excluded = available.into_iter().collect();
            named_databases
        };
        options.iter().for_each(|option| alter(&mut replica, option));

        for database in &databases {
            self.dry_run_link(&client, database).await?;
        }

        let name = name.unwrap_or_else(|| unused_replica_name(&catalog, &in_use));
        let before_creation = UndoPoint::now();
        // Create it stopped until its databases are linked. Otherwise they would be discovered as new databases.
        self.changes
            .change_replication(ReplicationChange::Create(name.clone(), Replica { stopped: true, ..replica.clone() }))
            .await?;
        let start = async {
            for option in options {
                if let Alteration::Reverse(url) = option {
                    self.create_reverse_replica(&client, (&name, &replica), url, is_named).await?;
                }
            }
            self.start_replica(&client, &name, &replica, &databases).await
        };
        let result = start.await;

        if result.is_err() {
            // If the cleanup fails too, SHOW REPLICAS shows what remains.
            let mut is_undone = true;
            if let Some(opposite) = self.context.catalog().partners.reverse_replicas.get(&name) {
                is_undone = client.request_reverse_step(ReverseReplicaStep::Drop(opposite.clone())).await.is_ok();
            }
            is_undone &= self.drop_replica(&name, &replica, true).await.is_ok();
            // A database that was created for a link stays.
            if is_undone && self.context.catalog().databases.keys().eq(catalog.databases.keys()) {
                before_creation.record_undo();
            }
        }
        result
    }

    /// Finishes CREATE REPLICA: sets up replication of the databases and, if requested, the users, and starts it. Also
    /// starts the reverse direction if the statement created one. Returns the notices for the client.
    async fn start_replica(
        &self,
        client: &SourceClient,
        name: &str,
        replica: &Replica,
        databases: &[String],
    ) -> Result<Vec<String>> {
        let list = databases.join(", ");
        let opposite = self.context.catalog().partners.reverse_replicas.get(name).cloned();
        let mut notes = vec![format!("replica {name} replicates {list} from {}", replica.source)];
        notes.extend(
            opposite.iter().map(|opposite| format!("replica {opposite} replicates {list} from {}", replica.sink)),
        );
        notes.extend(self.link_databases(client, name, replica, databases).await?);
        if replica.users {
            notes.extend(
                self.schemas
                    .start_user_replication(self.partner.fetch_access(client).await?, opposite.is_some())
                    .await?,
            );
        }
        self.changes.change_replication(ReplicationChange::Alter(name.to_owned(), Alteration::Stopped(false))).await?;
        if let Some(opposite) = opposite {
            client.request_reverse_step(ReverseReplicaStep::Start(opposite)).await?;
        }
        Ok(notes)
    }

    async fn link_databases(
        &self,
        client: &SourceClient,
        name: &str,
        replica: &Replica,
        databases: &[String],
    ) -> Result<Vec<String>> {
        let mut notes = Vec::new();
        for database in databases {
            notes.extend(self.link_database(client, name, replica, database).await?);
        }
        Ok(notes)
    }

    /// Starts replicating one database, by recording the link first at the source and then locally. Returns notices for
    /// the client, for example if the database's KEEP differs between the clusters.
    pub(super) async fn link_database(
        &self,
        client: &SourceClient,
        name: &str,
        replica: &Replica,
        database: &str,
    ) -> Result<Vec<String>> {
        self.partner.check_no_other_copy(client).await?;
        let dry_run = self.dry_run_link(client, database).await?;
        let source_database = Arc::clone(&dry_run.schema.database);
        let request = PartnerRequest::HasOnlyNewObjects(database.to_owned());
        let has_old_objects = !client.send_partner_request::<bool>(request).await?;
        let sink_database = self.ensure_sink_database(&source_database, has_old_objects).await?;
        if has_old_objects && sink_database.relations.is_empty() && sink_database.views.is_empty() {
            self.copy_old_border(client, &source_database).await?;
        }
        let (link, note) = self.start_link(client, (name, replica), &sink_database, dry_run).await?;

        let local_options = &sink_database.options;
        let source_options = &source_database.options;
        let mut notes = Vec::from_iter(note);
        if local_options.keep_minutes != source_options.keep_minutes {
            notes
                .push(format!("database \"{database}\" has a different KEEP at the source: each cluster uses its own"));
        }
        if local_options.replica != source_options.replica {
            notes.push(format!(
                "database \"{database}\" has REPLICA {} here and {} at the source",
                local_options.replica, source_options.replica
            ));
        }

        // Pull the schema now, so that the next statement finds the tables. Failures are retried in the background and
        // shown in SHOW REPLICAS.
        let first_pull = async {
            self.schemas.pull_schema(client, sink_database.id, link, 0).await?;
            PlainTableOwnership::new(&self.links, sink_database.id).reconcile(client, false).await
        };
        notes.extend(
            first_pull
                .await
                .err()
                .filter(|error| error.state() != SqlState::SerializationFailure)
                .as_ref()
                .map(format_error_line),
        );
        Ok(notes)
    }

    /// Takes over the time before which the objects of `source` are [old](Catalog::is_old_object), so that their copies
    /// behave as they do.
    async fn copy_old_border(&self, client: &SourceClient, source: &Database) -> Result<()> {
        // Before the conversion, all objects of a database that was not created as a new one are old.
        if !self.router.refresh().await?.is_converted() {
            return Ok(());
        }
        let request = SourceRequest::Partner(Box::new(PartnerRequest::OldBefore(source.name.clone())));
        let border_ms = match client.request(request).await {
            Err(error) if error.state() == SqlState::FeatureNotSupported => i64::MAX,
            other => other?,
        };

        // A source that is not converted yet has no border, and all of its present objects are old.
        let latest_relation = source.relations.values().map(|relation| relation.created_ms).max();
        let latest_view = source.views.values().map(|view| view.created_ms).max();
        let latest_ms = latest_relation.max(latest_view).unwrap_or(0).max(self.context.wall_clock_ms());
        let border_ms = border_ms.min(latest_ms + 1);
        self.changes.define(Attribute::OldBeforeMs.set_for_database(&source.name, border_ms)).await.map(drop)
    }

    /// Returns the local database that receives `source_database`, creating it with the same name and options if
    /// needed. If this cluster cannot host as many replicas as the source, it has one until there are three dnodes.
    async fn ensure_sink_database(&self, source_database: &Database, has_old_objects: bool) -> Result<Arc<Database>> {
        let name = &source_database.name;
        let create = |replica| {
            let options = DatabaseOptions { replica, ..source_database.options.clone() };
            let change = CatalogChange::CreateDatabase { name: name.clone(), options, if_not_exists: true };
            if has_old_objects { change } else { change.for_new_database() }
        };
        if self.context.catalog().database(name).is_none() {
            match self.changes.define(create(source_database.options.replica)).await {
                Err(error) if error.state() == SqlState::ConfigurationLimitExceeded => {
                    self.changes.define(create(1)).await?;
                    self.changes.define(Attribute::AwaitsReplicas.set_for_database(name, 1)).await?
                }
                other => other?,
            };
        }

        self.context.catalog().database(name).cloned().ok_or_else(link_ended_error)
    }

    async fn change_replica(&self, name: &str, replica: &Replica, action: &Action) -> Result<Vec<String>> {
        let alter = |alteration| self.changes.change_replication(ReplicationChange::Alter(name.to_owned(), alteration));
        match action {
            Action::Add(databases) => {
                let client = self.partner.connect_source(&replica.url).await?;
                let linked = select_links(&self.context.catalog(), name, databases);
                client.identify_source(replica).await?;
                let added =
                    databases.iter().filter(|database| linked.iter().all(|(linked, _)| linked.name != **database));
                self.link_databases(&client, name, replica, &added.cloned().collect::<Vec<_>>()).await
            }
            Action::Remove(databases) => {
                self.unlink_databases(name, replica, select_links(&self.context.catalog(), name, databases)).await
            }
            Action::Stop { stopped, databases } => {
                if databases.is_none() {
                    alter(Alteration::Stopped(*stopped)).await?;
                }
                for (_, link) in select_links(&self.context.catalog(), name, databases.as_deref().unwrap_or_default()) {
                    self.changes.change_replication(ReplicationChange::Stop(link, *stopped)).await?;
                }
                Ok(Vec::new())
            }
            Action::Set(options) => {
                let mut notes = Vec::new();
                if options.contains(&Alteration::Users(true)) && !replica.users {
                    // If the source is unreachable, its users are pulled when it is back.
                    let fetch = async {
                        let client = self.partner.connect_source(&replica.url).await?;
                        client.identify_source(replica).await?;
                        self.partner.fetch_access(&client).await
                    };
                    if let Ok(access) = fetch.await {
                        notes = self.schemas.start_user_replication(access, false).await?;
                    }
                }

                for option in options {
                    alter(self.validate_replica_option(replica, option).await?).await?;
                }
                notes.extend(self.password_notice(None, options));

                let has_mode = options.iter().any(|option| matches!(option, Alteration::Mode(_)));
                for (database, link) in
                    select_links(&self.context.catalog(), name, &[]).into_iter().filter(|_| has_mode)
                {
                    self.send_link_mode(database.id, link).await.map_err(|error| {
                        error.with_detail("The new mode takes effect at the source when the link recovers.")
                    })?;
                }
                Ok(notes)
            }
            Action::AcceptClockLead => self.links.accept_clock_lead(name).await,
            Action::AcceptDifferences => self.accept_differences(name).await.map(|()| Vec::new()),
            Action::Drop { force } => self.drop_replica(name, replica, *force).await,
        }
    }

    /// Validates an ALTER REPLICA option, and returns the change to record in the catalog. A new source URL must lead
    /// to the same cluster as the old one. The URL's host names are added to the returned change.
    async fn validate_replica_option(&self, replica: &Replica, option: &Alteration) -> Result<Alteration> {
        let Alteration::Source(url, _) = option else { return Ok(option.clone()) };
        let source = self.partner.source_connector()?.hosts(url)?;
        self.partner.check_source(&Replica { url: url.clone(), source: source.clone(), ..replica.clone() }).await?;
        Ok(Alteration::Source(url.clone(), source))
    }

    async fn send_link_mode(&self, database: DatabaseId, link: u64) -> Result<()> {
        let request = SourceRequest::Schema { link, known: 0, mode: self.partner.replica_definition(database)?.mode };
        self.partner.connect_source_of(database).await?.request::<Option<SourceSchema>>(request).await.map(drop)
    }

    /// Runs DROP REPLICA. Removes the stopped databases from the REPLICA object, or all databases if `force` is set.
    /// The object itself is dropped only if no database remains in it.
    pub(super) async fn drop_replica(&self, name: &str, replica: &Replica, force: bool) -> Result<Vec<String>> {
        let catalog = self.context.catalog();
        let can_unlink = |(database, _): &(Arc<Database>, u64)| {
            force || catalog.inbound(database.id).is_some_and(|inbound| inbound.stopped)
        };
        let (unlinked, running): (Vec<_>, Vec<_>) = select_links(&catalog, name, &[]).into_iter().partition(can_unlink);
        if unlinked.is_empty() && !running.is_empty() {
            return Err(error!(ObjectInUse, "replica \"{name}\" is running")
                .with_hint(format!("Run ALTER REPLICA {name} STOP first, or use FORCE")));
        }

        if running.is_empty() && !replica.stopped {
            self.changes
                .change_replication(ReplicationChange::Alter(name.to_owned(), Alteration::Stopped(true)))
                .await?;
        }

        let mut notes = self.unlink_databases(name, replica, unlinked).await?;
        notes.extend(
            running.iter().map(|(database, _)| {
                format!("database \"{}\" is not stopped, so it stays in the replica", database.name)
            }),
        );
        if running.is_empty() {
            self.changes.change_replication(ReplicationChange::Drop(name.to_owned())).await?;
        }
        Ok(notes)
    }

    /// Ends replication of the given databases, and tells the source. An unreachable source only causes a notice,
    /// because it may be permanently lost.
    async fn unlink_databases(
        &self,
        name: &str,
        replica: &Replica,
        links: Vec<(Arc<Database>, u64)>,
    ) -> Result<Vec<String>> {
        let is_copy = copy_note(replica).is_some();
        let mut notes = Vec::new();
        let mut source = None;
        if is_copy {
            let note =
                "the source was not notified, because the original of this data directory may still replicate from it";
            notes.push(note.to_owned());
        } else if !links.is_empty() {
            source = Some(self.partner.connect_source(&replica.url).await);
        }

        for (database, link) in links {
            // The claim needs the link, and a copy must not end the link of its original.
            let claimed = match &source {
                Some(Ok(source)) => Some(self.partner.claim_link(source, database.id).await.map(|()| source)),
                Some(Err(error)) => Some(Err(error.clone())),
                None => None,
            };
            let unwanted = Alteration::Unwanted(database.name.clone());
            self.changes.change_replication(ReplicationChange::Alter(name.to_owned(), unwanted)).await?;
            self.changes.change_replication(ReplicationChange::Unlink(link)).await?;

            let Some(claimed) = claimed else { continue };
            let Err(error) = async { claimed?.request::<()>(SourceRequest::Unsubscribe(link)).await }.await else {
                continue;
            };
            notes.push(if is_refusal_of_copy(&error) {
                format!("the source keeps its link: {error}")
            } else {
                format!(
                    "could not notify the source ({error}): if it still exists, and no other copy of this cluster \
                     replicates from it, run DROP SUBSCRIBER OF DATABASE {} there",
                    database.name
                )
            });
        }
        Ok(notes)
    }
}
