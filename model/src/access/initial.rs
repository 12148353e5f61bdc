//! CONNECT, TEMPORARY and USAGE on schemas, some of which everyone starts with, as in PostgreSQL.
//!
//! Their revocation is stored as extra bits in the grants of [`EVERYONE`], so that it travels wherever grants do.

use super::{Access, Acl, EVERYONE, Object, Privileges};
use crate::id::DatabaseId;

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

    /// Returns the [`Self::initial_privileges`] that this object's `acl` does not revoke.
    pub(super) fn unrevoked_privileges(&self, acl: Option<&Acl>) -> Privileges {
        let grant = acl.and_then(|acl| acl.grants.get(EVERYONE));
        self.initial_privileges().without(grant.map_or(Privileges::NONE, |grant| grant.privileges.revoked()))
    }
}

impl Access {
    /// Returns the [`Object::initial_privileges`] that have not been revoked.
    #[must_use]
    pub fn remaining_initial_privileges(&self, database: DatabaseId, object: &Object) -> Privileges {
        object.unrevoked_privileges(self.acl(database, object))
    }
}
