//! Pulls the schema of each replicated database, new databases and users from the source. Runs on the leader of the
//! sink's mnode group.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use model::catalog::CatalogChange;
use model::partner::PartnerChange;
use model::replication::{Alteration, Mode, Replica, ReplicationChange};
use model::{Catalog, DatabaseId, Result, SqlState, VgroupId, fail};
use tokio::time::Instant;

use super::orders::is_wanted;
use super::partner::{Greeting, PartnerQuestion};
use super::takeover::PlainTables;
use super::talk::{Question, Talk};
use super::{AGAIN, note_of};
use crate::catalog::pairs::definitions::{Definitions, Differences};
use crate::catalog::pairs::join::{Schema, differences, in_order};
use crate::catalog::pairs::lineage::Lineage;
use crate::catalog::pairs::{ended, merge};
use crate::node::Node;

/// The interval between two polls of a source for users and new databases.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// Diverged plain tables are compared again after this multiple of the time that the last comparison took.
const RECHECK_PAUSE: u32 = 10;

/// The state that is kept for a replica between two polls of its source.
#[derive(Default)]
struct Looking {
    talk: Option<Talk>,
    /// The time of the last successful check for new databases.
    looked: Option<Instant>,
}

impl Node {
    /// Pulls the schema of a database continuously, until the job is cancelled. Records repeated failures in the
    /// catalog.
    pub(super) async fn keep_joining(self: &Arc<Self>, database: DatabaseId, link: u64) {
        let mut failed = false;
        loop {
            let Err(error) = self.join_schemas(database, link, &mut failed).await;
            if std::mem::replace(&mut failed, true) {
                self.note(database, link, VgroupId::MNODE, Some(&error)).await;
            }
            tokio::time::sleep(AGAIN).await;
        }
    }

    async fn join_schemas(self: &Arc<Self>, database: DatabaseId, link: u64, failed: &mut bool) -> Result<Infallible> {
        let (talk, mut known) = (self.talk_about(database).await?, 0);
        let mut recheck_at = Instant::now();
        loop {
            known = self.join_schema(&talk, database, link, known).await?;
            let began = Instant::now();
            PlainTables::new(self, database).settle(&talk, began >= recheck_at).await?;
            if began >= recheck_at {
                recheck_at = Instant::now() + began.elapsed() * RECHECK_PAUSE;
            }
            *failed = false;
            self.note(database, link, VgroupId::MNODE, None).await;
        }
    }

    /// Pulls and merges the source's schema, unless its catalog stays at the `known` index. Returns the index reached.
    /// Vgroups also call this when rows refer to an unknown relation or column.
    pub(super) async fn join_schema(
        self: &Arc<Self>,
        talk: &Talk,
        id: DatabaseId,
        link: u64,
        known: u64,
    ) -> Result<u64> {
        let (before, mode) = (self.catalog(), self.replica_of(id)?.mode);
        match self.ask_partner::<Option<Definitions>>(talk, PartnerQuestion::Definitions { link, known, mode }).await? {
            Some(Some(definitions)) => {
                let conflict = self.join_definitions(&before, id, link, &definitions).await?;
                self.take_lifetimes(talk, id, link).await?;
                conflict.map_or(Ok(definitions.schema.index), Err)
            }
            Some(None) => Ok(known),
            None => self.join_older_schema(talk, id, link, (known, mode)).await,
        }
    }

    /// Merges the source's definitions into the catalog. A conflict does not block the other changes, and the first one
    /// is returned. `before` is the catalog from before the request to the source.
    async fn join_definitions(
        self: &Arc<Self>,
        before: &Catalog,
        id: DatabaseId,
        link: u64,
        definitions: &Definitions,
    ) -> Result<Option<model::Error>> {
        let (plane, schema) = (self.plane(), &definitions.schema);
        definitions.lineage.check(before, &*plane.refresh().await?, id)?;
        let conflict = 'join: loop {
            let catalog = self.catalog();
            let (own, inbound) = catalog.database_by_id(id).zip(catalog.inbound(id)).ok_or_else(ended)?;
            in_order(schema.index, inbound)?;
            let Differences { drops, joined, mut conflicts } = definitions.differences(&catalog, own, &inbound.twins);
            if !drops.is_empty() {
                self.drop_twins(drops).await?;
                plane.refresh().await?;
                continue;
            }
            for step in definitions.steps(own, &inbound.twins, joined) {
                // Do not log a step that has only conflicts.
                let mut trial = Catalog::clone(&catalog);
                conflicts.extend(merge::apply(&mut trial, link, &step, 0)?);
                if trial.inbound(id).is_some_and(|joined| joined.twins != inbound.twins) {
                    plane.define(PartnerChange::Join(link, step).into()).await?;
                    continue 'join;
                }
            }
            break conflicts.into_iter().next();
        };
        if let Some(step) = definitions.plain_step(&self.catalog(), id) {
            plane.define(PartnerChange::Join(link, step).into()).await?;
        }
        Ok(conflict)
    }

    async fn drop_twins(self: &Arc<Self>, drops: Vec<(String, CatalogChange)>) -> Result<()> {
        for (_, drop) in drops {
            match self.plane().define(drop).await {
                Err(error) if error.state() != SqlState::UndefinedTable => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Connects to the source of a link. Fails if either cluster has lost changes that the other has seen.
    pub(super) async fn checked_talk(self: &Arc<Self>, database: DatabaseId, link: u64) -> Result<Talk> {
        let (before, talk) = (self.catalog(), self.talk_about(database).await?);
        if let Some(lineage) = self.ask_partner::<Lineage>(&talk, PartnerQuestion::Lineage(link)).await? {
            let (catalog, position) = (self.plane().refresh().await?, lineage.position());
            lineage.check(&before, &catalog, database)?;
            if catalog
                .partner(database)
                .and_then(|partner| partner.seen)
                .is_none_or(|seen| seen.start != position.start)
            {
                self.plane().define(PartnerChange::Seen(database, position).into()).await?;
            }
        }
        Ok(talk)
    }

    /// Pulls the schema one relation at a time, because one of the clusters runs an older version.
    async fn join_older_schema(
        self: &Arc<Self>,
        talk: &Talk,
        id: DatabaseId,
        link: u64,
        (known, mode): (u64, Mode),
    ) -> Result<u64> {
        let Some(schema): Option<Schema> = talk.ask(Question::Schema { link, known, mode }).await? else {
            return Ok(known);
        };
        let (plane, mut failure) = (self.plane(), None);
        let catalog = plane.refresh().await?;
        let (own, inbound) = catalog.database_by_id(id).zip(catalog.inbound(id)).ok_or_else(ended)?;
        in_order(schema.index, inbound)?;
        let (drops, joined) = differences(own, &inbound.twins, &schema);
        self.drop_twins(drops).await?;
        // A conflict in one relation does not block the others.
        for joined in joined {
            match self.change_pairs(ReplicationChange::Join(link, schema.index, joined)).await {
                Err(error) if error.state() == SqlState::DatatypeMismatch => failure = failure.or(Some(error)),
                other => other.map(drop)?,
            }
        }
        self.take_lifetimes(talk, id, link).await?;
        failure.map_or(Ok(schema.index), Err)
    }

    /// Polls one source cluster for users and new databases on behalf of its replicas, until the job is cancelled.
    pub(super) async fn keep_looking(self: &Arc<Self>, cluster: u64) {
        let mut all: BTreeMap<String, Looking> = BTreeMap::new();
        loop {
            let catalog = self.catalog();
            let runs = |replica: &Replica| replica.cluster == cluster && !replica.stopped;
            all.retain(|name, _| catalog.replication.replicas.get(name).is_some_and(runs));
            for (name, replica) in catalog.replication.replicas.iter().filter(|(_, replica)| runs(replica)) {
                let note = self.look_at(name, replica, all.entry(name.clone()).or_default()).await.err();
                let note = note.as_ref().map(note_of);
                if note != replica.note {
                    // If this fails, it is recorded after the next poll.
                    let _ = self.change_pairs(ReplicationChange::Alter(name.clone(), Alteration::Note(note))).await;
                }
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    async fn look_at(self: &Arc<Self>, name: &str, replica: &Replica, looking: &mut Looking) -> Result<()> {
        let interval = Duration::from_secs(replica.new_databases_s.into());
        let is_due = !interval.is_zero() && looking.looked.is_none_or(|looked| looked.elapsed() >= interval);
        if !is_due && !replica.users {
            return Ok(());
        }
        let talk = match looking.talk.take() {
            Some(talk) => talk,
            None => self.talk(&replica.url).await?,
        };
        let greeting = self.greet(&talk, replica).await?;
        // The replica may have been stopped, or a database removed from it, in the meantime.
        let catalog = self.catalog();
        let Some(replica) = catalog.replication.replicas.get(name).filter(|now| !now.stopped) else { return Ok(()) };
        let databases = greeting.hello.databases.clone();
        self.merge_users(greeting).await?;
        if is_due {
            let is_taken = |name: &String| {
                let catalog = self.catalog();
                catalog.database(name).is_some_and(|own| catalog.inbound(own.id).is_some())
            };
            let mut failure = None;
            for database in databases.iter().filter(|name| is_wanted(replica, name)) {
                if !is_taken(database) {
                    // The source may start the same link concurrently, together with its own.
                    let linked = self.link_database(&talk, name, replica, database).await;
                    failure = failure.or(linked.err().filter(|_| !is_taken(database)));
                }
            }
            failure.map_or(Ok(()), Err)?;
            looking.looked = Some(Instant::now());
        }
        looking.talk = Some(talk).filter(|_| replica.users);
        Ok(())
    }

    /// Requests the description of a replica's source. Fails if a different cluster responds.
    pub(super) async fn greet(&self, talk: &Talk, replica: &Replica) -> Result<Greeting> {
        let greeting = self.greeting(talk, replica.users).await?;
        if greeting.hello.cluster != replica.cluster {
            fail!(
                ObjectNotInPrerequisiteState,
                "the cluster at {} is not the one that the replica was created for",
                replica.source
            );
        }
        Ok(greeting)
    }
}
