//! The settings of a session: what each is now, and what it will be when the transaction ends or is rolled back.
//!
//! Unknown names are refused as PostgreSQL does; names with a dot are custom and take any text.
//! Start reading at [`Settings::set`]; [`known`] lists the settings, [`check`] reads their values.

mod check;
mod derived;
mod dialect;
mod known;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use model::{Result, error, fail};
use parking_lot::Mutex;

pub use known::{SERVER_VERSION, SERVER_VERSION_NUM, SETTINGS, Setting};

use derived::Derived;
use known::find;
use syntax::pgvalue::{DateOrder, DateStyle, TimeZone, ValueSettings, parse_date_style};
use syntax::statement::ParserOptions;

/// The characteristics of a transaction: set for one transaction, begun with the value of `default_…`.
const CHARACTERISTICS: [(&str, &str); 3] = [
    ("transaction_isolation", "default_transaction_isolation"),
    ("transaction_read_only", "default_transaction_read_only"),
    ("transaction_deferrable", "default_transaction_deferrable"),
];

/// The values of one session.
#[derive(Clone)]
pub struct Settings {
    /// What SET made of them, until the session ends.
    session: BTreeMap<String, String>,
    /// What SET LOCAL made of them, and the transaction's own characteristics: until it ends.
    local: BTreeMap<String, String>,
    /// What RESET goes back to, where startup parameters differ from the defaults.
    startup: BTreeMap<String, String>,
    /// The client said at its start in which order day, month and year come; most only say `ISO`.
    orders_dates: bool,
    derived: Derived,
    stage: Stage,
    restraint: Option<Restraint>,
}

/// Why a session only reads, whatever it sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Restraint {
    /// The cluster follows another one.
    Standby,
    /// The metadata have had no leader since it began.
    Leaderless,
}

/// How far a transaction has come: some of its characteristics cannot be changed later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Stage {
    /// A statement that reads or writes has run.
    queried: bool,
    /// Behind a savepoint.
    nested: bool,
}

impl Default for Settings {
    fn default() -> Self {
        static FRESH: LazyLock<Settings> = LazyLock::new(|| {
            let mut fresh = Settings {
                session: BTreeMap::new(),
                local: BTreeMap::new(),
                startup: BTreeMap::new(),
                orders_dates: false,
                derived: Derived::default(),
                stage: Stage::default(),
                restraint: None,
            };
            fresh.settle();
            fresh
        });
        FRESH.clone()
    }
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries([&self.local, &self.session, &self.startup]).finish()
    }
}

impl Settings {
    /// The value of a setting in the unit that it is kept in, if there is one of this name, in any case.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        let key = known::lowercase(name);
        if let (Some(_), "transaction_read_only" | "default_transaction_read_only")
        | (Some(Restraint::Standby), "in_hot_standby") = (self.restraint, &*key)
        {
            return Some("on");
        }
        if key == dialect::CONFORMING {
            return Some(if self.value("backslashes") == "escape" { "off" } else { "on" });
        }
        let layers = [&self.local, &self.session, &self.startup];
        if let Some(value) = layers.into_iter().find_map(|layer| dialect::said(layer, &key)) {
            return Some(value);
        }
        match CHARACTERISTICS.iter().find(|(own, _)| *own == &*key) {
            Some((_, default)) => self.get(default),
            None => find(&key).map(|setting| setting.default),
        }
    }

    /// The value of a setting as SHOW prints it.
    #[must_use]
    pub fn shown(&self, name: &str) -> Option<String> {
        let value = self.get(name)?;
        Some(find(name).map_or_else(|| value.to_owned(), |setting| check::shown(setting, value)))
    }

    /// The value of a setting that is known to exist.
    fn value(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default()
    }

    /// Every setting with its value as SHOW prints it and its description, by name.
    #[must_use]
    pub fn all(&self) -> Vec<(String, String, String)> {
        let known = SETTINGS.iter().map(|setting| {
            (setting.name.to_owned(), check::shown(setting, self.value(setting.name)), setting.description.to_owned())
        });
        let mut all: Vec<_> = known.collect();
        let custom = self.session.keys().chain(self.local.keys()).filter(|name| name.contains('.'));
        all.extend(custom.map(|name| (name.clone(), self.value(name).to_owned(), String::new())));
        all.sort_by_key(|(name, ..)| name.to_ascii_lowercase());
        all.dedup_by(|next, one| next.0 == one.0);
        all
    }

    /// The session's time zone.
    #[must_use]
    pub fn zone(&self) -> TimeZone {
        self.derived.values.time_zone
    }

    /// How statements are read.
    #[must_use]
    pub fn parser_options(&self) -> ParserOptions {
        self.derived.parser_options
    }

    /// Whether integers divide as TDengine does.
    #[must_use]
    pub fn double_division(&self) -> bool {
        self.derived.double_division
    }

    /// Whether a function that both languages have means what it does in TDengine.
    #[must_use]
    pub fn tdengine_functions(&self) -> bool {
        self.derived.tdengine_functions
    }

    /// Whether a query that both languages have gives the rows that it does in TDengine.
    #[must_use]
    pub fn tdengine_results(&self) -> bool {
        self.derived.tdengine_results
    }

    /// Whether plans are used for more than one statement.
    #[must_use]
    pub fn keeps_plans(&self) -> bool {
        self.derived.keeps_plans
    }

    /// Whether the commonest queries are planned without DataFusion's planner.
    #[must_use]
    pub fn plans_directly(&self) -> bool {
        self.derived.pushdown.optimizer && self.value("direct_plans") == "on"
    }

    /// What of a query vgroups may do.
    #[must_use]
    pub fn pushdown(&self) -> Pushdown {
        self.derived.pushdown
    }

    /// Whether the transaction refuses to write.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.value("transaction_read_only") == "on"
    }

    /// Longest run of a statement, if bounded.
    #[must_use]
    pub fn statement_timeout(&self) -> Option<Duration> {
        self.derived.statement_timeout
    }

    /// How old writes may be that a query lacks, if it may lack any.
    #[must_use]
    pub fn max_staleness(&self) -> Option<Duration> {
        self.derived.max_staleness
    }

    /// Longest idling of a client, in a transaction block or outside of one, if bounded.
    #[must_use]
    pub fn idle_timeout(&self, in_block: bool) -> Option<Duration> {
        if in_block { self.derived.idle_in_block_timeout } else { self.derived.idle_timeout }
    }

    /// Whether `client_min_messages` lets messages of this severity pass.
    #[must_use]
    pub fn passes(&self, severity: &str) -> bool {
        let rank = |word: &str| known::MESSAGES.iter().position(|level| level.eq_ignore_ascii_case(word));
        // INFO is between log and notice, and always sent by itself.
        let least = rank(self.value("client_min_messages")).unwrap_or(5);
        rank(severity).is_none_or(|rank| rank >= least)
    }

    /// How values are printed and read.
    #[must_use]
    pub fn values(&self) -> ValueSettings {
        self.derived.values.clone()
    }

    /// The order of day, month and year that somebody said; None if nobody did.
    #[must_use]
    pub fn date_order(&self) -> Option<DateOrder> {
        let set = [&self.local, &self.session].iter().any(|layer| layer.contains_key("datestyle"));
        (set || self.orders_dates).then_some(self.derived.values.date_order)
    }

    /// Sets `name` for the session, or for the transaction only.
    ///
    /// # Errors
    ///
    /// `UndefinedObject` for an unknown name, `InvalidParameterValue` for a bad value, `CantChangeRuntimeParam` for one
    /// that is fixed, `ActiveSqlTransaction` for a characteristic that the transaction has used already.
    pub fn set(&mut self, name: &str, value: &str, local: bool) -> Result<()> {
        let key = name.to_ascii_lowercase();
        let value = match find(&key) {
            Some(setting) => check::checked(setting, value, self.value(&key))?,
            None => {
                check_custom(name)?;
                value.to_owned()
            }
        };
        if key == dialect::CONFORMING {
            return self.set("backslashes", if value == "on" { "plain" } else { "escape" }, local);
        }
        self.check_stage(&key, &value)?;
        if let Some((own, _)) = CHARACTERISTICS.iter().find(|(_, default)| *default == key) {
            // The transaction that runs keeps what it began with.
            let now = self.value(own).to_owned();
            self.local.entry((*own).to_owned()).or_insert(now);
        }
        dialect::forget(&mut self.local, &key);
        if local || CHARACTERISTICS.iter().any(|(own, _)| *own == key) {
            self.local.insert(key, value);
        } else {
            dialect::forget(&mut self.session, &key);
            self.session.insert(key, value);
        }
        self.settle();
        Ok(())
    }

    /// Sets what SET gave: one value, or several of a setting that is a list; None for its default.
    ///
    /// # Errors
    ///
    /// As [`Settings::set`].
    pub fn set_list(&mut self, name: &str, values: Option<&[String]>, local: bool) -> Result<()> {
        match values {
            Some(values) => self.set(name, &check::joined(name, find(name), values)?, local),
            None if local => {
                let mut fresh = self.clone();
                fresh.reset(name)?;
                let value = fresh.value(name).to_owned();
                self.set(name, &value, true)
            }
            None => self.reset(name),
        }
    }

    /// Sets a startup parameter: RESET comes back to it.
    ///
    /// # Errors
    ///
    /// As [`Settings::set`].
    pub fn set_at_startup(&mut self, name: &str, value: &str) -> Result<()> {
        self.set(name, value, false)?;
        let key = dialect::key(name);
        if key == "datestyle" {
            let order = |old| parse_date_style(value, (DateStyle::Iso, old)).map(|(_, order)| order);
            self.orders_dates = order(DateOrder::Dmy)? == order(DateOrder::Mdy)?;
        }
        if let Some(value) = self.session.remove(&key) {
            self.startup.insert(key, value);
        }
        self.end_transaction();
        self.settle();
        Ok(())
    }

    /// Sets the startup parameters of one source, over those of the sources before. Its dialect does not undo what it says by name.
    ///
    /// # Errors
    ///
    /// As [`Settings::set`].
    pub(crate) fn start_with<'a>(
        &mut self,
        mut source: impl Iterator<Item = (&'a String, &'a String)> + Clone,
    ) -> Result<()> {
        if source.clone().any(|(name, _)| name.eq_ignore_ascii_case("dialect")) {
            dialect::forget(&mut self.startup, "dialect");
        }
        source.try_for_each(|(name, value)| self.set_at_startup(name, value))
    }

    /// What SET gave, as one value that sessions can begin with.
    ///
    /// # Errors
    ///
    /// As [`Settings::set`].
    pub(crate) fn preset(name: &str, values: &[String]) -> Result<String> {
        if let Some((_, default)) = CHARACTERISTICS.iter().find(|(own, _)| *own == name) {
            return Err(error!(CantChangeRuntimeParam, "parameter \"{name}\" is of one transaction")
                .with_hint(format!("Set {default}.")));
        }
        let value = check::joined(name, find(name), values)?;
        Self::default().set_at_startup(name, &value).map(|()| value)
    }

    /// Says what a setting is that nobody can change, where it is not the same everywhere. Its name is in small letters.
    pub(super) fn state(&mut self, name: &str, value: &str) {
        self.startup.insert(name.to_owned(), value.to_owned());
    }

    /// Puts `name` back to what it was at the start of the session.
    ///
    /// # Errors
    ///
    /// `UndefinedObject` for an unknown name, `CantChangeRuntimeParam` for one that is fixed.
    pub fn reset(&mut self, name: &str) -> Result<()> {
        let key = dialect::key(name);
        match find(&key) {
            Some(setting) if check::is_fixed(setting) => {
                fail!(CantChangeRuntimeParam, "parameter \"{}\" cannot be changed", setting.name)
            }
            Some(_) => {
                dialect::forget(&mut self.local, &key);
                dialect::forget(&mut self.session, &key);
            }
            None => {
                check_custom(name)?;
                self.local.remove(&key);
                self.session.insert(key, String::new());
            }
        }
        self.settle();
        Ok(())
    }

    /// Puts everything back but the characteristics of the transaction that runs.
    pub fn reset_all(&mut self) {
        self.session.retain(|name, value| {
            value.clear();
            name.contains('.')
        });
        self.local.retain(|name, _| CHARACTERISTICS.iter().any(|(own, _)| own == name));
        self.settle();
    }

    /// What clients are told of.
    #[must_use]
    pub fn reported(&self) -> Vec<(String, String)> {
        let reported = SETTINGS.iter().filter(|setting| setting.reported);
        reported.map(|setting| (setting.name.to_owned(), self.value(setting.name).to_owned())).collect()
    }

    /// A characteristic that a transaction has used cannot be changed any more.
    fn check_stage(&self, key: &str, value: &str) -> Result<()> {
        let Stage { queried, nested } = self.stage;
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

    /// What is derived from the values.
    fn settle(&mut self) {
        self.derived = Derived::of(self);
    }

    /// The transaction is over, or none has begun.
    fn end_transaction(&mut self) {
        self.stage = Stage::default();
        if !std::mem::take(&mut self.local).is_empty() {
            self.settle();
        }
    }
}

/// A custom name is two or more identifiers with dots between them.
fn check_custom(name: &str) -> Result<()> {
    if !name.contains('.') {
        return Err(unknown(name));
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

/// The error for a name that no setting has.
pub(crate) fn unknown(name: &str) -> model::Error {
    error!(UndefinedObject, "unrecognized configuration parameter \"{name}\"")
        .with_hint("SHOW ALL lists the settings; a name with a dot, such as my.setting, may hold anything.")
}

/// The settings of a session, which its own queries read and change too (`current_setting`, `set_config`).
#[derive(Clone, Default)]
pub struct LiveSettings(Arc<Mutex<Arc<Settings>>>);

impl LiveSettings {
    /// As they are now.
    #[must_use]
    pub fn now(&self) -> Arc<Settings> {
        self.0.lock().clone()
    }

    /// Changes them; after an error they are as before.
    ///
    /// # Errors
    ///
    /// What `change` gives.
    pub fn change<T>(&self, change: impl FnOnce(&mut Settings) -> Result<T>) -> Result<T> {
        let mut now = self.0.lock();
        let mut next = Settings::clone(&now);
        let done = change(&mut next)?;
        *now = Arc::new(next);
        Ok(done)
    }

    /// Why the session only reads.
    pub(super) fn restraint(&self) -> Option<Restraint> {
        self.0.lock().restraint
    }

    /// From now on.
    pub(super) fn restrain(&self, restraint: Option<Restraint>) {
        let mut now = self.0.lock();
        if now.restraint != restraint {
            Arc::make_mut(&mut now).restraint = restraint;
        }
    }

    /// A copy that stays as it is.
    pub(crate) fn detached(&self) -> Self {
        Self(Arc::new(Mutex::new(self.now())))
    }

    /// Puts back what [`LiveSettings::now`] gave before.
    pub(super) fn restore(&self, before: Arc<Settings>) {
        *self.0.lock() = before;
    }

    /// The end of a transaction takes SET LOCAL back.
    pub(super) fn end_transaction(&self) {
        let mut now = self.0.lock();
        if !now.local.is_empty() || now.stage != Stage::default() {
            Arc::make_mut(&mut now).end_transaction();
        }
    }

    /// A statement that reads or writes has run in the transaction.
    pub(super) fn queried(&self) {
        let mut now = self.0.lock();
        if !now.stage.queried {
            Arc::make_mut(&mut now).stage.queried = true;
        }
    }

    /// Whether the transaction is behind a savepoint. What was said of writing behind it ends with it.
    pub(super) fn nested(&self, nested: bool, read_only: Option<bool>) {
        let mut now = self.0.lock();
        let now = Arc::make_mut(&mut now);
        now.stage.nested = nested;
        if let Some(read_only) = read_only {
            let value = if read_only { "on" } else { "off" };
            now.local.insert("transaction_read_only".to_owned(), value.to_owned());
        }
    }
}

impl fmt::Debug for LiveSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.now().fmt(f)
    }
}

/// What vgroups may do of a query, as a session says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pushdown {
    /// `push_aggregates`: whether vgroups reduce their rows.
    pub aggregates: bool,
    /// `block_statistics`: whether what is known of whole blocks may stand for their rows.
    pub statistics: bool,
    /// `push_conditions`: whether vgroups decide conditions on numbers.
    pub conditions: bool,
    /// `distributed`: whether vgroups give only the first rows where no others are wanted.
    pub limits: bool,
    /// `last_cache`: whether newest values that vgroups keep in memory may answer.
    pub last_cache: bool,
    /// `push_joins`: whether vgroups leave out tables and times without a partner on the other side of a join.
    pub joins: bool,
    /// `enable_hashjoin`: whether joins may hold one side in memory.
    pub hash_joins: bool,
    /// `optimizer`: whether the planner applies the rules that a query can run without.
    pub optimizer: bool,
}

impl Default for Pushdown {
    fn default() -> Self {
        Self {
            aggregates: true,
            statistics: true,
            conditions: true,
            limits: true,
            last_cache: true,
            joins: true,
            hash_joins: true,
            optimizer: true,
        }
    }
}

#[cfg(test)]
mod tests;
