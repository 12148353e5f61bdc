//! Parses statements, and determines their parameter types and result columns.

use std::sync::Arc;

use futures::future::BoxFuture;
use model::{Result, fail};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::NamedStatement;
use super::{Session, compound};
use crate::commands::dml::batch::allows_batches;
use crate::commands::dml::inserted_rows::describe_insert;
use crate::commands::dml::merge;
use crate::commands::dml::name_parameter::{convert_to_tbname, has_name_parameter};
use crate::commands::dml::parameter_types::infer_insert_parameters;
use crate::commands::dml::target_query::describe_modification;
use crate::commands::explain::explain_columns;
use crate::commands::rights::authorize;
use crate::commands::settings::setting_columns;
use crate::commands::show::show_columns;
use crate::commands::streams;
use crate::statement::plan_cache::reuse::{PlanCell, PreparedStatement};
use crate::statement::plan_cache::statements::{Environment, StatementKey};
use crate::statement::txn::read_only::await_definitions;
use crate::statement::{LONG_MESSAGE_BYTES, StatementContext};
use crate::values::{Description, TransactionStatus, declared_or_text};
use sql_query::tables::names::{CatalogMatch, lookup_in_catalog};
use syntax::insert::template::InsertTemplate;
use syntax::message::shift_position;
use syntax::pgtype::PgType;
use syntax::statement::{Insert, ParsedStatement, ParserOptions, Statement, TableName};

/// The size in bytes from which parsing a message needs a permit from [`HUGE_PARSE_PERMITS`]. This limits memory use,
/// because tokens take about a hundred times as much memory as the text.
const HUGE_MESSAGE_BYTES: usize = 256 << 10;

/// Allows at most two huge messages to be parsed at a time.
static HUGE_PARSE_PERMITS: Semaphore = Semaphore::const_new(2);

impl Session {
    /// Parses a message of the simple query protocol, whose statements run immediately and have no parameters. Unlike
    /// in [`StatementContext::parse`], a message that consists of one INSERT is not parsed until it runs. The text may
    /// be moved out of `sql` to avoid a copy.
    ///
    /// # Errors
    ///
    /// As [`StatementContext::parse`].
    pub fn parse_simple_query<'a>(&'a self, sql: &'a mut String) -> BoxFuture<'a, Result<Vec<ParsedStatement>>> {
        Box::pin(async move {
            // If the INSERT were rejected before being parsed, its syntax errors would never be reported.
            let is_refused =
                self.context.status() == TransactionStatus::Failed || self.context.settings.snapshot().is_read_only();
            if !is_refused
                && let Some(insert) = syntax::message::take_unparsed_insert(sql, self.context.parser_options())
            {
                return Ok(vec![insert]);
            }
            self.parse_with(sql, syntax::message::parse_to_run).await
        })
    }

    /// Runs `parse` on a message. A long message is parsed on a planner thread, so that it does not delay other
    /// clients.
    async fn parse_with(
        &self,
        sql: &str,
        parse: fn(&str, &ParserOptions) -> Result<Vec<ParsedStatement>>,
    ) -> Result<Vec<ParsedStatement>> {
        let options = self.context.parser_options();
        if sql.len() < LONG_MESSAGE_BYTES {
            return parse(sql, &options);
        }

        let permit = match sql.len() {
            ..HUGE_MESSAGE_BYTES => None,
            _ => Some(HUGE_PARSE_PERMITS.acquire().await.map_err(model::Error::internal)?),
        };
        let sql = sql.to_owned();
        let parsed = self.context.planner.run_on_pool(move || parse(&sql, &options)).await;
        drop(permit);
        parsed
    }

    /// Parses and prepares a text with one statement, like [`StatementContext::parse`] and [`Session::prepare`],
    /// reusing a cached result if possible. Returns `None` if the text holds no statement.
    ///
    /// # Errors
    ///
    /// As those two methods, and `SyntaxError` if the text holds several statements.
    pub fn prepare_text<'a>(
        &'a mut self,
        text: &'a str,
        types: &'a [u32],
    ) -> BoxFuture<'a, Result<Option<Arc<PreparedStatement>>>> {
        Box::pin(async move { Ok(self.prepare_or_find(text, types, false).await?.map(|(prepared, _)| prepared)) })
    }

    /// Prepares the text of a named statement. Also returns whether the result came from the cache.
    pub(super) async fn prepare_named(&mut self, named: &NamedStatement) -> Result<(Arc<PreparedStatement>, bool)> {
        match self.prepare_or_find(&named.text, &named.types, true).await? {
            Some(found) => Ok(found),
            None => fail!(SyntaxError, "the prepared statement is empty"),
        }
    }

    async fn prepare_or_find(
        &mut self,
        text: &str,
        types: &[u32],
        is_named: bool,
    ) -> Result<Option<(Arc<PreparedStatement>, bool)>> {
        let started = Instant::now();
        let key = StatementKey::new(text, types, &self.context.settings.snapshot());
        if let Some((found, environment)) = key.as_ref().and_then(|key| self.context.plans.find_statement(key))
            && self.reuse_statement(&found, &environment).await?
        {
            found.plan.set_planning_time(started.elapsed());
            return Ok(Some((found, true)));
        }

        let mut parsed = self.parse_with(text, syntax::message::parse).await?;
        if parsed.len() > 1 {
            fail!(SyntaxError, "cannot insert multiple commands into a prepared statement");
        }
        let Some(parsed) = parsed.pop() else { return Ok(None) };

        // A change during the preparation must invalidate its result, and a notice must be repeated.
        let (environment, notices) = (Environment::new(&self.context), self.context.notices.len());
        let prepared = Arc::new(self.prepare_parsed(parsed, types).await?);
        prepared.plan.set_planning_time(started.elapsed());
        if let Some(key) = key
            && self.context.notices.len() == notices
            && is_reusable(&self.context, &prepared.parsed.statement)
        {
            self.context.plans.insert_statement(key, (Arc::clone(&prepared), environment), is_named);
        }
        Ok(Some((prepared, false)))
    }

    /// Begins a cached statement, and returns whether preparing it again would give the same result.
    async fn reuse_statement(&mut self, found: &PreparedStatement, environment: &Environment) -> Result<bool> {
        let statement = &found.parsed.statement;
        await_definitions(&*self.context.engine.plane, statement).await?;
        self.context.check_role(statement)?;
        self.reject_if_aborted(statement)?;
        self.begin_statement(&found.parsed);
        match statement {
            Statement::Query(_) => {
                found.plan.is_valid_for(&self.context.engine.plane, self.context.client_query_context(), found).await
            }
            _ => Ok(self.context.pending_ddl.is_none() && *environment == Environment::new(&self.context)),
        }
    }

    /// Prepares a statement, determining its parameter types and result columns. `types` are the oids that the client
    /// declared for the parameters, with 0 for an unspecified type.
    ///
    /// # Errors
    ///
    /// Errors in the statement's names and types.
    pub fn prepare<'a>(
        &'a mut self,
        parsed: ParsedStatement,
        types: &'a [u32],
    ) -> BoxFuture<'a, Result<PreparedStatement>> {
        Box::pin(self.prepare_parsed(parsed, types))
    }

    /// Does the work of [`Session::prepare`] without allocating a future.
    pub(super) async fn prepare_parsed(&mut self, parsed: ParsedStatement, types: &[u32]) -> Result<PreparedStatement> {
        // Drivers send a network as a cidr, which has the formats of an inet.
        const CIDR_OID: u32 = 650;
        let types: &[u32] =
            &Vec::from_iter(types.iter().map(|&oid| if oid == CIDR_OID { PgType::INET.oid } else { oid }));

        await_definitions(&*self.context.engine.plane, &parsed.statement).await?;
        self.context.check_role(&parsed.statement)?;
        self.reject_if_aborted(&parsed.statement)?;
        self.begin_statement(&parsed);

        crate::commands::mistakes::check_duration_units(&mut self.context, &parsed.text)?;

        // A text that resembled a cached query has not been parsed. It must be parsed now if no cached plan fits.
        let mut parsed = match &parsed.statement {
            Statement::CachedQuery => match self.context.plans.match_cached_plan(&self.context).await? {
                Some(matched) => {
                    let columns = Some(matched.cached.template.columns());
                    let plan = PlanCell::from_match(matched);
                    return Ok(PreparedStatement {
                        parsed,
                        parameters: Vec::new(),
                        columns,
                        insert: None,
                        batch: None,
                        plan,
                    });
                }
                None => {
                    let parsed = self.context.parse_one(&parsed.text)?;
                    self.context.text = Arc::from(parsed.text.as_str());
                    parsed
                }
            },
            _ => parsed,
        };

        self.context
            .planner
            .check_clauses(&mut parsed.statement)
            .map_err(|error| shift_position(error, parsed.offset))?;

        // Describing a query, an UPDATE or a DELETE requires its plan, which is kept for the execution.
        if let Statement::Query(query) = &parsed.statement {
            let declared_types: Vec<Option<PgType>> = types.iter().map(|oid| PgType::from_oid(*oid)).collect();
            let planned = self
                .context
                .plan_client_query(query, &declared_types)
                .await
                .map_err(|error| shift_position(error, parsed.offset))?;
            let parameters = planned.parameters.clone();
            let columns = Some(Arc::clone(&planned.columns));
            let plan = PlanCell::from_plan(planned);
            return Ok(PreparedStatement { parsed, parameters, columns, insert: None, batch: None, plan });
        }

        if let Statement::Modify(modification) = &parsed.statement {
            let plan = PlanCell::default();
            let described = Box::pin(describe_modification(&self.context, modification, types, &plan)).await;
            let (parameters, columns) = described.map_err(|error| shift_position(error, parsed.offset))?;
            return Ok(PreparedStatement { parsed, parameters, columns, insert: None, batch: None, plan });
        }

        if let Statement::Insert(insert) = &mut parsed.statement
            && has_name_parameter(insert)
        {
            Box::pin(convert_to_tbname(&self.context, insert)).await?;
        }

        let (parameters, columns) =
            self.describe_statement(&parsed, types).await.map_err(|error| shift_position(error, parsed.offset))?;
        let (insert, batch) = match &parsed.statement {
            Statement::Insert(insert) => build_templates(&self.context, insert, !parameters.is_empty()).await,
            _ => (None, None),
        };
        Ok(PreparedStatement { parsed, parameters, columns, insert, batch, plan: PlanCell::default() })
    }

    /// Returns the parameter types and the result columns of a statement that keeps no plan.
    async fn describe_statement(&mut self, parsed: &ParsedStatement, types: &[u32]) -> Result<Description> {
        let declared_types: Vec<Option<PgType>> = types.iter().map(|oid| PgType::from_oid(*oid)).collect();
        match &parsed.statement {
            Statement::Explain { statement, format, .. } => {
                let parameters = match statement.as_ref() {
                    Statement::Query(query) => self.context.plan_client_query(query, &declared_types).await?.parameters,
                    _ => declared_or_text(&declared_types),
                };
                Ok((parameters, Some(explain_columns(*format))))
            }
            Statement::Declare { query, .. } => {
                Ok((self.context.plan_client_query(query, &declared_types).await?.parameters, None))
            }
            Statement::Insert(insert) => {
                let parameters = Box::pin(infer_insert_parameters(&self.context, insert, &declared_types)).await?;
                describe_insert(&self.context, insert, parameters).await
            }
            Statement::Merge(statement) => Ok((merge::describe(&self.context, statement, declared_types).await?, None)),
            Statement::Compound(statement) => compound::describe(self, statement, types).await,
            Statement::Fetch { cursor, only_move: false, .. } => {
                Ok((Vec::new(), self.cursors.describe(cursor).map(|(columns, _)| columns)))
            }
            Statement::Subscribe => {
                Ok((vec![PgType::BYTEA], Some(crate::commands::admin::replication::subscribe_columns())))
            }
            Statement::Procedure(call) => {
                Box::pin(crate::commands::timescale::query::describe(&mut self.context, call, declared_types)).await
            }
            Statement::Consume(consume) => {
                Box::pin(streams::consume::describe(&self.context, consume, declared_types)).await
            }
            Statement::VerifyReplica(_) => Ok((Vec::new(), Some(crate::commands::admin::verify::columns()))),
            Statement::ShowSetting(name) => Ok((Vec::new(), Some(setting_columns(name)))),
            Statement::Show(_) | Statement::Describe(_) => {
                authorize(&self.context, &parsed.statement).await?;
                Ok((Vec::new(), Some(Box::pin(show_columns(&self.context, &parsed.statement)).await?)))
            }
            Statement::Execute { name, .. } => {
                let named = self.statements.require(name)?;
                let (inner, _) = Box::pin(self.prepare_named(&named)).await?;
                Ok((Vec::new(), inner.columns.clone()))
            }
            _ => Ok((declared_or_text(&declared_types), None)),
        }
    }
}

/// Returns whether a prepared statement may serve a later Parse of the same text.
fn is_reusable(context: &StatementContext, statement: &Statement) -> bool {
    // A child table can be replaced without a change of the catalog.
    let is_in_catalog = |table: &TableName| {
        let parts = [&table.qualifier[..], std::slice::from_ref(&table.name)].concat();
        let found = lookup_in_catalog(&context.plane().catalog(), &context.database, &parts, &context.search_path());
        matches!(found, Ok(CatalogMatch::Table(_)))
    };
    match statement {
        Statement::Query(_) | Statement::Begin { .. } | Statement::Commit { .. } => true,
        Statement::Insert(insert) => insert.targets.iter().all(|target| is_in_catalog(&target.table)),
        Statement::Modify(modification) => is_in_catalog(&modification.table.name),
        Statement::Merge(merge) => is_in_catalog(&merge.table.name),
        Statement::Compound(compound) => {
            let mut steps = compound.common_tables.iter().map(|table| &table.statement).chain([&compound.body]);
            steps.all(|step| is_reusable(context, step))
        }
        _ => false,
    }
}

/// Returns the templates of an INSERT: one for single executions, and one for batches.
async fn build_templates(
    context: &StatementContext,
    insert: &Insert,
    has_parameters: bool,
) -> (Option<Arc<InsertTemplate>>, Option<Arc<InsertTemplate>>) {
    let is_upsert = insert.on_conflict.is_some();
    if is_upsert && !has_parameters {
        return (None, None);
    }
    let Some(template) = InsertTemplate::from_insert(insert).map(Arc::new) else { return (None, None) };
    let is_batched = has_parameters && Box::pin(allows_batches(context, insert, &template)).await;
    ((!is_upsert).then(|| Arc::clone(&template)), is_batched.then_some(template))
}
