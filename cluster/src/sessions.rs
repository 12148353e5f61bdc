//! Lists and cancels sessions across all dnodes, for SHOW CONNECTIONS, SHOW QUERIES, KILL QUERY and KILL CONNECTION.

use std::sync::{Arc, OnceLock};

use futures::future::join_all;
use model::connection::{CancelScope, Connection, Connections};
use model::policy::JobHistory;
use model::schema::property::Owner;
use model::statements::{StatementStatistics, StatisticsRequest};
use model::{DnodeId, Error, Result, error};
use parking_lot::Mutex;

use crate::context::DnodeContext;
use crate::peers::{Request, Response};

/// Gives access to the client sessions of this dnode and of its peers.
pub(crate) struct SessionRegistry {
    /// The sessions of this process, if it serves any.
    local: OnceLock<Arc<dyn Connections>>,
    /// The history of the policy jobs that ran on this dnode.
    pub(crate) policy_runs: Mutex<Vec<JobHistory>>,
    context: Arc<DnodeContext>,
}

impl SessionRegistry {
    pub(crate) fn new(context: &Arc<DnodeContext>) -> Arc<Self> {
        Arc::new(Self { local: OnceLock::default(), policy_runs: Mutex::default(), context: Arc::clone(context) })
    }

    /// Registers the sessions of this process, so that any dnode can list and cancel them. Only the first call has an
    /// effect.
    pub(crate) fn register(&self, sessions: Arc<dyn Connections>) {
        let _ = self.local.set(sessions);
    }

    /// Returns the client connections of this dnode.
    pub(crate) fn local_connections(&self) -> Vec<Connection> {
        let mut connections = self.local.get().map(|sessions| sessions.connections()).unwrap_or_default();
        connections.iter_mut().for_each(|connection| connection.dnode = self.context.dnode());
        connections
    }

    /// Returns the identity of a session of this process among all clusters.
    pub(crate) fn owner(&self, backend: i32) -> Owner {
        let writer = self.context.writer_id();
        Owner { cluster: self.context.catalog().cluster_id, dnode: self.context.dnode(), writer, session: backend }
    }

    /// Cancels a query or session on this dnode. Returns whether it was found.
    pub(crate) fn cancel_local_backend(&self, backend: i32, what: CancelScope) -> bool {
        self.local.get().is_some_and(|sessions| sessions.stop(backend, what))
    }

    /// Returns the client connections of all reachable dnodes, ordered by dnode.
    pub(crate) async fn cluster_connections(&self) -> Vec<Connection> {
        let mut connections = self.local_connections();
        for (_, answer) in self.ask_peers(|| Request::Connections).await {
            if let Response::Connections(peer_connections) = answer {
                connections.extend(peer_connections);
            }
        }
        connections.sort_by_key(|connection| (connection.dnode, connection.login_ms, connection.backend));
        connections
    }

    /// Returns or resets the statement statistics of this dnode.
    pub(crate) fn local_statistics(&self, request: StatisticsRequest) -> StatementStatistics {
        self.local.get().map(|sessions| sessions.statistics(request)).unwrap_or_default()
    }

    /// Returns or resets the statement statistics of all reachable dnodes.
    pub(crate) async fn cluster_statistics(&self, request: StatisticsRequest) -> Vec<(DnodeId, StatementStatistics)> {
        let mut by_dnode = vec![(self.context.dnode(), self.local_statistics(request))];
        for (dnode, answer) in self.ask_peers(|| Request::Statistics(request)).await {
            if let Response::Statistics(statistics) = answer {
                by_dnode.push((dnode, statistics));
            }
        }
        by_dnode
    }

    pub(crate) async fn cluster_policy_runs(&self) -> Vec<JobHistory> {
        let mut histories = self.policy_runs.lock().clone();
        for (_, answer) in self.ask_peers(|| Request::PolicyRuns).await {
            if let Response::PolicyRuns(runs) = answer {
                histories.extend(runs);
            }
        }
        histories
    }

    /// Returns the answers of the other reachable dnodes.
    async fn ask_peers(&self, request: impl Fn() -> Request) -> Vec<(DnodeId, Response)> {
        let catalog = self.context.catalog();
        let local_dnode = self.context.dnode();
        let others: Vec<_> = catalog.dnodes.values().filter(|peer| peer.id != local_dnode).collect();
        let calls: Vec<_> =
            others.iter().map(|peer| self.context.world.network.call(&peer.endpoint, request())).collect();
        join_all(calls)
            .await
            .into_iter()
            .zip(others)
            .filter_map(|(answer, peer)| Some((peer.id, answer.ok()?)))
            .collect()
    }

    /// Cancels a query or session on any dnode.
    ///
    /// # Errors
    ///
    /// `UndefinedObject` if it does not exist, and `CannotConnectNow` if its dnode is unreachable.
    pub(crate) async fn stop_session(&self, dnode: DnodeId, backend: i32, what: CancelScope) -> Result<()> {
        let stopped = if dnode == self.context.dnode() {
            self.cancel_local_backend(backend, what)
        } else {
            let catalog = self.context.catalog();
            let peer = catalog
                .dnodes
                .get(&dnode)
                .ok_or_else(|| error!(UndefinedObject, "dnode {} does not exist", dnode.0))?;
            match self.context.world.network.call(&peer.endpoint, Request::Stop { backend, what }).await {
                Ok(Response::Stopped(stopped)) => stopped,
                Ok(Response::Failed(refusal)) => return Err(refusal.into()),
                Ok(other) => {
                    return Err(Error::internal(format!("unexpected response from {}: {other:?}", peer.endpoint)));
                }
                Err(unreachable) => return Err(error!(CannotConnectNow, "dnode {}: {unreachable}", dnode.0)),
            }
        };
        if stopped {
            return Ok(());
        }
        Err(match what {
            CancelScope::Session => {
                error!(UndefinedObject, "the connection does not exist").with_hint("See SHOW CONNECTIONS")
            }
            CancelScope::Running | CancelScope::Statement(_) => {
                error!(UndefinedObject, "the query does not exist or has already finished")
                    .with_hint("See SHOW QUERIES")
            }
        })
    }
}
