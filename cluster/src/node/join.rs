//! Establishes the identity of a dnode at startup: loads it from the data directory, founds a new cluster, or joins an
//! existing one.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use storage::files::LogFiles;

use super::StartError;
use super::startup_status::StartupStatus;
use crate::identity::{FIRST_DNODE, Identity};
use crate::membership::arbitrator;
use crate::peers::{Request, Response};
use crate::{Settings, World};

/// The delay between two attempts of a new dnode to join the cluster.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Loads this dnode's identity from its data directory. A new dnode instead gets one by joining an existing cluster, or
/// becomes dnode 1 if its settings tell it to create a cluster.
pub(super) async fn establish_identity(
    world: &World,
    settings: &Settings,
    boot_files: &Arc<dyn LogFiles>,
    status: &StartupStatus,
) -> Result<Identity, StartError> {
    let to_start_error = |source: io::Error| StartError::Io {
        what: format!("could not read or write the dnode identity in {}", settings.data_dir.display()),
        source,
    };
    if let Some(identity) = Identity::load(boot_files).map_err(to_start_error)? {
        return Ok(identity);
    }

    let is_founder = creates_cluster(settings);
    if !is_founder && has_metadata(&settings.data_dir) {
        let why =
            format!("{} has cluster metadata, but its dnode identity file is missing", settings.data_dir.display());
        return Err(StartError::Damaged(why));
    }
    if is_founder && !settings.may_found && !has_metadata(&settings.data_dir) {
        return Err(StartError::Setting(format!(
            "{} holds no dnode, and may_found = 0 forbids creating a new cluster: restore the directory, or set \
             first_ep to another dnode",
            settings.data_dir.display()
        )));
    }
    if is_founder {
        // The cluster id is not known yet. `confirm_identity` stores it once the catalog has been created.
        return Ok(Identity { cluster_id: 0, dnode: FIRST_DNODE, uuid: 0 });
    }

    // The uuid is stored before it is sent, so that the cluster recognizes a request that is repeated after a crash.
    let random = || u128::from(world.randomness.id());
    let uuid = Identity::join_uuid(boot_files, random() << 64 | random()).map_err(to_start_error)?;
    let first_ep = match settings.first_ep.is_empty() {
        true => arbitrator::wait_for_invitation(world, settings).await,
        false => settings.first_ep.clone(),
    };
    let identity = request_join(world, settings, &first_ep, (uuid, status)).await?;
    identity.store(boot_files).map_err(to_start_error)?;
    tracing::info!(dnode = identity.dnode.0, cluster = format!("{:016x}", identity.cluster_id), "joined the cluster");
    Ok(identity)
}

/// Returns whether these settings make a new dnode create its own cluster instead of joining one.
pub(super) fn creates_cluster(settings: &Settings) -> bool {
    settings.support_vnodes > 0 && (settings.first_ep.is_empty() || settings.first_ep == settings.endpoint)
}

/// Returns whether the data directory contains the metadata of a cluster.
pub(super) fn has_metadata(directory: &Path) -> bool {
    directory.join("mnode").exists()
}

/// Sends join requests to `first_ep`, following redirects to the mnode leader, until one is accepted or rejected.
async fn request_join(
    world: &World,
    settings: &Settings,
    first_ep: &str,
    (uuid, status): (u128, &StartupStatus),
) -> Result<Identity, StartError> {
    let mut endpoint = first_ep.to_owned();
    let mut was_redirected = false;
    loop {
        let request = Request::Join {
            endpoint: settings.endpoint.clone(),
            support_vnodes: settings.support_vnodes,
            uuid,
            token: settings.join_token.clone(),
        };
        let why = match world.network.call(&endpoint, request).await {
            Ok(Response::Joined(identity)) => {
                status.clear();
                return Ok(identity);
            }
            // Follow only one redirect before pausing. Two dnodes that each consider the other the leader would cause a
            // busy loop.
            Ok(Response::NotLeader(Some(leader))) if leader != endpoint && !was_redirected => {
                was_redirected = true;
                endpoint = leader;
                continue;
            }
            Ok(Response::NotLeader(_)) => "the mnode group has no leader".to_owned(),
            Ok(Response::Failed(refusal)) => {
                // Joining is idempotent, so retry if the outcome is unknown.
                let can_retry = refusal.can_retry_elsewhere() || refusal.is_outcome_unknown();
                let error = model::Error::from(refusal);
                if !can_retry {
                    let hint = error.fields().hint.as_deref().map(|hint| format!(". {hint}")).unwrap_or_default();
                    return Err(StartError::NotJoined(format!(
                        "{endpoint} rejected the request to join the cluster: {error}{hint}"
                    )));
                }
                error.to_string()
            }
            Ok(other) => format!("unexpected response from {endpoint}: {other:?}"),
            Err(unreachable) => unreachable.to_string(),
        };

        // Start over at `first_ep`, because the leader may have changed.
        status.set_awaited_peers(format!("waiting to join through first_ep {first_ep}: {why}"));
        was_redirected = false;
        first_ep.clone_into(&mut endpoint);
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
