//! The extended query protocol: prepared statements and portals.
//!
//! A statement runs at the first Execute of its portal, and rows beyond `max_rows` wait in the portal. A pipeline is
//! one implicit transaction up to Sync. As an exception, a single Execute that is immediately followed by Sync commits
//! by itself. That is cheaper, and reports a failed commit before CommandComplete. Consecutive executions of one INSERT
//! can run as a batch (see [`Connection::start_batch`]).

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use model::{Result, error, fail};
use pgwire::messages::PgWireFrontendMessage as Message;
use pgwire::messages::data::{NoData, ParameterDescription};
use pgwire::messages::extendedquery::{
    Bind, BindComplete, Close, CloseComplete, Describe, Execute, Parse, ParseComplete, PortalSuspended,
};
use sql::values::{Outcome, Parameter};
use sql_context::catalogs::session_objects::CursorInfo;
use syntax::charset::{Charset, ValueKind, text_arrays_unsupported};
use syntax::pgtype::OutputColumn;
use tokio::io::{AsyncRead, AsyncWrite};

use super::backend::{StatementDescription, WireSession};
use super::connection::{Connection, check_name_limit};
use super::guard::WireError;
use super::rows::{FetchOutcome, ResultCursor, check_result_types};
use crate::audit::SessionAuditor;
use crate::statistics::{StatementText, StatementTimer};

/// The maximum number of characters of a prepared statement that are kept for monitoring views.
const TRACKED_TEXT_MAX: usize = 1024;

/// A prepared statement of the extended protocol. `prepared` is `None` if its text was empty.
pub(crate) struct Statement<S: WireSession> {
    prepared: Option<S::Prepared>,
    description: StatementDescription,
    /// The serial number that the session gave this named statement, or 0 if it is unnamed. If the session has another
    /// number for the name, the statement was replaced and this copy is stale.
    number: u64,
    /// The statement text, for monitoring views.
    text: String,
    /// The text for the statistics.
    normalized: Option<Arc<StatementText>>,
}

impl<S: WireSession> Statement<S> {
    /// Checks a Bind message for this statement, which is called `name`, and takes its parameters.
    fn read_parameters(&self, name: &str, bind: &mut Bind, charset: Charset) -> Result<Vec<Parameter>> {
        let supplied = bind.parameters.len();
        let expected = self.description.parameters.len();
        let formats = &bind.parameter_format_codes;
        check_formats(formats, supplied, "parameter", || format!("{supplied} parameters"))?;
        if supplied != expected {
            fail!(
                ProtocolViolation,
                "bind message supplies {supplied} parameters, but prepared statement \"{name}\" requires {expected}"
            );
        }
        if let Some(columns) = &self.description.columns {
            let describe_columns = || format!("query has {} columns", columns.len());
            check_formats(&bind.result_column_format_codes, columns.len(), "result", describe_columns)?;
        }

        let to_parameter = |(at, value): (usize, Option<Bytes>)| {
            let binary = is_binary(formats, at);
            let value = match value {
                Some(value) if charset != Charset::Utf8 => {
                    Some(match ValueKind::classify(self.description.parameters[at], binary) {
                        ValueKind::Text => Bytes::from(charset.decode(&value)?.into_owned()),
                        ValueKind::Bytes => value,
                        ValueKind::TextArray => return Err(text_arrays_unsupported()),
                    })
                }
                value => value,
            };
            Ok(Parameter { value, binary })
        };
        std::mem::take(&mut bind.parameters).into_iter().enumerate().map(to_parameter).collect()
    }
}

/// The result columns of the unnamed statement. In PostgreSQL, locks keep them as they are from Parse to Execute. Here
/// DDL can come in between, so the execution decides them as long as the client has not seen others.
pub(super) enum UnnamedColumns {
    Undescribed,
    /// One RowDescription with these format codes was queued at these positions of the output.
    Described(Range<usize>, Vec<i16>),
    /// They must stay as they were prepared.
    Fixed,
}

/// A prepared statement with bound parameters, and the state of its execution.
pub(crate) struct Portal<S: WireSession> {
    statement: Arc<Statement<S>>,
    parameters: Vec<Parameter>,
    /// The result format codes as the client sent them: none, one for all columns, or one for each column.
    formats: Vec<i16>,
    state: PortalState,
    /// A handle that keeps a named portal listed in `pg_cursors`. If the portal is converted to an SQL cursor, the
    /// cursor takes it over.
    info: Option<Arc<CursorInfo>>,
}

/// The execution state of a portal.
enum PortalState {
    Bound,
    Running(Box<ResultCursor>),
    /// The portal was converted to an SQL cursor of the same name, because FETCH, MOVE or CLOSE referred to it. That
    /// cursor holds its remaining rows.
    SqlCursor,
    /// The portal has returned all its rows.
    Exhausted,
    /// The statement returns no rows. It has run, and cannot run again.
    Done,
}

fn is_binary(formats: &[i16], at: usize) -> bool {
    match formats {
        [] => false,
        [format] => *format == 1,
        each => each.get(at) == Some(&1),
    }
}

fn check_formats(formats: &[i16], count: usize, what: &str, describe_expected: impl FnOnce() -> String) -> Result<()> {
    if formats.len() > 1 && formats.len() != count {
        fail!(ProtocolViolation, "bind message has {} {what} formats but {}", formats.len(), describe_expected());
    }
    match formats.iter().find(|code| !matches!(code, 0 | 1)) {
        Some(code) => fail!(InvalidParameterValue, "unsupported format code: {code}"),
        None => Ok(()),
    }
}

fn unknown_statement(name: &str) -> model::Error {
    match name {
        "" => error!(InvalidSqlStatementName, "unnamed prepared statement does not exist"),
        name => error!(InvalidSqlStatementName, "prepared statement \"{name}\" does not exist"),
    }
}

fn unknown_portal(name: &str) -> model::Error {
    error!(InvalidCursorName, "portal \"{name}\" does not exist")
}

impl<S, R, W> Connection<S, R, W>
where
    S: WireSession,
    R: AsyncRead + Unpin + Send,
    W: AsyncWrite + Unpin + Send,
{
    /// Handles any message of the extended protocol except Sync.
    pub(super) async fn handle_extended(&mut self, message: Message) -> Result<(), WireError> {
        match message {
            Message::Parse(parse) => Box::pin(self.parse(parse)).await,
            Message::Bind(bind) => self.bind(bind).await,
            Message::Describe(describe) => self.describe(&describe).await,
            Message::Execute(execute) => self.execute(&execute).await,
            Message::Close(close) => Ok(self.close(&close)?),
            Message::Flush(_) => self.flush().await,
            _ => Err(WireError::Fatal(error!(ProtocolViolation, "unexpected message in the extended query protocol"))),
        }
    }

    async fn parse(&mut self, parse: Parse) -> Result<(), WireError> {
        let name = parse.name.unwrap_or_default();
        if name.is_empty() {
            self.statements.remove("");
            self.unnamed_columns = UnnamedColumns::Undescribed;
        } else if self.session.stored_statement(&name).is_some() {
            return Err(error!(DuplicatePreparedStatement, "prepared statement \"{name}\" already exists").into());
        }

        let mut statement = self.prepare(&parse.query, &parse.type_oids).await?;
        if !name.is_empty() {
            statement.number = self.session.store_statement(
                &name,
                &parse.query,
                &parse.type_oids,
                &statement.description.parameters,
            )?;
        }
        self.statements.insert(name, Arc::new(statement));
        self.output.put(&ParseComplete::new());
        Ok(())
    }

    async fn prepare(&mut self, text: &str, types: &[u32]) -> Result<Statement<S>, WireError> {
        self.session.begin_message();
        self.start_statement_timeout();
        // FETCH, MOVE or CLOSE may name a portal. It becomes a cursor of the session before the statement is prepared.
        if self.portals.keys().any(|name| !name.is_empty()) {
            let parsed = self.session.parse(text)?;
            let cursor_name = parsed.first().and_then(S::referenced_cursor).map(str::to_owned);
            drop(parsed);
            Box::pin(self.convert_portal_to_cursor(cursor_name)).await?;
        }

        self.audit(|auditor, _| auditor.watch(None, text));
        let prepared = self.guard.run(&mut self.input, self.session.prepare_text(text, types)).await?;

        let empty_description = || StatementDescription { parameters: Vec::new(), columns: None };
        let description = prepared.as_ref().map_or_else(empty_description, |prepared| self.session.describe(prepared));
        let normalized = self.normalize_text(prepared.as_ref().and_then(S::prepared_syntax));
        Ok(Statement {
            prepared,
            normalized,
            description,
            number: 0,
            text: text.chars().take(TRACKED_TEXT_MAX).collect(),
        })
    }

    /// Returns the prepared statement `name`, whether a Parse message or SQL PREPARE created it. The connection's
    /// cached copy is checked against the session, because SQL may have deallocated or replaced the statement.
    async fn find_statement(&mut self, name: &str) -> Result<Arc<Statement<S>>, WireError> {
        let cached = self.statements.get(name).cloned();
        if name.is_empty() {
            return Ok(cached.ok_or_else(|| unknown_statement(name))?);
        }

        let Some(stored) = self.session.stored_statement(name) else {
            self.statements.remove(name);
            return Err(unknown_statement(name).into());
        };
        if let Some(cached) = cached.filter(|cached| cached.number == stored.number) {
            return Ok(cached);
        }

        // SQL PREPARE has created or replaced the statement, so it is prepared again from the session's text.
        let text = stored.text.clone();
        let types = stored.types.clone();
        let number = stored.number;
        let statement = Arc::new(Statement { number, ..Box::pin(self.prepare(&text, &types)).await? });
        self.statements.insert(name.to_owned(), Arc::clone(&statement));
        Ok(statement)
    }

    async fn bind(&mut self, bind: Bind) -> Result<(), WireError> {
        let name = bind.statement_name.clone().unwrap_or_default();
        let statement = self.find_statement(&name).await?;
        if let Some(stored) = self.session.stored_statement(&name) {
            stored.info.count_execution();
        }
        Ok(self.bind_to(statement, &name, bind)?)
    }

    fn bind_to(&mut self, statement: Arc<Statement<S>>, statement_name: &str, mut bind: Bind) -> Result<()> {
        let parameters = statement.read_parameters(statement_name, &mut bind, self.input.charset)?;
        let name = bind.portal_name.unwrap_or_default();
        if !name.is_empty() && (self.portals.contains_key(&name) || self.session.cursor(&name).is_some()) {
            fail!(DuplicateCursor, "cursor \"{name}\" already exists");
        }
        check_name_limit(self.portals.len(), "portals")?;

        let info = if name.is_empty() { None } else { self.session.register_portal(&name, &statement.text) };
        let portal =
            Portal { statement, parameters, formats: bind.result_column_format_codes, state: PortalState::Bound, info };
        self.record_abandoned(&name);
        self.portals.insert(name, portal);
        self.output.put(&BindComplete::new());
        Ok(())
    }

    async fn describe(&mut self, describe: &Describe) -> Result<(), WireError> {
        let name = describe.name.as_deref().unwrap_or_default();
        if describe.target_type == b'S' {
            let statement = self.find_statement(name).await?;
            let types = statement.description.parameters.iter().map(|pg_type| pg_type.oid).collect();
            self.output.put(&ParameterDescription::new(types));
            self.describe_columns(&statement, Vec::new());
            return Ok(());
        }

        if describe.target_type != b'P' {
            let kind = describe.target_type;
            return Err(error!(ProtocolViolation, "invalid DESCRIBE message subtype {kind}").into());
        }
        match self.portals.get(name) {
            Some(portal) => self.describe_columns(&Arc::clone(&portal.statement), portal.formats.clone()),
            // Cursors of DECLARE are portals too.
            None => {
                let (columns, binary) = self.session.cursor(name).ok_or_else(|| unknown_portal(name))?;
                self.output.put_row_description(&columns, |_| binary);
            }
        }
        Ok(())
    }

    fn describe_columns(&mut self, statement: &Arc<Statement<S>>, formats: Vec<i16>) {
        let Some(columns) = &statement.description.columns else { return self.output.put(&NoData::new()) };
        let start = self.output.position();
        self.output.put_row_description(columns, |at| is_binary(&formats, at));
        if self.is_unnamed(statement) {
            self.unnamed_columns = match self.unnamed_columns {
                UnnamedColumns::Undescribed => UnnamedColumns::Described(start..self.output.position(), formats),
                _ => UnnamedColumns::Fixed,
            };
        }
    }

    fn is_unnamed(&self, statement: &Arc<Statement<S>>) -> bool {
        self.statements.get("").is_some_and(|unnamed| Arc::ptr_eq(unnamed, statement))
    }

    /// Makes sure that the client reads the rows of an execution by their `actual` columns.
    fn settle_columns(&mut self, statement: &Arc<Statement<S>>, actual: &[OutputColumn]) -> Result<()> {
        let Some(described) = &statement.description.columns else { return Ok(()) };
        let checked = check_result_types(described, actual);
        if !self.is_unnamed(statement) {
            return checked;
        }

        let has_same_names =
            || described.iter().map(|column| &column.name).eq(actual.iter().map(|column| &column.name));
        let is_revised = match std::mem::replace(&mut self.unnamed_columns, UnnamedColumns::Fixed) {
            UnnamedColumns::Undescribed => true,
            UnnamedColumns::Described(positions, formats) if checked.is_err() || !has_same_names() => self
                .output
                .replace(positions, |output| output.put_row_description(actual, |at| is_binary(&formats, at))),
            _ => false,
        };
        if is_revised { Ok(()) } else { checked }
    }

    fn close(&mut self, close: &Close) -> Result<()> {
        let name = close.name.as_deref().unwrap_or_default();
        match close.target_type {
            b'S' => {
                self.statements.remove(name);
                self.session.remove_statement(name);
            }
            b'P' => {
                self.portals.remove(name);
                self.record_abandoned(name);
                self.session.close_portal(name);
            }
            other => fail!(ProtocolViolation, "invalid CLOSE message subtype {other}"),
        }
        self.output.put(&CloseComplete::new());
        Ok(())
    }

    /// Runs or resumes a portal. The portal is removed from the map while it runs, so a failure discards it.
    async fn execute(&mut self, execute: &Execute) -> Result<(), WireError> {
        self.session.begin_message();
        let name = execute.name.clone().unwrap_or_default();
        // Zero or a negative number means no limit.
        let limit = u64::try_from(execute.max_rows).ok().filter(|limit| *limit > 0);

        // Execute may also name an SQL cursor: a portal that has become one, or a cursor of DECLARE.
        let converted = self.portals.get(&name).filter(|portal| matches!(portal.state, PortalState::SqlCursor));
        if let Some(formats) = converted.map(|portal| portal.formats.clone()) {
            return Box::pin(self.execute_cursor(&name, limit, Some(&formats))).await;
        }
        let Some(mut portal) = self.portals.remove(&name) else {
            return Box::pin(self.execute_cursor(&name, limit, None)).await;
        };

        self.begin_statement(&portal.statement.text);
        if matches!(portal.state, PortalState::Bound) {
            self.timer = portal.statement.normalized.clone().map(StatementTimer::start);
            self.start_portal(&mut portal).await?;
        } else if matches!(portal.state, PortalState::Done) {
            return Err(error!(InvalidCursorState, "portal \"{name}\" cannot be run").into());
        } else if let Some(parsed) = portal.statement.prepared.as_ref().and_then(S::prepared_syntax) {
            self.timer = self.paused_timers.remove(&name).map(StatementTimer::resume);
            self.audit(|auditor, _| auditor.watch(Some("FETCH"), &parsed.text));
        }

        match &mut portal.state {
            PortalState::Running(cursor) => {
                match self.guard.run(&mut self.input, cursor.fetch(&mut self.output, limit)).await? {
                    FetchOutcome::Suspended => {
                        let paused_timer = self.timer.take().map(|timer| timer.pause(limit.unwrap_or(0)));
                        self.paused_timers.extend(paused_timer.map(|timer| (name.clone(), timer)));
                        self.queue_notices();
                        self.output.put(&PortalSuspended::new());
                    }
                    FetchOutcome::End(tag) => {
                        portal.state = PortalState::Exhausted;
                        self.queue_completion(Some(tag));
                    }
                }
            }
            PortalState::Exhausted => self.queue_completion(Some("SELECT 0".to_owned())),
            PortalState::Bound | PortalState::SqlCursor | PortalState::Done => {}
        }

        self.portals.insert(name, portal);
        self.output.flush_if_full().await?;
        Ok(())
    }

    /// Adds the portal `name` to the statistics, if it ends before its last row was fetched.
    fn record_abandoned(&mut self, name: &str) {
        if !self.paused_timers.is_empty()
            && let Some(timer) = self.paused_timers.remove(name)
        {
            self.record_time(timer, Ok(0));
        }
    }

    /// Turns a portal that FETCH, MOVE or CLOSE refers to into an SQL cursor. Portals and the cursors of DECLARE share
    /// one namespace.
    pub(super) async fn convert_portal_to_cursor(&mut self, name: Option<String>) -> Result<(), WireError> {
        let Some(name) = name.filter(|name| !name.is_empty()) else { return Ok(()) };
        let Some(portal) = self.portals.get_mut(&name) else { return Ok(()) };

        let rows = match std::mem::replace(&mut portal.state, PortalState::SqlCursor) {
            PortalState::Running(cursor) => cursor.into_remaining(),
            PortalState::Bound if portal.statement.description.columns.is_some() => {
                let statement = Arc::clone(&portal.statement);
                let parameters = std::mem::take(&mut portal.parameters);
                let Some(prepared) = &statement.prepared else { return Ok(()) };
                self.audit_statement(S::prepared_syntax(prepared)).await?;
                let outcome = self.guard.run(&mut self.input, self.session.execute(prepared, parameters)).await?;
                self.audit(SessionAuditor::succeed);
                match outcome {
                    Outcome::Rows(rows) => rows,
                    _ => return Ok(()),
                }
            }
            other => {
                portal.state = other;
                return Ok(());
            }
        };

        let info = self.portals.get_mut(&name).and_then(|portal| portal.info.take());
        self.session.open_cursor(&name, rows, info);
        Ok(())
    }

    /// Handles Execute for an SQL cursor. If the cursor used to be a portal, `formats` are that portal's result
    /// formats.
    async fn execute_cursor(
        &mut self,
        name: &str,
        limit: Option<u64>,
        formats: Option<&[i16]>,
    ) -> Result<(), WireError> {
        let (_, binary) = self.session.cursor(name).ok_or_else(|| unknown_portal(name))?;
        let binary = |at| formats.map_or(binary, |formats| is_binary(formats, at));
        self.begin_statement(&format!("FETCH FROM {name}"));
        self.audit(|auditor, _| auditor.watch(Some("FETCH"), ""));

        let rows = self.guard.run(&mut self.input, self.session.fetch_portal(name, limit)).await?;
        let mut cursor = ResultCursor::new(rows, binary, self.session.settings());
        match self.guard.run(&mut self.input, cursor.fetch(&mut self.output, limit)).await? {
            FetchOutcome::Suspended => {
                self.queue_notices();
                self.output.put(&PortalSuspended::new());
            }
            FetchOutcome::End(tag) => self.queue_completion(Some(tag)),
        }
        Ok(self.output.flush_if_full().await?)
    }

    /// Starts the statement of a portal. A statement that returns no rows runs to completion.
    async fn start_portal(&mut self, portal: &mut Portal<S>) -> Result<(), WireError> {
        let statement = Arc::clone(&portal.statement);
        let Some(prepared) = &statement.prepared else {
            portal.state = PortalState::Done;
            self.queue_completion(None);
            return Ok(());
        };
        self.audit_statement(S::prepared_syntax(prepared)).await?;

        // A single Execute that is immediately followed by Sync commits by itself. Any other joins the implicit
        // transaction of its pipeline.
        if self.implicit || !self.input.sync_is_next() {
            self.session.begin_implicit();
            self.implicit = true;
        }

        // A portal runs only once, so its parameters can be moved out.
        let parameters = std::mem::take(&mut portal.parameters);
        if self.batch_outcomes.is_empty() && S::batch_limit(prepared) > 1 {
            self.start_batch(prepared, &parameters).await?;
        }
        // Use the outcome from a batch if there is one. Otherwise try the synchronous path before the general one.
        let outcome = match self.batch_outcomes.pop_front().flatten() {
            Some(outcome) => outcome,
            None => match self.guard.run_sync(|| self.session.try_execute_sync(prepared, &parameters)) {
                Some(outcome) => outcome?,
                None => self.guard.run(&mut self.input, self.session.execute(prepared, parameters)).await?,
            },
        };

        match outcome {
            Outcome::Rows(rows) => {
                self.settle_columns(&statement, &rows.columns)?;
                let formats = &portal.formats;
                check_formats(formats, rows.columns.len(), "result", || {
                    "query has a different number of columns".to_owned()
                })?;
                let cursor = ResultCursor::new(rows, |at| is_binary(formats, at), self.session.settings());
                portal.state = PortalState::Running(Box::new(cursor));
            }
            other => {
                let tag = self.handle_non_row_outcome(other).await?;
                portal.state = PortalState::Done;
                self.queue_completion(tag);
            }
        }
        Ok(())
    }

    /// Runs the execution with the parameters `first` together with those that follow it in the input, and queues
    /// their outcomes. Their messages are then handled as usual. Running ahead is safe, because they all belong to one
    /// transaction, which any error aborts.
    async fn start_batch(&mut self, prepared: &S::Prepared, first: &[Parameter]) -> Result<(), WireError> {
        let following = self.peek_parameters(prepared, S::batch_limit(prepared) - 1);
        if following.is_empty() {
            return Ok(());
        }
        let executions: Vec<_> = std::iter::once(first.to_vec()).chain(following).collect();
        let count = executions.len();

        // The time of the batch does not count against its first execution.
        self.guard.set_timeout(None);
        let outcomes = self.guard.run(&mut self.input, self.session.execute_batch(prepared, executions)).await?;
        self.start_statement_timeout();
        match outcomes {
            Some(outcomes) => {
                metrics::counter!("marigraph_pg_batched_executions_total").increment(count as u64);
                self.batch_outcomes.extend(outcomes.into_iter().map(Some));
            }
            None => self.batch_outcomes.resize_with(count, || None),
        }
        Ok(())
    }

    /// Returns the parameters of up to `limit` executions of `prepared` that come next, each in the unnamed portal.
    fn peek_parameters(&self, prepared: &S::Prepared, limit: usize) -> Vec<Vec<Parameter>> {
        let find_statement = |name: &str| {
            let number = self.session.stored_statement(name).map_or(0, |stored| stored.number);
            let statement = self.statements.get(name).filter(|statement| statement.number == number)?;
            S::shares_batches(prepared, statement.prepared.as_ref()?).then_some(statement)
        };
        let mut messages = self.input.peek_executions().filter(|message| !matches!(message, Message::Describe(_)));

        let read_execution = || {
            let (Message::Bind(mut bind), Message::Execute(execute)) = (messages.next()?, messages.next()?) else {
                return None;
            };
            let name = bind.statement_name.take().unwrap_or_default();
            if bind.portal_name.is_some() || execute.name.is_some() {
                return None;
            }
            find_statement(&name)?.read_parameters(&name, &mut bind, self.input.charset).ok()
        };
        std::iter::from_fn(read_execution).take(limit).collect()
    }
}
