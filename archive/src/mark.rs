//! Tells a store that is away from one that is new. An unmounted share looks like an empty folder and accepts every write, so a
//! cluster leaves a mark in each store, and its later requests fail without that mark.

use std::sync::atomic::Ordering;

use model::stores::KeyId;
use model::{Error, Result, SqlState, error};

use crate::Archive;

const START_OVER: &str =
    "To start over, set WAL_ARCHIVE or WAL_REMOTE to '' and back, or use BACKUP … WITH (NEW_STORE)";

/// The mark that a store must have, and the key that writers must use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpectedMark {
    cluster: u64,
    key: Option<KeyId>,
}

fn name(cluster: u64) -> String {
    format!("cluster/{cluster:016x}")
}

impl Archive {
    /// Writes the mark of a cluster.
    pub async fn write_mark(&self, cluster: u64) -> Result<()> {
        self.write(&name(cluster), &cluster).await
    }

    /// Returns the same store for a cluster that has marked it, and has written to it with `key`.
    #[must_use]
    pub fn expecting_mark(self, cluster: u64, key: Option<KeyId>) -> Self {
        Self { mark: Some(ExpectedMark { cluster, key }), ..self }
    }

    /// Returns the same store for objects that are deliberately not encrypted.
    pub(crate) fn unencrypted(&self) -> Self {
        Self { key: None, mark: self.mark.map(|mark| ExpectedMark { key: None, ..mark }), ..self.clone() }
    }

    /// Returns whether the store answers, but lacks the expected mark.
    pub async fn lacks_mark(&self) -> Result<bool> {
        let Some(mark) = self.mark else { return Ok(false) };
        let found = self.objects.get(&name(mark.cluster)).await;
        self.mark_seen.store(matches!(found, Ok(Some(_))), Ordering::Relaxed);
        Ok(found.map_err(self.failed("read from"))?.is_none())
    }

    /// Checks that this process may write to the store.
    ///
    /// # Errors
    ///
    /// 55000 if it lacks the key that the cluster has used there; 58030 if the store lacks the cluster's mark.
    pub async fn check_writable(&self) -> Result<()> {
        self.check_key()?;
        if self.lacks_mark().await? { Err(self.lost("the mark of this cluster")) } else { Ok(()) }
    }

    /// Checks that an object which was not found is really absent, and not merely the whole store. The mark alone does not decide
    /// this: backups must stay readable without it.
    pub(crate) async fn check_present(&self) -> Result<()> {
        if self.lacks_mark().await?
            && self.objects.list("backup", "").await.map_err(self.failed("look into"))?.is_empty()
        {
            return Err(self.lost("the mark of this cluster"));
        }
        Ok(())
    }

    /// Makes a write that writers may be waiting for, and fails if the store lacks its mark.
    pub(crate) async fn write_checked<T>(&self, write: impl Future<Output = std::io::Result<T>>) -> Result<T> {
        let write = async { write.await.map_err(self.failed("write to")) };
        self.check_key()?;
        // A check beside the write saves a round trip. At worst it leaves one object in a bucket that was just emptied.
        if !self.objects.is_mounted() && self.mark_seen.load(Ordering::Relaxed) {
            return tokio::try_join!(biased; write, self.check_writable()).map(|(written, ())| written);
        }
        self.check_writable().await?;
        let written = write.await?;
        if self.objects.is_mounted() {
            self.check_writable().await?;
        }
        Ok(written)
    }

    fn check_key(&self) -> Result<()> {
        match self.mark.and_then(|mark| mark.key) {
            Some(key) if self.key_id() != Some(key) => Err(self.key_missing()),
            _ => Ok(()),
        }
    }

    /// Refuses a store whose last backup is encrypted with a key that this process lacks.
    pub async fn check_key_of_last_backup(&self) -> Result<()> {
        let names = self.list("backup", "").await?;
        let Some((last, _)) = names.iter().rfind(|(name, _)| name.ends_with("/manifest")) else { return Ok(()) };
        match self.get(last).await?.map(|sealed| self.unseal(last, sealed)) {
            Some(Err(error)) if error.state() == SqlState::ObjectNotInPrerequisiteState => Err(self.key_missing()),
            _ => Ok(()),
        }
    }

    pub(crate) fn key_missing(&self) -> Error {
        let fault = if self.is_encrypted() { "has another key" } else { "is not set" };
        error!(ObjectNotInPrerequisiteState, "{} is encrypted, but backup_key_file {fault}", self.url)
            .with_hint(format!("Start every dnode with the key of that store. {START_OVER}"))
    }

    pub(crate) fn lost(&self, object: &str) -> Error {
        error!(IoError, "{} is missing or was emptied: {object} is not there", self.url)
            .with_hint(format!("Check that the store is mounted on every dnode. {START_OVER}"))
    }
}
