//! Asks the other dnodes for their version and clock, and keeps their last answers. These determine the feature level
//! of the cluster and reveal wrong clocks. The periodic polling is driven by [`crate::clock`].
//!
//! Every dnode polls every other one, so that each can show an operator its own view of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use model::catalog::{Catalog, CatalogChange, Dnode};
use model::plane::DnodeVersion;
use model::{AlertKind, DnodeId, Error, Result, error, feature_level};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::context::{AlertCondition, DnodeContext, format_with_hint};
use crate::identity::ABANDONED_UUID;
use crate::peers::{Caller, Hello, Request, Response};

/// The number of maintenance rounds between two polls of a dnode.
const POLL_ROUNDS: u32 = 5;

/// The timeout for one poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of missed polls after which a dnode's last response is ignored, because it may come back with another
/// version.
const MISSED_POLLS_MAX: u32 = 3;

/// The time for which a call from another cluster is reported.
const FOREIGN_CALL_AGE_MAX: Duration = Duration::from_secs(10);

/// Joins the release of the time zone rules to the version in a [`Hello`], whose fields cannot change.
const TZDATA_SEPARATOR: &str = "+tzdata.";

/// A clock reading: a monotonic instant, and the wall-clock time at that instant in milliseconds since the epoch.
pub(crate) type ClockReading = (Instant, i64);

/// The version, feature level and clock that a dnode reported.
#[derive(Clone)]
struct PeerInfo {
    received_at: Instant,
    version: String,
    tzdata_version: Option<String>,
    level: u32,
    /// The time that the dnode reported.
    clock: ClockReading,
}

impl PeerInfo {
    /// Records a greeting that was sent at about `sent_at`.
    fn new(hello: &Hello, sent_at: Instant) -> Self {
        let mut versions = hello.version.split(TZDATA_SEPARATOR).map(str::to_owned);
        Self {
            received_at: Instant::now(),
            version: versions.next().unwrap_or_default(),
            tzdata_version: versions.next(),
            level: hello.level,
            clock: (sent_at, hello.now_ms),
        }
    }
}

/// Returns the dnodes other than `local_dnode` that have joined the cluster.
pub(crate) fn joined_peers(catalog: &Catalog, local_dnode: DnodeId) -> impl Iterator<Item = &Dnode> {
    catalog.dnodes.values().filter(move |dnode| dnode.id != local_dnode && catalog.has_joined(dnode.id))
}

/// Returns the dnodes that must support a feature level before it is enabled. Dnodes that were declared lost are
/// excluded, because they never respond again.
fn active_dnodes(catalog: &Catalog) -> impl Iterator<Item = DnodeId> {
    let joined = catalog.dnodes.keys().filter(|dnode| catalog.has_joined(**dnode));
    joined.filter(|dnode| catalog.joined.get(dnode) != Some(&ABANDONED_UUID)).copied()
}

/// Tracks the version, feature level and clock that each other dnode last reported.
pub(crate) struct PeerMonitor {
    reports: Mutex<BTreeMap<DnodeId, PeerInfo>>,
    /// The number of consecutive polls that each dnode has missed.
    missed_polls: Mutex<BTreeMap<DnodeId, u32>>,
    /// The last other cluster that has called this dnode as its member, and when.
    foreign_call: Mutex<Option<(u64, Instant)>>,
    /// The reason why the last attempt to raise the level found no shared `join_token`.
    token_error: Mutex<Option<Error>>,
    context: Arc<DnodeContext>,
}

impl PeerMonitor {
    pub(crate) fn new(context: &Arc<DnodeContext>) -> Arc<Self> {
        Arc::new(Self {
            reports: Mutex::default(),
            missed_polls: Mutex::default(),
            foreign_call: Mutex::default(),
            token_error: Mutex::default(),
            context: Arc::clone(context),
        })
    }

    /// Returns the interval at which the other dnodes are asked for their version and clock.
    pub(crate) fn poll_interval(&self) -> Duration {
        Duration::from_millis(self.context.settings.background_ms) * POLL_ROUNDS
    }

    /// Returns this dnode's version, feature level and current time, as reported to its peers.
    pub(crate) fn hello(&self) -> Hello {
        let mut version = env!("CARGO_PKG_VERSION").to_owned();
        version.extend(self.context.world.tzdata_version.map(|tzdata| format!("{TZDATA_SEPARATOR}{tzdata}")));
        Hello { version, level: self.context.world.feature_level, now_ms: self.context.world.clock.now_ms() }
    }

    /// Asks all other dnodes for their version and clock, and stores the answers.
    pub(crate) async fn poll(&self) {
        let catalog = self.context.catalog();
        let polls = joined_peers(&catalog, self.context.dnode())
            .map(|peer| async { (peer.id, self.poll_peer(&peer.endpoint).await) });
        for (dnode, answer) in join_all(polls.collect::<Vec<_>>()).await {
            if let Some(info) = answer {
                self.reports.lock().insert(dnode, info);
                self.missed_polls.lock().remove(&dnode);
            } else {
                *self.missed_polls.lock().entry(dnode).or_default() += 1;
            }
        }
        let catalog = self.context.catalog();
        self.reports.lock().retain(|dnode, _| catalog.dnodes.contains_key(dnode));
        self.missed_polls.lock().retain(|dnode, _| catalog.dnodes.contains_key(dnode));
    }

    /// Returns the dnodes that have missed the last [`MISSED_POLLS_MAX`] polls.
    pub(crate) fn unreachable_dnodes(&self) -> BTreeSet<DnodeId> {
        self.missed_polls
            .lock()
            .iter()
            .filter(|(_, missed)| **missed >= MISSED_POLLS_MAX)
            .map(|(dnode, _)| *dnode)
            .collect()
    }

    async fn poll_peer(&self, endpoint: &str) -> Option<PeerInfo> {
        let started_at = Instant::now();
        let call = self.context.world.network.call(endpoint, Request::Hello);
        match tokio::time::timeout(POLL_TIMEOUT, call).await {
            Ok(Ok(Response::Hello(hello))) => Some(PeerInfo::new(&hello, started_at + started_at.elapsed() / 2)),
            _ => None,
        }
    }

    /// Returns the latest time that another dnode has accepted, if any has.
    pub(crate) async fn fetch_agreed_time(&self) -> Option<i64> {
        let catalog = self.context.catalog();
        let calls = joined_peers(&catalog, self.context.dnode()).map(|peer| {
            tokio::time::timeout(POLL_TIMEOUT, self.context.world.network.call(&peer.endpoint, Request::AgreedTime))
        });
        let times = join_all(calls.collect::<Vec<_>>()).await.into_iter().filter_map(|answer| match answer {
            Ok(Ok(Response::Index(ms @ 1..))) => i64::try_from(ms).ok(),
            _ => None,
        });
        times.max()
    }

    /// Returns a dnode's last poll response if it is recent.
    fn recent_peer_info(&self, dnode: DnodeId) -> Option<PeerInfo> {
        self.peer_info_since(dnode, Instant::now().checked_sub(self.poll_interval() * MISSED_POLLS_MAX + POLL_TIMEOUT))
    }

    /// Returns a dnode's last poll response if it arrived at or after `since`.
    fn peer_info_since(&self, dnode: DnodeId, since: Option<Instant>) -> Option<PeerInfo> {
        if dnode == self.context.dnode() {
            return Some(PeerInfo::new(&self.hello(), Instant::now()));
        }
        let info = self.reports.lock().get(&dnode).cloned()?;
        (Some(info.received_at) >= since).then_some(info)
    }

    /// Returns the recent clock readings of the other dnodes.
    pub(crate) fn peer_clocks(&self) -> Vec<(DnodeId, ClockReading)> {
        let catalog = self.context.catalog();
        joined_peers(&catalog, self.context.dnode())
            .filter_map(|peer| Some((peer.id, self.recent_peer_info(peer.id)?.clock)))
            .collect()
    }

    /// Returns the change that raises the feature level, if every dnode supports a higher one. An unreachable dnode
    /// prevents this.
    pub(crate) async fn next_feature_level(&self, catalog: &Catalog) -> Option<CatalogChange> {
        let mut levels = active_dnodes(catalog)
            .map(|dnode| self.recent_peer_info(dnode).map_or(feature_level::FIRST, |info| info.level));
        if levels.any(|level| level <= catalog.level) {
            return None;
        }
        // Poll again first. Raising the level is irreversible, and a dnode may have been downgraded since its last
        // response.
        let started_at = Instant::now();
        self.poll().await;
        let levels = active_dnodes(catalog).map(|dnode| Some(self.peer_info_since(dnode, Some(started_at))?.level));
        let level = levels.min().flatten()?;

        // The conversion makes privileges strict, which would cut off a dnode with another token.
        let token_error = self.check_shared_token().await.err();
        let has_shared_token = token_error.is_none();
        *self.token_error.lock() = token_error;
        let known_by = catalog.dnodes.keys().filter(|dnode| catalog.has_joined(**dnode)).copied().collect();
        (has_shared_token && level > catalog.level).then_some(CatalogChange::RaiseLevel { level, known_by })
    }

    /// Returns an alert for each dnode that keeps the cluster below the feature level that this dnode supports.
    pub(crate) fn feature_level_alerts(&self, catalog: &Catalog) -> Vec<AlertCondition> {
        if catalog.level >= self.context.world.feature_level {
            return Vec::new();
        }
        let why = |peer: &Dnode| match self.recent_peer_info(peer.id) {
            Some(info) if info.level >= self.context.world.feature_level => None,
            Some(info) => Some(format!("runs marigraph {}", info.version)),
            None => Some("is unreachable".to_owned()),
        };
        let to_alert = |peer: &Dnode| {
            let message = format!(
                "dnode {} at {} {}: the cluster stays at feature level {} until all dnodes report support for a \
                 higher one",
                peer.id.0,
                peer.endpoint,
                why(peer)?,
                catalog.level
            );
            Some((peer.id, AlertKind::Level, message))
        };
        let token_alert = self.token_error.lock().as_ref().map(|error| {
            let message = format!("the cluster stays at feature level {}: {}", catalog.level, format_with_hint(error));
            (self.context.dnode(), AlertKind::Level, message)
        });
        joined_peers(catalog, self.context.dnode()).filter_map(to_alert).chain(token_alert).collect()
    }

    /// Returns an alert for each dnode that has other time zone rules than this one.
    pub(crate) fn tzdata_alerts(&self, catalog: &Catalog) -> Vec<AlertCondition> {
        let compare = |peer: &Dnode| {
            let own_version = self.context.world.tzdata_version?;
            let peer_version = self.recent_peer_info(peer.id)?.tzdata_version?;
            let message = format!(
                "dnode {} has the time zone rules {peer_version}, but this dnode has {own_version}, so local times \
                 can differ. Give all dnodes the same version and tzdata_dir",
                peer.id.0
            );
            (own_version != peer_version).then_some((peer.id, AlertKind::Tzdata, message))
        };
        joined_peers(catalog, self.context.dnode()).filter_map(compare).collect()
    }

    /// Notes it if `caller` belongs to another cluster, and has the `join_token` of this one.
    pub(crate) fn record_foreign_call(&self, caller: &Caller) {
        let caller_cluster = caller.identity.cluster_id;
        let own_cluster = self.context.identity().cluster_id;
        if ![0, own_cluster].contains(&caller_cluster)
            && own_cluster != 0
            && caller.token == Some(self.context.settings.token_digest())
        {
            *self.foreign_call.lock() = Some((caller_cluster, Instant::now()));
        }
    }

    /// Returns a message while another cluster takes this dnode for its member.
    pub(crate) fn describe_foreign_calls(&self) -> Option<String> {
        let (cluster, _) = self.foreign_call.lock().filter(|(_, time)| time.elapsed() < FOREIGN_CALL_AGE_MAX)?;
        Some(format!(
            "cluster {cluster:016x} has a dnode at this endpoint. If this dnode has lost its data, it has founded a \
             second cluster: stop it, and let it join the first with first_ep"
        ))
    }

    /// Returns the versions of this dnode and of all dnodes that have responded recently.
    pub(crate) fn versions(&self) -> Vec<DnodeVersion> {
        let catalog = self.context.catalog();
        let version = |dnode: &DnodeId| {
            let info = self.recent_peer_info(*dnode)?;
            Some(DnodeVersion { dnode: *dnode, version: info.version, level: info.level })
        };
        catalog.dnodes.keys().filter_map(version).collect()
    }

    /// Checks that all dnodes have the same `join_token`, so that they still accept each other's requests once
    /// privileges are enforced.
    pub(crate) async fn check_shared_token(&self) -> Result<()> {
        let catalog = self.context.catalog();
        if catalog.access.enforced || self.context.settings.has_peer_certificates {
            return Ok(());
        }
        let peers: Vec<_> = active_dnodes(&catalog).filter(|dnode| *dnode != self.context.dnode()).collect();
        for dnode in peers {
            let request = self.context.request_maintenance(&catalog, dnode, Request::CheckToken);
            let reason = match tokio::time::timeout_at(self.context.deadline(), request).await {
                Ok(Ok(())) => continue,
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("dnode {} does not respond", dnode.0),
            };
            return Err(error!(ObjectNotInPrerequisiteState, "cannot enforce privileges: {reason}")
                .with_hint("Start all dnodes with the same join_token"));
        }
        Ok(())
    }

    /// Rejects a caller whose version does not support the cluster's feature level. The receiver must check this,
    /// because released versions that predate feature levels cannot check it themselves.
    pub(crate) fn check_version(&self, caller: &Caller) -> Result<()> {
        let level = self.context.catalog().level.max(feature_level::OLDEST_RUNNING);
        if caller.supported_level >= level { Ok(()) } else { Err(version_too_old(caller.supported_level, level)) }
    }
}

/// Returns the 42501 error for a dnode whose version does not support the cluster's feature level.
fn version_too_old(knows: u32, level: u32) -> Error {
    let version = |level| feature_level::version(level).unwrap_or("(unknown version)");
    error!(
        InsufficientPrivilege,
        "this dnode runs marigraph {}, which is too old: it supports feature level {knows}, but the cluster is at \
         level {level}",
        version(knows)
    )
    .with_hint(format!("Install marigraph {} or newer on this dnode", version(level)))
}
