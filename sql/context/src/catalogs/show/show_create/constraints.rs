//! Formats the constraints and indexes of a plain table for SHOW CREATE TABLE.

use model::catalog::Database;
use model::schema::Relation;
use model::schema::property::{Deferral, ForeignKey, Index, IndexKey, ReferentialAction};
use model::{ColumnId, Result};

use super::DefinitionWriter;
use syntax::parser::from_stored_text;

const fn format_deferral(deferral: Deferral) -> &'static str {
    match deferral {
        Deferral::NotDeferrable => "",
        Deferral::Immediate => " DEFERRABLE",
        Deferral::Deferred => " DEFERRABLE INITIALLY DEFERRED",
    }
}

impl DefinitionWriter {
    /// Returns the table constraints of CREATE TABLE.
    pub(super) fn format_constraints(self, database: &Database, table: &Relation) -> Result<Vec<String>> {
        let named = |name: &str, rule: String| format!("CONSTRAINT {} {rule}", self.quote_name(name));
        let mut constraints = Vec::new();
        for key in table.unique_keys().iter().filter(|key| key.is_constraint) {
            let kind = if key.primary { "PRIMARY KEY" } else { "UNIQUE" };
            let rule = format!("{kind} {}{}", self.format_keys(table, key)?, format_deferral(key.deferral));
            constraints.push(if key.name == format!("{}_pkey", table.name) { rule } else { named(&key.name, rule) });
        }
        for check in table.checks() {
            let condition = from_stored_text(&check.expression, self.parser_options)?;
            constraints.push(named(&check.name, format!("CHECK ({condition})")));
        }
        for key in table.foreign_keys() {
            constraints.extend(self.format_foreign_key(database, table, key).map(|rule| named(&key.name, rule)));
        }
        Ok(constraints)
    }

    /// Returns the CREATE INDEX statements of a table, each after a semicolon.
    pub(super) fn format_indexes(self, table: &Relation) -> Result<String> {
        let mut text = String::new();
        for index in table.indexes().filter(|index| !index.is_constraint) {
            let unique = if index.unique { "UNIQUE " } else { "" };
            let name = self.quote_name(&index.name);
            text += &format!("; CREATE {unique}INDEX {name} ON {} ", self.quote_stored_name(&table.name));
            text.extend(index.method.iter().map(|method| format!("USING {} ", self.quote_name(method))));
            text += &self.format_keys(table, index)?;
            if let Some(predicate) = &index.predicate {
                text += &format!(" WHERE {}", from_stored_text(predicate, self.parser_options)?);
            }
        }
        Ok(text)
    }

    fn format_columns(self, table: &Relation, ids: &[ColumnId]) -> String {
        let columns = ids.iter().filter_map(|id| table.column_by_id(*id));
        columns.map(|column| self.quote_name(&column.name)).collect::<Vec<_>>().join(", ")
    }

    fn format_keys(self, table: &Relation, index: &Index) -> Result<String> {
        let mut keys = Vec::new();
        for (at, key) in index.keys.iter().enumerate() {
            let mut text = match key {
                IndexKey::Column(id) => self.format_columns(table, &[*id]),
                IndexKey::Expression(text) => format!("({})", from_stored_text(text, self.parser_options)?),
            };
            text.extend(
                index.key_options.get(at).filter(|options| !options.is_empty()).map(|options| format!(" {options}")),
            );
            keys.push(text);
        }
        Ok(match index.included.as_slice() {
            [] => format!("({})", keys.join(", ")),
            included => format!("({}) INCLUDE ({})", keys.join(", "), self.format_columns(table, included)),
        })
    }

    fn format_foreign_key(self, database: &Database, table: &Relation, key: &ForeignKey) -> Option<String> {
        let (parent, referenced) = database.parent_of(key)?;
        let columns = self.format_columns(table, &key.columns);
        let referenced = self.format_columns(&parent, &referenced);
        let mut text =
            format!("FOREIGN KEY ({columns}) REFERENCES {} ({referenced})", self.quote_stored_name(&parent.name));
        text.extend(key.match_full.then_some(" MATCH FULL"));
        for (event, action) in [("UPDATE", key.on_update), ("DELETE", key.on_delete)] {
            let action = match action {
                ReferentialAction::NoAction => continue,
                ReferentialAction::Restrict => "RESTRICT",
                ReferentialAction::Cascade => "CASCADE",
                ReferentialAction::SetNull => "SET NULL",
                ReferentialAction::SetDefault => "SET DEFAULT",
            };
            text += &format!(" ON {event} {action}");
        }
        Some(text + format_deferral(key.deferral))
    }
}
