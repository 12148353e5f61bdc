//! Session defaults of users and databases, and the retention settings (TTL and KEEP) of tables.
//!
//! These are stored separately from users, databases and relations, because older versions must still be able to decode
//! those.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, Database};
use crate::id::{ColumnId, DatabaseId, Suid};
use crate::time::DAY_MS;
use crate::types::Value;

const MINUTE_MS: i64 = 60_000;

/// Setting values, by lower-case setting name.
pub type SettingValues = BTreeMap<String, String>;

/// All session defaults and table retention settings of a cluster. Users and databases without any have no entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Presets {
    /// The session defaults of each user (ALTER USER … SET).
    pub users: BTreeMap<String, SettingValues>,
    /// The session defaults and table retention settings of each database.
    pub databases: BTreeMap<DatabaseId, DatabasePresets>,
    /// When each restored database was restored, in milliseconds since the epoch. TTL and per-table KEEP delete nothing
    /// for a day after that.
    pub restored_ms: BTreeMap<DatabaseId, i64>,
}

/// The session defaults of one database, and the retention settings of its relations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabasePresets {
    /// The session defaults (ALTER DATABASE … SET).
    pub settings: SettingValues,
    /// The KEEP or TTL of each relation. A child table's TTL is stored with its tags instead.
    pub lifetimes: BTreeMap<Suid, Lifetime>,
}

/// The session defaults and table retention settings that are saved to an object store together with one database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedPresets {
    /// The database's session defaults, and the TTL and KEEP settings of its relations.
    pub database: DatabasePresets,
    /// The session defaults of each user. Empty if the backup or archive does not include user accounts.
    pub users: BTreeMap<String, SettingValues>,
}

/// The retention setting of a relation: either its rows expire, or the table does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lifetime {
    /// KEEP: the rows of a super table expire at this age.
    KeepMinutes(u32),
    /// TTL: the table itself expires.
    Ttl(Ttl),
}

/// The retention setting of a relation with its modification time, as it is replicated between clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatedLifetime {
    /// The relation.
    pub suid: Suid,
    /// The retention setting, or `None` if it was removed.
    pub lifetime: Option<Lifetime>,
    /// The time at which the setting was set or removed, in milliseconds since the epoch. 0 if the time was not
    /// recorded.
    pub time_ms: i64,
}

/// A time to live: the table is dropped a number of days after the TTL was set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ttl {
    /// The number of days until the table is dropped.
    pub days: u32,
    since_minute: u32,
}

impl Ttl {
    /// The id of the hidden BIGINT UNSIGNED tag that holds a child table's TTL. No column is assigned this id.
    pub const TAG: ColumnId = ColumnId(u16::MAX);

    /// Returns a TTL that starts at `now_ms`, or `None` if `days` is 0.
    #[must_use]
    pub fn new(days: u32, now_ms: i64) -> Option<Self> {
        let since_minute = u32::try_from(now_ms.max(0) / MINUTE_MS + 1).unwrap_or(u32::MAX);
        (days > 0).then_some(Self { days, since_minute })
    }

    /// Returns whether the TTL has run out for a table created at `created_ms`. The TTL starts when the table was
    /// created or when the TTL was set, whichever is later. So the table does not expire early if one of these times
    /// came from a slow clock.
    #[must_use]
    pub fn has_expired(self, created_ms: i64, now_ms: i64) -> bool {
        now_ms >= self.expiry_ms(created_ms)
    }

    /// Returns the time from which [`Self::has_expired`] holds.
    #[must_use]
    pub fn expiry_ms(self, created_ms: i64) -> i64 {
        created_ms.max(i64::from(self.since_minute) * MINUTE_MS).saturating_add(i64::from(self.days) * DAY_MS)
    }

    /// Encodes the TTL as the integer that is stored in a child table's hidden tag, [`Ttl::TAG`].
    #[must_use]
    pub fn value(self) -> Value {
        Value::UInt(u64::from(self.days) << 32 | u64::from(self.since_minute))
    }

    /// Decodes a TTL from the integer in a child table's hidden tag, [`Ttl::TAG`].
    #[must_use]
    pub const fn from_bits(bits: u64) -> Self {
        Self { days: (bits >> 32) as u32, since_minute: bits as u32 }
    }

    /// Returns the TTL in a child table's tags, if it has one. The tags must be sorted by id.
    #[must_use]
    pub fn from_tags(tags: &[(ColumnId, Value)]) -> Option<Self> {
        match tags.last() {
            Some((Self::TAG, Value::UInt(bits))) => Some(Self::from_bits(*bits)),
            _ => None,
        }
    }
}

/// The user or database, by name, that a session default belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PresetOwner {
    /// The default applies to the sessions of this user.
    User(String),
    /// The default applies to sessions that start in this database.
    Database(String),
}

/// A catalog change of a session default or of a retention setting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PresetChange {
    /// SET: the name of a setting and its validated value.
    Set(PresetOwner, String, String),
    /// RESET of one setting. `None` means RESET ALL.
    Reset(PresetOwner, Option<String>),
    /// Sets the KEEP or TTL of a relation. `None` removes it.
    Lifetime(Suid, Option<Lifetime>),
    /// Sets or removes [attributes](super::attributes) by their keys.
    Attributes(PresetOwner, Vec<(String, Option<String>)>),
}

impl Presets {
    /// Returns the KEEP or TTL of a relation.
    #[must_use]
    pub fn lifetime(&self, database: DatabaseId, suid: Suid) -> Option<Lifetime> {
        self.databases.get(&database)?.lifetimes.get(&suid).copied()
    }

    /// Returns whether a database was restored less than a day ago. TTL and per-table KEEP delete nothing during that
    /// day, because otherwise expired data could never be recovered.
    #[must_use]
    pub fn in_restore_grace_period(&self, database: DatabaseId, now_ms: i64) -> bool {
        self.restored_ms.get(&database).is_some_and(|restored_ms| now_ms.saturating_sub(*restored_ms) < DAY_MS)
    }

    /// Returns the session defaults and table retention settings to save to an object store together with a database.
    #[must_use]
    pub fn for_backup(&self, database: DatabaseId, with_users: bool) -> SavedPresets {
        let users = if with_users { self.users.clone() } else { BTreeMap::new() };
        SavedPresets { database: self.databases.get(&database).cloned().unwrap_or_default(), users }
    }
}

impl Catalog {
    /// Returns the oldest timestamp, in the database's precision, that a relation retains at `now_ms`. The shorter of
    /// the relation's and the database's retention period (KEEP) applies.
    #[must_use]
    pub fn retention_cutoff(&self, database: &Database, suid: Suid, now_ms: i64) -> i64 {
        let floor = database.options.retention_cutoff(now_ms);
        let Some(Lifetime::KeepMinutes(minutes)) = self.presets.lifetime(database.id, suid) else { return floor };
        let own_ms = now_ms.saturating_sub(i64::from(minutes) * MINUTE_MS);
        floor.max(database.options.precision.ms_to_ticks(own_ms))
    }
}
