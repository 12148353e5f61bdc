//! The simulated network. Each request and response is delayed by the link's current latency, or is lost if the link is
//! partitioned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt, stream};
use model::VgroupId;
use model::catalog::is_witness;
use model::scan::{RowStream, ScanRequest};
use parking_lot::{Mutex, RwLock};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;

use super::dnode::Dnode;
use super::ledger::Ledger;
use super::rules::SafetyRule;
use super::system;
use super::trace::Trace;
use crate::codec::{decode, encode};
use crate::peers::lanes::{Lane, Lanes, Transport};
use crate::peers::links::{LinkFaults, Links, Route};
use crate::peers::recovery::TaskResponse;
use crate::peers::{Caller, FollowerReadTarget, Network, RaftCall, Request, Response, Service, Unreachable};

/// The maximum latency of a normal link, in milliseconds.
const NORMAL_LATENCY_MS: u64 = 12;

/// The maximum time until a lost message is noticed, in milliseconds.
const LOSS_DETECTION_MS: u64 = 2_000;

/// The largest message that passes a link with a wrong MTU. Heartbeats and votes are smaller, and writes are larger.
const SMALL_MESSAGE_BYTES: usize = 100;

/// The work that a dnode does when it receives a request.
type RequestHandler = Box<dyn FnOnce(Arc<dyn Service>) -> BoxFuture<'static, ()> + Send>;

/// A message on the simulated network.
enum Message {
    /// A request for the dnode with this number.
    Request(usize, RequestHandler),
    /// A response, which wakes the caller.
    Response(Box<dyn FnOnce() + Send>),
}

/// A message in flight.
struct InFlightMessage {
    message: Message,
    /// Whether the message is lost. The caller notices when the message is dropped.
    lost: bool,
}

/// The simulated network, which holds all messages in flight. Clones share the same network.
#[derive(Clone)]
pub(super) struct SimulatedNetwork(Arc<Mutex<NetworkState>>);

/// The messages in flight and the state of every link.
struct NetworkState {
    rng: StdRng,
    /// The messages, ordered by delivery time and then by the order of sending.
    in_flight: BTreeMap<(u64, u64), InFlightMessage>,
    sent: u64,
    /// The partitioned links, as (from, to).
    partitioned: BTreeSet<(usize, usize)>,
    /// The links on which a firewall refuses connections, as (from, to).
    refused: BTreeSet<(usize, usize)>,
    /// The dnodes whose links lose large messages.
    small_mtu: BTreeSet<usize>,
    /// The time that the transfer of a snapshot takes in addition, in milliseconds.
    snapshot_delay_ms: u64,
    /// The maximum latency of each slow link, in milliseconds.
    slow: BTreeMap<(usize, usize), u64>,
    /// The bandwidth of each link in bytes per millisecond, if it is limited, and the time until which each link is
    /// busy. Short requests and probes have queues of their own.
    bandwidth: Option<u64>,
    busy_until: BTreeMap<(usize, usize, u8), u64>,
    services: BTreeMap<usize, Weak<dyn Service>>,
    /// The state of the links to its peers, as each dnode has observed it.
    links: BTreeMap<usize, Arc<Links>>,
}

impl SimulatedNetwork {
    pub(super) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(NetworkState {
            rng: StdRng::seed_from_u64(seed),
            in_flight: BTreeMap::new(),
            sent: 0,
            partitioned: BTreeSet::new(),
            refused: BTreeSet::new(),
            small_mtu: BTreeSet::new(),
            snapshot_delay_ms: 0,
            slow: BTreeMap::new(),
            bandwidth: None,
            busy_until: BTreeMap::new(),
            services: BTreeMap::new(),
            links: BTreeMap::new(),
        })))
    }

    /// Returns the network interface for the dnode with this number.
    pub(super) fn interface(&self, number: usize, trace: &Trace, ledger: &Ledger) -> Arc<dyn Network> {
        let caller = RwLock::default();
        let lanes = Lanes::default();
        let links = Arc::new(Links::default());
        self.0.lock().links.insert(number, Arc::clone(&links));
        Arc::new(SimulatedInterface {
            network: self.clone(),
            own: number,
            caller,
            lanes,
            links,
            trace: trace.clone(),
            ledger: ledger.clone(),
        })
    }

    /// Drops all later messages from one dnode to another.
    pub(super) fn partition(&self, from: usize, to: usize) {
        self.0.lock().partitioned.insert((from, to));
    }

    /// Refuses all later requests from one dnode to another, as if the receiver had crashed.
    pub(super) fn refuse(&self, from: usize, to: usize) {
        self.0.lock().refused.insert((from, to));
    }

    /// Drops all later messages from and to a dnode that are larger than a heartbeat.
    pub(super) fn lose_large_messages(&self, number: usize) {
        self.0.lock().small_mtu.insert(number);
    }

    /// Makes each later copy of a vnode take `ms` longer.
    pub(super) fn delay_snapshots(&self, ms: u64) {
        self.0.lock().snapshot_delay_ms = ms;
    }

    /// Returns whether a request is refused, by a firewall or because the receiver is down.
    fn is_refused(&self, from: usize, to: usize) -> bool {
        let is_down = self.service(to).is_none();
        let state = self.0.lock();
        state.refused.contains(&(from, to)) || (is_down && !state.partitioned.contains(&(from, to)))
    }

    /// Delays later messages from one dnode to another by up to `most_ms`.
    pub(super) fn set_latency(&self, from: usize, to: usize, most_ms: u64) {
        self.0.lock().slow.insert((from, to), most_ms);
    }

    /// Limits the bandwidth of every link. Messages above the limit are queued.
    pub(super) fn limit_bandwidth(&self, bytes_per_ms: u64) {
        self.0.lock().bandwidth = Some(bytes_per_ms);
    }

    /// Restores all links to normal.
    pub(super) fn heal(&self) {
        let mut office = self.0.lock();
        office.partitioned.clear();
        office.refused.clear();
        office.slow.clear();
        office.small_mtu.clear();
        office.snapshot_delay_ms = 0;
        office.bandwidth = None;
        office.busy_until.clear();
    }

    /// Returns whether any link is partitioned or slow.
    pub(super) fn has_faults(&self) -> bool {
        let office = self.0.lock();
        !(office.partitioned.is_empty() && office.refused.is_empty() && office.slow.is_empty())
    }

    /// Delivers all messages that are due. `dnodes` must be ordered by number.
    pub(super) fn deliver(&self, dnodes: &[Dnode]) {
        while let Some(parcel) = self.pop_due() {
            match parcel {
                Message::Response(wake) => wake(),
                Message::Request(to, work) => {
                    if let Some(service) = self.service(to) {
                        dnodes[to - 1].spawn(work(service));
                    }
                }
            }
        }
    }

    /// Takes the next message that is due.
    fn pop_due(&self) -> Option<Message> {
        loop {
            let sent = {
                let mut office = self.0.lock();
                let first = office.in_flight.first_entry()?;
                (first.key().0 <= system::now_ms()).then(|| first.remove())?
            };
            if !sent.lost {
                return Some(sent.message);
            }
        }
    }

    /// Returns the request handler of a dnode, if it is running.
    fn service(&self, number: usize) -> Option<Arc<dyn Service>> {
        self.0.lock().services.get(&number)?.upgrade()
    }

    /// Runs `work` on the dnode at `endpoint` and waits for its result. `work` also returns the size of the response in
    /// bytes.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        from: usize,
        endpoint: &str,
        (lane, bytes): (Lane, usize),
        work: impl FnOnce(Arc<dyn Service>) -> BoxFuture<'static, (T, usize)> + Send + 'static,
    ) -> Result<T, Unreachable> {
        let (answer, answered) = oneshot::channel();
        let post = self.clone();
        let to = dnode_number(endpoint);
        if self.is_refused(from, to) {
            tokio::time::sleep(std::time::Duration::from_millis(NORMAL_LATENCY_MS)).await;
            return Err(Unreachable {
                endpoint: endpoint.to_owned(),
                why: "connection refused".to_owned(),
                sent: false,
            });
        }
        let takes_long = post.0.lock().bandwidth.is_some();
        let request = move |service| {
            async move {
                // A caller that cancels during the transfer does not send the rest of its message.
                if takes_long && answer.is_closed() {
                    return;
                }
                let (done, bytes) = work(service).await;
                // The caller may have dropped its receiver.
                post.send(to, from, (lane, bytes), Message::Response(Box::new(move || drop(answer.send(done)))));
            }
            .boxed()
        };
        self.send(from, to, (lane, bytes), Message::Request(to, Box::new(request)));
        let lost = |_| Unreachable { endpoint: endpoint.to_owned(), why: "no answer came".to_owned(), sent: true };
        answered.await.map_err(lost)
    }

    /// Works like [`Self::call`], but lets the relay of `route` make the call, if it has one.
    async fn call_along<T: Send + 'static>(
        &self,
        from: usize,
        route: &Route<'_>,
        size: (Lane, usize),
        work: impl FnOnce(Arc<dyn Service>) -> BoxFuture<'static, (T, usize)> + Send + 'static,
    ) -> Result<T, Unreachable> {
        let Some(relay) = &route.relay else { return self.call(from, route.endpoint, size, work).await };
        let network = self.clone();
        let relay_number = dnode_number(relay);
        let target = route.endpoint.to_owned();
        let forward = move |_| {
            // A real relay also checks its own link.
            if size.0 == Lane::Probes {
                network.0.lock().links[&relay_number].suspect(&target);
            }
            async move {
                let with_size = move |service| work(service).map(|(done, bytes)| ((done, bytes), bytes)).boxed();
                match network.call(relay_number, &target, size, with_size).await {
                    Ok((done, bytes)) => (Ok(done), bytes),
                    Err(unreachable) => (Err(unreachable), 0),
                }
            }
            .boxed()
        };
        self.call(from, relay, size, forward).await?
    }

    fn send(&self, from: usize, to: usize, (lane, bytes): (Lane, usize), parcel: Message) {
        let office = &mut *self.0.lock();
        let mut leaves = system::now_ms();
        if let Some(width) = office.bandwidth {
            let queue = match lane {
                Lane::Calls if !SafetyRule::CallsHaveOwnLane.is_broken() => 0,
                Lane::Probes => 1,
                _ => 2,
            };
            let busy = office.busy_until.entry((from, to, queue)).or_default();
            leaves = leaves.max(*busy) + bytes as u64 / width;
            *busy = leaves;
        }
        let most = office.slow.get(&(from, to)).copied().unwrap_or(NORMAL_LATENCY_MS);
        let is_too_large = bytes > SMALL_MESSAGE_BYTES && [from, to].iter().any(|end| office.small_mtu.contains(end));
        let lost = is_too_large || office.partitioned.contains(&(from, to));
        let takes = office.rng.random_range(1..=if lost { LOSS_DETECTION_MS } else { most });
        office.sent += 1;
        office.in_flight.insert((leaves + takes, office.sent), InFlightMessage { message: parcel, lost });
    }
}

/// Returns the endpoint of the dnode with this number.
pub(super) fn endpoint(number: usize) -> String {
    format!("d{number}:6030")
}

/// Returns the number of the dnode at this endpoint.
pub(super) fn dnode_number(endpoint: &str) -> usize {
    let number = endpoint.strip_prefix('d').and_then(|rest| rest.strip_suffix(":6030"));
    number.and_then(|number| number.parse().ok()).expect("an endpoint of this simulation")
}

/// One dnode's interface to the simulated network.
struct SimulatedInterface {
    network: SimulatedNetwork,
    own: usize,
    caller: RwLock<Caller>,
    lanes: Lanes,
    links: Arc<Links>,
    trace: Trace,
    ledger: Ledger,
}

impl Transport for SimulatedInterface {
    fn send_request<'a>(
        &'a self,
        route: &'a Route<'a>,
        lane: Lane,
        request: Request,
    ) -> BoxFuture<'a, Result<Response, Unreachable>> {
        Box::pin(async move {
            // Skip messages to witnesses, whose entries have no contents.
            if let Request::Raft { group, replica, call: RaftCall::Append(message) } = &request
                && !is_witness(*replica)
            {
                self.ledger.check_log_matching(*group, message);
            }
            let delay_ms = self.network.0.lock().snapshot_delay_ms;
            if delay_ms > 0
                && matches!(request, Request::Raft { call: RaftCall::SnapshotInstall { parts: 1.., .. }, .. })
            {
                tokio::time::sleep(std::time::Duration::from_millis(delay_ms)).await;
            }
            let caller = *self.caller.read();
            let request = encode(&request);
            self.trace.add_to_checksum(&request);
            let answer = self.network.call_along(self.own, route, (lane, request.len()), move |service| {
                async move {
                    let request = decode(&request).expect("what was encoded can be decoded");
                    let answer = encode(&service.handle_request(&caller, request).await);
                    let bytes = answer.len();
                    (answer, bytes)
                }
                .boxed()
            });
            let answer = answer.await?;
            let response = decode(&answer).expect("what was encoded can be decoded");
            // A cold report has the fingerprint of a temporary directory, which differs between runs.
            if !matches!(response, Response::Recovery(TaskResponse::Cold(_))) {
                self.trace.add_to_checksum(&answer);
            }
            Ok(response)
        })
    }

    fn links(&self) -> &Links {
        &self.links
    }

    fn list_peers(&self) -> Vec<String> {
        let service = self.network.service(self.own).filter(|_| !SafetyRule::BrokenLinksAreAvoided.is_broken());
        service.map(|service| service.list_peers()).unwrap_or_default()
    }
}

impl Network for SimulatedInterface {
    fn call<'a>(&'a self, endpoint: &'a str, request: Request) -> BoxFuture<'a, Result<Response, Unreachable>> {
        let is_only_narrow = || !self.network.has_faults() && self.network.0.lock().bandwidth.is_some();
        let is_large =
            matches!(&request, Request::Raft { call: RaftCall::Append(message), .. } if message.len() > 64 << 10);
        let must_arrive = is_large && is_only_narrow();
        Box::pin(self.lanes.send(self, endpoint, request).inspect(move |answer| match answer {
            Err(error) if must_arrive && error.sent && is_only_narrow() => {
                self.ledger.record_violation(format!("an append over a narrow link was taken for lost: {error}"));
            }
            _ => {}
        }))
    }

    fn scan<'a>(
        &'a self,
        endpoint: &'a str,
        vgroup: VgroupId,
        reached: Option<FollowerReadTarget>,
        request: ScanRequest,
    ) -> BoxFuture<'a, Result<model::Result<RowStream>, Unreachable>> {
        Box::pin(async move {
            let caller = *self.caller.read();
            // Scans count as zero bytes, because no scenario reads over a narrow link.
            let route = self.links.choose_route(endpoint);
            let scanned = self.network.call_along(self.own, &route, (Lane::Scans, 0), move |service| {
                async move {
                    let rows =
                        async { service.scan(&caller, vgroup, reached, request).await?.try_collect::<Vec<_>>().await };
                    (rows.await, 0)
                }
                .boxed()
            });
            let stream = |batches: Vec<_>| -> RowStream { Box::pin(stream::iter(batches.into_iter().map(Ok))) };
            Ok(scanned.await?.map(stream))
        })
    }

    fn serve(&self, endpoint: &str, service: Weak<dyn Service>) {
        self.links.forget_all_but(&[]);
        self.network.0.lock().services.insert(dnode_number(endpoint), service);
    }

    fn set_caller(&self, caller: Caller) {
        *self.caller.write() = caller;
    }

    fn monitor_links(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.links.monitor(self))
    }

    fn link_faults(&self) -> LinkFaults {
        self.links.faults()
    }
}
