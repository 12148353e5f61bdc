//! CONNECT, TEMPORARY and USAGE on schemas, which are checked under `privileges = 'strict'`.
//!
//! As in PostgreSQL, everyone starts with some of them. Their revocation, and the mode itself, are stored as extra bits
//! in the grants of [`EVERYONE`], so that they travel wherever grants do.

use super::{Access, EVERYONE, Object, Privileges};
use crate::id::DatabaseId;

/// The values of the setting `privileges`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub enum PrivilegeMode {
    /// Users have default access until their first grant.
    #[default]
    Open,
    /// Users have only what they own or were granted.
    Enforced,
    /// They also need CONNECT, TEMPORARY, and USAGE on schemas.
    Strict,
}

impl PrivilegeMode {
    /// Returns the mode with this name, in any case.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        [Self::Open, Self::Enforced, Self::Strict].into_iter().find(|mode| mode.keyword().eq_ignore_ascii_case(name))
    }

    /// Returns the value of the setting.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Enforced => "enforced",
            Self::Strict => "strict",
        }
    }

    /// Returns the name in upper case.
    #[must_use]
    pub const fn keyword(self) -> &'static str {
        match self {
            Self::Open => "OPEN",
            Self::Enforced => "ENFORCED",
            Self::Strict => "STRICT",
        }
    }

    /// Returns the changes that select this mode.
    #[must_use]
    pub fn changes(self) -> Vec<super::AccessChange> {
        let grants = self == Self::Strict;
        let privileges = Privileges::STRICT;
        let grantee = EVERYONE.to_owned();
        let mark = super::AccessChange::Privileges { grants, privileges, object: None, condition: None, grantee };
        vec![super::AccessChange::Enforce(self > Self::Open), mark]
    }
}

impl Object {
    /// Returns the privileges that everyone has on this object until they are revoked.
    #[must_use]
    pub const fn initial_privileges(&self) -> Privileges {
        match self {
            Self::Database => Privileges::CONNECT.with(Privileges::TEMPORARY),
            Self::Schema(None) => Privileges::USAGE,
            _ => Privileges::NONE,
        }
    }
}

impl Access {
    /// Returns the cluster's value of `privileges`.
    #[must_use]
    pub fn mode(&self) -> PrivilegeMode {
        match self.roles.get(EVERYONE) {
            _ if !self.enforced => PrivilegeMode::Open,
            Some(everyone) if everyone.everywhere.overlaps(Privileges::STRICT) => PrivilegeMode::Strict,
            _ => PrivilegeMode::Enforced,
        }
    }

    /// Returns the [`Object::initial_privileges`] that have not been revoked.
    #[must_use]
    pub fn remaining_initial_privileges(&self, database: DatabaseId, object: &Object) -> Privileges {
        let grant = self.acl(database, object).and_then(|acl| acl.grants.get(EVERYONE));
        object.initial_privileges().without(grant.map_or(Privileges::NONE, |grant| grant.privileges.revoked()))
    }
}
