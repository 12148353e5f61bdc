//! Collects the status of the dnodes for SHOW VNODES, SHOW MNODES and SHOW DNODES.

use std::time::Duration;

use futures::future::join_all;
use model::plane::{DnodeStatus, MnodeStatus, Status, VnodeStatus};
use model::{Catalog, VgroupId};

use super::Node;
use super::witnesses::named;
use crate::peers::{Request, Response};
use crate::raft::types::Member;
use crate::vgroup::Replica;

/// The maximum time that a dnode may take to respond before it is reported to a client as unreachable.
const ANSWER_MAX: Duration = Duration::from_millis(500);

impl Node {
    /// Returns the status of this dnode and its replicas.
    pub(crate) fn own_status(&self) -> Status {
        let dnode = self.dnode();
        let mut vnodes: Vec<VnodeStatus> = self.replicas.read().values().map(|own| self.vnode_status(own)).collect();
        vnodes.extend(self.witness_status());
        let faults = self.faults();
        for vnode in &mut vnodes {
            vnode.fault = faults.get(&vnode.vgroup).cloned().filter(|_| vnode.role != "arb");
        }
        for vgroup in self.broken.lock().keys() {
            vnodes.push(VnodeStatus {
                dnode,
                vgroup: named(*vgroup),
                fault: faults.get(vgroup).cloned(),
                role: "offline".to_owned(),
                role_ms: self.start_ms,
                start_ms: self.start_ms,
                restored: false,
                tables: 0,
                memtable_rows: 0,
                disk_bytes: 0,
                applied: 0,
            });
        }
        let role = self.mnode.role().to_owned();
        let status = if role == "unsynced" { "unsynced" } else { "ready" };
        let role_ms = self.mnode.role_ms().max(self.start_ms);
        Status {
            dnode,
            vnodes,
            mnodes: vec![MnodeStatus { dnode, role, status: status.to_owned(), role_ms }],
            dnodes: vec![DnodeStatus {
                dnode,
                status: "ready".to_owned(),
                reboot_ms: self.start_ms,
                note: String::new(),
            }],
            compacts: self.compacts.status(dnode),
            moves: self.moving(),
        }
    }

    /// Returns the status of one open replica, as SHOW VNODES displays it.
    pub(super) fn vnode_status(&self, replica: &Replica) -> VnodeStatus {
        let vnode = replica.shard.vnode().ok();
        let count = |of: fn(&storage::vnode::Vnode) -> u64| vnode.as_deref().map_or(0, of);
        let applied = replica.group.applied_index();
        VnodeStatus {
            dnode: self.dnode(),
            vgroup: replica.id(),
            role: if vnode.is_some() { replica.group.role().to_owned() } else { "offline".to_owned() },
            role_ms: replica.group.role_ms(),
            start_ms: replica.start_ms,
            restored: applied >= replica.start_index,
            tables: count(storage::vnode::Vnode::tables),
            memtable_rows: count(storage::vnode::Vnode::memtable_rows),
            disk_bytes: count(storage::vnode::Vnode::disk_bytes),
            applied,
            fault: None,
        }
    }

    /// Returns those of `dnodes` that are unreachable, and whether any reachable replica of `group` may have lost
    /// unsynced entries.
    pub(crate) async fn absent(&self, dnodes: &[Member], group: VgroupId) -> (Vec<Member>, bool) {
        let others: Vec<&Member> = dnodes.iter().filter(|peer| peer.dnode != self.dnode()).collect();
        let asked = others.iter().map(|peer| {
            let answer = self.world.network.call(&peer.endpoint, Request::Status);
            tokio::time::timeout(ANSWER_MAX, answer)
        });
        let mut in_doubt = self.replica(group).is_some_and(|own| own.group.role() == "unsynced");
        let mut absent = Vec::new();
        for (peer, answer) in others.iter().zip(join_all(asked).await) {
            match answer {
                Ok(Ok(Response::Status(said))) => {
                    in_doubt |= said.vnodes.iter().any(|of| of.vgroup == group && of.role == "unsynced");
                }
                Ok(Ok(_)) => {}
                _ => absent.push((*peer).clone()),
            }
        }
        (absent, in_doubt)
    }

    /// Collects the status of all dnodes. A dnode that does not respond is reported as offline.
    pub(crate) async fn cluster_status(&self) -> Status {
        let mut status = self.own_status();
        let catalog = self.catalog();
        let others = catalog.dnodes.values().filter(|peer| peer.id != self.dnode());
        let asked =
            others.map(|peer| async move { (peer, self.world.network.call(&peer.endpoint, Request::Status).await) });
        for (peer, answer) in join_all(asked.collect::<Vec<_>>()).await {
            let Ok(Response::Status(said)) = answer else {
                let note = "status not received".to_owned();
                status.dnodes.push(DnodeStatus { dnode: peer.id, status: "offline".to_owned(), reboot_ms: 0, note });
                continue;
            };
            status.dnodes.push(DnodeStatus {
                dnode: peer.id,
                status: "ready".to_owned(),
                reboot_ms: said.reboot_ms,
                note: String::new(),
            });
            if let Some((role, state, role_ms)) = said.mnode {
                status.mnodes.push(MnodeStatus { dnode: peer.id, role, status: state, role_ms });
            }
            status.compacts.extend(said.compacts);
            status.vnodes.extend(said.vnodes.into_iter().map(|vnode| VnodeStatus { dnode: peer.id, ..vnode.into() }));
        }
        mark_unsynced(&mut status.vnodes);
        mark_outvoted(&mut status.vnodes, &catalog);
        if !catalog.work.moves.is_empty() {
            let others = catalog.dnodes.values().filter(|peer| peer.id != self.dnode());
            let asked = others.map(|peer| self.world.network.call(&peer.endpoint, Request::Moving));
            for answer in join_all(asked.collect::<Vec<_>>()).await {
                if let Ok(Response::Moving(said)) = answer {
                    status.moves.extend(said);
                }
            }
        }
        status
    }
}

/// Reports the leader of a vgroup without a quorum as a candidate. It still believes that it leads, but can serve
/// neither reads nor writes.
fn mark_outvoted(vnodes: &mut [VnodeStatus], catalog: &Catalog) {
    for vgroup in catalog.vgroups.values() {
        let there = vnodes.iter().filter(|of| of.vgroup == vgroup.id && of.role != "offline").count();
        if 2 * there <= vgroup.replicas.len() {
            let leads = |of: &&mut VnodeStatus| of.vgroup == vgroup.id && of.role == "leader";
            vnodes.iter_mut().filter(leads).for_each(|of| "candidate".clone_into(&mut of.role));
        }
    }
}

/// Reports a follower as unsynced if it lacks entries that the witness knows of. The witness would not vote for it, so
/// it cannot take over yet.
fn mark_unsynced(vnodes: &mut [VnodeStatus]) {
    let heard: Vec<(VgroupId, u64)> =
        vnodes.iter().filter(|of| of.role == "arb").map(|witness| (witness.vgroup, witness.applied)).collect();
    for (vgroup, heard) in heard {
        let lacks = |of: &&mut VnodeStatus| of.vgroup == vgroup && of.role == "follower" && of.applied < heard;
        vnodes.iter_mut().filter(lacks).for_each(|of| "unsynced".clone_into(&mut of.role));
    }
}
