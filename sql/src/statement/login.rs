//! Creates the context of a user who has logged in.

use std::sync::{Arc, OnceLock};

use model::{Catalog, DataPlane, Result, SqlState};

use super::{Engine, StatementContext, resolve, role, sequences, txn};
use crate::values::Notice;
use sql_context::access::{check_connect, retry_refusal};
use sql_context::locks::SessionLocks;
use sql_context::settings::{Settings, SharedSettings};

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
    /// Returns whether this is a client's login, and not that of background work.
    pub(crate) fn is_client(&self) -> bool {
        !self.address.is_empty()
    }

    /// Returns the requested database. As in libpq, it defaults to the user's name.
    fn requested_database(&self) -> &str {
        if self.database.is_empty() { &self.user } else { &self.database }
    }
}

impl StatementContext {
    /// Creates the context for an authenticated user.
    ///
    /// # Errors
    ///
    /// `InvalidCatalogName` if the database does not exist, or the error for an invalid startup parameter.
    /// `CannotConnectNow` while the mnode group has no leader, so that clients try the next dnode; superusers get a
    /// read-only session instead.
    pub(crate) async fn open(engine: &Arc<Engine>, login: Login) -> Result<Self> {
        let account = engine.plane.catalog().users.get(&login.user).map(|user| (user.created_ms, user.superuser));
        let (role_created_ms, is_superuser) = account.ok_or_else(|| role::dropped_user_error(&login.user))?;

        // Without an mnode leader the catalog may be out of date, so only superusers are admitted.
        let no_leader_error = engine.plane.no_leader_error();
        let database = match &no_leader_error {
            None => database_at_login(&*engine.plane, &login).await?,
            Some(error) if is_superuser => {
                cached_login_database(&*engine.plane, &login).ok_or_else(|| error.clone())?
            }
            Some(error) => return Err(error.clone()),
        };
        retry_refusal(&*engine.plane, || check_connect(&engine.plane.catalog(), &login.user, &database)).await?;

        let planner = engine.planner.for_user(&login.user);
        let read_only_reason = txn::read_only::read_only_reason(&*engine.plane, no_leader_error.is_some());
        let notices =
            no_leader_error.or_else(|| engine.plane.catalog().fenced_error()).into_iter().map(|cause| Notice {
                severity: "WARNING",
                code: "57P03",
                message: format!(
                    "{cause}; this session is read-only, and the databases and users that it shows may be out of date"
                ),
            });

        let settings = SharedSettings::default();
        settings.update(|settings| {
            settings.set_login(&login.user, Arc::clone(&engine.plane));
            engine.settings.server_settings.iter().for_each(|(name, value)| settings.set_internal(name, value));
            apply_at_login(settings, &engine.plane.catalog(), &login, &database)
        })?;
        settings.set_read_only_reason(read_only_reason);

        Ok(Self {
            engine: engine.clone(),
            locks: SessionLocks::new(&engine.plane, login.backend, &settings),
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
                planner.memory().staging_reservation("the writes of a transaction"),
            ),
            pending_rows: None,
            plans: super::plan_cache::PlanCache::new(&engine.plans),
            pending_ddl: None,
            snapshot: None,
            serializable: None,
            sequences: sequences::SessionSequences::new(&engine.sequences),
            temporary: Default::default(),
            objects: Arc::default(),
            notices: notices.collect(),
            notices_at_skip: None,
            now_us: None,
            statement_us: None,
            has_warned_of_rounding: false,
            origin: Default::default(),
            text: Arc::from(""),
            schema_auditor: OnceLock::new(),
            implied_objects: Default::default(),
            planner,
        })
    }
}

/// Resolves the database that a login requests. If that is the user's name and no such database exists, falls back
/// to `postgres`.
async fn database_at_login(plane: &dyn DataPlane, login: &Login) -> Result<String> {
    let requested = login.requested_database();
    match resolve::database(plane, requested).await {
        Ok(database) => Ok(database.name.clone()),
        Err(error) if error.state() == SqlState::InvalidCatalogName && requested == login.user => {
            Ok("postgres".to_owned())
        }
        Err(error) => Err(error),
    }
}

/// Resolves the database of a login from the local copy of the catalog, without contacting the mnode leader.
fn cached_login_database(plane: &dyn DataPlane, login: &Login) -> Option<String> {
    let requested = login.requested_database();
    let known = plane.catalog().database(requested).map(|database| database.name.clone());
    known.or_else(|| (requested == login.user).then(|| "postgres".to_owned()))
}

/// Applies the initial settings of a session. Startup parameters override the user's settings, which override the
/// database's.
fn apply_at_login(settings: &mut Settings, catalog: &Catalog, login: &Login, database: &str) -> Result<()> {
    let database_presets = catalog.database(database).and_then(|database| catalog.presets.databases.get(&database.id));
    let database_values = database_presets.map(|presets| &presets.settings);
    for stored in database_values.into_iter().chain(catalog.presets.users.get(&login.user)) {
        let values = catalog.read_settings(stored);
        // Skip revoked roles and the settings of other server versions, so that they cannot prevent logins.
        let before = settings.clone();
        let is_valid = |(name, value): &(&String, &String)| before.clone().set_at_startup(name, value).is_ok();
        settings.apply_startup_values(values.iter().filter(is_valid))?;
    }
    settings.apply_startup_values(login.parameters.iter().map(|(name, value)| (name, value)))
}
