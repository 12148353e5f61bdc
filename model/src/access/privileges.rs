//! Sets of privileges.

use serde::{Deserialize, Serialize};

/// A set of privileges. The bits are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Privileges(u32);

impl Privileges {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// Reads rows, or the value of a sequence.
    pub const SELECT: Self = Self(1 << 0);
    /// Adds rows and child tables. In a time series, that can overwrite rows.
    pub const INSERT: Self = Self(1 << 1);
    /// Changes and locks rows, or sets a sequence.
    pub const UPDATE: Self = Self(1 << 2);
    /// Deletes rows.
    pub const DELETE: Self = Self(1 << 3);
    /// Empties a table.
    pub const TRUNCATE: Self = Self(1 << 4);
    /// Creates foreign keys to a table.
    pub const REFERENCES: Self = Self(1 << 5);
    /// Has no effect.
    pub const TRIGGER: Self = Self(1 << 6);
    /// Takes values from a sequence. On a table it covers its SERIAL columns, and on a schema it lets a user in.
    pub const USAGE: Self = Self(1 << 7);
    /// Creates schemas in a database, or objects in a schema.
    pub const CREATE: Self = Self(1 << 8);
    /// Alters and drops objects.
    pub const MANAGE: Self = Self(1 << 9);
    /// Logs in to a database, or uses it.
    pub const CONNECT: Self = Self(1 << 10);
    /// Creates temporary tables in a database.
    pub const TEMPORARY: Self = Self(1 << 11);
    /// Every privilege.
    pub const ALL: Self = Self((1 << Self::KEYWORDS.len()) - 1);
    /// The privileges that `GRANT ALL ON *.*` gives.
    pub const ALL_EVERYWHERE: Self = Self::ALL.without(Self::CONNECT).without(Self::TEMPORARY);
    /// TDengine's WRITE on a table. On `d.*` and `*.*`, it also includes CREATE and MANAGE.
    pub const WRITE: Self = Self::INSERT.with(Self::UPDATE).with(Self::DELETE).with(Self::TRUNCATE).with(Self::USAGE);

    /// Each privilege with its SQL keyword.
    pub const KEYWORDS: [(Self, &str); 12] = [
        (Self::SELECT, "SELECT"),
        (Self::INSERT, "INSERT"),
        (Self::UPDATE, "UPDATE"),
        (Self::DELETE, "DELETE"),
        (Self::TRUNCATE, "TRUNCATE"),
        (Self::REFERENCES, "REFERENCES"),
        (Self::TRIGGER, "TRIGGER"),
        (Self::USAGE, "USAGE"),
        (Self::CREATE, "CREATE"),
        (Self::MANAGE, "MANAGE"),
        (Self::CONNECT, "CONNECT"),
        (Self::TEMPORARY, "TEMPORARY"),
    ];

    /// Marks in the grant on `*.*` to everyone that CONNECT, TEMPORARY and USAGE on schemas are checked.
    pub const STRICT: Self = Self(1 << 15);
    /// Marks in the same grant that only the server's account and root log in without a password.
    pub const LOCAL_LOGINS: Self = Self(1 << 14);
    const REVOKED_SHIFT: u32 = 16;

    /// Returns the bits that record that these initial privileges were revoked from everyone.
    #[must_use]
    pub const fn to_revocation(self) -> Self {
        Self(self.0 << Self::REVOKED_SHIFT)
    }

    /// Returns the initial privileges whose revocation is recorded here.
    #[must_use]
    pub const fn revoked(self) -> Self {
        Self(self.0 >> Self::REVOKED_SHIFT)
    }

    /// Returns the union.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the difference.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns the intersection.
    #[must_use]
    pub const fn within(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// Returns whether the sets have a privilege in common.
    #[must_use]
    pub const fn overlaps(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// Returns the single privileges of the set, with their keywords.
    pub fn iter(self) -> impl Iterator<Item = (Self, &'static str)> {
        Self::KEYWORDS.into_iter().filter(move |(privilege, _)| self.overlaps(*privilege))
    }
}
