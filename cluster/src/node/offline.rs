//! Opens the data directory of a stopped dnode, for `marigraph restore` and `marigraph readdress`.

use std::fs::File;
use std::sync::Arc;

use model::DnodeId;
use storage::files::LogFiles;
use storage::wal::{Wal, WalSettings};

use super::force_membership::OfflineMnode;
use super::open::{check_feature_level, io_context, lock_directory, open_wal};
use super::{StartError, copy_detection};
use crate::identity::Identity;
use crate::readdress::AddressPlan;
use crate::{Settings, World};

/// The files of a stopped dnode, which cannot start while this exists.
pub(super) struct StoppedDnode {
    pub(super) identity: Identity,
    pub(super) metadata: OfflineMnode,
    pub(super) addresses: AddressPlan,
    pub(super) wal: Wal,
    boot_files: Arc<dyn LogFiles>,
    _lock: File,
}

impl StoppedDnode {
    pub(super) fn open(world: &World, settings: &Settings) -> Result<Self, StartError> {
        let directory = &settings.data_dir;
        let lock = lock_directory(directory)?;
        let open = |name| world.disk.open_directory(&directory.join(name)).map_err(io_context("read", directory));
        let boot_files = open("boot")?;
        let Some(identity) = Identity::load(&boot_files).map_err(io_context("read the identity in", directory))? else {
            return Err(StartError::Setting(format!("{} is not the data directory of a dnode", directory.display())));
        };
        let addresses = AddressPlan::load(&*boot_files).map_err(io_context("read the addresses in", directory))?;
        let (wal, _) = open_wal(&*world.disk, open("wal")?, WalSettings::for_memory(settings.log_bytes))?;
        let metadata =
            OfflineMnode::open(open("mnode")?, &wal).map_err(io_context("read the metadata in", directory))?;
        check_feature_level(world, metadata.catalog().level)?;
        Ok(Self { identity, metadata, addresses, wal, boot_files, _lock: lock })
    }
}

/// Tells the stopped dnode that `settings` describes the new endpoints of all dnodes. Returns the next steps.
///
/// # Errors
///
/// If the dnode is running, or `endpoints` does not give each dnode an address of its own. Nothing is changed then.
pub async fn readdress(
    world: World,
    settings: &Settings,
    endpoints: &[(DnodeId, String)],
) -> Result<String, StartError> {
    let dnode = StoppedDnode::open(&world, settings)?;
    dnode.wal.close().await?;
    let local_dnode = dnode.identity.dnode;
    let is_copy = copy_detection::is_copy(&settings.data_dir);
    let plan = dnode.addresses.revise(&dnode.metadata.catalog(), endpoints, is_copy).map_err(StartError::Setting)?;
    let Some((_, endpoint)) = endpoints.iter().find(|(id, _)| *id == local_dnode) else {
        return Err(StartError::Setting(format!("dnode {} is not a member of the cluster", local_dnode.0)));
    };
    plan.store(&*dnode.boot_files).map_err(io_context("write the addresses in", &settings.data_dir))?;
    Ok(format!(
        "Run the same command for every other dnode, and start dnode {} with the endpoint {endpoint}",
        local_dnode.0
    ))
}
