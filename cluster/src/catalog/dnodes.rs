//! Catalog changes for cluster membership: creating, joining and dropping dnodes, creating and dropping mnodes, zones,
//! reachability and the feature level.

use std::collections::BTreeSet;

use model::catalog::moves::{DroppedDnode, TransactionKind};
use model::catalog::{CatalogOutcome, Dnode, Mnode, Vgroup};
use model::{AlertKind, Catalog, DatabaseId, DnodeId, Error, Result, error, fail};

use super::quorum_recovery::format_dnode;
use super::{limits, mnode_replica, moves, placement};
use crate::identity::FIRST_DNODE;

/// Returns error 42704 for a dnode that does not exist.
pub(super) fn unknown_dnode_error(dnode: DnodeId) -> Error {
    error!(UndefinedObject, "dnode {} does not exist", dnode.0)
}

/// Returns error 55000 for a dnode that is authorized but has never joined.
pub(super) fn not_joined_error(dnode: DnodeId) -> Error {
    error!(ObjectNotInPrerequisiteState, "dnode {} has not joined yet", dnode.0)
        .with_hint("Start the dnode with --first-ep so that it joins the cluster")
}

/// Applies CREATE DNODE: authorizes a dnode at `endpoint` to join.
pub(super) fn create(
    catalog: &mut Catalog,
    endpoint: &str,
    support_vnodes: u32,
    stamp_ms: i64,
) -> Result<CatalogOutcome> {
    if catalog.dnodes.values().any(|dnode| dnode.endpoint == endpoint) {
        fail!(DuplicateObject, "dnode \"{endpoint}\" already exists");
    }
    let id = catalog.next.dnode;
    catalog.next.dnode = id.next();
    let dnode = Dnode { id, endpoint: endpoint.to_owned(), support_vnodes, created_ms: stamp_ms };
    catalog.dnodes.insert(id, dnode);
    Ok(CatalogOutcome::Done)
}

/// Records that the dnode at `endpoint` has joined, and returns its id. Rejects a dnode that was dropped, or that
/// joined earlier with a different `uuid`.
pub(super) fn join(
    catalog: &mut Catalog,
    endpoint: &str,
    support_vnodes: u32,
    uuid: u128,
    stamp_ms: i64,
) -> Result<CatalogOutcome> {
    let registered = catalog.dnodes.values().find(|dnode| dnode.endpoint == endpoint).map(|dnode| dnode.id);
    let dropped = catalog.work.dropped.iter().find(|(_, dropped)| dropped.endpoint == endpoint);
    let id = match (registered, dropped) {
        (Some(id), _) => id,
        (None, Some((id, _))) => {
            return Err(error!(InsufficientPrivilege, "dnode {} at \"{endpoint}\" was dropped", id.0)
                .with_hint(format!("Run CREATE DNODE '{endpoint}' to let a new dnode join from this endpoint")));
        }
        (None, None) => {
            let id = catalog.next.dnode;
            create(catalog, endpoint, support_vnodes, stamp_ms)?;
            id
        }
    };

    // A repeated request has the same uuid. Any other comes from a different data directory.
    match catalog.joined.get(&id) {
        // The first dnode has created the cluster instead of joining it.
        joined_uuid if joined_uuid.map_or(id == FIRST_DNODE, |joined_uuid| *joined_uuid != uuid) => {
            return Err(error!(
                DuplicateObject,
                "dnode {} at \"{endpoint}\" has already joined with a different data directory", id.0
            )
            .with_detail(
                "A dnode that has lost its data cannot rejoin, because it has lost its votes and acknowledged writes",
            )
            .with_hint(format!(
                "Start the dnode with its old data directory. If that is lost, run DROP DNODE {} FORCE and \
                     CREATE DNODE '{endpoint}', then start the dnode again",
                id.0
            )));
        }
        _ => {}
    }

    if let Some(dnode) = catalog.dnodes.get_mut(&id) {
        dnode.support_vnodes = support_vnodes;
    }
    if catalog.joined.insert(id, uuid).is_none() {
        catalog.work.new_dnodes.insert(id);
    }
    Ok(CatalogOutcome::Dnode(id))
}

/// Records how many vnodes a dnode may host. It keeps those that it has.
pub(super) fn set_capacity(catalog: &mut Catalog, id: DnodeId, support_vnodes: u32) -> Result<CatalogOutcome> {
    catalog.dnodes.get_mut(&id).ok_or_else(|| unknown_dnode_error(id))?.support_vnodes = support_vnodes;
    Ok(CatalogOutcome::Done)
}

/// Records new addresses of dnodes. A copy of a cluster also stops replicating, since the original may still do so.
pub(crate) fn set_endpoints(
    catalog: &mut Catalog,
    endpoints: &std::collections::BTreeMap<DnodeId, String>,
    is_copy: bool,
) -> CatalogOutcome {
    if is_copy
        || catalog.dnodes.values().all(|dnode| endpoints.get(&dnode.id).is_some_and(|new| *new != dnode.endpoint))
    {
        catalog.withhold_stores_after_move();
    }
    for (id, endpoint) in endpoints {
        catalog.dnodes.entry(*id).and_modify(|dnode| dnode.endpoint.clone_from(endpoint));
    }
    if is_copy {
        super::replication::stop_in_copy(catalog);
    }
    CatalogOutcome::Done
}

/// Sets the LEADER_ZONE of a database. An empty `zone` removes it.
pub(super) fn set_leader_zone(catalog: &mut Catalog, id: DatabaseId, zone: &str) -> Result<CatalogOutcome> {
    super::database(catalog, id)?;
    catalog.check_zone(zone)?;
    let zones = &mut catalog.work.leader_zones;
    if zone.is_empty() {
        return Ok(if zones.remove(&id).is_some() { CatalogOutcome::Done } else { CatalogOutcome::Existed });
    }
    zones.insert(id, zone.to_owned());
    Ok(CatalogOutcome::Done)
}

/// Sets the zone of a dnode. A dnode whose zone changes is rebalanced like a new one, because its replicas may now
/// belong elsewhere.
pub(super) fn set_zone(catalog: &mut Catalog, id: DnodeId, zone: &str) -> Result<CatalogOutcome> {
    if !catalog.dnodes.contains_key(&id) {
        return Err(unknown_dnode_error(id));
    }
    if zone.is_empty() {
        catalog.work.zones.remove(&id);
        return Ok(CatalogOutcome::Done);
    }
    limits::check_name("zone", zone, limits::ZONE_NAME_BYTES)?;
    if catalog.work.zones.insert(id, zone.to_owned()).as_deref() == Some(zone) {
        return Ok(CatalogOutcome::Existed);
    }
    if catalog.has_joined(id) {
        catalog.work.new_dnodes.insert(id);
    }
    Ok(CatalogOutcome::Done)
}

/// Applies CREATE MNODE: makes a dnode a voter of the mnode group.
pub(super) fn create_mnode(catalog: &mut Catalog, dnode: DnodeId, stamp_ms: i64) -> Result<CatalogOutcome> {
    if !catalog.dnodes.contains_key(&dnode) {
        return Err(unknown_dnode_error(dnode));
    }
    if !catalog.has_joined(dnode) {
        return Err(not_joined_error(dnode));
    }
    if catalog.work.drain_transaction(dnode).is_some() {
        fail!(ObjectNotInPrerequisiteState, "cannot create an mnode: dnode {} is being dropped", dnode.0);
    }
    if catalog.mnodes.contains_key(&dnode) {
        fail!(DuplicateObject, "dnode {} already has an mnode", dnode.0);
    }
    if catalog.mnodes.len() >= limits::MNODES_MAX {
        fail!(ConfigurationLimitExceeded, "a cluster can have at most {} mnodes", limits::MNODES_MAX);
    }
    catalog.mnodes.insert(dnode, Mnode { replica: mnode_replica(dnode), created_ms: stamp_ms });
    catalog.work.without_mnode.remove(&dnode);
    Ok(CatalogOutcome::Done)
}

/// Applies DROP MNODE. The dnode is then not given an mnode automatically again.
pub(super) fn drop_mnode(catalog: &mut Catalog, dnode: DnodeId) -> Result<CatalogOutcome> {
    if !catalog.dnodes.contains_key(&dnode) {
        return Err(unknown_dnode_error(dnode));
    }
    if !catalog.mnodes.contains_key(&dnode) {
        fail!(UndefinedObject, "dnode {} has no mnode", dnode.0);
    }
    if catalog.mnodes.len() == 1 {
        return Err(error!(
            ObjectNotInPrerequisiteState,
            "cannot drop the mnode on dnode {}: it is the only mnode", dnode.0
        )
        .with_hint("Create another mnode first with CREATE MNODE ON DNODE n"));
    }
    catalog.mnodes.remove(&dnode);
    if catalog.work.drain_transaction(dnode).is_none() {
        catalog.work.without_mnode.insert(dnode);
    }
    Ok(CatalogOutcome::Done)
}

/// Applies DROP DNODE: starts moving all replicas off the dnode. [`finish_drop`] completes the drop.
pub(super) fn begin_drop(
    catalog: &mut Catalog,
    id: DnodeId,
    force: bool,
    automatic: bool,
    stamp_ms: i64,
) -> Result<CatalogOutcome> {
    let Some(dnode) = catalog.dnodes.get(&id) else { return Err(unknown_dnode_error(id)) };
    if !catalog.has_joined(id) {
        catalog.dnodes.remove(&id);
        return Ok(CatalogOutcome::Done);
    }

    if let Some(transaction) = catalog.work.drain_transaction(id) {
        return Err(error!(ObjectInUse, "dnode {} is already being dropped", id.0)
            .with_detail(format!("Transaction {transaction} is dropping it"))
            .with_hint("Use SHOW TRANSACTIONS to see the progress"));
    }
    let endpoint = dnode.endpoint.clone();
    let joined_count = catalog.dnodes.keys().filter(|other| catalog.has_joined(**other)).count();
    if joined_count == 1 {
        fail!(ObjectNotInPrerequisiteState, "cannot drop dnode {}: it is the only dnode of the cluster", id.0);
    }
    let is_unreachable = catalog.work.unreachable.contains_key(&id);
    if is_unreachable && !force {
        return Err(error!(ObjectNotInPrerequisiteState, "cannot drop dnode {}: it is unreachable", id.0)
            .with_detail("Its vnodes cannot be moved to other dnodes while it is unreachable")
            .with_hint(format!("Use DROP DNODE {} FORCE to drop it if the other dnodes have all of its data", id.0)));
    }
    if automatic && catalog.work.unreachable.len() * 3 > joined_count {
        fail!(
            ObjectNotInPrerequisiteState,
            "cannot drop a dnode automatically while more than a third of the dnodes are unreachable"
        );
    }

    let transaction =
        moves::begin_transaction(catalog, TransactionKind::DropDnode { dnode: id, force, automatic }, stamp_ms);
    let hosted_vgroups: Vec<Vgroup> =
        catalog.vgroups.values().filter(|vgroup| catalog.replicas_at(vgroup, id).next().is_some()).cloned().collect();
    if is_unreachable || force {
        check_quorum_without(catalog, &hosted_vgroups, id)?;
    }
    for vgroup in hosted_vgroups {
        if !catalog.target_replicas(&vgroup).iter().any(|replica| replica.dnode == id) {
            // The vgroup is already moving off this dnode.
            continue;
        }
        let dnodes = hosts_after_drop(catalog, &vgroup, id, force && !automatic)?;
        // A move of this vgroup that is in progress becomes part of this transaction.
        let previous_transaction = catalog.work.moves.get(&vgroup.id).map(|running_move| running_move.transaction);
        moves::set_target_replicas(catalog, transaction, vgroup.id, &dnodes);
        if let Some(previous_transaction) = previous_transaction {
            moves::end_transaction_if_done(catalog, previous_transaction);
        }
    }

    catalog.work.new_dnodes.remove(&id);
    if automatic {
        let message = format!("dnode {} at {endpoint} was unreachable for too long and is being dropped", id.0);
        moves::record_alert(catalog, id, AlertKind::Dropped, message, stamp_ms);
    }
    Ok(CatalogOutcome::Done)
}

/// Chooses the dnodes that will hold a vgroup's data once dnode `id` is dropped. If no dnode can replace it, this
/// fails, unless `fewer` allows the vgroup to continue with one replica less.
fn hosts_after_drop(catalog: &Catalog, vgroup: &Vgroup, id: DnodeId, fewer: bool) -> Result<Vec<DnodeId>> {
    let rows = catalog.target_replicas(vgroup).iter().filter(|replica| !replica.is_witness());
    let mut dnodes: Vec<DnodeId> = rows.map(|replica| replica.dnode).collect();
    let rows_here = dnodes.iter().position(|dnode| *dnode == id);
    let no_room = || {
        let what = if rows_here.is_some() { "replica" } else { "witness" };
        let vgroup = vgroup.id.0;
        let id = id.0;
        error!(
            ConfigurationLimitExceeded,
            "vgroup {vgroup} has a {what} on dnode {id} and no other dnode can host it, more dnodes are needed"
        )
        .with_hint(
            "Start another dnode with --first-ep, or reduce the number of replicas with ALTER DATABASE … REPLICA",
        )
    };
    if let Some(at) = rows_here {
        match placement::choose_new_host(catalog, vgroup, &dnodes) {
            Some(other) => dnodes[at] = other,
            // No reachable dnode can take the replica, so the vgroup continues with one replica fewer.
            None if fewer && dnodes.len() > 1 => {
                dnodes.remove(at);
            }
            None => return Err(placement::unreachable_host_error(catalog, vgroup, &dnodes).unwrap_or_else(no_room)),
        }
    }
    if dnodes.len().is_multiple_of(2) && !fewer && placement::choose_witness_host(catalog, vgroup.id, &dnodes).is_none()
    {
        return Err(no_room());
    }
    Ok(dnodes)
}

/// Rejects dropping dnode `without` if the remaining reachable replicas of any of `vgroups` would not form a quorum.
fn check_quorum_without(catalog: &Catalog, vgroups: &[Vgroup], without: DnodeId) -> Result<()> {
    let lost = |vgroup: &&Vgroup| {
        let votes = vgroup.replicas.iter().filter(|replica| replica.dnode != without);
        let votes = votes.filter(|replica| !catalog.work.unreachable.contains_key(&replica.dnode)).count();
        let carried = vgroup.replicas.iter().any(|replica| replica.dnode == without);
        carried && votes < vgroup.replicas.len() / 2 + 1
    };
    let lost: Vec<String> = vgroups.iter().filter(lost).map(|vgroup| vgroup.id.0.to_string()).collect();
    if lost.is_empty() {
        return Ok(());
    }
    let lost = lost.join(", ");
    let dnode = format_dnode(catalog, without);
    let hint = if catalog.work.unreachable.contains_key(&without) {
        format!(
            "Restart this dnode or another one that hosts these vgroups. If they are permanently lost, run \
                 RESTORE VGROUP {lost} ACCEPT DATA LOSS to continue with the remaining replicas, then drop the \
                 dnode"
        )
    } else {
        "The dnode is reachable, so drop it without FORCE".to_owned()
    };
    Err(error!(
        ObjectNotInPrerequisiteState,
        "{dnode} cannot be dropped: vgroup {lost} would lose its quorum and could lose rows"
    )
    .with_hint(hint))
}

/// Completes DROP DNODE once the dnode hosts no replicas. From then on, the other dnodes reject its requests.
pub(super) fn finish_drop(catalog: &mut Catalog, id: DnodeId, stamp_ms: i64) -> Result<CatalogOutcome> {
    let Some(transaction) = catalog.work.drain_transaction(id) else { return Ok(CatalogOutcome::Existed) };
    if !moves::is_drained(catalog, id) || catalog.mnodes.contains_key(&id) {
        fail!(ObjectNotInPrerequisiteState, "cannot drop dnode {} yet: it still hosts a replica or an mnode", id.0);
    }
    let Some(dnode) = catalog.dnodes.remove(&id) else { return Ok(CatalogOutcome::Existed) };
    let uuid = catalog.joined.remove(&id).unwrap_or(0);
    let work = &mut catalog.work;
    work.dropped.insert(id, DroppedDnode { endpoint: dnode.endpoint, uuid, dropped_ms: stamp_ms });
    work.unreachable.remove(&id);
    work.new_dnodes.remove(&id);
    work.without_mnode.remove(&id);
    work.zones.remove(&id);
    work.transactions.remove(&transaction);
    Ok(CatalogOutcome::Done)
}

/// Marks a dnode as unreachable and raises an alert.
pub(super) fn mark_unreachable(catalog: &mut Catalog, id: DnodeId, stamp_ms: i64) -> CatalogOutcome {
    let Some(dnode) = catalog.dnodes.get(&id) else { return CatalogOutcome::Existed };
    let message = format!("dnode {} at {} is unreachable", id.0, dnode.endpoint);
    if catalog.work.unreachable.contains_key(&id) {
        return CatalogOutcome::Existed;
    }
    catalog.work.unreachable.insert(id, stamp_ms);
    moves::record_alert(catalog, id, AlertKind::Offline, message, stamp_ms);
    CatalogOutcome::Done
}

/// Marks a dnode as reachable again and records that in an alert.
pub(super) fn mark_reachable(catalog: &mut Catalog, id: DnodeId, stamp_ms: i64) -> CatalogOutcome {
    if catalog.work.unreachable.remove(&id).is_none() {
        return CatalogOutcome::Existed;
    }
    moves::record_alert(catalog, id, AlertKind::Online, format!("dnode {} is reachable again", id.0), stamp_ms);
    CatalogOutcome::Done
}

/// Raises the cluster's feature level. Fails if any member is missing from `known_by`, the dnodes that confirmed
/// support for the level; this happens if a dnode joined after they were polled.
pub(super) fn raise_feature_level(
    catalog: &mut Catalog,
    level: u32,
    known_by: &BTreeSet<DnodeId>,
) -> Result<CatalogOutcome> {
    if level <= catalog.level {
        return Ok(CatalogOutcome::Existed);
    }
    let mut joined = catalog.dnodes.keys().filter(|dnode| catalog.has_joined(**dnode));
    if let Some(other) = joined.find(|dnode| !known_by.contains(dnode)) {
        fail!(
            ObjectNotInPrerequisiteState,
            "cannot raise the feature level: dnode {} has not confirmed that it supports level {level}",
            other.0
        );
    }
    // Every start of a dnode takes a writer id, so a cluster that has ever run is not new.
    if level >= model::feature_level::HTTP_LOGINS && catalog.level == 0 && catalog.next.writer == 1 {
        catalog.founding_level = level;
    }
    catalog.level = level;
    Ok(CatalogOutcome::Done)
}
