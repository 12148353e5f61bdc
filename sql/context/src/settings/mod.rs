//! Session settings: their current values, and the values that apply once the transaction ends or rolls back.
//!
//! Unknown names are rejected, as in PostgreSQL. Names with a dot are custom settings and accept any text. Start
//! reading at [`Settings::set`]. [`definitions`] lists the settings, and [`check`] validates their values.

mod check;
mod definitions;
mod derived;
mod dialect;
mod pushdown;
mod role;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use model::{Result, error, fail, removed_settings};
use parking_lot::Mutex;

pub use definitions::{SERVER_VERSION, SERVER_VERSION_NUM, SETTINGS, Setting};

use definitions::find;
use derived::DerivedSettings;
pub use pushdown::Pushdown;
use syntax::pgvalue::{DateOrder, DateStyle, TimeZone, ValueSettings, parse_date_style};
use syntax::statement::ParserOptions;

/// The settings that last for one transaction only: isolation level, read-only mode and deferrable mode. Each is paired
/// with the `default_…` setting that gives its initial value.
const CHARACTERISTICS: [(&str, &str); 3] = [
    ("transaction_isolation", "default_transaction_isolation"),
    ("transaction_read_only", "default_transaction_read_only"),
    ("transaction_deferrable", "default_transaction_deferrable"),
];

/// The setting values of one session.
#[derive(Clone, Default)]
pub struct Settings {
    /// Values assigned by SET. They last until the session ends.
    session: BTreeMap<String, String>,
    /// Values assigned by SET LOCAL, and the transaction characteristics. They last until the transaction ends.
    local: BTreeMap<String, String>,
    /// Startup parameters that override the defaults. RESET returns to these.
    startup: BTreeMap<String, String>,
    /// Whether the startup value of `DateStyle` includes an order of day, month and year, as in `ISO, DMY`. Most
    /// clients send only `ISO`.
    has_date_order: bool,
    derived: OnceLock<Arc<DerivedSettings>>,
    progress: TransactionProgress,
    read_only_reason: Option<ReadOnlyReason>,
    /// The cluster whose catalog has the roles. `None` outside a session.
    plane: Option<Arc<dyn model::DataPlane>>,
}

/// The reason why a session is read-only regardless of its settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOnlyReason {
    /// The cluster is a standby of another cluster.
    Standby,
    /// The mnode group, which replicates the catalog, has had no leader since the session started.
    Leaderless,
    /// Another cluster has replaced this one. It poses as a standby, so that clients look for a primary elsewhere.
    Fenced,
}

/// The facts about a transaction that determine whether its isolation level, read-only mode and deferrable mode can
/// still be changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct TransactionProgress {
    /// Whether the transaction has already run a statement that reads or writes data.
    accessed_data: bool,
    /// The transaction has an open savepoint.
    has_savepoint: bool,
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries([&self.local, &self.session, &self.startup]).finish()
    }
}

impl Settings {
    /// Returns whether each built-in setting has the same value in `other`, which belongs to the same session.
    #[must_use]
    pub fn has_same_values(&self, other: &Self) -> bool {
        let is_built_in = |(name, _): &(&String, &String)| !is_custom(name);
        let layers = [(&self.session, &other.session), (&self.local, &other.local), (&self.startup, &other.startup)];
        self.read_only_reason == other.read_only_reason
            && layers.iter().all(|(own, others)| own.iter().filter(is_built_in).eq(others.iter().filter(is_built_in)))
    }

    /// Returns whether the client has cleared the search path, as pg_dump and pg_dumpall do.
    pub(crate) fn has_empty_search_path(&self) -> bool {
        self.get("search_path").is_some_and(|path| path.trim_matches('"').is_empty())
    }

    /// Returns whether these are the settings with which every dump starts.
    #[must_use]
    pub fn is_loading_dump(&self) -> bool {
        self.get("check_function_bodies") == Some("off") && self.has_empty_search_path()
    }

    /// Returns the stored value of a setting, without a unit suffix (a timeout of `1s` is `1000`), or `None` if there
    /// is no such setting. The name is case-insensitive.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        let key = definitions::lowercase(name);
        if let (Some(_), "transaction_read_only" | "default_transaction_read_only")
        | (Some(ReadOnlyReason::Standby | ReadOnlyReason::Fenced), "in_hot_standby") = (self.read_only_reason, &*key)
        {
            return Some("on");
        }
        if key == dialect::CONFORMING_STRINGS {
            return Some(if self.value("backslashes") == "escape" { "off" } else { "on" });
        }
        if let ("is_superuser", Some(plane)) = (&*key, &self.plane) {
            return Some(if plane.catalog().principal(self.current_user()).is_superuser() { "on" } else { "off" });
        }
        self.find_stored(&key)
    }

    /// Returns the value that has been set for a lowercase name, or else its default.
    fn find_stored(&self, key: &str) -> Option<&str> {
        let layers = [&self.local, &self.session, &self.startup];
        if let Some(value) = layers.into_iter().find_map(|layer| dialect::effective_value(layer, key)) {
            return Some(value);
        }
        match CHARACTERISTICS.iter().find(|(characteristic, _)| *characteristic == key) {
            Some((_, default)) => self.find_stored(default),
            None => find(key).map(|setting| setting.default).or_else(|| removed_settings::find_value(key)),
        }
    }

    /// Returns the value of a setting as SHOW prints it.
    #[must_use]
    pub fn display_value(&self, name: &str) -> Option<String> {
        let value = self.get(name)?;
        Some(find(name).map_or_else(|| value.to_owned(), |setting| check::format_value(setting, value)))
    }

    /// Returns the value of a setting that is known to exist.
    fn value(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default()
    }

    /// Returns the name, value (as SHOW prints it) and description of every setting, sorted by name.
    #[must_use]
    pub fn all(&self) -> Vec<(String, String, String)> {
        let known = SETTINGS.iter().map(|setting| {
            (
                setting.name.to_owned(),
                check::format_value(setting, self.value(setting.name)),
                setting.description.to_owned(),
            )
        });
        let mut settings: Vec<_> = known.collect();
        let custom = self.session.keys().chain(self.local.keys()).filter(|name| is_custom(name));
        settings.extend(custom.map(|name| (name.clone(), self.value(name).to_owned(), String::new())));
        settings.sort_by_key(|(name, ..)| name.to_ascii_lowercase());
        settings.dedup_by(|next, previous| next.0 == previous.0);
        settings
    }

    /// Returns the parsed `search_path`, without the temporary schema.
    #[must_use]
    pub fn search_path(&self) -> &model::schema::namespace::SearchPath {
        &self.derived().search_path
    }

    /// Returns the session's time zone.
    #[must_use]
    pub fn zone(&self) -> TimeZone {
        self.derived().values.time_zone
    }

    /// Returns the options for parsing the session's statements.
    #[must_use]
    pub fn parser_options(&self) -> ParserOptions {
        self.derived().parser_options
    }

    /// Returns whether integer division yields a double, as in TDengine.
    #[must_use]
    pub fn double_division(&self) -> bool {
        self.derived().double_division
    }

    /// Returns whether functions that exist in both PostgreSQL and TDengine have TDengine's meaning.
    #[must_use]
    pub fn tdengine_functions(&self) -> bool {
        self.derived().tdengine_functions
    }

    /// Returns whether queries that are valid in both PostgreSQL and TDengine return TDengine's results.
    #[must_use]
    pub fn tdengine_results(&self) -> bool {
        self.derived().tdengine_results
    }

    /// Returns whether plans are cached and reused across statements.
    #[must_use]
    pub fn caches_plans(&self) -> bool {
        self.derived().caches_plans
    }

    /// Returns the estimated number of scanned rows from which a query runs in stages.
    #[must_use]
    pub fn distributed_rows_min(&self) -> usize {
        self.derived().distributed_rows_min
    }

    /// Returns whether the session has one of TDengine's dialects.
    #[must_use]
    pub fn is_tdengine_dialect(&self) -> bool {
        self.derived().is_tdengine_dialect
    }

    /// Returns the settings that control which parts of a query are pushed down to vgroups.
    #[must_use]
    pub fn pushdown(&self) -> Pushdown {
        self.derived().pushdown
    }

    /// Returns whether the transaction is read-only.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.derived().is_read_only || self.read_only_reason.is_some()
    }

    /// Returns the isolation level of the transaction.
    #[must_use]
    pub fn isolation(&self) -> &str {
        &self.derived().isolation
    }

    /// Returns the longest wait for a lock, or `None` if there is no limit.
    pub(crate) fn lock_timeout(&self) -> Option<Duration> {
        self.derived().lock_timeout
    }

    /// Returns the statement timeout, or `None` if it is disabled.
    #[must_use]
    pub fn statement_timeout(&self) -> Option<Duration> {
        // The limit of the user who has logged in overrides a longer setting.
        let limit = |plane: &Arc<dyn model::DataPlane>| {
            plane.catalog().user_limit(&self.derived().login, model::catalog::attributes::Attribute::MaxStatementMs)
        };
        self.plane
            .as_ref()
            .and_then(limit)
            .map(Duration::from_millis)
            .into_iter()
            .chain(self.derived().statement_timeout)
            .min()
    }

    /// Returns the longest duration of a transaction, or `None` if there is no limit.
    #[must_use]
    pub fn transaction_timeout(&self) -> Option<Duration> {
        self.derived().transaction_timeout
    }

    /// Returns how stale the data that a query reads may be, or `None` if it must see all acknowledged writes.
    #[must_use]
    pub fn max_staleness(&self) -> Option<Duration> {
        self.derived().max_staleness
    }

    /// Returns the timeout for an idle client, inside or outside a transaction block, or `None` if it is disabled.
    #[must_use]
    pub fn idle_timeout(&self, in_block: bool) -> Option<Duration> {
        if in_block { self.derived().idle_in_block_timeout } else { self.derived().idle_timeout }
    }

    /// Returns whether `client_min_messages` allows messages of this severity to be sent.
    #[must_use]
    pub fn allows_severity(&self, severity: &str) -> bool {
        let rank = |word: &str| definitions::MESSAGE_LEVELS.iter().position(|level| level.eq_ignore_ascii_case(word));
        // INFO is not one of the levels, so it is always sent.
        let least = rank(self.value("client_min_messages")).unwrap_or(5);
        rank(severity).is_none_or(|rank| rank >= least)
    }

    /// Returns the settings for formatting and parsing values.
    #[must_use]
    pub fn values(&self) -> ValueSettings {
        self.derived().values.clone()
    }

    /// Returns the order of day, month and year for reading dates, if the session has set `DateStyle` or started with
    /// an explicit order. Returns `None` otherwise.
    #[must_use]
    pub fn date_order(&self) -> Option<DateOrder> {
        let set = [&self.local, &self.session].iter().any(|layer| layer.contains_key("datestyle"));
        (set || self.has_date_order).then_some(self.derived().values.date_order)
    }

    /// Sets `name` for the session, or only for the transaction if `local` is true.
    ///
    /// # Errors
    ///
    /// `UndefinedObject` for an unknown name, `InvalidParameterValue` for an invalid value, `CantChangeRuntimeParam`
    /// for a read-only setting. `ActiveSqlTransaction` if it is too late to change a mode of the transaction, such as
    /// its isolation level.
    pub fn set(&mut self, name: &str, value: &str, local: bool) -> Result<()> {
        let key = name.to_ascii_lowercase();
        let value = match find(&key) {
            Some(setting) => check::validate_value(setting, value, self.value(&key))?,
            None if removed_settings::accept(&key, value)? => return Ok(()),
            None => {
                check_custom_name(name)?;
                value.to_owned()
            }
        };
        if key == dialect::CONFORMING_STRINGS {
            return self.set("backslashes", if value == "on" { "plain" } else { "escape" }, local);
        }
        if key == "role" {
            self.check_membership(&value)?;
        }
        self.check_characteristic(&key, &value)?;
        if let Some((characteristic, _)) = CHARACTERISTICS.iter().find(|(_, default)| *default == key) {
            // The current transaction keeps the value that it started with.
            let now = self.value(characteristic).to_owned();
            self.local.entry((*characteristic).to_owned()).or_insert(now);
        }
        if !is_custom(&key) {
            self.forget_derived();
        }
        dialect::remove_setting(&mut self.local, &key);
        if local || CHARACTERISTICS.iter().any(|(characteristic, _)| *characteristic == key) {
            self.local.insert(key, value);
        } else {
            dialect::remove_setting(&mut self.session, &key);
            self.session.insert(key, value);
        }
        Ok(())
    }

    /// Applies the values of a SET statement: one value, several for a list setting, or `None` for the default.
    ///
    /// # Errors
    ///
    /// As [`Settings::set`].
    pub fn set_list(&mut self, name: &str, values: Option<&[String]>, local: bool) -> Result<()> {
        match values {
            Some(values) => self.set(name, &check::join_values(name, find(name), values)?, local),
            None if local => {
                let mut fresh = self.clone();
                fresh.reset(name)?;
                let value = fresh.value(name).to_owned();
                self.set(name, &value, true)
            }
            None => self.reset(name),
        }
    }

    /// Sets a startup parameter, which becomes the value that RESET returns to.
    ///
    /// # Errors
    ///
    /// As [`Settings::set`].
    pub fn set_at_startup(&mut self, name: &str, value: &str) -> Result<()> {
        self.set(name, value, false)?;
        let key = dialect::storage_key(name);
        if key == "datestyle" {
            let order = |old| parse_date_style(value, (DateStyle::Iso, old)).map(|(_, order)| order);
            self.has_date_order = order(DateOrder::Dmy)? == order(DateOrder::Mdy)?;
        }
        if let Some(value) = self.session.remove(&key) {
            self.startup.insert(key, value);
        }
        self.end_transaction();
        self.forget_derived();
        Ok(())
    }

    /// Applies one set of initial settings (database defaults, user defaults or startup parameters), overriding the
    /// sets applied earlier. `dialect` is shorthand for several settings; if the same set also names one of them, that
    /// value wins.
    ///
    /// # Errors
    ///
    /// As [`Settings::set`].
    pub fn apply_startup_values<'a>(
        &mut self,
        mut source: impl Iterator<Item = (&'a String, &'a String)> + Clone,
    ) -> Result<()> {
        if source.clone().any(|(name, _)| name.eq_ignore_ascii_case("dialect")) {
            dialect::remove_setting(&mut self.startup, "dialect");
        }
        source.try_for_each(|(name, value)| self.set_at_startup(name, value))
    }

    /// Validates the values of a SET clause and joins them into one value that can be stored as a session default.
    ///
    /// # Errors
    ///
    /// As [`Settings::set`].
    pub fn validate_default(name: &str, values: &[String]) -> Result<String> {
        if let Some((_, default)) = CHARACTERISTICS.iter().find(|(characteristic, _)| *characteristic == name) {
            return Err(error!(CantChangeRuntimeParam, "parameter \"{name}\" applies only to a single transaction")
                .with_hint(format!("Set {default} instead.")));
        }
        let value = check::join_values(name, find(name), values)?;
        Self::default().set_at_startup(name, &value).map(|()| value)
    }

    /// Lets the server supply the value of a setting that clients cannot change and that has no fixed default. The
    /// value is not validated. `name` must be in lowercase.
    pub fn set_internal(&mut self, name: &str, value: &str) {
        self.startup.insert(name.to_owned(), value.to_owned());
        if name == "session_authorization" {
            self.forget_derived();
        }
    }

    /// Resets `name` to its value at the start of the session.
    ///
    /// # Errors
    ///
    /// `UndefinedObject` for an unknown name, `CantChangeRuntimeParam` for a read-only setting.
    pub fn reset(&mut self, name: &str) -> Result<()> {
        let key = dialect::storage_key(name);
        match find(&key) {
            Some(setting) if check::is_read_only(setting) => {
                fail!(CantChangeRuntimeParam, "parameter \"{}\" cannot be changed", setting.name)
            }
            Some(_) => {
                dialect::remove_setting(&mut self.local, &key);
                dialect::remove_setting(&mut self.session, &key);
            }
            None if removed_settings::find_value(&key).is_some() => {}
            None => {
                check_custom_name(name)?;
                self.local.remove(&key);
                self.session.insert(key, String::new());
            }
        }
        self.forget_derived();
        Ok(())
    }

    /// Implements RESET ALL. The current transaction keeps its isolation level, read-only mode and deferrable mode.
    /// As in PostgreSQL, the role stays too.
    pub fn reset_all(&mut self) {
        let role = self.session.remove_entry("role");
        self.session.retain(|name, value| {
            value.clear();
            is_custom(name)
        });
        self.session.extend(role);
        self.local.retain(|name, _| {
            name == "role" || CHARACTERISTICS.iter().any(|(characteristic, _)| characteristic == name)
        });
        self.forget_derived();
    }

    /// Returns the names and values of the settings that are reported to clients.
    #[must_use]
    pub fn reported(&self) -> Vec<(String, String)> {
        let reported = SETTINGS.iter().filter(|setting| setting.reported);
        reported.map(|setting| (setting.name.to_owned(), self.value(setting.name).to_owned())).collect()
    }

    /// Rejects a change to the transaction's isolation level, read-only mode or deferrable mode if it is too late for
    /// it, for example after the first query.
    fn check_characteristic(&self, key: &str, value: &str) -> Result<()> {
        let TransactionProgress { accessed_data: queried, has_savepoint: nested } = self.progress;
        if self.value(key) == value {
            return Ok(());
        }
        match key {
            "transaction_isolation" if queried => {
                fail!(ActiveSqlTransaction, "SET TRANSACTION ISOLATION LEVEL must be called before any query")
            }
            "transaction_isolation" if nested => {
                fail!(ActiveSqlTransaction, "SET TRANSACTION ISOLATION LEVEL must not be called in a subtransaction")
            }
            "transaction_deferrable" if queried => {
                fail!(ActiveSqlTransaction, "SET TRANSACTION [NOT] DEFERRABLE must be called before any query")
            }
            "transaction_deferrable" if nested => {
                fail!(ActiveSqlTransaction, "SET TRANSACTION [NOT] DEFERRABLE cannot be called within a subtransaction")
            }
            "transaction_read_only" if value == "off" && nested => {
                fail!(ActiveSqlTransaction, "cannot set transaction read-write mode inside a read-only transaction")
            }
            "transaction_read_only" if value == "off" && queried => {
                fail!(ActiveSqlTransaction, "transaction read-write mode must be set before any query")
            }
            _ => Ok(()),
        }
    }

    /// Returns the parsed values. They are computed at their first use, so that many changes cost no more than one.
    fn derived(&self) -> &DerivedSettings {
        self.derived.get_or_init(|| Arc::new(DerivedSettings::from_settings(self)))
    }

    fn forget_derived(&mut self) {
        self.derived.take();
    }

    /// Discards the values that last for one transaction, such as those of SET LOCAL. It is safe to call outside a
    /// transaction.
    fn end_transaction(&mut self) {
        self.progress = TransactionProgress::default();
        if !std::mem::take(&mut self.local).keys().all(|name| is_custom(name)) {
            self.forget_derived();
        }
    }
}

/// Returns whether a name is one that users define. The server derives nothing from such a setting.
fn is_custom(name: &str) -> bool {
    name.contains('.')
}

/// Checks that a custom name consists of two or more identifiers separated by dots.
fn check_custom_name(name: &str) -> Result<()> {
    if !is_custom(name) {
        return Err(unknown_setting(name));
    }
    let first = |c: char| c.is_ascii_alphabetic() || c == '_' || !c.is_ascii();
    let simple =
        |part: &str| part.starts_with(first) && part.chars().all(|c| first(c) || c.is_ascii_digit() || c == '$');
    if name.split('.').all(simple) {
        return Ok(());
    }
    Err(error!(InvalidName, "invalid configuration parameter name \"{name}\"")
        .with_detail("Custom parameter names must be two or more simple identifiers separated by dots."))
}

/// Returns the error for an unknown setting name.
pub fn unknown_setting(name: &str) -> model::Error {
    error!(UndefinedObject, "unrecognized configuration parameter \"{name}\"")
        .with_hint("SHOW ALL lists the settings. To define your own, use a name with a dot, such as my.setting.")
}

/// A shared handle to a session's settings, so that its queries can also read and change them (`current_setting`,
/// `set_config`).
#[derive(Clone)]
pub struct SharedSettings(Arc<Mutex<Arc<Settings>>>);

impl Default for SharedSettings {
    fn default() -> Self {
        static DEFAULTS: LazyLock<Arc<Settings>> = LazyLock::new(Arc::default);
        Self(Arc::new(Mutex::new(Arc::clone(&DEFAULTS))))
    }
}

impl SharedSettings {
    /// Returns a snapshot of the current settings.
    #[must_use]
    pub fn snapshot(&self) -> Arc<Settings> {
        self.0.lock().clone()
    }

    /// Changes the settings atomically. If `change` fails, they stay as they were.
    ///
    /// # Errors
    ///
    /// The error that `change` returns.
    pub fn update<T>(&self, change: impl FnOnce(&mut Settings) -> Result<T>) -> Result<T> {
        let mut now = self.0.lock();
        let mut next = Settings::clone(&now);
        let result = change(&mut next)?;
        *now = Arc::new(next);
        Ok(result)
    }

    /// Returns the reason why the session is forced to be read-only, if it is.
    pub fn read_only_reason(&self) -> Option<ReadOnlyReason> {
        self.0.lock().read_only_reason
    }

    /// Sets or clears the reason why the session is forced to be read-only.
    pub fn set_read_only_reason(&self, restraint: Option<ReadOnlyReason>) {
        let mut now = self.0.lock();
        if now.read_only_reason != restraint {
            Arc::make_mut(&mut now).read_only_reason = restraint;
        }
    }

    /// Returns an independent copy that does not follow later changes.
    pub fn detached_copy(&self) -> Self {
        Self(Arc::new(Mutex::new(self.snapshot())))
    }

    /// Restores a snapshot that [`SharedSettings::snapshot`] returned earlier.
    pub fn restore(&self, before: Arc<Settings>) {
        *self.0.lock() = before;
    }

    /// Reverts SET LOCAL at the end of a transaction.
    pub fn end_transaction(&self) {
        let mut now = self.0.lock();
        if !now.local.is_empty() || now.progress != TransactionProgress::default() {
            Arc::make_mut(&mut now).end_transaction();
        }
    }

    /// Records that a statement that reads or writes has run in the transaction.
    pub fn mark_data_accessed(&self) {
        let mut now = self.0.lock();
        if !now.progress.accessed_data {
            Arc::make_mut(&mut now).progress.accessed_data = true;
        }
    }

    /// Records whether the transaction has an open savepoint (`nested`). Also sets `transaction_read_only` to
    /// `read_only`, if given. When a savepoint ends, that setting must return to its earlier value.
    pub fn set_savepoint_state(&self, nested: bool, read_only: Option<bool>) {
        let mut now = self.0.lock();
        let now = Arc::make_mut(&mut now);
        now.progress.has_savepoint = nested;
        if let Some(read_only) = read_only {
            let value = if read_only { "on" } else { "off" };
            now.local.insert("transaction_read_only".to_owned(), value.to_owned());
            now.forget_derived();
        }
    }
}

impl fmt::Debug for SharedSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.snapshot().fmt(f)
    }
}

#[cfg(test)]
mod tests;
