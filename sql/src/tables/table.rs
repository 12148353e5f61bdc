//! Our tables as DataFusion sees them: [`RelationTable`], whose scans go to the vgroups that have the rows.
//!
//! The schema of a time series is its columns, its tags, and a hidden `tbname`; of a plain table its columns and a
//! hidden `_rowid`. A child table is its super table restricted to one name.

use std::fmt;
use std::mem::Discriminant;
use std::sync::Arc;

use datafusion::arrow::array::AsArray;
use datafusion::arrow::datatypes::{FieldRef, Int64Type, Schema, SchemaRef};
use datafusion::catalog::Session;
use datafusion::common::{DFSchema, Result};
use datafusion::datasource::{TableProvider, TableType};
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::empty::EmptyExec;
use futures::TryStreamExt;
use model::catalog::{Catalog, Database};
use model::scan::{ColumnFilter, Order, Output, RowsRequest, ScanRequest, Series, StatisticsRequest, TagsRequest};
use model::schema::{Relation, RelationKind};
use model::write::Overlay;
use model::{ColumnId, DataPlane, Precision, TimeRange, VgroupId};

use super::filter::{Pushed, classify};
use super::layout::{Layout, Layouts};
use crate::asynchronous::asynchronous;
use crate::catalogs::newest;
use crate::exec::end_rows::EndRows;
use crate::exec::partners;
use crate::exec::scan::{Places, VgroupScanExec};
use crate::settings::Pushdown;

/// In the configuration of a query: scans say how many rows there may be, which decides what side a join holds in memory.
pub(crate) struct Estimates;

/// Tables that a narrow scan reads at most.
const NARROW_TABLES_MAX: usize = 16;

/// One relation, or one child of it, in one statement.
#[derive(Clone)]
pub struct RelationTable {
    plane: Arc<dyn DataPlane>,
    relation: Arc<Relation>,
    precision: Precision,
    /// One table only: a child, or the series of a normal or plain table.
    only: Option<String>,
    /// One row per table, from tags alone.
    tags_only: bool,
    /// One row per table, its newest or oldest.
    end_rows: Option<EndRows>,
    /// Distinguishes the scans of one plan.
    scan_number: usize,
    /// The vgroups that have tables of it, with a function from a name to one of them.
    catalog: Arc<Catalog>,
    database: Arc<Database>,
    /// Microseconds since the epoch, for KEEP, where a scan is not told when its statement began.
    now_us: i64,
    overlay: Overlay,
    /// Whether vgroups decide conditions on numbers.
    decides: bool,
    layout: Arc<Layout>,
}

/// Where a [`RelationTable`] comes from.
pub struct TableOrigin<'a> {
    /// The cluster.
    pub plane: &'a Arc<dyn DataPlane>,
    /// The metadata that the statement is planned on.
    pub catalog: &'a Arc<Catalog>,
    /// The relation's database.
    pub database: &'a Arc<Database>,
    /// The relation.
    pub relation: &'a Arc<Relation>,
    /// The name of the child, if it is one.
    pub child: Option<&'a str>,
    /// What is known of columns.
    pub layouts: &'a Layouts,
    /// Microseconds since the epoch, for KEEP.
    pub now_us: i64,
    /// What the transaction holds.
    pub overlay: Overlay,
    /// Whether vgroups decide conditions on numbers.
    pub decides: bool,
}

impl RelationTable {
    /// The table.
    #[must_use]
    pub fn new(origin: TableOrigin<'_>) -> Self {
        let relation = origin.relation;
        let precision = origin.database.options.precision;
        let single = (relation.kind != RelationKind::Super).then_some(relation.name.as_str());
        Self {
            plane: Arc::clone(origin.plane),
            relation: Arc::clone(relation),
            precision,
            only: origin.child.or(single).map(str::to_owned),
            tags_only: false,
            end_rows: None,
            scan_number: 0,
            catalog: Arc::clone(origin.catalog),
            database: Arc::clone(origin.database),
            now_us: origin.now_us,
            overlay: origin.overlay,
            decides: origin.decides,
            layout: origin.layouts.of(relation, precision),
        }
    }

    /// The same table with one row per child instead of one per stored row: only tags and `tbname` may be asked for.
    #[must_use]
    pub fn with_tags_only(mut self) -> Self {
        self.tags_only = true;
        self
    }

    /// Returns the same table with only one stored row of each child. Vgroups must decide all conditions of its scan.
    pub(crate) fn with_end_rows(&self, end_rows: EndRows) -> Self {
        Self { end_rows: Some(end_rows), ..self.clone() }
    }

    pub(crate) fn reads_end_rows(&self) -> bool {
        self.end_rows.is_some()
    }

    /// Whether it is a time series with all its rows.
    pub(crate) fn reads_history(&self) -> bool {
        self.relation.is_time_series() && !self.tags_only && self.end_rows.is_none()
    }

    pub(crate) fn with_scan_number(&self, scan_number: usize) -> Self {
        Self { scan_number, ..self.clone() }
    }

    pub(crate) fn scan_number(&self) -> usize {
        self.scan_number
    }

    pub(crate) fn is_same_table(&self, other: &Self) -> bool {
        self.database.id == other.database.id && Arc::ptr_eq(&self.relation, &other.relation) && self.only == other.only
    }

    /// Returns what a vgroup is asked for to get each column.
    pub(crate) fn outputs(&self) -> &[Output] {
        &self.layout.outputs
    }

    /// The place of the time of its rows, if they have one.
    pub(crate) fn key(&self) -> Option<usize> {
        self.relation.is_time_series().then_some(0)
    }

    /// How many of its columns `*` means: the first ones.
    pub(crate) fn starred(&self) -> usize {
        let child = self.relation.kind == RelationKind::Super && self.only.is_some();
        self.relation.columns.len() + if child { 0 } else { self.relation.tags.len() }
    }

    /// Whether these filters leave so few tables that one thread reads them sooner than several.
    #[must_use]
    pub fn is_narrow(&self, filters: &[Expr]) -> bool {
        self.chosen(filters, self.now_us).is_narrow()
    }

    /// Whether these filters and the others are the same to a scan.
    pub(crate) fn reads_alike(&self, filters: &[Expr], others: &[Expr]) -> bool {
        self.chosen(filters, self.now_us) == self.chosen(others, self.now_us)
    }

    /// Whether a scan decides a condition by itself.
    pub(crate) fn is_decided(&self, filter: &Expr) -> bool {
        match self.classify(filter) {
            Pushed::Range(_) | Pushed::Names(_) | Pushed::Tags => true,
            Pushed::Condition(_) => self.decides,
            Pushed::Within(_) | Pushed::Bounds(_) | Pushed::Nothing => false,
        }
    }

    /// What a condition is to a scan.
    pub(crate) fn classify(&self, filter: &Expr) -> Pushed {
        classify(filter, &self.relation, self.precision)
    }

    /// The same, whatever its values.
    pub(crate) fn kind(&self, filter: &Expr) -> Discriminant<Pushed> {
        std::mem::discriminant(&self.classify(filter))
    }

    /// The name of the only table that it reads.
    pub(crate) fn only(&self) -> Option<&str> {
        self.only.as_deref()
    }

    /// Whether it gives stored rows, and no more than those.
    pub(crate) fn is_of_rows(&self) -> bool {
        !self.tags_only && self.overlay.is_empty()
    }

    /// Where a scan with these filters that begins at `now_us` reads, and when, and which rows; None if nowhere. And whether
    /// it is a narrow one.
    pub(crate) async fn places(
        &self,
        state: &dyn Session,
        filters: &[Expr],
        now_us: i64,
    ) -> Result<Option<(Places, bool)>> {
        let chosen = self.chosen(filters, now_us);
        if chosen.range.is_empty() {
            return Ok(None);
        }
        let narrow = chosen.is_narrow();
        let targets = self.targets(state, chosen.names, chosen.tags).await?;
        let (range, conditions) = (chosen.range, chosen.conditions);
        Ok((!targets.is_empty()).then_some((Places { targets, range, conditions }, narrow)))
    }

    /// Vgroups and tables to read. `names` restricts them, `predicates` chooses among them by their tags.
    async fn targets(
        &self,
        state: &dyn Session,
        names: Option<Vec<String>>,
        predicates: Vec<Expr>,
    ) -> Result<Vec<(VgroupId, Series)>> {
        let (catalog, database) = newest(self.plane.as_ref(), &self.catalog, &self.database);
        let mut targets: Vec<(VgroupId, Series)> = match names {
            None => database.vgroups.iter().map(|vgroup| (*vgroup, Series::All)).collect(),
            Some(names) => {
                let mut per_vgroup = std::collections::BTreeMap::<VgroupId, Vec<String>>::new();
                for name in names {
                    per_vgroup.entry(catalog.vgroup_of(&database, &name).id).or_default().push(name);
                }
                per_vgroup.into_iter().map(|(vgroup, names)| (vgroup, Series::Named(names.into()))).collect()
            }
        };
        if let Some(predicate) = conjunction(predicates) {
            let chosen = targets.into_iter().map(|(vgroup, series)| self.choose(state, vgroup, series, &predicate));
            targets = futures::future::try_join_all(chosen).await?;
            targets.retain(|(_, series)| !matches!(series, Series::Sids(sids) if sids.is_empty()));
        }
        Ok(targets)
    }

    /// The tables of one vgroup whose tags satisfy `predicate`.
    async fn choose(
        &self,
        state: &dyn Session,
        vgroup: VgroupId,
        series: Series,
        predicate: &Expr,
    ) -> Result<(VgroupId, Series)> {
        let wanted = predicate.column_refs();
        let used = self.relation.tags.iter().filter(|tag| wanted.iter().any(|column| column.name == tag.name));
        let request = TagsRequest {
            relation: Arc::clone(&self.relation),
            precision: self.precision,
            tags: used.map(|tag| tag.id).collect(),
            series,
            bare: !wanted.iter().any(|column| column.name == "tbname"),
        };
        let schema = DFSchema::try_from(self.described(&request.schema()))?;
        let bare = crate::tables::filter::without_qualifiers(predicate.clone())?;
        let physical = state.create_physical_expr(bare, &schema)?;
        let (sids, _) = partners::choose(self.plane.as_ref(), vgroup, request, &physical).await?;
        Ok((vgroup, Series::Sids(sids.into())))
    }

    /// How many rows the vgroups have for a scan, about. None if one of them does not say.
    async fn estimate(&self, targets: &[(VgroupId, Series)], range: TimeRange) -> Option<usize> {
        let of = |(vgroup, series): &(VgroupId, Series)| {
            let (vgroup, relation) = (*vgroup, Arc::clone(&self.relation));
            let some = match series {
                Series::All => None,
                Series::Named(names) => Some(names.len()),
                Series::Sids(sids) => Some(sids.len()),
            };
            async move {
                let request = StatisticsRequest { relation, range };
                let batches = self.plane.scan(vgroup, ScanRequest::Statistics(request)).await;
                let counts = batches.ok()?.try_next().await.ok()??;
                let count = |at: usize| counts.column(at).as_primitive::<Int64Type>().value(0) as usize;
                let (tables, rows) = (count(0), count(1));
                Some(match some {
                    _ if self.tags_only || self.reads_end_rows() => some.unwrap_or(tables),
                    Some(some) => rows / tables.max(1) * some,
                    None => rows,
                })
            }
        };
        let counts = futures::future::join_all(targets.iter().map(of)).await;
        counts.into_iter().sum()
    }

    /// The schema of tags with what this table says of their types: an operator of JSON must know JSON from text.
    fn described(&self, tags: &SchemaRef) -> Schema {
        let of = |field: &FieldRef| {
            let own = self.layout.schema.field_with_name(field.name()).ok();
            let metadata = own.map(|own| own.metadata().clone()).unwrap_or_default();
            field.as_ref().clone().with_metadata(metadata)
        };
        Schema::new(tags.fields().iter().map(of).collect::<Vec<_>>())
    }

    /// A row needs at least one column on its way: of none asked for, the cheapest is taken and left out again.
    fn requested(&self, projection: Option<&Vec<usize>>) -> (Vec<usize>, SchemaRef) {
        let Layout { schema, outputs } = self.layout.as_ref();
        let all = || (0..outputs.len()).collect();
        let wanted: Vec<usize> = projection.map_or_else(all, Clone::clone);
        let schema = Schema::new(wanted.iter().map(|at| Arc::clone(&schema.fields()[*at])).collect::<Vec<_>>());
        (wanted, Arc::new(schema))
    }

    fn rows(&self, wanted: &[usize], chosen: &Chosen, limit: Option<usize>, series: Series) -> RowsRequest {
        let output = if wanted.is_empty() {
            vec![Output::Column(ColumnId::KEY)]
        } else {
            wanted.iter().map(|at| self.layout.outputs[*at]).collect()
        };
        RowsRequest {
            relation: Arc::clone(&self.relation),
            precision: self.precision,
            output,
            series,
            range: chosen.range,
            filters: chosen.bounds.clone(),
            conditions: chosen.conditions.clone(),
            order: if self.only.is_some() { Order::SeriesTime } else { Order::Any },
            limit,
            overlay: self.overlay.clone(),
            cachemodel: self.database.options.cachemodel,
        }
    }

    fn tags(&self, wanted: &[usize], series: Series) -> (TagsRequest, Vec<usize>) {
        let mut tags = Vec::new();
        let mut keep = Vec::new();
        for at in wanted {
            match self.layout.outputs[*at] {
                Output::Tag(id) => {
                    keep.push(4 + tags.len());
                    tags.push(id);
                }
                _ => keep.push(1),
            }
        }
        let (relation, precision) = (Arc::clone(&self.relation), self.precision);
        let request = TagsRequest { relation, precision, tags, series, bare: false };
        (request, keep)
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let began = state.execution_props().query_execution_start_time;
        let chosen = self.chosen(filters, began.map_or(self.now_us, |began| began.timestamp_micros()));
        let (wanted, schema) = self.requested(projection);
        let targets = if chosen.range.is_empty() && !self.tags_only {
            Vec::new()
        } else {
            self.targets(state, chosen.names.clone(), chosen.tags.clone()).await?
        };
        if targets.is_empty() {
            return Ok(Arc::new(EmptyExec::new(schema)));
        }
        let estimated = state.config().get_extension::<Estimates>().is_some();
        let estimate = if estimated { self.estimate(&targets, chosen.range).await } else { None };
        let mut keep: Vec<usize> = (0..wanted.len()).collect();
        let mut requests = Vec::new();
        for (vgroup, series) in targets {
            if self.tags_only {
                let (request, columns) = self.tags(&wanted, series);
                keep = columns;
                requests.push((vgroup, ScanRequest::Tags(request)));
            } else if let Some(end_rows) = &self.end_rows {
                let pushdown = state.config().options().extensions.get::<Pushdown>().copied().unwrap_or_default();
                let (request, columns) = end_rows.build_request(self.rows(&wanted, &chosen, None, series), pushdown);
                keep = columns[..wanted.len()].to_vec();
                requests.push((vgroup, ScanRequest::Aggregate(request)));
            } else {
                requests.push((vgroup, ScanRequest::Rows(self.rows(&wanted, &chosen, limit, series))));
            }
        }
        let name = self.only.clone().unwrap_or_else(|| self.relation.name.clone());
        let scan = VgroupScanExec::new(Arc::clone(&self.plane), name, requests, keep, schema);
        Ok(Arc::new(scan.with_estimate(estimate).with_number(self.scan_number).with_end_rows(self.end_rows.clone())))
    }
}

/// What the filters of a scan come to.
#[derive(PartialEq)]
struct Chosen {
    range: TimeRange,
    names: Option<Vec<String>>,
    bounds: Vec<ColumnFilter>,
    conditions: Vec<ColumnFilter>,
    tags: Vec<Expr>,
}

impl Chosen {
    fn is_narrow(&self) -> bool {
        self.names.as_ref().is_some_and(|names| names.len() <= NARROW_TABLES_MAX)
    }
}

impl RelationTable {
    /// What KEEP hides nothing of, at a time in microseconds since the epoch.
    fn kept(&self, now_us: i64) -> TimeRange {
        if !self.relation.is_time_series() {
            return TimeRange::ALL;
        }
        let now_ms = now_us.div_euclid(1000) - self.plane.ahead_ms();
        TimeRange { min: self.catalog.keep_floor(&self.database, self.relation.suid, now_ms), max: i64::MAX }
    }

    fn chosen(&self, filters: &[Expr], now_us: i64) -> Chosen {
        let names = self.only.clone().map(|name| vec![name]);
        let (bounds, conditions, tags) = (Vec::new(), Vec::new(), Vec::new());
        let mut chosen = Chosen { range: self.kept(now_us), names, bounds, conditions, tags };
        for filter in filters {
            match self.classify(filter) {
                Pushed::Range(range) | Pushed::Within(range) => chosen.range = chosen.range.intersect(range),
                Pushed::Names(names) => {
                    let known = chosen.names.take();
                    chosen.names = Some(match known {
                        None => names.into_iter().collect(),
                        Some(known) => known.into_iter().filter(|name| names.contains(name)).collect(),
                    });
                }
                Pushed::Tags => chosen.tags.push(filter.clone()),
                Pushed::Condition(condition) if self.decides => chosen.conditions.push(condition),
                Pushed::Condition(bounds) | Pushed::Bounds(bounds) => chosen.bounds.push(bounds),
                Pushed::Nothing => {}
            }
        }
        chosen
    }
}

impl TableProvider for RelationTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.layout.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        let of = |filter: &&Expr| match self.classify(filter) {
            Pushed::Names(_) | Pushed::Tags => TableProviderFilterPushDown::Exact,
            Pushed::Range(_) if !self.tags_only => TableProviderFilterPushDown::Exact,
            Pushed::Condition(_) if !self.tags_only && self.decides => TableProviderFilterPushDown::Exact,
            Pushed::Condition(_) | Pushed::Within(_) | Pushed::Bounds(_) if !self.tags_only => {
                TableProviderFilterPushDown::Inexact
            }
            _ => TableProviderFilterPushDown::Unsupported,
        };
        Ok(filters.iter().map(of).collect())
    }

    asynchronous!(scan);
}

impl fmt::Debug for RelationTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RelationTable({}, {:?})", self.relation.name, self.only)
    }
}
