//! The setting `role`, which selects the user whose rights a session has.

use std::sync::Arc;

use model::{DataPlane, Result, error, fail};

use super::Settings;

/// The value of `role` that stands for the user who logged in.
pub(super) const NO_ROLE: &str = "none";

impl Settings {
    /// Sets the user who logged in, and the cluster whose catalog has that user's roles.
    pub fn set_login(&mut self, user: &str, plane: Arc<dyn DataPlane>) {
        self.plane = Some(plane);
        self.set_internal("session_authorization", user);
    }

    /// Returns the role that SET ROLE has selected.
    pub fn role(&self) -> Option<&str> {
        let value = [&self.local, &self.session, &self.startup].into_iter().find_map(|layer| layer.get("role"));
        value.map(String::as_str).filter(|role| *role != NO_ROLE)
    }

    pub(super) fn current_user(&self) -> &str {
        self.role().unwrap_or_else(|| self.value("session_authorization"))
    }

    /// Checks that the selected role still exists, and that the user is still a member of it.
    pub fn check_current_role(&self) -> Result<()> {
        self.check_membership(self.role().unwrap_or(NO_ROLE)).map_err(|_| {
            error!(InsufficientPrivilege, "the session can no longer use role \"{}\"", self.current_user())
                .with_hint("Run SET ROLE NONE.")
        })
    }

    /// Checks that the user who logged in may switch to `role`.
    pub(super) fn check_membership(&self, role: &str) -> Result<()> {
        let Some(plane) = self.plane.as_ref().filter(|_| role != NO_ROLE) else { return Ok(()) };
        let catalog = plane.catalog();
        if !catalog.has_role(role) {
            fail!(InvalidParameterValue, "role \"{role}\" does not exist");
        }
        if !catalog.principal(self.value("session_authorization")).is_member_of(role) {
            fail!(InsufficientPrivilege, "permission denied to set role \"{role}\"");
        }
        Ok(())
    }
}
