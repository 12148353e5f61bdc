//! What is set once and holds from then on: the settings that sessions of a user or a database begin with, and how long tables
//! and their rows live. It stands beside users, databases and relations, whose bytes older versions must still read.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, Database};
use crate::id::{ColumnId, DatabaseId, Suid};
use crate::types::Value;

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 1440 * MINUTE_MS;

/// Values of settings by their names in lower case.
pub type Values = BTreeMap<String, String>;

/// All of a cluster. Who has nothing set is not in it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Presets {
    /// ALTER USER … SET.
    pub users: BTreeMap<String, Values>,
    /// Of each database.
    pub databases: BTreeMap<DatabaseId, DatabasePresets>,
    /// When a database was restored, in milliseconds since the epoch.
    pub restored_ms: BTreeMap<DatabaseId, i64>,
}

/// Those of one database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabasePresets {
    /// ALTER DATABASE … SET.
    pub settings: Values,
    /// Of its relations. A child's TTL is with its tags.
    pub lifetimes: BTreeMap<Suid, Lifetime>,
}

/// What goes into a store with one database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedPresets {
    /// Its own.
    pub database: DatabasePresets,
    /// Those of users, where these are saved.
    pub users: BTreeMap<String, Values>,
}

/// What ends of a relation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lifetime {
    /// Rows of a super table, when they are so old.
    KeepMinutes(u32),
    /// The table itself.
    Ttl(Ttl),
}

/// The lifetime of a relation as it travels between paired clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatedLifetime {
    /// The relation.
    pub suid: Suid,
    /// None if it was removed.
    pub lifetime: Option<Lifetime>,
    /// When it was set or removed, in milliseconds since the epoch; 0 if that was not recorded.
    pub time_ms: i64,
}

/// A table is dropped some days after this was said.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ttl {
    /// How many.
    pub days: u32,
    since_minute: u32,
}

impl Ttl {
    /// The hidden tag of a child that holds it, a BIGINT UNSIGNED. No column is given this id.
    pub const TAG: ColumnId = ColumnId(u16::MAX);

    /// One that begins now; 0 days are none.
    #[must_use]
    pub fn new(days: u32, now_ms: i64) -> Option<Self> {
        let since_minute = u32::try_from(now_ms.max(0) / MINUTE_MS + 1).unwrap_or(u32::MAX);
        (days > 0).then_some(Self { days, since_minute })
    }

    /// Whether the time is up of a table that was created at `created_ms`. The later beginning counts: a clock may have been behind.
    #[must_use]
    pub fn has_ended(self, created_ms: i64, now_ms: i64) -> bool {
        let since_ms = created_ms.max(i64::from(self.since_minute) * MINUTE_MS);
        now_ms.saturating_sub(since_ms) >= i64::from(self.days) * DAY_MS
    }

    /// As the value of [`Ttl::TAG`].
    #[must_use]
    pub fn value(self) -> Value {
        Value::UInt(u64::from(self.days) << 32 | u64::from(self.since_minute))
    }

    /// What the number in [`Ttl::TAG`] says.
    #[must_use]
    pub const fn from_bits(bits: u64) -> Self {
        Self { days: (bits >> 32) as u32, since_minute: bits as u32 }
    }

    /// The one of a child with these tags, whose ids ascend.
    #[must_use]
    pub fn among(tags: &[(ColumnId, Value)]) -> Option<Self> {
        match tags.last() {
            Some((Self::TAG, Value::UInt(bits))) => Some(Self::from_bits(*bits)),
            _ => None,
        }
    }
}

/// Whose sessions a setting is for, by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Owner {
    /// A user's.
    User(String),
    /// Those that begin in a database.
    Database(String),
}

/// One change of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PresetChange {
    /// SET: a name and a value that was checked.
    Set(Owner, String, String),
    /// RESET; None is ALL.
    Reset(Owner, Option<String>),
    /// KEEP or TTL of a relation; None ends it.
    Lifetime(Suid, Option<Lifetime>),
}

impl Presets {
    /// KEEP or TTL of a relation.
    #[must_use]
    pub fn lifetime(&self, database: DatabaseId, suid: Suid) -> Option<Lifetime> {
        self.databases.get(&database)?.lifetimes.get(&suid).copied()
    }

    /// Whether a database was restored less than a day ago. Lifetimes erase nothing of it yet, or what they took could never be had back.
    #[must_use]
    pub fn spares(&self, database: DatabaseId, now_ms: i64) -> bool {
        self.restored_ms.get(&database).is_some_and(|restored_ms| now_ms.saturating_sub(*restored_ms) < DAY_MS)
    }

    /// What a store gets with a database.
    #[must_use]
    pub fn saved(&self, database: DatabaseId, with_users: bool) -> SavedPresets {
        let users = if with_users { self.users.clone() } else { BTreeMap::new() };
        SavedPresets { database: self.databases.get(&database).cloned().unwrap_or_default(), users }
    }
}

impl Catalog {
    /// The oldest tick that a time series keeps at `now_ms`: by its own KEEP or its database's, whichever is shorter.
    #[must_use]
    pub fn keep_floor(&self, database: &Database, suid: Suid, now_ms: i64) -> i64 {
        let floor = database.options.keep_floor(now_ms);
        let Some(Lifetime::KeepMinutes(minutes)) = self.presets.lifetime(database.id, suid) else { return floor };
        let own_ms = now_ms.saturating_sub(i64::from(minutes) * MINUTE_MS);
        floor.max(own_ms.saturating_mul(database.options.precision.ticks_per_second() / 1000))
    }
}
