//! Fills in the omitted columns of new rows of a plain table with their DEFAULT or the next value of their sequence.
//!
//! This works on columns of rows, for INSERT … VALUES, INSERT … SELECT and COPY alike. A value that a row gives
//! explicitly is kept, even if it is NULL.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, Int64Array, UInt32Array};
use datafusion::arrow::buffer::BooleanBuffer;
use datafusion::arrow::compute::{interleave, take};
use datafusion::common::ScalarValue;
use model::access::Privileges;
use model::catalog::Database;
use model::schema::sequence::Sequence;
use model::schema::{Column, Relation, RelationKind, Table};
use model::write::{Keys, WriteColumn};
use model::{Catalog, Result, Suid, error};
use sqlparser::ast;

use super::bulk_write::staging_buffer;
use super::identity::is_default_keyword;
use crate::commands::objects::{default_expression, referenced_sequence};
use crate::staging::StagedRows;
use crate::statement::StatementContext;
use crate::statement::constraints::rows::add_generated_columns;
use crate::statement::internal_queries::{compute_assigned_values, internal_select};
use crate::statement::plan_cache::select_lists::repeat_list;
use crate::values::scalar_to_cell;
use sql_context::plain_table::PlainTable;
use syntax::insert::{self, InsertBatch, ResolvedTable, TableResolver};
use syntax::parser::nextval_argument;
use syntax::statement::{ColumnName, InsertSource, InsertTarget};

/// The functions that return what `nextval` has returned last.
const SEQUENCE_READERS: [&str; 2] = ["currval", "lastval"];
const SEQUENCE_FUNCTIONS: [&str; 3] = ["currval", "lastval", "nextval"];

/// Returns the batches with all their defaults filled in.
pub(super) async fn fill_all_defaults(
    context: &StatementContext,
    batches: Vec<InsertBatch>,
) -> Result<Vec<InsertBatch>> {
    if !batches.iter().any(|batch| has_defaults(context, batch.rows.suid)) {
        return Ok(batches);
    }
    let mut filled = Vec::with_capacity(batches.len());
    for batch in batches {
        filled.push(fill_defaults(context, batch).await?);
    }
    Ok(filled)
}

/// Returns the batch with all its defaults and generated columns filled in.
pub(super) async fn fill_defaults(context: &StatementContext, mut batch: InsertBatch) -> Result<InsertBatch> {
    let catalog = context.plane().catalog();
    let Some((database, relation)) = catalog.relation(batch.rows.suid) else { return Ok(batch) };
    let rows = batch.rows.rows();
    if relation.kind == RelationKind::Plain && matches!(batch.rows.keys, Keys::Given(_)) || rows == 0 {
        return Ok(batch);
    }

    let mut filled = Vec::new();
    for column in relation.columns.iter().filter(|column| column.default.is_some()) {
        let given = batch.rows.columns.iter_mut().find(|given| given.id == column.id);
        match given.map(|given| (given.absent.take(), given)) {
            Some((None, _)) => continue,
            Some((Some(absent), given)) => {
                let defaults = evaluate_default(context, database, relation, column, absent.count_set_bits()).await?;
                given.values = merge_defaults(&given.values, &absent, &defaults)?;
            }
            None => {
                let values = evaluate_default(context, database, relation, column, rows).await?;
                let id = column.id;
                let data_type = column.data_type;
                batch.rows.columns.push(WriteColumn { id, data_type, values, absent: None });
            }
        }
        filled.push(column);
    }

    check_call_order(context, database, relation, &filled)?;
    if let Some(table) = PlainTable::new(database, relation).filter(|_| relation.generated_columns().count() > 0) {
        Box::pin(add_generated_columns(context, &table, &mut batch.rows)).await?;
    }
    Ok(batch)
}

/// Fails if the defaults of `filled` advance or read a sequence whose calls must alternate from row to row. Defaults
/// are computed for many rows at once, so `currval` and `lastval` would differ from PostgreSQL's.
fn check_call_order(
    context: &StatementContext,
    database: &Database,
    relation: &Arc<Relation>,
    filled: &[&Column],
) -> Result<()> {
    let sequences = context.sequences.list_order_dependent();
    for column in filled.iter().filter(|_| !sequences.is_empty()) {
        let depends_on_order = match default_sequence(database, relation, column)? {
            Some(sequence) => sequences.contains(&sequence.key()),
            None => uses_sequence(&default_expression(database, relation, column)?),
        };
        if depends_on_order {
            let name = &column.name;
            return Err(error!(
                FeatureNotSupported,
                "currval and lastval cannot be combined with the default of column \"{name}\" for several rows"
            )
            .with_hint(
                "Give the column its value in the statement, or write (SELECT currval(...)) to read the sequence once",
            ));
        }
    }
    Ok(())
}

/// Fills omitted columns with their DEFAULT in a second pass over a statement's buffered rows. COPY needs this,
/// because its parser does not evaluate defaults. `what` names the statement in errors.
pub(super) async fn fill_staged_defaults(
    context: &StatementContext,
    mut source: StagedRows,
    what: &'static str,
) -> Result<StagedRows> {
    let mut staged = staging_buffer(context, what);
    for batch in source.take_memory_batches() {
        staged.push(fill_defaults(context, batch).await?).await?;
    }
    let mut reader = source.read_spilled();
    while let Some(batches) = reader.next().await? {
        for batch in batches {
            staged.push(fill_defaults(context, batch).await?).await?;
        }
    }
    staged.finish().await
}

/// Returns whether the relation is a plain table with a DEFAULT or a generated column.
fn has_defaults(context: &StatementContext, suid: Suid) -> bool {
    let catalog = context.plane().catalog();
    catalog.relation(suid).is_some_and(|(_, relation)| {
        if relation.is_time_series() {
            return relation.second_key().is_some_and(Column::is_serial_key);
        }
        relation.generated_columns().count() > 0 || relation.columns.iter().any(|column| column.default.is_some())
    })
}

/// Returns the sequence whose next value is the whole default of a column.
fn default_sequence(database: &Database, relation: &Arc<Relation>, column: &Column) -> Result<Option<Sequence>> {
    if column.serial_name().is_some() {
        return Ok(relation.sequence_of(column).map(|definition| Sequence::new(relation, definition)));
    }
    let Some(default) = column.default.as_deref().filter(|text| text.contains("regclass")) else { return Ok(None) };
    let stored = nextval_argument(&syntax::parser::parse_expression(default)?).and_then(referenced_sequence);
    Ok(stored.and_then(|stored| database.sequence(&stored)).cloned())
}

/// Evaluates a column's default for `rows` rows. A constant is evaluated once, and any other expression once per
/// row.
pub(crate) async fn evaluate_default(
    context: &StatementContext,
    database: &Database,
    relation: &Arc<Relation>,
    column: &Column,
    rows: usize,
) -> Result<ArrayRef> {
    if column.is_serial_key() {
        let numbers = context.engine.serial_keys.take(&*context.engine.plane, database.id, relation.suid, rows).await?;
        return Ok(Arc::new(Int64Array::from(numbers)));
    }

    let precision = database.options.precision;
    if let Some(sequence) = default_sequence(database, relation, column)? {
        if relation.identity(column.id).is_none() {
            context.authorizer().require_on_sequence(Privileges::USAGE.with(Privileges::UPDATE), &sequence).await?;
        }
        let numbers: ArrayRef =
            Arc::new(Int64Array::from(context.sequences.take(&sequence, rows, &|| context.plan_context()).await?));
        return context.coerce_to_column(&numbers, column, precision);
    }

    let expr = default_expression(database, relation, column)?;
    let literal_context = context.literal_context();
    if let Some(constant) = insert::constant_array(&expr, column, precision, &literal_context)? {
        let indices = UInt32Array::from(vec![0; rows]);
        return take(&constant, &indices, None).map_err(model::Error::internal);
    }

    // A few rows can often do without a query. Either way, the expression is evaluated once for each row.
    let projection = vec![ast::SelectItem::UnnamedExpr(sql_query::lower::mark_as_stored(expr))];
    let arrays = match repeat_list(context, &projection, rows).await {
        Some(arrays) => arrays,
        None => {
            let series = internal_select(&format!("SELECT 1 FROM generate_series(1, {rows})"))?;
            let batches = Box::pin(compute_assigned_values(context, ast::Select { projection, ..series })).await?;
            batches.iter().map(|batch| Arc::clone(batch.column(0))).collect()
        }
    };

    let settings = context.shared_value_settings();
    let mut cells = Vec::with_capacity(rows);
    for array in arrays {
        for row in 0..array.len() {
            let value = ScalarValue::try_from_array(&array, row).map_err(model::Error::internal)?;
            cells.push(scalar_to_cell(&value, column, &settings)?);
        }
    }
    insert::cells_to_array(&cells, column, precision, &literal_context)
}

/// Returns the column `given` with the rows flagged in `absent` filled in. `defaults` has one value for each such row,
/// in order.
fn merge_defaults(given: &ArrayRef, absent: &BooleanBuffer, defaults: &ArrayRef) -> Result<ArrayRef> {
    let mut next = 0..defaults.len();
    let cell = |(row, absent)| if absent { (1, next.next().unwrap_or(0)) } else { (0, row) };
    let cells: Vec<(usize, usize)> = absent.iter().enumerate().map(cell).collect();
    interleave(&[given.as_ref(), defaults.as_ref()], &cells).map_err(model::Error::internal)
}

/// If VALUES calls `currval` or `lastval`, writes out the defaults that advance sequences and puts each row in the
/// table's order. The calls then see the columns before theirs, as in PostgreSQL.
pub(super) fn expand_sequence_defaults(
    catalog: &Catalog,
    target: &mut InsertTarget,
    tables: &impl TableResolver,
) -> Result<()> {
    let (InsertSource::Values(rows), Some(ResolvedTable { table: Table::Relation(relation), .. })) =
        (&mut target.source, tables.resolve(&target.table))
    else {
        return Ok(());
    };
    let Some(table) = PlainTable::find(catalog, relation.suid)
        .filter(|_| rows.iter().flat_map(|row| &row.values).any(|value| calls_any(value, &SEQUENCE_READERS)))
    else {
        return Ok(());
    };

    // List the columns that the rows give or that have a sequence as their default, in the order of the table.
    let width = target.columns.as_ref().map_or(rows[0].values.len(), Vec::len);
    let mut columns = Vec::new();
    for (at, column) in relation.columns.iter().enumerate() {
        let position = target
            .columns
            .as_ref()
            .map_or((at < width).then_some(at), |names| names.iter().position(|name| name.name == column.name));
        let sequence = default_sequence(&table.database, relation, column)?;
        let default = sequence.map(|_| default_expression(&table.database, relation, column)).transpose()?;
        columns.extend((position.is_some() || default.is_some()).then_some((&column.name, position, default)));
    }

    // An invalid statement stays as it is, for its error.
    if columns.iter().filter(|(_, position, _)| position.is_some()).count() != width
        || rows.iter().any(|row| row.values.len() != width)
    {
        return Ok(());
    }

    for row in rows {
        let cells = columns.iter().filter_map(|(_, position, default)| match *position {
            Some(at) if default.is_none() || !is_default_keyword(&row.values[at]) => {
                Some((row.values[at].clone(), row.positions[at]))
            }
            _ => Some((default.clone()?, row.position)),
        });
        (row.values, row.positions) = cells.unzip();
    }

    target.columns = Some(
        columns
            .into_iter()
            .map(|(name, ..)| ColumnName { name: name.clone(), position: target.table.position })
            .collect(),
    );
    Ok(())
}

/// Returns whether an expression advances or reads a sequence.
fn uses_sequence(value: &ast::Expr) -> bool {
    calls_any(value, &SEQUENCE_FUNCTIONS)
}

fn calls_any(value: &ast::Expr, functions: &[&str]) -> bool {
    syntax::visit::any_expr(value, |part| {
        matches!(part, ast::Expr::Function(call)
            if functions.contains(&call.name.to_string().to_ascii_lowercase().trim_start_matches("pg_catalog.")))
    })
}
