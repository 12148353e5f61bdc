//! Generates the rows of `ins_tables`, `ins_tags` and `ins_cardinality`.
//!
//! Child tables are read from one vgroup at a time, so that memory use stays constant. Conditions on `db_name`,
//! `stable_name` and `table_name` are used to skip vgroups that cannot match.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{DataType as Arrow, Float32Type, Float64Type, Int64Type, UInt64Type};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use futures::StreamExt as _;
use futures::stream::BoxStream;
use model::access::Permission;
use model::catalog::Database;
use model::catalog::presets::{Lifetime, Ttl};
use model::scan::{ScanRequest, Series, TagsRequest};
use model::schema::{ChildTable, Column, Relation, RelationKind};
use model::{DataType, Error, Result, VgroupId};

use super::{all_relations, system_tables, type_name};
use crate::catalogs::filters::EqualityFilters;
use crate::catalogs::relations::SystemRelation;
use crate::catalogs::rows::{Cell, RowsBuilder, timestamp_cell};
use crate::catalogs::{CatalogContext, latest_catalog, visibility};

/// Adds one row to `ins_cardinality` for each super table that the user may read in full.
pub(super) async fn add_cardinality(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    let hour_ago_ms = chrono::Utc::now().timestamp_millis() - 3_600_000;
    for (database, stable) in all_relations(context).collect::<Vec<_>>() {
        if stable.kind != RelationKind::Super
            || visibility::read_permission(context, database, stable) != Permission::Full
        {
            continue;
        }
        let mut series = 0;
        let mut new = 0;
        for vgroup in matching_vgroups(context, database, &EqualityFilters::default()) {
            let relation = Arc::clone(stable);
            let precision = database.options.precision;
            let request = TagsRequest { relation, precision, tags: Vec::new(), series: Series::All, bare: false };
            let mut batches = context.plane.scan(vgroup, ScanRequest::Tags(request)).await?;
            while let Some(batch) = batches.next().await.transpose()? {
                let created = batch.column(3).as_primitive::<Int64Type>().values();
                series += created.len() as i64;
                new += created.iter().filter(|created_ms| **created_ms >= hour_ago_ms).count() as i64;
            }
        }
        rows.add([
            ("db_name", (&database.name).into()),
            ("stable_name", (&stable.name).into()),
            ("series", series.into()),
            ("new_last_hour", new.into()),
            ("bytes", (series * model::cardinality::IDENTITY_BYTES as i64).into()),
        ]);
    }
    Ok(())
}

/// Streams the rows of `ins_tables` or `ins_tags`: first the relations in the catalog, then the child tables of each
/// super table, by vgroup.
pub(crate) fn list_children(
    relation: &'static SystemRelation,
    context: Arc<CatalogContext>,
    filters: EqualityFilters,
) -> BoxStream<'static, Result<RecordBatch>> {
    let lists_tables = relation.name == "ins_tables";
    let mut rows = RowsBuilder::new(relation);
    if lists_tables && context.settings.snapshot().tdengine_results() {
        for table in system_tables() {
            rows.add([
                ("table_name", table.name.into()),
                ("db_name", table.schema.into()),
                ("columns", (table.columns.len() as i64).into()),
                ("type", "SYSTEM_TABLE".into()),
            ]);
        }
    }

    // Other tables are listed from the catalog. For a super table, collect the vgroups to scan for its child tables.
    let mut targets = Vec::new();
    for (database, table) in all_relations(&context) {
        if !filters.allows("db_name", &database.name) {
            continue;
        }
        if table.kind == RelationKind::Super {
            if filters.allows("stable_name", &table.name)
                && visibility::read_permission(&context, database, table) != Permission::Denied
            {
                targets.extend(
                    matching_vgroups(&context, database, &filters).map(|id| (database.clone(), table.clone(), id)),
                );
            }
        } else if lists_tables && filters.allows("table_name", &table.name) {
            let vgroup = context.catalog.vgroup_of(database, &table.name).id;
            let ttl = match context.catalog.presets.lifetime(database.id, table.suid) {
                Some(Lifetime::Ttl(ttl)) => Some(ttl),
                _ => None,
            };
            rows.push(table_cells(database, table, None, Some(i64::from(table.suid.0)), table.created_ms, vgroup, ttl));
        }
    }

    // The scans run one after another, as the stream is read.
    let table_name = filters.value("table_name").map(str::to_owned);
    let scans = futures::stream::iter(targets).then(move |(database, table, vgroup)| {
        let context = context.clone();
        let table_name = table_name.clone();
        async move { scan_children(relation, context, database, table, vgroup, table_name).await }
    });
    let scans = scans.flat_map(|result| match result {
        Ok(stream) => stream,
        Err(error) => futures::stream::once(async { Err(error) }).boxed(),
    });
    futures::stream::once(async { rows.finish() }).chain(scans).boxed()
}

/// Returns the vgroups that may hold the requested child tables: one if the table name is given, otherwise all.
fn matching_vgroups(
    context: &CatalogContext,
    database: &Arc<Database>,
    filters: &EqualityFilters,
) -> std::vec::IntoIter<VgroupId> {
    let (catalog, database) = latest_catalog(context.plane.as_ref(), &context.catalog, database);
    let vgroups = match filters.value("table_name") {
        Some(name) => vec![catalog.vgroup_of(&database, name).id],
        None => database.vgroups.clone(),
    };
    vgroups.into_iter()
}

async fn scan_children(
    system: &'static SystemRelation,
    context: Arc<CatalogContext>,
    database: Arc<Database>,
    relation: Arc<Relation>,
    vgroup: VgroupId,
    table_name: Option<String>,
) -> Result<BoxStream<'static, Result<RecordBatch>>> {
    let lists_tags = system.name == "ins_tags";
    let tdengine_results = context.settings.snapshot().tdengine_results();

    // The hidden tags are read as those of a super table with no others.
    let hidden = || Arc::new(Relation { tags: ChildTable::hidden_tags().into(), ..Relation::clone(&relation) });
    let scanned = if lists_tags { relation.clone() } else { hidden() };
    let series = table_name.map_or(Series::All, |name| Series::Named(Arc::from([name])));
    let series = visibility::select_readable(&context, &database, &relation, vgroup, series).await?;
    // The gaps between uids would count the hidden child tables.
    let shows_uids = visibility::can_measure_table(&context, &database, &relation);

    let request = TagsRequest {
        tags: scanned.tags.iter().map(|tag| tag.id).collect(),
        relation: scanned,
        precision: database.options.precision,
        series,
        bare: false,
    };
    let scan = context.plane.scan(vgroup, ScanRequest::Tags(request)).await;
    let stream = scan.unwrap_or_else(|error| futures::stream::iter([Err(error)]).boxed());

    // A database that is dropped meanwhile has no more tables to list, and must not fail the listing of the others.
    let id = database.id;
    Ok(stream
        .take_while(move |batch| {
            std::future::ready(batch.is_ok() || context.plane.catalog().database_by_id(id).is_some())
        })
        .map(move |batch| {
            let batch = batch?;
            let mut rows = RowsBuilder::new(system);
            match lists_tags {
                true => add_tag_rows(&mut rows, &database, &relation, &batch, tdengine_results)?,
                false => add_table_rows(&mut rows, &database, &relation, vgroup, &batch, shows_uids),
            }
            rows.finish()
        })
        .boxed())
}

fn add_table_rows(
    rows: &mut RowsBuilder,
    database: &Database,
    relation: &Relation,
    vgroup: VgroupId,
    batch: &RecordBatch,
    shows_uids: bool,
) {
    let names = batch.column(1).as_string::<i32>();
    let uids = batch.column(2).as_primitive::<Int64Type>();
    let created = batch.column(3).as_primitive::<Int64Type>();
    let comments = batch.column(5).as_string::<i32>();
    for (row, ttl) in batch.column(4).as_primitive::<UInt64Type>().iter().enumerate() {
        let child = Some((names.value(row), comments.is_valid(row).then(|| comments.value(row))));
        rows.push(table_cells(
            database,
            relation,
            child,
            shows_uids.then(|| uids.value(row)),
            created.value(row),
            vgroup,
            ttl.map(Ttl::from_bits),
        ));
    }
}

/// Returns one row of `ins_tables`. It describes `child` (a name and a comment) if given, and otherwise the relation
/// itself.
fn table_cells(
    database: &Database,
    relation: &Relation,
    child: Option<(&str, Option<&str>)>,
    uid: Option<i64>,
    created_ms: i64,
    vgroup: VgroupId,
    ttl: Option<Ttl>,
) -> Vec<Cell> {
    let (name, comment) = child.unwrap_or((relation.name.as_str(), relation.comment.as_deref()));
    vec![
        name.into(),
        (&database.name).into(),
        timestamp_cell(created_ms),
        (relation.columns.len() as i64).into(),
        child.map(|_| relation.name.clone()).into(),
        uid.into(),
        vgroup.0.into(),
        ttl.map_or(0, |ttl| ttl.days).into(),
        comment.into(),
        if child.is_some() { "CHILD_TABLE" } else { "NORMAL_TABLE" }.into(),
        if relation.is_time_series() { "series" } else { "plain" }.into(),
    ]
}

fn add_tag_rows(
    rows: &mut RowsBuilder,
    database: &Database,
    relation: &Relation,
    batch: &RecordBatch,
    tdengine_results: bool,
) -> Result<()> {
    let names = batch.column(1).as_string::<i32>();
    let columns = relation.tags.iter().zip(&batch.columns()[4..]);
    let columns = columns.map(|(tag, values)| format_tags(tag.data_type, values, database, tdengine_results));
    let mut columns = columns.collect::<Result<Vec<_>>>()?;
    for row in 0..batch.num_rows() {
        for (tag, texts) in relation.tags.iter().zip(&mut columns) {
            rows.push(tag_cells(database, relation, names.value(row), tag, texts[row].take()));
        }
    }
    Ok(())
}

/// Converts the values of one tag column to text for `ins_tags`. With `tdengine_results`, timestamps, floats and binary
/// values are printed as TDengine prints them.
fn format_tags(
    data_type: DataType,
    values: &ArrayRef,
    database: &Database,
    tdengine_results: bool,
) -> Result<Vec<Option<String>>> {
    let values = match data_type {
        DataType::Timestamp if tdengine_results => {
            let numbers = arrow::compute::cast(values, &data_type.arrow(database.options.precision.number_unit()));
            numbers.and_then(|numbers| arrow::compute::cast(&numbers, &Arrow::Int64)).map_err(Error::internal)?
        }
        _ => Arc::clone(values),
    };
    let options = FormatOptions::new();
    let formatter = ArrayFormatter::try_new(values.as_ref(), &options).map_err(Error::internal)?;
    let format = |row: usize| match (data_type, tdengine_results) {
        (DataType::Float, true) => format!("{:.5}", values.as_primitive::<Float32Type>().value(row)),
        (DataType::Double, true) => format!("{:.9}", values.as_primitive::<Float64Type>().value(row)),
        (DataType::Varbinary(_), true) => format!("\\x{}", formatter.value(row).to_string().to_uppercase()),
        _ => formatter.value(row).to_string(),
    };
    Ok((0..values.len()).map(|row| values.is_valid(row).then(|| format(row))).collect())
}

fn tag_cells(database: &Database, relation: &Relation, child: &str, tag: &Column, value: Option<String>) -> Vec<Cell> {
    vec![
        child.into(),
        (&database.name).into(),
        (&relation.name).into(),
        (&tag.name).into(),
        type_name(tag.data_type).into(),
        value.into(),
    ]
}
