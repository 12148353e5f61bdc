//! Resolves table names to a database and a relation, child table or view.

use std::sync::Arc;

use model::catalog::{Database, View};
use model::schema::{Relation, Table};
use model::{DataPlane, Result, error, fail};

use syntax::statement::TableName;

/// The system schemas, which hold no user tables.
const SYSTEM_SCHEMAS: [&str; 3] = ["pg_catalog", "information_schema", "performance_schema"];

/// The table or view that a name refers to.
#[derive(Clone, Debug)]
pub(crate) struct ResolvedObject {
    /// The database that contains the object.
    pub(crate) database: Arc<Database>,
    /// The table or view.
    pub(crate) object: TableOrView,
}

/// A table or a view.
#[derive(Clone, Debug)]
pub(crate) enum TableOrView {
    Table(Table),
    View(Arc<View>),
}

impl ResolvedObject {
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

/// Returns the database that contains `name`, which is `current` if the name is unqualified.
///
/// # Errors
///
/// `InvalidCatalogName` if there is no such database; `InsufficientPrivilege` for a system schema.
pub(crate) async fn database_of(plane: &dyn DataPlane, current: &str, name: &TableName) -> Result<Arc<Database>> {
    let wanted = match name.qualifier.as_slice() {
        [] if SYSTEM_SCHEMAS.contains(&current) => {
            return Err(error!(InsufficientPrivilege, "\"{current}\" contains only read-only system tables")
                .with_hint("USE another database, or qualify the table name with a database name")
                .at(name.position));
        }
        [] => current,
        [schema] if schema == "public" => current,
        [system] | [_, system] if SYSTEM_SCHEMAS.contains(&system.as_str()) => {
            fail!(InsufficientPrivilege, "\"{system}\" is a system schema: it cannot be changed")
        }
        [database] => database,
        [database, schema] if schema == "public" => database,
        [_, schema] => return Err(error!(InvalidSchemaName, "schema \"{schema}\" does not exist").at(name.position)),
        _ => return Err(error!(SyntaxError, "too many parts in the name of table \"{}\"", name.name).at(name.position)),
    };
    database(plane, wanted).await.map_err(|error| if name.position > 0 { error.at(name.position) } else { error })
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
    newest.database(name).cloned().ok_or_else(|| {
        error!(InvalidCatalogName, "database \"{name}\" does not exist")
            .with_hint("SHOW DATABASES lists the databases; CREATE DATABASE creates one")
    })
}

/// Resolves `names` in order, with `None` for a name that does not exist. If any is unknown, refreshes the catalog once
/// and tries again.
///
/// # Errors
///
/// As [`database_of`].
pub(crate) async fn tables(
    plane: &dyn DataPlane,
    current: &str,
    names: &[TableName],
) -> Result<Vec<Option<ResolvedObject>>> {
    let mut resolved: Vec<Option<ResolvedObject>> = vec![None; names.len()];
    for attempt in 0..2 {
        if attempt == 1 {
            if resolved.iter().all(Option::is_some) {
                break;
            }
            plane.refresh().await?;
        }
        look_up(plane, current, names, &mut resolved).await?;
    }
    Ok(resolved)
}

async fn look_up(
    plane: &dyn DataPlane,
    current: &str,
    names: &[TableName],
    resolved: &mut [Option<ResolvedObject>],
) -> Result<()> {
    let mut databases: Vec<(Arc<Database>, Vec<usize>)> = Vec::new();
    for (i, name) in names.iter().enumerate().filter(|(i, _)| resolved[*i].is_none()) {
        let database =
            match databases.iter().find(|(database, _)| name.qualifier.is_empty() && database.name == current) {
                Some((database, _)) => database.clone(),
                None => database_of(plane, current, name).await?,
            };
        match databases.iter_mut().find(|(known, _)| known.id == database.id) {
            Some((_, members)) => members.push(i),
            None => databases.push((database, vec![i])),
        }
    }
    for (database, members) in databases {
        let wanted: Vec<String> = members.iter().map(|i| names[*i].name.clone()).collect();
        let found = plane.lookup(database.id, &wanted).await?;
        for (i, table) in members.into_iter().zip(found) {
            let object = match table {
                Some(table) => Some(TableOrView::Table(table)),
                None => database.views.get(&names[i].name).cloned().map(TableOrView::View),
            };
            resolved[i] = object.map(|object| ResolvedObject { database: database.clone(), object });
        }
    }
    Ok(())
}

/// Resolves one name to a table or view.
///
/// # Errors
///
/// `UndefinedTable` if it does not exist.
pub(crate) async fn table(plane: &dyn DataPlane, current: &str, name: &TableName) -> Result<ResolvedObject> {
    let found = tables(plane, current, std::slice::from_ref(name)).await?.pop().flatten();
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
