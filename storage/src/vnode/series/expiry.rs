//! Finds the tables that retention drops: those whose TTL has ended, and old ones without rows.

use std::collections::BTreeMap;

use model::Suid;

use super::Series;
use super::list::{PART_MAX, find_sid};
use super::source::read_tables;
use crate::halt::Halt;
use crate::vnode::Vnode;
use crate::vnode::read::view::View;

/// Says which tables have expired.
#[derive(Clone, Debug, Default)]
pub struct TableExpiry {
    /// The time with which TTLs are compared.
    pub now_ms: i64,
    /// The relations whose tables are dropped if they have no rows and were created before the given time.
    pub empty_before_ms: BTreeMap<Suid, i64>,
}

impl TableExpiry {
    /// A search ends once it has found this many tables.
    pub const TABLES_MAX: usize = 1 << 17;

    fn has_ended(&self, expiry_ms: Option<i64>) -> bool {
        expiry_ms.is_some_and(|expiry_ms| expiry_ms <= self.now_ms)
    }

    fn applies_to(&self, table: &Series, empty: &[u32]) -> bool {
        self.has_ended(table.expiry_ms())
            || (find_sid(empty, table.sid).is_some() && Some(&table.created_ms) < self.empty_before_ms.get(&table.suid))
    }

    /// Returns those of the ascending `sids` that have no stored row, if the relation's empty tables expire.
    fn find_empty(&self, view: &View, sids: impl FnOnce() -> Vec<u32>) -> Result<Vec<u32>, Halt> {
        if !self.empty_before_ms.contains_key(&view.suid) {
            return Ok(Vec::new());
        }
        let mut sids = sids();
        for run in view.runs.iter() {
            if !sids.is_empty() {
                let stored = run.read_series()?;
                sids.retain(|sid| !stored.contains_any(&[*sid]));
            }
        }
        let mut has_rows = vec![false; sids.len()];
        for index in view.chunks.iter().flat_map(|chunk| chunk.sids.iter()).filter_map(|sid| find_sid(&sids, *sid)) {
            has_rows[index] = true;
        }
        Ok(sids.into_iter().zip(has_rows).filter(|(_, has_rows)| !has_rows).map(|(sid, _)| sid).collect())
    }
}

impl Vnode {
    /// Returns the names of expired tables. It reads only the pages that may have one.
    ///
    /// # Errors
    ///
    /// If the disk fails or is damaged.
    pub fn find_expired_tables(&self, expiry: &TableExpiry) -> Result<Vec<String>, Halt> {
        let mut names = Vec::new();
        for suid in self.relations() {
            let view = self.view(suid);
            let empty = expiry.find_empty(&view, || view.list.sids().to_vec())?;
            let mut candidates = empty.clone();
            for part in view.list.parts() {
                if part.page.as_ref().is_some_and(|page| expiry.has_ended(page.info.expiry_ms)) {
                    candidates.extend(part.sids());
                }
                let ended = part.resident.iter().filter(|(_, table)| expiry.has_ended(table.expiry_ms()));
                candidates.extend(ended.map(|(sid, _)| sid));
            }
            candidates.sort_unstable();
            candidates.dedup();
            for sids in candidates.chunks(PART_MAX) {
                let tables = read_tables(sids.iter().filter_map(|sid| view.list.get(*sid)))?;
                names.extend(
                    tables.iter().filter(|table| expiry.applies_to(table, &empty)).map(|table| table.name.to_string()),
                );
                if names.len() >= TableExpiry::TABLES_MAX {
                    return Ok(names);
                }
            }
        }
        Ok(names)
    }

    /// Returns those of the named tables that are expired now, each with its relation.
    ///
    /// # Errors
    ///
    /// If the disk fails or is damaged.
    pub fn confirm_expired_tables(&self, expiry: &TableExpiry, names: &[String]) -> Result<Vec<(Suid, String)>, Halt> {
        let mut tables = self.inner.read().state.series.read_named(names.iter().map(String::as_str))?;
        tables.sort_by_key(|table| (table.suid, table.sid));
        let mut expired = Vec::new();
        for tables in tables.chunk_by(|a, b| a.suid == b.suid) {
            let empty =
                expiry.find_empty(&self.view(tables[0].suid), || tables.iter().map(|table| table.sid).collect())?;
            let tables = tables.iter().filter(|table| expiry.applies_to(table, &empty));
            expired.extend(tables.map(|table| (table.suid, table.name.to_string())));
        }
        Ok(expired)
    }
}
