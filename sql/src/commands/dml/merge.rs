//! MERGE. One query joins the source with the table, and returns for each row:
//!
//! 1. the number of the WHEN clause that applies;
//! 2. the id and the columns of the table's row, or NULLs if there is none;
//! 3. the values that each clause assigns or inserts.

use std::collections::HashSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::array::{Array, BooleanArray, RecordBatch};
use datafusion::arrow::compute::filter_record_batch;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use model::access::Privileges;
use model::lock::LockMode;
use model::schema::Column;
use model::write::Keys;
use model::{Error, Result, error, fail};
use sqlparser::ast::{self, BinaryOperator, Expr, Join, JoinConstraint, JoinOperator};

use super::bulk_write::{staging_buffer, write_staged};
use super::defaults::fill_defaults;
use super::identity::is_default_keyword;
use super::returning::reserve;
use super::row_editor::RowEditor;
use super::row_locker::RowLocker;
use super::target_query::{
    assigned_columns, assigned_values, infer_assigned_parameters, qualifiers, resolve_assignments,
};
use crate::staging::StagingBuffer;
use crate::statement::StatementContext;
use crate::statement::constraints::rows::rows_from_query;
use crate::statement::internal_queries::{format_target_table, internal_select, to_ticks};
use crate::statement::plan_cache::generated::run_source_query;
use crate::statement::resolve::{self, ResolvedObject};
use crate::statement::row_query::numbered_items;
use crate::values::{BoundParameters, Outcome};
use sql_context::access::Need;
use sql_context::plain_table::PlainTable;
use sql_query::tables::PlanContext;
use syntax::build;
use syntax::pgtype::PgType;
use syntax::statement::{Merge, MergeAction};
use syntax::visit::visit_own_expressions_mut;

/// The position of the row id in the query's output.
const ROW_ID: usize = 1;
/// The memory for remembering that one row has been changed, in bytes.
const SEEN_BYTES: usize = 24;

/// Checks a MERGE and returns the types of its parameters.
pub(crate) fn describe<'a>(
    context: &'a StatementContext,
    statement: &'a Merge,
    mut types: Vec<Option<PgType>>,
) -> BoxFuture<'a, Result<Vec<PgType>>> {
    Box::pin(async move {
        let mut found = resolve::table(
            context.plane(),
            &context.name_scope(),
            &statement.table.name,
            Need::Any(Privileges::SELECT),
        )
        .await?;
        context.authorizer().check_merge(statement, &mut found).await?;
        let merge = ResolvedMerge::new(statement, &found)?;
        merge.assignments.iter().for_each(|assignments| infer_assigned_parameters(assignments, &mut types));
        Ok(context.planner.plan_query(&merge.build_query()?, merge.build_context(context), &types).await?.parameters)
    })
}

/// Runs a MERGE.
pub(crate) fn run<'a>(
    context: &'a mut StatementContext,
    statement: &'a Merge,
    bound: &'a BoundParameters<'a>,
) -> BoxFuture<'a, Result<Outcome>> {
    Box::pin(async move {
        let mut found =
            context.lock_by_name(&statement.table.name, LockMode::Intent, true, Need::Any(Privileges::SELECT)).await?;
        crate::commands::timescale::declarations::check_not_only(context, &statement.table, &found)?;
        context.authorizer().check_merge(statement, &mut found).await?;
        let merge = ResolvedMerge::new(statement, &found)?;
        let mut locker = RowLocker::new(context, merge.table.clone()).await?;
        let MergeChanges { editors, inserted } = loop {
            let changes = merge.collect(context, &mut locker, bound).await?;
            if locker.confirm(context).await? {
                break changes;
            }
        };

        context.transaction.begin_single_statement();
        let mut rows = 0;
        for editor in editors {
            rows += editor.write(context).await?;
        }
        rows += write_staged(context, inserted.finish().await?, false).await?;
        Ok(Outcome::Command(format!("MERGE {rows}")))
    })
}

/// A MERGE whose columns are resolved.
struct ResolvedMerge<'a> {
    statement: &'a Merge,
    table: PlainTable,
    /// For each clause, the columns that it updates or inserts.
    assignments: Vec<Vec<(Column, Expr)>>,
}

struct MergeChanges {
    /// One editor for each clause. Only those for UPDATE and DELETE get rows.
    editors: Vec<RowEditor>,
    inserted: StagingBuffer,
}

impl<'a> ResolvedMerge<'a> {
    fn new(statement: &'a Merge, found: &ResolvedObject) -> Result<Self> {
        let table = found.plain_table().ok_or_else(|| {
            error!(FeatureNotSupported, "MERGE can only change plain tables")
                .with_hint("In a time series, INSERT … SELECT updates the rows whose timestamps exist.")
        })?;
        let resolve = |action: &MergeAction| match action {
            MergeAction::Update(written) => resolve_assignments(written, found),
            MergeAction::Insert(names, values) => {
                resolve_assignments(&pair_with_columns(&table, names, values)?, found)
            }
            MergeAction::Delete | MergeAction::Nothing => Ok(Vec::new()),
        };
        let assignments = statement.clauses.iter().map(|clause| resolve(&clause.action)).collect::<Result<_>>()?;
        Ok(Self { statement, table, assignments })
    }

    fn build_context(&self, context: &StatementContext) -> Arc<PlanContext> {
        let skipped = std::iter::repeat_n(None, ROW_ID + 1 + self.table.relation.columns.len());
        let targets = skipped.chain(self.assignments.iter().flatten().map(|(column, _)| Some(column)));
        context.plan_context().with_target_columns(targets)
    }

    fn build_query(&self) -> Result<ast::Query> {
        const CLAUSE: &str = "#clause";
        let Merge { table, source, condition, clauses } = self.statement;
        let row_id = build::qualified(table.qualifier(), "_rowid");

        // A clause for unmatched rows sees only the source, so a name that both tables have means the source's column.
        let resolve_names = |expr: &Expr, is_matched: bool| {
            let mut expr = expr.clone();
            if let (false, [source]) = (is_matched, qualifiers(source).as_slice()) {
                let _: ControlFlow<()> = visit_own_expressions_mut(&mut expr, |part| {
                    if let Expr::Identifier(name) = part
                        && let Some(column) = self.table.relation.column(&build::fold_ident(name))
                    {
                        *part = build::qualified(source, &column.name);
                    }
                    ControlFlow::Continue(())
                });
            }
            expr
        };

        // The first clause that applies wins, so the CASE is nested from the last clause outwards.
        let mut clause_number = build::null();
        for (number, clause) in clauses.iter().enumerate().rev() {
            let test = if clause.is_matched { Expr::IsNotNull } else { Expr::IsNull };
            let mut applies = test(Box::new(row_id.clone()));
            if let Some(condition) = &clause.condition {
                applies = build::case(applies, resolve_names(condition, clause.is_matched), build::boolean(false));
            }
            let does_nothing = matches!(clause.action, MergeAction::Nothing);
            clause_number = build::case(
                applies,
                if does_nothing { build::null() } else { build::number(number as i64) },
                clause_number,
            );
        }

        // The clause is chosen once for each row, because its condition may be volatile.
        let projection = vec![build::aliased_item(clause_number, CLAUSE)];
        let subquery = Box::new(build::query(ast::Select { projection, ..build::empty_select() }));
        let choice =
            ast::TableFactor::Derived { lateral: true, subquery, alias: Some(build::alias(CLAUSE)), sample: None };
        let clause_number = build::qualified(CLAUSE, CLAUSE);

        // A value is computed only for the rows of its own clause, because it might fail for the others.
        let mut values = vec![clause_number.clone(), row_id];
        values
            .extend(self.table.relation.columns.iter().map(|column| build::qualified(table.qualifier(), &column.name)));
        for (number, (clause, assignments)) in clauses.iter().zip(&self.assignments).enumerate() {
            let is_chosen = build::binary(clause_number.clone(), BinaryOperator::Eq, build::number(number as i64));
            values.extend(assignments.iter().map(|(_, value)| match resolve_names(value, clause.is_matched) {
                simple @ (Expr::Value(_) | Expr::Identifier(_) | Expr::CompoundIdentifier(_)) => simple,
                computed => build::case(is_chosen.clone(), computed, build::null()),
            }));
        }

        let mut select = internal_select(&format!("SELECT 1 FROM {}", format_target_table(table)))?;
        let relation = std::mem::replace(&mut select.from[0], source.clone()).relation;
        let join_operator = JoinOperator::LeftOuter(JoinConstraint::On(condition.clone()));
        select.from[0].joins.push(Join { relation, global: false, join_operator });
        select.from.extend(build::from(choice));
        Ok(build::query(ast::Select { projection: numbered_items(values), ..select }))
    }

    async fn collect(
        &self,
        context: &StatementContext,
        locker: &mut RowLocker,
        bound: &BoundParameters<'_>,
    ) -> Result<MergeChanges> {
        let rows = Box::pin(run_source_query(context, self.build_query()?, self.build_context(context), bound)).await?;
        let mut batches = rows.stream;
        let editors = self
            .assignments
            .iter()
            .map(|assigned| RowEditor::new(context, self.table.clone(), assigned_columns(assigned)));
        let mut changes = MergeChanges { editors: editors.collect(), inserted: staging_buffer(context, "MERGE") };
        let mut seen = HashSet::new();
        let reserved = context.planner.memory().query_reservation("the rows of MERGE");

        while let Some(batch) = batches.try_next().await? {
            let chosen = to_ticks(batch.column(0))?;
            reserve(&reserved, (chosen.len() - chosen.null_count()) * SEEN_BYTES)?;
            for number in 0..self.assignments.len() {
                let is_chosen: BooleanArray = chosen.iter().map(|clause| Some(clause == Some(number as i64))).collect();
                let rows = locker.admit(&filter_record_batch(&batch, &is_chosen).map_err(Error::internal)?, ROW_ID)?;
                if !to_ticks(rows.column(ROW_ID))?.iter().flatten().all(|id| seen.insert(id)) {
                    return Err(error!(CardinalityViolation, "MERGE command cannot affect row a second time")
                        .with_hint("Each row of the table must match at most one row of the source."));
                }
                if rows.num_rows() > 0 {
                    self.apply_clause(context, number, &rows, &mut changes).await?;
                }
            }
        }
        Ok(changes)
    }

    async fn apply_clause(
        &self,
        context: &StatementContext,
        number: usize,
        rows: &RecordBatch,
        changes: &mut MergeChanges,
    ) -> Result<()> {
        let (old, values) = rows.columns()[ROW_ID + 1..].split_at(self.table.relation.columns.len());
        let values = &values[self.assignments[..number].iter().map(Vec::len).sum::<usize>()..];
        let assigned = assigned_values(context, &self.assignments[number], values, self.table.precision())?;
        if self.statement.clauses[number].is_matched {
            let old = rows_from_query(context, &self.table, rows.column(ROW_ID), old)?;
            return changes.editors[number].change(context, &old, &assigned).await.map(drop);
        }
        let new = self.table.build_write(Keys::Assigned(rows.num_rows()), assigned);
        changes.inserted.push(fill_defaults(context, new).await?).await
    }
}

/// Pairs the values of an INSERT clause with their columns, and leaves out those that are DEFAULT.
fn pair_with_columns(table: &PlainTable, names: &[String], values: &[Expr]) -> Result<Vec<(String, Expr)>> {
    let all_names = table.relation.columns.iter().map(|column| column.name.clone());
    let names = if names.is_empty() { all_names.take(values.len()).collect() } else { names.to_vec() };
    if names.len() != values.len() {
        fail!(SyntaxError, "INSERT has {} expressions for {} target columns", values.len(), names.len());
    }
    Ok(names.into_iter().zip(values.iter().cloned()).filter(|(_, value)| !is_default_keyword(value)).collect())
}
