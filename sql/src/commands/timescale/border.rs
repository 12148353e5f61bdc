//! Keeps the results of a continuous aggregate whose rows are gone.
//!
//! The buckets that start before the *border*, a [position](super::positions), are final. Retention raises it before it
//! deletes, and a forced refresh lowers it. An aggregate has none while it holds results that it has not computed
//! itself. Those come from an import or an earlier release, and the border is found by comparing them with the rows.

use std::sync::Arc;

use datafusion::common::ScalarValue;
use model::catalog::Database;
use model::catalog::relations::RelationEdit;
use model::quote::double_quote;
use model::schema::property::Property;
use model::schema::{Column, Relation};
use model::{Result, error};
use sql_context::error::from_datafusion;
use sql_query::tables::real_time::quote_stored_name;
use syntax::build;

use super::buckets::Buckets;
use super::positions::{bound_type, format_position, to_position};
use crate::commands::completion::finish_statement;
use crate::commands::objects::dependents::reads_table;
use crate::commands::objects::{apply_edit, materialized};
use crate::statement::StatementContext;
use crate::statement::internal_queries::{parse_internal_query, quote_table_name};
use crate::statement::literal_rows::LiteralRows;
use crate::statement::row_query::collect_batch;

/// The border of an aggregate that can compute all its results again.
pub(super) const NO_BORDER: i64 = i64::MIN;

/// Makes the results final that depend on the rows of `table` which satisfy `condition`. These are its oldest rows.
pub(super) async fn raise_borders(
    context: &mut StatementContext,
    database: &Database,
    table: &Relation,
    time: &Column,
    condition: &str,
) -> Result<()> {
    let is_affected = |view: &&Arc<Relation>| {
        view.is_continuous_aggregate()
            && view.as_view().is_some_and(|view| view.suid == table.suid || reads_table(database, &view, &table.name))
    };
    let aggregates: Vec<_> = database.tables().filter(is_affected).collect();
    if aggregates.is_empty() {
        return Ok(());
    }

    let name = quote_table_name(&database.name, &table.name);
    let newest = format!("SELECT max({}) FROM {name} WHERE", double_quote(&time.name));
    let present = if time.data_type.is_integer() { format!("{newest} NOT ({condition})") } else { "now()".to_owned() };
    let type_name = bound_type(time);
    let query = parse_internal_query(&format!("SELECT ({newest} {condition})::{type_name}, ({present})::{type_name}"))?;
    let times = LiteralRows::read(context, Box::pin(context.run_query(&query, Vec::new())).await?).await?;
    if times.rows.concat().first().is_none_or(Option::is_none) {
        return Ok(());
    }

    // No border rises unless all can.
    let mut raised = Vec::new();
    for view in aggregates {
        let buckets = Buckets::lock(context, view).await?;
        if let Some(last) = buckets.find_last_affected(context, time, &times).await? {
            let border = buckets.find_border(context).await?.unwrap_or(NO_BORDER);
            raised.push((buckets, border.max(last.saturating_add(1))));
        }
    }
    for (buckets, border) in raised {
        buckets.store_border(context, border).await?;
    }
    Ok(())
}

impl Buckets {
    /// Returns the last stored bucket that loses rows. `times` has the last deleted time, and the present.
    async fn find_last_affected(
        &self,
        context: &mut StatementContext,
        source: &Column,
        times: &LiteralRows,
    ) -> Result<Option<i64>> {
        let mut starts = Vec::new();
        for (column, text) in times.columns.iter().zip(times.rows.concat()) {
            self.act_as_owner(context)?;
            let start = self.find_start(context, column.to_literal(text.as_deref()), Some(source)).await;
            context.steps.refreshed_view = None;
            starts.push(start?);
        }
        let [Some(last_deleted), open] = starts[..] else { return Ok(None) };
        let last = self.find_stored(context, "max", &self.compare_with("<=", last_deleted)?).await?;
        if open.is_some() && last >= open {
            let name = self.view.relation.local_name();
            return Err(error!(
                ObjectNotInPrerequisiteState,
                "cannot drop rows of the current bucket of continuous aggregate \"{name}\""
            )
            .with_detail("The bucket has not ended, and could not be computed again without these rows.")
            .with_hint("Keep the rows for longer than one bucket, or use DELETE."));
        }
        Ok(last)
    }

    /// Returns the border, or `None` if the aggregate has neither a border nor results.
    pub(super) async fn find_border(&self, context: &mut StatementContext) -> Result<Option<i64>> {
        let relation = &self.view.relation;
        let border = match relation.final_before() {
            Some(border) if context.transaction.imports.contains(&relation.suid) => {
                border.max(self.compare_with_rows(context).await?)
            }
            Some(border) => border,
            None if self.has_results(context).await? => self.compare_with_rows(context).await?,
            None => return Ok(None),
        };
        Ok(Some(relation.cuts().iter().copied().fold(border, i64::max)))
    }

    pub(super) async fn has_results(&self, context: &mut StatementContext) -> Result<bool> {
        Ok(self.find_stored(context, "max", "true").await?.is_some())
    }

    /// Returns a border above the results whose rows are gone. The newest bucket with rows stays open.
    async fn compare_with_rows(&self, context: &mut StatementContext) -> Result<i64> {
        let relation = &self.view.relation;
        let bucket = double_quote(&self.column.name);
        let columns: Vec<_> = relation.columns.iter().map(|column| double_quote(&column.name)).collect();
        let query = relation.materialized_query().map_or("", |definition| &definition.query);
        let computed = format!("({query}\n) AS result ({})", columns.join(", "));

        let newest = self.read_position(context, &format!("SELECT max({bucket}) FROM {computed}")).await?;
        let present = match self.column.data_type.is_integer() {
            true => None,
            false => {
                self.act_as_owner(context)?;
                let start = self.find_start(context, build::call("now", Vec::new()), None).await;
                context.steps.refreshed_view = None;
                start?
            }
        };
        let has_ended = match newest.into_iter().chain(present).min() {
            Some(open) => self.compare_with("<", open)?,
            None => "true".to_owned(),
        };

        let has_no_rows = format!("{bucket} NOT IN (SELECT {bucket} FROM {computed} WHERE {bucket} IS NOT NULL)");
        let Some(emptied) = self.find_stored(context, "max", &format!("{has_ended} AND {has_no_rows}")).await? else {
            return Ok(NO_BORDER);
        };

        // Rows were removed up to an unknown time, so the next bucket may have lost some too.
        let is_later = format!("{has_ended} AND {}", self.compare_with(">", emptied)?);
        let Some(next) = self.find_stored(context, "min", &is_later).await? else { return Ok(emptied + 1) };
        // Every type can be compared as text, but an average of integers has other digits before it is stored.
        let cast = |(column, name): (&Column, &String)| {
            format!("{name}::{} AS {name}", if column.data_type.is_float() { "float8" } else { "text" })
        };
        let values = relation.columns.iter().zip(&columns).map(cast).collect::<Vec<_>>().join(", ");
        let is_next = self.compare_with("=", next)?;
        let stored = quote_stored_name(&self.view.database, relation);
        let changed = format!(
            "SELECT {} FROM (SELECT {values} FROM {stored} WHERE {is_next} \
             EXCEPT SELECT {values} FROM {computed} WHERE {is_next}) AS changed LIMIT 1",
            format_position(&self.column, next)?
        );
        Ok(self.read_position(context, &changed).await?.unwrap_or(emptied) + 1)
    }

    /// Returns the `min` or `max` of the stored buckets that satisfy a condition.
    async fn find_stored(
        &self,
        context: &mut StatementContext,
        function: &str,
        condition: &str,
    ) -> Result<Option<i64>> {
        let stored = quote_stored_name(&self.view.database, &self.view.relation);
        let select = format!("SELECT {function}({}) FROM {stored} WHERE {condition}", double_quote(&self.column.name));
        self.read_position(context, &select).await
    }

    /// Runs a query that returns at most one bucket.
    async fn read_position(&self, context: &mut StatementContext, select: &str) -> Result<Option<i64>> {
        let query = parse_internal_query(&format!("SELECT ({select})::{}", bound_type(&self.column)))?;
        self.act_as_owner(context)?;
        let rows = Box::pin(context.run_query(&query, Vec::new())).await;
        context.steps.refreshed_view = None;
        let row = collect_batch(rows?, None).await?;
        to_position(ScalarValue::try_from_array(row.column(0), 0).map_err(from_datafusion)?)
    }

    /// The aggregate's query is its owner's code, so any part of it runs as in a refresh.
    fn act_as_owner(&self, context: &mut StatementContext) -> Result<()> {
        context.steps.refreshed_view = Some(materialized::describe_refresh(context, &self.view)?);
        Ok(())
    }

    /// Stores a border, unless retention has stored another since the refresh released its lock.
    pub(super) async fn store_border_after_refresh(&self, context: &mut StatementContext, border: i64) -> Result<()> {
        if self.has_border(border) {
            return Ok(());
        }
        let newest = Self::lock(context, &self.view.relation).await?;
        if newest.view.relation.final_before() == self.view.relation.final_before() {
            newest.store_border(context, border).await?;
        }
        finish_statement(context).await
    }

    fn has_border(&self, border: i64) -> bool {
        self.view.relation.final_before() == Some(border) && self.view.relation.cuts().iter().all(|cut| *cut <= border)
    }

    async fn store_border(&self, context: &mut StatementContext, border: i64) -> Result<()> {
        if self.has_border(border) {
            return Ok(());
        }
        let mut view = Relation::clone(&self.view.relation);
        view.replace_property(Property::FinalBefore(border));
        // Until the upgrade has ended, a dnode of 1.2.0 may need its cuts.
        view.properties
            .retain(|property| !matches!(property, Property::Cuts(cuts) if cuts.iter().any(|cut| *cut > border)));
        // ROLLBACK must undo this together with the rows.
        if context.transaction.is_block() {
            context.open_overlay().await?;
        }
        let edit = RelationEdit { relations: vec![view], ..RelationEdit::default() };
        apply_edit(context, &self.view.database, edit).await
    }
}
