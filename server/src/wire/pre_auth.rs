//! The pre-authentication pool, which limits the connections that have not logged in yet.
//!
//! A client that connects and sends nothing uses a slot and a file descriptor that others need. So when all slots are
//! taken, the next connection waits to be accepted, until a slot is free or a client has been silent for too long and
//! is evicted. Start reading at [`PreAuthPool::acquire`].
//!
//! The HTTP port limits its connections and its requests with two more of these pools.

use std::collections::BTreeMap;
use std::future::Future;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use model::{Result, error};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::guard::WireError;

/// The maximum number of connections that may be logging in at the same time. A low open file limit reduces it.
const SLOTS_MAX: usize = 1024;
/// The least time that a client must be silent before its connection may be closed to make room for a new one. The
/// delay protects a client whose data has arrived, but has not been read yet by a busy server.
const EVICTION_GRACE: Duration = Duration::from_millis(250);
/// That time for each slot, if a client has sent nothing yet. One process may be opening all those connections.
const CONNECT_GRACE_PER_SLOT: Duration = Duration::from_millis(1);
/// That time for each slot, once a login has begun. One process may be hashing the passwords of all those connections.
const LOGIN_GRACE_PER_SLOT: Duration = Duration::from_millis(5);
/// The least time between two warnings about evicted logins.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The advice for running out of file descriptors.
const FILE_LIMIT_HINT: &str = "raise the open file limit (ulimit -n, LimitNOFILE) and restart the server";

/// A bounded pool of slots for connections that have not logged in yet.
pub(crate) struct PreAuthPool {
    slots: usize,
    /// The silence after which a connection may be evicted, before its first input.
    connect_grace: Duration,
    /// The same, after its first input.
    login_grace: Duration,
    /// The highest file descriptor number that a logged-in client's socket may have. Higher ones are kept free for
    /// logins in progress, vnodes and HTTP.
    last_session_fd: u64,
    files_max: u64,
    state: Mutex<PoolState>,
    /// Notified when a slot is released.
    released: Notify,
}

/// The mutable state of the pre-authentication pool.
#[derive(Default)]
struct PoolState {
    taken: usize,
    wait_count: u64,
    /// The unauthenticated connections that are waiting for client input, by the end of their grace and the number of
    /// their wait. When the pool is full, the first is closed to make room.
    evictable: BTreeMap<(Instant, u64), Arc<PreAuthSlot>>,
    /// The number of evictions since the last warning.
    evictions: u64,
    last_warning: Option<Instant>,
}

/// One connection's place among the limited number that may be logging in. It also signals when the connection must
/// close to make room for another.
#[derive(Default)]
struct PreAuthSlot {
    /// Whether the connection was evicted, and its slot given to another.
    evicted: AtomicBool,
    eviction: Notify,
    has_received_input: AtomicBool,
}

/// A connection that has not logged in yet. Dropping it releases its slot.
pub(crate) struct PendingConnection {
    pool: Arc<PreAuthPool>,
    slot: Arc<PreAuthSlot>,
    /// Whether this socket's file descriptor is so close to the open file limit that it may not be used for an ordinary
    /// session.
    has_reserved_fd: bool,
}

/// A guard that is held while an unauthenticated connection waits for client input. During that time, the connection
/// may be closed to make room for a new one.
struct EvictableGuard<'a> {
    connection: &'a PendingConnection,
    key: (Instant, u64),
}

impl PreAuthPool {
    /// Creates the pool for a process with a limit of `files_max` open files.
    pub(crate) fn new(files_max: u64) -> Arc<Self> {
        let places = SLOTS_MAX.min(usize::try_from(files_max / 16).unwrap_or(SLOTS_MAX)).max(1);
        let last_file = (files_max - files_max / 32).saturating_sub(places as u64);
        Arc::new(Self {
            slots: places,
            connect_grace: EVICTION_GRACE.max(CONNECT_GRACE_PER_SLOT * places as u32),
            login_grace: EVICTION_GRACE.max(LOGIN_GRACE_PER_SLOT * places as u32),
            last_session_fd: last_file,
            files_max,
            state: Mutex::default(),
            released: Notify::new(),
        })
    }

    /// Creates a pool of a fixed size, which ignores the open file limit.
    pub(crate) fn with_slots(slots: usize) -> Arc<Self> {
        Arc::new(Self {
            slots,
            connect_grace: EVICTION_GRACE,
            login_grace: EVICTION_GRACE,
            last_session_fd: u64::MAX,
            files_max: u64::MAX,
            state: Mutex::default(),
            released: Notify::new(),
        })
    }

    /// Checks that the open file limit leaves at least one file descriptor for sessions. Otherwise no client could log
    /// in.
    pub(crate) fn check_file_limit(&self) -> std::result::Result<(), String> {
        let next = std::fs::File::open("/dev/null");
        if next.is_ok_and(|next| !self.is_reserved_fd(&next)) {
            return Ok(());
        }
        let files_max = self.files_max;
        Err(format!(
            "open file limit too low: none of the {files_max} file descriptors is left for client connections; \
             {FILE_LIMIT_HINT}"
        ))
    }

    /// Returns whether `file` has one of the highest descriptor numbers, which sessions may not use. The kernel assigns
    /// the lowest free number, so this means that the process is close to its open file limit.
    fn is_reserved_fd(&self, file: &impl AsFd) -> bool {
        u64::try_from(file.as_fd().as_raw_fd()).is_ok_and(|number| number > self.last_session_fd)
    }

    /// Waits until a newly accepted connection may start to log in, and returns its slot in the pool.
    pub(crate) async fn acquire(self: &Arc<Self>, connection: &impl AsFd) -> PendingConnection {
        let has_reserved_fd = self.is_reserved_fd(connection);
        let mut pending = self.acquire_slot().await;
        pending.has_reserved_fd = has_reserved_fd;
        self.state.lock().report_evictions();
        pending
    }

    /// Waits until a slot is free, or can be taken from a connection that is waiting for its client.
    pub(crate) async fn acquire_slot(self: &Arc<Self>) -> PendingConnection {
        loop {
            let next = match self.state.lock().admit(self.slots) {
                Ok(place) => return PendingConnection { pool: Arc::clone(self), slot: place, has_reserved_fd: false },
                Err(next) => next,
            };
            tokio::select! {
                () = self.released.notified() => {}
                () = tokio::time::sleep_until(next) => {}
            }
        }
    }
}

impl PoolState {
    /// Takes a login slot for a new connection. If all `places` are taken, it evicts the connection whose grace ended
    /// first. If none can be evicted yet, returns `Err` with the time at which to retry.
    fn admit(&mut self, places: usize) -> std::result::Result<Arc<PreAuthSlot>, Instant> {
        let now = Instant::now();
        if self.taken < places {
            self.taken += 1;
            return Ok(Arc::default());
        }
        match self.evictable.first_entry() {
            Some(first) if now >= first.key().0 => {
                let place = first.remove();
                place.evicted.store(true, Ordering::Release);
                place.eviction.notify_one();
                self.evictions += 1;
                Ok(Arc::default())
            }
            // A wait that begins later may have a shorter grace.
            Some(first) => Err(first.key().0.min(now + EVICTION_GRACE)),
            None => Err(now + EVICTION_GRACE),
        }
    }

    fn report_evictions(&mut self) {
        if self.evictions > 0 && self.last_warning.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
            let count = std::mem::take(&mut self.evictions);
            tracing::warn!(count, "closed silent connections, because too many are waiting to log in");
            self.last_warning = Some(Instant::now());
        }
    }
}

impl PendingConnection {
    /// Awaits `input`, typically a read from a client that has not logged in yet. Returns a fatal error if the
    /// connection is evicted meanwhile to make room for a new one.
    pub(crate) async fn await_client<T>(&self, input: impl Future<Output = T>) -> std::result::Result<T, WireError> {
        let _silence = self.mark_evictable();
        tokio::select! {
            biased;
            input = input => {
                self.slot.has_received_input.store(true, Ordering::Relaxed);
                Ok(input)
            }
            () = self.slot.eviction.notified() => Err(WireError::Fatal(
                error!(TooManyConnections, "too many connections are waiting to log in")
                    .with_hint("This connection was closed because it was idle for too long. Reconnect and log in \
                        immediately."),
            )),
        }
    }

    fn mark_evictable(&self) -> EvictableGuard<'_> {
        let has_received_input = self.slot.has_received_input.load(Ordering::Relaxed);
        let grace = if has_received_input { self.pool.login_grace } else { self.pool.connect_grace };
        let mut inside = self.pool.state.lock();
        let key = (Instant::now() + grace, inside.wait_count);
        inside.wait_count += 1;
        inside.evictable.insert(key, Arc::clone(&self.slot));
        EvictableGuard { connection: self, key }
    }

    /// Fails if the process has too few file descriptors left for this connection to become a session.
    pub(crate) fn check_file_limit(&self) -> Result<()> {
        if !self.has_reserved_fd {
            return Ok(());
        }
        Err(error!(TooManyConnections, "sorry, too many clients already: the server is close to its open file limit")
            .with_hint(format!("Close connections, or {FILE_LIMIT_HINT}.")))
    }
}

impl Drop for EvictableGuard<'_> {
    fn drop(&mut self) {
        self.connection.pool.state.lock().evictable.remove(&self.key);
    }
}

impl Drop for PendingConnection {
    fn drop(&mut self) {
        let mut inside = self.pool.state.lock();
        if !self.slot.evicted.load(Ordering::Acquire) {
            inside.taken -= 1;
            self.pool.released.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn longest_idle_connection_is_evicted() {
        let lobby = PreAuthPool::new(32);
        let file = std::fs::File::open("/dev/null").unwrap();
        assert_eq!(lobby.slots, 2);
        let first = lobby.acquire(&file).await;
        let second = lobby.acquire(&file).await;
        let began = Instant::now();
        let silent = tokio::spawn(async move { first.await_client(pending::<()>()).await });
        let third = lobby.acquire(&file).await;
        assert!(began.elapsed() >= EVICTION_GRACE, "its first words might have come");
        let result = silent.await.unwrap();
        assert!(matches!(&result, Err(WireError::Fatal(error)) if error.state().code() == "53300"), "{result:?}");
        // No connection is waiting for its client, so the next one waits until a slot is released.
        assert!(second.await_client(ready(())).await.is_ok());
        assert!(lobby.acquire(&file).now_or_never().is_none());
        drop(third);
        lobby.acquire(&file).await;
    }

    #[tokio::test]
    async fn sessions_cannot_use_reserved_descriptors() {
        let file = std::fs::File::open("/dev/null").unwrap();
        let many = PreAuthPool::new(1 << 20);
        let few = PreAuthPool::new(1);
        assert!(many.check_file_limit().is_ok() && many.acquire(&file).await.check_file_limit().is_ok());
        assert!(few.check_file_limit().is_err() && few.acquire(&file).await.check_file_limit().is_err());
    }
}
