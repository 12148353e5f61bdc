//! Statements about replicas, on the dnode of the sink that was asked. What cannot work is refused before anything is changed.

use std::sync::Arc;

use model::catalog::{CatalogChange, Database};
use model::options::DatabaseOptions;
use model::replication::{Action, Alteration, Mode, Order, Other, Outbound, Replica, ReplicationChange, Url};
use model::{Catalog, DatabaseId, Result, SqlState, error, fail, level};

use super::note_of;
use super::talk::{Hello, Question, Talk};
use crate::catalog::pairs::join::{self, Schema, differences};
use crate::catalog::pairs::{alter, ended, links, no_replica};
use crate::catalog::recovery::standby;
use crate::node::Node;

/// Between two looks for new databases, where none was named.
const NEW_DATABASES_S: u32 = 1_800;

/// The databases of a replica with these names, or all if none is named; each with its link.
fn chosen(catalog: &Catalog, replica: &str, names: &[String]) -> Vec<(Arc<Database>, u64)> {
    let all = links(catalog, replica)
        .filter_map(|(id, inbound)| Some((Arc::clone(catalog.database_by_id(id)?), inbound.link)));
    all.filter(|(database, _)| names.is_empty() || names.contains(&database.name)).collect()
}

/// Refuses a database of the source that cannot be joined with the one of its name here.
fn rehearse(catalog: &Catalog, schema: &Schema) -> Result<()> {
    let (theirs, name) = (&schema.database, &schema.database.name);
    let Some(own) = catalog.database(name) else { return Ok(()) };
    if own.options.precision != theirs.options.precision {
        return Err(error!(DatatypeMismatch, "database \"{name}\" has another PRECISION at the source")
            .with_hint("Drop it here: the replica creates it as it is there"));
    }
    let (drops, joined) = differences(own, &std::collections::BTreeMap::new(), schema);
    if let Some((table, _)) = drops.first() {
        return Err(error!(
            ObjectNotInPrerequisiteState,
            "the source has taken \"{table}\" of database \"{name}\" from here, and dropped it"
        )
        .with_hint("Drop it here too; or remove the database from the replica there, and add it again"));
    }
    let (mut trial, replica) = (catalog.clone(), String::new());
    trial.replication.replicas.insert(replica.clone(), unnamed(Url(String::new()), schema.cluster));
    let link = ReplicationChange::Link(own.id, schema.other(), 0, replica);
    let (mut trial, _) = crate::catalog::apply(&trial, &link.into(), 0)?;
    joined.iter().try_for_each(|joined| join::apply(&mut trial, 0, 0, joined, 0))
}

/// A replica without options.
fn unnamed(url: Url, cluster: u64) -> Replica {
    let (source, sink, unwanted) = Default::default();
    Replica {
        url,
        source,
        sink,
        cluster,
        mode: Mode::Async,
        users: false,
        new_databases_s: 0,
        unwanted,
        stopped: false,
        note: None,
    }
}

impl Node {
    /// Gives what the user should know.
    pub(crate) async fn replicate(self: &Arc<Self>, order: Order) -> Result<Vec<String>> {
        self.may_pair()?;
        let catalog = self.plane().refresh().await?;
        match order {
            Order::Create { name, url, databases, options } => {
                self.create_replica(name, url, databases, &options).await
            }
            Order::DropSubscriber(name) => {
                let database = catalog.database(&name);
                let database =
                    database.ok_or_else(|| error!(InvalidCatalogName, "database \"{name}\" does not exist"))?;
                let Some(outbound) = catalog.outbound(database.id) else {
                    fail!(UndefinedObject, "database \"{name}\" has no subscriber")
                };
                self.change_pairs(ReplicationChange::Unlink(outbound.link)).await.map(|_| Vec::new())
            }
            Order::Change(name, action) => {
                let all = catalog.replication.replicas.iter();
                let replicas: Vec<_> = all.filter(|(of, _)| name.as_ref().is_none_or(|name| name == *of)).collect();
                if let Some(name) = name.as_ref().filter(|_| replicas.is_empty()) {
                    return Err(no_replica(name));
                }
                if let Action::Remove(names) | Action::Stop { databases: Some(names), .. } = &action {
                    let has = |name| {
                        replicas.iter().any(|(of, _)| !chosen(&catalog, of, std::slice::from_ref(name)).is_empty())
                    };
                    if let Some(missing) = names.iter().find(|name| !has(name)) {
                        return Err(error!(UndefinedObject, "database \"{missing}\" is not taken by this replica")
                            .with_hint("SHOW REPLICAS lists them"));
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

    /// Refuses to be a source or a sink while this cluster cannot.
    pub(super) fn may_pair(&self) -> Result<()> {
        let catalog = self.catalog();
        if catalog.level < level::PAIRS {
            return Err(level::too_low("has no replicas"));
        }
        if catalog.is_standby() { Err(standby::read_only()) } else { Ok(()) }
    }

    async fn create_replica(
        self: &Arc<Self>,
        name: Option<String>,
        url: Url,
        named: Vec<String>,
        options: &[Alteration],
    ) -> Result<Vec<String>> {
        let (source, catalog) = (self.sources()?.hosts(&url)?, self.catalog());
        let talk = self.talk(&url).await?;
        let hello: Hello = talk.ask(Question::Hello { users: false }).await?;
        if hello.cluster == catalog.cluster_id {
            return Err(error!(InvalidParameterValue, "{source} is this cluster itself, or a copy of its files")
                .with_hint("CREATE REPLICA is said to the sink, and names the source"));
        }
        let mut replica = Replica { source, sink: self.settings.endpoint.clone(), ..unnamed(url, hello.cluster) };
        let databases = if named.is_empty() {
            replica.new_databases_s = NEW_DATABASES_S;
            hello.databases
        } else {
            replica.unwanted = hello.databases.into_iter().collect();
            named
        };
        options.iter().for_each(|option| alter(&mut replica, option));
        for database in &databases {
            rehearse(&catalog, &self.describe(&talk, database).await?)?;
        }
        let letters = ('a'..='z').map(String::from).chain((27..).map(|number: u32| format!("r{number}")));
        let name =
            name.into_iter().chain(letters.filter(|name| !catalog.replication.replicas.contains_key(name))).next();
        let name = name.unwrap_or_default();
        // Stopped until it has its databases, or they would be found as new ones.
        self.change_pairs(ReplicationChange::Create(name.clone(), Replica { stopped: true, ..replica.clone() }))
            .await?;
        match self.link_databases(&talk, &name, &replica, &databases).await {
            Ok(notes) => {
                self.change_pairs(ReplicationChange::Alter(name.clone(), Alteration::Stopped(false))).await?;
                Ok([format!("replica {name} takes {} from {}", databases.join(", "), replica.source)]
                    .into_iter()
                    .chain(notes)
                    .collect())
            }
            Err(error) => {
                // If this fails too, SHOW REPLICAS has what is left.
                let _ = self.drop_replica(&name, &replica, true).await;
                Err(error)
            }
        }
    }

    async fn describe(&self, talk: &Talk, name: &str) -> Result<Schema> {
        let catalog = self.catalog();
        let database = catalog.database(name).map(|own| own.id).unwrap_or_default();
        talk.ask(Question::Describe(name.to_owned(), Other { cluster: catalog.cluster_id, database })).await
    }

    async fn link_databases(
        self: &Arc<Self>,
        talk: &Talk,
        name: &str,
        replica: &Replica,
        databases: &[String],
    ) -> Result<Vec<String>> {
        let mut notes = Vec::new();
        for database in databases {
            notes.extend(self.link_database(talk, name, replica, database).await?);
        }
        Ok(notes)
    }

    /// Begins the link of a database, at the source and then here. Gives what differs between the two.
    pub(super) async fn link_database(
        self: &Arc<Self>,
        talk: &Talk,
        name: &str,
        replica: &Replica,
        database: &str,
    ) -> Result<Vec<String>> {
        let schema = self.describe(talk, database).await?;
        rehearse(&self.catalog(), &schema)?;
        let own = self.database_like(&schema.database).await?;
        let (link, source) = (self.world.randomness.id(), schema.other());
        let sink = Other { cluster: self.catalog().cluster_id, database: own.id };
        let (of, to) = (replica.source.clone(), replica.sink.clone());
        let outbound = Outbound { link, replica: name.to_owned(), source: of, sink: to, mode: replica.mode };
        talk.ask::<()>(Question::Subscribe { source, sink, outbound }).await?;
        self.change_pairs(ReplicationChange::Link(own.id, source, link, name.to_owned())).await?;
        let (here, there) = (&own.options, &schema.database.options);
        let mut notes = Vec::new();
        if here.keep_minutes != there.keep_minutes {
            notes.push(format!("database \"{database}\" has another KEEP at the source: each cluster goes by its own"));
        }
        if here.replica != there.replica {
            notes.push(format!(
                "database \"{database}\" has REPLICA {} here and {} at the source",
                here.replica, there.replica
            ));
        }
        // Whoever goes on finds the tables. What fails here is tried again, and SHOW REPLICAS tells.
        notes.extend(
            self.join_schema(talk, own.id, link, 0)
                .await
                .err()
                .filter(|of| of.state() != SqlState::SerializationFailure)
                .as_ref()
                .map(note_of),
        );
        Ok(notes)
    }

    /// The database of this name, which is created if it is not there: with one replica if there is no room for more.
    async fn database_like(self: &Arc<Self>, theirs: &Database) -> Result<Arc<Database>> {
        let create = |replica| {
            let options = DatabaseOptions { replica, ..theirs.options.clone() };
            CatalogChange::CreateDatabase { name: theirs.name.clone(), options, if_not_exists: true }
        };
        if self.catalog().database(&theirs.name).is_none() {
            match self.plane().define(create(theirs.options.replica)).await {
                Err(error) if error.state() == SqlState::ConfigurationLimitExceeded => {
                    self.plane().define(create(1)).await?
                }
                other => other?,
            };
        }
        self.catalog().database(&theirs.name).cloned().ok_or_else(ended)
    }

    async fn change_replica(self: &Arc<Self>, name: &str, replica: &Replica, action: &Action) -> Result<Vec<String>> {
        let alter = |alteration| self.change_pairs(ReplicationChange::Alter(name.to_owned(), alteration));
        match action {
            Action::Add(databases) => {
                let (talk, known) = (self.talk(&replica.url).await?, chosen(&self.catalog(), name, databases));
                self.greet(&talk, replica).await?;
                let new = databases.iter().filter(|database| known.iter().all(|(known, _)| known.name != **database));
                self.link_databases(&talk, name, replica, &new.cloned().collect::<Vec<_>>()).await
            }
            Action::Remove(databases) => self.unlink(name, replica, chosen(&self.catalog(), name, databases)).await,
            Action::Stop { stopped, databases } => {
                if databases.is_none() {
                    alter(Alteration::Stopped(*stopped)).await?;
                }
                for (_, link) in chosen(&self.catalog(), name, databases.as_deref().unwrap_or_default()) {
                    self.change_pairs(ReplicationChange::Stop(link, *stopped)).await?;
                }
                Ok(Vec::new())
            }
            Action::Set(options) => {
                for option in options {
                    alter(self.checked(replica, option).await?).await?;
                }
                let has_mode = options.iter().any(|option| matches!(option, Alteration::Mode(_)));
                for (database, link) in chosen(&self.catalog(), name, &[]).into_iter().filter(|_| has_mode) {
                    self.tell_mode(database.id, link).await.map_err(|error| {
                        error.with_detail("The source hears of the mode when the link works again.")
                    })?;
                }
                Ok(Vec::new())
            }
            Action::AcceptClockLead => self.accept_clock_lead(name).await,
            Action::Drop { force } => self.drop_replica(name, replica, *force).await,
        }
    }

    /// An option as the catalog wants it: another URL must lead to the same cluster.
    async fn checked(&self, replica: &Replica, option: &Alteration) -> Result<Alteration> {
        let Alteration::Source(url, _) = option else { return Ok(option.clone()) };
        let source = self.sources()?.hosts(url)?;
        self.greet(&self.talk(url).await?, &Replica { source: source.clone(), ..replica.clone() }).await?;
        Ok(Alteration::Source(url.clone(), source))
    }

    async fn tell_mode(&self, database: DatabaseId, link: u64) -> Result<()> {
        let question = Question::Schema { link, known: 0, mode: self.replica_of(database)?.mode };
        self.talk_about(database).await?.ask::<Option<Schema>>(question).await.map(drop)
    }

    /// Ends the links that are stopped, or all by `force`, and with the last one the replica.
    async fn drop_replica(self: &Arc<Self>, name: &str, replica: &Replica, force: bool) -> Result<Vec<String>> {
        let catalog = self.catalog();
        let may_go =
            |(database, _): &(Arc<Database>, u64)| force || catalog.inbound(database.id).is_some_and(|own| own.stopped);
        let (going, running): (Vec<_>, Vec<_>) = chosen(&catalog, name, &[]).into_iter().partition(may_go);
        if going.is_empty() && !running.is_empty() {
            return Err(error!(ObjectInUse, "replica \"{name}\" is running")
                .with_hint(format!("ALTER REPLICA {name} STOP first, or say FORCE")));
        }
        if running.is_empty() {
            self.change_pairs(ReplicationChange::Alter(name.to_owned(), Alteration::Stopped(true))).await?;
        }
        let mut notes = self.unlink(name, replica, going).await?;
        notes.extend(
            running.iter().map(|(database, _)| format!("database \"{}\" is not stopped, and stays", database.name)),
        );
        if running.is_empty() {
            self.change_pairs(ReplicationChange::Drop(name.to_owned())).await?;
        }
        Ok(notes)
    }

    /// Ends links here, and at the source if that answers: it may be lost.
    async fn unlink(
        self: &Arc<Self>,
        name: &str,
        replica: &Replica,
        links: Vec<(Arc<Database>, u64)>,
    ) -> Result<Vec<String>> {
        for (database, link) in &links {
            self.change_pairs(ReplicationChange::Alter(name.to_owned(), Alteration::Unwanted(database.name.clone())))
                .await?;
            self.change_pairs(ReplicationChange::Unlink(*link)).await?;
        }
        let (talk, mut notes) = (self.talk(&replica.url).await, Vec::new());
        for (database, link) in links {
            let told = match &talk {
                Ok(talk) => talk.ask::<()>(Question::Unsubscribe(link)).await,
                Err(error) => Err(error.clone()),
            };
            notes.extend(told.err().map(|error| {
                format!(
                    "the source was not told ({error}): if it lives, say DROP SUBSCRIBER OF DATABASE {} there",
                    database.name
                )
            }));
        }
        Ok(notes)
    }
}
