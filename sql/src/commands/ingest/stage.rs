//! Converts points to the rows of their tables. It works on one version of the catalog, and never waits.

use std::collections::BTreeSet;
use std::sync::Arc;

use model::catalog::Database;
use model::fast_hash::FastMap;
use model::schema::{Relation, RelationKind, TABLE_NAME_BYTES, estimate_tag_bytes};
use model::write::TableRef;
use model::{Catalog, ColumnId, Error, Name, Result, Suid, TimeRange, Value, error, fail};
use siphasher::sip128::SipHasher13;

use super::convert::Converter;
use super::table::TableStage;
use super::table_names::{MEASUREMENT_SUFFIX, MeasurementTable};
use super::{IngestOptions, IngestReport};
use crate::statement::Engine;
use syntax::insert::{differs_from_tag, ignored_tags_error};
use syntax::points::names::{describe_original, shorten};
use syntax::points::{Point, PointSource, Position, Series, child_table_name, quote_input};

/// The maximum number of tables that one round creates.
const NEW_TABLES_MAX: usize = 1000;
/// The approximate memory for each child table of a round, not counting its tags.
const CHILD_BYTES: usize = 192;

/// The findings of the earlier attempts at a round.
#[derive(Clone, Default)]
pub(super) struct Refusals {
    /// The tables that cannot be written or created.
    pub(super) tables: FastMap<String, Error>,
    /// The tables that cannot be extended.
    pub(super) changes: FastMap<String, Error>,
    /// The columns that cannot be widened.
    pub(super) fixed_columns: BTreeSet<(Suid, ColumnId)>,
    /// The child tables that cannot be written, by their super table and name.
    pub(super) children: FastMap<(Suid, Name), Error>,
    /// The stored tags of the named child tables to which a point has given others.
    pub(super) stored_tags: FastMap<Name, Vec<(ColumnId, Value)>>,
    /// Whether a write has failed because of a child table, so that the series cache cannot be trusted.
    pub(super) checks_children: bool,
    /// The code and the reason with which a limit has refused a new table. No further tables are then created.
    pub(super) table_limit: Option<(model::SqlState, String)>,
    /// The end of the previous attempt. A repetition stops there, so that it meets no further new tables.
    pub(super) end: Option<Position>,
}

/// The fixed inputs of one attempt at a round.
pub(super) struct StageContext {
    pub(super) engine: Arc<Engine>,
    pub(super) catalog: Arc<Catalog>,
    pub(super) database: Arc<Database>,
    pub(super) options: Arc<IngestOptions>,
    pub(super) converter: Converter,
    pub(super) refusals: Refusals,
    /// The memory that the rows may take.
    pub(super) bytes_max: usize,
}

impl StageContext {
    fn choose_table(&self, series: &Series<'_>) -> Result<MeasurementTable> {
        MeasurementTable::choose(&self.catalog, &self.database, &series.measurement, self.options.dots)
    }
}

/// The rows of one round.
pub(super) struct Round {
    pub(super) database: Arc<Database>,
    pub(super) tables: Vec<TableStage>,
    /// The stored tables, with their integer columns, that have rejected a float.
    pub(super) narrow_columns: Vec<(Arc<Relation>, BTreeSet<ColumnId>)>,
    pub(super) report: IngestReport,
    /// The position after the last point of the round.
    pub(super) end: Position,
    /// Whether the round ended for lack of room, rather than at the end of its source.
    pub(super) is_full: bool,
}

/// The child table of a point.
enum Child<'a> {
    /// A child that already has rows in this round, by its index.
    Staged(u32),
    /// A child that existed when its series was last written.
    Cached(Name),
    Unknown(Series<'a>),
}

/// A row that has passed all checks.
struct BoundRow {
    table: usize,
    child: u32,
    key: i64,
}

/// Collects the rows of one round.
pub(super) struct PointStage {
    context: StageContext,
    hasher: SipHasher13,
    tables: Vec<TableStage>,
    tables_by_name: FastMap<String, usize>,
    /// The table and the child of each series, by the hash of its key.
    series: FastMap<u128, (usize, u32)>,
    /// The same by the child's name, since tags in another order give another key.
    children: FastMap<Name, (usize, u32)>,
    new_tables: usize,
    bytes: usize,
    report: IngestReport,
}

impl PointStage {
    pub(super) fn new(context: StageContext) -> Self {
        Self {
            hasher: context.engine.ingest.series.hasher(&(
                context.database.id,
                &context.options.table_name_key,
                context.options.dots,
            )),
            context,
            tables: Vec::new(),
            tables_by_name: FastMap::default(),
            series: FastMap::default(),
            children: FastMap::default(),
            new_tables: 0,
            bytes: 0,
            report: IngestReport::default(),
        }
    }

    /// Stages the points from `start` on, until the source ends or the stage is full.
    pub(super) fn read_round(mut self, source: &dyn PointSource, start: Position) -> Result<Round> {
        let mut point = Point::default();
        let mut end = start;
        let is_full = loop {
            let before = end;
            point.series_key = &[];
            let Some(read) = source.read_point(&mut end, &mut point) else { break false };
            match read.and_then(|()| self.bind_point(source, &mut point)) {
                Ok(Some(row)) => {
                    self.tables[row.table].push_row(row.child, row.key, &point.fields, &self.context.converter)?;
                    self.report.written += 1;
                }
                Ok(None) => {
                    end = before;
                    break true;
                }
                Err(error) => self.report.reject(&point, error),
            }
            if self.new_tables >= NEW_TABLES_MAX
                || self.bytes >= self.context.bytes_max
                || self.context.refusals.end == Some(end)
            {
                break true;
            }
        };
        let narrow = self.tables.iter().filter(|table| !table.narrow_columns.is_empty());
        let narrow_columns =
            narrow.filter_map(|table| Some((table.stored.clone()?, table.narrow_columns.clone()))).collect();
        self.tables.retain(TableStage::has_rows);
        Ok(Round {
            database: self.context.database,
            tables: self.tables,
            narrow_columns,
            report: self.report,
            end,
            is_full,
        })
    }

    /// Checks a point and extends its table's draft. Returns `None` if there is no room for it. A point that is not
    /// accepted leaves no column, tag or child table behind.
    fn bind_point(&mut self, source: &dyn PointSource, point: &mut Point<'_>) -> Result<Option<BoundRow>> {
        let hash = self.hasher.hash(point.series_key).as_u128();
        let (table, child) = match self.series.get(&hash) {
            Some((table, child)) => (*table, Child::Staged(*child)),
            None => self.resolve_series(source, point.series_key, hash)?,
        };
        let (key, excess_nanos) = self.convert_time(point.time_ns, self.tables[table].keep)?;
        let savepoint = self.tables[table].savepoint();
        let mut bound = self.bind_values(table, child, hash, point);
        if let Ok(Some(child)) = bound {
            bound = self.tables[table].check_distinct_time(child, key, excess_nanos).and(bound);
        }
        match bound {
            Ok(Some(_)) => self.report.truncated_times += u64::from(excess_nanos != 0),
            _ => self.tables[table].roll_back(savepoint),
        }
        Ok(bound?.map(|child| BoundRow { table, child, key }))
    }

    /// Binds the fields and the tags of a point, and returns the index of its child table.
    fn bind_values(
        &mut self,
        table: usize,
        child: Child<'_>,
        hash: u128,
        point: &mut Point<'_>,
    ) -> Result<Option<u32>> {
        let StageContext { converter, options, bytes_max, .. } = &self.context;
        let bytes = self.tables[table].bind_fields(&mut point.fields, converter, options.integers_as_double)?;
        if self.bytes + bytes > *bytes_max && self.report.written > 0 {
            return Ok(None);
        }
        let index = match child {
            Child::Staged(index) => index,
            Child::Cached(name) => self.add_child(table, hash, TableRef { name, create: None })?,
            Child::Unknown(series) => {
                let child = self.define_child(table, &series)?;
                let index = self.add_child(table, hash, child)?;
                self.tables[table].new_series.push((hash, index));
                index
            }
        };
        self.bytes += bytes;
        Ok(Some(index))
    }

    fn resolve_series<'a>(
        &mut self,
        source: &dyn PointSource,
        key: &'a [u8],
        hash: u128,
    ) -> Result<(usize, Child<'a>)> {
        if !self.context.refusals.checks_children
            && let Some(cached) = self.context.engine.ingest.series.get(hash)
            && let Some(relation) = self.context.database.relations.get_by_suid(cached.suid).cloned()
            && relation.version == cached.version
        {
            return Ok((self.open_table(&relation.name)?, Child::Cached(cached.child)));
        }
        let series = source.decode_series(key)?;
        let MeasurementTable { name, .. } = self.context.choose_table(&series)?;
        let index = self.open_table(&name)?;
        if let TableStage { stored: None, draft, .. } = &mut self.tables[index]
            && draft.comment.is_none()
        {
            Arc::make_mut(draft).comment = describe_original(&series.measurement, &name);
        }
        Ok((index, Child::Unknown(series)))
    }

    /// Returns the index of the stage for the table `name`.
    fn open_table(&mut self, name: &str) -> Result<usize> {
        if let Some(index) = self.tables_by_name.get(name) {
            return Ok(*index);
        }
        let StageContext { engine, catalog, database, refusals, converter, .. } = &self.context;
        if let Some(error) = refusals.tables.get(name) {
            return Err(error.clone());
        }
        let stored = database.relations.get(name).cloned();
        if database.views.contains_key(name) || stored.as_ref().is_some_and(|stored| !stored.is_time_series()) {
            fail!(WrongObjectType, "\"{name}\" exists and is not a time-series table");
        }

        let now_ms = converter.context.now_nanos / 1_000_000 - engine.plane.clock_lead_ms();
        let cutoff =
            catalog.retention_cutoff(database, stored.as_ref().map_or(Suid::NEW, |stored| stored.suid), now_ms);
        let keep = TimeRange { min: cutoff, max: converter.precision.max_ticks() };
        self.new_tables += usize::from(stored.is_none());
        self.bytes += size_of::<TableStage>() + stored.as_ref().map_or(0, |stored| size_of_val(&stored.columns[..]));
        self.tables_by_name.insert(name.to_owned(), self.tables.len());
        self.tables.push(TableStage::new(name, stored, keep, refusals.changes.get(name).cloned()));
        Ok(self.tables.len() - 1)
    }

    /// Returns the name and the tags of the child table for a series.
    fn define_child(&mut self, table: usize, series: &Series<'_>) -> Result<TableRef> {
        let table = &mut self.tables[table];
        let options = &self.context.options;
        let mut tags: Vec<(&str, &str)> = series.tags.iter().map(|(name, value)| (&**name, &**value)).collect();
        tags.retain(|(_, value)| !value.is_empty());
        tags.sort_unstable();
        if let Some(pair) = tags.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            fail!(DuplicateColumn, "tag {} is given twice", quote_input(pair[0].0));
        }

        if table.draft.kind != RelationKind::Super {
            if !tags.is_empty() {
                fail!(WrongObjectType, "\"{}\" is not a super table and cannot have tags", table.draft.name);
            }
            return Ok(TableRef { name: table.draft.series().into(), create: None });
        }

        // A tag may give the child's name. Otherwise the name is derived from the measurement and the tags.
        let find_tag = |tag_name: &str| tags.iter().find(|(name, _)| *name == tag_name);
        let naming_tag = find_tag("tbname").or_else(|| find_tag(options.table_name_key.as_ref()?));
        let given_name = match naming_tag {
            Some(("tbname", value)) => (!value.starts_with('.')).then(|| shorten(value, TABLE_NAME_BYTES)),
            Some((_, value)) => Some(self.context.choose_table(series)?.name_child(value)?),
            None => None,
        };
        let is_derived = given_name.is_none();

        // Another measurement can be sent with the suffix, and must not replace these rows.
        let measurement = table
            .draft
            .name
            .strip_suffix(MEASUREMENT_SUFFIX)
            .filter(|sent| *sent == series.measurement)
            .unwrap_or(&table.draft.name);
        let mut key =
            (table.draft.suid, Name::from(given_name.unwrap_or_else(|| child_table_name(measurement, &tags))));

        tags.retain(|(name, _)| *name != "tbname");
        let values = table.bind_tags(&tags, &self.context.converter)?;
        if !is_derived {
            if self.context.refusals.stored_tags.get(&key.1).is_some_and(|stored| has_other_tags(&values, stored)) {
                return Err(ignored_tags_error(&key.1));
            }
            table.named_children.insert(key.1.clone());
        }
        let refused = &self.context.refusals.children;
        // The usual name is taken if the super table was renamed, or if a tag was dropped and has come back.
        if is_derived && refused.get(&key).is_some_and(|error| error.state() == model::SqlState::DuplicateTable) {
            key.1 = format!("{}_{}_{}", key.1, key.0.0, values.last().map_or(0, |(id, _)| id.0)).into();
        }
        match refused.get(&key) {
            Some(error) => Err(error.clone()),
            None => Ok(TableRef { name: key.1, create: Some(values) }),
        }
    }

    fn add_child(&mut self, table: usize, hash: u128, child: TableRef) -> Result<u32> {
        let children = &mut self.tables[table].children;
        let (owner, index) = *self.children.entry(child.name.clone()).or_insert((table, children.len() as u32));
        if owner != table {
            return Err(foreign_child_error(&child.name));
        }
        self.bytes += CHILD_BYTES + 2 * child.create.as_deref().map_or(0, estimate_tag_bytes);
        match (children.get_mut(index as usize), child.create) {
            (None, create) => children.push(TableRef { name: child.name, create }),
            (Some(earlier), Some(tags)) => {
                let known = earlier.create.get_or_insert_default();
                if has_other_tags(&tags, known) {
                    return Err(ignored_tags_error(&child.name));
                }
                known.extend(tags);
                known.sort_by_key(|(id, _)| *id);
                known.dedup_by_key(|(id, _)| *id);
            }
            (Some(_), None) => {}
        }
        self.series.insert(hash, (table, index));
        Ok(index)
    }

    /// Returns the key of a row, and the nanoseconds that were cut from the time that it gave.
    fn convert_time(&self, time_ns: Option<i128>, keep: TimeRange) -> Result<(i64, i32)> {
        let Converter { precision, context } = &self.context.converter;
        let nanos = time_ns.unwrap_or(context.now_nanos.into());
        let unit = i128::from(precision.nanos_per_tick());
        let ticks = nanos.div_euclid(unit);
        if let Some(key) = i64::try_from(ticks).ok().filter(|key| keep.contains(*key)) {
            syntax::literal::check_epoch_number(key, precision.stored_unit(), context)
                .map_err(|_| error!(DatetimeFieldOverflow, "the timestamp falls in 1970: check precision"))?;
            return Ok((key, time_ns.map_or(0, |nanos| nanos.rem_euclid(unit) as i32)));
        }
        let time = i64::try_from(nanos / 1_000_000).ok().and_then(chrono::DateTime::from_timestamp_millis);
        Err(match time.filter(|_| ticks < keep.min.into()) {
            Some(time) => {
                error!(DatetimeFieldOverflow, "{time} is outside the retention period: check precision and KEEP")
            }
            None => error!(DatetimeFieldOverflow, "the timestamp is out of range: check precision"),
        })
    }
}

/// Returns the error for a child table whose name another table or super table uses.
pub(super) fn foreign_child_error(name: &str) -> Error {
    error!(DuplicateTable, "table \"{name}\" exists and does not belong to this measurement")
}

/// Returns whether `given` has another value for one of the `known` tags.
pub(super) fn has_other_tags(given: &[(ColumnId, Value)], known: &[(ColumnId, Value)]) -> bool {
    given.iter().any(|(id, value)| known.iter().any(|(tag, known)| tag == id && differs_from_tag(value, known)))
}
