//! Remembers the cold pages that this dnode has found damaged. A listing shows only those that are missing.

use std::collections::{BTreeMap, BTreeSet};

use archive::Archive;
use model::Error;
use model::cold::{ColdRunId, PageRange};
use parking_lot::Mutex;

/// One unreadable range of each damaged run, by the URL of its store.
#[derive(Default)]
pub(crate) struct DamagedPages(Mutex<BTreeMap<(String, ColdRunId), (PageRange, String)>>);

impl DamagedPages {
    /// Records the result of a read.
    pub(crate) fn record(&self, url: &str, range: PageRange, error: Option<&Error>) {
        let mut damaged = self.0.lock();
        match error {
            Some(error) if archive::is_unreadable_object(error) => {
                _ = damaged.insert((url.to_owned(), range.run), (range, error.to_string()))
            }
            Some(_) => {}
            None => damaged.retain(|(store, _), (known, _)| store != url || *known != range),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Returns the error of a run that is known to be damaged.
    pub(crate) fn find_error(&self, url: &str, run: ColdRunId) -> Option<String> {
        self.0.lock().get(&(url.to_owned(), run)).map(|(_, message)| message.clone())
    }

    /// Reads the damaged pages of a store again, and returns the runs that were not repaired.
    pub(crate) async fn recheck(&self, archive: &Archive) -> BTreeSet<ColdRunId> {
        let list = || {
            Vec::from_iter(
                self.0.lock().iter().filter(|((url, _), _)| url == archive.url()).map(|(_, (range, _))| *range),
            )
        };
        for range in list() {
            self.record(archive.url(), range, archive.read_pages(range).await.err().as_ref());
        }
        list().iter().map(|range| range.run).collect()
    }
}
