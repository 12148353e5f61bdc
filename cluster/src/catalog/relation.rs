//! Applies CREATE, ALTER and DROP of super tables, normal tables and plain tables.

use std::sync::Arc;

use model::catalog::{CatalogChange, CatalogOutcome, Database, RelationChange};
use model::schema::{Column, Relation, RelationKind, final_window};
use model::{Catalog, ColumnId, DataType, Result, Suid, error, fail};

use super::{database_mut, limits};

/// Applies CREATE STABLE, or CREATE TABLE of a normal or plain table.
pub(super) fn create(catalog: &mut Catalog, change: &CatalogChange, stamp_ms: i64) -> Result<CatalogOutcome> {
    let CatalogChange::CreateRelation { database, name, kind, columns, tags, primary_key, comment, if_not_exists } =
        change
    else {
        return Err(model::Error::internal("expected a CreateRelation change"));
    };
    let suid = catalog.next.suid;
    let database = database_mut(catalog, *database)?;

    limits::check_name("table", name, limits::TABLE_NAME_BYTES)?;
    if database.relations.contains_key(name) && *if_not_exists {
        return Ok(CatalogOutcome::Existed);
    }
    check_name_available(database, name)?;
    if let Some(renamed) = database.relations.get_by_series(name) {
        return Err(error!(DuplicateTable, "the name \"{name}\" is not available for this kind of table")
            .with_detail(format!("The rows of table \"{}\" are still stored under it.", renamed.name)));
    }
    limits::check_comment_length(comment.as_ref())?;
    check_definition(*kind, columns, tags)?;
    let has_super_table = || database.relations.values().any(|relation| relation.kind == RelationKind::Super);
    if *kind == RelationKind::Super && database.options.single_stable && has_super_table() {
        fail!(
            InvalidTableDefinition,
            "database \"{}\" already has a super table, and SINGLE_STABLE 1 allows only one",
            database.name
        );
    }

    // A plain table is keyed by its row id, so none of its columns takes the id of the key.
    let first_column_id = if *kind == RelationKind::Plain { ColumnId::KEY.next() } else { ColumnId::KEY };
    let (columns, next) = assign_column_ids(columns, first_column_id);
    let (tags, next_column) = assign_column_ids(tags, next);
    let primary_key = resolve_primary_key(*kind, &columns, primary_key)?;
    let relation = Relation {
        suid,
        name: name.clone(),
        kind: *kind,
        version: 1,
        columns,
        tags,
        next_column,
        primary_key,
        comment: comment.clone(),
        created_ms: stamp_ms,
        altered_ms: stamp_ms,
        properties: Vec::new(),
    };
    database.relations.insert(name.clone(), Arc::new(relation));
    catalog.next.suid = suid.next();
    Ok(CatalogOutcome::Relation(suid))
}

/// Checks that no relation or view of the database has this name.
pub(super) fn check_name_available(database: &Database, name: &str) -> Result<()> {
    if database.relations.contains_key(name) || database.views.contains_key(name) {
        fail!(DuplicateTable, "relation \"{name}\" already exists");
    }
    Ok(())
}

/// Checks that these columns and tags are valid for a relation of this kind.
pub(super) fn check_definition(kind: RelationKind, columns: &[Column], tags: &[Column]) -> Result<()> {
    limits::check_schema(kind, columns, tags)?;
    columns.iter().try_for_each(|column| check_column_type(kind, "column", column))?;
    tags.iter().try_for_each(|tag| check_column_type(kind, "tag", tag))?;
    if kind == RelationKind::Plain {
        if columns.is_empty() {
            fail!(InvalidTableDefinition, "a table needs at least one column");
        }
    } else {
        if columns.first().map(|column| column.data_type) != Some(DataType::Timestamp) {
            fail!(InvalidTableDefinition, "the first column of a time-series table must be a TIMESTAMP");
        }
        columns
            .iter()
            .filter(|column| column.id == ColumnId::SECOND_KEY)
            .try_for_each(model::second_key::check_type)?;
        if columns.iter().skip(2).any(|column| column.id == ColumnId::SECOND_KEY) {
            fail!(InvalidTableDefinition, "a composite key must be the second column");
        }
        if columns.len() < 2 {
            fail!(InvalidTableDefinition, "a time-series table needs at least one column besides its timestamp");
        }
    }
    match kind {
        RelationKind::Super if tags.is_empty() => fail!(InvalidTableDefinition, "a super table needs at least one tag"),
        RelationKind::Normal | RelationKind::Plain if !tags.is_empty() => {
            fail!(InvalidTableDefinition, "only a super table can have tags")
        }
        _ => Ok(()),
    }
}

/// Checks that a column or tag is valid, and that a relation of this kind supports its type.
fn check_column_type(kind: RelationKind, what: &str, column: &Column) -> Result<()> {
    limits::check_column(what, column)?;
    if kind != RelationKind::Plain && what == "column" && column.data_type == DataType::Json {
        return Err(error!(
            InvalidTableDefinition,
            "column \"{}\" of a time-series table cannot have type JSON", column.name
        )
        .with_hint("Use JSONB. JSON can be the only tag of a super table, or a column of a plain table"));
    }
    if kind != RelationKind::Plain
        && column.data_type.feature_level().is_some()
        && (what, column.data_type) != ("column", DataType::Jsonb)
    {
        fail!(
            InvalidTableDefinition,
            "{what} \"{}\" of a time-series table cannot have type {}",
            column.name,
            column.data_type
        );
    }
    Ok(())
}

/// Assigns consecutive column ids, starting at `first`. Returns the columns and the next unused id.
fn assign_column_ids(columns: &[Column], first: ColumnId) -> (Vec<Column>, ColumnId) {
    let mut next = first;
    let mut numbered = Vec::with_capacity(columns.len());
    for column in columns {
        if column.id == ColumnId::SECOND_KEY && first == ColumnId::KEY {
            numbered.push(column.clone());
            continue;
        }
        let nullable = column.nullable && next != ColumnId::KEY;
        numbered.push(Column { id: next, nullable, ..column.clone() });
        next = next.next();
    }
    (numbered, next)
}

/// Converts the primary key from column positions to column ids. The result is empty for a time-series table.
fn resolve_primary_key(kind: RelationKind, columns: &[Column], positions: &[u16]) -> Result<Vec<ColumnId>> {
    if kind != RelationKind::Plain {
        if positions.iter().any(|position| *position != 0) {
            return Err(error!(FeatureNotSupported, "a time-series table cannot have this primary key")
                .with_hint("Its key is the timestamp, or the timestamp and the second column"));
        }
        return Ok(Vec::new());
    }
    let column = |position: &u16| {
        let found = columns.get(usize::from(*position)).map(|column| column.id);
        found.ok_or_else(|| error!(UndefinedColumn, "a column of the primary key does not exist"))
    };
    positions.iter().map(column).collect()
}

/// Applies DROP STABLE or DROP TABLE.
pub(super) fn drop(catalog: &mut Catalog, suid: Suid) -> Result<CatalogOutcome> {
    let (database, relation) = catalog.relation(suid).ok_or_else(|| table_dropped_error(suid))?;
    let id = database.id;
    let name = relation.name.clone();
    database_mut(catalog, id)?.relations.remove(&name);
    Ok(CatalogOutcome::Done)
}

/// Returns the error for a table that was dropped while a statement was running.
pub(super) fn table_dropped_error(suid: Suid) -> model::Error {
    error!(UndefinedTable, "table {suid} does not exist").with_detail("It was dropped while the statement was running")
}

/// Applies ALTER STABLE or ALTER TABLE. Fails with 40001 if the relation is no longer at `version`.
pub(super) fn alter(
    catalog: &mut Catalog,
    suid: Suid,
    version: u32,
    change: &RelationChange,
    stamp_ms: i64,
) -> Result<CatalogOutcome> {
    let (database, relation) = catalog.relation(suid).ok_or_else(|| table_dropped_error(suid))?;
    if relation.version != version {
        fail!(SerializationFailure, "table \"{}\" was altered by another session", relation.name);
    }
    let id = database.id;
    let old_name = relation.name.clone();
    let mut next = Relation::clone(relation);
    if let RelationChange::Rename(name) = change {
        limits::check_name("table", name, limits::TABLE_NAME_BYTES)?;
        check_name_available(database, name)?;
        if next.kind != RelationKind::Super {
            fail!(FeatureNotSupported, "cannot rename table \"{old_name}\": its name determines its vgroup");
        }
        next.name.clone_from(name);
    } else {
        apply_alteration(&mut next, change)?;
        check_definition(next.kind, &next.columns, &next.tags)?;
    }
    next.version += 1;
    // The partner cluster's clock may be ahead, and the latest ALTER must win there too.
    next.altered_ms = if catalog.site(id).is_some() { stamp_ms.max(next.altered_ms + 1) } else { stamp_ms };
    let owner = database_mut(catalog, id)?;
    owner.relations.remove(&old_name);
    owner.relations.insert(next.name.clone(), Arc::new(next));
    Ok(CatalogOutcome::Done)
}

/// Applies any change to a relation except RENAME TO.
fn apply_alteration(relation: &mut Relation, change: &RelationChange) -> Result<()> {
    match change {
        RelationChange::AddColumn(column) => {
            check_addable(column)?;
            check_column_name_unused(relation, &column.name)?;
            let id = allocate_column_id(&relation.name, &mut relation.next_column)?;
            relation.columns.push(Column { id, ..column.clone() });
        }
        RelationChange::DropColumn(id) => drop_column(relation, *id)?,
        RelationChange::ModifyColumn(column) => modify_column("column", &mut relation.columns, column)?,
        RelationChange::RenameColumn(id, name) => {
            if relation.kind == RelationKind::Super {
                fail!(WrongObjectType, "columns of super table \"{}\" cannot be renamed", relation.name);
            }
            check_column_name_unused(relation, name)?;
            rename_column("column", &mut relation.columns, *id, name)?;
        }
        RelationChange::AddTag(tag) => {
            check_super_table(relation)?;
            check_column_name_unused(relation, &tag.name)?;
            let id = allocate_column_id(&relation.name, &mut relation.next_column)?;
            relation.tags.push(Column { id, ..tag.clone() });
        }
        RelationChange::DropTag(id) => {
            check_super_table(relation)?;
            let at = column_position("tag", &relation.tags, *id)?;
            if relation.tags.len() == 1 {
                fail!(InvalidTableDefinition, "the last tag of \"{}\" cannot be dropped", relation.name);
            }
            relation.tags.remove(at);
        }
        RelationChange::ModifyTag(tag) => {
            check_super_table(relation)?;
            modify_column("tag", &mut relation.tags, tag)?;
        }
        RelationChange::RenameTag(id, name) => {
            check_super_table(relation)?;
            check_column_name_unused(relation, name)?;
            rename_column("tag", &mut relation.tags, *id, name)?;
        }
        RelationChange::Comment(comment) => {
            limits::check_comment_length(comment.as_ref())?;
            relation.comment.clone_from(comment);
        }
        RelationChange::Rename(_) => {
            return Err(model::Error::internal("RENAME TO must be handled before column changes"));
        }
    }
    Ok(())
}

/// Checks that no column or tag has this name. Columns and tags share one namespace.
fn check_column_name_unused(relation: &Relation, name: &str) -> Result<()> {
    if relation.column(name).is_some() || relation.tag(name).is_some() {
        fail!(DuplicateColumn, "column \"{name}\" of relation \"{}\" already exists", relation.name);
    }
    Ok(())
}

/// Checks that a new column is nullable and has no default, because existing rows have no value for it.
fn check_addable(column: &Column) -> Result<()> {
    if !column.nullable || column.default.is_some() {
        return Err(error!(FeatureNotSupported, "column \"{}\" cannot be added with NOT NULL or DEFAULT", column.name)
            .with_hint("Add the column without these constraints; it is NULL in existing rows"));
    }
    Ok(())
}

/// Returns the value of the counter `next` as a new column or tag id, and increments it. Fails if the table has run out
/// of ids.
pub(super) fn allocate_column_id(table: &str, next: &mut ColumnId) -> Result<ColumnId> {
    let id = *next;
    if id >= final_window::TAG {
        return Err(error!(
            TooManyColumns,
            "table \"{table}\" has run out of column ids: 65533 columns and tags have been added, including \
             dropped ones"
        )
        .with_hint("Copy its rows into a new table"));
    }
    *next = id.next();
    Ok(id)
}

fn check_super_table(relation: &Relation) -> Result<()> {
    if relation.kind != RelationKind::Super {
        fail!(WrongObjectType, "\"{}\" is not a super table and has no tags", relation.name);
    }
    Ok(())
}

fn column_position(what: &str, columns: &[Column], id: ColumnId) -> Result<usize> {
    let at = columns.iter().position(|column| column.id == id);
    at.ok_or_else(|| error!(UndefinedColumn, "{what} {id} does not exist"))
}

fn drop_column(relation: &mut Relation, id: ColumnId) -> Result<()> {
    let at = column_position("column", &relation.columns, id)?;
    let name = &relation.columns[at].name;
    if id == ColumnId::KEY || id == ColumnId::SECOND_KEY || relation.primary_key.contains(&id) {
        fail!(
            InvalidTableDefinition,
            "column \"{name}\" is part of the primary key of \"{}\" and cannot be dropped",
            relation.name
        );
    }
    let least = if relation.is_time_series() { 2 } else { 1 };
    if relation.columns.len() <= least {
        fail!(
            InvalidTableDefinition,
            "cannot drop column \"{name}\": it is the last data column of \"{}\"",
            relation.name
        );
    }
    relation.columns.remove(at);
    Ok(())
}

/// Returns the lengths of two string or binary types, if the types are otherwise the same.
const fn lengths(first: DataType, second: DataType) -> Option<(u32, u32)> {
    match (first, second) {
        (DataType::Varchar(first), DataType::Varchar(second))
        | (DataType::NChar(first), DataType::NChar(second))
        | (DataType::Char(first), DataType::Char(second))
        | (DataType::CharacterVarying(first), DataType::CharacterVarying(second))
        | (DataType::Varbinary(first), DataType::Varbinary(second))
        | (DataType::Geometry(first), DataType::Geometry(second)) => Some((first, second)),
        _ => None,
    }
}

/// Returns whether `first` is the same string or binary type as `second`, but longer.
pub(super) fn is_wider(first: DataType, second: DataType) -> bool {
    lengths(first, second).is_some_and(|(first, second)| first > second)
}

/// Lengthens a string or binary column, or changes a column's compression. Other changes are rejected, because stored
/// blocks keep the old type.
fn modify_column(what: &str, columns: &mut [Column], new: &Column) -> Result<()> {
    let at = column_position(what, columns, new.id)?;
    let old = &mut columns[at];
    let wider = match lengths(old.data_type, new.data_type) {
        Some((from, to)) => to > from || (to == from && *old != *new),
        None => old.data_type == new.data_type,
    };
    if !wider {
        return Err(error!(
            InvalidTableDefinition,
            "cannot change {what} \"{}\" from type {} to {}", old.name, old.data_type, new.data_type
        )
        .with_hint(
            "A string can become longer. A numeric column can become a larger integer, a longer DECIMAL or DOUBLE",
        ));
    }
    old.data_type = new.data_type;
    old.compression = new.compression.clone();
    Ok(())
}

fn rename_column(what: &str, columns: &mut [Column], id: ColumnId, name: &str) -> Result<()> {
    limits::check_name(what, name, limits::COLUMN_NAME_BYTES)?;
    let at = column_position(what, columns, id)?;
    name.clone_into(&mut columns[at].name);
    Ok(())
}
