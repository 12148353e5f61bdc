//! Renames a label of an enum that columns use. Rows hold the labels themselves, so those columns are rewritten, and
//! replace the old ones in the same change of the catalog as the type.

use std::sync::Arc;

use model::catalog::Database;
use model::quote::{double_quote, quote_standard_literal};
use model::schema::{Column, Relation};
use model::{Result, fail};
use sql_context::catalogs::pg::user_objects::{list_mentioned, list_required};
use syntax::parser::map_string_literals;

use crate::statement::StatementContext;

/// The renaming of one label.
pub(super) struct LabelRename {
    pub(super) from: String,
    pub(super) to: String,
}

/// Returns the columns of `table` that have the enum `record` as their type.
fn list_columns<'a>(table: &'a Relation, record: &Relation) -> Vec<&'a Column> {
    let has_type = |series: &String| record.enum_type().is_some_and(|enum_type| enum_type.series == *series);
    table
        .enum_columns()
        .filter(|(_, enum_type)| has_type(&enum_type.series))
        .filter_map(|(id, _)| table.column_by_id(*id))
        .collect()
}

impl LabelRename {
    /// Checks that no stored SQL would keep the old label. Only the defaults of the enum's columns are rewritten.
    pub(super) fn check_unused(&self, database: &Database, record: &Arc<Relation>) -> Result<()> {
        let names: Vec<&str> =
            database.tables().flat_map(|table| list_columns(table, record)).map(|column| &*column.name).collect();
        let may_use = |text: &str, names_type: bool| {
            self.is_spelled_in(text) && (names_type || names.iter().any(|name| text.contains(name)))
        };

        let uses_label = |table: &&Arc<Relation>| {
            let rewritten: Vec<_> = list_columns(table, record).iter().map(|column| column.id).collect();
            let names_type = list_required(database, table).contains(&record);
            let mut table = Relation::clone(table);
            table.columns.retain(|column| !rewritten.contains(&column.id));
            table.sql_texts_mut().into_iter().any(|text| may_use(text, names_type))
        };
        let mut views = database.views.values();
        let view = views.find(|view| may_use(&view.query, list_mentioned(database, &view.query).contains(&record)));
        match database.relations.values().find(uses_label).map(|table| &table.name).or(view.map(|view| &view.name)) {
            Some(user) => {
                fail!(DependentObjectsStillExist, "cannot rename value \"{}\" while {user} uses it", self.from)
            }
            None => Ok(()),
        }
    }

    /// Returns whether SQL has the old label as a string, or in an array.
    fn is_spelled_in(&self, sql: &str) -> bool {
        let mut is_found = false;
        let _ = map_string_literals(sql, |literal, _| {
            is_found |= literal == self.from || literal.starts_with('{') && literal.contains(&self.from);
            None
        });
        is_found
    }

    /// Replaces the label in the defaults of the enum's columns.
    pub(super) fn rewrite_defaults(&self, table: &mut Relation, record: &Relation) -> Result<()> {
        let ids: Vec<_> = list_columns(table, record).iter().map(|column| column.id).collect();
        let columns = table.columns.iter_mut().filter(|column| ids.contains(&column.id));
        for default in columns.filter_map(|column| column.default.as_mut()) {
            *default = map_string_literals(default, |literal, _| (literal == self.from).then(|| self.to.clone()))?;
        }
        Ok(())
    }

    /// Rewrites all columns of the enum. The session must have deferred its DDL, and stored the renamed type.
    pub(super) async fn rewrite_rows(
        &self,
        context: &mut StatementContext,
        database: &Database,
        record: &Relation,
    ) -> Result<()> {
        let [from, to] = [&self.from, &self.to].map(|label| quote_standard_literal(label));
        for table in database.tables() {
            for column in list_columns(table, record) {
                let label = format!("{}::text", double_quote(&column.name));
                let value = format!("CASE {label} WHEN {from} THEN {to} ELSE {label} END");
                Box::pin(crate::commands::ddl::plain::rewrite_column(context, table.suid, column, value)).await?;
            }
        }
        Ok(())
    }
}
