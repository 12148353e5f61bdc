//! Gathers the dnodes' reports about cold storage, and summarizes them for SHOW COLD STORAGE.

use std::collections::BTreeMap;

use futures::future::join_all;
use model::catalog::Catalog;
use model::cold::{ColdRoot, ColdStatus};
use model::{DatabaseId, DnodeId, VgroupId};
use tokio::time::timeout_at;

use crate::context::DnodeContext;
use crate::peers::recovery::{ColdReport, ColdTask, RecoveryTask, TaskResponse};
use crate::tasks::TaskClient;

pub(super) const DAY_MS: i64 = 86_400_000;

/// Returns the reports of the dnodes that respond in time.
pub(super) async fn ask_dnodes(
    tasks: &TaskClient,
    context: &DnodeContext,
    database: DatabaseId,
    applied: Option<BTreeMap<VgroupId, u64>>,
) -> BTreeMap<DnodeId, ColdReport> {
    let catalog = context.catalog();
    let task = &RecoveryTask::Cold(ColdTask::Report(database, applied));
    let ask = |dnode| async move {
        let response = timeout_at(context.deadline(), tasks.run_on_dnode(dnode, task.clone())).await;
        if let Ok(Ok(TaskResponse::Cold(report))) = response { Some((dnode, report)) } else { None }
    };
    join_all(catalog.dnodes.keys().copied().map(ask)).await.into_iter().flatten().collect()
}

/// Describes the damage or the lack of garbage collection that the catalog shows for a root.
pub(super) fn describe_problem(root: &ColdRoot, now_ms: i64) -> Option<String> {
    let overdue = "no garbage was collected for a day. TRIM DATABASE shows why";
    root.damage.clone().or_else(|| (now_ms - root.collected_ms > DAY_MS).then(|| overdue.to_owned()))
}

/// Returns a row for each store of each database.
pub(super) async fn collect(tasks: &TaskClient, context: &DnodeContext, now_ms: i64) -> Vec<ColdStatus> {
    let catalog = context.catalog();
    let mut stores = BTreeMap::<_, Vec<&ColdRoot>>::new();
    for root in catalog.cold.roots.values() {
        stores.entry((root.database, &root.url)).or_default().push(root);
    }
    let requests: Vec<_> = stores.keys().map(|(database, _)| ask_dnodes(tasks, context, *database, None)).collect();
    let reports = join_all(requests).await;
    stores.values().zip(&reports).map(|(roots, reports)| summarize(&catalog, roots, reports, now_ms)).collect()
}

fn summarize(
    catalog: &Catalog,
    roots: &[&ColdRoot],
    reports: &BTreeMap<DnodeId, ColdReport>,
    now_ms: i64,
) -> ColdStatus {
    let database = catalog.database_by_id(roots[0].database);
    let url = &roots[0].url;
    let options = catalog.cold.databases.get(&roots[0].database).filter(|options| options.url == *url);
    let failure = reports.values().find_map(|report| report.failure.clone());
    let mut status = ColdStatus {
        database: database.map(|database| database.name.clone()),
        url: url.clone(),
        after_minutes: options.map(|options| options.after_minutes),
        reason: failure.or_else(|| roots.iter().find_map(|root| describe_problem(root, now_ms))),
        garbage_bytes: roots.iter().map(|root| root.garbage_bytes).sum(),
        ..ColdStatus::default()
    };
    let mut runs = BTreeMap::new();
    for vgroup in database.iter().flat_map(|database| &database.vgroups) {
        let replicas = || reports.values().filter_map(|report| report.replicas.get(vgroup));
        runs.extend(replicas().filter_map(|usage| usage.runs.get(url)).flatten().map(|run| (run.id, run.bytes())));
        status.local_bytes += replicas().map(|usage| usage.local_bytes).max().unwrap_or(0);
        match replicas().map(|usage| usage.due_bytes).min() {
            Some(due_bytes) => status.due_bytes += due_bytes,
            None => status.reason = Some(format!("no replica of vgroup {} responds", vgroup.0)),
        }
    }
    let state = match options {
        _ if status.reason.is_some() => "failing",
        Some(_) if status.due_bytes > 0 => "offloading",
        Some(_) => "idle",
        None if runs.is_empty() => "deleting",
        None => "leaving",
    };
    ColdStatus { state, cold_bytes: runs.values().sum(), ..status }
}
