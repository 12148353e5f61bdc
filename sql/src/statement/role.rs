//! Looks up the session's user in the catalog.

use model::catalog::User;
use model::{Catalog, Result, error};

use super::StatementContext;
use syntax::statement::Statement;

impl StatementContext {
    /// Returns the session's user from `catalog`. A dropped user stays invalid even if a new user has taken the name.
    ///
    /// # Errors
    ///
    /// 28000 if the user was dropped or disabled.
    pub(crate) fn role<'a>(&self, catalog: &'a Catalog) -> Result<&'a User> {
        let user = catalog.users.get(&self.login.user).filter(|user| user.created_ms == self.role_created_ms);
        let user = user.ok_or_else(|| dropped_user_error(&self.login.user))?;
        user.check_enabled()?;
        Ok(user)
    }

    /// Returns the user whose rights the session has: the role of SET ROLE, or else the user who logged in.
    #[must_use]
    pub fn current_user(&self) -> String {
        self.settings.snapshot().role().unwrap_or(&self.login.user).to_owned()
    }

    /// Fails if the session's user was dropped or disabled, or if the session has lost its role or an advisory lock.
    pub(crate) fn check_role(&self, statement: &Statement) -> Result<()> {
        self.locks.check_advisory()?;
        self.role(&self.engine.plane.catalog())?;
        match statement {
            // A session needs these to leave a role that it has lost.
            Statement::Set { .. } | Statement::Reset(_) | Statement::Discard(_) => Ok(()),
            Statement::Begin { .. } | Statement::Rollback { .. } => Ok(()),
            _ => self.settings.snapshot().check_current_role(),
        }
    }
}

/// Returns the error for a user who was dropped after logging in.
pub(crate) fn dropped_user_error(user: &str) -> model::Error {
    error!(InvalidAuthorizationSpecification, "role \"{user}\" does not exist")
        .with_hint("The role was dropped after this session started. Connect as another user.")
}
