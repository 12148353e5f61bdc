//! The pre-authentication pool, which limits the connections that have not logged in yet.
//!
//! A client that connects and sends nothing uses a slot and a file descriptor that others need. So the slots are few,
//! and when all are taken, the connection that has waited longest for its client is evicted. If none is waiting for its
//! client, the next connection waits to be accepted. Start reading at [`Lobby::enter`].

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

use super::guard::Stop;

/// The maximum number of slots. A low open file limit reduces it.
const PLACES_MAX: usize = 256;
/// The time for which a connection is protected from eviction. Its first bytes may have arrived while the thread that
/// reads them is busy.
const GRACE: Duration = Duration::from_millis(250);
/// The advice for running out of file descriptors.
const RAISE: &str = "raise the open file limit (ulimit -n, LimitNOFILE) and restart the server";

/// A bounded pool of slots for connections that have not logged in yet.
pub(crate) struct Lobby {
    places: usize,
    /// The highest file descriptor that a session may have. Higher ones are reserved for pending connections, vnodes
    /// and HTTP.
    last_file: u64,
    files_max: u64,
    inside: Mutex<Inside>,
    /// Notified when a slot is released.
    left: Notify,
}

/// The mutable state of the pre-authentication pool.
#[derive(Default)]
struct Inside {
    taken: usize,
    silences: u64,
    /// The connections that are waiting for their client, each with the start of its wait, oldest first.
    silent: BTreeMap<u64, (Instant, Arc<Place>)>,
}

/// One slot of the pre-authentication pool.
#[derive(Default)]
struct Place {
    /// Whether the connection was evicted, and its slot given to another.
    lost: AtomicBool,
    told: Notify,
}

/// A connection that has not logged in yet. Dropping it releases its slot.
pub(crate) struct Guest {
    lobby: Arc<Lobby>,
    place: Arc<Place>,
    /// Whether the connection has one of the file descriptors that sessions may not use.
    scarce: bool,
}

/// Marks a connection as waiting for its client, and so as evictable, until it is dropped.
struct Silence<'a> {
    guest: &'a Guest,
    number: u64,
}

impl Lobby {
    /// Creates the pool for a process with a limit of `files_max` open files.
    pub(crate) fn new(files_max: u64) -> Arc<Self> {
        let places = PLACES_MAX.min(usize::try_from(files_max / 16).unwrap_or(PLACES_MAX)).max(1);
        let last_file = (files_max - files_max / 32).saturating_sub(places as u64);
        Arc::new(Self { places, last_file, files_max, inside: Mutex::default(), left: Notify::new() })
    }

    /// Checks that the open file limit leaves at least one file descriptor for sessions. Otherwise no client could log
    /// in.
    pub(crate) fn check(&self) -> std::result::Result<(), String> {
        let next = std::fs::File::open("/dev/null");
        if next.is_ok_and(|next| !self.is_scarce(&next)) {
            return Ok(());
        }
        let most = self.files_max;
        Err(format!(
            "open file limit too low: none of the {most} file descriptors is left for client connections; {RAISE}"
        ))
    }

    /// Returns whether `file` has one of the highest descriptor numbers, which sessions may not use. The kernel assigns
    /// the lowest free number, so this means that the process is close to its open file limit.
    fn is_scarce(&self, file: &impl AsFd) -> bool {
        u64::try_from(file.as_fd().as_raw_fd()).is_ok_and(|number| number > self.last_file)
    }

    /// Waits for a slot for an accepted connection. Only one caller may wait at a time.
    pub(crate) async fn enter(self: &Arc<Self>, connection: &impl AsFd) -> Guest {
        let scarce = self.is_scarce(connection);
        loop {
            let next = match self.inside.lock().admit(self.places) {
                Ok(place) => return Guest { lobby: Arc::clone(self), place, scarce },
                Err(next) => next,
            };
            tokio::select! {
                () = self.left.notified() => {}
                () = tokio::time::sleep_until(next) => {}
            }
        }
    }
}

impl Inside {
    /// Returns a slot, evicting another connection if necessary, or else the time at which to retry.
    fn admit(&mut self, places: usize) -> std::result::Result<Arc<Place>, Instant> {
        let now = Instant::now();
        if self.taken < places {
            self.taken += 1;
            return Ok(Arc::default());
        }
        match self.silent.first_entry() {
            Some(oldest) if now >= oldest.get().0 + GRACE => {
                let (_, place) = oldest.remove();
                place.lost.store(true, Ordering::Release);
                place.told.notify_one();
                Ok(Arc::default())
            }
            Some(oldest) => Err(oldest.get().0 + GRACE),
            None => Err(now + GRACE),
        }
    }
}

impl Guest {
    /// Awaits a future that depends on the client. Meanwhile the connection may be evicted, which returns a fatal
    /// error.
    pub(crate) async fn hears<T>(&self, said: impl Future<Output = T>) -> std::result::Result<T, Stop> {
        let _silence = self.begin_silence();
        tokio::select! {
            biased;
            said = said => Ok(said),
            () = self.place.told.notified() => Err(Stop::Fatal(
                error!(TooManyConnections, "too many connections are waiting to log in")
                    .with_hint("This connection was closed because it was idle the longest. Reconnect and log in immediately."),
            )),
        }
    }

    fn begin_silence(&self) -> Silence<'_> {
        let mut inside = self.lobby.inside.lock();
        let number = inside.silences;
        inside.silences += 1;
        inside.silent.insert(number, (Instant::now(), Arc::clone(&self.place)));
        Silence { guest: self, number }
    }

    /// Fails if the process has too few file descriptors left for this connection to become a session.
    pub(crate) fn may_stay(&self) -> Result<()> {
        if !self.scarce {
            return Ok(());
        }
        Err(error!(TooManyConnections, "sorry, too many clients already: the server is close to its open file limit")
            .with_hint(format!("Close connections, or {RAISE}.")))
    }
}

impl Drop for Silence<'_> {
    fn drop(&mut self) {
        self.guest.lobby.inside.lock().silent.remove(&self.number);
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        let mut inside = self.lobby.inside.lock();
        if !self.place.lost.load(Ordering::Acquire) {
            inside.taken -= 1;
            self.lobby.left.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn the_one_that_is_silent_for_longest_goes_for_a_new_one() {
        let (lobby, file) = (Lobby::new(32), std::fs::File::open("/dev/null").unwrap());
        assert_eq!(lobby.places, 2);
        let (first, second) = (lobby.enter(&file).await, lobby.enter(&file).await);
        let began = Instant::now();
        let silent = tokio::spawn(async move { first.hears(pending::<()>()).await });
        let third = lobby.enter(&file).await;
        assert!(began.elapsed() >= GRACE, "its first words might have come");
        let told = silent.await.unwrap();
        assert!(matches!(&told, Err(Stop::Fatal(error)) if error.state().code() == "53300"), "{told:?}");
        // No connection is waiting for its client, so the next one waits until a slot is released.
        assert!(second.hears(ready(())).await.is_ok());
        assert!(lobby.enter(&file).now_or_never().is_none());
        drop(third);
        lobby.enter(&file).await;
    }

    #[tokio::test]
    async fn the_last_open_files_are_not_for_sessions() {
        let file = std::fs::File::open("/dev/null").unwrap();
        let (many, few) = (Lobby::new(1 << 20), Lobby::new(1));
        assert!(many.check().is_ok() && many.enter(&file).await.may_stay().is_ok());
        assert!(few.check().is_err() && few.enter(&file).await.may_stay().is_err());
    }
}
