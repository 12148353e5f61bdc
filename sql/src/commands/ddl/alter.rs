//! ALTER TABLE and ALTER STABLE. Plain tables are passed to a [`TableEditor`] where possible. For all other tables,
//! each action is a catalog change of its own.

use model::catalog::{CatalogChange, Database, RelationChange};
use model::schema::property::Property;
use model::schema::{ChildTable, Column, Relation, RelationKind, Table};
use model::write::WriteBatch;
use model::{Result, error, fail};

use super::column_types::{resolve_column_types, type_rules};
use super::lifetime::{lifetime_tag, set_lifetime};
use super::plain::expressions::uses_column;
use super::plain::{TableEditor, check_editable};
use super::series_columns::{plan_rename, store_widened, widen_column};
use super::tags::{self, tag_assignments};
use super::undefined_column;
use crate::commands::objects::view_updates::ViewUpdates;
use crate::commands::streams::tag_changes::plan_tag_change;
use crate::statement::resolve::{self, ResolvedObject, TableOrView};
use crate::statement::txn::series_drops::{
    check_after_drops, defer_column_drop, free_column_name, free_names, with_dropped_columns,
};
use crate::statement::{StatementContext, notice_skipped};
use sql_context::access::Need;
use syntax::statement::{AlterColumn, AlterTable, TableName, Using};

/// Runs ALTER TABLE or ALTER STABLE.
pub(crate) async fn alter_table(
    context: &mut StatementContext,
    table: &TableName,
    mut changes: Vec<AlterTable>,
    stable: bool,
    if_exists: bool,
) -> Result<String> {
    let tag = if stable { "ALTER STABLE" } else { "ALTER TABLE" };
    if !stable && Box::pin(crate::commands::objects::alter_as_table(context, table, &changes)).await? {
        return Ok(tag.to_owned());
    }

    let found = resolve::tables(context.plane(), &context.name_scope(), std::slice::from_ref(table), Need::Alter)
        .await?
        .pop()
        .flatten();
    let Some(found) = found else {
        if if_exists {
            notice_skipped(context, "00000", &format!("relation \"{}\" does not exist", table.name));
            return Ok(tag.to_owned());
        }
        return Err(resolve::undefined_table(table));
    };

    for change in &changes {
        if let AlterTable::Expiry(expiry) = change {
            super::lifetime::check_expiry(&found.database, found.is_super_table(), *expiry)?;
        }
    }

    // Only a table editor can store chunk options.
    if stable
        || found.plain_table().is_none_or(|table| check_editable(context, &table.database, &table.relation).is_err())
    {
        let options = changes.iter_mut().filter(|change| matches!(change, AlterTable::ChunkOptions(_)));
        options.for_each(|change| *change = AlterTable::Ignored("the storage option".to_owned()));
    }

    // A table editor runs all actions together. It is used where possible, and where an action needs it.
    if let TableOrView::Table(Table::Relation(relation)) = &found.object
        && (relation.is_time_series() || !stable)
    {
        for change in &mut changes {
            if let AlterTable::AlterColumn(name, AlterColumn::Type(data_type, None)) = change
                && relation.is_time_series()
            {
                *change = AlterTable::ModifyColumn(Column::new(model::ColumnId::KEY, name.clone(), *data_type));
            }
            if let AlterTable::AddColumn { constraints, .. } = change {
                super::check_enum_columns(context, &found.database, relation.kind, constraints)?;
            }
        }

        let has_effect = changes.iter().any(|change| !matches!(change, AlterTable::Ignored(_)));
        if (has_effect && check_editable(context, &found.database, relation).is_ok())
            || changes.iter().any(|change| needs_editor(relation, change))
        {
            Box::pin(TableEditor::open(context, &found.database, relation).await?.alter(changes)).await?;
            return Ok(tag.to_owned());
        }
    }

    // Otherwise each action is a catalog change of its own.
    for change in changes {
        Box::pin(free_new_name(context, &found, &change)).await?;
        loop {
            // Resolve the table again, so that each change sees the result of the previous one.
            let found = resolve::table(context.plane(), &context.name_scope(), table, Need::Alter)
                .await
                .unwrap_or(found.clone());
            // Several collectors may add the same column at once.
            let may_retry = matches!(change, AlterTable::AddColumn { if_not_exists: true, .. });
            match alter_one(context, &found, table, change.clone(), stable).await {
                Err(error) if may_retry && error.state() == model::SqlState::SerializationFailure => {
                    context.plane().refresh().await?;
                    resolve::table(context.plane(), &context.name_scope(), table, Need::Alter).await?;
                }
                outcome => break outcome?,
            }
        }
    }
    Ok(tag.to_owned())
}

/// Makes the transaction's drop final if an action needs the dropped name.
async fn free_new_name(context: &mut StatementContext, found: &ResolvedObject, action: &AlterTable) -> Result<()> {
    let TableOrView::Table(Table::Relation(table)) = &found.object else { return Ok(()) };
    let catalog = context.plane().catalog();
    let Some((_, table)) = catalog.relation(table.suid) else { return Ok(()) };
    let name = match action {
        AlterTable::AddColumn { column, .. } | AlterTable::AddTag(column) => &column.name,
        AlterTable::RenameColumn(_, name) | AlterTable::RenameTag(_, name) | AlterTable::Rename(name) => name,
        _ => return Ok(()),
    };
    let renames_table = matches!(action, AlterTable::Rename(_));
    let has_name = |table: &Relation| table.column(name).or(table.tag(name)).is_some();
    if !renames_table && (has_name(table) || !has_name(&with_dropped_columns(context, table))) {
        return Ok(());
    }

    let Some(change) = relation_change(context, table, action.clone())? else { return Ok(()) };
    let change = plan_change(context, &found.database, table, change).await?;
    check_after_drops(context, &change)?;
    match renames_table {
        true => free_names(context, found.database.id, vec![name.clone()]).await,
        false => free_column_name(context, table.suid, name).await,
    }
}

async fn plan_change(
    context: &StatementContext,
    database: &Database,
    table: &Relation,
    change: RelationChange,
) -> Result<CatalogChange> {
    match change {
        RelationChange::RenameColumn(id, name)
            if table.is_time_series()
                && let Some(column) = table.column_by_id(id) =>
        {
            Box::pin(plan_rename(context, database, table, column, &name)).await
        }
        change => Ok(CatalogChange::AlterRelation { suid: table.suid, version: table.version, change }),
    }
}

/// Runs one action of ALTER TABLE without a table editor.
async fn alter_one(
    context: &mut StatementContext,
    found: &ResolvedObject,
    table: &TableName,
    change: AlterTable,
    stable: bool,
) -> Result<()> {
    let relation = match &found.object {
        TableOrView::Table(Table::Relation(relation)) => relation.clone(),
        TableOrView::Table(Table::Child(child)) => {
            return alter_child(context, &found.database, child, table, change).await;
        }
        TableOrView::View(_) => fail!(WrongObjectType, "\"{}\" is a view, not a table", table.name),
    };
    if stable && relation.kind != RelationKind::Super {
        return Err(error!(WrongObjectType, "\"{}\" is not a super table", table.name).at(table.position));
    }

    if let AlterTable::Expiry(expiry) = change {
        return set_lifetime(context, &found.database, relation.suid, relation.kind, expiry).await;
    }

    let cascaded = list_cascaded_columns(std::slice::from_ref(&change));
    let Some(change) = relation_change(context, &relation, change)? else { return Ok(()) };
    if let RelationChange::ModifyColumn(new) = &change
        && let Some(old) = relation.column_by_id(new.id)
        && relation.is_time_series()
        && old.data_type.widens_to(new.data_type)
    {
        let stored = with_dropped_columns(context, &relation);
        let mut after = Relation::clone(&stored);
        widen_column(&mut after, &Column { compression: new.compression.clone(), ..old.clone() }, new.data_type)?;
        return Box::pin(store_widened(context, &found.database, &stored, after)).await;
    }

    if matches!(&change, RelationChange::RenameColumn(_, name) | RelationChange::RenameTag(_, name) if name == "tbname")
    {
        context
            .warn("01000", "tbname is also the name of a row's table, so queries that use it will fail as ambiguous");
    }

    let views = ViewUpdates::prepare_change(context, &found.database, &relation, &change, &cascaded).await?;
    if let RelationChange::DropColumn(id) | RelationChange::DropTag(id) = change
        && relation.is_time_series()
        && context.defers_ddl()
    {
        defer_column_drop(context, &relation, id).await?;
        return Box::pin(views.finish(context, &found.database, true)).await;
    }
    let stored = with_dropped_columns(context, &relation);
    let change = plan_change(context, &found.database, &stored, change).await?;
    context.engine.plane.change_catalog(change).await?;
    Box::pin(views.finish(context, &found.database, false)).await
}

async fn alter_child(
    context: &mut StatementContext,
    database: &Database,
    child: &ChildTable,
    table: &TableName,
    change: AlterTable,
) -> Result<()> {
    let values = match change {
        AlterTable::SetTags(values) => {
            let using = set_tags_as_using(&child.parent, table, values);
            tag_assignments(context, &child.parent, &using, database.options.precision).await?
        }
        AlterTable::Expiry(expiry) => lifetime_tag(context, expiry).into_iter().collect(),
        AlterTable::Comment(text) => vec![tags::comment_tag(&text)?],
        AlterTable::Ignored(name) => {
            context.notice("00000", format!("{name} is accepted but has no effect"));
            return Ok(());
        }
        _ => {
            return Err(error!(WrongObjectType, "\"{}\" is a child table: only its tags can be changed", table.name)
                .with_hint(format!("ALTER STABLE {} changes the schema of all its child tables", child.parent.name))
                .at(table.position));
        }
    };
    let changes = plan_tag_change(&context.plane().catalog(), child, values);
    context.engine.plane.write(WriteBatch { database: database.id, changes }).await?.total().map(drop)
}

/// Converts one ALTER TABLE action into a catalog change. Returns `None` if the relation stays as it is.
fn relation_change(
    context: &mut StatementContext,
    relation: &Relation,
    change: AlterTable,
) -> Result<Option<RelationChange>> {
    let column = |name: &str| {
        relation.column(name).map(|column| column.id).ok_or_else(|| undefined_column(relation, "column", name))
    };
    let tag = |name: &str| relation.tag(name).map(|tag| tag.id).ok_or_else(|| undefined_column(relation, "tag", name));

    Ok(Some(match change {
        AlterTable::AddColumn { mut column, if_not_exists, .. } => {
            if skip_existing_column(context, relation, &column.name, if_not_exists) {
                return Ok(None);
            }
            resolve_column_types(context, relation.kind, [&mut column])?;
            RelationChange::AddColumn(column)
        }
        AlterTable::DropColumn(name, options) if skip_missing_column(context, relation, &name, options.if_exists) => {
            return Ok(None);
        }
        AlterTable::DropColumn(name, _) => RelationChange::DropColumn(column(&name)?),
        AlterTable::ModifyColumn(mut changed) => {
            let before =
                relation.column(&changed.name).ok_or_else(|| undefined_column(relation, "column", &changed.name))?;
            changed.id = before.id;
            changed.data_type =
                type_rules(context, relation.kind).resolve_modified(changed.data_type, before.data_type)?;
            changed.compression = changed.compression.with_defaults(&before.compression);
            RelationChange::ModifyColumn(changed)
        }
        AlterTable::ModifyCompression(name, compression) => {
            let mut changed =
                relation.column(&name).cloned().ok_or_else(|| undefined_column(relation, "column", &name))?;
            changed.compression = compression.with_defaults(&changed.compression);
            changed.compression.check(&name, changed.data_type)?;
            RelationChange::ModifyColumn(changed)
        }
        AlterTable::RenameColumn(from, to) => RelationChange::RenameColumn(column(&from)?, to),
        AlterTable::AddTag(mut tag) => {
            tag.data_type = type_rules(context, relation.kind).resolve_tag(tag.data_type)?;
            RelationChange::AddTag(tag)
        }
        AlterTable::DropTag(name) => RelationChange::DropTag(tag(&name)?),
        AlterTable::ModifyTag(mut changed) => {
            changed.data_type = type_rules(context, relation.kind).resolve_tag(changed.data_type)?;
            changed.id = tag(&changed.name)?;
            RelationChange::ModifyTag(changed)
        }
        AlterTable::RenameTag(from, to) => RelationChange::RenameTag(tag(&from)?, to),
        AlterTable::Comment(text) => RelationChange::Comment((!text.is_empty()).then_some(text)),
        AlterTable::Rename(to) => RelationChange::Rename(to),
        AlterTable::Expiry(_) => return Ok(None),
        AlterTable::SetTags(_) => {
            return Err(error!(WrongObjectType, "\"{}\" is not a child table: it has no tag values", relation.name));
        }
        AlterTable::Ignored(name) => {
            context.notice("00000", format!("{name} is accepted but has no effect"));
            return Ok(None);
        }
        other => fail!(InternalError, "{other:?} needs a table editor"),
    }))
}

/// Returns whether ADD COLUMN IF NOT EXISTS has nothing to do, and sends a NOTICE if so.
pub(super) fn skip_existing_column(
    context: &mut StatementContext,
    table: &Relation,
    name: &str,
    if_not_exists: bool,
) -> bool {
    let skips = if_not_exists && table.column(name).is_some();
    if skips {
        notice_skipped(context, "42701", &format!("column \"{name}\" of relation \"{}\" already exists", table.name));
    }
    skips
}

/// Returns whether DROP COLUMN IF EXISTS has nothing to do, and sends a NOTICE if so.
pub(super) fn skip_missing_column(
    context: &mut StatementContext,
    table: &Relation,
    name: &str,
    if_exists: bool,
) -> bool {
    let skips = if_exists && table.column(name).is_none();
    if skips {
        notice_skipped(context, "00000", &format!("column \"{name}\" of relation \"{}\" does not exist", table.name));
    }
    skips
}

/// Returns the names of the columns that `actions` drop with CASCADE.
pub(super) fn list_cascaded_columns(actions: &[AlterTable]) -> Vec<String> {
    let names = actions.iter().filter_map(|action| match action {
        AlterTable::DropColumn(name, options) if options.cascade => Some(name.clone()),
        _ => None,
    });
    names.collect()
}

/// Returns whether only a [`TableEditor`] can run this action on `table`.
fn needs_editor(table: &Relation, action: &AlterTable) -> bool {
    match action {
        AlterTable::AddColumn { constraints, .. } => !constraints.is_empty(),
        AlterTable::DropColumn(name, _) | AlterTable::RenameColumn(name, _) => {
            let is_primary = |property: &&Property| matches!(property, Property::Index(index) if index.primary);
            let mut properties = table.properties.iter().filter(|property| !is_primary(property));
            table.column(name).is_some_and(|column| properties.any(|property| uses_column(property, column)))
        }
        AlterTable::Rename(_) => !table.is_time_series(),
        AlterTable::AlterColumn(..)
        | AlterTable::AddConstraint(_)
        | AlterTable::DropConstraint(..)
        | AlterTable::RenameConstraint(..)
        | AlterTable::ValidateConstraint(_)
        | AlterTable::AlterConstraint(..) => true,
        _ => false,
    }
}

/// Expresses `SET TAG a = 1, b = 2` as `USING stable (a, b) TAGS (1, 2)`, so that the same code can evaluate both.
fn set_tags_as_using(
    stable: &Relation,
    table: &TableName,
    values: Vec<(syntax::statement::ColumnName, sqlparser::ast::Expr)>,
) -> Using {
    let (tags, values) = values.into_iter().unzip();
    let stable = TableName { qualifier: Vec::new(), name: stable.name.clone(), position: table.position };
    Using {
        stable,
        tags: Some(tags),
        values,
        positions: Vec::new(),
        values_position: table.position,
        ttl_days: 0,
        comment: String::new(),
        hidden_tags: Vec::new(),
        name_parameter: None,
    }
}
