//! Tests the archive without a cluster: choosing and deleting backups, fencing, encryption and the detection of damage.

use std::sync::Arc;

use model::catalog::{Database, Vgroup};
use model::command::Position;
use model::recovery::{DatabaseMetadata, IdCounters, TimelinePosition};
use model::{DatabaseId, DnodeId, VgroupId};

use crate::*;

const DAY: i64 = 86_400_000;
const TIMELINE: u64 = 7;

fn vgroup() -> Vgroup {
    Vgroup { id: VgroupId(2), database: DatabaseId(1), hash_begin: 0, hash_end: u32::MAX, replicas: vec![], epoch: 1 }
}

/// Writes the archive segment of one day and a base backup after it. The backup has one blob of its own and one that
/// all backups share.
async fn archive_day(archive: &Archive, name: &str, day: u64) -> Manifest {
    let known = archive.list_blobs().await.expect("listed");
    let now_ms = day as i64 * DAY;
    let moment = ConsistentPoint { began_ms: now_ms, ended_ms: now_ms };
    let content = format!("{name} on day {day}").into_bytes();
    let log = vec![archive.put_entries(TIMELINE, day, content.clone()).await.expect("stored")];
    let stretches =
        vec![LogRange { vgroup: vgroup(), log, end: Position { term: 1, node: 1, index: day }, heirs: vec![] }];
    archive
        .create_segment(TIMELINE, ArchiveSegment { number: day, moment, stretches, ..ArchiveSegment::default() })
        .await
        .expect("stored");
    let meta = vec![archive.put_blob(content, &known).await.expect("stored")];
    let log = vec![archive.put_blob(b"shared".to_vec(), &known).await.expect("stored")];
    let (options, relations, views) = Default::default();
    let database = Database {
        id: DatabaseId(if name == "d" { 1 } else { 2 }),
        name: name.to_owned(),
        options,
        created_ms: 0,
        relations,
        views,
        vgroups: vec![],
    };
    let saved = DatabaseBackup {
        cold: None,
        cold_runs: Vec::new(),
        lost_runs: Default::default(),
        slice: DatabaseMetadata { database, vgroups: vec![vgroup()], numbers: IdCounters::default() },
        parts: vec![VgroupBackup { vgroup: VgroupId(2), dnode: DnodeId(1), meta, runs: Vec::new(), log }],
        link: (name == "d").then_some(TimelinePosition { timeline: TIMELINE, cut: day, edited: 0 }),
        presets: Default::default(),
        access: Default::default(),
    };
    let id = backup_id(now_ms, 0);
    let version = String::new();
    let databases = vec![saved];
    let new_bytes = known.uploaded_bytes();
    let manifest = Manifest {
        catalog_index: 0,
        tables: Vec::new(),
        id,
        version,
        cluster: 1,
        index: day,
        order_ms: 0,
        whole: false,
        encrypted: false,
        moment,
        databases,
        users: None,
        new_bytes,
    };
    archive.finish_backup(manifest).await.expect("complete")
}

fn in_memory(objects: &Arc<MemoryObjectStore>, key: Option<u8>) -> Archive {
    Archive::with_store(objects.clone(), "memory", key.map(|byte| Arc::new(EncryptionKey::new(&[byte; 32]))))
}

fn error_code<T: std::fmt::Debug>(result: Result<T>) -> &'static str {
    result.expect_err("it is refused").state().code()
}

#[tokio::test]
async fn delete_keeps_retained_backups_intact_and_leaves_no_orphans() {
    let folder = tempfile::tempdir().expect("a folder");
    let archive = Archive::open("", Some(folder.path()), None).expect("a store");
    // These segment numbers cross the boundary between two folders.
    let mut all = vec![archive_day(&archive, "rare", 4092).await];
    for day in 4093..4098 {
        all.push(archive_day(&archive, "d", day).await);
    }
    assert_eq!(all[1].new_bytes, 16 + 13, "what is there is not written again");
    let now = || 4097 * DAY + 5;
    let (gone, _) = archive.delete(RetentionPolicy { newest: 1, days: 2 }, now).await.expect("deleted");
    assert_eq!(
        gone,
        [all[1].id.clone(), all[2].id.clone()],
        "the base before the two days stays, and the only one of another database"
    );
    assert_eq!(archive.verify(&[&all[0], &all[3], &all[5]], true, |_, _| {}).await, Ok(Vec::new()));
    let count = async |folder| archive.list(folder, "").await.expect("listed").len();
    assert_eq!((count("piece").await, count("log").await), (5, 6));
    let mut route = RestorePlan::new(&all[3], &all[3].databases[0], None);
    archive.extend_plan(&mut route).await.expect("read");
    assert_eq!(route.reached_ms(), 4097 * DAY);
    for (number, reached_ms) in [(4096, 4097 * DAY), (4097, now())] {
        archive.write_idle_note(TIMELINE, number, now()).await.expect("written");
        let mut route = RestorePlan::new(&all[5], &all[5].databases[0], None);
        archive.extend_plan(&mut route).await.expect("read");
        assert_eq!(route.reached_ms(), reached_ms, "idle behind cut {number}");
    }

    // A running backup blocks a delete, because it needs blobs that no manifest lists yet. A running delete blocks new
    // backups.
    let kept = RetentionPolicy { newest: 1, days: 0 };
    archive.begin_backup("next", now()).await.expect("begun");
    assert_eq!(error_code(archive.delete(kept, now).await), "55006");
    assert_eq!(archive.delete(kept, || now() + DAY).await.expect("that was cut off").0.len(), 2);
    assert_eq!(count("backup").await, 2);
    assert_eq!(error_code(archive.finish_backup(all[3].clone()).await), "58030", "its pieces are gone");
    archive.write(delete::DELETE_LEASE, &now()).await.expect("written");
    assert_eq!(error_code(archive.begin_backup("next", now()).await), "55006");
}

#[tokio::test]
async fn restore_never_silently_chooses_an_older_backup() {
    let objects = Arc::default();
    let archive = in_memory(&objects, None);
    let first = archive_day(&archive, "d", 1).await;
    let second = archive_day(&archive, "d", 2).await;
    let ahead = Manifest {
        id: "9".to_owned(),
        moment: ConsistentPoint { began_ms: 9 * DAY, ended_ms: 9 * DAY },
        ..first.clone()
    };
    archive.finish_backup(ahead).await.expect("one by a wrong clock");
    let chosen =
        async |choice| Ok(choose_base_backups(&archive.list_backups(Vec::new()).await?, choice)?[0].0.id.clone());
    assert_eq!(chosen(BackupCriteria::default()).await, Ok(second.id.clone()));
    assert_eq!(
        chosen(BackupCriteria { time_ms: Some(2 * DAY - 1), ..BackupCriteria::default() }).await,
        Ok(first.id.clone())
    );
    assert_eq!(error_code(chosen(BackupCriteria { time_ms: Some(0), ..BackupCriteria::default() }).await), "42704");
    archive.remove("backup/9/manifest").await.expect("removed");
    objects.put(&manifest::manifest_name(&second.id), Bytes::new()).await.expect("damaged");
    assert_eq!(error_code(chosen(BackupCriteria::default()).await), "XX001");
    assert_eq!(error_code(archive.delete(RetentionPolicy { newest: 1, days: 0 }, || 0).await), "XX001");
    assert_eq!(
        chosen(BackupCriteria { backup: Some(&first.id), ..BackupCriteria::default() }).await,
        Ok(first.id.clone())
    );
}

#[tokio::test]
async fn corrupt_or_substituted_blob_is_detected() {
    for key in [None, Some(1)] {
        let objects = Arc::default();
        let archive = in_memory(&objects, key);
        let known = BlobIndex::default();
        let blob = archive.put_blob(b"a secret".to_vec(), &known).await.expect("stored");
        assert_eq!(archive.read_blob(&blob).await.expect("read"), "a secret");
        let sealed = archive.get(&blob.name).await.expect("read").expect("there");
        assert_eq!(sealed.windows(6).any(|bytes| bytes == b"secret"), key.is_none());
        for other in [None, Some(2)].into_iter().filter(|_| key.is_some()) {
            assert_eq!(error_code(in_memory(&objects, other).read_blob(&blob).await), "55000");
            assert_eq!(error_code(in_memory(&objects, other).check_shared_object(&blob.name).await), "55000");
        }
        let flipped = (0..sealed.len()).map(|at| [&sealed[..at], &[sealed[at] ^ 1], &sealed[at + 1..]].concat().into());
        let truncated = (0..sealed.len()).map(|at| sealed.slice(..at));
        for damaged in flipped.chain(truncated).chain([archive.seal("another", b"another")]) {
            objects.put(&blob.name, damaged).await.expect("stored");
            assert_eq!(error_code(archive.read_blob(&blob).await), "XX001");
        }
    }
}

#[tokio::test]
async fn owner_records_are_exclusive_and_never_deleted() {
    let objects = Arc::default();
    let archive = in_memory(&objects, None);
    let base = archive_day(&archive, "d", 1).await;
    let link = base.databases[0].link.expect("it is archived");
    let remote = ArchiveSegment {
        linger_ms: Some(0),
        ..archive.read_segment(TIMELINE, 1).await.expect("there").empty_successor()
    };
    archive.create_segment(TIMELINE, remote.clone()).await.expect("stored");
    let wrong = async || archive.verify(&[&base], false, |_, _| {}).await.expect("verified").concat();
    assert!(wrong().await.contains("owner is missing"));

    let first = OwnerRecord { number: 0, cluster: 1, source: 1 };
    let heir = OwnerRecord { number: 1, cluster: 2, source: 1 };
    for claim in [first, heir, heir] {
        archive.claim_ownership(claim).await.expect("who has not heard the answer asks again");
    }
    assert_eq!(error_code(archive.claim_ownership(OwnerRecord { cluster: 3, ..heir }).await), "55006");
    assert_eq!((archive.is_current_owner(first).await, archive.is_current_owner(heir).await), (Ok(false), Ok(true)));
    let fence = archive.fence(link, 2).await.expect("fenced");
    assert_eq!((fence.number, fence.linger_ms), (3, Some(0)));
    assert_eq!(archive.fence(link, 2).await.as_ref(), Ok(&fence));
    assert_eq!(archive.create_segment(TIMELINE, remote.empty_successor()).await, Ok(fence));

    archive.delete(RetentionPolicy { newest: 1, days: 0 }, || DAY).await.expect("deleted");
    assert_eq!((archive.list_owners().await, wrong().await), (Ok(vec![first, heir]), String::new()));
    archive.remove("owner/00000000").await.expect("removed");
    assert!(wrong().await.contains("owner/00000000 is missing"));
}

const KEEP_ONE: RetentionPolicy = RetentionPolicy { newest: 1, days: 0 };

#[tokio::test]
async fn new_backup_sorts_after_backups_with_future_times() {
    let archive = in_memory(&Arc::default(), None);
    let ahead = archive_day(&archive, "d", 9).await;
    let BackupRank { index, order_ms } = BackupRank::after(&archive.list_backups(Vec::new()).await.expect("listed"), 2);
    let later =
        Manifest { id: "0".to_owned(), cluster: 2, index, order_ms, moment: ConsistentPoint::default(), ..ahead };
    archive.finish_backup(later).await.expect("complete");
    let found = archive.list_backups(Vec::new()).await.expect("listed");
    assert_eq!(choose_base_backups(&found, BackupCriteria::default()).expect("chosen")[0].0.id, "0");
    assert_eq!(archive.statuses(found, None).await[1].id, "0");
}

#[tokio::test]
async fn backup_with_missing_blob_does_not_count_for_retention() {
    let archive = in_memory(&Arc::default(), None);
    let (first, _, third) =
        (archive_day(&archive, "d", 1).await, archive_day(&archive, "d", 2).await, archive_day(&archive, "d", 3).await);
    archive.remove(&third.databases[0].parts[0].meta[0].name).await.expect("removed");
    // The server runs a delete in a separate task, so the future must be `Send`.
    let deleted = tokio::spawn(async move { archive.delete(KEEP_ONE, || 3 * DAY).await }).await.expect("it ends");
    assert_eq!(deleted.expect("deleted").0, [first.id]);
}

#[tokio::test]
async fn last_base_backup_of_active_timeline_is_kept() {
    let archive = in_memory(&Arc::default(), None);
    let base = archive_day(&archive, "d", 1).await;
    let mut unlinked = Manifest { id: "9".to_owned(), index: 2, ..base.clone() };
    unlinked.databases[0].link = None;
    archive.finish_backup(unlinked).await.expect("complete");
    assert_eq!(archive.preview_delete(KEEP_ONE, 2 * DAY).await.expect("planned").0, [base.id]);
    archive.write_idle_note(TIMELINE, 1, 2 * DAY).await.expect("written");
    assert_eq!(archive.delete(KEEP_ONE, || 2 * DAY).await, Ok((Vec::new(), 0)));
}

#[tokio::test]
async fn a_pinned_backup_stays_until_its_pin_is_released_or_expires() {
    let archive = in_memory(&Arc::default(), Some(1));
    let (first, _) = (archive_day(&archive, "d", 1).await, archive_day(&archive, "d", 2).await);
    let pin = archive.pin(&first.id, 7, 2 * DAY).await;
    assert_eq!(archive.delete(KEEP_ONE, || 2 * DAY).await, Ok((Vec::new(), 0)));
    assert_eq!(archive.preview_delete(KEEP_ONE, 3 * DAY).await.expect("planned").0.len(), 1);
    pin.release().await;
    assert_eq!(archive.delete(KEEP_ONE, || 2 * DAY).await.expect("deleted").0, [first.id]);
}

#[tokio::test]
async fn read_ahead_continues_after_damaged_file() {
    let archive = in_memory(&Arc::default(), None);
    let folder = tempfile::tempdir().expect("a folder");
    let mut blobs = Vec::new();
    for byte in b"abcdef" {
        blobs.push(archive.put_blob(vec![*byte], &BlobIndex::default()).await.expect("stored"));
    }
    archive.remove(&blobs[1].name).await.expect("removed");
    let path = folder.path().join("file");
    let done = Default::default();
    for bytes_max in [0, 40, BLOB_BYTES] {
        let mut files = archive.read_ahead(&blobs, bytes_max);
        assert_eq!(error_code(files.next_file(4, &path, &done).await), "XX001");
        files.next_file(2, &path, &done).await.expect("it is whole");
        assert_eq!(std::fs::read(&path).expect("read"), b"ef");
    }
}

#[test]
fn key_file_may_have_bom_and_trailing_whitespace() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let read = |bytes: &[u8]| {
        std::fs::write(&file, bytes).expect("written");
        EncryptionKey::read(file.path()).map(|key| envelope::content_hash(Some(&key), b""))
    };
    let raw = read(&[0xab; 32]).expect("a key");
    let digits = "aB".repeat(32);
    assert_eq!(read(format!("\u{feff}{digits} \r\n").as_bytes()), Ok(raw));
    assert_eq!([error_code(read(&digits.as_bytes()[1..])), error_code(read(b""))], ["F0000"; 2]);
}

/// An in-memory object store that holds a limited number of objects.
struct LimitedStore(Arc<MemoryObjectStore>, usize);

#[async_trait::async_trait]
impl ObjectStorage for LimitedStore {
    async fn put(&self, name: &str, bytes: Bytes) -> std::io::Result<()> {
        let mut count = 0;
        for folder in ["backup", "piece", "log"] {
            count += self.0.list(folder, "").await?.len();
        }
        if count >= self.1 { Err(ErrorKind::StorageFull.into()) } else { self.0.put(name, bytes).await }
    }

    async fn create(&self, name: &str, bytes: Bytes) -> std::io::Result<bool> {
        self.0.create(name, bytes).await
    }

    async fn get(&self, name: &str) -> std::io::Result<Option<Bytes>> {
        self.0.get(name).await
    }

    async fn list(&self, folder: &str, after: &str) -> std::io::Result<Vec<(String, u64)>> {
        self.0.list(folder, after).await
    }

    async fn remove(&self, name: &str) -> std::io::Result<()> {
        self.0.remove(name).await
    }
}

#[tokio::test]
async fn delete_works_in_full_store() {
    let objects = Arc::default();
    let archive = in_memory(&objects, None);
    let mut all = Vec::new();
    for day in 1..=3 {
        all.push(archive_day(&archive, "d", day).await);
    }
    // The limit is reached by three manifests, four blobs, and three segments with their entries.
    let full = Archive::with_store(Arc::new(LimitedStore(objects, 13)), "memory", None);
    assert_eq!(
        error_code(full.delete(RetentionPolicy { newest: 3, days: 0 }, || 4 * DAY).await),
        "58030",
        "nothing may go"
    );
    let (gone, _) = full.delete(RetentionPolicy { newest: 1, days: 0 }, || 4 * DAY).await.expect("deleted");
    assert_eq!(gone, [all[0].id.clone(), all[1].id.clone()]);
    assert_eq!(archive.verify(&[&all[2]], true, |_, _| {}).await, Ok(Vec::new()));
    assert_eq!(archive.list("piece", "").await.expect("listed").len(), 2);
}
