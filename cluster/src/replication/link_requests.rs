//! Requests about one replicated database that both clusters answer in the same way. A [`Party`] hides whether the
//! local or the partner cluster is asked.

use std::time::Duration;

use futures::future::try_join_all;
use model::pair::{Direction, Hashes};
use model::{DatabaseId, Error, Result, SqlState, VgroupId, error, level};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use storage::vnode::{Flow, Pairing};
use tokio::time::Instant;

use super::links::LinkManager;
use super::protocol::{Question, Talk};
use super::verify::checksum::{Contents, Probe, RelationShape};
use super::verify::repair::Repair;
use crate::catalog::pairs::{ended, lifetimes};
use crate::codec::{decode, encode};
use crate::peers::recovery::{Report, Task};
use crate::tasks::unexpected;
use crate::vgroup::failed;

/// The interval between checks of whether a link has caught up.
pub(super) const POLL: Duration = Duration::from_millis(50);

/// An idempotent request about one replicated database. Each variant documents the type of its response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Inquiry {
    /// Requests the state of the replication links: [`LinkState`].
    Links,
    /// Advances the clocks of all vgroups to this version: `()`.
    AcceptLead(u64),
    /// Requests the TTL and KEEP of the relations: `Vec<DatedLifetime>`.
    Lifetimes,
    /// Asks whether each of these names is a child table with a TTL: `Vec<bool>`.
    HasTtl(Vec<String>),
    /// Requests the retention cutoff of a relation: `i64`.
    KeepFloor(RelationShape),
    /// Requests checksums: [`Scanned`](super::checksum::Scanned).
    Checksums(Probe),
    /// Applies a write that repairs differences: `()`.
    Repair(RelationShape, Repair),
}

/// The state of a database's replication links in one cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct LinkState {
    pub(super) vgroups: Vec<VgroupState>,
    /// Whether the database pulls changes from the partner cluster.
    pub(super) is_sink: bool,
    /// Whether an operator has stopped the inbound link.
    stopped: bool,
    /// The reason why the inbound link is failing, if it is.
    note: Option<String>,
}

/// The replication state of one vgroup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct VgroupState {
    pub(super) hashes: Hashes,
    pub(super) pairing: Option<Pairing>,
    /// The version of the vgroup's last entry.
    pub(super) clock: u64,
}

impl VgroupState {
    /// Returns the state of the vgroup's link in the given direction, if it has one.
    pub(super) fn flow(&self, direction: Direction) -> Option<&Flow> {
        self.pairing.as_ref()?.flow(direction)
    }
}

impl LinkState {
    /// Returns the version at which the last vgroup started replicating. Fails if a vgroup has not started the link
    /// yet.
    pub(super) fn latest_start(&self, direction: Direction, link: u64) -> Result<u64> {
        self.vgroups.iter().try_fold(0, |latest, vgroup| match (&vgroup.pairing, vgroup.flow(direction)) {
            (Some(pairing), Some(flow)) if flow.link == link => Ok(pairing.born.max(latest)),
            _ => Err(error!(ObjectNotInPrerequisiteState, "not all vgroups have started the replication link yet")),
        })
    }

    /// Returns whether this sink has every client write that its source had in the state `source`.
    fn has_all_of(&self, source: &Self) -> bool {
        let has_all = |own: &VgroupState, theirs: &VgroupState| {
            let Some(hashes) = own.hashes.intersect(theirs.hashes) else { return true };
            let mark = own.flow(Direction::In).and_then(|flow| flow.mark(hashes));
            mark.zip(theirs.pairing.as_ref()).is_some_and(|(mark, theirs)| mark.version >= theirs.written)
        };
        self.vgroups.iter().all(|own| source.vgroups.iter().all(|theirs| has_all(own, theirs)))
    }

    /// Returns a value that changes whenever this sink applies changes.
    fn progress(&self) -> Vec<Option<&Flow>> {
        self.vgroups.iter().map(|own| own.flow(Direction::In)).collect()
    }

    fn behind(&self) -> Error {
        let why = if self.stopped { "it is stopped" } else { self.note.as_deref().unwrap_or("it makes no progress") };
        error!(ObjectNotInPrerequisiteState, "a replication link has not caught up: {why}")
    }
}

/// A handle for sending requests to one of the two clusters of a replicated database.
pub(super) struct Party<'a> {
    manager: &'a LinkManager,
    database: DatabaseId,
    /// The connection to the source and the id of the link. `None` for the local cluster.
    source: Option<(Talk, u64)>,
}

impl<'a> Party<'a> {
    /// Returns the handle for the local cluster.
    pub(super) const fn local(manager: &'a LinkManager, database: DatabaseId) -> Self {
        Self { manager, database, source: None }
    }

    /// Connects to the source of the database, and returns the handles for the local cluster and the source.
    pub(super) async fn both(manager: &'a LinkManager, database: DatabaseId) -> Result<[Self; 2]> {
        let link = manager.context.catalog().inbound(database).ok_or_else(ended)?.link;
        let source = Some((manager.partner.talk_about(database).await?, link));
        Ok([Self::local(manager, database), Self { manager, database, source }])
    }

    /// Sends a request to the cluster that this handle represents, and decodes its response.
    pub(super) async fn ask<T: DeserializeOwned>(&self, inquiry: Inquiry) -> Result<T> {
        match &self.source {
            Some((talk, link)) => talk.ask(Question::Inquire(*link, inquiry)).await,
            None => decode(&self.manager.answer_inquiry(self.database, inquiry).await?).map_err(Error::internal),
        }
    }

    /// Waits until this cluster has every write that `other` accepted before the call. Returns at once if it is not a
    /// sink.
    ///
    /// Schemas have no replication position, so with `with_schema` this also waits until the link is healthy. Fails if
    /// the link makes no progress for `leader_wait_ms`.
    pub(super) async fn catch_up(&self, other: &Self, with_schema: bool) -> Result<()> {
        let target: LinkState = other.ask(Inquiry::Links).await?;
        let (mut state, mut deadline): (LinkState, _) =
            (self.ask(Inquiry::Links).await?, self.manager.context.deadline());
        loop {
            let works = !state.stopped && state.note.is_none();
            if !state.is_sink || (state.has_all_of(&target) && (works || !with_schema)) {
                return Ok(());
            }
            if state.stopped || Instant::now() > deadline {
                return Err(state.behind());
            }
            tokio::time::sleep(POLL).await;
            let next: LinkState = self.ask(Inquiry::Links).await?;
            if works && next.progress() != state.progress() {
                deadline = self.manager.context.deadline();
            }
            state = next;
        }
    }
}

impl Talk {
    /// Sends a database request to the source of a link. Returns `None` if the source's version does not support it.
    pub(super) async fn try_inquire<T: DeserializeOwned>(&self, link: u64, inquiry: Inquiry) -> Result<Option<T>> {
        match self.ask(Question::Inquire(link, inquiry)).await {
            Err(error) if error.state() == SqlState::FeatureNotSupported => Ok(None),
            answer => answer.map(Some),
        }
    }
}

impl LinkManager {
    /// Handles a request about a local replicated database, and returns the encoded response.
    pub(super) async fn answer_inquiry(&self, id: DatabaseId, inquiry: Inquiry) -> Result<bytes::Bytes> {
        if self.context.catalog().level < level::PAIR_CHECKS {
            return Err(error!(
                FeatureNotSupported,
                "some dnodes run an older version, which cannot compare two clusters"
            )
            .with_hint("Upgrade both clusters first. SHOW VERSIONS lists the version of each dnode"));
        }
        let contents = Contents::new(self, id)?;
        let Contents { catalog, database, .. } = &contents;
        Ok(match inquiry {
            Inquiry::Links => {
                let vgroups =
                    try_join_all(database.vgroups.iter().map(|id| self.ask_vgroup_state(&catalog.vgroups[id])));
                let inbound = catalog.inbound(id);
                encode(&LinkState {
                    vgroups: vgroups.await?,
                    is_sink: inbound.is_some(),
                    stopped: inbound.is_some_and(|own| own.stopped),
                    note: catalog.link_failure(id),
                })
            }
            Inquiry::AcceptLead(version) => {
                for vgroup in &database.vgroups {
                    self.tasks.assign_to_leader(*vgroup, Task::AcceptLead(*vgroup, version)).await?;
                }
                encode(&())
            }
            Inquiry::Lifetimes => encode(&lifetimes::list(catalog, database)),
            Inquiry::HasTtl(names) => {
                let has_ttl = |table| matches!(table, Some(model::schema::Table::Child(child)) if child.ttl.is_some());
                encode(&self.router.lookup(id, &names).await?.into_iter().map(has_ttl).collect::<Vec<bool>>())
            }
            Inquiry::KeepFloor(shape) => {
                encode(&contents.keep_floor(&shape, self.context.time_ms() - self.clock.ahead_ms())?)
            }
            Inquiry::Checksums(probe) => encode(&contents.scan(&probe).await?),
            Inquiry::Repair(shape, repair) => encode(&repair.apply(&contents, &shape).await?),
        })
    }

    async fn ask_vgroup_state(&self, vgroup: &model::catalog::Vgroup) -> Result<VgroupState> {
        match self.tasks.assign_to_leader(vgroup.id, Task::Pairing(vgroup.id)).await? {
            Report::Pairing { pairing, clock } => {
                Ok(VgroupState { hashes: vgroup.hashes(), pairing: pairing.map(|pairing| *pairing), clock })
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Reports the replication state of a vgroup that this dnode leads.
    pub(crate) async fn report_pairing(&self, vgroup: VgroupId) -> Result<Report> {
        let vnode = self.aligned(vgroup).await?.shard.vnode().map_err(failed)?;
        Ok(Report::Pairing { pairing: vnode.pairing().map(Box::new), clock: vnode.clock() })
    }
}
