//! Generates the rows of `ins_replicas` and `ins_replica_vgroups`, which show this cluster's inbound and outbound
//! replication links.

use model::Result;
use model::plane::{Command, Reply};
use model::replication::{Mode, Replica};

use crate::catalogs::CatalogContext;
use crate::catalogs::rows::{Cell, RowsBuilder};

const ABANDONED: &str = "abandoned: the link had more than replica_deletes_max pending deletes. See SHOW ALERTS";

/// Adds the rows of `ins_replicas`, which lists replication between clusters. Each database that this cluster receives
/// gets a row, and so does each database that it sends. An inbound link also gets a row of its own if it is interrupted
/// or has no database.
pub(crate) fn add_link_rows(context: &CatalogContext, rows: &mut RowsBuilder) {
    let catalog = &context.catalog;
    for (name, replica) in &catalog.replication.replicas {
        let inbounds =
            catalog.databases.values().filter_map(|database| Some((database, catalog.inbound(database.id)?)));
        let databases: Vec<_> = inbounds.filter(|(_, inbound)| inbound.replica == *name).collect();
        for (database, inbound) in &databases {
            let note = match inbound.stopped {
                true => replica.note.clone().filter(|_| replica.stopped),
                false => catalog.divergence_reason(database.id),
            };
            let task = [("task", database.id.0.into()), ("db_name", (&database.name).into())];
            rows.add(inbound_link_cells(name, replica, inbound.stopped, note.as_ref()).into_iter().chain(task));
        }
        if databases.is_empty() || (replica.note.is_some() && !replica.stopped) {
            rows.add(inbound_link_cells(name, replica, replica.stopped, replica.note.as_ref()));
        }
    }
    for database in catalog.databases.values() {
        let Some(outbound) = catalog.outbound(database.id) else { continue };
        let is_suspended = outbound.mode != Mode::Async && catalog.is_sync_suspended(database.id);
        let note =
            if is_suspended { "taken over: writers do not wait for the sink until it has caught up" } else { "" };
        rows.add([
            ("replica", (&outbound.replica).into()),
            ("source", (&outbound.source).into()),
            ("sink", (&outbound.sink).into()),
            ("db_name", (&database.name).into()),
            ("status", "subscribed".into()),
            ("note", if catalog.abandoned_links.contains(&outbound.link) { ABANDONED } else { note }.into()),
            ("mode", outbound.mode.name().into()),
        ]);
    }
}

fn inbound_link_cells(
    name: &str,
    replica: &Replica,
    stopped: bool,
    note: Option<&String>,
) -> [(&'static str, Cell); 6] {
    let status = match note {
        _ if stopped => "stopped",
        Some(_) => "interrupted",
        None => "running",
    };
    [
        ("replica", name.into()),
        ("source", (&replica.source).into()),
        ("sink", (&replica.sink).into()),
        ("status", status.into()),
        ("note", note.map_or("", String::as_str).into()),
        ("mode", replica.mode.name().into()),
    ]
}

/// Adds the rows of `ins_replica_vgroups`, which shows the progress of replication from another cluster. There is one
/// row for each pair of a local vgroup and a remote vgroup that it receives rows from.
pub(crate) async fn add_vgroup_rows(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    let catalog = &context.catalog;
    if catalog.replication.replicas.is_empty() {
        return Ok(());
    }
    let Reply::ReplicationProgress(reports) = context.plane.admin(Command::ReplicationProgress).await? else {
        return Ok(());
    };
    let number = |value: Option<u64>| Cell::from(value.and_then(|value| i64::try_from(value).ok()));
    for progress in reports {
        let Some((database, inbound)) =
            catalog.database_by_id(progress.database).zip(catalog.inbound(progress.database))
        else {
            continue;
        };
        let replica = catalog.replication.replicas.get(&inbound.replica);
        rows.add([
            ("replica", (&inbound.replica).into()),
            ("db_name", (&database.name).into()),
            ("source", replica.map(|replica| &replica.source).into()),
            ("sink", replica.map(|replica| &replica.sink).into()),
            ("vgroup_id", progress.source_vgroup.map(|vgroup| vgroup.0).into()),
            ("current", number(progress.current)),
            ("latest", number(progress.latest)),
            (
                "diff",
                number(progress.latest.zip(progress.current).map(|(latest, current)| latest.saturating_sub(current))),
            ),
            ("lag_seconds", progress.lag_ms.map_or(Cell::Null, |ms| Cell::Float(ms as f64 / 1e3))),
            ("sink_vgroup_id", progress.vgroup.0.into()),
            ("rows_taken", number(Some(progress.rows))),
        ]);
    }
    Ok(())
}
