//! Reads the keys and values of one cold run.

use std::sync::{Arc, OnceLock};

use arrow::temporal_conversions::timestamp_s_to_datetime;
use model::cold::{ColdRun, PageRange};
use model::{Error, Precision, SqlState, Suid, error};

use super::page::{HEADERS, Page, PageKey};
use super::{ColdAccess, ColdCache};
use crate::Halt;
use crate::kv::{StoredValue, Visit, cache_only};
use crate::vnode::keys;
use crate::vnode::runs::run::RunHeader;

/// The storage of a cold run, which answers the same keys as a local one.
pub(crate) struct ColdReader {
    pub(crate) run: Arc<ColdRun>,
    pub(super) precision: Precision,
    pub(super) cache: Arc<OnceLock<ColdCache>>,
}

impl ColdReader {
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<StoredValue<'_>>, Halt> {
        let Some(key) = PageKey::from_data_key(key) else { return Ok(None) };
        let mut page = self.load_index()?;
        if key != PageKey::SERIES {
            let Some(at) = page.seek(key).next() else { return Ok(None) };
            page = self.load(page.range(at, self.run.objects.id), key)?;
        }
        Ok(page.get(key).map(StoredValue::Cold))
    }

    /// Visits the block headers whose keys are in `from..to`.
    pub(crate) fn visit_headers(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Halt> {
        let first =
            PageKey::from_data_key(from).filter(|key| key.section == HEADERS).expect("chunks are read one by one");
        let index = self.load_index()?;
        for slot in index.seek(first) {
            let page = self.load(index.range(slot, self.run.objects.id), index.key(slot))?;
            for at in page.seek(first) {
                let key = keys::header_key(self.run.bucket, 0, page.key(at).block);
                if *key >= *to || !visit(&key, &page.value(at))? {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    pub(super) fn index_range(&self) -> PageRange {
        self.run.objects.ranges().next_back().expect("a run has an index")
    }

    fn load_index(&self) -> Result<Page, Halt> {
        self.load(self.index_range(), PageKey::SERIES)
    }

    /// Returns the page in `range`, which holds `key`.
    fn load(&self, range: PageRange, key: PageKey) -> Result<Page, Halt> {
        let cache = require_cache(&self.cache)?;
        cache_only::count_read()?;
        if let Some(page) = cache.find_in_memory(range) {
            return Ok(page);
        }
        cache_only::check_may_block()?;
        let fetch = || ColdAccess::current().fetch(cache, self, range, key);
        cache.find(range).map_or_else(fetch, Ok).map_err(|error| Halt::Cold(self.explain_failure(cache, error)))
    }

    /// Adds to the error of a read which rows are affected.
    fn explain_failure(&self, cache: &ColdCache, error: Error) -> Error {
        let times = self.run.objects.times;
        if !times.is_empty() {
            let ticks = self.precision.ticks_per_second();
            let format = |tick: i64| timestamp_s_to_datetime(tick.div_euclid(ticks)).unwrap_or_default();
            let min = format(times.min);
            let max = format(times.max);
            return error.with_detail(format!("The rows from {min} to {max} UTC are in cold storage."));
        }

        // The keys of a hypertable are row ids, so its times are in the bounds.
        let bounds = RunHeader::decode(&self.run.header, "a cold run").map(|header| header.bounds).unwrap_or_default();
        let tables: Vec<(Suid, Suid)> = match &self.run.stored_suids {
            Some(stored) => stored.iter().map(|(current, stored)| (*current, *stored)).collect(),
            None => bounds.keys().map(|suid| (*suid, *suid)).collect(),
        };
        let describe = |(current, stored): (Suid, Suid)| {
            let bounds = bounds.get(&stored)?;
            cache.options.store.describe_rows(current, &|column| bounds.values(column))
        };
        let rows: Vec<String> = tables.into_iter().filter_map(describe).collect();
        let error = error.with_detail(match rows.is_empty() {
            true => "The statement needs a chunk that is in cold storage.".to_owned(),
            false => format!("The rows of {} are in cold storage.", rows.join(", and of ")),
        });
        match error.state() {
            SqlState::DataCorrupted => error.with_hint("Put the object back, or give up its chunk with drop_chunks"),
            _ => error,
        }
    }
}

pub(super) fn require_cache(cache: &OnceLock<ColdCache>) -> Result<&ColdCache, Halt> {
    cache.get().ok_or_else(|| Halt::Cold(error!(IoError, "this process has no access to cold storage")))
}
