//! Creates the services of a dnode from the lowest layer up, and gives each one its dependencies.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::Node;
use super::recover_from::RemoteWalTakeover;
use crate::backup::BackupService;
use crate::backup::progress::ProgressTracker;
use crate::changes::ChangeExecutor;
use crate::clock::ClusterClock;
use crate::cold::{BlockingStore, ColdService, GarbageCollector, Offloader};
use crate::context::DnodeContext;
use crate::handoff::LeaderHandoff;
use crate::jobs::JobRunner;
use crate::local_storage::LocalStorage;
use crate::locks::LockService;
use crate::maintenance::MaintenanceService;
use crate::membership::MembershipService;
use crate::moves::ReplicaMover;
use crate::notifications::NotificationService;
use crate::object_stores::ObjectStores;
use crate::object_stores::cache::StoreCache;
use crate::peer_service::PeerService;
use crate::peer_status::PeerMonitor;
use crate::plane::Plane;
use crate::replication::ReplicationService;
use crate::replication::definition_acks::DefinitionAcks;
use crate::replication::link_owners::LinkOwners;
use crate::replication::links::LinkManager;
use crate::replication::protocol::PartnerClient;
use crate::replication::schema::SchemaSync;
use crate::replication::sink::ReplicationSink;
use crate::replication::source::ReplicationSource;
use crate::restore::RestoreService;
use crate::retention::RetentionService;
use crate::routing::Router;
use crate::routing::read_index::ReadIndexCache;
use crate::session_cleanup::SessionCleaner;
use crate::sessions::SessionRegistry;
use crate::standby::StandbyFollower;
use crate::status::StatusReporter;
use crate::status::alerts::Alerts;
use crate::tasks::TaskClient;
use crate::vnodes::VnodeManager;
use crate::vnodes::log_retention::LogRetention;
use crate::vnodes::replica_manifest::ReplicaManifest;
use crate::wal_archive::WalArchiver;
use crate::wal_archive::drop_database::DropCoordinator;
use crate::wal_archive::log_shipping::LogShipper;
use crate::wal_archive::remote::RemoteWal;

/// The services that reads, writes and DDL need. All other services build on these.
pub(super) struct CoreServices {
    context: Arc<DnodeContext>,
    storage: Arc<LocalStorage>,
    peers: Arc<PeerMonitor>,
    clock: Arc<ClusterClock>,
    vnodes: Arc<VnodeManager>,
    router: Arc<Router>,
    read_indexes: Arc<ReadIndexCache>,
    tasks: Arc<TaskClient>,
    stores: Arc<ObjectStores>,
    shipper: Arc<LogShipper>,
    archiver: Arc<WalArchiver>,
    drops: Arc<DropCoordinator>,
    remote_wal: Arc<RemoteWal>,
    changes: Arc<ChangeExecutor>,
    progress: Arc<ProgressTracker>,
}

impl CoreServices {
    pub(super) fn new(
        context: Arc<DnodeContext>,
        storage: Arc<LocalStorage>,
        occupants: ReplicaManifest,
        stores: StoreCache,
    ) -> Self {
        let peers = PeerMonitor::new(&context);
        let clock = ClusterClock::new(&context, &peers);
        let vnodes = VnodeManager::new(&context, &storage, &clock, occupants);
        let router = Router::new(&context, &storage, &clock, &vnodes);
        let read_indexes = ReadIndexCache::new(&context, &router);
        let tasks = TaskClient::new(&context, &clock, &vnodes, &router);
        let stores = ObjectStores::new(&context, &router, stores);
        let shipper = LogShipper::new(&context, &storage, &vnodes, &stores);
        let archiver = WalArchiver::new(&context, &vnodes, &router, &tasks, &stores, &shipper);
        let drops = DropCoordinator::new(&context, &vnodes, &router, &tasks, &stores, &archiver);
        let remote_wal = RemoteWal::new(&context, &router, &tasks, &stores, &archiver, &drops);
        let changes = ChangeExecutor::new(&context, &storage, &peers, &vnodes, &router, &drops, &remote_wal);
        let progress = ProgressTracker::new(&context, &router, &tasks);
        Self {
            context,
            storage,
            peers,
            clock,
            vnodes,
            router,
            read_indexes,
            tasks,
            stores,
            shipper,
            archiver,
            drops,
            remote_wal,
            changes,
            progress,
        }
    }
}

/// Creates the higher-level services, such as replication and maintenance, on top of `core`, and returns the complete
/// dnode. No background task runs yet.
pub(super) fn assemble(core: &CoreServices) -> Node {
    let replication = create_replication(core);
    let jobs = create_job_runner(core, &replication);
    // This is the only call that goes upward, so it is connected afterwards, through a weak reference.
    core.tasks.set_handler(Arc::<JobRunner>::downgrade(&jobs));

    let retention =
        RetentionService::new(&core.context, &core.clock, &core.router, &core.changes, &replication.schemas);
    let mover = ReplicaMover::new(&core.context, &core.vnodes, &core.router, &core.archiver, &core.changes);
    let status = create_status_reporter(core, &jobs, &mover);
    let maintenance = Arc::new(MaintenanceService {
        context: core.context.clone(),
        storage: core.storage.clone(),
        clock: core.clock.clone(),
        vnodes: core.vnodes.clone(),
        router: core.router.clone(),
        shipper: core.shipper.clone(),
        archiver: core.archiver.clone(),
        retention: retention.clone(),
        status: status.clone(),
    });
    let membership = MembershipService::new(&core.context, &core.peers, &mover, &status);
    let sessions = SessionRegistry::new(&core.context);

    let plane = Arc::new(Plane {
        context: core.context.clone(),
        peers: core.peers.clone(),
        clock: core.clock.clone(),
        router: core.router.clone(),
        read_indexes: core.read_indexes.clone(),
        locks: LockService::new(&core.context, &core.vnodes, &core.router),
        changes: core.changes.clone(),
        links: replication.links.clone(),
        sink: replication.sink.clone(),
        replication,
        jobs: jobs.clone(),
        retention,
        status: status.clone(),
        maintenance: maintenance.clone(),
        membership: membership.clone(),
        notifications: NotificationService::new(&core.context),
        sessions: sessions.clone(),
    });

    Node {
        context: core.context.clone(),
        storage: core.storage.clone(),
        clock: core.clock.clone(),
        vnodes: core.vnodes.clone(),
        router: core.router.clone(),
        archiver: core.archiver.clone(),
        changes: core.changes.clone(),
        peer_service: create_peer_service(core, &plane, &mover),
        takeover: create_takeover(core),
        handoff: Arc::new(LeaderHandoff {
            locks: plane.locks.clone(),
            vnodes: core.vnodes.clone(),
            storage: core.storage.clone(),
            context: core.context.clone(),
        }),
        session_cleaner: SessionCleaner::new(&core.context, &core.router, &core.changes, &sessions),
        jobs,
        mover,
        status,
        maintenance,
        membership,
        sessions,
        plane,
    }
}

fn create_replication(core: &CoreServices) -> Arc<ReplicationService> {
    let partner = PartnerClient::new(&core.context, &core.router, &core.tasks);
    let schemas = SchemaSync::new(&core.context, &core.router, &core.changes, &partner);
    let links = Arc::new(LinkManager {
        definition_acks: DefinitionAcks::new(&core.context, &core.tasks),
        owners: LinkOwners::new(&core.context, &core.router, &core.tasks, &core.changes),
        context: core.context.clone(),
        clock: core.clock.clone(),
        vnodes: core.vnodes.clone(),
        router: core.router.clone(),
        tasks: core.tasks.clone(),
        changes: core.changes.clone(),
        partner: partner.clone(),
        schemas: schemas.clone(),
    });
    let source = ReplicationSource::new(&core.context, &core.vnodes, &core.router, &core.changes, &links);
    let sink =
        ReplicationSink::new(&core.context, &core.storage, &core.tasks, &core.changes, &partner, &schemas, &links);
    Arc::new(ReplicationService {
        context: core.context.clone(),
        vnodes: core.vnodes.clone(),
        router: core.router.clone(),
        tasks: core.tasks.clone(),
        changes: core.changes.clone(),
        partner,
        schemas,
        links,
        source,
        sink,
    })
}

fn create_cold_service(core: &CoreServices) -> Arc<ColdService> {
    let CoreServices { context, storage, vnodes, router, tasks, stores, .. } = core;
    let settings = &context.settings;
    let reader = Arc::new(BlockingStore::new(stores));
    storage.env.connect_cold_storage(storage::vnode::ColdCacheOptions {
        directory: settings.data_dir.join("cold-cache"),
        disk_bytes: settings.cold_cache_bytes,
        store: reader.clone(),
    });
    let offloader = Offloader {
        turn: Default::default(),
        failures: Mutex::default(),
        directory: super::copy_detection::identify_copy(&settings.data_dir, &settings.cold_copy_label),
        reader,
        stores: stores.clone(),
        router: router.clone(),
        vnodes: vnodes.clone(),
        storage: storage.clone(),
        context: context.clone(),
    };
    let collector = GarbageCollector {
        clock: core.clock.clone(),
        turn: Default::default(),
        failures: Mutex::default(),
        stores: stores.clone(),
        tasks: tasks.clone(),
        router: router.clone(),
        context: context.clone(),
    };
    Arc::new(ColdService {
        offloader,
        collector,
        progress: core.progress.clone(),
        stores: stores.clone(),
        tasks: tasks.clone(),
        router: router.clone(),
        context: context.clone(),
    })
}

fn create_job_runner(core: &CoreServices, replication: &Arc<ReplicationService>) -> Arc<JobRunner> {
    let cold = create_cold_service(core);
    let backups = Arc::new(BackupService {
        exports: Mutex::default(),
        clock: core.clock.clone(),
        context: core.context.clone(),
        vnodes: core.vnodes.clone(),
        router: core.router.clone(),
        tasks: core.tasks.clone(),
        stores: core.stores.clone(),
        shipper: core.shipper.clone(),
        archiver: core.archiver.clone(),
        progress: core.progress.clone(),
    });

    let restores = Arc::new(RestoreService {
        rebuilding: Semaphore::new(1),
        is_taking_over: AtomicBool::new(false),
        cold: cold.clone(),
        context: core.context.clone(),
        storage: core.storage.clone(),
        vnodes: core.vnodes.clone(),
        router: core.router.clone(),
        tasks: core.tasks.clone(),
        stores: core.stores.clone(),
        archiver: core.archiver.clone(),
        changes: core.changes.clone(),
        links: replication.links.clone(),
        progress: core.progress.clone(),
    });

    let standby = Arc::new(StandbyFollower {
        follower: tokio::sync::Mutex::default(),
        context: core.context.clone(),
        storage: core.storage.clone(),
        vnodes: core.vnodes.clone(),
        router: core.router.clone(),
        tasks: core.tasks.clone(),
        stores: core.stores.clone(),
        archiver: core.archiver.clone(),
        restores: restores.clone(),
    });

    Arc::new(JobRunner {
        started: AtomicBool::new(false),
        context: core.context.clone(),
        vnodes: core.vnodes.clone(),
        router: core.router.clone(),
        stores: core.stores.clone(),
        shipper: core.shipper.clone(),
        archiver: core.archiver.clone(),
        drops: core.drops.clone(),
        remote_wal: core.remote_wal.clone(),
        links: replication.links.clone(),
        source: replication.source.clone(),
        sink: replication.sink.clone(),
        replication: replication.clone(),
        progress: core.progress.clone(),
        backups,
        restores,
        standby,
        cold,
    })
}

fn create_status_reporter(core: &CoreServices, jobs: &JobRunner, mover: &Arc<ReplicaMover>) -> Arc<StatusReporter> {
    Arc::new(StatusReporter {
        alerts: Alerts::default(),
        health: Default::default(),
        progress: Default::default(),
        process_alerts: Default::default(),
        has_expired_certificate: AtomicBool::new(false),
        log_retention: LogRetention::new(&core.context, &core.storage, &core.vnodes),
        storage: core.storage.clone(),
        context: core.context.clone(),
        peers: core.peers.clone(),
        clock: core.clock.clone(),
        vnodes: core.vnodes.clone(),
        router: core.router.clone(),
        read_indexes: core.read_indexes.clone(),
        sink: jobs.sink.clone(),
        replication: jobs.replication.clone(),
        restores: jobs.restores.clone(),
        mover: mover.clone(),
    })
}

fn create_peer_service(core: &CoreServices, plane: &Plane, mover: &Arc<ReplicaMover>) -> Arc<PeerService> {
    Arc::new(PeerService {
        context: core.context.clone(),
        clock: core.clock.clone(),
        storage: core.storage.clone(),
        peers: core.peers.clone(),
        vnodes: core.vnodes.clone(),
        router: core.router.clone(),
        drops: core.drops.clone(),
        locks: plane.locks.clone(),
        jobs: plane.jobs.clone(),
        mover: mover.clone(),
        status: plane.status.clone(),
        maintenance: plane.maintenance.clone(),
        membership: plane.membership.clone(),
        notifications: plane.notifications.clone(),
        sessions: plane.sessions.clone(),
    })
}

fn create_takeover(core: &CoreServices) -> Arc<RemoteWalTakeover> {
    Arc::new(RemoteWalTakeover {
        context: core.context.clone(),
        storage: core.storage.clone(),
        router: core.router.clone(),
        stores: core.stores.clone(),
        archiver: core.archiver.clone(),
        remote_wal: core.remote_wal.clone(),
        changes: core.changes.clone(),
        progress: core.progress.clone(),
    })
}
