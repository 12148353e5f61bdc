//! CREATE VIEW and DROP VIEW.

use std::collections::HashSet;

use model::catalog::CatalogChange;
use model::{Result, error, fail};

use crate::plan::PlannedQuery;
use crate::session::internal_queries::parse_internal_query;
use crate::session::{Session, resolve};
use syntax::statement::{ColumnName, TableName};

impl Session {
    /// Runs CREATE VIEW. The query is planned first, to validate it.
    pub(in crate::session) async fn create_view(
        &mut self,
        view: &TableName,
        columns: &[ColumnName],
        mut query: String,
        or_replace: bool,
    ) -> Result<String> {
        let planned = self.plan(&*parse_internal_query(&query)?, &[]).await?;
        if !columns.is_empty() {
            query = syntax::parser::name_view_columns(&view.name, &query, &column_names(columns, &planned)?);
            self.plan(&*parse_internal_query(&query)?, &[]).await?;
        }
        let database = resolve::database_of(self.plane(), &self.database, view).await?;
        let change = CatalogChange::CreateView { database: database.id, name: view.name.clone(), query, or_replace };
        self.engine.plane.change_catalog(change).await?;
        Ok("CREATE VIEW".to_owned())
    }

    /// Runs DROP VIEW.
    pub(in crate::session) async fn drop_view(&mut self, view: &TableName, if_exists: bool) -> Result<String> {
        let database = resolve::database_of(self.plane(), &self.database, view).await?;
        if if_exists && !database.views.contains_key(&view.name) {
            self.await_remote_wal(view).await?;
            self.notice("00000", format!("view \"{}\" does not exist, skipping", view.name));
        } else {
            self.engine
                .plane
                .change_catalog(CatalogChange::DropView { database: database.id, name: view.name.clone() })
                .await?;
        }
        Ok("DROP VIEW".to_owned())
    }
}

/// Returns the column names of `CREATE VIEW v (a, b) AS query`. The `listed` names rename the first columns, and any
/// further columns keep their names from the query.
fn column_names<'a>(listed: &'a [ColumnName], query: &'a PlannedQuery) -> Result<Vec<&'a str>> {
    if let Some(extra) = listed.get(query.columns.len()) {
        return Err(error!(SyntaxError, "CREATE VIEW specifies more column names than columns").at(extra.position));
    }
    let rest = query.columns[listed.len()..].iter().map(|column| column.name.as_str());
    let names: Vec<&str> = listed.iter().map(|column| column.name.as_str()).chain(rest).collect();
    let mut seen = HashSet::new();
    if let Some(name) = names.iter().find(|name| !seen.insert(**name)) {
        fail!(DuplicateColumn, "column \"{name}\" specified more than once");
    }
    Ok(names)
}
