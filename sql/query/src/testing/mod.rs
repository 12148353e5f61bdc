//! An in-memory [`DataPlane`] for testing the SQL engine without a cluster. It needs the feature `testing`.
//!
//! Start reading at [`FakePlane`]. Rows are added by [`DataPlane::write`] or [`FakePlane::insert`], and are read by
//! scans that follow the contract of [`model::scan`] exactly.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray, UInt32Array, new_null_array};
use datafusion::arrow::array::RecordBatchOptions;
use datafusion::common::ScalarValue;
use futures::future::BoxFuture;
use model::catalog::{Catalog, CatalogChange, CatalogOutcome, Database, Vgroup};
use model::hash::hash_ranges;
use model::lock::WriteGuard;
use model::options::DatabaseOptions;
use model::plane::{Command, Reply, Status};
use model::scan::{
    ColumnFilter, Order, Output, RowStream, RowsRequest, ScanRequest, Series, StatisticsRequest, TagsRequest,
    ValueTest, statistics_schema,
};
use model::schema::{ChildTable, Column, Relation, RelationKind, Table};
use model::write::{Change, Effect, Keys, NewTable, Outcome, RowBatch, ShardOutcome, Tables, WriteBatch};
use model::{ColumnId, DataPlane, DataType, DatabaseId, Precision, Result, Sid, Suid, Value, VgroupId, fail};
use parking_lot::Mutex;

/// An in-memory data plane without a log, a disk or a clock.
#[derive(Default)]
pub struct FakePlane {
    inner: Mutex<FakeState>,
}

/// The catalog and the data of a [`FakePlane`].
#[derive(Default)]
struct FakeState {
    catalog: Arc<Catalog>,
    series: BTreeMap<(Suid, String), FakeSeries>,
    next_sid: u32,
    next_row: i64,
    /// Simulates vgroups without a leader, so that name lookups never return.
    leaderless: bool,
}

/// The tags and rows of one series.
#[derive(Clone, Default)]
struct FakeSeries {
    sid: u32,
    tags: HashMap<ColumnId, Value>,
    rows: BTreeMap<i64, HashMap<ColumnId, ScalarValue>>,
}

impl FakePlane {
    /// Creates a plane with one empty database of this precision and number of vgroups.
    #[must_use]
    pub fn with_database(name: &str, precision: Precision, vgroups: u32) -> Arc<Self> {
        let plane = Arc::new(Self::default());
        let options = DatabaseOptions { precision, vgroups, keep_minutes: [365_000 * 1440; 3], ..Default::default() };
        plane.add_database(name, options);
        plane
    }

    fn add_database(&self, name: &str, options: DatabaseOptions) {
        self.update_catalog(|catalog| {
            let id = catalog.next.database;
            catalog.next.database = id.next();
            let mut vgroups = Vec::new();
            for (hash_begin, hash_end) in hash_ranges(options.vgroups) {
                let vgroup = catalog.next.vgroup;
                catalog.next.vgroup = vgroup.next();
                let definition =
                    Vgroup { id: vgroup, database: id, hash_begin, hash_end, replicas: Vec::new(), epoch: 1 };
                catalog.vgroups.insert(vgroup, definition);
                vgroups.push(vgroup);
            }
            let database = Database {
                id,
                name: name.to_owned(),
                options,
                created_ms: 0,
                relations: Default::default(),
                views: BTreeMap::new(),
                vgroups,
            };
            catalog.databases.insert(name.to_owned(), Arc::new(database));
        });
    }

    /// Sets whether the vgroups behave as if they had no leader.
    pub fn set_leaderless(&self, leaderless: bool) {
        self.inner.lock().leaderless = leaderless;
    }

    /// Modifies the catalog directly.
    pub fn update_catalog(&self, change: impl FnOnce(&mut Catalog)) {
        let mut inner = self.inner.lock();
        let mut catalog = inner.catalog.as_ref().clone();
        change(&mut catalog);
        catalog.index += 1;
        inner.catalog = Arc::new(catalog);
    }

    /// Creates a relation. The key of a time series is its first column.
    pub fn create_relation(
        &self,
        database: &str,
        name: &str,
        kind: RelationKind,
        columns: &[(&str, DataType)],
        tags: &[(&str, DataType)],
    ) -> Suid {
        let mut created = Suid(0);
        self.update_catalog(|catalog| {
            let suid = catalog.next.suid;
            catalog.next.suid = suid.next();
            created = suid;
            let first = u16::from(kind == RelationKind::Plain);
            let column = |(at, (name, data_type)): (u16, &(&str, DataType))| {
                let mut column = Column::new(ColumnId(at), *name, *data_type);
                column.nullable = column.id != ColumnId::KEY;
                column
            };
            let columns: Vec<Column> = (first..).zip(columns).map(column).collect();
            let after = first + u16::try_from(columns.len()).expect("few columns");
            let tags: Vec<Column> = (after..).zip(tags).map(column).collect();
            let relation = Relation {
                suid,
                name: name.to_owned(),
                kind,
                version: 1,
                next_column: ColumnId(after + u16::try_from(tags.len()).expect("few tags")),
                columns,
                tags,
                primary_key: Vec::new(),
                comment: None,
                created_ms: 0,
                altered_ms: 0,
                properties: Vec::new(),
            };
            let database = catalog.databases.get_mut(database).expect("the database was made first");
            Arc::make_mut(database).relations.insert(name.to_owned(), Arc::new(relation));
        });
        if kind != RelationKind::Super {
            self.create_child(created, name, &[]);
        }
        created
    }

    /// Creates a child table, or the single series of a normal or plain table.
    pub fn create_child(&self, suid: Suid, name: &str, tags: &[Value]) {
        let mut inner = self.inner.lock();
        let relation = Arc::clone(inner.catalog.relation(suid).expect("the relation was made first").1);
        inner.next_sid += 1;
        let sid = inner.next_sid;
        let tags = relation.tags.iter().map(|tag| tag.id).zip(tags.iter().cloned()).collect();
        inner.series.insert((suid, name.to_owned()), FakeSeries { sid, tags, rows: BTreeMap::new() });
    }

    /// Inserts a row. For a time series the key comes first, followed by the other columns in order.
    pub fn insert(&self, suid: Suid, table: &str, row: &[ScalarValue]) {
        let mut inner = self.inner.lock();
        let relation = Arc::clone(inner.catalog.relation(suid).expect("the relation was made first").1);
        inner.next_row += 1;
        let (key, rest) = match relation.kind {
            RelationKind::Plain => (inner.next_row, row),
            _ => match &row[0] {
                ScalarValue::Int64(Some(key)) => (*key, &row[1..]),
                other => panic!("{other} is no key"),
            },
        };
        let precision = inner.precision(suid);
        let columns = relation.columns.iter().filter(|column| column.id != ColumnId::KEY);
        let cells = columns.zip(rest).map(|(column, value)| {
            let cell = value.cast_to(&column.data_type.arrow(precision)).expect("a value of the column's type");
            (column.id, cell)
        });
        let cells: Vec<_> = cells.collect();
        let series = inner.series.get_mut(&(suid, table.to_owned())).expect("the table was made first");
        series.rows.entry(key).or_default().extend(cells);
    }

    fn apply_catalog_change(&self, change: CatalogChange) -> Result<CatalogOutcome> {
        match change {
            CatalogChange::CreateDatabase { name, options, .. } => {
                self.add_database(&name, options);
                Ok(CatalogOutcome::Done)
            }
            CatalogChange::CreateRelation { database, name, kind, columns, tags, .. } => {
                let database = self.catalog().database_by_id(database).expect("it exists").name.clone();
                let list = |columns: &[Column]| {
                    columns.iter().map(|column| (column.name.clone(), column.data_type)).collect::<Vec<_>>()
                };
                let columns = list(&columns);
                let tags = list(&tags);
                fn borrowed(list: &[(String, DataType)]) -> Vec<(&str, DataType)> {
                    list.iter().map(|(name, data_type)| (name.as_str(), *data_type)).collect()
                }
                let suid = self.create_relation(&database, &name, kind, &borrowed(&columns), &borrowed(&tags));
                Ok(CatalogOutcome::Relation(suid))
            }
            CatalogChange::CreateView { database, name, query, .. } => {
                let mut created = Suid(0);
                self.update_catalog(|catalog| {
                    created = catalog.next.suid;
                    catalog.next.suid = created.next();
                    let view = model::catalog::View { suid: created, name: name.clone(), query, created_ms: 0 };
                    let databases = catalog.databases.values_mut();
                    for candidate in databases.filter(|candidate| candidate.id == database) {
                        Arc::make_mut(candidate).views.insert(name.clone(), Arc::new(view.clone()));
                    }
                });
                Ok(CatalogOutcome::Relation(created))
            }
            other => fail!(FeatureNotSupported, "the fake plane does not do {other:?}"),
        }
    }
}

impl FakeState {
    fn precision(&self, suid: Suid) -> Precision {
        self.catalog.relation(suid).map_or(Precision::Milli, |(database, _)| database.options.precision)
    }

    fn vgroup_of(&self, suid: Suid, name: &str) -> VgroupId {
        let (database, _) = self.catalog.relation(suid).expect("known");
        self.catalog.vgroup_of(database, name).id
    }

    fn write_rows(&mut self, batch: &RowBatch) -> u64 {
        let mut tables = Vec::new();
        for table in &batch.tables {
            let key = (batch.suid, table.name.to_string());
            if !self.series.contains_key(&key) {
                self.next_sid += 1;
                let tags = table.create.clone().unwrap_or_default().into_iter().collect();
                self.series.insert(key.clone(), FakeSeries { sid: self.next_sid, tags, rows: BTreeMap::new() });
            }
            tables.push(key);
        }
        for row in 0..batch.rows() {
            let key = match &batch.keys {
                Keys::Given(keys) => keys[row],
                Keys::Assigned(_) => {
                    self.next_row += 1;
                    self.next_row
                }
            };
            let series = self.series.get_mut(&tables[batch.table_of(row)]).expect("just made");
            let cells = series.rows.entry(key).or_default();
            for column in &batch.columns {
                if column.absent.as_ref().is_none_or(|absent| !absent.value(row)) {
                    let value = ScalarValue::try_from_array(&column.values, row).expect("an array of its type");
                    cells.insert(column.id, value);
                }
            }
        }
        batch.rows() as u64
    }

    fn apply(&mut self, change: &Change) -> Effect {
        let mut effect = Effect::default();
        match change {
            Change::Rows(batch) => effect.written = self.write_rows(batch),
            Change::CreateTables { suid, tables, .. } => {
                for NewTable { name, tags } in tables {
                    self.next_sid += 1;
                    let tags = tags.iter().cloned().collect();
                    let series = FakeSeries { sid: self.next_sid, tags, rows: BTreeMap::new() };
                    self.series.entry((*suid, name.clone())).or_insert(series);
                    effect.created += 1;
                }
            }
            Change::DropTables { suid, names } => {
                for name in names {
                    effect.dropped += u64::from(self.series.remove(&(*suid, name.clone())).is_some());
                }
            }
            Change::DropRelation { suid } => self.series.retain(|(owner, _), _| owner != suid),
            Change::SetTags { suid, name, values } => {
                if let Some(series) = self.series.get_mut(&(*suid, name.clone())) {
                    series.tags.extend(values.iter().cloned());
                }
            }
            Change::DeleteRange { suid, tables, range } => {
                for ((owner, name), series) in &mut self.series {
                    let meant = match tables {
                        Tables::All => true,
                        Tables::Named(names) => names.contains(name),
                    };
                    if owner == suid && meant {
                        let before = series.rows.len();
                        series.rows.retain(|key, _| !range.contains(*key));
                        effect.deleted += (before - series.rows.len()) as u64;
                    }
                }
            }
            Change::Watch(_) => panic!("this plane has no watchers"),
            Change::DeleteKeys { suid, ordinals, names, keys, .. } => {
                for (row, key) in keys.iter().enumerate() {
                    let name = &names[ordinals.get(row).map_or(0, |at| *at as usize)];
                    if let Some(series) = self.series.get_mut(&(*suid, name.clone())) {
                        effect.deleted += u64::from(series.rows.remove(key).is_some());
                    }
                }
            }
        }
        effect
    }

    /// Returns the tables of one vgroup that a request selects, ordered by sid.
    fn select_tables(&self, vgroup: VgroupId, suid: Suid, series: &Series) -> Vec<(String, FakeSeries)> {
        let meant = |name: &String, stored: &FakeSeries| match series {
            Series::All => true,
            Series::Sids(sids) => sids.contains(&Sid(stored.sid)),
            Series::Named(names) => names.contains(name),
        };
        let here = self.series.iter().filter(|((owner, name), series)| {
            *owner == suid && self.vgroup_of(suid, name) == vgroup && meant(name, series)
        });
        let mut tables: Vec<_> = here.map(|((_, name), series)| (name.clone(), series.clone())).collect();
        tables.sort_by_key(|(_, series)| series.sid);
        tables
    }
}

fn tag_value(value: Option<&Value>, data_type: DataType, precision: Precision) -> ScalarValue {
    let arrow = data_type.arrow(precision);
    let scalar = match value {
        None | Some(Value::Null) => return ScalarValue::try_from(&arrow).expect("a type that has nulls"),
        Some(Value::Bool(yes)) => ScalarValue::Boolean(Some(*yes)),
        Some(Value::Int(n)) => ScalarValue::Int64(Some(*n)),
        Some(Value::UInt(n)) => ScalarValue::UInt64(Some(*n)),
        Some(Value::Float(n)) => ScalarValue::Float64(Some(*n)),
        Some(Value::Decimal(n)) => ScalarValue::Decimal128(Some(*n), 38, 0),
        Some(Value::Text(text)) => ScalarValue::Utf8(Some(text.clone())),
        Some(Value::Bytes(bytes)) => ScalarValue::Binary(Some(bytes.clone())),
    };
    scalar.cast_to(&arrow).expect("a value of the tag's type")
}

fn build_array(values: Vec<ScalarValue>, data_type: &datafusion::arrow::datatypes::DataType) -> ArrayRef {
    if values.is_empty() {
        return new_null_array(data_type, 0);
    }
    ScalarValue::iter_to_array(values).expect("values of one type")
}

/// Returns whether the cell of a filter's column passes it.
fn passes_filter(cell: Option<&ScalarValue>, filter: &ColumnFilter, request: &RowsRequest) -> bool {
    let Some(cell) = cell.filter(|cell| !cell.is_null()) else { return filter.accepts_null() };
    let column = request.relation.column_by_id(filter.column).expect("the planner filters its columns");
    let value = crate::exec::key_sets::to_column_value(cell, column, request.precision).expect("a value of its column");
    match &filter.test {
        ValueTest::Range | ValueTest::Indexed => {
            filter.min.as_ref().is_none_or(|min| value >= *min) && filter.max.as_ref().is_none_or(|max| value <= *max)
        }
        ValueTest::OneOf(values) | ValueTest::IndexedOneOf(values) => values.contains(&value),
        ValueTest::NoneOf(values) => !values.contains(&value),
        ValueTest::Null => false,
        other => panic!("the fake plane does not test {other:?}"),
    }
}

fn scan_rows(inner: &FakeState, vgroup: VgroupId, request: &RowsRequest) -> RecordBatch {
    let relation = &request.relation;
    let mut rows: Vec<(u32, i64, String, FakeSeries)> = Vec::new();
    for (name, series) in inner.select_tables(vgroup, relation.suid, &request.series) {
        let cell = |key: &i64, filter: &ColumnFilter| series.rows[key].get(&filter.column);
        let satisfies =
            |key: &i64| request.conditions.iter().all(|filter| passes_filter(cell(key, filter), filter, request));
        let inside = |key: &i64| request.range.contains(*key) && satisfies(key);
        let keys = series.rows.keys().copied().filter(inside).collect::<Vec<_>>();
        rows.extend(keys.into_iter().map(|key| (series.sid, key, name.clone(), series.clone())));
    }
    match request.order {
        Order::TimeAscending => rows.sort_by_key(|row| row.1),
        Order::TimeDescending => rows.sort_by_key(|row| std::cmp::Reverse(row.1)),
        Order::Any | Order::SeriesTime => {}
    }
    rows.truncate(request.limit.unwrap_or(usize::MAX));
    let schema = request.schema();
    let column = |(at, output): (usize, &Output)| {
        let data_type = schema.field(at).data_type();
        let cell = |(sid, key, name, series): &(u32, i64, String, FakeSeries)| match output {
            Output::Column(id) if *id == ColumnId::KEY => {
                ScalarValue::Int64(Some(*key)).cast_to(data_type).expect("ticks")
            }
            Output::Column(id) => {
                let cell = series.rows[key].get(id).cloned();
                cell.unwrap_or_else(|| ScalarValue::try_from(data_type).expect("a type that has nulls"))
            }
            Output::Tag(id) => {
                let tag = relation.tags.iter().find(|tag| tag.id == *id).expect("the planner takes tags from it");
                tag_value(series.tags.get(id), tag.data_type, request.precision)
            }
            Output::TableName => ScalarValue::Utf8(Some(name.clone())),
            Output::Sid => ScalarValue::UInt32(Some(*sid)),
        };
        build_array(rows.iter().map(cell).collect(), data_type)
    };
    let columns = request.output.iter().enumerate().map(column).collect();
    let options = RecordBatchOptions::new().with_row_count(Some(rows.len()));
    RecordBatch::try_new_with_options(request.schema(), columns, &options).expect("the schema of the request")
}

fn scan_tags(inner: &FakeState, vgroup: VgroupId, request: &TagsRequest) -> RecordBatch {
    let tables = inner.select_tables(vgroup, request.relation.suid, &request.series);
    let zeros = Int64Array::from(vec![0; tables.len()]);
    let mut columns: Vec<ArrayRef> = vec![
        Arc::new(UInt32Array::from_iter_values(tables.iter().map(|(_, series)| series.sid))),
        Arc::new(StringArray::from_iter_values(tables.iter().map(|(name, _)| name))),
        Arc::new(zeros.clone()),
        Arc::new(zeros),
    ];
    if request.bare {
        columns.truncate(1);
    }
    for id in &request.tags {
        let tag = request.relation.tags.iter().find(|tag| tag.id == *id).expect("the planner takes tags from it");
        let cell =
            |(_, series): &(String, FakeSeries)| tag_value(series.tags.get(id), tag.data_type, request.precision);
        columns.push(build_array(tables.iter().map(cell).collect(), &tag.data_type.arrow(request.precision)));
    }
    RecordBatch::try_new(request.schema(), columns).expect("the schema of the request")
}

fn count_rows(inner: &FakeState, vgroup: VgroupId, request: &StatisticsRequest) -> RecordBatch {
    let tables = inner.select_tables(vgroup, request.relation.suid, &Series::All);
    let rows = tables.iter().flat_map(|(_, series)| series.rows.keys()).filter(|key| request.range.contains(**key));
    let counts =
        [tables.len(), rows.count(), 0].map(|count| Arc::new(Int64Array::from(vec![count as i64])) as ArrayRef);
    RecordBatch::try_new(statistics_schema(), counts.to_vec()).expect("three counts")
}

mod aggregation;

impl DataPlane for FakePlane {
    fn inner(&self) -> Option<&dyn DataPlane> {
        None
    }

    fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.inner.lock().catalog)
    }

    fn lookup<'a>(&'a self, database: DatabaseId, names: &'a [String]) -> BoxFuture<'a, Result<Vec<Option<Table>>>> {
        Box::pin(async move {
            if self.inner.lock().leaderless {
                std::future::pending::<()>().await;
            }
            let inner = self.inner.lock();
            let Some(database) = inner.catalog.database_by_id(database) else {
                fail!(InvalidCatalogName, "the database is gone");
            };
            let find = |name: &String| {
                if let Some(relation) = database.relations.get(name) {
                    return Some(Table::Relation(Arc::clone(relation)));
                }
                database.relations.values().find_map(|parent| {
                    let series = inner.series.get(&(parent.suid, name.clone()))?;
                    let tags = parent.tags.iter().map(|tag| series.tags.get(&tag.id).cloned().unwrap_or(Value::Null));
                    Some(Table::Child(ChildTable {
                        ttl: None,
                        comment: None,
                        final_window: None,
                        parent: Arc::clone(parent),
                        name: name.clone(),
                        uid: series.sid.into(),
                        vgroup: inner.vgroup_of(parent.suid, name),
                        tags: tags.collect(),
                        created_ms: 0,
                    }))
                })
            };
            Ok(names.iter().map(find).collect())
        })
    }

    fn refresh(&self) -> BoxFuture<'_, Result<Arc<Catalog>>> {
        Box::pin(async move { Ok(self.catalog()) })
    }

    fn change_catalog(&self, change: CatalogChange) -> BoxFuture<'_, Result<CatalogOutcome>> {
        Box::pin(async move { self.apply_catalog_change(change) })
    }

    fn write(&self, batch: WriteBatch) -> BoxFuture<'_, Result<Outcome>> {
        Box::pin(async move {
            let mut inner = self.inner.lock();
            let mut total = Effect::default();
            for change in &batch.changes {
                let effect = inner.apply(change);
                total.written += effect.written;
                total.deleted += effect.deleted;
                total.created += effect.created;
                total.dropped += effect.dropped;
            }
            Ok(Outcome { shards: vec![ShardOutcome { vgroup: VgroupId(2), result: Ok(total) }], refused: None })
        })
    }

    fn write_guarded<'a>(&'a self, batch: WriteBatch, guards: &'a [WriteGuard]) -> BoxFuture<'a, Result<Outcome>> {
        assert!(guards.is_empty(), "this data plane has no locks");
        self.write(batch)
    }

    fn scan(&self, vgroup: VgroupId, request: ScanRequest) -> BoxFuture<'_, Result<RowStream>> {
        Box::pin(async move {
            let mut inner = self.inner.lock();
            let batch = match &request {
                ScanRequest::Rows(rows) | ScanRequest::Top(rows, _) | ScanRequest::AnyOf(rows, _) => {
                    let overlay = rows.overlay.clone();
                    let kept = inner.series.clone();
                    for change in &overlay {
                        inner.apply(change);
                    }
                    let batch = scan_rows(&inner, vgroup, rows);
                    inner.series = kept;
                    batch
                }
                ScanRequest::Tags(tags) | ScanRequest::TagLookup(tags, _) => scan_tags(&inner, vgroup, tags),
                ScanRequest::Aggregate(request) => {
                    let kept = inner.series.clone();
                    for change in &request.rows.overlay {
                        inner.apply(change);
                    }
                    let batch = aggregation::aggregate_groups(&inner, vgroup, request);
                    inner.series = kept;
                    batch
                }
                ScanRequest::Statistics(request) => count_rows(&inner, vgroup, request),
                other => fail!(FeatureNotSupported, "the fake plane does not do {other:?}"),
            };
            Ok(Box::pin(futures::stream::iter([Ok(batch)])) as RowStream)
        })
    }

    fn admin(&self, command: Command) -> BoxFuture<'_, Result<Reply>> {
        Box::pin(
            async move { Ok(if command == Command::Status { Reply::Status(Status::default()) } else { Reply::Done }) },
        )
    }
}
