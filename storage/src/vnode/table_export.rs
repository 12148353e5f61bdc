//! Exports some tables as the files of a vnode that has no others, for BACKUP TABLE.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::Suid;
use model::write::Tables;
use siphasher::sip128::{Hasher128, SipHasher24};

use crate::Halt;
use crate::kv::{BlockStore, LinkedFile, LogTail, MetaBatch};
use crate::vnode::keys::{self, is_plain_bucket};
use crate::vnode::read::layers::VersionGaps;
use crate::vnode::read::segment::SeriesFilter;
use crate::vnode::runs::rewrite::{LiveRows, MergeInput};
use crate::vnode::runs::run::RunHeader;
use crate::vnode::runs::run_writer::RunWriter;
use crate::vnode::series::source::read_tables;
use crate::vnode::{ExportedRun, Inner, Vnode, export, meta};

const RUN_NUMBER: u32 = 1;
const TABLES_PER_BATCH: usize = 8192;

/// A snapshot of some tables. It writes one run at a time, so it needs the disk space of only one bucket.
pub struct TableExport {
    /// The file with the tables and their tags.
    pub meta: PathBuf,
    buckets: BTreeMap<i32, MergeInput>,
    scratch: Arc<dyn BlockStore>,
    vnode: Arc<Vnode>,
}

impl Vnode {
    /// Takes a snapshot of some tables of each relation, and writes their metadata into the empty `dir`. Blocks.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    pub fn export_tables(self: Arc<Self>, dir: &Path, selection: &BTreeMap<Suid, Tables>) -> Result<TableExport, Halt> {
        self.flush()?;
        let mut batch = MetaBatch::default();
        let mut lists = Vec::new();
        let mut buckets = BTreeMap::new();
        let inner = self.inner.read();
        meta::put_counters(&mut batch, &inner.state);
        for (suid, tables) in selection {
            let list = inner.state.relation(*suid);
            let find = |name: &String| inner.state.by_name(name).filter(|id| id.suid == *suid).map(|id| id.sid);
            let sids: Arc<[u32]> = match tables {
                Tables::All => list.sids(),
                Tables::Named(names) => names.iter().filter_map(find).collect::<BTreeSet<_>>().into_iter().collect(),
            };
            meta::put_or_delete(&mut batch, b'P', &suid.0.to_be_bytes(), inner.state.row_ids.get(suid));
            if let Some(chunks) = inner.state.chunks.get(suid) {
                meta::put_chunks(&mut batch, *suid, Some(chunks), inner.state.chunk_buckets);
            }
            self.select_buckets(&inner, *suid, &sids, &mut buckets);
            lists.push((list, sids));
        }
        drop(inner);
        let scratch = self.env.open_store(&dir.join("store"), LogTail::Intact)?;
        scratch.write_meta(batch)?;
        for (list, sids) in lists {
            for sids in sids.chunks(TABLES_PER_BATCH) {
                let mut batch = MetaBatch::default();
                for table in read_tables(sids.iter().filter_map(|sid| list.get(*sid)))? {
                    meta::put_or_delete(&mut batch, b'S', &table.sid.to_be_bytes(), Some(&table));
                }
                scratch.write_meta(batch)?;
            }
        }
        let meta = dir.join("meta");
        export::write_meta(&*scratch, &meta, || ())?;
        Ok(TableExport { meta, buckets, scratch, vnode: self })
    }

    /// Adds some tables of a relation to the input of every bucket in which it has rows.
    fn select_buckets(&self, inner: &Inner, suid: Suid, sids: &Arc<[u32]>, inputs: &mut BTreeMap<i32, MergeInput>) {
        let chunks = inner.unflushed_chunks(suid);
        let map = inner.state.bucket_map(suid, self.options.duration_ticks);
        let mut buckets = map.list(&chunks);
        for run in inner.run_index(suid).iter() {
            buckets.extend(map.find(run.header.key_range.min).map(|(_, keys)| (run.bucket, keys)));
        }
        let rows = LiveRows {
            series: SeriesFilter::Set(Arc::clone(sids)),
            tombstones: inner.state.tombstones.get(suid).into_iter().cloned().collect(),
            chunks,
        };
        for (bucket, range) in buckets {
            let input = inputs.entry(bucket).or_insert_with(|| MergeInput {
                runs: inner.bucket_runs(bucket).cloned().collect(),
                range,
                relations: BTreeMap::new(),
            });
            input.relations.insert(suid, rows.clone());
        }
    }
}

impl TableExport {
    /// Writes the run of the next bucket. Its origin is a digest of its content, so unchanged rows need no upload.
    /// Blocks.
    ///
    /// # Errors
    ///
    /// If the disk or cold storage fails.
    pub fn next_run(&mut self) -> Result<Option<ExportedRun>, Halt> {
        while let Some((bucket, input)) = self.buckets.pop_first() {
            let header = RunHeader::new(None, 0, 0, Vec::new());
            let gaps = VersionGaps::above(u64::MAX);
            let mut writer = RunWriter::new(&*self.scratch, (bucket, RUN_NUMBER), &self.vnode.options, header, gaps);
            self.vnode.transfer_rows(&input, &mut writer)?;
            let Some((file, header)) = writer.finish()? else { continue };
            self.scratch.ingest(&[file])?;
            let from = keys::run_prefix(bucket, RUN_NUMBER);
            let to = keys::run_end(bucket, RUN_NUMBER);
            let mut digest = SipHasher24::new();
            self.scratch.visit(&from, &to, &mut |key, value| {
                (key, value).hash(&mut digest);
                Ok(true)
            })?;
            let linked = self.scratch.link_files(&self.meta.with_file_name(""), &|key| key.starts_with(&from))?.pop();
            self.scratch.remove(&from, &to)?;
            let origin = Some(format!("{:032x}", digest.finish128().as_u128()));
            let file = LinkedFile { origin, ..linked.ok_or_else(|| Halt::corrupt("an exported run has no file"))? };
            return Ok(Some(ExportedRun {
                file,
                rows: header.rows,
                times: (!is_plain_bucket(bucket)).then_some(header.key_range),
            }));
        }
        Ok(None)
    }
}
