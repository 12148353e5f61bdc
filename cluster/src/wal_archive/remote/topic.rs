//! The option VIA, which puts a Kafka topic in front of the store of a remote WAL.

use std::sync::Arc;

use archive::{OwnerRecord, WalTopic};
use model::recovery::RecoveryChange;
use model::{DatabaseId, Result, error};

use super::RemoteWal;

impl RemoteWal {
    /// Checks that a topic works. Unless the store at `url` already uses it, returns it with its present end.
    pub(crate) async fn probe_topic(&self, url: &str, topic: Option<&str>) -> Result<Option<(Arc<WalTopic>, i64)>> {
        let Some(topic) = topic.map(WalTopic::new).transpose()? else { return Ok(None) };
        // The offset is taken first, so that it precedes the writes of a concurrent statement.
        let offset = topic.probe().await?;
        self.router.refresh().await?;
        match self.stores.open_store(url)?.topic().map(WalTopic::url) {
            None => Ok(Some((topic, offset))),
            Some(known) if known == topic.url() => Ok(None),
            Some(known) => Err(error!(ObjectInUse, "the WAL already reaches {url} through {known}")
                .with_hint("To change the topic, first turn off every remote WAL and WAL archive in that store")),
        }
    }

    /// Starts using `topic` for an archived store. The owner record must name the topic in use, or none, before writes
    /// rely on that, because a takeover finds it there.
    pub(super) async fn set_topic(&self, url: &str, topic: Option<&str>) -> Result<()> {
        let new_topic = self.probe_topic(url, topic).await?;
        let mut archive = self.stores.open_store(url)?;
        if let Some((topic, offset)) = &new_topic {
            archive.start_topic(*offset).await?;
            archive = archive.with_topic(Some(Arc::clone(topic)));
        }
        if archive.read_newest_owner().await?.1.as_deref() != archive.topic().map(WalTopic::url) {
            let owner = self.stores.check_store_owner(&archive).await?;
            archive.claim_ownership(OwnerRecord { number: owner.number + 1, ..owner }).await?;
        }
        if let Some((topic, _)) = new_topic {
            self.router
                .apply_recovery_change(RecoveryChange::WalTopic(archive.url().to_owned(), topic.url().to_owned()))
                .await?;
        }
        Ok(())
    }

    /// Copies the topic in front of a database's store, until the job is cancelled. Dnodes other than the mnode leader
    /// do so only to clear a failure.
    pub(crate) async fn keep_topic_copied(&self, database: DatabaseId) {
        while let Some(url) = self.context.catalog().recovery.archives.get(&database).map(|archive| archive.url.clone())
            && let Ok(archive) = self.stores.open_store(&url)
            && let Some(topic) = archive.topic()
        {
            if (self.context.runs_cluster_jobs() || topic.copy_error().is_some()) && archive.copy_topic().await.is_err()
            {
                // The topic keeps the error for the alert.
                tokio::time::sleep(self.context.job_interval()).await;
            } else {
                topic.wait_until_copy_due().await;
            }
        }
    }

    /// Copies all topics at shutdown, because the dnode may stay down for longer than they retain their records.
    pub(crate) async fn copy_topics(&self, deadline: tokio::time::Instant) {
        for url in self.context.catalog().wal_topics.keys() {
            let result =
                tokio::time::timeout_at(deadline, async { self.stores.open_store(url)?.copy_topic().await }).await;
            if result != Ok(Ok(())) {
                tracing::warn!(url, "the last writes are only in Kafka, and are copied at the next start");
            }
        }
    }
}
