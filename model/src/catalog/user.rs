//! Checks whether a user may log in, and changes individual fields of a user.

use serde::{Deserialize, Serialize};

use crate::catalog::{ScramVerifier, User};
use crate::{Result, fail};

impl User {
    /// Checks that the user may log in and run statements.
    ///
    /// # Errors
    ///
    /// 28000 after `ENABLE 0` or `NOLOGIN`.
    pub fn check_enabled(&self) -> Result<()> {
        if !self.enabled {
            fail!(InvalidAuthorizationSpecification, "role \"{}\" is not permitted to log in", self.name);
        }
        Ok(())
    }
}

/// The fields that a CREATE USER or ALTER USER statement specifies. `None` leaves a field unchanged.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UserFields {
    /// The new password; `Some(None)` removes it.
    pub password: Option<Option<ScramVerifier>>,
    /// Whether the user has all privileges. `None` leaves this unchanged.
    pub superuser: Option<bool>,
    /// Whether the user may log in. `None` leaves this unchanged.
    pub enabled: Option<bool>,
    /// Whether the user may read the system tables. `None` leaves this unchanged.
    pub sysinfo: Option<bool>,
    /// Whether the user may create databases. `None` leaves this unchanged.
    pub createdb: Option<bool>,
}

impl UserFields {
    /// Returns `user` with the specified fields replaced.
    #[must_use]
    pub fn apply_to(&self, user: User) -> User {
        User {
            password: self.password.clone().unwrap_or(user.password),
            superuser: self.superuser.unwrap_or(user.superuser),
            enabled: self.enabled.unwrap_or(user.enabled),
            sysinfo: self.sysinfo.unwrap_or(user.sysinfo),
            createdb: self.createdb.unwrap_or(user.createdb),
            ..user
        }
    }
}
