//! The objects of cold runs. An object is a sequence of pages, each of which can be read alone:
//!
//! ```text
//! page = length of the envelope u32 | envelope, with the object's name and the page's offset as associated data
//! ```

mod roots;

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use model::cold::{ColdLocation, ColdObjects, ColdRunId, PageRange};
use model::{Result, error};

pub use roots::RootRecord;

use crate::{Archive, Throttle, run_blocking};

const RUNS: &str = "cold/run";

fn object_name(run: ColdRunId, object: u32) -> String {
    format!("{RUNS}/{run}/{object}")
}

fn page_name(range: PageRange) -> String {
    format!("{} at byte {}", object_name(range.run, range.object), range.offset)
}

/// The names and sizes of the objects of each cold run in a store.
#[derive(Default)]
pub struct ColdListing(BTreeMap<ColdRunId, BTreeMap<String, u64>>);

impl ColdListing {
    fn new(objects: Vec<(String, u64)>) -> Self {
        let mut listing = Self::default();
        for (name, bytes) in objects {
            let mut numbers = name.split('/').skip(2).map(|part| u64::from_str_radix(part, 16));
            if let (Some(Ok(root)), Some(Ok(number))) = (numbers.next(), numbers.next()) {
                listing.0.entry(ColdRunId { root, number }).or_default().insert(name, bytes);
            }
        }
        listing
    }

    /// Returns the roots under which the runs were written.
    #[must_use]
    pub fn list_roots(&self) -> std::collections::BTreeSet<u64> {
        self.0.keys().map(|run| run.root).collect()
    }

    fn contains(&self, object: PageRange) -> bool {
        self.0.get(&object.run).and_then(|sizes| sizes.get(&object_name(object.run, object.object)))
            == Some(&object.length.into())
    }
}

impl Archive {
    /// Returns how new cold runs are stored here.
    #[must_use]
    pub fn cold_location(&self) -> ColdLocation {
        ColdLocation { url: self.url.clone(), is_encrypted: self.is_encrypted() }
    }

    /// Lists the objects of all cold runs.
    pub async fn list_cold_runs(&self) -> Result<ColdListing> {
        self.list(RUNS, "").await.map(ColdListing::new)
    }

    /// Lists the objects of cold runs that can be read without thawing them.
    pub async fn list_readable_cold_runs(&self) -> Result<ColdListing> {
        let objects = self.objects.list_readable(RUNS).await.map_err(self.store_error("list objects in"))?;
        if objects.is_empty() {
            self.check_present().await?;
        }
        Ok(ColdListing::new(objects))
    }

    /// Checks that a listing has all objects of a run.
    ///
    /// # Errors
    ///
    /// XX001 with the first that is missing or has another size.
    pub fn check_listed(&self, listing: &ColdListing, run: &ColdObjects) -> Result<()> {
        let missing = run.ranges().find(|object| !listing.contains(*object));
        missing.map_or(Ok(()), |object| {
            Err(self.corruption_error(&object_name(run.id, object.object), "is missing or truncated"))
        })
    }

    /// Stores pages as one object, and returns their ranges. It reads the object back, because it will be the only
    /// copy.
    pub async fn put_pages(&self, (run, object): (ColdRunId, u32), pages: Vec<Bytes>) -> Result<Vec<PageRange>> {
        let archive = self.clone();
        let name = object_name(run, object);
        let (content, ranges) = run_blocking(move || {
            let mut content = Vec::new();
            let mut ranges = Vec::new();
            for page in pages {
                let start = PageRange { run, object, offset: content.len() as u32, length: 0 };
                let sealed = archive.seal(&page_name(start), &page);
                content.extend((sealed.len() as u32).to_le_bytes());
                content.extend_from_slice(&sealed);
                ranges.push(PageRange { length: content.len() as u32 - start.offset, ..start });
            }
            Ok((Bytes::from(content), ranges))
        })
        .await?;
        self.objects.put(&name, content.clone()).await.map_err(self.store_error("write to"))?;
        match self.get(&name).await? == Some(content) {
            true => Ok(ranges),
            false => Err(error!(IoError, "{}/{name} differs from what was just written to it", self.url)),
        }
    }

    /// Reads adjacent pages with one request.
    pub async fn read_pages(&self, range: PageRange) -> Result<Vec<Bytes>> {
        let archive = self.clone();
        let stored = self.read_range(range).await?;
        run_blocking(move || archive.unseal_pages(range, stored)).await
    }

    async fn read_range(&self, range: PageRange) -> Result<Bytes> {
        let name = object_name(range.run, range.object);
        let start = u64::from(range.offset);
        let found = self.objects.get_range(&name, start..start + u64::from(range.length)).await;
        match self.check_found(&name, found).await? {
            None => Err(self.corruption_error(&name, "is missing")),
            Some(stored) if stored.len() != range.length as usize => Err(self.corruption_error(&name, "is truncated")),
            Some(stored) => Ok(stored),
        }
    }

    fn unseal_pages(&self, mut range: PageRange, mut stored: Bytes) -> Result<Vec<Bytes>> {
        let mut pages = Vec::new();
        while !stored.is_empty() {
            let length = stored.try_get_u32_le().ok().filter(|length| *length as usize <= stored.len());
            let length = length.ok_or_else(|| self.corruption_error(&page_name(range), "is damaged"))?;
            // A copy, so that a cached page does not keep the whole response in memory.
            pages.push(self.unseal(&page_name(range), Bytes::copy_from_slice(&stored.split_to(length as usize)))?);
            range.offset += 4 + length;
        }
        Ok(pages)
    }

    /// Verifies and copies the objects of a run in `source` that `known` lacks. Returns their size.
    pub async fn copy_cold_run(
        &self,
        source: &Self,
        run: &ColdObjects,
        known: &ColdListing,
        throttle: &Throttle,
    ) -> Result<u64> {
        let missing: Vec<PageRange> = run.ranges().filter(|object| !known.contains(*object)).collect();
        for &object in &missing {
            let _slot = throttle.admit(object.length.into()).await;
            let (source, stored) = (source.clone(), source.read_range(object).await?);
            let stored = run_blocking(move || source.unseal_pages(object, stored.clone()).map(|_| stored)).await?;
            self.write_checked(self.objects.put(&object_name(run.id, object.object), stored)).await?;
        }
        Ok(missing.iter().map(|object| u64::from(object.length)).sum())
    }

    /// Checks that a run's objects exist. With `read`, also verifies every page.
    pub async fn verify_cold_run(&self, listing: &ColdListing, run: &ColdObjects, read: bool) -> Result<()> {
        // The attempt to read tells a frozen object from a missing one.
        if let Some(unlisted) = run.ranges().find(|object| !listing.contains(*object)) {
            self.read_range(unlisted).await?;
        }
        self.check_listed(listing, run)?;
        for object in if read { run.ranges().collect() } else { Vec::new() } {
            self.read_pages(object).await?;
        }
        Ok(())
    }
}
