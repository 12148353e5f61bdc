//! Brings in-memory tables of changed rows and of earlier steps into the scope of a query.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::catalog::MemTable;
use model::Result;
use sqlparser::ast::{TableAlias, TableFactor};

use super::{ColumnRole, FromItem, ScopeColumn};
use crate::lower::window::time_origin::TimeOrigin;
use crate::lower::{Env, Lowering};
use crate::tables::changed_rows::ChangedRowsTable;
use sql_context::error::from_datafusion;
use syntax::build;

impl Lowering<'_> {
    /// Returns the FROM item that reads the result of an earlier step under `alias`.
    pub(crate) fn lower_step_result(
        &mut self,
        rows: &ChangedRowsTable,
        mut alias: TableAlias,
        env: &Env,
    ) -> Result<(TableFactor, FromItem)> {
        let mut subquery = Box::new(rows.result_query());
        crate::lower::prepare_query(
            &mut subquery,
            crate::tables::names::SESSION_SCOPE,
            self.context,
            &mut self.counter,
        )?;
        let columns = crate::lower::apply_column_aliases(self.lower_derived_table(&mut subquery, env)?, &mut alias)?;
        let item = crate::lower::derived_item(build::fold_ident(&alias.name), &columns);
        Ok((TableFactor::Derived { lateral: false, subquery, alias: Some(alias), sample: None }, item))
    }

    /// Registers `rows` as an in-memory table, and returns the FROM item that reads it.
    pub(crate) fn lower_changed_rows(&mut self, rows: &ChangedRowsTable) -> Result<(TableFactor, FromItem)> {
        let provider =
            MemTable::try_new(Arc::clone(&rows.schema), vec![rows.batches.clone()]).map_err(from_datafusion)?;
        let name = self.unique_name("changed");
        self.tables.insert(name.clone(), Arc::new(provider));
        let relation = rows.target.as_ref().map(|(_, relation)| relation);
        let is_time_series = relation.as_ref().is_some_and(|relation| relation.is_time_series());
        let column = |(index, field): (usize, &FieldRef)| {
            let name = field.name();
            let stored = relation.as_ref().and_then(|relation| relation.column(name).or_else(|| relation.tag(name)));
            ScopeColumn {
                name: name.clone(),
                role: if index == 0 && is_time_series { ColumnRole::Key } else { ColumnRole::Data },
                is_time: matches!(field.data_type(), DataType::Timestamp(..)),
                is_nchar: stored.is_some_and(|column| matches!(column.data_type, model::DataType::NChar(_))),
                in_star: index < rows.star_columns,
                sort_key: None,
                time_origin: TimeOrigin::Unrelated,
                source: relation.and_then(|table| {
                    let at = table.columns.iter().chain(&table.tags).position(|column| column.name == *name)?;
                    crate::lower::SourceColumn::new(table.suid, at)
                }),
            }
        };
        let columns = rows.schema.fields().iter().enumerate().map(column).collect();
        let qualifier = rows.qualifier.clone();
        let table = build::table(vec![build::ident(&name)].into(), Some(build::alias(&qualifier)));
        Ok((table, FromItem { qualifier, columns, relation: None, view: None, oid: None, nullable: false }))
    }
}
