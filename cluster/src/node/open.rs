//! The first half of startup: locks the data directory, recovers the WAL and opens the mnode replica.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use model::options::FsyncPolicy;
use model::{DnodeId, VgroupId, feature_level};
use storage::Halt;
use storage::files::{LogFiles, RetryOnDiskFull};
use storage::wal::{GroupRecovery, Recovery, Wal, WalSettings};

use super::startup_status::StartupStatus;
use super::wiring::{CoreServices, assemble};
use super::{Node, StartError, copy_detection, force_membership, join, recover_from};
use crate::catalog::mnode_replica;
use crate::context::{DnodeContext, format_with_hint};
use crate::local_storage::LocalStorage;
use crate::local_storage::boot::BootState;
use crate::object_stores::cache::StoreCache;
use crate::peers::Caller;
use crate::raft::group::{Group, GroupParts};
use crate::raft::log_store::LogStore;
use crate::raft::snapshot_inbox::SnapshotInbox;
use crate::raft::types::Member;
use crate::readdress::AddressPlan;
use crate::unsynced_marker::UnsyncedMarker;
use crate::vnodes::replica_manifest::ReplicaManifest;
use crate::world::{Disk, run_blocking};
use crate::{Settings, World, mnode};

impl From<Halt> for StartError {
    fn from(halt: Halt) -> Self {
        match halt {
            Halt::Newer { .. } => Self::NewerFormat(halt.to_string()),
            Halt::Corrupt { .. } => Self::Damaged(halt.to_string()),
            Halt::Disk { place, error } => {
                Self::Io { what: format!("disk I/O failed at {place}"), source: io::Error::new(error.kind(), error) }
            }
            Halt::Closed | Halt::Cold(_) | Halt::OutdatedType => {
                Self::Io { what: "could not open the data directory".to_owned(), source: halt.into() }
            }
        }
    }
}

/// Returns a function that converts an I/O error into a [`StartError`] with the message "could not `what` `path`".
pub(super) fn io_context(what: &str, path: &Path) -> impl FnOnce(io::Error) -> StartError {
    let what = format!("could not {what} {}", path.display());
    move |source| StartError::Io { what, source }
}

/// Creates the data directory if needed, and locks it against other processes.
pub(super) fn lock_directory(directory: &Path) -> Result<File, StartError> {
    std::fs::create_dir_all(directory).map_err(io_context("create", directory))?;
    let path = directory.join("lock");
    let options = File::options().create(true).truncate(false).write(true).open(&path);
    let file = options.map_err(io_context("open", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(std::fs::TryLockError::WouldBlock) => Err(StartError::InUse(directory.display().to_string())),
        Err(std::fs::TryLockError::Error(error)) => Err(io_context("lock", &path)(error)),
    }
}

fn check_settings(settings: &Settings) -> Result<(), StartError> {
    let wrong = |what: &str| Err(StartError::Setting(what.to_owned()));
    if settings.heartbeat_ms == 0 || settings.heartbeat_ms * 2 > settings.election_min_ms {
        return wrong("election_min_ms must be at least twice heartbeat_ms, and heartbeat_ms must not be 0");
    }
    if settings.election_min_ms >= settings.election_max_ms {
        return wrong("election_max_ms must be greater than election_min_ms");
    }
    if settings.flush_rows == 0 || settings.memtable_bytes == 0 || settings.background_ms == 0 {
        return wrong("flush_rows, memtable_bytes and background_ms must not be 0");
    }
    Ok(())
}

/// Opens and recovers the WAL, and logs any damage that it finds. Fails if the log of the mnode group is damaged.
pub(super) fn open_wal(
    disk: &dyn Disk,
    files: Arc<dyn LogFiles>,
    settings: WalSettings,
) -> Result<(Wal, Recovery), StartError> {
    let (wal, recovery) = disk.open_wal(files, settings)?;
    if let Some((segment, range)) = &recovery.torn {
        tracing::info!(segment, ?range, "truncated an incomplete, unsynced write at the end of the WAL");
    }
    for (group, found) in &recovery.groups {
        if let GroupRecovery::Damaged { place } = found {
            tracing::error!(%group, place, "the WAL of a Raft group is damaged");
            if *group == VgroupId::MNODE {
                return Err(StartError::Damaged(format!("the WAL of the mnode group is damaged: {place}")));
            }
        }
    }
    Ok((wal, recovery))
}

/// Starts the dnode that the data directory belongs to, or a new dnode if the directory is empty.
pub(super) async fn start(
    mut world: World,
    settings: Settings,
    status: StartupStatus,
) -> Result<Arc<Node>, StartError> {
    check_settings(&settings)?;
    let stores = StoreCache::new(&settings).map_err(|error| StartError::Setting(format_with_hint(&error)))?;

    let directory = settings.data_dir.clone();
    let lock = lock_directory(&directory)?;
    let space = world.disk.space(&directory);
    let boot_files =
        world.disk.open_directory(&directory.join("boot")).map_err(io_context("create", &directory.join("boot")))?;
    let takeover = recover_from::prepare_recovery((&world, &settings, &stores), &boot_files).await?;

    // A new dnode calls its peers to join, before it has an identity to present.
    let caller =
        Caller { supported_level: world.feature_level, token: Some(settings.token_digest()), ..Caller::default() };
    world.network.set_caller(caller);
    let is_new = !join::has_metadata(&directory);
    let identity = join::establish_identity(&world, &settings, &boot_files, &status).await?;
    world.network.set_caller(Caller { identity, ..caller });

    let boot = BootState::open(&boot_files, &world.disk.boot_id()?)?;
    let wal_files =
        world.disk.open_directory(&directory.join("wal")).map_err(io_context("create", &directory.join("wal")))?;
    let wal_files = Arc::new(RetryOnDiskFull::new(wal_files, Arc::clone(&space)));
    let same_boot = boot.is_same_machine_boot();
    let disk = world.disk.clone();
    let wal_settings = WalSettings { same_boot, ..WalSettings::for_memory(settings.log_bytes) };
    let opened = run_blocking(move || open_wal(&*disk, wal_files, wal_settings)).await;
    let (wal, _) = opened.map_err(|error| io_context("open", &directory)(io::Error::other(error)))??;
    let env = world.disk.create_storage_env(&settings)?;
    env.set_disk_space(Arc::clone(&space));

    let addresses = AddressPlan::load(&*boot_files).map_err(io_context("read the addresses in", &directory))?;
    let (group, catalog) = open_mnode(&world, &settings, &wal, &boot_files, &addresses, identity.dnode).await?;
    world.network = addresses.wrap(world.network, catalog.watch());
    check_feature_level(&world, catalog.catalog().level)?;

    let is_copy = !is_new && copy_detection::is_copy(&directory);
    copy_detection::mark_as_original(&directory, &lock);
    let manifest = ReplicaManifest::load(boot_files.clone()).map_err(io_context("read", &directory.join("boot")))?;
    let context = DnodeContext::new(settings, world, identity, group, catalog, addresses, lock);
    let storage = LocalStorage::new(&context, wal, env, space, boot, boot_files);
    let node = Arc::new(assemble(&CoreServices::new(context, storage, manifest, stores)));

    if is_copy && !node.storage.boot.was_shut_down() {
        // The directory may have been copied from a server that still writes to the same object stores.
        node.jobs.stores.ownership.defer_to_original();
    }
    node.enter_service(&status, takeover, is_copy).await?;
    Ok(node)
}

/// Fails if the cluster's feature `level` is higher than this version supports, because the data would then be
/// unreadable.
pub(super) fn check_feature_level(world: &World, level: u32) -> Result<(), StartError> {
    if level <= world.feature_level {
        return Ok(());
    }
    Err(StartError::NewerFormat(format!(
        "the cluster's data is at feature level {}, but this version of marigraph supports only up to level {}: \
         install {} or newer",
        level,
        world.feature_level,
        feature_level::version(level).unwrap_or("the version that the other dnodes run")
    )))
}

async fn open_mnode(
    world: &World,
    settings: &Settings,
    wal: &Wal,
    boot_files: &Arc<dyn LogFiles>,
    addresses: &AddressPlan,
    dnode: DnodeId,
) -> Result<(Arc<Group>, mnode::CatalogMachine), StartError> {
    let directory = settings.data_dir.join("mnode");
    let files = world.disk.open_directory(&directory).map_err(io_context("create", &directory))?;
    let member = Member { dnode, endpoint: settings.endpoint.clone() };
    let stored = mnode::CatalogMachine::open(files.clone(), None)?.catalog();
    let is_copy = copy_detection::is_copy(&settings.data_dir);
    force_membership::update_endpoint(&stored, files.clone(), wal, member, is_copy)
        .await
        .map_err(io_context("update the endpoint in", &directory))?;

    let replica = mnode_replica(dnode);
    let store = LogStore::open(wal, VgroupId::MNODE, FsyncPolicy::Always)?;
    let machine = mnode::CatalogMachine::open(files, Some(&store.log().state()))?;
    // The mnode group syncs before every acknowledgement, so it can never lose unsynced entries.
    let unsynced = UnsyncedMarker::load(boot_files.clone(), replica, false).map_err(io_context("read", &directory))?;
    let parts = GroupParts {
        id: VgroupId::MNODE,
        replica,
        store,
        machine: Arc::new(machine.clone()),
        network: addresses.wrap(world.network.clone(), machine.watch()),
        unsynced,
        inbox: SnapshotInbox::new(directory.join("incoming")).map_err(io_context("clear", &directory))?,
    };
    let group = Group::start(parts, settings).await.map_err(io_context("start the mnode in", &directory))?;
    Ok((group, machine))
}
