//! Packs the keys and values of a run into pages, and uploads them object by object.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use model::cold::{ColdRunId, PageRange};

use super::ColdStore;
use super::page::{PageBuilder, PageKey};
use crate::Halt;
use crate::kv::{FileWriter, FinishedFile};

const PAGE_BYTES: usize = if cfg!(test) { 300 } else { 256 << 10 };
const OBJECT_BYTES: usize = if cfg!(test) { 1500 } else { 8 << 20 };

/// Writes one cold run.
pub(super) struct ColdWriter<'a> {
    store: &'a dyn ColdStore,
    url: &'a str,
    id: ColdRunId,
    cancelled: &'a AtomicBool,
    /// The unfinished page of each section, with its last key.
    open: BTreeMap<u16, (PageKey, PageBuilder)>,
    /// The pages for the next object. Sorting by the last key makes those of a section adjacent.
    finished: BTreeMap<PageKey, Bytes>,
    index: BTreeMap<PageKey, PageRange>,
    series: Vec<u8>,
    /// The sizes of the uploaded objects.
    pub(super) sizes: Vec<u32>,
}

impl<'a> ColdWriter<'a> {
    pub(super) fn new(store: &'a dyn ColdStore, url: &'a str, id: ColdRunId, cancelled: &'a AtomicBool) -> Self {
        let (open, finished, index) = Default::default();
        Self { store, url, id, cancelled, open, finished, index, series: Vec::new(), sizes: Vec::new() }
    }

    fn finish_page(&mut self, section: u16) -> Result<(), Halt> {
        let Some((last, page)) = self.open.remove(&section) else { return Ok(()) };
        if !self.finished.is_empty()
            && self.finished.values().map(Bytes::len).sum::<usize>() + page.bytes() > OBJECT_BYTES
        {
            self.upload_finished()?;
        }
        self.finished.insert(last, page.finish());
        Ok(())
    }

    fn upload_finished(&mut self) -> Result<(), Halt> {
        let (keys, pages): (Vec<_>, _) = std::mem::take(&mut self.finished).into_iter().unzip();
        let ranges = self.upload(pages)?;
        self.index.extend(keys.into_iter().zip(ranges));
        Ok(())
    }

    fn upload(&mut self, pages: Vec<Bytes>) -> Result<Vec<PageRange>, Halt> {
        let object = (self.id, self.sizes.len() as u32);
        let ranges = self.store.write(self.url, object, pages, self.cancelled).map_err(Halt::Cold)?;
        let bytes = ranges.iter().map(|range| range.length).sum();
        metrics::counter!("marigraph_cold_uploaded_bytes_total").increment(u64::from(bytes));
        self.sizes.push(bytes);
        Ok(ranges)
    }
}

impl FileWriter for &mut ColdWriter<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Halt> {
        match PageKey::from_data_key(key) {
            None => {}
            Some(PageKey::SERIES) => self.series = value.to_vec(),
            Some(key) => {
                let (last, page) = self.open.entry(key.section).or_insert((key, PageBuilder::default()));
                *last = key;
                page.push(key, value);
                if page.bytes() >= PAGE_BYTES {
                    self.finish_page(key.section)?;
                }
            }
        }
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<FinishedFile, Halt> {
        while let Some(section) = self.open.keys().next().copied() {
            self.finish_page(section)?;
        }
        self.upload_finished()?;
        let mut index = PageBuilder::default();
        self.index.iter().for_each(|(last, range)| index.push_range(*last, *range));
        index.push(PageKey::SERIES, &self.series);
        self.upload(vec![index.finish()])?;
        Ok(FinishedFile { name: self.id.to_string(), bytes: self.sizes.iter().copied().map(u64::from).sum() })
    }
}
