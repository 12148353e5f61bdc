//! DELETE of whole time ranges. It reads no rows, and applies if the condition refers only to the timestamp and to
//! tags.

use futures::TryStreamExt;
use model::quote::quote_name;
use model::schema::Relation;
use model::write::{Change, Tables, WriteBatch};
use model::{Result, TimeRange};
use sqlparser::ast::{self, Expr};

use super::target_query::TargetQuery;
use crate::statement::StatementContext;
use crate::statement::internal_queries::{format_target_table, internal_select, to_ticks};
use crate::statement::plan_cache::reuse::{PlanCell, reuse_or_plan};
use crate::values::BoundParameters;
use sql_query::tables::context::ReadAccess;
use syntax::build;
use syntax::statement::{Modification, RowAction, TargetTable};

/// Returns whether a statement is a DELETE that involves no other tables and returns nothing.
pub(super) fn is_simple_delete(context: &StatementContext, statement: &Modification) -> bool {
    let is_alone = statement.sources.is_empty() && !context.steps.is_running();
    matches!(statement.action, RowAction::Delete) && is_alone && statement.returning.is_empty()
}

/// Runs a DELETE as a range delete and returns the number of rows. Returns `None`, without any effect, if the
/// statement needs to read its rows.
pub(super) async fn try_range_delete(
    context: &mut StatementContext,
    target: &TargetQuery<'_>,
    cell: &PlanCell,
    bound: &BoundParameters<'_>,
) -> Result<Option<u64>> {
    let Modification { table, condition, .. } = target.statement;
    let is_referenced = || !target.table.database.references_to(&target.relation).is_empty();
    // A range would include the rows that a snapshot lacks.
    let needs_rows = context.planner.snapshot.is_some()
        || !target.relation.is_time_series() && (condition.is_some() || is_referenced());
    // Only the rows of a target tell whether their windows are final.
    if needs_rows || target.relation.stream().is_some() || !is_simple_delete(context, target.statement) {
        return Ok(None);
    }
    context.lock_table_exclusive(&target.relation).await?;
    let planned =
        &Box::pin(reuse_or_plan(context, cell, &target.select.query, target.context(context), bound.types)).await?;
    let values = context.parameter_values(bound)?;
    let Some((tables, mut range)) = context.planner.plan_range_delete(planned, values).await? else {
        return Ok(None);
    };
    let suid = target.relation.suid;
    let mut matching = None;
    if context.transaction.is_open() {
        let (rows, newest) = count_rows(context, table, &target.relation, &tables, range).await?;
        matching = Some(rows);
        // No lock keeps other sessions from writing to the range before COMMIT, and their rows must stay.
        if context.transaction.spans_statements() && target.relation.is_time_series() {
            if range == TimeRange::ALL {
                let verb = if condition.is_some() { "DELETE FROM" } else { "TRUNCATE" };
                let statement = format!("{verb} {}", quote_name(&table.name.name));
                context.transaction.truncations.push((target.table.database.id, statement));
            }
            if context.transaction.series.try_list_rows(rows) {
                return Ok(None);
            }
            range.max = newest;
            let selection = (suid, tables.clone(), range);
            Box::pin(context.transaction.series.record_range(&*context.engine.plane, selection)).await?;
        }
    }
    let change = Change::DeleteRange { suid, tables, range };
    let effect = context.write(WriteBatch { database: target.table.database.id, changes: vec![change] }).await?;
    Ok(Some(matching.unwrap_or(effect.deleted)))
}

/// Returns the number of rows that a range delete covers now, and the highest of their keys. A DELETE in a transaction
/// reports this count, because it is not applied until COMMIT.
async fn count_rows(
    context: &StatementContext,
    table: &TargetTable,
    relation: &Relation,
    tables: &Tables,
    range: TimeRange,
) -> Result<(u64, i64)> {
    let mut newest = i64::MIN;
    if *tables == Tables::Named(Vec::new()) {
        return Ok((0, newest));
    }
    let key = if relation.is_time_series() { "_c0" } else { "_rowid" };
    let mut select = internal_select(&format!("SELECT {key} FROM {}", format_target_table(table)))?;
    if let (true, Tables::Named(names)) = (relation.is_time_series(), tables) {
        let list = names.iter().map(|name| build::text(name)).collect();
        let tbname = Box::new(Expr::Identifier(ast::Ident::new("tbname")));
        select.selection = Some(Expr::InList { expr: tbname, list, negated: false });
    }
    let mut rows = 0;
    let planning = context.plan_context().with_read_access(ReadAccess::Unchecked);
    let mut found = context.stream_in_context(select, Vec::new(), planning).await?;
    while let Some(batch) = found.try_next().await? {
        for key in to_ticks(batch.column(0))?.values().iter().filter(|key| range.contains(**key)) {
            rows += 1;
            newest = newest.max(*key);
        }
    }
    Ok((rows, newest))
}
