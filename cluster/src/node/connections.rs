//! Lists and cancels sessions across all dnodes, for SHOW CONNECTIONS, SHOW QUERIES, KILL QUERY and KILL CONNECTION.

use std::sync::Arc;

use futures::future::join_all;
use model::connection::{Connection, Connections, Stop};
use model::{DnodeId, Error, Result, error};

use super::Node;
use crate::peers::{Request, Response};

impl Node {
    /// Registers the sessions of this process, so that any dnode can list and cancel them. Only the first call has an
    /// effect.
    pub fn serves(&self, sessions: Arc<dyn Connections>) {
        let _ = self.sessions.set(sessions);
    }

    /// Returns the client connections of this dnode.
    pub(super) fn own_connections(&self) -> Vec<Connection> {
        let mut own = self.sessions.get().map(|sessions| sessions.connections()).unwrap_or_default();
        own.iter_mut().for_each(|connection| connection.dnode = self.dnode());
        own
    }

    /// Cancels a query or session on this dnode. Returns whether it was found.
    pub(super) fn stop_own(&self, backend: i32, what: Stop) -> bool {
        self.sessions.get().is_some_and(|sessions| sessions.stop(backend, what))
    }

    /// Returns the client connections of all reachable dnodes, ordered by dnode.
    pub(crate) async fn connections(&self) -> Vec<Connection> {
        let catalog = self.catalog();
        let others = catalog.dnodes.values().filter(|peer| peer.id != self.dnode());
        let asked = others.map(|peer| self.world.network.call(&peer.endpoint, Request::Connections));
        let mut all = self.own_connections();
        for answer in join_all(asked.collect::<Vec<_>>()).await {
            if let Ok(Response::Connections(said)) = answer {
                all.extend(said);
            }
        }
        all.sort_by_key(|of| (of.dnode, of.login_ms, of.backend));
        all
    }

    /// Cancels a query or session on any dnode.
    ///
    /// # Errors
    ///
    /// `UndefinedObject` if it does not exist, and `CannotConnectNow` if its dnode is unreachable.
    pub(crate) async fn stop(&self, dnode: DnodeId, backend: i32, what: Stop) -> Result<()> {
        let stopped = if dnode == self.dnode() {
            self.stop_own(backend, what)
        } else {
            let catalog = self.catalog();
            let peer = catalog
                .dnodes
                .get(&dnode)
                .ok_or_else(|| error!(UndefinedObject, "dnode {} does not exist", dnode.0))?;
            match self.world.network.call(&peer.endpoint, Request::Stop { backend, what }).await {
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
            Stop::Session => error!(UndefinedObject, "the connection does not exist").with_hint("See SHOW CONNECTIONS"),
            Stop::Running | Stop::Statement(_) => {
                error!(UndefinedObject, "the query does not exist or has already finished")
                    .with_hint("See SHOW QUERIES")
            }
        })
    }
}
