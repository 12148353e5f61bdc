//! Refreshes the buckets of a continuous aggregate. Only a forced refresh reaches below its [border](super::border).

use std::sync::Arc;

use model::catalog::relations::RelationGroup;
use model::catalog::{Database, View};
use model::lock::LockMode;
use model::quote::double_quote;
use model::schema::{Column, Relation};
use model::{Result, SqlState, error, fail};
use sql_context::plain_table::PlainTable;
use sqlparser::ast::{Expr, Function, Query, SelectItem, SetExpr};
use syntax::build;
use syntax::parser::parse_expression;
use syntax::visit::{any_expr, for_each_expr_mut};

use super::border::NO_BORDER;
use super::positions::{cast_to_bound_type, evaluate_position, format_position};
use crate::commands::objects::dependents::reads_table;
use crate::commands::objects::materialized;
use crate::commands::streams::grid::list_arguments;
use crate::statement::StatementContext;
use crate::statement::internal_queries::parse_internal_query;

/// Finds the call of `time_bucket` in a continuous aggregate. Returns its index, the select list, and the call.
pub(crate) fn find_bucket_item(mut query: &Query) -> Result<(usize, &[SelectItem], &Function)> {
    while let SetExpr::Query(inner) = &*query.body {
        query = inner;
    }
    let items = query.body.as_select().map_or(&[][..], |select| &select.projection);
    let found = items.iter().enumerate().find_map(|(index, item)| {
        let (SelectItem::UnnamedExpr(Expr::Function(call))
        | SelectItem::ExprWithAlias { expr: Expr::Function(call), .. }) = item
        else {
            return None;
        };
        let is_bucket = build::fold_name_parts(&call.name).pop()? == "time_bucket"
            && syntax::parser::list_arguments(call)?.len() > 1;
        is_bucket.then_some((index, items, call))
    });
    found.ok_or_else(|| error!(FeatureNotSupported, "a continuous aggregate must select time_bucket"))
}

/// Keeps retention out of the sources of an aggregate until the transaction ends. Retention spares only the results
/// that were stored when it began.
pub(crate) async fn exclude_retention(context: &StatementContext, database: &Arc<Database>, view: &View) -> Result<()> {
    let sources =
        database.tables_of(RelationGroup::Hypertables).filter(|table| reads_table(database, view, &table.name));
    for source in sources.filter_map(|table| PlainTable::new(database, table)).collect::<Vec<_>>() {
        context.locks.exclude_retention(&source).await?;
    }
    Ok(())
}

/// The buckets of one continuous aggregate.
pub(crate) struct Buckets {
    pub(super) view: PlainTable,
    pub(super) column: Column,
    call: Function,
}

impl Buckets {
    /// Waits for the retention of an aggregate's sources, and then [locks](Self::lock) it.
    pub(crate) async fn lock_for_refresh(context: &StatementContext, view: &Relation) -> Result<Self> {
        let table = PlainTable::find(&context.plane().catalog(), view.suid);
        if let Some((table, query)) = table.zip(view.as_view()) {
            Box::pin(exclude_retention(context, &table.database, &query)).await?;
        }
        Self::lock(context, view).await
    }

    /// Locks an aggregate against changes of its results and its border, and reads its newest definition.
    pub(super) async fn lock(context: &StatementContext, view: &Relation) -> Result<Self> {
        let wrong_type = || error!(WrongObjectType, "\"{}\" is not a continuous aggregate", view.name);
        if !view.is_continuous_aggregate() {
            return Err(wrong_type());
        }
        context.lock_by_suid(view.suid, LockMode::Exclusive).await?;
        let Some(table) = PlainTable::find(&*context.plane().refresh().await?, view.suid) else {
            fail!(UndefinedTable, "relation \"{}\" does not exist", view.name);
        };
        let (column, definition) =
            table.relation.time_column().zip(table.relation.materialized_query()).ok_or_else(wrong_type)?;
        let query = parse_internal_query(&definition.query)?;
        let (_, _, call) = find_bucket_item(&query)?;
        Ok(Self { column: column.clone(), call: call.clone(), view: table })
    }

    /// Returns the positions between which the buckets start that lie wholly between two bounds.
    pub(super) async fn evaluate_window(
        &self,
        context: &StatementContext,
        [start, end]: [Option<String>; 2],
    ) -> Result<[Option<i64>; 2]> {
        let start = match start {
            Some(start) => evaluate_position(context, &self.column, parse_expression(&start)?).await?,
            None => None,
        };
        let end = match end {
            Some(end) => self.find_start(context, parse_expression(&end)?, None).await?,
            None => None,
        };
        Ok([start, end])
    }

    /// Fails if a window has no bucket.
    pub(super) async fn check_window(&self, context: &StatementContext, window: [Option<i64>; 2]) -> Result<()> {
        let (Some(start), Some(end)) = (window[0], window[1].filter(|end| *end < i64::MAX)) else { return Ok(()) };
        if start < end {
            let before_end = parse_expression(&format_position(&self.column, end - 1)?)?;
            if self.find_start(context, before_end, None).await? >= Some(start) {
                return Ok(());
            }
        }
        Err(error!(InvalidParameterValue, "refresh window too small")
            .with_detail("The refresh window must start before it ends, and cover at least one whole bucket."))
    }

    /// Recomputes the buckets in a window.
    pub(crate) async fn refresh(
        &self,
        context: &mut StatementContext,
        [start, end]: [Option<i64>; 2],
        is_forced: bool,
    ) -> Result<()> {
        let border = self.find_border(context).await?;
        let final_before = border.filter(|border| !is_forced && *border > start.unwrap_or(NO_BORDER));
        if final_before.is_some() {
            let message = "the oldest buckets keep their results, because their rows were dropped";
            context.notice("00000", format!("{message}; force => true recomputes them"));
        }

        // The refresh may run in another zone than this session, so its condition has only literals.
        let mut conditions = Vec::new();
        match (start, final_before) {
            // Rows without a time have a bucket too.
            (None, Some(border)) => conditions.push(format!("({}) IS NOT TRUE", self.compare_with("<", border)?)),
            (Some(start), border) => conditions.push(self.compare_with(">=", border.unwrap_or(start))?),
            (None, None) => {}
        }
        conditions.extend(end.map(|end| self.compare_with("<", end)).transpose()?);
        let condition = (!conditions.is_empty()).then(|| conditions.join(" AND "));
        Box::pin(materialized::refresh(context, &self.view, condition.as_deref())).await?;

        let border = match border {
            Some(border) if is_forced && end.is_none_or(|end| end >= border) => border.min(start.unwrap_or(NO_BORDER)),
            Some(border) => border,
            None if self.has_results(context).await? => NO_BORDER,
            None => return Ok(()),
        };
        self.store_border_after_refresh(context, border).await
    }

    pub(super) fn compare_with(&self, operator: &str, position: i64) -> Result<String> {
        Ok(format!("{} {operator} {}", double_quote(&self.column.name), format_position(&self.column, position)?))
    }

    /// Returns the start of the bucket of a bound, or of a row in which the column `source` has this value.
    pub(super) async fn find_start(
        &self,
        context: &StatementContext,
        value: Expr,
        source: Option<&Column>,
    ) -> Result<Option<i64>> {
        match evaluate_position(context, &self.column, self.build_call(value.clone(), source)?).await {
            // The buckets depend on another column, such as a zone for each device. None starts after its rows.
            Err(error) if matches!(error.state(), SqlState::UndefinedColumn | SqlState::UndefinedTable) => {
                evaluate_position(context, &self.column, value).await
            }
            start => start,
        }
    }

    fn build_call(&self, value: Expr, source: Option<&Column>) -> Result<Expr> {
        let column_name = |part: &Expr| match part {
            Expr::Identifier(name) => Some(build::fold_ident(name)),
            Expr::CompoundIdentifier(parts) => parts.last().map(build::fold_ident),
            _ => None,
        };
        let mut call = self.call.clone();
        let time = list_arguments(&mut call).swap_remove(1);
        // The aggregate may read the column under another name, such as through a view.
        if source
            .is_none_or(|source| any_expr(&*time, |part| column_name(part).is_some_and(|name| name != source.name)))
        {
            *time = cast_to_bound_type(&self.column, value)?;
        } else {
            for_each_expr_mut(time, |part| {
                if column_name(part).is_some() {
                    part.clone_from(&value);
                }
            });
        }
        Ok(Expr::Function(call))
    }
}
