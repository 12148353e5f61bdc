//! Decides which events of one connection go into the audit log.

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use model::{Result, SqlState};
use sql::session::Session;
use sql::session::summary::{self, StatementClass, StatementSummary};
use sql::statement::{SchemaAuditor, StatementContext};
use sql::values::TransactionStatus;
use syntax::statement::ParsedStatement;

use super::AuditLog;
use super::record::{Record, SUCCESS};
use super::writer::Delivery;

/// The longest statement whose text is kept in case it is refused. Copying longer ones would slow down bulk INSERTs.
const KEPT_TEXT_BYTES_MAX: usize = 64 << 10;

/// The statement that a connection is working on.
#[derive(Default)]
enum CurrentStatement {
    #[default]
    None,
    /// A statement that is recorded only if it is refused, with its command if that is known yet.
    Watched(Option<&'static str>),
    /// A statement that is recorded whatever its outcome.
    Recorded(Box<Record>),
}

/// Records the login and the statements of one connection.
pub(crate) struct SessionAuditor {
    log: Arc<AuditLog>,
    peer: SocketAddr,
    protocol: &'static str,
    current: CurrentStatement,
    /// The text of a watched statement. It is parsed only if a record is needed.
    text: String,
    /// Whether the open transaction has a recorded statement. Its errors and its end are then recorded too, because
    /// they decide whether that statement takes effect.
    has_uncommitted: bool,
}

impl SessionAuditor {
    pub(crate) fn new(log: Arc<AuditLog>, peer: SocketAddr, protocol: &'static str) -> Self {
        Self { log, peer, protocol, current: CurrentStatement::None, text: String::new(), has_uncommitted: false }
    }

    fn connection_record(&self, action: &'static str) -> Record {
        let address = Some(self.peer.ip().to_canonical().to_string());
        Record { address, protocol: Some(self.protocol), ..Record::new(action, None) }
    }

    fn session_record(&self, context: &StatementContext, action: &'static str) -> Record {
        let login = context.login();
        Record {
            user: Some(login.user.clone()),
            role: Some(context.current_user()).filter(|role| *role != login.user),
            pid: Some(login.backend),
            database: Some(context.database().to_owned()),
            ..self.connection_record(action)
        }
    }

    fn schema_record(&self, context: &StatementContext, objects: Vec<String>) -> Record {
        self.session_record(context, "EXTEND SCHEMA").with_summary(StatementSummary { objects, rights: Vec::new() })
    }

    /// Records a successful login, and makes the session report the schema changes of its schemaless writes.
    pub(crate) fn record_login(&self, session: &Session) {
        session.context.set_schema_auditor(Box::new(Self::new(Arc::clone(&self.log), self.peer, self.protocol)));
        self.log.submit(
            Record { sqlstate: Some(SUCCESS), ..self.session_record(&session.context, "LOGIN") },
            Delivery::Summed,
        );
    }

    /// Records a failed login. `user` must be `None` unless the user exists, because a wrong name may be a password.
    pub(crate) fn record_failed_login(&self, user: Option<String>, state: SqlState) {
        let record = Record { user, sqlstate: Some(state.code()), ..self.connection_record("LOGIN") };
        self.log.submit(record, Delivery::Summed);
    }

    /// Notes the start of a statement. If a future is returned, the statement may run only after it has succeeded.
    pub(crate) fn begin(&mut self, session: &Session, parsed: &ParsedStatement) -> Option<BoxFuture<'_, Result<()>>> {
        let (class, action) = summary::classify(session, parsed);
        self.begin_action(session, class, action, &parsed.text)
    }

    /// Does the work of [`Self::begin`] for a classified statement, whose text may be empty.
    pub(crate) fn begin_action(
        &mut self,
        session: &Session,
        class: StatementClass,
        mut action: &'static str,
        text: &str,
    ) -> Option<BoxFuture<'_, Result<()>>> {
        let is_end = class == StatementClass::TransactionEnd;
        if !(self.log.level.includes(class) || is_end && self.has_uncommitted) {
            self.watch(Some(action), text);
            return None;
        }
        if action == "COMMIT" && session.context.status() == TransactionStatus::Failed {
            action = "ROLLBACK";
        }
        let record = self.session_record(&session.context, action).with_summary(summary::summarize(session, text));
        // A transaction must always be able to end.
        let announcement = (self.log.is_required && !is_end).then(|| record.clone());
        self.current = CurrentStatement::Recorded(Box::new(record));
        Some(Box::pin(self.log.write_durably(announcement?)))
    }

    /// Notes the start of work that needs a record only if it is refused, such as preparing the statement `text`.
    pub(crate) fn watch(&mut self, action: Option<&'static str>, text: &str) {
        self.text.clear();
        let is_kept = text.len() <= KEPT_TEXT_BYTES_MAX;
        self.text.push_str(if is_kept { text } else { "" });
        self.current = CurrentStatement::Watched(action.or((!is_kept).then_some("PREPARE")));
    }

    /// Takes the outcome of the current statement from the warnings that are about to be sent.
    pub(crate) fn note_warnings(&mut self, session: &Session) {
        if let CurrentStatement::Recorded(record) = &mut self.current {
            record.sqlstate = record.sqlstate.or(summary::find_privilege_warning(session));
        }
    }

    /// Notes that the current statement has succeeded.
    pub(crate) fn succeed(&mut self, session: &Session) {
        self.note_warnings(session);
        let implied = summary::take_implied_objects(session);
        if let CurrentStatement::Recorded(record) = std::mem::take(&mut self.current) {
            self.has_uncommitted = true;
            self.log.submit(
                Record { sqlstate: record.sqlstate.or(Some(SUCCESS)), ..record.with_objects(implied) },
                Delivery::Single,
            );
        }
    }

    /// Notes that the current statement has failed.
    pub(crate) fn fail(&mut self, session: &Session, state: SqlState) {
        let implied = summary::take_implied_objects(session);
        let record = match std::mem::take(&mut self.current) {
            CurrentStatement::Recorded(record) => *record,
            _ if state != SqlState::InsufficientPrivilege && !self.has_uncommitted => return,
            CurrentStatement::Watched(action) => {
                let action = action.unwrap_or_else(|| summary::classify_text(session, &self.text).1);
                self.session_record(&session.context, action).with_summary(summary::summarize(session, &self.text))
            }
            CurrentStatement::None => self.session_record(&session.context, "UNKNOWN"),
        };
        let delivery = if self.has_uncommitted { Delivery::Single } else { Delivery::Summed };
        self.log.submit(Record { sqlstate: Some(state.code()), ..record.with_objects(implied) }, delivery);
    }

    /// Notes that the session has no open transaction.
    pub(crate) fn end_transaction(&mut self) {
        self.has_uncommitted = false;
    }

    /// Notes the end of the connection, which interrupts its statement and rolls back its transaction.
    pub(crate) fn disconnect(&mut self, session: &Session, state: SqlState) {
        if matches!(self.current, CurrentStatement::None) {
            self.watch(Some("ROLLBACK"), "");
        }
        self.fail(session, state);
    }
}

impl SchemaAuditor for SessionAuditor {
    fn announce_change(&self, context: &StatementContext, tables: Vec<String>) -> BoxFuture<'_, Result<()>> {
        let record = self.schema_record(context, tables);
        Box::pin(async move { if self.log.is_required { self.log.write_durably(record).await } else { Ok(()) } })
    }

    fn record_change(&self, context: &StatementContext, tables: Vec<String>, failure: Option<SqlState>) {
        let sqlstate = Some(failure.map_or(SUCCESS, SqlState::code));
        self.log.submit(Record { sqlstate, ..self.schema_record(context, tables) }, Delivery::Single);
    }

    fn record_caught_denial(&self, context: &StatementContext, objects: Vec<String>) {
        let sqlstate = Some(SqlState::InsufficientPrivilege.code());
        let record = self.session_record(context, "DO").with_summary(StatementSummary { objects, rights: Vec::new() });
        self.log.submit(Record { sqlstate, ..record }, Delivery::Summed);
    }
}
