//! Implements `marigraph restore`, which forces metadata recovery from one dnode after the mnode group has lost its
//! quorum for good.
//!
//! The operator lists the dnodes that are lost. Those must be unreachable, and all others must be reachable. This rules
//! out overlooking a dnode that has newer metadata or that would continue separately. The lost dnodes are rejected from
//! then on, whatever data they come back with. Vgroups that lost their quorum are recovered separately, with RESTORE
//! VGROUP.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use model::catalog::{Catalog, Mnode};
use model::{AlertKind, DnodeId, VgroupId};

use super::StartError;
use super::force_membership::OfflineMnode;
use super::offline::StoppedDnode;
use super::open::io_context;
use crate::catalog::mnode_replica;
use crate::catalog::moves::record_alert;
use crate::identity::ABANDONED_UUID;
use crate::peers::{Caller, RaftCall, Request, Response};
use crate::raft::decode_log_end;
use crate::raft::types::{LogId, Member};
use crate::{Settings, World};

/// The timeout for another dnode to report the end of its metadata log.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Recovers a cluster whose mnode group has lost its quorum, by making one dnode the group's only member. That dnode is
/// the one that `settings` describes, and must be stopped. `gone` lists the ids of the permanently lost dnodes. Returns
/// a message with the result and the next steps.
///
/// # Errors
///
/// Fails with the reason and advice if the recovery is not safe or not needed. Nothing has been changed in that case.
pub async fn force_metadata_recovery(
    mut world: World,
    settings: &Settings,
    gone: &[u32],
) -> Result<String, StartError> {
    let refused = |why: String| Err(StartError::Setting(why));
    let directory = &settings.data_dir;
    let dnode = StoppedDnode::open(&world, settings)?;
    let StoppedDnode { identity, metadata, addresses, wal, .. } = dnode;
    let cluster_level = metadata.catalog().level;
    world.network = addresses.wrap(world.network, tokio::sync::watch::channel(metadata.catalog()).1);
    world.network.set_caller(Caller {
        identity,
        supported_level: world.feature_level,
        cluster_level,
        token: Some(settings.token_digest()),
    });

    let gone: BTreeSet<DnodeId> = gone.iter().copied().map(DnodeId).collect();
    let result = match check_preconditions(&world, &metadata, identity.dnode, &gone).await {
        Err(why) => return refused(why),
        Ok(member) => {
            let now_ms = world.clock.now_ms();
            metadata
                .force_single_voter(member, |catalog| mark_dnodes_lost(catalog, identity.dnode, &gone, now_ms))
                .await
        }
    };
    result.map_err(io_context("write the metadata in", directory))?;
    wal.close().await?;

    Ok(format!(
        "The metadata was recovered from dnode {}. Start that dnode, and then:\n\
         1. Check SHOW VNODES. For each vgroup without a leader, run RESTORE VGROUP n ACCEPT DATA LOSS\n\
         2. Run DROP DNODE n FORCE for each lost dnode",
        identity.dnode.0
    ))
}

/// Checks that it is safe and necessary to make this dnode the only member of the mnode group. Returns its membership
/// entry.
async fn check_preconditions(
    world: &World,
    metadata: &OfflineMnode,
    local_dnode: DnodeId,
    gone: &BTreeSet<DnodeId>,
) -> Result<Member, String> {
    let members = metadata.members().map_err(|error| error.to_string())?;
    let members = members.membership();
    let nodes: Vec<(u64, Member)> = members.nodes().map(|(id, member)| (*id, member.clone())).collect();
    let Some((_, member)) = nodes.iter().find(|(_, member)| member.dnode == local_dnode) else {
        return Err(format!(
            "dnode {} has not finished joining the cluster: restore from another dnode",
            local_dnode.0
        ));
    };
    if let Some(unknown) =
        gone.iter().find(|dnode| **dnode == local_dnode || nodes.iter().all(|(_, node)| node.dnode != **dnode))
    {
        return Err(format!("--gone names dnode {}, which is not another member of the cluster", unknown.0));
    }

    let lost_voters =
        members.voter_ids().filter(|voter| gone.iter().any(|dnode| mnode_replica(*dnode) == *voter)).count();
    let voters = members.voter_ids().count();
    let format_members =
        |members: &[&Member]| members.iter().map(|member| member.to_string()).collect::<Vec<_>>().join(", ");
    if lost_voters * 2 < voters {
        let voting = nodes.iter().filter(|(id, _)| members.voter_ids().any(|voter| voter == *id));
        let voting: Vec<&Member> = voting.map(|(_, member)| member).collect();
        return Err(format!(
            "forced recovery is not needed: a majority of the mnodes ({}) is not listed in --gone. Start those \
             dnodes to recover without data loss",
            format_members(&voting)
        ));
    }

    // Exactly the dnodes in `gone` must be unreachable, and no survivor may have entries that this dnode lacks.
    let others: Vec<&(u64, Member)> = nodes.iter().filter(|(_, member)| member.dnode != local_dnode).collect();
    let ends = join_all(others.iter().map(|(replica, member)| probe_log(world, *replica, member))).await;
    let own_end = metadata.last_log_id();
    for ((_, other), end) in others.into_iter().zip(ends) {
        match (end, gone.contains(&other.dnode)) {
            (LogProbe::Unreachable, true) => {}
            (_, true) => {
                return Err(format!(
                    "{other} is listed in --gone but is still running: stop it first, or remove it from the list"
                ));
            }
            (LogProbe::Unreachable, false) => {
                return Err(format!(
                    "{other} is unreachable: start it, or list it in --gone if it is permanently lost"
                ));
            }
            (LogProbe::Failed(why), false) => return Err(format!("{other} did not report its log position: {why}")),
            (LogProbe::LastLogId(end), false) if end > own_end => {
                return Err(format!("{other} has newer metadata: start this dnode, stop that one, and restore there"));
            }
            (LogProbe::LastLogId(_), false) => {}
        }
    }
    Ok(member.clone())
}

/// Another dnode's response to the request for the end of its metadata log.
enum LogProbe {
    Unreachable,
    LastLogId(Option<LogId>),
    Failed(String),
}

async fn probe_log(world: &World, replica: u64, member: &Member) -> LogProbe {
    let standing = Request::Raft { group: VgroupId::MNODE, replica, call: RaftCall::Standing };
    match tokio::time::timeout(RESPONSE_TIMEOUT, world.network.call(&member.endpoint, standing)).await {
        Ok(Ok(Response::Raft(bytes))) => {
            decode_log_end(&bytes).map_or_else(|why| LogProbe::Failed(why.to_string()), LogProbe::LastLogId)
        }
        Ok(Ok(Response::Failed(refusal))) => LogProbe::Failed(model::Error::from(refusal).to_string()),
        Ok(Ok(other)) => LogProbe::Failed(format!("{other:?}")),
        _ => match tokio::time::timeout(RESPONSE_TIMEOUT, world.network.is_listening(&member.endpoint)).await {
            Ok(true) => LogProbe::Failed("it accepts connections but no requests; check rpc_tls_dir".to_owned()),
            _ => LogProbe::Unreachable,
        },
    }
}

/// Removes the mnodes of the lost dnodes from the catalog, and marks those dnodes so that they are rejected from now
/// on.
fn mark_dnodes_lost(catalog: &mut Catalog, local_dnode: DnodeId, gone: &BTreeSet<DnodeId>, now_ms: i64) {
    for dnode in gone {
        catalog.joined.insert(*dnode, ABANDONED_UUID);
        catalog.mnodes.remove(dnode);
    }
    catalog.mnodes.entry(local_dnode).or_insert(Mnode { replica: mnode_replica(local_dnode), created_ms: now_ms });
    let list: Vec<String> = gone.iter().map(|dnode| dnode.0.to_string()).collect();
    let message =
        format!("the metadata was recovered from dnode {}, without the lost dnodes {}", local_dnode.0, list.join(", "));
    record_alert(catalog, local_dnode, AlertKind::Restored, message, now_ms);
}
