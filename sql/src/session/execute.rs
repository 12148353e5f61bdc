//! Dispatches a prepared statement to the code that runs it. Start reading at [`Session::execute`].

use futures::future::BoxFuture;
use model::{Result, SqlState, fail};

use super::cursor::CursorOptions;
use super::tick_parameters::convert_tick_parameters;
use super::{Session, compound};
use crate::commands::admin::replication::subscribe;
use crate::commands::admin::verify::verify_replica;
use crate::commands::completion::{after_commit, finish_statement};
use crate::commands::dml::copy::begin_copy;
use crate::commands::dml::insert::{insert_text, parse_and_insert, parse_fast_insert, run_insert, write_rows};
use crate::commands::dml::merge;
use crate::commands::dml::modify::run_modification;
use crate::commands::dml::prepared_insert::{flush_pending_rows, insert_template, try_insert_sync};
use crate::commands::explain::run_explain;
use crate::commands::locks::{lock_tables, set_constraints};
use crate::commands::objects::temporary;
use crate::commands::rights::authorize;
use crate::commands::settings::{reset_setting, set_setting, show_setting};
use crate::commands::show::run_show;
use crate::commands::{run_ddl, run_ddl_in_block, streams};
use crate::statement::StatementContext;
use crate::statement::authorize::writes::modification_need;
use crate::statement::plan_cache::reuse::PreparedStatement;
use crate::statement::scan_retry::{PlanRetries, ScanRetries, await_first_rows};
use crate::statement::txn::isolation::isolate_statement;
use crate::statement::txn::read_only::await_definitions;
use crate::statement::txn::writes::WRITE_ATTEMPTS_MAX;
use crate::values::Rows;
use crate::values::{BoundParameters, Outcome, Parameter};
use sql_query::plan::ExplainOptions;
use syntax::message::shift_position;
use syntax::statement::{Insert, ParsedStatement, Statement, UnimplementedStatement};

impl Session {
    /// Prepares and runs a statement without parameters. A query is planned only once for both steps.
    ///
    /// # Errors
    ///
    /// As [`Session::prepare`] and [`Session::execute`].
    pub fn run_once(&mut self, parsed: ParsedStatement) -> BoxFuture<'_, Result<Outcome>> {
        Box::pin(async move {
            let Statement::Deferred(options) = parsed.statement else {
                return self.prepare_and_run(parsed).await;
            };

            // Treat the statement as if it had arrived in its own message.
            self.cache_last_plan().await;
            // An earlier statement may have changed the parser options, but such a change applies only from the next
            // message on.
            let cached =
                if options == self.context.parser_options() { self.find_cached_query(&parsed.text) } else { None };
            let statement = match cached {
                Some(cached) => Some(cached),
                None => syntax::message::parse(&parsed.text, &options)?.pop(),
            };

            let Some(statement) = statement else { return Ok(Outcome::Empty) };
            self.prepare_and_run(statement).await.map_err(|error| shift_position(error, parsed.offset))
        })
    }

    async fn prepare_and_run(&mut self, parsed: ParsedStatement) -> Result<Outcome> {
        // Flush pending rows first, because planning determines which of the transaction's writes a query sees.
        flush_pending_rows(&mut self.context).await?;
        let prepared = self.prepare_parsed(parsed, &[]).await;
        let text_to_cache = self.context.plans.take_text_to_cache();
        let prepared = prepared?;
        prepared.plan.set_text_to_cache(text_to_cache);

        let outcome = self.run_prepared(&prepared, Vec::new(), true).await?;
        if self.has_pending_tags() {
            self.check_pending_tags().await?;
        }
        Ok(outcome)
    }

    /// Executes a prepared statement with these parameters.
    ///
    /// # Errors
    ///
    /// The statement's error. The session stays usable. The caller must call [`Session::abort_transaction`] once it has
    /// sent the error to the client.
    pub fn execute<'a>(
        &'a mut self,
        prepared: &'a PreparedStatement,
        parameters: Vec<Parameter>,
    ) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(async move {
            self.admit_execution(prepared).await?;
            self.run_prepared(prepared, parameters, false).await
        })
    }

    /// Checks that the session may run a prepared statement now, and begins it.
    pub(super) async fn admit_execution(&mut self, prepared: &PreparedStatement) -> Result<()> {
        self.context.plans.start_timer();
        await_definitions(&*self.context.engine.plane, &prepared.parsed.statement).await?;
        self.context.check_role(&prepared.parsed.statement)?;
        self.reject_if_aborted(&prepared.parsed.statement)?;
        self.begin_statement(&prepared.parsed);
        Ok(())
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
        let bound = BoundParameters { values: parameters, types: &prepared.parameters };
        let inserted = try_insert_sync(&mut self.context, template, &bound)?;
        Some(inserted.map_err(|error| shift_position(error, prepared.parsed.offset)))
    }

    /// Runs a statement and the work that follows its commit. `is_fresh` is true if the statement was prepared
    /// immediately before this call, so that its plan is still current.
    pub(super) async fn run_prepared(
        &mut self,
        prepared: &PreparedStatement,
        parameters: Vec<Parameter>,
        is_fresh: bool,
    ) -> Result<Outcome> {
        if parameters.len() != prepared.parameters.len() {
            fail!(
                ProtocolViolation,
                "bind message supplies {} parameters, but prepared statement requires {}",
                parameters.len(),
                prepared.parameters.len()
            );
        }

        self.context.begin_data_access(&prepared.parsed.statement)?;
        let outcome = self.run_and_finish(prepared, parameters, is_fresh).await;
        if outcome.is_ok() {
            let is_commit = matches!(prepared.parsed.statement, Statement::Commit { .. });
            if self.context.transaction.is_open() && !is_commit && supervisor::has_applied_changes() {
                supervisor::record_side_effect();
            }
            after_commit(&mut self.context).await?;
        }
        outcome.map_err(|error| shift_position(error, prepared.parsed.offset))
    }

    /// Authorizes a statement and passes it to the code for its kind. The caller finishes the statement.
    pub(super) async fn run(
        &mut self,
        prepared: &PreparedStatement,
        mut parameters: Vec<Parameter>,
        is_fresh: bool,
    ) -> Result<Outcome> {
        let context = &mut self.context;
        authorize(context, &prepared.parsed.statement).await?;
        convert_tick_parameters(context, prepared, &mut parameters)?;
        let bound = BoundParameters { values: &parameters, types: &prepared.parameters };

        // A prepared INSERT with a template may add to the pending rows. Every other statement must see those rows.
        if let (Some(template), Statement::Insert(insert)) = (&prepared.insert, &prepared.parsed.statement)
            && let Some(outcome) = insert_template(context, insert, template, &bound).await?
        {
            return Ok(outcome);
        }
        flush_pending_rows(context).await?;

        // These statements run from the prepared AST, which saves the copy below.
        match &prepared.parsed.statement {
            Statement::Query(_) | Statement::CachedQuery => {
                return start_query(context, prepared, &bound, is_fresh).await.map(Outcome::Rows);
            }
            Statement::Modify(modification) => {
                let need = modification_need(modification);
                return Box::pin(run_modification(context, modification, need, &bound, &prepared.plan)).await;
            }
            Statement::Procedure(call) => {
                return Box::pin(crate::commands::timescale::query::run(context, call, &bound)).await;
            }
            Statement::Do(block) => return super::block::run(self, block).await,
            Statement::Merge(statement) => return merge::run(context, statement, &bound).await,
            Statement::Compound(statement) => return compound::run(self, statement, &bound).await,
            Statement::Consume(consume) => return Box::pin(streams::consume::run(context, consume, &bound)).await,
            _ => {}
        }

        let statement = prepared.parsed.statement.clone();
        let text = &prepared.parsed.text;
        let command = match statement {
            Statement::Empty => return Ok(Outcome::Empty),
            Statement::Explain { analyze, verbose, format, statement } => {
                let options = ExplainOptions { analyze, verbose, format };
                return Box::pin(run_explain(context, *statement, options, &bound)).await.map(Outcome::Rows);
            }
            Statement::InsertValues => return insert_text(context, text).await,
            Statement::InsertUnparsed => return self.insert_unparsed(text).await,
            Statement::Insert(insert) => return Box::pin(run_insert(context, *insert, &bound)).await,
            Statement::Copy(copy) => return Box::pin(begin_copy(context, *copy)).await,
            Statement::Show(_) | Statement::Describe(_) => {
                return Box::pin(run_show(context, &prepared.parsed.statement)).await.map(Outcome::Rows);
            }
            Statement::Subscribe => return subscribe(context, &parameters).await.map(Outcome::Rows),
            Statement::VerifyReplica(request) => return verify_replica(context, *request).await.map(Outcome::Rows),
            Statement::ShowSetting(name) => return show_setting(context, &name).map(Outcome::Rows),
            Statement::Declare { name, hold, scroll, query, binary } => {
                Box::pin(self.cursors.declare(context, CursorOptions { name, hold, scroll, binary }, &query, &bound))
                    .await?
            }
            Statement::Fetch { cursor, count, only_move } => {
                return self.cursors.fetch(context, &cursor, count, only_move).await;
            }
            Statement::Execute { name, arguments } => return Box::pin(self.execute_named(&name, arguments)).await,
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
            Statement::Lock(statement) => lock_tables(&mut self.context, &statement).await,
            Statement::SetConstraints(names, is_deferred) => set_constraints(&mut self.context, &names, is_deferred),
            Statement::Close(name) => self.cursors.close(name.as_deref()),
            Statement::Prepare { name, types, text } => self.prepare_sql(name, &types, text).await,
            Statement::Deallocate(name) => self.statements.deallocate(name.as_deref()),
            Statement::Set { name, values, local } => {
                set_setting(&mut self.context, &name, values.as_deref(), local).await
            }
            Statement::Reset(name) => reset_setting(&mut self.context, &name),
            Statement::Channel(command) => {
                self.context.catalog_context().queue_channel_command(command).map(str::to_owned)
            }
            Statement::Discard(what) => Box::pin(self.discard(&what)).await,
            Statement::ClusterTable(name) => {
                Box::pin(crate::commands::timescale::cluster::run(&mut self.context, &name)).await
            }
            Statement::Accepted(tag) | Statement::Other(UnimplementedStatement::Accept(tag)) => Ok(tag.to_owned()),
            Statement::Other(UnimplementedStatement::Refuse(reason)) => {
                Err(super::unsupported::unsupported_statement(&reason))
            }
            // TRUNCATE runs as a DELETE, which ROLLBACK does undo.
            other if self.context.transaction.is_block() && !matches!(other, Statement::Truncate { .. }) => {
                Box::pin(run_ddl_in_block(&mut self.context, other)).await
            }
            other => Box::pin(run_ddl(&mut self.context, other)).await,
        }
    }

    /// Runs a statement to its end. Outside a transaction, a statement whose locked rows were changed during a failover
    /// runs again.
    async fn run_and_finish(
        &mut self,
        prepared: &PreparedStatement,
        parameters: Vec<Parameter>,
        mut is_fresh: bool,
    ) -> Result<Outcome> {
        let is_repeatable = match &prepared.parsed.statement {
            Statement::Insert(insert) => insert.on_conflict.is_some(),
            other => matches!(
                other,
                Statement::InsertUnparsed | Statement::Modify(_) | Statement::Merge(_) | Statement::Compound(_)
            ),
        };

        self.context.locks.take_last_release().await;
        let had_snapshot = self.context.snapshot.is_some();
        isolate_statement(&mut self.context, &prepared.parsed.statement).await?;
        self.context.check_serializable_ddl(&prepared.parsed.statement)?;
        // A plan must not be older than the snapshot that it reads.
        is_fresh &= had_snapshot || self.context.snapshot.is_none();

        let mut retries = if is_repeatable && !self.context.transaction.is_open() { WRITE_ATTEMPTS_MAX } else { 0 };
        loop {
            let outcome = match run_with_current_definitions(self, prepared, &parameters, is_fresh).await {
                // A running query may still take locks. They are released when its rows have been sent.
                Ok(Outcome::Rows(rows)) if rows.tag == "SELECT" && !self.context.transaction.is_open() => {
                    Ok(Outcome::Rows(rows))
                }
                Ok(outcome) if !matches!(outcome, Outcome::CopyIn(_)) => {
                    finish_statement(&mut self.context).await.map(|()| outcome)
                }
                other => other,
            };

            // An error from `guards` means that the statement has lost its locks.
            let has_conflict = outcome.as_ref().is_err_and(|error| error.state() == SqlState::SerializationFailure);
            // Such a transaction has only buffered its writes.
            let is_interrupted = self.context.transaction.is_single_statement()
                && outcome.as_ref().is_err_and(model::Error::is_interrupted_scan);
            if retries == 0
                || supervisor::has_applied_changes()
                || !(is_interrupted || has_conflict && self.context.locks.guards().is_err())
            {
                return outcome;
            }

            retries -= 1;
            self.abort_transaction();
            self.begin_statement(&prepared.parsed);
            isolate_statement(&mut self.context, &prepared.parsed.statement).await?;
        }
    }

    /// Runs DISCARD. DISCARD PLANS has no effect.
    async fn discard(&mut self, what: &str) -> Result<String> {
        match what.to_ascii_uppercase().as_str() {
            "ALL" => {
                if self.context.transaction.is_open() {
                    fail!(ActiveSqlTransaction, "DISCARD ALL cannot run inside a transaction block");
                }
                self.context
                    .catalog_context()
                    .queue_channel_command(syntax::statement::ChannelCommand::Unlisten(None))?;
                self.cursors.close(None)?;
                self.statements.deallocate(None)?;
                drop(self.context.locks.unlock_all_advisory());
                self.context.sequences.discard();
                temporary::discard(&mut self.context).await?;
                reset_setting(&mut self.context, "all")?;
                reset_setting(&mut self.context, "role")?;
                Ok("DISCARD ALL".to_owned())
            }
            "PLANS" => Ok("DISCARD PLANS".to_owned()),
            "SEQUENCES" => {
                self.context.sequences.discard();
                Ok("DISCARD SEQUENCES".to_owned())
            }
            _ => temporary::discard(&mut self.context).await.map(|()| "DISCARD TEMP".to_owned()),
        }
    }

    /// Runs an INSERT that the session has not parsed yet (see [`syntax::message::take_unparsed_insert`]). Tries the
    /// fast parser, which converts text directly into rows. The general parser handles the rest.
    async fn insert_unparsed(&mut self, text: &str) -> Result<Outcome> {
        if let Some(batches) = parse_fast_insert(&self.context, syntax::parser::trim_terminator(text)).await? {
            return write_rows(&mut self.context, batches).await;
        }

        let parsed = self.context.parse_one(text)?;
        let offset = parsed.offset;
        let prepared = self.prepare(parsed, &[]).await?;
        if !prepared.parameters.is_empty() {
            return Err(model::Error::internal("an INSERT without a dollar sign unexpectedly has parameters"));
        }

        let inserted = match &prepared.parsed.statement {
            Statement::Compound(statement) => compound::run(self, statement, &BoundParameters::NONE).await,
            Statement::InsertValues => parse_and_insert(&mut self.context, &prepared.parsed.text).await,
            Statement::Insert(insert) => {
                Box::pin(run_insert(
                    &mut self.context,
                    Insert::clone(insert),
                    &BoundParameters { values: &[], types: &prepared.parameters },
                ))
                .await
            }
            other => Err(model::Error::internal(format!("an INSERT was parsed as {other:?}"))),
        };
        inserted.map_err(|error| syntax::message::shift_position(error, offset))
    }
}

/// Runs a statement, and plans it again if DDL has overtaken it before it has returned or changed anything.
async fn run_with_current_definitions(
    session: &mut Session,
    prepared: &PreparedStatement,
    parameters: &[Parameter],
    mut is_fresh: bool,
) -> Result<Outcome> {
    let is_query = matches!(prepared.parsed.statement, Statement::Query(_) | Statement::CachedQuery);
    let count_changes = |context: &StatementContext| context.transaction.changes_since(0).len();
    let changes_before = count_changes(&session.context);
    let mut retries = PlanRetries::default();
    loop {
        let error = match session.run(prepared, parameters.to_vec(), is_fresh).await {
            Err(error) if reads_before_any_effect(&prepared.parsed.statement) => error,
            outcome => return outcome,
        };

        let context = &mut session.context;
        let is_alone = context.transaction.is_single_statement();
        let is_undone = is_query || is_alone || count_changes(context) == changes_before;
        if !is_undone || supervisor::has_applied_changes() || !retries.should_retry(context, &error).await? {
            return Err(error);
        }
        context.steps = Default::default();
        if is_alone {
            session.abort_transaction();
            session.begin_statement(&prepared.parsed);
            isolate_statement(&mut session.context, &prepared.parsed.statement).await?;
        }
        is_fresh = false;
    }
}

/// Returns whether a statement has no effect before its queries have started, except for buffered writes.
fn reads_before_any_effect(statement: &Statement) -> bool {
    use Statement::{CachedQuery, Compound, Copy, CreateTableAs, Declare, Execute, Explain, Query};
    use Statement::{Insert, InsertUnparsed, InsertValues, Merge, Modify};
    matches!(statement, Query(_) | CachedQuery | Declare { .. } | Explain { .. } | Execute { .. } | Copy(_))
        || matches!(statement, Insert(_) | InsertUnparsed | InsertValues | Modify(_) | Merge(_))
        || matches!(statement, Compound(_) | CreateTableAs(_))
}

/// Starts a query. In a cluster, waits for its first rows, and starts again if a failover interrupts it before.
async fn start_query(
    context: &StatementContext,
    prepared: &PreparedStatement,
    bound: &BoundParameters<'_>,
    mut is_fresh: bool,
) -> Result<Rows> {
    let plans = &context.plans;
    let mut retries = ScanRetries::default();
    loop {
        let started = match &prepared.parsed.statement {
            Statement::Query(query) if is_fresh => {
                plans.run_fresh_plan(context, prepared, query, context.parameter_values(bound)?).await
            }
            Statement::Query(query) => {
                plans.run_prepared_query(context, prepared, query, context.parameter_values(bound)?).await
            }
            _ => plans.run_cached_plan(context, prepared).await,
        };

        let rows = match started {
            Ok(rows) if context.plane().catalog().dnodes.len() > 1 => {
                await_first_rows(rows.stream).await.map(|stream| Rows { stream, ..rows })
            }
            other => other,
        };

        if !retries.should_retry(&rows) {
            return rows;
        }
        is_fresh = false;
    }
}
