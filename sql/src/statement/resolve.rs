//! Resolves table names to a database and a relation, child table or view.

use std::sync::Arc;

use model::access::TagCondition;
use model::catalog::{Database, View};
use model::schema::namespace::{SearchPath, TEMPORARY_ALIAS};
use model::schema::{Relation, Table};
use model::{Catalog, DataPlane, Result, SqlState, error, fail};

use super::authorize::Authorizer;
use sql_context::access::Need;
use syntax::statement::TableName;

/// The system schemas, which hold no user tables.
const SYSTEM_SCHEMAS: [&str; 3] = ["pg_catalog", "information_schema", "performance_schema"];

/// The session state that determines what a name refers to.
pub(crate) struct NameScope<'a> {
    /// The current database.
    pub(crate) database: &'a str,
    pub(crate) path: SearchPath,
    /// Whether an unknown qualifier is reported as a database, as in TDengine, and not as a schema.
    pub(crate) expects_databases: bool,
    pub(crate) authorizer: Authorizer<'a>,
}

/// The table or view that a name refers to.
#[derive(Clone, Debug)]
pub(crate) struct ResolvedObject {
    /// The database that contains the object.
    pub(crate) database: Arc<Database>,
    /// The table or view.
    pub(crate) object: TableOrView,
    /// The conditions that limit the statement to some child tables. All of them must hold.
    pub(crate) conditions: Vec<Arc<TagCondition>>,
}

/// A table or a view.
#[derive(Clone, Debug)]
pub(crate) enum TableOrView {
    Table(Table),
    View(Arc<View>),
}

impl ResolvedObject {
    /// Returns whether this is a super table, and not one of its children.
    pub(crate) fn is_super_table(&self) -> bool {
        matches!(&self.object, TableOrView::Table(Table::Relation(table))
            if table.kind == model::schema::RelationKind::Super)
    }

    /// Returns the relation that holds the rows of this table. For a child table, that is its super table.
    ///
    /// # Errors
    ///
    /// `WrongObjectType` for a view.
    pub(crate) fn relation(&self) -> Result<&Arc<Relation>> {
        match &self.object {
            TableOrView::Table(Table::Relation(relation)) => Ok(relation),
            TableOrView::Table(Table::Child(child)) => Ok(&child.parent),
            TableOrView::View(view) => fail!(WrongObjectType, "\"{}\" is a view, not a table", view.name),
        }
    }
}

/// Returns the error for an INSERT, UPDATE or DELETE whose target is a view.
pub(crate) fn view_write_error(view: &str) -> model::Error {
    model::error!(FeatureNotSupported, "writing through view \"{view}\" is not supported")
}

/// Returns the database that contains `name`.
///
/// # Errors
///
/// As [`locate`].
pub(crate) async fn database_of(
    plane: &dyn DataPlane,
    scope: &NameScope<'_>,
    name: &TableName,
) -> Result<Arc<Database>> {
    Ok(locate(plane, scope, name).await?.0)
}

/// Returns the database that contains `name`, and its schema if the name is qualified. If either is unknown, refreshes
/// the catalog once and tries again.
///
/// # Errors
///
/// `InvalidCatalogName` or `InvalidSchemaName` if they do not exist; `InsufficientPrivilege` for a system schema.
pub(crate) async fn locate<'a>(
    plane: &dyn DataPlane,
    scope: &'a NameScope<'_>,
    name: &'a TableName,
) -> Result<(Arc<Database>, Option<&'a str>)> {
    let current = scope.database;
    match name.qualifier.last() {
        None if SYSTEM_SCHEMAS.contains(&current) => {
            return Err(error!(InsufficientPrivilege, "\"{current}\" contains only read-only system tables")
                .with_hint("USE another database, or qualify the table name with a database name")
                .at(name.position));
        }
        Some(system) if SYSTEM_SCHEMAS.contains(&system.as_str()) => {
            fail!(InsufficientPrivilege, "\"{system}\" is a system schema: it cannot be changed")
        }
        _ => {}
    }

    let locate_in = |catalog: Arc<Catalog>| {
        let (database_name, schema) = scope.path.split_qualifier(&catalog, current, &name.qualifier)?;
        match (catalog.database(database_name), schema) {
            (Some(database), Some(schema))
                if schema != TEMPORARY_ALIAS
                    && Some(schema) != scope.path.temporary.as_deref()
                    && !database.has_schema(schema) =>
            {
                Err(undefined_schema(schema))
            }
            (Some(database), _) => Ok((Arc::clone(database), schema)),
            (None, _) if !scope.expects_databases && name.qualifier == [database_name] => {
                Err(undefined_schema(database_name))
            }
            (None, _) => Err(undefined_database(database_name)),
        }
    };
    match locate_in(plane.catalog()) {
        Ok(found) => Ok(found),
        Err(_) => locate_in(plane.refresh().await?)
            .map_err(|error| if name.position > 0 { error.at(name.position) } else { error }),
    }
}

/// Returns the error for a schema that does not exist.
pub(crate) fn undefined_schema(name: &str) -> model::Error {
    error!(InvalidSchemaName, "schema \"{name}\" does not exist")
}

/// Returns the error for a database that does not exist.
pub(crate) fn undefined_database(name: &str) -> model::Error {
    error!(InvalidCatalogName, "database \"{name}\" does not exist")
        .with_hint("SHOW DATABASES lists the databases; CREATE DATABASE creates one")
}

/// Looks up a database by name. If it is unknown, refreshes the catalog once and tries again.
///
/// # Errors
///
/// `InvalidCatalogName` if there is no such database.
pub(crate) async fn database(plane: &dyn DataPlane, name: &str) -> Result<Arc<Database>> {
    if let Some(database) = plane.catalog().database(name) {
        return Ok(database.clone());
    }
    let newest = plane.refresh().await?;
    newest.database(name).cloned().ok_or_else(|| undefined_database(name))
}

/// Resolves `names` in order and checks that the user has the right `need` on each. Gives `None` for a name that does
/// not exist. If any is unknown or refused, refreshes the catalog once and tries again.
///
/// # Errors
///
/// `InsufficientPrivilege`, or as [`database_of`].
pub(crate) async fn tables(
    plane: &dyn DataPlane,
    scope: &NameScope<'_>,
    names: &[TableName],
    need: Need,
) -> Result<Vec<Option<ResolvedObject>>> {
    let mut resolved: Vec<Option<ResolvedObject>> = vec![None; names.len()];
    match look_up(plane, scope, names, need, &mut resolved).await {
        Ok(()) if resolved.iter().all(Option::is_some) => return Ok(resolved),
        // Child tables are created in their vgroups, which go on without the mnodes.
        Ok(()) if plane.is_catalog_unavailable() && may_create_children(need, &resolved) => return Ok(resolved),
        Err(error) if error.state() != SqlState::InsufficientPrivilege => return Err(error),
        _ => plane.refresh().await?,
    };
    look_up(plane, scope, names, need, &mut resolved).await?;
    Ok(resolved)
}

/// Returns whether the names are those of an INSERT that has a super table, which may create the unknown ones.
fn may_create_children(need: Need, resolved: &[Option<ResolvedObject>]) -> bool {
    let is_insert = matches!(need, Need::Any(privileges) if privileges == model::access::Privileges::INSERT);
    let is_super_table = |found: &ResolvedObject| match &found.object {
        TableOrView::Table(Table::Relation(table)) => table.kind == model::schema::RelationKind::Super,
        _ => false,
    };
    is_insert && resolved.iter().flatten().any(is_super_table)
}

/// Fills in the entries of `resolved` that are still `None`, using the local catalog and the vgroups.
async fn look_up(
    plane: &dyn DataPlane,
    scope: &NameScope<'_>,
    names: &[TableName],
    need: Need,
    resolved: &mut [Option<ResolvedObject>],
) -> Result<()> {
    let admit = |database: &Arc<Database>, object| {
        scope.authorizer.admit(need, ResolvedObject { database: Arc::clone(database), object, conditions: Vec::new() })
    };

    // Resolve what the catalog knows, and group the indexes of the other names by database.
    let mut possible_children: Vec<(Arc<Database>, Vec<usize>)> = Vec::new();
    let mut previous: Option<(&TableName, Arc<Database>, Option<&str>)> = None;
    for (index, name) in names.iter().enumerate() {
        if resolved[index].is_some() {
            continue;
        }
        // Consecutive names usually have the same qualifier, which is then located only once.
        if previous.as_ref().is_none_or(|(other, ..)| other.qualifier != name.qualifier) {
            previous = match locate(plane, scope, name).await {
                Ok((database, schema)) => Some((name, database, schema)),
                Err(error) if error.state() == SqlState::InvalidSchemaName => None,
                Err(error) => return Err(error),
            };
        }

        let Some((_, database, schema)) = &previous else { continue };
        if let Some(object) = scope.path.find(*schema, &name.name, |stored| find_in_catalog(database, stored)) {
            if matches!(&object, TableOrView::Table(Table::Relation(relation)) if relation.is_sequence()) {
                fail!(WrongObjectType, "\"{}\" is a sequence, not a table", name.name);
            }
            resolved[index] = admit(database, object)?;
            continue;
        }

        if !scope.path.may_be_child(*schema) {
            continue;
        }
        match possible_children.iter_mut().find(|(other, _)| other.id == database.id) {
            Some((_, members)) => members.push(index),
            None => possible_children.push((Arc::clone(database), vec![index])),
        }
    }

    // Child tables are not in the catalog, so their vgroups are asked.
    for (database, members) in possible_children {
        let child_names: Vec<String> = members.iter().map(|index| names[*index].name.clone()).collect();
        let found = plane.lookup(database.id, &child_names).await?;
        for (index, table) in members.into_iter().zip(found) {
            resolved[index] = table.map_or(Ok(None), |table| admit(&database, TableOrView::Table(table)))?;
        }
    }
    Ok(())
}

fn find_in_catalog(database: &Database, stored: &str) -> Option<TableOrView> {
    let table =
        database.relations.get(stored).map(|relation| TableOrView::Table(Table::Relation(Arc::clone(relation))));
    table.or_else(|| database.views.get(stored).cloned().map(TableOrView::View))
}

/// Resolves one name to a table or view.
///
/// # Errors
///
/// `UndefinedTable` if it does not exist.
pub(crate) async fn table(
    plane: &dyn DataPlane,
    scope: &NameScope<'_>,
    name: &TableName,
    need: Need,
) -> Result<ResolvedObject> {
    let found = tables(plane, scope, std::slice::from_ref(name), need).await?.pop().flatten();
    found.ok_or_else(|| undefined_table(name))
}

/// Returns the error for a table that does not exist.
pub(crate) fn undefined_table(name: &TableName) -> model::Error {
    let error = error!(UndefinedTable, "relation \"{}\" does not exist", format_table_name(name));
    if name.position > 0 { error.at(name.position) } else { error }
}

/// Formats a table name with the qualifiers that the statement used.
pub(crate) fn format_table_name(name: &TableName) -> String {
    name.qualifier.iter().chain([&name.name]).map(String::as_str).collect::<Vec<_>>().join(".")
}

/// Returns the three-part name of the object that `database` has under a stored name.
pub(crate) fn full_name(database: &Database, stored: &str) -> TableName {
    let (schema, name) = model::schema::namespace::split_name(stored);
    TableName { qualifier: vec![database.name.clone(), schema.to_owned()], name: name.to_owned(), position: 0 }
}
