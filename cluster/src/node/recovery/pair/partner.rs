//! The questions that two clusters ask each other from [`level::PARTNERS`] on, and the source's answers.
//!
//! An older source refuses them with 0A000. The sink then asks the older question, or says that the source must be upgraded.

use std::sync::Arc;

use bytes::Bytes;
use model::partner::UserRecord;
use model::replication::{Mode, Other};
use model::{Catalog, DatabaseId, Error, Result, SqlState, Suid, error, level};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::contents::Contents;
use super::linking::{LinkRequest, OppositeStep};
use super::orders::replica_names;
use super::source::subscribed;
use super::takeover::PlainTables;
use super::talk::{Hello, Question, Talk};
use crate::catalog::pairs::definitions::Definitions;
use crate::catalog::pairs::lineage::Lineage;
use crate::catalog::pairs::users;
use crate::node::Node;
use crate::raft::types::encode;

/// A question, with the type of its answer. Ids are the source's.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum PartnerQuestion {
    /// Asks who the source is: [`Greeting`].
    Greet { users: bool },
    /// Asks for a database, on behalf of one of the sink that may not exist yet: [`Definitions`].
    Describe(String, Other),
    /// Asks for the database of a link, if the catalog is beyond the `known` index or gets there soon: `Option<Definitions>`.
    Definitions { link: u64, known: u64, mode: Mode },
    /// Asks for the history of the source's catalog, over this link: [`Lineage`].
    Lineage(u64),
    /// Begins a link, and perhaps the opposite one, which is then the answer: `Option<Outbound>`.
    Link(LinkRequest),
    /// Changes the replica of the opposite direction, and asks for its name: `String`.
    Opposite(OppositeStep),
    /// Has the source give up these plain tables of a link: `()`.
    HandOver(u64, Vec<Suid>),
    /// Asks for hashes of a plain table's rows, from a row id on: [`RowHashes`](super::contents::RowHashes).
    RowHashes { database: DatabaseId, table: String, from: i64 },
    /// Asks for the rows themselves: a log entry, as `Vec<u8>`, that has no operation at the end of the table.
    Rows { database: DatabaseId, table: String, from: i64 },
}

/// A source's account of itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Greeting {
    /// It has users only if the source is of an older version.
    pub(super) hello: Hello,
    /// The names of its replicas and subscribers.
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

/// The refusal of something that needs the newer version in both clusters.
pub(super) fn needs_upgrade(what: &str) -> Error {
    error!(FeatureNotSupported, "one of the two clusters runs an older version, which cannot {what}")
        .with_hint("SHOW VERSIONS names the dnodes: upgrade them first")
}

impl Node {
    /// Asks the source. Returns None if either cluster is too old for the question.
    pub(super) async fn ask_partner<T: DeserializeOwned>(
        &self,
        talk: &Talk,
        question: PartnerQuestion,
    ) -> Result<Option<T>> {
        if self.catalog().level < level::PARTNERS {
            return Ok(None);
        }
        match talk.ask(Question::Partner(Box::new(question))).await {
            Err(error) if error.state() == SqlState::FeatureNotSupported => Ok(None),
            answer => answer.map(Some),
        }
    }

    /// Asks a source of any version who it is.
    pub(super) async fn greeting(&self, talk: &Talk, users: bool) -> Result<Greeting> {
        match self.ask_partner(talk, PartnerQuestion::Greet { users }).await? {
            Some(greeting) => Ok(greeting),
            None => Ok(Greeting {
                hello: talk.ask(Question::Hello { users }).await?,
                replicas: Vec::new(),
                users: Vec::new(),
            }),
        }
    }

    /// Answers a sink, with a catalog that is up to date.
    pub(super) async fn answer_partner(
        self: &Arc<Self>,
        catalog: &Catalog,
        question: PartnerQuestion,
    ) -> Result<Bytes> {
        if catalog.level < level::PARTNERS {
            return Err(needs_upgrade("answer this question"));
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
                let has_news = self.tell_schema(link, known, mode).await?.is_some();
                let catalog = self.catalog();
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
                encode(&PlainTables::new(self, linked(catalog, link)?.1.id).hand_over(&tables).await?)
            }
            PartnerQuestion::RowHashes { database, table, from } => {
                encode(&Contents::named(self, database, &table)?.hashes(from).await?)
            }
            PartnerQuestion::Rows { database, table, from } => {
                encode(&Contents::named(self, database, &table)?.page(from).await?)
            }
        })
    }
}
