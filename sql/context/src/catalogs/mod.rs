//! The system catalogs: `pg_catalog`, `information_schema` with TDengine's `ins_*` tables, and `performance_schema`.
//!
//! Rows are generated from [`model::Catalog`] when a query runs. As in PostgreSQL, they cover only the current
//! database. Child tables are not in `pg_class`, because a client that lists tables should not receive a million of
//! them. They appear in `ins_tables` and `ins_tags`, which read them from the vgroups.
//!
//! Start reading at [`table_provider`]. [`relations`] defines the columns, [`pg`] and its sibling modules generate the
//! rows, and [`names`] and [`objects`] assign the oids.

pub mod chunks;
mod filters;
pub mod hypertables;
pub mod jobs;
pub mod names;
pub mod namespaces;
pub mod objects;
pub mod pg;
mod provider;
pub mod relations;
pub mod rows;
pub mod scan;
mod selection;
pub mod session_objects;
pub mod show;
pub mod sizes;
mod statements;
pub mod static_rows;
pub mod tdengine;
pub mod visibility;

use std::any::Any;
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use datafusion::catalog::TableProvider;
use datafusion::common::config::{ConfigEntry, ConfigExtension, ExtensionOptions};
use model::catalog::Database;
use model::connection::Connections;
use model::schema::namespace::SearchPath;
use model::{Catalog, DataPlane, Suid};

use crate::settings::SharedSettings;
use pg::dump;
use syntax::pgtype::OutputColumn;

/// The output columns of each view of a database, by view id. No columns are listed for a view whose query can no
/// longer be planned.
pub type ViewColumns = HashMap<Suid, Arc<[OutputColumn]>>;

/// The configuration of a server process, as names and values.
pub type Variables = Arc<[(&'static str, String)]>;

/// The catalog snapshot and session state that system tables and functions such as `current_user` read. Built once per
/// statement.
#[derive(Clone)]
pub struct CatalogContext {
    /// The catalog that the statement is planned against.
    pub catalog: Arc<Catalog>,
    /// The interface to the cluster, through which system tables list child tables and fetch status.
    pub plane: Arc<dyn DataPlane>,
    /// The name of the session's database, as `current_database()` returns it.
    pub database: String,
    /// The name of the session's user, as `current_user` returns it.
    pub user: String,
    /// The name of the user who logged in, as `session_user` returns it.
    pub session_user: String,
    /// The current `search_path`. `pg_catalog` is always searched, whether or not it is listed.
    pub search_path: SearchPath,
    /// The session's settings, which `current_setting()` reads and `set_config()` changes.
    pub settings: SharedSettings,
    /// The number that identifies the session, as `pg_backend_pid()` returns it.
    pub backend: i32,
    /// The client's address, empty if unknown.
    pub address: String,
    /// The value of `now()`, in microseconds since the epoch.
    pub now_us: i64,
    /// The value of `statement_timestamp()`, or `None` if it is that of `now()`.
    pub statement_us: Option<i64>,
    /// The server's start time, in milliseconds since the epoch.
    pub started_ms: i64,
    /// Lists the server's client sessions for tables such as `pg_stat_activity`. With `None`, only the current session
    /// is known.
    pub observer: Option<Arc<dyn SessionObserver>>,
    /// The configuration of this server process.
    pub variables: Option<Variables>,
    /// The locks of the session. A plan that outlives the session must not keep them.
    pub locks: std::sync::Weak<crate::locks::SessionLocks>,
    /// The columns of the current database's views. Filled in only if the statement reads them.
    pub views: Arc<ViewColumns>,
    /// The facts that were fetched from the vgroups for this execution.
    pub fetched: FetchedFacts,
    /// The last result of [`Self::database_objects`].
    pub listed: Arc<parking_lot::Mutex<Option<Arc<objects::DatabaseObjects>>>>,
    /// The results that earlier statements of all sessions had.
    pub recently_listed: Arc<objects::RecentObjects>,
    /// The cursors and prepared statements of the session.
    pub objects: Option<Arc<session_objects::SessionObjects>>,
    /// The values of sequences.
    pub sequences: Option<Arc<dyn namespaces::SequenceValues>>,
}

/// Facts that only the vgroups know. Each is fetched only for a query that reads it.
#[derive(Clone, Default)]
pub struct FetchedFacts {
    /// The sizes and row estimates of tables.
    pub tables: sizes::TableSizes,
    /// The bytes of each database.
    pub databases: HashMap<model::DatabaseId, i64>,
    /// Whether the query reads `num_chunks`, for which rows may have to be read.
    pub(crate) counts_chunks: bool,
    /// The result of [`dump::fetch_conditions`].
    pub dump_conditions: HashMap<Suid, model::Result<String>>,
}

/// Gives system tables access to the list of client sessions, which the server maintains outside this crate. An
/// implementation may return empty results.
pub trait SessionObserver: Connections {}

impl fmt::Debug for CatalogContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CatalogContext({} as {})", self.database, self.user)
    }
}

impl CatalogContext {
    /// Creates a context with PostgreSQL's defaults.
    #[must_use]
    pub fn new(
        catalog: Arc<Catalog>,
        plane: Arc<dyn DataPlane>,
        database: impl Into<String>,
        user: impl Into<String>,
    ) -> Self {
        let database = database.into();
        let user = user.into();
        Self {
            catalog,
            plane,
            database,
            session_user: user.clone(),
            user,
            search_path: SearchPath::default(),
            settings: SharedSettings::default(),
            backend: 0,
            address: String::new(),
            now_us: 0,
            statement_us: None,
            started_ms: 0,
            observer: None,
            variables: None,
            locks: std::sync::Weak::new(),
            views: Arc::default(),
            fetched: FetchedFacts::default(),
            listed: Arc::default(),
            recently_listed: Arc::default(),
            objects: None,
            sequences: None,
        }
    }

    /// Adds LISTEN, UNLISTEN or NOTIFY to the session's transaction, and returns the command tag.
    pub fn queue_channel_command(&self, command: syntax::statement::ChannelCommand) -> model::Result<&'static str> {
        let objects = self.objects.as_ref().ok_or_else(|| model::Error::internal("notifications need a session"))?;
        objects.notifier.queue(command, self.current_database().map(|database| database.id), self.backend)
    }

    /// Returns the rights of the current user.
    pub fn principal(&self) -> model::access::Principal<'_> {
        self.catalog.principal(&self.user)
    }

    /// Returns the current database, if it exists.
    #[must_use]
    pub fn current_database(&self) -> Option<&Arc<Database>> {
        self.catalog.database(&self.database)
    }

    /// Returns the classes and constraints of the current database. They are listed once for each of its versions.
    pub fn database_objects(&self) -> Arc<objects::DatabaseObjects> {
        let database = self.current_database();
        let is_dump = dump::is_dumping(self);
        let mut listed = self.listed.lock();
        listed.take_if(|objects| !objects.describes(database, is_dump));
        Arc::clone(listed.get_or_insert_with(|| self.recently_listed.get_or_list(database, is_dump)))
    }

    /// Returns the session's value of a setting, or else its default, without a unit suffix: a timeout of `1s` is
    /// `1000`.
    #[must_use]
    pub fn setting(&self, name: &str) -> Option<String> {
        let value = self.settings.snapshot().get(name).map(str::to_owned);
        value.or_else(|| static_rows::default_setting(name).map(str::to_owned))
    }

    /// Returns the value of a setting as SHOW prints it.
    #[must_use]
    pub fn display_setting(&self, name: &str) -> Option<String> {
        let value = self.settings.snapshot().display_value(name);
        value.or_else(|| static_rows::default_setting(name).map(str::to_owned))
    }

    /// Wraps the context as an extension of DataFusion's `ConfigOptions`, where the functions of
    /// [`sql_functions::pg`] look for it.
    #[must_use]
    pub fn extension(self: &Arc<Self>) -> SessionExtension {
        SessionExtension(Some(Arc::clone(self)))
    }
}

/// Returns the table provider of a system relation, or `None` if there is no relation of that name.
#[must_use]
pub fn table_provider(schema: &str, name: &str, context: &Arc<CatalogContext>) -> Option<Arc<dyn TableProvider>> {
    let relation = relations::find(schema, name)?;
    Some(Arc::new(provider::SystemTable::new(relation, Arc::clone(context))))
}

/// Returns whether `schema` is one of the system schemas.
#[must_use]
pub fn is_system_schema(schema: &str) -> bool {
    matches!(schema, "pg_catalog" | "information_schema" | "performance_schema")
}

/// Carries the [`CatalogContext`] of a statement through DataFusion's configuration.
#[derive(Clone, Debug, Default)]
pub struct SessionExtension(pub Option<Arc<CatalogContext>>);

impl ConfigExtension for SessionExtension {
    const PREFIX: &'static str = "marigraph";
}

impl ExtensionOptions for SessionExtension {
    fn as_any(&self) -> &dyn Any {
        self
    }

    fn as_any_mut(&mut self) -> &mut dyn Any {
        self
    }

    fn cloned(&self) -> Box<dyn ExtensionOptions> {
        Box::new(self.clone())
    }

    fn set(&mut self, key: &str, _value: &str) -> datafusion::common::Result<()> {
        datafusion::common::config_err!("{key} cannot be set through DataFusion's options")
    }

    fn entries(&self) -> Vec<ConfigEntry> {
        Vec::new()
    }
}

/// Returns the newest catalog and its version of `database`, because a vgroup may have been split since the statement
/// was planned. If the database has been dropped, returns the given versions.
pub fn latest_catalog(
    plane: &dyn DataPlane,
    catalog: &Arc<Catalog>,
    database: &Arc<Database>,
) -> (Arc<Catalog>, Arc<Database>) {
    let now = plane.catalog();
    match now.database_by_id(database.id).map(Arc::clone) {
        Some(database) => (now, database),
        None => (Arc::clone(catalog), Arc::clone(database)),
    }
}
