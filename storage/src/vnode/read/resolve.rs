//! Finds out which stored rows a delete or update affects. The leader does this before it writes the change to the log.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use model::chunk::chunk_of;
use model::scan::Order;
use model::schema::Relation;
use model::write::Tables;
use model::{Name, Sid, Suid, TimeRange};

use crate::halt::Halt;
use crate::vnode::read::merge::{MergedRows, SeriesMerge};
use crate::vnode::read::overlay::OverlayData;
use crate::vnode::read::scan::ScanInput;
use crate::vnode::read::segment::{ScanColumn, ScanSpec, SeriesFilter};
use crate::vnode::read::steps::ScanSteps;
use crate::vnode::read::versions::RowVersions;
use crate::vnode::read::view::View;
use crate::vnode::runs::index::RunIndex;
use crate::vnode::{BATCH_ROWS_MAX, Vnode};

/// A time range delete with its table names resolved to series ids, ready for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedRange {
    /// The affected series, or `None` for all series of the relation.
    pub sids: Option<Vec<Sid>>,
    /// The number of existing rows that the delete removes.
    pub counted: u64,
}

/// A delete of single rows with its table names resolved to series ids, ready for the log. Rows of tables that do not
/// exist are left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedKeys {
    /// The series id of each row.
    pub sids: Vec<Sid>,
    /// The key of each row.
    pub keys: Vec<i64>,
    /// The number of existing rows that the delete removes.
    pub counted: u64,
}

/// The series id and key that identify a row.
type RowKey = (u32, i64);

impl Vnode {
    /// Resolves the tables of a time range DELETE, and counts the rows that it would remove now. Names that are not
    /// tables of the relation are ignored.
    ///
    /// # Errors
    ///
    /// The same as for [`Vnode::scan`].
    pub fn resolve_range(&self, suid: Suid, tables: &Tables, range: TimeRange) -> Result<ResolvedRange, Halt> {
        let sids = match tables {
            Tables::All => None,
            Tables::Named(names) => Some(self.sids_of(suid, names)),
        };
        let filter = sids.as_ref().map(|sids| SeriesFilter::Set(Arc::from(sids.as_slice())));
        let view = self.view(suid);
        if self.assigns_row_ids(suid) && sids.as_ref().is_none_or(|sids| sids.len() == view.list.len()) {
            // Only a delete from all series frees whole runs. Retention has read the ids, and needs no count.
            let counted = if range == TimeRange::ALL { view.count_plain_rows()? } else { 0 };
            return Ok(ResolvedRange { sids: None, counted });
        }
        let series = filter.unwrap_or_else(|| view.all_series());
        let counted = match view.count_rows(series, range) {
            Err(halt) if sids.is_none() && is_lost_object(&halt) => view.count_with_lost_runs(range)?,
            counted => counted?,
        };
        Ok(ResolvedRange { sids: sids.map(|sids| sids.into_iter().map(Sid).collect()), counted })
    }

    /// Resolves the tables of a DELETE of single rows, and counts the rows that exist now. `ordinals[i]` is the table
    /// of `keys[i]`, as an index into `names`.
    ///
    /// # Errors
    ///
    /// The same as for [`Vnode::scan`].
    pub fn resolve_keys(
        &self,
        suid: Suid,
        names: &[Name],
        ordinals: &[u32],
        keys: &[i64],
    ) -> Result<ResolvedKeys, Halt> {
        let known = self.find_sids(suid, names);
        let sid_of = |row: usize| {
            let ordinal = ordinals.get(row).map_or(0, |ordinal| *ordinal as usize);
            known.get(ordinal).copied().flatten()
        };
        let mut rows: Vec<RowKey> =
            keys.iter().enumerate().filter_map(|(row, key)| Some((sid_of(row)?, *key))).collect();
        rows.sort_unstable();
        rows.dedup();
        let view = self.view(suid);
        let counted = match self.assigns_row_ids(suid) {
            true => RowVersions::find_without_cells(&view, &rows)?.list_rows().count(),
            false => view.find_rows(&rows)?.into_iter().filter(|found| *found).count(),
        } as u64;
        let (sids, keys) = rows.into_iter().map(|(sid, key)| (Sid(sid), key)).unzip();
        Ok(ResolvedKeys { sids, keys, counted })
    }

    /// Returns the sid of each name that is a table of the relation.
    #[must_use]
    pub fn find_sids(&self, suid: Suid, names: &[Name]) -> Vec<Option<u32>> {
        let inner = self.inner.read();
        let find = |name: &Name| inner.state.by_name(name).filter(|series| series.suid == suid);
        names.iter().map(|name| find(name).map(|series| series.sid)).collect()
    }

    /// Returns whether the vnode assigns the row ids of this relation, as it does for a plain table. Such ids are never
    /// reused.
    #[must_use]
    pub fn assigns_row_ids(&self, suid: Suid) -> bool {
        self.inner.read().state.row_ids.contains_key(&suid)
    }

    /// Returns the ids of the rows of a plain table that have no value in a NOT NULL column. No statement writes such a
    /// row: it is the remnant of an UPDATE that was applied after the row's DELETE. Cold chunks are not searched.
    ///
    /// # Errors
    ///
    /// The same as for [`Vnode::scan`].
    pub fn torn_rows(&self, relation: &Relation) -> Result<Vec<i64>, Halt> {
        let mut view = self.view(relation.suid);
        let cold = view.runs.iter().filter(|run| run.cold().is_some());
        let cold: BTreeSet<u32> = cold.map(|run| chunk_of(run.header.key_range.min)).collect();
        view.retain_runs(|run| !cold.contains(&chunk_of(run.header.key_range.min)));
        let mut lacking = Vec::new();
        let mut range = TimeRange::NONE;
        for column in relation.columns.iter().filter(|column| !column.nullable) {
            if let Some(keys) = view.null_key_range(column.id)? {
                range = range.hull(keys);
                lacking.push(ScanColumn::new(column.id, column.data_type, self.options.precision));
            }
        }
        let mut torn = Vec::new();
        if lacking.is_empty() {
            return Ok(torn);
        }
        view.for_each_batch(lacking, view.all_series(), range, |picks, columns| {
            let cells = columns.iter().enumerate().map(|(at, scan_column)| picks.column(at, scan_column).values);
            let nulls: Vec<_> = cells.filter_map(|cells| cells.logical_nulls()).collect();
            let is_torn = |row: usize| nulls.iter().any(|nulls| nulls.is_null(row));
            torn.extend(picks.keys().into_iter().enumerate().filter(|(row, _)| is_torn(*row)).map(|(_, key)| key));
        })?;
        torn.retain(|id| !cold.contains(&chunk_of(*id)));
        Ok(torn)
    }

    /// Returns the sids of the named tables of a relation in ascending order. Unknown names are ignored.
    fn sids_of(&self, suid: Suid, names: &[String]) -> Vec<u32> {
        let inner = self.inner.read();
        let find = |name: &String| inner.state.by_name(name).filter(|series| series.suid == suid);
        let sids: BTreeSet<u32> = names.iter().filter_map(find).map(|series| series.sid).collect();
        sids.into_iter().collect()
    }
}

fn is_lost_object(halt: &Halt) -> bool {
    matches!(halt, Halt::Cold(error) if error.state() == model::SqlState::DataCorrupted)
}

impl View {
    fn count_rows(&self, series: SeriesFilter, range: TimeRange) -> Result<u64, Halt> {
        let mut counted = 0;
        self.for_each_batch(Vec::new(), series, range, |picks, _| counted += picks.rows as u64)?;
        Ok(counted)
    }

    /// Counts all rows of a plain table, from the headers of runs where possible.
    fn count_plain_rows(mut self) -> Result<u64, Halt> {
        let all = ScanSpec {
            series: self.all_series(),
            tombstones: self.tombstones.clone(),
            ..ScanSpec::for_keys(TimeRange::ALL)
        };
        let whole = if matches!(all.series, SeriesFilter::All) { self.remove_whole_runs(&all, &[]) } else { 0 };
        Ok(whole + self.count_with_lost_runs(TimeRange::ALL)?)
    }

    /// Counts the rows in `range`. An unreadable cold run that lies within it counts with the rows that were written to
    /// it.
    fn count_with_lost_runs(mut self, range: TimeRange) -> Result<u64, Halt> {
        let mut readable = Vec::new();
        let mut lost_rows = 0;
        for run in self.runs.runs.clone() {
            self.runs = Arc::new(RunIndex::new(self.suid, [&run].into_iter()));
            let is_covered = run.cold().is_some() && range.intersect(run.header.key_range) == run.header.key_range;
            if is_covered
                && self.count_rows(self.all_series(), run.header.key_range).is_err_and(|halt| is_lost_object(&halt))
            {
                lost_rows += run.relation_size(self.suid).unwrap_or_default().0;
            } else {
                readable.push(run);
            }
        }
        self.runs = Arc::new(RunIndex::new(self.suid, readable.iter()));
        Ok(lost_rows + self.count_rows(self.all_series(), range)?)
    }

    /// Calls `see` with all rows of `series` in `range`, one batch at a time.
    fn for_each_batch(
        &self,
        columns: Vec<ScanColumn>,
        series: SeriesFilter,
        range: TimeRange,
        mut see: impl FnMut(&MergedRows, &[ScanColumn]),
    ) -> Result<(), Halt> {
        let spec = ScanSpec { columns, series, range, tombstones: self.tombstones.clone() };
        self.visit_steps(&spec, |step| {
            let mut merge = SeriesMerge::new(self.sources(step)?);
            while let picks @ MergedRows { rows: 1.., .. } = merge.next(BATCH_ROWS_MAX)? {
                see(&picks, &spec.columns);
            }
            Ok(())
        })
    }

    fn visit_steps(
        &self,
        spec: &ScanSpec,
        mut visit: impl FnMut(&Arc<ScanSpec>) -> Result<(), Halt>,
    ) -> Result<(), Halt> {
        let prepared = ScanInput {
            view: self.clone(),
            overlay: OverlayData::default(),
            series: spec.series.clone(),
            ranges: None,
            few_rows: None,
        };
        let mut steps = ScanSteps::new(spec.series.clone(), spec.range, Order::Any);
        Arc::<crate::vnode::ColdAccess>::default().run(|| {
            while let Some(step) = steps.next(&prepared, spec)? {
                visit(&step)?;
            }
            Ok(())
        })
    }

    /// Returns for each of `places` whether that row exists. `places` must be sorted and distinct. Blocks that contain
    /// none of them are not read.
    fn find_rows(mut self, places: &[RowKey]) -> Result<Vec<bool>, Halt> {
        self.restrict_to_keys(places.iter().map(|(_, key)| *key).collect());
        let mut found = vec![false; places.len()];
        let mut sids: Vec<u32> = places.iter().map(|(sid, _)| *sid).collect();
        sids.dedup();
        let range = TimeRange::covering(places.iter().map(|(_, key)| *key));
        let spec = ScanSpec {
            columns: Vec::new(),
            series: SeriesFilter::Set(sids.into()),
            range,
            tombstones: self.tombstones.clone(),
        };
        // A row exists if any version of it is newer than its deletes.
        for chunk in self.chunks.iter().filter(|chunk| spec.overlaps(chunk.sid_range, chunk.key_range)) {
            let sids = chunk.sid_range;
            let keys = chunk.key_range;
            let inside = index_range(places, (sids.0, keys.min), (sids.1, keys.max));
            for row in spec.select_live_rows(chunk, places[inside].iter().flat_map(|place| chunk.rows_at(*place)))? {
                found[places.partition_point(|place| *place < row.place())] = true;
            }
        }
        self.visit_steps(&spec, |step| self.find_in_runs(places, step, &mut found))?;
        Ok(found)
    }

    /// Sets `found[i]` if a run file holds the row `places[i]` and that row is not deleted.
    fn find_in_runs(&self, places: &[RowKey], spec: &ScanSpec, found: &mut [bool]) -> Result<(), Halt> {
        for (run, blocks) in self.blocks(spec)? {
            for block in blocks {
                let inside = index_range(places, block.first(), block.last());
                if found[inside.clone()].iter().all(|found| *found) {
                    continue;
                }
                let spec = ScanSpec {
                    range: TimeRange::covering(places[inside.clone()].iter().map(|(_, key)| *key)),
                    ..spec.clone()
                };
                let Some(segment) = run.read(&block, &spec)? else { continue };
                let mut row = 0;
                for at in inside {
                    while row < segment.rows() && segment.row_key(row) < places[at] {
                        row += 1;
                    }
                    found[at] = found[at] || (row < segment.rows() && segment.row_key(row) == places[at]);
                }
            }
        }
        Ok(())
    }

    /// Returns a key range that includes every row in which column `id` may be NULL or unwritten, or `None` if there is
    /// no such row. It uses only metadata, so the range may be wider than necessary.
    fn null_key_range(&self, id: model::ColumnId) -> Result<Option<TimeRange>, Halt> {
        let mut lacking: Vec<TimeRange> = Vec::new();
        for chunk in &self.chunks {
            let column = chunk.columns.iter().find(|column| column.id == id);
            if column.is_none_or(|column| column.absent.is_some() || column.values.null_count() > 0) {
                lacking.push(chunk.key_range);
            }
        }
        for run in self.runs.iter() {
            run.visit_blocks(self.suid, Some(&[id]), |block| {
                let values = block.header.column(id).map_or(0, |column| column.statistics.count as usize);
                if values < block.header.rows {
                    lacking.push(block.keys());
                }
            })?;
        }
        Ok(lacking.into_iter().reduce(TimeRange::hull))
    }
}

/// Returns the index range of the sorted `places` that lie in `first..=last`.
fn index_range(places: &[RowKey], first: RowKey, last: RowKey) -> Range<usize> {
    places.partition_point(|place| *place < first)..places.partition_point(|place| *place <= last)
}
