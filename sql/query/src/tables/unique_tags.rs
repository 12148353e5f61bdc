//! Finds out whether the tags by which a window is partitioned tell all scanned tables apart. The window then needs no
//! sort, because the vgroups can return their rows table by table.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::UInt32Type;
use datafusion::common::Result;
use datafusion::common::hash_utils::{RandomState, create_hashes};
use futures::TryStreamExt;
use model::scan::{ScanRequest, Series, TagsRequest};
use model::{ColumnId, DataPlane, Sid, VgroupId};
use sql_context::error::to_datafusion;

/// The most tables that are compared.
const TABLES_MAX: usize = 1 << 18;

/// The names in the PARTITION BY of a query's window, as a hint in its configuration.
pub(crate) struct WindowKeys(pub(crate) Vec<String>);

impl WindowKeys {
    /// Returns the tags of these names, if no two tables agree in all of them. The requests are then restricted to the
    /// tables that were compared.
    pub(super) async fn find_unique_tags(
        &self,
        plane: &dyn DataPlane,
        requests: &mut [(VgroupId, ScanRequest)],
    ) -> Result<Option<Vec<ColumnId>>> {
        let mut tags = Vec::new();
        let mut hashes = HashSet::new();
        let mut compared = Vec::new();
        let hasher = RandomState::default();
        for (vgroup, request) in requests {
            let ScanRequest::Rows(rows) = request else { return Ok(None) };
            tags = self.0.iter().filter_map(|name| Some(rows.relation.tag(name)?.id)).collect();
            // Tables that a transaction has created have no series ids yet.
            if tags.len() < self.0.len() || !rows.overlay.is_empty() {
                return Ok(None);
            }
            let relation = Arc::clone(&rows.relation);
            let series = rows.series.clone();
            let request = TagsRequest { relation, precision: rows.precision, tags: tags.clone(), series, bare: true };
            let mut tables = plane.scan(*vgroup, ScanRequest::Tags(request)).await.map_err(to_datafusion)?;
            let mut sids = Vec::new();
            while let Some(batch) = tables.try_next().await.map_err(to_datafusion)? {
                let mut batch_hashes = vec![0; batch.num_rows()];
                create_hashes(&batch.columns()[1..], &hasher, &mut batch_hashes)?;
                if hashes.len() > TABLES_MAX || !batch_hashes.into_iter().all(|hash| hashes.insert(hash)) {
                    return Ok(None);
                }
                sids.extend(batch.column(0).as_primitive::<UInt32Type>().values().iter().copied().map(Sid));
            }
            sids.sort_unstable();
            compared.push((&mut rows.series, sids));
        }
        for (series, sids) in compared.into_iter().filter(|(series, _)| **series == Series::All) {
            *series = Series::Sids(sids.into());
        }
        Ok(Some(tags))
    }
}
