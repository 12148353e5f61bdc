//! Refuses new child tables when a dnode's memory, a database's MAX_TABLES or a vgroup's sids are used up.
//!
//! Only the leader refuses, before it proposes. Applying an entry never depends on memory, so replicas stay equal, and
//! standbys and pairs accept whatever their source has acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::cardinality::{IDENTITY_BYTES, refuse_table};
use model::catalog::attributes::Attribute;
use model::catalog::{Catalog, Database, Vgroup};
use model::command::{Operation, Target};
use model::schema::RelationKind;
use model::{DnodeId, Name, Result, SqlState, Suid, VgroupId};
use parking_lot::Mutex;
use storage::entry::Item;
use storage::vnode::{SeriesMemory, Vnode};

use crate::settings::Settings;

/// The sids that child tables may use. The rest is left for other tables, and for those of a partner cluster.
const SIDS_MAX: u64 = 4_000_000_000;
/// The share of a limit from which it raises the alert `series`.
const ALERT_PERCENT: u64 = 80;

/// The limits on child tables, as one dnode knows them.
pub(crate) struct SeriesLimits {
    dnode: DnodeId,
    memory: Arc<SeriesMemory>,
    /// The number of series that fit in the budget.
    budgeted: u64,
    /// The number of series at which this dnode refuses more.
    tables_max: u64,
    /// The series that other dnodes still accept: their last report, less what this dnode has admitted since.
    free_on_peers: Mutex<BTreeMap<DnodeId, u64>>,
    /// The tables that were admitted but may not exist yet, by vgroup and term.
    admitted: Mutex<BTreeMap<VgroupId, (u64, Vec<Admission>)>>,
}

/// The new tables of one proposed entry.
struct Admission {
    hlc: u64,
    names: BTreeSet<Name>,
}

/// An entry that a leader is about to propose.
pub(crate) struct Proposal<'a> {
    pub(crate) vgroup: VgroupId,
    pub(crate) term: u64,
    pub(crate) hlc: u64,
    pub(crate) items: &'a [Item<'a>],
}

impl SeriesLimits {
    pub(crate) fn new(dnode: DnodeId, memory: &Arc<SeriesMemory>, settings: &Settings) -> Self {
        Self {
            dnode,
            memory: Arc::clone(memory),
            budgeted: settings.series_bytes / 4 * 3 / IDENTITY_BYTES,
            tables_max: settings.identity_bytes_max / IDENTITY_BYTES,
            free_on_peers: Mutex::default(),
            admitted: Mutex::default(),
        }
    }

    /// Returns the number of series that this dnode still accepts.
    pub(crate) fn count_free(&self) -> u64 {
        self.tables_max.saturating_sub(self.memory.tables())
    }

    /// Records what the reachable dnodes have reported as [`Self::count_free`].
    pub(crate) fn set_free_on_peers(&self, free: BTreeMap<DnodeId, u64>) {
        *self.free_on_peers.lock() = free;
    }

    /// Fails if the proposal would create more child tables than a limit allows.
    pub(crate) fn admit(&self, catalog: &Catalog, vnode: &Vnode, proposal: &Proposal<'_>) -> Result<()> {
        let created = list_creations(proposal.items);
        let Some(vgroup) = catalog.vgroups.get(&proposal.vgroup).filter(|_| !created.is_empty()) else { return Ok(()) };
        let Some(database) = catalog.database_by_id(vgroup.database) else { return Ok(()) };

        // Forget the admissions that the vnode has applied by now, and those of earlier terms.
        let mut admitted = self.admitted.lock();
        admitted.retain(|id, _| catalog.vgroups.contains_key(id));
        let (term, pending) = admitted.entry(vgroup.id).or_default();
        pending.retain(|admission| *term == proposal.term && admission.hlc > vnode.clock());
        *term = proposal.term;

        // A table that is already admitted is never refused, because this may be a retry of that write.
        let is_pending = |name: &Name| pending.iter().any(|admission| admission.names.contains(name));
        let children =
            created.into_iter().filter(|(suid, _)| has_children(database, *suid)).map(|(_, name)| name.into());
        let names: Vec<Name> = children.filter(|name| !is_pending(name)).collect();
        let table_ids = vnode.find_ids(&names).into_iter();
        let names: BTreeSet<Name> = table_ids.zip(names).filter(|(id, _)| id.is_none()).map(|(_, name)| name).collect();
        let Some(name) = names.first() else { return Ok(()) };

        let new_tables = (names.len() + pending.iter().map(|admission| admission.names.len()).sum::<usize>()) as u64;
        if let Some((held, share)) =
            measure_quota(catalog, vgroup, vnode).filter(|(held, share)| held + new_tables > *share)
        {
            let reason = format!("database \"{}\" would exceed its MAX_TABLES with {new_tables} more", database.name);
            return Err(refuse_table(SqlState::ConfigurationLimitExceeded, name, reason)
                .with_detail(format!(
                    "Vgroup {} has {held} child tables, and its share of the quota is {share}.",
                    vgroup.id.0
                ))
                .with_hint("Run SHOW CARDINALITY. Drop tables, or raise MAX_TABLES with ALTER DATABASE."));
        }
        if u64::from(vnode.used_sids()) + new_tables > SIDS_MAX {
            let reason = format!("vgroup {} has used all its series ids", vgroup.id.0);
            return Err(refuse_table(SqlState::ProgramLimitExceeded, name, reason)
                .with_hint("Copy the data to a new database."));
        }
        let full_dnode = (new_tables > self.count_free()).then_some(self.dnode);
        if let Some(dnode) = full_dnode.or_else(|| self.reserve_on_peers(vgroup, names.len() as u64).err()) {
            return Err(refuse_table(
                SqlState::OutOfMemory,
                name,
                format!("dnode {} has no memory for more series", dnode.0),
            )
            .with_hint("Run SHOW CARDINALITY. Drop tables, raise memory or series_bytes, or add a dnode."));
        }

        pending.push(Admission { hlc: proposal.hlc, names });
        Ok(())
    }

    /// Counts new tables against the other replicas, or returns a dnode that has no room for them.
    fn reserve_on_peers(&self, vgroup: &Vgroup, tables: u64) -> Result<(), DnodeId> {
        let mut free = self.free_on_peers.lock();
        let is_replica = |dnode| vgroup.replicas.iter().any(|replica| replica.dnode == dnode && !replica.is_witness());
        if let Some((dnode, _)) = free.iter().find(|(dnode, free)| is_replica(**dnode) && **free < tables) {
            return Err(*dnode);
        }
        free.iter_mut().filter(|(dnode, _)| is_replica(**dnode)).for_each(|(_, free)| *free -= tables);
        Ok(())
    }

    /// Returns a message if this dnode or one of its vnodes is near a limit.
    pub(crate) fn describe_shortage(
        &self,
        catalog: &Catalog,
        mut vnodes: impl Iterator<Item = (VgroupId, Arc<Vnode>)>,
    ) -> Option<String> {
        let is_near = |used: u64, limit: u64| used > 0 && used * 100 / ALERT_PERCENT >= limit;
        let held = self.memory.tables();
        let budgeted = self.budgeted.min(self.tables_max);
        let tables_max = self.tables_max;
        if is_near(held, budgeted) {
            return Some(format!(
                "this dnode holds {held} series. Its budget has room for {budgeted}, and it refuses more than \
                 {tables_max}. Run SHOW CARDINALITY. Drop tables, raise memory or series_bytes, or add a dnode"
            ));
        }
        vnodes.find_map(|(id, vnode)| {
            let vgroup = catalog.vgroups.get(&id)?;
            let quota =
                measure_quota(catalog, vgroup, &vnode).map(|usage| (usage, "child tables that MAX_TABLES allows it"));
            let mut limits = quota.into_iter().chain([((vnode.used_sids().into(), SIDS_MAX), "series ids")]);
            let ((used, limit), what) = limits.find(|((used, limit), _)| is_near(*used, *limit))?;
            let database = &catalog.database_by_id(vgroup.database)?.name;
            Some(format!("vgroup {} of database \"{database}\" has used {used} of the {limit} {what}", id.0))
        })
    }
}

/// Lists the tables that an entry creates unless they exist.
fn list_creations<'a>(items: &[Item<'a>]) -> Vec<(Suid, &'a str)> {
    let mut created = Vec::new();
    for item in items {
        match item {
            Item::Rows(rows) => created.extend(rows.targets.iter().filter_map(|target| match target {
                Target::Create(table) => Some((rows.chunk.suid, table.name.as_str())),
                Target::Existing { .. } => None,
            })),
            Item::Other(Operation::CreateTables { suid, tables, .. }) => {
                created.extend(tables.iter().map(|table| (*suid, table.name.as_str())));
            }
            Item::Other(_) => {}
        }
    }
    created
}

/// Returns whether a relation is a super table, or too new for this dnode to tell.
fn has_children(database: &Database, suid: Suid) -> bool {
    database.relations.get_by_suid(suid).is_none_or(|relation| relation.kind == RelationKind::Super)
}

/// Returns the number of child tables in a vgroup and its share of MAX_TABLES, which follows its range of hashes.
fn measure_quota(catalog: &Catalog, vgroup: &Vgroup, vnode: &Vnode) -> Option<(u64, u64)> {
    let quota = catalog.database_attribute(vgroup.database, Attribute::MaxTables)?.unsigned_abs();
    let database = catalog.database_by_id(vgroup.database)?;
    let hashes = vgroup.hashes();
    let share = ((quota * (u64::from(hashes.last) + 1)) >> 32) - ((quota * u64::from(hashes.first)) >> 32);
    Some((vnode.count_tables(|suid| has_children(database, suid)), share))
}
