//! The context of a running statement: the data plane, its user, settings, locks and transaction.
//!
//! Start reading at [`StatementContext`].

pub(crate) mod authorize;
pub(crate) mod constraints;
pub(crate) mod duplicate_results;
mod engine;
pub(crate) mod ingest;
pub(crate) mod internal_queries;
pub(crate) mod literal_rows;
mod login;
pub(crate) mod pending_rows;
pub(crate) mod plan_cache;
mod planning;
pub(crate) mod resolve;
mod role;
pub(crate) mod row_query;
pub(crate) mod scan_retry;
pub(crate) mod sequences;
mod serial_keys;
pub(crate) mod steps;
pub(crate) mod stream_checks;
pub(crate) mod temporary;
pub(crate) mod txn;

use std::sync::{Arc, OnceLock};

use datafusion::arrow::array::ArrayRef;
use datafusion::common::ScalarValue;
use model::catalog::{CatalogChange, CatalogOutcome};
use model::plane::{Command, Reply};
use model::schema::Column;
use model::schema::namespace::SearchPath;
use model::{DataPlane, Precision, Result, fail};

use crate::values::{BoundParameters, Notice, TransactionStatus};
use sql_context::locks::SessionLocks;
use sql_context::settings::{Settings, SharedSettings};
use steps::Steps;
use syntax::literal::LiteralContext;
use syntax::pgvalue::ValueSettings;
use syntax::statement::{ParsedStatement, ParserOptions};
use temporary::TemporarySchema;

pub use engine::{Engine, EngineSettings, ScramHasher};
pub(crate) use engine::{LONG_MESSAGE_BYTES, wall_clock_us};
pub use ingest::SchemaAuditor;
pub use login::Login;
pub use plan_cache::PlanCounts;
pub use plan_cache::reuse::PreparedStatement;

/// The part of a session that its statements read and change. Background work has a context without a session.
pub struct StatementContext {
    pub(crate) engine: Arc<Engine>,
    pub(crate) login: Login,
    /// The creation time of the session's user. It distinguishes the user from a later one with the same name.
    role_created_ms: i64,
    passed_checks: parking_lot::Mutex<authorize::PassedChecks>,
    /// The database that the session started in.
    pub(crate) login_database: String,
    /// The current database.
    pub(crate) database: String,
    pub(crate) settings: SharedSettings,
    pub(crate) transaction: txn::transaction::Transaction,
    /// The locks of the session and of its transaction.
    pub locks: Arc<SessionLocks>,
    /// The snapshot of a REPEATABLE READ transaction, from its first statement on.
    pub(crate) snapshot: Option<Arc<sql_query::plan::TransactionSnapshot>>,
    /// The state of a SERIALIZABLE transaction, from its first statement on.
    pub(crate) serializable: Option<Arc<sql_query::plan::SerializableAccess>>,
    /// The transaction's changes to unique and foreign keys.
    pub(crate) keys: tokio::sync::Mutex<constraints::KeyTracker>,
    /// The guards under which a large statement has stored its first rows. Its keys cannot be checked again after that,
    /// so the other rows need the same guards.
    pub(crate) partial_write_guards: Option<Vec<model::lock::WriteGuard>>,
    /// The state of a running statement that has several steps.
    pub(crate) steps: Steps,
    /// Rows from prepared INSERTs that have not been added to the transaction's buffered writes yet.
    pub(crate) pending_rows: Option<Box<pending_rows::PendingRows>>,
    pub(crate) plans: plan_cache::PlanCache,
    pub(crate) pending_ddl: Option<txn::transactional::PendingDdl>,
    pub(crate) sequences: Arc<sequences::SessionSequences>,
    pub(crate) temporary: TemporarySchema,
    /// The rows of `pg_cursors` and `pg_prepared_statements`.
    pub(crate) objects: Arc<sql_context::catalogs::session_objects::SessionObjects>,
    pub(crate) notices: Vec<Notice>,
    /// The length of `notices` just after the last report that a command was skipped.
    pub(crate) notices_at_skip: Option<usize>,
    pub(crate) has_warned_of_rounding: bool,
    /// Where the text of the queries comes from. It is stored text in the session of a stream, topic or job.
    pub(crate) origin: sql_query::tables::SqlOrigin,
    /// The value of `now()` in the current transaction.
    pub(crate) now_us: Option<i64>,
    /// The value of `statement_timestamp()`: the time of the client's last message.
    pub(crate) statement_us: Option<i64>,
    /// The text of the running statement, for error positions.
    pub(crate) text: Arc<str>,
    pub(crate) schema_auditor: OnceLock<Box<dyn SchemaAuditor>>,
    /// For the audit log, the objects that the statement has dropped or was denied, although it does not name them.
    pub(crate) implied_objects: parking_lot::Mutex<std::collections::BTreeSet<String>>,
    /// The engine's planner, which here charges memory and temporary files to the user who has logged in.
    pub planner: sql_query::plan::Planner,
}

/// Queues a NOTICE that a command, or a part of it, does nothing.
pub(crate) fn notice_skipped(context: &mut StatementContext, code: &'static str, reason: &str) {
    context.notice(code, format!("{reason}, skipping"));
    context.notices_at_skip = Some(context.notices.len());
}

/// Queues a WARNING that a command does nothing.
pub(crate) fn warn_skipped(context: &mut StatementContext, reason: &str) {
    context.warn("01000", &format!("{reason}, skipping"));
    context.notices_at_skip = Some(context.notices.len());
}

impl StatementContext {
    /// Queues a WARNING for the client.
    pub(crate) fn warn(&mut self, code: &'static str, message: &str) {
        self.notices.push(Notice { severity: "WARNING", code, message: message.to_owned() });
    }

    /// Parses the text of a message into statements.
    ///
    /// # Errors
    ///
    /// `SyntaxError` and similar errors, with the position in the message.
    pub fn parse(&self, sql: &str) -> Result<Vec<ParsedStatement>> {
        syntax::message::parse(sql, &self.parser_options())
    }

    /// Returns the session's transaction status.
    #[must_use]
    pub fn status(&self) -> TransactionStatus {
        self.transaction.status()
    }

    /// Returns the current settings, for formats and timeouts.
    #[must_use]
    pub fn settings(&self) -> Arc<Settings> {
        self.settings.snapshot()
    }

    /// Returns the name of the current database.
    #[must_use]
    pub fn database(&self) -> &str {
        &self.database
    }

    /// Makes `name` the current database, even if it does not exist yet.
    pub fn assume_database(&mut self, name: &str) {
        name.clone_into(&mut self.database);
    }

    /// Sets the auditor for the schema changes of schemaless writes. Only the first call has an effect.
    pub fn set_schema_auditor(&self, auditor: Box<dyn ingest::SchemaAuditor>) {
        let _ = self.schema_auditor.set(auditor);
    }

    /// Adds objects to the audit record of the running statement, if there is an audit log.
    pub(crate) fn note_implied_objects(&self, names: impl IntoIterator<Item = String>) {
        if self.schema_auditor.get().is_some() {
            self.implied_objects.lock().extend(names);
        }
    }

    /// Returns the user and connection details of the session.
    #[must_use]
    pub fn login(&self) -> &Login {
        &self.login
    }

    /// Returns the state of LISTEN and NOTIFY.
    #[must_use]
    pub fn notifier(&self) -> &sql_context::notifier::Notifier {
        &self.objects.notifier
    }

    /// Removes and returns the pending notices that `client_min_messages` allows.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        if self.notices.is_empty() {
            return Vec::new();
        }
        let settings = self.settings.snapshot();
        std::mem::take(&mut self.notices)
            .into_iter()
            .filter(|notice| settings.allows_severity(notice.severity))
            .collect()
    }

    /// Returns the data plane, with the transaction's uncommitted DDL applied to its catalog.
    pub(crate) fn plane(&self) -> &dyn DataPlane {
        self.pending_ddl.as_ref().map_or(&*self.engine.plane, |pending| &*pending.0)
    }

    fn shared_plane(&self) -> Arc<dyn DataPlane> {
        match &self.pending_ddl {
            Some(pending) => pending.0.clone(),
            None => Arc::clone(&self.engine.plane),
        }
    }

    pub(crate) fn search_path(&self) -> SearchPath {
        SearchPath { temporary: self.temporary.name.clone(), ..self.settings.snapshot().search_path().clone() }
    }

    pub(crate) fn name_scope(&self) -> resolve::NameScope<'_> {
        resolve::NameScope {
            database: &self.database,
            path: self.search_path(),
            expects_databases: self.settings().is_tdengine_dialect(),
            authorizer: self.authorizer(),
        }
    }

    /// Commits a catalog change at once. The objects that it creates belong to the current user.
    pub(crate) async fn create_objects(&self, change: CatalogChange) -> Result<CatalogOutcome> {
        let count = match &change {
            CatalogChange::PutRelations { edit, .. } => {
                edit.relations.iter().filter(|relation| relation.suid == model::Suid::NEW).count()
            }
            _ => 1,
        };
        let outcome = self.engine.plane.change_catalog(change.with_creator(&self.current_user())).await?;
        if let (CatalogOutcome::Relation(first), Some(snapshot)) = (&outcome, &self.snapshot) {
            snapshot.note_own_relations((first.0..).take(count).map(model::Suid));
        }
        Ok(outcome)
    }

    /// Returns the identity under which the session owns its temporary and uncommitted tables.
    pub(crate) async fn owner(&self) -> Result<model::schema::property::Owner> {
        match self.engine.plane.admin(Command::IdentifySession(self.login.backend)).await? {
            Reply::Owner(owner) => Ok(owner),
            other => Err(model::Error::internal(format!("unexpected identity of a session: {other:?}"))),
        }
    }

    pub(crate) fn parser_options(&self) -> ParserOptions {
        self.settings.snapshot().parser_options()
    }

    /// Returns the start time of the transaction, or else of the statement, in microseconds since the epoch.
    pub(crate) fn now_us(&self) -> i64 {
        self.now_us.unwrap_or_else(wall_clock_us)
    }

    pub(crate) fn literal_context(&self) -> LiteralContext {
        let settings = self.settings.snapshot();
        let now_nanos = self.now_us().saturating_mul(1000);
        LiteralContext {
            timezone: settings.zone(),
            now_nanos,
            date_order: settings.date_order(),
            interval_style: settings.values().interval_style,
            checks_times: true,
            checks_tags: !settings.is_tdengine_dialect() && self.login.is_client(),
            refuses_infinity: self.engine.plane.catalog().lowest_level() < model::feature_level::RELEASE_2_0,
        }
    }

    /// Returns the session's settings for formatting and parsing values.
    #[must_use]
    pub fn value_settings(&self) -> ValueSettings {
        let mut settings = self.settings.snapshot().values();
        settings.oid_names = Some(Arc::new(self.catalog_context()));
        settings
    }

    /// Like [`Self::value_settings`], but a batch of INSERTs builds them only once.
    #[must_use]
    pub fn shared_value_settings(&self) -> Arc<ValueSettings> {
        self.pending_rows
            .as_ref()
            .map_or_else(|| Arc::new(self.value_settings()), |pending| Arc::clone(&pending.settings))
    }

    /// Parses a text that must contain exactly one statement.
    pub(crate) fn parse_one(&self, text: &str) -> Result<ParsedStatement> {
        let mut parsed = self.parse(text)?;
        match (parsed.pop(), parsed.is_empty()) {
            (Some(statement), true) => Ok(statement),
            _ => fail!(SyntaxError, "cannot insert multiple commands into a prepared statement"),
        }
    }

    /// Queues a NOTICE for the client.
    pub(crate) fn notice(&mut self, code: &'static str, message: String) {
        self.notices.push(Notice { severity: "NOTICE", code, message });
    }

    /// Decodes the bound parameters into values for a query.
    pub(crate) fn parameter_values(&self, bound: &BoundParameters<'_>) -> Result<Vec<ScalarValue>> {
        let settings = self.value_settings();
        (0..bound.values.len()).map_while(|at| bound.value(at, &settings)).map(|(_, value)| value).collect()
    }

    /// Converts an array to the type of `column`. Ranges and lengths are checked, and nothing is truncated.
    pub(crate) fn coerce_to_column(
        &self,
        values: &ArrayRef,
        column: &Column,
        precision: Precision,
    ) -> Result<ArrayRef> {
        crate::values::coerce::coerce(values, column, precision, &self.literal_context(), || self.value_settings())
    }
}

/// Returns the time that `transaction_timeout` leaves to the transaction, or `None` if there is no limit.
#[must_use]
pub fn transaction_time_left(context: &StatementContext) -> Option<std::time::Duration> {
    let limit = context.settings.snapshot().transaction_timeout()?;
    let elapsed_us = u64::try_from(wall_clock_us() - context.now_us()).unwrap_or(0);
    Some(limit.saturating_sub(std::time::Duration::from_micros(elapsed_us)))
}
