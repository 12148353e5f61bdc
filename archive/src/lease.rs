//! Leases tell other processes that work is in progress in an object store. A lease is an object that holds the time of
//! its last renewal, so it expires when its holder dies.

use std::collections::BTreeSet;
use std::time::Duration;

use model::{Error, Result, SqlState};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::Archive;

/// A lease expires when it has not been renewed for this long.
pub(crate) const EXPIRY: Duration = Duration::from_secs(15 * 60);

const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);

/// The timeout for releasing a lease, and for writing the lease that protects a backup during a restore.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The folder of pins: leases that keep a backup from being deleted while it is restored. Each is named
/// `restoring/<backup>/<random>`.
const PINS: &str = "restoring";

/// A lease that is renewed in the background. Dropping it releases it, also in the background.
pub struct Lease {
    /// The object store and the name of the lease object. `None` once the lease is released.
    object: Option<(Archive, String)>,
    renewal: JoinHandle<Error>,
}

impl Lease {
    /// Starts a background task that renews the lease object `name`. The caller must create that object itself, with
    /// `now_ms` as its content.
    pub(crate) fn start(archive: &Archive, name: &str, now_ms: i64) -> Self {
        let renewal = tokio::spawn(renew(archive.clone(), name.to_owned(), now_ms));
        Self { object: Some((archive.clone(), name.to_owned())), renewal }
    }

    /// Waits until renewals have failed for so long that the lease is about to expire, and returns the last error.
    pub(crate) async fn wait_until_lost(&mut self) -> Error {
        (&mut self.renewal).await.unwrap_or_else(Error::internal)
    }

    /// Releases the lease. If the object store does not respond, the lease expires instead.
    pub async fn release(mut self) {
        self.renewal.abort();
        if let Some((archive, name)) = self.object.take() {
            remove(archive, name).await;
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.renewal.abort();
        if let (Some((archive, name)), Ok(runtime)) = (self.object.take(), Handle::try_current()) {
            runtime.spawn(remove(archive, name));
        }
    }
}

async fn renew(archive: Archive, name: String, started_ms: i64) -> Error {
    let started = Instant::now();
    let mut renewed = started;
    loop {
        sleep(RENEWAL_INTERVAL).await;
        match archive.write(&name, &(started_ms + started.elapsed().as_millis() as i64)).await {
            Ok(()) => renewed = Instant::now(),
            Err(error) if renewed.elapsed() > EXPIRY / 2 => return error,
            Err(_) => {}
        }
    }
}

async fn remove(archive: Archive, name: String) {
    let removal = async {
        // Credentials that may write but not delete can still make the lease expire.
        if archive.remove(&name).await.is_err() {
            let _ = archive.write(&name, &0).await;
        }
    };
    let _ = timeout(REQUEST_TIMEOUT, removal).await;
}

impl Archive {
    /// Returns whether the lease `name` exists and has not expired.
    pub(crate) async fn is_lease_held(&self, name: &str, now_ms: i64) -> Result<bool> {
        let is_recent = |renewed_ms: i64| Duration::from_millis(now_ms.abs_diff(renewed_ms)) < EXPIRY;
        match self.read::<i64>(name).await {
            Err(error) if error.state() == SqlState::DataCorrupted => Ok(false),
            renewed => Ok(renewed?.is_some_and(is_recent)),
        }
    }

    /// Pins a backup and its log, so that [`Archive::delete`] keeps them while they are being restored. Never fails,
    /// because a restore must also work from a read-only object store.
    pub async fn pin(&self, backup: &str, random: u64, now_ms: i64) -> Lease {
        let archive = self.unencrypted().as_guest();
        let name = format!("{PINS}/{backup}/{random:016x}");
        let mut lease = Lease::start(&archive, &name, now_ms);
        if !matches!(timeout(REQUEST_TIMEOUT, archive.write(&name, &now_ms)).await, Ok(Ok(()))) {
            lease.renewal.abort();
            lease.object = None;
        }
        lease
    }

    /// Returns the ids of the backups that running restores protect from deletion with a lease (pin), and the object
    /// names of the pins that have expired.
    pub(crate) async fn list_pins(&self, time: crate::DeletionTime) -> Result<(BTreeSet<String>, Vec<String>)> {
        let mut pinned = BTreeSet::new();
        let mut expired = Vec::new();
        for (name, _) in self.list(PINS, "").await? {
            // Without a proven clock, only a pin that was released has expired.
            let is_held = match time.proven_ms {
                Some(now_ms) => self.is_lease_held(&name, now_ms).await?,
                None => !self.is_lease_held(&name, 0).await?,
            };
            if is_held {
                pinned.extend(name.split('/').nth(1).map(str::to_owned));
            } else {
                expired.push(name);
            }
        }
        Ok((pinned, expired))
    }
}
