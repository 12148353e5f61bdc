//! Test fixtures: a small catalog, a data plane over it, and a function that runs SQL on the system relations.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray, UInt32Array, new_null_array};
use async_trait::async_trait;
use datafusion::catalog::{CatalogProvider, MemoryCatalogProvider, SchemaProvider, TableProvider};
use datafusion::common::alias::AliasGenerator;
use datafusion::common::tree_node::Transformed;
use datafusion::datasource::empty::EmptyTable;
use datafusion::execution::{FunctionRegistry, SessionStateBuilder};
use datafusion::logical_expr::LogicalPlan;
use datafusion::prelude::{SessionConfig, SessionContext};
use datafusion::sql::parser::Statement as DfStatement;
use futures::future::BoxFuture;
use model::catalog::{Database, Dnode, Mnode, Replica, User, Vgroup, View};
use model::options::DatabaseOptions;
use model::plane::{Command, DnodeStatus, Reply, Status, VnodeStatus};
use model::scan::{RowStream, ScanRequest, Series};
use model::schema::{Column, Relation, RelationKind, Table};
use model::{Catalog, ColumnId, DataPlane, DataType, DatabaseId, DnodeId, Result, Suid, VgroupId};
use sqlparser::ast::Statement;
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::parser::Parser;

use crate::plan::coerce::coerce;
use crate::plan::decorrelate;
use crate::plan::provider::SqlTypePlanner;
use crate::tables::PlanContext;
use crate::tree::PlanTree;
use sql_context::catalogs::{CatalogContext, names, table_provider};
use syntax::pgtype::{OutputColumn, PgType};
use syntax::pgvalue::{OidNames, ValueSettings, value_text};

fn column(id: u16, name: &str, data_type: DataType, nullable: bool) -> Column {
    let mut column = Column::new(ColumnId(id), name, data_type);
    column.nullable = nullable;
    column
}

fn relation(suid: u32, name: &str, kind: RelationKind, columns: Vec<Column>, tags: Vec<Column>) -> Relation {
    Relation {
        suid: Suid(suid),
        name: name.into(),
        kind,
        version: 1,
        next_column: ColumnId(columns.len() as u16 + tags.len() as u16),
        columns,
        tags,
        primary_key: Vec::new(),
        comment: None,
        created_ms: 1_500_000_000_000,
        altered_ms: 1_500_000_000_000,
        properties: Vec::new(),
    }
}

fn power_database() -> Database {
    let meters = relation(
        0,
        "meters",
        RelationKind::Super,
        vec![
            column(0, "ts", DataType::Timestamp, false),
            column(1, "current", DataType::Float, true),
            column(2, "voltage", DataType::Int, true),
            column(3, "phase", DataType::Double, true),
        ],
        vec![column(4, "location", DataType::Varchar(64), true), column(5, "groupid", DataType::Int, true)],
    );
    let mut t2 = relation(
        7,
        "t2",
        RelationKind::Plain,
        vec![
            column(1, "id", DataType::Int, false),
            column(2, "name", DataType::Text, true),
            column(3, "amt", DataType::Decimal(10, 2), true),
            column(4, "day", DataType::Date, true),
        ],
        Vec::new(),
    );
    t2.primary_key = vec![ColumnId(1)];
    t2.columns[2].default = Some("0.5".into());
    t2.columns[1].comment = Some("who".into());
    t2.comment = Some("people".into());
    let log = relation(
        8,
        "log",
        RelationKind::Normal,
        vec![column(0, "ts", DataType::Timestamp, false), column(1, "line", DataType::NChar(20), true)],
        Vec::new(),
    );
    let view = View {
        suid: Suid(9),
        name: "v1".into(),
        query: "SELECT id, name FROM t2".into(),
        created_ms: 1_500_000_000_000,
    };
    Database {
        id: DatabaseId(2),
        name: "power".into(),
        options: DatabaseOptions { vgroups: 2, ..DatabaseOptions::default() },
        created_ms: 1_500_000_000_000,
        relations: [meters, t2, log].into_iter().map(|relation| (relation.name.clone(), Arc::new(relation))).collect(),
        views: BTreeMap::from([("v1".into(), Arc::new(view))]),
        vgroups: vec![VgroupId(2), VgroupId(3)],
    }
}

/// Returns the test catalog, with the databases `postgres` and `power` and the users `root` and `reader`.
pub(crate) fn catalog() -> Catalog {
    let user = |name: &str, superuser| User {
        name: name.into(),
        password: None,
        superuser,
        enabled: true,
        sysinfo: superuser,
        createdb: superuser,
        created_ms: 1_500_000_000_000,
    };
    let power = power_database();
    let postgres = Database {
        id: DatabaseId(1),
        name: "postgres".into(),
        relations: Default::default(),
        views: BTreeMap::new(),
        vgroups: Vec::new(),
        ..power.clone()
    };
    let vgroup = |id: u32, begin, end| Vgroup {
        id: VgroupId(id),
        database: DatabaseId(2),
        hash_begin: begin,
        hash_end: end,
        replicas: vec![Replica { id: u64::from(id), dnode: DnodeId(1) }],
        epoch: 1,
    };
    let dnode = Dnode { id: DnodeId(1), endpoint: "127.0.0.1:6030".into(), support_vnodes: 16, created_ms: 0 };
    Catalog {
        index: 9,
        cluster_id: 77,
        created_ms: 1_500_000_000_000,
        databases: [postgres, power].into_iter().map(|database| (database.name.clone(), Arc::new(database))).collect(),
        vgroups: [vgroup(2, 0, u32::MAX / 2), vgroup(3, u32::MAX / 2 + 1, u32::MAX)]
            .into_iter()
            .map(|vgroup| (vgroup.id, vgroup))
            .collect(),
        dnodes: BTreeMap::from([(DnodeId(1), dnode)]),
        mnodes: BTreeMap::from([(DnodeId(1), Mnode { replica: 1, created_ms: 0 })]),
        users: [user("root", true), user("reader", false)].into_iter().map(|user| (user.name.clone(), user)).collect(),
        ..Catalog::default()
    }
}

/// A test data plane in which `meters` has the child tables `d1001` and `d1002`. Each is in the vgroup that its name
/// hashes to.
struct FixturePlane(Arc<Catalog>);

impl DataPlane for FixturePlane {
    fn inner(&self) -> Option<&dyn DataPlane> {
        None
    }

    fn catalog(&self) -> Arc<Catalog> {
        self.0.clone()
    }

    fn lookup<'a>(&'a self, _: DatabaseId, names: &'a [String]) -> BoxFuture<'a, Result<Vec<Option<Table>>>> {
        Box::pin(async move { Ok(names.iter().map(|_| None).collect()) })
    }

    fn refresh(&self) -> BoxFuture<'_, Result<Arc<Catalog>>> {
        Box::pin(async move { Ok(self.0.clone()) })
    }

    fn scan(&self, vgroup: VgroupId, request: ScanRequest) -> BoxFuture<'_, Result<RowStream>> {
        Box::pin(async move {
            let ScanRequest::Tags(request) = request else { model::fail!(FeatureNotSupported, "only tags are here") };
            let database = self.0.database("power").expect("the fixture has it");
            let children = [("d1001", "Berlin", 1), ("d1002", "Bonn", 2)];
            let here = children.into_iter().filter(|(name, ..)| {
                let is_requested = match &request.series {
                    Series::Named(names) => names.iter().any(|listed| listed == name),
                    _ => true,
                };
                is_requested && self.0.vgroup_of(database, name).id == vgroup
            });
            let here: Vec<_> = here.collect();
            let int = |value_at: fn(usize) -> i64| {
                Arc::new((0..here.len()).map(value_at).map(Some).collect::<Int64Array>()) as ArrayRef
            };
            let mut arrays: Vec<ArrayRef> = vec![
                Arc::new((0..here.len() as u32).collect::<UInt32Array>()),
                Arc::new(StringArray::from_iter_values(here.iter().map(|(name, ..)| name))),
                int(|n| 100 + n as i64),
                int(|_| 1_500_000_000_000),
            ];
            let schema = request.schema();
            for field in &schema.fields()[4..] {
                arrays.push(match field.name().as_str() {
                    "location" => Arc::new(StringArray::from_iter_values(here.iter().map(|(_, place, _)| place))),
                    _ => new_null_array(field.data_type(), here.len()),
                });
            }
            let batch = RecordBatch::try_new(schema, arrays).map_err(model::Error::internal)?;
            Ok(Box::pin(futures::stream::iter([Ok(batch)])) as RowStream)
        })
    }

    fn admin(&self, _: Command) -> BoxFuture<'_, Result<Reply>> {
        Box::pin(async move {
            let vnode = |id| VnodeStatus {
                dnode: DnodeId(1),
                vgroup: VgroupId(id),
                role: "leader".into(),
                role_ms: 0,
                start_ms: 0,
                restored: true,
                tables: 1,
                memtable_rows: 0,
                disk_bytes: 4096,
                applied: 1,
                fault: None,
            };
            let dnode = DnodeStatus { dnode: DnodeId(1), status: "ready".into(), reboot_ms: 0, note: String::new() };
            let vnodes = vec![vnode(2), vnode(3)];
            Ok(Reply::Status(Status { dnode: DnodeId(1), vnodes, dnodes: vec![dnode], ..Status::default() }))
        })
    }
}

/// Returns the context of a session of `root` in the database `power`.
pub(crate) fn context() -> Arc<CatalogContext> {
    let catalog = Arc::new(catalog());
    let mut context = CatalogContext::new(catalog.clone(), Arc::new(FixturePlane(catalog)), "power", "root");
    context.now_us = 1_600_000_000_000_000;
    context.backend = 42;
    let views =
        context.current_database().map(|database| database.views.values().map(|view| view.suid).collect::<Vec<_>>());
    let column = OutputColumn::new;
    let columns: Arc<[_]> = [column("id", PgType::INT4), column("name", PgType::TEXT)].into();
    context.views = Arc::new(views.into_iter().flatten().map(|suid| (suid, Arc::clone(&columns))).collect());
    Arc::new(context)
}

/// A schema provider for the system relations. `public` has the fixture's tables, without rows, and also resolves those
/// of `pg_catalog`.
#[derive(Debug)]
struct FixtureSchema(&'static str, Arc<CatalogContext>);

#[async_trait]
impl SchemaProvider for FixtureSchema {
    fn table_names(&self) -> Vec<String> {
        Vec::new()
    }

    async fn table(&self, name: &str) -> datafusion::common::Result<Option<Arc<dyn TableProvider>>> {
        let Self(schema, context) = self;
        if *schema != "public" {
            return Ok(table_provider(schema, name, context));
        }
        if let Some(found) = table_provider("pg_catalog", name, context) {
            return Ok(Some(found));
        }
        let relation = context.current_database().and_then(|database| database.relations.get(name));
        let empty = |relation: &Arc<Relation>| {
            let field = |column: &Column| {
                sql_context::catalogs::relations::field(&column.name, names::column_type(column.data_type).0, true)
            };
            let fields: Vec<_> = names::numbered_columns(relation).map(|(_, column)| field(column)).collect();
            Arc::new(EmptyTable::new(Arc::new(arrow::datatypes::Schema::new(fields)))) as Arc<dyn TableProvider>
        };
        Ok(relation.map(empty))
    }

    fn table_exist(&self, name: &str) -> bool {
        let Self(schema, context) = self;
        let system = if self.0 == "public" { "pg_catalog" } else { self.0 };
        let is_user_table = *schema == "public"
            && context.current_database().is_some_and(|database| database.relations.contains_key(name));
        is_user_table || sql_context::catalogs::relations::find(system, name).is_some()
    }
}

/// Parses, rewrites, plans and runs one query.
///
/// # Errors
///
/// DataFusion's error message.
pub(crate) async fn run(
    sql: &str,
    context: &Arc<CatalogContext>,
    zone: &str,
) -> std::result::Result<Vec<RecordBatch>, String> {
    let mut statements = Parser::parse_sql(&PostgreSqlDialect {}, sql).map_err(|error| format!("parse: {error}"))?;
    let Some(Statement::Query(mut query)) = statements.pop() else { return Err("no query".into()) };
    crate::compat::rewrite(&mut query, false, &mut 0).map_err(|error| error.to_string())?;
    let mut config = SessionConfig::new().with_target_partitions(1).with_default_catalog_and_schema("power", "public");
    config.options_mut().extensions.insert(context.extension());
    config.options_mut().execution.time_zone = Some(zone.into());
    config.options_mut().sql_parser.dialect = datafusion::config::Dialect::PostgreSQL;
    let catalog = MemoryCatalogProvider::new();
    for schema in ["public", "pg_catalog", "information_schema", "performance_schema", "timescaledb_information"] {
        catalog
            .register_schema(schema, Arc::new(FixtureSchema(schema, context.clone())))
            .map_err(|error| error.to_string())?;
    }
    let builder = SessionStateBuilder::new_with_default_features().with_config(config);
    let mut state = builder.with_type_planner(Arc::new(SqlTypePlanner)).build();
    sql_functions::pg::register(&mut state as &mut dyn FunctionRegistry).map_err(|error| error.to_string())?;
    let session = SessionContext::new_with_state(state);
    session.register_catalog("power", Arc::new(catalog));
    let statement = DfStatement::Statement(Box::new(Statement::Query(query)));
    let plan = session.state().statement_to_plan(statement).await.map_err(|error| format!("plan: {error}"))?;
    let planning = PlanContext::new(Arc::clone(&context.catalog), "power", context.now_us);
    let plan = decorrelate::expand_predicates(plan).and_then(|plan| coerce(plan, &planning));
    let plan = plan.and_then(|plan| decorrelate::rewrite_as_joins(plan, &AliasGenerator::new()));
    let plan = plan.and_then(remove_barriers).map_err(|error| format!("plan: {error}"))?;
    let frame = session.execute_logical_plan(plan).await.map_err(|error| format!("execute: {error}"))?;
    frame.collect().await.map_err(|error| format!("run: {error}"))
}

/// Removes the nodes that make copies of a subplan share their rows. DataFusion's own planner does not know them, and
/// the fixture's tables never change.
fn remove_barriers(plan: LogicalPlan) -> datafusion::common::Result<LogicalPlan> {
    let remove_barrier = |node| {
        Ok(match &node {
            LogicalPlan::Extension(barrier) => Transformed::yes(barrier.node.inputs()[0].clone()),
            _ => Transformed::no(node),
        })
    };
    Ok(plan.rewrite_nodes_up(remove_barrier)?.data)
}

/// Formats rows as `psql -A -t` does: values separated by `|`, and NULL as an empty string.
///
/// # Panics
///
/// If a value cannot be printed.
pub(crate) fn print(batches: &[RecordBatch], context: &Arc<CatalogContext>, zone: &str) -> String {
    let oid_names = Some(Arc::clone(context) as Arc<dyn OidNames>);
    let time_zone = syntax::pgvalue::TimeZone::parse(zone).expect("tests name zones that exist");
    let settings = Arc::new(ValueSettings { oid_names, time_zone, ..ValueSettings::default() });
    let mut out = String::new();
    for batch in batches {
        let schema = batch.schema();
        for row in 0..batch.num_rows() {
            let cells = batch.columns().iter().zip(schema.fields()).map(|(array, field)| {
                let shown = value_text(array, row, PgType::from_field(field), &settings);
                shown.unwrap_or_else(|error| panic!("{}: {error}", field.name()))
            });
            let cells: Vec<_> = cells.map(Option::unwrap_or_default).collect();
            out.push_str(&cells.join("|"));
            out.push('\n');
        }
    }
    out
}
