//! Finds and counts the tables of a vnode for callers outside this crate.

use model::{Name, Sid, Suid};

use super::SeriesId;
use crate::halt::Halt;
use crate::kv::cache_only;
use crate::vnode::{SeriesInfo, TableId, Vnode};

/// The number of cached records that a quick lookup may read.
const QUICK_READS_MAX: usize = 256;

impl Vnode {
    /// Returns the description of the table with each name, or `None` for a name that does not exist.
    ///
    /// # Errors
    ///
    /// If the disk fails or a page is damaged.
    pub fn lookup(&self, names: &[String]) -> Result<Vec<Option<SeriesInfo>>, Halt> {
        let tables = self.inner.read().state.series.read_named(names.iter().map(String::as_str))?;
        let mut tables = tables.into_iter().peekable();
        Ok(names.iter().map(|name| tables.next_if(|table| *table.name == **name).map(|table| table.info())).collect())
    }

    /// Returns the result of [`Vnode::lookup`] if that needs no read from disk.
    #[must_use]
    pub fn try_quick_lookup(&self, names: &[String]) -> Option<Vec<Option<SeriesInfo>>> {
        cache_only::run(QUICK_READS_MAX, || self.lookup(names).ok())
    }

    /// Returns the ids of the table with each name, or `None` for a name that does not exist. It never reads the disk.
    #[must_use]
    pub fn find_ids(&self, names: &[Name]) -> Vec<Option<TableId>> {
        let convert = |id: &SeriesId| TableId { suid: id.suid, uid: id.uid, sid: Sid(id.sid) };
        let mut found = Vec::with_capacity(names.len());
        self.inner.read().state.series.index.find_all(names, |id| found.push(id.map(convert)));
        found
    }

    /// Returns the number of tables in this vnode.
    #[must_use]
    pub fn table_count(&self) -> u64 {
        self.inner.read().state.table_count() as u64
    }

    /// Returns the number of tables in the relations that `is_counted` selects.
    pub fn count_tables(&self, is_counted: impl Fn(Suid) -> bool) -> u64 {
        let series = &self.inner.read().state.series;
        series.count_tables().filter(|(suid, _)| is_counted(*suid)).map(|(_, tables)| tables as u64).sum()
    }

    /// Returns the number of sids that have been used. They are never reused, and splits inherit them.
    #[must_use]
    pub fn used_sids(&self) -> u32 {
        self.inner.read().state.next_sid
    }

    /// Returns the relations that have tables in this vnode, in ascending order.
    #[must_use]
    pub fn relations(&self) -> Vec<Suid> {
        self.inner.read().state.relations()
    }
}
