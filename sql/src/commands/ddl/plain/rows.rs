//! The work of ALTER TABLE on existing rows: checking them against new constraints, and filling new columns.
//!
//! The queries read tables through definitions that are not in any catalog yet.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, BooleanArray, new_empty_array};
use datafusion::arrow::compute::filter;
use futures::TryStreamExt;
use model::catalog::Database;
use model::quote::double_quote;
use model::schema::property::{Check, ForeignKey, Index, IndexKey};
use model::schema::{Column, Relation};
use model::write::{Change, Keys, RowBatch, TableRef, UNCOMMITTED_ROW_ID, WriteBatch, WriteColumn};
use model::{Error, Result, error, fail};
use sql_query::tables::PlanContext;

use super::TableEditor;
use super::constraints::{check_key_types, column_names};
use crate::commands::dml::defaults::evaluate_default;
use crate::statement::internal_queries::{parse_internal_query, quote_table_name, to_ticks};
use sql_context::plain_table::PlainTable;
use sql_query::plan::PlannedQuery;
use sql_query::tables::context::ReadAccess;

impl TableEditor<'_> {
    /// Returns the FROM item for the table with this `number` among those given to [`Self::plan_over`].
    fn source(&self, number: usize, alias: &str) -> String {
        let table = quote_table_name(&self.database.name, &number.to_string());
        let alias = double_quote(alias);
        match &self.checked_rows {
            Some(condition) if number == 0 => format!("(SELECT * FROM {table} WHERE {condition}) AS {alias}"),
            _ => format!("{table} AS {alias}"),
        }
    }

    /// Returns the FROM item of a query that reads only the edited table.
    pub(super) fn table_source(&self) -> String {
        self.source(0, self.local_name())
    }

    /// Plans a query in a database that consists of `tables`, which are named by their positions. The session's
    /// dialect does not apply.
    pub(super) async fn plan_over(&self, query: &str, tables: &[&Relation]) -> Result<PlannedQuery> {
        self.plan_in(self.definition_context(), query, tables).await
    }

    pub(super) fn definition_context(&self) -> Arc<PlanContext> {
        let mut planning = self.context.plan_context().with_findings();
        Arc::make_mut(&mut planning).enter_table_definition(&self.database.name, &self.table);
        planning
    }

    /// Like [`Self::plan_over`], in any context.
    pub(super) async fn plan_in(
        &self,
        mut planning: Arc<PlanContext>,
        query: &str,
        tables: &[&Relation],
    ) -> Result<PlannedQuery> {
        // Only the check of a foreign key reads two tables, and it needs no SELECT privilege on the other one.
        // A materialized view need not be populated.
        if tables.len() > 1 || self.table.materialized_query().is_some_and(|view| !view.is_populated) {
            planning = planning.with_read_access(ReadAccess::Unchecked);
        }
        Arc::make_mut(&mut planning).has_private_catalog = true;
        let catalog = Arc::make_mut(&mut Arc::make_mut(&mut planning).catalog);
        if let Some(database) = catalog.databases.get_mut(&self.database.name).map(Arc::make_mut) {
            let numbered =
                tables.iter().enumerate().map(|(at, table)| (at.to_string(), Arc::new(Relation::clone(table))));
            let definitions = database.definitions().map(|record| (record.name.clone(), Arc::clone(record)));
            (database.relations, database.views) = (definitions.chain(numbered).collect(), Default::default());
        }
        let planned = self.context.planner.plan_query(&*parse_internal_query(query)?, planning, &[]).await;
        // A position in the generated query would mislead the client.
        planned.map_err(|error| Error::new(error.state(), error.fields().message.clone()))
    }

    /// Returns the first row of a query as text, if there is one.
    async fn find_row(&self, query: &str, tables: &[&Relation]) -> Result<Option<String>> {
        let mut planning = self.definition_context();
        // The keys of two tables are compared by PostgreSQL's rules for padding.
        if tables.len() > 1 {
            Arc::make_mut(&mut planning).postgres_chars = true;
        }
        let planned = self.plan_in(planning, &format!("{query} LIMIT 1"), tables).await?;
        let batches: Vec<_> = self.context.planner.execute(&planned, Vec::new()).await?.1.try_collect().await?;
        let Some(batch) = batches.iter().find(|batch| batch.num_rows() > 0) else { return Ok(None) };
        let settings = Arc::new(self.context.value_settings());
        let mut texts = Vec::new();
        for (values, column) in batch.columns().iter().zip(planned.columns.iter()) {
            texts.push(
                syntax::pgvalue::value_text(values, 0, column.pg_type, &settings)?.unwrap_or_else(|| "null".into()),
            );
        }
        Ok(Some(texts.join(", ")))
    }

    async fn has_row_where(&self, condition: &str) -> Result<bool> {
        let query = format!("SELECT 1 FROM {} WHERE {condition}", self.table_source());
        Ok(self.find_row(&query, &[&self.table]).await?.is_some())
    }

    /// Checks the rows against the constraints and columns that the statement has added or changed.
    pub(super) async fn check_existing_rows(&self) -> Result<()> {
        let is_unchecked = |id: u32| self.unchecked_constraints.contains(&id);
        self.check_own_constraints(&|column| self.unchecked_columns.contains(&column.id), &is_unchecked).await?;
        let database = self.edited_database();
        for (child, key) in database.references_to(&self.table) {
            if is_unchecked(key.parent_key) {
                self.check_references(&database, &child, &key).await?;
            }
        }
        Ok(())
    }

    /// Checks the rows against some of the table's NOT NULL columns, and against some of its constraints, chosen by id.
    pub(crate) async fn check_own_constraints(
        &self,
        is_unchecked_column: &(dyn Fn(&Column) -> bool + Sync),
        is_unchecked: &(dyn Fn(u32) -> bool + Sync),
    ) -> Result<()> {
        let table = self.local_name();
        let database = self.edited_database();
        for column @ Column { name, nullable, .. } in &self.table.columns {
            if !nullable
                && is_unchecked_column(column)
                && self.has_row_where(&format!("{} IS NULL", double_quote(name))).await?
            {
                fail!(NotNullViolation, "column \"{name}\" of relation \"{table}\" contains null values");
            }
        }
        for Check { id, name, expression, validated, .. } in self.table.checks().collect::<Vec<_>>() {
            if *validated && is_unchecked(*id) && self.has_row_where(&format!("NOT ({expression})")).await? {
                fail!(CheckViolation, "check constraint \"{name}\" of relation \"{table}\" is violated by some row");
            }
        }
        for index in self.table.unique_keys() {
            if is_unchecked(index.id) {
                self.check_unique(&index).await?;
            }
        }
        for key in self.table.foreign_keys().filter(|key| is_unchecked(key.id)).collect::<Vec<_>>() {
            self.check_references(&database, &self.table, key).await?;
        }
        Ok(())
    }

    async fn check_unique(&self, index: &Index) -> Result<()> {
        let mut labels = Vec::new();
        let mut values = Vec::new();
        let mut keys = Vec::new();
        for (number, key) in index.keys.iter().enumerate() {
            let label = match key {
                IndexKey::Column(id) => column_names(&self.table, &[*id]).concat(),
                IndexKey::Expression(text) => text.clone(),
            };
            let value = if matches!(key, IndexKey::Column(_)) { double_quote(&label) } else { format!("({label})") };
            values.push(format!("{value} AS k{number}"));
            keys.push(format!("k{number}"));
            labels.push(label);
        }
        let predicate = index.predicate.as_deref().unwrap_or("true");
        let rows = format!("SELECT {} FROM {} WHERE {predicate}", values.join(", "), self.table_source());
        let list = keys.join(", ");
        let present = keys.join(" IS NOT NULL AND ") + " IS NOT NULL";
        let query = format!("SELECT {list} FROM ({rows}) AS k WHERE {present} GROUP BY {list} HAVING count(*) > 1");
        let Some(row) = self.find_row(&query, &[&self.table]).await? else { return Ok(()) };
        Err(error!(UniqueViolation, "could not create unique index \"{}\"", index.name)
            .with_detail(format!("Key ({})=({row}) is duplicated.", labels.join(", "))))
    }

    async fn check_references(&self, database: &Database, child: &Relation, key: &ForeignKey) -> Result<()> {
        let (parent, referenced) =
            database.parent_of(key).ok_or_else(|| Error::internal("a referenced key is missing"))?;
        check_key_types(child, key, &parent, &referenced)?;
        if !key.validated {
            return Ok(());
        }
        let names = column_names(child, &key.columns);
        let child_columns: Vec<_> = names.iter().map(|name| format!("__child.{}", double_quote(name))).collect();
        let equal: Vec<_> = child_columns
            .iter()
            .zip(column_names(&parent, &referenced))
            .map(|(column, other)| format!("{column} = __parent.{}", double_quote(&other)))
            .collect();
        let query = format!(
            "SELECT {} FROM {} WHERE ({} IS NOT NULL) AND NOT EXISTS (SELECT 1 FROM {} WHERE {})",
            child_columns.join(", "),
            self.source(0, "__child"),
            child_columns.join(if key.match_full { " IS NOT NULL OR " } else { " IS NOT NULL AND " }),
            self.source(1, "__parent"),
            equal.join(" AND ")
        );
        let Some(row) = self.find_row(&query, &[child, &parent]).await? else { return Ok(()) };
        let violation = error!(
            ForeignKeyViolation,
            "insert or update on table \"{}\" violates foreign key constraint \"{}\"", child.name, key.name
        )
        .with_detail(format!(
            "Key ({})=({row}) is not present in table \"{}\".",
            names.join(", "),
            parent.name
        ));
        let table = PlainTable { database: Arc::clone(&self.database), relation: Arc::new(child.clone()) };
        Err(self.context.authorizer().hide_values(&table, violation))
    }

    /// Stores `column` as a hidden column, and sets it in every row to `expression` over the columns of `source`, or to
    /// its default.
    pub(super) async fn fill_column(
        &mut self,
        column: &Column,
        source: &Relation,
        expression: Option<&str>,
    ) -> Result<()> {
        let cast = if column.data_type.is_plain_text() { "::text" } else { "" };
        let query =
            format!("SELECT ({}){cast} AS v, _rowid FROM {}", expression.unwrap_or("NULL"), self.table_source());
        let planning =
            if self.is_generated(column.id) { self.definition_context() } else { self.context.plan_context() };
        let planned = self.plan_in(planning.with_target_columns([Some(column)].into_iter()), &query, &[source]).await?;
        let precision = self.database.options.precision;
        let table = Arc::new(self.table.clone());
        // Reject a type that cannot be assigned, even if the table is empty.
        let no_values = new_empty_array(planned.plan.schema().field(0).data_type());
        self.context.coerce_to_column(&no_values, column, precision)?;
        self.update_stored_table(Some(column)).await?;
        let (_, mut batches) = self.context.planner.execute(&planned, Vec::new()).await?;
        while let Some(batch) = batches.try_next().await? {
            let rows = batch.num_rows();
            let values = if expression.is_some() {
                self.context.coerce_to_column(batch.column(0), column, precision)?
            } else {
                evaluate_default(self.context, &self.database, &table, column, rows).await?
            };
            self.write_cells(column, to_ticks(batch.column(1))?.values(), &values).await?;
        }
        Ok(())
    }

    /// Writes cells of a hidden column. Only those of uncommitted rows wait for COMMIT, so that the size of a
    /// transaction does not limit the size of the table.
    async fn write_cells(&mut self, column: &Column, row_ids: &[i64], values: &ArrayRef) -> Result<()> {
        for stored in [true, false] {
            let is_wanted = |id: &i64| (*id < UNCOMMITTED_ROW_ID) == stored;
            let mask: BooleanArray = row_ids.iter().map(|id| Some(is_wanted(id))).collect();
            if mask.true_count() == 0 {
                continue;
            }
            let values = filter(values, &mask).map_err(Error::internal)?;
            let rows = RowBatch {
                suid: self.table.suid,
                version: self.table.version,
                tables: vec![TableRef { name: self.table.series().into(), create: None }],
                ordinals: Vec::new(),
                keys: Keys::Given(row_ids.iter().copied().filter(is_wanted).collect()),
                columns: vec![WriteColumn { id: column.id, data_type: column.data_type, values, absent: None }],
            };
            let batch = WriteBatch { database: self.database.id, changes: vec![Change::Rows(rows)] };
            if stored {
                supervisor::untracked(self.context.write_under_locks(batch, false)).await?;
            } else {
                self.context.transaction.buffer_write(batch)?;
            }
        }
        Ok(())
    }
}
