//! Replica placement: chooses the dnodes that host a new or changing vgroup, and balances replicas across dnodes.
//!
//! The replicas of a vgroup are always on different dnodes, and in different zones and on different hosts where
//! possible (see [`count_colocated`]).
//!
//! A vgroup with an even number of replicas also has a witness. The witness is never on a dnode that holds the vgroup's
//! data. It goes to the zone with the fewest of its replicas, and preferably to an arbitrator.

use std::collections::BTreeMap;

use model::catalog::{Dnode, Replica, Vgroup};
use model::{Catalog, DnodeId, Error, Result, VgroupId, error, fail, feature_level};

/// Checks that the cluster has a dnode for each of `replica` replicas, and one more for the witness if the number is
/// even.
pub(super) fn check_enough_dnodes(catalog: &Catalog, replica: u8) -> Result<()> {
    let dnodes = catalog.available_dnodes().count();
    let replica_count = usize::from(replica);
    let hosts = catalog.replica_hosts().count();
    let needs_witness = replica_count.is_multiple_of(2);
    if hosts >= replica_count && dnodes >= replica_count + usize::from(needs_witness) {
        return Ok(());
    }
    let and = if needs_witness { " and one for the witness" } else { "" };
    let error = error!(
        ConfigurationLimitExceeded,
        "Out of dnodes: REPLICA {replica} needs {replica} dnodes{and} and the cluster has {dnodes}, \
         more dnodes are needed"
    );
    Err(if needs_witness && hosts >= replica_count {
        error.with_hint(
            "Start one more dnode with --first-ep, or run `marigraph arbitrator -p PORT` and put its \
                 endpoint in the setting arbitrator",
        )
    } else {
        error.with_hint("Start more dnodes with --first-ep, or request fewer replicas")
    })
}

/// Chooses the dnode for the witness (a voter without rows) of a vgroup whose data is on `dnodes`. It prefers, in this
/// order: a reachable dnode, a zone with fewer of the replicas, an arbitrator, and the witness's current dnode. Returns
/// `None` if the number of replicas is odd or no dnode is available.
pub(super) fn choose_witness_host(catalog: &Catalog, id: VgroupId, dnodes: &[DnodeId]) -> Option<DnodeId> {
    if !dnodes.len().is_multiple_of(2) {
        return None;
    }
    let vgroup = catalog.vgroups.get(&id);
    let is_current_host = |dnode: DnodeId| {
        vgroup.is_some_and(|vgroup| {
            catalog.target_replicas(vgroup).iter().any(|replica| replica.is_witness() && replica.dnode == dnode)
        })
    };
    let count_witnesses = |dnode: DnodeId| {
        let has_witness = |vgroup: &&Vgroup| {
            catalog.target_replicas(vgroup).iter().any(|replica| replica.is_witness() && replica.dnode == dnode)
        };
        catalog.vgroups.values().filter(has_witness).count()
    };
    let rank = |dnode: &Dnode| {
        let is_unreachable = catalog.work.unreachable.contains_key(&dnode.id);
        let zone_peers =
            if catalog.level >= feature_level::ZONED_VOTES { count_in_zone(catalog, dnode.id, dnodes) } else { 0 };
        (
            is_unreachable,
            zone_peers,
            !dnode.is_arbitrator(),
            !is_current_host(dnode.id),
            count_witnesses(dnode.id),
            dnode.id,
        )
    };
    catalog.available_dnodes().filter(|dnode| !dnodes.contains(&dnode.id)).map(rank).min().map(|(.., dnode)| dnode)
}

fn vnodes_exhausted_error() -> Error {
    error!(ConfigurationLimitExceeded, "Vnodes exhausted: no dnode can host another vnode, more dnodes are needed")
        .with_hint("SHOW DNODES lists support_vnodes, which is at most a sixteenth of a dnode's open file limit")
}

/// Returns error 55000 if [`choose_new_host`] has passed over a dnode only because it is unreachable.
pub(super) fn unreachable_host_error(catalog: &Catalog, vgroup: &Vgroup, besides: &[DnodeId]) -> Option<Error> {
    let (_, dnode) = list_free_hosts(catalog, vgroup, besides).next()?;
    let error = error!(
        ObjectNotInPrerequisiteState,
        "cannot give vgroup {} a new replica: dnode {} is unreachable", vgroup.id.0, dnode.0
    );
    Some(error.with_hint("Start that dnode first, or add another"))
}

/// Counts the dnodes in `others` that could fail together with `dnode`. Returns the number in its zone and the number
/// on its host.
fn count_colocated(catalog: &Catalog, dnode: DnodeId, others: &[DnodeId]) -> (usize, usize) {
    let host = |dnode: DnodeId| {
        let endpoint = &catalog.dnodes.get(&dnode)?.endpoint;
        endpoint.rsplit_once(':').map(|(host, _)| host)
    };
    let on_its_host = others.iter().filter(|other| host(dnode).is_some() && host(**other) == host(dnode));
    (count_in_zone(catalog, dnode, others), on_its_host.count())
}

/// Counts the dnodes in `others` that are in the zone of `dnode`. Returns 0 if `dnode` has no zone.
pub(crate) fn count_in_zone(catalog: &Catalog, dnode: DnodeId, others: &[DnodeId]) -> usize {
    let zones = &catalog.work.zones;
    zones.get(&dnode).map_or(0, |zone| others.iter().filter(|other| zones.get(other) == Some(zone)).count())
}

/// Places the replicas and the witness of a new vgroup on distinct dnodes, and allocates their replica ids.
///
/// Dnodes with the fewest vnodes are preferred, and the oldest wins a tie. An unreachable dnode is chosen last, unless
/// it improves the spread over zones or hosts and the other replicas still form a quorum.
pub(super) fn place_vgroup(catalog: &mut Catalog, replica: u8) -> Result<Vec<Replica>> {
    check_enough_dnodes(catalog, replica)?;
    let mut left = hosts_with_capacity(catalog);
    let mut chosen: Vec<DnodeId> = Vec::new();
    while chosen.len() < usize::from(replica) {
        let is_silent =
            |dnode: &DnodeId| catalog.level >= feature_level::RESTORES && catalog.work.unreachable.contains_key(dnode);
        let needs_alive = 2 * (chosen.iter().filter(|dnode| is_silent(dnode)).count() + 1) >= usize::from(replica);
        let rank = |at: &usize| {
            let silent = is_silent(&left[*at].1);
            (silent && needs_alive, count_colocated(catalog, left[*at].1, &chosen), silent, left[*at])
        };
        let best = (0..left.len()).min_by_key(rank).ok_or_else(vnodes_exhausted_error)?;
        chosen.push(left.swap_remove(best).1);
    }
    // The last replica becomes the first leader (see `Node::open`), so put the dnode that leads the fewest vgroups
    // last.
    if let Some(last) = (0..chosen.len()).min_by_key(|at| (count_initial_leaders(catalog, chosen[*at]), *at)) {
        chosen[last..].rotate_left(1);
    }
    let witness = choose_witness_host(catalog, catalog.next.vgroup, &chosen);
    let mut replicas: Vec<Replica> = chosen.into_iter().map(|dnode| new_replica(catalog, dnode, false)).collect();
    replicas.extend(witness.map(|dnode| new_replica(catalog, dnode, true)));
    Ok(replicas)
}

/// Allocates a replica on `dnode` with an id that has never been used.
pub(super) fn new_replica(catalog: &mut Catalog, dnode: DnodeId, witness: bool) -> Replica {
    let id = catalog.next.replica | if witness { Replica::WITNESS } else { 0 };
    catalog.next.replica += 1;
    Replica { id, dnode }
}

/// Returns the dnodes that can host another vnode, each with its current number of vnodes.
fn hosts_with_capacity(catalog: &Catalog) -> Vec<(usize, DnodeId)> {
    let loads = catalog.available_dnodes().map(|dnode| (count_vnodes(catalog, dnode.id), dnode));
    let room = loads.filter(|(vnodes, dnode)| *vnodes < dnode.support_vnodes as usize);
    room.map(|(vnodes, dnode)| (vnodes, dnode.id)).collect()
}

/// Checks that a dnode can host another vnode.
pub(super) fn check_capacity(catalog: &Catalog, id: DnodeId) -> Result<()> {
    let Some(dnode) = catalog.dnodes.get(&id) else {
        return Err(super::unknown_dnode_error(id));
    };
    if !catalog.has_joined(id) {
        return Err(super::not_joined_error(id));
    }
    if catalog.work.drain_transaction(id).is_some() {
        fail!(ObjectNotInPrerequisiteState, "cannot place a vnode: dnode {} is being dropped", id.0);
    }
    if count_vnodes(catalog, id) >= dnode.support_vnodes as usize {
        fail!(
            ConfigurationLimitExceeded,
            "dnode {} already hosts its maximum of {} vnodes (support_vnodes)",
            id.0,
            dnode.support_vnodes
        );
    }
    Ok(())
}

/// Returns the dnodes with capacity that neither host a vgroup nor are in `besides`, each with its number of vnodes.
fn list_free_hosts(catalog: &Catalog, vgroup: &Vgroup, besides: &[DnodeId]) -> impl Iterator<Item = (usize, DnodeId)> {
    let is_free = move |dnode: DnodeId| !besides.contains(&dnode) && catalog.replica_at(vgroup, dnode).is_none();
    hosts_with_capacity(catalog).into_iter().filter(move |(_, dnode)| is_free(*dnode))
}

/// Chooses a dnode for an additional replica of a vgroup whose other replicas will be on `besides`. The dnode must be
/// reachable and not host the vgroup yet. A separate zone and machine are preferred, then the fewest vnodes.
pub(super) fn choose_new_host(catalog: &Catalog, vgroup: &Vgroup, besides: &[DnodeId]) -> Option<DnodeId> {
    let answers = |dnode: &DnodeId| !catalog.work.unreachable.contains_key(dnode);
    let others = list_free_hosts(catalog, vgroup, besides).filter(|(_, dnode)| answers(dnode));
    let stay: Vec<DnodeId> =
        besides.iter().filter(|dnode| catalog.work.drain_transaction(**dnode).is_none()).copied().collect();
    others.min_by_key(|other| (count_colocated(catalog, other.1, &stay), *other)).map(|(_, dnode)| dnode)
}

/// Looks for a replica that shares a zone or host with another replica of the vgroup and can move to a better dnode.
/// Returns the vgroup's dnodes after that move.
pub(super) fn plan_spread(catalog: &Catalog, id: VgroupId) -> Option<Vec<DnodeId>> {
    let vgroup = catalog.vgroups.get(&id)?;
    let data_replicas = catalog.target_replicas(vgroup).iter().filter(|replica| !replica.is_witness());
    let dnodes: Vec<DnodeId> = data_replicas.map(|replica| replica.dnode).collect();
    (0..dnodes.len()).find_map(|at| {
        let mut others = dnodes.clone();
        let colocated = count_colocated(catalog, others.remove(at), &others);
        let to = choose_new_host(catalog, vgroup, &others)?;
        let is_better = count_colocated(catalog, to, &others) < colocated && !dnodes.contains(&to);
        is_better.then(|| dnodes.iter().map(|dnode| if *dnode == dnodes[at] { to } else { *dnode }).collect())
    })
}

/// Returns the dnodes that should hold a vgroup's data after its replica count changes to `replica`. When shrinking, it
/// first removes dnodes that are unreachable or being dropped, then those that share a zone or machine, then the most
/// loaded.
pub(super) fn plan_resize(catalog: &Catalog, id: VgroupId, replica: usize) -> Result<Vec<DnodeId>> {
    let vgroup = super::vgroup(catalog, id)?;
    let mut dnodes: Vec<DnodeId> = vgroup.vnodes().map(|replica| replica.dnode).collect();
    while dnodes.len() < replica {
        let no_host = || unreachable_host_error(catalog, vgroup, &dnodes).unwrap_or_else(vnodes_exhausted_error);
        let host = choose_new_host(catalog, vgroup, &dnodes).ok_or_else(no_host)?;
        dnodes.push(host);
    }
    while dnodes.len() > replica {
        let weight = |dnode: DnodeId| {
            let leaves =
                catalog.work.drain_transaction(dnode).is_some() || catalog.work.unreachable.contains_key(&dnode);
            let others: Vec<DnodeId> = dnodes.iter().filter(|other| **other != dnode).copied().collect();
            (leaves, count_colocated(catalog, dnode, &others), count_target_vnodes(catalog, dnode), dnode)
        };
        let worst = (0..dnodes.len()).max_by_key(|at| weight(dnodes[*at]));
        dnodes.remove(worst.unwrap_or(0));
    }
    Ok(dnodes)
}

/// Finds a vgroup to move from a heavily loaded dnode to one with at least two vnodes fewer. Returns the vgroup and its
/// dnodes after the move.
pub(super) fn plan_move_by_count(catalog: &Catalog) -> Option<(VgroupId, Vec<DnodeId>)> {
    let is_reachable = |dnode: &&Dnode| !catalog.work.unreachable.contains_key(&dnode.id);
    let mut loads: Vec<(usize, DnodeId)> = catalog
        .available_dnodes()
        .filter(is_reachable)
        .map(|dnode| (count_target_vnodes(catalog, dnode.id), dnode.id))
        .collect();
    loads.sort_unstable();
    let has_room = |dnode: DnodeId| check_capacity(catalog, dnode).is_ok();
    for (high_load, from) in loads.iter().rev() {
        for (low_load, to) in loads.iter().filter(|(low_load, to)| low_load + 2 <= *high_load && has_room(*to)) {
            debug_assert!(low_load < high_load);
            if let Some(vgroup) = catalog.vgroups.values().find(|vgroup| can_move(catalog, vgroup, *from, *to)) {
                return Some((vgroup.id, hosts_after_move(vgroup, *from, *to)));
            }
        }
    }
    None
}

/// Returns whether a vgroup's replica can move from `from` to `to` without worsening its spread over zones and hosts.
fn can_move(catalog: &Catalog, vgroup: &Vgroup, from: DnodeId, to: DnodeId) -> bool {
    let carriers: Vec<DnodeId> = vgroup.vnodes().map(|replica| replica.dnode).collect();
    let others: Vec<DnodeId> = carriers.iter().filter(|dnode| **dnode != from).copied().collect();
    !catalog.work.moves.contains_key(&vgroup.id)
        && carriers.contains(&from)
        && !carriers.contains(&to)
        && count_colocated(catalog, to, &others) <= count_colocated(catalog, from, &others)
}

/// Returns the dnodes of a vgroup, with `from` replaced by `to`.
fn hosts_after_move(vgroup: &Vgroup, from: DnodeId, to: DnodeId) -> Vec<DnodeId> {
    vgroup.vnodes().map(|replica| if replica.dnode == from { to } else { replica.dnode }).collect()
}

/// Finds a vgroup to move off the fullest dnode. `sizes` has each vgroup's size in bytes. Returns the vgroup and its
/// dnodes after the move.
///
/// The size gap between the fullest dnode and the destination must exceed `apart` bytes. It must also exceed a quarter
/// of the fullest dnode's data. The vgroup whose move narrows the gap most is chosen. The gap must shrink by at least a
/// quarter.
pub(crate) fn plan_move_by_size(
    catalog: &Catalog,
    sizes: &BTreeMap<VgroupId, u64>,
    apart: u64,
) -> Option<(VgroupId, Vec<DnodeId>)> {
    let size = |vgroup: &Vgroup| sizes.get(&vgroup.id).copied().unwrap_or(0);
    let stored_bytes = |dnode: DnodeId| {
        let hosted = catalog.vgroups.values().filter(|vgroup| vgroup.vnodes().any(|replica| replica.dnode == dnode));
        hosted.map(size).sum::<u64>()
    };
    let hosts = catalog.replica_hosts();
    let mut loads: Vec<(u64, DnodeId)> = hosts.map(|dnode| (stored_bytes(dnode.id), dnode.id)).collect();
    loads.sort_unstable();

    let (high_load, from) = *loads.last()?;
    let is_uneven = |(low_load, to): &&(u64, DnodeId)| {
        high_load - low_load > apart.max(high_load / 4) && check_capacity(catalog, *to).is_ok()
    };
    loads.iter().filter(is_uneven).find_map(|(low_load, to)| {
        let gap_after = |vgroup: &&Vgroup| (high_load - low_load).abs_diff(2 * size(vgroup));
        let best =
            catalog.vgroups.values().filter(|vgroup| can_move(catalog, vgroup, from, *to)).min_by_key(gap_after)?;
        (gap_after(&best) <= (high_load - low_load) / 4 * 3).then(|| (best.id, hosts_after_move(best, from, *to)))
    })
}

/// Counts the vgroups whose initial leader is on `dnode`. The initial leader is the last in a vgroup's list of
/// replicas.
fn count_initial_leaders(catalog: &Catalog, dnode: DnodeId) -> usize {
    let last = |vgroup: &&Vgroup| vgroup.vnodes().last().is_some_and(|replica| replica.dnode == dnode);
    catalog.vgroups.values().filter(last).count()
}

/// Counts the vnodes on a dnode, including those that are moving to or from it, and those that splits and restores
/// will add.
pub(crate) fn count_vnodes(catalog: &Catalog, dnode: DnodeId) -> usize {
    let is_hosted = |vgroup: &&Vgroup| catalog.replica_at(vgroup, dnode).is_some();
    let present = catalog.vgroups.values().filter(is_hosted);
    if catalog.level < feature_level::RELEASE_2_0 {
        return present.count();
    }
    let pending = catalog.pending_vgroups().filter(|vgroup| !catalog.vgroups.contains_key(&vgroup.id));
    present.filter(|vgroup| catalog.split_of(vgroup.id).is_none()).count() + pending.filter(is_hosted).count()
}

/// Counts the vnodes that a dnode will host once all moves are complete.
fn count_target_vnodes(catalog: &Catalog, dnode: DnodeId) -> usize {
    let is_hosted = |vgroup: &&Vgroup| {
        catalog.target_replicas(vgroup).iter().any(|replica| !replica.is_witness() && replica.dnode == dnode)
    };
    catalog.vgroups.values().filter(is_hosted).count()
}
