//! Catalog state of long-running cluster operations, such as replica moves and dnode removals, and the alerts that they
//! raise.
//!
//! This state is in the catalog, so it survives the failure of the dnode that works on it. A move records only the
//! target replicas of a vgroup. Its progress is recorded only in the Raft membership of that vgroup.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, Replica, Vgroup};
use crate::error;
use crate::error::Result;
use crate::id::{DatabaseId, DnodeId, VgroupId};
use crate::recovery::{Backup, Restore};

/// The catalog's record of long-running operations, such as replica moves. It also tracks which dnodes are new,
/// unreachable or dropped, and the zone of each.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterOperations {
    /// The replica moves in progress, at most one for each vgroup.
    pub moves: BTreeMap<VgroupId, Move>,
    /// The unfinished operations, by transaction id.
    pub transactions: BTreeMap<u64, Transaction>,
    /// The last transaction id that was assigned.
    pub last_transaction: u64,
    /// The dropped dnodes. They are kept forever, because a dropped dnode that returns must be rejected.
    pub dropped: BTreeMap<DnodeId, DroppedDnode>,
    /// The dnodes that have joined and have not been included in a rebalance yet.
    pub new_dnodes: BTreeSet<DnodeId>,
    /// The dnodes named in a DROP MNODE. They are not given an mnode automatically.
    pub without_mnode: BTreeSet<DnodeId>,
    /// The unreachable dnodes, each with the time of detection in milliseconds since the epoch.
    pub unreachable: BTreeMap<DnodeId, i64>,
    /// The alerts for the operator, oldest first. At most [`ALERTS_MAX`] are kept.
    pub alerts: Vec<Alert>,
    /// When RESTORE VGROUP … ACCEPT DATA LOSS last ran for each vgroup, as an index in the catalog's log. A dnode that
    /// started after that index ignores the statement. So accepting one loss does not accept the loss from a later
    /// power failure.
    pub accepted_losses: BTreeMap<VgroupId, u64>,
    /// The zone of each dnode that has one configured.
    pub zones: BTreeMap<DnodeId, String>,
    /// For each database with a LEADER_ZONE, the zone in which its leaders should be.
    ///
    /// Do not add fields after this one: that would shift the rest of the serialized catalog.
    pub leader_zones: BTreeMap<DatabaseId, String>,
}

/// The maximum number of alerts that the catalog keeps.
pub const ALERTS_MAX: usize = 100;

/// A change of a vgroup's replicas that is in progress.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Move {
    /// The id of the cluster operation, such as a rebalance, that this replica move is part of.
    pub transaction: u64,
    /// The replicas that the vgroup will have when the move is done.
    pub target: Vec<Replica>,
    /// All replicas that this move has created, including those that are no longer wanted because it was redirected or
    /// cancelled. Their dnodes keep them until the move is done.
    pub created: Vec<Replica>,
}

/// A cluster operation that takes several steps, such as a rebalance or a backup. This is not an SQL transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Transaction {
    /// The kind of operation.
    pub purpose: TransactionKind,
    /// The start time, in milliseconds since the epoch.
    pub created_ms: i64,
    /// The total number of vgroup moves that this operation has scheduled, including finished ones.
    pub moves: u32,
    /// Whether KILL TRANSACTION was run, so that the operation is being undone.
    pub killed: bool,
}

/// The kind of operation that a [`Transaction`] performs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TransactionKind {
    /// REDISTRIBUTE VGROUP.
    Redistribute(VgroupId),
    /// BALANCE VGROUP, or a rebalance after a dnode has joined or left.
    Balance,
    /// ALTER DATABASE … REPLICA.
    Replica {
        /// The altered database.
        database: DatabaseId,
        /// The number of replicas before the change.
        before: u8,
    },
    /// DROP DNODE.
    DropDnode {
        /// The dnode to drop.
        dnode: DnodeId,
        /// DROP DNODE … FORCE: whether to treat the dnode as lost, and complete the drop without its help.
        force: bool,
        /// Whether the cluster drops the dnode by itself because it was unreachable for too long.
        automatic: bool,
    },
    /// SPLIT VGROUP.
    Split(Split),
    /// BACKUP, or a base backup for a WAL archive.
    Backup(Backup),
    /// RESTORE of one database.
    Restore(Arc<Restore>),
}

/// The split of a vgroup into two. Each replica creates a replica of both new vgroups on its own dnode, from its local
/// data.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Split {
    /// The vgroup that is being split.
    pub vgroup: VgroupId,
    /// The two vgroups that replace the one being split, ordered by hash range.
    pub parts: Vec<Vgroup>,
    /// The ids of the old vgroup's replicas that have finished dividing their data between the two new vgroups.
    pub ready: BTreeSet<u64>,
}

/// A dnode that was dropped.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DroppedDnode {
    /// The `host:port` that the dnode had.
    pub endpoint: String,
    /// The UUID of the dnode's data directory, or 0 for the dnode that created the cluster.
    pub uuid: u128,
    /// The time of the drop, in milliseconds since the epoch.
    pub dropped_ms: i64,
}

/// An event or a problem that an operator should know about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// The time of the alert, in milliseconds since the epoch.
    pub time_ms: i64,
    /// The dnode that the alert is about.
    pub dnode: DnodeId,
    /// The name of its [`AlertKind`](crate::AlertKind).
    pub name: String,
    /// A description in one sentence.
    pub message: String,
}

impl ClusterOperations {
    /// Returns the id of the transaction that is dropping the dnode, if there is one.
    #[must_use]
    pub fn drain_transaction(&self, dnode_id: DnodeId) -> Option<u64> {
        let drops = |transaction: &Transaction| match transaction.purpose {
            TransactionKind::DropDnode { dnode, .. } => dnode == dnode_id && !transaction.killed,
            _ => false,
        };
        self.transactions.iter().find(|(_, transaction)| drops(transaction)).map(|(id, _)| *id)
    }
}

impl Catalog {
    /// Returns the data replica (not a witness) of `vgroup` on `dnode`, if there is one. Replicas that an unfinished
    /// move is adding or removing count too.
    #[must_use]
    pub fn replica_at(&self, vgroup: &Vgroup, dnode: DnodeId) -> Option<Replica> {
        self.replicas_at(vgroup, dnode).find(|replica| !replica.is_witness())
    }

    /// Returns the witness (a voter without rows) of `vgroup` on `dnode`, if there is one. During a move, a dnode may
    /// have both a witness and a replica with rows.
    #[must_use]
    pub fn witness_at(&self, vgroup: &Vgroup, dnode: DnodeId) -> Option<Replica> {
        self.replicas_at(vgroup, dnode).find(Replica::is_witness)
    }

    /// Returns all replicas of `vgroup` on `dnode`, including witnesses and those that an unfinished move has created.
    pub fn replicas_at<'a>(&'a self, vgroup: &'a Vgroup, dnode: DnodeId) -> impl Iterator<Item = Replica> + 'a {
        let made = self.work.moves.get(&vgroup.id).map_or(&[][..], |under_way| &under_way.created);
        vgroup.replicas.iter().chain(made).filter(move |replica| replica.dnode == dnode).copied()
    }

    /// Returns the transaction id and the state of a vgroup's split, if one is in progress.
    #[must_use]
    pub fn split_of(&self, vgroup: VgroupId) -> Option<(u64, &Split)> {
        let transaction = self.work.moves.get(&vgroup)?.transaction;
        match &self.work.transactions.get(&transaction)?.purpose {
            TransactionKind::Split(split) => Some((transaction, split)),
            _ => None,
        }
    }

    /// Checks that a LEADER_ZONE is empty or is the zone of some dnode.
    ///
    /// # Errors
    ///
    /// 42704 if no dnode is in the zone.
    pub fn check_zone(&self, zone: &str) -> Result<()> {
        if zone.is_empty() || self.work.zones.values().any(|known| known == zone) {
            return Ok(());
        }
        Err(error!(UndefinedObject, "no dnode is in zone \"{zone}\"")
            .with_hint("SHOW DNODES lists the zones. A dnode's zone comes from its setting \"zone\""))
    }

    /// Returns whether the database has a LEADER_ZONE and the dnode is outside it.
    #[must_use]
    pub fn is_outside_leader_zone(&self, database: DatabaseId, dnode: DnodeId) -> bool {
        let zone = self.work.leader_zones.get(&database);
        zone.is_some_and(|zone| self.work.zones.get(&dnode) != Some(zone))
    }

    /// Returns the vgroups whose files are still being created, by a split or by a restore.
    pub fn pending_vgroups(&self) -> impl Iterator<Item = &Vgroup> {
        self.work.transactions.values().flat_map(|transaction| match &transaction.purpose {
            TransactionKind::Split(split) => &split.parts[..],
            TransactionKind::Restore(restore) => &restore.slice.vgroups,
            _ => &[],
        })
    }

    /// Returns the replicas that a vgroup will have once its current move, if any, is done.
    #[must_use]
    pub fn target_replicas<'a>(&'a self, vgroup: &'a Vgroup) -> &'a [Replica] {
        self.work.moves.get(&vgroup.id).map_or(&vgroup.replicas, |under_way| &under_way.target)
    }
}
