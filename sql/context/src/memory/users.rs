//! Counts staged rows and temporary files by user, so that one user cannot take them from all others.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use datafusion::common::{DataFusionError, Result};
use datafusion::execution::memory_pool::{MemoryPool, MemoryReservation};
use parking_lot::Mutex;

/// The pool is this many times as large as its reserve.
const RESERVE_DIVISOR: usize = 4;

/// The memory for staged rows. Any one user may fill it. A reserve on top is for superusers, streams, and users who
/// hold no more than the reserve.
#[derive(Debug, Default)]
pub(super) struct StagingPool {
    bytes_max: usize,
    used: AtomicUsize,
    accounts: Mutex<HashMap<String, Weak<UserAccount>>>,
}

/// The staged bytes and the temporary files of one user's sessions.
#[derive(Debug, Default)]
pub(super) struct UserAccount {
    pool: Arc<StagingPool>,
    is_superuser: AtomicBool,
    staged: AtomicUsize,
    pub(super) spilled: AtomicU64,
}

impl StagingPool {
    pub(super) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes_max, ..Self::default() })
    }

    /// Returns the account that all sessions of a user share.
    pub(super) fn open_account(self: &Arc<Self>, user: &str, is_superuser: bool) -> Arc<UserAccount> {
        let mut accounts = self.accounts.lock();
        let account = accounts.get(user).and_then(Weak::upgrade).unwrap_or_else(|| {
            let account = Arc::new(UserAccount { pool: Arc::clone(self), ..UserAccount::default() });
            accounts.retain(|_, other| other.strong_count() > 0);
            accounts.insert(user.to_owned(), Arc::downgrade(&account));
            account
        });
        account.is_superuser.store(is_superuser, Relaxed);
        account
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// Names the user who holds the most, if the pool is nine tenths full.
    pub(super) fn describe_pressure(&self) -> Option<String> {
        let accounts = (self.used() > self.bytes_max / 10 * 9).then(|| self.accounts.lock())?;
        let (bytes, user) =
            accounts.iter().filter_map(|(user, account)| Some((account.upgrade()?.reserved(), user))).max()?;
        let held = bytes >> 20;
        let total = self.bytes_max >> 20;
        Some(format!("uncommitted rows fill their memory: user \"{user}\" holds {held} of {total} MiB"))
    }
}

impl std::fmt::Display for UserAccount {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {} bytes are in use, {} by this user", self.pool.used(), self.pool.bytes_max, self.reserved())
    }
}

impl MemoryPool for UserAccount {
    fn name(&self) -> &str {
        "staging"
    }

    fn grow(&self, _: &MemoryReservation, bytes: usize) {
        self.staged.fetch_add(bytes, Relaxed);
        self.pool.used.fetch_add(bytes, Relaxed);
    }

    fn shrink(&self, _: &MemoryReservation, bytes: usize) {
        self.staged.fetch_sub(bytes, Relaxed);
        self.pool.used.fetch_sub(bytes, Relaxed);
    }

    fn try_grow(&self, reservation: &MemoryReservation, bytes: usize) -> Result<()> {
        let user_bytes = self.reserved().saturating_add(bytes);
        let size = self.pool.bytes_max;
        let reserve = size / RESERVE_DIVISOR;
        let has_reserve = user_bytes <= if self.is_superuser.load(Relaxed) { size } else { reserve };
        let limit = if has_reserve { size.saturating_add(reserve) } else { size };
        let add = |used: usize| used.checked_add(bytes).filter(|used| *used <= limit || bytes == 0);
        if self.pool.used.try_update(Relaxed, Relaxed, add).is_err() {
            let purpose = reservation.consumer().name();
            return Err(DataFusionError::ResourcesExhausted(format!(
                "no room for {bytes} more bytes for {purpose}: {self}"
            )));
        }
        self.staged.fetch_add(bytes, Relaxed);
        Ok(())
    }

    fn reserved(&self) -> usize {
        self.staged.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use datafusion::execution::memory_pool::MemoryConsumer;

    use super::*;

    #[test]
    fn reserve_serves_others_when_one_user_has_filled_the_pool() {
        let pool = StagingPool::new(400);
        let reserve = |user: &str, bytes| {
            let reservation = MemoryConsumer::new("rows").register(&(pool.open_account(user, user == "root") as _));
            reservation.try_grow(bytes).ok().map(|()| reservation)
        };
        assert!(reserve("root", 401).is_none(), "a single user gets no reserve");
        let held = [reserve("large", 300).unwrap(), reserve("large", 80).unwrap()];
        assert!(reserve("large", 21).is_none() && reserve("small", 101).is_none());
        assert!(reserve("small", 100).is_some() && reserve("root", 120).is_some());
        assert!(pool.describe_pressure().unwrap().contains("\"large\""));
        drop(held);
        assert_eq!((pool.used(), pool.describe_pressure()), (0, None));
    }
}
