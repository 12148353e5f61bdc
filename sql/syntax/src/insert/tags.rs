//! Name resolution shared by both paths of INSERT: the target table, the super table of USING, and its tags.

use model::schema::{Relation, RelationKind, Table};
use model::{Error, Result, Value, error};

use super::{ResolvedTable, TableResolver};
use crate::statement::{ColumnName, TableName};

/// Resolves a table that must exist.
///
/// # Errors
///
/// 42P01, with the position of the name, if the table does not exist.
pub(super) fn resolve_table<'r>(resolver: &'r dyn TableResolver, table: &TableName) -> Result<&'r ResolvedTable> {
    resolver.resolve(table).ok_or_else(|| {
        error!(UndefinedTable, "relation \"{}\" does not exist", qualified_name(table))
            .with_hint("create the table first, or specify its super table: INSERT INTO … USING … TAGS (…)")
            .at(table.position)
    })
}

/// Resolves the super table in `child USING stable`.
///
/// # Errors
///
/// 42P01 if the super table does not exist. 42809 if it is not a super table, or if `child` exists but is not one of
/// its child tables. 42P16 if `child` names another database.
pub(super) fn resolve_stable<'r>(
    resolver: &'r dyn TableResolver,
    child: &TableName,
    stable: &TableName,
) -> Result<&'r ResolvedTable> {
    let resolved = resolver.resolve(stable).ok_or_else(|| {
        error!(UndefinedTable, "relation \"{}\" does not exist", qualified_name(stable)).at(stable.position)
    })?;
    let relation = match &resolved.table {
        Table::Relation(relation) if relation.kind == RelationKind::Super => relation,
        _ => {
            let name = qualified_name(stable);
            return Err(error!(WrongObjectType, "\"{name}\" is not a super table").at(stable.position));
        }
    };
    if !child.qualifier.is_empty() && resolver.database_of(child).is_some_and(|database| database != resolved.database)
    {
        let error =
            error!(InvalidTableDefinition, "table \"{}\" must be in its super table's database", qualified_name(child));
        return Err(error.with_hint("Write the same database before both names.").at(child.position));
    }
    let other = match resolver.resolve(child).map(|resolved| &resolved.table) {
        None => false,
        Some(Table::Child(known)) => known.parent.suid != relation.suid,
        Some(Table::Relation(_)) => true,
    };
    if other {
        let child_name = qualified_name(child);
        let stable_name = qualified_name(stable);
        return Err(
            error!(WrongObjectType, "\"{child_name}\" is not a child table of \"{stable_name}\"").at(child.position)
        );
    }
    Ok(resolved)
}

/// Returns, for each value in TAGS, the index of its tag in the super table.
///
/// # Errors
///
/// 42703 for an unknown tag and 42701 for a repeated one, with their positions.
pub(super) fn tag_indices(relation: &Relation, names: Option<&[ColumnName]>) -> Result<Vec<usize>> {
    let Some(names) = names else { return Ok((0..relation.tags.len()).collect()) };
    let mut slots = Vec::with_capacity(names.len());
    for name in names {
        let Some(slot) = relation.tags.iter().position(|tag| tag.name == name.name) else {
            return Err(error!(UndefinedColumn, "tag \"{}\" of \"{}\" does not exist", name.name, relation.name)
                .at(name.position));
        };
        if slots.contains(&slot) {
            return Err(error!(DuplicateColumn, "tag \"{}\" specified more than once", name.name).at(name.position));
        }
        slots.push(slot);
    }
    Ok(slots)
}

/// Returns the error for a TAGS clause with too many values.
pub(super) fn too_many_tags() -> Error {
    error!(SyntaxError, "TAGS has more values than the super table has tags")
}

/// Returns the error for a TAGS clause with too few values.
pub(super) fn too_few_tags() -> Error {
    error!(SyntaxError, "the TAGS clause does not give a value for every tag")
        .with_hint("list the tags explicitly: USING st (tag, …) TAGS (…)")
}

fn qualified_name(table: &TableName) -> String {
    let parts = table.qualifier.iter().chain([&table.name]);
    parts.map(String::as_str).collect::<Vec<_>>().join(".")
}

/// Returns the name that line protocol would give the child table of `parent` with these tags.
pub fn name_child_table<'a>(
    parent: &model::schema::Relation,
    tags: impl Iterator<Item = (&'a model::schema::Column, Value)>,
) -> String {
    let format = |value| {
        Some(match value {
            Value::Null => return None,
            // Unlike line protocol, SQL tells an empty text from NULL.
            Value::Text(text) if text.is_empty() => "\0".to_owned(),
            Value::Text(text) => text,
            Value::Bool(value) => value.to_string(),
            Value::Int(value) => value.to_string(),
            Value::UInt(value) => value.to_string(),
            Value::Float(value) => value.to_string(),
            Value::Decimal(value) => value.to_string(),
            Value::Bytes(bytes) => bytes.escape_ascii().to_string(),
        })
    };
    let texts: Vec<_> = tags.filter_map(|(tag, value)| Some((tag.name.as_str(), format(value)?))).collect();
    let tags: Vec<_> = texts.iter().map(|(name, text)| (*name, text.as_str())).collect();
    crate::points::child_table_name(&parent.name, &tags)
}
