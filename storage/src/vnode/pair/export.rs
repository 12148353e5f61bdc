//! Exports the changes that a sink lacks: those made by this cluster's clients after the sink's replication position. A
//! new sink first receives an initial copy of all older data.
//!
//! A round goes through tables, rows and deletes, one page at a time. No state is kept between pages, and any replica
//! can continue from a [`Cursor`], because changes made meanwhile have versions beyond the end of the round. Start
//! reading at [`Vnode::export_changes`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::UInt64Array;
use arrow::buffer::BooleanBuffer;
use model::catalog::Database;
use model::command::{Chunk, TableCreation, Target};
use model::replication::pair::{Delete, HashRange, Page, ReplicationPosition, SITE_BITS, Site, TableState, VERSIONS};
use model::second_key::{SecondKey, SecondKeys};
use model::write::{Keys, WriteColumn};
use model::{DataType, Suid, TimeRange};
use serde::{Deserialize, Serialize};

use super::histories::{HistoryKey, MARGIN};
use crate::halt::Halt;
use crate::vnode::read::layers::VersionGaps;
use crate::vnode::read::merge::{BATCH_BYTES, MergedRows, SeriesMerge, Source};
use crate::vnode::read::segment::{ScanColumn, ScanSpec, SeriesFilter};
use crate::vnode::read::view::View;
use crate::vnode::runs::flush::chunk_sources;
use crate::vnode::runs::headers::BlockStream;
use crate::vnode::runs::run::{Block, Run};
use crate::vnode::series::Series;
use crate::vnode::state::State;
use crate::vnode::tombstones::{Tombstone, Tombstones};
use crate::vnode::write::memtable::if_any_set;
use crate::vnode::{BATCH_ROWS_MAX, Vnode};

/// The approximate size of one batch (page) of changes sent to the partner cluster. The receiver splits a batch that is
/// too large for one entry of its log.
const PAGE_BYTES: usize = if cfg!(test) { 600 } else { 2 << 20 };

/// Each examined row or table counts as this many bytes towards a batch's size limit, even if it is not sent. This
/// bounds the time spent on a batch when few changes are found.
const SKIPPED_ITEM_BYTES: usize = 1;

/// The number of rows read at a time when the receiving cluster also asked for table definitions. It is small because
/// every row may add another table, with its tags, to the response.
const DESCRIBED_ROWS_MAX: usize = 256;

/// A request from the receiving cluster (sink) of a replication link for the next batch of changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullRequest {
    /// The id of the replication link.
    pub link: u64,
    /// Restricts the request to the tables whose name hashes lie in this range.
    pub hashes: HashRange,
    /// The position up to which the requesting cluster already has the changes to the requested tables. `None` requests
    /// an initial copy of all data.
    pub after: Option<ReplicationPosition>,
    /// The link's starting version in the requesting cluster. Newer changes are replicated individually. Older data is
    /// sent as whole rows, in the initial copy.
    pub floor: u64,
    /// The cursor returned with the previous batch of changes, to continue that transfer. `None` starts a new transfer
    /// of all changes since `after`.
    pub cursor: Option<Cursor>,
    /// Whether rows must come with the descriptions of their tables, because the sink lacks some of them.
    pub include_tables: bool,
    /// Whether to include changes made after the current round began. A round is one transfer of several batches. If
    /// false, a row that is overwritten during a round arrives only in the next one. The flag is set when writers wait
    /// for the receiving cluster's acknowledgement.
    pub eager: bool,
}

/// Tells where to resume a replication round, which transfers all changes between two replication positions in several
/// batches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The replication position that the receiving cluster will have reached once it has applied all batches of this
    /// transfer.
    end: ReplicationPosition,
    next: RoundPhase,
}

/// The phase of a transfer to the partner cluster, with the point at which to resume that phase. A transfer sends
/// tables, then rows, then deletes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum RoundPhase {
    /// Send the definitions of all tables, starting at this series id. This phase occurs only in the initial copy to a
    /// new receiver.
    Tables(u32),
    /// Send the tables that were created, dropped or retagged, resuming after this pair of change version and table
    /// name.
    Histories(HistoryKey),
    /// Send changed rows, in order of relation id, starting with this relation. The second field is the (series id,
    /// key) of its last processed row, if any.
    Rows(Suid, Option<(u32, i64)>),
    Deletes(Option<TombstoneKey>),
    Done,
    /// Like `Rows` and `Deletes`, after a row with a composite key.
    CompositeRows(Suid, RowKey),
    CompositeDeletes(TombstoneKey, SecondKey),
}

/// The series id, key and second key of a row.
type RowKey = (u32, i64, SecondKey);

/// The sort key of a tombstone: relation, series, first key, last key and version.
type TombstoneKey = (Suid, Option<u32>, i64, i64, u64);

/// One batch of changes to send to the partner cluster. The ids in it are this cluster's, and have not been translated
/// to the receiver's.
#[derive(Clone, Debug)]
pub struct ExportedPage {
    /// The table changes, deletes and replication positions of this batch: everything except its rows.
    pub page: Page,
    /// The changed rows.
    pub rows: Vec<Chunk>,
    /// The cursor with which to request the next batch of changes, or `None` if this batch completes the transfer.
    pub cursor: Option<Cursor>,
}

/// Decides from the version of a row or delete whether it must be sent to the partner cluster in the current transfer.
#[derive(Clone, Copy)]
struct VersionFilter {
    site: Site,
    /// Changes made in this cluster are exported if their version is above this one.
    after: u64,
    /// The greatest version to export.
    until: u64,
    /// Whether this is the initial copy to a new receiver. It then also sends the existing rows with versions up to
    /// `after`, each with all its columns.
    first: bool,
    /// The version given to the rows that this vnode received in the partner cluster's initial copy. The initial copy
    /// in the other direction skips them, so that they are not sent back.
    copied: Option<u64>,
    /// All rows up to this version came from the partner cluster, so the initial copy does not send them back. 0 if no
    /// such version is known.
    returned: u64,
}

impl VersionFilter {
    fn passes(self, version: u64) -> bool {
        match version <= self.after {
            true => self.first && version > self.returned && Some(version) != self.copied,
            false => version <= self.until && self.site.originated(version),
        }
    }

    /// Returns whether any version up to `version_max` can pass the filter.
    const fn may_pass(self, version_max: u64) -> bool {
        version_max > self.after || (self.first && version_max > self.returned)
    }
}

/// Collects the next size-limited batch (page) of changes to send to the partner cluster.
struct PageBuilder<'a> {
    vnode: &'a Vnode,
    request: &'a PullRequest,
    database: &'a Database,
    filter: VersionFilter,
    output: ExportedPage,
    bytes: usize,
    /// The series ids of the tables in the batch being built, kept to check afterwards that none was dropped meanwhile.
    sids: Vec<u32>,
}

impl Vnode {
    /// Returns the next batch of changes that the partner cluster asks for in `request`, or `None` if this vnode does
    /// not send over the requested replication link. `database` supplies the schemas, because an initial copy sends
    /// every column. This call blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// The same as for [`Vnode::scan`].
    pub fn export_changes(&self, request: &PullRequest, database: &Database) -> Result<Option<ExportedPage>, Halt> {
        loop {
            self.check_running()?;
            let horizon = self.inner.read().state.horizon();
            let Some((page, sids)) = self.fill_page(request, database)? else { return Ok(None) };
            // A page must refer to only one incarnation of each table. Read it again if a DROP happened meanwhile, or
            // if one may already have been forgotten.
            let state = &self.inner.read().state;
            if sids.iter().all(|sid| state.by_sid(*sid).is_some()) && state.horizon() < horizon.saturating_add(MARGIN) {
                return Ok(Some(page));
            }
        }
    }

    /// Collects one batch of changes for the partner cluster while writes continue. Also returns the series ids of its
    /// tables, so that the caller can detect a concurrent DROP. Returns `None` if the requested replication link is
    /// unknown.
    fn fill_page(&self, request: &PullRequest, database: &Database) -> Result<Option<(ExportedPage, Vec<u32>)>, Halt> {
        let (pairing, applied) = {
            let state = &self.inner.read().state;
            (state.pairing.clone(), state.applied)
        };
        let Some(pairing) = pairing else { return Ok(None) };
        let Some(flow) = pairing.outbound.as_ref().filter(|flow| flow.link == request.link) else { return Ok(None) };
        let after = request.after.map_or(flow.floor.max(request.floor), |position| position.version);
        let is_initial_copy = request.after.is_none();

        // If the sink's floor is above everything received from it, the sink was paired again and may have lost rows
        // that it once sent.
        let received =
            pairing.inbound.as_ref().map(|flow| (flow.initial_copy_version(), flow.position(request.hashes)));
        let received =
            received.filter(|(_, position)| position.is_none_or(|position| position.version >= request.floor));
        let copied = received.map(|(copied, _)| copied);
        let returned = if pairing.has_only_partner_rows() && received.is_some_and(|(_, position)| position.is_some()) {
            request.floor
        } else {
            0
        };

        // The end of a round is fixed by its first page. Only an initial copy starts with all tables.
        let Cursor { end, mut next } = request.cursor.clone().unwrap_or_else(|| Cursor {
            end: ReplicationPosition {
                version: pairing.latest | SITE_BITS,
                index: applied.map_or(0, |applied| applied.index),
            },
            next: if is_initial_copy { RoundPhase::Tables(0) } else { RoundPhase::Histories((after, String::new())) },
        });
        let until = if request.eager { u64::MAX } else { end.version };

        let seen = pairing
            .inbound
            .as_ref()
            .and_then(|flow| flow.position(request.hashes))
            .map_or(0, |position| position.version);
        let tables = Vec::new();
        let deletes = Vec::new();
        let plain = Vec::new();
        let page = Page {
            link: request.link,
            hashes: request.hashes,
            after: request.after,
            seen,
            tables,
            deletes,
            plain,
            end: None,
        };
        let filter = VersionFilter { site: pairing.site, after, until, first: is_initial_copy, copied, returned };
        let output = ExportedPage { page, rows: Vec::new(), cursor: None };
        let mut builder = PageBuilder { vnode: self, request, database, filter, output, bytes: 0, sids: Vec::new() };

        while next != RoundPhase::Done && builder.has_capacity() {
            next = match next {
                // No client of this cluster has changed anything since the sink's position.
                _ if !is_initial_copy && pairing.written <= after => RoundPhase::Done,
                RoundPhase::Tables(sid) => builder.export_tables(sid)?,
                RoundPhase::Histories(history_key) => builder.export_histories(&history_key)?,
                RoundPhase::Rows(suid, place) => {
                    builder.export_rows(suid, place.map(|(sid, key)| (sid, key, SecondKey::Absent)))?
                }
                RoundPhase::CompositeRows(suid, place) => builder.export_rows(suid, Some(place))?,
                RoundPhase::Deletes(place) => builder.export_deletes(place.map(|place| (place, SecondKey::Absent)))?,
                RoundPhase::CompositeDeletes(place, key) => builder.export_deletes(Some((place, key.borrowed())))?,
                RoundPhase::Done => RoundPhase::Done,
            };
        }

        match next {
            RoundPhase::Done => builder.output.page.end = Some(end),
            next => builder.output.cursor = Some(Cursor { end, next }),
        }
        Ok(Some((builder.output, builder.sids)))
    }
}

impl PageBuilder<'_> {
    const fn has_capacity(&self) -> bool {
        self.bytes < PAGE_BYTES
    }

    fn add_table(&mut self, table: TableState) {
        let tag_bytes = table.live.as_ref().map_or(0, |living| model::schema::estimate_tag_bytes(&living.tags));
        self.bytes += 64 + table.name.len() + tag_bytes;
        self.output.page.tables.push(table);
    }

    /// Returns what the partner cluster is told about table `name`: its definition and its last DROP. An initial copy
    /// leaves out a local DROP from before the replication link was created.
    fn describe_table(&mut self, state: &State, name: &str, series: Option<&Series>) -> TableState {
        self.sids.extend(series.map(|series| series.sid));
        let table = state.table_state(name, series);
        let is_old =
            self.filter.first && table.dropped <= self.filter.after && self.filter.site.originated(table.dropped);
        TableState { dropped: if is_old { 0 } else { table.dropped }, ..table }
    }

    /// Adds the version of a table's last DROP to the outgoing batch, plus its definition if that was requested. The
    /// receiver can then tell the table's rows and deletes from those of a dropped table with the same name.
    fn add_incarnation(&mut self, state: &State, series: &Series) {
        if self.request.include_tables || state.histories.drop_version(&series.name) > 0 {
            let table = self.describe_table(state, &series.name, Some(series));
            self.add_table(TableState { live: table.live.filter(|_| self.request.include_tables), ..table });
        } else {
            self.sids.push(series.sid);
        }
    }

    /// Reads a table, if it exists and is in the requested range of hashes.
    fn read_table(&self, state: &State, sid: u32) -> Result<Option<Arc<Series>>, Halt> {
        let id = state.by_sid(sid).filter(|id| self.request.hashes.contains_hash(id.routing_hash));
        Ok(state.series.read(id.map(|id| id.sid))?.pop())
    }

    fn export_tables(&mut self, from: u32) -> Result<RoundPhase, Halt> {
        let state = &self.vnode.inner.read().state;
        for sid in from..state.next_sid {
            if !self.has_capacity() {
                return Ok(RoundPhase::Tables(sid));
            }
            self.bytes += 16 * SKIPPED_ITEM_BYTES;
            if let Some(series) = self.read_table(state, sid)? {
                let table = self.describe_table(state, &series.name, Some(&series));
                self.add_table(table);
            }
        }
        Ok(RoundPhase::Histories((self.filter.after, String::new())))
    }

    fn export_histories(&mut self, after: &HistoryKey) -> Result<RoundPhase, Halt> {
        let state = &self.vnode.inner.read().state;
        for (last, name, history) in state.histories.iter_after(after) {
            self.bytes += 16 * SKIPPED_ITEM_BYTES;
            if history.written > self.filter.after && self.request.hashes.contains_table(name) {
                let table = self.describe_table(state, name, state.series.read_named([name])?.pop().as_deref());
                self.add_table(table);
            }
            if !self.has_capacity() {
                return Ok(RoundPhase::Histories((last, name.to_owned())));
            }
        }
        Ok(RoundPhase::Rows(Suid(0), None))
    }

    fn export_rows(&mut self, from: Suid, mut after: Option<RowKey>) -> Result<RoundPhase, Halt> {
        for suid in self.vnode.relations_with_rows(from, |version_max| self.filter.may_pass(version_max)) {
            let mut after = after.take().filter(|_| suid == from);
            let (mut merge, columns) = self.start_merge(self.vnode.view(suid), after.as_ref())?;
            let width: usize = columns.iter().map(|column| column.arrow.primitive_width().unwrap_or(4)).sum();
            let rows_max = if self.request.include_tables { DESCRIBED_ROWS_MAX } else { BATCH_ROWS_MAX };
            let step = (BATCH_BYTES.min(PAGE_BYTES) / (width + 16)).clamp(1, rows_max);
            loop {
                let picks = merge.next(step)?;
                if picks.rows == 0 && !picks.paused {
                    break;
                }
                let last = self.add_rows(suid, picks, &columns, after.as_ref())?;
                // Rows before the cursor do not count as progress, because the next page would have to skip them again.
                if last > after {
                    after = last;
                    if !self.has_capacity() {
                        return Ok(match after {
                            Some(place) if place.2 != SecondKey::Absent => RoundPhase::CompositeRows(suid, place),
                            place => RoundPhase::Rows(suid, place.map(|(sid, key, _)| (sid, key))),
                        });
                    }
                }
            }
        }
        Ok(RoundPhase::Deletes(None))
    }

    /// Starts a merge of the rows in `view` that the partner cluster may need. Returns the merge and its columns.
    /// Reading resumes near `after`, the (series id, key) of the last processed row. The merge does not combine row
    /// versions that the partner lacks.
    fn start_merge(&self, mut view: View, after: Option<&RowKey>) -> Result<(SeriesMerge, Vec<ScanColumn>), Halt> {
        let filter = self.filter;
        let mut runs: Vec<_> = view.runs.iter().filter(|run| filter.may_pass(run.header.version_max)).collect();
        runs.sort_by_key(|run| run.header.version_max);
        view.chunks.retain(|chunk| {
            filter.first
                || (chunk.version_max > filter.after && chunk.versions.iter().any(|version| filter.passes(*version)))
        });

        let relation = self.database.relations.get_by_suid(view.suid).filter(|_| filter.first);
        let defined =
            relation.into_iter().flat_map(|relation| &relation.columns).map(|column| (column.id, column.data_type));
        let stored = runs.iter().map(|run| run.columns(view.suid)).collect::<Result<Vec<_>, _>>()?;
        let unflushed = view.chunks.iter().flat_map(|chunk| &chunk.columns).map(|column| (column.id, column.data_type));
        let column_types =
            stored.into_iter().flatten().chain(unflushed).chain(defined).filter(|(id, _)| *id != VERSIONS);
        let columns = ScanColumn::distinct(column_types, self.vnode.options.precision);

        // With a composite key, only the previous timestamp is complete.
        let after = after.map(|(sid, key, second_key)| (*sid, key - i64::from(*second_key != SecondKey::Absent)));
        let [from_cursor, after_cursor] = [0, 1].map(|skip| {
            let series = after.map_or(SeriesFilter::All, |(sid, _)| {
                SeriesFilter::Set(view.list.sids().iter().copied().filter(|other| *other >= sid + skip).collect())
            });
            Arc::new(ScanSpec {
                columns: columns.clone(),
                series,
                range: TimeRange::ALL,
                tombstones: view.tombstones.clone(),
            })
        });

        // Streams are opened when the merge reaches them, so a page reads only the runs that its rows come from.
        let stream = |run: &Arc<Run>| -> Box<dyn Source> {
            let (spec, key) = match after {
                Some((_, key)) if run.header.key_range.max <= key => (&after_cursor, i64::MIN),
                Some((sid, key)) if from_cursor.series.contains(sid) => (&from_cursor, key + 1),
                _ => (&from_cursor, i64::MIN),
            };
            let may_pass = move |_: &Run, block: &Block| Ok(filter.may_pass(block.header.version_max));
            Box::new(BlockStream::new(run, view.suid, spec, key, Box::new(may_pass)))
        };
        let sources = runs.into_iter().map(stream).chain(chunk_sources(&view.chunks, &from_cursor)).collect();
        Ok((SeriesMerge::new(sources).with_layers(VersionGaps::above(filter.after)), columns))
    }

    /// Adds the rows beyond `after` that the partner needs, and returns the last row that was examined.
    fn add_rows(
        &mut self,
        suid: Suid,
        mut picks: MergedRows,
        columns: &[ScanColumn],
        after: Option<&RowKey>,
    ) -> Result<Option<RowKey>, Halt> {
        let sids = picks.sids();
        let keys = picks.keys();
        let versions = picks.versions();
        let Some(last) = picks.rows.checked_sub(1) else { return Ok(None) };
        let second_key_column = columns.iter().position(|column| column.id == model::ColumnId::SECOND_KEY);
        let second_keys =
            second_key_column.map_or(SecondKeys::Absent, |at| SecondKeys::new(&picks.column(at, &columns[at]).values));
        let after = after.map(|(sid, key, second_key)| (*sid, *key, second_key.borrowed()));

        // Each series with rows to send becomes a target, which names its table because sids differ between clusters.
        let mut targets = Vec::new();
        let mut ordinals = Vec::new();
        let mut mask = vec![false; sids.len()];
        let vnode = self.vnode;
        let mut start = 0;
        let inner = vnode.inner.read();
        for series_rows in sids.chunk_by(|a, b| a == b) {
            let sid = series_rows[0];
            let rows = start..start + series_rows.len();
            start = rows.end;
            let mut passing = rows
                .filter(|row| {
                    Some((sid, keys[*row], second_keys.get(*row))) > after && self.filter.passes(versions[*row])
                })
                .peekable();

            // Use the current state rather than the view: rows of a table that was dropped since must not be sent
            // together with that DROP.
            let Some(series) = passing.peek().map_or(Ok(None), |_| self.read_table(&inner.state, sid))? else {
                continue;
            };

            for row in passing {
                mask[row] = true;
                ordinals.push(targets.len() as u32);
            }
            targets
                .push(Target::Create(TableCreation { name: (*series.name).into(), uid: 0, tags: Vec::new() }.into()));
            self.bytes += 16 + series.name.len();
            self.add_incarnation(&inner.state, &series);
        }
        drop(inner);

        self.bytes += sids.len() * SKIPPED_ITEM_BYTES;
        if !ordinals.is_empty() {
            picks.retain(&mask.into_iter().collect());
            let columns = self.build_columns(&picks, columns);
            self.bytes +=
                picks.rows * 16 + columns.iter().map(|column| model::scan::column_bytes(&column.values)).sum::<usize>();
            self.output.rows.push(Chunk {
                suid,
                version: 0,
                targets,
                ordinals,
                keys: Keys::Given(picks.keys()),
                columns,
            });
        }
        Ok(Some((sids[last], keys[last], second_keys.get(last).into_owned())))
    }

    /// Builds the columns to send to the partner cluster for the rows `picks`, plus a column with their versions. In
    /// pre-existing rows sent by the initial copy, cells that were never written become explicit NULLs.
    fn build_columns(&self, picks: &MergedRows, scan_columns: &[ScanColumn]) -> Vec<WriteColumn> {
        let versions = picks.versions();
        let partial: BooleanBuffer = versions.iter().map(|version| *version > self.filter.after).collect();
        let column = |(at, scan_column): (usize, &ScanColumn)| {
            let cells = picks.column(at, scan_column);
            let absent = cells.absent.and_then(|absent| if_any_set(&absent & &partial));
            let is_written = absent.as_ref().is_none_or(|absent| absent.count_set_bits() < picks.rows);
            is_written.then_some(WriteColumn {
                id: scan_column.id,
                data_type: scan_column.data_type,
                values: cells.values,
                absent,
            })
        };
        let mut columns: Vec<WriteColumn> = scan_columns.iter().enumerate().filter_map(column).collect();
        let values = Arc::new(UInt64Array::from(versions));
        columns.push(WriteColumn { id: VERSIONS, data_type: DataType::UBigInt, values, absent: None });
        columns
    }

    /// Adds the deletes that sort beyond `after` to the outgoing batch, and returns where to continue.
    ///
    /// Deletes are sent after all rows. If a row is deleted during the transfer, the row is not sent. The receiver may
    /// have an older version of it, and so still needs the delete.
    fn export_deletes(&mut self, after: Option<(TombstoneKey, SecondKey<&str>)>) -> Result<RoundPhase, Halt> {
        let vnode = self.vnode;
        // Even an initial copy sends only the deletes that were made after the link's starting version.
        let filter = VersionFilter { first: false, ..self.filter };
        let relations: BTreeMap<Suid, Arc<Tombstones>> = {
            let state = &vnode.inner.read().state;
            let has_new_deletes = state.pairing.as_ref().is_some_and(|pairing| pairing.deleted > filter.after);
            state
                .tombstones
                .iter()
                .filter(|_| has_new_deletes)
                .map(|(suid, tombstones)| (suid, Arc::clone(tombstones)))
                .collect()
        };

        let (first_suid, first_place) =
            after.map_or((Suid(0), None), |((suid, sid, key, ..), _)| (suid, sid.zip(Some(key))));
        let listed = relations.range(first_suid..).flat_map(|(suid, tombstones)| {
            let start = first_place.filter(|_| *suid == first_suid);
            tombstones.list_from(start, filter.after).map(|tombstone| (*suid, tombstone))
        });

        for (suid, tombstone) in listed {
            let Tombstone { sid, range, version, second_key } = tombstone?;
            let place = (suid, sid, range.min, range.max, version);
            let second_key = second_key.borrowed();
            if !filter.passes(version) || Some((place, second_key)) <= after {
                continue;
            }

            // The delete of one table is sent only if that table still exists and is in the requested range of hashes.
            let state = &vnode.inner.read().state;
            let series = sid.map_or(Ok(None), |sid| self.read_table(state, sid))?;
            if sid.is_none() || series.is_some() {
                if let Some(series) = series.as_ref().filter(|series| self.sids.last() != Some(&series.sid)) {
                    self.add_incarnation(state, series);
                }
                let table = series.map(|series| series.name.to_string());
                let second_key = second_key.into_owned();
                self.bytes += 8 + second_key.bytes() + table.as_ref().map_or(0, String::len);
                self.output.page.deletes.push(Delete { suid, table, range, second_key, version });
            }

            if !self.has_capacity() {
                return Ok(match second_key {
                    SecondKey::Absent => RoundPhase::Deletes(Some(place)),
                    present => RoundPhase::CompositeDeletes(place, present.into_owned()),
                });
            }
        }
        Ok(RoundPhase::Done)
    }
}

impl Vnode {
    /// Returns the ids of the relations that may have rows to replicate, starting at id `from`. A memtable chunk or run
    /// file is considered only if `matters` returns true for its newest row version.
    fn relations_with_rows(&self, from: Suid, matters: impl Fn(u64) -> bool) -> BTreeSet<Suid> {
        let inner = self.inner.read();
        let held = inner.frozen.as_deref().into_iter().chain([&inner.active]).flat_map(|memtable| &memtable.relations);
        let held =
            held.filter(|(_, chunks)| chunks.iter().any(|chunk| matters(chunk.version_max))).map(|(suid, _)| *suid);
        let runs = inner.all_runs().filter(|run| matters(run.header.version_max));
        let stored = runs.flat_map(|run| run.header.relations.iter().map(|(suid, ..)| *suid));
        held.chain(stored).filter(|suid| *suid >= from).collect()
    }
}
