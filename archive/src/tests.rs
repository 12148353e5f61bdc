//! Tests the archive without a cluster: choosing and deleting backups, fencing, encryption and the detection of damage.

use std::sync::Arc;

use model::catalog::{Database, Vgroup};
use model::command::Position;
use model::recovery::{Link, Numbers, Slice};
use model::{DatabaseId, DnodeId, VgroupId};

use crate::*;

const DAY: i64 = 86_400_000;
const TIMELINE: u64 = 7;

fn vgroup() -> Vgroup {
    Vgroup { id: VgroupId(2), database: DatabaseId(1), hash_begin: 0, hash_end: u32::MAX, replicas: vec![], epoch: 1 }
}

/// Writes the archive segment of one day and a base backup after it. The backup has one blob of its own and one that
/// all backups share.
async fn live_a_day(archive: &Archive, name: &str, day: u64) -> Manifest {
    let (known, now_ms) = (archive.known().await.expect("listed"), day as i64 * DAY);
    let (moment, content) =
        (Moment { began_ms: now_ms, ended_ms: now_ms }, format!("{name} on day {day}").into_bytes());
    let log = vec![archive.put_entries(TIMELINE, day, content.clone()).await.expect("stored")];
    let stretches =
        vec![Stretch { vgroup: vgroup(), log, end: Position { term: 1, node: 1, index: day }, heirs: vec![] }];
    archive.offer(TIMELINE, Cut { number: day, moment, stretches, ..Cut::default() }).await.expect("stored");
    let meta = vec![archive.put_piece(content, &known).await.expect("stored")];
    let log = vec![archive.put_piece(b"shared".to_vec(), &known).await.expect("stored")];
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
    let saved = Saved {
        slice: Slice { database, vgroups: vec![vgroup()], numbers: Numbers::default() },
        parts: vec![Part { vgroup: VgroupId(2), dnode: DnodeId(1), meta, runs: Vec::new(), log }],
        link: (name == "d").then_some(Link { timeline: TIMELINE, cut: day, edited: 0 }),
        presets: Default::default(),
    };
    let (id, version, databases, new_bytes) = (backup_id(now_ms, 0), String::new(), vec![saved], known.added());
    let manifest = Manifest {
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
    archive.finish(manifest).await.expect("complete")
}

fn in_memory(objects: &Arc<Memory>, key: Option<u8>) -> Archive {
    Archive::over(objects.clone(), "memory", key.map(|byte| Arc::new(Key::new(&[byte; 32]))))
}

fn state<T: std::fmt::Debug>(result: Result<T>) -> &'static str {
    result.expect_err("it is refused").state().code()
}

#[tokio::test]
async fn what_stays_is_whole_and_nothing_else_is_left() {
    let folder = tempfile::tempdir().expect("a folder");
    let archive = Archive::open("", Some(folder.path()), None).expect("a store");
    // These segment numbers cross the boundary between two folders.
    let mut all = vec![live_a_day(&archive, "rare", 4092).await];
    for day in 4093..4098 {
        all.push(live_a_day(&archive, "d", day).await);
    }
    assert_eq!(all[1].new_bytes, 16 + 13, "what is there is not written again");
    let now = || 4097 * DAY + 5;
    let (gone, _) = archive.delete(Kept { newest: 1, days: 2 }, now).await.expect("deleted");
    assert_eq!(
        gone,
        [all[1].id.clone(), all[2].id.clone()],
        "the base before the two days stays, and the only one of another database"
    );
    assert_eq!(archive.verify(&[&all[0], &all[3], &all[5]], true, |_, _| {}).await, Ok(Vec::new()));
    let count = async |folder| archive.list(folder, "").await.expect("listed").len();
    assert_eq!((count("piece").await, count("log").await), (5, 6));
    let mut route = Route::new(&all[3], &all[3].databases[0], None);
    archive.extend(&mut route).await.expect("read");
    assert_eq!(route.reached_ms(), 4097 * DAY);
    for (cut, reached_ms) in [(4096, 4097 * DAY), (4097, now())] {
        archive.note_idle(TIMELINE, cut, now()).await.expect("written");
        let mut route = Route::new(&all[5], &all[5].databases[0], None);
        archive.extend(&mut route).await.expect("read");
        assert_eq!(route.reached_ms(), reached_ms, "idle behind cut {cut}");
    }

    // A running backup blocks a delete, because it needs blobs that no manifest lists yet. A running delete blocks new
    // backups.
    let kept = Kept { newest: 1, days: 0 };
    archive.begin("next", now()).await.expect("begun");
    assert_eq!(state(archive.delete(kept, now).await), "55006");
    assert_eq!(archive.delete(kept, || now() + DAY).await.expect("that was cut off").0.len(), 2);
    assert_eq!(count("backup").await, 2);
    assert_eq!(state(archive.finish(all[3].clone()).await), "58030", "its pieces are gone");
    archive.write(delete::DELETING, &now()).await.expect("written");
    assert_eq!(state(archive.begin("next", now()).await), "55006");
}

#[tokio::test]
async fn no_older_backup_is_taken_for_the_newest() {
    let objects = Arc::default();
    let archive = in_memory(&objects, None);
    let (first, second) = (live_a_day(&archive, "d", 1).await, live_a_day(&archive, "d", 2).await);
    let ahead =
        Manifest { id: "9".to_owned(), moment: Moment { began_ms: 9 * DAY, ended_ms: 9 * DAY }, ..first.clone() };
    archive.finish(ahead).await.expect("one by a wrong clock");
    let chosen = async |choice| Ok(choose(&archive.backups(Vec::new()).await?, choice)?[0].0.id.clone());
    assert_eq!(chosen(Choice::default()).await, Ok(second.id.clone()));
    assert_eq!(chosen(Choice { time_ms: Some(2 * DAY - 1), ..Choice::default() }).await, Ok(first.id.clone()));
    assert_eq!(state(chosen(Choice { time_ms: Some(0), ..Choice::default() }).await), "42704");
    archive.remove("backup/9/manifest").await.expect("removed");
    objects.put(&manifest::manifest(&second.id), Bytes::new()).await.expect("damaged");
    assert_eq!(state(chosen(Choice::default()).await), "XX001");
    assert_eq!(state(archive.delete(Kept { newest: 1, days: 0 }, || 0).await), "XX001");
    assert_eq!(chosen(Choice { backup: Some(&first.id), ..Choice::default() }).await, Ok(first.id.clone()));
}

#[tokio::test]
async fn every_damaged_byte_is_noticed_and_so_is_another_piece() {
    for key in [None, Some(1)] {
        let objects = Arc::default();
        let (archive, known) = (in_memory(&objects, key), Known::default());
        let piece = archive.put_piece(b"a secret".to_vec(), &known).await.expect("stored");
        assert_eq!(archive.piece(&piece).await.expect("read"), "a secret");
        let sealed = archive.get(&piece.name).await.expect("read").expect("there");
        assert_eq!(sealed.windows(6).any(|bytes| bytes == b"secret"), key.is_none());
        for other in [None, Some(2)].into_iter().filter(|_| key.is_some()) {
            assert_eq!(state(in_memory(&objects, other).piece(&piece).await), "55000");
            assert_eq!(state(in_memory(&objects, other).shares(&piece.name).await), "55000");
        }
        let flipped = (0..sealed.len()).map(|at| [&sealed[..at], &[sealed[at] ^ 1], &sealed[at + 1..]].concat().into());
        let cut = (0..sealed.len()).map(|at| sealed.slice(..at));
        for damaged in flipped.chain(cut).chain([archive.seal("another", b"another")]) {
            objects.put(&piece.name, damaged).await.expect("stored");
            assert_eq!(state(archive.piece(&piece).await), "XX001");
        }
    }
}

#[tokio::test]
async fn a_store_has_one_owner_after_the_other_and_forgets_none() {
    let objects = Arc::default();
    let archive = in_memory(&objects, None);
    let base = live_a_day(&archive, "d", 1).await;
    let link = base.databases[0].link.expect("it is archived");
    let remote = Cut { linger_ms: Some(0), ..archive.cut(TIMELINE, 1).await.expect("there").blank() };
    archive.offer(TIMELINE, remote.clone()).await.expect("stored");
    let wrong = async || archive.verify(&[&base], false, |_, _| {}).await.expect("verified").concat();
    assert!(wrong().await.contains("owner is missing"));

    let (first, heir) = (Owner { number: 0, cluster: 1, source: 1 }, Owner { number: 1, cluster: 2, source: 1 });
    for claim in [first, heir, heir] {
        archive.claim(claim).await.expect("who has not heard the answer asks again");
    }
    assert_eq!(state(archive.claim(Owner { cluster: 3, ..heir }).await), "55006");
    assert_eq!((archive.is_last(first).await, archive.is_last(heir).await), (Ok(false), Ok(true)));
    let fence = archive.fence(link, 2).await.expect("fenced");
    assert_eq!((fence.number, fence.linger_ms), (3, Some(0)));
    assert_eq!(archive.fence(link, 2).await.as_ref(), Ok(&fence));
    assert_eq!(archive.offer(TIMELINE, remote.blank()).await, Ok(fence));

    archive.delete(Kept { newest: 1, days: 0 }, || DAY).await.expect("deleted");
    assert_eq!((archive.owners().await, wrong().await), (Ok(vec![first, heir]), String::new()));
    archive.remove("owner/00000000").await.expect("removed");
    assert!(wrong().await.contains("owner/00000000 is missing"));
}

const KEEP_ONE: Kept = Kept { newest: 1, days: 0 };

#[tokio::test]
async fn a_backup_follows_those_of_a_cluster_whose_clock_was_ahead() {
    let archive = in_memory(&Arc::default(), None);
    let ahead = live_a_day(&archive, "d", 9).await;
    let BackupRank { index, order_ms } = BackupRank::after(&archive.backups(Vec::new()).await.expect("listed"), 2);
    let later = Manifest { id: "0".to_owned(), cluster: 2, index, order_ms, moment: Moment::default(), ..ahead };
    archive.finish(later).await.expect("complete");
    let found = archive.backups(Vec::new()).await.expect("listed");
    assert_eq!(choose(&found, Choice::default()).expect("chosen")[0].0.id, "0");
    assert_eq!(archive.statuses(found, None).await[1].id, "0");
}

#[tokio::test]
async fn a_backup_that_has_lost_a_piece_replaces_no_older_one() {
    let archive = in_memory(&Arc::default(), None);
    let (first, _, third) =
        (live_a_day(&archive, "d", 1).await, live_a_day(&archive, "d", 2).await, live_a_day(&archive, "d", 3).await);
    archive.remove(&third.databases[0].parts[0].meta[0].name).await.expect("removed");
    // The server runs a delete in a separate task, so the future must be `Send`.
    let deleted = tokio::spawn(async move { archive.delete(KEEP_ONE, || 3 * DAY).await }).await.expect("it ends");
    assert_eq!(deleted.expect("deleted").0, [first.id]);
}

#[tokio::test]
async fn the_last_base_of_a_log_that_goes_on_stays() {
    let archive = in_memory(&Arc::default(), None);
    let base = live_a_day(&archive, "d", 1).await;
    let mut unlinked = Manifest { id: "9".to_owned(), index: 2, ..base.clone() };
    unlinked.databases[0].link = None;
    archive.finish(unlinked).await.expect("complete");
    assert_eq!(archive.preview_delete(KEEP_ONE, 2 * DAY).await.expect("planned").0, [base.id]);
    archive.note_idle(TIMELINE, 1, 2 * DAY).await.expect("written");
    assert_eq!(archive.delete(KEEP_ONE, || 2 * DAY).await, Ok((Vec::new(), 0)));
}

#[tokio::test]
async fn a_pinned_backup_stays_until_its_pin_is_released_or_expires() {
    let archive = in_memory(&Arc::default(), Some(1));
    let (first, _) = (live_a_day(&archive, "d", 1).await, live_a_day(&archive, "d", 2).await);
    let pin = archive.pin(&first.id, 7, 2 * DAY).await;
    assert_eq!(archive.delete(KEEP_ONE, || 2 * DAY).await, Ok((Vec::new(), 0)));
    assert_eq!(archive.preview_delete(KEEP_ONE, 3 * DAY).await.expect("planned").0.len(), 1);
    pin.release().await;
    assert_eq!(archive.delete(KEEP_ONE, || 2 * DAY).await.expect("deleted").0, [first.id]);
}

#[tokio::test]
async fn reading_ahead_goes_on_with_the_file_behind_a_damaged_one() {
    let (archive, folder) = (in_memory(&Arc::default(), None), tempfile::tempdir().expect("a folder"));
    let mut pieces = Vec::new();
    for byte in b"abcdef" {
        pieces.push(archive.put_piece(vec![*byte], &Known::default()).await.expect("stored"));
    }
    archive.remove(&pieces[1].name).await.expect("removed");
    let (path, done) = (folder.path().join("file"), Default::default());
    for bytes_max in [0, 40, PIECE_BYTES] {
        let mut files = archive.read_ahead(&pieces, bytes_max);
        assert_eq!(state(files.next_file(4, &path, &done).await), "XX001");
        files.next_file(2, &path, &done).await.expect("it is whole");
        assert_eq!(std::fs::read(&path).expect("read"), b"ef");
    }
}

#[test]
fn a_key_is_read_as_editors_save_it() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let read = |bytes: &[u8]| {
        std::fs::write(&file, bytes).expect("written");
        Key::read(file.path()).map(|key| seal::hash(Some(&key), b""))
    };
    let (raw, digits) = (read(&[0xab; 32]).expect("a key"), "aB".repeat(32));
    assert_eq!(read(format!("\u{feff}{digits} \r\n").as_bytes()), Ok(raw));
    assert_eq!([state(read(&digits.as_bytes()[1..])), state(read(b""))], ["F0000"; 2]);
}

/// An in-memory object store that holds a limited number of objects.
struct Limited(Arc<Memory>, usize);

#[async_trait::async_trait]
impl Objects for Limited {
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
async fn a_delete_makes_room_in_a_full_store() {
    let objects = Arc::default();
    let archive = in_memory(&objects, None);
    let mut all = Vec::new();
    for day in 1..=3 {
        all.push(live_a_day(&archive, "d", day).await);
    }
    // The limit is reached by three manifests, four blobs, and three segments with their entries.
    let full = Archive::over(Arc::new(Limited(objects, 13)), "memory", None);
    assert_eq!(state(full.delete(Kept { newest: 3, days: 0 }, || 4 * DAY).await), "58030", "nothing may go");
    let (gone, _) = full.delete(Kept { newest: 1, days: 0 }, || 4 * DAY).await.expect("deleted");
    assert_eq!(gone, [all[0].id.clone(), all[1].id.clone()]);
    assert_eq!(archive.verify(&[&all[2]], true, |_, _| {}).await, Ok(Vec::new()));
    assert_eq!(archive.list("piece", "").await.expect("listed").len(), 2);
}
