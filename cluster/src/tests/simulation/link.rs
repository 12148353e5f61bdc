//! The link between two simulated clusters. It replaces the PostgreSQL port: `SUBSCRIBE` is sent over the simulated
//! network.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures::FutureExt;
use futures::future::BoxFuture;
use model::plane::{Command, Reply};
use model::replication::Url;
use model::{Error, Result, error};
use parking_lot::Mutex;

use super::network::{SimulatedNetwork, dnode_number};
use crate::Node;
use crate::peers::lanes::Lane;
use crate::world::{SourceConnection, SourceConnector};

/// The dnodes that accept clients, by number. Clones share the same map.
pub(super) type Listeners = Arc<Mutex<BTreeMap<usize, Weak<Node>>>>;

/// Connects one dnode to other clusters. A URL is a comma-separated list of endpoints.
#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) own: usize,
    pub(super) network: SimulatedNetwork,
    pub(super) listeners: Listeners,
}

/// A session with one process. It does not survive a restart of that process.
struct Connection {
    dialer: Dialer,
    host: String,
    node: Weak<Node>,
}

fn no_response_error(host: &str) -> Error {
    error!(CannotConnectNow, "{host} does not answer")
}

impl SourceConnector for Dialer {
    fn hosts(&self, url: &Url) -> Result<String> {
        Ok(url.0.clone())
    }

    fn connect<'a>(&'a self, url: &'a Url) -> BoxFuture<'a, Result<Box<dyn SourceConnection>>> {
        Box::pin(async move {
            for host in url.0.split(',') {
                let listeners = self.listeners.clone();
                let server = dnode_number(host);
                let accept = move |_| async move { (listeners.lock().get(&server).cloned(), 0) }.boxed();
                if let Ok(Some(node)) = self.network.call(self.own, host, (Lane::Calls, 0), accept).await {
                    return Ok(Box::new(Connection { dialer: self.clone(), host: host.to_owned(), node }) as _);
                }
            }
            Err(no_response_error(&url.0))
        })
    }
}

impl SourceConnection for Connection {
    fn request(&self, question: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>>> {
        Box::pin(async move {
            let node = self.node.clone();
            let host = self.host.clone();
            let subscribe = async move {
                let node = node.upgrade().ok_or_else(|| no_response_error(&host))?;
                match node.plane().admin(Command::Subscribe { request: question, is_superuser: true }).await? {
                    Reply::Subscribed(answer) => Ok(answer),
                    other => Err(Error::internal(format!("SUBSCRIBE gave {other:?}"))),
                }
            };
            let work = move |_| subscribe.map(|answer| (answer, 0)).boxed();
            let answer = self.dialer.network.call(self.dialer.own, &self.host, (Lane::Calls, 0), work).await;
            answer.map_err(|_| no_response_error(&self.host))?
        })
    }
}
