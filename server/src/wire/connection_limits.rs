//! Counts the PostgreSQL connections by user and database, and decides whether one more is admitted.

use std::collections::HashMap;

use model::catalog::attributes::Attribute;
use model::catalog::{Catalog, User};
use model::{Result, error, fail};

/// The number of extra sessions that superusers may open beyond all limits. They keep ordinary users from locking
/// superusers out. There are no extra sessions if all open sessions belong to superusers.
const SUPERUSER_SESSIONS: usize = 3;

/// The reserve is this many times as large as the share of one user.
const RESERVE_DIVISOR: usize = 4;

/// An authenticated client that asks for a connection, with the limits that apply to it.
#[derive(Clone, Default)]
pub(crate) struct Applicant {
    user: String,
    database: String,
    is_superuser: bool,
    user_limit: Option<u64>,
    database_limit: Option<u64>,
    /// Whether it was admitted as one of the [`SUPERUSER_SESSIONS`].
    is_extra: bool,
}

impl Applicant {
    pub(super) fn new(catalog: &Catalog, user: &User, database: &str) -> Self {
        let named = catalog.database(if database.is_empty() { &user.name } else { database });
        let database = named.or_else(|| catalog.database("postgres"));
        let limit = database.and_then(|database| catalog.database_attribute(database.id, Attribute::ConnectionLimit));
        Self {
            user: user.name.clone(),
            database: database.map(|database| database.name.clone()).unwrap_or_default(),
            is_superuser: user.superuser,
            user_limit: catalog.user_limit(&user.name, Attribute::ConnectionLimit),
            database_limit: limit.filter(|_| !user.superuser).map(i64::unsigned_abs),
            is_extra: false,
        }
    }
}

/// The numbers of open connections.
#[derive(Default)]
pub(super) struct ConnectionCounts {
    total_max: usize,
    reserve: usize,
    total: usize,
    superusers: usize,
    extra: usize,
    by_user: HashMap<String, usize>,
    by_database: HashMap<String, usize>,
}

impl ConnectionCounts {
    pub(super) fn new(total_max: usize, reserve: usize) -> Self {
        Self { total_max, reserve, ..Self::default() }
    }

    /// Counts a new connection, or fails with 53300. `open_files` says whether enough file descriptors are left.
    pub(super) fn admit(&mut self, mut new: Applicant, open_files: Result<()>) -> Result<Applicant> {
        let user_connections = self.by_user.get(&new.user).copied().unwrap_or(0);
        if new.user_limit.is_some_and(|limit| user_connections as u64 >= limit) {
            fail!(TooManyConnections, "too many connections for role \"{}\"", new.user);
        }
        if new
            .database_limit
            .is_some_and(|limit| self.by_database.get(&new.database).map_or(0, |open| *open as u64) >= limit)
        {
            fail!(TooManyConnections, "too many connections for database \"{}\"", new.database);
        }
        let reserve = if user_connections < self.reserve.div_ceil(RESERVE_DIVISOR) { self.reserve } else { 0 };
        let room = match self.total < self.total_max.saturating_add(reserve) {
            true => open_files,
            false => Err(error!(TooManyConnections, "sorry, too many clients already")
                .with_hint("Close connections, or raise pg_connections_max.")),
        };
        new.is_extra =
            room.is_err() && new.is_superuser && self.superusers < self.total && self.extra < SUPERUSER_SESSIONS;
        if !new.is_extra {
            room?;
        }
        self.count(&new, 1);
        Ok(new)
    }

    /// Forgets a connection that [`Self::admit`] has returned.
    pub(super) fn release(&mut self, admitted: &Applicant) {
        self.count(admitted, -1);
    }

    fn count(&mut self, connection: &Applicant, change: isize) {
        self.total = self.total.saturating_add_signed(change);
        self.superusers = self.superusers.saturating_add_signed(change * isize::from(connection.is_superuser));
        self.extra = self.extra.saturating_add_signed(change * isize::from(connection.is_extra));
        for (counts, name) in [(&mut self.by_user, &connection.user), (&mut self.by_database, &connection.database)] {
            let count = counts.remove(name).unwrap_or(0).saturating_add_signed(change);
            counts.extend((count > 0).then(|| (name.clone(), count)));
        }
        metrics::gauge!("marigraph_pg_connections").set(self.total as f64);
    }

    /// Names the user with the most connections, if `pg_connections_max` is reached.
    pub(super) fn describe_pressure(&self) -> Option<String> {
        let (user, count) =
            self.by_user.iter().max_by_key(|(_, count)| **count).filter(|_| self.total >= self.total_max)?;
        Some(format!("pg_connections_max is reached: user \"{user}\" holds {count} of {} connections", self.total))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_with_few_connections_share_a_reserve() {
        let mut counts = ConnectionCounts::new(32, 8);
        let admitted = ["pool", "a", "b", "c", "d", "late", "root"].map(|user| {
            let applicant = Applicant { user: user.to_owned(), is_superuser: user == "root", ..Applicant::default() };
            (0..99).take_while(|_| counts.admit(applicant.clone(), Ok(())).is_ok()).count()
        });
        assert_eq!(admitted, [32, 2, 2, 2, 2, 0, 3]);
        assert!(counts.describe_pressure().unwrap().contains("\"pool\" holds 32 of 43"));
    }
}
