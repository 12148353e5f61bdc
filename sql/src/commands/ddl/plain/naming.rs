//! The names of tables, indexes and constraints. Indexes share the namespace of their table's schema, and constraints
//! that of their table.

use model::catalog::Database;
use model::schema::property::Property;
use model::schema::{Relation, Table};
use model::{Result, fail};

use super::TableEditor;

/// The maximum length of a generated name in bytes, as in PostgreSQL.
const GENERATED_NAME_BYTES: usize = 63;

/// Splits a stored name into the prefix that names its schema, and the rest.
fn split_prefix(stored: &str) -> (&str, &str) {
    stored.split_at(stored.find('.').map_or(0, |dot| dot + 1))
}

/// Returns the table that has the index with this stored name.
pub(crate) fn find_indexed_table<'a>(database: &'a Database, stored: &str) -> Option<&'a Relation> {
    database.relations.get_by_index(stored).map(|table| &**table)
}

/// Checks the length of a name now, because the catalog sees the DDL of a transaction only at COMMIT.
pub(super) fn check_length(what: &str, name: &str, bytes_max: usize) -> Result<()> {
    if name.len() > bytes_max {
        fail!(InvalidName, "name of {what} \"{name}\" is too long: {} bytes, the maximum is {bytes_max}", name.len());
    }
    Ok(())
}

/// Joins the parts of a generated name, and shortens the longer one until the name fits.
fn join_name(table: &str, columns: &str, suffix: &str) -> String {
    let mut table = table.to_owned();
    let mut columns = columns.to_owned();
    let separator = if columns.is_empty() { "" } else { "_" };
    while table.len() + separator.len() + columns.len() + 1 + suffix.len() > GENERATED_NAME_BYTES {
        if table.len() > columns.len() {
            table.pop()
        } else {
            columns.pop()
        };
    }
    format!("{table}{separator}{columns}_{suffix}")
}

impl TableEditor<'_> {
    /// Returns the stored form of `name` in the table's schema.
    fn qualify(&self, name: &str) -> String {
        format!("{}{name}", split_prefix(&self.table.name).0)
    }

    /// Returns the table's name without its schema.
    pub(super) fn local_name(&self) -> &str {
        split_prefix(&self.table.name).1
    }

    /// Returns whether a table, view or index in the table's schema has this name.
    pub(super) fn is_relation_name(&self, name: &str) -> bool {
        let stored = self.qualify(name);
        self.database.has_object(&stored)
            || self.database.sequence(&stored).is_some()
            || self.table.indexes().any(|index| index.name == name)
            || find_indexed_table(&self.database, &stored).is_some_and(|table| table.suid != self.table.suid)
    }

    /// Returns the id and the name of a new index or constraint. Without a `given` name, makes one from `columns` and
    /// `suffix`.
    pub(super) fn choose_label(
        &self,
        given: Option<String>,
        columns: &[String],
        suffix: &str,
    ) -> Result<(u32, String)> {
        let ids = self.before.properties.iter().chain(&self.table.properties).filter_map(Property::label);
        let id = if suffix == "pkey" { 0 } else { ids.map(|(id, _)| id).max().unwrap_or(0) + 1 };
        let is_index = !matches!(suffix, "check" | "fkey");
        if let Some(name) = given {
            return self.check_name_unused(&name, is_index, suffix != "idx").map(|()| (id, name));
        }
        let suffixes = (0..u32::MAX).map(|n| if n == 0 { suffix.to_owned() } else { format!("{suffix}{n}") });
        let mut names = suffixes.map(|suffix| join_name(self.local_name(), &columns.join("_"), &suffix));
        Ok((id, names.find(|name| self.check_name_unused(name, is_index, true).is_ok()).unwrap_or_default()))
    }

    fn check_name_unused(&self, name: &str, is_index: bool, is_constraint: bool) -> Result<()> {
        if is_index && self.is_relation_name(name) {
            fail!(DuplicateTable, "relation \"{name}\" already exists");
        }
        if is_constraint && self.find_constraint(name).is_ok() {
            fail!(DuplicateObject, "constraint \"{name}\" for relation \"{}\" already exists", self.local_name());
        }
        Ok(())
    }

    /// Renames the index or constraint at this position of the properties.
    pub(super) fn rename_property(&mut self, at: usize, new: String) -> Result<()> {
        match &self.table.properties[at] {
            Property::Index(index) => self.check_name_unused(&new, true, index.is_constraint)?,
            _ => self.check_name_unused(&new, false, true)?,
        }
        if let Some((name, _)) = self.table.properties[at].name_and_comment_mut() {
            *name = new;
        }
        Ok(())
    }

    /// Runs RENAME TO.
    pub(super) async fn rename_table(&mut self, name: &str) -> Result<()> {
        self.check_table_name(name)?;
        self.check_name_unused(name, true, false)?;
        self.table.name = self.qualify(name);
        match self.context.plane().lookup(self.database.id, std::slice::from_ref(&self.table.name)).await?.pop() {
            Some(Some(Table::Child(_))) => fail!(DuplicateTable, "relation \"{name}\" already exists"),
            _ => Ok(()),
        }
    }

    /// Checks that `name` is valid for a table.
    pub(super) fn check_table_name(&self, name: &str) -> Result<()> {
        if name.contains(['.', '\0']) {
            fail!(InvalidName, "name of table \"{name}\" contains an invalid character");
        }
        check_length("table", &self.qualify(name), model::schema::TABLE_NAME_BYTES)
    }
}
