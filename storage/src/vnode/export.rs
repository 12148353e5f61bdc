//! Exports a vnode's on-disk state as standalone files: its runs, and one file with its metadata. A vnode can be
//! rebuilt from these files, even if some runs are missing.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::{Suid, TimeRange};

use crate::halt::Halt;
use crate::kv::{BlockStore, LinkedFile, LogTail, MetaBatch};
use crate::vnode::aliases::Aliases;
use crate::vnode::keys::{self, is_plain_bucket};
use crate::vnode::runs::run::Run;
use crate::vnode::{Bookmarks, StorageEnv, Vnode, VnodeOptions, meta, options};
use crate::wal::Position;

/// The size of the metadata that an import writes in one batch.
const IMPORT_BATCH_BYTES: u64 = 4 << 20;

/// The files that hold the exported state of a vnode.
pub struct Export {
    /// The last log entry included in the export.
    pub position: Option<Position>,
    /// The file with the metadata: tables, tags and tombstones.
    pub meta: PathBuf,
    /// The exported runs: the sorted data files that hold the rows.
    pub runs: Vec<ExportedRun>,
    /// The cold runs that the metadata refers to.
    pub cold: Vec<model::cold::ColdRun>,
    /// Keeps them from garbage collection.
    _pinned: Vec<Arc<Run>>,
}

/// One exported run (a sorted file of rows), with its row count and time range.
#[derive(Clone, Debug)]
pub struct ExportedRun {
    /// The hard link to the run's file.
    pub file: LinkedFile,
    /// The number of rows in the run.
    pub rows: u64,
    /// The smallest and largest timestamp of the rows, in the database's precision. `None` for rows of plain
    /// (relational) tables, which are not keyed by time.
    pub times: Option<TimeRange>,
}

/// The new relation ids and [`Bookmarks`] for a vnode that is restored into another database.
#[derive(Clone, Debug, Default)]
pub struct IdRemap {
    /// Maps the old id of each relation to its new id; relations that are not listed are dropped. `None` keeps all
    /// relations with their old ids, so that replay of the original database's log can continue.
    pub suids: Option<BTreeMap<Suid, Suid>>,
    /// Replaces the exported bookmarks, which tell how far the vnode's log was read and other logs were replayed.
    pub bookmarks: Bookmarks,
}

impl Vnode {
    /// Flushes the vnode and exports it into the empty directory `dir`. Runs are hard-linked, so they take no extra
    /// space while the vnode still has them. Writes continue meanwhile. Blocks.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    pub fn export(&self, dir: &Path) -> Result<Export, Halt> {
        self.flush()?;
        // Only a flush writes metadata. A compaction may continue, because it removes no run that is still referenced.
        let paused = self.flushing.lock();
        self.check_running()?;
        let named = |run: &Arc<Run>| ((run.bucket, run.number), Arc::clone(run));
        let held: BTreeMap<_, _> = self.inner.read().runs.values().flatten().map(named).collect();
        let run_of = |key: &[u8]| held.get(&keys::parse_run(key)?);
        let exported = |file: LinkedFile| {
            let run = run_of(&file.key)?;
            let times = (!is_plain_bucket(run.bucket)).then_some(run.header.key_range);
            Some(ExportedRun { file, rows: run.header.rows, times })
        };
        let runs: Vec<_> =
            self.store.link_files(dir, &|key| run_of(key).is_some())?.into_iter().filter_map(exported).collect();
        if runs.len() != held.len() {
            return Err(Halt::corrupt(format!(
                "{}: cannot export the vnode: it should have {} run files, but {} were found",
                self.display_name(),
                held.len(),
                runs.len()
            )));
        }
        let pinned = self.inner.read().cold.needed().cloned().collect();
        let cold = meta::read_cold_runs(&*self.store, &self.display_name())?;
        let position = self.durable();
        let meta = dir.join("meta");

        // The metadata grows with the vnode. Once its first record is read, a flush no longer changes what follows.
        let mut paused = Some(paused);
        write_meta(&*self.store, &meta, || drop(paused.take()))?;
        Ok(Export { position, meta, runs, cold, _pinned: pinned })
    }

    /// Creates a vnode in the new directory `dir` from exported files. The run files are moved, not copied. Blocks.
    ///
    /// # Errors
    ///
    /// If the disk fails or a file is damaged.
    pub fn import(
        dir: &Path,
        meta: &Path,
        runs: &[PathBuf],
        options: &VnodeOptions,
        env: &StorageEnv,
    ) -> Result<(), Halt> {
        let store = env.open_store(dir, LogTail::Intact)?;
        let taken = runs.iter().enumerate().map(|(number, run)| store.import_file(run, &format!("taken-{number}")));
        store.ingest(&taken.collect::<Result<Vec<_>, _>>()?)?;
        read_meta(&*store, meta)?;
        let mut batch = MetaBatch::default();
        meta::put_identity(&mut batch, options, meta::find_format(&*store)?);
        store.write_meta(batch)
    }

    /// Reassigns the closed vnode in `dir` to the database of `options`, with the relation ids in `adoption`. The
    /// stored rows are not rewritten. This call blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// If the disk fails. The contents of `dir` are then unusable.
    pub fn remap_ids(dir: &Path, options: &VnodeOptions, adoption: &IdRemap, env: &StorageEnv) -> Result<(), Halt> {
        let store = env.open_store(dir, LogTail::Intact)?;
        let place = options::display_name(dir);
        let runs = |aliases: &Aliases| Run::open_all(&store, env.headers(), (0, aliases), &place);
        let numbers: Vec<u32> = runs(&Aliases::default())?.iter().map(|run| run.number).collect();
        let (batch, aliases) = meta::remap_batch(&*store, options, adoption, &numbers, &place)?;
        store.write_meta(batch)?;
        runs(&aliases)?.iter().filter(|run| run.header.relations.is_empty()).try_for_each(|run| run.remove())
    }
}

/// Writes all metadata to the file `path` as keys and values, each preceded by its four-byte length. Calls
/// `on_record` before each.
pub(super) fn write_meta(store: &dyn BlockStore, path: &Path, mut on_record: impl FnMut()) -> Result<(), Halt> {
    let disk = || Halt::disk_at(format!("write {}", path.display()));
    let mut file = BufWriter::new(File::create(path).map_err(disk())?);
    store.visit_meta(&mut |key, value| {
        on_record();
        for bytes in [key, value] {
            let length =
                u32::try_from(bytes.len()).map_err(|_| Halt::corrupt("a metadata value is larger than 4 GiB"))?;
            file.write_all(&length.to_le_bytes()).and_then(|()| file.write_all(bytes)).map_err(disk())?;
        }
        Ok(true)
    })?;
    file.flush().map_err(disk())
}

fn read_meta(store: &dyn BlockStore, path: &Path) -> Result<(), Halt> {
    let disk = || Halt::disk_at(format!("read {}", path.display()));
    let file = File::open(path).map_err(disk())?;
    let mut left = file.metadata().map_err(disk())?.len();
    let mut file = BufReader::new(file);
    let mut next = |left: &mut u64| {
        let mut length = [0; 4];
        file.read_exact(&mut length).map_err(disk())?;
        let length = u32::from_le_bytes(length);
        let rest = left.checked_sub(4 + u64::from(length));
        *left = rest.ok_or_else(|| Halt::corrupt(format!("unexpected end of file {}", path.display())))?;
        let mut bytes = vec![0; length as usize];
        file.read_exact(&mut bytes).map_err(disk())?;
        Ok::<_, Halt>(bytes)
    };
    let mut batch = MetaBatch::default();
    let mut unwritten = left;
    while left > 0 {
        let key = next(&mut left)?;
        batch.put(key, next(&mut left)?);
        if unwritten - left >= IMPORT_BATCH_BYTES || left == 0 {
            unwritten = left;
            store.write_meta(std::mem::take(&mut batch))?;
        }
    }
    Ok(())
}
