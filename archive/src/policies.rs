//! Keeps a cluster's backup schedules and its WAL_ARCHIVE beside its remote WAL, for the cluster that takes over.

use std::collections::BTreeMap;

use model::recovery::archival::ClusterArchive;
use model::recovery::schedule::{Schedule, ScheduleStatus};
use model::{Catalog, Result};
use serde::{Deserialize, Serialize};

use crate::Archive;

/// The settings for recovery that belong to no database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryPolicies {
    /// The backup schedules by name, without the state of their runs.
    pub schedules: BTreeMap<String, Schedule>,
    /// The setting of ALTER CLUSTER WAL_ARCHIVE.
    pub archive: Option<ClusterArchive>,
    /// The stores that the cluster does not own. Neither does its successor.
    #[serde(default)]
    pub withheld: BTreeMap<String, model::recovery::ownership::WithholdReason>,
}

impl From<&Catalog> for RecoveryPolicies {
    fn from(catalog: &Catalog) -> Self {
        let mut schedules = catalog.backup_schedules.clone();
        schedules.values_mut().for_each(|schedule| schedule.status = ScheduleStatus::default());
        Self {
            schedules,
            archive: catalog.archival.cluster.clone(),
            withheld: catalog.store_ownership.withheld.clone(),
        }
    }
}

impl RecoveryPolicies {
    /// Returns the URLs that the policies write to.
    #[must_use]
    pub fn list_urls(&self) -> std::collections::BTreeSet<String> {
        let schedules = self.schedules.values().map(|schedule| &schedule.options.url);
        schedules.chain(self.archive.as_ref().map(|archive| &archive.url)).cloned().collect()
    }
}

fn policies_object_name(cluster: u64) -> String {
    format!("policies/{cluster:016x}")
}

impl Archive {
    /// Stores the policies of a cluster.
    ///
    /// # Errors
    ///
    /// If the store fails, or holds no remote WAL, as an unmounted folder does.
    pub async fn write_policies(&self, cluster: u64, policies: &RecoveryPolicies) -> Result<()> {
        if self.list("owner", "").await?.is_empty() {
            return Err(self.missing_store_error("a remote WAL"));
        }
        self.write(&policies_object_name(cluster), policies).await
    }

    /// Reads the policies of a cluster. Versions before 1.0.0 stored none.
    ///
    /// # Errors
    ///
    /// If the store fails, or the object is damaged.
    pub async fn read_policies(&self, cluster: u64) -> Result<Option<RecoveryPolicies>> {
        self.read(&policies_object_name(cluster)).await
    }
}
