//! Sends a scan to another dnode.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::physical_plan::ExecutionPlan;
use model::aggregate::AggregateRequest;
use model::scan::{KeyedRequest, ScanRequest};

use super::VgroupScanExec;
use crate::exec::encoding::{Decoder, Encoder, Portable, refuse};
use crate::exec::end_rows::EndRows;
use crate::exec::pass_through::PassThroughExec;
use crate::exec::snapshot_plane::SnapshotPlane;
use crate::exec::top_rows::TopRows;

impl Portable for VgroupScanExec {
    /// Writes only the requests of the receiving dnode. Its scan keeps the number of partitions, and the others are
    /// empty.
    fn encode(&self, to: &mut Encoder<'_>) -> Result<()> {
        for (_, request) in &self.requests {
            if let ScanRequest::Rows(rows)
            | ScanRequest::Aggregate(AggregateRequest { rows, .. })
            | ScanRequest::Keyed(KeyedRequest { rows, .. }) = request
                && !rows.overlay.is_empty()
            {
                return refuse("the transaction's own rows");
            }
        }
        if self.end_rows.as_ref().is_some_and(|end_rows| end_rows.shared_as.is_some()) {
            return refuse("a shared scan");
        }
        let assigned = (0..self.requests.len()).filter(|at| to.converter.is_assigned(self.requests[*at].0));
        let requests: Vec<_> = assigned.map(|partition| self.bound_request(partition)).collect();
        to.put_properties(&self.properties)?;
        to.put(&(&self.table, requests, &self.projection, &self.alternatives, self.plane.snapshot_id()))?;
        to.put(&self.end_rows.as_ref().map(|end_rows| end_rows.end))?;
        to.put_exprs(&self.dynamic_filters)?;
        to.put_list(self.top_rows.as_slice(), |to, top_rows| {
            to.put(&top_rows.ranking)?;
            to.put_exprs(&top_rows.conditions)
        })
    }

    fn decode(from: &mut Decoder<'_>) -> Result<Arc<dyn ExecutionPlan>> {
        let properties = from.take_properties()?;
        let schema = properties.equivalence_properties().schema();
        let (table, requests, projection, alternatives, snapshot) = from.take()?;
        let scan = Self {
            alternatives,
            end_rows: from.take::<Option<_>>()?.map(|end| EndRows { end, shared_as: None }),
            dynamic_filters: from.take_exprs(schema)?,
            top_rows: from.take_list(|from| Ok(TopRows::new(from.take()?, from.take_exprs(schema)?)))?.pop(),
            ..Self::new(
                SnapshotPlane::attach(from.converter.plane(), snapshot),
                table,
                requests,
                projection,
                Arc::clone(schema),
            )
        };
        Ok(PassThroughExec::declare(Arc::new(scan), properties))
    }
}
