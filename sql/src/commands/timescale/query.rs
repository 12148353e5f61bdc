//! Runs queries that call procedures. From the innermost subquery outwards, it makes the calls and puts their results
//! into the query as literals, until an ordinary query remains.
//!
//! Describing the statement is a dry run with NULL for every value, so a faulty query fails before any call is made.

use std::ops::ControlFlow;

use model::Result;
use sqlparser::ast::{self, Cte, Expr, Query, SelectItem, SetExpr, TableFactor};
use syntax::build;
use syntax::pgtype::PgType;
use syntax::statement::procedures::{Procedure, ProcedureQuery, list_procedures};
use syntax::visit::{VisitMut, VisitorMut, for_each_expr, for_each_expr_mut};

use super::arguments::Arguments;
use super::list_columns;
use super::select_list::{RowCall, SplitSelect};
use crate::commands::streams::evaluate;
use crate::statement::StatementContext;
use crate::statement::internal_queries::inline_parameters;
use crate::statement::literal_rows::{LiteralColumn, LiteralRows, TextRow};
use crate::values::{BoundParameters, Description, Outcome, declared_or_text, parameter_number};

/// Returns the types of the parameters, and the columns of the result.
pub(crate) async fn describe(
    context: &mut StatementContext,
    statement: &ProcedureQuery,
    parameters: Vec<Option<PgType>>,
) -> Result<Description> {
    let mut resolver = CallResolver { context, is_dry_run: true, parameters, scopes: Vec::new() };
    let query = resolver.resolve(statement.query.clone()).await?;
    let columns = resolver.plan(&query).await?.columns;
    Ok((declared_or_text(&resolver.parameters), (!statement.is_call).then_some(columns)))
}

pub(crate) async fn run(
    context: &mut StatementContext,
    statement: &ProcedureQuery,
    bound: &BoundParameters<'_>,
) -> Result<Outcome> {
    context.plane().refresh().await?;
    let query = inline_parameters(context, statement.query.clone(), bound)?;
    let query =
        CallResolver { context, is_dry_run: false, parameters: Vec::new(), scopes: Vec::new() }.resolve(query).await?;
    if statement.is_call {
        return Ok(Outcome::Command("CALL".to_owned()));
    }
    context.run_query(&query, Vec::new()).await.map(Outcome::Rows)
}

struct CallResolver<'a> {
    context: &'a mut StatementContext,
    is_dry_run: bool,
    /// The types of the parameters, as far as the dry run has found them.
    parameters: Vec<Option<PgType>>,
    /// The WITH clauses that the current subquery can read, the outermost first.
    scopes: Vec<ast::With>,
}

impl CallResolver<'_> {
    async fn resolve(&mut self, mut statement: Query) -> Result<Query> {
        let catalog = self.context.plane().catalog();
        let path = self.context.search_path();
        let is_user_defined = |called: &Procedure| {
            catalog
                .database(&self.context.database)
                .is_some_and(|database| !database.find_called_functions(&path, &[called.name.to_owned()]).is_empty())
        };
        if list_procedures(&statement).iter().all(is_user_defined) {
            return Ok(statement);
        }
        loop {
            let mut finder = CallFinder::default();
            let Some(mut query) = statement.visit(&mut finder).break_value() else { return Ok(statement) };
            // The query around a subquery might not need its result.
            if let Some(procedure) =
                list_procedures(&query).into_iter().find(|called| called.writes() && !finder.scopes.is_empty())
            {
                return Err(procedure.misplaced_call());
            }
            self.scopes = finder.scopes.into_iter().flatten().chain(query.with.clone()).collect();
            self.resolve_tables(&mut query).await?;
            if let Some(procedure) = list_procedures(&query).pop() {
                let with = query.with.take();
                let select = query.body.as_select().ok_or_else(|| procedure.misplaced_call())?;
                query = Query { with, ..self.resolve_select_list(SplitSelect::new(&query, select.clone())?).await? };
            }
            let _ = statement.visit(&mut CallFinder { replacement: Some(query), scopes: Vec::new() });
        }
    }

    /// Makes the calls in FROM, and replaces each with a subquery that returns its rows as literals.
    async fn resolve_tables(&mut self, query: &mut Query) -> Result<()> {
        let SetExpr::Select(select) = &mut *query.body else { return Ok(()) };
        let tables: Vec<_> = select
            .from
            .iter_mut()
            .flat_map(|from| {
                std::iter::once(&mut from.relation).chain(from.joins.iter_mut().map(|join| &mut join.relation))
            })
            .collect();
        let is_always_read =
            tables.len() == 1 && select.selection.is_none() && query.limit_clause.is_none() && query.fetch.is_none();

        for table in tables {
            let (
                Some(procedure),
                TableFactor::Table {
                    args: Some(ast::TableFunctionArgs { args, .. }),
                    alias,
                    with_ordinality: false,
                    ..
                }
                | TableFactor::Function { args, alias, with_ordinality: false, .. },
            ) = (Procedure::from_table(table), &mut *table)
            else {
                continue;
            };

            // The call is made before the query runs, so one that writes is allowed only where the query would always
            // make it.
            if procedure.writes() && !is_always_read {
                return Err(procedure.misplaced_call());
            }

            let args = ast::FunctionArguments::List(ast::FunctionArgumentList {
                duplicate_treatment: None,
                args: std::mem::take(args),
                clauses: Vec::new(),
            });
            let arguments =
                Arguments::bind(procedure, &ast::Function { args, ..build::function(procedure.name, Vec::new()) })?;
            let alias = alias.take().unwrap_or_else(|| build::alias(procedure.name));
            let mut result = LiteralRows::new(self.context, list_columns(procedure));
            // As in PostgreSQL, the only column of a function takes the name of its table.
            if let [only] = &mut result.columns[..] {
                only.name = build::fold_ident(&alias.name);
            }
            result.extend(self.call(procedure, arguments).await?)?;

            *table = TableFactor::Derived {
                lateral: false,
                subquery: Box::new(result.to_query()),
                alias: Some(alias),
                sample: None,
            };
        }
        Ok(())
    }

    async fn resolve_select_list(&mut self, split: SplitSelect) -> Result<Query> {
        let mut input = self.read(&self.add_scopes(split.input.clone())).await?;
        let projection = split.name_columns(&mut input.columns);
        let (sets, values): (Vec<_>, Vec<_>) = split.calls.iter().partition(|call| call.procedure.returns_set());
        input.columns.extend(sets.iter().chain(&values).flat_map(|call| call.results.clone()));
        for row in std::mem::take(&mut input.rows) {
            let mut lists = Vec::new();
            for call in &sets {
                lists.push(self.call_for_row(call, &input.columns, &row).await?);
            }
            // Sets in one select list advance together.
            for at in 0..lists.iter().map(Vec::len).max().unwrap_or(1) {
                let mut row = row.clone();
                row.extend(lists.iter().map(|list| list.get(at).and_then(|result| result[0].clone())));
                for call in &values {
                    let result = self.call_for_row(call, &input.columns, &row).await?;
                    row.extend(result.concat());
                }
                input.extend(vec![row])?;
            }
        }
        Ok(split.finish(projection, input.to_query()))
    }

    async fn call_for_row(&mut self, call: &RowCall, columns: &[LiteralColumn], row: &TextRow) -> Result<Vec<TextRow>> {
        let mut arguments = call.arguments.clone();
        let mut condition = call.condition.clone();
        for expr in arguments.0.values_mut().chain(&mut condition) {
            for_each_expr_mut(expr, |part| {
                if let Expr::Identifier(name) = part
                    && let Some((column, text)) = columns.iter().zip(row).find(|(column, _)| column.name == name.value)
                {
                    *part = column.to_literal(text.as_deref());
                }
            });
        }
        match condition.filter(|_| !self.is_dry_run) {
            Some(condition)
                if evaluate(self.context, self.enclose(Expr::IsTrue(Box::new(condition.clone())))).await?
                    == false.into() =>
            {
                Ok(vec![vec![None; call.results.len()]])
            }
            _ => self.call(call.procedure, arguments).await,
        }
    }

    async fn call(&mut self, procedure: Procedure, mut arguments: Arguments) -> Result<Vec<TextRow>> {
        arguments.0.values_mut().for_each(|value| *value = self.enclose(build::take(value)));
        if !self.is_dry_run {
            return Box::pin(super::call(self.context, procedure, arguments)).await;
        }
        let projection = arguments.0.into_iter().map(|(name, value)| build::aliased_item(value, name)).collect();
        self.plan(&build::query(ast::Select { projection, ..build::empty_select() })).await?;
        Ok(vec![vec![None; list_columns(procedure).len()]])
    }

    /// Lets an expression be evaluated on its own, although it may read the items of WITH.
    fn enclose(&self, expr: Expr) -> Expr {
        if self.scopes.is_empty() {
            return expr;
        }
        Expr::Subquery(Box::new(self.add_scopes(build::query(ast::Select {
            projection: vec![SelectItem::UnnamedExpr(expr)],
            ..build::empty_select()
        }))))
    }

    fn add_scopes(&self, query: Query) -> Query {
        self.scopes.iter().rev().fold(query, |query, with| {
            let query =
                if query.with.is_some() { build::query_from_body(SetExpr::Query(Box::new(query))) } else { query };
            Query { with: Some(with.clone()), ..query }
        })
    }

    async fn read(&mut self, query: &Query) -> Result<LiteralRows> {
        if !self.is_dry_run {
            return LiteralRows::read(self.context, self.context.run_query(query, Vec::new()).await?).await;
        }
        let columns = self.plan(query).await?.columns;
        let mut rows = LiteralRows::new(
            self.context,
            columns.iter().map(|column| LiteralColumn::new(&column.name, column.pg_type)).collect(),
        );
        rows.extend(vec![vec![None; columns.len()]]).map(|()| rows)
    }

    /// Plans a query, and records the types of the parameters that it uses.
    async fn plan(&mut self, query: &Query) -> Result<sql_query::plan::PlannedQuery> {
        let planned = Box::pin(self.context.plan(query, &self.parameters)).await?;
        self.parameters.resize(self.parameters.len().max(planned.parameters.len()), None);
        for_each_expr(query, |expr| {
            if let Some(at) = parameter_number(expr)
                .and_then(|number| number.checked_sub(1))
                .filter(|at| *at < planned.parameters.len())
            {
                self.parameters[at] = Some(planned.parameters[at]);
            }
        });
        Ok(planned)
    }
}

/// Stops at the first innermost query with calls, returns it, and replaces it if there is a replacement.
#[derive(Default)]
struct CallFinder {
    replacement: Option<Query>,
    /// For each enclosing query, the items of WITH that have no calls left.
    scopes: Vec<Option<ast::With>>,
}

impl VisitorMut for CallFinder {
    type Break = Query;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Query> {
        if let SetExpr::SetOperation { left, right, .. } = &mut *query.body {
            for operand in [left, right].into_iter().filter(|operand| !matches!(***operand, SetExpr::Query(_))) {
                let inner = build::query_from_body(SetExpr::clone(operand));
                if !list_procedures(&inner).is_empty() {
                    **operand = SetExpr::Query(Box::new(inner));
                }
            }
        }
        let is_resolved = |table: &Cte| list_procedures(&table.query).is_empty();
        let with = query.with.clone().map(|with| ast::With {
            cte_tables: with.cte_tables.into_iter().take_while(is_resolved).collect(),
            ..with
        });
        self.scopes.push(with.filter(|with| !with.cte_tables.is_empty()));
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<Query> {
        self.scopes.pop();
        if list_procedures(query).is_empty() {
            return ControlFlow::Continue(());
        }
        ControlFlow::Break(match self.replacement.take() {
            Some(replacement) => std::mem::replace(query, replacement),
            None => query.clone(),
        })
    }
}
