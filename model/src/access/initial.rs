//! CONNECT, TEMPORARY and USAGE on schemas, some of which everyone starts with, as in PostgreSQL.
//!
//! Their revocation is stored as extra bits in the grants of [`EVERYONE`], so that it travels wherever grants do.

use super::{Access, EVERYONE, Object, Privileges};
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
}

impl Access {
    /// Returns the [`Object::initial_privileges`] that have not been revoked.
    #[must_use]
    pub fn remaining_initial_privileges(&self, database: DatabaseId, object: &Object) -> Privileges {
        let grant = self.acl(database, object).and_then(|acl| acl.grants.get(EVERYONE));
        object.initial_privileges().without(grant.map_or(Privileges::NONE, |grant| grant.privileges.revoked()))
    }
}
