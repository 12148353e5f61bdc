//! Tests that a schema change cannot commit after another session has got the table's lock.

use ::tests::wait_until;
use model::catalog::CatalogChange;
use model::catalog::integrity::IntegrityChange;
use model::catalog::relations::RelationEdit;
use model::lock::{Lock, LockAddress, LockMode, LockScope, LockTarget, WaitPolicy};
use model::options::DatabaseOptions;
use model::{SqlState, feature_level};

use super::dnode::{create_database, create_not_null_table, settings, start, stop};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_writer_cancels_an_announced_edit_whose_lock_is_lost() {
    let directory = tempfile::tempdir().expect("a directory");
    let node = start(&settings(directory.path())).await;
    let plane = node.plane();
    wait_until("the newest level", async || plane.catalog().level == feature_level::NEWEST).await;
    let database = create_database(&*plane, "d", DatabaseOptions::default()).await;
    for (name, loses_lock) in [("kept", false), ("lost", true)] {
        let table = create_not_null_table(&*plane, database, name).await;
        let address = LockAddress { database, hash: model::hash::table_hash(name) };
        let lock = |mode| Lock::single(LockTarget::Table(table.suid), mode, 0);
        let [editor, writer] = [1, 2].map(|session| plane.lock_holder(session, LockScope::Transaction).expect("locks"));
        editor.acquire(address, lock(LockMode::Exclusive), WaitPolicy::NoWait).await.expect("locked");
        let announcement = IntegrityChange::AnnounceEdits([(table.suid, table.version)].into());
        plane.change_catalog(CatalogChange::Integrity(announcement)).await.expect("announced");
        if loses_lock {
            editor.close().await;
        }
        let grant = writer.acquire(address, lock(LockMode::Intent), WaitPolicy::NoWait).await.expect("answered");
        assert_eq!(grant.is_some(), loses_lock);
        let edit = RelationEdit { relations: vec![(*table).clone()], ..RelationEdit::default() };
        let outcome = plane.change_catalog(CatalogChange::PutRelations { database, edit }).await;
        assert_eq!(outcome.err().map(|error| error.state()), loses_lock.then_some(SqlState::SerializationFailure));
        assert!(plane.catalog().integrity.announced_edits.is_empty());
    }
    stop(node).await;
}
