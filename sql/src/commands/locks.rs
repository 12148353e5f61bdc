//! LOCK TABLE and SET CONSTRAINTS.

use model::access::Privileges;
use model::lock::LockMode;
use model::schema::Table;
use model::{Result, error, fail};

use crate::statement::constraints::keys::KeyConstraint;
use crate::statement::internal_queries::table_query;
use crate::statement::resolve::TableOrView;
use crate::statement::{StatementContext, resolve};
use sql_context::access::{Need, check_row_security};
use sql_context::plain_table::PlainTable;
use syntax::statement::LockTables;

/// Runs LOCK TABLE. A view stands for its tables.
pub(crate) async fn lock_tables(context: &mut StatementContext, statement: &LockTables) -> Result<String> {
    if !context.transaction.is_open() {
        fail!(NoActiveSqlTransaction, "LOCK TABLE can only be used in transaction blocks");
    }
    let changing = Privileges::UPDATE.with(Privileges::DELETE).with(Privileges::TRUNCATE);
    let privileges = match statement.mode {
        None => Privileges::SELECT,
        Some(LockMode::Intent) => changing.with(Privileges::INSERT),
        Some(_) => changing,
    };
    for name in &statement.tables {
        let found = resolve::table(context.plane(), &context.name_scope(), name, Need::Any(privileges)).await?;
        // pg_dump sets this, and locks each table that it dumps. A child table is visible whole or not at all.
        if !found.conditions.is_empty() && !matches!(found.object, TableOrView::Table(Table::Child(_))) {
            check_row_security(&context.settings(), &name.name)?;
        }
        if let Some(mode) = statement.mode {
            let query = table_query(context, name, None).await?;
            Box::pin(context.lock_tables_of(&query, privileges, mode, !statement.nowait)).await?;
        }
    }
    Ok("LOCK TABLE".to_owned())
}

/// Runs SET CONSTRAINTS for the named constraints, or for all if there are no names.
pub(crate) fn set_constraints(context: &mut StatementContext, names: &[String], is_deferred: bool) -> Result<String> {
    if !context.transaction.is_open() {
        context.warn("25P01", "SET CONSTRAINTS can only be used in transaction blocks");
    }
    if names.is_empty() {
        context.keys.get_mut().set_timing(None, is_deferred);
    }
    let catalog = context.plane().catalog();
    for name in names {
        let tables = catalog.database(&context.database).into_iter().flat_map(|database| {
            database.relations.values().filter_map(move |relation| PlainTable::new(database, relation))
        });
        let named: Vec<_> =
            tables.flat_map(|table| KeyConstraint::list(&table)).filter(|key| key.index.name == *name).collect();
        if named.is_empty() {
            fail!(UndefinedObject, "constraint \"{name}\" does not exist");
        }
        if is_deferred && !named.iter().all(KeyConstraint::is_deferrable) {
            return Err(error!(WrongObjectType, "constraint \"{name}\" is not deferrable"));
        }
        named.iter().for_each(|key| context.keys.get_mut().set_timing(Some(key.id()), is_deferred));
    }
    Ok("SET CONSTRAINTS".to_owned())
}
