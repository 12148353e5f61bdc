//! Tests that the lock of DROP DATABASE blocks writers and never outlives its statement.

use model::SqlState;
use model::catalog::CatalogChange;
use model::options::DatabaseOptions;
use model::recovery::RecoveryChange;
use model::recovery::archival::{ArchivalChange, DropLock};
use model::recovery::backup::BackupCommand;
use model::schema::RelationKind;

use super::cluster::Cluster;
use super::dnode::{create, create_database, rows, write};
use crate::peers::local::LocalNetwork;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_abandoned_lock_is_released_and_no_drop_succeeds_without_one() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut cluster =
        Cluster::start_with(Some(LocalNetwork::new()), |settings| settings.backup_dir = folder.path().into()).await;
    let options = DatabaseOptions { vgroups: 1, replica: 3, ..DatabaseOptions::default() };
    let database = create_database(&*cluster.plane(0), "d", options).await;
    let meters = create(&*cluster.plane(0), database, "s", RelationKind::Super).await;
    let url = Some(format!("file://{}", folder.path().display()));
    cluster
        .node(0)
        .jobs
        .execute_backup_command(BackupCommand::Archive { database, url, interval_s: None })
        .await
        .expect("archived");

    // The first lock belongs to a statement that is no longer running, and the second to a dead dnode.
    let holders = [cluster.node(1).dnode(), cluster.node(2).dnode()];
    cluster.kill(2).await;
    for (round, dnode) in holders.into_iter().enumerate() {
        let lock = RecoveryChange::from(ArchivalChange::Lock(database, DropLock { dnode, statement: 7 }));
        while cluster.plane(0).change_catalog(lock.clone().into()).await.is_err() {}
        write(&*cluster.plane(0), database, rows(&meters, &["a"], round as i64, 1))
            .await
            .expect("it waits, and is written");
        assert!(cluster.node(0).catalog().archival.drop_locks.is_empty(), "the write did not wait for the release");
    }

    let late = crate::catalog::apply(&cluster.node(0).catalog(), &CatalogChange::DropDatabase { database }, 0);
    assert_eq!(late.expect_err("its lock is gone").state(), SqlState::ObjectNotInPrerequisiteState);
    cluster.start_dnode(2).await.expect("starts");
    cluster.shutdown().await;
}
