//! The chain of clusters that have replaced each other, by promotions and by takeovers of a remote WAL.

use std::collections::BTreeSet;

use model::{Result, SqlState, error};

use crate::{Archive, BackupCriteria, ListedBackup, choose_base_backups, format_time_ms};

fn promotion_object_name(source: u64) -> String {
    format!("promoted/{source:016x}")
}

/// A restore must be possible despite damage to a record that only helps to choose the cluster.
fn ignore_damage<T: Default>(read: Result<T>) -> Result<T> {
    match read {
        Err(error) if matches!(error.state(), SqlState::DataCorrupted | SqlState::ObjectNotInPrerequisiteState) => {
            Ok(T::default())
        }
        read => read,
    }
}

impl Archive {
    /// Records that `successor` has replaced the cluster `source`, and any that had replaced that one. The records are
    /// not encrypted, so that those clusters can read them with any key.
    pub async fn record_promotion(&self, source: u64, successor: u64) -> Result<()> {
        // An unmounted folder would accept the record, and lose it.
        if self.list("backup", "").await?.is_empty() {
            return Err(self.missing_store_error("a backup"));
        }
        let mut chain = self.list_succession(source).await?;
        chain.truncate(chain.iter().position(|cluster| *cluster == successor).unwrap_or(chain.len()));
        // Each record cuts off the rest of the chain, so its end comes first.
        for replaced in chain.into_iter().rev() {
            self.unencrypted().as_guest().write(&promotion_object_name(replaced), &successor).await?;
        }
        Ok(())
    }

    /// Returns the promoted standby that has replaced the cluster `source`, if there is one.
    pub async fn find_promotion(&self, source: u64) -> Result<Option<u64>> {
        self.unencrypted().read(&promotion_object_name(source)).await
    }

    /// Returns `first`, the cluster that has replaced it, and so on.
    pub async fn list_succession(&self, first: u64) -> Result<Vec<u64>> {
        let owners = ignore_damage(self.list_owners().await)?;
        let mut chain = Vec::new();
        let mut next = Some(first);
        while let Some(cluster) = next.filter(|cluster| !chain.contains(cluster)) {
            chain.push(cluster);
            let heir = owners.iter().rposition(|owner| owner.source == cluster).and_then(|last| owners.get(last + 1));
            next = ignore_damage(self.find_promotion(cluster).await)?.or(heir.map(|heir| heir.source));
        }
        Ok(chain)
    }

    /// Returns the cluster that a restore reads by default: the last successor of the one with the newest backup.
    ///
    /// # Errors
    ///
    /// As [`choose_base_backups`]. 55000 if another cluster has gone on with the same databases.
    pub async fn choose_cluster(&self, found: &[ListedBackup], criteria: BackupCriteria<'_>) -> Result<u64> {
        let bases_of = |cluster| choose_base_backups(found, BackupCriteria { cluster, ..criteria });
        let has_backup =
            |cluster: &u64| !bases_of(Some(*cluster)).is_err_and(|error| error.state() == SqlState::UndefinedObject);
        let newest = bases_of(None)?[0].0.cluster;
        // The backup of a standby is older than the archive of its source.
        let source = self.read_marker(newest).await?.and_then(|marker| marker.follows).unwrap_or(newest);
        let chosen = self.list_succession(source).await?.into_iter().rfind(has_backup).unwrap_or(newest);

        let manifests = || found.iter().filter_map(ListedBackup::complete);
        let last_backup_ms = manifests().filter(|backup| backup.cluster == chosen).map(crate::Manifest::rank_ms).max();
        // A restore keeps the time of creation, which tells a copy from an unrelated database.
        let list_origins = |cluster| {
            BTreeSet::from_iter(
                bases_of(Some(cluster)).iter().flatten().map(|(_, saved)| saved.slice.database.created_ms),
            )
        };
        let origins = list_origins(chosen);
        for rival in BTreeSet::from_iter(manifests().map(|backup| backup.cluster)) {
            if rival != chosen
                && !list_origins(rival).is_disjoint(&origins)
                && let Some(marker) = self.read_marker(rival).await?
                && marker.follows.is_none()
                && Some(marker.time_ms) > last_backup_ms
                && (rival == newest || self.list_succession(rival).await?.len() == 1)
            {
                return Err(error!(
                    ObjectNotInPrerequisiteState,
                    "two clusters have continued the same database in {}", self.url
                )
                .with_detail(format!(
                    "Cluster {rival:016x} was running at {}, after the last backup of cluster {chosen:016x}.",
                    format_time_ms(marker.time_ms)
                ))
                .with_hint(format!("Name the one that serves the clients, as in WITH (CLUSTER = '{rival:016x}')")));
            }
        }
        Ok(chosen)
    }
}
