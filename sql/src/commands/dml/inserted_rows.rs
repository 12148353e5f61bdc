//! INSERT … RETURNING: determines the complete rows that an INSERT will store.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, BooleanArray, Int64Array, RecordBatch, StringArray, new_null_array};
use datafusion::arrow::compute::{cast, filter_record_batch, interleave_record_batch};
use datafusion::execution::memory_pool::MemoryReservation;
use futures::TryStreamExt;
use model::access::Privileges;
use model::catalog::Database;
use model::schema::{Column, Relation};
use model::second_key::{SecondKey, SecondKeys};
use model::write::{Change, Keys, RowBatch, WriteBatch};
use model::{Error, Precision, Result, TimeRange, error};
use sqlparser::ast::{self, BinaryOperator, Expr, SelectItem};

use super::returning::{Returning, reserve};
use crate::staging::StagedRows;
use crate::statement::StatementContext;
use crate::statement::internal_queries::{to_strings, to_ticks};
use crate::statement::resolve::{self, ResolvedObject};
use crate::statement::row_query::stored_column_names;
use crate::values::{BoundParameters, Description, Rows, declared_or_text};
use sql_context::access::Need;
use sql_query::plan::compiled::CompiledExpressions;
use syntax::build;
use syntax::insert::InsertBatch;
use syntax::pgtype::PgType;
use syntax::statement::Insert;

/// The memory per row, in bytes, of the map that finds a time series row by its table and timestamp.
const LOCATION_BYTES: usize = 96;

/// Describes an INSERT. `parameters` are the types inferred from its values.
pub(crate) async fn describe_insert(
    context: &StatementContext,
    insert: &Insert,
    parameters: Vec<Option<PgType>>,
) -> Result<Description> {
    let parameters = match &insert.on_conflict {
        Some(clause) => Box::pin(super::upsert::describe(context, insert, clause, parameters)).await?,
        None => declared_or_text(&parameters),
    };
    if insert.returning.is_empty() {
        return Ok((parameters, None));
    }
    let (_, returning) = resolve_returning(context, insert).await?;
    returning.describe(context, &parameters).await
}

/// Evaluates the RETURNING clause of INSERT … SELECT, if it has one.
pub(super) async fn return_staged_rows(
    context: &StatementContext,
    insert: &Insert,
    staged: &StagedRows,
    bound: &BoundParameters<'_>,
) -> Result<Option<Rows>> {
    if insert.returning.is_empty() {
        return Ok(None);
    }
    let reserved = context.planner.memory().query_reservation("the rows of RETURNING");
    let batches = load_staged_rows(staged, &reserved).await?;
    return_inserted_rows(context, insert, &batches, bound).await.map(Some)
}

/// Evaluates the RETURNING clause for rows that have their defaults but are not written yet.
pub(super) async fn return_inserted_rows(
    context: &StatementContext,
    insert: &Insert,
    batches: &[InsertBatch],
    bound: &BoundParameters<'_>,
) -> Result<Rows> {
    let (table, mut returning) = resolve_returning(context, insert).await?;
    let relation = table.relation()?;
    let batches: Vec<&RowBatch> = batches.iter().map(|batch| &batch.rows).filter(|rows| rows.rows() > 0).collect();
    if batches.iter().any(|rows| rows.suid != relation.suid) {
        return Err(concurrent_change(relation));
    }
    if relation.is_time_series() && !batches.is_empty() {
        add_series_rows(context, &table, &batches, &mut returning, bound.types).await?;
    } else {
        for rows in batches {
            returning.push(&plain_columns(relation, rows, table.database.options.precision))?;
        }
    }
    returning.evaluate(context, bound, "INSERT 0").await
}

/// Returns the table of an INSERT and its RETURNING clause. With USING that is the super table, because the child table
/// may not exist yet.
pub(super) async fn resolve_returning<'a>(
    context: &StatementContext,
    insert: &'a Insert,
) -> Result<(ResolvedObject, Returning<'a>)> {
    let target = &insert.targets[0];
    let name = target.using.as_ref().map_or(&target.table, |using| &using.stable);
    let mut table = resolve::table(context.plane(), &context.name_scope(), name, Need::Any(Privileges::INSERT)).await?;
    let qualifier = target.alias.as_ref().unwrap_or(&target.table.name);
    context.authorizer().check_insert_clauses(insert, qualifier, &mut table).await?;
    let mut returning = Returning::new(context, &insert.returning, qualifier, &table)?;
    if target.using.is_some() {
        returning.hide_tags(table.relation()?);
    } else if !table.relation()?.is_time_series() {
        returning.expose_xmax();
    }
    Ok((table, returning))
}

/// Returns all columns of new rows of a plain table. An omitted column is NULL.
pub(super) fn plain_columns(relation: &Relation, rows: &RowBatch, precision: Precision) -> Vec<ArrayRef> {
    let values = |column: &Column| match rows.columns.iter().find(|given| given.id == column.id) {
        Some(given) => Arc::clone(&given.values),
        None => new_null_array(&column.data_type.arrow(precision), rows.rows()),
    };
    relation.columns.iter().map(values).collect()
}

/// Passes the new rows of a time series to RETURNING, as they will look once stored. A query merges them with the
/// stored data first. This is needed because an overwritten row keeps the columns that the INSERT omits, and an
/// existing table keeps its tags.
async fn add_series_rows(
    context: &StatementContext,
    table: &ResolvedObject,
    batches: &[&RowBatch],
    returning: &mut Returning<'_>,
    types: &[PgType],
) -> Result<()> {
    let relation = table.relation()?;
    let reserved = context.planner.memory().query_reservation("the rows of RETURNING");
    reserve(&reserved, batches.iter().map(|rows| rows.rows() * LOCATION_BYTES).sum())?;
    // For each table and key, the batch and the row within it where the query has returned that row.
    let mut locations: HashMap<&str, HashMap<(i64, SecondKey), _>> = HashMap::new();
    for rows in batches {
        for (name, key) in row_keys(rows) {
            locations.entry(name).or_default().insert(key, None);
        }
    }

    let changes = batches.iter().map(|rows| Change::Rows(RowBatch::clone(rows))).collect();
    let write = WriteBatch { database: table.database.id, changes };
    let user = context.current_user();
    let tables_max = context.authorizer().tables_max();
    sql_context::access::tags::check_returned_rows(context.plane(), &user, &write, tables_max).await?;

    // The query is not needed if no key repeats and RETURNING reads only values that the INSERT gives.
    if let [rows] = batches
        && locations.values().map(HashMap::len).sum::<usize>() == rows.rows()
        && let Some(compiled) = returning.compile(context, types).await
        && let Some(columns) =
            list_given_columns(relation, rows, table.database.options.precision, &compiled.expressions)
    {
        return returning.push(&columns);
    }

    // The new rows enter the query as an overlay, like the uncommitted writes of a transaction.
    let mut planning = crate::statement::internal_queries::allow_mistakes(context.plan_context());
    let overlay = Arc::make_mut(&mut planning).overlay.entry(relation.suid).or_default();
    overlay.extend(write.changes.into_iter().map(Arc::new));
    let select = covering_query(&table.database, relation, batches);
    let mut stream = Box::pin(context.stream_in_context(select, Vec::new(), planning)).await?;

    // The query covers a whole time range, so keep only the rows that the INSERT names.
    let mut merged_batches = Vec::new();
    while let Some(batch) = stream.try_next().await? {
        let keys = to_ticks(batch.column(0))?;
        let names = to_strings(batch.column(batch.num_columns() - 1))?;

        let mut is_new = vec![false; batch.num_rows()];
        let mut kept = 0;
        let second_keys = relation.second_key().map_or(SecondKeys::Absent, |_| SecondKeys::new(batch.column(1)));
        for (row, name) in names.iter().enumerate() {
            let key = (keys.value(row), second_keys.get(row).into_owned());
            if let Some(location) = locations.get_mut(name.as_str()).and_then(|table| table.get_mut(&key)) {
                (*location, is_new[row]) = (Some((merged_batches.len(), kept)), true);
                kept += 1;
            }
        }
        if kept > 0 {
            let batch = filter_record_batch(&batch, &BooleanArray::from(is_new)).map_err(Error::internal)?;
            reserve(&reserved, model::scan::cell_bytes(&batch))?;
            merged_batches.push(batch);
        }
    }

    // RETURNING gets the rows in the order of the INSERT.
    let merged_batches: Vec<&RecordBatch> = merged_batches.iter().collect();
    for rows in batches {
        let order: Option<Vec<_>> = row_keys(rows).map(|(name, key)| locations[name][&key]).collect();
        let order = order.ok_or_else(|| concurrent_change(relation))?;
        returning.push(interleave_record_batch(&merged_batches, &order).map_err(Error::internal)?.columns())?;
    }
    Ok(())
}

/// Returns the columns of new rows of a time series, unless `returned` reads one that stored data could supply.
fn list_given_columns(
    relation: &Relation,
    rows: &RowBatch,
    precision: Precision,
    returned: &CompiledExpressions,
) -> Option<Vec<ArrayRef>> {
    let keys = Int64Array::from_iter_values(row_keys(rows).map(|(_, (time, _))| time));
    let mut columns = vec![cast(&keys, &relation.columns[0].data_type.arrow(precision)).ok()?];
    for (at, column) in relation.columns.iter().chain(&relation.tags).enumerate().skip(1) {
        columns.push(
            match rows
                .columns
                .iter()
                .find(|given| at < relation.columns.len() && given.id == column.id && given.absent.is_none())
            {
                Some(given) => Arc::clone(&given.values),
                None if returned.reads_column(at) => return None,
                None => new_null_array(&column.data_type.arrow(precision), rows.rows()),
            },
        );
    }
    columns.push(Arc::new(StringArray::from_iter_values(row_keys(rows).map(|(name, _)| name))));
    Some(columns)
}

/// Returns the table name and the timestamp of each row.
fn row_keys(rows: &RowBatch) -> impl Iterator<Item = (&str, (i64, SecondKey))> {
    let second_keys = SecondKeys::find(&rows.columns);
    let keys = if let Keys::Given(keys) = &rows.keys { keys.as_slice() } else { &[] };
    keys.iter().enumerate().map(move |(row, key)| {
        (rows.tables[rows.table_of(row)].name.as_str(), (*key, second_keys.get(row).into_owned()))
    })
}

/// Builds a query for the rows of the tables in `batches`, between their earliest and their latest timestamp.
fn covering_query(database: &Database, relation: &Relation, batches: &[&RowBatch]) -> ast::Select {
    let keys = || batches.iter().flat_map(|rows| row_keys(rows));
    let (names, range): (BTreeSet<_>, _) =
        (keys().map(|(name, _)| name).collect(), TimeRange::covering(keys().map(|(_, (time, _))| time)));
    let bound = |operator, key| {
        build::binary(build::column(&relation.columns[0].name), operator, build::time(key, database.options.precision))
    };
    let list = names.into_iter().map(build::text).collect();
    let mut select =
        build::select_star([&database.name, relation.schema_name(), relation.local_name()].map(build::ident).to_vec());
    select.projection = stored_column_names(relation).map(build::column).map(SelectItem::UnnamedExpr).collect();
    select.selection = build::all_of(vec![
        Expr::InList { expr: Box::new(build::column("tbname")), list, negated: false },
        bound(BinaryOperator::GtEq, range.min),
        bound(BinaryOperator::LtEq, range.max),
    ]);
    select
}

fn concurrent_change(relation: &Relation) -> Error {
    error!(SerializationFailure, "table \"{}\" was dropped or altered during the INSERT", relation.name)
        .with_hint("Nothing was written. Run the statement again.")
}

/// Reads all staged rows into memory.
pub(super) async fn load_staged_rows(staged: &StagedRows, reserved: &MemoryReservation) -> Result<Vec<InsertBatch>> {
    let mut batches = staged.memory_batches().to_vec();
    let mut spilled = staged.read_spilled();
    while let Some(group) = spilled.next().await? {
        reserve(reserved, group.iter().map(|batch| batch.rows.bytes()).sum())?;
        batches.extend(group);
    }
    Ok(batches)
}
