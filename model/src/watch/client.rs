//! Sends the operations and queries of a watcher to the vgroups of one database.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BinaryArray, RecordBatch};
use futures::TryStreamExt;
use futures::future::try_join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{PollOptions, Round, TableChange, WatchAction, WatchOp, WatchQuery, WatcherId, WatcherSummary};
use crate::catalog::Vgroup;
use crate::replication::pair::HashRange;
use crate::scan::ScanRequest;
use crate::write::{Change, WriteBatch};
use crate::{DataPlane, DatabaseId, Error, Result, TimeRange, error};

/// Encodes the answer to a [`WatchQuery`].
///
/// # Panics
///
/// If an item cannot be serialized, which does not happen with the types of this module.
pub fn encode_items<T: Serialize>(items: &[T]) -> Vec<RecordBatch> {
    let encode = |item: &T| postcard::to_vec(item).expect("watchers are serializable");
    let batches = items.chunks(256).map(|items| {
        let column: ArrayRef = Arc::new(BinaryArray::from_iter_values(items.iter().map(encode)));
        RecordBatch::try_from_iter([("item", column)]).expect("one column makes a batch")
    });
    batches.collect()
}

/// One watcher in one database.
#[derive(Clone)]
pub struct WatchClient {
    /// The cluster.
    pub plane: Arc<dyn DataPlane>,
    /// The database.
    pub database: DatabaseId,
    /// The watcher.
    pub watcher: WatcherId,
}

impl crate::stream::Topic {
    /// Returns the client of a consumer group.
    ///
    /// # Errors
    ///
    /// As [`Self::source`].
    pub fn group_client(&self, plane: &Arc<dyn DataPlane>, group: &str) -> Result<WatchClient> {
        let watcher = WatcherId { source: self.source()?.suid, owner: self.record.suid, group: Some(group.to_owned()) };
        Ok(WatchClient { plane: Arc::clone(plane), database: self.database.id, watcher })
    }
}

impl WatchClient {
    pub(super) fn change(&self, hashes: HashRange, action: WatchAction) -> Change {
        Change::Watch(WatchOp { watcher: self.watcher.clone(), hashes, action })
    }

    pub(super) async fn write(&self, changes: Vec<Change>) -> Result<()> {
        self.plane.write(WriteBatch { database: self.database, changes }).await?.total().map(drop)
    }

    /// Applies an action in the vgroups with these hashes.
    ///
    /// # Errors
    ///
    /// 40001 if a vnode rejects it, or as [`DataPlane::write`].
    pub async fn send(&self, vgroups: &[HashRange], action: WatchAction) -> Result<()> {
        self.write(vgroups.iter().map(|hashes| self.change(*hashes, action.clone())).collect()).await
    }

    /// Returns the watcher's state in each vgroup with these hashes, or `None` where it has not begun.
    ///
    /// # Errors
    ///
    /// As [`DataPlane::scan`].
    pub async fn poll(&self, hashes: HashRange, options: PollOptions) -> Result<Vec<(Vgroup, Option<WatcherSummary>)>> {
        let answers = self.query(&[hashes], &WatchQuery::Poll(self.watcher.clone(), options)).await?;
        Ok(answers.into_iter().map(|(vgroup, mut found)| (vgroup, found.pop())).collect())
    }

    /// Returns all watchers of the same source, for each vgroup.
    ///
    /// # Errors
    ///
    /// As [`DataPlane::scan`].
    pub async fn list(&self) -> Result<Vec<(Vgroup, Vec<WatcherSummary>)>> {
        self.query(&[HashRange::ALL], &WatchQuery::List(self.watcher.source)).await
    }

    /// Returns a range with the unprocessed changes up to `last_expired`. It is empty if there are none.
    ///
    /// # Errors
    ///
    /// As [`DataPlane::scan`].
    pub async fn find_expired(&self, last_expired: i64, now_ms: i64) -> Result<TimeRange> {
        let query = WatchQuery::Expired { watcher: self.watcher.clone(), last_expired, now_ms };
        let answers = self.query::<TimeRange>(&[HashRange::ALL], &query).await?;
        Ok(answers.into_iter().flat_map(|(_, times)| times).fold(TimeRange::NONE, TimeRange::hull))
    }

    pub(super) async fn read_taken(&self, vgroups: &[HashRange], round: Round) -> Result<Vec<TableChange>> {
        let answers = self.query(vgroups, &WatchQuery::Taken(self.watcher.clone(), round)).await?;
        Ok(answers.into_iter().flat_map(|(_, changes)| changes).collect())
    }

    async fn query<T: DeserializeOwned>(
        &self,
        hashes: &[HashRange],
        query: &WatchQuery,
    ) -> Result<Vec<(Vgroup, Vec<T>)>> {
        let catalog = self.plane.catalog();
        let dropped = || error!(InvalidCatalogName, "database {} does not exist", self.database);
        let mut reads = Vec::new();
        for id in &catalog.database_by_id(self.database).ok_or_else(dropped)?.vgroups {
            let vgroup = &catalog.vgroups[id];
            if hashes.iter().any(|wanted| wanted.intersect(vgroup.hashes()).is_some()) {
                reads.push(self.query_vgroup(vgroup.clone(), query.clone()));
            }
        }
        try_join_all(reads).await
    }

    async fn query_vgroup<T: DeserializeOwned>(&self, vgroup: Vgroup, query: WatchQuery) -> Result<(Vgroup, Vec<T>)> {
        let mut batches = self.plane.scan(vgroup.id, ScanRequest::Watchers(query)).await?;
        let mut items = Vec::new();
        while let Some(batch) = batches.try_next().await? {
            for bytes in batch.column(0).as_binary::<i32>().iter().flatten() {
                items.push(postcard::from_bytes(bytes).map_err(Error::internal)?);
            }
        }
        Ok((vgroup, items))
    }
}
