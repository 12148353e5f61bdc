//! One client's session: what it has set, the transaction that it is in, and how a statement of it runs.
//!
//! Start reading at [`Session::execute`]. The server drives it: [`Session::parse`], then for each statement
//! [`Session::prepare`] and [`Session::execute`]. Nothing here knows of sockets or protocol messages.

mod admin;
mod cursor;
mod ddl;
mod dml;
mod execute;
mod near;
mod plan_cache;
mod queries;
mod refusal;
mod resolve;
mod role;
mod show;
#[cfg(test)]
mod tests;
mod txn;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::{SystemTime, UNIX_EPOCH};

use datafusion::arrow::datatypes::SchemaRef;
use model::catalog::ScramVerifier;
use model::scan::RowStream;
use model::{DataPlane, Result, SqlState};
use tokio::sync::Semaphore;
use tokio::time::Instant;

pub use cursor::Kept;
pub use plan_cache::PlanCounts;
pub use txn::transaction::HELD_BYTES_MAX;

use crate::catalogs::{Observer, Variables};
use crate::memory::Memory;
use crate::plan::Planner;
use crate::settings::{LiveSettings, Settings};
use crate::tables::PlanContext;
use plan_cache::{normalized, recent, reuse};
use syntax::literal::Reading;
use syntax::pgtype::{OutputColumn, PgType};
use syntax::pgvalue::ValueSettings;
use syntax::statement::{Parsed, ParserOptions};

/// Bytes of a message that take as long to read as many queries take to run.
const LONG_BYTES: usize = 32 << 10;
/// Bytes of a message whose words take much memory while it is read: a hundred times as many.
const HUGE_BYTES: usize = 256 << 10;
/// Two of these are read at a time.
static HUGE: Semaphore = Semaphore::const_new(2);

/// All that sessions of one process share.
pub struct Engine {
    plane: Arc<dyn DataPlane>,
    planner: Planner,
    /// Makes the verifier of a password: the wire's business, so the wire brings it.
    scram: Scram,
    /// Milliseconds since the epoch of the start.
    started_ms: i64,
    /// The numbers that SERIAL columns give next.
    serials: dml::serial::Serials,
    /// Rows of plain tables that sessions are about to change.
    rows: txn::claims::Claims<i64>,
    keys: dml::unique::PrimaryKeys,
    /// Who knows of the other sessions.
    observer: OnceLock<Arc<dyn Observer>>,
    /// Plans of texts that come again and again.
    plans: plan_cache::PlanCache,
    /// Settings that only the process knows.
    stated: OnceLock<Vec<(&'static str, String)>>,
    /// Its own, for SHOW VARIABLES.
    variables: OnceLock<Variables>,
}

/// Makes the verifier that is stored of a password.
pub type Scram = fn(&str) -> Result<ScramVerifier>;

impl Engine {
    /// An engine over a cluster.
    #[must_use]
    pub fn new(plane: Arc<dyn DataPlane>, planner: Planner, scram: Scram) -> Arc<Self> {
        let (started_ms, serials) = (wall_us() / 1000, dml::serial::Serials::default());
        let (rows, keys, plans) =
            (txn::claims::Claims::default(), dml::unique::PrimaryKeys::default(), plan_cache::PlanCache::default());
        let (observer, stated) = (OnceLock::new(), OnceLock::new());
        Arc::new(Self {
            plane,
            planner,
            scram,
            started_ms,
            serials,
            rows,
            keys,
            observer,
            plans,
            stated,
            variables: OnceLock::new(),
        })
    }

    /// Says what only the process knows of settings that nobody can set, for SHOW. Once, before the first session.
    pub fn states(&self, settings: Vec<(&'static str, String)>) {
        let _ = self.stated.set(settings);
    }

    /// Says how the process is set up, for SHOW VARIABLES. Once, before the first session.
    pub fn configured(&self, variables: Variables) {
        let _ = self.variables.set(variables);
    }

    /// Says who knows of the sessions, for `pg_stat_activity` and its kin. Once, before the first session.
    pub fn observed_by(&self, observer: Arc<dyn Observer>) {
        let _ = self.observer.set(observer);
    }

    /// Queries that ran since the start, by where their plans came from.
    #[must_use]
    pub fn plan_counts(&self) -> PlanCounts {
        self.plans.counts()
    }

    /// The cluster.
    #[must_use]
    pub fn plane(&self) -> &Arc<dyn DataPlane> {
        &self.plane
    }

    /// The memory of queries and of statements under way.
    #[must_use]
    pub fn memory(&self) -> &Memory {
        self.planner.memory()
    }

    /// Starts a session for a user who has been authenticated.
    ///
    /// # Errors
    ///
    /// `InvalidCatalogName` if the database is not there, what a startup parameter refuses, and `CannotConnectNow` while the metadata
    /// have no leader: clients try the next dnode then. Superusers may come in and look.
    pub async fn session(self: &Arc<Self>, login: Login) -> Result<Session> {
        let known = self.plane.catalog().users.get(&login.user).map(|user| (user.created_ms, user.superuser));
        let (role_created_ms, superuser) = known.ok_or_else(|| role::gone(&login.user))?;
        let leaderless = self.plane.leaderless();
        let database = match &leaderless {
            None => self.database_at_login(&login).await?,
            Some(error) if superuser => self.known_database(&login).ok_or_else(|| error.clone())?,
            Some(error) => return Err(error.clone()),
        };
        let restraint = txn::read_only::restraint(&*self.plane, leaderless.is_some());
        let notices = leaderless.into_iter().map(|why| Notice {
            severity: "WARNING",
            code: "57P03",
            message: format!("{why}; what you see of databases and users may be old, and this session is read only"),
        });
        let settings = LiveSettings::default();
        settings.change(|settings| {
            settings.state("session_authorization", &login.user);
            settings.state("is_superuser", if superuser { "on" } else { "off" });
            self.stated.get().into_iter().flatten().for_each(|(name, value)| settings.state(name, value));
            admin::presets::begin(settings, &self.plane.catalog(), &login, &database)
        })?;
        settings.restrain(restraint);
        Ok(Session {
            told: settings.now(),
            before: settings.now(),
            engine: self.clone(),
            login,
            role_created_ms,
            home: database.clone(),
            database,
            settings,
            transaction: txn::transaction::Transaction::new(self.memory().stage("the writes of a transaction")),
            open: None,
            cursors: HashMap::new(),
            prepared: HashMap::new(),
            objects: Arc::default(),
            notices: notices.collect(),
            first_cursor: 0,
            cursors_declared: 0,
            statements_kept: 0,
            now_us: None,
            text: Arc::from(""),
            repeating: None,
            recalled: None,
            candidate: None,
            recent: recent::Recent::default(),
            began: None,
        })
    }

    /// Where no database of the user's name is, `postgres` is meant.
    async fn database_at_login(&self, login: &Login) -> Result<String> {
        let asked = login.asked();
        match resolve::database(&*self.plane, asked).await {
            Ok(database) => Ok(database.name.clone()),
            Err(error) if error.state() == SqlState::InvalidCatalogName && asked == login.user => {
                Ok("postgres".to_owned())
            }
            Err(error) => Err(error),
        }
    }

    /// The same, as far as is known here.
    fn known_database(&self, login: &Login) -> Option<String> {
        let asked = login.asked();
        let known = self.plane.catalog().database(asked).map(|database| database.name.clone());
        known.or_else(|| (asked == login.user).then(|| "postgres".to_owned()))
    }
}

/// One client's session.
pub struct Session {
    engine: Arc<Engine>,
    login: Login,
    /// When its user was made, which tells it from another of its name.
    role_created_ms: i64,
    /// The database that it began in.
    home: String,
    /// The current database.
    database: String,
    settings: LiveSettings,
    /// The settings that the client was told of.
    told: Arc<Settings>,
    /// The settings at the start of the transaction: ROLLBACK comes back to them.
    before: Arc<Settings>,
    transaction: txn::transaction::Transaction,
    /// Rows of the transaction that came by prepared INSERTs and are not held yet.
    open: Option<syntax::insert::template::Open>,
    cursors: HashMap<String, cursor::Cursor>,
    prepared: HashMap<String, Kept>,
    /// The rows of `pg_cursors` and `pg_prepared_statements`.
    objects: Arc<crate::catalogs::session_objects::SessionObjects>,
    notices: Vec<Notice>,
    /// Cursors from this number on were declared by the transaction in progress.
    first_cursor: u64,
    /// The number of the next cursor.
    cursors_declared: u64,
    /// The number of the last prepared statement.
    statements_kept: u64,
    /// `now()` of the transaction in progress.
    now_us: Option<i64>,
    /// The statement that runs, for positions.
    text: Arc<str>,
    /// The text of the statement that runs, if a plan is to be kept of it for others.
    repeating: Option<normalized::NormalizedText>,
    /// The statement that was recalled and runs next.
    recalled: Option<normalized::Repeated>,
    /// What it has left to learn from the query that ran last.
    candidate: Option<Box<normalized::Candidate>>,
    /// Statements with parameters that came more than once.
    recent: recent::Recent,
    /// When the statement that runs began to be read.
    began: Option<Instant>,
}

/// A statement that is ready to run, any number of times.
#[derive(Clone, Debug)]
pub struct Prepared {
    /// What it says.
    pub parsed: Parsed,
    /// The types of `$1`, `$2`, … in order.
    pub parameters: Vec<PgType>,
    /// The columns of its result, None if it gives no rows.
    pub columns: Option<Arc<[OutputColumn]>>,
    /// An INSERT taken apart, so that it runs without its AST.
    pub(crate) insert: Option<Arc<syntax::insert::template::Template>>,
    /// The plan that told these, if it is a query.
    plan: reuse::PlanCell,
}

impl Session {
    /// Takes a message apart.
    ///
    /// # Errors
    ///
    /// `SyntaxError` and its like, with the position in the message.
    pub fn parse(&self, sql: &str) -> Result<Vec<Parsed>> {
        syntax::message::parse(sql, &self.parser_options())
    }

    /// Takes a message apart whose statements are to run now, without parameters: the simple protocol's. As
    /// [`Session::parse`], but an INSERT alone in its message is not looked through before it runs; its text may be taken.
    ///
    /// # Errors
    ///
    /// As [`Session::parse`].
    pub async fn parse_to_run(&self, sql: &mut String) -> Result<Vec<Parsed>> {
        // Where it would be refused before it is read, nobody would find its errors.
        let refused = self.status() == TransactionStatus::Failed || self.settings.now().is_read_only();
        if !refused && let Some(insert) = syntax::message::unread_insert(sql, self.parser_options()) {
            return Ok(vec![insert]);
        }
        self.parsed(sql, syntax::message::parse_to_run).await
    }

    /// What `parse` makes of a message. A long one is read where no client waits for another's.
    async fn parsed(&self, sql: &str, parse: fn(&str, &ParserOptions) -> Result<Vec<Parsed>>) -> Result<Vec<Parsed>> {
        let options = self.parser_options();
        if sql.len() < LONG_BYTES {
            return parse(sql, &options);
        }
        let turn = match sql.len() {
            ..HUGE_BYTES => None,
            _ => Some(HUGE.acquire().await.map_err(model::Error::internal)?),
        };
        let sql = sql.to_owned();
        let parsed = self.engine.planner.aside(move || parse(&sql, &options)).await;
        drop(turn);
        parsed
    }

    /// Where the session stands.
    #[must_use]
    pub fn status(&self) -> TransactionStatus {
        self.transaction.status()
    }

    /// The settings, for formats and timeouts.
    #[must_use]
    pub fn settings(&self) -> Arc<Settings> {
        self.settings.now()
    }

    /// The current database.
    #[must_use]
    pub fn database(&self) -> &str {
        &self.database
    }

    /// Who connected.
    #[must_use]
    pub fn login(&self) -> &Login {
        &self.login
    }

    /// Messages for the client since the last call.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        if self.notices.is_empty() {
            return Vec::new();
        }
        let settings = self.settings.now();
        std::mem::take(&mut self.notices).into_iter().filter(|notice| settings.passes(notice.severity)).collect()
    }

    /// Settings that clients are told of and that changed since the last call.
    pub fn take_parameter_changes(&mut self) -> Vec<(String, String)> {
        self.end_statement();
        self.follow_restraint();
        let now = self.settings.now();
        if Arc::ptr_eq(&now, &self.told) {
            return Vec::new();
        }
        let before = std::mem::replace(&mut self.told, now.clone()).reported();
        now.reported().into_iter().filter(|setting| !before.contains(setting)).collect()
    }

    fn plane(&self) -> &dyn DataPlane {
        &*self.engine.plane
    }

    fn parser_options(&self) -> ParserOptions {
        self.settings.now().parser_options()
    }

    /// Microseconds since the epoch: the start of the transaction, or of the statement.
    fn now_us(&self) -> i64 {
        self.now_us.unwrap_or_else(wall_us)
    }

    fn reading(&self) -> Reading {
        let settings = self.settings.now();
        let now_nanos = self.now_us().saturating_mul(1000);
        Reading { timezone: settings.zone(), now_nanos, date_order: settings.date_order() }
    }

    /// How values of this session are printed and read.
    #[must_use]
    pub fn value_settings(&self) -> ValueSettings {
        let mut of = self.settings.now().values();
        of.oid_names = Some(Arc::new(self.catalog_context()));
        of
    }

    fn plan_context(&self) -> Arc<PlanContext> {
        let mut context = self.stored_context();
        context.overlay = self.transaction.overlays();
        Arc::new(context)
    }

    /// The same for what others see: without what this transaction holds.
    fn stored_context(&self) -> PlanContext {
        let catalog = self.engine.plane.catalog();
        let settings = self.settings.now();
        let mut context = PlanContext::new(catalog, &self.database, self.now_us());
        context.timezone = settings.zone();
        context.date_order = settings.values().date_order;
        context.interval_style = settings.values().interval_style;
        context.user = self.login.user.clone();
        context.backend = self.login.backend;
        context.double_division = settings.double_division();
        context.tdengine_functions = settings.tdengine_functions();
        context.tdengine_results = settings.tdengine_results();
        context.pushdown = settings.pushdown();
        context.deadline = settings.statement_timeout().map(|timeout| Instant::now() + timeout);
        context.text = self.text.clone();
        context.catalogs = Some(Arc::new(self.catalog_context()));
        context.layouts = Arc::clone(self.engine.planner.layouts());
        context
    }

    /// Writes a batch, or holds it in a transaction. What is held has no effect to tell of yet.
    async fn write(&mut self, mut batch: model::write::WriteBatch) -> Result<model::write::Effect> {
        if self.transaction.holds() {
            self.create_held_children(&mut batch).await?;
            self.transaction.hold(batch)?;
            return Ok(model::write::Effect::default());
        }
        self.engine.plane.write(batch).await?.total()
    }
}

/// Microseconds since the epoch.
fn wall_us() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_micros()).unwrap_or(i64::MAX)
}

/// Who connects, and with what.
#[derive(Clone, Debug, Default)]
pub struct Login {
    /// The user, already authenticated.
    pub user: String,
    /// The database asked for.
    pub database: String,
    /// Startup parameters that are settings: `application_name`, `TimeZone`, `DateStyle`, `client_encoding`, …
    pub parameters: Vec<(String, String)>,
    /// The backend's process id on the wire.
    pub backend: i32,
    /// The client's address.
    pub address: String,
    /// Whether the connection is encrypted.
    pub encrypted: bool,
}

impl Login {
    /// libpq's default database is the user's name.
    fn asked(&self) -> &str {
        if self.database.is_empty() { &self.user } else { &self.database }
    }
}

/// Where a session stands (the status byte of ReadyForQuery).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionStatus {
    /// `I`.
    Idle,
    /// `T`.
    InBlock,
    /// `E`.
    Failed,
}

/// A parameter of Bind.
#[derive(Clone, Debug, PartialEq)]
pub struct Parameter {
    /// NULL, or the bytes as they came.
    pub value: Option<bytes::Bytes>,
    /// Binary format; otherwise text.
    pub binary: bool,
}

/// Rows on their way to the client.
pub struct Rows {
    /// What they are made of.
    pub columns: Arc<[OutputColumn]>,
    /// The Arrow schema of the batches: as many fields as `columns`.
    pub schema: SchemaRef,
    /// The batches. Dropping it cancels the work.
    pub stream: RowStream,
    /// The first word of the command tag: `SELECT`, `FETCH`, `SHOW`, `EXPLAIN`.
    pub tag: &'static str,
    /// Rows of a BINARY cursor: the simple protocol sends them in binary format.
    pub binary: bool,
}

/// What a statement gave.
pub enum Outcome {
    /// The query text held no statement.
    Empty,
    /// The command tag, such as `INSERT 0 3`.
    Command(String),
    /// Rows; the tag is sent after the last one.
    Rows(Rows),
    /// The client is to send data; feed it to [`crate::copy::CopyIn`].
    CopyIn(Box<crate::copy::CopyIn>),
    /// Rows to be sent as COPY data in this format, and in this encoding if it is not the client's.
    CopyOut(Rows, syntax::pgvalue::CopyFormat, Option<&'static str>),
}

/// A message beside the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// `NOTICE` or `WARNING`.
    pub severity: &'static str,
    /// Five characters.
    pub code: &'static str,
    /// One line.
    pub message: String,
}
