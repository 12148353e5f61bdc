//! CREATE SCHEMA, ALTER SCHEMA and DROP SCHEMA.

use model::access::{AccessChange, Object, Privileges};
use model::catalog::Database;
use model::catalog::View;
use model::catalog::relations::RelationEdit;
use model::schema::Relation;
use model::schema::namespace::{PUBLIC, is_temporary_schema, split_name, stored_name};
use model::schema::property::Property;
use model::{Result, error, fail};

use super::dependents::DropSet;
use super::{SchemaObject, apply_edit, rename_relation, views};
use crate::commands::admin::grants;
use crate::commands::ddl::plain::drop::check_cascade;
use crate::statement::{StatementContext, notice_skipped, resolve};
use sql_context::access::Need;
use sql_context::catalogs::is_system_schema;
use syntax::parser::{qualify_tables, requalify};
use syntax::statement::{DropBehavior, ObjectAction, RoleName, TableName};

/// Returns the catalog record of a new schema.
pub(super) fn new_record(name: &str) -> Relation {
    Relation { properties: vec![Property::Schema], ..super::new_record(stored_name(name, "").into_owned(), "unused") }
}

pub(super) async fn create(
    context: &mut StatementContext,
    name: Option<String>,
    owner: Option<&RoleName>,
    if_not_exists: bool,
) -> Result<()> {
    let name = &name.unwrap_or_else(|| grants::role_text(context, owner.unwrap_or(&RoleName::CurrentUser)));
    let database = resolve::database(context.plane(), &context.database).await?;
    context.authorizer().require(Need::Any(Privileges::CREATE), &database, Object::Database, &database.name).await?;
    if if_not_exists && database.has_schema(name) {
        notice_skipped(context, "42P06", &format!("schema \"{name}\" already exists"));
        return Ok(());
    }
    check_new_name(&database, name)?;
    let owner = grants::owners::choose_first_owner(context, owner)?;
    apply_edit(context, &database, RelationEdit { relations: vec![new_record(name)], ..RelationEdit::default() })
        .await?;
    let database = resolve::database(context.plane(), &database.name).await?;
    let change =
        Object::schema(&database, name).zip(owner).map(|(new, owner)| AccessChange::Owner(database.id, new, owner));
    context.change_access(change.into_iter().collect()).await
}

fn check_new_name(database: &Database, name: &str) -> Result<()> {
    if name.starts_with("pg_") {
        return Err(error!(ReservedName, "unacceptable schema name \"{name}\"")
            .with_detail("The prefix \"pg_\" is reserved for system schemas."));
    }
    if database.has_schema(name) || is_system_schema(name) {
        fail!(DuplicateSchema, "schema \"{name}\" already exists");
    }
    if name.contains('.') {
        fail!(InvalidName, "name of schema \"{name}\" contains an invalid character");
    }
    Ok(())
}

/// Rejects RENAME and DROP for the schemas that no user has created.
fn check_changeable(name: &str) -> Result<()> {
    if name == PUBLIC || is_system_schema(name) || is_temporary_schema(name) {
        fail!(FeatureNotSupported, "schema \"{name}\" cannot be renamed or dropped");
    }
    Ok(())
}

pub(super) async fn alter(context: &mut StatementContext, name: &str, action: ObjectAction) -> Result<()> {
    let database = resolve::database(context.plane(), &context.database).await?;
    if !database.has_schema(name) && !is_system_schema(name) {
        return Err(resolve::undefined_schema(name));
    }
    let ObjectAction::Rename(new) = action else {
        fail!(InternalError, "ALTER SCHEMA has no action {action:?}");
    };
    check_changeable(name)?;
    context.authorizer().require_on_schema(Need::Alter, &database, name).await?;
    context.authorizer().require(Need::Any(Privileges::CREATE), &database, Object::Database, &database.name).await?;
    check_new_name(&database, &new)?;
    let mut edit = RelationEdit::default();
    for relation in database.schema(name).into_iter().chain(database.relations_in(name)) {
        rename_relation(&mut edit, relation, stored_name(&new, relation.local_name()).into_owned());
    }
    let names_database = context.plane().catalog().database(name).is_some();
    for view in database.all_views() {
        let query = qualify_tables(&view.query, |parts| match parts {
            [schema, _] if schema == name => Some(vec![new.clone()]),
            [qualifier, schema, _] if *qualifier == database.name && schema == name => Some(vec![new.clone()]),
            _ => None,
        })?;
        // Column references can be qualified with the schema too.
        let query = if names_database { query } else { requalify(&query, name, &new, false)? };
        let (schema, local_name) = split_name(&view.name);
        if schema == name && database.views.contains_key(&view.name) {
            views::replace(&mut edit, &view, stored_name(&new, local_name).into_owned(), query);
        } else if query != view.query {
            views::store_query(&mut edit, &database, &View { query, ..View::clone(&view) });
        }
    }
    apply_edit(context, &database, edit).await
}

/// Returns the tables, standalone sequences and views of a schema.
pub(super) fn members(database: &Database, schema: &str) -> Vec<SchemaObject> {
    let relations = database.relations_in(schema).map(|relation| &relation.name);
    let names = relations.chain(database.views_in(schema).map(|view| &view.name));
    let records =
        database.definitions().filter(|record| record.schema_name() == schema).cloned().map(SchemaObject::Table);
    names.filter_map(|stored| SchemaObject::find(database, stored)).chain(records).collect()
}

pub(super) async fn drop(
    context: &mut StatementContext,
    names: &[TableName],
    if_exists: bool,
    behavior: Option<DropBehavior>,
) -> Result<()> {
    let database = resolve::database(context.plane(), &context.database).await?;
    let mut dropped = DropSet::default();
    for TableName { name, .. } in names {
        check_changeable(name)?;
        let Some(record) = database.schema(name) else {
            if !if_exists {
                return Err(resolve::undefined_schema(name));
            }
            notice_skipped(context, "00000", &format!("schema \"{name}\" does not exist"));
            continue;
        };
        context.authorizer().require_on_schema(Need::Alter, &database, name).await?;
        for member in members(&database, name) {
            let described = format!("{} {}", member.kind().noun(), member.name());
            let cascade = behavior == Some(DropBehavior::Cascade);
            context.notice("00000", check_cascade(&format!("schema {name}"), &described, cascade)?);
            dropped.add(&database, &member);
        }
        dropped.add(&database, &SchemaObject::Table(record.clone()));
    }
    dropped.execute(context, behavior).await
}
