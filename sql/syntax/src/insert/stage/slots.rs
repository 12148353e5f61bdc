//! Maps the column list of INSERT or COPY to the columns and tags of its table.

use model::schema::Relation;
use model::{Result, error};

use super::Slot;
use crate::statement::{ColumnName, TableName};

/// Resolves a statement's column list to the destination of each value in a row. No list means all columns.
///
/// `by_name` is set for an insert into a super table, in which each row identifies its child table. That takes the
/// column `tbname`, or any tag if `tags_suffice` is set.
pub(super) fn map_slots(
    relation: &Relation,
    columns: Option<&[ColumnName]>,
    by_name: bool,
    tags_suffice: bool,
    table: &TableName,
) -> Result<Vec<Slot>> {
    let column = |index: usize| if relation.is_time_series() && index == 0 { Slot::Key } else { Slot::Column(index) };
    let Some(columns) = columns else {
        if by_name {
            return Err(missing_tbname(relation, table));
        }
        return Ok((0..relation.columns.len()).map(column).collect());
    };

    let mut slots = Vec::with_capacity(columns.len());
    for name in columns {
        let found = relation.columns.iter().position(|column| column.name == name.name).map(column);
        let tag = || relation.tags.iter().position(|tag| tag.name == name.name).map(Slot::Tag);
        // A column takes precedence over `tbname` and the tags.
        let slot = match found {
            Some(slot) => slot,
            None if by_name && name.name == "tbname" => Slot::TableName,
            None => match tag() {
                Some(slot) if by_name => slot,
                Some(_) => {
                    return Err(error!(
                        WrongObjectType,
                        "cannot insert into \"{}\" because it is a tag of \"{}\"", name.name, relation.name
                    )
                    .with_hint(
                        "set tags with USING … TAGS (…) when the table is created, or change them with ALTER \
                             TABLE … SET TAG",
                    )
                    .at(name.position));
                }
                None => {
                    return Err(error!(
                        UndefinedColumn,
                        "column \"{}\" of relation \"{}\" does not exist", name.name, table.name
                    )
                    .at(name.position));
                }
            },
        };
        if slots.contains(&slot) {
            return Err(error!(DuplicateColumn, "column \"{}\" specified more than once", name.name).at(name.position));
        }
        slots.push(slot);
    }

    let names_table = |slot: &Slot| *slot == Slot::TableName || tags_suffice && matches!(slot, Slot::Tag(_));
    if by_name && !slots.iter().any(names_table) {
        return Err(missing_tbname(relation, table));
    }
    Ok(slots)
}

fn missing_tbname(relation: &Relation, table: &TableName) -> model::Error {
    let name = &relation.name;
    error!(WrongObjectType, "\"{name}\" is a super table: each row needs the name of its child table")
        .with_hint(format!(
            "include the column tbname, as in INSERT INTO {name} (tbname, ts, …), or insert into a child table"
        ))
        .at(table.position)
}
