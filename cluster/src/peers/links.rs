//! Finds out which links to other dnodes fail, and chooses a relay for each of them.
//!
//! A link is checked every few seconds, and at once when a request on it is slow or fails. The probe is larger than a
//! packet, so that a link with a wrong MTU fails too. Start reading at [`Links::monitor`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::Request;
use super::lanes::{Lane, Transport};

/// The size of a probe and of its response. It exceeds a jumbo frame.
const PROBE_BYTES: usize = 9 << 10;

/// The time after which a request makes its link suspect, and after which a probe is also sent through relays.
const SLOW_AFTER: Duration = Duration::from_millis(250);

/// The timeout of a probe. It is doubled on a link that has already failed, which may only be slow.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_250);

/// A link gets at least this many times its last round trip, both for a probe and between two checks. On a narrow link,
/// the probes would otherwise fill it and make each other fail.
const ROUND_TRIP_FACTOR: u32 = 4;

/// A probe that fails sooner than this was refused, so a machine is there.
const REFUSAL_TIME_MAX: Duration = Duration::from_millis(400);

/// The time between the starts of two checks of a link that is suspect, faulty or sound.
const SUSPECT_INTERVAL: Duration = Duration::from_millis(500);
const FAULTY_INTERVAL: Duration = Duration::from_secs(1);
const SOUND_INTERVAL: Duration = Duration::from_secs(5);

/// The interval at which the monitor looks for links that are due.
const MONITOR_INTERVAL: Duration = Duration::from_millis(125);

/// The most dnodes that one check tries as relays.
const RELAYS_MAX: usize = 4;

/// The state of a link on which probes fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// Requests go through the dnode at this endpoint.
    Relayed(String),
    /// No relay reaches the dnode either. Requests are still sent directly.
    Unreachable {
        /// The start of the last check.
        checked_at: Instant,
        /// Whether the check before it has failed too.
        is_confirmed: bool,
        /// Whether probes time out. Otherwise they are refused, as when the process has ended.
        is_silent: bool,
    },
}

/// The faulty links of a dnode, by the endpoint at their other end.
pub type LinkFaults = BTreeMap<String, LinkFault>;

/// The way that a request takes.
#[derive(Clone, Debug)]
pub(crate) struct Route<'a> {
    pub(crate) endpoint: &'a str,
    pub(crate) relay: Option<String>,
}

impl Route<'_> {
    /// Returns the endpoint to which this dnode connects.
    pub(crate) fn first_hop(&self) -> &str {
        self.relay.as_deref().unwrap_or(self.endpoint)
    }
}

/// The links from this dnode to the others.
#[derive(Default)]
pub(crate) struct Links {
    faults: watch::Sender<LinkFaults>,
    suspects: Mutex<BTreeSet<String>>,
    /// The time that the last direct probe took on each link where one has succeeded.
    round_trips: Mutex<BTreeMap<String, Duration>>,
}

impl Links {
    pub(crate) fn faults(&self) -> LinkFaults {
        self.faults.borrow().clone()
    }

    /// Returns the route for a request that starts now.
    pub(crate) fn choose_route<'a>(&self, endpoint: &'a str) -> Route<'a> {
        let relay = match self.faults.borrow().get(endpoint) {
            Some(LinkFault::Relayed(relay)) => Some(relay.clone()),
            _ => None,
        };
        Route { endpoint, relay }
    }

    /// Asks for an early check of the link to `endpoint`.
    pub(crate) fn suspect(&self, endpoint: &str) {
        self.suspects.lock().insert(endpoint.to_owned());
    }

    /// Has the link of a pending request checked. Returns when the request should be given up, because a later check
    /// has found a better route, or none.
    pub(crate) async fn wait_until_broken(&self, route: &Route<'_>) {
        let started_at = Instant::now();
        let is_broken = |faults: &LinkFaults| match faults.get(route.endpoint) {
            Some(LinkFault::Relayed(relay)) => route.relay.as_ref() != Some(relay),
            Some(LinkFault::Unreachable { checked_at, is_confirmed, .. }) => *is_confirmed && *checked_at > started_at,
            None => false,
        };

        sleep(SLOW_AFTER).await;
        let mut faults = self.faults.subscribe();
        loop {
            self.suspect(route.endpoint);
            if timeout(FAULTY_INTERVAL, faults.wait_for(is_broken)).await.is_ok() {
                return;
            }
        }
    }

    /// Checks the links to all peers of `transport`. Never returns.
    pub(crate) async fn monitor(&self, transport: &dyn Transport) {
        let mut checks = FuturesUnordered::new();
        let mut running = BTreeSet::new();
        let mut started_at: BTreeMap<String, Instant> = BTreeMap::new();
        let mut turn = 0;
        loop {
            let peers = transport.list_peers();
            self.forget_all_but(&peers);
            started_at.retain(|peer, _| peers.contains(peer));

            for peer in &peers {
                let is_due = started_at.get(peer).is_none_or(|time| time.elapsed() >= self.choose_interval(peer));
                if is_due && running.insert(peer.clone()) {
                    turn += 1;
                    self.suspects.lock().remove(peer);
                    started_at.insert(peer.clone(), Instant::now());
                    checks.push(self.check_link(transport, peer.clone(), self.choose_relays(peer, &peers, turn)));
                }
            }
            tokio::select! {
                biased;
                Some(peer) = checks.next() => drop(running.remove(&peer)),
                () = sleep(MONITOR_INTERVAL) => {}
            }
        }
    }

    /// Forgets the links to all dnodes that are not among `peers`.
    pub(crate) fn forget_all_but(&self, peers: &[String]) {
        self.suspects.lock().retain(|peer| peers.contains(peer));
        self.round_trips.lock().retain(|peer, _| peers.contains(peer));
        self.faults.send_if_modified(|faults| faults.extract_if(.., |peer, _| !peers.contains(peer)).count() > 0);
    }

    fn choose_interval(&self, peer: &str) -> Duration {
        let interval = if self.suspects.lock().contains(peer) {
            SUSPECT_INTERVAL
        } else if self.faults.borrow().contains_key(peer) {
            FAULTY_INTERVAL
        } else {
            SOUND_INTERVAL
        };
        interval.max(self.find_allowance(peer))
    }

    /// Returns the time that the link to `peer` needs because it is slow.
    fn find_allowance(&self, peer: &str) -> Duration {
        self.round_trips.lock().get(peer).map_or(Duration::ZERO, |time| SOUND_INTERVAL.min(*time * ROUND_TRIP_FACTOR))
    }

    /// Returns the dnodes to try as relays for `peer`, the present one first. Each `turn` gives others.
    fn choose_relays(&self, peer: &str, peers: &[String], turn: usize) -> Vec<String> {
        let present = self.choose_route(peer).relay;
        let faults = self.faults.borrow();
        let mut relays: Vec<String> =
            peers.iter().filter(|relay| *relay != peer && !faults.contains_key(*relay)).cloned().collect();

        // A dnode that is down would otherwise cost several probes in every check.
        let is_down = matches!(faults.get(peer), Some(LinkFault::Unreachable { .. }));
        let first = turn.checked_rem(relays.len()).unwrap_or(0);
        relays.rotate_left(first);
        relays.sort_by_key(|relay| Some(relay) != present.as_ref());
        relays.truncate(if is_down { 1 } else { RELAYS_MAX });
        relays
    }

    /// Probes the link to `peer`, records the result, and returns `peer`.
    async fn check_link(&self, transport: &dyn Transport, peer: String, relays: Vec<String>) -> String {
        let checked_at = Instant::now();
        let previous = self.faults.borrow().get(&peer).cloned();
        let is_confirmed = matches!(previous, Some(LinkFault::Unreachable { .. }));

        let fault = match self.probe_routes(transport, &peer, relays, is_confirmed).await {
            Ok(round_trip) => {
                self.round_trips.lock().insert(peer.clone(), round_trip);
                None
            }
            Err((_, Some(relay))) => Some(LinkFault::Relayed(relay)),
            Err((is_silent, None)) => Some(LinkFault::Unreachable { checked_at, is_confirmed, is_silent }),
        };

        match (&previous, &fault) {
            (_, Some(LinkFault::Relayed(relay))) if previous != fault => {
                tracing::warn!(endpoint = peer, relay, "the link to a dnode fails: using another dnode as a relay");
                transport.disconnect(&peer);
            }
            (_, Some(LinkFault::Unreachable { is_confirmed: true, .. })) => transport.disconnect(&peer),
            (Some(LinkFault::Relayed(_)), None) => tracing::info!(endpoint = peer, "the link to a dnode works again"),
            _ => {}
        }
        self.faults.send_if_modified(|faults| {
            faults.remove(&peer);
            faults.extend(fault.clone().map(|fault| (peer.clone(), fault)));
            previous != fault
        });
        peer
    }

    /// Probes `peer` directly and, unless that succeeds at once, through `relays`. Returns the round trip if the link
    /// works. Otherwise returns whether the probe has timed out, and a relay that works.
    async fn probe_routes(
        &self,
        transport: &dyn Transport,
        peer: &str,
        relays: Vec<String>,
        has_failed_before: bool,
    ) -> Result<Duration, (bool, Option<String>)> {
        let allowance = self.find_allowance(peer);
        let limit = allowance.max(if has_failed_before { 2 * PROBE_TIMEOUT } else { PROBE_TIMEOUT });
        let relay_delay = SLOW_AFTER.max(allowance / 2);
        let probe_directly = || async {
            let started_at = Instant::now();
            let works = send_probe(transport, Route { endpoint: peer, relay: None }, limit).await;
            (works, started_at.elapsed())
        };

        // A direct success is the error of `try_join`, so that it ends the check.
        let fails_directly = probe_directly().map(|(works, time)| if works { Err(time) } else { Ok(time) });
        let find_relay_later = async {
            sleep(relay_delay).await;
            if !has_failed_before {
                // A new fault may be that of this dnode, and so of its other links too.
                relays.iter().for_each(|relay| self.suspect(relay));
            }
            Ok(find_relay(transport, peer, relays, limit - relay_delay).await)
        };
        let (failed_after, relay) = match futures::future::try_join(fails_directly, find_relay_later).await {
            Ok(failure) => failure,
            Err(round_trip) => return Ok(round_trip),
        };

        // A dnode that has just started refuses the first probe, and answers the later one of a relay.
        let is_silent = failed_after > REFUSAL_TIME_MAX;
        if !is_silent
            && relay.is_some()
            && let (true, round_trip) = probe_directly().await
        {
            return Ok(round_trip);
        }
        Err((is_silent, relay))
    }
}

/// Probes `peer` through all `relays` at once, and returns the first in their order that works.
async fn find_relay(transport: &dyn Transport, peer: &str, relays: Vec<String>, limit: Duration) -> Option<String> {
    let probe = |relay: String| async move {
        send_probe(transport, Route { endpoint: peer, relay: Some(relay.clone()) }, limit).await.then_some(relay)
    };
    let mut probes: futures::stream::FuturesOrdered<_> = relays.into_iter().map(probe).collect();
    while let Some(outcome) = probes.next().await {
        if outcome.is_some() {
            return outcome;
        }
    }
    None
}

/// Returns whether a probe is answered within `limit`. Even a rejection shows that the route works.
async fn send_probe(transport: &dyn Transport, route: Route<'_>, limit: Duration) -> bool {
    let probe = transport.send_request(&route, Lane::Probes, Request::Probe(".".repeat(PROBE_BYTES)));
    matches!(timeout(limit, probe).await, Ok(Ok(_)))
}
