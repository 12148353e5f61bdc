//! DDL for schemas, sequences, views and temporary objects, and the dependencies between them and tables.
//!
//! Each statement builds one [`RelationEdit`], so it is transactional whenever the DDL of tables is. Start reading at
//! [`run`].

pub(crate) mod binding;
pub(crate) mod columns;
pub(crate) mod definitions;
pub(crate) mod dependents;
mod enum_labels;
pub(crate) mod materialized;
mod schemas;
pub(crate) mod sequences;
pub(crate) mod temporary;
pub(crate) mod view_updates;
pub(crate) mod views;

use std::sync::Arc;

use model::access::{Object, Privileges};
use model::catalog::relations::RelationEdit;
use model::catalog::{CatalogChange, CatalogOutcome, Database, View};
use model::quote::quote_standard_literal;
use model::schema::namespace::{PUBLIC, TEMPORARY_ALIAS, is_temporary_schema, split_name, stored_name};
use model::schema::sequence::{Sequence, SequenceDefinition};
use model::schema::{Column, Relation, RelationKind};
use model::{DataType, DatabaseId, Result, SqlState, error, fail};

use super::admin::remote_wal::await_remote_wal;
use super::ddl::plain::naming::find_indexed_table;
use super::ddl::plain::with_explicit_properties;
use crate::statement::internal_queries::quote_table_name;
use crate::statement::stream_checks::check_not_materialized;
use crate::statement::{StatementContext, notice_skipped, resolve};
use dependents::DropSet;
use sql_context::access::Need;
use sql_context::catalogs::names::parse_ident;
use syntax::parser::map_sequence_names;
use syntax::statement::{AlterTable, CreateTable, DropBehavior, ObjectAction, ObjectKind, ObjectStatement, TableName};

/// A table, view or sequence of the catalog.
#[derive(Clone)]
pub(crate) enum SchemaObject {
    Table(Arc<Relation>),
    View(Arc<View>),
    Sequence(Box<Sequence>),
}

impl SchemaObject {
    fn find(database: &Database, stored: &str) -> Option<Self> {
        let table = database.relations.get(stored).filter(|relation| relation.is_table()).cloned().map(Self::Table);
        let view = || database.views.get(stored).cloned().map(Self::View);
        table.or_else(view).or_else(|| Some(Self::Sequence(Box::new(database.sequence(stored)?.clone()))))
    }

    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Table(table) => &table.name,
            Self::View(view) => &view.name,
            Self::Sequence(sequence) => &sequence.name,
        }
    }

    /// Returns the object under which privileges are stored.
    pub(crate) fn access_object(&self) -> Object {
        match self {
            Self::Table(table) => Object::Relation(table.suid),
            Self::View(view) => Object::Relation(view.suid),
            Self::Sequence(sequence) => Object::Sequence(sequence.relation.suid, sequence.column),
        }
    }

    pub(crate) async fn authorize(&self, context: &StatementContext, need: Need, database: &Database) -> Result<()> {
        context.authorizer().require(need, database, self.access_object(), self.name()).await?;
        // A materialized view can be renamed like any other.
        if need == Need::Alter {
            return Ok(());
        }
        check_not_materialized(database, self.name())
    }

    pub(crate) const fn kind(&self) -> ObjectKind {
        match self {
            Self::Table(_) => ObjectKind::Table,
            Self::View(_) => ObjectKind::View,
            Self::Sequence(_) => ObjectKind::Sequence,
        }
    }
}

/// Runs a statement and returns its command tag.
pub(crate) async fn run(context: &mut StatementContext, statement: ObjectStatement) -> Result<String> {
    let tag = statement.command_tag();
    context.plane().refresh().await?;
    match statement {
        ObjectStatement::CreateSchema { name, owner, if_not_exists } => {
            schemas::create(context, name, owner.as_ref(), if_not_exists).await?;
        }
        ObjectStatement::CreateSequence { name, clauses, if_not_exists } => {
            sequences::create(context, &name, &clauses, if_not_exists).await?;
        }
        ObjectStatement::Alter { kind: ObjectKind::Schema, name, action, .. } => {
            schemas::alter(context, &name.name, action).await?
        }
        ObjectStatement::Alter { kind, name, action, if_exists } => {
            if let Some((database, object)) = find_target(context, kind, &name, if_exists).await? {
                alter(context, &database, &object, action).await?;
            }
        }
        ObjectStatement::Drop { kind: ObjectKind::Schema, names, if_exists, behavior } => {
            schemas::drop(context, &names, if_exists, behavior).await?;
        }
        ObjectStatement::Drop { kind, names, if_exists, behavior } => {
            drop_objects(context, kind, &names, if_exists, behavior).await?
        }
    }
    Ok(tag.to_owned())
}

/// Looks up a name in the catalog, which does not list child tables.
pub(crate) async fn find(
    context: &StatementContext,
    name: &TableName,
) -> Result<Option<(Arc<Database>, SchemaObject)>> {
    let scope = context.name_scope();
    match resolve::locate(context.plane(), &scope, name).await {
        Ok((database, schema)) => {
            let object = scope.path.find(schema, &name.name, |stored| SchemaObject::find(&database, stored));
            Ok(object.map(|object| (database, object)))
        }
        Err(error) if error.state() == SqlState::InvalidSchemaName => Ok(None),
        Err(error) => Err(error),
    }
}

/// Looks up the object of an ALTER or DROP. Returns `None` after a notice if IF EXISTS applies.
async fn find_target(
    context: &mut StatementContext,
    kind: ObjectKind,
    name: &TableName,
    if_exists: bool,
) -> Result<Option<(Arc<Database>, SchemaObject)>> {
    let noun = kind.noun();
    match find(context, name).await? {
        Some((database, SchemaObject::Table(table)))
            if kind == ObjectKind::View && table.materialized_query().is_some() =>
        {
            Ok(Some((database, SchemaObject::Table(table))))
        }
        Some((_, object)) if ![ObjectKind::Table, object.kind()].contains(&kind) => {
            fail!(WrongObjectType, "\"{}\" is not a {noun}", name.name)
        }
        None if if_exists => {
            await_remote_wal(context, name).await?;
            notice_skipped(context, "00000", &format!("{noun} \"{}\" does not exist", name.name));
            Ok(None)
        }
        None => fail!(UndefinedTable, "{noun} \"{}\" does not exist", name.name),
        found => Ok(found),
    }
}

async fn drop_objects(
    context: &mut StatementContext,
    kind: ObjectKind,
    names: &[TableName],
    if_exists: bool,
    behavior: Option<DropBehavior>,
) -> Result<()> {
    let mut dropped = DropSet::default();
    for name in names {
        if let Some((database, object)) = find_target(context, kind, name, if_exists).await? {
            object.authorize(context, Need::Drop, &database).await?;
            if matches!(&object, SchemaObject::Sequence(sequence) if sequence.identity.is_some()) {
                return Err(error!(
                    DependentObjectsStillExist,
                    "cannot drop sequence {} because its identity column requires it", name.name
                )
                .with_hint("Use ALTER TABLE … ALTER COLUMN … DROP IDENTITY."));
            }
            if let SchemaObject::Table(table) = &object {
                super::timescale::declarations::check_not_aggregate(context, table)?;
            }
            dropped.add(&database, &object);
        }
    }
    dropped.execute(context, behavior).await
}

/// Runs one action of ALTER on a table, view or sequence.
pub(crate) async fn alter(
    context: &mut StatementContext,
    database: &Arc<Database>,
    object: &SchemaObject,
    action: ObjectAction,
) -> Result<()> {
    object.authorize(context, Need::Alter, database).await?;
    let (schema, name) = split_name(object.name());
    let new_name = match (&action, object) {
        (ObjectAction::SetOptions(clauses), SchemaObject::Sequence(sequence)) => {
            return sequences::alter(context, database, sequence, clauses).await;
        }
        (ObjectAction::SetOptions(_), _) => fail!(WrongObjectType, "\"{name}\" is not a sequence"),
        (ObjectAction::Rename(new), _) => qualify_new_name(schema, new)?,
        (ObjectAction::SetSchema(new), _) if new == schema => return Ok(()),
        (ObjectAction::SetSchema(new), _) => {
            check_move(database, object, new)?;
            stored_name(new, name).into_owned()
        }
    };
    authorize_creation(context, database, split_name(&new_name).0).await?;
    check_name_free(database, &new_name)?;

    // The views that name the object are updated in the same edit, where that is possible.
    let mut dependents = view_updates::ViewUpdates::default();
    dependents.follow_rename(context, database, object.name(), &new_name);
    let mut edit = dependents.take_edit(context, database)?;
    match object {
        SchemaObject::View(view) => views::replace(&mut edit, view, new_name, view.query.clone()),
        SchemaObject::Table(table) => rename_relation(&mut edit, table, new_name),
        SchemaObject::Sequence(sequence) if sequence.is_standalone() => {
            rename_relation(&mut edit, &sequence.relation, new_name)
        }
        SchemaObject::Sequence(sequence) => {
            let definition =
                SequenceDefinition { name: Some(split_name(&new_name).1.to_owned()), ..sequence.definition.clone() };
            edited(&mut edit, &sequence.relation).put_sequence(definition);
        }
    }

    apply_edit(context, database, edit).await?;
    let is_deferred = context.defers_ddl();
    Box::pin(dependents.finish(context, database, is_deferred)).await
}

/// Checks that SET SCHEMA can move `object` into `schema`.
fn check_move(database: &Database, object: &SchemaObject, schema: &str) -> Result<()> {
    if schema == TEMPORARY_ALIAS || [schema, split_name(object.name()).0].into_iter().any(is_temporary_schema) {
        fail!(FeatureNotSupported, "cannot move objects into or out of temporary schemas");
    }
    match object {
        _ if !database.has_schema(schema) => Err(resolve::undefined_schema(schema)),
        SchemaObject::Table(table) if table.is_time_series() => check_time_series_schema(schema),
        SchemaObject::Table(table) => table
            .all_indexes()
            .iter()
            .try_for_each(|index| check_name_free(database, &stored_name(schema, &index.name))),
        SchemaObject::Sequence(sequence) if database.sequence_owner(sequence).is_some() => {
            fail!(FeatureNotSupported, "cannot move an owned sequence into another schema")
        }
        _ => Ok(()),
    }
}

/// Rejects a time series in any schema but `public`.
pub(crate) fn check_time_series_schema(schema: &str) -> Result<()> {
    if schema == PUBLIC {
        return Ok(());
    }
    Err(error!(FeatureNotSupported, "a time series must be in the schema public")
        .with_hint("Other schemas hold plain tables, views and sequences. Use databases to separate time series."))
}

/// Returns the database and the stored name for a new object. Creates the session's temporary schema if it is needed.
pub(crate) async fn place_new(context: &mut StatementContext, name: &TableName) -> Result<(Arc<Database>, String)> {
    // A schema of the search path may just have been created through another dnode.
    context.plane().refresh().await?;
    let scope = context.name_scope();
    let (database, schema) = resolve::locate(context.plane(), &scope, name).await?;
    let mut schema = schema.map_or_else(|| scope.path.creation_schema(&database), Ok)?.to_owned();
    if schema == TEMPORARY_ALIAS || is_temporary_schema(&schema) {
        schema = temporary::ensure_schema(context, &database).await?;
    }
    authorize_creation(context, &database, &schema).await?;
    Ok((database, qualify_new_name(&schema, &name.name)?))
}

/// Checks that the user may put an object into a schema. Everyone may have temporary objects.
pub(crate) async fn authorize_creation(context: &StatementContext, database: &Database, schema: &str) -> Result<()> {
    if is_temporary_schema(schema) {
        return Ok(());
    }
    context.authorizer().require_on_schema(Need::Any(Privileges::CREATE), database, schema).await
}

/// Qualifies the name of a new table with its database and schema. Outside `public`, a table is plain.
pub(crate) async fn place_table(context: &mut StatementContext, create: &mut CreateTable) -> Result<()> {
    let is_time_series = create.tags.is_some() || create.kind.as_deref() == Some("series");
    if is_time_series
        && create.table.qualifier.is_empty()
        && !sql_context::catalogs::is_system_schema(&context.database)
    {
        create.table.qualifier.push(PUBLIC.to_owned());
    }
    let (database, stored) = place_new(context, &create.table).await?;
    let schema = split_name(&stored).0;
    if is_time_series {
        check_time_series_schema(schema)?;
    } else if schema != PUBLIC {
        create.kind.get_or_insert_with(|| "plain".to_owned());
    }
    if create.on_commit.is_some() && !is_temporary_schema(schema) {
        fail!(InvalidTableDefinition, "ON COMMIT can only be used on temporary tables");
    }
    if database.sequence(&stored).is_some() {
        check_name_free(&database, &stored)?;
    }
    create.table.qualifier = resolve::full_name(&database, &stored).qualifier;
    Ok(())
}

/// Rejects the name of a new child table if it has a schema other than `public`.
pub(crate) fn check_child_name(context: &StatementContext, name: &TableName) -> Result<()> {
    if name.qualifier.is_empty() {
        return Ok(());
    }
    let path = context.search_path();
    path.split_qualifier(&context.plane().catalog(), &context.database, &name.qualifier)?
        .1
        .map_or(Ok(()), check_time_series_schema)
}

/// Runs an ALTER TABLE that renames a view or sequence. Returns false for any other.
pub(crate) async fn alter_as_table(
    context: &mut StatementContext,
    name: &TableName,
    changes: &[AlterTable],
) -> Result<bool> {
    let [AlterTable::Rename(new)] = changes else { return Ok(false) };
    let action = ObjectAction::Rename(new.clone());
    context.plane().refresh().await?;
    match find(context, name).await? {
        None | Some((_, SchemaObject::Table(_))) => Ok(false),
        Some((database, object)) => alter(context, &database, &object, action).await.map(|()| true),
    }
}

/// Runs COMMENT ON SCHEMA or SEQUENCE. Returns false for the schema `public`, which cannot store a comment.
pub(crate) async fn set_comment(
    context: &mut StatementContext,
    kind: ObjectKind,
    name: &TableName,
    comment: Option<String>,
) -> Result<bool> {
    context.plane().refresh().await?;
    let database = resolve::database_of(context.plane(), &context.name_scope(), name).await?;
    let mut edit = RelationEdit::default();
    if kind == ObjectKind::Schema {
        context.authorizer().require_on_schema(Need::Alter, &database, &name.name).await?;
        match database.schema(&name.name) {
            Some(record) => edited(&mut edit, record).comment = comment,
            None if name.name == PUBLIC => return Ok(false),
            None => return Err(resolve::undefined_schema(&name.name)),
        }
    } else if kind == ObjectKind::View {
        let Some(view) = materialized::find(context, name).await? else { return Ok(false) };
        SchemaObject::Table(Arc::clone(&view.relation)).authorize(context, Need::Alter, &database).await?;
        edited(&mut edit, &view.relation).comment = comment;
    } else if let Some((_, SchemaObject::Sequence(sequence))) = find_target(context, kind, name, false).await? {
        SchemaObject::Sequence(sequence.clone()).authorize(context, Need::Alter, &database).await?;
        edited(&mut edit, &sequence.relation).put_sequence(SequenceDefinition { comment, ..sequence.definition });
    }
    apply_edit(context, &database, edit).await.map(|()| true)
}

/// Returns the stored name for a new or renamed object.
pub(crate) fn qualify_new_name(schema: &str, name: &str) -> Result<String> {
    if name.is_empty() || name.contains('.') {
        fail!(InvalidName, "name of table \"{name}\" contains an invalid character");
    }
    Ok(stored_name(schema, name).into_owned())
}

/// Fails if a table, view, sequence or index has this stored name.
pub(crate) fn check_name_free(database: &Database, stored: &str) -> Result<()> {
    if SchemaObject::find(database, stored).is_some() || find_indexed_table(database, stored).is_some() {
        fail!(DuplicateTable, "relation \"{}\" already exists", split_name(stored).1);
    }
    Ok(())
}

/// Returns the plain table without rows that represents a schema or a standalone sequence.
pub(crate) fn new_record(stored: String, column: &str) -> Relation {
    let mut record = Relation::new(stored, RelationKind::Plain);
    record.columns.push(Column::new(record.next_column, column, DataType::BigInt));
    record.next_column = record.next_column.next();
    record
}

/// Returns the new definition of `relation` in `edit`, which starts as a copy of the current one.
fn edited<'a>(edit: &'a mut RelationEdit, relation: &Relation) -> &'a mut Relation {
    let at = edit.relations.iter().position(|known| known.suid == relation.suid).unwrap_or_else(|| {
        edit.relations.push(relation.clone());
        edit.relations.len() - 1
    });
    &mut edit.relations[at]
}

fn rename_relation(edit: &mut RelationEdit, relation: &Relation, name: String) {
    let editable = if relation.is_table() { with_explicit_properties(relation) } else { relation.clone() };
    edit.relations.push(Relation { name, ..editable });
}

pub(crate) async fn apply_edit(context: &mut StatementContext, database: &Database, edit: RelationEdit) -> Result<()> {
    edit.relations
        .iter()
        .try_for_each(|relation| context.plane().catalog().check_writable(database.id, relation.suid))?;
    put_relations(context, database.id, edit).await.map(drop)
}

/// Returns the stored name in a text that [`sequence_reference`] has made.
pub(crate) fn referenced_sequence(text: &str) -> Option<String> {
    let [schema, name] = <[String; 2]>::try_from(parse_ident(text)?).ok()?;
    Some(stored_name(&schema, &name).into_owned())
}

/// Returns the sequence of a SERIAL or identity column, if the column's default still uses it.
fn own_sequence<'a>(database: &'a Database, table: &Relation, column: &Column) -> Option<&'a Sequence> {
    column.serial_name()?;
    database.sequences_owned_by(table).find(|sequence| sequence.key() == (table.suid, column.id))
}

/// Parses the default of `column` into an expression that means the same in every database and search path.
pub(crate) fn default_expression(
    database: &Database,
    table: &Relation,
    column: &Column,
) -> Result<sqlparser::ast::Expr> {
    let qualify = |stored: &str| quote_table_name(&database.name, stored);
    let mut default =
        syntax::parser::parse_expression(&match (own_sequence(database, table, column), &column.default) {
            (Some(sequence), _) => format!("nextval({})", quote_standard_literal(&qualify(&sequence.name))),
            (None, Some(text)) => {
                map_sequence_names(text, |name| Ok(referenced_sequence(name).as_deref().map(qualify)))?
            }
            (None, None) => "NULL".to_owned(),
        })?;
    sql_query::lower::user_objects::expand(&mut default, database, &Default::default(), true)?;
    Ok(default)
}

/// Creates, replaces and drops plain tables and views, either now or at COMMIT.
pub(super) async fn put_relations(
    context: &mut StatementContext,
    database: DatabaseId,
    mut edit: RelationEdit,
) -> Result<CatalogOutcome> {
    if let Some(current) = context.plane().catalog().database_by_id(database) {
        dependents::update_sequences(current, &mut edit)?;
        edit.relations
            .iter_mut()
            .flat_map(Relation::sql_texts_mut)
            .for_each(|text| binding::bind_names(context, current, text));
    }
    if !context.defers_ddl() {
        return context.create_objects(CatalogChange::PutRelations { database, edit }).await;
    }
    let names = edit.relations.iter().map(|table| &table.name).chain(edit.views.iter().map(|view| &view.name));
    let names = names.cloned().collect();
    Box::pin(crate::statement::txn::series_drops::free_child_names(context, database, names)).await?;
    context
        .open_overlay()
        .await?
        .stage(database, edit, context.transaction.savepoint_count(), &context.current_user())
        .await
}
