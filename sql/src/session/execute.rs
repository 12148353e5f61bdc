//! Statement execution. [`Session::prepare`] determines a statement's parameter types and result columns, and
//! [`Session::execute`] runs it.

use std::sync::Arc;
use std::time::Duration;

use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::ScalarValue;
use model::access::Privileges;
use model::backup::BackupCommand;
use model::catalog::CatalogChange;
use model::{Result, error, fail};
use sqlparser::ast;
use tokio::time::Instant;

use super::compound;
use super::{Outcome, Parameter, PreparedStatement, Rows, Session};
use crate::commands::dml::insert::{BoundParameters, column_type};
use crate::commands::dml::merge;
use crate::commands::rights::authorize;
use crate::commands::{objects, streams};
use crate::statement::authorize::writes::modification_need;
use crate::statement::plan_cache::reuse::PlanCell;
use sql_context::access::Need;
use sql_query::plan::{ExplainOptions, PlannedQuery};
use syntax::insert::template::InsertTemplate;
use syntax::message::shift_position;
use syntax::pgtype::{OutputColumn, PgType};
use syntax::statement::{ExplainFormat, Insert, InsertSource, ParsedStatement, Statement, UnimplementedStatement};
use syntax::visit::visit_expressions;

/// The number of vnodes that a new dnode may host until it has joined and reported its own limit.
const SUPPORT_VNODES: u32 = 1024;

/// The parameter types of a statement, and its result columns if it returns rows.
pub(super) type Description = (Vec<PgType>, Option<Arc<[OutputColumn]>>);

impl Session {
    /// Prepares a statement, determining its parameter types and result columns. `types` are the oids that the client
    /// declared for the parameters, with 0 for an unspecified type.
    ///
    /// # Errors
    ///
    /// Errors in the statement's names and types.
    pub async fn prepare(&mut self, parsed: ParsedStatement, types: &[u32]) -> Result<PreparedStatement> {
        self.prepare_statement(parsed, types, false).await
    }

    /// Prepares a statement. `once` is true if it will run only once, immediately.
    pub(super) async fn prepare_statement(
        &mut self,
        parsed: ParsedStatement,
        types: &[u32],
        once: bool,
    ) -> Result<PreparedStatement> {
        self.check_role(&parsed.statement)?;
        self.reject_if_aborted(&parsed.statement)?;
        self.begin_statement(&parsed);
        let parsed = match &parsed.statement {
            Statement::CachedQuery => match self.match_cached_plan().await? {
                Some(matched) => {
                    let columns = Some(matched.cached.template.columns());
                    let plan = PlanCell::from_match(matched);
                    return Ok(PreparedStatement { parsed, parameters: Vec::new(), columns, insert: None, plan });
                }
                None => {
                    let parsed = self.parse_one(&parsed.text)?;
                    self.text = Arc::from(parsed.text.as_str());
                    parsed
                }
            },
            _ => parsed,
        };
        if let Statement::Query(query) = &parsed.statement {
            if once && let Some(direct) = self.try_plan_directly(query).await? {
                let (columns, plan) = (Some(Arc::clone(&direct.columns)), PlanCell::from_direct(direct));
                return Ok(PreparedStatement { parsed, parameters: Vec::new(), columns, insert: None, plan });
            }
            let given: Vec<Option<PgType>> = types.iter().map(|oid| PgType::from_oid(*oid)).collect();
            let planned =
                self.plan_client_query(query, &given).await.map_err(|error| shift_position(error, parsed.offset))?;
            let (parameters, columns) = (planned.parameters.clone(), Some(Arc::clone(&planned.columns)));
            let plan = PlanCell::from_plan(planned);
            return Ok(PreparedStatement { parsed, parameters, columns, insert: None, plan });
        }
        if let Statement::Modify(modification) = &parsed.statement {
            let plan = PlanCell::default();
            let described = Box::pin(self.describe_modification(modification, types, &plan)).await;
            let (parameters, columns) = described.map_err(|error| shift_position(error, parsed.offset))?;
            return Ok(PreparedStatement { parsed, parameters, columns, insert: None, plan });
        }
        let (parameters, columns) =
            self.describe_statement(&parsed, types).await.map_err(|error| shift_position(error, parsed.offset))?;
        let insert = match &parsed.statement {
            Statement::Insert(insert) => InsertTemplate::from_insert(insert).map(Arc::new),
            _ => None,
        };
        Ok(PreparedStatement { parsed, parameters, columns, insert, plan: PlanCell::default() })
    }

    /// Prepares and runs a statement without parameters. A query is planned only once for both steps.
    ///
    /// # Errors
    ///
    /// As [`Session::prepare`] and [`Session::execute`].
    pub async fn run_once(&mut self, parsed: ParsedStatement) -> Result<Outcome> {
        let Statement::Deferred(options) = parsed.statement else {
            return self.prepare_and_run(parsed).await;
        };
        // Treat the statement as if it had arrived in its own message.
        self.cache_last_plan().await;
        // An earlier statement may have changed the parser options, but such a change applies only from the next
        // message on.
        let known = if options == self.parser_options() { self.find_cached_query(&parsed.text) } else { None };
        let again = match known {
            Some(known) => Some(known),
            None => syntax::message::parse(&parsed.text, &options)?.pop(),
        };
        let Some(again) = again else { return Ok(Outcome::Empty) };
        self.prepare_and_run(again).await.map_err(|error| shift_position(error, parsed.offset))
    }

    async fn prepare_and_run(&mut self, parsed: ParsedStatement) -> Result<Outcome> {
        // Flush pending rows first, because planning determines which of the transaction's writes a query sees.
        self.flush_pending_rows().await?;
        let prepared = self.prepare_statement(parsed, &[], true).await;
        let repeating = self.text_to_cache.take();
        let prepared = prepared?;
        prepared.plan.set_text_to_cache(repeating);
        self.run_with_timeout(&prepared, Vec::new(), true).await
    }

    async fn describe_statement(&mut self, parsed: &ParsedStatement, types: &[u32]) -> Result<Description> {
        let given: Vec<Option<PgType>> = types.iter().map(|oid| PgType::from_oid(*oid)).collect();
        match &parsed.statement {
            Statement::Explain { statement, format, .. } => {
                let parameters = match statement.as_ref() {
                    Statement::Query(query) => self.plan_client_query(query, &given).await?.parameters,
                    _ => declared_or_text(&given),
                };
                Ok((parameters, Some(explain_columns(*format))))
            }
            Statement::Declare { query, .. } => Ok((self.plan_client_query(query, &given).await?.parameters, None)),
            Statement::Insert(insert) => {
                let parameters = self.infer_insert_parameters(insert, &given).await?;
                self.describe_insert(insert, parameters).await
            }
            Statement::Merge(statement) => Ok((merge::describe(self, statement, given).await?, None)),
            Statement::Compound(statement) => compound::describe(self, statement, types).await,
            Statement::Fetch { cursor, only_move: false, .. } => {
                Ok((Vec::new(), self.describe_cursor(cursor).map(|(columns, _)| columns)))
            }
            Statement::Subscribe => {
                Ok((vec![PgType::BYTEA], Some(crate::commands::admin::replication::subscribe_columns())))
            }
            Statement::Consume(consume) => Box::pin(streams::consume::describe(self, consume, given)).await,
            Statement::VerifyReplica(_) => Ok((Vec::new(), Some(crate::commands::admin::verify::columns()))),
            Statement::ShowSetting(name) => Ok((Vec::new(), Some(self.setting_columns(name)))),
            Statement::Show(_) | Statement::Describe(_) => {
                authorize(self, &parsed.statement).await?;
                Ok((Vec::new(), Some(self.show_columns(&parsed.statement).await?)))
            }
            Statement::Execute { name, .. } => {
                let kept = self.require_named_statement(name)?;
                let (inner, _) = Box::pin(self.prepare_named(&kept)).await?;
                Ok((Vec::new(), inner.columns.clone()))
            }

            _ => Ok((declared_or_text(&given), None)),
        }
    }

    /// Executes a prepared statement with these parameters.
    ///
    /// # Errors
    ///
    /// The statement's error. The session stays usable. The caller must call [`Session::abort_transaction`] once it has
    /// sent the error to the client.
    pub async fn execute(&mut self, prepared: &PreparedStatement, parameters: Vec<Parameter>) -> Result<Outcome> {
        self.parse_started = Some(Instant::now());
        self.check_role(&prepared.parsed.statement)?;
        self.reject_if_aborted(&prepared.parsed.statement)?;
        self.begin_statement(&prepared.parsed);
        self.run_with_timeout(prepared, parameters, false).await
    }

    /// A synchronous fast path of [`Session::execute`] for a prepared INSERT that follows other such INSERTs in a
    /// transaction. Returns `None` if it does not apply, and the caller must then execute the statement normally.
    pub fn try_execute_sync(
        &mut self,
        prepared: &PreparedStatement,
        parameters: &[Parameter],
    ) -> Option<Result<Outcome>> {
        // Pending rows imply that such a statement has passed all checks, and that nothing has happened since.
        let template = prepared.insert.as_ref().filter(|_| parameters.len() == prepared.parameters.len())?;
        let inserted =
            self.try_insert_sync(template, &BoundParameters { values: parameters, types: &prepared.parameters })?;
        Some(inserted.map(Outcome::Command).map_err(|error| shift_position(error, prepared.parsed.offset)))
    }

    /// Runs a statement under the statement timeout. `described` is true if the statement was prepared immediately
    /// before this call, so that its plan is still current.
    async fn run_with_timeout(
        &mut self,
        prepared: &PreparedStatement,
        parameters: Vec<Parameter>,
        described: bool,
    ) -> Result<Outcome> {
        if parameters.len() != prepared.parameters.len() {
            fail!(
                ProtocolViolation,
                "bind message supplies {} parameters, but prepared statement requires {}",
                parameters.len(),
                prepared.parameters.len()
            );
        }
        self.begin_data_access(&prepared.parsed.statement)?;
        let timeout = self.settings.snapshot().statement_timeout();
        let running = self.run_and_finish(prepared, parameters, described);
        let outcome = match timeout {
            Some(timeout) => match tokio::time::timeout(timeout, running).await {
                Ok(outcome) => outcome,
                Err(_) => Err(error!(QueryCanceled, "canceling statement due to statement timeout")),
            },
            None => running.await,
        };
        if outcome.is_ok() {
            self.after_commit().await?;
        }
        outcome.map_err(|error| shift_position(error, prepared.parsed.offset))
    }

    pub(super) async fn run(
        &mut self,
        prepared: &PreparedStatement,
        mut parameters: Vec<Parameter>,
        described: bool,
    ) -> Result<Outcome> {
        authorize(self, &prepared.parsed.statement).await?;
        self.convert_tick_parameters(prepared, &mut parameters)?;
        let bound = BoundParameters { values: &parameters, types: &prepared.parameters };
        if let Some(template) = &prepared.insert
            && let Some(tag) = self.insert_template(template, &bound).await?
        {
            return Ok(Outcome::Command(tag));
        }
        self.flush_pending_rows().await?;
        match &prepared.parsed.statement {
            Statement::Query(query) => {
                let values = self.parameter_values(&bound)?;
                let rows = match described {
                    true => self.run_fresh_plan(prepared, query, values).await?,
                    false => self.run_prepared_query(prepared, query, values).await?,
                };
                return Ok(Outcome::Rows(rows));
            }
            Statement::CachedQuery => return self.run_cached_plan(prepared).await.map(Outcome::Rows),
            Statement::Modify(modification) => {
                return Box::pin(self.modify(modification, modification_need(modification), &bound, &prepared.plan))
                    .await;
            }
            Statement::Merge(statement) => return merge::run(self, statement, &bound).await,
            Statement::Compound(statement) => return compound::run(self, statement, &bound).await,
            Statement::Consume(consume) => return Box::pin(streams::consume::run(self, consume, &bound)).await,
            _ => {}
        }
        let statement = prepared.parsed.statement.clone();
        let text = &prepared.parsed.text;
        let command = match statement {
            Statement::Empty => return Ok(Outcome::Empty),
            Statement::Explain { analyze, verbose, format, statement } => {
                let options = ExplainOptions { analyze, verbose, format };
                return self.explain(*statement, options, &bound).await.map(Outcome::Rows);
            }
            Statement::InsertValues => return self.insert_text(text).await,
            Statement::InsertUnparsed => return self.insert_unparsed(text).await,
            Statement::Insert(insert) => return self.insert(*insert, &bound).await,
            Statement::Copy(copy) => return self.copy(*copy).await,
            Statement::Show(_) | Statement::Describe(_) => {
                return self.show(&prepared.parsed.statement).await.map(Outcome::Rows);
            }
            Statement::Subscribe => return self.subscribe(&parameters).await.map(Outcome::Rows),
            Statement::VerifyReplica(request) => return self.verify_replica(*request).await.map(Outcome::Rows),
            Statement::ShowSetting(name) => return self.show_setting(&name).map(Outcome::Rows),
            Statement::Declare { name, hold, scroll, query, binary } => {
                self.declare(super::cursor::CursorOptions { name, hold, scroll, binary }, &query, &bound).await?
            }
            Statement::Fetch { cursor, count, only_move } => return self.fetch(&cursor, count, only_move).await,
            Statement::Execute { name, arguments } => return self.execute_named(&name, arguments).await,
            other => self.run_command(other).await?,
        };
        Ok(Outcome::Command(command))
    }

    /// Runs a statement that takes no parameters and returns only a command tag.
    async fn run_command(&mut self, statement: Statement) -> Result<String> {
        match statement {
            Statement::Begin { .. }
            | Statement::Commit { .. }
            | Statement::Rollback { .. }
            | Statement::SetTransaction { .. }
            | Statement::Savepoint(_)
            | Statement::Release(_)
            | Statement::RollbackTo(_) => self.run_transaction_control(statement).await,
            Statement::Lock(statement) => self.lock_tables(&statement).await,
            Statement::SetConstraints(names, is_deferred) => self.set_constraints(&names, is_deferred),
            Statement::Close(name) => self.close_cursor(name.as_deref()),
            Statement::Prepare { name, types, text } => self.prepare_sql(name, &types, text).await,
            Statement::Deallocate(name) => self.deallocate(name.as_deref()),
            Statement::Set { name, values, local } => self.set(&name, values.as_deref(), local).await,
            Statement::Reset(name) => self.reset(&name),
            Statement::Channel(command) => self.catalog_context().queue_channel_command(command).map(str::to_owned),
            Statement::Discard(what) => Box::pin(self.discard(&what)).await,
            Statement::Accepted(tag) | Statement::Other(UnimplementedStatement::Accept(tag)) => Ok(tag.to_owned()),
            Statement::Other(UnimplementedStatement::Refuse(reason)) => {
                Err(super::unsupported::unsupported_statement(&reason))
            }
            // TRUNCATE runs as a DELETE, which ROLLBACK does undo.
            other if self.transaction.is_block() && !matches!(other, Statement::Truncate { .. }) => {
                Box::pin(self.run_ddl_in_block(other)).await
            }
            other => Box::pin(self.run_ddl(other)).await,
        }
    }

    /// Runs DDL or an administrative statement.
    pub(super) async fn run_ddl(&mut self, statement: Statement) -> Result<String> {
        match statement {
            Statement::CreateDatabase { name, options, if_not_exists } => {
                self.create_database(&name, &options, if_not_exists).await
            }
            Statement::AlterDatabase { name, options } => self.alter_database(&name, &options).await,
            Statement::RenameDatabase(old, new) => self.rename_database(&old, new).await,
            Statement::DropDatabase { name, if_exists } => self.drop_database(&name, if_exists).await,
            Statement::Use(name) => self.use_database(&name).await,
            Statement::CreateTable(create) => self.create_table(*create).await,
            Statement::CreateChildren(children) => self.create_children(children).await,
            Statement::RestoreTimeSeries(dumped) => {
                crate::commands::ddl::dump::restore_time_series(self, &dumped).await
            }
            Statement::CreateTableAs(create) => self.create_table_as(*create).await,
            Statement::AlterTable { table, changes, stable, if_exists } => {
                self.alter_table(&table, changes, stable, if_exists).await
            }
            Statement::DropTable { tables, if_exists, stable, behavior } => {
                self.drop_tables(&tables, if_exists, stable, behavior).await
            }
            Statement::Index(statement) => crate::commands::ddl::plain::index::run(self, statement).await,
            Statement::Comment(target, text) => crate::commands::ddl::plain::comment::run(self, target, text).await,
            Statement::Truncate { tables, restart_identity, cascade } => {
                Box::pin(self.truncate(tables, restart_identity, cascade)).await
            }
            Statement::CreateView { view, columns, query, or_replace } => {
                objects::views::create(self, view, &columns, query, or_replace).await.map(|()| "CREATE VIEW".to_owned())
            }
            Statement::CreateDnode { endpoint } => {
                let support_vnodes = SUPPORT_VNODES;
                self.engine.plane.change_catalog(CatalogChange::CreateDnode { endpoint, support_vnodes }).await?;
                Ok("CREATE DNODE".to_owned())
            }
            Statement::CreateMnode { dnode } => {
                self.engine.plane.change_catalog(CatalogChange::CreateMnode { dnode: model::DnodeId(dnode) }).await?;
                Ok("CREATE MNODE".to_owned())
            }
            Statement::Access(statement) => Box::pin(crate::commands::admin::grants::run(self, *statement)).await,
            Statement::Stream(statement) => Box::pin(streams::run(self, *statement)).await,
            Statement::Object(statement) => Box::pin(objects::run(self, *statement)).await,
            Statement::CreateUser { name, options, if_not_exists } => {
                self.create_user(&name, &options, if_not_exists).await
            }
            Statement::AlterUser { name, options } => self.alter_user(&name, &options).await,
            Statement::Preset { owner, name, values } => self.set_default_setting(owner, name, values).await,
            Statement::DropUser { name, if_exists } => self.drop_user(&name, if_exists).await,
            Statement::Flush(name) => {
                self.run_database_command(&name, model::plane::Command::Flush, "FLUSH DATABASE").await
            }
            Statement::Compact { name, start, end } => self.compact(&name, start.as_ref(), end.as_ref()).await,
            Statement::BackUp { databases, options, new_store } => self.back_up(&databases, options, new_store).await,
            Statement::BackupSchedule(statement) => self.define_schedule(*statement).await,
            Statement::Restore(order, time) => self.restore_databases(*order, time).await,
            Statement::ArchiveCluster(options) => self.archive_cluster(&options).await,
            Statement::Promote { force } => {
                self.send_backup_command(BackupCommand::Promote { force }, "PROMOTE STANDBY").await
            }
            Statement::Replica(order) => self.manage_replication(*order).await,
            Statement::KillCompact(id) => self.kill_compact(id).await,
            Statement::Cluster(statement) => self.change_cluster(&statement).await,
            Statement::Trim(name) => {
                self.run_database_command(&name, model::plane::Command::Trim, "TRIM DATABASE").await
            }
            other => fail!(InternalError, "no handler for statement {other:?}"),
        }
    }

    async fn run_database_command(
        &self,
        database: &str,
        command: fn(model::DatabaseId) -> model::plane::Command,
        tag: &str,
    ) -> Result<String> {
        let database = crate::statement::resolve::database(self.plane(), database).await?;
        self.engine.plane.admin(command(database.id)).await?;
        Ok(tag.to_owned())
    }

    async fn use_database(&mut self, name: &str) -> Result<String> {
        if !sql_context::catalogs::is_system_schema(name) {
            crate::statement::resolve::database(self.plane(), name).await?;
        }
        name.clone_into(&mut self.database);
        Ok("USE".to_owned())
    }

    /// Plans a query that sees the newest data and the transaction's own writes.
    pub(super) async fn plan(&self, query: &ast::Query, types: &[Option<PgType>]) -> Result<PlannedQuery> {
        self.engine.planner.plan_query(query, self.plan_context(), types).await
    }

    /// Plans and runs a query that sees the newest data and the transaction's own writes.
    pub(super) async fn run_query(&self, query: &ast::Query, values: Vec<ScalarValue>) -> Result<Rows> {
        let planned = self.plan(query, &[]).await?;
        let (schema, stream) = self.engine.planner.execute(&planned, values).await?;
        Ok(Rows { columns: planned.columns, schema, stream, tag: "SELECT", binary: false })
    }

    async fn explain(
        &mut self,
        statement: Statement,
        options: ExplainOptions,
        bound: &BoundParameters<'_>,
    ) -> Result<Rows> {
        let Statement::Query(query) = statement else {
            return Err(error!(FeatureNotSupported, "only queries can be explained"));
        };
        let types: Vec<Option<PgType>> = bound.types.iter().copied().map(Some).collect();
        let values = self.parameter_values(bound)?;
        let planned = self.plan_client_query(&query, &types).await?;
        let (schema, stream) = self.engine.planner.explain(&planned, values, options).await?;
        Ok(Rows { columns: explain_columns(options.format), schema, stream, tag: "EXPLAIN", binary: false })
    }

    async fn execute_named(&mut self, name: &str, arguments: Vec<ast::Expr>) -> Result<Outcome> {
        let kept = self.require_named_statement(name)?;
        let (prepared, known) = Box::pin(self.prepare_named(&kept)).await?;
        // Keep timing the EXECUTE statement itself.
        prepared.plan.set_planning_time(Duration::ZERO);
        if arguments.len() != prepared.parameters.len() {
            return Err(error!(SyntaxError, "wrong number of parameters for prepared statement \"{name}\"")
                .with_detail(format!(
                    "Expected {} parameters but got {}.",
                    prepared.parameters.len(),
                    arguments.len()
                )));
        }
        self.begin_data_access(&prepared.parsed.statement)?;
        let parameters = self.evaluate_arguments(arguments).await?;
        kept.info.count_execution();
        Box::pin(self.run(&prepared, parameters, !known)).await
    }

    fn require_named_statement(&self, name: &str) -> Result<super::NamedStatement> {
        self.named_statement(name).cloned().ok_or_else(|| super::cursor::undefined_statement(name))
    }

    /// Evaluates constant expressions and returns their values as text parameters.
    async fn evaluate_arguments(&self, arguments: Vec<ast::Expr>) -> Result<Vec<Parameter>> {
        // Most arguments are simple literals, which need no query to evaluate.
        if let Some(plain) = arguments.iter().map(super::statement_cache::literal_to_parameter).collect() {
            return Ok(plain);
        }
        let mut select = self.internal_select("SELECT 1")?;
        select.projection = arguments.into_iter().map(ast::SelectItem::UnnamedExpr).collect();
        let batches = self.run_internal(select, Vec::new()).await?;
        let Some(batch) = batches.iter().find(|batch| batch.num_rows() > 0) else { return Ok(Vec::new()) };
        let settings = Arc::new(self.value_settings());
        let values = batch.columns().iter().map(|array| {
            let value = ScalarValue::try_from_array(array, 0).map_err(model::Error::internal)?;
            let text = syntax::pgvalue::scalar_text(&value, &settings)?;
            Ok(Parameter { value: text.map(bytes::Bytes::from), binary: false })
        });
        values.collect()
    }

    /// Parses a text that must contain exactly one statement.
    pub(super) fn parse_one(&self, text: &str) -> Result<ParsedStatement> {
        let mut parsed = self.parse(text)?;
        match (parsed.pop(), parsed.is_empty()) {
            (Some(one), true) => Ok(one),
            _ => fail!(SyntaxError, "cannot insert multiple commands into a prepared statement"),
        }
    }

    /// Returns the types of an INSERT's parameters: the declared type if there is one, otherwise the type of the target
    /// column.
    async fn infer_insert_parameters(&self, insert: &Insert, given: &[Option<PgType>]) -> Result<Vec<Option<PgType>>> {
        let mut types: Vec<Option<PgType>> = given.to_vec();
        for target in &insert.targets {
            let stable = target.using.as_ref().map(|using| &using.stable);
            let found = crate::statement::resolve::table(
                self.plane(),
                &self.name_scope(),
                stable.unwrap_or(&target.table),
                Need::Any(Privileges::INSERT),
            )
            .await?;
            let relation = found.relation()?.clone();
            if let InsertSource::Query(query) = &target.source {
                let place = |at: usize| match &target.columns {
                    Some(names) => relation.column(&names.get(at)?.name).or_else(|| relation.tag(&names[at].name)),
                    None => relation.columns.get(at),
                };
                infer_selected_parameters(
                    &query.body,
                    &|at| place(at).map(|column| column_type(column.data_type)),
                    &mut types,
                );
                return Ok(self.plan(query, &types).await?.parameters.into_iter().map(Some).collect());
            }
            if let Some(using) = &target.using {
                for (i, expr) in using.values.iter().enumerate() {
                    let tag = match &using.tags {
                        Some(names) => names.get(i).and_then(|name| relation.tag(&name.name)),
                        None => relation.tags.get(i),
                    };
                    infer_parameter_types(expr, tag.map(|tag| column_type(tag.data_type)), &mut types);
                }
            }
            let InsertSource::Values(rows) = &target.source else { continue };
            for row in rows {
                for (i, expr) in row.values.iter().enumerate() {
                    let column = match &target.columns {
                        Some(names) => names
                            .get(i)
                            .and_then(|name| relation.column(&name.name).or_else(|| relation.tag(&name.name))),
                        None => relation.columns.get(i),
                    };
                    infer_parameter_types(expr, column.map(|column| column_type(column.data_type)), &mut types);
                }
            }
        }
        Ok(types)
    }
}

/// Gives each untyped parameter in `expr` the type `place`, and records it in `types`. `place` is the type of the
/// column that receives `expr`. If it is `None`, the parameters become text.
pub(super) fn infer_parameter_types(expr: &ast::Expr, place: Option<PgType>, types: &mut Vec<Option<PgType>>) {
    if let ast::Expr::Array(array) = expr {
        let element = place.and_then(|place| PgType::from_oid(place.element));
        return array.elem.iter().for_each(|expr| infer_parameter_types(expr, element, types));
    }
    let mut note = |name: &str, pg_type: PgType| {
        let Some(n) = name.strip_prefix('$').and_then(|n| n.parse::<usize>().ok()).filter(|n| *n > 0) else { return };
        if types.len() < n {
            types.resize(n, None);
        }
        types[n - 1].get_or_insert(pg_type);
    };
    if let ast::Expr::Value(value) = expr
        && let ast::Value::Placeholder(name) = &value.value
    {
        note(name, place.unwrap_or(PgType::TEXT));
        return;
    }
    let _ = visit_expressions(expr, |inner| {
        if let ast::Expr::Value(value) = inner
            && let ast::Value::Placeholder(name) = &value.value
        {
            note(name, place.unwrap_or(PgType::TEXT));
        }
        std::ops::ControlFlow::<()>::Continue(())
    });
}

/// Infers types for the parameters that are items of the select list in INSERT … SELECT. Each gets the type of its
/// target column.
fn infer_selected_parameters(
    body: &ast::SetExpr,
    place: &dyn Fn(usize) -> Option<PgType>,
    types: &mut Vec<Option<PgType>>,
) {
    let mut note = |at: usize, expr: &ast::Expr| {
        if matches!(expr, ast::Expr::Value(value) if matches!(value.value, ast::Value::Placeholder(_))) {
            infer_parameter_types(expr, place(at), types);
        }
    };
    match body {
        ast::SetExpr::Select(select) => {
            for (at, item) in select.projection.iter().enumerate() {
                match item {
                    ast::SelectItem::UnnamedExpr(expr) | ast::SelectItem::ExprWithAlias { expr, .. } => note(at, expr),
                    _ => return,
                }
            }
        }
        ast::SetExpr::Values(values) => {
            values.rows.iter().for_each(|row| row.iter().enumerate().for_each(|(at, expr)| note(at, expr)));
        }
        ast::SetExpr::Query(query) => infer_selected_parameters(&query.body, place, types),
        ast::SetExpr::SetOperation { left, right, .. } => {
            infer_selected_parameters(left, place, types);
            infer_selected_parameters(right, place, types);
        }
        _ => {}
    }
}

/// Returns the types of parameters, with text for the unknown ones.
pub(super) fn declared_or_text(given: &[Option<PgType>]) -> Vec<PgType> {
    given.iter().map(|known| known.unwrap_or(PgType::TEXT)).collect()
}

/// Returns a result description with one text column of this name.
pub(super) fn text_columns(name: &str) -> Arc<[OutputColumn]> {
    Arc::from([OutputColumn { name: name.to_owned(), pg_type: PgType::TEXT, typmod: -1, table_oid: 0, attnum: 0 }])
}

/// Returns the result columns of EXPLAIN.
fn explain_columns(format: ExplainFormat) -> Arc<[OutputColumn]> {
    let pg_type = if format == ExplainFormat::Json { PgType::JSON } else { PgType::TEXT };
    text_columns("QUERY PLAN").iter().map(|column| OutputColumn { pg_type, ..column.clone() }).collect()
}

/// Builds a result whose columns are all text.
pub(super) fn text_rows(names: &[&str], rows: Vec<Vec<Option<String>>>, tag: &'static str) -> Result<Rows> {
    let schema =
        Arc::new(Schema::new(names.iter().map(|name| Field::new(*name, DataType::Utf8, true)).collect::<Vec<_>>()));
    let arrays = (0..names.len()).map(|i| {
        let values: Vec<Option<&str>> = rows.iter().map(|row| row[i].as_deref()).collect();
        Arc::new(datafusion::arrow::array::StringArray::from(values)) as datafusion::arrow::array::ArrayRef
    });
    let batch = datafusion::arrow::array::RecordBatch::try_new(schema.clone(), arrays.collect())
        .map_err(model::Error::internal)?;
    let columns = names.iter().flat_map(|name| text_columns(name).to_vec()).collect();
    Ok(Rows { columns, schema, stream: Box::pin(futures::stream::iter([Ok(batch)])), tag, binary: false })
}
