//! The simulated network. Each request and response is delayed by the link's current latency, or is lost if the link is
//! partitioned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt, stream};
use model::VgroupId;
use model::catalog::is_witness;
use model::scan::{RowStream, ScanRequest};
use parking_lot::{Mutex, RwLock};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::oneshot;

use super::dnode::Dnode;
use super::ledger::Ledger;
use super::rules::Rule;
use super::system;
use super::trace::Trace;
use crate::codec::{decode, encode};
use crate::peers::lanes::{Carrier, Lane, Lanes};
use crate::peers::{Caller, Network, RaftCall, Reached, Request, Response, Service, Unreachable};

/// The maximum latency of a normal link, in milliseconds.
const QUICK_MS: u64 = 12;

/// The maximum time until a lost message is noticed, in milliseconds.
const LOSS_MS: u64 = 2_000;

/// The work that a dnode does when it receives a request.
type Work = Box<dyn FnOnce(Arc<dyn Service>) -> BoxFuture<'static, ()> + Send>;

/// A message on the simulated network.
enum Parcel {
    /// A request for the dnode with this number.
    Request(usize, Work),
    /// A response, which wakes the caller.
    Answer(Box<dyn FnOnce() + Send>),
}

/// A message in flight.
struct Sent {
    parcel: Parcel,
    /// Whether the message is lost. The caller notices when the message is dropped.
    lost: bool,
}

/// The simulated network, which holds all messages in flight. Clones share the same network.
#[derive(Clone)]
pub(super) struct Post(Arc<Mutex<Office>>);

/// The messages in flight and the state of every link.
struct Office {
    chance: StdRng,
    /// The messages, ordered by delivery time and then by the order of sending.
    parcels: BTreeMap<(u64, u64), Sent>,
    sent: u64,
    /// The partitioned links, as (from, to).
    cut: BTreeSet<(usize, usize)>,
    /// The maximum latency of each slow link, in milliseconds.
    slow: BTreeMap<(usize, usize), u64>,
    /// The bandwidth of each link in bytes per millisecond, if it is limited, and the time until which each link is
    /// busy. Short requests have their own queue.
    width: Option<u64>,
    busy: BTreeMap<(usize, usize, bool), u64>,
    services: BTreeMap<usize, Weak<dyn Service>>,
}

impl Post {
    pub(super) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Office {
            chance: StdRng::seed_from_u64(seed),
            parcels: BTreeMap::new(),
            sent: 0,
            cut: BTreeSet::new(),
            slow: BTreeMap::new(),
            width: None,
            busy: BTreeMap::new(),
            services: BTreeMap::new(),
        })))
    }

    /// Returns the network interface for the dnode with this number.
    pub(super) fn at(&self, own: usize, trace: &Trace, ledger: &Ledger) -> Arc<dyn Network> {
        let (caller, lanes) = (RwLock::default(), Lanes::default());
        Arc::new(View { post: self.clone(), own, caller, lanes, trace: trace.clone(), ledger: ledger.clone() })
    }

    /// Drops all later messages from one dnode to another.
    pub(super) fn cut(&self, from: usize, to: usize) {
        self.0.lock().cut.insert((from, to));
    }

    /// Delays later messages from one dnode to another by up to `most_ms`.
    pub(super) fn slow(&self, from: usize, to: usize, most_ms: u64) {
        self.0.lock().slow.insert((from, to), most_ms);
    }

    /// Limits the bandwidth of every link. Messages above the limit are queued.
    pub(super) fn narrow(&self, bytes_per_ms: u64) {
        self.0.lock().width = Some(bytes_per_ms);
    }

    /// Restores all links to normal.
    pub(super) fn heal(&self) {
        let mut office = self.0.lock();
        office.cut.clear();
        office.slow.clear();
        office.width = None;
        office.busy.clear();
    }

    /// Returns whether any link is partitioned or slow.
    pub(super) fn is_disturbed(&self) -> bool {
        let office = self.0.lock();
        !(office.cut.is_empty() && office.slow.is_empty())
    }

    /// Delivers all messages that are due. `dnodes` must be ordered by number.
    pub(super) fn deliver(&self, dnodes: &[Dnode]) {
        while let Some(parcel) = self.next() {
            match parcel {
                Parcel::Answer(wake) => wake(),
                Parcel::Request(to, work) => {
                    if let Some(service) = self.service(to) {
                        dnodes[to - 1].spawn(work(service));
                    }
                }
            }
        }
    }

    /// Takes the next message that is due.
    fn next(&self) -> Option<Parcel> {
        loop {
            let sent = {
                let mut office = self.0.lock();
                let first = office.parcels.first_entry()?;
                (first.key().0 <= system::now_ms()).then(|| first.remove())?
            };
            if !sent.lost {
                return Some(sent.parcel);
            }
        }
    }

    /// Returns the request handler of a dnode, if it is running.
    fn service(&self, number: usize) -> Option<Arc<dyn Service>> {
        self.0.lock().services.get(&number)?.upgrade()
    }

    /// Runs `work` on the dnode at `endpoint` and waits for its result. `work` also returns the size of the response in
    /// bytes.
    pub(super) async fn ask<T: Send + 'static>(
        &self,
        from: usize,
        endpoint: &str,
        (lane, bytes): (Lane, usize),
        work: impl FnOnce(Arc<dyn Service>) -> BoxFuture<'static, (T, usize)> + Send + 'static,
    ) -> Result<T, Unreachable> {
        let (answer, answered) = oneshot::channel();
        let (post, to) = (self.clone(), number(endpoint));
        let takes_long = post.0.lock().width.is_some();
        let request = move |service| {
            async move {
                // A caller that cancels during the transfer does not send the rest of its message.
                if takes_long && answer.is_closed() {
                    return;
                }
                let (done, bytes) = work(service).await;
                // The caller may have dropped its receiver.
                post.send(to, from, (lane, bytes), Parcel::Answer(Box::new(move || drop(answer.send(done)))));
            }
            .boxed()
        };
        self.send(from, to, (lane, bytes), Parcel::Request(to, Box::new(request)));
        let lost = |_| Unreachable { endpoint: endpoint.to_owned(), why: "no answer came".to_owned(), sent: true };
        answered.await.map_err(lost)
    }

    fn send(&self, from: usize, to: usize, (lane, bytes): (Lane, usize), parcel: Parcel) {
        let office = &mut *self.0.lock();
        let mut leaves = system::now_ms();
        if let Some(width) = office.width {
            let alone = lane == Lane::Calls && !Rule::CallsTravelAlone.is_broken();
            let busy = office.busy.entry((from, to, alone)).or_default();
            leaves = leaves.max(*busy) + bytes as u64 / width;
            *busy = leaves;
        }
        let most = office.slow.get(&(from, to)).copied().unwrap_or(QUICK_MS);
        let lost = office.cut.contains(&(from, to));
        let takes = office.chance.random_range(1..=if lost { LOSS_MS } else { most });
        office.sent += 1;
        office.parcels.insert((leaves + takes, office.sent), Sent { parcel, lost });
    }
}

/// Returns the endpoint of the dnode with this number.
pub(super) fn endpoint(number: usize) -> String {
    format!("d{number}:6030")
}

/// Returns the number of the dnode at this endpoint.
pub(super) fn number(endpoint: &str) -> usize {
    let number = endpoint.strip_prefix('d').and_then(|rest| rest.strip_suffix(":6030"));
    number.and_then(|number| number.parse().ok()).expect("an endpoint of this simulation")
}

/// One dnode's interface to the simulated network.
struct View {
    post: Post,
    own: usize,
    caller: RwLock<Caller>,
    lanes: Lanes,
    trace: Trace,
    ledger: Ledger,
}

#[async_trait]
impl Carrier for View {
    async fn carry(&self, endpoint: &str, lane: Lane, request: Request) -> Result<Response, Unreachable> {
        // Skip messages to witnesses, whose entries have no contents.
        if let Request::Raft { group, replica, call: RaftCall::Append(message) } = &request
            && !is_witness(*replica)
        {
            self.ledger.replicated(*group, message);
        }
        let caller = *self.caller.read();
        let request = encode(&request);
        self.trace.count(&request);
        let answer = self.post.ask(self.own, endpoint, (lane, request.len()), move |service| {
            async move {
                let request = decode(&request).expect("what was encoded can be decoded");
                let answer = encode(&service.answer(&caller, request).await);
                let bytes = answer.len();
                (answer, bytes)
            }
            .boxed()
        });
        let answer = answer.await?;
        self.trace.count(&answer);
        Ok(decode(&answer).expect("what was encoded can be decoded"))
    }
}

#[async_trait]
impl Network for View {
    async fn call(&self, endpoint: &str, request: Request) -> Result<Response, Unreachable> {
        self.lanes.ask(self, endpoint, request).await
    }

    async fn scan(
        &self,
        endpoint: &str,
        vgroup: VgroupId,
        reached: Option<Reached>,
        request: ScanRequest,
    ) -> Result<model::Result<RowStream>, Unreachable> {
        let caller = *self.caller.read();
        // Scans count as zero bytes, because no scenario reads over a narrow link.
        let scanned = self.post.ask(self.own, endpoint, (Lane::Scans, 0), move |service| {
            async move {
                let rows =
                    async { service.scan(&caller, vgroup, reached, request).await?.try_collect::<Vec<_>>().await };
                (rows.await, 0)
            }
            .boxed()
        });
        let stream = |batches: Vec<_>| -> RowStream { Box::pin(stream::iter(batches.into_iter().map(Ok))) };
        Ok(scanned.await?.map(stream))
    }

    fn serve(&self, endpoint: &str, service: Weak<dyn Service>) {
        self.post.0.lock().services.insert(number(endpoint), service);
    }

    fn introduce(&self, caller: Caller) {
        *self.caller.write() = caller;
    }
}
