//! Tests backups of three dnodes: they are complete whichever dnode fails, and a directory that some dnodes cannot see
//! is rejected.

use archive::Manifest;
use model::options::DatabaseOptions;
use model::recovery::backup::{BackupCommand, BackupOptions, RestoreCommand};
use model::schema::RelationKind;
use model::{DatabaseId, SqlState};

use super::cluster::Cluster;
use super::dnode::{create, create_database, read, rows, write};
use crate::peers::local::LocalNetwork;

async fn back_up(cluster: &Cluster, at: usize, database: DatabaseId) -> model::Result<Manifest> {
    let node = cluster.node(at);
    node.jobs
        .execute_backup_command(BackupCommand::BackUp { databases: vec![database], options: BackupOptions::default() })
        .await?;
    node.jobs
        .stores
        .open_store("")?
        .list_backups(Vec::new())
        .await?
        .pop()
        .and_then(|last| last.manifest)
        .expect("it is there")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_is_complete_from_any_replica() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut cluster =
        Cluster::start_with(Some(LocalNetwork::new()), |settings| settings.backup_dir = folder.path().into()).await;
    let options = DatabaseOptions { vgroups: 1, replica: 3, ..DatabaseOptions::default() };
    let database = create_database(&*cluster.plane(0), "d", options).await;
    let meters = create(&*cluster.plane(0), database, "s", RelationKind::Super).await;
    write(&*cluster.plane(0), database, rows(&meters, &["a", "b"], 0, 3_000)).await.expect("written");
    let worker = |manifest: &Manifest| manifest.databases[0].parts[0].dnode.0 as usize - 1;
    let dead = worker(&back_up(&cluster, 0, database).await.expect("saved"));
    assert_eq!(worker(&back_up(&cluster, 1, database).await.expect("saved")), dead, "it has the same files");

    let left = (dead + 1) % 3;
    cluster.kill(dead).await;
    write(&*cluster.plane(left), database, rows(&meters, &["c"], 0, 100)).await.expect("written");
    assert_ne!(worker(&back_up(&cluster, left, database).await.expect("saved")), dead);
    let all = read(&*cluster.plane(left), &meters).await;

    // The replica that is down receives its rows from the others.
    let order = RestoreCommand { database: Some(("d".to_owned(), "e".to_owned())), ..RestoreCommand::default() };
    cluster.node(left).jobs.execute_backup_command(BackupCommand::Restore(order)).await.expect("restored");
    cluster.start_dnode(dead).await.expect("starts");
    cluster.kill(left).await;
    let plane = cluster.plane(dead);
    let restored = cluster.node(dead).catalog().databases["e"].clone();
    write(&*plane, restored.id, rows(&restored.relations["s"], &["c"], 0, 100)).await.expect("it takes writes");
    assert_eq!(read(&*plane, &restored.relations["s"]).await, all);
    drop(plane);
    cluster.start_dnode(left).await.expect("starts");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directory_not_shared_by_all_dnodes_is_rejected() {
    let cluster =
        Cluster::start_with(Some(LocalNetwork::new()), |settings| settings.backup_dir = settings.data_dir.join("b"))
            .await;
    let options = DatabaseOptions { vgroups: 6, ..DatabaseOptions::default() };
    let database = create_database(&*cluster.plane(0), "d", options).await;
    let refused = back_up(&cluster, 0, database).await.expect_err("it is not shared");
    assert_eq!(refused.state(), SqlState::InsufficientPrivilege, "{refused:?}");
    assert!(refused.fields().hint.as_deref().is_some_and(|hint| hint.contains("backup_dir")), "{refused:?}");
    cluster.shutdown().await;
}
