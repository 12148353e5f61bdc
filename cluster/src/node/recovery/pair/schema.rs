//! What the leader of a sink's mnode group takes: the schema of each database, new databases, and users.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use model::pair::Site;
use model::replication::{Alteration, Replica, ReplicationChange};
use model::{DatabaseId, Result, SqlState, VgroupId, fail};
use tokio::time::Instant;

use super::talk::{Hello, Question, Talk};
use super::{AGAIN, note_of};
use crate::catalog::pairs::join::{Schema, differences, in_order};
use crate::catalog::pairs::{ended, is_later};
use crate::node::Node;

/// Between two looks at the users of a source.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// What is remembered of a replica between two looks.
#[derive(Default)]
struct Looking {
    talk: Option<Talk>,
    /// When new databases were last looked for, with success.
    looked: Option<Instant>,
}

impl Node {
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
        loop {
            known = self.join_schema(&talk, database, link, known).await?;
            *failed = false;
            self.note(database, link, VgroupId::MNODE, None).await;
        }
    }

    /// Takes the source's schema, unless its catalog stays at the index that is `known`; gives the index. Vgroups do so too when rows name
    /// something new.
    pub(super) async fn join_schema(
        self: &Arc<Self>,
        talk: &Talk,
        id: DatabaseId,
        link: u64,
        known: u64,
    ) -> Result<u64> {
        let mode = self.replica_of(id)?.mode;
        let Some(schema): Option<Schema> = talk.ask(Question::Schema { link, known, mode }).await? else {
            return Ok(known);
        };
        let (plane, mut failure) = (self.plane(), None);
        let catalog = plane.refresh().await?;
        let (own, inbound) = catalog.database_by_id(id).zip(catalog.inbound(id)).ok_or_else(ended)?;
        in_order(schema.index, inbound)?;
        let (drops, joined) = differences(own, &inbound.twins, &schema);
        for (_, drop) in drops {
            match plane.define(drop).await {
                Err(error) if error.state() != SqlState::UndefinedTable => return Err(error),
                _ => {}
            }
        }
        // One relation that the clusters disagree about does not keep the others back.
        for joined in joined {
            match self.change_pairs(ReplicationChange::Join(link, schema.index, joined)).await {
                Err(error) if error.state() == SqlState::DatatypeMismatch => failure = failure.or(Some(error)),
                other => other.map(drop)?,
            }
        }
        self.take_lifetimes(talk, id, link).await?;
        failure.map_or(Ok(schema.index), Err)
    }

    /// Takes users and new databases for the replicas of one source.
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
                    // If this fails it is said after the next look.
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
        let hello = self.greet(&talk, replica).await?;
        // It may have been stopped or lost a database meanwhile.
        let catalog = self.catalog();
        let Some(replica) = catalog.replication.replicas.get(name).filter(|now| !now.stopped) else { return Ok(()) };
        let site = Site::of(catalog.cluster_id, replica.cluster);
        let users: Vec<_> = hello.users.into_iter().filter(|user| is_later(&catalog, user, site)).collect();
        if !users.is_empty() {
            self.change_pairs(ReplicationChange::Users(users, site)).await?;
        }
        if is_due {
            let is_taken = |name: &String| catalog.database(name).is_some_and(|own| catalog.inbound(own.id).is_some());
            let mut failure = None;
            for database in hello.databases.iter().filter(|name| !is_taken(name) && !replica.unwanted.contains(*name)) {
                failure = failure.or(self.link_database(&talk, name, replica, database).await.err());
            }
            failure.map_or(Ok(()), Err)?;
            looking.looked = Some(Instant::now());
        }
        looking.talk = Some(talk).filter(|_| replica.users);
        Ok(())
    }

    /// What the source of a replica says of itself, if it is that one.
    pub(super) async fn greet(&self, talk: &Talk, replica: &Replica) -> Result<Hello> {
        let hello: Hello = talk.ask(Question::Hello { users: replica.users }).await?;
        if hello.cluster != replica.cluster {
            fail!(
                ObjectNotInPrerequisiteState,
                "another cluster answers at {} than the replica was created for",
                replica.source
            );
        }
        Ok(hello)
    }
}
