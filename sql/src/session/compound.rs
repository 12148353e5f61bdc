//! Statements that run in steps: WITH together with a write, and subqueries with FOR UPDATE or FOR SHARE.
//!
//! Each item of WITH and each locking subquery runs once, and later steps read its result from memory. No step sees the
//! writes of another, and all of them are checked and committed together.

use std::ops::ControlFlow;

use datafusion::execution::memory_pool::MemoryReservation;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use model::Result;
use sqlparser::ast::{Expr, Query};

use super::Session;
use crate::commands::dml::locking_query;
use crate::commands::dml::prepared_insert::flush_pending_rows;
use crate::commands::dml::returning::{buffer_rows, reserve};
use crate::statement::plan_cache::reuse::PreparedStatement;
use crate::statement::steps::Steps;
use crate::values::{BoundParameters, Description, Outcome, Rows, parameter_number};
use syntax::statement::{CommonTable, CompoundStatement, ParsedStatement, Statement};
use syntax::visit::VisitorMut;

/// Checks all steps, and returns the types of the parameters and the columns of the result.
pub(super) fn describe<'a>(
    session: &'a mut Session,
    statement: &'a CompoundStatement,
    declared: &'a [u32],
) -> BoxFuture<'a, Result<Description>> {
    Box::pin(async move {
        let mut oids = declared.to_vec();
        for CommonTable { name, columns: renamed, statement, .. } in &statement.common_tables {
            let mut prepared = prepare_step(session, statement.clone(), &oids).await?;
            // A step reports text for the parameters that only later steps use.
            let mut finder = ParameterFinder::default();
            let _ = prepared.parsed.statement.visit_trees(&mut finder);
            oids.resize(oids.len().max(prepared.parameters.len()), 0);
            for index in finder.0.into_iter().filter(|index| *index < prepared.parameters.len()) {
                oids[index] = prepared.parameters[index].oid;
            }
            if let Some(columns) = &prepared.columns {
                let fields = columns
                    .iter()
                    .map(|column| arrow::datatypes::Field::new("", column.pg_type.arrow(), true))
                    .collect();
                session.context.steps.add_result(name, renamed, columns, &fields)?;
            }
        }

        let prepared = prepare_step(session, statement.body.clone(), &oids).await?;
        session.context.steps = Steps::default();
        Ok((prepared.parameters, prepared.columns))
    })
}

/// Runs all steps.
pub(super) fn run<'a>(
    session: &'a mut Session,
    statement: &'a CompoundStatement,
    bound: &'a BoundParameters<'a>,
) -> BoxFuture<'a, Result<Outcome>> {
    Box::pin(async move {
        let has_writing_table =
            statement.common_tables.iter().any(|table| !matches!(table.statement, Statement::Query(_)));
        if has_writing_table {
            session.context.transaction.begin_single_statement();
        }

        session.context.steps.visible_changes = Some(session.context.transaction.changes_since(0).len());
        for table in &statement.common_tables {
            if let Outcome::Rows(rows) = run_step(session, table.statement.clone(), bound).await? {
                keep_result(session, &table.name, &table.columns, rows).await?;
            }
        }
        let outcome = match run_step(session, statement.body.clone(), bound).await? {
            // The query must not see the writes, and an error in it must prevent them.
            Outcome::Rows(rows) if has_writing_table => {
                Outcome::Rows(buffer_rows(rows, new_reservation(session)).await?)
            }
            other => other,
        };
        session.context.steps = Steps::default();
        Ok(outcome)
    })
}

async fn prepare_step(session: &mut Session, statement: Statement, oids: &[u32]) -> Result<PreparedStatement> {
    let parsed = ParsedStatement { statement, text: session.context.text.to_string(), offset: 0 };
    session.prepare(parsed, oids).await
}

/// Runs the locking subqueries of a statement, the innermost first, and then the statement itself.
async fn run_step(session: &mut Session, mut statement: Statement, bound: &BoundParameters<'_>) -> Result<Outcome> {
    let mut finder = LockingQueryFinder::default();
    while statement.visit_trees(&mut finder).is_break() {
        let Some(mut query) = finder.found.take() else { continue };
        match Box::pin(locking_query::run(&session.context, &query, bound)).await? {
            Some(rows) if matches!(&statement, Statement::Query(whole) if *whole == query) => {
                return Ok(Outcome::Rows(rows));
            }
            Some(rows) => {
                let name = format!("#locked{}", session.context.steps.results.len());
                *query = keep_result(session, &name, &[], rows).await?;
            }
            None => query.locks.clear(),
        }
        finder.replacement = Some(query);
    }

    let oids: Vec<u32> = bound.types.iter().map(|pg_type| pg_type.oid).collect();
    let prepared = prepare_step(session, statement, &oids).await?;
    let outcome = Box::pin(session.run(&prepared, bound.values.to_vec(), true)).await?;
    flush_pending_rows(&mut session.context).await?;
    Ok(outcome)
}

/// Reads a result into memory for the later steps, and returns the query that reads it.
async fn keep_result(session: &mut Session, name: &str, renamed: &[String], mut rows: Rows) -> Result<Query> {
    let reserved = new_reservation(session);
    let table = session.context.steps.add_result(name, renamed, &rows.columns, rows.schema.fields())?;
    while let Some(batch) = rows.stream.try_next().await? {
        reserve(&reserved, table.push(batch.columns(), batch.num_rows())?)?;
    }
    let query = table.result_query();
    session.context.steps.reserved.push(reserved);
    Ok(query)
}

fn new_reservation(session: &Session) -> MemoryReservation {
    session.context.planner.memory().query_reservation("the intermediate results of the statement")
}

/// Stops at the innermost query that has a locking clause. Replaces it if there is a replacement, or else copies it.
#[derive(Default)]
struct LockingQueryFinder {
    found: Option<Box<Query>>,
    replacement: Option<Box<Query>>,
}

impl VisitorMut for LockingQueryFinder {
    type Break = ();

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if query.locks.is_empty() {
            return ControlFlow::Continue(());
        }
        match self.replacement.take() {
            Some(replacement) => *query = *replacement,
            None => self.found = Some(Box::new(query.clone())),
        }
        ControlFlow::Break(())
    }
}

/// Collects the zero-based indexes of the parameters in a statement.
#[derive(Default)]
struct ParameterFinder(Vec<usize>);

impl VisitorMut for ParameterFinder {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        self.0.extend(parameter_number(expr).and_then(|number| number.checked_sub(1)));
        ControlFlow::Continue(())
    }
}
