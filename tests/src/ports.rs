//! Allocates ports for servers that start later or restart. No other test gets the same port, in this process or in
//! another.
//!
//! A process claims a block of ports by binding its first port for UDP. No server here uses UDP, and the system
//! releases the port however the process ends. `scripts/three_dnodes.py` claims the same blocks in the same way.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, UdpSocket};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use tokio::net::TcpSocket;

/// The range to allocate from. It is below the ephemeral ports that the system assigns to connections and to listeners
/// on port 0.
const PORTS: Range<u16> = 10_000..32_000;

/// The number of ports that are claimed at a time.
const BLOCK_SIZE: u16 = 100;

/// Returns a free port that no other caller will get.
///
/// # Panics
///
/// If the machine has no free port.
#[must_use]
pub fn free_port() -> u16 {
    static OWN: Mutex<PortAllocator> = Mutex::new(PortAllocator::new());
    OWN.lock().expect("nobody panics with the ports").next().expect("there is a free port")
}

/// Returns the cluster port for a data directory, which is the same each time. A server at a new address would take
/// itself for a copy.
pub(crate) fn find_rpc_port(data: &Path) -> u16 {
    static ASSIGNED: Mutex<BTreeMap<PathBuf, u16>> = Mutex::new(BTreeMap::new());
    *ASSIGNED.lock().expect("nobody panics with the ports").entry(data.to_owned()).or_insert_with(free_port)
}

/// An iterator over free ports, which claims further blocks as needed.
struct PortAllocator {
    claims: Vec<UdpSocket>,
    /// The unused ports of the newest block.
    unused: Range<u16>,
}

impl PortAllocator {
    const fn new() -> Self {
        Self { claims: Vec::new(), unused: 0..0 }
    }
}

impl Iterator for PortAllocator {
    type Item = u16;

    fn next(&mut self) -> Option<u16> {
        loop {
            if let Some(port) = self.unused.find(|port| is_free(*port)) {
                return Some(port);
            }
            let claim = |first| Some((first, UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok()?));
            let (first, claim) = PORTS.step_by(BLOCK_SIZE.into()).find_map(claim)?;
            self.claims.push(claim);
            self.unused = first..first + BLOCK_SIZE;
        }
    }
}

/// Returns whether a port can be bound. It does not listen, because a child process forked by another thread inherits
/// the socket briefly and would block the server.
fn is_free(port: u16) -> bool {
    let bound = TcpSocket::new_v4().and_then(|socket| {
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, port).into())
    });
    bound.is_ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn unbound_ports_are_not_allocated_twice() {
        let mut one = PortAllocator::new();
        let mut other = PortAllocator::new();
        let all = one.by_ref().zip(&mut other).take(1000).flat_map(<[u16; 2]>::from);
        assert_eq!(BTreeSet::from_iter(all).len(), 2000);
    }

    #[test]
    fn port_in_use_is_skipped() {
        let mut ports = PortAllocator::new();
        let taken = ports.next().expect("there is one");
        let _stranger = TcpListener::bind((Ipv4Addr::LOCALHOST, taken)).expect("it is free");
        ports.unused.start = taken;
        assert_ne!(ports.next(), Some(taken));
    }
}
