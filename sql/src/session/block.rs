//! Runs DO. Its statements share one transaction, and each block with EXCEPTION is a savepoint.

use futures::TryStreamExt;
use futures::future::BoxFuture;
use model::{Error, Result, SqlState, error, fail};
use syntax::expansion::ExpansionBudget;
use syntax::scalar::InputRules;
use syntax::statement::block::{Block, Raise, Step, find_condition};
use syntax::statement::{ParsedStatement, Statement};

use super::Session;
use super::block_variables::Variables;
use super::summary::summarize;
use crate::commands::dml::prepared_insert::flush_pending_rows;
use crate::statement::literal_rows::LiteralRows;
use crate::values::{Notice, Outcome, Rows};

/// A name that no client can write.
const SAVEPOINT: &str = "\0exception";

pub(super) fn run<'a>(session: &'a mut Session, block: &'a Block) -> BoxFuture<'a, Result<Outcome>> {
    Box::pin(async move {
        let owns_transaction = !session.context.transaction.is_open();
        session.begin_implicit();
        session.context.transaction.enter_inline_block();
        let budget = ExpansionBudget::for_statement();
        let mut runner = BlockRunner {
            session,
            variables: Variables::default(),
            handled: Vec::new(),
            last_statement: String::new(),
            budget,
        };
        runner.variables.set_found(false);

        // After an error, aborting the transaction leaves the inline block.
        runner.run_block(block).await?;
        session.context.transaction.leave_inline_block();
        if owns_transaction {
            session.end_implicit().await?;
        }
        Ok(Outcome::Command("DO".to_owned()))
    })
}

struct BlockRunner<'a> {
    session: &'a mut Session,
    variables: Variables,
    /// The errors whose handlers are running, the innermost last, each with the text of the statement that failed.
    handled: Vec<(Error, String)>,
    /// The text of the statement that has started last, which the audit log blames for a denial.
    last_statement: String,
    /// Notices are sent only when the statement has ended.
    budget: ExpansionBudget,
}

impl BlockRunner<'_> {
    async fn run_block(&mut self, block: &Block) -> Result<()> {
        self.variables.open_scope(&block.variables);
        let outcome = if block.handlers.is_empty() {
            self.run_steps(&block.steps).await
        } else {
            self.run_with_handlers(block).await
        };
        self.variables.close_scope();
        outcome
    }

    async fn run_with_handlers(&mut self, block: &Block) -> Result<()> {
        self.control_savepoint(Statement::Savepoint).await?;
        let Err(error) = self.run_steps(&block.steps).await else {
            return self.control_savepoint(Statement::Release).await;
        };
        (self.session.context.pending_rows, self.session.context.steps) = Default::default();
        self.control_savepoint(Statement::RollbackTo).await?;
        self.control_savepoint(Statement::Release).await?;

        let state = error.state();
        let handler = block.handlers.iter().find(|(codes, _)| codes.iter().any(|code| state.code().starts_with(code)));
        let must_reach_client =
            matches!(state, SqlState::QueryCanceled | SqlState::AdminShutdown | SqlState::StatementCompletionUnknown);
        let Some((_, steps)) = handler.filter(|_| !must_reach_client) else { return Err(error) };
        // A script that was written for PostgreSQL does not expect these.
        if matches!(state, SqlState::FeatureNotSupported | SqlState::CannotConnectNow) {
            self.session.context.warn("01000", &format!("a handler has caught this error: {error}"));
        }
        if let (SqlState::InsufficientPrivilege, Some(auditor)) = (state, self.session.context.schema_auditor.get()) {
            auditor.record_caught_denial(&self.session.context, summarize(self.session, &self.last_statement).objects);
        }
        self.variables.describe_error(&error);
        self.handled.push((error, std::mem::take(&mut self.last_statement)));
        let outcome = self.run_steps(steps).await;
        self.handled.pop();
        outcome
    }

    async fn control_savepoint(&mut self, statement: fn(String) -> Statement) -> Result<()> {
        Box::pin(self.session.run_transaction_control(statement(SAVEPOINT.to_owned()))).await.map(drop)
    }

    fn run_steps<'a>(&'a mut self, steps: &'a [Step]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            // A loop must notice a cancellation even if it never waits.
            tokio::task::yield_now().await;
            for step in steps {
                self.run_step(step).await?;
                // DDL that took effect at once must not keep the rest of the block from being canceled.
                supervisor::complete_step();
            }
            Ok(())
        })
    }

    async fn run_step(&mut self, step: &Step) -> Result<()> {
        match step {
            Step::Sql(statement) => match self.execute(statement).await? {
                Outcome::Rows(_) => Err(error!(SyntaxError, "query has no destination for result data")
                    .with_hint("To discard the result of a SELECT, write PERFORM instead.")),
                Outcome::Command(tag)
                    if matches!(tag.split(' ').next(), Some("INSERT" | "UPDATE" | "DELETE" | "MERGE")) =>
                {
                    self.variables.set_found(!tag.ends_with(" 0"));
                    Ok(())
                }
                _ => Ok(()),
            },
            Step::Perform(query) => {
                let count = self
                    .query(query)
                    .await?
                    .stream
                    .try_fold(0, |count, batch| std::future::ready(Ok(count + batch.num_rows())))
                    .await?;
                self.variables.set_found(count > 0);
                Ok(())
            }
            Step::If(branches, otherwise) => {
                for (condition, steps) in branches {
                    if InputRules::CAST.parse_bool(self.evaluate(condition).await?.as_deref().unwrap_or("f"))? {
                        return self.run_steps(steps).await;
                    }
                }
                self.run_steps(otherwise).await
            }
            Step::For(names, query, steps) => {
                let rows = self.query(query).await?;
                let result = LiteralRows::read(&self.session.context, rows).await?;

                // A query without rows leaves the variables NULL.
                self.variables.assign(names, &result.columns, &[])?;
                for row in &result.rows {
                    self.variables.assign(names, &result.columns, row)?;
                    self.run_steps(steps).await?;
                }

                self.variables.set_found(!result.rows.is_empty());
                Ok(())
            }
            Step::Raise(raise) => self.raise(raise).await,
            Step::RaiseAgain => {
                let Some((error, statement)) = self.handled.last().cloned() else {
                    fail!(SyntaxError, "RAISE without a message can only be used in an exception handler");
                };
                self.last_statement = statement;
                Err(error)
            }
            Step::Block(block) => self.run_block(block).await,
        }
    }

    fn execute<'a>(&'a mut self, statement: &'a ParsedStatement) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(async move {
            self.last_statement.clone_from(&statement.text);
            let (statement, _memory) = self.variables.substitute(&self.session.context, statement).await?;
            let prepared = self.session.prepare(statement, &[]).await?;
            if !prepared.parameters.is_empty() {
                fail!(UndefinedParameter, "a DO block has no parameters");
            }
            let outcome = self.session.run_prepared(&prepared, Vec::new(), true).await?;
            flush_pending_rows(&mut self.session.context).await.map(|()| outcome)
        })
    }

    async fn query(&mut self, statement: &ParsedStatement) -> Result<Rows> {
        match self.execute(statement).await? {
            Outcome::Rows(rows) => Ok(rows),
            _ => fail!(SyntaxError, "FOR needs a statement that returns rows"),
        }
    }

    /// Returns the value of an expression as the session would print it.
    async fn evaluate(&mut self, statement: &ParsedStatement) -> Result<Option<String>> {
        let rows = self.query(statement).await?;
        let context = &self.session.context;
        let result = LiteralRows::read_formatted(context, rows, context.value_settings()).await?;
        if result.rows.len() > 1 || result.columns.len() != 1 {
            fail!(CardinalityViolation, "the expression has more than one value");
        }
        Ok(result.rows.concat().pop().flatten())
    }

    async fn raise(&mut self, Raise { severity, pieces, options, values }: &Raise) -> Result<()> {
        let mut texts = Vec::new();
        for value in values {
            texts.push(self.evaluate(value).await?.unwrap_or_else(|| "<NULL>".to_owned()));
        }

        let (placeholders, option_values) = texts.split_at(pieces.len() - 1);
        let option = |name: &str| {
            options.iter().zip(option_values).find(|(known, _)| **known == name).map(|(_, text)| text.as_str())
        };
        let formatted = placeholders
            .iter()
            .zip(&pieces[1..])
            .fold(pieces[0].clone(), |message, (text, piece)| message + text + piece);
        let message = option("MESSAGE").or(option("ERRCODE").filter(|_| formatted.is_empty())).unwrap_or(&formatted);
        let find_state = |code: &str| {
            SqlState::from_code(find_condition(code).unwrap_or(code)).ok_or_else(|| {
                error!(FeatureNotSupported, "RAISE with error code {code} is not supported").with_detail(message)
            })
        };
        let state = option("ERRCODE").map(find_state).transpose()?;

        if *severity == "EXCEPTION" {
            let error = Error::new(state.unwrap_or(SqlState::RaiseException), message);
            let error = option("DETAIL").into_iter().fold(error, Error::with_detail);
            return Err(option("HINT").into_iter().fold(error, Error::with_hint));
        }

        if self.session.context.settings().allows_severity(if *severity == "DEBUG" { "debug1" } else { severity }) {
            let code = state.map_or(if *severity == "WARNING" { "01000" } else { "00000" }, SqlState::code);
            let message =
                [message].into_iter().chain(option("DETAIL")).chain(option("HINT")).collect::<Vec<_>>().join("; ");
            self.budget.charge(size_of::<Notice>() + message.len(), "the notices of the DO block")?;
            self.session.context.notices.push(Notice { severity, code, message });
        }
        Ok(())
    }
}
