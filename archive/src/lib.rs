//! Stores backups and WAL archives in an object store, and plans restores from them.
//!
//! A blob is an object named by the hash of its content. The WAL archive of a database is a timeline: a sequence of
//! archive segments without gaps. A base backup is a backup from which a timeline continues. The object store has this
//! layout:
//!
//! ```text
//! cluster/<id>                            marker: this cluster has written here, with the token of its owning copy
//! piece/<2 hex>/<hash>                    a blob with up to 8 MiB of a file; backups share blobs of equal content
//! backup/<id>/begun                       lease of a backup that is in progress or was interrupted
//! backup/<id>/manifest                    lists the blobs of a backup; written last, which marks the backup complete
//! log/<timeline>/cut/<number>             an archive segment: changes since the previous one; never overwritten
//! log/<timeline>/entries/<number>/<hash>  a blob with log entries of that segment
//! log/<timeline>/idle                     the time until which nothing was written after the last segment
//! owner/<number>                          the cluster that may acknowledge writes to the remote WAL; never overwritten
//! topic                                   how far the Kafka topic in front of `log/` is copied
//! cold/run/<root>/<random>/<number>       an object of a cold run; never overwritten
//! cold/root/<root>/<number>               the cold runs that one database needs
//! diverged/<timeline>                     the source has lost entries that this timeline holds
//! policies/<id>                           the backup schedules and the WAL_ARCHIVE of a cluster with a remote WAL
//! promoted/<id>                           the standby that has replaced this cluster
//! restoring/<backup>/<random>             lease of a restore that is reading this backup and its log
//! deleting                                lease of a delete that is removing blobs
//! ```
//!
//! This crate does not depend on Raft or RocksDB, so the command line can read an object store without a server.
//!
//! Start reading at [`Archive`], then [`Manifest`], [`ArchiveSegment`] and [`RestorePlan`].

mod blobs;
mod chunking;
mod cold;
mod delete;
mod envelope;
mod fencing;
mod history;
mod kafka;
mod lease;
mod manifest;
mod marker;
mod objects;
pub mod policies;
mod protected;
mod read_ahead;
mod replay_target;
mod restore_plan;
mod saved_access;
mod status;
mod succession;
#[cfg(test)]
mod tests;
mod timeline;
mod verify;

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use model::{Error, Result, SqlState, error};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::{Handle, RuntimeFlavor};

pub use blobs::{BLOB_BYTES, Blob, BlobIndex, Throttle, total_blob_bytes};
pub use chunking::Chunking;
pub use cold::{ColdListing, RootRecord};
pub use delete::{DeleteScope, DeletionTime, RetentionPolicy};
pub use envelope::EncryptionKey;
pub use fencing::OwnerRecord;
pub use kafka::WalTopic;
pub use lease::Lease;
pub use manifest::{
    BackupRank, ConsistentPoint, DatabaseBackup, ListedBackup, Manifest, RunBackup, TableBackup, VgroupBackup,
    backup_id,
};
pub use marker::{Marker, OwnerCheck};
pub use objects::{MemoryObjectStore, ObjectStorage};
pub use read_ahead::ReadAhead;
pub use replay_target::{ClockSetback, Replay, ReplayTarget};
pub use restore_plan::{BackupCriteria, CatalogVersion, ReplayRange, RestorePlan, choose_base_backups};
pub use timeline::{ArchiveSegment, LogRange};
pub use verify::is_unreadable_object;

/// The maximum number of concurrent requests for small objects from one reader.
const REQUESTS_MAX: usize = 64;

/// A handle to an object store that holds backups and WAL archives, with the encryption key if there is one.
///
/// Its methods return 58030 if the object store fails, 42501 if it denies access, XX001 if an object is damaged or
/// missing, 55000 if an object is encrypted with a different key, and 0A000 if an object has a newer format.
#[derive(Clone)]
pub struct Archive {
    objects: Arc<dyn ObjectStorage>,
    url: String,
    key: Option<Arc<EncryptionKey>>,
    marker: Option<marker::ExpectedMarker>,
    /// Asked before each write, unless this handle only adds objects of its own.
    owner_check: Option<std::sync::Weak<dyn OwnerCheck>>,
    /// Whether the last check found the cluster's marker, the object that shows that the store is mounted and has not
    /// been emptied.
    marker_seen: Arc<AtomicBool>,
    /// The envelope format of the objects that this handle writes.
    format: u16,
    topic: Option<Arc<WalTopic>>,
}

impl Archive {
    /// Opens the object store at an `s3://`, `gs://`, `az://` or `file://` URL. If the directory `below` is given, a
    /// `file://` URL must point inside it, and an empty `url` means that directory.
    ///
    /// # Errors
    ///
    /// Fails with a hint if the URL is invalid or not allowed.
    pub fn open(url: &str, below: Option<&Path>, key: Option<Arc<EncryptionKey>>) -> Result<Self> {
        let (url, objects) = objects::open(url, below)?;
        Ok(Self::with_store(objects, &url, key))
    }

    /// Creates an archive on top of an object store that is already open.
    #[must_use]
    pub fn with_store(objects: Arc<dyn ObjectStorage>, url: &str, key: Option<Arc<EncryptionKey>>) -> Self {
        Self {
            objects,
            url: url.to_owned(),
            key,
            marker: None,
            owner_check: None,
            marker_seen: Arc::default(),
            format: envelope::FORMAT_PLAIN,
            topic: None,
        }
    }

    /// Returns the normalized URL of the object store.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns whether new objects are encrypted.
    #[must_use]
    pub const fn is_encrypted(&self) -> bool {
        self.key.is_some()
    }

    fn store_error(&self, what: &'static str) -> impl FnOnce(std::io::Error) -> Error {
        move |fault| {
            let state = match fault.kind() {
                ErrorKind::PermissionDenied => SqlState::InsufficientPrivilege,
                ErrorKind::Unsupported => SqlState::FeatureNotSupported,
                _ => SqlState::IoError,
            };
            Error::new(state, format!("cannot {what} {}: {fault}", self.url)).with_hint(
                "Check that the object store is reachable, has free space, and grants access to this process",
            )
        }
    }

    fn corruption_error(&self, name: &str, how: &str) -> Error {
        error!(DataCorrupted, "{}/{name} {how}", self.url)
    }

    async fn list(&self, folder: &str, after: &str) -> Result<Vec<(String, u64)>> {
        if timeline::is_log_object(folder) {
            self.copy_topic().await?;
        }
        let mut objects = self.objects.list(folder, after).await.map_err(self.store_error("list objects in"))?;
        if objects.is_empty() {
            self.check_present().await?;
        }
        objects.sort_unstable();
        Ok(objects)
    }

    async fn remove(&self, name: &str) -> Result<()> {
        self.objects.remove(name).await.map_err(self.store_error("delete from"))
    }

    async fn get(&self, name: &str) -> Result<Option<Bytes>> {
        let mut found = self.objects.get(name).await;
        if matches!(found, Ok(None)) && self.topic.is_some() && timeline::is_log_object(name) {
            self.copy_topic().await?;
            found = self.objects.get(name).await;
        }
        self.check_found(name, found).await
    }

    /// Converts the result of reading the object `name`. That it does not exist is believed only of a mounted store.
    async fn check_found(&self, name: &str, found: std::io::Result<Option<Bytes>>) -> Result<Option<Bytes>> {
        let found = found.map_err(|fault| match fault.kind() {
            ErrorKind::ResourceBusy if !self.objects.is_file_system() => {
                let why = "was archived to a storage class such as Glacier, and cannot be read until it is thawed";
                error!(ObjectNotInPrerequisiteState, "{}/{name} {why}", self.url)
                    .with_cause(model::Cause::FrozenObject)
                    .with_hint("Thaw the objects with your provider's restore request, and remove the lifecycle rule")
            }
            _ => self.store_error("read from")(fault),
        })?;
        if found.is_none() {
            self.check_present().await?;
        }
        Ok(found)
    }

    /// Serializes `value` into the bytes to store as the object `name`, with a checksum and optional encryption. The
    /// content is JSON, so that people can read it without this program.
    fn encode_json(&self, name: &str, value: &impl Serialize) -> Bytes {
        self.seal(name, &serde_json::to_vec(value).expect("all maps have string keys"))
    }

    async fn write(&self, name: &str, value: &(impl Serialize + Sync)) -> Result<()> {
        self.check_writable().await?;
        self.objects.put(name, self.encode_json(name, value)).await.map_err(self.store_error("write to"))
    }

    /// Creates the object `name` unless it exists. Returns the stored value, which is `value` or that of an earlier
    /// writer.
    async fn write_once<T: Serialize + DeserializeOwned>(&self, name: &str, value: T) -> Result<T> {
        if self.write_checked(self.objects.create(name, self.encode_json(name, &value))).await? {
            return Ok(value);
        }
        self.read(name).await?.ok_or_else(|| {
            error!(
                IoError,
                "cannot create {}/{name}: the object store reports that it exists, but a read does not find it",
                self.url
            )
        })
    }

    async fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        let Some(sealed) = self.get(name).await? else { return Ok(None) };
        let read = serde_json::from_slice(&self.unseal(name, sealed)?);
        read.map(Some).map_err(|fault| self.corruption_error(name, &format!("cannot be parsed: {fault}")))
    }

    /// Checks that this dnode sees the object `name`, which another dnode wrote, and that both use the same encryption
    /// key.
    async fn check_shared_object(&self, name: &str) -> Result<()> {
        match self.get(name).await? {
            Some(sealed) if self.has_own_key(&sealed) => Ok(()),
            Some(_) => Err(error!(
                ObjectNotInPrerequisiteState,
                "{}/{name} was written with a different backup_key_file than this dnode uses", self.url
            )
            .with_hint("Set backup_key_file to the same key on every dnode, or leave it unset on all of them")),
            None => Err(error!(
                ObjectNotInPrerequisiteState,
                "this dnode cannot find {}/{name}, which another dnode wrote", self.url
            )
            .with_hint("All dnodes must use the same object store. Make sure that backup_dir is a shared folder")),
        }
    }
}

/// Formats milliseconds since the epoch as a SQL timestamp in UTC.
#[must_use]
pub fn format_time_ms(ms: i64) -> String {
    chrono::DateTime::from_timestamp_millis(ms).unwrap_or_default().format("%Y-%m-%d %H:%M:%S%.3f+00").to_string()
}

/// Runs `work` on a blocking thread. On a single-threaded runtime, as in a simulated cluster, runs it inline.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return work();
    }
    tokio::task::spawn_blocking(work).await.map_err(Error::internal)?
}
