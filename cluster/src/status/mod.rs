//! Reports on the cluster: the status for SHOW VNODES, SHOW MNODES and SHOW DNODES, the alerts, and the values for
//! `/health` and `/metrics`.

pub(crate) mod alerts;
mod conversion;
pub(crate) mod gauges;
mod health;
pub(crate) mod pauses;
mod protection;
mod quorum;
mod stuck;
pub(crate) mod survey;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use model::AlertKind;
use model::plane::{DnodeStatus, MnodeStatus, Status, VnodeStatus};

use crate::clock::ClusterClock;
use crate::context::DnodeContext;
use crate::local_storage::LocalStorage;
use crate::moves::ReplicaMover;
use crate::peer_status::PeerMonitor;
use crate::peers::{DnodeReport, Request, Response};
use crate::replication::ReplicationService;
use crate::replication::sink::ReplicationSink;
use crate::restore::RestoreService;
use crate::routing::Router;
use crate::routing::read_index::ReadIndexCache;
use crate::vgroup::Replica;
use crate::vnodes::VnodeManager;
use crate::vnodes::log_retention::LogRetention;
use crate::vnodes::witnesses::vgroup_of_log;
use alerts::Alerts;

/// Collects the status, metrics and alerts of this dnode from its services.
pub(crate) struct StatusReporter {
    pub(crate) alerts: Alerts,
    pub(crate) health: health::HealthMonitor,
    pub(crate) progress: stuck::ProgressWatch,
    /// The messages of the alerts that other parts of the process have raised.
    pub(crate) process_alerts: parking_lot::Mutex<std::collections::BTreeMap<AlertKind, Option<String>>>,
    /// Whether the certificate with which this dnode accepts other dnodes has expired.
    pub(crate) has_expired_certificate: AtomicBool,
    pub(crate) log_retention: Arc<LogRetention>,
    pub(crate) mover: Arc<ReplicaMover>,
    pub(crate) restores: Arc<RestoreService>,
    pub(crate) replication: Arc<ReplicationService>,
    pub(crate) sink: Arc<ReplicationSink>,
    pub(crate) read_indexes: Arc<ReadIndexCache>,
    pub(crate) router: Arc<Router>,
    pub(crate) vnodes: Arc<VnodeManager>,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) peers: Arc<PeerMonitor>,
    pub(crate) storage: Arc<LocalStorage>,
    pub(crate) context: Arc<DnodeContext>,
}

impl StatusReporter {
    /// Returns the status of this dnode and its replicas.
    pub(crate) fn local_status(&self) -> Status {
        let dnode = self.context.dnode();
        let mut vnodes: Vec<VnodeStatus> =
            self.vnodes.replicas().iter().map(|replica| self.vnode_status(replica)).collect();
        vnodes.extend(self.vnodes.witness_status());
        let faults = self.vnodes.vnode_faults();
        for vnode in &mut vnodes {
            vnode.fault = faults.get(&vnode.vgroup).cloned().filter(|_| vnode.role != "arb");
        }

        // Replicas that could not be opened are listed too, as offline.
        for vgroup in &self.vnodes.broken_vgroups() {
            vnodes.push(VnodeStatus {
                dnode,
                vgroup: vgroup_of_log(*vgroup),
                fault: faults.get(vgroup).cloned(),
                role: "offline".to_owned(),
                role_ms: self.context.start_ms,
                start_ms: self.context.start_ms,
                restored: false,
                tables: 0,
                memtable_rows: 0,
                disk_bytes: 0,
                applied: 0,
            });
        }

        let role = self.context.mnode.role().to_owned();
        let status = self.context.state().name();
        let role_ms = self.context.mnode.role_ms().max(self.context.start_ms);
        Status {
            dnode,
            vnodes,
            mnodes: vec![MnodeStatus { dnode, role, status: status.to_owned(), role_ms }],
            dnodes: vec![DnodeStatus {
                dnode,
                status: status.to_owned(),
                reboot_ms: self.context.start_ms,
                note: String::new(),
            }],
            compacts: self.vnodes.compactions.status(dnode),
            moves: self.mover.move_statuses(),
            alerts: Vec::new(),
        }
    }

    /// Returns the problems that this dnode reports to the others.
    pub(crate) fn local_report(&self) -> DnodeReport {
        let faults = self.vnodes.vnode_faults().into_iter();
        DnodeReport {
            alerts: self.alerts(),
            vnode_faults: faults.map(|(log, fault)| (vgroup_of_log(log), fault)).collect(),
            is_full: self.storage.space.is_full(),
            has_given_way: self.context.has_given_way(),
            has_expired_certificate: self.has_expired_certificate.load(Ordering::Relaxed),
            definitions_index: self.context.definitions.announced_index(),
            time: self.context.process_clocks.now(),
        }
    }

    /// Returns the status of one open replica, as SHOW VNODES displays it.
    fn vnode_status(&self, replica: &Replica) -> VnodeStatus {
        let vnode = replica.shard.vnode().ok();
        let is_open = vnode.is_some() || replica.shard.is_installing() || replica.shard.vnode().is_ok();
        let count = |counter: fn(&storage::vnode::Vnode) -> u64| vnode.as_deref().map_or(0, counter);
        let applied = replica.group.applied_index();
        VnodeStatus {
            dnode: self.context.dnode(),
            vgroup: replica.id(),
            role: if is_open { replica.group.role().to_owned() } else { "offline".to_owned() },
            role_ms: replica.group.role_ms(),
            start_ms: replica.start_ms,
            restored: vnode.is_some() && applied >= replica.start_index && replica.group.has_caught_up(),
            tables: count(storage::vnode::Vnode::table_count),
            memtable_rows: count(storage::vnode::Vnode::memtable_rows),
            disk_bytes: count(storage::vnode::Vnode::disk_bytes),
            applied,
            fault: None,
        }
    }

    /// Fetches the status of a dnode for another one that cannot reach it.
    pub(crate) async fn relay_status(&self, dnode: model::DnodeId) -> Response {
        if let Some(peer) = self.context.catalog().dnodes.get(&dnode)
            && let Ok(response) = self.context.world.network.call(&peer.endpoint, Request::Status).await
        {
            return response;
        }
        Response::Failed(model::error!(CannotConnectNow, "dnode {} is unreachable", dnode.0).into())
    }
}
