//! The limits and other attributes of users and databases.
//!
//! They are stored among the session defaults, under names that no setting can have. Backups, standbys and pairs
//! therefore carry them without a format of their own.

use super::presets::{PresetChange, PresetOwner, SettingValues};
use super::{Catalog, CatalogChange};
use crate::id::DatabaseId;
use crate::{Result, error};

const PREFIX: char = '@';

/// An attribute of a user or database. Each is off until it is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Attribute {
    /// The most PostgreSQL connections on each dnode.
    ConnectionLimit,
    /// The longest statement, in milliseconds.
    MaxStatementMs,
    /// The most temporary files on each dnode, in MiB.
    MaxTempMb,
    /// The most child tables in a database, or that a user may write in one super table.
    MaxTables,
    /// The time at which the password expires, in milliseconds since the epoch.
    ValidUntil,
    /// Whether a user may create others.
    CreateRole,
    /// The user with CREATEROLE who has created this one.
    Creator,
    /// Whether a database has ALLOW_CONNECTIONS false.
    RefuseConnections,
    /// Whether a database drops child tables that have no rows and are older than KEEP.
    DropEmptyTables,
    /// Whether a database has one replica only until the cluster has three dnodes.
    AwaitsReplicas,
    /// The time of a database's [conversion](super::conversion).
    ConvertedMs,
    /// The time before which the objects of a database are old.
    OldBeforeMs,
    /// The options of a database that its conversion has replaced, as SQL.
    FormerOptions,
}

impl Attribute {
    /// The limits of a user.
    pub const LIMITS: [Self; 4] = [Self::ConnectionLimit, Self::MaxStatementMs, Self::MaxTempMb, Self::MaxTables];

    /// The options of a database that bound its child tables.
    pub const CARDINALITY: [Self; 2] = [Self::MaxTables, Self::DropEmptyTables];

    /// Returns the stored name.
    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::ConnectionLimit => "@CONNECTION LIMIT",
            Self::MaxStatementMs => "@MAX_STATEMENT_MS",
            Self::MaxTempMb => "@MAX_TEMP_MB",
            Self::MaxTables => "@MAX_TABLES",
            Self::ValidUntil => "@VALID UNTIL",
            Self::CreateRole => "@CREATEROLE",
            Self::Creator => "@CREATOR",
            Self::RefuseConnections => "@REFUSE_CONNECTIONS",
            Self::DropEmptyTables => "@DROP_EMPTY_TABLES",
            Self::AwaitsReplicas => "@AWAITS_REPLICAS",
            Self::ConvertedMs => "@CONVERTED_MS",
            Self::OldBeforeMs => "@OLD_BEFORE_MS",
            Self::FormerOptions => "@FORMER_OPTIONS",
        }
    }

    /// Returns the name in SQL and in messages.
    #[must_use]
    pub fn keyword(self) -> &'static str {
        self.key().trim_start_matches(PREFIX)
    }

    /// Returns whether a stored name belongs to an attribute, and not to a setting.
    #[must_use]
    pub fn is_key(name: &str) -> bool {
        name.starts_with(PREFIX)
    }

    /// Returns the change that gives a database this attribute.
    #[must_use]
    pub fn set_for_database(self, database: &str, value: i64) -> CatalogChange {
        let values = vec![(self.key().to_owned(), Some(value.to_string()))];
        CatalogChange::Preset(PresetChange::Attributes(PresetOwner::Database(database.to_owned()), values))
    }

    pub(super) fn read(self, values: Option<&SettingValues>) -> Option<i64> {
        values?.get(self.key())?.parse().ok()
    }
}

impl Catalog {
    /// Returns a numeric attribute of a user.
    #[must_use]
    pub fn user_attribute(&self, user: &str, attribute: Attribute) -> Option<i64> {
        attribute.read(self.presets.users.get(user))
    }

    /// Returns a numeric attribute of a database.
    #[must_use]
    pub fn database_attribute(&self, database: DatabaseId, attribute: Attribute) -> Option<i64> {
        attribute.read(self.presets.databases.get(&database).map(|presets| &presets.settings))
    }

    /// Returns one of the [`Attribute::LIMITS`] of a user. They do not apply to superusers.
    #[must_use]
    pub fn user_limit(&self, user: &str, limit: Attribute) -> Option<u64> {
        self.user_attribute(user, limit).filter(|_| !self.is_superuser(user))?.try_into().ok()
    }

    /// Returns whether a user exists and is a superuser.
    #[must_use]
    pub fn is_superuser(&self, user: &str) -> bool {
        self.users.get(user).is_some_and(|user| user.superuser)
    }

    /// Returns whether a user may create other users.
    #[must_use]
    pub fn may_create_roles(&self, user: &str) -> bool {
        self.is_superuser(user) || self.user_attribute(user, Attribute::CreateRole).is_some()
    }

    /// Returns whether `manager` may change and drop `user` because it has created that user.
    #[must_use]
    pub fn manages_user(&self, manager: &str, user: &str) -> bool {
        let creator = self.presets.users.get(user).and_then(|values| values.get(Attribute::Creator.key()));
        creator.is_some_and(|creator| creator == manager)
            && self.may_create_roles(manager)
            && !self.may_create_roles(user)
    }

    /// Checks a user's VALID UNTIL. As in PostgreSQL, it concerns only logins with a password.
    ///
    /// # Errors
    ///
    /// 28P01 if the password has expired.
    pub fn check_password_expiry(&self, user: &str, now_ms: i64) -> Result<()> {
        let has_password = self.users.get(user).is_some_and(|user| user.password.is_some());
        if has_password && self.user_attribute(user, Attribute::ValidUntil).is_some_and(|until_ms| until_ms < now_ms) {
            return Err(error!(InvalidPassword, "the password of user \"{user}\" has expired"));
        }
        Ok(())
    }
}
