//! Makes regions of a target equal to the stream's query. The new results are held in memory, the stored ones are
//! streamed past them, and only the differences are written.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use datafusion::arrow::compute::take_arrays;
use datafusion::arrow::row::{RowConverter, Rows, SortField};
use datafusion::execution::memory_pool::MemoryReservation;
use futures::TryStreamExt;
use model::replication::pair::HashRange;
use model::schema::{Column, Relation, Table};
use model::second_key::{SecondKey, SecondKeys};
use model::stream::{Annotation, Stream, StreamDefinition};
use model::watch::{StreamClaim, WatchAction};
use model::write::{Change, Keys, RowBatch, TableRef, Tables, WriteColumn};
use model::{Error, Name, Result, SqlState, TimeRange, error, fail};
use sqlparser::ast;

use super::regions::{KeyValue, Region, TableKey};
use super::row_windows::WindowFinder;
use crate::background::set_aside::SetAside;
use crate::commands::streams::border::TargetReader;
use crate::commands::streams::shape::QueryShape;
use crate::commands::streams::source::open_owner_session;
use crate::commands::streams::source_columns::adopt_types;
use crate::commands::streams::zone_rules::Seam;
use crate::commands::streams::{control, is_data_error, now_ms, whole_rows, zone_rules};
use crate::statement::duplicate_results::check_child_name;
use crate::statement::internal_queries::{to_strings, to_ticks};
use crate::statement::row_query::numbered_items;
use crate::statement::{Engine, StatementContext};
use crate::values::coerce::{coerce, value_at};
use sql_context::error::from_datafusion;
use syntax::build;

/// A region whose results need more memory than this is split.
const RESULT_BYTES_MAX: usize = 32 << 20;
/// The memory for each result and each child table, besides their values.
const ROW_OVERHEAD_BYTES: usize = 144;
const TABLE_OVERHEAD_BYTES: usize = 400;
/// After this many splits by time in one round, a key with bad values is set aside for the rest of its region.
const TIME_SPLITS_MAX: usize = 256;
const LOOKUP_TABLES_MAX: usize = 4096;

/// A stream that is ready to compute, for as long as the catalog is the same.
pub(crate) struct Recomputer {
    context: StatementContext,
    stream: Stream,
    source: Arc<Relation>,
    pub(crate) shape: QueryShape,
    pub(crate) key: Option<TableKey>,
    naming_tag: usize,
    /// The converters that make rows of values and of tags comparable as bytes.
    value_encoder: RowConverter,
    tag_encoder: RowConverter,
}

/// Some results, in the target's types.
struct ResultBatch {
    /// For each row, the number of its table and the start of its window.
    ids: Vec<(u32, i64, SecondKey)>,
    values: Vec<ArrayRef>,
    encoded: Rows,
}

/// The results of one region.
struct Results {
    batches: Vec<ResultBatch>,
    tables: Vec<TableRef>,
    table_numbers: HashMap<Name, u32>,
    /// The batch and the row of each result that the target is not known to have.
    missing: HashMap<(u32, i64, SecondKey), (u32, u32)>,
    /// The range of the starts.
    seen: TimeRange,
    memory: MemoryReservation,
}

impl Recomputer {
    pub(crate) async fn new(engine: &Arc<Engine>, stream: Stream) -> Result<Self> {
        let catalog = engine.plane.catalog();
        let target = &stream.target;
        let query = &stream.definition.query;
        let (database, source) = stream.source(&catalog)?;
        stream.definition.check_retention(database.options.precision)?;
        let context = open_owner_session(engine, &stream.database, target, query).await?;
        let shape = QueryShape::analyze(&context, query, database, source).await?;
        if (shape.columns.len(), shape.tags.len()) != (target.columns.len(), target.tags.len()) {
            fail!(DatatypeMismatch, "the columns of table \"{}\" no longer match the query", target.name);
        }
        let encoder = |columns: &[Column]| {
            let fields =
                columns.iter().map(|column| SortField::new(column.data_type.arrow(database.options.precision)));
            RowConverter::new(fields.collect()).map_err(Error::internal)
        };
        let value_encoder = encoder(&target.columns[1..])?;
        let tag_encoder = encoder(&target.tags)?;
        let key = TableKey::choose(&shape, source, target);
        Ok(Self {
            context,
            source: Arc::clone(source),
            stream,
            naming_tag: shape.find_naming_tag(),
            shape,
            key,
            value_encoder,
            tag_encoder,
        })
    }

    /// Recomputes the regions, and returns the number of results. Windows with bad values are added to `set_aside`, and
    /// corrected ones are removed from it.
    pub(crate) async fn run(
        &self,
        claim: &StreamClaim,
        mut regions: Vec<Region>,
        set_aside: &mut SetAside,
    ) -> Result<u64> {
        let mut count = 0;
        let mut time_splits = 0;
        // First try each window that was set aside and that the changes may have corrected.
        for failing in set_aside.list_changed(&regions) {
            match self.run_region(claim, failing.clone()).await {
                Err(error) if is_data_error(&error) => {}
                outcome => outcome.map(|_| set_aside.remove(&failing))?,
            }
        }

        while let Some(region) = regions.pop() {
            match self.run_region(claim, region.clone()).await {
                Err(error) if is_data_error(&error) => {
                    match Box::pin(self.narrow_failure(&region, &mut time_splits)).await? {
                        Some(parts) => regions.extend(parts),
                        None => set_aside.add(&region, error)?,
                    }
                }
                outcome => count += outcome?,
            }
        }
        Ok(count)
    }

    /// Splits a region with a bad value, by key and then by time. The newest part comes last, and so runs first.
    async fn narrow_failure(&self, region: &Region, time_splits: &mut usize) -> Result<Option<Vec<Region>>> {
        let grid = &self.shape.grid;
        let key = self.key.as_ref().map(|key| key.source_name.as_str());
        if let Some(key) = key.filter(|_| region.only_key().is_none()) {
            let mut keys = self.sample_keys(region, key, 0, 1).await?;
            if !keys.is_empty() {
                return Ok(Some(region.split_around(keys.swap_remove(keys.len() / 2))));
            }
        }
        let condition = region.condition((&self.source, self.precision()), grid.contained_rows(region.starts), key);
        let rows =
            self.shape.find_row_times(&self.context, condition).await?.filter(|_| *time_splits < TIME_SPLITS_MAX);
        *time_splits += 1;
        let parts = rows.map(|rows| grid.split_starts(region.starts, rows)).filter(|parts| parts.len() > 1);
        Ok(parts.map(|parts| {
            parts
                .into_iter()
                .map(|starts| {
                    let mut part = region.clone();
                    part.starts = starts;
                    part
                })
                .collect()
        }))
    }

    /// Recomputes one region, in parts if its results do not fit in memory.
    async fn run_region(&self, claim: &StreamClaim, region: Region) -> Result<u64> {
        let mut count = 0;
        let mut regions = match WindowFinder::new(&self.context, &self.stream, &self.source, &self.shape) {
            Some(finder) => Box::pin(finder.widen(&region, self.key.as_ref())).await?,
            None => vec![region],
        };

        while let Some(mut region) = regions.pop() {
            region.starts = region.starts.intersect(self.changeable_starts());
            if region.starts.is_empty() {
                continue;
            }

            let mut results = Results {
                batches: Vec::new(),
                tables: Vec::new(),
                table_numbers: HashMap::new(),
                missing: HashMap::new(),
                seen: TimeRange::NONE,
                memory: self.context.planner.memory().query_reservation("the results of a stream"),
            };
            match self.compute(&region, &mut results).await {
                Err(error) if error.state() == SqlState::OutOfMemory => {
                    regions.extend(Box::pin(self.split_region(region, results)).await?.ok_or(error)?);
                    continue;
                }
                computed => computed?,
            }

            // The query has missed rows if they expired meanwhile, or if the source was dropped.
            self.stream.check_current(&*self.context.engine.plane.refresh().await?)?;
            region.starts = region.starts.intersect(self.changeable_starts());
            results.missing.retain(|(_, start, _), _| region.starts.contains(*start));
            count += results.missing.len() as u64;

            // Make the target equal to the results: first its tags, then the rows to delete, then the rows to write.
            for tables in results.tables.chunks(LOOKUP_TABLES_MAX) {
                self.update_named_children(claim, tables).await?;
            }
            self.compare_with_target(claim, &region, &mut results).await?;
            for batch in &results.batches {
                self.write_missing(claim, batch, &results).await?;
            }
        }
        Ok(count)
    }

    /// Splits a region of which only `results` fit in memory: by time, or else by key, or else by hash.
    async fn split_region(&self, region: Region, results: Results) -> Result<Option<Vec<Region>>> {
        let seen = results.seen;
        if let Some(key) = self.key.as_ref().filter(|_| seen.min == seen.max) {
            let keys =
                results.tables.iter().filter_map(|table| KeyValue::from_tags(table.create.as_ref()?, key.target_tag));
            let fitting_keys = keys.collect::<BTreeSet<_>>().len();
            drop(results);
            let step = (fitting_keys / 2).max(1);
            match self.sample_keys(&region, &key.source_name, step, step).await {
                Ok(borders) if !borders.is_empty() => return Ok(Some(region.split_at_keys(borders))),
                Err(error) if error.state() != SqlState::OutOfMemory => return Err(error),
                _ => {}
            }
        }
        Ok(region.split(seen).map(Vec::from))
    }

    /// Returns every `step`th of the keys that have rows in a region, in ascending order from the index `first`.
    async fn sample_keys(&self, region: &Region, key: &str, first: usize, step: usize) -> Result<Vec<KeyValue>> {
        let mut select = ast::Select {
            distinct: Some(ast::Distinct::Distinct),
            projection: numbered_items(vec![build::column(key)]),
            from: self.shape.select.from.clone(),
            selection: region.condition(
                (&self.source, self.precision()),
                self.shape.grid.contained_rows(region.starts),
                Some(key),
            ),
            ..build::empty_select()
        };
        build::add_condition(&mut select.selection, ast::Expr::IsNotNull(Box::new(build::column(key))));
        let kind = ast::OrderByKind::Expressions(vec![build::ordered(build::number(1), true)]);
        let query = ast::Query { order_by: Some(ast::OrderBy { kind, interpolate: None }), ..build::query(select) };
        let planner = &self.context.planner;
        let planned = planner.plan_query(&query, self.context.plan_context(), &[]).await?;
        let (_, mut batches) = planner.execute(&planned, Vec::new()).await?;
        let mut samples = Vec::new();
        let mut next = first;
        while let Some(batch) = batches.try_next().await? {
            while next < batch.num_rows() {
                samples.extend(KeyValue::new(&value_at(batch.column(0), next)?));
                next += step;
            }
            next -= batch.num_rows();
        }
        Ok(samples)
    }

    fn precision(&self) -> model::Precision {
        self.stream.database.options.precision
    }

    /// Returns the time of the source's newest row, if that is later than `after`.
    pub(crate) async fn find_newest_row(&self, after: i64) -> Result<Option<i64>> {
        let is_later = build::binary(
            build::column(&self.source.columns[0].name),
            ast::BinaryOperator::Gt,
            build::time(after, self.precision()),
        );
        Ok(self.shape.find_row_times(&self.context, Some(is_later)).await?.map(|times| times.max))
    }

    /// Returns the time before which the windows that start are final.
    fn final_before(&self) -> i64 {
        let now_ms = now_ms() - self.context.engine.plane.clock_lead_ms();
        let complete = self.stream.source_cutoff(now_ms).saturating_add(self.shape.grid.slack);
        complete.max(self.stream.definition.since.unwrap_or(i64::MIN))
    }

    /// Returns the starts of the windows that are not final, and that the target keeps.
    fn changeable_starts(&self) -> TimeRange {
        let Stream { database, target, definition } = &self.stream;
        let plane = &self.context.engine.plane;
        let kept = plane.catalog().retention_cutoff(database, target.suid, now_ms() - plane.clock_lead_ms());
        let final_before = self.final_before();
        let first =
            Seam::find(&definition.query, final_before).map_or(final_before, |seam| seam.first_window(&self.stream));
        TimeRange { min: first.max(kept), max: i64::MAX }
    }

    /// Decides which windows are final and which are outdated, after a change of the source, its row type or the time
    /// zone rules.
    ///
    /// # Errors
    ///
    /// 40001 after that, because it alters the stream.
    pub(crate) async fn settle_definition(&self) -> Result<()> {
        if self.stream.definition.query.annotation(Annotation::NeedsBorder) != Some(true) {
            self.adopt_zone_rules().await?;
            Box::pin(adopt_types(&self.context, &self.stream)).await?;
            return self.adopt_row_type().await;
        }
        let mut definition = StreamDefinition::clone(&self.stream.definition);
        let border = self.target().find_border(&self.shape).await?;
        if border > definition.final_before() {
            definition.expired_before = border;
        }
        definition.query.annotate(Annotation::NeedsBorder, false);
        control::store(self.context.plane(), &self.stream, Some(definition)).await?;
        fail!(SerializationFailure, "{} has a new border", self.stream.describe())
    }

    async fn adopt_row_type(&self) -> Result<()> {
        let stream = &self.stream;
        let plane = &self.context.engine.plane;
        let Some(definition) = whole_rows::invalidate_if_outdated(plane, stream).await? else { return Ok(()) };
        control::store(plane.as_ref(), stream, Some(definition)).await?;
        fail!(SerializationFailure, "the source of {} has other columns", stream.describe())
    }

    /// Marks the stored windows that are not final as changed, if they were computed with other time zone rules.
    async fn adopt_zone_rules(&self) -> Result<()> {
        let stream = &self.stream;
        let plane = &self.context.engine.plane;
        let catalog = plane.catalog();
        if !zone_rules::are_outdated(&stream.definition.query) {
            return Ok(());
        }
        let grid = &self.shape.grid;
        let final_before = self.final_before();
        let last_final = self.target().find_last_before(final_before).await?;
        let first_open = self.target().find_start("min", ast::BinaryOperator::GtEq, final_before).await?;
        let last_open = self.target().find_start("max", ast::BinaryOperator::GtEq, final_before).await?;
        if let Some((min, last)) = first_open.zip(last_open) {
            let stored = TimeRange {
                min: min.saturating_sub(grid.extent.overlap),
                max: last.saturating_add(grid.extent.length),
            };
            stream.source_client(plane)?.send(&[HashRange::ALL], WatchAction::Invalidate(stored)).await?;
        }
        let mut definition = StreamDefinition::clone(&stream.definition);
        let seam = Seam::find(&definition.query, final_before)
            .or_else(|| grid.find_seam(last_final, final_before, first_open, stream.database.options.precision));
        if let Some((seam, start)) = seam.zip(last_final).filter(|_| grid.extent.overlap == 0) {
            let start = first_open.filter(|open| *open == seam.first_row).unwrap_or(start);
            if self.shape.find_window_start(&self.context, start, stream.database.options.precision).await? != start {
                zone_rules::check_source_bound(stream, seam, &catalog)?;
            }
        }
        zone_rules::record(&mut definition.query, seam);
        control::store(plane.as_ref(), stream, Some(definition)).await?;
        fail!(SerializationFailure, "{} has new time zone rules", stream.describe())
    }

    fn target(&self) -> TargetReader<'_> {
        TargetReader { context: &self.context, database: &self.stream.database, target: &self.stream.target }
    }

    async fn compute(&self, region: &Region, results: &mut Results) -> Result<()> {
        let mut select = self.shape.select.clone();
        let mut times = region.rows.unwrap_or(self.shape.grid.contained_rows(region.starts));
        if let Some(seam) = Seam::find(&self.stream.definition.query, self.final_before())
            && self.shape.grid.extent.overlap == 0
        {
            let upstream = self.context.engine.plane.catalog().stream(self.stream.definition.source);
            times.min = times.min.max(seam.first_source_row(upstream));
        }
        if let Some(condition) = region.condition(
            (&self.source, self.precision()),
            times,
            self.key.as_ref().map(|key| key.source_name.as_str()),
        ) {
            build::add_condition(&mut select.selection, condition);
        }
        let mut batches = Box::pin(self.context.stream_internal(select, Vec::new())).await?;
        // The query may have been planned with a column that has just been widened.
        Box::pin(adopt_types(&self.context, &self.stream)).await?;
        let mut known_tags = HashMap::new();
        while let Some(batch) = batches.try_next().await? {
            self.add_results(region, &batch, results, &mut known_tags)?;
        }
        Ok(())
    }

    /// Converts columns of the query's result to the types of the target.
    fn convert(&self, arrays: &[ArrayRef], positions: &[usize], columns: &[Column]) -> Result<Vec<ArrayRef>> {
        let precision = self.precision();
        let context = self.context.literal_context();
        let pairs = positions.iter().zip(columns);
        pairs
            .map(|(at, column)| {
                coerce(&arrays[*at], column, precision, &context, || self.context.value_settings())
                    .map_err(|error| error.with_hint(format!("Cast or round column \"{}\" in the query.", column.name)))
            })
            .collect()
    }

    /// Adds the rows of `batch` that belong to the region. The others can be parts of windows.
    fn add_results(
        &self,
        region: &Region,
        batch: &RecordBatch,
        results: &mut Results,
        known_tags: &mut HashMap<Vec<u8>, u32>,
    ) -> Result<()> {
        let target = &self.stream.target;
        let shape = &self.shape;
        let starts = to_ticks(&self.convert(batch.columns(), &shape.columns[..1], &target.columns)?[0])?;
        let tags = self.convert(batch.columns(), &shape.tags, &target.tags)?;
        let second_keys =
            target.second_key().map_or(SecondKeys::Absent, |_| SecondKeys::new(batch.column(shape.columns[1])));
        let encoded_tags = self.tag_encoder.convert_columns(&tags).map_err(Error::internal)?;

        let mut ids = Vec::new();
        let mut rows = Vec::new();
        let mut bytes = 0;
        for (row, start) in starts.iter().enumerate() {
            let start = start.filter(|start| region.starts.contains(*start) && region.open_start != Some(*start));
            let Some(start) = start else { continue };
            let key = encoded_tags.row(row).data();

            // The first row with these tags names their child table, which may belong to another part of the hashes.
            if !known_tags.contains_key(key) {
                let values = tags.iter().map(|tag| value_at(tag, row)).collect::<Result<Vec<_>>>()?;
                let naming = &self.stream.definition.naming;
                let naming_tag = self.naming_tag;
                let name = naming.name_child(if naming.affixes.is_some() {
                    &values[naming_tag..=naming_tag]
                } else {
                    &values
                })?;
                if !region.hashes.contains_table(&name) {
                    continue;
                }
                known_tags.insert(key.to_vec(), results.tables.len() as u32);
                results.table_numbers.insert(name.clone(), results.tables.len() as u32);
                results
                    .tables
                    .push(TableRef { name, create: Some(target.tags.iter().map(|tag| tag.id).zip(values).collect()) });
                bytes += TABLE_OVERHEAD_BYTES + 2 * key.len();
            }

            let id = (known_tags[key], start, second_keys.get(row).into_owned());
            if results.missing.insert(id.clone(), (results.batches.len() as u32, ids.len() as u32)).is_some() {
                fail!(CardinalityViolation, "the query returns several rows with the same time and tags");
            }
            ids.push(id);
            rows.push(row as u32);
        }

        // Only the selected rows are converted, so that a bad value outside the region causes no error.
        let selected = take_arrays(batch.columns(), &UInt32Array::from(rows), None).map_err(Error::internal)?;
        let values = self.convert(&selected, &shape.columns[1..], &target.columns[1..])?;
        let encoded = self.value_encoder.convert_columns(&values).map_err(Error::internal)?;

        // The caller splits the region if its results need too much memory.
        results.seen = results.seen.hull(TimeRange::covering(ids.iter().map(|(_, start, _)| *start)));
        results
            .memory
            .try_grow(bytes + 2 * encoded.size() + ids.len() * ROW_OVERHEAD_BYTES)
            .map_err(from_datafusion)?;
        results.batches.push(ResultBatch { ids, values, encoded });
        if results.memory.size() > RESULT_BYTES_MAX {
            return Err(error!(OutOfMemory, "one window of the stream has too many results"));
        }
        Ok(())
    }

    /// Finds the results that the target already has, and deletes its rows that are no longer results.
    async fn compare_with_target(&self, claim: &StreamClaim, region: &Region, results: &mut Results) -> Result<()> {
        let target = &self.stream.target;
        let suid = self.stream.target.suid;
        let names = ["tbname"].into_iter().chain(target.columns.iter().map(|column| column.name.as_str()));
        let condition = region.condition(
            (target, self.precision()),
            region.starts,
            self.key.as_ref().map(|key| key.target_name.as_str()),
        );
        let mut batches = self.target().read(names.map(build::column).collect(), condition).await?;
        let positions: Vec<usize> = (2..=target.columns.len()).collect();

        while let Some(batch) = batches.try_next().await? {
            let values = self.convert(batch.columns(), &positions, &target.columns[1..])?;
            let stored = self.value_encoder.convert_columns(&values).map_err(Error::internal)?;
            let starts = to_ticks(batch.column(1))?;

            // A child table without any result loses the whole range, and the others lose single rows.
            let mut emptied_tables = BTreeSet::new();
            let mut names = Vec::new();
            let mut keys = Vec::new();
            let stored_keys = target.second_key().map_or(SecondKeys::Absent, |_| SecondKeys::new(&values[0]));
            let mut second_keys = Vec::new();
            for (row, name) in to_strings(batch.column(0))?.into_iter().enumerate() {
                let Some(id) = results
                    .table_numbers
                    .get(name.as_str())
                    .map(|table| (*table, starts.value(row), stored_keys.get(row).into_owned()))
                else {
                    emptied_tables.extend(Some(name).filter(|name| region.hashes.contains_table(name)));
                    continue;
                };
                let result = results
                    .missing
                    .get(&id)
                    .map(|(batch, at)| results.batches[*batch as usize].encoded.row(*at as usize));
                match result {
                    Some(result) if result == stored.row(row) => _ = results.missing.remove(&id),
                    // The result stays missing, so that its write replaces the stored row.
                    Some(_) => {}
                    None => {
                        names.push(name);
                        keys.push(id.1);
                        second_keys.extend(stored_keys.is_present().then_some(id.2));
                    }
                }
            }

            if !emptied_tables.is_empty() {
                claim
                    .write(Change::DeleteRange {
                        suid,
                        tables: Tables::Named(emptied_tables.into_iter().collect()),
                        range: region.starts,
                    })
                    .await?;
            }
            if !keys.is_empty() {
                claim
                    .write(Change::DeleteKeys {
                        suid,
                        ordinals: (0..keys.len() as u32).collect(),
                        names,
                        keys,
                        second_keys,
                    })
                    .await?;
            }
        }
        Ok(())
    }

    /// Gives the tables that SUBTABLE names the present tags of their sources. Fails if a table of an adopted target
    /// has the name of another group.
    async fn update_named_children(&self, claim: &StreamClaim, tables: &[TableRef]) -> Result<()> {
        let Stream { database, target, definition } = &self.stream;
        if definition.naming.affixes.is_none() {
            return Ok(());
        }
        let names: Vec<_> = tables.iter().map(|table| table.name.to_string()).collect();
        for (found, table) in self.context.plane().lookup(database.id, &names).await?.into_iter().zip(tables) {
            if let Some(Table::Child(child)) = found
                && child.parent.suid == target.suid
            {
                check_child_name(&definition.naming, &child.name, &child.tags)?;
                if let Some(values) =
                    table.create.clone().filter(|values| values.iter().map(|(_, value)| value).ne(child.tags.iter()))
                {
                    claim.write(Change::SetTags { suid: target.suid, name: table.name.to_string(), values }).await?;
                }
            }
        }
        Ok(())
    }

    async fn write_missing(&self, claim: &StreamClaim, batch: &ResultBatch, results: &Results) -> Result<()> {
        let target = &self.stream.target;
        let mut rows = Vec::new();
        let mut keys = Vec::new();
        let mut ordinals = Vec::new();
        let mut tables = Vec::new();
        let mut numbers = HashMap::new();
        for (row, (table, start, _)) in (0_u32..).zip(&batch.ids).filter(|(_, id)| results.missing.contains_key(id)) {
            rows.push(row);
            keys.push(*start);
            ordinals.push(*numbers.entry(*table).or_insert_with(|| {
                tables.push(results.tables[*table as usize].clone());
                tables.len() as u32 - 1
            }));
        }
        if rows.is_empty() {
            return Ok(());
        }
        let values = take_arrays(&batch.values, &UInt32Array::from(rows), None).map_err(Error::internal)?;
        let columns = target.columns[1..].iter().zip(values);
        let columns = columns
            .map(|(column, values)| WriteColumn { id: column.id, data_type: column.data_type, values, absent: None })
            .collect();
        claim
            .write(Change::Rows(RowBatch {
                suid: target.suid,
                version: target.version,
                tables,
                ordinals,
                keys: Keys::Given(keys),
                columns,
            }))
            .await
    }
}
