//! Backups and archived logs outside of the cluster: what lies where in a store, and which of it leads to a state.
//!
//! ```text
//! cluster/<id>                            this cluster has written here, and does not take an empty store for this one
//! piece/<2 hex>/<hash>                    up to 8 MiB of a file. The same name is the same bytes, so backups share them
//! backup/<id>/begun                       a backup is under way, or was cut off
//! backup/<id>/manifest                    it is complete: written last, names all its pieces
//! log/<timeline>/cut/<number>             what the logs of a database have got since the cut before; only ever created
//! log/<timeline>/entries/<number>/<hash>  those entries
//! log/<timeline>/idle                     until when nothing has followed the last cut
//! owner/<number>                          which cluster acknowledges by the logs here; only ever created
//! restoring/<backup>/<random>             a restore reads this backup and its log
//! deleting                                pieces are being removed
//! ```
//!
//! Nothing here knows Raft or RocksDB: the command line reads a store without any server. Start reading at [`Archive`], then
//! `manifest.rs`, `timeline.rs` and `route.rs`.

mod chunking;
mod delete;
mod history;
mod lease;
mod manifest;
mod mark;
mod objects;
mod owner;
mod pieces;
mod read_ahead;
mod route;
mod seal;
mod status;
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

pub use chunking::Chunking;
pub use delete::{Kept, Scope};
pub use lease::Lease;
pub use manifest::{BackupRank, Found, Manifest, Moment, Part, Run, Saved, backup_id};
pub use objects::{Memory, Objects};
pub use owner::Owner;
pub use pieces::{Known, PIECE_BYTES, Piece, Throttle, bytes_of};
pub use read_ahead::ReadAhead;
pub use route::{Choice, Leg, Route, choose};
pub use seal::Key;
pub use timeline::{Cut, Stretch};

/// The most requests for small objects that one reader has in flight.
const REQUESTS_MAX: usize = 64;

/// A store, as far as a key opens it. Its errors are 58030 if it fails, 42501 if it refuses, XX001 for what is damaged or missing,
/// 55000 for what has another key, and 0A000 for a newer format.
#[derive(Clone)]
pub struct Archive {
    objects: Arc<dyn Objects>,
    url: String,
    key: Option<Arc<Key>>,
    mark: Option<mark::ExpectedMark>,
    /// The last check has found the mark.
    mark_seen: Arc<AtomicBool>,
}

impl Archive {
    /// The store at `s3://bucket/prefix` or `file:///folder`. If `below` is given a folder must lie there, and an empty `url` is
    /// that place.
    ///
    /// # Errors
    ///
    /// What is wrong with the URL, and the way out.
    pub fn open(url: &str, below: Option<&Path>, key: Option<Arc<Key>>) -> Result<Self> {
        let (url, objects) = objects::open(url, below)?;
        Ok(Self::over(objects, &url, key))
    }

    /// One over these objects.
    #[must_use]
    pub fn over(objects: Arc<dyn Objects>, url: &str, key: Option<Arc<Key>>) -> Self {
        Self { objects, url: url.to_owned(), key, mark: None, mark_seen: Arc::default() }
    }

    /// Its URL, in one spelling.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Whether what is written is encrypted.
    #[must_use]
    pub const fn is_encrypted(&self) -> bool {
        self.key.is_some()
    }

    fn failed(&self, what: &'static str) -> impl FnOnce(std::io::Error) -> Error {
        move |fault| {
            let state = match fault.kind() {
                ErrorKind::PermissionDenied => SqlState::InsufficientPrivilege,
                ErrorKind::Unsupported => SqlState::FeatureNotSupported,
                _ => SqlState::IoError,
            };
            Error::new(state, format!("cannot {what} {}: {fault}", self.url))
                .with_hint("See that the store is there, has room, and lets this process in")
        }
    }

    fn damaged(&self, name: &str, how: &str) -> Error {
        error!(DataCorrupted, "{}/{name} {how}", self.url)
    }

    async fn list(&self, folder: &str, after: &str) -> Result<Vec<(String, u64)>> {
        let mut all = self.objects.list(folder, after).await.map_err(self.failed("look into"))?;
        if all.is_empty() {
            self.check_present().await?;
        }
        all.sort_unstable();
        Ok(all)
    }

    async fn remove(&self, name: &str) -> Result<()> {
        self.objects.remove(name).await.map_err(self.failed("delete in"))
    }

    async fn get(&self, name: &str) -> Result<Option<Bytes>> {
        let found = self.objects.get(name).await.map_err(self.failed("read from"))?;
        if found.is_none() {
            self.check_present().await?;
        }
        Ok(found)
    }

    /// JSON, which people can read when all else is gone.
    fn document(&self, name: &str, value: &impl Serialize) -> Bytes {
        self.seal(name, &serde_json::to_vec(value).expect("its maps have names as keys"))
    }

    async fn write(&self, name: &str, value: &(impl Serialize + Sync)) -> Result<()> {
        self.check_writable().await?;
        self.objects.put(name, self.document(name, value)).await.map_err(self.failed("write to"))
    }

    /// Gives what has the name from now on: this, or what came first.
    async fn write_once<T: Serialize + DeserializeOwned>(&self, name: &str, value: T) -> Result<T> {
        if self.write_checked(self.objects.create(name, self.document(name, &value))).await? {
            return Ok(value);
        }
        self.read(name).await?.ok_or_else(|| error!(IoError, "{} has neither taken {name} nor got it", self.url))
    }

    async fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        let Some(sealed) = self.get(name).await? else { return Ok(None) };
        let read = serde_json::from_slice(&self.unseal(name, sealed)?);
        read.map(Some).map_err(|fault| self.damaged(name, &format!("cannot be read: {fault}")))
    }

    /// Refuses to work for another dnode unless this one sees what that has written, and has the same key.
    async fn shares(&self, name: &str) -> Result<()> {
        match self.get(name).await? {
            Some(sealed) if self.has_own_key(&sealed) => Ok(()),
            Some(_) => Err(error!(ObjectNotInPrerequisiteState, "{}/{name} has another key than this dnode", self.url)
                .with_hint("All dnodes need the same backup_key_file, or none")),
            None => Err(error!(ObjectNotInPrerequisiteState, "{}/{name} is not there for this dnode", self.url)
                .with_hint("All dnodes must see the same store: a backup_dir has to be a shared folder")),
        }
    }
}

/// A millisecond since the epoch as SQL reads it.
#[must_use]
pub fn time(ms: i64) -> String {
    chrono::DateTime::from_timestamp_millis(ms).unwrap_or_default().format("%Y-%m-%d %H:%M:%S%.3f+00").to_string()
}

/// Runs what may block on a thread of its own. A simulated cluster has none.
async fn aside<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return work();
    }
    tokio::task::spawn_blocking(work).await.map_err(Error::internal)?
}
