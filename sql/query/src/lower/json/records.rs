//! Lowers `json_populate_record(NULL::table, …)` in FROM, which returns the columns of that table.

use model::schema::Column;
use model::{Result, fail};
use sqlparser::ast::{Expr, SetExpr, TableAliasColumnDef, TableFactor};

use crate::compat;
use crate::lower::{Env, Lowering};
use crate::tables::names::ResolvedTable;
use sql_context::catalogs::names::{column_type, format_type};
use syntax::build::{self, fold_name_parts};

impl Lowering<'_> {
    /// Rewrites `json_populate_record(NULL::t, …)` in FROM so that it returns the columns of table `t`, as if they were
    /// listed in `AS (name type, …)`. Other FROM items are left unchanged.
    pub(in crate::lower) fn populate_record(&mut self, factor: &mut TableFactor, env: &Env) -> Result<()> {
        let Some(table) = compat::populated_table(factor).map(fold_name_parts) else { return Ok(()) };
        let columns: Vec<&Column> = match self.names.get(&env.name_scope, &table) {
            Some(ResolvedTable::Relation(_, relation)) => relation.columns.iter().chain(&relation.tags).collect(),
            Some(ResolvedTable::Child(_, child)) => child.parent.columns.iter().collect(),
            Some(_) => fail!(
                FeatureNotSupported,
                "cannot populate a record from JSON using the row type of a view or a system table"
            ),
            None => fail!(UndefinedObject, "type \"{}\" does not exist", table.join(".")),
        };
        if let TableFactor::Table { name, alias, .. } | TableFactor::Function { name, alias, .. } = factor {
            let alias = alias.get_or_insert_with(|| build::alias(&fold_name_parts(name).pop().unwrap_or_default()));
            if !alias.columns.is_empty() {
                fail!(FeatureNotSupported, "column aliases for {name} are not supported");
            }
            alias.columns = columns.into_iter().map(define_column).collect::<Result<_>>()?;
        }
        let mut select = build::empty_select();
        select.from = build::from(factor.clone());
        let mut query = build::query(select);
        compat::rewrite(&mut query, self.context.postgres_chars, &mut self.counter)?;
        if let SetExpr::Select(select) = query.body.as_mut() {
            *factor = select.from.swap_remove(0).relation;
        }
        Ok(())
    }
}

fn define_column(column: &Column) -> Result<TableAliasColumnDef> {
    let (pg, typmod) = column_type(column.data_type);
    let cast = syntax::parser::parse_expression(&format!("NULL::{}", format_type(pg.oid, Some(typmod))))?;
    let Expr::Cast { data_type, .. } = cast else { fail!(InternalError, "{cast} is not a cast") };
    Ok(TableAliasColumnDef { name: build::ident(&column.name), data_type: Some(data_type) })
}
