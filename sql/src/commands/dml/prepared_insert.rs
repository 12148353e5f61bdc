//! Runs a prepared INSERT … VALUES from its template. Successive executions in a transaction resolve it only once.
//!
//! Start reading at [`insert_template`].

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch};
use datafusion::common::ScalarValue;
use model::schema::Table;
use model::{Error, Result};

use super::defaults::fill_defaults;
use super::identity;
use super::insert::{resolve_insert_tables, write_batches, write_complete_rows};
use super::inserted_rows::{plain_columns, resolve_returning};
use super::returning::batch_to_rows;
use crate::statement::StatementContext;
use crate::statement::pending_rows::{PendingRows, ResolvedInsert, ReturnedColumns};
use crate::statement::plan_cache::select_lists::{SelectList, evaluate_list, read_parameters};
use crate::values::{BoundParameters, Outcome, scalar_to_cell};
use sql_context::plain_table::PlainTable;
use syntax::insert::template::{InsertBuffer, InsertTemplate};
use syntax::literal::to_query_array;
use syntax::pgvalue::ValueSettings;
use syntax::statement::Insert;

/// The most statements that stay resolved. Each execution searches them.
const TEMPLATES_MAX: usize = 4096;

/// Runs `insert` from its template. In a transaction, the rows for time series accumulate until [`flush_pending_rows`]
/// is called. Returns `None` if the statement must be run from its AST instead.
pub(crate) async fn insert_template(
    context: &mut StatementContext,
    insert: &Insert,
    template: &Arc<InsertTemplate>,
    bound: &BoundParameters<'_>,
) -> Result<Option<Outcome>> {
    let Some(computed) = evaluate_list(context, &template.expressions, bound).await else { return Ok(None) };

    // Pending rows were resolved with one version of the catalog, and cannot be continued with another.
    let catalog = context.plane().catalog();
    if context.pending_rows.as_ref().is_some_and(|pending| !pending.buffer.matches_catalog(&catalog)) {
        flush_pending_rows(context).await?;
    }
    // The rows are put back only if the statement succeeds, so that a failure leaves nothing behind.
    let mut pending = context.pending_rows.take().unwrap_or_else(|| {
        let buffer = InsertBuffer::new(catalog, context.literal_context());
        Box::new(PendingRows { buffer, inserts: Vec::new(), settings: context.shared_value_settings() })
    });
    pending.buffer.set_context(context.literal_context());

    // The first execution resolves the statement's table, and later ones find it in the buffer.
    let index = match pending.buffer.find_template(template) {
        None => Box::pin(register_insert(context, &mut pending, insert, template, bound)).await?,
        known => known,
    };
    let PendingRows { buffer, inserts, settings } = &mut *pending;
    let Some((index, resolved)) = index.and_then(|index| Some((index, inserts[index].as_ref()?))) else {
        context.pending_rows = Some(pending);
        return Ok(None);
    };

    append_rows(buffer, index, bound, &computed, settings)?;
    let outcome = match &resolved.plain_table {
        Some(table) => {
            // The rows of a plain table leave the buffer after each statement, because their constraints must be
            // checked now.
            let mut batches = Vec::new();
            let mut columns = Vec::new();
            for batch in buffer.take() {
                let batch = fill_defaults(context, batch).await?;
                if batch.rows.suid == table.relation.suid && resolved.returning.is_some() {
                    columns = plain_columns(&table.relation, &batch.rows, table.precision());
                }
                batches.push(batch);
            }
            let outcome = build_outcome(template, resolved, &|column| Arc::clone(&columns[column]))?;
            write_batches(context, batches).await?;
            outcome
        }
        None => {
            let outcome = build_outcome(template, resolved, &|column| buffer.copy_last_value(index, column))?;
            if !context.transaction.is_open() {
                write_complete_rows(context, buffer.take()).await?;
                return Ok(Some(outcome));
            }
            outcome
        }
    };

    if pending.buffer.is_large() || pending.inserts.len() > TEMPLATES_MAX || context.transaction.is_single_statement() {
        write_batches(context, pending.buffer.take()).await?;
    } else if context.transaction.is_open() {
        context.pending_rows = Some(pending);
    }
    Ok(Some(outcome))
}

/// Does the work of [`insert_template`] if the statement only adds to pending rows, and so need not wait for anything.
/// Otherwise returns `None`, without side effects.
pub(crate) fn try_insert_sync(
    context: &mut StatementContext,
    template: &Arc<InsertTemplate>,
    bound: &BoundParameters<'_>,
) -> Option<Result<Outcome>> {
    let pending = context.pending_rows.as_ref()?;
    let catalog = context.plane().catalog();
    let index = pending.buffer.find_template(template).filter(|_| pending.buffer.matches_catalog(&catalog))?;
    if pending.inserts[index].as_ref()?.plain_table.is_some() {
        return None;
    }

    let computed = match &template.expressions[..] {
        [] => Vec::new(),
        items => {
            let list = context.plans.find_list(SelectList::of_values(items, bound.types))?;
            list.expressions.evaluate_values(&read_parameters(context, &list, bound))?
        }
    };
    let PendingRows { buffer, inserts, settings } = &mut **context.pending_rows.as_mut()?;
    let resolved = inserts[index].as_ref().filter(|_| !buffer.is_large())?;

    let outcome = append_rows(buffer, index, bound, &computed, settings)
        .and_then(|()| build_outcome(template, resolved, &|column| buffer.copy_last_value(index, column)));
    Some(outcome.inspect_err(|_| context.pending_rows = None))
}

/// Moves the pending rows into the transaction's writes. Must be called before the transaction does anything else.
pub(crate) async fn flush_pending_rows(context: &mut StatementContext) -> Result<()> {
    match context.pending_rows.take() {
        Some(mut pending) => Box::pin(write_batches(context, pending.buffer.take())).await,
        None => Ok(()),
    }
}

/// Resolves an INSERT, and returns its index in `pending`.
async fn register_insert(
    context: &StatementContext,
    pending: &mut PendingRows,
    insert: &Insert,
    template: &Arc<InsertTemplate>,
    bound: &BoundParameters<'_>,
) -> Result<Option<usize>> {
    let tables = resolve_insert_tables(context, &super::insert::table_names(insert)).await?;
    let Some(table) = template.resolve_table(&tables) else { return Ok(None) };
    identity::check_template(template, table)?;

    let returning = match insert.returning.is_empty() {
        true => None,
        false => match Box::pin(find_returned_columns(context, insert, bound)).await? {
            None => return Ok(None),
            found => found,
        },
    };

    // The table may have been altered during the wait for its lock. The rows of a stream's target need checks at once.
    let catalog = context.plane().catalog();
    let relation = match &table.table {
        Table::Relation(relation) => relation,
        Table::Child(child) => &child.parent,
    };
    // A serial key needs its default before the rows can be merged.
    let has_serial_key = relation.second_key().is_some_and(model::schema::Column::is_serial_key);
    if !pending.buffer.matches_catalog(&catalog) || relation.stream().is_some() || has_serial_key {
        return Ok(None);
    }

    let Some(at) = pending.buffer.add_template(template, table) else { return Ok(None) };
    let plain_table = PlainTable::find(&catalog, relation.suid);
    // In a time series, an omitted value may come from a stored row, and two rows of a statement may merge.
    let has_values = plain_table.is_some()
        || returning.as_ref().is_none_or(|returned| pending.buffer.gives_one_row(at, &returned.columns));
    pending.inserts.push(has_values.then_some(ResolvedInsert { plain_table, returning }));
    Ok(Some(at))
}

async fn find_returned_columns(
    context: &StatementContext,
    insert: &Insert,
    bound: &BoundParameters<'_>,
) -> Result<Option<ReturnedColumns>> {
    let (table, mut returning) = resolve_returning(context, insert).await?;
    if !context.authorizer().may_return_all_rows(&table)? {
        return Ok(None);
    }
    let width = table.relation()?.columns.len();
    let select = returning.compile(context, bound.types).await;
    let returned =
        select.and_then(|select| Some(ReturnedColumns { columns: select.expressions.as_columns()?, select }));
    Ok(returned.filter(|returned| returned.columns.iter().all(|column| *column < width)))
}

pub(super) fn append_rows(
    buffer: &mut InsertBuffer,
    at: usize,
    bound: &BoundParameters<'_>,
    computed: &[ScalarValue],
    settings: &Arc<ValueSettings>,
) -> Result<()> {
    let mut given = |index, column: &_| bound.value_for_column(index, column, settings);
    buffer.append_rows(at, &mut given, &|index, column| scalar_to_cell(&computed[index], column, settings))
}

/// Returns the command tag, or the rows of RETURNING. `read_column` returns the new values of a column.
fn build_outcome(
    template: &InsertTemplate,
    insert: &ResolvedInsert,
    read_column: &dyn Fn(usize) -> ArrayRef,
) -> Result<Outcome> {
    let Some(ReturnedColumns { select, columns }) = &insert.returning else {
        return Ok(Outcome::Command(template.command_tag()));
    };
    let arrays = columns
        .iter()
        .zip(select.schema.fields())
        .map(|(column, field)| to_query_array(&read_column(*column), field.data_type()));
    let batch =
        RecordBatch::try_new(Arc::clone(&select.schema), arrays.collect::<Result<_>>()?).map_err(Error::internal)?;
    Ok(Outcome::Rows(batch_to_rows(select, batch, "INSERT 0")))
}
