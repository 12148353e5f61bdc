//! What a vnode has on disk, as files that outlive it: its runs, and meta in one file. Of these a vnode can be made again, with
//! runs that are missing left out.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::{Suid, TimeRange};

use crate::halt::Halt;
use crate::kv::{BlockStore, End, Linked, MetaBatch};
use crate::vnode::aliases::Aliases;
use crate::vnode::keys::{self, PLAIN_BUCKET};
use crate::vnode::runs::run::Run;
use crate::vnode::{Bookmarks, StorageEnv, Vnode, VnodeOptions, meta, options};
use crate::wal::Position;

/// Changes of meta in one batch.
const BATCH: usize = 65_536;

/// What a vnode had on disk.
#[derive(Clone, Debug)]
pub struct Export {
    /// The last entry in it.
    pub position: Option<Position>,
    /// Tables, tags and deletes.
    pub meta: PathBuf,
    /// Rows.
    pub runs: Vec<ExportedRun>,
}

/// A run of an [`Export`].
#[derive(Clone, Debug)]
pub struct ExportedRun {
    /// Its file.
    pub file: Linked,
    /// How many rows it has.
    pub rows: u64,
    /// Of which times, in ticks; None of plain tables.
    pub times: Option<TimeRange>,
}

/// How a vnode comes to be of another database.
#[derive(Clone, Debug, Default)]
pub struct Adoption {
    /// The relations that stay, with their new suids. None: all stays as it is, so that the old log can go on.
    pub suids: Option<BTreeMap<Suid, Suid>>,
    /// In the place of those that it has.
    pub bookmarks: Bookmarks,
}

impl Vnode {
    /// Brings all that is applied to disk, and puts it into the empty folder `dir`: runs as hard links, which cost no room while
    /// the vnode has them too. Writers go on. Blocks.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    pub fn export(&self, dir: &Path) -> Result<Export, Halt> {
        self.flush()?;
        // Only a flush writes meta. A merge may go on: it removes no run that somebody holds.
        let _paused = self.flushing.lock();
        self.check()?;
        let named = |run: &Arc<Run>| ((run.bucket, run.number), Arc::clone(run));
        let held: BTreeMap<_, _> = self.inner.read().runs.values().flatten().map(named).collect();
        let run_of = |key: &[u8]| held.get(&keys::parse_run(key)?);
        let exported = |file: Linked| {
            let run = run_of(&file.key)?;
            let times = (run.bucket != PLAIN_BUCKET).then_some(run.header.key_range);
            Some(ExportedRun { file, rows: run.header.rows, times })
        };
        let runs: Vec<_> =
            self.store.link(dir, &|key| run_of(key).is_some())?.into_iter().filter_map(exported).collect();
        if runs.len() != held.len() {
            return Err(Halt::corrupt(format!("{}: {} runs have {} files", self.place(), held.len(), runs.len())));
        }
        let meta = dir.join("meta");
        write_meta(&*self.store, &meta)?;
        Ok(Export { position: self.durable(), meta, runs })
    }

    /// Makes a vnode of exported files, in the new folder `dir`; the runs leave where they were. Blocks.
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
        let store = env.open_store(dir, End::Whole)?;
        let taken = runs.iter().enumerate().map(|(number, run)| store.take(run, &format!("taken-{number}")));
        store.ingest(&taken.collect::<Result<Vec<_>, _>>()?)?;
        read_meta(&*store, meta)?;
        let mut batch = MetaBatch::default();
        meta::mark(&mut batch, options, meta::is_paired(&*store)?);
        store.write_meta(batch)
    }

    /// Makes the vnode in `dir`, which nobody has open, one of the database of `options`. No block is rewritten. Blocks.
    ///
    /// # Errors
    ///
    /// If the disk fails; nothing there is of use then.
    pub fn adopt(dir: &Path, options: &VnodeOptions, adoption: &Adoption, env: &StorageEnv) -> Result<(), Halt> {
        let (store, place) = (env.open_store(dir, End::Whole)?, options::place(dir));
        let runs = |aliases: &Aliases| Run::find_all(&store, env.headers(), (0, aliases), &place);
        let numbers: Vec<u32> = runs(&Aliases::default())?.iter().map(|run| run.number).collect();
        let (batch, aliases) = meta::adopted(&*store, options, adoption, &numbers, &place)?;
        store.write_meta(batch)?;
        runs(&aliases)?.iter().filter(|run| run.header.relations.is_empty()).try_for_each(|run| run.remove())
    }
}

/// Meta as pairs of key and value, each behind its length in four bytes.
fn write_meta(store: &dyn BlockStore, path: &Path) -> Result<(), Halt> {
    let disk = || Halt::disk_at(format!("write {}", path.display()));
    let mut file = BufWriter::new(File::create(path).map_err(disk())?);
    store.visit_meta(&mut |key, value| {
        for bytes in [key, value] {
            let length =
                u32::try_from(bytes.len()).map_err(|_| Halt::corrupt("a value of meta has more than 4 GiB"))?;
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
        *left = rest.ok_or_else(|| Halt::corrupt(format!("{} ends too early", path.display())))?;
        let mut bytes = vec![0; length as usize];
        file.read_exact(&mut bytes).map_err(disk())?;
        Ok::<_, Halt>(bytes)
    };
    let mut batch = MetaBatch::default();
    while left > 0 {
        let key = next(&mut left)?;
        batch.put(key, next(&mut left)?);
        if batch.changes.len() == BATCH || left == 0 {
            store.write_meta(std::mem::take(&mut batch))?;
        }
    }
    Ok(())
}
