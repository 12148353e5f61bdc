//! Gives name resolution and lowering access to the system tables of [`sql_context::catalogs`].

use std::sync::Arc;

use datafusion::datasource::TableProvider;
use model::{Catalog, DataPlane, Result, Suid, error};

use super::PlanContext;
use sql_context::catalogs::{self, CatalogContext, relations};

/// Returns whether `schema` has a system table called `name`.
#[must_use]
pub fn exists(schema: &str, name: &str) -> bool {
    relations::find(schema, name).is_some()
}

/// Returns the table provider for the system table `schema.name`.
///
/// # Errors
///
/// 42P01 if it does not exist.
pub fn table_provider(schema: &str, name: &str, catalogs: &Arc<CatalogContext>) -> Result<Arc<dyn TableProvider>> {
    catalogs::table_provider(schema, name, catalogs)
        .ok_or_else(|| error!(UndefinedTable, "relation \"{schema}.{name}\" does not exist"))
}

/// Builds the context that system tables and session functions read during one statement. It is a copy of the session's
/// context, updated to `catalog`, the version in which the statement's table names were resolved.
#[must_use]
pub fn catalog_context(
    plane: &Arc<dyn DataPlane>,
    catalog: &Arc<Catalog>,
    context: &PlanContext,
) -> Arc<CatalogContext> {
    let mut catalogs = match &context.catalogs {
        Some(given) => given.as_ref().clone(),
        None => {
            let mut catalogs = CatalogContext::new(
                Arc::clone(catalog),
                Arc::clone(plane),
                context.database.clone(),
                context.user.clone(),
            );
            catalogs.search_path.clone_from(&context.search_path);
            catalogs.backend = context.backend;
            catalogs.now_us = context.now_us;
            catalogs
        }
    };
    catalogs.catalog = Arc::clone(catalog);
    Arc::new(catalogs)
}

/// Returns the OID of a relation in `pg_class`. Child tables are not listed there, and their columns belong to their
/// super table.
#[must_use]
pub fn table_oid(suid: Suid) -> u32 {
    catalogs::names::relation_oid(suid)
}
