//! Generates the system tables that operators use to watch the cluster: `ins_transactions`, `ins_alerts`,
//! `ins_health`, `ins_redundancy`, `ins_cold_storage` and `ins_versions`.

use model::Result;
use model::catalog::moves::{Split, Transaction, TransactionKind};
use model::plane::{Command, Reply, Status};
use model::recovery::backup::{BackupCommand, BackupProgress};

use crate::catalogs::CatalogContext;
use crate::catalogs::rows::{Cell, RowsBuilder, timestamp_cell};

/// Adds one row to `ins_transactions` for each long-running cluster operation. In the progress figure, a finished
/// replica move counts fully, and a running move counts in proportion to the bytes transferred.
pub(crate) async fn transactions(context: &CatalogContext, rows: &mut RowsBuilder, status: &Status) -> Result<()> {
    let work = &context.catalog.work;
    let transfers = fetch_backup_progress(context).await?;
    for (id, transaction) in &work.transactions {
        let moving_vgroups: Vec<_> = work
            .moves
            .iter()
            .filter(|(_, vgroup_move)| vgroup_move.transaction == *id)
            .map(|(vgroup, _)| *vgroup)
            .collect();
        let finished = u64::from(transaction.moves).saturating_sub(moving_vgroups.len() as u64);

        let mut percent_sum = finished * 100;
        let mut bytes = 0;
        let mut done_bytes = 0;
        let mut stages = Vec::new();
        for vgroup in &moving_vgroups {
            let Some(progress) = status.moves.iter().find(|progress| progress.vgroup == *vgroup) else { continue };
            let part = progress.done.min(progress.bytes).saturating_mul(100).checked_div(progress.bytes);
            // Changing the voters is the last step, and it is short.
            let is_last_step = progress.stage == "vote" || progress.stage == "remove";
            percent_sum += part.unwrap_or(0).min(99).max(if is_last_step { 99 } else { 0 });
            bytes += progress.bytes;
            done_bytes += progress.done.min(progress.bytes);
            stages.push(format!("vgroup {}: {}, {} entries behind", vgroup.0, progress.stage, progress.lag));
        }

        let mut failures = 0;
        for transfer in transfers.iter().filter(|transfer| transfer.transaction == *id) {
            bytes += transfer.bytes;
            done_bytes += transfer.done;
            failures += transfer.failures;
            stages.extend(transfer.failure.iter().map(|why| format!("retried after: {why}")));
        }
        if let TransactionKind::Restore(restore) = &transaction.purpose {
            stages.extend(context.catalog.restore_obstacle(&restore.slice).map(|why| format!("stalled: {why}")));
        }

        // An operation without moves is measured by its bytes.
        let percent =
            percent_sum.checked_div(u64::from(transaction.moves)).or((done_bytes * 99).checked_div(bytes)).unwrap_or(0);
        let number = |value: u64| Cell::Int(i64::try_from(value).unwrap_or(i64::MAX));
        rows.add([
            ("id", number(*id)),
            ("create_time", timestamp_cell(transaction.created_ms)),
            ("stage", if transaction.killed { "undo" } else { "execute" }.into()),
            ("oper", operation_name(&transaction.purpose).into()),
            ("db", database_name(context, transaction).into()),
            ("failed_times", failures.into()),
            ("last_action_info", describe_transaction(transaction, &stages).into()),
            ("vgroups", transaction.moves.into()),
            ("finished", number(finished)),
            ("progress(%)", number(percent.min(100))),
            ("bytes", number(bytes)),
            ("bytes_done", number(done_bytes)),
        ]);
    }
    Ok(())
}

/// Fetches the progress of running backups and restores. If none is running, no request is sent.
async fn fetch_backup_progress(context: &CatalogContext) -> Result<Vec<BackupProgress>> {
    let mut transactions = context.catalog.work.transactions.values();
    if transactions
        .any(|transaction| matches!(transaction.purpose, TransactionKind::Backup(_) | TransactionKind::Restore(_)))
        && let Reply::Progress(progress) = context.plane.admin(Command::Recovery(BackupCommand::Progress)).await?
    {
        return Ok(progress);
    }
    Ok(Vec::new())
}

fn operation_name(purpose: &TransactionKind) -> &'static str {
    match purpose {
        TransactionKind::Redistribute(_) => "redistribute-vgroup",
        TransactionKind::Balance => "balance-vgroup",
        TransactionKind::Replica { .. } => "alter-db-replica",
        TransactionKind::DropDnode { .. } => "drop-dnode",
        TransactionKind::Split(_) => "split-vgroup",
        TransactionKind::Backup(_) => "backup",
        TransactionKind::Restore(_) => "restore",
    }
}

fn database_name(context: &CatalogContext, transaction: &Transaction) -> Option<String> {
    let id = match &transaction.purpose {
        TransactionKind::Replica { database, .. } => *database,
        TransactionKind::Redistribute(vgroup) | TransactionKind::Split(Split { vgroup, .. }) => {
            context.catalog.vgroups.get(vgroup)?.database
        }
        TransactionKind::Backup(backup) if backup.databases.len() == 1 => backup.databases[0],
        TransactionKind::Restore(restore) => return Some(restore.slice.database.name.clone()),
        TransactionKind::Backup(_) | TransactionKind::Balance | TransactionKind::DropDnode { .. } => return None,
    };
    context.catalog.database_by_id(id).map(|database| database.name.clone())
}

fn describe_transaction(transaction: &Transaction, stages: &[String]) -> String {
    let mut parts = match &transaction.purpose {
        TransactionKind::DropDnode { dnode, force, .. } => {
            vec![format!("dnode {}{}", dnode.0, if *force { ", by force" } else { "" })]
        }
        TransactionKind::Backup(backup) => vec![format!("backup {}", backup.id)],
        TransactionKind::Restore(restore) => vec![format!("from backup {}", restore.point.backup)],
        _ => Vec::new(),
    };
    parts.extend_from_slice(stages);
    parts.join("; ")
}

/// Adds one row for each alert, oldest first. These are the past alerts in the catalog and the currently active ones.
/// Then adds one row for each vnode that is faulty or offline.
pub(crate) fn alerts(context: &CatalogContext, rows: &mut RowsBuilder, status: &Status) {
    let mut alerts = [&context.catalog.work.alerts[..], &status.alerts].concat();
    alerts.sort_by_key(|alert| alert.time_ms);
    for alert in &alerts {
        rows.add([
            ("time", timestamp_cell(alert.time_ms)),
            ("dnode_id", alert.dnode.0.into()),
            ("name", (&alert.name).into()),
            ("message", (&alert.message).into()),
        ]);
    }
    for vnode in &status.vnodes {
        let what = match &vnode.fault {
            Some(fault) => fault.clone(),
            None if vnode.role == "offline" => {
                format!("the vnode is not open; run SHOW ALERTS on dnode {} for the reason", vnode.dnode.0)
            }
            None => continue,
        };
        rows.add([
            ("time", timestamp_cell(vnode.role_ms)),
            ("dnode_id", vnode.dnode.0.into()),
            ("name", model::AlertKind::Broken.name().into()),
            ("message", format!("the replica of vgroup {} on dnode {}: {what}", vnode.vgroup.0, vnode.dnode.0).into()),
        ]);
    }
}

/// Adds one row to `ins_versions` for each dnode, with its software version and the feature level that it supports.
/// This shows which older dnodes keep the cluster from enabling new features.
pub(crate) async fn versions(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    let Reply::Versions(known) = context.plane.admin(Command::Versions).await? else { return Ok(()) };
    for dnode in context.catalog.dnodes.values() {
        let report = known.iter().find(|report| report.dnode == dnode.id);
        rows.add([
            ("dnode_id", dnode.id.0.into()),
            ("endpoint", (&dnode.endpoint).into()),
            ("version", report.map_or(Cell::Null, |report| (&report.version).into())),
            ("level", report.map_or(Cell::Null, |report| report.level.into())),
            ("cluster_level", context.catalog.level.into()),
        ]);
    }
    Ok(())
}

/// Adds one row to `ins_health` for each dnode, which says whether it can be stopped now.
pub(crate) async fn add_health(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    let Reply::Redundancy(redundancy) = context.plane.admin(Command::Redundancy).await? else { return Ok(()) };
    for (dnode, status) in &redundancy.dnodes {
        let reason = redundancy.explain_unsafe_stop(*dnode);
        rows.add([
            ("dnode_id", dnode.0.into()),
            ("endpoint", context.catalog.dnodes.get(dnode).map(|dnode| dnode.endpoint.clone()).into()),
            ("status", status.into()),
            ("safe_to_stop", reason.is_none().into()),
            ("reason", reason.into()),
        ]);
    }
    Ok(())
}

/// Adds one row to `ins_redundancy` for the mnodes and for each vgroup.
pub(crate) async fn add_redundancy(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    let Reply::Redundancy(redundancy) = context.plane.admin(Command::Redundancy).await? else { return Ok(()) };
    for group in &redundancy.groups {
        let vgroup = context.catalog.vgroups.get(&group.id);
        let lagging = group.voters.iter().filter(|voter| !voter.is_ready).map(|voter| voter.dnode.0);
        let lagging = std::collections::BTreeSet::from_iter(lagging).into_iter().map(|dnode| dnode.to_string());
        rows.add([
            ("vgroup_id", group.id.0.into()),
            ("db_name", vgroup.map_or(Cell::Null, |vgroup| super::database_name(context, vgroup))),
            ("replicas_wanted", (group.replicas_wanted as i64).into()),
            ("replicas_ready", (group.replicas_ready() as i64).into()),
            ("failures_tolerated", group.failures_tolerated().into()),
            ("dnodes_not_ready", lagging.reduce(|list, dnode| format!("{list}, {dnode}")).into()),
        ]);
    }
    Ok(())
}

/// Adds one row to `ins_cold_storage` for each store of each database. Only superusers see them, because of the URLs.
pub(crate) async fn add_cold_storage(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    if context.catalog.cold.roots.is_empty() || !context.catalog.is_superuser(&context.user) {
        return Ok(());
    }
    let Reply::Cold(stores) = context.plane.admin(Command::Cold(model::cold::ColdCommand::Status)).await? else {
        return Ok(());
    };
    for store in stores {
        rows.add([
            ("db_name", store.database.into()),
            ("url", store.url.into()),
            ("cold_after_minutes", store.after_minutes.map(i64::from).into()),
            ("state", store.state.into()),
            ("reason", store.reason.into()),
            ("local_bytes", (store.local_bytes as i64).into()),
            ("cold_bytes", (store.cold_bytes as i64).into()),
            ("due_bytes", (store.due_bytes as i64).into()),
            ("garbage_bytes", (store.garbage_bytes as i64).into()),
        ]);
    }
    Ok(())
}
