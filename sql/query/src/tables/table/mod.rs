//! Presents stored tables to DataFusion as a [`RelationTable`], whose scans read from the vgroups that store the rows.
//!
//! The schema of a time series has its columns, its tags and a hidden `tbname`. That of a plain table has its columns
//! and a hidden `_rowid`. A child table is treated as its super table, restricted to one table name.

mod lookup;
mod restrictions;

use std::fmt;
use std::mem::Discriminant;
use std::sync::Arc;

use datafusion::arrow::datatypes::{FieldRef, Schema, SchemaRef};
use datafusion::catalog::Session;
use datafusion::common::{DFSchema, Result};
use datafusion::datasource::{TableProvider, TableType};
use datafusion::execution::memory_pool::MemoryPool;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown};
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::{ExecutionPlan, PhysicalExpr};
use model::access::TagCondition;
use model::catalog::{Catalog, Database};
use model::scan::{
    ColumnFilter, KeyedRequest, Order, Output, RowsRequest, ScanRequest, Series, TagFilter, TagsRequest,
};
use model::schema::{Relation, RelationKind};
use model::write::Overlay;
use model::{ColumnId, DataPlane, Precision, TimeRange, VgroupId};

pub(crate) use self::lookup::LookupRequest;
use self::restrictions::ScanRestrictions;
use super::conditions::ConditionBuilder;
use super::filter::{ScanPredicate, classify};
use super::keys::extract_tag_filters;
use super::layout::{LayoutCache, TableLayout};
use super::unique_tags::WindowKeys;
use crate::exec::end_rows::EndRows;
use crate::exec::join_filter;
use crate::exec::key_sets::is_unique_key;
use crate::exec::scan::{ScanTargets, VgroupScanExec};
use crate::exec::vgroup_read::fetch_statistics;
use sql_context::access::tags::select_series;
use sql_context::asynchronous;
use sql_context::catalogs::latest_catalog;
use sql_context::error::to_datafusion;
use sql_context::memory::query_context::with_planning_pool;
use sql_context::settings::Pushdown;

/// A marker in a query's configuration that makes scans estimate their row counts. The estimates determine the side
/// that a join holds in memory.
pub(crate) struct EstimateRows;

/// In the configuration of a query, the number of a scan that has far more rows than all others.
pub(crate) struct DominantScan(pub(crate) usize);

/// The maximum number of tables, selected by name, for which a scan runs on one thread. For so few tables, that is
/// faster than using several.
pub(crate) const NARROW_TABLES_MAX: usize = 16;

/// The number of rows assumed for each table under a condition on tags. The real statistics include hidden tables, and
/// EXPLAIN would reveal them through the order of joins.
pub(crate) const ASSUMED_TABLE_ROWS: usize = 100_000;

/// The DataFusion table provider for one relation, or one of its child tables, within one statement.
#[derive(Clone)]
pub struct RelationTable {
    plane: Arc<dyn DataPlane>,
    relation: Arc<Relation>,
    precision: Precision,
    /// The name of the child, normal or plain table to read. `None` for a super table or a sharded one.
    single_table: Option<String>,
    /// The condition that limits the reader to some child tables.
    condition: Option<Arc<TagCondition>>,
    /// Whether the scan returns one row per table, built from its tags alone.
    tags_only: bool,
    /// Set if the scan returns only the newest or oldest row of each table.
    end_rows: Option<EndRows>,
    /// Set if only the newest or oldest rows of each device in a plain table are needed.
    extreme_times: Option<ColumnFilter>,
    /// The limit of a sort above the joins, if its first key is a column of this scan.
    ranked_rows: Option<usize>,
    /// The number that distinguishes this scan from the others in its plan.
    scan_number: usize,
    /// The catalog, which lists the relation's vgroups and maps table names to them.
    catalog: Arc<Catalog>,
    database: Arc<Database>,
    /// The time of planning, in microseconds since the epoch. A scan uses it to skip rows that have expired under KEEP.
    /// If the scan is given the start time of its statement, it uses that instead.
    now_us: i64,
    overlay: Overlay,
    /// Whether the vgroups apply conditions to every row, so that no filter is needed above the scan.
    exact_filters: bool,
    /// Whether rows may be looked up by primary key, and tables by tag.
    use_keys: bool,
    layout: Arc<TableLayout>,
}

/// A compiled predicate that selects child tables.
struct TagPredicate {
    /// The request for the tags that `expression` reads.
    request: TagsRequest,
    /// Filters that all selected tables pass. With them, a vgroup need not list every table.
    filters: Arc<[TagFilter]>,
    expression: Arc<dyn PhysicalExpr>,
    memory: Arc<dyn MemoryPool>,
}

/// The arguments for creating a [`RelationTable`].
pub struct RelationTableArgs<'a> {
    /// The data plane to read from.
    pub plane: &'a Arc<dyn DataPlane>,
    /// The catalog version against which the statement is planned.
    pub catalog: &'a Arc<Catalog>,
    /// The relation's database.
    pub database: &'a Arc<Database>,
    /// The relation to read.
    pub relation: &'a Arc<Relation>,
    /// The name of the child table, if only one is read.
    pub child: Option<&'a str>,
    /// The cache of relation layouts.
    pub layouts: &'a LayoutCache,
    /// The current time for retention (KEEP), in microseconds since the epoch.
    pub now_us: i64,
    /// The transaction's uncommitted writes to the relation.
    pub overlay: Overlay,
    /// Whether the vgroups apply conditions to every row, so that no filter is needed above the scan.
    pub exact_filters: bool,
    /// Whether rows may be looked up by primary key, and tables by tag.
    pub use_keys: bool,
}

impl RelationTable {
    /// Creates the table provider for the relation or child table in `origin`.
    #[must_use]
    pub fn new(origin: RelationTableArgs<'_>) -> Self {
        let relation = origin.relation;
        let precision = origin.database.options.precision;
        let single = (relation.kind != RelationKind::Super && !relation.is_sharded()).then_some(relation.series());
        Self {
            plane: Arc::clone(origin.plane),
            relation: Arc::clone(relation),
            precision,
            single_table: origin.child.or(single).map(str::to_owned),
            condition: None,
            tags_only: false,
            end_rows: None,
            extreme_times: None,
            ranked_rows: None,
            scan_number: 0,
            catalog: Arc::clone(origin.catalog),
            database: Arc::clone(origin.database),
            now_us: origin.now_us,
            overlay: origin.overlay,
            exact_filters: origin.exact_filters,
            use_keys: origin.use_keys,
            layout: origin.layouts.get_or_build(relation, precision),
        }
    }

    /// Hides the child tables whose tags do not satisfy `condition`. It is evaluated for each execution, before any
    /// predicate of the query.
    #[must_use]
    pub fn with_condition(self, condition: Option<TagCondition>) -> Self {
        Self { condition: condition.map(Arc::new), ..self }
    }

    /// Returns whether a condition on tags may hide child tables.
    pub(crate) fn has_condition(&self) -> bool {
        self.condition.is_some()
    }

    /// Makes the table return one row per child table instead of the stored rows. Only tags and `tbname` can then be
    /// selected.
    #[must_use]
    pub fn with_tags_only(mut self) -> Self {
        self.tags_only = true;
        self
    }

    /// Returns a copy that reads only the newest or oldest row of each child table. The vgroups must be able to
    /// evaluate all predicates of its scan.
    pub(crate) fn with_end_rows(&self, end_rows: EndRows) -> Self {
        Self { end_rows: Some(end_rows), ..self.clone() }
    }

    /// Returns a copy that may omit the rows that fail a [`model::scan::ValueTest::Extreme`].
    pub(crate) fn with_extreme_times(&self, filter: ColumnFilter) -> Self {
        Self { extreme_times: Some(filter), ..self.clone() }
    }

    /// Returns a copy of which a sort above the joins needs only about the best `rows`.
    pub(crate) fn with_ranked_rows(&self, rows: usize) -> Self {
        Self { ranked_rows: Some(rows), ..self.clone() }
    }

    pub(crate) fn ranked_rows(&self) -> Option<usize> {
        self.ranked_rows
    }

    /// Returns whether the scan is restricted to the newest or oldest row of each table.
    pub(crate) fn reads_end_rows(&self) -> bool {
        self.end_rows.is_some()
    }

    /// Returns whether this is a time series whose scan returns all rows, rather than one row per table.
    pub(crate) fn reads_all_rows(&self) -> bool {
        self.relation.is_time_series() && !self.tags_only && self.end_rows.is_none()
    }

    /// Returns a copy with the given scan number, which identifies the scan within its plan.
    pub(crate) fn with_scan_number(&self, scan_number: usize) -> Self {
        Self { scan_number, ..self.clone() }
    }

    /// Returns the number that identifies this scan within its plan.
    pub(crate) fn scan_number(&self) -> usize {
        self.scan_number
    }

    /// Returns whether both providers read the same version of the same relation or child table, under the same
    /// condition.
    pub(crate) fn is_same_table(&self, other: &Self) -> bool {
        self.database.id == other.database.id
            && Arc::ptr_eq(&self.relation, &other.relation)
            && self.single_table == other.single_table
            && self.condition == other.condition
    }

    /// Returns, for each column of the schema, what a vgroup must read for it: a data column, a tag or the table name.
    pub(crate) fn outputs(&self) -> &[Output] {
        &self.layout.outputs
    }

    /// Returns whether `filters` select so few tables that one thread reads them faster than several.
    #[must_use]
    pub fn is_narrow(&self, filters: &[Expr]) -> bool {
        self.collect_restrictions(filters, self.now_us).is_narrow()
    }

    /// Returns whether `filters` and `others` make a scan read the same data.
    pub(crate) fn reads_same_data(&self, filters: &[Expr], others: &[Expr]) -> bool {
        self.collect_restrictions(filters, self.now_us) == self.collect_restrictions(others, self.now_us)
    }

    /// Returns whether the scan evaluates `filter` exactly, so that no filter operator is needed above it.
    pub(crate) fn is_exact_filter(&self, filter: &Expr) -> bool {
        match self.classify(filter) {
            ScanPredicate::ExactRange(_) | ScanPredicate::Names(_) | ScanPredicate::Tags => true,
            ScanPredicate::ExactBounds(_) => self.exact_filters,
            ScanPredicate::ImpliedBounds(_)
            | ScanPredicate::InexactRange(_)
            | ScanPredicate::InexactBounds(_)
            | ScanPredicate::Alternatives(_)
            | ScanPredicate::Unsupported => false,
        }
    }

    /// Returns whether the scan evaluates `filter` exactly, on the values of a column.
    pub(crate) fn is_exact_column_filter(&self, filter: &Expr) -> bool {
        self.exact_filters && matches!(self.classify(filter), ScanPredicate::ExactBounds(_))
    }

    /// Returns a copy that reads another child table.
    pub(crate) fn with_child(&self, name: &str) -> Self {
        Self { single_table: Some(name.to_owned()), ..self.clone() }
    }

    pub(crate) fn relation(&self) -> &Relation {
        &self.relation
    }

    pub(crate) fn database(&self) -> &Database {
        &self.database
    }

    pub(crate) fn plane(&self) -> &Arc<dyn DataPlane> {
        &self.plane
    }

    pub(crate) fn with_overlay(&self, overlay: Overlay) -> Self {
        Self { overlay, ..self.clone() }
    }

    pub(crate) fn with_plane(&self, plane: Arc<dyn DataPlane>) -> Self {
        Self { plane, ..self.clone() }
    }

    pub(crate) fn suid(&self) -> model::Suid {
        self.relation.suid
    }

    pub(crate) fn is_plain(&self) -> bool {
        !self.relation.is_time_series()
    }

    /// Returns whether `filters` list keys that the scan looks up.
    pub(crate) fn has_keys(&self, filters: &[Expr]) -> bool {
        self.lookup_keys().iter().any(|key| key.extract_keys(filters).is_some())
    }

    /// Returns the number of unique keys that `filters` list, if they do.
    pub(crate) fn count_unique_keys(&self, filters: &[Expr]) -> Option<usize> {
        let (columns, keys) = self.collect_restrictions(filters, self.now_us).keys?;
        is_unique_key(&self.relation, &columns).then(|| keys.len())
    }

    /// Estimates the number of rows in the tables and the time range that `filters` select.
    pub(crate) async fn measure(&self, state: &dyn Session, filters: &[Expr]) -> Result<Option<usize>> {
        Ok(match self.scan_targets(state, filters, self.now_us).await? {
            Some((found, _)) => self.estimate_rows(&found.targets, found.range).await?,
            None => Some(0),
        })
    }

    /// Determines how a scan of this table can use `filter`.
    pub(crate) fn classify(&self, filter: &Expr) -> ScanPredicate {
        classify(
            filter,
            ConditionBuilder {
                relation: &self.relation,
                precision: self.precision,
                allows_all_tests: self.exact_filters,
            },
        )
    }

    pub(crate) const fn allows_all_tests(&self) -> bool {
        self.exact_filters
    }

    /// Returns the kind of pushdown that `filter` gets, such as a time range or a tag filter, without the specific
    /// bounds or names.
    pub(crate) fn predicate_kind(&self, filter: &Expr) -> Discriminant<ScanPredicate> {
        std::mem::discriminant(&self.classify(filter))
    }

    /// Returns the table name if the scan is restricted to a single table.
    pub(crate) fn single_table(&self) -> Option<&str> {
        self.single_table.as_deref()
    }

    /// Returns false if the scan reads only tags.
    pub(crate) fn reads_stored_rows(&self) -> bool {
        !self.tags_only
    }

    /// Determines what a scan with `filters` reads: its tables, time range and column predicates. Rows that have
    /// expired by `now_us` are excluded. The returned boolean is true if there are few enough tables for one thread.
    /// Returns `None` if there is nothing to read.
    pub(crate) async fn scan_targets(
        &self,
        state: &dyn Session,
        filters: &[Expr],
        now_us: i64,
    ) -> Result<Option<(ScanTargets, bool)>> {
        let chosen = self.collect_restrictions(filters, now_us);
        if chosen.range.is_empty() {
            return Ok(None);
        }

        let targets = self.resolve_vgroups(state, chosen.names, chosen.tags).await?;
        let tables: Option<usize> = targets.iter().map(|(_, series)| series.count()).sum();
        let narrow = tables.is_some_and(|tables| tables <= NARROW_TABLES_MAX);
        let ScanRestrictions { range, bounds, alternatives, conditions, keys, .. } = chosen;
        let plane = Arc::clone(&self.plane);
        Ok((!targets.is_empty()).then_some((
            ScanTargets { plane, targets, range, bounds, alternatives, conditions, keys, overlay: Vec::new() },
            narrow,
        )))
    }

    /// Returns the vgroups that have the tables with these `names`, or all vgroups.
    fn locate_tables(&self, names: Option<Vec<String>>) -> Vec<(VgroupId, Series)> {
        let (catalog, database) = latest_catalog(self.plane.as_ref(), &self.catalog, &self.database);
        match names {
            None => database.vgroups.iter().map(|vgroup| (*vgroup, Series::All)).collect(),
            Some(names) if names.len() == 1 => {
                vec![(catalog.vgroup_of(&database, &names[0]).id, Series::Named(names.into()))]
            }
            Some(names) => {
                let mut per_vgroup = std::collections::BTreeMap::<VgroupId, Vec<String>>::new();
                for name in names {
                    per_vgroup.entry(catalog.vgroup_of(&database, &name).id).or_default().push(name);
                }
                per_vgroup.into_iter().map(|(vgroup, names)| (vgroup, Series::Named(names.into()))).collect()
            }
        }
    }

    /// Returns the vgroups to read, with the tables in each. The tables must be among `names`, if given, and their tags
    /// must satisfy the reader's condition and `predicates`.
    async fn resolve_vgroups(
        &self,
        state: &dyn Session,
        names: Option<Vec<String>>,
        predicates: Vec<Expr>,
    ) -> Result<Vec<(VgroupId, Series)>> {
        let mut targets = self.locate_tables(names);
        let predicate =
            conjunction(predicates).map(|predicate| self.compile_tag_predicate(state, predicate)).transpose()?;
        if predicate.is_some() || self.has_condition() {
            let chosen =
                targets.into_iter().map(|(vgroup, series)| self.select_tables(vgroup, series, predicate.as_ref()));
            targets = futures::future::try_join_all(chosen).await?;
            targets.retain(|(_, series)| !matches!(series, Series::Sids(sids) if sids.is_empty()));
        }
        Ok(targets)
    }

    /// Returns the tables of one vgroup whose tags satisfy the reader's condition and `predicate`.
    async fn select_tables(
        &self,
        vgroup: VgroupId,
        mut series: Series,
        predicate: Option<&TagPredicate>,
    ) -> Result<(VgroupId, Series)> {
        // This takes two passes, because an error of the predicate, such as a division by zero, would reveal a tag.
        if let Some(condition) = &self.condition {
            let visible = select_series(self.plane.as_ref(), vgroup, &self.relation, self.precision, series, condition);
            series = visible.await.map_err(to_datafusion)?;
        }
        let Some(TagPredicate { request, filters, expression, memory }) = predicate else {
            return Ok((vgroup, series));
        };
        let request = TagsRequest { series, ..request.clone() };
        let request = if filters.is_empty() {
            ScanRequest::Tags(request)
        } else {
            ScanRequest::TagLookup(request, Arc::clone(filters))
        };
        let selecting = join_filter::select_tables(self.plane.as_ref(), vgroup, request, expression);
        let (sids, _) = with_planning_pool(memory, selecting).await?;
        Ok((vgroup, Series::Sids(sids.into())))
    }

    fn compile_tag_predicate(&self, state: &dyn Session, predicate: Expr) -> Result<TagPredicate> {
        let referenced = predicate.column_refs();
        let used: Vec<_> =
            self.relation.tags.iter().filter(|tag| referenced.iter().any(|column| column.name == tag.name)).collect();
        let filters = if self.use_keys { extract_tag_filters(&predicate, &used, self.precision) } else { Vec::new() };
        let request = TagsRequest {
            relation: Arc::clone(&self.relation),
            precision: self.precision,
            tags: used.iter().map(|tag| tag.id).collect(),
            series: Series::All,
            bare: !referenced.iter().any(|column| column.name == "tbname"),
        };
        let schema = DFSchema::try_from(self.with_type_metadata(&request.schema()))?;
        let expression = state.create_physical_expr(super::filter::without_qualifiers(predicate)?, &schema)?;
        let memory = Arc::clone(&state.runtime_env().memory_pool);
        Ok(TagPredicate { request, filters: filters.into(), expression, memory })
    }

    /// Estimates the number of rows that a scan returns. Returns `None` if a vgroup does not provide statistics. Fails
    /// if one has no leader, for which the scan would wait once more.
    async fn estimate_rows(&self, targets: &[(VgroupId, Series)], range: TimeRange) -> Result<Option<usize>> {
        let estimate_vgroup = |(vgroup, series): &(VgroupId, Series)| {
            let vgroup = *vgroup;
            let relation = Arc::clone(&self.relation);
            let some = series.count();
            async move {
                if self.has_condition() {
                    return Ok(some.map(|tables| tables * if self.reads_all_rows() { ASSUMED_TABLE_ROWS } else { 1 }));
                }
                let (tables, rows) = match fetch_statistics(self.plane.as_ref(), vgroup, relation, range).await {
                    Ok(counts) => counts,
                    Err(error) if error.state() == model::SqlState::CannotConnectNow => {
                        return Err(to_datafusion(error));
                    }
                    Err(_) => return Ok(None),
                };
                Ok(Some(match some {
                    _ if self.tags_only || self.reads_end_rows() => some.unwrap_or(tables),
                    Some(some) => rows / tables.max(1) * some,
                    None => rows,
                }))
            }
        };
        let counts = futures::future::try_join_all(targets.iter().map(estimate_vgroup)).await?;
        Ok(counts.into_iter().sum())
    }

    /// Adds this table's type metadata to a schema of tags, so that JSON operators can distinguish JSON from text.
    fn with_type_metadata(&self, tags: &SchemaRef) -> Schema {
        let add_metadata = |field: &FieldRef| {
            let table_field = self.layout.schema.field_with_name(field.name()).ok();
            let metadata = table_field.map(|table_field| table_field.metadata().clone()).unwrap_or_default();
            field.as_ref().clone().with_metadata(metadata)
        };
        Schema::new(tags.fields().iter().map(add_metadata).collect::<Vec<_>>())
    }

    /// Returns the indexes and the schema of the columns in `projection`, or of all columns if it is `None`. The result
    /// may be empty, as for `count(*)`. The scan then still requests the key column, because vgroups cannot send rows
    /// without columns.
    fn project_columns(&self, projection: Option<&Vec<usize>>) -> (Vec<usize>, SchemaRef) {
        let TableLayout { schema, outputs } = self.layout.as_ref();
        let all_positions = || (0..outputs.len()).collect();
        let positions: Vec<usize> = projection.map_or_else(all_positions, Clone::clone);
        let schema = Schema::new(positions.iter().map(|at| Arc::clone(&schema.fields()[*at])).collect::<Vec<_>>());
        (positions, Arc::new(schema))
    }

    fn rows_request(
        &self,
        positions: &[usize],
        chosen: &ScanRestrictions,
        limit: Option<usize>,
        series: Series,
    ) -> RowsRequest {
        let output = if positions.is_empty() {
            vec![Output::Column(ColumnId::KEY)]
        } else {
            positions.iter().map(|at| self.layout.outputs[*at]).collect()
        };
        RowsRequest {
            relation: Arc::clone(&self.relation),
            precision: self.precision,
            output,
            series,
            range: chosen.range,
            filters: chosen.bounds.clone(),
            conditions: chosen.conditions.clone(),
            order: if self.single_table.is_some() { Order::SeriesTime } else { Order::Any },
            limit,
            overlay: self.overlay.clone(),
            cachemodel: self.database.options.cachemodel,
        }
    }

    fn tags_request(&self, positions: &[usize], series: Series) -> (TagsRequest, Vec<usize>) {
        let mut tags = Vec::new();
        let mut keep = Vec::new();
        for at in positions {
            match self.layout.outputs[*at] {
                Output::Tag(id) => {
                    keep.push(4 + tags.len());
                    tags.push(id);
                }
                _ => keep.push(1),
            }
        }
        let relation = Arc::clone(&self.relation);
        let precision = self.precision;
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
        let start_time = state.execution_props().query_execution_start_time;
        let now_us = start_time.map_or(self.now_us, |time| time.timestamp_micros());
        let restrictions = self.collect_restrictions(filters, now_us);
        let (positions, schema) = self.project_columns(projection);

        // Choose the vgroups, and the series in each. A scan of tags lists tables even if they have no rows in the
        // range.
        let targets = if restrictions.range.is_empty() && !self.tags_only {
            Vec::new()
        } else {
            self.resolve_vgroups(state, restrictions.names.clone(), restrictions.tags.clone()).await?
        };
        if targets.is_empty() {
            return Ok(Arc::new(EmptyExec::new(schema)));
        }

        // Estimating can take a request to each vgroup, so it is done only if the query asks for it.
        let needs_estimate = state.config().get_extension::<EstimateRows>().is_some();
        let estimate = match &restrictions.keys {
            _ if !needs_estimate => None,
            Some((columns, keys)) if is_unique_key(&self.relation, columns) => Some(keys.len()),
            _ => self.estimate_rows(&targets, restrictions.range).await?,
        };

        // Build one request for each vgroup. Requests for tags and for end rows return their columns in a layout of
        // their own, so `response_columns` tells where each output column is found.
        let mut response_columns: Vec<usize> = (0..positions.len()).collect();
        let mut requests = Vec::new();
        for (vgroup, series) in targets {
            if self.tags_only {
                let (request, columns) = self.tags_request(&positions, series);
                response_columns = columns;
                requests.push((vgroup, ScanRequest::Tags(request)));
            } else if let Some(end_rows) = &self.end_rows {
                let pushdown = state.config().options().extensions.get::<Pushdown>().copied().unwrap_or_default();
                let (request, columns) =
                    end_rows.build_request(self.rows_request(&positions, &restrictions, None, series), pushdown);
                response_columns = columns[..positions.len()].to_vec();
                requests.push((vgroup, ScanRequest::Aggregate(request)));
            } else if let Some((columns, keys)) = restrictions.keys.clone() {
                let rows = self.rows_request(&positions, &restrictions, limit, series);
                requests.push((vgroup, ScanRequest::Keyed(KeyedRequest { rows, columns, keys })));
            } else {
                requests.push((vgroup, ScanRequest::Rows(self.rows_request(&positions, &restrictions, limit, series))));
            }
        }

        let child = self.single_table.as_ref().filter(|_| self.relation.kind == RelationKind::Super);
        let name = child.unwrap_or(&self.relation.name).clone();
        let unique_tags = match state.config().get_extension::<WindowKeys>() {
            Some(keys) => keys.find_unique_tags(self.plane.as_ref(), &mut requests).await?,
            None => None,
        };

        let mut scan = VgroupScanExec::new(Arc::clone(&self.plane), name, requests, response_columns, schema)
            .with_unique_tags(unique_tags)
            .with_alternatives(restrictions.alternatives);
        scan.may_rank_below_joins = self.ranked_rows.is_some();
        scan.is_dominant =
            state.config().get_extension::<DominantScan>().is_some_and(|dominant| dominant.0 == self.scan_number);
        Ok(Arc::new(scan.with_estimate(estimate).with_number(self.scan_number).with_end_rows(self.end_rows.clone())))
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
        let to_pushdown = |filter: &&Expr| match self.classify(filter) {
            ScanPredicate::Names(_) | ScanPredicate::Tags => TableProviderFilterPushDown::Exact,
            ScanPredicate::ExactRange(_) if !self.tags_only => TableProviderFilterPushDown::Exact,
            ScanPredicate::ExactBounds(_) if !self.tags_only && self.exact_filters => {
                TableProviderFilterPushDown::Exact
            }
            ScanPredicate::ExactBounds(_)
            | ScanPredicate::InexactRange(_)
            | ScanPredicate::InexactBounds(_)
            | ScanPredicate::ImpliedBounds(_)
            | ScanPredicate::Alternatives(_)
                if !self.tags_only =>
            {
                TableProviderFilterPushDown::Inexact
            }
            _ if self.lookup_keys().iter().any(|key| key.is_restricted_by(filter)) => {
                TableProviderFilterPushDown::Inexact
            }
            _ => TableProviderFilterPushDown::Unsupported,
        };
        Ok(filters.iter().map(to_pushdown).collect())
    }

    asynchronous!(scan);
}

impl fmt::Debug for RelationTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RelationTable({}, {:?})", self.relation.name, self.single_table)
    }
}
