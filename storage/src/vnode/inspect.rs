//! Implements `marigraph inspect vnode PATH` and `inspect run PATH`, which print a vnode and its runs without modifying
//! them.
//!
//! Damage is printed where it is found and reported by the return value. Everything that is still readable is printed
//! too.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use model::{Precision, TimeRange};

use crate::halt::Halt;
use crate::kv::{BlockStore, RocksShared, RocksStore};
use crate::vnode::keys::{self, is_plain_bucket};
use crate::vnode::meta::{self, Identity};
use crate::vnode::runs::header_cache::HeaderCache;
use crate::vnode::runs::run::Run;
use crate::vnode::state::State;
use crate::vnode::tombstones::Tombstone;

/// The size of RocksDB's block cache, and of the header cache, during an inspection.
const CACHE_BYTES: usize = 16 << 20;

/// Prints the metadata of a vnode and a summary of its runs. Returns whether damage was found.
///
/// # Errors
///
/// If the vnode cannot be opened, or the output cannot be written.
pub fn inspect(path: &Path, out: &mut dyn Write) -> io::Result<bool> {
    inspect_store(&open(path)?, out)
}

/// Prints the blocks of a vnode's runs, optionally only those of one bucket or one run number. Returns whether damage
/// was found.
///
/// # Errors
///
/// If the vnode cannot be opened, the output cannot be written, or there is no such run.
pub fn inspect_runs(path: &Path, bucket: Option<i32>, run: Option<u32>, out: &mut dyn Write) -> io::Result<bool> {
    inspect_store_runs(&open(path)?, bucket, run, out)
}

/// Opens a store read-only. `path` is either a vnode's directory or the `db` directory inside it.
fn open(path: &Path) -> io::Result<Arc<dyn BlockStore>> {
    let inside = path.file_name().is_some_and(|name| name == "db") && !path.join("db").exists();
    let folder = if inside { path.parent().unwrap_or(path) } else { path };
    if !folder.join("db").join("CURRENT").exists() {
        let what =
            format!("{} is not a vnode directory: it has no RocksDB in its subdirectory \"db\"", folder.display());
        return Err(io::Error::new(io::ErrorKind::NotFound, what));
    }
    let shared = RocksShared::new(CACHE_BYTES).map_err(io::Error::other)?;
    Ok(Arc::new(RocksStore::open_read_only(folder, &shared).map_err(io::Error::other)?))
}

/// Runs [`inspect`] on an open store.
pub(crate) fn inspect_store(store: &Arc<dyn BlockStore>, out: &mut dyn Write) -> io::Result<bool> {
    let mut damaged = false;
    let precision = match read_metadata(store) {
        Ok((identity, state)) => {
            print_state(identity.as_ref(), &state, out)?;
            identity.map_or(Precision::Milli, |identity| identity.precision)
        }
        Err(halt) => {
            damaged = true;
            writeln!(out, "DAMAGED: {halt}")?;
            Precision::Milli
        }
    };
    let runs = match open_runs(store) {
        Ok(runs) => runs,
        Err(halt) => {
            writeln!(out, "DAMAGED: {halt}")?;
            return Ok(true);
        }
    };
    writeln!(out, "runs {}, {} bytes on disk in total", runs.len(), store.bytes())?;
    for run in &runs {
        writeln!(out, "  {}", format_run(run, precision))?;
    }
    Ok(damaged)
}

fn read_metadata(store: &Arc<dyn BlockStore>) -> Result<(Option<Identity>, State), Halt> {
    meta::read(store, &Arc::new(HeaderCache::new(CACHE_BYTES)), "the vnode")
}

fn open_runs(store: &Arc<dyn BlockStore>) -> Result<Vec<Arc<Run>>, Halt> {
    Run::open_all(store, &Arc::new(HeaderCache::new(CACHE_BYTES)), (0, &Default::default()), "the vnode")
}

fn print_state(identity: Option<&Identity>, state: &State, out: &mut dyn Write) -> io::Result<()> {
    match identity {
        Some(identity) => writeln!(
            out,
            "vnode of vgroup {} in database {}, precision {}, buckets of {} ticks",
            identity.vgroup.0,
            identity.database.0,
            identity.precision.name(),
            identity.duration_ticks
        )?,
        None => writeln!(out, "a vnode that was never opened")?,
    }

    let position = |position: Option<crate::wal::Position>| position.map_or("nothing".to_owned(), |at| at.to_string());
    writeln!(out, "watermark: applied up to {}, clock {}", position(state.applied), state.clock)?;
    let members = state.membership.as_ref().map(|(at, _)| *at);
    writeln!(
        out,
        "membership applied at {}, hash range epoch {}, next sid {}",
        position(members),
        state.epoch,
        state.next_sid
    )?;
    if state.inherited > 0 {
        writeln!(
            out,
            "created by a split or a restore: runs numbered below {} come from the log of another vnode",
            state.inherited
        )?;
    }

    writeln!(out, "series {}", state.table_count())?;
    for part in state.relations().into_iter().flat_map(|suid| state.relation(suid).parts().to_vec()) {
        for series in super::series::source::read_tables(part.sources()).map_err(io::Error::other)? {
            let tags = series.tags.iter().map(|(id, value)| format!("{id}={value:?}")).collect::<Vec<_>>().join(" ");
            let line = format!("s{} of {} uid {:016x} {:?} {tags}", series.sid, series.suid, series.uid, series.name);
            writeln!(out, "  {}", line.trim_end())?;
        }
    }

    if !state.dropped.is_empty() {
        let dropped = state.dropped.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        writeln!(out, "dropped relations {dropped}")?;
    }
    for (suid, next) in &state.row_ids {
        writeln!(out, "plain table {suid}: next row id {next}")?;
    }
    print_tombstones(state, out)
}

fn print_tombstones(state: &State, out: &mut dyn Write) -> io::Result<()> {
    let mut relations: Vec<_> = state.tombstones.iter().collect();
    relations.sort_unstable_by_key(|(suid, _)| *suid);
    writeln!(out, "tombstones {}", relations.iter().map(|(_, tombstones)| tombstones.len()).sum::<usize>())?;
    for (suid, tombstones) in relations {
        for tombstone in tombstones.list_from(None, 0) {
            let Tombstone { sid, range, version, second_key } = tombstone.map_err(io::Error::other)?;
            let mut whose = sid.map_or("every series".to_owned(), |sid| format!("s{sid}"));
            if second_key != model::second_key::SecondKey::Absent {
                whose += &format!(" {second_key:?}");
            }
            writeln!(out, "  {suid} {whose} {}..={} before version {version}", range.min, range.max)?;
        }
    }
    Ok(())
}

fn bucket_name(bucket: i32) -> String {
    if is_plain_bucket(bucket) { "of plain tables".to_owned() } else { bucket.to_string() }
}

fn format_run(run: &Run, precision: Precision) -> String {
    let header = &run.header;
    let bytes: u64 = header.relations.iter().map(|(.., bytes)| bytes).sum();
    let times = if is_plain_bucket(run.bucket) { "rows".to_owned() } else { format!("times in {}", precision.name()) };
    let TimeRange { min, max } = header.key_range;
    let up_to = header.position.map_or("nothing".to_owned(), |at| at.to_string());
    let mut text = format!(
        "bucket {} run {}: {} rows, {times} {min}..={max}, level {}, {bytes} bytes, versions {}..={}, entries up to \
         {up_to}",
        bucket_name(run.bucket),
        run.number,
        header.rows,
        header.level,
        header.version_min,
        header.version_max,
    );
    if header.deletes_applied > 0 {
        text.push_str(&format!(", deletes applied up to version {}", header.deletes_applied));
    }
    if !header.replaces.is_empty() {
        let replaced = header.replaces.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        text.push_str(&format!(", replaces runs {replaced}"));
    }
    text
}

/// Runs [`inspect_runs`] on an open store.
pub(crate) fn inspect_store_runs(
    store: &Arc<dyn BlockStore>,
    bucket: Option<i32>,
    number: Option<u32>,
    out: &mut dyn Write,
) -> io::Result<bool> {
    // The runs are worth printing even if the metadata is damaged. It only supplies the precision.
    let identity = read_metadata(store).ok().and_then(|(identity, _)| identity);
    let precision = identity.map_or(Precision::Milli, |identity| identity.precision);

    let mut runs = open_runs(store).map_err(io::Error::other)?;
    runs.retain(|run| {
        bucket.is_none_or(|selected| selected == run.bucket) && number.is_none_or(|selected| selected == run.number)
    });
    if runs.is_empty() && (bucket.is_some() || number.is_some()) {
        return Err(io::Error::new(io::ErrorKind::NotFound, "no such run: use `inspect vnode` to list the runs"));
    }

    let mut is_damaged = false;
    for run in &runs {
        writeln!(out, "{}", format_run(run, precision))?;
        let mut blocks: Vec<(keys::BlockId, Vec<u8>)> = Vec::new();
        let from = keys::kind_prefix(run.bucket, run.number, keys::KIND_HEADER);
        let to = keys::kind_prefix(run.bucket, run.number, keys::KIND_RUN);
        let listing = store.visit(&from, &to, &mut |key, value| {
            let id = keys::parse_block(key).ok_or_else(|| Halt::corrupt("invalid block key"))?;
            blocks.push((id, value.to_vec()));
            Ok(true)
        });

        // If the listing failed, the blocks before the failure are still printed.
        for (id, header) in blocks {
            match format_block(&**store, run, id, &header) {
                Ok(text) => text.lines().try_for_each(|line| writeln!(out, "  {line}"))?,
                Err(fault) => {
                    is_damaged = true;
                    writeln!(
                        out,
                        "  DAMAGED: block of {} ending at series s{}, key {}: {fault}",
                        id.suid, id.sid, id.key
                    )?;
                }
            }
        }
        if let Err(halt) = listing {
            is_damaged = true;
            writeln!(out, "  DAMAGED: {halt}")?;
        }
    }
    Ok(is_damaged)
}

/// Reads all chunks of a block, and returns a human-readable dump of it.
fn format_block(store: &dyn BlockStore, run: &Run, id: keys::BlockId, header: &[u8]) -> Result<String, String> {
    let chunks = crate::block::Header::decode(header).map_err(|corrupt| corrupt.to_string())?.chunks;
    let chunk = |number| {
        let read = store.get(&keys::chunk_key(run.bucket, run.number, id, number)).map_err(|halt| halt.to_string())?;
        read.map(|chunk| chunk.to_vec()).ok_or_else(|| format!("chunk {number} is missing"))
    };
    let chunks: Vec<Vec<u8>> = (0..chunks).map(chunk).collect::<Result<_, String>>()?;
    crate::block::inspect(header, &chunks).map_err(|corrupt| corrupt.to_string())
}
