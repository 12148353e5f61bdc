//! Finds objects by the names that SQL functions receive, and prints names as the session's search path requires.

use std::sync::Arc;

use futures::future::BoxFuture;
use model::catalog::counter::Counter;
use model::catalog::{Database, View};
use model::schema::namespace::{PUBLIC, split_name};
use model::schema::sequence::{Sequence, serial_default};
use model::schema::{Column, Relation};
use model::{Result, error};

use super::names::{parse_ident, quote_ident};
use super::{CatalogContext, is_system_schema, relations};
use syntax::parser::{map_sequence_names, qualify_tables};

/// Gives SQL functions and system tables access to the values of sequences, on behalf of one session.
pub trait SequenceValues: Send + Sync {
    /// Takes the next value, like `nextval`.
    fn next_value<'a>(&'a self, context: &'a CatalogContext, sequence: &'a Sequence) -> BoxFuture<'a, Result<i64>>;

    /// Sets the counter, like `setval`.
    fn set_value<'a>(&'a self, sequence: &'a Sequence, value: i64, is_called: bool) -> BoxFuture<'a, Result<()>>;

    /// Returns the state of a sequence. If another dnode has reserved values last, they all count as taken.
    fn state(&self, sequence: &Sequence) -> Counter;

    /// Returns the state that a dump needs. An unused sequence of an old table continues above the stored values.
    fn read_state<'a>(&'a self, context: &'a CatalogContext, sequence: &'a Sequence) -> BoxFuture<'a, Result<Counter>>;

    /// Returns the value that the session took last from this sequence, or with `None` from any sequence.
    fn session_value(&self, sequence: Option<&Sequence>) -> Option<i64>;
}

/// Resolves a name such as `s."T"`. `look_up` is called with each stored name that it may refer to.
pub fn find_named<'a, T>(
    context: &'a CatalogContext,
    text: &str,
    look_up: impl Fn(&'a Arc<Database>, &str) -> Option<T>,
) -> Option<T> {
    let parts = parse_ident(text)?;
    let (name, qualifier) = parts.split_last()?;
    let (database, schema) =
        context.search_path.split_qualifier(&context.catalog, &context.database, qualifier).ok()?;
    let database = context.catalog.database(database)?;
    context.search_path.find(schema, name, |stored| look_up(database, stored))
}

/// Resolves the name of a sequence.
///
/// # Errors
///
/// 42P01 if nothing has this name, and 42809 if a table or view has it.
pub fn find_sequence<'a>(context: &'a CatalogContext, text: &str) -> Result<&'a Sequence> {
    let found = find_named(context, text, |database, stored| {
        let other = || Err(error!(WrongObjectType, "\"{}\" is not a sequence", split_name(stored).1));
        database.sequence(stored).map(Ok).or_else(|| database.has_object(stored).then(other))
    });
    found.unwrap_or_else(|| {
        let name = parse_ident(text).map_or_else(|| text.to_owned(), |parts| parts.join("."));
        Err(error!(UndefinedTable, "relation \"{name}\" does not exist"))
    })
}

/// Returns the existing schemas of the search path. `implied` adds those that are searched without being listed.
#[must_use]
pub fn current_schemas(context: &CatalogContext, implied: bool) -> Vec<String> {
    let path = &context.search_path;
    let listed: Vec<&str> = path.listed.iter().map(|schema| path.expand_alias(schema)).collect();
    let first = path
        .temporary
        .as_deref()
        .into_iter()
        .chain(["pg_catalog"])
        .filter(|schema| implied && !listed.contains(schema));
    let exists = |schema: &&str| {
        *schema == PUBLIC
            || is_system_schema(schema)
            || context.current_database().is_some_and(|database| database.has_schema(schema))
    };
    let mut seen = std::collections::HashSet::new();
    first
        .chain(listed.iter().copied())
        .filter(exists)
        .filter(|schema| seen.insert(*schema))
        .map(str::to_owned)
        .collect()
}

/// Returns whether the search path finds the object with this stored name by its unqualified name.
#[must_use]
pub fn is_visible(context: &CatalogContext, stored: &str) -> bool {
    let (object_schema, name) = split_name(stored);
    let has_name = |schema: &str| {
        let other = model::schema::namespace::stored_name(schema, name);
        context
            .current_database()
            .is_some_and(|database| database.has_object(&other) || database.sequence(&other).is_some())
    };
    context.search_path.visible_schemas().find(|schema| *schema == object_schema || has_name(schema))
        == Some(object_schema)
}

/// Formats a stored name for SQL, with its schema.
#[must_use]
pub fn qualified_name(stored: &str) -> String {
    let (schema, name) = split_name(stored);
    format!("{}.{}", quote_ident(schema), quote_ident(name))
}

/// Formats a stored name for SQL, with its schema only if the search path would not find it.
#[must_use]
pub fn display_name(context: &CatalogContext, stored: &str) -> String {
    if is_visible(context, stored) { quote_ident(split_name(stored).1) } else { qualified_name(stored) }
}

/// Returns the default of a column as PostgreSQL shows it. An identity column has none.
#[must_use]
pub fn display_default(context: &CatalogContext, relation: &Relation, column: &Column) -> Option<String> {
    let default = column.default.as_ref().filter(|_| relation.identity(column.id).is_none())?;
    if column.serial_name().is_some() {
        let mut owned = context.current_database()?.sequences_owned_by(relation);
        let sequence = owned.find(|sequence| sequence.key() == (relation.suid, column.id))?;
        return Some(serial_default(&display_name(context, &sequence.name)));
    }
    let shown = |name: &str| Ok(find_sequence(context, name).ok().map(|found| display_name(context, &found.name)));
    Some(map_sequence_names(default, shown).unwrap_or_else(|_| default.clone()))
}

/// Returns the query of a view, in a form that reads the same tables under the session's search path.
#[must_use]
pub fn display_view(context: &CatalogContext, view: &View) -> String {
    let is_system = |name: &str| {
        relations::find("pg_catalog", name).is_some()
            && !context.current_database().is_some_and(|database| database.has_object(name))
    };
    let qualifier = |parts: &[String]| match parts {
        [name] if !is_visible(context, name) && !is_system(name) => Some(vec![PUBLIC.to_owned()]),
        _ => None,
    };
    qualify_tables(&view.query, qualifier).unwrap_or_else(|_| view.query.clone())
}
