//! Tests the remote WAL with an object store that misreports conflicts, hangs or is taken over, and with dnodes that
//! lose power or leadership.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ::tests::wait_until;
use archive::{MemoryObjectStore, ObjectStorage, OwnerRecord};
use async_trait::async_trait;
use bytes::Bytes;
use model::catalog::{CatalogChange, User};
use model::options::DatabaseOptions;
use model::recovery::backup::BackupCommand;
use model::schema::RelationKind;
use model::{DatabaseId, SqlState};
use tokio::sync::RwLock;

use super::cluster::Cluster;
use super::dnode::{
    FailingLog, create, create_database, read, rows, settings, start_when_released, stop, try_read, write,
};
use crate::peers::local::LocalNetwork;
use crate::{Node, Settings, World};

const URL: &str = "s3://bucket/log";

/// A faulty object store. Of every three `create` calls, one reports a conflict and stores nothing, and one stores the
/// object but reports a conflict.
#[derive(Default)]
struct FaultyStore {
    objects: MemoryObjectStore,
    creates: AtomicU64,
    /// No object can be created while a test holds the write lock.
    create_lock: RwLock<()>,
}

#[async_trait]
impl ObjectStorage for FaultyStore {
    async fn put(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.objects.put(name, bytes).await
    }

    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<bool> {
        let _open = self.create_lock.read().await;
        // The first ownership claim comes from a statement, which does not retry.
        if !name.contains("/cut/") && !name.starts_with("owner") || name == "owner/00000000" {
            return self.objects.create(name, bytes).await;
        }
        match self.creates.fetch_add(1, Ordering::Relaxed) % 3 {
            0 => Ok(false),
            1 => self.objects.create(name, bytes).await.map(|_| false),
            _ => self.objects.create(name, bytes).await,
        }
    }

    async fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        self.objects.get(name).await
    }

    async fn list(&self, folder: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        self.objects.list(folder, after).await
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        self.objects.remove(name).await
    }
}

/// An object store and an encryption key that several single-dnode clusters share.
struct Site {
    store: Arc<FaultyStore>,
    folder: tempfile::TempDir,
}

impl Site {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::write(folder.path().join("key"), [7; 32]).expect("written");
        Self { store: Arc::default(), folder }
    }

    fn dnode(&self, name: &str) -> (World, Settings) {
        let backup_key_file = self.folder.path().join("key");
        let config = settings(&self.folder.path().join(name));
        let settings = Settings { backup_key_file, background_ms: 50, leader_wait_ms: 60_000, ..config };
        (World { objects: Some(self.store.clone()), ..LocalNetwork::new().world(&settings) }, settings)
    }

    async fn start_successor(&self) -> Arc<Node> {
        let (world, settings) = self.dnode("heir");
        start(&world, &Settings { recover_from: URL.to_owned(), ..settings }).await
    }
}

async fn start(world: &World, settings: &Settings) -> Arc<Node> {
    start_when_released(world, settings).await.expect("it starts")
}

fn remote_wal_command(database: DatabaseId, url: &str) -> BackupCommand {
    BackupCommand::Remote { database, url: Some(url.to_owned()), topic: None, linger_ms: Some(0) }
}

/// Creates a database with a remote WAL and WAL_LEVEL 1, which never syncs locally.
async fn create_remote_wal_database(node: &Arc<Node>, url: &str, vgroups: u32) -> DatabaseId {
    let options = DatabaseOptions { vgroups, wal_level: 1, ..DatabaseOptions::default() };
    let database = create_database(&*node.plane(), "d", options).await;
    node.jobs.execute_backup_command(remote_wal_command(database, url)).await.expect("its log is remote");
    database
}

async fn count_rows(node: &Arc<Node>) -> usize {
    read(&*node.plane(), &node.catalog().databases["d"].relations["s"]).await.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_power_and_disk_loss() {
    let site = Site::new();
    let disk = Arc::new(FailingLog::default());
    let (world, settings) = site.dnode("first");
    let world = World { disk: disk.clone(), ..world };
    let mut node = start(&world, &settings).await;
    let database = create_remote_wal_database(&node, URL, 1).await;
    let meters = create(&*node.plane(), database, "s", RelationKind::Super).await;
    for round in 0..3 {
        write(&*node.plane(), database, rows(&meters, &["a"], round * 5, 5)).await.expect("written");
        node.simulate_crash().await;
        drop(node);
        disk.0.crash_machine_hard();
        node = start(&world, &settings).await;
        assert_eq!(count_rows(&node).await, round as usize * 5 + 5);
    }
    let password = model::catalog::ScramVerifier { iterations: 1, salt: vec![2], salted_password: vec![3; 64] };
    let user = User { password: Some(password), ..node.catalog().users["root"].clone() };
    node.plane().change_catalog(CatalogChange::PutUser { user: user.clone(), create: false }).await.expect("changed");
    node.simulate_crash().await;

    let heir = site.start_successor().await;
    assert_eq!((count_rows(&heir).await, &heir.catalog().users["root"].password), (15, &user.password));
    stop(heir).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hung_store_gets_no_more_uploads_and_claim_alone_fences_owner() {
    let site = Site::new();
    let (world, settings) = site.dnode("first");
    let node = start(&world, &settings).await;
    let database = create_remote_wal_database(&node, URL, 1).await;
    let meters = create(&*node.plane(), database, "s", RelationKind::Super).await;
    stop(node).await;
    let node = start(&world, &Settings { leader_wait_ms: 1_500, ..settings.clone() }).await;
    while try_read(&*node.plane(), &meters).await.is_err() {}
    let refusal = async |node: &Arc<Node>, from| {
        write(&*node.plane(), database, rows(&meters, &["a"], from, 1)).await.expect_err("no store has it").state()
    };
    let closed = site.store.create_lock.write().await;
    assert_eq!(refusal(&node, 0).await, SqlState::StatementCompletionUnknown);
    wait_until("an alert is raised", async || {
        node.status.alerts().iter().any(|alert| alert.message.contains("remote WAL"))
    })
    .await;
    assert_eq!((refusal(&node, 1).await, count_rows(&node).await), (SqlState::IoError, 1));
    drop(closed);
    stop(node).await;

    // The new owner has not seen this timeline, and so has not fenced it.
    let node = start(&world, &settings).await;
    while write(&*node.plane(), database, rows(&meters, &["a"], 2, 1)).await.is_err() {}
    let claim = OwnerRecord { number: 1, cluster: 7, source: node.catalog().cluster_id };
    while node.jobs.stores.open_store(URL).expect("a store").claim_ownership(claim).await.is_err() {}
    assert!(matches!(refusal(&node, 3).await, SqlState::StatementCompletionUnknown | SqlState::ObjectInUse));
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_through_any_dnode_wait_for_object_store() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut cluster =
        Cluster::start_with(Some(LocalNetwork::new()), |settings| settings.backup_dir = folder.path().into()).await;
    let url = format!("file://{}", folder.path().display());
    let database = create_remote_wal_database(cluster.node(1), &url, 3).await;
    let meters = create(&*cluster.plane(2), database, "s", RelationKind::Super).await;
    let options = DatabaseOptions { replica: 3, ..cluster.node(0).catalog().databases["d"].options.clone() };
    let refused = cluster.plane(0).change_catalog(CatalogChange::AlterDatabase { database, options }).await;
    assert_eq!(refused.expect_err("one replica").state(), SqlState::FeatureNotSupported);
    cluster.restart(0).await;
    for at in 0..3 {
        let tables = ["a", "b", "c", "d", "e", "f"];
        write(&*cluster.plane(at), database, rows(&meters, &tables, at as i64, 1)).await.expect("written");
    }
    for at in 0..3 {
        cluster.kill(at).await;
    }
    let heir = Cluster::start_single(Some(LocalNetwork::new()), |settings| {
        (settings.backup_dir, settings.recover_from) = (folder.path().into(), url.clone());
    });
    let mut heir = heir.await;
    assert_eq!(count_rows(heir.node(0)).await, 18);
    heir.stop_dnode(0).await;
}
