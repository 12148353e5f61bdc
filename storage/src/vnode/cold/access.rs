//! One scan's use of cold storage: its cancellation, its share of the cache, and its prefetching.
//!
//! Nothing is fetched until a page is missing. Then the pages that the scan will probably need next are fetched with
//! it: those of the same sections and series, in this run and in the following ones. So a query that block headers or
//! recent rows can answer fetches no more than that.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use model::cold::{ColdRunId, PageRange};
use model::{Suid, TimeRange, error};
use parking_lot::Mutex;

use super::page::{HEADERS, Page, PageKey};
use super::{ColdCache, ColdReader};
use crate::vnode::keys::BlockId;
use crate::vnode::read::segment::SeriesFilter;
use crate::vnode::runs::run::Run;

/// The most runs from which pages are fetched at once.
const PREFETCH_RUNS: usize = 48;
/// The first fetch is limited to this size, and each later one to this plus all that was fetched before.
const FIRST_PREFETCH_BYTES: u64 = 8 << 20;
const PREFETCH_BYTES_MAX: u64 = 64 << 20;

thread_local! {
    static CURRENT: RefCell<Option<Arc<ColdAccess>>> = const { RefCell::new(None) };
}

/// The state that the reads of one scan or transfer share. They find it through [`ColdAccess::run`].
#[derive(Default)]
pub struct ColdAccess {
    pub(super) cancelled: AtomicBool,
    is_offline: AtomicBool,
    /// Whether the pages will not be needed again, as in a rewrite.
    pub(super) bypasses_disk: AtomicBool,
    requests: AtomicU64,
    fetched_bytes: AtomicU64,
    evicted_bytes: AtomicU64,
    forecast: Mutex<Forecast>,
}

/// The rows that a scan is going to read.
#[derive(Default)]
struct Forecast {
    /// The next cold runs, in the order of the scan.
    runs: Vec<Weak<Run>>,
    rows: Option<(Suid, SeriesFilter, TimeRange)>,
    /// Whether the scan may end early. It then looks into further runs only once it has left its first.
    is_ordered: bool,
    first_run: Option<ColdRunId>,
    /// The sections of chunks in which it has missed a page.
    sections: BTreeSet<u16>,
}

impl ColdAccess {
    /// Runs `work`, whose reads and writes of cold storage belong to this access.
    pub fn run<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        struct Restore(Option<Arc<ColdAccess>>);
        impl Drop for Restore {
            fn drop(&mut self) {
                CURRENT.set(self.0.take());
            }
        }
        let _restore = Restore(CURRENT.replace(Some(Arc::clone(self))));
        work()
    }

    /// Like [`Self::run`], but reading a page that is not cached fails at once.
    pub fn run_offline<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        self.is_offline.store(true, Ordering::Relaxed);
        let result = self.run(work);
        self.is_offline.store(false, Ordering::Relaxed);
        result
    }

    /// Ends the running requests, and makes later ones fail with 57014. Cached pages stay readable.
    pub fn cancel(&self) {
        self.cancelled.store(true, Ordering::Release);
    }

    /// Returns the number of read requests so far.
    #[must_use]
    pub fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    pub(super) fn current() -> Arc<Self> {
        CURRENT.with_borrow(Clone::clone).unwrap_or_default()
    }

    pub(super) fn check_not_cancelled(&self) -> model::Result<()> {
        match self.cancelled.load(Ordering::Acquire) {
            true => Err(error!(QueryCanceled, "the access to cold storage was canceled")),
            false => Ok(()),
        }
    }

    /// Announces that this thread is about to read some rows of `runs`, in that order.
    pub(crate) fn expect<'a>(
        runs: impl Iterator<Item = &'a Arc<Run>>,
        rows: (Suid, SeriesFilter, TimeRange),
        is_ordered: bool,
    ) {
        let access = Self::current();
        let mut forecast = access.forecast.lock();
        forecast.runs = runs.filter(|run| run.cold().is_some()).map(Arc::downgrade).collect();
        (forecast.rows, forecast.is_ordered) = (Some(rows), is_ordered);
    }

    /// Fetches the `missing` page, which holds `key`, and prefetches others.
    pub(super) fn fetch(
        &self,
        cache: &ColdCache,
        reader: &ColdReader,
        missing: PageRange,
        key: PageKey,
    ) -> model::Result<Page> {
        self.check_not_cancelled()?;
        if self.is_offline.load(Ordering::Relaxed) {
            return Err(error!(IoError, "the page is not cached"));
        }
        let budget = (FIRST_PREFETCH_BYTES + self.fetched_bytes.load(Ordering::Relaxed)).min(PREFETCH_BYTES_MAX);
        let mut pages = self.forecast.lock().choose_pages(cache, reader, key, budget.min(cache.prefetch_bytes_max()));
        pages.insert(missing);
        let wanted = Vec::from_iter(pages);
        let is_adjacent =
            |a: &PageRange, b: &PageRange| (a.run, a.object, a.offset + a.length) == (b.run, b.object, b.offset);
        let join = |pages: &[PageRange]| PageRange { length: pages.iter().map(|page| page.length).sum(), ..pages[0] };
        let requests: Vec<PageRange> = wanted.chunk_by(is_adjacent).map(join).collect();
        self.count_requests(&requests);
        fail::fail_point!("cold.fetch");
        cache.fetching.fetch_add(1, Ordering::Relaxed);
        let responses = cache.options.store.read(&reader.run.location.url, requests, &self.cancelled);
        cache.fetching.fetch_sub(1, Ordering::Relaxed);

        let mut found =
            Err(error!(DataCorrupted, "object {} of cold run {} has an invalid page", missing.object, missing.run));
        for (ranges, response) in wanted.chunk_by(is_adjacent).zip(responses) {
            // The failure of a prefetch is reported if the scan gets that far.
            if let (Err(error), true) = (&response, ranges.contains(&missing)) {
                found = Err(error.clone());
            }
            for (range, page) in ranges
                .iter()
                .zip(response.unwrap_or_default())
                .filter_map(|(range, bytes)| Some((*range, Page::parse(bytes)?)))
            {
                self.keep_page(cache, range, &page, key.section >= HEADERS);
                if range == missing {
                    found = Ok(page);
                }
            }
        }
        found
    }

    fn count_requests(&self, requests: &[PageRange]) {
        let bytes = requests.iter().map(|range| u64::from(range.length)).sum();
        self.requests.fetch_add(requests.len() as u64, Ordering::Relaxed);
        self.fetched_bytes.fetch_add(bytes, Ordering::Relaxed);
        metrics::counter!("marigraph_cold_read_requests_total").increment(requests.len() as u64);
        metrics::counter!("marigraph_cold_read_bytes_total").increment(bytes);
    }

    /// Caches a page. One scan may replace only a quarter of the files.
    fn keep_page(&self, cache: &ColdCache, range: PageRange, page: &Page, is_metadata: bool) {
        cache.keep_in_memory(range, page);
        if !self.bypasses_disk.load(Ordering::Relaxed)
            && self.evicted_bytes.load(Ordering::Relaxed) < cache.options.disk_bytes / 4
        {
            self.evicted_bytes.fetch_add(cache.keep_on_disk(range, page, is_metadata), Ordering::Relaxed);
        }
    }
}

impl Forecast {
    /// Returns uncached pages of up to `budget` bytes that follow the `missed` key of `reader`, and are of its kind.
    fn choose_pages(
        &mut self,
        cache: &ColdCache,
        reader: &ColdReader,
        missed: PageKey,
        mut budget: u64,
    ) -> BTreeSet<PageRange> {
        let id = reader.run.objects.id;
        let run_count = if *self.first_run.get_or_insert(id) == id && self.is_ordered { 1 } else { PREFETCH_RUNS };
        self.sections.extend((missed.section < HEADERS).then_some(missed.section));
        let sections = if missed.section < HEADERS { self.sections.clone() } else { BTreeSet::from([missed.section]) };
        let runs = self.runs.iter().filter_map(Weak::upgrade);
        let mut chosen = BTreeSet::new();
        for run in runs.skip_while(|run| run.cold().is_none_or(|other| other.run.objects.id != id)).take(run_count) {
            let Some(other) = run.cold().filter(|other| other.run.location == reader.run.location) else { continue };
            let from = if other.run.objects.id == id { missed.block } else { BlockId::MIN };
            let mut pages = Vec::from_iter((missed == PageKey::SERIES).then(|| other.index_range()));
            if pages.is_empty()
                && let Some(index) = cache.find(other.index_range())
            {
                let slots = sections
                    .iter()
                    .flat_map(|section| self.find_slots(&run, &index, PageKey { section: *section, block: from }));
                pages.extend(slots.map(|at| index.range(at, other.run.objects.id)));
                pages.sort_unstable();
            }
            for page in pages.into_iter().filter(|page| !cache.contains(*page)) {
                let Some(left) = budget.checked_sub(page.length.into()) else { return chosen };
                budget = left;
                chosen.insert(page);
            }
        }
        chosen
    }

    /// Returns the slots of a run's index, from `first` on, whose pages may hold rows of the scan.
    fn find_slots(&self, run: &Run, index: &Page, first: PageKey) -> Vec<usize> {
        const SLOTS_MAX: usize = 1024;
        let Some((suid, series, range)) = &self.rows else { return Vec::new() };
        let (Some(suid), (least, greatest)) = (run.stored_suid(*suid), series.bounds()) else { return Vec::new() };
        let mut low = first.block.max(BlockId { suid, sid: least, key: range.min, part: 0 });
        let end = BlockId { suid, sid: greatest, key: range.max, part: u32::MAX };
        let mut slots = Vec::new();
        for at in index.seek(PageKey { block: low, ..first }) {
            if low > end || slots.len() == SLOTS_MAX {
                break;
            }
            let high = index.key(at).block.min(end);
            if series.overlaps(low.sid, high.sid)
                && (low.sid < high.sid || range.overlaps(TimeRange { min: low.key, max: high.key }))
            {
                slots.push(at);
            }
            low = index.key(at).block;
        }
        slots
    }
}
