//! Estimates how many rows the scans of a plan would send to the coordinator. Small queries must not pay for that, so
//! most are ruled out without a request.

use std::sync::Arc;

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::execution::TaskContext;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::repartition::RepartitionExec;
use model::scan::RowsRequest;
use model::{DataPlane, Result, VgroupId};

use super::Plan;
use super::placement::{is_work, list_vgroups};
use crate::exec::scan::VgroupScanExec;
use crate::exec::vgroup_read::fetch_statistics;
use crate::plan::runtime::tuning::MeasuredRows;
use crate::plan::scans::{all_nodes, table_of};
use crate::tables::table::{ASSUMED_TABLE_ROWS, NARROW_TABLES_MAX};
use crate::tree::Tree;

/// A vgroup with this many tables of a relation stands for the others, since tables are spread by a hash.
const SAMPLE_TABLES_MIN: usize = 16;

/// The reason for a plan below the threshold.
const TOO_SMALL: &str = "its scans return fewer than distributed_rows_min rows";
/// The reason for a plan whose stages would gain nothing.
pub(super) const NO_WORK: &str = "other dnodes would only pass the rows on";
/// The reason for a plan that needs no other dnode.
pub(super) const ALL_LOCAL: &str = "this dnode leads all its vgroups";

/// The estimated rows of the scans that the vgroups neither aggregate nor limit.
pub(in crate::plan) struct ScanSizes {
    scans: Vec<(Plan, usize)>,
    /// The rows from which a part of the plan gets stages. With 0, every part does that can.
    pub(super) rows_min: usize,
}

impl ScanSizes {
    /// Returns the sizes if they reach `rows_min`, and otherwise the reason why the plan needs no stages.
    pub(super) async fn estimate(
        plane: &dyn DataPlane,
        logical: &LogicalPlan,
        plan: &Plan,
        tasks: &TaskContext,
        rows_min: usize,
    ) -> Result<Result<Self, &'static str>> {
        if rows_min == 0 {
            return Ok(Ok(Self { scans: Vec::new(), rows_min }));
        }

        // Try the reasons that follow from the plan alone first, because estimating takes requests to the vgroups.
        let mut scans = Vec::new();
        let mut has_work = false;
        let mut is_parallel = false;
        let _ = plan.apply(|node| {
            scans.extend(
                node.downcast_ref().and_then(VgroupScanExec::unlimited_requests).map(|requests| (node, requests)),
            );
            has_work |= is_work(node);
            is_parallel |= node.is::<RepartitionExec>();
            Ok(TreeNodeRecursion::Continue)
        });

        let measured = tasks.session_config().get_extension::<MeasuredRows>();
        if scans.is_empty() || measured.is_some_and(|measured| measured.0 < rows_min as f64) {
            return Ok(Err(TOO_SMALL));
        }
        if !has_work {
            return Ok(Err(NO_WORK));
        }
        if !is_parallel
            && matches!(&scans[..], [(_, only)] if count_tables(only).is_some_and(|n| n <= NARROW_TABLES_MAX))
        {
            return Ok(Err("it reads only a few tables"));
        }
        if list_vgroups(plan).into_iter().all(|vgroup| plane.is_leader(vgroup)) {
            return Ok(Err(ALL_LOCAL));
        }

        let hides_tables = !all_nodes(logical, |node| match node {
            LogicalPlan::TableScan(scan) => table_of(scan).is_none_or(|table| !table.has_condition()),
            _ => true,
        });
        let estimates = scans.iter().map(|(_, requests)| estimate_rows(plane, requests, hides_tables));
        let rows = futures::future::try_join_all(estimates).await?;
        if rows.iter().sum::<usize>() < rows_min {
            return Ok(Err(TOO_SMALL));
        }

        Ok(Ok(Self { scans: scans.into_iter().map(|(scan, _)| Arc::clone(scan)).zip(rows).collect(), rows_min }))
    }

    /// Returns the rows of an operator if it is one of the scans, and otherwise 0.
    pub(super) fn rows_of(&self, operator: &Plan) -> usize {
        self.scans.iter().find(|(scan, _)| Arc::ptr_eq(scan, operator)).map_or(0, |(_, rows)| *rows)
    }
}

/// Returns the number of tables that a scan lists, or `None` if it reads all.
fn count_tables(requests: &[(VgroupId, &RowsRequest)]) -> Option<usize> {
    requests.iter().map(|(_, request)| request.series.count()).sum()
}

/// Estimates the rows of one scan. The real statistics would tell a tenant about the tables that are hidden from it.
async fn estimate_rows(
    plane: &dyn DataPlane,
    requests: &[(VgroupId, &RowsRequest)],
    hides_tables: bool,
) -> Result<usize> {
    let listed = count_tables(requests);
    if let Some(tables) = listed.filter(|_| hides_tables) {
        return Ok(tables * ASSUMED_TABLE_ROWS);
    }
    let fetch = |(vgroup, request): &(VgroupId, &RowsRequest)| {
        fetch_statistics(plane, *vgroup, Arc::clone(&request.relation), request.range)
    };
    let Some(sample) = requests.iter().find(|(vgroup, _)| plane.is_leader(*vgroup)).or(requests.first()) else {
        return Ok(0);
    };
    let (tables, rows) = fetch(sample).await?;
    Ok(match listed {
        Some(listed) => rows.saturating_mul(listed) / tables.max(1),
        None if tables >= SAMPLE_TABLES_MIN => rows * requests.len(),
        None => {
            let others = requests.iter().filter(|(vgroup, _)| *vgroup != sample.0).map(fetch);
            rows + futures::future::try_join_all(others).await?.into_iter().map(|(_, rows)| rows).sum::<usize>()
        }
    })
}
