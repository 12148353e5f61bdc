//! Tests clusters with dnodes of two versions, and the errors that an old dnode gets after the feature level is raised.

use std::path::Path;
use std::sync::Arc;

use ::tests::{eventually, wait_until};
use model::catalog::CatalogChange;
use model::options::DatabaseOptions;
use model::schema::{Relation, RelationKind};
use model::{SqlState, feature_level};
use storage::files::write_mirrored;

use super::dnode::{create, create_database, read, rows, settings, start_when_released, stop, write};
use crate::mnode::CatalogFile;
use crate::node::StartError;
use crate::peers::local::LocalNetwork;
use crate::peers::{Caller, Request, Response};
use crate::{Node, Settings, World};

/// The format of the catalog file that version 1.2.0 reads.
const FORMAT_1_2: u16 = 55;

/// A test cluster in which each dnode can start as a different version.
struct MixedCluster {
    network: LocalNetwork,
    directory: tempfile::TempDir,
    mnodes: u32,
}

impl MixedCluster {
    fn new() -> Self {
        Self { network: LocalNetwork::new(), directory: tempfile::tempdir().expect("a directory"), mnodes: 1 }
    }

    fn settings(&self, number: u32) -> Settings {
        let first_ep = if number == 1 { String::new() } else { "d1:6030".to_owned() };
        let config = settings(&self.directory.path().join(number.to_string()));
        Settings {
            endpoint: format!("d{number}:6030"),
            first_ep,
            background_ms: 40,
            num_of_mnodes: self.mnodes,
            leader_wait_ms: if self.mnodes > 1 { 60_000 } else { config.leader_wait_ms },
            ..config
        }
    }

    async fn start(&self, number: u32, level: u32) -> Result<Arc<Node>, StartError> {
        let settings = self.settings(number);
        let world = World { feature_level: level, ..self.network.world(&settings) };
        start_when_released(&world, &settings).await
    }
}

async fn wait_for_level(node: &Node, level: u32) {
    wait_until("the level is reached", async || node.catalog().level == level).await;
}

/// Returns the format version of a dnode's catalog file.
fn catalog_format(data: &Path) -> u16 {
    let bytes = std::fs::read(data.join("mnode").join(CatalogFile::NAME)).expect("is there");
    u16::from_le_bytes([bytes[6], bytes[7]])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn level_rises_after_last_upgrade_and_then_rejects_old_dnodes() {
    let versions = MixedCluster::new();
    let one = versions.start(1, feature_level::RELEASE_1_2).await.expect("founds");
    let two = versions.start(2, feature_level::RELEASE_1_2).await.expect("joins");
    stop(one).await;
    assert_eq!(catalog_format(&versions.settings(1).data_dir), FORMAT_1_2, "one may go back to 1.2.0");

    let one = versions.start(1, feature_level::NEWEST).await.expect("runs beside an older one");
    let message = eventually(async || match &one.status.alerts()[..] {
        // The other dnode's version is unknown until it has been polled.
        [alert] if !alert.message.contains("is unreachable") => Ok(alert.message.clone()),
        alerts => Err(format!("expected an alert about the version, found {alerts:?}")),
    })
    .await;
    assert!(message.starts_with("dnode 2 at d2:6030 runs marigraph"), "{message}");
    assert_eq!(one.catalog().level, feature_level::RELEASE_1_2);
    assert!(!one.catalog().is_converted());

    stop(two).await;
    let two = versions.start(2, feature_level::NEWEST).await.expect("is upgraded");
    wait_for_level(&one, feature_level::NEWEST).await;
    wait_for_level(&two, feature_level::NEWEST).await;

    assert!(one.catalog().is_converted());

    let Err(refused) = versions.start(3, feature_level::RELEASE_1_2).await else { panic!("an older dnode has joined") };
    let refused = refused.to_string();
    assert!(refused.contains("runs marigraph 1.2.0, which is too old"), "{refused}");
    assert!(refused.contains(concat!("Install marigraph ", env!("CARGO_PKG_VERSION"), " or newer")), "{refused}");

    // Send a request as an old version that does not know the new level yet.
    let caller = Caller {
        token: None,
        identity: two.context.identity(),
        supported_level: feature_level::RELEASE_1_2,
        cluster_level: feature_level::RELEASE_1_2,
    };
    let older = versions.network.interface("d2:6030");
    older.set_caller(caller);
    let answer = older.call("d1:6030", Request::Status).await.expect("answers");
    let Response::Failed(refusal) = answer else { panic!("{answer:?}") };
    assert_eq!(model::Error::from(refusal).state(), SqlState::InsufficientPrivilege);

    stop(two).await;
    let Err(refused) = versions.start(2, feature_level::RELEASE_1_2).await else {
        panic!("an older dnode opens newer data")
    };
    // The start is rejected by the catalog file, or by the other dnode if the file was not written before the stop.
    let by_file = matches!(refused, StartError::NewerFormat(_));
    assert!(by_file || refused.to_string().contains("which is too old"), "{refused}");
    stop(one).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_old_dnodes_do_not_block_quorum_recovery() {
    let versions = MixedCluster::new();
    let one = versions.start(1, feature_level::RELEASE_1_2).await.expect("founds");
    let two = versions.start(2, feature_level::RELEASE_1_2).await.expect("joins");
    let three = versions.start(3, feature_level::RELEASE_1_2).await.expect("joins");
    let options = DatabaseOptions { replica: 3, vgroups: 1, ..DatabaseOptions::default() };
    create_database(&*one.plane(), "d", options).await;
    for node in [three, two, one] {
        stop(node).await;
    }
    let one = versions.start(1, feature_level::NEWEST).await.expect("is upgraded");
    wait_until("both others count as silent", async || one.catalog().work.unreachable.len() >= 2).await;
    let vgroup = one.catalog().database("d").expect("there").vgroups[0];
    one.plane().change_catalog(CatalogChange::AcceptLoss(vgroup)).await.expect("restored");
    assert_eq!(one.catalog().level, feature_level::RELEASE_1_2, "nobody knows what the others come back as");
    stop(one).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_dnode_reaches_newest_level_at_creation_and_after_upgrade() {
    let versions = MixedCluster::new();
    let node = versions.start(1, feature_level::NEWEST).await.expect("founds");
    assert_eq!(node.catalog().level, feature_level::NEWEST);
    stop(node).await;

    let older = MixedCluster::new();
    let node = older.start(1, feature_level::RELEASE_1_2).await.expect("founds");
    assert_eq!(node.catalog().level, feature_level::RELEASE_1_2);
    stop(node).await;
    let node = older.start(1, feature_level::NEWEST).await.expect("is upgraded");
    wait_for_level(&node, feature_level::NEWEST).await;
    // Version 1.2.0 reads the catalog file first, and must reject it as too new.
    wait_until("the file is in a newer format", async || catalog_format(&older.settings(1).data_dir) > FORMAT_1_2)
        .await;
    stop(node).await;
}

/// Creates a table and writes to it through each dnode, and reads the tables of all rounds through every dnode.
async fn write_and_read_everywhere(nodes: &[Arc<Node>], tables: &mut Vec<Arc<Relation>>) {
    for node in nodes {
        let database = node.catalog().database("d").expect("it exists").id;
        let table = create(&*node.plane(), database, &format!("t{}", tables.len()), RelationKind::Super).await;
        let children = ["a", "b", "c"].map(|child| format!("{}_{child}", table.name));
        let change = rows(&table, &children.each_ref().map(String::as_str), node.context.wall_clock_ms(), 10);
        write(&*node.plane(), database, change).await.expect("written");
        tables.push(table);
    }
    for node in nodes {
        node.plane().refresh().await.expect("the catalog is current");
        for table in &*tables {
            assert_eq!(read(&*node.plane(), table).await.len(), 30, "{} on {}", table.name, node.dnode());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_of_the_last_release_serves_through_crashes_and_upgrades() {
    let last_release = feature_level::NEWEST - 1;
    assert_ne!(feature_level::version(last_release), Some(env!("CARGO_PKG_VERSION")), "a release adds one level");
    let versions = MixedCluster { mnodes: 3, ..MixedCluster::new() };
    let mut nodes = Vec::new();
    for number in 1..=3 {
        nodes.push(versions.start(number, last_release).await.expect("starts"));
    }
    wait_until("all mnodes vote", async || {
        nodes.iter().map(|node| node.mnode().membership()).all(|members| members.voters.len() == 3 && !members.joint)
    })
    .await;
    let options = DatabaseOptions { replica: 3, vgroups: 3, ..DatabaseOptions::default() };
    create_database(&*nodes[0].plane(), "d", options).await;
    let mut tables = Vec::new();
    // Every dnode crashes once, so every group fails over.
    for number in 1..=3 {
        write_and_read_everywhere(&nodes, &mut tables).await;
        nodes.remove(0).simulate_crash().await;
        wait_until("the mnodes have a leader", async || nodes.iter().any(|node| node.mnode().is_leader())).await;
        write_and_read_everywhere(&nodes, &mut tables).await;
        assert_eq!(nodes[0].catalog().level, last_release);
        nodes.push(versions.start(number, feature_level::NEWEST).await.expect("is upgraded"));
    }
    wait_for_level(&nodes[0], feature_level::NEWEST).await;
    write_and_read_everywhere(&nodes, &mut tables).await;
    futures::future::join_all(nodes.into_iter().map(stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgraded_copy_leaves_the_store_to_its_original() {
    use model::recovery::backup::BackupCommand;
    let versions = MixedCluster::new();
    let path = |name: &str| versions.directory.path().join(name);
    let back_up = async |name: &str| {
        let settings = Settings { data_dir: path(name), backup_dir: path("store"), ..versions.settings(1) };
        let node = start_when_released(&versions.network.world(&settings), &settings).await.expect("starts");
        let outcome = node
            .jobs
            .execute_backup_command(BackupCommand::BackUp { databases: Vec::new(), options: Default::default() })
            .await;
        node.context.mnode.notify_flushed().await.expect("the catalog file is written");
        stop(node).await;
        outcome.is_ok()
    };
    // Version 1.0.0 wrote no tokens, neither to its catalog nor to the marker in a store.
    let remove_tokens = || {
        let world = versions.network.world(&versions.settings(1));
        let directory = path("original").join("mnode");
        let bytes = std::fs::read(directory.join(CatalogFile::NAME)).unwrap();
        let mut file = CatalogFile::decode("the test", &bytes).unwrap();
        file.catalog.store_ownership = Default::default();
        write_mirrored(&*world.disk.open_directory(&directory).unwrap(), CatalogFile::NAME, &file.encode()).unwrap();
        let cluster = file.catalog.cluster_id;
        let marker = path("store").join(format!("cluster/{cluster:016x}"));
        assert!(marker.exists());
        std::fs::write(marker, cluster.to_string()).unwrap();
    };
    let copy = |to| {
        assert!(
            std::process::Command::new("cp").arg("-a").args([path("original"), path(to)]).status().unwrap().success()
        )
    };
    assert!(back_up("original").await);
    remove_tokens();
    copy("copy");
    assert!(back_up("original").await);
    remove_tokens();
    assert!(!back_up("copy").await);
    copy("moved");
    assert!(back_up("moved").await);
}
