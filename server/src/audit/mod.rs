//! The audit log: JSON lines in `data_dir/audit/` that record logins, refusals and statements.
//!
//! Each connection has a [`SessionAuditor`], which decides what to record. [`AuditLog`] queues the records for one
//! thread ([`writer`]), which sums repetitions and appends to the [`files`].
//!
//! Start reading at [`SessionAuditor::begin`].

mod files;
mod record;
mod session;
mod writer;

pub(crate) use files::read_latest;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, SystemTime};

use cluster::Node;
use model::{AlertKind, Catalog, Result, error};
use parking_lot::Mutex;
use sql::session::summary::StatementClass;
use tokio::sync::oneshot;

use crate::config::Config;
use record::{Record, SUCCESS};
pub(crate) use session::SessionAuditor;
use writer::{Delivery, Request, Writer};

/// The maximum number of records that wait for the writer. Further records are lost.
const QUEUED_RECORDS_MAX: usize = 16_384;
/// The interval at which the alert is updated and the catalog is checked for new dnodes.
const MONITOR_INTERVAL: Duration = Duration::from_millis(500);
/// The longest time that a shutdown waits for the last records to be written.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The name of the metric that counts lost records.
pub(crate) const LOST_METRIC: &str = "marigraph_audit_lost_records_total";

/// The values of the setting `audit`. Each level includes the previous one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AuditLevel {
    Off,
    Ddl,
    Write,
    All,
}

impl AuditLevel {
    /// Returns the level with this name.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        match name {
            "off" => Some(Self::Off),
            "ddl" => Some(Self::Ddl),
            "write" => Some(Self::Write),
            "all" => Some(Self::All),
            _ => None,
        }
    }

    fn includes(self, class: StatementClass) -> bool {
        self >= match class {
            StatementClass::Definition => Self::Ddl,
            StatementClass::Write => Self::Write,
            StatementClass::TransactionEnd | StatementClass::Read => Self::All,
        }
    }
}

/// The lost records that the log itself does not mention yet.
#[derive(Default)]
struct Losses {
    count: AtomicU64,
    /// The cause of the latest loss, until the monitor takes it for the alert.
    cause: Mutex<Option<String>>,
}

impl Losses {
    fn add(&self, records: u64, cause: impl ToString) {
        *self.cause.lock() = Some(cause.to_string());
        self.count.fetch_add(records, Ordering::Relaxed);
        metrics::counter!(LOST_METRIC).increment(records);
    }
}

/// The audit log of this dnode.
pub(crate) struct AuditLog {
    level: AuditLevel,
    /// Whether a statement may run only after its record is on disk.
    is_required: bool,
    queue: SyncSender<Request>,
    losses: Arc<Losses>,
}

impl AuditLog {
    /// Starts the writer thread and the task that monitors `node`. Returns `None` if auditing is off.
    pub(crate) fn start(config: &Config, node: &Arc<Node>) -> std::io::Result<Option<Arc<Self>>> {
        let Some(level) = AuditLevel::parse(&config.audit).filter(|level| *level != AuditLevel::Off) else {
            return Ok(None);
        };
        metrics::counter!(LOST_METRIC).increment(0);
        let (queue, requests) = sync_channel(QUEUED_RECORDS_MAX);
        let log = Arc::new(Self { level, is_required: config.audit_required == 1, queue, losses: Arc::default() });
        let writer = Writer::new(config.data_dir.join("audit"), Arc::clone(&log.losses));
        std::thread::Builder::new().name("audit".to_owned()).spawn(move || {
            let _critical = supervisor::CriticalSection::enter("audit writer");
            writer.run(&requests);
        })?;
        let monitor = Arc::clone(&log).monitor(Arc::downgrade(node), node.plane().catalog());
        tokio::spawn(supervisor::run_critical("audit monitor", monitor));
        Ok(Some(log))
    }

    /// Queues a record without waiting.
    fn submit(&self, record: Record, delivery: Delivery) {
        if self.queue.try_send(Request::Append(SystemTime::now(), Box::new(record), delivery)).is_err() {
            self.losses.add(1, "records arrive faster than they can be written");
        }
    }

    /// Writes a record and waits until it is on disk.
    async fn write_durably(&self, record: Record) -> Result<()> {
        let (confirm, confirmed) = oneshot::channel();
        self.submit(record, Delivery::Confirmed(confirm));
        confirmed.await.map_err(|_| {
            error!(IoError, "the statement was not run, because the audit log cannot be written")
                .with_hint("The setting audit_required is 1. SHOW ALERTS and the server's log give the cause.")
        })
    }

    /// Records that the request of `marigraph password` was applied.
    pub(crate) fn record_password_reset(&self) {
        let objects = vec![cluster::catalog::ROOT.to_owned()];
        self.submit(Record { objects, ..Record::new("RESET PASSWORD", Some(SUCCESS)) }, Delivery::Single);
    }

    /// Writes the remaining records and stops the writer.
    pub(crate) async fn close(&self) {
        let (confirm, confirmed) = oneshot::channel();
        let queue = self.queue.clone();
        // Sending blocks while the queue is full.
        tokio::task::spawn_blocking(move || queue.send(Request::Close(confirm)).is_ok());
        if tokio::time::timeout(CLOSE_TIMEOUT, confirmed).await.is_err() {
            tracing::warn!("the last records of the audit log were not written in time");
        }
    }

    /// Records the dnodes that join after the catalog `known`, and keeps the alert current.
    async fn monitor(self: Arc<Self>, node: std::sync::Weak<Node>, mut known: Arc<Catalog>) {
        loop {
            tokio::time::sleep(MONITOR_INTERVAL).await;
            let Some(node) = node.upgrade() else { return };
            let catalog = node.plane().catalog();
            for (id, _) in catalog.joined.iter().filter(|(id, uuid)| known.joined.get(id) != Some(uuid)) {
                let address = catalog.dnodes.get(id).map(|dnode| dnode.endpoint.clone());
                let record = Record { address, protocol: Some("peer"), ..Record::new("JOIN DNODE", Some(SUCCESS)) };
                self.submit(Record { objects: vec![id.0.to_string()], ..record }, Delivery::Single);
            }
            known = catalog;
            let cause = self.losses.cause.lock().take();
            if cause.is_some() || self.losses.count.load(Ordering::Relaxed) == 0 {
                node.set_alert(
                    AlertKind::Audit,
                    cause.map(|cause| format!("the audit log is losing records: {cause}")),
                );
            }
        }
    }
}
