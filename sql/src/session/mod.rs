//! A client's session: its settings, its transaction and the execution of its statements.
//!
//! The server drives a session: it calls [`Session::parse`], and then [`Session::prepare`] and [`Session::execute`] for
//! each statement. This module does not deal with sockets or protocol messages. Start reading at [`Session::execute`].

pub(crate) mod compound;
pub(crate) mod control;
mod cursor;
mod execute;
pub(crate) mod statement_cache;
pub mod summary;
#[cfg(test)]
mod tests;
pub(crate) mod tick_parameters;
mod unsupported;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::{SystemTime, UNIX_EPOCH};

use datafusion::arrow::datatypes::SchemaRef;
use model::catalog::ScramVerifier;
use model::catalog::{CatalogChange, CatalogOutcome};
use model::namespace::SearchPath;
use model::plane::{Command, Reply};
use model::scan::RowStream;
use model::{DataPlane, Result, SqlState};
use tokio::sync::Semaphore;
use tokio::time::Instant;

pub use crate::commands::streams::StreamHealth;
pub use crate::statement::plan_cache::PlanCounts;
pub use crate::statement::txn::transaction::BUFFERED_BYTES_MAX;
pub use cursor::NamedStatement;

use crate::commands::{admin, ddl, dml, ingest, objects};
use crate::statement::plan_cache::{normalized, reuse};
use crate::statement::{authorize, constraints, plan_cache, resolve, role, sequences, txn};
use sql_context::catalogs::{SessionObserver, Variables};
use sql_context::locks::SessionLocks;
use sql_context::memory::SqlMemory;
use sql_context::settings::{Settings, SharedSettings};
use sql_query::plan::Planner;
use sql_query::tables::PlanContext;
use statement_cache;
use syntax::literal::LiteralContext;
use syntax::pgtype::{OutputColumn, PgType};
use syntax::pgvalue::ValueSettings;
use syntax::statement::{ParsedStatement, ParserOptions};

/// The size in bytes from which a message is parsed on a planner thread. Parsing such a message takes as long as
/// running many queries, and would delay other clients.
const LONG_MESSAGE_BYTES: usize = 32 << 10;
/// The size in bytes from which parsing a message needs a permit from [`HUGE_PARSE_PERMITS`]. This limits memory use,
/// because tokens take about a hundred times as much memory as the text.
const HUGE_MESSAGE_BYTES: usize = 256 << 10;
/// Allows at most two huge messages to be parsed at a time.
static HUGE_PARSE_PERMITS: Semaphore = Semaphore::const_new(2);

/// The state that all sessions of one process share.
pub struct Engine {
    plane: Arc<dyn DataPlane>,
    planner: Planner,
    /// Computes a password's SCRAM verifier. The wire protocol layer supplies it, because authentication is implemented
    /// there.
    scram: ScramHasher,
    /// The server setting `password_length_min`.
    password_length_min: OnceLock<usize>,
    /// The engine's start time, in milliseconds since the epoch.
    started_ms: i64,
    sequences: Arc<sequences::SequenceAllocator>,
    /// Locks on the rows of time series that sessions are about to change.
    row_locks: txn::row_locks::LockTable<i64>,
    /// Lists the server's client sessions for system tables such as `pg_stat_activity`.
    observer: OnceLock<Arc<dyn SessionObserver>>,
    /// Cached plans for frequently repeated query texts.
    plans: plan_cache::PlanCache,
    ingest: ingest::IngestState,
    missing_privileges: Arc<sql_context::access::MissingPrivileges>,
    /// The values of read-only settings that the server process supplies.
    server_settings: OnceLock<Vec<(&'static str, String)>>,
    /// The configuration of the server process, for SHOW VARIABLES.
    variables: OnceLock<Variables>,
    /// The object stores that members of the backup role may use.
    backup_urls: OnceLock<Vec<String>>,
}

/// A function that computes the SCRAM verifier that is stored for a password.
pub type ScramHasher = fn(&str) -> Result<ScramVerifier>;

impl Engine {
    /// Creates an engine that runs statements over `plane`.
    #[must_use]
    pub fn new(plane: Arc<dyn DataPlane>, planner: Planner, scram: ScramHasher) -> Arc<Self> {
        let (started_ms, sequences) = (wall_clock_us() / 1000, sequences::SequenceAllocator::new(&plane, &planner));
        let (rows, plans) = (txn::row_locks::LockTable::default(), plan_cache::PlanCache::default());
        let (observer, stated) = (OnceLock::new(), OnceLock::new());
        Arc::new(Self {
            ingest: ingest::IngestState::new(planner.memory()),
            plane,
            planner,
            scram,
            password_length_min: OnceLock::new(),
            started_ms,
            sequences,
            row_locks: rows,
            observer,
            plans,
            missing_privileges: Arc::default(),
            server_settings: stated,
            variables: OnceLock::new(),
            backup_urls: OnceLock::new(),
        })
    }

    /// Sets the values of read-only settings that depend on the server process, for SHOW. Call it once, before the
    /// first session.
    pub fn set_server_settings(&self, settings: Vec<(&'static str, String)>) {
        let _ = self.server_settings.set(settings);
    }

    /// Sets the object stores that members of the backup role may use. Call it once, before the first session.
    pub fn set_backup_urls(&self, urls: Vec<String>) {
        let _ = self.backup_urls.set(urls);
    }

    /// Sets the process configuration that SHOW VARIABLES prints. Call it once, before the first session.
    pub fn set_variables(&self, variables: Variables) {
        let _ = self.variables.set(variables);
    }

    /// Sets the source of the session list for `pg_stat_activity` and similar views. Call it once, before the first
    /// session.
    pub fn set_observer(&self, observer: Arc<dyn SessionObserver>) {
        let _ = self.observer.set(observer);
    }

    /// Returns the plan cache's hit and miss counts since the engine started.
    #[must_use]
    pub fn plan_counts(&self) -> PlanCounts {
        self.plans.counts()
    }

    /// Returns the data plane, which is the interface to the cluster.
    #[must_use]
    pub fn plane(&self) -> &Arc<dyn DataPlane> {
        &self.plane
    }

    /// Returns the memory pools of queries and running statements.
    #[must_use]
    pub fn memory(&self) -> &SqlMemory {
        self.planner.memory()
    }

    /// Starts a session for an authenticated user.
    ///
    /// # Errors
    ///
    /// `InvalidCatalogName` if the database does not exist, or the error for an invalid startup parameter.
    /// `CannotConnectNow` while the mnode group has no leader, so that clients try the next dnode; superusers get a
    /// read-only session instead.
    pub async fn open_session(self: &Arc<Self>, login: Login) -> Result<Session> {
        let known = self.plane.catalog().users.get(&login.user).map(|user| (user.created_ms, user.superuser));
        let (role_created_ms, superuser) = known.ok_or_else(|| role::dropped_user_error(&login.user))?;
        let leaderless = self.plane.no_leader_error();
        let database = match &leaderless {
            None => self.database_at_login(&login).await?,
            Some(error) if superuser => self.cached_login_database(&login).ok_or_else(|| error.clone())?,
            Some(error) => return Err(error.clone()),
        };
        let restraint = txn::read_only::read_only_reason(&*self.plane, leaderless.is_some());
        let notices = leaderless.into_iter().map(|why| Notice {
            severity: "WARNING",
            code: "57P03",
            message: format!(
                "{why}; this session is read-only, and the databases and users that it shows may be out of date"
            ),
        });
        let settings = SharedSettings::default();
        settings.update(|settings| {
            settings.set_login(&login.user, Arc::clone(&self.plane));
            self.server_settings
                .get()
                .into_iter()
                .flatten()
                .for_each(|(name, value)| settings.set_internal(name, value));
            admin::default_settings::apply_at_login(settings, &self.plane.catalog(), &login, &database)
        })?;
        settings.set_read_only_reason(restraint);
        Ok(Session {
            reported_settings: settings.snapshot(),
            rollback_settings: settings.snapshot(),
            engine: self.clone(),
            locks: SessionLocks::new(&self.plane, login.backend, &settings),
            keys: Default::default(),
            partial_write_guards: None,
            steps: Default::default(),
            login,
            role_created_ms,
            passed_checks: Default::default(),
            login_database: database.clone(),
            database,
            settings,
            transaction: txn::transaction::Transaction::new(
                self.memory().staging_reservation("the writes of a transaction"),
            ),
            pending_rows: None,
            pending_ddl: None,
            sequences: sequences::SessionSequences::new(&self.sequences),
            temporary: Default::default(),
            cursors: HashMap::new(),
            prepared: HashMap::new(),
            objects: Arc::default(),
            notices: notices.collect(),
            first_cursor: 0,
            cursors_declared: 0,
            statements_prepared: 0,
            now_us: None,
            text: Arc::from(""),
            text_to_cache: None,
            cache_hit: None,
            cache_candidate: None,
            statement_cache: statement_cache::StatementCache::default(),
            parse_started: None,
            schema_auditor: OnceLock::new(),
        })
    }

    /// Resolves the database that a login requests. If that is the user's name and no such database exists, falls back
    /// to `postgres`.
    async fn database_at_login(&self, login: &Login) -> Result<String> {
        let asked = login.requested_database();
        match resolve::database(&*self.plane, asked).await {
            Ok(database) => Ok(database.name.clone()),
            Err(error) if error.state() == SqlState::InvalidCatalogName && asked == login.user => {
                Ok("postgres".to_owned())
            }
            Err(error) => Err(error),
        }
    }

    /// Resolves the database of a login from the local copy of the catalog, without contacting the mnode leader.
    fn cached_login_database(&self, login: &Login) -> Option<String> {
        let asked = login.requested_database();
        let known = self.plane.catalog().database(asked).map(|database| database.name.clone());
        known.or_else(|| (asked == login.user).then(|| "postgres".to_owned()))
    }
}

/// One client's session: its settings, transaction, cursors and prepared statements.
pub struct Session {
    engine: Arc<Engine>,
    login: Login,
    /// The creation time of the session's user. It distinguishes the user from a later one with the same name.
    role_created_ms: i64,
    passed_checks: parking_lot::Mutex<authorize::PassedChecks>,
    /// The database that the session started in.
    login_database: String,
    /// The current database.
    database: String,
    settings: SharedSettings,
    /// The settings as they were last reported to the client.
    reported_settings: Arc<Settings>,
    /// The settings at the start of the transaction, which ROLLBACK restores.
    rollback_settings: Arc<Settings>,
    transaction: txn::transaction::Transaction,
    locks: Arc<SessionLocks>,
    /// The transaction's changes to unique and foreign keys.
    keys: tokio::sync::Mutex<constraints::KeyTracker>,
    /// The guards under which a large statement has stored its first rows. Its keys cannot be checked again after that,
    /// so the other rows need the same guards.
    partial_write_guards: Option<Vec<model::lock::WriteGuard>>,
    /// The state of a running statement that has several steps.
    steps: dml::compound::Steps,
    /// Rows from prepared INSERTs that have not been added to the transaction's buffered writes yet.
    pending_rows: Option<syntax::insert::template::InsertBuffer>,
    pending_ddl: Option<ddl::transactional::PendingDdl>,
    sequences: Arc<sequences::SessionSequences>,
    temporary: objects::temporary::TemporarySchema,
    cursors: HashMap<String, cursor::Cursor>,
    prepared: HashMap<String, NamedStatement>,
    /// The rows of `pg_cursors` and `pg_prepared_statements`.
    objects: Arc<sql_context::catalogs::session_objects::SessionObjects>,
    notices: Vec<Notice>,
    /// The sequence number of the first cursor that the current transaction declares. Older cursors have lower numbers.
    first_cursor: u64,
    /// The count of cursors declared in this session, which is also the sequence number for the next one.
    cursors_declared: u64,
    /// The count of named statements prepared in this session. Each takes the new count as its unique id.
    statements_prepared: u64,
    /// The value of `now()` in the current transaction.
    now_us: Option<i64>,
    /// The text of the running statement, for error positions.
    text: Arc<str>,
    /// The running query's text with its literals separated out, which serves as the plan cache key. Set only if the
    /// query's plan should be added to the cache.
    text_to_cache: Option<normalized::NormalizedText>,
    /// The cached plans that were found for the next statement's text, together with its literals. Held from the lookup
    /// until the statement is prepared.
    cache_hit: Option<normalized::CacheHit>,
    /// The last query, if a reusable plan for it should be added to the plan cache before the next message.
    cache_candidate: Option<Box<normalized::CacheCandidate>>,
    /// The session's cache of parameterized statements whose text was prepared more than once.
    statement_cache: statement_cache::StatementCache,
    /// The time when parsing of the running statement started.
    parse_started: Option<Instant>,
    schema_auditor: OnceLock<Box<dyn ingest::SchemaAuditor>>,
}

/// A prepared statement, which can be executed any number of times.
#[derive(Clone, Debug)]
pub struct PreparedStatement {
    /// The parsed statement.
    pub parsed: ParsedStatement,
    /// The types of `$1`, `$2`, … in order.
    pub parameters: Vec<PgType>,
    /// The result columns, or `None` if the statement returns no rows.
    pub columns: Option<Arc<[OutputColumn]>>,
    /// For an INSERT of only parameters and literals, a precompiled form that turns parameter values into rows without
    /// walking the AST.
    pub(crate) insert: Option<Arc<syntax::insert::template::InsertTemplate>>,
    /// The query plan, kept so that executions can reuse it. It is empty if the statement is not a query.
    plan: reuse::PlanCell,
}

impl Session {
    /// Parses the text of a message into statements.
    ///
    /// # Errors
    ///
    /// `SyntaxError` and similar errors, with the position in the message.
    pub fn parse(&self, sql: &str) -> Result<Vec<ParsedStatement>> {
        syntax::message::parse(sql, &self.parser_options())
    }

    /// Parses a message of the simple query protocol, whose statements run immediately and have no parameters. Unlike
    /// in [`Session::parse`], a message that consists of one INSERT is not parsed until it runs. The text may be moved
    /// out of `sql` to avoid a copy.
    ///
    /// # Errors
    ///
    /// As [`Session::parse`].
    pub async fn parse_simple_query(&self, sql: &mut String) -> Result<Vec<ParsedStatement>> {
        // If the INSERT were rejected before being parsed, its syntax errors would never be reported.
        let refused = self.status() == TransactionStatus::Failed || self.settings.snapshot().is_read_only();
        if !refused && let Some(insert) = syntax::message::take_unparsed_insert(sql, self.parser_options()) {
            return Ok(vec![insert]);
        }
        self.parse_with(sql, syntax::message::parse_to_run).await
    }

    /// Runs `parse` on a message. A long message is parsed on a planner thread, so that it does not delay other
    /// clients.
    async fn parse_with(
        &self,
        sql: &str,
        parse: fn(&str, &ParserOptions) -> Result<Vec<ParsedStatement>>,
    ) -> Result<Vec<ParsedStatement>> {
        let options = self.parser_options();
        if sql.len() < LONG_MESSAGE_BYTES {
            return parse(sql, &options);
        }
        let turn = match sql.len() {
            ..HUGE_MESSAGE_BYTES => None,
            _ => Some(HUGE_PARSE_PERMITS.acquire().await.map_err(model::Error::internal)?),
        };
        let sql = sql.to_owned();
        let parsed = self.engine.planner.run_on_pool(move || parse(&sql, &options)).await;
        drop(turn);
        parsed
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

    /// Returns the changes since the last call to the settings that clients receive in ParameterStatus messages.
    pub fn take_parameter_changes(&mut self) -> Vec<(String, String)> {
        self.end_statement();
        self.refresh_read_only();
        let now = self.settings.snapshot();
        if Arc::ptr_eq(&now, &self.reported_settings) {
            return Vec::new();
        }
        let before = std::mem::replace(&mut self.reported_settings, now.clone()).reported();
        now.reported().into_iter().filter(|setting| !before.contains(setting)).collect()
    }

    /// Returns the data plane, with the transaction's uncommitted DDL applied to its catalog.
    fn plane(&self) -> &dyn DataPlane {
        self.pending_ddl.as_ref().map_or(&*self.engine.plane, |pending| &*pending.0)
    }

    fn shared_plane(&self) -> Arc<dyn DataPlane> {
        match &self.pending_ddl {
            Some(pending) => pending.0.clone(),
            None => Arc::clone(&self.engine.plane),
        }
    }

    fn search_path(&self) -> SearchPath {
        SearchPath { temporary: self.temporary.name.clone(), ..self.settings.snapshot().search_path().clone() }
    }

    fn name_scope(&self) -> resolve::NameScope<'_> {
        resolve::NameScope { database: &self.database, path: self.search_path(), authorizer: self.authorizer() }
    }

    /// Commits a catalog change at once. The objects that it creates belong to the current user.
    async fn create_objects(&self, change: CatalogChange) -> Result<CatalogOutcome> {
        let plane = &self.engine.plane;
        plane.change_catalog(change.with_creator(&self.current_user(), &plane.catalog())).await
    }

    /// Returns the identity under which the session owns its temporary and uncommitted tables.
    async fn owner(&self) -> Result<model::property::Owner> {
        match self.engine.plane.admin(Command::IdentifySession(self.login.backend)).await? {
            Reply::Owner(owner) => Ok(owner),
            other => Err(model::Error::internal(format!("unexpected identity of a session: {other:?}"))),
        }
    }

    fn parser_options(&self) -> ParserOptions {
        self.settings.snapshot().parser_options()
    }

    /// Returns the start time of the transaction, or else of the statement, in microseconds since the epoch.
    fn now_us(&self) -> i64 {
        self.now_us.unwrap_or_else(wall_clock_us)
    }

    fn literal_context(&self) -> LiteralContext {
        let settings = self.settings.snapshot();
        let now_nanos = self.now_us().saturating_mul(1000);
        LiteralContext {
            timezone: settings.zone(),
            now_nanos,
            date_order: settings.date_order(),
            interval_style: settings.values().interval_style,
        }
    }

    /// Returns the session's settings for formatting and parsing values.
    #[must_use]
    pub fn value_settings(&self) -> ValueSettings {
        let mut of = self.settings.snapshot().values();
        of.oid_names = Some(Arc::new(self.catalog_context()));
        of
    }

    fn plan_context(&self) -> Arc<PlanContext> {
        let mut context = self.committed_context();
        context.overlay = self.transaction.overlays(self.steps.visible_changes);
        context.changed_rows.clone_from(&self.steps.results);
        Arc::new(context)
    }

    /// Returns a planning context that sees only stored data, without the buffered writes of this transaction.
    fn committed_context(&self) -> PlanContext {
        let catalog = self.plane().catalog();
        let settings = self.settings.snapshot();
        let mut context = PlanContext::new(catalog, &self.database, self.now_us());
        context.timezone = settings.zone();
        context.search_path = self.search_path();
        context.date_order = settings.values().date_order;
        context.interval_style = settings.values().interval_style;
        context.user = self.current_user();
        context.backend = self.login.backend;
        context.double_division = settings.double_division();
        context.tdengine_functions = settings.tdengine_functions();
        context.tdengine_results = settings.tdengine_results();
        context.pushdown = settings.pushdown();
        context.deadline = settings.statement_timeout().map(|timeout| Instant::now() + timeout);
        context.text = self.text.clone();
        context.ddl_overlay =
            self.pending_ddl.as_ref().map(|_| sql_query::tables::context::DdlOverlay(self.shared_plane()));
        context.catalogs = Some(Arc::new(self.catalog_context()));
        context.layouts = Arc::clone(self.engine.planner.layouts());
        context
    }

    /// Writes a batch and returns the counts of what it changed. In a transaction, only buffers the batch and returns
    /// zero counts.
    async fn write(&mut self, mut batch: model::write::WriteBatch) -> Result<model::write::Effect> {
        if self.transaction.is_open() {
            self.create_buffered_children(&mut batch).await?;
            self.transaction.buffer_write(batch)?;
            return Ok(model::write::Effect::default());
        }
        self.store(batch).await
    }
}

/// Returns the wall clock time in microseconds since the epoch.
fn wall_clock_us() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_micros()).unwrap_or(i64::MAX)
}

/// The user, database and connection details that a client logs in with.
#[derive(Clone, Debug, Default)]
pub struct Login {
    /// The user, already authenticated.
    pub user: String,
    /// The database that the client requested.
    pub database: String,
    /// Startup parameters that are settings: `application_name`, `TimeZone`, `DateStyle`, `client_encoding`, …
    pub parameters: Vec<(String, String)>,
    /// The session id that the client receives as PostgreSQL's backend process id.
    pub backend: i32,
    /// The client's address.
    pub address: String,
    /// Whether the connection is encrypted.
    pub encrypted: bool,
}

impl Login {
    /// Returns the requested database. As in libpq, it defaults to the user's name.
    fn requested_database(&self) -> &str {
        if self.database.is_empty() { &self.user } else { &self.database }
    }
}

/// The transaction status of a session, as sent in the status byte of ReadyForQuery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionStatus {
    /// `I`: not in a transaction block.
    Idle,
    /// `T`: in a transaction block.
    InBlock,
    /// `E`: in a failed transaction block.
    Failed,
}

/// A parameter value from a Bind message.
#[derive(Clone, Debug, PartialEq)]
pub struct Parameter {
    /// The raw bytes, or `None` for NULL.
    pub value: Option<bytes::Bytes>,
    /// Whether the value is in binary format rather than text.
    pub binary: bool,
}

/// A stream of result rows for the client.
pub struct Rows {
    /// The descriptions of the result columns.
    pub columns: Arc<[OutputColumn]>,
    /// The Arrow schema of the batches: as many fields as `columns`.
    pub schema: SchemaRef,
    /// The batches of rows. Dropping the stream cancels the query.
    pub stream: RowStream,
    /// The first word of the command tag: `SELECT`, `FETCH`, `SHOW`, `EXPLAIN`.
    pub tag: &'static str,
    /// Whether the rows come from a BINARY cursor. The simple protocol then sends them in binary format.
    pub binary: bool,
}

/// The result of executing a statement.
pub enum Outcome {
    /// The query text held no statement.
    Empty,
    /// The command tag, such as `INSERT 0 3`.
    Command(String),
    /// A result set. Its command tag, such as `SELECT 3`, is sent after the last row.
    Rows(Rows),
    /// The client will send COPY data, which the caller must feed to the [`crate::copy::CopyIn`].
    CopyIn(Box<crate::copy::CopyIn>),
    /// The result of COPY TO: the rows, their COPY format, and the character encoding if the statement overrides the
    /// client's.
    CopyOut(Rows, syntax::pgvalue::CopyFormat, Option<&'static str>),
}

/// A notice or warning that is sent to the client in addition to the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// `NOTICE` or `WARNING`.
    pub severity: &'static str,
    /// The five-character SQLSTATE.
    pub code: &'static str,
    /// The text, on one line.
    pub message: String,
}
