//! Tests single bit flips in every file that a dnode writes. The dnode must either serve every acknowledged row or
//! report the corruption. It must not delete anything, and other replicas repair the damage if there are any.

use std::path::{Path, PathBuf};
use std::process::Command as Process;
use std::sync::Arc;

use ::tests::{ensure, eventually, wait_timeout, wait_until};
use futures::StreamExt;
use model::options::DatabaseOptions;
use model::plane::Command;
use model::schema::{Relation, RelationKind};
use model::{DataPlane, VgroupId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::timeout;

use super::cluster::Cluster;
use super::dnode::{create, create_database, read, read_vnode, rows, settings, start, stop, try_read, write};
use crate::peers::local::LocalNetwork;
use crate::{Node, Settings};

/// The number of bits that are flipped in each file, one at a time.
const FLIPS_PER_FILE: usize = 3;

/// The number of corrupted copies that are tested concurrently.
const CONCURRENCY: usize = 4;

/// The name of a table that initially exists only in the log.
const LOG_ONLY_TABLE: &str = "marked";

type Row = (String, i64, f64);

fn fail_fast_settings(directory: &Path) -> Settings {
    Settings { leader_wait_ms: 1_000, ..settings(directory) }
}

fn vnode_directory(settings: &Settings, vgroup: VgroupId) -> PathBuf {
    settings.data_dir.join("vnode").join(vgroup.0.to_string())
}

/// Creates a database with one vgroup, some flushed rows and some rows that are only in the log.
async fn create_filled_database(plane: &dyn DataPlane, name: &str, replica: u8) -> (VgroupId, Arc<Relation>) {
    let options = DatabaseOptions { vgroups: 1, replica, ..DatabaseOptions::default() };
    let database = create_database(plane, name, options).await;
    let meters = create(plane, database, "s", RelationKind::Super).await;
    for round in 0..3 {
        write(plane, database, rows(&meters, &["a", "b"], round * 100, 100)).await.expect("written");
        plane.admin(Command::Flush(database)).await.expect("flushed");
    }
    write(plane, database, rows(&meters, &["a", LOG_ONLY_TABLE], 300, 10)).await.expect("written");
    // Add another write, because corruption in the last one would look like a torn write.
    write(plane, database, rows(&meters, &["a"], 310, 10)).await.expect("written");
    (plane.catalog().database(name).expect("there").vgroups[0], meters)
}

/// Creates the data directory of a crashed dnode, and returns the rows that it must contain.
async fn create_crashed_directory(directory: &Path) -> (VgroupId, Arc<Relation>, Vec<Row>) {
    let settings = fail_fast_settings(directory);
    // Shut down cleanly once, so that the catalog file exists.
    stop(start(&settings).await).await;
    let node = start(&settings).await;
    let plane = node.plane();
    let (vgroup, meters) = create_filled_database(&*plane, "d", 1).await;
    let purged = || node.replica(vgroup).and_then(|replica| replica.group.last_purged());
    wait_until("the log is purged", async || purged().is_some()).await;
    let all = read(&*plane, &meters).await;
    // Corruption in the last synced record is indistinguishable from a torn write, so add a record that does not
    // matter.
    create_database(&*plane, "tail", DatabaseOptions { vgroups: 1, ..DatabaseOptions::default() }).await;
    node.simulate_crash().await;
    (vgroup, meters, all)
}

fn collect_files(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).expect("listed") {
        let path = entry.expect("listed").path();
        if path.is_dir() { collect_files(&path, found) } else { found.push(path) }
    }
}

pub(super) fn flip_bit(path: &Path, at: u64, bit: u8) {
    use std::os::unix::fs::FileExt;
    let file = std::fs::File::options().read(true).write(true).open(path).expect("opened");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("read");
    file.write_all_at(&[byte[0] ^ (1 << bit)], at).expect("written");
}

/// Picks a random offset within the used part of a file. Log files are mostly empty.
fn random_offset(path: &Path, chance: &mut StdRng) -> Option<u64> {
    let bytes = std::fs::read(path).expect("read");
    let end = bytes.iter().rposition(|byte| *byte != 0)?;
    Some(chance.random_range(0..=end) as u64)
}

/// Starts a dnode on a directory and returns all rows, or the error.
async fn start_and_read(directory: &Path, meters: &Arc<Relation>) -> Result<Vec<Row>, String> {
    let settings = fail_fast_settings(directory);
    let world = LocalNetwork::new().world(&settings);
    let started = timeout(wait_timeout(), Node::start(world, settings)).await;
    let node = started.map_err(|_| "it neither starts nor refuses")?.map_err(|refused| refused.to_string())?;
    let found = try_read(&*node.plane(), meters).await;
    let found = found.map_err(|error| format!("{error}: {}", error.fields().detail.as_deref().unwrap_or_default()));
    node.simulate_crash().await;
    found
}

/// Returns whether a dnode serves all rows although one bit is flipped. If not, it must report the corruption, and
/// serve the rows once the bit is restored.
async fn survives_bit_flip(
    template: &Path,
    name: PathBuf,
    at: u64,
    bit: u8,
    meters: &Arc<Relation>,
    all: &[Row],
) -> bool {
    // Use a separate directory each time, because a stopped dnode's background work may still create files for a
    // moment.
    let folder = tempfile::tempdir().expect("a directory");
    let copy = folder.path().join("copy");
    let copied = Process::new("cp").args(["-a", "--sparse=always"]).args([template, &copy]).status();
    assert!(copied.expect("cp can be run").success());
    flip_bit(&copy.join(&name), at, bit);
    let what = format!("bit {bit} of byte {at} of {}", name.display());
    match start_and_read(&copy, meters).await {
        Ok(found) => {
            assert!(found == all, "{what}: {} rows, not {}", found.len(), all.len());
            true
        }
        Err(why) => {
            println!("{what}: {why}");
            assert!(why.contains("damaged") || why.contains("newer marigraph"), "{what}: {why}");
            // The log records its own corruption, so restoring the bit does not repair it.
            if !name.starts_with("wal") {
                flip_bit(&copy.join(&name), at, bit);
                // The crashed dnode may hold its files for a moment, and a busy machine may elect a leader too late.
                let read_again = async || start_and_read(&copy, meters).await.map_err(|why| format!("{what}: {why}"));
                let found = eventually(read_again).await;
                assert!(found == all, "{what}, and back: {} rows, not {}", found.len(), all.len());
            }
            false
        }
    }
}

/// A function that corrupts a vnode's directory or the dnode's log directory.
type Corruption = fn(&Path, &Path);

/// Returns the kinds of damage to apply to one of three replicas.
fn corruptions() -> [(&'static str, Corruption); 5] {
    fn flip_in(vnode: &Path, is_it: fn(&str) -> bool) {
        let mut found = Vec::new();
        collect_files(&vnode.join("db"), &mut found);
        let name = |path: &PathBuf| path.file_name().expect("a name").to_string_lossy().into_owned();
        found.retain(|path| is_it(&name(path)));
        let largest = found.into_iter().max_by_key(|path| std::fs::metadata(path).expect("there").len());
        let largest = largest.expect("there is one");
        flip_bit(&largest, std::fs::metadata(&largest).expect("there").len() / 3, 0);
    }
    [
        ("a bit of an entry", |_, log| {
            let mut segments = Vec::new();
            collect_files(log, &mut segments);
            let found = segments.iter().find_map(|segment| {
                let bytes = std::fs::read(segment).expect("read");
                let at = bytes.windows(LOG_ONLY_TABLE.len()).rposition(|bytes| bytes == LOG_ONLY_TABLE.as_bytes())?;
                Some((segment, at as u64))
            });
            let (segment, at) = found.expect("the log has the last entry");
            flip_bit(segment, at, 0);
        }),
        ("a bit of meta's log", |vnode, _| flip_in(vnode, |name| name.ends_with(".log"))),
        ("a bit of the MANIFEST", |vnode, _| flip_in(vnode, |name| name.starts_with("MANIFEST"))),
        ("CURRENT", |vnode, _| std::fs::remove_file(vnode.join("db/CURRENT")).expect("removed")),
        ("all", |vnode, _| std::fs::remove_dir_all(vnode).expect("removed")),
    ]
}

/// Waits until a dnode's own replica has all rows, and none of its vnodes is broken.
async fn wait_for_repair(node: &Arc<Node>, vgroup: VgroupId, meters: &Arc<Relation>, all: &[Row], what: &str) {
    let whole = || {
        let replica = node.replica(vgroup).filter(|replica| !replica.group.is_unsynced())?;
        let vnode = replica.shard.vnode().ok()?;
        (read_vnode(&vnode, meters).ok()? == all).then_some(())
    };
    eventually(async || {
        let is_whole = whole().is_some();
        let broken = node.gauges().broken;
        ensure(is_whole && broken.is_empty(), || format!("without {what}: {broken:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_replica_is_rebuilt_from_peers() {
    let change = |settings: &mut Settings| settings.background_ms = 20;
    let mut cluster = Cluster::start_with(Some(LocalNetwork::new()), change).await;
    let (vgroup, meters) = create_filled_database(&*cluster.plane(0), "d", 3).await;
    for (what, damage) in corruptions() {
        let all = read(&*cluster.plane(0), &meters).await;
        // The other two replicas may have formed the quorum so far.
        wait_for_repair(cluster.node(2), vgroup, &meters, &all, "no damage").await;
        cluster.kill(2).await;
        let directory = vnode_directory(&cluster.settings[2], vgroup);
        damage(&directory, &cluster.settings[2].data_dir.join("wal"));
        let old = directory.join("old");
        if directory.exists() {
            std::fs::write(&old, "").expect("written");
        }
        cluster.start_dnode(2).await.expect("starts");
        wait_for_repair(cluster.node(2), vgroup, &meters, &all, what).await;
        assert!(!old.exists() && !directory.with_extension("damaged").exists(), "without {what}");
        // Write and flush, because the metadata log of a rebuilt replica is still empty.
        let plane = cluster.plane(0);
        let database = plane.catalog().database("d").expect("there").id;
        write(&*plane, database, rows(&meters, &["a"], 320, 10)).await.expect("written");
        plane.admin(Command::Flush(database)).await.expect("flushed");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bit_flip_in_any_file_never_loses_rows_silently() {
    let directory = tempfile::tempdir().expect("a directory");
    let template = directory.path().join("template");
    let (vgroup, meters, all) = create_crashed_directory(&template).await;
    let mut written = Vec::new();
    collect_files(&template, &mut written);
    written.sort();
    let mut chance = StdRng::seed_from_u64(1);
    let mut flips = Vec::new();
    for file in written {
        let name = file.strip_prefix(&template).expect("inside").to_owned();
        // Skip the other vnodes, which have the same kinds of files.
        if name.starts_with("vnode") && !name.starts_with(format!("vnode/{}", vgroup.0)) {
            continue;
        }
        // Give the second record the kind of a recycled log, which RocksDB would read forever.
        if file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("MANIFEST")) {
            let bytes = std::fs::read(&file).expect("read");
            flips.push((name.clone(), u64::from(u16::from_le_bytes([bytes[4], bytes[5]])) + 13, 2));
        }
        for _ in 0..::tests::scaled(FLIPS_PER_FILE) {
            let Some(at) = random_offset(&file, &mut chance) else { continue };
            flips.push((name.clone(), at, chance.random_range(0..8)));
        }
    }
    let flipped = flips.len();
    // Run several at once, because each mostly waits for the disk.
    let served: Vec<bool> = futures::stream::iter(flips)
        .map(|(name, at, bit)| survives_bit_flip(&template, name, at, bit, &meters, &all))
        .buffer_unordered(CONCURRENCY)
        .collect()
        .await;
    let served = served.into_iter().filter(|served| *served).count();
    println!("{} were refused, {served} did no harm", flipped - served);
    assert!(flipped - served > ::tests::scaled(10) && served > 0);
}
