//! Refreshes the buckets of a continuous aggregate, and protects those that have lost a part of their rows.
//!
//! Such a bucket is *cut*, and keeps its result. [`Property::Cuts`] has a position just after its start. A *position*
//! is a value of the bucket column: an integer, or microseconds since 1970, for which a local time counts as UTC.

use std::sync::Arc;

use datafusion::common::ScalarValue;
use model::catalog::Database;
use model::catalog::relations::RelationEdit;
use model::quote::{double_quote, quote_standard_literal};
use model::schema::property::Property;
use model::schema::{Column, Relation};
use model::{ColumnId, DataType, Result, SqlState, error, fail};
use sql_context::error::from_datafusion;
use sql_context::plain_table::PlainTable;
use sqlparser::ast::{Expr, Function, Query, SelectItem, SetExpr};
use syntax::build;
use syntax::parser::parse_expression;
use syntax::pgvalue::{instant_nanos, scalar_text};
use syntax::visit::{any_expr, for_each_expr_mut};

use crate::commands::objects::dependents::reads_table;
use crate::commands::objects::{apply_edit, materialized};
use crate::commands::streams::evaluate;
use crate::commands::streams::grid::list_arguments;
use crate::statement::StatementContext;
use crate::statement::internal_queries::{parse_internal_query, quote_table_name};
use crate::statement::literal_rows::LiteralRows;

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

/// Returns the SQL type in which the values of a time column are compared with bounds.
fn bound_type(time: &Column) -> &'static str {
    match time.data_type {
        DataType::LocalTimestamp(_) | DataType::Date => "timestamp",
        integer if integer.is_integer() => "bigint",
        _ => "timestamptz",
    }
}

/// The buckets of one continuous aggregate.
pub(super) struct Buckets {
    view: PlainTable,
    column: Column,
    call: Function,
}

impl Buckets {
    pub(super) fn new(database: &Arc<Database>, view: &Arc<Relation>) -> Result<Self> {
        let (Some(column), Some(definition), Some(table)) =
            (view.time_column(), view.materialized_query(), PlainTable::new(database, view))
        else {
            fail!(WrongObjectType, "\"{}\" is not a continuous aggregate", view.name);
        };
        let query = parse_internal_query(&definition.query)?;
        let (_, _, call) = find_bucket_item(&query)?;
        Ok(Self { view: table, column: column.clone(), call: call.clone() })
    }

    /// Recomputes the buckets that lie wholly between `start` and `end`. The others may have outlived their rows.
    pub(super) async fn refresh(
        &self,
        context: &mut StatementContext,
        [start, end]: [Option<String>; 2],
        is_forced: bool,
    ) -> Result<()> {
        // The refresh may run in another zone than this session, so its condition has only literals.
        let start = match start {
            Some(start) => self.evaluate_position(context, parse_expression(&start)?).await?,
            None => None,
        };
        let end = match end {
            Some(end) => self.find_start(context, &end).await?,
            None => None,
        };
        let mut conditions = Vec::new();
        for (operator, bound) in [(">=", start), ("<", end)] {
            conditions.extend(bound.map(|position| self.compare_with(operator, position)).transpose()?);
        }

        let is_refreshed =
            |bucket: &i64| start.is_none_or(|start| *bucket >= start) && end.is_none_or(|end| *bucket < end);
        let mut remaining_cuts = Vec::new();
        for &cut in self.view.relation.cuts() {
            let bucket = self.find_start(context, &self.format_position(cut)?).await?;
            match bucket.filter(|bucket| *bucket < cut).filter(is_refreshed) {
                Some(_) if is_forced => continue,
                Some(bucket) if self.is_stored(context, bucket).await? => {
                    let message = "a bucket keeps its result, because some of its rows were dropped";
                    context.notice("00000", format!("{message}; force => true recomputes it"));
                    conditions.push(format!("({}) IS NOT TRUE", self.compare_with("=", bucket)?));
                }
                _ => {}
            }
            remaining_cuts.push(cut);
        }

        let condition = (!conditions.is_empty()).then(|| conditions.join(" AND "));
        Box::pin(materialized::refresh(context, &self.view, condition.as_deref())).await?;
        self.store_cuts(context, remaining_cuts).await
    }

    async fn is_stored(&self, context: &StatementContext, bucket: i64) -> Result<bool> {
        let table = sql_query::tables::real_time::quote_stored_name(&self.view.database, &self.view.relation);
        let test = format!("EXISTS (SELECT 1 FROM {table} WHERE {})", self.compare_with("=", bucket)?);
        Ok(!read_row(context, &test).await?.rows.concat().contains(&Some("f".to_owned())))
    }

    fn compare_with(&self, operator: &str, position: i64) -> Result<String> {
        Ok(format!("{} {operator} {}", double_quote(&self.column.name), self.format_position(position)?))
    }

    fn format_position(&self, position: i64) -> Result<String> {
        let type_name = bound_type(&self.column);
        let value = match type_name {
            "bigint" => return Ok(position.to_string()),
            "timestamp" => ScalarValue::TimestampMicrosecond(Some(position), None),
            _ => ScalarValue::TimestampMicrosecond(Some(position), Some("UTC".into())),
        };
        let text = scalar_text(&value, &Default::default())?.unwrap_or_default();
        Ok(format!("{}::{type_name}", quote_standard_literal(&text)))
    }

    fn cast_to_bucket_type(&self, value: Expr) -> Result<Expr> {
        let mut cast = parse_expression(&format!("NULL::{}", bound_type(&self.column)))?;
        if let Expr::Cast { expr, .. } = &mut cast {
            **expr = value;
        }
        Ok(cast)
    }

    async fn evaluate_position(&self, context: &StatementContext, time: Expr) -> Result<Option<i64>> {
        let value = evaluate(context, self.cast_to_bucket_type(time)?).await?;
        if value.is_null() {
            return Ok(None);
        }
        match instant_nanos(&value) {
            Some(nanos) => Ok(Some(nanos.div_euclid(1000).clamp(i64::MIN.into(), i64::MAX.into()) as i64)),
            None => value.try_into().map(Some).map_err(from_datafusion),
        }
    }

    /// Returns the start of the bucket that contains a bound.
    async fn find_start(&self, context: &StatementContext, bound: &str) -> Result<Option<i64>> {
        let mut call = self.call.clone();
        *list_arguments(&mut call)[1] = self.cast_to_bucket_type(parse_expression(bound)?)?;
        self.evaluate_position(context, Expr::Function(call)).await
    }

    /// Returns the call that gives the bucket of a row in which the column `source` has this value.
    fn build_row_bucket(&self, source: &Column, value: Expr) -> Result<Expr> {
        let column_name = |part: &Expr| match part {
            Expr::Identifier(name) => Some(build::fold_ident(name)),
            Expr::CompoundIdentifier(parts) => parts.last().map(build::fold_ident),
            _ => None,
        };
        let mut call = self.call.clone();
        let time = list_arguments(&mut call).swap_remove(1);
        if any_expr(&*time, |part| column_name(part).is_some_and(|name| name != source.name)) {
            // The aggregate reads the column under another name, such as through a view.
            *time = self.cast_to_bucket_type(value)?;
        } else {
            for_each_expr_mut(time, |part| {
                if column_name(part).is_some() {
                    part.clone_from(&value);
                }
            });
        }
        Ok(Expr::Function(call))
    }

    /// Returns the bucket of each time. The aggregate's query is its owner's code, so it runs as in a refresh.
    async fn find_row_buckets(
        &self,
        context: &mut StatementContext,
        source: &Column,
        times: &LiteralRows,
    ) -> Result<Vec<Option<i64>>> {
        context.steps.refreshed_view = Some(materialized::describe_refresh(context, &self.view)?);
        let mut buckets = Vec::new();
        for (column, text) in times.columns.iter().zip(times.rows.concat()) {
            buckets.push(match self.build_row_bucket(source, column.to_literal(text.as_deref())) {
                Ok(bucket) => self.evaluate_position(context, bucket).await,
                Err(error) => Err(error),
            });
        }
        context.steps.refreshed_view = None;
        buckets.into_iter().collect()
    }

    /// Records the cuts of a deletion. `times` are those that [`record_cuts`] lists.
    async fn cut(&self, context: &mut StatementContext, source: &Column, times: &LiteralRows) -> Result<()> {
        let buckets = self.find_row_buckets(context, source, times).await?;
        let [first_deleted, last_deleted, before_start, start, end, newest] = buckets[..] else { return Ok(()) };

        // A bucket is cut if it loses rows, and reaches beyond a bound.
        let cut_at_start = start.filter(|_| first_deleted == start && before_start == start);
        let cut_at_end = end.filter(|_| last_deleted == end);
        let is_newest_deleted = last_deleted == newest && (end.is_none() || cut_at_end.is_none());
        if cut_at_start.is_some() && is_newest_deleted || cut_at_end.is_some() && cut_at_end == newest {
            let name = self.view.relation.local_name();
            let message = format!("the newest bucket of \"{name}\" loses rows, so it keeps its present result");
            context.warn("01000", &format!("{message} until it is refreshed with force => true"));
        }

        // The buckets between the bounds lose all their rows, so an earlier cut no longer protects them.
        let is_emptied = |cut: &i64| start.is_none_or(|start| cut - 1 > start) && end.is_none_or(|end| *cut < end);
        let mut cuts: Vec<i64> = self.view.relation.cuts().iter().copied().filter(|cut| !is_emptied(cut)).collect();
        cuts.extend([cut_at_start, cut_at_end].into_iter().flatten().map(|bucket| bucket.saturating_add(1)));
        cuts.sort_unstable();
        cuts.dedup();
        self.store_cuts(context, cuts).await
    }

    async fn store_cuts(&self, context: &mut StatementContext, cuts: Vec<i64>) -> Result<()> {
        let catalog = context.plane().catalog();
        let Some((database, view)) = catalog.relation(self.view.relation.suid) else { return Ok(()) };
        if cuts == self.view.relation.cuts() {
            return Ok(());
        }
        let mut view = Relation::clone(view);
        view.replace_property(Property::Cuts(cuts));
        // ROLLBACK must undo this together with the rows.
        if context.transaction.is_block() {
            context.open_overlay().await?;
        }
        apply_edit(context, database, RelationEdit { relations: vec![view], ..RelationEdit::default() }).await
    }
}

async fn read_row(context: &StatementContext, select_list: &str) -> Result<LiteralRows> {
    let query = parse_internal_query(&format!("SELECT {select_list}"))?;
    LiteralRows::read(context, Box::pin(context.run_query(&query, Vec::new())).await?).await
}

/// Tells the continuous aggregates of `table` that the rows between `bounds`, which satisfy `condition`, are about to
/// be deleted.
pub(super) async fn record_cuts(
    context: &mut StatementContext,
    database: &Database,
    table: &Relation,
    time_id: ColumnId,
    bounds: &[Option<String>; 2],
    condition: &str,
) -> Result<()> {
    let reads_source = |view: &&Arc<Relation>| {
        view.hypertable().is_some() && view.as_view().is_some_and(|view| reads_table(database, &view, &table.name))
    };
    let aggregates: Vec<_> = database.tables().filter(reads_source).map(|view| view.suid).collect();
    let Some(source) = table.column_by_id(time_id).filter(|_| !aggregates.is_empty()) else { return Ok(()) };

    let name = quote_table_name(&database.name, &table.name);
    let time = double_quote(&source.name);
    let type_name = bound_type(source);
    let [start, end] = bounds.each_ref().map(|bound| format!("({})::{type_name}", bound.as_deref().unwrap_or("NULL")));
    let tick = if source.data_type.is_integer() { "1" } else { "interval '1 microsecond'" };
    let select_list = format!(
        "min({time})::{type_name}, max({time})::{type_name}, {start} - {tick}, {start}, {end}, \
         (SELECT max({time}) FROM {name})::{type_name} FROM {name} WHERE {condition}"
    );
    let times = read_row(context, &select_list).await?;
    if times.rows.concat().first().is_none_or(Option::is_none) {
        return Ok(());
    }

    for suid in aggregates {
        let Some(view) = PlainTable::find(&context.plane().catalog(), suid) else { continue };
        match Buckets::new(&view.database, &view.relation)?.cut(context, source, &times).await {
            // The buckets depend on another column, such as a zone for each device.
            Err(error) if matches!(error.state(), SqlState::UndefinedColumn | SqlState::UndefinedTable) => {
                let name = view.relation.local_name();
                context.warn("01000", &format!("a refresh of \"{name}\" will recompute the buckets that lose rows"));
            }
            outcome => outcome?,
        }
    }
    Ok(())
}
