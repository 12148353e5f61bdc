//! The drops of time series in a transaction. They wait for COMMIT, although other DDL of time series does not.
//!
//! So a statement that needs a dropped name must first make that drop *final*, and ROLLBACK then fails.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use model::catalog::relations::{RelationEdit, RelationGroup};
use model::catalog::{CatalogChange, RelationChange, View};
use model::schema::{Relation, RelationKind, Table};
use model::write::{Change, Tables, WriteBatch};
use model::{ColumnId, DataPlane, DatabaseId, Result, SqlState, Suid, TimeRange, error, fail};
use sqlparser::ast::ObjectName;
use syntax::build::fold_name_parts;
use syntax::visit::visit_relations;

use super::overlay::SchemaOverlay;
use super::pending_drops::DroppedChild;
use crate::statement::StatementContext;
use crate::statement::internal_queries::parse_internal_query;

/// The number of child tables that one write drops. Their longest names fit in a log entry, and other writes get a
/// turn between the parts.
const DROPS_PER_WRITE: usize = 20_000;
/// The most final changes that the error of a ROLLBACK names.
const REPORTED_CHANGES_MAX: usize = 10;

/// Drops child tables of one super table, given with their uids, either now or at COMMIT. With `if_exists`, it skips
/// those that another session drops first.
pub(crate) async fn drop_children(
    context: &mut StatementContext,
    (database, parent): (DatabaseId, Suid),
    uids: BTreeMap<String, u64>,
    if_exists: bool,
) -> Result<()> {
    if !context.defers_ddl() {
        let names = Vec::from_iter(uids.into_keys());
        return store_child_drops(&*context.engine.plane, database, parent, &names, if_exists).await;
    }
    let savepoints = context.transaction.savepoint_count();
    context.open_overlay().await?.with_drops(|drops| {
        drops
            .children
            .extend(uids.into_iter().map(|(name, uid)| ((database, name), DroppedChild { parent, uid, savepoints })));
        drops.step_count += 1;
    });
    Ok(())
}

/// Drops a column or tag of a time series at COMMIT.
pub(crate) async fn defer_column_drop(
    context: &mut StatementContext,
    table: &Relation,
    column: ColumnId,
) -> Result<()> {
    context.engine.plane.check_change(&context.plane().catalog(), &plan_column_drop(table, column))?;
    let savepoints = context.transaction.savepoint_count();
    let overlay = context.open_overlay().await?;
    overlay.with_drops(|drops| {
        drops.columns.insert((table.suid, column), savepoints);
        drops.step_count += 1;
    });
    overlay.forget_catalog();
    Ok(())
}

/// Fails if the catalog would reject `change` after the transaction's drops. Call it before a drop becomes final.
pub(crate) fn check_after_drops(context: &StatementContext, change: &CatalogChange) -> Result<()> {
    let Some(overlay) = context.pending_ddl.as_ref().map(|pending| &pending.0) else { return Ok(()) };
    if overlay.with_drops(|drops| drops.step_count == 0) && overlay.list_dropped().is_empty() {
        return Ok(());
    }
    overlay.check_change(&overlay.catalog(), change)
}

/// Returns a time series with the columns whose drop waits for COMMIT. DDL that replaces its definition at once must
/// start from this.
pub(crate) fn with_dropped_columns(context: &StatementContext, table: &Arc<Relation>) -> Arc<Relation> {
    let stored = context.engine.plane.catalog();
    let found = stored.relation(table.suid).map(|(_, found)| found).filter(|found| found.version == table.version);
    Arc::clone(found.unwrap_or(table))
}

/// Makes the drops final that keep DDL from using `names` at once.
pub(crate) async fn free_names(context: &mut StatementContext, database: DatabaseId, names: Vec<String>) -> Result<()> {
    let Some(overlay) = context.pending_ddl.as_ref().map(|pending| Arc::clone(&pending.0)) else { return Ok(()) };
    let stored = context.engine.plane.catalog();
    let overlaid = overlay.catalog();
    let Some((stored, overlaid)) = stored.database_by_id(database).zip(overlaid.database_by_id(database)) else {
        return Ok(());
    };
    let wanted: BTreeSet<&String> = names.iter().filter(|name| !overlaid.has_object(name)).collect();
    let targets = stored.relations.group(RelationGroup::StreamTargets);
    let targets = targets.filter(|table| table.stream().is_some_and(|stream| wanted.contains(&stream.name)));
    // ROLLBACK must bring a plain table or an ordinary view back, so its name stays taken.
    let may_be_final = |table: &&Arc<Relation>| table.is_time_series() || table.topic().is_some();
    let tables = wanted.iter().filter_map(|name| stored.relations.get(*name)).chain(targets).filter(may_be_final);
    let mut objects = BTreeMap::new();
    for table in tables {
        let view = table.stream().and_then(|stream| stored.views.get(&stream.name));
        objects.insert(table.suid, table.name.clone());
        objects.extend(view.map(|view| (view.suid, view.name.clone())));
    }
    Box::pin(finalize_drops(&*context.engine.plane, &overlay, database, objects)).await?;
    Box::pin(free_child_names(context, database, names)).await
}

/// Makes the drops final that keep child tables under `names`, also that of their super table.
pub(crate) async fn free_child_names(
    context: &mut StatementContext,
    database: DatabaseId,
    names: Vec<String>,
) -> Result<()> {
    let Some(overlay) = context.pending_ddl.as_ref().map(|pending| Arc::clone(&pending.0)) else { return Ok(()) };
    let plane = Arc::clone(&context.engine.plane);
    let stored = plane.catalog();
    let is_super = |suid: &Suid| stored.relation(*suid).is_some_and(|(_, table)| table.kind == RelationKind::Super);
    if overlay.with_drops(|drops| drops.children.is_empty()) && !overlay.list_dropped().keys().any(is_super) {
        return Ok(());
    }

    let mut parents = BTreeMap::new();
    for table in plane.lookup(database, &names).await?.into_iter().flatten() {
        let Table::Child(child) = table else { continue };
        parents.insert(child.parent.suid, child.parent.name.clone());
        let key = (database, child.name.clone());
        let dropped = overlay.with_drops(|drops| drops.children.get(&key).copied());
        let Some(DroppedChild { parent: suid, uid, savepoints }) = dropped else { continue };
        if uid != child.uid {
            return Err(replaced_child_error(&child.name));
        }
        store_child_drops(&*plane, database, suid, std::slice::from_ref(&child.name), true).await?;
        overlay.with_drops(|drops| {
            drops.children.remove(&key);
            drops.final_changes.push((format!("the drop of \"{}\"", child.name), savepoints));
        });

        // Rows are buffered under the name of their table, and must not reach its successor.
        let is_written = |change: &Change| match change {
            Change::Rows(rows) => rows.tables.iter().any(|table| table.name.as_str() == child.name),
            _ => false,
        };
        if context.transaction.changes_since(0).any(is_written) {
            let change = Change::DeleteRange { suid, tables: Tables::Named(vec![child.name]), range: TimeRange::ALL };
            context.transaction.buffer_write(WriteBatch { database, changes: vec![change] })?;
        }
    }
    finalize_drops(&*plane, &overlay, database, parents).await
}

/// Makes the drop of the column or tag with this name final, if the transaction has dropped one.
pub(crate) async fn free_column_name(context: &StatementContext, table: Suid, name: &str) -> Result<()> {
    let stored = context.engine.plane.catalog();
    let found = stored.relation(table).and_then(|(_, table)| table.column(name).or(table.tag(name)));
    let Some((pending, column)) = context.pending_ddl.as_ref().zip(found) else { return Ok(()) };
    let key = (table, column.id);
    let Some(savepoints) = pending.0.with_drops(|drops| drops.columns.get(&key).copied()) else { return Ok(()) };
    store_column_drop(&*context.engine.plane, table, column.id).await?;
    pending.0.with_drops(|drops| {
        drops.columns.remove(&key);
        drops.final_changes.push((format!("the drop of column \"{name}\""), savepoints));
    });
    Ok(())
}

/// Drops those of `objects` at once that the transaction has dropped.
async fn finalize_drops(
    plane: &dyn DataPlane,
    overlay: &SchemaOverlay,
    database: DatabaseId,
    mut objects: BTreeMap<Suid, String>,
) -> Result<()> {
    let dropped = overlay.list_dropped();
    objects.retain(|suid, _| dropped.contains_key(suid));
    if objects.is_empty() {
        return Ok(());
    }
    let edit = RelationEdit { dropped: objects.keys().copied().collect(), ..RelationEdit::default() };
    plane.change_catalog(CatalogChange::PutRelations { database, edit }).await?;
    let changes = objects.iter().map(|(suid, name)| (format!("the drop of \"{name}\""), dropped[suid]));
    overlay.with_drops(|drops| drops.final_changes.extend(changes));
    Ok(())
}

/// Records a change that has taken effect at once and destroys something, so that ROLLBACK reports it.
pub(crate) async fn record_final_change(context: &mut StatementContext, description: String) -> Result<()> {
    if context.transaction.is_block() {
        let savepoints = context.transaction.savepoint_count();
        context.open_overlay().await?.with_drops(|drops| drops.final_changes.push((description, savepoints)));
    }
    Ok(())
}

/// Fails if a change since the last of `savepoints` open savepoints is final.
pub(crate) fn check_undoable(context: &StatementContext, savepoints: usize) -> Result<()> {
    let Some(pending) = &context.pending_ddl else { return Ok(()) };
    let changes = pending.0.with_drops(|drops| drops.final_changes.clone());
    let mut changes: Vec<_> =
        changes.into_iter().filter(|(_, level)| *level >= savepoints).map(|(text, _)| text).collect();
    if changes.is_empty() {
        return Ok(());
    }
    if changes.len() > REPORTED_CHANGES_MAX {
        changes.truncate(REPORTED_CHANGES_MAX);
        changes.push("and more".to_owned());
    }
    Err(error!(ObjectNotInPrerequisiteState, "ROLLBACK cannot undo {}", changes.join(", "))
        .with_detail("That change had to take effect before COMMIT. The other uncommitted changes were rolled back."))
}

/// Fails if another session has meanwhile created something that the drops of a committing transaction would take
/// along or break.
pub(super) async fn check_drops(plane: &dyn DataPlane, overlay: &SchemaOverlay) -> Result<()> {
    let drops = overlay.with_drops(|drops| drops.clone());
    for ((database, _), names) in drops.group_children() {
        for table in plane.lookup(database, &names).await?.into_iter().flatten() {
            let Table::Child(child) = table else { continue };
            if drops.children.get(&(database, child.name.clone())).is_some_and(|dropped| dropped.uid != child.uid) {
                return Err(replaced_child_error(&child.name));
            }
        }
    }

    let stored = plane.catalog();
    let dropped = overlay.list_dropped();
    let is_newer = |suid: Suid| suid >= overlay.first_new_suid && !dropped.contains_key(&suid);
    let columns = drops.columns.keys().map(|(suid, column)| (*suid, Some(*column)));
    for (suid, column) in dropped.keys().map(|suid| (*suid, None)).chain(columns) {
        let Some((database, table)) = stored.relation(suid).filter(|(_, table)| table.is_time_series()) else {
            continue;
        };
        let column = table.columns.iter().chain(&table.tags).find(|known| Some(known.id) == column);
        let views = database.views.values().filter(|view| is_newer(view.suid) && names_table(view, &table.name));
        let views = views
            .filter(|view| column.is_none_or(|column| view.query.to_lowercase().contains(&column.name.to_lowercase())));
        let mut dependents: Vec<_> = views.map(|view| format!("view {}", view.name)).collect();

        // The catalog itself protects the columns that streams and topics read.
        if column.is_none() {
            let (streams, topics) = stored.readers(suid);
            let streams = streams.iter().filter(|stream| is_newer(stream.target.suid));
            let topics = topics.iter().filter(|topic| is_newer(topic.record.suid));
            dependents.extend(streams.map(model::stream::Stream::describe));
            dependents.extend(topics.map(|topic| format!("topic {}", topic.record.name)));
        }
        if let Some(dependent) = dependents.first() {
            fail!(
                DependentObjectsStillExist,
                "cannot commit a drop in table {}: {dependent} now depends on it",
                table.name
            );
        }
    }
    Ok(())
}

/// Returns whether the query of a view has a table of this name, in any schema or database.
fn names_table(view: &View, table: &str) -> bool {
    let stop_at_table = |name: &ObjectName| match fold_name_parts(name).last() {
        Some(last) if last == table => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    };
    parse_internal_query(&view.query).is_ok_and(|query| visit_relations(&*query, stop_at_table).is_break())
}

pub(super) fn replaced_child_error(name: &str) -> model::Error {
    error!(SerializationFailure, "table \"{name}\" was dropped and created again by another session")
}

/// Drops the child tables, columns and tags of a committing transaction. It first writes the rows that `batches` have
/// for their time series, because those may name them.
pub(super) async fn commit_drops(
    context: &StatementContext,
    overlay: &SchemaOverlay,
    batches: &mut Vec<WriteBatch>,
) -> Result<()> {
    let plane = &*context.engine.plane;
    let drops = overlay.with_drops(|drops| drops.clone());
    let dropped = overlay.list_dropped();
    let mut children = drops.group_children();
    children.retain(|(_, parent), _| !dropped.contains_key(parent));
    let tables: BTreeSet<Suid> =
        children.keys().map(|(_, suid)| *suid).chain(drops.columns.keys().map(|(suid, _)| *suid)).collect();
    for WriteBatch { database, changes } in batches.iter_mut() {
        let changes: Vec<_> = changes.extract_if(.., |change| tables.contains(&change.suid())).collect();
        if !changes.is_empty() {
            context.write_under_locks(WriteBatch { database: *database, changes }, false).await?;
        }
    }
    batches.retain(|batch| !batch.changes.is_empty());

    for ((database, parent), names) in children {
        store_child_drops(plane, database, parent, &names, true).await?;
    }
    for (table, column) in drops.columns.into_keys() {
        store_column_drop(plane, table, column).await?;
    }
    Ok(())
}

/// Drops a column or tag at once, unless it is gone.
async fn store_column_drop(plane: &dyn DataPlane, suid: Suid, id: ColumnId) -> Result<()> {
    loop {
        let catalog = plane.refresh().await?;
        let Some((_, table)) = catalog.relation(suid) else { return Ok(()) };
        if !table.columns.iter().chain(&table.tags).any(|column| column.id == id) {
            return Ok(());
        }
        match plane.change_catalog(plan_column_drop(table, id)).await {
            // Another session has altered the table.
            Err(error) if error.state() == SqlState::SerializationFailure => {}
            outcome => return outcome.map(drop),
        }
    }
}

fn plan_column_drop(table: &Relation, id: ColumnId) -> CatalogChange {
    let is_column = table.column_by_id(id).is_some();
    let change = if is_column { RelationChange::DropColumn(id) } else { RelationChange::DropTag(id) };
    CatalogChange::AlterRelation { suid: table.suid, version: table.version, change }
}

/// Drops child tables at once.
async fn store_child_drops(
    plane: &dyn DataPlane,
    database: DatabaseId,
    suid: Suid,
    names: &[String],
    if_exists: bool,
) -> Result<()> {
    for part in names.chunks(DROPS_PER_WRITE) {
        let mut names = part.to_vec();
        loop {
            // An empty write waits until the other session's drops are durable too.
            let changes =
                Vec::from_iter((!names.is_empty()).then(|| Change::DropTables { suid, names: names.clone() }));
            let error = match plane.write(WriteBatch { database, changes }).await.and_then(|outcome| outcome.total()) {
                Ok(_) => break,
                Err(error) if if_exists && error.state() == SqlState::UndefinedTable => error,
                Err(error) => return Err(error),
            };
            let count = names.len();
            let mut found = plane.lookup(database, &names).await?.into_iter();
            names.retain(|_| matches!(found.next().flatten(), Some(Table::Child(child)) if child.parent.suid == suid));
            if names.len() == count {
                return Err(error);
            }
        }
    }
    Ok(())
}
