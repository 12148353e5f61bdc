//! Opens TCP connections to dnodes, and remembers the addresses of their host names.
//!
//! A lookup may take longer than the timeout of a connection or of a request. It therefore runs in a task of its own,
//! and connections use its last result meanwhile, or while the name server is down.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The timeout for connecting to one address.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

type Addresses = Result<Vec<SocketAddr>, String>;

/// The addresses of the endpoints that this dnode connects to.
#[derive(Default)]
pub(super) struct Resolver(Mutex<HashMap<String, Host>>);

#[derive(Default)]
struct Host {
    known: Vec<SocketAddr>,
    lookup: Option<Shared<BoxFuture<'static, Addresses>>>,
}

impl Resolver {
    /// Connects to the first address of `endpoint` that accepts.
    pub(super) async fn connect(&self, endpoint: &str) -> io::Result<TcpStream> {
        let name = endpoint.to_owned();
        let lookup =
            async { tokio::net::lookup_host(name).await.map(Vec::from_iter).map_err(|error| error.to_string()) };
        let mut failure = io::Error::other("the host has no address");
        for address in self.resolve(endpoint, lookup.boxed()).await.map_err(io::Error::other)? {
            match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
                Ok(Ok(stream)) => return stream.set_nodelay(true).map(|()| stream),
                Ok(Err(error)) => failure = error,
                Err(elapsed) => failure = elapsed.into(),
            }
        }
        Err(failure)
    }

    /// Starts `lookup` unless one is running, and waits for it only if no address is known.
    async fn resolve(&self, endpoint: &str, lookup: BoxFuture<'static, Addresses>) -> Addresses {
        if let Ok(address) = endpoint.parse() {
            return Ok(vec![address]);
        }
        let (known, running) = {
            let mut hosts = self.0.lock();
            let host = hosts.entry(endpoint.to_owned()).or_default();
            let finished = host.lookup.take_if(|running| running.peek().is_some());
            if let Some(Ok(found)) = finished.as_ref().and_then(Shared::peek) {
                host.known.clone_from(found);
            }
            let running = host.lookup.get_or_insert_with(|| {
                let lookup = lookup.shared();
                tokio::spawn(lookup.clone());
                lookup
            });
            (host.known.clone(), running.clone())
        };
        if known.is_empty() { running.await } else { Ok(known) }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn last_address_is_used_while_lookups_fail_or_hang() {
        let resolver = Resolver::default();
        let at = |port: u16| Ok(vec![SocketAddr::from(([127, 0, 0, 1], port))]);
        for (lookup, expected) in [
            (ready(at(1)).boxed(), at(1)),
            (ready(Err("no name server".to_owned())).boxed(), at(1)),
            (ready(at(2)).boxed(), at(1)),
            (pending().boxed(), at(2)),
            (ready(at(3)).boxed(), at(2)),
        ] {
            assert_eq!(resolver.resolve("db1:6030", lookup).await, expected);
            tokio::task::yield_now().await;
        }
    }
}
