//! Distinguishes an unavailable object store from a new one.
//!
//! An unmounted network share looks like an empty folder and accepts every write. A cluster therefore writes a marker
//! object to each object store that it uses, and its later requests fail if the marker is missing. The marker also
//! holds the token that tells the cluster from its copies.

use std::sync::Weak;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::future::BoxFuture;
use model::recovery::ownership::OwnerToken;
use model::recovery::stores::KeyId;
use model::{Error, Result, SqlState, error};
use serde::{Deserialize, Serialize};

use crate::Archive;
use crate::protected::write_or_keep;

const START_OVER_HINT: &str =
    "To start over, set WAL_ARCHIVE or WAL_REMOTE to '' and then to the URL again, or use BACKUP … WITH (NEW_STORE)";

/// A cluster's expectations of an object store that it has used before: that its marker object is still there, and that
/// writers use the same encryption key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpectedMarker {
    cluster: u64,
    key: Option<KeyId>,
}

/// The content of a marker. Up to version 1.0.0 it was only the id of the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Marker {
    /// The last token of the copy that owns the store.
    pub token: OwnerToken,
    /// The URL under which it was written. It differs in a copy of the store.
    pub url: String,
    /// The time at which it was written.
    pub time_ms: i64,
    /// Not read. Version 1.2.0 needs the field to decode a marker.
    pub place: u32,
    /// If the writer is a standby, the cluster that it follows.
    pub follows: Option<u64>,
}

/// Decides whether this process may write to a store.
pub trait OwnerCheck: Send + Sync {
    /// Fails unless it may, given the token that was just read from the store.
    fn check_owner<'a>(&'a self, url: &'a str, token: Option<OwnerToken>) -> BoxFuture<'a, Result<()>>;
}

fn marker_name(cluster: u64) -> String {
    format!("cluster/{cluster:016x}")
}

impl Archive {
    /// Writes the marker which records that `cluster` uses this object store. Any key can read it.
    ///
    /// A store that forbids replacing objects keeps the first token. No copy of the cluster can delete anything there.
    pub async fn write_marker(&self, cluster: u64, marker: &Marker) -> Result<()> {
        write_or_keep(&self.unencrypted(), &marker_name(cluster), marker).await
    }

    /// Returns the marker of `cluster`, if it has one with a token.
    pub async fn read_marker(&self, cluster: u64) -> Result<Option<Marker>> {
        Ok(self.get_marker(cluster).await?.and_then(|sealed| self.decode_marker(cluster, sealed)))
    }

    /// Returns whether `cluster` has written to this store.
    pub async fn has_marker(&self, cluster: u64) -> Result<bool> {
        Ok(self.get_marker(cluster).await?.is_some())
    }

    async fn get_marker(&self, cluster: u64) -> Result<Option<Bytes>> {
        self.objects.get(&marker_name(cluster)).await.map_err(self.store_error("read from"))
    }

    fn decode_marker(&self, cluster: u64, sealed: Bytes) -> Option<Marker> {
        serde_json::from_slice(&self.unseal(&marker_name(cluster), sealed).ok()?).ok()
    }

    /// Returns a handle whose writes fail unless `check` allows them.
    #[must_use]
    pub fn with_owner_check(self, check: Weak<dyn OwnerCheck>) -> Self {
        Self { owner_check: Some(check), ..self }
    }

    /// Returns a handle that need not own the store. It must write only objects that no other cluster uses.
    #[must_use]
    pub fn as_guest(&self) -> Self {
        Self { owner_check: None, marker_seen: Default::default(), ..self.clone() }
    }

    /// Returns a handle whose writes fail if the marker object of `cluster` is missing, which means that the store is
    /// unmounted or was emptied. If `key` is given, writes must also use that encryption key.
    #[must_use]
    pub fn expecting_marker(self, cluster: u64, key: Option<KeyId>) -> Self {
        Self { marker: Some(ExpectedMarker { cluster, key }), ..self }
    }

    /// Returns a handle to the same object store that writes objects without encryption.
    pub(crate) fn unencrypted(&self) -> Self {
        Self { key: None, marker: self.marker.map(|mark| ExpectedMarker { key: None, ..mark }), ..self.clone() }
    }

    /// Returns whether the marker object that this cluster once wrote to the store is missing. False if this handle
    /// expects no marker.
    pub async fn lacks_marker(&self) -> Result<bool> {
        let Some(mark) = self.marker else { return Ok(false) };
        Ok(self.get_marker(mark.cluster).await?.is_none())
    }

    /// Checks that this process may write to the object store.
    ///
    /// # Errors
    ///
    /// 55000 if the process lacks the key that the cluster has used there. 58030 if the object store lacks the
    /// cluster's marker. 55006 if the cluster does not own it.
    pub async fn check_writable(&self) -> Result<()> {
        self.check_key()?;
        let checked = self.check_marker().await;
        self.marker_seen.store(checked.is_ok(), Ordering::Relaxed);
        checked
    }

    /// Like [`Self::check_writable`], but with any key.
    pub async fn check_marker(&self) -> Result<()> {
        let mut token = None;
        if let Some(ExpectedMarker { cluster, .. }) = self.marker {
            let sealed =
                self.get_marker(cluster).await?.ok_or_else(|| self.missing_store_error("this cluster's marker"))?;
            token = self.decode_marker(cluster, sealed).map(|marker| marker.token);
        }
        let Some(check) = &self.owner_check else { return Ok(()) };
        check
            .upgrade()
            .ok_or_else(|| error!(AdminShutdown, "the dnode is shutting down"))?
            .check_owner(&self.url, token)
            .await
    }

    /// Fails if the store looks unmounted or emptied: it has neither the cluster's marker object nor any backup. Call
    /// this after a read has found nothing. A missing marker alone is not an error, because backups must stay readable
    /// without it.
    pub(crate) async fn check_present(&self) -> Result<()> {
        if self.lacks_marker().await?
            && self.objects.list("backup", "").await.map_err(self.store_error("list objects in"))?.is_empty()
        {
            return Err(self.missing_store_error("this cluster's marker"));
        }
        Ok(())
    }

    /// Performs `write`, and fails if the cluster's marker object is missing, which means that the store is unmounted
    /// or was emptied. To reduce latency, the check runs concurrently with the write where that is safe.
    pub(crate) async fn write_checked<T>(&self, write: impl Future<Output = std::io::Result<T>>) -> Result<T> {
        let write = async { write.await.map_err(self.store_error("write to")) };
        self.check_key()?;
        if let Some(check) = self.owner_check.as_ref().and_then(Weak::upgrade) {
            check.check_owner(&self.url, None).await?;
        }
        // Checking concurrently saves a round trip. At worst it leaves one object in a bucket that was just emptied.
        if !self.objects.is_file_system() && self.marker_seen.load(Ordering::Relaxed) {
            return tokio::try_join!(biased; write, self.check_writable()).map(|(written, ())| written);
        }
        self.check_writable().await?;
        let written = write.await?;
        if self.objects.is_file_system() {
            self.check_writable().await?;
        }
        Ok(written)
    }

    pub(crate) fn check_key(&self) -> Result<()> {
        match self.marker.and_then(|mark| mark.key) {
            Some(key) if self.key_id() != Some(key) => Err(self.missing_key_error()),
            _ => Ok(()),
        }
    }

    /// Fails if the last backup in the object store is encrypted with a key that this process does not have.
    pub async fn check_key_of_last_backup(&self) -> Result<()> {
        let names = self.list("backup", "").await?;
        let Some((last, _)) = names.iter().rfind(|(name, _)| name.ends_with("/manifest")) else { return Ok(()) };
        match self.get(last).await?.map(|sealed| self.unseal(last, sealed)) {
            Some(Err(error)) if error.state() == SqlState::ObjectNotInPrerequisiteState => {
                Err(self.missing_key_error())
            }
            _ => Ok(()),
        }
    }

    /// Returns the 55000 error for an object store whose encryption key this process does not have.
    pub(crate) fn missing_key_error(&self) -> Error {
        let fault = if self.is_encrypted() { "holds a different key" } else { "is not set" };
        error!(ObjectNotInPrerequisiteState, "{} is encrypted, but backup_key_file {fault}", self.url)
            .with_hint(format!("Set backup_key_file to this object store's key on every dnode. {START_OVER_HINT}"))
    }

    /// Returns the 58030 error for an object store that has lost its contents. `object` describes the object that was
    /// not found.
    pub(crate) fn missing_store_error(&self, object: &str) -> Error {
        error!(IoError, "object store {} is missing or was emptied: {object} was not found", self.url)
            .with_hint(format!("Check that the object store is mounted on every dnode. {START_OVER_HINT}"))
    }
}
