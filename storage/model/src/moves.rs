//! What changes in a cluster by itself: replicas that move, dnodes that leave, and what an operator is told of it.
//!
//! It is part of the catalog, so it survives whoever works on it. A move says who is to carry a vgroup in the end; how
//! far it is stands nowhere but in the membership of the vgroup's own Raft group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, Replica, Vgroup};
use crate::error;
use crate::error::Result;
use crate::id::{DatabaseId, DnodeId, VgroupId};
use crate::recovery::{Backup, Restore};

/// All that is under way, and what is left of dnodes that were dropped.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Work {
    /// At most one for each vgroup.
    pub moves: BTreeMap<VgroupId, Move>,
    /// What was asked for and is not done yet, by number.
    pub transactions: BTreeMap<u64, Transaction>,
    /// The number that was given last.
    pub last_transaction: u64,
    /// Dnodes that were dropped. Never forgotten: one that comes back must be refused.
    pub dropped: BTreeMap<DnodeId, Dropped>,
    /// Dnodes that have joined and were given no part of the vgroups yet.
    pub newcomers: BTreeSet<DnodeId>,
    /// Dnodes that DROP MNODE was said of: they get none by themselves.
    pub without_mnode: BTreeSet<DnodeId>,
    /// Dnodes that do not answer, each with the milliseconds since the epoch when that was noticed.
    pub silent: BTreeMap<DnodeId, i64>,
    /// What an operator should know, the oldest first, and not more than [`ALERTS_MAX`].
    pub alerts: Vec<Alert>,
    /// RESTORE VGROUP … ACCEPT DATA LOSS: the index of the catalog in which it was last said of a vgroup. It holds for dnodes that
    /// were up then.
    pub accepted_losses: BTreeMap<VgroupId, u64>,
    /// The zones of dnodes that have said one.
    pub zones: BTreeMap<DnodeId, String>,
    /// In which zone the leaders of a database are to be. The last field for good: others stand behind it in the catalog.
    pub leader_zones: BTreeMap<DatabaseId, String>,
}

/// Alerts that are kept.
pub const ALERTS_MAX: usize = 100;

/// The replicas of a vgroup are being changed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Move {
    /// On behalf of which transaction.
    pub transaction: u64,
    /// Who carries the vgroup in the end.
    pub target: Vec<Replica>,
    /// Replicas that were made for this, wanted in the end or not: their dnodes keep them until the move is done.
    pub made: Vec<Replica>,
}

/// Something that takes more than one step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Transaction {
    /// What for.
    pub purpose: Purpose,
    /// Milliseconds since the epoch.
    pub created_ms: i64,
    /// Moves that it began with or was given since.
    pub moves: u32,
    /// KILL TRANSACTION: what it began is being undone.
    pub killed: bool,
}

/// What a [`Transaction`] is for.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Purpose {
    /// REDISTRIBUTE VGROUP.
    Redistribute(VgroupId),
    /// BALANCE VGROUP, or a dnode has joined or gone.
    Balance,
    /// ALTER DATABASE … REPLICA.
    Replica {
        /// Which database.
        database: DatabaseId,
        /// How many replicas it had before.
        before: u8,
    },
    /// DROP DNODE.
    DropDnode {
        /// Which dnode.
        dnode: DnodeId,
        /// It is dead, and nothing is asked of it.
        force: bool,
        /// Nobody said so: it was silent for too long.
        automatic: bool,
    },
    /// SPLIT VGROUP.
    Split(Split),
    /// BACKUP, or a base for an archive of the log.
    Backup(Backup),
    /// RESTORE of one database.
    Restore(Arc<Restore>),
}

/// A vgroup that becomes two. Each of its replicas makes one of each part, on its own dnode, of what it has.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Split {
    /// Which one.
    pub vgroup: VgroupId,
    /// What takes its place, in the order of their hash ranges.
    pub parts: Vec<Vgroup>,
    /// Its replicas that have made theirs.
    pub ready: BTreeSet<u64>,
}

/// A dnode that was dropped.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Dropped {
    /// Where it answered.
    pub endpoint: String,
    /// The number of its data directory; 0 of the founder.
    pub uuid: u128,
    /// Milliseconds since the epoch.
    pub dropped_ms: i64,
}

/// Something that an operator should know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// Milliseconds since the epoch.
    pub time_ms: i64,
    /// Of which dnode.
    pub dnode: DnodeId,
    /// One word: `offline`, `online`, `dropped`, `restored`, `failed`.
    pub name: String,
    /// A sentence.
    pub message: String,
}

impl Work {
    /// The transaction that drops a dnode.
    #[must_use]
    pub fn draining(&self, of: DnodeId) -> Option<u64> {
        let drops = |transaction: &Transaction| match transaction.purpose {
            Purpose::DropDnode { dnode, .. } => dnode == of && !transaction.killed,
            _ => false,
        };
        self.transactions.iter().find(|(_, transaction)| drops(transaction)).map(|(id, _)| *id)
    }
}

impl Catalog {
    /// The replica of a vgroup that a dnode has to keep: it carries it, or is to, or no longer and nobody has said so yet.
    #[must_use]
    pub fn replica_at(&self, vgroup: &Vgroup, dnode: DnodeId) -> Option<Replica> {
        self.kept_at(vgroup, dnode).find(|replica| !replica.is_witness())
    }

    /// The same for a witness. While replicas move a dnode may have both.
    #[must_use]
    pub fn witness_at(&self, vgroup: &Vgroup, dnode: DnodeId) -> Option<Replica> {
        self.kept_at(vgroup, dnode).find(Replica::is_witness)
    }

    /// All that a dnode has to keep of a vgroup.
    pub fn kept_at<'a>(&'a self, vgroup: &'a Vgroup, dnode: DnodeId) -> impl Iterator<Item = Replica> + 'a {
        let made = self.work.moves.get(&vgroup.id).map_or(&[][..], |under_way| &under_way.made);
        vgroup.replicas.iter().chain(made).filter(move |replica| replica.dnode == dnode).copied()
    }

    /// The split of a vgroup, if it is under way, and its transaction.
    #[must_use]
    pub fn split_of(&self, vgroup: VgroupId) -> Option<(u64, &Split)> {
        let transaction = self.work.moves.get(&vgroup)?.transaction;
        match &self.work.transactions.get(&transaction)?.purpose {
            Purpose::Split(split) => Some((transaction, split)),
            _ => None,
        }
    }

    /// Refuses a LEADER_ZONE in which no dnode is; none is one too.
    ///
    /// # Errors
    ///
    /// 42704.
    pub fn check_zone(&self, zone: &str) -> Result<()> {
        if zone.is_empty() || self.work.zones.values().any(|known| known == zone) {
            return Ok(());
        }
        Err(error!(UndefinedObject, "no dnode is in zone \"{zone}\"")
            .with_hint("SHOW DNODES lists the zones; a dnode says its own by the setting zone"))
    }

    /// Whether the leaders of a database are to be on other dnodes than this one: in another zone.
    #[must_use]
    pub fn leads_elsewhere(&self, database: DatabaseId, dnode: DnodeId) -> bool {
        let zone = self.work.leader_zones.get(&database);
        zone.is_some_and(|zone| self.work.zones.get(&dnode) != Some(zone))
    }

    /// All vgroups whose files are being made: the parts of splits, and those of databases that are restored.
    pub fn parts(&self) -> impl Iterator<Item = &Vgroup> {
        self.work.transactions.values().flat_map(|transaction| match &transaction.purpose {
            Purpose::Split(split) => &split.parts[..],
            Purpose::Restore(restore) => &restore.slice.vgroups,
            _ => &[],
        })
    }

    /// Who carries a vgroup when all that is under way is done.
    #[must_use]
    pub fn target<'a>(&'a self, vgroup: &'a Vgroup) -> &'a [Replica] {
        self.work.moves.get(&vgroup.id).map_or(&vgroup.replicas, |under_way| &under_way.target)
    }
}
